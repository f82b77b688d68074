//! The points of the page's charts: the samples of all nodes, added up for each moment. A node has only its own samples, so a point
//! names the nodes that it lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use larder_admin::replies::text;
use larder_admin::{Address, Survey};
use larder_cluster::NodeId;
use larder_cluster::layout::Layout;
use larder_diagnostics::history::{KEPT_MS, RECENT_MS, STEP_MS, Sample};
use serde::Serialize;

use super::{Pools, Request, local, login_for_peers};
use crate::host::{Host, Viewer};

const QUESTION: [&str; 2] = ["INFO", "history"];
/// A viewer needs the right to this command for the chart of latencies.
pub const LATENCIES: &[&str] = &["LATENCY", "HISTOGRAM"];
/// The lines of so many nodes are in memory at a time.
const NODES_AT_ONCE: usize = 16;
/// A point names no more of the nodes that it lacks.
const LACKING_NAMED_MAX: usize = 3;

/// The figures of the whole cluster at one moment, as `Point` in the page's `types.d.ts`.
#[derive(Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Point {
    time: u64,
    requests: f64,
    hit_ratio: Option<f64>,
    p50: Option<f64>,
    p99: Option<f64>,
    memory: u64,
    /// What counts against the limit of the fullest primary, and that limit.
    used: Option<u64>,
    limit: Option<u64>,
    lag: Option<u64>,
    evictions: Option<f64>,
    errors: Option<f64>,
    oom_errors: Option<f64>,
    connections: Option<u64>,
    received: Option<f64>,
    sent: Option<f64>,
    /// The cores that the busiest node has used.
    cpu: Option<f64>,
    keys: Option<u64>,
    /// The number of nodes without a sample, and the addresses of some.
    lacks: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lacking: Vec<String>,
}

/// The last hour as JSON (/api/history). It blocks while other nodes answer.
pub fn read(host: &dyn Host, pools: &Pools, request: &Request) -> Option<String> {
    let viewer = &*request.admitted.viewer;
    let own = local::survey(host, viewer, request.local)?;
    let (mut sums, mut layout) = (Sums::new(request.time_ms, KEPT_MS), own.layout.clone());
    if !local::is_alone(&own)
        && let Ok((seed, access)) = login_for_peers(host, &request.admitted, request.local)
    {
        pools.with(access, viewer, |pool| {
            pool.ask_for_migrations(false);
            let Ok(survey) = pool.survey(&seed) else { return };
            let others = survey.layout.nodes.iter().filter(|node| node.id != own.seed);
            let others: Vec<_> = others.filter(|node| survey.info(node.id).is_some()).collect();
            for nodes in others.chunks(NODES_AT_ONCE) {
                let addresses: Vec<Address> = nodes.iter().map(|it| it.address.clone()).collect();
                let replies = pool.each(&addresses, |connection| connection.text(&QUESTION));
                for (node, lines) in nodes.iter().zip(replies) {
                    sums.add(&survey.layout, node.id, &lines.unwrap_or_default());
                }
            }
            layout = survey.layout;
        });
    }
    sums.add(&layout, own.seed, text(&viewer.read(&QUESTION)?));
    serde_json::to_string(&as_seen(sums.points(&layout), viewer)).ok()
}

/// The last points, from the INFO of the nodes that have answered.
pub fn recent<'t>(
    survey: &Survey,
    texts: impl Iterator<Item = (NodeId, &'t str)>,
    request: &Request,
) -> Vec<Point> {
    let mut sums = Sums::new(request.time_ms, RECENT_MS);
    texts.for_each(|(id, lines)| sums.add(&survey.layout, id, lines));
    as_seen(sums.points(&survey.layout), &*request.admitted.viewer)
}

fn as_seen(mut points: Vec<Point>, viewer: &dyn Viewer) -> Vec<Point> {
    if !viewer.may_run(LATENCIES) {
        points.iter_mut().for_each(|point| (point.p50, point.p99) = (None, None));
    }
    points
}

