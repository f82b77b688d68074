//! Which replicas of this node have what it had a second ago, by their acknowledgements.

use larder_base::time::Millis;
use larder_cluster::replication::{LAG_MS_MAX, Offset, RecentOffsets, Stage};

use super::replicas::Replicas;

/// Redis and Valkey acknowledge only once a second, so they get this much more time.
const SLOW_ACK_MS: i64 = 1000;

/// The result of the last review.
#[derive(Default)]
pub struct InSync {
    offsets: RecentOffsets,
    /// The furthest acknowledgement, also of a replica that has left since, with that replica's allowed lag.
    furthest: Option<(Offset, i64)>,
    /// The addresses of the connected replicas that lag.
    pub lagging: Vec<String>,
    /// No replica has what this node had a second ago.
    pub has_unreplicated_writes: bool,
}

impl InSync {
    /// Compares the replicas with the journal's `end`. Returns for how many more milliseconds one of them is in sync, even if it
    /// acknowledges nothing further.
    pub(super) fn review(&mut self, replicas: &Replicas, end: Offset, now: Millis) -> Option<i64> {
        self.offsets.note(now, end.0);
        self.lagging.clear();
        self.furthest.take_if(|(offset, _)| *offset > end);
        let time_left = |(offset, allowed): (Offset, i64)| {
            Some(allowed - self.offsets.lag_ms(now, offset.0)).filter(|ms| *ms >= 0)
        };
        let mut longest = None;
        for replica in replicas.all() {
            let state = replica.replica_state.lock();
            // A tool that reads the stream listens on no port, and a replica acknowledges nothing while it loads.
            if replica.is_gone()
                || state.stage != Stage::Online
                || state.port == 0
                || state.acked == Offset(0)
            {
                continue;
            }
            let progress =
                (state.acked, LAG_MS_MAX + if state.is_larder { 0 } else { SLOW_ACK_MS });
            self.furthest = self.furthest.max(Some(progress));
            match time_left(progress) {
                None => self.lagging.push(format!("{}:{}", replica.host(&state), state.port)),
                left => longest = longest.max(left),
            }
        }
        self.has_unreplicated_writes =
            time_left(*self.furthest.get_or_insert((end, LAG_MS_MAX))).is_none();
        longest
    }

    /// This node is a replica, so its primary has everything up to `end`.
    pub(super) fn note_following(&mut self, end: Offset) {
        self.furthest = Some((end, LAG_MS_MAX));
    }
}
