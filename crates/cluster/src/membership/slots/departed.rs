//! What a node remembers of slots that have moved from its shard to another one.

use larder_base::time::Millis;

use crate::SlotSet;

/// Slots that another shard took over while their keys may still be here.
#[derive(Clone, Debug, Default)]
pub(super) struct Departed {
    pub slots: SlotSet,
    /// The part of `slots` that the data plane was told to delete.
    pub deleting: SlotSet,
    /// With keepers: slots that were once in `slots`, and have not come back. An older snapshot still has their keys, so the next
    /// start takes them for departed again.
    pub former: SlotSet,
    /// When slots were last added.
    pub grown: Option<Millis>,
    /// When the new owners were last pinged for a confirmation.
    pub pinged: Option<Millis>,
}
