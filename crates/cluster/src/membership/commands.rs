//! Operators' commands, with the replies of redis-server 7.0.

use std::net::IpAddr;

use larder_base::Slot;

use super::action::{Action, CommandError, LogLevel};
use super::core::Core;
use super::event::Command;
use super::node::{Node, NodeRole};
use crate::SlotSet;
use crate::node_id::NodeId;

pub(super) type Reply = Result<String, CommandError>;

pub(super) fn fail<T>(text: impl Into<String>) -> Result<T, CommandError> {
    Err(CommandError(text.into()))
}

pub(super) fn ok() -> Reply {
    Ok("OK".to_owned())
}

impl Core {
    pub(super) fn execute(&mut self, command: Command) -> Reply {
        match command {
            Command::Meet { host, port, bus_port } => self.meet(&host, port, bus_port),
            Command::AddSlots(_) | Command::Replicate(_) if self.settings.upkeep.is_witness => {
                fail("This node is a witness. Set cluster-witness no before you give it data")
            }
            Command::AddSlots(ranges) => self.change_slots(&ranges, true),
            Command::DelSlots(ranges) => self.change_slots(&ranges, false),
            Command::FlushSlots => self.flush_slots(),
            Command::SetSlot(number, change) => self.set_slot(number, &change),
            Command::Replicate(id) => self.replicate(&id),
            Command::Detach => {
                if self.members.me.is_replica() {
                    self.become_empty_primary();
                    self.broadcast_pong();
                }
                ok()
            }
            Command::Failover(kind) => self.start_manual_failover(kind).and_then(|()| ok()),
            Command::Forget(id) => self.forget_node(&id),
            Command::Reset { hard } => self.reset(hard),
            Command::SetConfigEpoch(epoch) => self.set_config_epoch(epoch),
            Command::BumpEpoch => {
                let word = if self.bump_epoch() { "BUMPED" } else { "STILL" };
                Ok(format!("{word} {}", self.members.me.config_epoch))
            }
            Command::SaveConfig => {
                self.save_now();
                ok()
            }
            Command::BeginLink => self.begin_link(),
            Command::Keepers(_) | Command::AbandonKeepers | Command::NoLoss(_) => {
                fail("Keepers are off")
            }
            Command::OfferSlots { about, target } => self.grant_slots(target, about.slots),
            Command::BeginImport(about) => self.begin_import(about),
            Command::PrepareImport(name) => self.prepare_import(name),
            Command::FinishImport(name) => self.request_slots(name),
            Command::DropImport(name) => self.abort_import(name),
            Command::KeepSlots { target, slots } => self.keep_slots(target, &slots),
        }
    }

    fn meet(&mut self, host: &str, port: i64, bus_port: Option<i64>) -> Reply {
        let valid = |port: i64| u16::try_from(port).ok().filter(|port| *port > 0);
        let bus_port = bus_port.unwrap_or_else(|| port.saturating_add(10_000));
        let address = host.parse::<IpAddr>().ok();
        let (Some(ip), Some(client_port), Some(bus_port)) = (address, valid(port), valid(bus_port))
        else {
            return fail(format!("Invalid node address specified: {host}:{port}"));
        };
        let host = ip.into();
        if !self.is_greeting(host, bus_port) {
            self.add_handshake(host, client_port, bus_port, true);
        }
        ok()
    }

    fn change_slots(&mut self, ranges: &[(u16, u16)], add: bool) -> Reply {
        let mut chosen = SlotSet::new();
        for (first, last) in ranges {
            if first > last {
                return fail(format!(
                    "start slot number {first} is greater than end slot number {last}"
                ));
            }
            for number in *first..=*last {
                let Some(slot) = Slot::new(number) else {
                    return fail("Invalid or out of range slot");
                };
                match (add, self.members.owner(slot)) {
                    (true, Some(_)) => return fail(format!("Slot {number} is already busy")),
                    (false, None) => {
                        return fail(format!("Slot {number} is already unassigned"));
                    }
                    (true, None) | (false, Some(_)) => {}
                }
                if !chosen.insert(slot) {
                    return fail(format!("Slot {number} specified multiple times"));
                }
            }
        }
        let owner = add.then_some(self.members.me.key);
        for slot in chosen.iter() {
            self.members.importing.remove(&slot);
            self.members.assign(slot, owner);
        }
        self.save_unsynced();
        self.topology_changed();
        ok()
    }