struct Sums {
    shown: Range<u64>,
    moments: BTreeMap<u64, Moment>,
}

/// Rates per second, summed over the nodes.
#[derive(Default)]
struct Moment {
    requests: f64,
    hits: f64,
    misses: f64,
    evictions: f64,
    errors: f64,
    oom_errors: f64,
    received: f64,
    sent: f64,
    cpu: f64,
    memory: u64,
    connections: u64,
    lag: u64,
    /// Whether the fullest node is a primary, its share, its counted bytes and its limit.
    fullest: Option<(bool, f64, u64, u64)>,
    latency: BTreeMap<u64, f64>,
    shards: BTreeMap<NodeId, Shard>,
    present: BTreeSet<NodeId>,
    /// The size of the cluster at that time.
    nodes: u64,
    has_old_sample: bool,
}

#[derive(Default)]
struct Shard {
    has_primary: bool,
    /// The rate of writes that its replicas got.
    applied: f64,
    keys: u64,
}

impl Sums {
    fn new(now_ms: u64, span_ms: u64) -> Sums {
        // Some nodes may not have taken the newest sample yet.
        let shown = now_ms.saturating_sub(span_ms)..now_ms.saturating_sub(STEP_MS / 2);
        Sums { shown, moments: BTreeMap::new() }
    }

    fn add(&mut self, layout: &Layout, id: NodeId, lines: &str) {
        let shard = layout.node(id).and_then(|node| node.primary()).unwrap_or(id);
        for sample in lines.lines().filter_map(Sample::parse) {
            // A node that was paused has one sample for several steps.
            let steps = (sample.elapsed_ms.min(KEPT_MS) + STEP_MS / 2) / STEP_MS;
            let times = (0..steps.max(1)).filter_map(|it| sample.time_ms.checked_sub(it * STEP_MS));
            for time in times.filter(|time| self.shown.contains(time)) {
                let moment = self.moments.entry(time - time % STEP_MS).or_default();
                if moment.present.insert(id) {
                    moment.add(shard, &sample);
                }
            }
        }
    }

    fn points(self, layout: &Layout) -> Vec<Point> {
        self.moments.into_iter().map(|(time, moment)| moment.point(time, layout)).collect()
    }
}

impl Moment {
    fn add(&mut self, shard: NodeId, sample: &Sample) {
        let rate = |count: u64| count as f64 * 1000.0 / sample.elapsed_ms as f64;
        for (sum, count) in [
            (&mut self.requests, sample.requests),
            (&mut self.hits, sample.hits),
            (&mut self.misses, sample.misses),
            (&mut self.evictions, sample.evictions),
            (&mut self.errors, sample.errors),
            (&mut self.oom_errors, sample.oom_errors),
            (&mut self.received, sample.received),
            (&mut self.sent, sample.sent),
        ] {
            *sum += rate(count);
        }
        for (bound, count) in &sample.latency {
            *self.latency.entry(*bound).or_default() += rate(*count);
        }
        self.cpu = self.cpu.max(rate(sample.cpu_ms) / 1000.0);
        self.memory = self.memory.saturating_add(sample.memory);
        self.connections = self.connections.saturating_add(sample.connections);
        self.lag = self.lag.max(sample.lag);
        self.nodes = self.nodes.max(sample.nodes);
        self.has_old_sample |= sample.nodes == 0;
        let (is_primary, used) =
            (sample.replica == 0, sample.memory.saturating_sub(sample.uncounted));
        let own = Some((is_primary, used as f64 / sample.limit as f64, used, sample.limit));
        if sample.limit > 0 && own > self.fullest {
            self.fullest = own;
        }
        let shard = self.shards.entry(shard).or_default();
        if (is_primary, sample.keys) > (shard.has_primary, shard.keys) {
            (shard.has_primary, shard.keys) = (is_primary, sample.keys);
        }
        shard.applied = shard.applied.max(rate(sample.applied));
    }

