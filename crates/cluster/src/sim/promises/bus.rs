//! The packets of the cluster bus, and the bus thread of a process.

use std::collections::VecDeque;

use super::machine::{Save, Stream, random_id};
use super::network::{Connection, End, Packet, host, machine_at};
use super::setup::Mode;
use super::world::World;
use crate::bus::{self, Body, Decoded};
use crate::membership::{Action, Event, Lasting, LinkId, LogLevel};
use crate::replication::Position;
use crate::roster;
use crate::routing::RoutingTable;

/// A connection attempt that gets no answer is repeated after this time, as by TCP.
const RETRY_MS: i64 = 1000;
/// The bus answers pings during a save that takes longer.
const USUAL_SAVE_MS: i64 = 300;

fn announces_roster(frame: &[u8]) -> bool {
    let Ok(Decoded::Full(bus::Message { body: Body::Roster(bytes), .. })) = bus::decode(frame)
    else {
        return false;
    };
    matches!(roster::Message::decode(&bytes), Some(roster::Message::Chosen(_)))
}

/// Whether the bus thread waits for the exclusive section to execute an action.
fn needs_workers(action: &Action, installed: &RoutingTable) -> bool {
    matches!(action, Action::Route(table) if table.role != installed.role)
        || matches!(action, Action::BecomePrimary { .. } | Action::PauseWrites { .. })
}

impl World {
    /// Whether packets pass from one machine to another, on a connection that `caller` has opened.
    pub fn passes(&self, caller: usize, from: usize, to: usize) -> bool {
        let callee = from + to - caller;
        self.machines[from].has_power
            && self.machines[to].has_power
            && !self.is_rejected(from, to)
            && !self.cuts.contains(&(caller, callee))
            && !self.drops.contains(&(from, to))
    }

    fn is_rejected(&self, one: usize, other: usize) -> bool {
        [one, other].iter().any(|it| self.machines.get(*it).is_some_and(|it| it.rejects))
    }

    pub fn can_call(&self, caller: usize, callee: usize) -> bool {
        self.passes(caller, caller, callee) && self.passes(caller, callee, caller)
    }

    pub fn arrival(&mut self) -> i64 {
        self.now + 1 + self.rng.below(self.setup.delay_ms_max).cast_signed()
    }

    fn post(&mut self, machine: usize, event: Event) {
        if let Some(process) = &mut self.machines[machine].process {
            process.inbox.push_back(event);
        }
    }

    pub fn carry_packets(&mut self) {
        let mut connections = std::mem::take(&mut self.network.0);
        for connection in &mut connections {
            match connection.attempt {
                Some(at) if at <= self.now => self.connect(connection),
                Some(_) => {}
                None => (0..2).for_each(|side| self.deliver(connection, side)),
            }
        }
        connections.retain(|it| it.ends.iter().any(|end| end.link.is_some()));
        self.network.0 = connections;
    }

    fn connect(&mut self, connection: &mut Connection) {
        let [caller, callee] = &mut connection.ends;
        let Some(link) = caller.link else { return };
        let is_rejected = self.is_rejected(caller.machine, callee.machine);
        let is_reached =
            callee.machine < self.machines.len() && self.can_call(caller.machine, callee.machine);
        if !is_reached && !is_rejected {
            connection.attempt = Some(self.now + RETRY_MS);
        } else if is_rejected || self.machines[callee.machine].process.is_none() {
            caller.link = None;
            self.post(caller.machine, Event::Refused(link));
        } else {
            self.machines[callee.machine].next_inbound += 1;
            let accepted = LinkId::Inbound(self.machines[callee.machine].next_inbound);
            (callee.link, connection.attempt) = (Some(accepted), None);
            let [peer, local] =
                [caller.machine, callee.machine].map(|it| host(it).parse().unwrap());
            self.post(callee.machine, Event::Accepted { link: accepted, peer, local });
            self.post(caller.machine, Event::Connected(link));
        }
    }

    fn deliver(&mut self, connection: &mut Connection, side: usize) {
        let [caller, from, to] = [0, 1 - side, side].map(|side| connection.ends[side].machine);
        if self.is_rejected(from, to) && !connection.ends[side].arriving.is_empty() {
            connection.ends[side].arriving.clear();
            if let Some(link) = connection.ends[1 - side].link.take() {
                self.post(from, Event::Closed(link));
            }
        }
        let due = self.now - self.machines[to].extra_delay_ms;
        while connection.ends[side].arriving.front().is_some_and(|(at, _)| *at <= due)
            && self.passes(caller, from, to)
        {
            match (connection.ends[side].arriving.pop_front(), connection.ends[side].link) {
                (Some((_, Packet::Bytes(bytes))), Some(_))
                    if self.machines[to].misses_rosters && announces_roster(&bytes) => {}
                (Some((_, Packet::Bytes(bytes))), Some(link)) => {
                    self.post(to, Event::Received { link, bytes: bytes.to_vec() });
                }
                (_, Some(link)) => {
                    connection.ends[side].link = None;
                    self.post(to, Event::Ended(link));
                }
                // A machine that has lost the connection resets it, unless its own close is still on the way.
                (_, None) if connection.ends[1 - side].arriving.is_empty() => {
                    if let Some(link) = connection.ends[1 - side].link.take() {
                        self.post(from, Event::Closed(link));
                    }
                }
                (_, None) => {}
            }
        }
    }

