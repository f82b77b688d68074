//! A follower that runs inside `larder up`, and ends with it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use larder_admin::Address;

use super::cache::{Cache, LoginSource};
use super::fault::{Log, Signals};
use super::{DEFAULT_PUBLICATION, Subject};

/// The start waits so long for the first mark, because that drops the entries which were stored before it.
const START_TIME: Duration = Duration::from_secs(5);

/// A follower that has not begun yet.
pub struct Embedded(Subject);

/// Silences a running follower when it is dropped, because its nodes are about to stop.
pub struct Running(Arc<Signals>);

impl Embedded {
    /// Checks the database, before any node starts. One that is down is waited for later.
    ///
    /// # Errors
    /// The URL, the login or a setting is wrong.
    pub fn prepare(url: &str) -> Result<Embedded, String> {
        let subject = Subject::new(url, None, DEFAULT_PUBLICATION)?;
        match subject.connect(false).and_then(|(mut it, _)| subject.check(&mut it)) {
            Err(fault) if fault.needs_operator => Err(fault.text),
            _ => Ok(Embedded(subject)),
        }
    }

    /// Follows into database 0 of these nodes, on a thread of its own.
    ///
    /// # Errors
    /// The system refuses the thread.
    pub fn start(self, nodes: Vec<Address>, login: LoginSource) -> Result<Running, String> {
        let Embedded(subject) = self;
        let mut log = Log::new(true);
        let begun = Instant::now();
        let (signals, mut cache) =
            (Arc::clone(&log.signals), Cache::new(nodes, login, 0, &subject.source));
        let follow = move || super::follow(&subject, &mut cache, &mut log);
        let thread = std::thread::Builder::new().name("follow".to_owned());
        thread.spawn(follow).map_err(|error| format!("Can't start the follower: {error}"))?;
        while !signals.has_followed.load(Relaxed) && begun.elapsed() < START_TIME {
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(Running(signals))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.is_muted.store(true, Relaxed);
    }
}