    fn flush_slots(&mut self) -> Reply {
        if !self.data.slots_with_keys.is_empty() {
            return fail("DB must be empty to perform CLUSTER FLUSHSLOTS.");
        }
        self.members.release_slots(self.members.me.key);
        self.save_unsynced();
        self.topology_changed();
        ok()
    }

    fn replicate(&mut self, id: &str) -> Reply {
        let Some(node) = self.members.find(id) else { return fail(format!("Unknown node {id}")) };
        let me = &self.members.me;
        if node.key == me.key {
            return fail("Can't replicate myself");
        }
        if node.is_replica() {
            return fail("I can only replicate a master, not a replica.");
        }
        let in_use = !me.slots.is_empty() || !self.data.slots_with_keys.is_empty();
        if !me.is_replica() && in_use {
            return fail("To set a master the node must be empty and without assigned slots.");
        }
        let key = node.key;
        self.follow(key);
        self.give_up_kept_data();
        ok()
    }

    fn forget_node(&mut self, id: &str) -> Reply {
        let Some(node) = self.members.find(id) else {
            // Another node was told first, and has passed it on.
            let gone = NodeId::parse(id.as_bytes()).filter(|id| self.is_forgotten(*id));
            let Some(gone) = gone else { return fail(format!("Unknown node {id}")) };
            self.note_removed(gone);
            return ok();
        };
        let me = &self.members.me;
        if node.key == me.key {
            return fail("I tried hard but I can't forget myself...");
        }
        if me.primary() == Some(node.key) {
            return fail("Can't forget my master!");
        }
        let (key, id) = (node.key, node.id);
        self.forget(key, self.ban_ms());
        self.note_removed(id);
        self.save_unsynced();
        ok()
    }

    fn set_config_epoch(&mut self, epoch: i64) -> Reply {
        let Ok(epoch) = u64::try_from(epoch) else {
            return fail(format!("Invalid config epoch specified: {epoch}"));
        };
        if self.members.len() > 1 {
            return fail(
                "The user can assign a config epoch only when the node does not know any other node.",
            );
        }
        if self.members.me.config_epoch != 0 {
            return fail("Node config epoch is already non-zero");
        }
        self.members.me.config_epoch = epoch;
        self.current_epoch = self.current_epoch.max(epoch);
        self.save_now();
        let line = format!("configEpoch set to {epoch} via CLUSTER SET-CONFIG-EPOCH");
        self.log(LogLevel::Warning, line);
        ok()
    }

    pub(super) fn reset(&mut self, hard: bool) -> Reply {
        if !self.members.me.is_replica() && !self.data.slots_with_keys.is_empty() {
            return fail("CLUSTER RESET can't be called with master nodes containing keys");
        }
        self.become_empty_primary();
        for key in self.members.other_keys() {
            self.remove_node(key);
        }
        self.close_unknown_links();
        self.leave_cluster();
        if hard || self.has_promised() {
            self.forget_identity();
        }
        self.reset_agent();
        self.slots.forget_former(&SlotSet::all());
        self.push(Action::LeaveRegion);
        ok()
    }

    fn become_empty_primary(&mut self) {
        let was_replica = self.members.me.is_replica();
        self.end_manual_failover();
        self.election.abandon();
        self.begin_following(Some(0));
        self.members.me.role = NodeRole::Primary;
        if was_replica {
            // It leaves the shard of its primary.
            self.members.me.about.shard_id = Some(NodeId::random(&mut self.rng));
            self.push(Action::DeleteAll);
        }
        self.members.release_slots(self.members.me.key);
        self.members.migrating.clear();
        self.members.importing.clear();
        self.slots.forget_imports();
        self.save_now();
        self.topology_changed();
    }

    /// A hard reset: new id, and all epochs are forgotten.
    fn forget_identity(&mut self) {
        let old = self.members.me.id;
        let id = NodeId::random(&mut self.rng);
        self.members.rename(self.members.me.key, id);
        self.members.me.about.shard_id = Some(NodeId::random(&mut self.rng));
        self.members.me.config_epoch = 0;
        self.current_epoch = 0;
        self.election.forget_vote();
        self.log(LogLevel::Notice, format!("Node hard reset, now I'm {id}"));
        self.log(LogLevel::Debug, format!("The old id was {old}"));
    }

    /// Peers notice the reset when they connect anew.
    fn close_unknown_links(&mut self) {
        for link in self.links.find(|_| true) {
            self.close_link(link);
        }
    }

    /// The node that a query names.
    pub(super) fn named(&self, id: &str) -> Result<&Node, CommandError> {
        match self.members.find(id) {
            Some(node) => Ok(node),
            None => fail(format!("Unknown node {id}")),
        }
    }
}
