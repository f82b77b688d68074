//! Keeps the label by which the chart's Services select their pods. Kubernetes leaves the pods of a lost machine in a Service
//! for about 50 s, and session affinity sends each reconnecting client back to the same pod. The watch takes such a pod out
//! within seconds. Several watches run side by side. It must never change anything of a pod but that label.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use ureq::Agent;

use super::stateful_set::{bearer, find_api, object_in, text};
use crate::operation::Failure;

const LABEL: &str = "larder/reachable";
/// Where a pod has that label.
pub(super) const LABEL_PATH: &str = "/metadata/labels/larder~1reachable";
/// Where a StatefulSet says that its Service needs the label.
pub(super) const WATCHED_PATH: &str = "/metadata/annotations/larder~1watched";
const NODE: &str = "larder-node";
const PROXY: &str = "larder-haproxy";
/// Nodes and proxies both answer HTTP here.
const PROBE_PORT: u16 = 8080;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The lost machine may have held an API server, and the next request can reach another.
const API_TIMEOUT: Duration = Duration::from_secs(2);
/// Kubernetes may wait 30 s for an admission webhook, and drops a change whose client has left.
const PATCH_TIMEOUT: Duration = Duration::from_secs(35);
/// The chart's node timeout. A shorter pause causes no failover either.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A pod as Kubernetes lists it.
#[derive(Clone, Debug, Default)]
struct Pod {
    name: String,
    uid: String,
    is_node: bool,
    address: Option<IpAddr>,
    label: Option<bool>,
}

/// What the probes have shown, by the pods' UIDs.
#[derive(Default)]
struct Answers {
    /// Pods that have never answered are missing: a network policy may hide them from the watch alone.
    last: BTreeMap<String, Instant>,
}

impl Answers {
    /// Takes the round of probes that began at `began`, and returns the labels to change.
    fn decide<'a>(
        &mut self,
        round: &[(&'a Pod, bool)],
        began: Instant,
        now: Instant,
    ) -> Vec<(&'a Pod, bool)> {
        self.last.retain(|uid, _| round.iter().any(|(pod, _)| pod.uid == *uid));
        let answering = || round.iter().filter(|(_, answers)| *answers).map(|(pod, _)| pod);
        self.last.extend(answering().map(|pod| (pod.uid.clone(), began)));
        // A watch on the minority side of a partition would take the working pods out.
        let nodes = round.iter().filter(|(pod, _)| pod.is_node && pod.address.is_some()).count();
        let has_majority = answering().filter(|pod| pod.is_node).count() * 2 > nodes;
        let is_lost = |pod: &Pod| {
            has_majority
                && answering().any(|other| other.is_node == pod.is_node)
                && self.last.get(&pod.uid).is_some_and(|last| now - *last >= SILENCE_MAX)
        };
        let wanted = |pod: &Pod, answers| match pod.label {
            // The pods of an earlier chart begin without the label. They get no clients before their own readiness probe passes.
            None => Some(true),
            Some(false) if answers => Some(true),
            Some(true) if !answers && is_lost(pod) => Some(false),
            Some(_) => None,
        };
        round.iter().filter_map(|&(pod, answers)| Some((pod, wanted(pod, answers)?))).collect()
    }
}

/// The watch over the nodes and proxies of one release of the chart.
pub struct PodWatch {
    instance: String,
    url: String,
    agent: Agent,
    pods: Vec<Pod>,
    answers: Answers,
}

impl PodWatch {
    /// Watches the pods whose label `app.kubernetes.io/instance` is `instance`. It sends nothing yet.
    ///
    /// # Errors
    /// The name is no label value, or this process is not in a pod with a service account.
    pub fn of(instance: &str) -> Result<PodWatch, Failure> {
        if !instance.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it)) {
            return Err(Failure::new("The name is no label value.")
                .advise("Use only letters, digits, dashes, dots and underscores."));
        }
        let (server, namespace, agent) = find_api(API_TIMEOUT)
            .map_err(|it| it.advise("Run the command in a pod with a service account token."))?;
        let url = format!("https://{server}/api/v1/namespaces/{namespace}/pods");
        let (instance, answers) = (instance.to_owned(), Answers::default());
        Ok(PodWatch { instance, url, agent, pods: Vec::new(), answers })
    }

    /// Probes each pod once, and corrects the labels. `report` gets a line for each change.
    ///
    /// # Errors
    /// The first request that Kubernetes did not fulfil. The rest of the round has still run.
    pub fn round(&mut self, report: &mut dyn FnMut(&str)) -> Result<(), Failure> {
        let mut result = self.list().map(|pods| self.pods = pods);
        // A patch takes the list's connection, and may wait long only if that has just worked.
        let patience = if result.is_ok() { PATCH_TIMEOUT } else { API_TIMEOUT };
        // The cluster's CA may have been replaced.
        if result.is_err()
            && let Ok((_, _, agent)) = find_api(API_TIMEOUT)
        {
            self.agent = agent;
        }
        let began = Instant::now();
        let round: Vec<_> = std::thread::scope(|scope| {
            let probes: Vec<_> =
                self.pods.iter().map(|pod| (pod, scope.spawn(|| answers(pod.address)))).collect();
            probes.into_iter().map(|(pod, probe)| (pod, probe.join().unwrap_or(true))).collect()
        });
        for (pod, label) in self.answers.decide(&round, began, Instant::now()) {
            let outcome = self.set_label(pod, label, patience);
            if outcome.is_ok() {
                report(&match (pod.label, label) {
                    (None, _) => format!("The pod {} may get clients once it is ready.", pod.name),
                    (_, true) => format!("The pod {} answers again, and gets clients.", pod.name),
                    (_, false) => format!("The pod {} is silent, and gets no clients.", pod.name),
                });
            }
            result = result.and(outcome);
        }
        result
    }

    fn list(&self) -> Result<Vec<Pod>, Failure> {
        let selector = format!(
            "app.kubernetes.io/instance={},app.kubernetes.io/name in ({NODE},{PROXY})",
            self.instance
        );
        // With this version, the API server answers from its cache.
        let request = self.agent.get(&self.url).query("resourceVersion", "0");
        let request = request.query("labelSelector", selector).header("Authorization", bearer()?);
        let list = object_in(request.call(), "the list of pods", "list pods")?;
        let items = list.get("items").and_then(Value::as_array).into_iter().flatten();
        let pod = |item| Pod {
            name: text(item, "/metadata/name").to_owned(),
            uid: text(item, "/metadata/uid").to_owned(),
            is_node: text(item, "/metadata/labels/app.kubernetes.io~1name") == NODE,
            address: text(item, "/status/podIP").parse().ok(),
            label: text(item, LABEL_PATH).parse().ok(),
        };
        Ok(items.map(pod).collect())
    }

    fn set_label(&self, pod: &Pod, label: bool, patience: Duration) -> Result<(), Failure> {
        // The UID makes Kubernetes refuse the change for a newer pod of the same name.
        let patch =
            json!({ "metadata": { "uid": pod.uid, "labels": { LABEL: label.to_string() } } });
        let request = self.agent.patch(format!("{}/{}", self.url, pod.name));
        let request = request.config().timeout_per_read(Some(patience)).build();
        let request = request.header("Authorization", bearer()?);
        let request = request.header("Content-Type", "application/merge-patch+json");
        object_in(request.send(patch.to_string()), &format!("the pod {}", pod.name), "patch pods")
            .map(drop)
    }
}

