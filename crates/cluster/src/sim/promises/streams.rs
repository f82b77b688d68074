//! Replication: the handshake, full syncs that take time, and the writes in the sockets.

use std::collections::VecDeque;

use super::machine::{Aof, Stream, Write};
use super::world::World;
use crate::membership::Event;
use crate::replication::{LAG_MS_MAX, Offset, Position, Source};

/// The pause after a failed attempt to connect.
const RETRY_MS: i64 = 300;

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
                Stream::Up { .. } | Stream::Copying { .. } | Stream::Down { .. } => {}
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
        }
        let last = process.last;
        if flows && *is_closed && socket.is_empty() {
            process.stream = Stream::Down { retry_at: self.now };
            self.tell(replica, None);
        } else if flows && !*is_closed {
            // Keep-alives count as signs of life too.
            let source = self.machines[primary].process.as_deref_mut();
            source
                .into_iter()
                .filter(|it| it.replicated.depth < last.depth)
                .for_each(|it| it.replicated = last);
            if self.machines[primary].running().is_some() {
                self.machines[replica].process.as_mut().expect("it runs").last_heard = Some(clock);
            }
        }
    }

    pub fn replicate(&mut self, machine: usize) -> Result<(), String> {
        let process = self.machines[machine].process.as_ref().expect("it runs");
        let Some(primary) = process.follows else {
            self.review_replicas(machine);
            return Ok(());
        };
        match process.stream {
            Stream::Up { .. } => self.drain(machine),
            Stream::Down { retry_at } if retry_at <= self.now => self.shake_hands(machine, primary),
            Stream::Copying { snapshot, ends, .. } if ends <= self.now => {
                return self.load_snapshot(machine, primary, snapshot);
            }
            Stream::Down { .. } | Stream::Copying { .. } => {}
        }
        Ok(())
    }

    fn review_replicas(&mut self, primary: usize) {
        let sockets = self.machines.iter().filter_map(|it| match &it.process.as_ref()?.stream {
            Stream::Up { source, socket, is_closed: false } if source.0 == primary => Some(socket),
            Stream::Up { .. } | Stream::Down { .. } | Stream::Copying { .. } => None,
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

    fn shake_hands(&mut self, replica: usize, primary: usize) {
        self.set_stream(replica, Stream::Down { retry_at: self.now + RETRY_MS });
        if !self.can_call(replica, primary) || self.machines[replica].lags {
            return;
        }
        let (other, clock) = (&self.machines[primary], self.machines[replica].clock(self.now));
        if other.process.is_some() || other.loads_until.is_some() {
            self.machines[replica].process.as_mut().expect("it runs").primary_reached = Some(clock);
        }
        if self.machines[primary].running().is_none_or(|it| it.follows.is_some()) {
            return;
        }
        self.tell(primary, None);
        let theirs = self.machines[primary].process.as_ref().expect("it runs");
        let (history, snapshot) = (theirs.history, theirs.aof());
        let Ok(description) = theirs.core.describe_primary() else { return };
        self.tell(replica, Some(Event::Source(Source::Described(description))));
        let source = (primary, self.machines[primary].life);
        let own = self.machines[replica].process.as_mut().expect("it runs");
        let position = Position { id: own.history.id, offset: own.last.offset() };
        if own.core.check_source().is_err() {
        } else if history.can_continue(position, Offset(0), snapshot.last.offset()) {
            own.history.continue_as(history.id, position.offset);
            self.begin_stream(replica, primary);
        } else if own.core.check_full_sync().is_ok() {
            own.stream =
                Stream::Copying { source, snapshot, ends: self.now + self.setup.full_sync_ms };
            self.log(replica, &format!("begins a full sync from {primary}"));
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
        if self.setup.rewrite_ms == 0 {
            (this.files.aof, this.synced.aof) = (Some(snapshot), Some(snapshot));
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
