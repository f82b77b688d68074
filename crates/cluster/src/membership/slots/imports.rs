//! Slots that come here whole: their keys are here, hidden, until the last step makes this node their owner. Its replicas know of
//! them, so that one that takes over ends what was begun. The data plane copies the keys.
//!
//! The source alone decides the last step. The target requests the slots with a claim that only the source receives, which is
//! how Valkey sources expect it too. It serves and announces them only after the source has stopped claiming them. So a target that
//! crashes, pauses or is cut off never returns with a claim to slots that the source has gone on serving.

use std::sync::Arc;

use larder_base::Slot;

use super::import_state::{Import, Ping, Stage};
use crate::SlotSet;
use crate::bus::{self, Kind, Message};
use crate::membership::action::{Action, CommandError, LogLevel};
use crate::membership::commands::{Reply, fail, ok};
use crate::membership::core::Core;
use crate::membership::node::{Node, NodeKey};
use crate::node_id::NodeId;
use crate::slot_import::{IMPORTS_MAX, SlotImport};

/// A node that inherits a complete import waits this long before it believes that the source keeps the slots: the request of
/// the former primary may still be on its way.
const UNDECIDED_MS: i64 = 30_000;

const NO_SUCH_IMPORT: &str = "There is no such slot migration any more";

impl Core {
    /// Whether these slots may begin to come here from `source`.
    ///
    /// # Errors
    /// Why not, in Valkey's words.
    pub fn check_import(&self, source: &str, slots: &SlotSet) -> Result<NodeId, CommandError> {
        if self.members.me.is_replica() {
            return fail("Slot migration can only be used on primary nodes.");
        }
        self.check_no_open_slots()?;
        let Some(node) = self.members.find(source) else {
            return fail("Target node does not know the source node");
        };
        if slots.iter().any(|slot| self.members.owner(slot) != Some(node.key)) {
            return fail("Target node does not agree about current slot ownership");
        }
        if slots.iter().any(|slot| self.is_arriving(slot)) {
            return fail("Slot is already being imported on the target by a different migration");
        }
        if self.slots.imports.len() >= IMPORTS_MAX {
            return fail("Too many slot migrations are under way");
        }
        Ok(node.id)
    }

    /// Slots move in one of both ways at a time.
    ///
    /// # Errors
    /// A slot is open by SETSLOT.
    pub fn check_no_open_slots(&self) -> Result<(), CommandError> {
        match (self.members.importing.is_empty(), self.members.migrating.is_empty()) {
            (false, _) => fail("Slots are being manually imported"),
            (true, false) => fail("Slots are being manually migrated"),
            (true, true) => Ok(()),
        }
    }

    pub(in crate::membership) fn is_arriving(&self, slot: Slot) -> bool {
        self.slots.imports.iter().any(|import| import.about.slots.contains(slot))
    }

    pub(in crate::membership) fn begin_import(&mut self, about: SlotImport) -> Reply {
        self.check_import(about.source.as_str(), &about.slots)?;
        if self.slots.imports.iter().any(|import| import.about.name == about.name) {
            return fail("A slot migration of this name is under way");
        }
        let mut import = Import::new(about, Stage::Arriving);
        import.greeting = self.ping_source(&import);
        self.slots.imports.push(import);
        // A restart must find out that the keys are not its own.
        self.save_now();
        self.topology_changed();
        ok()
    }

    fn import_named(&self, name: NodeId) -> Option<&Import> {
        self.slots.imports.iter().find(|import| import.about.name == name)
    }

    pub(in crate::membership) fn set_stage(&mut self, name: NodeId, stage: Stage) {
        if let Some(import) = self.slots.imports.iter_mut().find(|import| import.about.name == name)
        {
            import.stage = stage;
        }
    }

    fn source_of(&self, import: &Import) -> Option<&Node> {
        self.members.get(self.members.key_of(import.about.source)?)
    }

    /// All data is here. Chooses the link for the request before the source grants it, so the source knows which link to close.
    pub(in crate::membership) fn prepare_import(&mut self, name: NodeId) -> Reply {
        let import = self.import_named(name).filter(|import| import.stage == Stage::Arriving);
        let Some(import) = import.cloned() else { return fail(NO_SUCH_IMPORT) };
        // A node also answers strangers. The source has known this node since the move began, so only an answer to a later ping
        // proves that it knows whose link this is.
        match import.greeting.map(|ping| (ping.link, self.is_answered(ping))) {
            Some((link, Some(true))) => {
                self.set_stage(name, Stage::Prepared { link, since: self.now });
                return ok();
            }
            Some((_, Some(false))) => {}
            Some((_, None)) | None => {
                let greeting = self.ping_source(&import);
                if let Some(import) =
                    self.slots.imports.iter_mut().find(|one| one.about.name == name)
                {
                    import.greeting = greeting;
                }
            }
        }
        fail("There is no cluster bus link to the source node")
    }

