//! The simulated server's replication and disk. Both ends of a link are the production state machines, and the bytes between
//! them are ordered, late, and stall during a cut.

use super::machine::{Data, Downlink, Machine, RECORD_BYTES, SLOTS, TIMEOUT_MS, Uplink};
use super::world::{Event, World};
use crate::replication::{
    Answer, Decision, Link, LinkConfig, Offset, Output, Phase, ReplicaState, SyncRequest,
};
use crate::roster::Credentials;
use crate::roster::flaws::{self, Flaw};

/// How much of its journal a primary keeps for replicas that return.
const BACKLOG_BYTES: u64 = 60 * RECORD_BYTES as u64;

impl World {
    /// Follows the primary that the agent names.
    pub fn take_role(&mut self, node: usize) {
        let id = self.machines[node].id;
        let process = self.process(node);
        let primary = process.agent.primary();
        if std::mem::replace(&mut process.primary, primary) != primary {
            (process.export, process.imports) = (None, Vec::new());
            process.slot_ends = [process.data.end(); SLOTS];
            self.close_links(node);
            let fresh = self.fresh_history();
            let process = self.process(node);
            if primary != id {
                process.connecting = Some(process.agent.begin_link());
                return self.advance(node);
            } else if std::mem::replace(&mut process.is_synced, true) {
                process.history.promote(fresh, Offset(process.data.end()));
            } else {
                process.history.replace(fresh);
            }
        }
        if let Some(credentials) = self.process(node).connecting.take() {
            self.connect(node, credentials);
        }
    }

    /// Opens the link of a replica that has none, and keeps it alive.
    pub fn tend_uplink(&mut self, node: usize) {
        let (id, clock) = (self.machines[node].id, self.machines[node].clock(self.now));
        let process = self.process(node);
        match process.uplink.as_mut().map(|uplink| uplink.link.tick(clock)) {
            Some(Ok(())) => self.drain_uplink(node),
            Some(Err(_)) => self.close_uplink(node),
            None if process.primary != id => process.connecting = Some(process.agent.begin_link()),
            None => {}
        }
    }

    fn connect(&mut self, node: usize, credentials: Option<Credentials>) {
        let (clock, number) = (self.machines[node].clock(self.now), self.next_serial());
        let primary = self.process(node).primary;
        let to = self.index_of(primary);
        if to == node || self.machines[to].process.is_none() || self.stall(node, to) > self.now {
            return;
        }
        let process = self.process(node);
        let config = LinkConfig {
            version: "9.1.0".to_owned(),
            timeout_ms: 2 * TIMEOUT_MS,
            position: process.is_synced.then(|| process.position()),
            member: credentials.map(|own| (own.to_string(), own.is_fresh)),
            ..LinkConfig::default()
        };
        let mut link = Link::new(config, clock);
        link.connected(clock);
        process.uplink = Some(Uplink { number, to, link, snapshot: None, arrives: 0 });
        let state = ReplicaState::new(clock);
        let (credentials, sent) = (None, None);
        let downlink = Downlink { number, to: node, state, credentials, sent, arrives: 0 };
        self.process(to).downlinks.push(downlink);
        self.drain_uplink(node);
    }

    /// Until when no bytes pass between two nodes. TCP needs both directions.
    fn stall(&self, one: usize, other: usize) -> i64 {
        let paths = [self.paths[one][other], self.paths[other][one]];
        paths.iter().map(|path| path.cut.max(path.stream_cut)).max().unwrap_or(0)
    }

    /// Sends bytes behind those that arrive at `last`, and returns when they arrive.
    fn write(&mut self, (from, to): (usize, usize), number: u64, last: i64, bytes: Vec<u8>) -> i64 {
        let at = last.max(self.stall(from, to).max(self.now) + self.delay(from, to));
        self.post(at, to, Event::Stream(from, number, bytes));
        at
    }

