//! The shape of the command table: one declarative row a command. Arity errors, key extraction, routing,
//! COMMAND, its documentation and the ACL categories derive from the rows, and `rules` holds their special cases. The rows of
//! data commands lie in their families' files, those of control commands in the server.

use crate::access::Access;
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::cost::Cost;
use crate::error::CommandError;
use crate::rules::{Rules, Special, Touches};

/// The function behind a data command.
pub type Handler =
    for<'a, 'b, 'c> fn(&'c mut Context<'a>, Args<'b>) -> Result<Outcome, CommandError>;

/// The function that runs a command.
#[derive(Clone, Copy)]
pub enum Run {
    /// A function over locked keys.
    Data(Handler),
    /// A function of the server, which finds it by the command's name.
    Control,
}

/// Groups, as COMMAND DOCS names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// bitmap
    Bitmap,
    /// bf
    Bloom,
    /// cluster
    Cluster,
    /// connection
    Connection,
    /// generic
    Generic,
    /// geo
    Geo,
    /// hash
    Hash,
    /// hyperloglog
    HyperLogLog,
    /// json
    Json,
    /// list
    List,
    /// pubsub
    PubSub,
    /// scripting
    Scripting,
    /// search
    Search,
    /// server
    Server,
    /// set
    Set,
    /// sorted-set
    SortedSet,
    /// stream
    Stream,
    /// string
    String,
    /// transactions
    Transactions,
}

impl Group {
    /// The name in COMMAND DOCS.
    pub fn name(self) -> &'static str {
        match self {
            Group::Bitmap => "bitmap",
            Group::Bloom => "bf",
            Group::Cluster => "cluster",
            Group::Connection => "connection",
            Group::Generic => "generic",
            Group::Geo => "geo",
            Group::Hash => "hash",
            Group::HyperLogLog => "hyperloglog",
            Group::Json => "json",
            Group::List => "list",
            Group::PubSub => "pubsub",
            Group::Scripting => "scripting",
            Group::Search => "search",
            Group::Server => "server",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Stream => "stream",
            Group::String => "string",
            Group::Transactions => "transactions",
        }
    }

    /// The ACL category that every command of the group has.
    pub fn category(self) -> Option<&'static str> {
        Some(match self {
            Group::Bitmap => "@bitmap",
            Group::Bloom => "@bloom",
            Group::Connection => "@connection",
            Group::Generic => "@keyspace",
            Group::Geo => "@geo",
            Group::Hash => "@hash",
            Group::HyperLogLog => "@hyperloglog",
            Group::Json => "@json",
            Group::List => "@list",
            Group::PubSub => "@pubsub",
            Group::Cluster | Group::Server => return None,
            Group::Scripting => "@scripting",
            Group::Search => "@search",
            Group::Set => "@set",
            Group::SortedSet => "@sortedset",
            Group::Stream => "@stream",
            Group::String => "@string",
            Group::Transactions => "@transaction",
        })
    }
}

/// Flags of a command, a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Flags(pub u32);

macro_rules! flags {
    ($($constant:ident = $bit:literal, $name:expr, $doc:literal;)*) => {
        impl Flags {
            $(#[doc = $doc] pub const $constant: Flags = Flags(1 << $bit);)*

            /// The names that COMMAND INFO shows, in its order.
            pub fn names(self) -> impl Iterator<Item = &'static str> {
                let all: &'static [(Flags, Option<&'static str>)] = &[$((Flags::$constant, $name),)*];
                let shown = self.shown();
                all.iter().filter(move |(flag, _)| shown.has(*flag)).filter_map(|(_, name)| *name)
            }
        }
    };
}