    /// The source holds writes back and has granted the move: requests the slots from it.
    pub(in crate::membership) fn request_slots(&mut self, name: NodeId) -> Reply {
        let import = self.import_named(name).filter(|_| self.members.me.is_primary());
        let Some(Import { about, stage: Stage::Prepared { link, since }, .. }) = import.cloned()
        else {
            return fail(NO_SUCH_IMPORT);
        };
        let source = self.links.get(link).and_then(|link| self.members.get(link.node?));
        let Some((source, extensions)) = source.map(|node| (node.key, node.extension_set())) else {
            return fail("The cluster bus link to the source node broke during the last step");
        };
        if !self.is_in_majority() {
            return fail("This node does not reach a majority of the primaries");
        }
        // Valkey accepts a request at any time, also after it has resumed its writes.
        if !self.awaits_release(about.source) && self.since(since) > self.manual_failover_ms() {
            return fail("The last step took too long: the source node may accept writes again");
        }
        self.take_greatest_epoch(name);
        let mut header = self.header();
        header.slots.extend(about.slots.iter());
        let body = self.heartbeat(Kind::Ping, Some(source));
        let frame: Arc<[u8]> = bus::encode(&Message { header, body }, extensions).into();
        // A node answers a ping before it reads the claim in it, so the second answer shows the decision.
        self.send_frame(link, Kind::Ping, Arc::clone(&frame));
        self.send_frame(link, Kind::Ping, frame);
        self.members.await_answer(source, self.now);
        if let Some(counts) = self.links.get_mut(link) {
            counts.pings += 2;
            let number = counts.pings;
            self.set_stage(name, Stage::Requested(Ping { link, number }));
        }
        self.save_now();
        ok()
    }

    /// Whether this node's view is recent enough to take a new epoch or delete keys. A primary that was away may have been replaced.
    pub(super) fn is_in_majority(&self) -> bool {
        self.now < self.deadline()
    }

    fn take_greatest_epoch(&mut self, name: NodeId) {
        let greatest = self.members.others().map(|node| node.config_epoch).max().unwrap_or(0);
        if self.members.me.config_epoch <= greatest {
            let epoch = self.take_next_epoch();
            let line = format!("configEpoch set to {epoch} after slot migration {name}");
            self.log(LogLevel::Notice, line);
        }
    }

    /// The last step: the source has released the slots.
    fn take_slots(&mut self, about: &SlotImport) {
        self.assign_import(about, self.members.me.key);
        self.take_greatest_epoch(about.name);
        self.update_state();
        self.broadcast_pong();
    }

    fn assign_import(&mut self, about: &SlotImport, owner: NodeKey) {
        for slot in about.slots.iter() {
            self.members.assign(slot, Some(owner));
        }
        self.import_dropped(about.name);
    }

    /// The data plane gives up. Once the slots were requested, only the source can end the import.
    pub(in crate::membership) fn abort_import(&mut self, name: NodeId) -> Reply {
        if self.import_named(name).is_some_and(|import| !import.stage.is_complete()) {
            self.drop_import(name);
        }
        ok()
    }

    /// It comes to nothing: its keys are to go.
    pub(in crate::membership) fn drop_import(&mut self, name: NodeId) {
        let import = self.import_named(name).filter(|import| import.stage != Stage::Dropped);
        if let Some(about) = import.map(|import| import.about.clone()) {
            self.set_stage(name, Stage::Dropped);
            // A restart must not take half-deleted keys for a complete import.
            self.save_unsynced();
            self.push(Action::DropImport(about));
        }
    }

    /// An import is over: its slots have an owner, or the keys of a dropped one are gone.
    pub(in crate::membership) fn import_dropped(&mut self, name: NodeId) {
        self.slots.imports.retain(|import| import.about.name != name);
        self.save_unsynced();
        self.topology_changed();
    }

    /// On a replica: its primary begins to take slots in, or a full copy tells of them.
    pub(in crate::membership) fn primary_imports(&mut self, about: SlotImport) {
        if !self.members.me.is_replica() || self.slots.imports.len() >= IMPORTS_MAX {
            return;
        }
        self.slots.imports.retain(|import| import.about.name != about.name);
        self.slots.imports.push(Import::new(about, Stage::Arriving));
        self.save_unsynced();
        self.topology_changed();
    }

    /// On a replica: an import ends. Its primary claims the slots, or deletes their keys.
    pub(in crate::membership) fn primary_ends_import(&mut self, name: NodeId, complete: bool) {
        if !self.members.me.is_replica() {
            return;
        }
        if complete {
            self.set_stage(name, Stage::Complete);
            self.save_unsynced();
        } else {
            self.import_dropped(name);
        }
    }

    /// Ends what a primary left behind that this node has replaced, or its own earlier process.
    pub(in crate::membership) fn inherit_imports(&mut self) {
        self.take_promised_slots();
        for Import { about, stage, .. } in self.slots.imports.clone() {
            if stage.is_complete() {
                self.set_stage(about.name, self.undecided(UNDECIDED_MS));
            } else {
                self.drop_import(about.name);
            }
        }
    }

