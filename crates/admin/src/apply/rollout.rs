//! Replaces the outdated pods of a StatefulSet whose update strategy is `OnDelete`. Kubernetes' own rolling update of parallel
//! pods ignores those with lower numbers. This one must never stop a working pod while another copy is missing.

use std::collections::BTreeMap;

use larder_base::number::parse_memory;
use larder_cluster::NodeId;
use serde_json::Value;

use super::pod_watch;
use super::stateful_set::{StatefulSet, text};
use crate::info::Info;
use crate::operation::{Failure, Operator, Session, protection, unrest};
use crate::survey::Survey;

/// The name of the container that runs the node.
const SERVER: &str = "larder";
/// The share of a container's memory that its data may take.
const DATA_PERCENT: u64 = 70;
/// The share of that which a node keeps while its pod shrinks. A full cache exceeds its limit a little now and then.
const SHRUNK_PERCENT: u64 = 95;
const MAXMEMORY: &str = "maxmemory";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Ready,
    Unready,
    /// It waits for a machine or an image, or keeps crashing.
    Stopped,
    /// It is being deleted, does not exist yet, or is ready but not behind the Service.
    Absent,
}

struct Pod {
    name: String,
    uid: String,
    state: State,
    is_outdated: bool,
    /// Its successor has a lower memory limit.
    shrinks: bool,
}

/// The pods at one moment.
pub(super) struct Rollout {
    set: StatefulSet,
    /// Empty if all are up to date.
    pods: Vec<Pod>,
    /// All pods have been ready for `minReadySeconds`.
    is_settled: bool,
    /// The memory that a new pod has for data.
    pub data_bytes_max: Option<u64>,
}

impl Rollout {
    /// Pods beyond the `declared` number are about to leave, and never count as outdated.
    pub fn read(set: StatefulSet, declared: usize) -> Result<Rollout, Failure> {
        let object = set.object()?;
        let number = |path| object.pointer(path).and_then(Value::as_u64).unwrap_or(0);
        if number("/status/observedGeneration") < number("/metadata/generation") {
            return Err(Failure::passing(
                "Kubernetes has not taken up the changed StatefulSet yet.",
            ));
        }
        let (count, mut pods) = (number("/spec/replicas"), Vec::new());
        let memory = object.pointer("/spec/template").and_then(memory_limit);
        if number("/status/updatedReplicas") < number("/status/replicas") {
            let labels = object.pointer("/spec/selector/matchLabels").and_then(Value::as_object);
            let terms: Vec<_> = labels
                .into_iter()
                .flatten()
                .map(|(name, value)| format!("{name}%3D{}", text(value, "")))
                .collect();
            let list = set.pods(&terms.join(","))?;
            let needs_label = text(&object, pod_watch::WATCHED_PATH) == "true";
            for index in 0..count {
                let name = format!("{}-{index}", set.name);
                let pod = find(&list, "/items", "/metadata/name", &name);
                let revision = text(pod, "/metadata/labels/controller-revision-hash");
                pods.push(Pod {
                    name,
                    uid: text(pod, "/metadata/uid").to_owned(),
                    state: state_of(pod, needs_label),
                    is_outdated: index < declared as u64
                        && revision != text(&object, "/status/updateRevision"),
                    shrinks: !pod.is_null()
                        && memory.unwrap_or(u64::MAX) < memory_limit(pod).unwrap_or(u64::MAX),
                });
            }
        }
        let is_settled = number("/status/availableReplicas") == count;
        Ok(Rollout {
            set,
            pods,
            is_settled,
            data_bytes_max: memory.map(|it| it / 100 * DATA_PERCENT),
        })
    }

    /// Replaces the outdated pods that do no work, because the new template may be their cure.
    pub fn replace_broken(&self, operator: &mut dyn Operator) -> Result<(), Failure> {
        for pod in broken(&self.pods) {
            operator
                .note(&format!("Replace the pod {}, which is outdated and not ready.", pod.name));
            self.set.delete(&pod.name, &pod.uid)?;
        }
        Ok(())
    }

    /// Restarts come before the plan, which may need the new version or more memory. Less memory has to wait for the moves, and
    /// a cluster that is not whole may need the plan as its repair.
    pub fn before_plan(&self, session: &mut Session) -> Result<(), Failure> {
        let is_due = self.pods.iter().all(|pod| pod.state == State::Ready && !pod.shrinks);
        if is_due && unrest(session.survey()).is_none() { self.advance(session) } else { Ok(()) }
    }

