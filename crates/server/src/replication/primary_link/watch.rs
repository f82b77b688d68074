//! Ends a wait on the replication link as soon as the cluster bus knows that it is in vain. A peer whose machine has gone silent
//! resets no connection, so the wait would otherwise last for all of `repl-timeout`.

use larder_base::time::Millis;
use larder_cluster::membership::PrimaryStatus;
use larder_cluster::replication::Phase;

/// The end of a snapshot may still be on its way for so long after the sender has died.
const LAST_BYTES_MS: i64 = 1000;
/// A shorter silence may only be a busy primary, whatever the node timeout.
const MUTE_MS_MIN: i64 = 3000;

/// Why a link is given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Futile {
    #[error("the cluster has agreed that the primary has failed")]
    Failed,
    #[error("nothing arrives on it, although the primary's heartbeats do")]
    Mute,
}

/// Follows one link from its first connection attempt on.
#[derive(Clone, Copy, Default)]
pub(super) struct Watch {
    /// The primary has counted as working since this link began. An attempt that begins after a failure goes on, because a
    /// primary that loads its files accepts connections long before its bus does.
    has_worked: bool,
    /// Since when the link has owed bytes, and has brought none.
    owes_since: Option<Millis>,
}

impl Watch {
    pub fn after_bytes(self) -> Watch {
        Watch { owes_since: None, ..self }
    }

    /// Judges a link that has nothing to read. `received` is the offset up to which the stream has arrived.
    pub fn review(
        &mut self,
        primary: PrimaryStatus,
        (phase, received): (Phase, u64),
        now: Millis,
        node_timeout_ms: i64,
    ) -> Result<(), Futile> {
        self.has_worked |= !primary.has_failed;
        let mute_ms = node_timeout_ms.max(MUTE_MS_MIN);
        let (owes, patience, end) = match phase {
            // The stream is drained before a promotion, and may still bring acknowledged writes.
            Phase::Streaming => (primary.offset > Some(received), mute_ms, Futile::Mute),
            Phase::Waiting | Phase::Receiving | Phase::Loading => {
                (primary.has_failed, LAST_BYTES_MS, Futile::Failed)
            }
            _ if primary.has_failed && self.has_worked => return Err(Futile::Failed),
            _ => (primary.offset.is_some(), mute_ms, Futile::Mute),
        };
        self.owes_since = owes.then(|| self.owes_since.unwrap_or(now));
        match self.owes_since {
            Some(since) if now.since(since) > patience => Err(end),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILED: PrimaryStatus = PrimaryStatus { has_failed: true, offset: None };
    const SUSPECTED: PrimaryStatus = PrimaryStatus { has_failed: false, offset: None };
    const IDLE: PrimaryStatus = PrimaryStatus { has_failed: false, offset: Some(100) };
    const AHEAD: PrimaryStatus = PrimaryStatus { has_failed: false, offset: Some(101) };

    /// The second in which a silent link ends, if the primary's status changes after five.
    fn end(phase: Phase, before: PrimaryStatus, after: PrimaryStatus) -> Option<(i64, Futile)> {
        let mut watch = Watch::default();
        (0..60).find_map(|second| {
            let primary = if second < 5 { before } else { after };
            Some((second, watch.review(primary, (phase, 100), Millis(1000 * second), 3000).err()?))
        })
    }

    #[test]
    fn a_silent_link_ends_only_on_what_the_bus_knows() {
        assert_eq!(end(Phase::Handshake, SUSPECTED, FAILED), Some((5, Futile::Failed)));
        assert_eq!(end(Phase::Handshake, FAILED, FAILED), None, "the primary may be loading");
        assert_eq!(end(Phase::Handshake, FAILED, IDLE), Some((9, Futile::Mute)));
        assert_eq!(end(Phase::Receiving, AHEAD, FAILED), Some((7, Futile::Failed)));
        assert_eq!(end(Phase::Streaming, IDLE, AHEAD), Some((9, Futile::Mute)));
        for phase in [Phase::Handshake, Phase::Receiving, Phase::Streaming] {
            assert_eq!(end(phase, SUSPECTED, SUSPECTED), None);
        }
        assert_eq!(end(Phase::Streaming, IDLE, IDLE), None);
        assert_eq!(end(Phase::Streaming, IDLE, FAILED), None);
    }
}
