//! Counters of CLUSTER INFO.

use crate::bus::Kind;

#[derive(Clone, Debug, Default)]
pub(super) struct Stats {
    sent: [u64; Kind::ALL.len()],
    received: [u64; Kind::ALL.len()],
    /// Links that were closed because the peer read too slowly.
    pub links_over_limit: u64,
    pub bytes_sent: Traffic,
    pub bytes_received: Traffic,
}

/// Bytes of frames in one direction.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub all: u64,
    pub pubsub: u64,
    pub module: u64,
}

impl Traffic {
    pub fn count(&mut self, kind: Kind, frame: &[u8]) {
        let bytes = frame.len() as u64;
        self.all += bytes;
        if matches!(kind, Kind::Publish | Kind::PublishShard) {
            self.pubsub += bytes;
        } else if kind == Kind::Module {
            self.module += bytes;
        }
    }
}

impl Stats {
    pub fn count_sent(&mut self, kind: Kind) {
        count(&mut self.sent, kind);
    }

    pub fn count_received(&mut self, kind: Kind) {
        count(&mut self.received, kind);
    }

    /// Kinds that were sent at least once, with their number.
    pub fn sent(&self) -> impl Iterator<Item = (Kind, u64)> {
        used(&self.sent)
    }

    /// Kinds that were received at least once, with their number.
    pub fn received(&self) -> impl Iterator<Item = (Kind, u64)> {
        used(&self.received)
    }
}

fn count(counters: &mut [u64], kind: Kind) {
    if let Some(counter) = counters.get_mut(usize::from(kind.number())) {
        *counter += 1;
    }
}

fn used(counters: &[u64]) -> impl Iterator<Item = (Kind, u64)> {
    Kind::ALL.into_iter().zip(counters.iter().copied()).filter(|(_, count)| *count > 0)
}
