//! What the proxy knows of whether the node of a trunk answers.

use larder_base::time::Millis;

use crate::TICK_MS;

/// A trunk that owes an answer for so long gets no new streams.
const SILENT_MS: i64 = 1000;

/// Whether a trunk's node answers.
pub(crate) struct Liveness {
    pub pinged_at: Millis,
    /// When the first ping was sent after which nothing has arrived.
    pub owed_since: Option<Millis>,
    pub heard_at: Millis,
    /// When it was opened, or last ended a silence.
    pub answers_since: Millis,
    /// No new connection reaches its node, while other nodes answer.
    pub is_cut: bool,
}

impl Liveness {
    pub fn new(now: Millis) -> Liveness {
        Liveness {
            pinged_at: now,
            owed_since: Some(now),
            heard_at: now,
            answers_since: now,
            is_cut: false,
        }
    }

    #[inline]
    pub fn note_arrival(&mut self, now: Millis) {
        if self.is_silent(now) {
            self.answers_since = now;
        }
        self.owed_since = None;
        self.heard_at = now;
        self.is_cut = false;
    }

    #[inline]
    pub fn is_silent(&self, now: Millis) -> bool {
        self.owed_since.is_some_and(|since| now.since(since) >= SILENT_MS)
    }

    /// Whether a client that last asked at that moment has done so after its link was cut, and while other nodes answer.
    pub fn has_cut_off(&self, asked_at: Option<Millis>) -> bool {
        self.is_cut
            && asked_at.zip(self.owed_since).is_some_and(|(at, cut)| at.since(cut) >= TICK_MS)
    }
}
