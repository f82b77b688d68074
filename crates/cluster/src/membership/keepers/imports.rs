//! Slots that come here whole while keepers are on. The roster decides the last step, and the agent says how long the keys
//! must be kept.

use crate::membership::commands::{Reply, fail, ok};
use crate::membership::core::Core;
use crate::membership::slots::import_state::Stage;
use crate::node_id::NodeId;
use crate::slot_import::SlotImport;

impl Core {
    /// At the start: the previous process may have told the source that it is ready.
    pub(super) fn resume_imports(&mut self) {
        let complete = self.slots.imports().iter().filter(|import| import.stage.is_complete());
        for import in complete.filter(|_| self.members.me.is_primary()) {
            self.keepers.agent.inherit_import(import.about.clone());
        }
    }

    pub(super) fn arriving_import(&self, name: NodeId) -> Result<SlotImport, Reply> {
        let mut imports = self.slots.imports().iter().filter(|_| self.members.me.is_primary());
        let import = imports.find(|one| one.about.name == name && one.stage == Stage::Arriving);
        let gone = || fail("There is no such slot migration any more");
        import.map(|import| import.about.clone()).ok_or_else(gone)
    }

    /// The source has stopped serving the slots, and all their keys are in the journal.
    pub(super) fn request_from_keepers(&mut self, about: SlotImport) -> Reply {
        self.set_stage(about.name, Stage::Complete);
        let patience = self.manual_failover_ms();
        self.keepers.agent.request_slots(about, self.data.offset, patience);
        self.save_now();
        ok()
    }

    pub(super) fn review_imports_by_roster(&mut self) {
        for import in self.slots.imports().to_vec() {
            let (name, slots) = (import.about.name, &import.about.slots);
            let source = self.members.key_of(import.about.source);
            let has_failed = || match import.stage.is_complete() {
                true => !self.keepers.agent.awaits_slots(name),
                false => slots.iter().any(|slot| self.members.owner(slot) != source),
            };
            if self.members.my_primary().is_some_and(|node| node.slots.intersects(slots)) {
                self.import_dropped(name);
            } else if self.members.me.is_primary() && has_failed() {
                self.drop_import(name);
            }
        }
    }

    /// Keepers were switched off, so no move that they were to decide can succeed.
    pub(super) fn drop_all_imports(&mut self) {
        for import in self.slots.imports().to_vec() {
            match self.members.me.is_primary() {
                true => self.drop_import(import.about.name),
                false => self.set_stage(import.about.name, Stage::Arriving),
            }
        }
    }
}