    fn undecided(&self, open_ms: i64) -> Stage {
        let open_until = self.now.saturating_add(open_ms);
        Stage::Undecided { released: None, open_until, probe: None }
    }

    /// Looks after the imports while the source's claims decide them.
    pub(in crate::membership) fn review_imports_by_claims(&mut self) {
        for import in self.slots.imports.clone() {
            match self.members.me.is_replica() {
                true => self.review_on_replica(&import),
                false => self.review_on_primary(&import),
            }
        }
    }

    fn review_on_replica(&mut self, import: &Import) {
        let failed = self.members.my_primary().filter(|node| node.is_failed()).map(|node| node.key);
        if self.has_other_owner(import) {
            // They are slots as any others now, whether the primary has them or not.
            self.import_dropped(import.about.name);
        } else if let Some(primary) = failed
            && import.stage.is_complete()
            && self.is_released(import)
        {
            // The primary failed before it could announce them. If they are its first slots, nobody would replace it otherwise.
            self.assign_import(&import.about, primary);
        }
    }

    fn review_on_primary(&mut self, import: &Import) {
        let name = import.about.name;
        let may_take = self.is_released(import) && self.is_in_majority();
        match import.stage {
            Stage::Dropped => {}
            _ if self.has_other_owner(import) => self.drop_import(name),
            Stage::Arriving | Stage::Prepared { .. } | Stage::Complete => {
                let source = self.source_of(import).map(|node| node.key);
                if import
                    .about
                    .slots
                    .iter()
                    .any(|slot| source.is_none() || self.members.owner(slot) != source)
                {
                    self.drop_import(name);
                }
            }
            Stage::Requested(request) => match self.is_answered(request) {
                Some(false) => {}
                Some(true) if may_take => self.take_slots(&import.about),
                Some(true) | None => self.set_stage(name, self.undecided(0)),
            },
            Stage::Undecided { released, open_until, probe } if may_take != released.is_some() => {
                let released = may_take.then_some(self.now);
                self.set_stage(name, Stage::Undecided { released, open_until, probe });
            }
            // The source may have given this move up, and released the slots to another node since.
            Stage::Undecided { released: Some(since), .. } => {
                let source = self.members.key_of(import.about.source);
                if self.has_heard_all_claims(since, source) {
                    self.take_slots(&import.about);
                }
            }
            Stage::Undecided { open_until, .. }
                if self.now < open_until || !self.is_claimed_by_source(import) => {}
            // Silence is no proof: the keys go only when the source still claims the slots in a fresh answer.
            Stage::Undecided { released, open_until, probe } => {
                match probe.and_then(|probe| self.is_answered(probe)) {
                    Some(true) => self.drop_import(name),
                    Some(false) => {}
                    None => {
                        let probe = self.ping_source(import);
                        self.set_stage(name, Stage::Undecided { released, open_until, probe });
                    }
                }
            }
        }
    }

    /// `None` if the link of the ping is gone.
    fn is_answered(&self, ping: Ping) -> Option<bool> {
        self.links.get(ping.link).map(|link| link.answers >= ping.number)
    }

    fn ping_source(&mut self, import: &Import) -> Option<Ping> {
        let source = self.source_of(import)?;
        let (key, link) = (source.key, source.outbound?);
        self.links.get(link).filter(|link| link.established)?;
        self.send_ping(key, Kind::Ping);
        Some(Ping { link, number: self.links.get(link)?.pings })
    }

    fn has_other_owner(&self, import: &Import) -> bool {
        let source = self.members.key_of(import.about.source);
        let mut owners = import.about.slots.iter().filter_map(|slot| self.members.owner(slot));
        owners.any(|owner| Some(owner) != source)
    }

    fn is_claimed_by_source(&self, import: &Import) -> bool {
        let Some(source) = self.source_of(import) else { return false };
        let mut slots = import.about.slots.iter();
        slots.any(|slot| source.slots.contains(slot) && !self.members.unclaimed.contains(slot))
    }

    /// Whether the shard of the source has stopped claiming the slots. The caller knows that no other node owns them.
    fn is_released(&self, import: &Import) -> bool {
        let Some(source) = self.source_of(import) else { return false };
        // A replica that replaced the source would have claimed them with its other slots.
        let is_successor = |node: &Node| {
            let in_shard =
                source.about.shard_id.is_some() && node.about.shard_id == source.about.shard_id;
            (in_shard || source.primary() == Some(node.key))
                && node.is_voter()
                && node.config_epoch > source.config_epoch
        };
        let is_given_up = match source.primary() {
            // With its last slot gone, the source follows the target.
            Some(primary) => self.shares_shard(primary),
            None => source.is_primary() && !self.is_claimed_by_source(import),
        };
        is_given_up || self.members.others().any(is_successor)
    }
}
