//! Operators' commands while keepers are on, and those that switch them. A command that needs a decision is tried again after
//! every event, until the roster allows it.

use larder_base::Slot;

use super::authority::Authority;
use super::state::{Pending, not_in_transaction};
use crate::bus::{Kind, status};
use crate::membership::action::{Action, CommandError};
use crate::membership::commands::{Reply, fail, ok};
use crate::membership::core::Core;
use crate::membership::event::{Command, FailoverKind, SlotChange};
use crate::membership::node::Node;
use crate::node_id::NodeId;
use crate::roster::{Draft, Entry, KEEPERS_MIN, Mode, Objection, Request};

/// How long a command waits for the keepers.
const PATIENCE_MS: i64 = 8000;
/// How long SETSLOT NODE waits for the roster that another node has just decided.
const NEWS_MS: i64 = 1000;
/// Most commands that wait at one time.
const PENDING_MAX: usize = 64;

/// The reply, or the change that the command waits for.
type Step = Result<Reply, Option<Request>>;

impl Core {
    /// Runs a command whose reply is an action.
    pub(in crate::membership) fn take_command(&mut self, ticket: u64, command: Command) {
        let result = match self.try_command(&command, 0) {
            Ok(result) => result,
            Err(_) if self.keepers.pending.len() >= PENDING_MAX => {
                fail("Too many commands wait for the keepers. Try again later")
            }
            Err(request) => {
                let since = self.now;
                return self.keepers.pending.push(Pending { ticket, command, since, request });
            }
        };
        self.push(Action::Reply { ticket, result });
    }

    pub(super) fn review_pending(&mut self) {
        for mut pending in std::mem::take(&mut self.keepers.pending) {
            let age = self.since(pending.since);
            let result = match self.try_command(&pending.command, age) {
                Ok(result) => result,
                Err(_) if age > PATIENCE_MS => fail(self.why_undecided()),
                Err(request) => {
                    pending.request = request;
                    self.keepers.pending.push(pending);
                    continue;
                }
            };
            self.push(Action::Reply { ticket: pending.ticket, result });
        }
    }

    fn why_undecided(&self) -> String {
        let agent = &self.keepers.agent;
        let entries = agent.roster().into_iter().flat_map(|roster| &roster.entries);
        let late = entries.filter(|entry| !entry.is_guarded()).map(|entry| entry.primary);
        let (who, nodes) = match agent.silent_keepers() {
            silent if silent.is_empty() => ("primaries", late.collect()),
            silent => ("keepers", silent),
        };
        let names: Vec<String> = nodes.into_iter().map(|id| self.title_of(id)).collect();
        format!(
            "The change is not complete, and may still take effect. These {who} have not answered: {}. Check that they run \
             and can write their nodes.conf",
            names.join(", ")
        )
    }

    /// `age` is how long the command has waited.
    pub(super) fn try_command(&mut self, command: &Command, age: i64) -> Step {
        if let Command::Keepers(false) | Command::NoLoss(false) = command {
            self.end_rescue();
        }
        match (command, self.authority()) {
            (Command::Keepers(true), _) => self.switch_keepers_on(),
            (Command::Keepers(false), _) => self.switch_keepers_off(),
            (Command::NoLoss(on), _) => self.switch_no_loss(*on),
            (_, Authority::Roster) => self.try_with_roster(command, age),
            (
                Command::Meet { .. }
                | Command::SaveConfig
                | Command::Reset { .. }
                | Command::BeginLink,
                Authority::Nobody,
            )
            | (_, Authority::Votes) => Ok(self.execute(command.clone())),
            (_, Authority::Nobody) => Ok(fail(self.why_bound())),
        }
    }

