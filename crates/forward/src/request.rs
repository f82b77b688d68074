//! Reads from a command's row where a request runs, and how it is sent.

use larder_base::Slot;
use larder_commands::rules::{Forwarding, Special, TimeoutForm};
pub use larder_commands::rules::{Merge, Route};
use larder_commands::{Args, Command, Flags};
use smallvec::SmallVec;

use crate::waiting::Timeout;

/// A request with its row and the slots of its keys.
pub struct Request<'a> {
    /// The row of the command, or of its subcommand.
    pub row: &'static Command,
    /// All words, the command's name first.
    pub args: Args<'a>,
    /// The position of each key among the words, and its routing slot.
    pub keys: SmallVec<[(usize, Slot); 2]>,
    /// The selected database is unsharded.
    is_unsharded: bool,
}

impl<'a> Request<'a> {
    /// Finds the row and the keys of a request for `command`, in a database of this kind.
    pub fn new(command: &'static Command, args: Args<'a>, is_unsharded: bool) -> Request<'a> {
        let mut keys = SmallVec::new();
        let mut add = |at: usize| keys.push((at, Slot::of_key(args.at(at))));
        if command.flags.has(Flags::PUBSUB.or(Flags::MAY_REPLICATE)) {
            // A message to a shard channel is routed like a key. Channels belong to no database.
            command.keys.iter().for_each(|spec| spec.positions(args, &mut add));
        } else if is_unsharded {
            command.key_positions(args, |at| keys.push((at, Slot::HOME)));
        } else {
            command.key_positions(args, add);
        }
        Request { row: command.row(args), args, keys, is_unsharded }
    }

    /// Whether the home shard alone runs it, because it concerns only an unsharded database.
    pub fn is_for_home(&self) -> bool {
        self.is_unsharded
            && match self.route() {
                Route::Owner | Route::Split(_) => self.slots().all(|slot| slot == Slot::HOME),
                Route::Primary | Route::Scan | Route::EverySlot => true,
                Route::All { .. } => self.row.rules.has(Special::WholeDatabase),
                Route::Entry | Route::Nodes(_) => false,
            }
    }

    /// Where the request runs.
    pub fn route(&self) -> Route {
        match self.row.rules.route_of(self.args) {
            Route::Owner | Route::Split(_) if self.keys.is_empty() => Route::Primary,
            route => route,
        }
    }

    /// The slots of the keys, with repetitions.
    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        self.keys.iter().map(|(_, slot)| *slot)
    }

    /// Whether the request may be under way together with others of its client.
    pub fn is_pipelined(&self) -> bool {
        // A cache read nearly always hits, and applications send many at once.
        let seldom_blocks = self.row.rules.forwarding == Forwarding::Waits(TimeoutForm::Wait);
        !self.keys.is_empty() && (seldom_blocks || !self.blocks()) && !self.watches()
    }

    /// Whether it has no keys, and is pipelined all the same while one shard owns all slots.
    pub fn is_pipelined_in_one_shard(&self) -> bool {
        matches!(self.route(), Route::Primary | Route::Scan | Route::All { replicas: false, .. })
            && !self.blocks()
            && !self.has(Flags::ALLOW_BUSY)
    }

    /// Whether the request may wait for a long time, which would hold up a shared link.
    pub(crate) fn blocks(&self) -> bool {
        match self.row.rules.forwarding {
            Forwarding::Waits(_) => self.timeout().is_some(),
            _ => {
                self.has(Flags::BLOCKING)
                    || self.row.rules.has(Special::Migrates) && !self.keys.is_empty()
            }
        }
    }

    pub(crate) fn timeout(&self) -> Option<Timeout> {
        Timeout::of(self.row.rules.forwarding, self.args)
    }

    /// Whether it is SCRIPT LOAD.
    pub(crate) fn caches_script(&self) -> bool {
        self.row.rules.has(Special::CachesScript)
    }

    /// Whether it is SCRIPT FLUSH, which replicas must get too, or they would supply the scripts again. They need no SCRIPT LOAD.
    pub fn changes_replicas(&self) -> bool {
        matches!(self.route(), Route::All { replicas: true, .. }) && self.args.is(1, "FLUSH")
    }

    /// Whether it is PUBLISH.
    pub fn publishes(&self) -> bool {
        self.row.rules.forwarding == Forwarding::Publish
    }

    /// Whether it is WATCH.
    pub fn watches(&self) -> bool {
        self.row.rules.forwarding == Forwarding::Watch
    }

    /// Whether it is EVAL, FCALL or one of their variants.
    pub fn runs_script(&self) -> bool {
        self.row.rules.script.is_some()
    }

    /// Whether running the request twice may differ from running it once.
    pub fn writes(&self) -> bool {
        (self.has(Flags::WRITE) || self.has(Flags::MAY_REPLICATE)) && !self.has(Flags::READONLY)
    }

    pub(crate) fn has(&self, flag: Flags) -> bool {
        self.row.flags.has(flag)
    }
}
