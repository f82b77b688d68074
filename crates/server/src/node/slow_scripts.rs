//! Scripts and functions that have run for longer than `busy-reply-threshold`, and how others end them. It runs nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use larder_cluster::membership::{Stall, StallCause};
use larder_commands::CommandError;
use larder_protocol::Reply;
use larder_script::Scripts;
use parking_lot::Mutex;

use crate::system::clock::Instant;
use crate::telemetry::subjects::REDACTED;

/// What is answered while a script holds up who would serve.
pub const BUSY_WITH_SCRIPT: CommandError = CommandError::text(
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
);
/// The same for a function.
pub const BUSY_WITH_FUNCTION: CommandError = CommandError::text(
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.",
);
const NOT_BUSY: CommandError = CommandError::text("NOTBUSY No scripts in execution right now.");
const UNKILLABLE: CommandError = CommandError::text(
    "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the script \
     termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
);

/// One of them.
pub struct SlowScript {
    /// The function's name, if it is one.
    pub function: Option<Vec<u8>>,
    /// The request.
    pub request: Vec<Vec<u8>>,
    /// When it began.
    pub began: Instant,
    /// It has run a command that writes: what it has done would be half done.
    pub has_written: AtomicBool,
    /// It is to end.
    pub is_killed: AtomicBool,
    /// When another client first and last got BUSY while it ran.
    pub refusals: Mutex<Option<(Instant, Instant)>>,
}

impl SlowScript {
    /// For how long it has had other clients refused.
    pub fn refusing_ms(&self) -> i64 {
        self.refusals.lock().map_or(0, |(first, last)| millis(last.duration_since(first)))
    }

    /// What others are told who cannot be served meanwhile.
    pub fn busy(&self) -> CommandError {
        match self.function {
            Some(_) => BUSY_WITH_FUNCTION,
            None => BUSY_WITH_SCRIPT,
        }
    }
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// What a server knows of scripts.
#[derive(Default)]
pub struct AllScripts {
    /// By their digests.
    pub known: Scripts,
    /// Those that have run for long, and still do.
    pub slow: SlowScripts,
    /// The script that may lock undeclared keys has become long work.
    pub is_explorer_long: AtomicBool,
    /// `script-memory-limit`.
    pub memory_limit: AtomicUsize,
    /// What the interpreters of all threads hold.
    pub interpreter_bytes: Arc<InterpreterBytes>,
}

/// Bytes that interpreters keep between two runs.
#[derive(Default)]
pub struct InterpreterBytes {
    /// For EVAL and its like.
    pub scripts: AtomicUsize,
    /// For libraries of functions.
    pub functions: AtomicUsize,
    /// Only to make the next run faster.
    pub spare: AtomicUsize,
}

/// All slow ones: each thread that runs scripts may have one.
#[derive(Default)]
pub struct SlowScripts {
    /// `busy-reply-threshold`, for every script; 0 = never.
    pub threshold_ms: AtomicU64,
    running: Mutex<Vec<Arc<SlowScript>>>,
    /// The functions that run as long work, even before that threshold.
    functions: Mutex<Vec<Arc<SlowScript>>>,
}

impl SlowScripts {
    /// One has become slow.
    pub fn add(&self, script: &Arc<SlowScript>) {
        self.running.lock().push(Arc::clone(script));
    }

    /// A function has become long work, so FUNCTION STATS can be answered while it runs.
    pub fn show_function(&self, function: &Arc<SlowScript>) {
        self.functions.lock().push(Arc::clone(function));
    }

    /// It is over.
    pub fn remove(&self, script: &Arc<SlowScript>) {
        for list in [&self.running, &self.functions] {
            list.lock().retain(|other| !Arc::ptr_eq(other, script));
        }
    }

    /// What is answered to those who cannot be served meanwhile; `None` if there is none.
    pub fn busy(&self) -> Option<CommandError> {
        self.running.lock().first().map(|script| script.busy())
    }

    /// A client has got BUSY. Any of the slow scripts may be the cause.
    pub fn note_refusal(&self) {
        let now = Instant::now();
        for script in self.running.lock().iter() {
            script.refusals.lock().get_or_insert((now, now)).1 = now;
        }
    }

    /// A script is ended for the refusals, so they no longer count against those that have written.
    pub fn acquit_writers(&self) {
        let scripts = self.running.lock();
        let writers = scripts.iter().filter(|script| script.has_written.load(Ordering::Acquire));
        writers.for_each(|script| *script.refusals.lock() = None);
    }

    /// The longest time for which a script has had other clients refused.
    pub fn refusing_ms(&self) -> i64 {
        self.running.lock().iter().map(|script| script.refusing_ms()).max().unwrap_or(0)
    }

    /// The stall that only a failover can end. A script that has not written and is as much to blame is ended first.
    pub fn stall(&self) -> Option<Stall> {
        let scripts = self.running.lock();
        let is_reader = |script: &SlowScript| !script.has_written.load(Ordering::Acquire);
        let worst = scripts.iter().max_by_key(|it| (it.refusing_ms(), is_reader(it)))?;
        (!is_reader(worst)).then(|| Stall {
            cause: StallCause::Script,
            age_ms: millis(worst.began.elapsed()),
            lasted_ms: worst.refusing_ms(),
        })
    }

    /// SCRIPT KILL, or FUNCTION KILL: ends all of that kind that have written nothing.
    ///
    /// # Errors
    /// If there is none.
    pub fn kill(&self, functions: bool) -> Result<(), CommandError> {
        let scripts = self.running.lock();
        let is_asked = |script: &&Arc<SlowScript>| script.function.is_some() == functions;
        let is_killable = |script: &&Arc<SlowScript>| !script.has_written.load(Ordering::Acquire);
        let mut killed = 0;
        for script in scripts.iter().filter(is_asked).filter(is_killable) {
            script.is_killed.store(true, Ordering::Release);
            killed += 1;
        }
        match scripts.first() {
            _ if killed > 0 => Ok(()),
            None => Err(NOT_BUSY),
            Some(_) if !scripts.iter().all(|script| is_killable(&script)) => Err(UNKILLABLE),
            Some(other) => Err(other.busy()),
        }
    }

    /// What FUNCTION STATS tells of the function that runs. A redacted request shows only the command and the function.
    ///
    /// # Errors
    /// If it is a script.
    pub fn write_running(
        &self,
        is_redacted: bool,
    ) -> Result<impl FnOnce(&mut Reply<'_>) + use<>, CommandError> {
        let scripts = self.running.lock();
        let function = self.functions.lock().first().cloned();
        if let Some(script) = scripts.first().filter(|_| function.is_none()) {
            return Err(script.busy());
        }
        Ok(move |reply: &mut Reply<'_>| {
            let Some(running) = function else { return reply.null() };
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(running.function.as_deref().unwrap_or_default());
            reply.bulk(b"command");
            reply.array(running.request.len());
            for (at, word) in running.request.iter().enumerate() {
                reply.bulk(if is_redacted && at > 1 { REDACTED } else { word });
            }
            reply.bulk(b"duration_ms");
            reply.integer(millis(running.began.elapsed()));
        })
    }
}
