//! Simulated connections, and what the server's threads do with them: dialing, sending the journal and receiving.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use larder_base::rng::Rng;
use larder_base::time::Millis;

use super::server::Server;
use crate::link::{Frames, Hello, LinkError, Message, Receiver, Sender, Welcome, put_frame};
use crate::{RegionId, Slots, Stamp};

pub const STEP_MS: i64 = 250;

#[derive(Default)]
pub struct Network {
    /// The pairs of regions of which the first cannot reach the second.
    pub cuts: BTreeSet<(RegionId, RegionId)>,
    connections: Vec<Connection>,
    /// Senders without a connection, by their own incarnation and their receiver's.
    parked: BTreeMap<(u64, u64), Sender>,
}

/// One direction of a connection: frames with their times of arrival.
#[derive(Default)]
struct Pipe(VecDeque<(Millis, Vec<u8>)>);

struct Connection {
    servers: (usize, usize),
    regions: (RegionId, RegionId),
    incarnations: (u64, u64),
    /// Each end lives on for a while after the other has stopped.
    sender: Option<Sender>,
    receiver: Option<Receiver>,
    forward: Pipe,
    back: Pipe,
    offset: usize,
    generation: u64,
    last_beat: Stamp,
}

impl Pipe {
    fn send(&mut self, messages: &[u8], now: Millis, rng: &mut Rng) {
        if !messages.is_empty() {
            let steps = if rng.below(30) == 0 { 6 } else { rng.below(2) };
            let mut frame = Vec::new();
            put_frame(&mut frame, messages);
            self.0.push_back((now.saturating_add(steps.cast_signed() * STEP_MS), frame));
        }
    }

    fn receive(&mut self, now: Millis) -> Option<Vec<u8>> {
        let mut frames = Frames::default();
        frames.push(&self.0.pop_front_if(|(arrival, _)| *arrival <= now)?.1);
        frames.take().unwrap()
    }
}

impl Network {
    pub fn step(
        &mut self,
        servers: &mut [Server],
        now: Millis,
        rng: &mut Rng,
    ) -> Result<(), String> {
        for from in 0..servers.len() {
            for to in 0..servers.len() {
                if rng.below(2) == 0 {
                    self.dial(servers, (from, to), now, rng);
                }
            }
        }
        for connection in &mut self.connections {
            let (from, to) = connection.servers;
            let is_cut = self.cuts.contains(&connection.regions);
            let is_orphan = connection.receiver.is_none() && connection.back.0.is_empty();
            let sent = connection.send(&mut servers[from], now, rng);
            if (sent.is_err() || is_orphan || (is_cut && rng.below(4) == 0))
                && let Some(mut sender) = connection.sender.take()
            {
                sender.stop(&mut servers[from].ledger);
                // Otherwise its part of the journal was given up.
                if rng.below(4) != 0 {
                    self.parked.insert(connection.incarnations, sender);
                }
            }
            let received =
                if is_cut { Ok(()) } else { connection.receive(&mut servers[to], now, rng) };
            let is_orphan =
                connection.sender.is_none() && (is_cut || connection.forward.0.is_empty());
            if (received.is_err() || is_orphan)
                && let Some(mut receiver) = connection.receiver.take()
            {
                receiver.stop(&mut servers[to].ledger);
            }
            for LinkError(reason) in [sent, received].into_iter().filter_map(Result::err) {
                if reason.starts_with("the peer sent") || reason.contains("ahead") {
                    return Err(format!("a link failed: {reason}"));
                }
            }
        }
        self.connections.retain(|it| it.sender.is_some() || it.receiver.is_some());
        Ok(())
    }