    pub fn close_uplink(&mut self, node: usize) {
        if let Some(Uplink { number, to, arrives, .. }) = self.process(node).uplink.take() {
            self.write((node, to), number, arrives, Vec::new());
        }
    }

    fn close_downlink(&mut self, node: usize, at: usize) {
        let process = self.process(node);
        let Downlink { number, to, arrives, credentials, .. } = process.downlinks.remove(at);
        if let Some(credentials) = credentials {
            process.ledger.detach(&credentials);
        }
        self.write((node, to), number, arrives, Vec::new());
    }

    pub fn close_links(&mut self, node: usize) {
        self.close_uplink(node);
        while !self.process(node).downlinks.is_empty() {
            self.close_downlink(node, 0);
        }
    }

    /// Bytes have arrived on a link.
    pub fn stream(&mut self, node: usize, from: usize, number: u64, bytes: &[u8]) {
        let clock = self.machines[node].clock(self.now);
        let process = self.process(node);
        if let Some(uplink) = process.uplink.as_mut().filter(|uplink| uplink.number == number) {
            match !bytes.is_empty() && uplink.link.received(clock, bytes).is_ok() {
                true => self.drain_uplink(node),
                false => self.close_uplink(node),
            }
        } else if let Some(at) = process.downlinks.iter().position(|one| one.number == number) {
            match self.answer_replica(node, at, bytes) {
                Some(reply) if reply.is_empty() => self.pass_gate(node),
                Some(reply) => {
                    let last = self.process(node).downlinks[at].arrives;
                    let arrives = self.write((node, from), number, last, reply);
                    self.process(node).downlinks[at].arrives = arrives;
                    self.feed(node);
                }
                None => self.close_downlink(node, at),
            }
        }
    }

    /// The reply to the requests of a replica; `None` closes the link.
    fn answer_replica(&mut self, node: usize, at: usize, bytes: &[u8]) -> Option<Vec<u8>> {
        let (id, clock) = (self.machines[node].id, self.machines[node].clock(self.now));
        if bytes.is_empty() || self.process(node).primary != id {
            return None;
        }
        let mut reply = Vec::new();
        for request in str::from_utf8(bytes).unwrap().split('*').skip(1) {
            let words: Vec<&[u8]> = request.lines().skip(2).step_by(2).map(str::as_bytes).collect();
            let process = self.process(node);
            let downlink = &mut process.downlinks[at];
            match words[0] {
                b"PING" => reply.extend(b"+PONG\r\n"),
                b"PSYNC" => reply.extend(self.psync(node, at, &words[1..])?),
                _ if downlink.state.replconf(clock, &words[1..]) == Ok(Answer::Ok) => {
                    reply.extend(b"+OK\r\n");
                }
                _ => {
                    let ReplicaState { acked, durable, .. } = downlink.state;
                    if let Some(credentials) = &downlink.credentials {
                        process.ledger.acknowledge(credentials, acked.0, durable.map(|at| at.0));
                    }
                }
            }
        }
        Some(reply)
    }

    fn psync(&mut self, node: usize, at: usize, words: &[&[u8]]) -> Option<Vec<u8>> {
        let process = self.process(node);
        let (position, downlink) = (process.position(), &mut process.downlinks[at]);
        let credentials = downlink.state.member.as_deref().and_then(Credentials::parse);
        if credentials.is_some_and(|credentials| !process.ledger.attach(&credentials)) {
            return None;
        }
        downlink.credentials = credentials;
        let mut request = SyncRequest::parse(words).unwrap();
        if let Some(asked) = request.position.as_mut() {
            asked.id =
                if flaws::has(Flaw::ContinuesByOffsetAlone) { position.id } else { asked.id };
        }
        let first = Offset(position.offset.0.saturating_sub(BACKLOG_BYTES));
        if let Decision::Continue { from, line } =
            downlink.state.decide(&request, &process.history, first, position.offset)
        {
            downlink.sent = Some(usize::try_from(from.0).unwrap() / RECORD_BYTES);
            return Some(line.into_bytes());
        }
        if let Some(credentials) = credentials.filter(|credentials| !credentials.is_fresh) {
            process.ledger.note_needs_copy(&credentials);
            return None;
        }
        // The snapshot follows in a write of its own, so the replica is without data for a while.
        let head = ReplicaState::full_sync_line(&request, position);
        downlink.sent = Some(0);
        Some(format!("{head}${}\r\n", position.offset).into_bytes())
    }