flags! {
    WRITE = 0, Some("write"), "May change keys.";
    READONLY = 1, Some("readonly"), "Only reads keys.";
    DENYOOM = 2, Some("denyoom"), "Refused when memory is used up.";
    MODULE = 3, Some("module"), "From a module (none here).";
    ADMIN = 4, Some("admin"), "For administrators.";
    PUBSUB = 5, Some("pubsub"), "Part of publish/subscribe.";
    NOSCRIPT = 6, Some("noscript"), "Not within scripts.";
    BLOCKING = 7, Some("blocking"), "May wait.";
    LOADING = 8, Some("loading"), "Allowed while data is loading.";
    STALE = 9, Some("stale"), "Allowed on a replica with stale data.";
    SKIP_MONITOR = 10, Some("skip_monitor"), "Not shown to MONITOR.";
    SKIP_SLOWLOG = 11, Some("skip_slowlog"), "Not in the slow log.";
    ASKING = 12, Some("asking"), "Implies ASKING.";
    FAST = 13, Some("fast"), "Constant or logarithmic time.";
    NO_AUTH = 14, Some("no_auth"), "Allowed before authentication.";
    MAY_REPLICATE = 15, None, "May propagate without being a write.";
    NO_MANDATORY_KEYS = 16, Some("no_mandatory_keys"), "Keys may be absent.";
    PROTECTED = 17, None, "Needs a switch in the configuration.";
    NO_ASYNC_LOADING = 18, Some("no_async_loading"), "Not while loading in the background.";
    NO_MULTI = 19, Some("no_multi"), "Not within MULTI.";
    MOVABLE_KEYS = 20, Some("movablekeys"), "Key positions depend on the arguments.";
    ALLOW_BUSY = 21, Some("allow_busy"), "Allowed while a script is busy.";
    WHOLE_KEYSPACE = 22, None, "Ours: runs in the exclusive section, over keys it does not declare.";
    APART = 23, None, "Ours: not in the ACL category that its group has.";
    LOCKS_INCREMENTALLY = 24, None, "Ours: by itself it does without the exclusive section, since it locks one slot after the other.";
    HIT_ONLY_READS = 26, None, "Ours: a write that is admitted while writes could be lost. Its handler obeys `Context::write_refusal`.";
    NESTED = 30, None, "Ours: the other flags are those of the subcommands, and only told of them.";
}

