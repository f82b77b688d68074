//! What a handler works on. It borrows everything from the server for the time of one command.

use larder_base::modules::Dialect;
use larder_base::rng::Rng;
use larder_protocol::reply::Reply;
use larder_store::{Impact, Kind, Settings, View};

use crate::args::Args;
use crate::effects::Effects;
use crate::error::CommandError;
use crate::omitted::Omitted;

/// Decides whether a listing may show a key.
pub type KeyFilter = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// The surroundings of one command. The fields are public so that handlers can borrow them apart.
pub struct Context<'a> {
    /// The locked keys, at the moment of the command.
    pub keys: View<'a>,
    /// Where the reply goes.
    pub reply: Reply<'a>,
    /// Takes the large strings of the reply, if the caller can send them without a copy.
    pub omitted: Option<&'a mut Omitted>,
    /// What a copy of the data must repeat.
    pub effects: Effects,
    /// Randomness, seeded by the server.
    pub rng: &'a mut Rng,
    /// The data-relevant configuration.
    pub settings: &'a Settings,
    /// Whether a blocking command may wait: not within a transaction.
    pub may_block: bool,
    /// Whether a script asks: what has no order comes in one to it.
    pub in_script: bool,
    /// The dialect of the client. Handlers ask [`Context::speaks_valkey`].
    pub dialect: Dialect,
    /// The key whose change makes a blocked command run again. If that key can serve the command, the command runs
    /// as if it had just been sent, on all its keys.
    pub ready: Option<&'a [u8]>,
    /// Keys from which that command must take nothing: what arrives there is for a client that has waited longer.
    pub reserved: &'a [&'a [u8]],
    /// Bytes of output above which the connection is closed without sending them: who writes very much may
    /// stop there. `usize::MAX` = none.
    pub reply_max: usize,
    /// Memory is full, and nothing can be evicted. Only a command that is admitted all the same needs to know.
    pub lacks_memory: bool,
    /// The error that writes get at present, for a command that is admitted all the same because it may only read.
    pub write_refusal: Option<CommandError>,
    /// What the CACHE commands did.
    pub cache_counts: CacheCounts,
    /// The keys that a listing may show; `None` stands for all.
    pub listable: Option<KeyFilter>,
}

impl Context<'_> {
    /// Runs a handler. A change that the store saw is counted, and so propagated, even if the handler did not count it. A debug
    /// build checks that the two agree, which also finds a handler that wrongly calls a key changed or unchanged.
    ///
    /// # Errors
    /// The handler's.
    #[inline(always)]
    pub fn run(
        &mut self,
        handler: impl FnOnce(&mut Self, Args<'_>) -> Result<Outcome, CommandError>,
        args: Args<'_>,
    ) -> Result<Outcome, CommandError> {
        let before = self.keys.tally.changes();
        self.keys.reset_impact();
        let mut outcome = handler(self, args);
        if let Err(error) = &mut outcome
            && self.speaks_valkey()
        {
            error.use_valkey_code();
        }
        let (impact, counted) = (self.keys.impact(), self.keys.tally.changes() - before);
        let name = || String::from_utf8_lossy(args.at(0));
        debug_assert!(counted == 0 || impact >= Impact::Quiet, "{} counts no real change", name());
        debug_assert!(
            outcome.is_ok() || counted <= self.effects.aside(),
            "{} failed after a change, which is not propagated",
            name()
        );
        if impact == Impact::Changed && counted == 0 {
            debug_assert!(false, "{} does not count its change", name());
            self.keys.tally.dirty += 1;
        }
        outcome
    }

    /// Whether the reply is that of Valkey's modules. A script must read the same replies for any caller.
    pub fn speaks_valkey(&self) -> bool {
        self.dialect == Dialect::Valkey && !self.in_script
    }

    /// Whether so many draws with repetition (a negative count) may be made.
    ///
    /// # Errors
    /// They are more than memory has room for, and nothing else would end them.
    pub fn allow_draws(&self, count: i64) -> Result<(), CommandError> {
        /// Elements drawn with repetition where no limit on output ends them.
        const DRAW_MAX: i64 = 10_000_000;
        if count < -DRAW_MAX && self.reply_max == usize::MAX {
            return Err(CommandError::text("ERR value is out of range"));
        }
        Ok(())
    }
}

/// What the CACHE commands did, for the server's metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheCounts {
    /// Callers that got a value, or learned that there is none, and no token.
    pub loads_saved: u32,
    /// Tokens handed out.
    pub loads: u32,
    /// Callers that had to wait.
    pub waits: u32,
    /// Values that were not stored because their lease had ended.
    pub refused_writes: u32,
}

/// How a handler ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The reply is written.
    Done,
    /// Nothing is written: the client waits.
    Wait(Wait),
}

/// What a client waits for. If the time is over the answer is a null array.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// Positions of the arguments that are the keys waited for, in order of preference.
    pub keys: Vec<usize>,
    /// The type that a key must have to be ready.
    pub wants: Kind,
    /// Milliseconds; `None` = for ever.
    pub timeout_ms: Option<u64>,
    /// The arguments with which the command is run again, if not those that were sent: what depended on the moment at
    /// which the wait began is said outright.
    pub args: Option<Vec<Vec<u8>>>,
    /// The consumer group for which it waits. The command is run again when its key goes, too, and ends with an error then.
    /// Where one consumer of a group gets nothing from a key, no other does.
    pub group: Option<Vec<u8>>,
    /// When the key changes or goes, or the time is over, the request starts over as if the client had sent it again. A
    /// command that may create its key needs that, because it must pass routing, pauses and the memory limit again.
    pub starts_over: bool,
}
