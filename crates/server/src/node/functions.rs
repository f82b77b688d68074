//! The libraries of functions that this server holds, and what changes them: for clients, for what a log or a primary repeats, and for
//! what a snapshot brings.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use larder_commands::{Args, CommandError};
use larder_protocol::Reply;
use larder_script::{
    FunctionInfo, Functions, Host, Interruption, Library, LogLevel, ReplicationTargets,
    RestorePolicy, ScriptError, refusal,
};
use parking_lot::RwLock;

use crate::config::REDIS_VERSION;
use crate::system::clock::{Instant, Ticks};

/// How long a library may take to register its functions.
const LOAD_TIME_MAX: Duration = Duration::from_millis(500);

/// See the head of this file.
#[derive(Default)]
pub struct FunctionRegistry {
    functions: RwLock<Functions>,
    /// Counts changes: interpreters see by it that they hold libraries which are gone.
    revision: AtomicU64,
}

impl FunctionRegistry {
    /// Reads the libraries.
    pub fn read<T>(&self, look: impl FnOnce(&Functions) -> T) -> T {
        look(&self.functions.read())
    }

    /// The library and the function of that name.
    pub fn find(&self, name: &[u8]) -> Option<(Arc<Library>, Arc<FunctionInfo>)> {
        let functions = self.functions.read();
        functions.find(name).map(|(library, function)| (Arc::clone(library), Arc::clone(function)))
    }

    /// Changes with every change of the libraries.
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// Takes these libraries in the place of all others.
    pub fn replace(&self, functions: Functions) {
        *self.functions.write() = functions;
        self.revision.fetch_add(1, Ordering::AcqRel);
    }

    /// Whether a request of FUNCTION changes the libraries.
    pub fn is_change(args: Args<'_>) -> bool {
        ["LOAD", "DELETE", "FLUSH", "RESTORE"].iter().any(|name| args.is(1, name))
    }

    /// Repeats a change that a log or a primary holds. A snapshot shows the libraries of the moment when it is written, which may be
    /// after this change: so a library may be there already, or be gone. What follows in the stream brings the same end about.
    ///
    /// # Errors
    /// The change would fail without any other library too, so this server cannot make it.
    pub fn repeat(&self, args: Args<'_>) -> Result<(), CommandError> {
        if let Err(fault) = self.apply(args, true) {
            if !args.is(1, "DELETE") {
                FunctionRegistry::default().apply(args, true)?;
            }
            let reason = String::from_utf8_lossy(fault.as_bytes()).into_owned();
            crate::system::log::notice(&format!(
                "A change of the functions was passed over: {reason}"
            ));
        }
        Ok(())
    }

    /// Does what a request of FUNCTION says that [`FunctionRegistry::is_change`]; gives the name of a library that was loaded.
    ///
    /// # Errors
    /// In Redis's words; then nothing has changed.
    pub fn change(&self, args: Args<'_>) -> Result<Option<Vec<u8>>, CommandError> {
        self.apply(args, false)
    }

    fn apply(&self, args: Args<'_>, is_repeated: bool) -> Result<Option<Vec<u8>>, CommandError> {
        let mut functions = self.functions.write();
        let mut name = None;
        if args.is(1, "LOAD") {
            let last = args.len() - 1;
            let mut replace = is_repeated;
            for at in 2..last {
                if !args.is(at, "REPLACE") {
                    let option = [b"ERR Unknown option given: ", args.at(at)].concat();
                    return Err(CommandError::quoting(option));
                }
                replace = true;
            }
            name = Some(load(&mut functions, args.at(last), replace)?.name().to_vec());
        } else if args.is(1, "DELETE") {
            functions.delete(args.at(2)).map_err(|error| fault(&error))?;
        } else if args.is(1, "FLUSH") {
            let is_mode = args.len() == 2 || args.is(2, "SYNC") || args.is(2, "ASYNC");
            if !is_mode || args.len() > 3 {
                return Err(CommandError::text(
                    "ERR FUNCTION FLUSH only supports SYNC|ASYNC option",
                ));
            }
            *functions = Functions::new();
        } else {
            let policy = match args.len() {
                4 if args.is(3, "FLUSH") => RestorePolicy::Flush,
                3 | 4 if is_repeated => RestorePolicy::Replace,
                3 => RestorePolicy::Append,
                4 if args.is(3, "APPEND") => RestorePolicy::Append,
                4 if args.is(3, "REPLACE") => RestorePolicy::Replace,
                _ => {
                    return Err(CommandError::text(
                        "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                    ));
                }
            };
            functions
                .restore(args.at(2), policy, REDIS_VERSION, &mut Loading(Instant::now()))
                .map_err(|error| fault(&error))?;
        }
        self.revision.fetch_add(1, Ordering::AcqRel);
        Ok(name)
    }
}

/// Loads one library.
///
/// # Errors
/// In Redis's words.
pub fn load(
    functions: &mut Functions,
    source: &[u8],
    replace: bool,
) -> Result<Arc<Library>, CommandError> {
    let mut host = Loading(Instant::now());
    functions.load(source, replace, REDIS_VERSION, &mut host).map_err(|error| fault(&error))
}

/// An error of a script as a command answers it.
pub fn fault(error: &ScriptError) -> CommandError {
    CommandError::whole(error.text().to_vec())
}

/// Writes a line of a script to the log.
pub fn log(level: LogLevel, message: &[u8]) {
    let level = match level {
        LogLevel::Debug => crate::system::log::Level::Debug,
        LogLevel::Verbose => crate::system::log::Level::Verbose,
        LogLevel::Notice => crate::system::log::Level::Notice,
        LogLevel::Warning => crate::system::log::Level::Warning,
    };
    crate::system::log::line(level, &String::from_utf8_lossy(message));
}

/// The server as a library sees it while it registers its functions: there are no commands.
struct Loading(Instant);

impl Host for Loading {
    fn call(&mut self, _: &[&[u8]], reply: &mut Reply<'_>) {
        reply.error(refusal::NOT_ALLOWED);
    }

    fn may_run(&mut self, _: &[&[u8]]) -> Option<bool> {
        None
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        log(level, message);
    }

    fn set_replication(&mut self, _: ReplicationTargets) {}

    fn interruption(&mut self) -> Option<Interruption> {
        (self.0.elapsed() >= LOAD_TIME_MAX).then_some(Interruption::TimeLimit)
    }

    fn nanos(&mut self) -> u64 {
        Ticks::now().nanos()
    }
}