impl Flags {
    /// Both.
    pub const fn or(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// Whether the command is refused while writes could be lost. CACHE.GET is not, because a hit only reads.
    pub const fn always_writes(self) -> bool {
        self.has(Flags::WRITE) && !self.has(Flags::HIT_ONLY_READS)
    }

    /// Those that COMMAND tells.
    const fn shown(self) -> Flags {
        if self.has(Flags::NESTED) { Flags(0) } else { self }
    }

    /// Whether all of `flag` is in the set.
    #[inline]
    pub const fn has(self, flag: Flags) -> bool {
        self.0 & flag.0 == flag.0
    }
}

impl std::ops::BitOr for Flags {
    type Output = Flags;
    fn bitor(self, other: Flags) -> Flags {
        self.or(other)
    }
}

/// Where a key specification begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    /// At this argument (negative: from the end).
    Index(i32),
    /// After this word, searched from this argument on (negative: backwards from the end).
    Keyword(&'static str, i32),
    /// After the last of this word, as the command's options go: told by COMMAND GETKEYS, though not by
    /// COMMAND INFO. The second part are words that take arguments of their own, and how many.
    LastOption(&'static str, &'static [(&'static str, usize)]),
    /// In each [condition](crate::conditions) of EXEC. Only COMMAND GETKEYS tells these.
    Conditions,
    /// Cannot be told.
    Unknown,
}

/// Which arguments from there on are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Find {
    /// Up to `last` (relative to the beginning; negative: from the end), every `step`-th, and with
    /// `limit` > 1 only the first part of that (STREAMS).
    Range {
        /// Last key.
        last: i32,
        /// Distance of keys.
        step: i32,
        /// 0 or 1 = all; 2 = the first half ...
        limit: i32,
    },
    /// The number of keys stands `index` after the beginning, the first key `first` after it.
    KeyNum {
        /// Position of the number.
        index: i32,
        /// Position of the first key.
        first: i32,
        /// Distance of keys.
        step: i32,
    },
    /// Cannot be told.
    Unknown,
}

impl Find {
    /// The first one alone.
    const ONE: Find = Find::Range { last: 0, step: 1, limit: 0 };
}

/// One key specification, as COMMAND INFO of Redis 7 shows it.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// Words like `RO access`, `RW insert delete`, parted by spaces.
    pub flags: &'static str,
    /// Where it begins.
    pub begin: Begin,
    /// What belongs to it.
    pub find: Find,
}

impl KeySpec {
    /// One key at a position.
    pub const fn one(at: i32, flags: &'static str) -> KeySpec {
        KeySpec::range(at, 0, 1, flags)
    }

    /// Keys from a position to `last` (relative to the first; negative: from the end).
    pub const fn range(at: i32, last: i32, step: i32, flags: &'static str) -> KeySpec {
        KeySpec { flags, begin: Begin::Index(at), find: Find::Range { last, step, limit: 0 } }
    }

    /// A number of keys at a position, followed by the keys.
    pub const fn numkeys(at: i32, flags: &'static str) -> KeySpec {
        let find = Find::KeyNum { index: 0, first: 1, step: 1 };
        KeySpec { flags, begin: Begin::Index(at), find }
    }

    /// One key after a word.
    pub const fn keyword(word: &'static str, from: i32, flags: &'static str) -> KeySpec {
        KeySpec { flags, begin: Begin::Keyword(word, from), find: Find::ONE }
    }

    /// All keys after a word among the options of MIGRATE. `from` is where COMMAND tells clients to search for it.
    pub const fn keywords(word: &'static str, from: i32, flags: &'static str) -> KeySpec {
        let find = Find::Range { last: -1, step: 1, limit: 0 };
        KeySpec { flags, begin: Begin::Keyword(word, from), find }
    }

    /// Keys that only the command itself can tell.
    pub const fn unknown(flags: &'static str) -> KeySpec {
        KeySpec { flags, begin: Begin::Unknown, find: Find::Unknown }
    }

    /// Whether a request that says how many keys it has, has as many, and at least one.
    pub fn has_all_keys(&self, args: Args<'_>) -> bool {
        let (Begin::Index(begin), Find::KeyNum { index, first, step }) = (self.begin, self.find)
        else {
            return true;
        };
        let at = usize::try_from(begin.saturating_add(index)).unwrap_or(usize::MAX);
        let room = to_i32(args.len()).saturating_sub(begin.saturating_add(first));
        args.i64(at).is_ok_and(|number| (1..=i64::from(room / step.max(1))).contains(&number))
    }

    /// What the command does with these keys.
    #[must_use]
    pub fn access(&self) -> Access {
        self.flags.split(' ').fold(Access::default(), |access, word| match word {
            "access" => access.or(Access::READ),
            "insert" | "delete" | "update" => access.or(Access::WRITE),
            _ => access,
        })
    }

    /// Calls `found` with the position of every key of this specification.
    pub fn positions(&self, args: Args<'_>, mut found: impl FnMut(usize)) {
        let count = to_i32(args.len());
        let begin = match self.begin {
            Begin::Index(at) if at >= 0 => at,
            Begin::Index(at) => count.saturating_add(at),
            Begin::Keyword(word, from) if self.find == Find::ONE => {
                // Options may be repeated, and a key may be called like one: any of them may be the one that counts.
                let from = usize::try_from(from).unwrap_or(0);
                (from + 1..args.len()).filter(|at| args.is(at - 1, word)).for_each(found);
                return;
            }
            Begin::Keyword(..) if matches!(self.find, Find::Range { limit: 2, .. }) => {
                match first_stream(args) {
                    Some(at) => at,
                    None => return,
                }
            }
            Begin::Keyword(word, _) => match first_migrated(args, word) {
                Some(at) => at,
                None => return,
            },
            Begin::LastOption(word, others) => match last_option(args, word, others) {
                Some(at) => {
                    found(at);
                    return;
                }
                None => return,
            },
            Begin::Conditions => {
                return crate::conditions::parse(args).flatten().for_each(|it| found(it.at));
            }
            Begin::Unknown => return,
        };
        let (first, last, step) = match self.find {
            Find::Range { last, step, limit } => {
                let end = if last >= 0 {
                    begin.saturating_add(last)
                } else if limit <= 1 {
                    count.saturating_add(last)
                } else {
                    begin.saturating_add((count - begin) / limit).saturating_add(last)
                };
                (begin, end, step)
            }
            Find::KeyNum { index, first, step } => {
                let at = usize::try_from(begin.saturating_add(index)).unwrap_or(usize::MAX);
                let number = args.i64(at).ok().and_then(|n| i32::try_from(n).ok()).unwrap_or(0);
                if number < 1 {
                    return;
                }
                let first = begin.saturating_add(first);
                (first, first.saturating_add((number - 1).saturating_mul(step)), step)
            }
            Find::Unknown => return,
        };
        let mut at = first;
        while at <= last.min(count - 1) && at > 0 {
            if let Ok(position) = usize::try_from(at) {
                found(position);
            }
            at = at.saturating_add(step.max(1));
        }
    }
}

/// Where the argument of the last option of this name stands.
fn last_option(args: Args<'_>, word: &str, others: &[(&str, usize)]) -> Option<usize> {
    let (mut at, mut found) = (2, None);
    while at < args.len() {
        if args.is(at, word) && at + 1 < args.len() {
            found = Some(at + 1);
        } else if let Some((_, taken)) = others.iter().find(|(other, _)| args.is(at, other)) {
            at += taken;
        }
        at += 1;
    }
    found
}

/// Where the first key of XREAD or XREADGROUP stands: a group may be called as the word before it is.
fn first_stream(args: Args<'_>) -> Option<i32> {
    let mut at = 1;
    while at < args.len() {
        at += match args.at(at).to_ascii_uppercase().as_slice() {
            b"BLOCK" | b"COUNT" | b"CLAIM" => 2,
            b"GROUP" => 3,
            b"NOACK" => 1,
            b"STREAMS" => return Some(to_i32(at + 1)),
            _ => return None,
        };
    }
    None
}

/// Where the first key behind this word of MIGRATE stands: a password or a key may be called as the word is.
fn first_migrated(args: Args<'_>, word: &str) -> Option<i32> {
    let mut at = 6;
    while at < args.len() && !args.is(at, word) {
        at += 1 + usize::from(args.is(at, "AUTH")) + 2 * usize::from(args.is(at, "AUTH2"));
    }
    (at < args.len()).then(|| to_i32(at + 1))
}

fn to_i32(len: usize) -> i32 {
    i32::try_from(len).unwrap_or(i32::MAX)
}

/// One row of the table.
#[derive(Clone, Copy)]
pub struct Command<R = Rules> {
    /// Lower case; subcommands carry only their own part ("get" below "config").
    pub name: &'static str,
    /// Number of arguments with the name; negative: at least that many.
    pub arity: i32,
    /// The group in the documentation.
    pub group: Group,
    /// Flags.
    pub flags: Flags,
    /// ACL categories beyond those that follow from group and flags.
    pub categories: &'static [&'static str],
    /// Where the keys are.
    pub keys: &'static [KeySpec],
    /// First version that had it.
    pub since: &'static str,
    /// In the usual notation.
    pub complexity: &'static str,
    /// How its time grows with its values, if that differs from [the default](Cost::of).
    pub cost: Option<Cost>,
    /// One sentence, our own words.
    pub summary: &'static str,
    /// The arguments after the name in the usual notation: `key [NX | XX] [EX seconds]`.
    pub usage: &'static str,
    /// Tips for proxies, as `COMMAND INFO` shows them.
    pub tips: &'static [&'static str],
    /// Subcommands.
    pub subcommands: &'static [Command],
    /// The function that runs it.
    pub run: Run,
    /// How the parts of the server treat it.
    pub rules: R,
}

