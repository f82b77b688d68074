//! Reads from a command's row where a request runs: by its keys, its flags and its tips for proxies.

use larder_base::Slot;
use larder_commands::{Args, Command, Flags, Group};
use smallvec::SmallVec;

/// A request with its row and the slots of its keys.
pub struct Request<'a> {
    /// The row of the command, or of its subcommand.
    pub row: &'static Command,
    /// All words, the command's name first.
    pub args: Args<'a>,
    /// The position of each key among the words, and its slot.
    pub keys: SmallVec<[(usize, Slot); 2]>,
}

/// Where a request runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// On the node that the client is connected to: it concerns the connection or that node.
    Entry,
    /// On any primary. It names no keys, but uses data or scripts.
    Primary,
    /// On the owner of its keys, as a whole.
    Owner,
    /// On the owner of each of its keys.
    Split(Merge),
    /// On all primaries, and with `replicas` on all other nodes too.
    All {
        /// How the replies are joined.
        merge: Merge,
        /// Whether nodes without slots get it.
        replicas: bool,
    },
    /// On the owner of the slot in its cursor.
    Scan,
}

/// How the replies of several nodes become one. Unless it says otherwise, any error becomes the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// The elements of all arrays. For a split request they are put in the order of its keys.
    Elements,
    /// The sum of integers.
    Sum,
    /// The least integer, or the least at each position of arrays.
    Min,
    /// The first reply.
    AllSucceeded,
    /// The first reply that is no error, if there is one.
    OneSucceeded,
    /// A random one of the replies that are not null.
    AnyValue,
}

impl<'a> Request<'a> {
    /// Finds the row and the keys of a request for `command`.
    pub fn new(command: &'static Command, args: Args<'a>) -> Request<'a> {
        let mut keys = SmallVec::new();
        let mut add = |at: usize| keys.push((at, Slot::of_key(args.at(at))));
        if command.flags.has(Flags::PUBSUB.or(Flags::MAY_REPLICATE)) {
            // A message to a shard channel is routed like a key.
            command.keys.iter().for_each(|spec| spec.positions(args, &mut add));
        } else {
            command.key_positions(args, add);
        }
        Request { row: command.subcommand(args).map_or(command, |(_, sub)| sub), args, keys }
    }

    /// Where the request runs.
    pub fn route(&self) -> Route {
        let policy = self.tip("request_policy:");
        if !self.keys.is_empty() {
            return match (policy, self.merge()) {
                (Some("multi_shard"), Some(merge)) => Route::Split(merge),
                _ => Route::Owner,
            };
        }
        // INFO, PING, CONFIG and the like have tips too, but they describe one node.
        let is_shared = match self.row.group {
            _ if self.has(Flags::THIS_NODE) => false,
            Group::Scripting | Group::Generic => true,
            Group::Cluster => false,
            _ => self.has(Flags::READONLY) || self.has(Flags::WRITE),
        };
        match (policy, self.merge()) {
            _ if !is_shared => Route::Entry,
            (Some("all_shards"), Some(merge)) => Route::All { merge, replicas: false },
            (Some("all_nodes"), Some(merge)) => Route::All { merge, replicas: true },
            (Some("special"), _) => Route::Scan,
            _ => Route::Primary,
        }
    }

    /// The slots of the keys, with repetitions.
    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        self.keys.iter().map(|(_, slot)| *slot)
    }

    /// Whether the request may be under way together with others of its client.
    pub fn is_pipelined(&self) -> bool {
        !self.keys.is_empty() && !self.blocks() && !self.watches()
    }

    /// Whether the request may wait for a long time, which would hold up a shared link.
    pub(crate) fn blocks(&self) -> bool {
        // MIGRATE is the only control command of its group that has keys.
        let migrates = self.row.group == Group::Generic
            && matches!(self.row.run, larder_commands::Run::Control)
            && !self.keys.is_empty();
        self.has(Flags::BLOCKING) || migrates
    }

    /// Whether it is WATCH.
    pub fn watches(&self) -> bool {
        self.row.group == Group::Transactions && !self.keys.is_empty()
    }

    /// Whether it is EVAL, FCALL or one of their variants.
    pub fn runs_script(&self) -> bool {
        self.row.group == Group::Scripting && !self.row.keys.is_empty()
    }

    /// The source of the script, if the request is EVAL or EVAL_RO.
    pub fn script_source(&self) -> Option<&'a [u8]> {
        matches!(self.row.name, "eval" | "eval_ro").then(|| self.args.at(1))
    }

    /// Whether running the request twice may differ from running it once.
    pub(crate) fn writes(&self) -> bool {
        (self.has(Flags::WRITE) || self.has(Flags::MAY_REPLICATE)) && !self.has(Flags::READONLY)
    }

    pub(crate) fn has(&self, flag: Flags) -> bool {
        self.row.flags.has(flag)
    }

    fn tip(&self, prefix: &str) -> Option<&'static str> {
        self.row.tips.iter().find_map(|tip| tip.strip_prefix(prefix))
    }

    fn merge(&self) -> Option<Merge> {
        match self.tip("response_policy:") {
            None => Some(Merge::Elements),
            Some("agg_sum") => Some(Merge::Sum),
            Some("agg_min" | "agg_logical_and") => Some(Merge::Min),
            Some("all_succeeded") => Some(Merge::AllSucceeded),
            Some("one_succeeded") => Some(Merge::OneSucceeded),
            Some("special") if self.has(Flags::READONLY) => Some(Merge::AnyValue),
            Some(_) => None,
        }
    }
}
