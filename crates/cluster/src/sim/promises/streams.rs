//! Replication: the handshake, full syncs that take time, and the writes in the sockets.

use std::collections::VecDeque;

use super::journal::Write;
use super::machine::{Aof, Stream};
use super::world::World;
use crate::membership::{Event, Persistence};
use crate::replication::{LAG_MS_MAX, Offset, Position, Source};
use crate::roster::Credentials;
use crate::roster::flaws::{self, Flaw};

/// The pause after a failed attempt to connect.
const RETRY_MS: i64 = 300;
/// The same in no-loss mode, where replies may be waiting for the replica.
const AWAITED_RETRY_MS: i64 = 50;

impl World {
    /// Returns whether the socket of a replica that keeps up has taken the write.
    pub fn send_to_replicas(&mut self, primary: usize, write: Write) -> bool {
        let (own, mut is_sent) = ((primary, self.machines[primary].life), false);
        for replica in 0..self.machines.len() {
            let arrival = self.arrival();
            let process = self.machines[replica].process.as_deref_mut();
            if let Some(Stream::Up { source, socket, is_closed: false }) =
                process.map(|it| &mut it.stream)
                && *source == own
            {
                is_sent |= socket.front().is_none_or(|(at, _)| self.now - at < LAG_MS_MAX);
                socket.push_back((arrival, write));
            }
        }
        is_sent
    }

    /// A primary closes its replicas' links. A kernel still delivers what is in the socket, unless that is full or the power is gone.
    pub fn end_streams_of(&mut self, primary: usize, has_power: bool) {
        self.close_downlinks(primary);
        for machine in &mut self.machines {
            let Some(process) = &mut machine.process else { continue };
            match &mut process.stream {
                Stream::Up { source, socket, is_closed } if source.0 == primary => {
                    *is_closed = true;
                    socket.retain(|_| has_power && !machine.lags);
                }
                Stream::Copying { source, .. } if source.0 == primary => {
                    process.stream = Stream::Down { retry_at: self.now + RETRY_MS };
                }
                Stream::Up { .. }
                | Stream::Introducing { .. }
                | Stream::Copying { .. }
                | Stream::Down { .. } => {}
            }
        }
    }

    /// A replica applies the writes that have arrived.
    pub fn drain(&mut self, replica: usize) {
        let Some(primary) = self.machines[replica].process.as_ref().and_then(|it| it.follows)
        else {
            return;
        };
        let flows = self.passes(replica, primary, replica) && !self.machines[replica].lags;
        let clock = self.machines[replica].clock(self.now);
        let process = self.machines[replica].process.as_mut().expect("it runs");
        let Stream::Up { socket, is_closed, .. } = &mut process.stream else { return };
        while let Some((_, write)) = socket.pop_front_if(|(at, _)| flows && *at <= self.now) {
            (process.last, process.last_heard) = (write, Some(clock));
            if let Some(event) = self.stream_events.get(&write.number) {
                process.core.handle(clock, event.clone());
            }
        }
        let last = process.last;
        if flows && *is_closed && socket.is_empty() {
            process.stream = Stream::Down { retry_at: self.now };
            self.tell(replica, None);
        } else if flows && !*is_closed {
            // Keep-alives count as signs of life too.
            let heard = self.machines[primary].clock(self.now);
            let mut source = self.machines[primary].process.as_deref_mut();
            source.iter_mut().for_each(|it| it.replica_heard = Some(heard));
            source
                .into_iter()
                .filter(|it| it.replicated.depth < last.depth)
                .for_each(|it| it.replicated = last);
            if self.machines[primary].running().is_some() {
                self.machines[replica].process.as_mut().expect("it runs").last_heard = Some(clock);
            }
        }
    }

    /// A replica closes its link, and opens a new one.
    pub fn reconnect(&mut self, replica: usize) {
        let was_linked = self.process(replica).is_linked();
        self.set_stream(replica, Stream::Down { retry_at: self.now });
        if was_linked {
            self.tell(replica, None);
        }
    }

    pub fn replicate(&mut self, machine: usize) -> Result<(), String> {
        let process = self.machines[machine].process.as_ref().expect("it runs");
        let Some(primary) = process.follows else {
            self.review_replicas(machine);
            self.read_acknowledgements(machine);
            return Ok(());
        };
        match process.stream {
            Stream::Up { .. } => self.drain(machine),
            Stream::Down { retry_at } if retry_at <= self.now => self.dial(machine, primary),
            Stream::Introducing { ticket } => {
                if let Some(reply) = self.replies.remove(&ticket) {
                    let credentials = Credentials::parse(reply?.as_bytes());
                    self.shake_hands(machine, primary, credentials.map(|it| (ticket, it)));
                }
            }
            Stream::Copying { snapshot, ends, .. } if ends <= self.now => {
                return self.load_snapshot(machine, primary, snapshot);
            }
            Stream::Down { .. } | Stream::Copying { .. } => {}
        }
        self.acknowledge(machine, primary);
        Ok(())
    }

