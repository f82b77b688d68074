//! The last hour of the page's charts (/api/history): the samples of all nodes, added up for each moment.

use std::collections::BTreeMap;

use larder_admin::replies::text;
use larder_admin::{Address, Survey};
use larder_cluster::NodeId;
use serde::Serialize;

use super::{Pools, Request, local, login_for_peers};
use crate::history::{KEPT_MS, STEP_MS, Sample};
use crate::host::Host;

const QUESTION: [&str; 2] = ["INFO", "history"];
/// The lines of so many nodes are in memory at a time.
const NODES_AT_ONCE: usize = 16;

/// The figures of the whole cluster at one moment, as `Point` in the page's `types.d.ts`.
#[derive(Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Point {
    time: u64,
    requests: f64,
    hit_ratio: Option<f64>,
    p50: Option<f64>,
    p99: Option<f64>,
    memory: u64,
    lag: u64,
    evictions: f64,
    errors: f64,
    oom_errors: f64,
    /// The replicas that became primaries. A node's own timeline lacks the failovers from before its start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    promoted: Vec<String>,
}

/// The points as JSON. It blocks while other nodes answer, and leaves out those that do not.
pub fn read(host: &dyn Host, pools: &Pools, request: &Request) -> Option<String> {
    let viewer = &*request.admitted.viewer;
    let own = local::survey(host, viewer, request.local)?;
    let mut sums = Sums { now_ms: request.time_ms, moments: BTreeMap::new() };
    let mut own_shard = own.seed;
    if !local::is_alone(&own)
        && let Ok((seed, access)) = login_for_peers(host, &request.admitted, request.local)
    {
        pools.with(access, |pool| {
            pool.ask_for_migrations(false);
            let Ok(survey) = pool.survey(&seed) else { return };
            own_shard = shard_of(&survey, own.seed);
            let others = survey.layout.nodes.iter().filter(|node| node.id != own.seed);
            let others: Vec<_> = others.filter(|node| survey.info(node.id).is_some()).collect();
            for nodes in others.chunks(NODES_AT_ONCE) {
                let addresses: Vec<Address> = nodes.iter().map(|it| it.address.clone()).collect();
                let replies = pool.each(&addresses, |connection| connection.text(&QUESTION));
                for (node, lines) in nodes.iter().zip(replies) {
                    sums.add(&node.address, shard_of(&survey, node.id), &lines.unwrap_or_default());
                }
            }
        });
    }
    sums.add(&own.layout.node(own.seed)?.address, own_shard, text(&viewer.read(&QUESTION)?));
    let mut points = sums.points();
    if !viewer.may_run(&["LATENCY", "HISTOGRAM"]) {
        points.iter_mut().for_each(|point| (point.p50, point.p99) = (None, None));
    }
    serde_json::to_string(&points).ok()
}

fn shard_of(survey: &Survey, id: NodeId) -> NodeId {
    survey.layout.node(id).and_then(|node| node.primary()).unwrap_or(id)
}

struct Sums {
    now_ms: u64,
    moments: BTreeMap<u64, Moment>,
}

/// Rates per second, summed over the nodes.
#[derive(Default)]
struct Moment {
    point: Point,
    hits: f64,
    misses: f64,
    latency: BTreeMap<u64, f64>,
    /// By shard: the rate of writes that its replicas got, or `None` once the sample of its primary is counted.
    writes: BTreeMap<NodeId, Option<f64>>,
}