    /// Starts a link if the first server lacks one for slots that the second owns.
    fn dial(&mut self, servers: &mut [Server], pair: (usize, usize), now: Millis, rng: &mut Rng) {
        let Ok([from, to]) = servers.get_disjoint_mut([pair.0, pair.1]) else { return };
        let (Some(own), Some(peer)) = (from.settings.own(), to.settings.own()) else { return };
        let (regions, name) = ((own.id, peer.id), peer.name.clone());
        if own.id == peer.id || self.cuts.contains(&regions) {
            return;
        }
        let mut unlinked = from.owned.and(&to.owned);
        let links =
            self.connections.iter().filter(|it| (it.servers.0, it.regions) == (pair.0, regions));
        for sender in links.filter_map(|it| it.sender.as_ref()) {
            unlinked = unlinked.without(sender.slots());
        }
        if unlinked.is_empty() {
            return;
        }
        for connection in self.connections.iter_mut().filter(|it| it.servers == pair) {
            if let Some(mut sender) = connection.sender.take() {
                sender.stop(&mut from.ledger);
                self.parked.insert(connection.incarnations, sender);
            }
        }
        let incarnations = (from.ledger.incarnation(), to.ledger.incarnation());
        let settings = from.settings.clone();
        let hello = Hello { settings, to: name, time: from.now, incarnation: incarnations.0 };
        let member = hello.check(&to.settings, to.now).unwrap().clone();
        let (owned, known) = (to.owned.clone(), to.ledger.known(regions.0, incarnations.0));
        let welcome =
            Welcome { time: to.now, incarnation: incarnations.1, owned, known, nodes: Vec::new() };
        let fresh = || Sender::new(regions.1, from.journal.len() as u64);
        let (mut sender, mut out) =
            (self.parked.remove(&incarnations).unwrap_or_else(fresh), Vec::new());
        sender.start(&mut from.ledger, &welcome, &mut out);
        self.release(incarnations.0, regions.1, sender.slots());
        let mut forward = Pipe::default();
        forward.send(&out, now, rng);
        self.connections.push(Connection {
            servers: pair,
            regions,
            incarnations,
            offset: usize::try_from(sender.acknowledged()).unwrap(),
            sender: Some(sender),
            receiver: Some(Receiver::new(to.settings.clone(), member, incarnations.0)),
            forward,
            back: Pipe::default(),
            generation: from.ledger.generation(),
            last_beat: Stamp::NONE,
        });
    }

    fn release(&mut self, incarnation: u64, region: RegionId, slots: &Slots) {
        let parked = self.parked.range_mut((incarnation, 0)..=(incarnation, u64::MAX));
        parked.filter(|(_, it)| it.region() == region).for_each(|(_, it)| it.release(slots));
    }
}

impl Connection {
    fn send(&mut self, server: &mut Server, now: Millis, rng: &mut Rng) -> Result<(), LinkError> {
        let Some(sender) = &mut self.sender else { return Ok(()) };
        let mut out = Vec::new();
        sender.poll(server, &mut out)?;
        while let Some(frame) = self.back.receive(now) {
            sender.handle(&frame, server)?;
        }
        for (key, delta) in &server.journal[self.offset..] {
            match key.is_empty().then(|| Message::decode(&mut &delta[..])) {
                Some(Ok(Message::Invalidate(entries))) => sender.invalidate(&entries, &mut out),
                _ => sender.change(key, delta, &mut out),
            }
        }
        self.offset = server.journal.len();
        if server.beat.generation == self.generation && server.beat.clock != self.last_beat {
            self.last_beat = server.beat.clock;
            sender.beat(&server.beat, &mut server.ledger, &mut out);
        }
        while rng.below(8) != 0 && sender.poll(server, &mut out)? {}
        self.forward.send(&out, now, rng);
        Ok(())
    }

    fn receive(
        &mut self,
        server: &mut Server,
        now: Millis,
        rng: &mut Rng,
    ) -> Result<(), LinkError> {
        let Some(receiver) = &mut self.receiver else { return Ok(()) };
        if server.ledger.incarnation() != self.incarnations.1 {
            return Err(LinkError::new("restarted"));
        }
        while let Some(frame) = self.forward.receive(now) {
            let mut out = Vec::new();
            receiver.handle(&frame, server, &mut out)?;
            self.back.send(&out, now, rng);
        }
        Ok(())
    }
}