/// What several rows share. It has no rules, so no row can inherit them: each calls [`Draft::with`].
pub type Draft = Command<()>;

impl Draft {
    /// A control command with every other field at its default.
    pub const fn control(group: Group) -> Draft {
        Command {
            name: "",
            arity: 1,
            group,
            flags: Flags(0),
            categories: &[],
            keys: &[],
            since: "1.0.0",
            complexity: "O(1)",
            cost: None,
            summary: "",
            usage: "",
            tips: &[],
            subcommands: &[],
            run: Run::Control,
            rules: (),
        }
    }

    /// The row with these rules: to be used with `..`.
    pub const fn with(self, rules: Rules) -> Command {
        Command {
            name: self.name,
            arity: self.arity,
            group: self.group,
            flags: self.flags,
            categories: self.categories,
            keys: self.keys,
            since: self.since,
            complexity: self.complexity,
            cost: self.cost,
            summary: self.summary,
            usage: self.usage,
            tips: self.tips,
            subcommands: self.subcommands,
            run: self.run,
            rules,
        }
    }
}

impl Command {
    /// A data command with every other field at its default: to be used with `..`.
    pub const fn data(group: Group, handler: Handler, rules: Rules) -> Command {
        Command { run: Run::Data(handler), ..Command::control(group).with(rules) }
    }