    fn try_with_roster(&mut self, command: &Command, age: i64) -> Step {
        match command {
            Command::AddSlots(_)
            | Command::DelSlots(_)
            | Command::FlushSlots
            | Command::BumpEpoch => {
                return Ok(fail(
                    "The keepers assign slots and epochs. Move slots with CLUSTER MIGRATESLOTS, or switch keepers off",
                ));
            }
            Command::AbandonKeepers => return Ok(self.abandon_keepers()),
            Command::SetSlot(slot, change) => return self.confirm_slot(*slot, change, age),
            Command::Failover(FailoverKind::AcceptLoss) if self.is_guarded() => {
                return self.accept_loss();
            }
            Command::Replicate(_) | Command::Detach => {
                if let Some(refusal) = self.leave_shard()? {
                    return Ok(Err(refusal));
                }
            }
            Command::Forget(id) => {
                if let Some(refusal) = self.release_node(id)? {
                    return Ok(Err(refusal));
                }
            }
            Command::BeginImport(about)
                if self.check_import(about.source.as_str(), &about.slots).is_ok() =>
            {
                self.enter_roster()?;
            }
            Command::PrepareImport(name) => {
                return Ok(self.arriving_import(*name).map_or_else(|refusal| refusal, |_| ok()));
            }
            Command::FinishImport(name) => {
                let about = self.arriving_import(*name);
                return Ok(about.map_or_else(|refusal| refusal, |it| self.request_from_keepers(it)));
            }
            Command::DropImport(name) => self.keepers.agent.abandon_import(*name),
            Command::OfferSlots { about, target } => {
                let patience = self.manual_failover_ms();
                self.keepers.agent.offer_slots(about.clone(), *target, patience);
                return Ok(ok());
            }
            Command::KeepSlots { slots, .. } => {
                self.keepers.agent.withdraw_slots(slots);
                return Ok(ok());
            }
            _ => {}
        }
        Ok(self.execute(command.clone()))
    }

    fn why_bound(&self) -> String {
        let founder = self.keepers.agent.founder().map(|id| self.title_of(id)).unwrap_or_default();
        format!(
            "Node {founder} is switching keepers on. Try again. If that node is gone for good, run \
             'larder cluster fix --accept-loss'"
        )
    }

    /// The shards as this node sees them, ascending by the ID of the primary.
    fn present_entries(&self) -> Vec<Entry> {
        let owners = self.members.by_id().filter(|node| node.owns_slots());
        owners
            .map(|node| Entry::new(node.id, node.id, node.config_epoch, node.slots.clone()))
            .collect()
    }

    /// The greatest epoch, if this node can stop voting for a founder that sees the slots as in `layout`.
    pub(super) fn readiness_for_keepers(&self, layout: u64) -> Result<u64, Objection> {
        if !self.slots.imports().is_empty() || self.check_no_open_slots().is_err() {
            return Err(Objection::Moving);
        }
        let agrees = Draft::digest(&self.present_entries()) == layout;
        agrees.then_some(self.current_epoch).ok_or(Objection::Disagrees)
    }

    /// Every node must take part in a switch, or it would go on by the old rules.
    fn check_all_nodes(&self) -> Result<(), CommandError> {
        let obstacle = self.members.by_id().filter(|node| node.key != self.members.me.key);
        let mut obstacle = obstacle.filter_map(|node| {
            let why = if node.handshake || !node.is_ok() || node.offset.is_none() {
                "does not answer. Start it, or remove it with CLUSTER FORGET"
            } else if !node.reports(status::PRESENT) {
                "is not known to be Larder. Replace it, or remove it from the cluster"
            } else {
                return None;
            };
            Some(format!("Node {} {why}", node.title()))
        });
        obstacle.next().map_or(Ok(()), fail)
    }