    /// The bus thread runs until it has nothing to do, or waits for the disk.
    pub fn run_bus(&mut self, machine: usize) {
        let clock = self.machines[machine].clock(self.now);
        let is_stuck = self.machines[machine].stuck_since.is_some();
        while self.has_saved(machine) {
            let process = self.machines[machine].process.as_mut().expect("it runs");
            if process.actions.is_empty() {
                process.fence(clock);
            }
            if is_stuck
                && process.actions.front().is_some_and(|it| needs_workers(it, &process.table))
            {
                return;
            } else if let Some(action) = process.actions.pop_front() {
                self.act(machine, action);
            } else if let Some(event) = process.inbox.pop_front() {
                process.core.handle(clock, event);
            } else if process.awaited_offset.take_if(|it| process.last.offset().0 >= *it).is_some()
            {
                self.tell(machine, None);
            } else if clock >= process.core.next_tick().saturating_add(-1) && !process.has_ticked {
                process.has_ticked = true;
                self.tell(machine, Some(Event::Tick));
            } else {
                process.has_ticked = false;
                return;
            }
        }
    }

    /// Returns false while the bus thread waits for nodes.conf.
    fn has_saved(&mut self, machine: usize) -> bool {
        let this = &mut self.machines[machine];
        let (hangs, clock) = (this.hangs(), this.clock(self.now));
        let process = this.process.as_mut().expect("it runs");
        let Some(save) = &mut process.save else { return true };
        if self.now >= save.ends && !hangs {
            if save.has_answered {
                process.inbox.push_front(Event::Saved);
            }
            this.files.nodes_conf = process.save.take().map(|save| save.text);
            this.synced.nodes_conf.clone_from(&this.files.nodes_conf);
            return true;
        }
        if self.now - save.began >= USUAL_SAVE_MS && process.core.answers_while_unsaved() {
            save.has_answered = true;
            let events = process.inbox.drain(..);
            let actions: Vec<_> =
                events.flat_map(|it| process.core.handle_unsaved(clock, it)).collect();
            actions.into_iter().for_each(|action| self.act(machine, action));
        }
        false
    }

    fn act(&mut self, machine: usize, action: Action) {
        let (now, arrival) = (self.now, self.arrival());
        let this = &mut self.machines[machine];
        let (hangs, fsync_ms) = (this.hangs(), this.fsync_ms);
        let syncs = this.syncs;
        let process = this.process.as_mut().expect("it runs");
        match action {
            Action::Persist { text, lasting, is_awaited } => {
                let began = process.unsaved.take().map_or(now, |(_, since)| since);
                if is_awaited && (lasting != Lasting::Process || hangs) {
                    process.save =
                        Some(Save { text, began, ends: now + fsync_ms, has_answered: false });
                } else if hangs {
                    process.unsaved = Some((text, began));
                } else {
                    this.files.nodes_conf = Some(text);
                }
            }
            Action::Connect { link, host, .. } => {
                let end = |machine, link| End { machine, link, arriving: VecDeque::new() };
                let ends = [end(machine, Some(link)), end(machine_at(&host), None)];
                self.network.0.push(Connection { ends, attempt: Some(arrival) });
            }
            Action::Close(link) => {
                if let Some((connection, side)) = self.network.find(machine, link) {
                    connection.ends[side].link = None;
                    connection.ends[1 - side].arriving.push_back((arrival, Packet::End));
                }
            }
            Action::Send { link, frame } => {
                if let Some((connection, side)) = self.network.find(machine, link) {
                    connection.ends[1 - side]
                        .arriving
                        .push_back((arrival, Packet::Bytes(frame.bytes)));
                }
            }
            Action::Follow { host, .. } => {
                let is_unchanged = |it: &Position| process.history.ancestors().first() == Some(it);
                let loaded = process
                    .loaded
                    .filter(is_unchanged)
                    .filter(|it| it.offset == process.last.offset());
                if let Some(loaded) = loaded.filter(|_| process.follows.is_none()) {
                    process.history.replace(loaded.id);
                }
                process.follows = Some(machine_at(&host));
                (process.stream, process.primary_reached) = (Stream::Down { retry_at: now }, None);
                self.end_streams_of(machine, true);
            }
            Action::BecomePrimary { history } => {
                self.drain(machine);
                let id = history.unwrap_or_else(|| random_id(&mut self.rng));
                let process = self.machines[machine].process.as_mut().expect("it runs");
                process.history.promote(id, process.last.offset());
                (process.follows, process.stream) = (None, Stream::Down { retry_at: 0 });
                process.replicated = process.last;
            }
            Action::NameHistory(id) => {
                process.history.rename(id, process.last.offset(), true);
                self.end_streams_of(machine, true);
            }
            Action::PauseWrites { until } => {
                process.paused_until = until;
                // Without keepers the pause ends by its timeout, even if faults have only delayed the news of the successor.
                self.audit.may_split |= self.setup.mode == Mode::Votes && !self.audit.is_lossless;
                self.tell(machine, None);
            }
            Action::ResumeWrites => {
                (process.paused_until, process.drains_until) = Default::default()
            }
            Action::Drain { until } if !syncs => process.drains_until = until,
            Action::AwaitOffset(offset) => process.awaited_offset = Some(offset),
            Action::Route(table) => process.table = table,
            Action::Reply { ticket, result } => {
                self.replies.insert(ticket, result.map_err(|error| error.0));
            }
            Action::Obey(orders) => self.obey(machine, orders),
            Action::DeleteSlots(slots) => self.delete_slots(machine, &slots),
            Action::DropImport(about) => self.drop_import(machine, &about),
            Action::Log(level, line) if level >= LogLevel::Notice => self.log(machine, &line),
            Action::DeleteAll | Action::Resolve(_) => {
                self.audit.fail(format!("node {machine} wants {action:?}"));
            }
            Action::Drain { .. }
            | Action::Log(..)
            | Action::LeaveRegion
            | Action::SettingsSummaryChanged
            | Action::SettingsReceived { .. }
            | Action::Deliver { .. }
            | Action::CountMessages { .. } => {}
        }
    }
}
