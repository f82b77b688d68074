//! Decides for which of the slots in a part of a search this node can answer. `larder_forward::gather` has the protocol.

use larder_base::Slot;
use larder_base::time::Millis;
use larder_cluster::SlotSet;
use larder_cluster::routing::{ClusterState, Role};
use larder_forward::gather::{Step, Transfer};

use super::Cluster;
use super::judge::{DOWN, TRY_AGAIN, UNSERVED};
use crate::client::rejection::Rejection;

/// What this node can say about some slots.
pub enum Coverage {
    /// It answers for these slots.
    Slots(SlotSet),
    /// These slots are migrating, and this many of their keys have been sent.
    Migrating(Transfer, u64),
    /// This many keys of the slots have been sent.
    Stamp(u64),
    /// The question no longer fits the migration.
    Outdated,
}

impl Cluster {
    /// Judges a part that asks for these slots.
    ///
    /// # Errors
    /// The entry node is to ask again, here or elsewhere.
    pub fn cover(&self, step: Step, asked: SlotSet, now: Millis) -> Result<Coverage, Rejection> {
        let first = asked.iter().next().ok_or(UNSERVED)?;
        let table = self.table_for(first);
        if table.state != ClusterState::Ok || !self.is_before_deadline(now) {
            return Err(DOWN);
        }
        let owns = |slot: Slot| table.is_own(slot) && !table.frozen.contains(slot);
        let target = |slot: Slot| table.migrating_to(slot).filter(|_| owns(slot)).map(|to| to.id);
        match step {
            Step::Stamp => {
                Ok(self.in_flight.stamp(&asked).map_or(Coverage::Outdated, Coverage::Stamp))
            }
            Step::Staying | Step::Arrived => {
                // A target that has got a slot and passes it on no longer has all keys that arrived.
                let holds = |slot| match target(slot) {
                    Some(_) => step == Step::Staying,
                    None => {
                        step == Step::Arrived
                            && (owns(slot) || table.importing_from(slot).is_some())
                    }
                };
                let has_share = table.role == Role::Primary && asked.iter().all(holds);
                Ok(if has_share { Coverage::Slots(asked) } else { Coverage::Outdated })
            }
            Step::Owned => {
                // The slots at rest come first. Waiting at a migrating one would follow a resharding from slot to slot.
                let at_rest = asked.intersection(&self.open.load());
                if !at_rest.is_empty() {
                    return Ok(Coverage::Slots(at_rest));
                }
                if let Some(to) = target(first) {
                    let slots = asked.iter().filter(|slot| target(*slot) == Some(to)).collect();
                    let stamp = self.in_flight.stamp(&slots).ok_or(TRY_AGAIN)?;
                    let source = table.myself().ok_or(TRY_AGAIN)?.id;
                    return Ok(Coverage::Migrating(Transfer { slots, source, target: to }, stamp));
                }
                match table.owner(first) {
                    // It has arrived, and is still marked as importing.
                    Some(_) if owns(first) => Ok(Coverage::Slots([first].into_iter().collect())),
                    Some(_) if table.is_own(first) => Err(TRY_AGAIN),
                    Some(owner) => Err(Rejection::moved(first, owner)),
                    None => Err(UNSERVED),
                }
            }
        }
    }
}
