//! Gathers what the planner of slot moves needs to know about the shards and the nodes. It must never change a node.

use std::rc::Rc;

use larder_cluster::SlotSet;
use larder_cluster::layout::Node;

use super::failure::Failure;
use super::session::Session;
use super::{measure, room};
use crate::info::Info;
use crate::plan::{Curve, Draft, Estimate, Fullness, Limits, Point, Source, Weights};

/// A node is busy if its workers use more than this part of their cores.
const BUSY_PART: f64 = 0.6;
/// The sizes that a node estimates, in percent of its own.
const SIZES: [u32; 5] = [25, 50, 100, 200, 400];

/// Makes a plan. Measuring takes time, so it happens only if the plan turns out to move slots.
pub(super) fn plan(
    session: &mut Session,
    draft: &mut Draft,
    plan: impl Fn(&mut Draft) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let start = draft.clone();
    plan(draft)?;
    if draft.has_moves() {
        *draft = Draft { weights: Rc::new(weights(session)?), ..start };
        plan(draft)?;
    }
    Ok(())
}

/// All measurements but the load.
pub(super) fn weights(session: &mut Session) -> Result<Weights, Failure> {
    let mut weights =
        Weights { bytes: measure::bytes(session, &SlotSet::all())?, ..Weights::default() };
    for node in session.layout().nodes.clone() {
        let Some(info) = session.survey().info(node.id).cloned() else { continue };
        let room = room::room_of(session, node.id)?;
        let busy_load = BUSY_PART * info.number("workers").unwrap_or(1) as f64;
        let capacity = room.map(|room| room.capacity(room.held));
        weights.limits.insert(node.id, Limits { capacity, busy_load });
        if node.owns_slots() {
            let held: u64 = node.slots.iter().filter_map(|slot| weights.bytes.get(&slot)).sum();
            let estimates = Info::parse(&session.pool.text(&node.address, &["INFO", "eviction"])?);
            weights.sources.push(Source {
                slots: node.slots.clone(),
                kept_share: room
                    .map_or(0.0, |it| it.unevictable(it.held) as f64 / it.held.all.max(1) as f64),
                fullness: fullness(&node),
                estimate: estimate(&info, &estimates, held),
            });
        }
    }
    Ok(weights)
}

const fn fullness(node: &Node) -> Fullness {
    match (node.is_full, node.traffic.evicts) {
        (true, _) => Fullness::Refusing,
        (false, true) => Fullness::Evicting,
        (false, false) => Fullness::Room,
    }
}

fn estimate(info: &Info, estimates: &Info, held: u64) -> Estimate {
    let point = |percent| {
        let line = format!("recent_estimate_at_{percent}_percent");
        let part = |name| Some(estimates.part(&line, name)?.parse::<u64>().ok()? as f64);
        let misses = estimates.part(&line, "misses_per_sec")?.parse().ok()?;
        Some(Point { bytes: part("bytes")?, evicted: part("evicted_bytes_per_sec")?, misses })
    };
    let points: Option<Vec<Point>> = SIZES.into_iter().map(point).collect();
    match points.zip(info.number("recent_reads_per_sec")) {
        Some((points, reads)) => Estimate::Warm(Curve::new(&points, held as f64, reads as f64)),
        None if estimates.text("recent_estimate_warming") == "1" => Estimate::Warming,
        None => Estimate::Missing,
    }
}
