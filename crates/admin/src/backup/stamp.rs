//! Tells whether a shard has kept its primary and its slots between two moments. The lock of a session keeps out only this
//! program, while other tools may move slots and any node may fail. It must never change anything.
//!
//! A backup checks afterwards instead of freezing the cluster: a shard's snapshot counts only if its primary, slots and epoch
//! were the same before and after it. This also works with Redis and Valkey.

use larder_base::DatabaseSet;
use larder_cluster::layout::{Health, Node, ranges_text};
use larder_cluster::{NodeId, SlotSet};

use crate::info::Info;
use crate::operation::{Failure, Session};
use crate::survey::Survey;

/// What changes whenever a shard gains or loses a slot, or may have lost writes.
#[derive(Clone, PartialEq, Eq)]
pub struct Stamp {
    pub primary: NodeId,
    pub slots: SlotSet,
    pub unsharded: DatabaseSet,
    /// Grows when a slot arrives, also one that had left in between.
    epoch: u64,
    /// Changes with a restart.
    run_id: String,
    /// Reveals a move that was begun and taken back.
    setslot_calls: String,
}

/// Surveys until each slot has a primary that serves it, and none is moving.
pub fn await_steady(session: &mut Session) -> Result<(), Failure> {
    let limit =
        if session.options.dry_run { std::time::Duration::ZERO } else { session.options.timeout };
    session.require_inspected(Node::owns_slots)?;
    session.wait_at_most(limit, obstacle).map_or(Ok(()), |obstacle| {
        let seed = session.seed();
        Err(Failure::new(obstacle).advise(format!(
            "Start the nodes that are down, or finish the move with `larder cluster fix {seed}`. Then run the command again."
        )))
    })
}

fn obstacle(survey: &Survey) -> Option<String> {
    let layout = &survey.layout;
    if let Some(open) = layout.moves.first() {
        let (from, to) = (layout.name(open.from), layout.name(open.to));
        return Some(format!("Slots {} are moving from {from} to {to}.", ranges_text(&open.slots)));
    }
    if !layout.unassigned().is_empty() {
        return Some(format!("Slots {} have no primary.", ranges_text(&layout.unassigned())));
    }
    if layout.is_standalone && layout.owners().count() > 1 {
        return Some("Several of these servers are primaries.".to_owned());
    }
    // A primary that does not serve may have lost its data in a restart.
    let unfit = layout.owners().find(|node| {
        let own = survey.state(node.id).and_then(|state| state.myself());
        node.health != Health::Up || own.is_some_and(|own| own.slots != node.slots)
    })?;
    Some(format!("Primary {} does not serve its slots.", unfit.address))
}

/// The stamps of the shards in the latest survey, each with the primary's replication state just after it.
pub fn of_all(session: &mut Session) -> Result<Vec<(Stamp, Info)>, Failure> {
    let survey = session.survey().clone();
    let addresses: Vec<_> = survey.layout.owners().map(|node| node.address.clone()).collect();
    let answers = session.pool.each(&addresses, |connection| {
        let sections =
            ["server", "commandstats", "replication"].map(|name| connection.text(&["INFO", name]));
        Ok(Info::parse(&sections.into_iter().collect::<Result<String, _>>()?))
    });
    let stamps = survey.layout.owners().zip(answers).map(|(node, info)| {
        let (info, own) = (info?, survey.state(node.id).and_then(|state| state.myself()));
        let stamp = Stamp {
            primary: node.id,
            slots: node.slots.clone(),
            unsharded: survey.layout.unsharded(),
            epoch: own.map_or(0, |own| own.config_epoch),
            run_id: info.text("run_id").to_owned(),
            setslot_calls: info.text("cmdstat_cluster|setslot").to_owned(),
        };
        Ok((stamp, info))
    });
    stamps.collect()
}
