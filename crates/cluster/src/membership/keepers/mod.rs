//! Connects the roster's [`Agent`] to the core: it gets its facts from here, and its messages travel on the bus.
//!
//! Terms are roster numbers and serve as config epochs, so clients and tools see nothing new. Without no-loss mode, the usual
//! failure detection and ranking choose which replica asks the keepers. Replica migration and balancing stay on in both modes:
//! a replica that moves takes a new life.
//!
//! | State | Module |
//! |---|---|
//! | The primaries' votes decide, or the keepers' roster does | `authority` |
//! | A newer roster has been learned, and roles and slots must follow it | `applying` |
//! | An operator's command waits for the keepers' decision | `commands` |
//! | The last step of a slot move waits for that decision | `imports` |
//! | This node wants a change that keeps the roster in shape | `maintenance` |
//! | An operator has overridden keepers that lost their majority, and their mode is yet to be restored | `majority_loss` |

mod applying;
mod authority;
mod commands;
mod imports;
mod maintenance;
mod majority_loss;
pub(super) mod state;

use std::sync::Arc;

use super::action::{Action, Frame, Lane, LogLevel};
use super::core::Core;
use super::event::LinkId;
use super::keepers::state::{RosterStatus, idle_agent};
use super::node::NodeKey;
use super::query::Value;
use crate::bus::{self, Body, ExtensionSet, Header, status};
use crate::node_id::NodeId;
use crate::replication::Position;
use crate::roster::flaws::{self, Flaw};
use crate::roster::{Agent, Facts, Message, Mode, Output, Request, Saved};
use crate::slot_import::render_slots;

impl Core {
    /// At the start, once nodes.conf is restored.
    pub(super) fn start_agent(&mut self, saved: Option<Saved>, seed: u64) {
        self.keepers.agent = match self.is_loading() {
            true => Agent::while_loading(self.my_id(), saved, self.facts(), seed),
            false => Agent::new(self.my_id(), saved, self.data.loaded, self.facts(), seed),
        };
        self.keepers.note_applied();
        if let Some(roster) = self.keepers.agent.roster().cloned() {
            self.appoint_keepers(&roster);
            self.resume_imports();
        }
    }

    /// Whether CLUSTER RESET must give this node a new ID, because it forgets what it has promised under the old one.
    pub(super) fn has_promised(&self) -> bool {
        self.keepers.agent.stamp().is_active
    }

    /// The node has left its cluster, and may have a new ID.
    pub(super) fn reset_agent(&mut self) {
        let failures = self.keepers.orders.failures + u64::from(self.keepers.orders.is_gated);
        self.keepers.agent = idle_agent(self.my_id(), self.now, self.rng.next_u64());
        self.keepers.agent.continue_failures(failures);
        self.keepers.note_applied();
        (self.keepers.chore, self.keepers.rescued_mode) = (None, None);
        self.members.me.keeper = None;
    }

    fn facts(&self) -> Facts {
        let me = &self.members.me;
        // A member that is loading will report its offset, so the wait for a silent one has not begun.
        let awaits_load = self.keepers.agent.is_comparing() && self.has_loading_copy();
        // Only a primary has a role to confirm after a standstill. A replica that gave up its candidacy after each slow save
        // would never be elected.
        let has_role = me.is_primary() || flaws::has(Flaw::StandstillEndsCandidacy);
        let is_cut_off = self.is_in_minority() || has_role && self.is_cut_off();
        Facts {
            now: self.now,
            timeout_ms: self.timeout(),
            copies_min: self.settings.no_loss.copies_min,
            primary: self.members.my_primary().unwrap_or(me).id,
            offset: self.data.offset,
            history: self.data.history,
            syncs: self.data.syncs,
            has_aof: self.data.has_aof,
            is_fit: !is_cut_off && !self.is_recovering() && !awaits_load,
            may_stand: !self.settings.replica_no_failover
                && !self.election.is_ending()
                && !self.data.cannot_save
                && !self.is_unresponsive(),
            ungranted: self.ungranted_primaries(),
            request: self.has_keepers().then(|| self.request()).flatten(),
        }
    }

    fn request(&self) -> Option<Request> {
        if self.data.cannot_save {
            return None;
        }
        if self.members.me.is_replica() && self.asks_for_shard() {
            return Some(Request::TakeOver { accept_loss: false });
        }
        let asked = self.keepers.pending.iter().find_map(|pending| pending.request.as_ref());
        asked.or(self.keepers.chore.as_ref()).cloned()
    }

    /// Lets the agent act on the present state. Part of every event.
    pub(super) fn advance_agent(&mut self) {
        self.review_pending();
        let facts = self.facts();
        self.keepers.agent.advance(facts);
        // This node's own vote may have completed a decision.
        self.apply_roster();
        // The header of a request must not tell of anything that is still to be saved.
        if !self.awaits_save() {
            for (id, request) in self.keepers.agent.early_requests() {
                let links = self.roster_links(self.members.key_of(id));
                self.output.ready.extend(roster_sends(self.header(), &links, &request));
            }
        }
        if self.keepers.agent.must_save() {
            self.save_epochs();
        }
        let frozen = self.keepers.agent.frozen_slots();
        if frozen != self.keepers.frozen {
            self.keepers.frozen = frozen;
            self.output.table_changed = true;
        }
        while let Some(output) = self.keepers.agent.poll() {
            let (to, message) = match output {
                Output::Send(id, message) => (Vec::from_iter(self.members.key_of(id)), message),
                Output::Broadcast(message) => (self.members.other_keys(), message),
                Output::Log(line) => {
                    self.log(LogLevel::Notice, line);
                    continue;
                }
            };
            self.send_roster_message(&self.roster_links(to), &message);
        }
    }