    /// Lowers the declared `maxmemory` until all pods have their smaller size. A node evicts nothing while it loads or replicates,
    /// so the primaries must have made room before the first pod restarts.
    pub fn limit_memory(&self, survey: &Survey, options: &mut BTreeMap<String, String>) {
        let shrinks = self.pods.iter().any(|pod| pod.shrinks);
        let Some(bytes) = self.data_bytes_max.filter(|_| shrinks) else { return };
        let limit = bytes / 100 * SHRUNK_PERCENT;
        let is_enough = match options.get(MAXMEMORY).and_then(|it| parse_memory(it.as_bytes())) {
            Some(declared) => (1..=limit).contains(&declared),
            None => survey.layout.owners().all(|node| {
                survey.info(node.id).and_then(Info::memory_limit).is_some_and(|it| it < limit)
            }),
        };
        if !is_enough {
            options.insert(MAXMEMORY.to_owned(), limit.to_string());
        }
    }

    /// Restarts the next pod if that is safe. It succeeds only once no pod is outdated.
    pub fn advance(&self, session: &mut Session) -> Result<(), Failure> {
        // Primaries come last, so that each shard fails over once, and to a pod that is up to date.
        let outdated = self.pods.iter().filter(|pod| pod.is_outdated);
        let Some(next) = outdated.max_by_key(|pod| !owns_slots(session.survey(), pod)) else {
            return Ok(());
        };
        if let Some(pod) = self.pods.iter().find(|pod| pod.state != State::Ready) {
            return Err(Failure::passing(format!(
                "No further pod restarts until {} is ready.",
                pod.name
            )));
        }
        if !self.is_settled {
            return Err(Failure::passing("A pod has only just become ready."));
        }
        session.lock()?;
        if let Some(problem) = unrest(session.survey()) {
            return Err(Failure::passing(problem));
        }
        if let Some(bytes) = self.data_bytes_max.filter(|_| next.shrinks) {
            session.wait_until(|survey| still_evicting(survey, bytes))?;
            protection::check_restart(session, bytes)?;
            rewrite_aof(session, next)?;
        }
        self.set.evict(&next.name, &next.uid)?;
        Err(Failure::passing(format!("The pod {} restarts with its new template.", next.name)))
    }
}

/// The first label of a node's host name is the name of its pod.
fn node_of(survey: &Survey, pod: &Pod) -> Option<NodeId> {
    let mut lines = survey.layout.nodes.iter().filter_map(|node| survey.state(node.id)?.myself());
    lines.find(|line| line.hostname.split('.').next() == Some(pod.name.as_str())).map(|it| it.id)
}

fn owns_slots(survey: &Survey, pod: &Pod) -> bool {
    node_of(survey, pod).is_some_and(|id| survey.layout.owners().any(|node| node.id == id))
}

/// Names a primary that has more data than `bytes`, and is still evicting.
fn still_evicting(survey: &Survey, bytes: u64) -> Option<String> {
    let is_over = |info: &Info| info.counted_memory() > bytes && info.can_evict();
    let node = survey.layout.owners().find(|node| survey.info(node.id).is_some_and(is_over))?;
    Some(format!("Node {} is evicting keys to fit into its new pod.", node.address))
}

/// A start replays the AOF in memory, with the keys that were evicted later. A rewritten one has only today's keys.
fn rewrite_aof(session: &mut Session, pod: &Pod) -> Result<(), Failure> {
    let survey = session.survey();
    let has_aof = |id: &NodeId| survey.info(*id).is_some_and(|it| it.text("aof_enabled") == "1");
    let Some(id) = node_of(survey, pod).filter(has_aof) else { return Ok(()) };
    let rewriting = |survey: &Survey| {
        let fields = ["aof_rewrite_in_progress", "aof_rewrite_scheduled"];
        let is_idle =
            survey.info(id).is_some_and(|info| fields.iter().all(|it| info.text(it) == "0"));
        (!is_idle).then(|| format!("The pod {} rewrites its AOF.", pod.name))
    };
    let wait = |session: &mut Session| {
        let obstacle = session.wait_at_most(session.patience_for(id), rewriting);
        obstacle.map_or(Ok(()), |obstacle| Err(Failure::passing(obstacle)))
    };
    // One that runs already may have begun before the eviction.
    wait(session)?;
    session.call(id, &["BGREWRITEAOF"])?;
    wait(session)?;
    if session.survey().info(id).is_some_and(|it| it.text("aof_last_bgrewrite_status") == "ok") {
        // The rewrite may have taken minutes.
        return unrest(session.survey()).map_or(Ok(()), |problem| Err(Failure::passing(problem)));
    }
    Err(Failure::new(format!(
        "The pod {} cannot rewrite its AOF, which its new size needs.",
        pod.name
    ))
    .advise("Its log tells why. Check the room on its volume."))
}