impl Sums {
    fn add(&mut self, node: &Address, shard: NodeId, lines: &str) {
        // Some nodes may not have taken the newest sample yet.
        let shown = self.now_ms.saturating_sub(KEPT_MS)..self.now_ms.saturating_sub(STEP_MS / 2);
        let mut was_replica = false;
        for sample in lines.lines().filter_map(Sample::parse) {
            if was_replica && sample.replica == 0 && shown.contains(&sample.time_ms) {
                let moment = self.moments.entry(sample.time_ms - sample.time_ms % STEP_MS);
                moment.or_default().point.promoted.push(node.to_string());
            }
            was_replica = sample.replica == 1;
            // A node that was paused has one sample for several steps.
            let steps = (sample.elapsed_ms.min(KEPT_MS) + STEP_MS / 2) / STEP_MS;
            let times = (0..steps.max(1)).filter_map(|it| sample.time_ms.checked_sub(it * STEP_MS));
            for time in times.filter(|time| shown.contains(time)) {
                self.moments.entry(time - time % STEP_MS).or_default().add(shard, &sample);
            }
        }
    }

    fn points(self) -> Vec<Point> {
        self.moments.into_iter().map(|(time, moment)| moment.point(time)).collect()
    }
}

impl Moment {
    fn add(&mut self, shard: NodeId, sample: &Sample) {
        let rate = |count: u64| count as f64 * 1000.0 / sample.elapsed_ms as f64;
        let point = &mut self.point;
        point.requests += rate(sample.requests);
        point.evictions += rate(sample.evictions);
        point.errors += rate(sample.errors);
        point.oom_errors += rate(sample.oom_errors);
        point.memory = point.memory.saturating_add(sample.memory);
        point.lag = point.lag.max(sample.lag);
        self.hits += rate(sample.hits);
        self.misses += rate(sample.misses);
        for (bound, count) in &sample.latency {
            *self.latency.entry(*bound).or_default() += rate(*count);
        }
        let writes = self.writes.entry(shard).or_insert(Some(0.0));
        *writes = writes.filter(|_| sample.replica == 1).map(|it| it.max(rate(sample.applied)));
    }

    /// A primary that is gone has taken its samples with it. Its replicas still know the rate of its writes.
    fn point(self, time: u64) -> Point {
        let reads = self.hits + self.misses;
        Point {
            time,
            requests: self.point.requests + self.writes.values().flatten().sum::<f64>(),
            hit_ratio: (reads > 0.0).then(|| self.hits / reads),
            p50: self.percentile(0.5),
            p99: self.percentile(0.99),
            ..self.point
        }
    }

    /// Interpolates within a bucket, which reaches from half of its bound to its bound.
    fn percentile(&self, share: f64) -> Option<f64> {
        let mut rest = share * self.latency.values().sum::<f64>();
        for (bound, rate) in &self.latency {
            if rest <= *rate {
                return Some(*bound as f64 / 2.0 * (1.0 + rest / rate));
            }
            rest -= rate;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn points(nodes: &[&str]) -> Vec<Point> {
        let mut sums = Sums { now_ms: 10_500, moments: BTreeMap::new() };
        for lines in nodes {
            sums.add(&Address::new("a", 1), NodeId::parse(&[b'a'; NodeId::LEN]).unwrap(), lines);
        }
        sums.points()
    }

    fn requests(nodes: &[&str]) -> Vec<f64> {
        points(nodes).iter().map(|point| point.requests).collect()
    }

    #[test]
    fn a_failover_shows_its_dip_also_without_the_samples_of_the_old_primary() {
        let old = "at_2000:ms=2000,requests=200";
        let other = "at_2000:ms=2000,replica=1,applied=60\nat_4000:ms=2000,replica=1";
        let new = format!("{other}\nat_6000:ms=2000,requests=180\nat_10000:ms=2000,requests=1");
        assert_eq!(requests(&[other, old, &new]), [100.0, 0.0, 90.0]);
        assert_eq!(requests(&[other, &new]), [30.0, 0.0, 90.0]);
        let promoted = points(&[other, old, &new]).into_iter().map(|it| it.promoted.concat());
        assert_eq!(promoted.collect::<Vec<_>>(), ["", "", "a:1"]);
    }

    #[test]
    fn a_late_sample_covers_the_steps_that_were_left_out() {
        assert_eq!(requests(&["at_8000:ms=6000,requests=60"]), [10.0, 10.0, 10.0]);
    }
}