    /// The row of HELP, which every command with subcommands has.
    pub const fn help(group: Group, since: &'static str) -> Command {
        Command {
            name: "help",
            arity: 2,
            flags: Flags::LOADING.or(Flags::STALE),
            since,
            summary: "Explains the subcommands.",
            ..Command::control(group).with(Rules::LOCAL.and(Special::Help))
        }
    }

    /// Whether a request may use keys that it does not declare. Plain forms of SORT and COPY do not.
    #[inline]
    pub fn needs_whole_keyspace(&self, args: Args<'_>) -> bool {
        self.flags.has(Flags::WHOLE_KEYSPACE)
            && match self.rules.touches {
                Touches::KeysByPatterns => args.from(2).iter().any(|word| word.contains(&b'*')),
                Touches::OptionalDatabase => (3..args.len()).any(|at| args.is(at, "DB")),
                _ => true,
            }
    }

    /// The subcommand that a request names, and its position.
    #[inline]
    pub fn subcommand(&self, args: Args<'_>) -> Option<(usize, &'static Command)> {
        // Several gates ask for each request. The length and the last byte rule out most names, which are in lower case.
        let word = args.get(1).filter(|_| !self.subcommands.is_empty())?;
        let last = word.last()?.to_ascii_lowercase();
        self.subcommands.iter().enumerate().find(|(_, sub)| {
            let name = sub.name.as_bytes();
            name.len() == word.len()
                && name.last() == Some(&last)
                && word.eq_ignore_ascii_case(name)
        })
    }

    /// The row of a request: its subcommand's, if it names one.
    #[inline]
    pub fn row(&self, args: Args<'_>) -> &Command {
        self.subcommand(args).map_or(self, |(_, sub)| sub)
    }

    /// What a request does with a key for which the row declares `declared`.
    pub fn access(&self, declared: Access, args: Args<'_>) -> Access {
        match self.rules.touches {
            Touches::KeysByOptions { access, .. } => access(args),
            _ => declared,
        }
    }

    /// Whether this many arguments (with the name) are right.
    #[inline]
    pub fn fits(&self, count: usize) -> bool {
        let named = self.arity.unsigned_abs() as usize;
        count == named || (self.arity < 0 && count > named)
    }

    /// Calls `found` with the position of every key among the arguments.
    #[inline]
    pub fn key_positions(&self, args: Args<'_>, mut found: impl FnMut(usize)) {
        for spec in self.key_specs(args) {
            spec.positions(args, &mut found);
        }
    }