/// One of several unready pods may be the survivor of an outage, with the only copy of its keys.
fn broken(pods: &[Pod]) -> impl Iterator<Item = &Pod> {
    let is_alone = pods.iter().filter(|pod| pod.state != State::Ready).count() == 1;
    pods.iter().filter(move |pod| match pod.state {
        State::Stopped => pod.is_outdated,
        State::Unready => pod.is_outdated && is_alone && !pod.shrinks,
        State::Ready | State::Absent => false,
    })
}

fn state_of(pod: &Value, needs_label: bool) -> State {
    let server = find(pod, "/status/containerStatuses", "/name", SERVER);
    if pod.is_null() || !text(pod, "/metadata/deletionTimestamp").is_empty() {
        State::Absent
    } else if text(find(pod, "/status/conditions", "/type", "Ready"), "/status") == "True" {
        // Without a working watch, restarts would empty the Service pod by pod.
        let is_served = !needs_label || text(pod, pod_watch::LABEL_PATH) == "true";
        if is_served { State::Ready } else { State::Absent }
    } else if text(pod, "/status/phase") == "Pending" || server.pointer("/state/waiting").is_some()
    {
        State::Stopped
    } else {
        State::Unready
    }
}

fn memory_limit(pod: &Value) -> Option<u64> {
    let server = find(pod, "/spec/containers", "/name", SERVER);
    quantity(text(server, "/resources/limits/memory"))
}

/// Reads a quantity in the API server's canonical form, which has no fraction.
fn quantity(text: &str) -> Option<u64> {
    let (digits, unit) =
        text.split_at_checked(text.bytes().take_while(u8::is_ascii_digit).count())?;
    let number: u64 = digits.parse().ok()?;
    let power = match unit.trim_end_matches('i') {
        "" => 0,
        "m" => return Some(number / 1000),
        "k" | "K" => 1,
        "M" => 2,
        "G" => 3,
        "T" => 4,
        _ => return number.checked_mul(10_u64.checked_pow(unit.strip_prefix('e')?.parse().ok()?)?),
    };
    number.checked_mul(u64::pow(if unit.ends_with('i') { 1024 } else { 1000 }, power))
}

/// The item of a list whose `key` has this value, or null.
fn find<'a>(object: &'a Value, list: &str, key: &str, value: &str) -> &'a Value {
    let mut items = object.pointer(list).and_then(Value::as_array).into_iter().flatten();
    items.find(|item| text(item, key) == value).unwrap_or(&Value::Null)
}

#[cfg(test)]
mod tests {
    use super::State::{Absent, Ready, Stopped, Unready};
    use super::*;

    #[test]
    fn a_survivor_is_not_taken_for_broken() {
        let replaced = |states: [State; 3]| {
            let pods = states.map(|state| Pod {
                name: String::new(),
                uid: String::new(),
                state,
                is_outdated: true,
                shrinks: false,
            });
            broken(&pods).map(|pod| pod.state).collect::<Vec<_>>()
        };
        assert_eq!(replaced([Unready, Ready, Ready]), [Unready]);
        assert_eq!(replaced([Unready, Stopped, Stopped]), [Stopped, Stopped]);
        assert_eq!(replaced([Unready, Absent, Ready]), []);
    }

    #[test]
    fn quantities_have_binary_and_decimal_units() {
        assert_eq!(
            ["2Gi", "5M", "12e6", "1500m", "7"].map(quantity),
            [2 << 30, 5_000_000, 12_000_000, 1, 7].map(Some)
        );
        assert_eq!(["", "Gi", "1e99", "99999999999Ti"].map(quantity), [None; 4]);
    }
}
