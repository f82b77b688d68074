//! What goes wrong for a follower, and its log.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// A lasting trouble is logged this often.
pub const REMINDER: Duration = Duration::from_secs(60);

/// A failure, with its cure if it has one.
#[derive(Debug)]
pub struct Fault {
    /// It never contains a password or a value of a row.
    pub text: String,
    /// Waiting will not help.
    pub needs_operator: bool,
}

impl Fault {
    /// A failure that may pass by itself.
    pub fn passing(text: impl Into<String>) -> Fault {
        Fault { text: text.into(), needs_operator: false }
    }

    /// A wrong login, right or setting.
    pub fn lasting(text: impl Into<String>) -> Fault {
        Fault { text: text.into(), needs_operator: true }
    }

    /// The time to wait before the next attempt.
    pub fn pause(&self) -> Duration {
        Duration::from_millis(if self.needs_operator { 5000 } else { 500 })
    }
}

/// What a log shares with other threads.
#[derive(Default)]
pub struct Signals {
    /// The marks have been moved at least once.
    pub has_followed: AtomicBool,
    /// Nothing more is to be logged.
    pub is_muted: AtomicBool,
}

/// Writes lines to the standard error, and leaves out repeated troubles.
pub struct Log {
    pub signals: Arc<Signals>,
    /// No fault is fatal.
    keeps_trying: bool,
    /// The troubles since the last success, and when each was logged.
    troubles: Vec<(String, Instant)>,
}

impl Log {
    /// The log of a follower that has not followed yet.
    pub fn new(keeps_trying: bool) -> Log {
        Log { signals: Arc::default(), keeps_trying, troubles: Vec::new() }
    }

    /// Logs an event.
    pub fn note(&self, text: &str) {
        if self.signals.is_muted.load(Relaxed) {
            return;
        }
        let time = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S%.3fZ");
        // The reader may be gone, and following matters more.
        let _ = writeln!(std::io::stderr(), "{time} {}", text.replace(char::is_control, " "));
    }

    /// Logs a failure after which the follower tries again.
    pub fn trouble(&mut self, fault: &Fault) {
        const KEPT_MAX: usize = 32;
        self.troubles.retain(|(_, logged)| logged.elapsed() < REMINDER);
        if self.troubles.len() < KEPT_MAX
            && self.troubles.iter().all(|(text, _)| *text != fault.text)
        {
            self.note(&format!("{}. Trying again", fault.text.trim_end_matches('.')));
            self.troubles.push((fault.text.clone(), Instant::now()));
        }
    }

    /// Whether a failure ends the follower.
    pub fn is_fatal(&self, fault: &Fault) -> bool {
        fault.needs_operator && !self.keeps_trying && !self.signals.has_followed.load(Relaxed)
    }

    /// Records that the marks have moved, and returns whether that ends a trouble.
    pub fn succeed(&mut self) -> bool {
        self.signals.has_followed.store(true, Relaxed);
        !std::mem::take(&mut self.troubles).is_empty()
    }
}