    pub(super) fn draft(&self) -> Result<Draft, CommandError> {
        if self.members.len() < KEEPERS_MIN {
            return fail(format!(
                "Keepers need at least {KEEPERS_MIN} nodes, and this cluster has {}. Add a node: one without slots or data is enough",
                self.members.len()
            ));
        }
        self.check_all_nodes()?;
        let entries = self.present_entries();
        if entries.iter().map(|entry| entry.slots.len()).sum::<usize>() < Slot::COUNT {
            return fail("Not all slots have an owner. Assign them before switching keepers on");
        }
        let epoch = self.readiness_for_keepers(Draft::digest(&entries));
        let epoch = epoch.or_else(|why| fail(format!("Node {} {why}", self.members.me.title())))?;
        let Some(keepers) = self.place_keepers(None) else {
            return fail("Too few nodes answer promptly to be keepers. Try again");
        };
        let others = self.members.others().map(|node| node.id).collect();
        Ok(Draft { entries, keepers, others, epoch: epoch.max(self.members.epoch_max()) })
    }

    fn switch_keepers_on(&mut self) -> Step {
        if let Some((node, why)) = self.keepers.agent.take_founding_failure() {
            return Ok(fail(format!("Node {} {why}", self.title_of(node))));
        }
        match (self.authority(), self.keepers.agent.founder()) {
            (Authority::Roster, _) => Ok(ok()),
            (_, Some(founder)) if founder == self.my_id() => Err(None),
            (_, Some(_)) => Ok(fail(self.why_bound())),
            (_, None) => match self.draft() {
                Ok(draft) => {
                    self.keepers.agent.found(draft);
                    Err(None)
                }
                Err(error) => Ok(Err(error)),
            },
        }
    }

    fn switch_keepers_off(&mut self) -> Step {
        match self.keepers.agent.roster().map(|roster| roster.mode) {
            Some(Mode::NoLoss) => Ok(fail("No-loss mode needs the keepers. Switch it off first")),
            Some(Mode::Keepers | Mode::Off) => Err(Some(Request::Mode(Mode::Off))),
            None if self.keepers.agent.founder() == Some(self.my_id()) => Err(None),
            None => {
                self.keepers.agent.break_bond();
                self.save_now();
                Ok(ok())
            }
        }
    }

    pub(super) fn switch_no_loss(&mut self, on: bool) -> Step {
        let Some(roster) = self.keepers.agent.roster() else {
            let needs = "No-loss mode needs keepers. Send CLUSTER KEEPERS ON first";
            return Ok(if on { fail(needs) } else { ok() });
        };
        match (roster.mode == Mode::NoLoss, on) {
            (false, false) => return Ok(ok()),
            (true, false) => return Err(Some(Request::Mode(Mode::Keepers))),
            (true, true) => {
                return roster.entries.iter().all(Entry::is_guarded).then(ok).ok_or(None);
            }
            (false, true) => {}
        }
        if let Err(error) = self.check_options().and_then(|()| self.check_all_nodes()) {
            return Ok(Err(error));
        }
        // A primary with an old roster might still act on a promise of an earlier time in no-loss mode.
        let behind = self.members.others().filter(|node| node.stamp != roster.stamp());
        let behind: Vec<&Node> = behind.collect();
        if behind.is_empty() {
            return Err(Some(Request::Mode(Mode::NoLoss)));
        }
        let unasked = behind.into_iter().filter(|node| node.ping_sent.is_none());
        for key in unasked.map(|node| node.key).collect::<Vec<_>>() {
            self.send_ping(key, Kind::Ping);
        }
        Err(None)
    }

    fn check_options(&self) -> Result<(), CommandError> {
        let Some(option) = self.settings.no_loss.conflict else { return Ok(()) };
        fail(format!(
            "Node {} has '{option} no', which lets a replica's data differ from its primary's. No-loss mode needs '{option} yes'",
            self.members.me.title()
        ))
    }

    /// The credentials for a new link to the primary; empty outside of no-loss mode.
    pub(in crate::membership) fn begin_link(&mut self) -> Reply {
        if self.is_guarded() {
            self.check_options()?;
        }
        Ok(self.keepers.agent.begin_link().map(|own| own.to_string()).unwrap_or_default())
    }