    pub(super) fn roster_links(&self, to: impl IntoIterator<Item = NodeKey>) -> Vec<LinkId> {
        let nodes = to.into_iter().filter_map(|key| self.members.get(key));
        let nodes = nodes.filter(|node| node.reports(status::PRESENT) && self.is_linked(node));
        nodes.filter_map(|node| node.outbound).collect()
    }

    /// The orders for the data plane, if they have changed and are of this kind. A gate shuts before the node becomes a
    /// primary, and opens after it has become a replica.
    pub(super) fn publish_orders(&mut self, is_gated: bool) {
        let orders = self.keepers.agent.orders();
        if orders.is_gated == is_gated && *orders != self.keepers.orders {
            self.keepers.orders = orders.clone();
            self.output.ready.push_back(Action::Obey(orders.clone()));
        }
    }

    pub(super) fn send_roster_message(&mut self, links: &[LinkId], message: &Message) {
        if !links.is_empty() {
            self.output.pending.extend(roster_sends(self.header(), links, message));
        }
    }

    /// Sends the roster to a node that is behind. It goes on the link of that node's message, ahead of any answer: an answer
    /// lets a primary serve again.
    pub(super) fn update_roster_of(&mut self, link: LinkId, header: &Header) {
        let update = self.keepers.agent.update_for(header.roster);
        if let Some(update) = update.filter(|_| header.status & status::PRESENT != 0) {
            self.send_roster_message(&[link], &update);
            // A roster from a rescue still names the former primary. Without this node's claim, the receiver could elect
            // another before the next ping. On its own link, the answer to its ping has that claim.
            let is_own_link = matches!(link, LinkId::Outbound(_));
            if is_own_link && !self.has_keepers() && !flaws::has(Flaw::RescuedNodeClaimsLate) {
                self.send_pong(link);
            }
        }
    }

    pub(super) fn roster_message_received(
        &mut self,
        sender: NodeKey,
        header: &Header,
        bytes: &[u8],
    ) {
        let Some(message) = Message::decode(bytes) else {
            let from = self.members.get(sender).map(|node| node.title()).unwrap_or_default();
            return self.log(LogLevel::Warning, format!("{from}: malformed roster message"));
        };
        // An earlier message of the same read may have changed this node's role.
        self.advance_agent();
        if self.rivals().any(|node| node.key == sender) {
            self.keepers.agent.yield_to_rival(&message);
        }
        match message {
            Message::Bind { founding, layout } => {
                let verdict = self.readiness_for_keepers(layout);
                self.keepers.agent.bind(header.sender, founding, verdict);
            }
            Message::WasInSync { term } => self.vouched_for(header.sender, term),
            Message::Prepare { .. } | Message::Accept { .. }
                if !self.may_vote() || self.may_have_more_than(sender) => {}
            Message::Chosen(roster) if !self.is_own_cluster(&roster) => {}
            message => self.keepers.agent.receive(self.now, header.sender, header.roster, message),
        }
        self.apply_roster();
    }

    /// The text of nodes.conf with the note that this node has ended with its data at `position`; `None` if that is of no use.
    /// A process that loads exactly this position is still a member of its shard.
    #[must_use]
    pub fn render_orderly_end(&self, position: Position) -> Option<String> {
        let mut conf = self.is_guarded().then(|| self.nodes_conf())?;
        conf.roster = conf.roster.map(|saved| saved.ended_at(position));
        Some(conf.render())
    }

    /// For the checks of the simulator.
    #[cfg(test)]
    pub(crate) const fn agent(&self) -> &Agent {
        &self.keepers.agent
    }

    /// The state of keepers and no-loss mode; `None` while keepers are off.
    #[must_use]
    pub fn roster_status(&self) -> Option<RosterStatus> {
        let agent = &self.keepers.agent;
        let (roster, members) = (agent.roster()?, agent.entry().map(|entry| &entry.members));
        Some(RosterStatus {
            number: roster.number,
            keepers: roster.keepers.clone(),
            is_no_loss: roster.mode == Mode::NoLoss,
            members: members.into_iter().flatten().map(|member| member.node).collect(),
            is_member: agent.is_member(),
        })
    }

    /// CLUSTER ROSTER.
    pub(super) fn describe_roster(&self) -> Value {
        let Some(roster) = self.keepers.agent.roster() else { return Value::Null };
        let id = |id: &NodeId| Value::Text(id.to_string());
        let number = |number: u64| Value::Int(i64::try_from(number).unwrap_or(i64::MAX));
        let shards = roster.entries.iter().map(|entry| {
            Value::Map(vec![
                ("primary", id(&entry.primary)),
                ("term", number(entry.term)),
                ("slots", Value::Text(render_slots(&entry.slots))),
                ("members", Value::List(entry.members.iter().map(|one| id(&one.node)).collect())),
            ])
        });
        Value::Map(vec![
            ("number", number(roster.number)),
            ("no-loss", Value::Int((roster.mode == Mode::NoLoss).into())),
            ("keepers", Value::List(roster.keepers.iter().map(id).collect())),
            ("shards", Value::List(shards.collect())),
        ])
    }
}

/// The actions that send a message of the agent on these links.
pub(super) fn roster_sends(header: Header, links: &[LinkId], message: &Message) -> Vec<Action> {
    let message = bus::Message { header, body: Body::Roster(message.encode()) };
    let bytes: Arc<[u8]> = bus::encode(&message, ExtensionSet::default()).into();
    let frame = || Frame { bytes: Arc::clone(&bytes), lane: Lane::Control };
    links.iter().map(|link| Action::Send { link: *link, frame: frame() }).collect()
}
