//! Which shard owns each slot, and how slots move between shards.
//!
//! | State of a slot | Module |
//! |---|---|
//! | Owned, by the claim with the greatest epoch | `ownership` |
//! | Presumed: only its keys say that this node, which started alone, owns it | `ownership` |
//! | Migrating or importing, key by key | `open_slots` |
//! | Granted to the target of an atomic move | `exports` |
//! | Arriving whole, in one of the stages of `import_state` | `imports` |
//! | Departed, while its keys may still be here | `exports`, `departed` |
//! | Lost with the shard's last slot, after which the node follows the new owner | `slot_loss` |

mod departed;
mod exports;
pub(super) mod import_state;
mod imports;
mod open_slots;
mod ownership;
mod slot_loss;

use std::collections::BTreeMap;

use larder_base::Slot;
use larder_base::time::Millis;

use self::departed::Departed;
use self::import_state::{Import, Stage};
use crate::SlotSet;
use crate::node_id::NodeId;
use crate::nodes_conf::NodesConf;
use crate::slot_import::{IMPORTS_MAX, SlotImport};

/// The slots whose owner is changing. `Members` has the owners themselves.
#[derive(Clone, Debug, Default)]
pub(super) struct Slots {
    /// Slots on their way here that their source has given up while nobody claims them, and since when.
    abandoned: BTreeMap<Slot, Millis>,
    /// On a replica: importing slots that SETSLOT NODE has given to its primary.
    promised: SlotSet,
    /// Slots that come here, or to this replica's primary, whole.
    imports: Vec<Import>,
    /// Slots that the targets of moves may request now, by target.
    granted: Vec<(NodeId, SlotSet)>,
    /// Slots that have left this shard, while their keys may still be here.
    departed: Departed,
    /// Set if nothing but its keys says that this node owns its slots.
    presumed: Option<Presumed>,
}

/// Slots that a node took for its own since it started alone with keys of them. It may be a replica that has lost its nodes.conf.
#[derive(Clone, Copy, Debug, Default)]
struct Presumed {
    /// Since when it serves some that another node claims without an epoch, too.
    contested: Option<Millis>,
}

impl Slots {
    pub fn imports(&self) -> &[Import] {
        &self.imports
    }

    pub fn forget_imports(&mut self) {
        self.imports.clear();
    }

    pub fn revoke_exports(&mut self) {
        self.granted.clear();
    }

    pub const fn departed(&self) -> &SlotSet {
        &self.departed.slots
    }

    /// Keys of these slots are no longer known to be left over from a move.
    pub fn forget_former(&mut self, slots: &SlotSet) {
        self.departed.former = self.departed.former.difference(slots);
    }

    pub const fn are_presumed(&self) -> bool {
        self.presumed.is_some()
    }

    pub fn set_presumed(&mut self, are_presumed: bool) {
        self.presumed = are_presumed.then(Presumed::default);
    }

    pub fn save(&self, conf: &mut NodesConf) {
        let complete = self.imports.iter().filter(|import| import.stage.is_complete());
        conf.imports = self.imports.iter().map(|import| import.about.clone()).collect();
        conf.complete_imports = complete.map(|import| import.about.name).collect();
        conf.departed = self.departed.slots.union(&self.departed.former);
    }

    pub fn restore(&mut self, conf: &NodesConf, now: Millis) {
        let import = |about: &SlotImport| match conf.complete_imports.contains(&about.name) {
            true => Import::new(about.clone(), Stage::Complete),
            false => Import::new(about.clone(), Stage::Arriving),
        };
        self.imports = conf.imports.iter().take(IMPORTS_MAX).map(import).collect();
        self.departed.slots = conf.departed.clone();
        self.departed.grown = Some(now);
    }
}