    /// A slot moves whole, and only its source can start that. The other steps of a move key by key merely confirm.
    fn confirm_slot(&self, number: u16, change: &SlotChange, age: i64) -> Step {
        let owner = Slot::new(number).and_then(|slot| self.members.owner(slot));
        Ok(match change {
            SlotChange::Migrating(_) => Err(not_in_transaction()),
            SlotChange::Importing(_) | SlotChange::Stable => {
                self.check_slot_change(number, change).and_then(|()| ok())
            }
            SlotChange::Node(id) => match self.named(id) {
                Ok(node) if owner == Some(node.key) => ok(),
                Ok(_) if age < NEWS_MS => return Err(None),
                Ok(_) => fail(format!(
                    "The keepers assign slots. Move slot {number} with CLUSTER SETSLOT MIGRATING or CLUSTER MIGRATESLOTS on its owner"
                )),
                Err(error) => Err(error),
            },
        })
    }

    fn accept_loss(&self) -> Step {
        let agent = &self.keepers.agent;
        if agent.orders().term != 0 {
            return Ok(ok());
        }
        let works = |node: &&Node| {
            node.is_ok() && self.is_in_contact(node) && node.key != self.members.me.key
        };
        let shard = self.members.my_primary().into_iter();
        let shard =
            shard.flat_map(|primary| self.members.replicas_of(primary.key).chain([primary]));
        let has_all = |node: &&Node| match node.is_primary() {
            true => !node.reports(status::RECOVERING),
            false => node.reports(status::ELIGIBLE),
        };
        match shard.filter(works).find(has_all).filter(|_| !agent.is_member()) {
            Some(node) => Ok(fail(format!(
                "No loss needs to be accepted: node {} has every acknowledged write of this shard",
                node.title()
            ))),
            None => Err(Some(Request::TakeOver { accept_loss: true })),
        }
    }

    /// Before a node replicates another primary, or none: the reason against it, if there is one.
    fn leave_shard(&self) -> Result<Option<CommandError>, Option<Request>> {
        let agent = &self.keepers.agent;
        if self.has_empty_entry() && self.slots.imports().is_empty() {
            return Err(Some(Request::Remove(self.my_id())));
        }
        if agent.is_proposing() {
            return Err(None);
        }
        let is_needed = self.members.me.is_replica() && agent.is_member() && !agent.hears_primary();
        let why = if self.has_empty_entry() {
            "Slot import in progress."
        } else {
            "This replica may have the only copy of acknowledged writes. Wait until its shard has a working primary"
        };
        Ok((is_needed || self.has_empty_entry()).then(|| CommandError(why.to_owned())))
    }

    /// Before a node is forgotten: the reason against it, if there is one.
    fn release_node(&self, id: &str) -> Result<Option<CommandError>, Option<Request>> {
        let id = NodeId::parse(id.as_bytes()).filter(|id| *id != self.my_id());
        let Some((id, roster)) = id.zip(self.keepers.agent.roster()) else { return Ok(None) };
        let refuse =
            |why: &str| Ok(Some(CommandError(format!("Node {} {why}", self.title_of(id)))));
        match roster.led_by(id) {
            Some(entry) if !entry.slots.is_empty() => {
                refuse("owns slots. Move them, or fail its shard over, before forgetting it")
            }
            _ if roster.keepers.contains(&id) => match self.place_keepers(Some(id)) {
                Some(keepers) => Err(Some(Request::Keepers(keepers))),
                None => refuse(
                    "is a keeper, and no other node can replace it. Add a node first, or switch keepers off",
                ),
            },
            _ => Ok(None),
        }
    }

    /// Waits until this primary has an entry that slots can move to.
    fn enter_roster(&self) -> Result<(), Option<Request>> {
        let agent = &self.keepers.agent;
        let is_no_loss = agent.roster().is_some_and(|roster| roster.mode == Mode::NoLoss);
        match agent.entry() {
            None => Err(Some(Request::Enter)),
            Some(_) if is_no_loss && agent.orders().term == 0 => Err(None),
            Some(_) => Ok(()),
        }
    }
}
