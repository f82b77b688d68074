//! What has become of the writes that each primary has acknowledged, as one node has seen it. A planned failover and a slot move
//! pass them on to other primaries. Any other end of a primary may have lost some.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_cluster::routing::{RoutingNode, RoutingTable};

use crate::topology::Topology;

/// A successor says within this time that it has all writes. The news of its promotion may come by another way first.
const VERDICT_MS_MAX: u64 = 1000;
/// The events that are remembered of each node.
const EVENTS_MAX: usize = 64;

/// Why no primary vouches for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// A successor is about to say whether it has it.
    Undecided,
    /// It may be lost.
    Lost,
}

#[derive(Clone, Debug)]
enum Event {
    /// The node may have restarted.
    Disconnected,
    /// It has lost its slots, and perhaps writes.
    Replaced,
    /// It has lost its slots to a former replica, which has not said yet that it has all writes of this term.
    Succeeded { by: NodeId, term: u64, at: Millis },
    /// These nodes have its writes.
    PassedOn(Vec<NodeId>),
}

/// The events of each node, numbered by the moment. A node's workers share it.
#[derive(Default)]
pub struct Losses {
    count: AtomicU64,
    events: Mutex<BTreeMap<NodeId, VecDeque<(u64, Event)>>>,
}

impl Losses {
    /// The present moment.
    pub fn now(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// A node may have restarted, and may keep its slots without its last writes.
    pub fn note_disconnection(&self, node: NodeId) {
        self.note(node, Event::Disconnected);
    }

    /// Takes a change of the routing table.
    pub fn follow(&self, former: &RoutingTable, table: &RoutingTable, now: Millis) {
        let owners: Vec<NodeId> = Topology::of(table).shards.iter().map(|(id, _)| *id).collect();
        for (id, slot) in Topology::of(former).shards {
            if let Some(node) = former.node(id).filter(|_| !owners.contains(&id)) {
                let has_failed = table.node(id).is_none_or(|it| it.is_failed);
                self.note(
                    id,
                    match table.owner(slot) {
                        Some(next) if was_replica_of(next, node, former) => {
                            Event::Succeeded { by: next.id, term: node.term, at: now }
                        }
                        Some(_) if !has_failed => Event::PassedOn(owners.clone()),
                        Some(_) | None => Event::Replaced,
                    },
                );
            }
        }
        for (_, event) in self.lock().values_mut().flatten() {
            if let Event::Succeeded { by, term, .. } = *event
                && table.node(by).is_some_and(|it| it.inherited_term == Some(term))
            {
                *event = Event::PassedOn(vec![by]);
            }
        }
    }

    fn note(&self, node: NodeId, event: Event) {
        let mut all = self.lock();
        let moment = self.count.fetch_add(1, Ordering::AcqRel) + 1;
        let events = all.entry(node).or_default();
        events.push_back((moment, event));
        if events.len() > EVENTS_MAX {
            events.pop_front();
            // This one stands for all earlier events.
            events.iter_mut().take(1).for_each(|(_, event)| *event = Event::Replaced);
        }
    }

    /// A moment just before a node last lost its slots.
    pub fn before_demotion(&self, node: NodeId) -> Option<u64> {
        let all = self.lock();
        let mut events = all.get(&node)?.iter();
        events.rfind(|(_, event)| !matches!(event, Event::Disconnected)).map(|(at, _)| at - 1)
    }

    /// The primaries that now have the writes which a node has run after that moment.
    ///
    /// # Errors
    /// There may be none.
    pub fn holders(&self, node: NodeId, since: u64, now: Millis) -> Result<Vec<NodeId>, Doubt> {
        let all = self.lock();
        let (mut open, mut seen) = (vec![(node, since)], BTreeSet::new());
        let mut holders = Vec::new();
        while let Some((node, since)) = open.pop() {
            match all.get(&node).into_iter().flatten().find(|(moment, _)| *moment > since) {
                None => holders.push(node),
                Some((moment, Event::PassedOn(next))) if seen.insert(*moment) => {
                    open.extend(next.iter().map(|node| (*node, *moment)));
                }
                Some((_, Event::PassedOn(_))) => {}
                Some((_, Event::Succeeded { at, .. }))
                    if now.get().abs_diff(at.get()) < VERDICT_MS_MAX =>
                {
                    return Err(Doubt::Undecided);
                }
                Some((_, Event::Succeeded { .. } | Event::Disconnected | Event::Replaced)) => {
                    return Err(Doubt::Lost);
                }
            }
        }
        Ok(holders)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, VecDeque<(u64, Event)>>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a new owner has taken the slots over with its own copy, and not by a migration.
fn was_replica_of(next: &RoutingNode, owner: &RoutingNode, former: &RoutingTable) -> bool {
    next.shard.is_some() && next.shard == owner.shard
        || former.node(next.id).is_none_or(|it| it.is_replica)
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::*;

    #[test]
    fn writes_follow_planned_changes_until_a_holder_fails() {
        let mut rng = Rng::new(1);
        let [a, b, c] = [(); 3].map(|()| NodeId::random(&mut rng));
        let losses = Losses::default();
        let holders = |ms| losses.holders(a, 0, Millis(ms));
        losses.note_disconnection(b);
        losses.note(a, Event::PassedOn(vec![b]));
        losses.note_disconnection(a);
        assert_eq!(holders(0), Ok(vec![b]));
        assert_eq!(losses.before_demotion(a), Some(1));
        losses.note(b, Event::PassedOn(vec![a, c]));
        assert_eq!(holders(0), Ok(vec![c, a]));
        losses.note(c, Event::Succeeded { by: b, term: 1, at: Millis(0) });
        assert_eq!([holders(10), holders(2000)], [Err(Doubt::Undecided), Err(Doubt::Lost)]);
        assert_eq!(losses.holders(b, losses.now(), Millis(0)), Ok(vec![b]));
    }

    #[test]
    fn forgotten_events_count_as_losses() {
        let node = NodeId::random(&mut Rng::new(1));
        let losses = Losses::default();
        (0..=EVENTS_MAX).for_each(|_| losses.note(node, Event::PassedOn(vec![node])));
        assert_eq!(losses.holders(node, 0, Millis(0)), Err(Doubt::Lost));
        assert_eq!(losses.holders(node, 2, Millis(0)), Ok(vec![node]));
    }
}