    /// Where the keys of a request are: its subcommand's, if it names one.
    #[inline]
    pub fn key_specs(&self, args: Args<'_>) -> impl Iterator<Item = &'static KeySpec> {
        let keys = self.subcommand(args).map_or(self.keys, |(_, sub)| sub.keys);
        // MIGRATE has an empty text in the place of its key where it names several behind the word KEYS.
        let several = self.flags.has(Flags::MOVABLE_KEYS)
            && keys.iter().any(|spec| matches!(spec.begin, Begin::Keyword("KEYS", _)));
        let is_empty = several && args.at(3).is_empty() && first_migrated(args, "KEYS").is_some();
        let counts =
            move |spec: &KeySpec| !several || matches!(spec.begin, Begin::Keyword(..)) == is_empty;
        keys.iter().filter(move |spec| !spec.flags.contains("not_key") && counts(spec))
    }

    /// First key, last key and step, as COMMAND INFO reports them.
    pub fn key_range(&self) -> (i32, i32, i32) {
        let mut range = None::<(i32, i32, i32)>;
        for spec in self.keys {
            if let (Begin::Index(at), Find::Range { last, step, limit: _ }) =
                (spec.begin, spec.find)
            {
                let end = if last >= 0 { at + last } else { last };
                range = Some(match range {
                    None => (at, end, step),
                    Some((first, known, gap))
                        if known >= 0 && (end < 0 || end > known) && at == known + 1 =>
                    {
                        (first, end, gap.max(step))
                    }
                    Some(known) => known,
                });
            }
        }
        range.unwrap_or((0, 0, 0))
    }

    /// Whether key positions depend on more than the first range.
    pub fn has_movable_keys(&self) -> bool {
        let fixed = |spec: &&KeySpec| {
            matches!((spec.begin, spec.find), (Begin::Index(_), Find::Range { .. }))
        };
        self.flags.has(Flags::MOVABLE_KEYS) || !self.keys.iter().all(|spec| fixed(&spec))
    }

    /// All ACL categories, those that follow from group and flags included.
    pub fn all_categories(&self) -> Vec<&'static str> {
        let mut all: Vec<&'static str> = self.categories.to_vec();
        let flags = self.flags.shown();
        let mut add = |when: bool, name: &'static str| {
            if when && !all.contains(&name) {
                all.push(name);
            }
        };
        // A command with subcommands does nothing by itself: they are in the category.
        if let Some(name) = self.group.category() {
            add(self.subcommands.is_empty() && !self.flags.has(Flags::APART), name);
        }
        add(flags.has(Flags::WRITE), "@write");
        // Redis counts no script among what only reads.
        add(flags.has(Flags::READONLY) && self.group != Group::Scripting, "@read");
        add(flags.has(Flags::ADMIN), "@admin");
        add(flags.has(Flags::ADMIN), "@dangerous");
        add(flags.has(Flags::PUBSUB), "@pubsub");
        add(flags.has(Flags::BLOCKING), "@blocking");
        add(flags.has(Flags::FAST), "@fast");
        add(!flags.has(Flags::FAST), "@slow");
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_decide_what_set_and_bitfield_do() {
        let (read, write) = (Access::READ, Access::WRITE);
        for (line, wanted) in [
            ("set k v", write),
            ("set k get", write),
            ("set k v ex 1 get", read.or(write)),
            ("bitfield k", read),
            ("bitfield k get u8 0 overflow fail get u8 1", read),
            ("bitfield k get u8 0 set u8 0 1", read.or(write)),
            ("bitfield k get u8", read.or(write)),
            ("incr k", read.or(write)),
        ] {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let name = line.split(' ').next();
            let command = crate::families().find(|command| Some(command.name) == name).unwrap();
            let declared = command.keys[0].access();
            assert_eq!(command.access(declared, Args::new(&words)), wanted, "{line}");
        }
    }
}