    /// A primary that is gone has taken its samples with it. Its replicas still know its keys and the rate of its writes.
    fn point(self, time: u64, layout: &Layout) -> Point {
        let nodes = if self.nodes == 0 { layout.nodes.len() as u64 } else { self.nodes };
        let lacks = nodes.saturating_sub(self.present.len() as u64);
        let absent =
            layout.nodes.iter().filter(|node| lacks > 0 && !self.present.contains(&node.id));
        // Without any primary, a figure that primaries cause would only seem to be zero.
        let is_known = lacks == 0 || self.shards.values().any(|shard| shard.has_primary);
        let (is_new, reads) = (!self.has_old_sample, self.hits + self.misses);
        let orphans = self.shards.values().filter(|shard| !shard.has_primary);
        let keys = self.shards.values().map(|shard| shard.keys).fold(0, u64::saturating_add);
        Point {
            time,
            requests: orphans.fold(self.requests, |sum, shard| sum + shard.applied),
            hit_ratio: (is_known && reads > 0.0).then(|| self.hits / reads),
            p50: self.percentile(0.5).filter(|_| is_known),
            p99: self.percentile(0.99).filter(|_| is_known),
            memory: self.memory,
            used: self.fullest.map(|(.., used, _)| used),
            limit: self.fullest.map(|(.., limit)| limit),
            lag: is_known.then_some(self.lag),
            evictions: is_known.then_some(self.evictions),
            errors: is_known.then_some(self.errors),
            oom_errors: is_known.then_some(self.oom_errors),
            connections: (is_known && is_new).then_some(self.connections),
            received: (is_known && is_new).then_some(self.received.round()),
            sent: (is_known && is_new).then_some(self.sent.round()),
            cpu: (is_known && is_new).then_some(self.cpu),
            keys: is_new.then_some(keys),
            lacks,
            lacking: absent.take(LACKING_NAMED_MAX).map(|node| node.address.to_string()).collect(),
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
    use larder_cluster::layout::{Node, Role};

    use super::*;

    /// The first node is the shard's primary now.
    fn points(samples: &[&str]) -> Vec<Point> {
        let id = |number: u8| NodeId::parse(&[b'a' + number; NodeId::LEN]).unwrap();
        let node = |number: u8| Node {
            role: if number == 0 { Role::Primary } else { Role::Replica(id(0)) },
            ..Node::new(id(number), Address::new("node", number.into()))
        };
        let layout = Layout::new((0..).take(samples.len()).map(node).collect());
        let mut sums = Sums::new(10_500, KEPT_MS);
        (0..).zip(samples).for_each(|(number, lines)| sums.add(&layout, id(number), lines));
        sums.points(&layout)
    }

    #[test]
    fn the_figures_of_a_dead_primary_are_unknown_and_not_zero() {
        let old = "at_2000:ms=2000,nodes=2,requests=200,evictions=204,keys=9";
        let new = "at_2000:ms=2000,nodes=2,replica=1,applied=60,keys=8\nat_4000:ms=2000,nodes=2,evictions=2";
        let shown = |samples| -> Vec<_> {
            let points = points(samples).into_iter();
            points.map(|it| (it.requests, it.evictions, it.keys, it.lacking.concat())).collect()
        };
        let after = (0.0, Some(1.0), Some(0), "node:1".to_owned());
        let (both, alone) = ([new, old], [new, ""]);
        assert_eq!(shown(&both), [(100.0, Some(102.0), Some(9), String::new()), after.clone()]);
        assert_eq!(shown(&alone), [(30.0, None, Some(8), "node:1".to_owned()), after]);
    }

    #[test]
    fn a_late_sample_covers_the_steps_that_were_left_out() {
        let points = points(&["at_8000:ms=6000,requests=60"]);
        assert_eq!(Vec::from_iter(points.iter().map(|it| it.requests)), [10.0, 10.0, 10.0]);
    }
}