    fn review_replicas(&mut self, primary: usize) {
        let sockets = self.machines.iter().filter_map(|it| match &it.process.as_ref()?.stream {
            Stream::Up { source, socket, is_closed: false } if source.0 == primary => Some(socket),
            Stream::Up { .. }
            | Stream::Down { .. }
            | Stream::Introducing { .. }
            | Stream::Copying { .. } => None,
        });
        let is_free =
            |socket: &VecDeque<(i64, Write)>| socket.front().is_none_or(|it| self.now - it.0 < 100);
        let keep_up = sockets.map(is_free).reduce(|one, other| one && other);
        let process = self.machines[primary].process.as_mut().expect("it runs");
        let mut oldest = process.last;
        while oldest.depth > process.replicated.depth + 1 && self.now - oldest.at <= LAG_MS_MAX {
            oldest = self.writes[oldest.parent];
        }
        process.replicas_keep_up = keep_up == Some(true);
        process.has_unreplicated_writes =
            oldest.depth > process.replicated.depth && self.now - oldest.at > LAG_MS_MAX;
    }

    fn set_stream(&mut self, replica: usize, stream: Stream) {
        self.machines[replica].process.as_mut().expect("it runs").stream = stream;
    }

    fn retry_later(&mut self, replica: usize) {
        let is_awaited = self.process(replica).ledger.orders().followed_term.is_some();
        let pause = if is_awaited { AWAITED_RETRY_MS } else { RETRY_MS };
        self.set_stream(replica, Stream::Down { retry_at: self.now + pause });
        self.process_mut(replica).uplink = None;
    }

    fn dial(&mut self, replica: usize, primary: usize) {
        self.retry_later(replica);
        let (other, clock) = (&self.machines[primary], self.machines[replica].clock(self.now));
        let listens = other.process.is_some() || other.loads_until.is_some();
        if !listens || !self.can_call(replica, primary) || self.machines[replica].lags {
            return;
        }
        self.process_mut(replica).primary_reached = Some(clock);
        match self.process(replica).core.is_guarded() {
            true => self.ask_for_credentials(replica),
            false => self.shake_hands(replica, primary, None),
        }
    }

    /// In no-loss mode, the replica has credentials, which it has got with that ticket.
    fn shake_hands(&mut self, replica: usize, primary: usize, member: Option<(u64, Credentials)>) {
        self.retry_later(replica);
        if self.machines[primary].running().is_none_or(|it| it.follows.is_some())
            || !self.can_call(replica, primary)
        {
            return;
        }
        self.tell(primary, None);
        let theirs = self.machines[primary].process.as_ref().expect("it runs");
        let (history, snapshot) = (theirs.history, theirs.aof());
        let Ok(description) = theirs.core.describe_primary() else { return };
        self.tell(replica, Some(Event::Source(Source::Described(description))));
        let source = (primary, self.machines[primary].life);
        if self.process(replica).core.check_source().is_err()
            || member.is_some_and(|(ticket, it)| !self.attach(replica, primary, ticket, it))
        {
            return;
        }
        let own = self.process_mut(replica);
        let id = if flaws::has(Flaw::ContinuesByOffsetAlone) { history.id } else { own.history.id };
        let position = Position { id, offset: own.last.offset() };
        if history.can_continue(position, Offset(0), snapshot.last.offset()) {
            own.history.continue_as(history.id, position.offset);
            self.begin_stream(replica, primary);
        } else if let Some((_, credentials)) = member.filter(|(_, it)| !it.is_fresh) {
            self.process_mut(primary).ledger.note_needs_copy(&credentials);
        } else if own.core.check_full_sync().is_ok() {
            let events = if self.has_moves() { self.snapshot_events(primary) } else { Vec::new() };
            let ends = self.now + self.setup.full_sync_ms;
            self.set_stream(replica, Stream::Copying { source, snapshot, events, ends });
            self.log(replica, &format!("begins a full sync from {primary}"));
            self.check_copy_is_no_member(replica);
        }
    }

    fn load_snapshot(
        &mut self,
        replica: usize,
        primary: usize,
        snapshot: Aof,
    ) -> Result<(), String> {
        if self.machines[replica].disk_fault.is_some() {
            self.set_stream(replica, Stream::Down { retry_at: self.now + RETRY_MS });
            return Ok(());
        }
        if !self.can_call(replica, primary) || self.machines[primary].is_frozen {
            return Ok(());
        }
        self.check_full_sync(replica, snapshot.last)?;
        let this = &mut self.machines[replica];
        let process = this.process.as_mut().expect("it runs");
        process.history.replace(snapshot.history);
        (process.last, process.fsync) = (snapshot.last, None);
        process.rewrites_until = self.now + self.setup.rewrite_ms;
        if (self.setup.rewrite_ms == 0 || !this.has_aof) && this.persistence != Persistence::None {
            (this.files.aof, this.synced.aof) = (Some(snapshot), Some(snapshot));
        }
        if let Stream::Copying { events, .. } = &mut process.stream {
            let events = std::mem::take(events);
            events.into_iter().for_each(|event| self.tell(replica, Some(event)));
        }
        self.begin_stream(replica, primary);
        Ok(())
    }

    /// The primary sends the writes that the replica lacks.
    fn begin_stream(&mut self, replica: usize, primary: usize) {
        let [own, mut last] =
            [replica, primary].map(|it| self.machines[it].process.as_ref().expect("it runs").last);
        let (arrival, mut socket) = (self.arrival(), VecDeque::new());
        while last.depth > own.depth {
            socket.push_front((arrival, last));
            last = self.writes[last.parent];
        }
        if last.number != own.number {
            self.audit.fail(format!("node {replica} continues a history that it does not have"));
        }
        let source = (primary, self.machines[primary].life);
        self.set_stream(replica, Stream::Up { source, socket, is_closed: false });
        let clock = self.machines[replica].clock(self.now);
        self.machines[replica].process.as_mut().expect("it runs").last_heard = Some(clock);
        self.tell(replica, None);
    }
}