    /// Sends the new end of the journal to the replicas, and to the disk.
    pub fn feed(&mut self, node: usize) {
        for at in 0..self.process(node).downlinks.len() {
            let process = self.process(node);
            let Downlink { number, to, sent, arrives, .. } = process.downlinks[at];
            let len = process.data.journal.len();
            if let Some(sent) = sent.filter(|sent| *sent < len) {
                let bytes = process.data.bytes_from(sent);
                let arrives = self.write((node, to), number, arrives, bytes);
                let downlink = &mut self.process(node).downlinks[at];
                (downlink.sent, downlink.arrives) = (Some(len), arrives);
            }
        }
        let Machine { syncs, disk_ms, .. } = self.machines[node];
        let syncs = syncs || self.process(node).ledger.orders().needs_disk;
        if syncs && !std::mem::replace(&mut self.process(node).is_syncing, true) {
            let at = self.now + 1 + self.rng.below(disk_ms).cast_signed();
            self.post(at, node, Event::Synced);
        }
    }

    /// Puts all data on the disk.
    pub fn synced(&mut self, node: usize) {
        let Machine { disk, process: Some(process), .. } = &mut self.machines[node] else { return };
        process.is_syncing = false;
        if process.is_synced {
            (disk.data, disk.history) = (process.data.clone(), Some(process.history.id));
            process.durable = Some(process.data.end());
            self.drain_uplink(node);
            self.pass_gate(node);
        }
    }

    fn drain_uplink(&mut self, node: usize) {
        let (clock, syncs) = (self.machines[node].clock(self.now), self.machines[node].syncs);
        loop {
            let process = self.process(node);
            let Some(uplink) = &mut process.uplink else { return };
            let mut output = uplink.link.poll();
            if output.is_none() && uplink.link.phase() == Phase::Streaming {
                let durable = process.durable.filter(|_| syncs).map(Offset);
                uplink.link.applied(clock, Offset(process.data.end()), durable);
                output = uplink.link.poll();
            }
            match output {
                None => return,
                Some(Output::Send(bytes)) => {
                    let Uplink { number, to, arrives, .. } = *uplink;
                    let arrives = self.write((node, to), number, arrives, bytes);
                    self.process(node).uplink.as_mut().unwrap().arrives = arrives;
                }
                Some(Output::FullSync(position)) => {
                    uplink.snapshot = position.map(|position| (position, Vec::new()));
                    (process.data, process.is_synced) = (Data::default(), false);
                    process.durable = None;
                    self.check_members();
                }
                Some(Output::Snapshot(bytes)) => uplink.snapshot.as_mut().unwrap().1.extend(bytes),
                Some(Output::SnapshotEnd) => {
                    let (position, bytes) = uplink.snapshot.take().unwrap();
                    process.data.apply_bytes(&bytes);
                    process.history.replace(position.id);
                    process.is_synced = true;
                    uplink.link.loaded(clock, Ok(())).unwrap();
                    self.feed(node);
                }
                Some(Output::Continue(id)) => {
                    process.history.continue_as(id, Offset(process.data.end()));
                }
                Some(Output::Stream(bytes)) => {
                    process.data.apply_bytes(&bytes);
                    self.feed(node);
                }
                Some(Output::Source(_) | Output::Changes(_)) => unreachable!("it is not offered"),
            }
        }
    }
}
