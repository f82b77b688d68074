//! What no-loss mode adds to a replication link: the replica's credentials, and its acknowledgements on their way to the ledger.

use std::collections::VecDeque;

use super::machine::Stream;
use super::pending::{Downlink, Uplink};
use super::world::World;
use crate::membership::{Command, Event};
use crate::roster::Credentials;

impl World {
    /// A replica has reached its primary's port. It goes on with the handshake once its credentials are saved.
    pub fn ask_for_credentials(&mut self, replica: usize) {
        let ticket = self.submit(replica, Command::BeginLink);
        self.process_mut(replica).stream = Stream::Introducing { ticket };
    }

    /// Returns false if the primary turns the replica away.
    pub fn attach(
        &mut self,
        replica: usize,
        primary: usize,
        ticket: u64,
        credentials: Credentials,
    ) -> bool {
        let theirs = self.process_mut(primary);
        if !theirs.ledger.attach(&credentials) {
            return false;
        }
        theirs.downlinks.push(Downlink { replica, ticket, credentials, socket: VecDeque::new() });
        self.process_mut(replica).uplink = Some(Uplink { ticket, sent: None });
        true
    }

    /// How far a node's journal is on its disk; `None` without a complete AOF.
    pub fn durable(&self, machine: usize) -> Option<u64> {
        let this = &self.machines[machine];
        let process = self.process(machine);
        if !this.has_aof || self.now < process.rewrites_until {
            return None;
        }
        let synced = this.synced.aof.map(|aof| aof.last).unwrap_or_default();
        self.contains(process.last, synced).then_some(synced.offset().0)
    }

    /// The event that tells the core how far the replicas are, if this node's replies wait for them.
    pub fn ledger_report(&mut self, machine: usize) -> Option<Event> {
        self.machines[machine].process.as_ref().filter(|it| it.ledger.orders().is_gated)?;
        let synced = self.durable(machine).unwrap_or(0);
        let process = self.process_mut(machine);
        Some(Event::Report(process.ledger.report(process.last.offset().0, synced)))
    }

    pub fn acknowledge(&mut self, replica: usize, primary: usize) {
        let own = self.process(replica);
        let Some(uplink) = own.uplink.filter(|_| own.is_linked()) else { return };
        let offsets = (own.last.offset().0, self.durable(replica));
        if uplink.sent == Some(offsets) || self.machines[replica].lags {
            return;
        }
        self.process_mut(replica).uplink = Some(Uplink { sent: Some(offsets), ..uplink });
        let arrival = self.arrival();
        let downlinks = self.machines[primary].process.iter_mut().flat_map(|it| &mut it.downlinks);
        for downlink in downlinks.filter(|it| it.ticket == uplink.ticket) {
            downlink.socket.push_back((arrival, offsets));
        }
    }

    /// A primary reads its replicas' acknowledgements, and notices the links that they have closed.
    pub fn read_acknowledgements(&mut self, primary: usize) {
        let now = self.now;
        for mut downlink in std::mem::take(&mut self.process_mut(primary).downlinks) {
            let flows = self.passes(downlink.replica, downlink.replica, primary);
            let is_open = self.machines[downlink.replica].process.as_ref().is_some_and(|it| {
                it.uplink.is_some_and(|uplink| uplink.ticket == downlink.ticket)
                    && matches!(it.stream, Stream::Up { .. } | Stream::Copying { .. })
            });
            let process = self.process_mut(primary);
            while let Some((_, (applied, synced))) =
                downlink.socket.pop_front_if(|(at, _)| flows && *at <= now)
            {
                process.ledger.acknowledge(&downlink.credentials, applied, synced);
            }
            match is_open || !flows || !downlink.socket.is_empty() {
                true => process.downlinks.push(downlink),
                false => process.ledger.detach(&downlink.credentials),
            }
        }
    }

    pub fn close_downlinks(&mut self, primary: usize) {
        let Some(process) = &mut self.machines[primary].process else { return };
        for downlink in process.downlinks.drain(..) {
            process.ledger.detach(&downlink.credentials);
        }
    }
}