/// Whether a client would learn anything from this pod in time. A refusal counts, because the client then fails at once, and
/// the machine's kubelet reports the pod. Only a reply shows that the process is not frozen.
fn answers(address: Option<IpAddr>) -> bool {
    let Some(address) = address else { return false };
    let exchange = || {
        let peer = SocketAddr::new(address, PROBE_PORT);
        let mut stream = TcpStream::connect_timeout(&peer, PROBE_TIMEOUT)?;
        stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
        let request = format!("GET /healthz HTTP/1.1\r\nHost: {peer}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        stream.read(&mut [0; 1024])
    };
    exchange().err().is_none_or(|error| {
        matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three nodes and two proxies.
    fn pods(label: Option<bool>) -> Vec<Pod> {
        let pod = |name: &str| Pod {
            name: name.to_owned(),
            uid: name.to_owned(),
            is_node: name.starts_with('n'),
            address: Some(IpAddr::from([10, 0, 0, 1])),
            label,
        };
        ["n0", "n1", "n2", "p0", "p1"].map(pod).to_vec()
    }

    /// The changes after rounds in which the named pods are silent, one round each second.
    fn changes(label: Option<bool>, silent: &[&str]) -> Vec<(String, bool)> {
        let (pods, mut answers, start) = (pods(label), Answers::default(), Instant::now());
        let mut last = Vec::new();
        for (second, names) in (0..).zip(silent) {
            let round: Vec<_> = pods.iter().map(|it| (it, !names.contains(&it.name))).collect();
            let now = start + Duration::from_secs(second);
            last = answers.decide(&round, now, now);
        }
        last.into_iter().map(|(pod, label)| (pod.name.clone(), label)).collect()
    }

    #[test]
    fn the_pods_of_a_lost_machine_leave_after_three_seconds() {
        assert_eq!(changes(Some(true), &["", "n1 p0", "n1 p0"]), []);
        let lost = [("n1".to_owned(), false), ("p0".to_owned(), false)];
        assert_eq!(changes(Some(true), &["", "n1 p0", "n1 p0", "n1 p0"]), lost);
        assert_eq!(changes(Some(true), &["", "n1", "n1", "", "n1"]), []);
    }

    #[test]
    fn a_watch_that_is_cut_off_takes_nothing_out() {
        assert_eq!(changes(Some(true), &["", "n0 n1 p0", "n0 n1 p0", "n0 n1 p0"]), []);
        assert_eq!(changes(Some(true), &["", "p0 p1", "p0 p1", "p0 p1"]), []);
        assert_eq!(changes(Some(true), &["p0"; 9]), []);
    }

    #[test]
    fn new_pods_and_those_that_answer_again_get_clients() {
        assert_eq!(changes(None, &["n0 n1 n2 p0 p1"]).iter().filter(|it| it.1).count(), 5);
        assert_eq!(changes(Some(false), &["n0 n1 p0 p1"]), [("n2".to_owned(), true)]);
    }
}
