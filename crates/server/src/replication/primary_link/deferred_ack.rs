//! When a replica may send an acknowledgement.
//!
//! The kernel of a crashed primary goes on sending what it holds, but resets the connection as soon as it receives a byte. An empty
//! socket does not prove that nothing is left there: the rest may wait for TCP's own acknowledgement. So a report that nobody waits
//! for is sent after a silence, in which the stream of a dead primary would have ended, and only seldom while data flows.

use std::time::Duration;

use crate::system::clock::Instant;

/// Longer than TCP usually delays its acknowledgements.
const SILENCE: Duration = Duration::from_millis(50);
/// The longest delay while data flows.
const DELAY_MAX: Duration = Duration::from_millis(250);
/// A longer time between two reads counts as this much. A replica that was held up has the most to lose.
const STEP_MAX: Duration = Duration::from_millis(12);
/// How many reads it waits for the socket to run empty. So many buffers hold what a kernel keeps unsent.
const READS_MAX: u8 = 16;

/// The newest acknowledgement, which has not been sent yet.
pub(super) struct DeferredAck {
    pub bytes: Vec<u8>,
    /// The primary waits for it, so it goes as soon as the socket is empty.
    pub is_urgent: bool,
    /// The reads since the socket was empty.
    reads: u8,
    last_read: Instant,
    delay: Duration,
    silence: Duration,
    /// For how long the reader has meant to sleep since its last read.
    sleep: Duration,
}

impl DeferredAck {
    pub fn new(now: Instant) -> DeferredAck {
        let (delay, silence) = (Duration::ZERO, Duration::ZERO);
        DeferredAck {
            bytes: Vec::new(),
            is_urgent: false,
            reads: 0,
            last_read: now,
            delay,
            silence,
            sleep: Duration::ZERO,
        }
    }

    /// Counts a read that has brought data.
    pub fn is_due_after_data(&mut self, now: Instant) -> bool {
        self.advance(now);
        self.silence = Duration::ZERO;
        self.reads = self.reads.saturating_add(1);
        self.reads >= READS_MAX && (self.is_urgent || self.delay >= DELAY_MAX)
    }

    /// Counts a read that has found the socket empty.
    pub fn is_due_when_empty(&mut self, now: Instant) -> bool {
        self.advance(now);
        self.reads = 0;
        self.is_urgent || self.silence >= SILENCE || self.delay >= DELAY_MAX
    }

    /// How long the reader may wait for data. That wait counts in full, because data would end it.
    pub fn begin_sleep(&mut self) -> Duration {
        self.sleep = SILENCE.saturating_sub(self.silence);
        self.sleep
    }

    /// The reader waits so long for a batch, which counts in full too.
    pub fn begin_batch(&mut self, period: Duration) {
        self.sleep = period;
    }

    fn advance(&mut self, now: Instant) {
        let step = STEP_MAX
            .max(std::mem::take(&mut self.sleep))
            .min(now - std::mem::replace(&mut self.last_read, now));
        self.delay += step;
        self.silence += step;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of the read after which it is sent, if reads are `gap_ms` apart and repeat a pattern of data and no data.
    fn due_at(is_urgent: bool, gap_ms: u64, has_data: &[bool]) -> Option<u64> {
        let start = Instant::now();
        let mut ack = DeferredAck { is_urgent, ..DeferredAck::new(start) };
        (1..1000).zip(has_data.iter().cycle()).find_map(|(read, has_data)| {
            let now = start + Duration::from_millis(read * gap_ms);
            let is_due =
                if *has_data { ack.is_due_after_data(now) } else { ack.is_due_when_empty(now) };
            is_due.then_some(read)
        })
    }

    #[test]
    fn a_report_waits_for_silence_but_not_for_ever() {
        assert_eq!(due_at(false, 10, &[false]), Some(5));
        assert_eq!(due_at(false, 1, &[true, false]), Some(250));
        assert_eq!(due_at(false, 1, &[true]), Some(250));
    }

    #[test]
    fn a_stall_does_not_make_a_report_due() {
        assert_eq!(due_at(false, 5000, &[true, false]), Some(22));
    }

    #[test]
    fn an_awaited_acknowledgement_waits_only_for_an_empty_socket() {
        assert_eq!(due_at(true, 0, &[true, false]), Some(2));
        assert_eq!(due_at(true, 0, &[true]), Some(16));
    }
}
