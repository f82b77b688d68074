//! What a script needs of the server that runs it. The server implements [`Host`]; this crate knows no more of it.

use larder_protocol::Reply;

/// The server as one running script sees it: made for the run, and gone after it.
pub trait Host {
    /// Runs a command for the script, `args[0]` being its name, and writes exactly one reply, in the dialect of `reply`.
    ///
    /// A refusal is an error reply, too: those that only scripts meet are in [`refusal`]. The server checks what it checks for any
    /// command: arity, rights, memory, read-only scripts, slots.
    fn call(&mut self, args: &[&[u8]], reply: &mut Reply<'_>);

    /// Whether the caller may run this command with these arguments, for `redis.acl_check_cmd`; `None` if there is no such command.
    fn may_run(&mut self, args: &[&[u8]]) -> Option<bool>;

    /// A line for the server's log.
    fn log(&mut self, level: LogLevel, message: &[u8]);

    /// Says where the writes that follow are repeated to, for `redis.set_repl`.
    fn set_replication(&mut self, targets: ReplicationTargets);

    /// Whether every write must reach both the replicas and the AOF, so that `redis.set_repl` may leave neither out.
    fn must_replicate(&mut self) -> bool {
        false
    }

    /// Whether the script must stop now. Asked after each command, every few thousand instructions, and within long library calls, so
    /// the answer should cost no more than reading the clock or an atomic. Also the place to notice that the script has become slow.
    fn interruption(&mut self) -> Option<Interruption>;

    /// The bytes that the script may take by now, if the host lets [`Budget::memory_bytes`] grow. Asked after each command, before
    /// its reply becomes a value. A budget never shrinks during a run.
    fn memory_budget(&mut self) -> Option<usize> {
        None
    }

    /// A steady clock in nanoseconds, for `os.clock`.
    fn nanos(&mut self) -> u64;
}

/// Why the server stops a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// `SCRIPT KILL` or `FUNCTION KILL`.
    Killed,
    /// It ran for longer than the server allows at all.
    TimeLimit,
    /// It has written nothing, and holds up a change of the server's role.
    Failover,
    /// It has written nothing, and other clients have been refused for long.
    Busy,
    /// It has written on a primary that was replaced meanwhile.
    Demotion,
}

/// How loud a line of the log is: the constants `redis.LOG_DEBUG` to `redis.LOG_WARNING`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// `LOG_DEBUG`.
    Debug,
    /// `LOG_VERBOSE`.
    Verbose,
    /// `LOG_NOTICE`.
    Notice,
    /// `LOG_WARNING`.
    Warning,
}

/// Where writes of a script are repeated to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationTargets {
    /// The append-only file.
    pub aof: bool,
    /// The replicas.
    pub replicas: bool,
}

impl ReplicationTargets {
    /// Both, as every script begins.
    pub const ALL: ReplicationTargets = ReplicationTargets { aof: true, replicas: true };
}

/// What one run may use up. No script can catch the error that ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Instructions of the interpreter, and the like amount of work within library calls.
    pub instructions: u64,
    /// Bytes that the script's own strings, tables, functions and stack may take together.
    pub memory_bytes: usize,
}

impl Default for Budget {
    /// Time is for the host to bound ([`Host::interruption`]), memory is 64 MiB.
    fn default() -> Budget {
        Budget { instructions: u64::MAX, memory_bytes: 64 * larder_base::limits::MIB }
    }
}

/// Error replies of [`Host::call`] that only scripts meet, in Redis's words.
pub mod refusal {
    /// There is no such command.
    pub const UNKNOWN_COMMAND: &str = "ERR Unknown Redis command called from script";
    /// The command wants more or fewer arguments.
    pub const WRONG_ARITY: &str = "ERR Wrong number of args calling Redis command from script";
    /// The command has the flag `noscript`.
    pub const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
    /// A write within EVAL_RO, FCALL_RO or a script with the flag `no-writes`.
    pub const WRITE_IN_READ_ONLY: &str =
        "ERR Write commands are not allowed from read-only scripts.";
}
