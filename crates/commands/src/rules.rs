//! The rules in a command's row: everything that the server must know about a command besides its keys and flags. The server asks
//! these, and not the name. The rules have no default, so every row names one of the constants of [`Rules`] or calls
//! [`Rules::write`], and then states its special cases.

use crate::access::Access;
use crate::args::Args;
use crate::sharing::{self, FIELD_TTLS, ITEMS, Invalidates, Kind, LISTS_AND_STREAMS, Rule, Shared};

/// How the parts of the server treat a command. `route`, `touches`, `commit` and `secrets` are read from the row of the request's
/// subcommand, if it has one. The other fields are read from the row of the command.
#[derive(Clone, Copy)]
pub struct Rules {
    /// Where a request runs that arrives on the forwarding port.
    pub route: Route,
    /// What the forwarding port does besides routing.
    pub forwarding: Forwarding,
    /// How a write to a key with a shared prefix reaches the other regions.
    pub shared: Shared,
    /// When a key with an `invalidate` prefix is invalidated in the other regions.
    pub invalidates: Invalidates,
    /// Whether a request may look at the values of its keys. The storage tier fetches cold ones first.
    pub uses_values: fn(Args<'_>) -> bool,
    /// What a request uses besides its keys. Rights are checked for it, and the cluster routes by it.
    pub touches: Touches,
    /// What the reply waits for at the commit gate.
    pub commit: Commit,
    /// What the command means in the AOF and in the stream from a primary.
    pub replay: Replay,
    /// Which arguments MONITOR and the command logs must not show.
    pub secrets: Secrets,
    /// How a blocking command is undone if its client cannot receive the reply.
    pub undo: Undo,
    /// What the first argument is, if the command runs a script.
    pub script: Option<ScriptForm>,
    /// For a command of Larder's own: the Redis commands whose work it can do. A category grants it only together with those, and
    /// it is off if one of them is renamed. Read from the subcommand's row.
    pub stands_for: &'static [&'static str],
    /// A bit for each [`Special`].
    specials: u32,
}

macro_rules! setters {
    ($($field:ident: $type:ty),*) => {$(
        #[doc = concat!("The same rules with another `", stringify!($field), "`.")]
        #[must_use]
        pub const fn $field(self, $field: $type) -> Rules {
            Rules { $field, ..self }
        }
    )*};
}

impl Rules {
    /// A command that only reads its keys, on their owner.
    pub const READ: Rules = Rules::at(Route::Owner);
    /// A command without keys that concerns the client's connection, or the node that the client is connected to.
    pub const LOCAL: Rules = Rules::at(Route::Entry);
    /// A command without keys that any primary can run.
    pub const PRIMARY: Rules = Rules::at(Route::Primary);
    /// A write whose keys are sent whole to the other regions. Concurrent changes of members lose.
    pub const REPLACE: Rules = Rules::merge(Rule::Replace);

    /// A command with this route that writes no key through a data handler.
    pub const fn at(route: Route) -> Rules {
        Rules {
            route,
            forwarding: Forwarding::Plain,
            shared: Shared::NoWrite,
            invalidates: Invalidates::IfRemoved,
            uses_values: |_| true,
            touches: Touches::Keys,
            commit: Commit::ByFlags,
            replay: Replay::Handler,
            secrets: Secrets::None,
            undo: Undo::Nothing,
            script: None,
            stands_for: &[],
            specials: 0,
        }
    }

    /// A command without keys that runs on all primaries.
    pub const fn on_shards(merge: Merge) -> Rules {
        Rules::at(Route::All { merge, replicas: false })
    }

    /// It has no keys, and runs on all primaries that hold a part of the selected database.
    #[must_use]
    pub const fn on_database(merge: Merge) -> Rules {
        Rules::on_shards(merge).and(Special::WholeDatabase)
    }

    /// A data command that writes its keys, on their owner.
    pub const fn write(shared: Shared) -> Rules {
        Rules { shared, ..Rules::READ }
    }

    /// A write that always has the same rule across regions.
    pub const fn merge(rule: Rule) -> Rules {
        Rules::write(Shared::Always(rule))
    }

    setters!(route: Route, forwarding: Forwarding, invalidates: Invalidates);
    setters!(touches: Touches, commit: Commit, replay: Replay, secrets: Secrets, undo: Undo);
    setters!(uses_values: fn(Args<'_>) -> bool, stands_for: &'static [&'static str]);

    /// The same rules for a command that needs no more of its keys than their types and expiry times.
    #[must_use]
    pub const fn without_values(self) -> Rules {
        self.uses_values(|_| false)
    }

    /// The same rules for a command that may block.
    #[must_use]
    pub const fn waits(self, form: TimeoutForm) -> Rules {
        self.forwarding(Forwarding::Waits(form))
    }

    /// The same rules for a command that changes only the node that runs it. `advice` says how to change a cluster.
    #[must_use]
    pub const fn one_node(self, advice: &'static str) -> Rules {
        self.forwarding(Forwarding::OneNode(advice))
    }

    /// The same rules for a command that runs a script.
    #[must_use]
    pub const fn script(self, script: ScriptForm) -> Rules {
        Rules { script: Some(script), ..self }
    }

    /// The same rules with one more special case.
    #[must_use]
    pub const fn and(self, special: Special) -> Rules {
        Rules { specials: self.specials | 1 << special as u32, ..self }
    }

    /// The route of one request, which its options may decide.
    #[inline]
    pub fn route_of(&self, args: Args<'_>) -> Route {
        let is_condition = |at| args.is(at, "NX") || args.is(at, "XX");
        match self.forwarding {
            Forwarding::CountedPairs if !options_after_pairs(args).any(is_condition) => {
                Route::Split(Merge::AllSucceeded)
            }
            _ => self.route,
        }
    }

    /// Whether the special case applies.
    #[inline]
    pub const fn has(&self, special: Special) -> bool {
        self.specials & 1 << special as u32 != 0
    }
}

/// The positions of the options of a command with [`Forwarding::CountedPairs`].
pub(crate) fn options_after_pairs(args: Args<'_>) -> std::ops::Range<usize> {
    let pairs = args.i64(1).ok().and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
    pairs.saturating_mul(2).saturating_add(2)..args.len()
}

/// The rules of writes that several rows share.
impl Rules {
    /// Deletes its keys in all regions, even those that are absent here.
    pub const DELETE: Rules = Rules::merge(Rule::Delete).invalidates(Invalidates::Always);
    /// Changes a string, and leaves its expiry time alone. The other regions get the whole string.
    pub const EDIT: Rules = Rules::merge(Rule::Edit { is_unconditional: false });
    /// Changes the expiry time of a key that exists.
    pub const DATE: Rules = Rules::merge(Rule::Date);
    /// Increments a string.
    pub const COUNT: Rules = Rules::merge(Rule::Count(Kind::String));
    /// Writes a list or a stream, which is refused on a shared key.
    pub const SEQUENCE: Rules = Rules::write(Shared::Refused(LISTS_AND_STREAMS));
    /// Writes TTLs of hash fields, which is refused on a shared key.
    pub const FIELD_TTL: Rules = Rules::write(Shared::Refused(FIELD_TTLS));
    /// Writes a lease, which is refused on a shared key.
    pub const LEASE: Rules = Rules::write(Shared::Refused("leases"));
    /// Writes a memcached item, which is refused on a shared key.
    pub const ITEM: Rules = Rules::write(Shared::Refused(ITEMS));

    /// Writes or removes the members at position `first` and at every `step` from there, even those that do not change.
    pub const fn members(kind: Kind, first: usize, step: usize) -> Rules {
        Rules::merge(Rule::Members { kind, names: (first, step), is_unconditional: true })
    }

    /// Like [`Rules::members`], but only the members that change count as written.
    pub const fn changed_members(kind: Kind, first: usize, step: usize) -> Rules {
        Rules::merge(Rule::Members { kind, names: (first, step), is_unconditional: false })
    }

    /// Combines its keys and stores nothing.
    pub const fn combine(algebra: Algebra) -> Rules {
        Rules::READ.forwarding(Forwarding::Combine(algebra))
    }

    /// Removes members by rank, by range or at random.
    pub const POP: Rules = Rules::merge(Rule::Pop);

    /// Writes scores as ZADD does, with `WIDTH` arguments for each member.
    pub const fn scores<const WIDTH: usize>() -> Rules {
        Rules::write(Shared::ByOptions(|args| Ok(sharing::rule_of_scores(args, WIDTH))))
    }
}

/// Where a request runs that arrives on the forwarding port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// On the node that the client is connected to: it concerns the connection or that node.
    Entry,
    /// On any primary. It names no keys, but uses data or scripts.
    Primary,
    /// On the owner of its keys, as a whole. A request without keys runs on any primary.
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
    /// On every node that can be reached, because each knows only its own clients.
    Nodes(Merge),
    /// On the owner of the slot in its cursor.
    Scan,
    /// On the owners of all slots, also from the usual port. Its [`Forwarding`] says what they compute.
    EverySlot,
}

/// The commands of search that concern the keys of all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchForm {
    /// It finds keys.
    Search,
    /// It finds keys, and groups them.
    Aggregate,
    /// It lists the tags of a field.
    TagValues,
    /// It reads or closes a cursor, on the node that holds it.
    Cursor,
    /// It reports the figures of an index.
    Info,
    /// It drops an index, and may delete its keys.
    Drop,
}

/// How the replies of several nodes become one. Unless it says otherwise, any error becomes the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// The elements of all arrays. For a split request they are put in the order of its keys.
    Elements,
    /// Like `Elements`, where each element is the reply for one key. The other keys keep theirs if a shard fails.
    Replies,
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
    /// The elements of all arrays, each once.
    Distinct,
    /// The number of different elements of all arrays. A node that answers only its own number adds that.
    CountDistinct,
    /// Arrays of the same names, each followed by a number. The numbers are summed.
    SumByName,
}

impl Merge {
    /// Whether the reply of a split request has an element for each key.
    pub fn is_by_key(self) -> bool {
        matches!(self, Merge::Elements | Merge::Replies)
    }

    /// Whether this error of a part becomes the element of each of its keys. A refusal of the command itself is the whole reply.
    pub fn spreads(self, error: &[u8]) -> bool {
        self == Merge::Replies && !error.starts_with(b"-ERR") && !error.starts_with(b"-NOPERM")
    }
}

/// What the forwarding port does for a command besides routing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forwarding {
    /// Nothing.
    Plain,
    /// The client gets a link of its own, which watches the keys.
    Watch,
    /// The request may block, and its timeout goes on if it follows its slot to another node.
    Waits(TimeoutForm),
    /// The same with [`TimeoutForm::Last`]. Across slots, it pops from the first list that has an element.
    PopsFirst,
    /// Across slots, the key may be dumped, restored under its new name and deleted.
    Rename {
        /// Whether an existing destination is overwritten.
        replaces: bool,
    },
    /// Across slots, the entry node reads copies of the keys and combines them.
    Combine(Algebra),
    /// A count, its pairs of a key and a value, and options. It is split by slot, unless NX or XX makes it depend on all keys.
    CountedPairs,
    /// A link sends it in place of the named command when the owner lacks the script, so it has that command's rights there.
    SuppliesSourceFor(&'static str),
    /// The entry node answers alone if it knows all the scripts that are named. Read from the subcommand's row.
    KnownScripts,
    /// The keyspace section of the reply becomes the sum of all shards.
    SumKeyspace,
    /// A new setting for keyspace notifications is sent to the other nodes.
    SpreadEvents,
    /// One node publishes the messages of all forwarding ports, so that they have one order.
    Publish,
    /// The reply also covers clients of other nodes. Read from the subcommand's row.
    Clients(ClientsForm),
    /// The entry node gathers a result from every slot.
    Search(SearchForm),
    /// The entry node has the selected keys deleted in every slot.
    Invalidate,
    /// The entry node has the marks of every slot moved.
    Mark,
    /// The key's owner runs it, and may leave an invalidation in every slot to the entry node.
    Changed,
    /// It confirms the connection's earlier writes, so it fails if their primary has been replaced.
    Confirms,
    /// It would change one node while it seems to change the whole server, so it is refused with this advice. Read from the
    /// subcommand's row.
    OneNode(&'static str),
}

/// How a command chooses among the clients of all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientsForm {
    /// It lists those that pass its filters.
    List,
    /// It closes those that pass its filters.
    Kill,
    /// Its first argument is an ID.
    ById,
}

/// A command that combines its keys and stores nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algebra {
    /// Its keys are sets.
    Sets(Operation),
    /// Its keys are sorted sets or sets.
    SortedSets(Operation),
}

/// What such a command answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// The members of the result.
    List(How),
    /// The number of members of the intersection.
    Count,
}

/// How sets or sorted sets are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    /// The union.
    Union,
    /// The intersection.
    Inter,
    /// The first operand without the members of the others.
    Diff,
}

/// Where a blocking command has its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutForm {
    /// Seconds in the first argument.
    First,
    /// Seconds in the last argument.
    Last,
    /// Milliseconds after the option BLOCK. Without it, the request does not block.
    Block,
    /// The option WAIT or WAITUNTIL. Without them, the request does not block.
    Wait,
}

/// What a request uses besides the keys that its row declares.
#[derive(Clone, Copy)]
pub enum Touches {
    /// Only those keys. A command that has keys, reads or writes also uses the selected database.
    Keys,
    /// Only those keys, and its options decide what it does with them.
    KeysByOptions {
        /// The rights that a request needs for its key.
        access: fn(Args<'_>) -> Access,
        /// The key's flags in COMMAND GETKEYSANDFLAGS.
        flags: fn(Args<'_>) -> &'static str,
    },
    /// Any key that the patterns of SORT lead to.
    KeysByPatterns,
    /// The channels that it subscribes to: all arguments.
    Channels,
    /// The patterns of channels that it subscribes to: all arguments.
    ChannelPatterns,
    /// The channel that it publishes to: the first argument.
    Channel,
    /// Like `Channels`, and each channel belongs to a slot.
    ShardChannels,
    /// Like `Channel`, and the channel belongs to a slot.
    ShardChannel,
    /// The shard channels that it leaves. They belong to slots, but need no rights.
    FormerShardChannels,
    /// The selected database, although it has no keys and is not flagged as a read or a write.
    Database,
    /// The slot that its cursor names, in the selected database.
    SlotOfCursor,
    /// The database that it selects: the first argument.
    NextDatabase,
    /// The databases in its first two arguments, and not the selected one.
    TwoDatabases,
    /// Also the database that it moves its key to: the second argument.
    TargetDatabase,
    /// Also the databases after the option DB.
    OptionalDatabase,
    /// All databases. A command on whole slots uses them all, because a slot has keys in each.
    AllDatabases,
}

impl Touches {
    /// Whether the arguments begin with a shard channel.
    pub const fn has_shard_channels(self) -> bool {
        matches!(
            self,
            Touches::ShardChannels | Touches::ShardChannel | Touches::FormerShardChannels
        )
    }
}

/// What a reply waits for at the commit gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Commit {
    /// The flags decide: a read waits for the changes that it saw, a write for the whole journal, and other commands do not wait.
    ByFlags,
    /// The command runs the queued transaction, so it counts as a write.
    Transaction,
    /// The command changes data in a thread while its client waits, although it is not flagged as a write.
    Background,
}

/// What a command means in the AOF and in the stream from a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    /// A data command runs its handler. A control command has none, and is refused.
    Handler,
    /// Begins a transaction.
    Begin,
    /// Runs the transaction.
    Commit,
    /// Selects a database.
    Select,
    /// Shows that the primary is alive.
    Heartbeat,
    /// Empties the selected database.
    FlushDatabase,
    /// Empties all databases.
    FlushAll,
    /// Swaps two databases.
    Swap,
    /// Changes the function libraries. Only the subcommands that do so are journaled.
    Functions,
    /// Changes the definitions of search indexes.
    Index(IndexChange),
    /// Changes the cluster's slots.
    Cluster,
    /// Publishes a message.
    Publish,
    /// Publishes a message to a shard channel.
    PublishToShard,
}

/// How a command changes the definitions of search indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexChange {
    /// It adds an index.
    Create,
    /// It adds fields.
    Alter,
    /// It removes an index, and keeps the keys by default.
    DropIndex,
    /// It removes an index, and deletes the keys by default.
    Drop,
    /// It adds an alias.
    AddAlias,
    /// It adds or moves an alias.
    UpdateAlias,
    /// It removes an alias.
    DeleteAlias,
}

/// The arguments of a command that hold passwords.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrets {
    /// It has none.
    None,
    /// All arguments from this position on.
    From(usize),
    /// A user's name and its rules. The server's log may show those that hold no password.
    UserRules,
    /// The user and the password after HELLO's option AUTH.
    Login,
    /// The arguments of MIGRATE's options AUTH and AUTH2.
    TargetLogin,
    /// The values of the configuration's secret options.
    OptionValues,
}

/// How the elements that a blocking command has taken are put back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undo {
    /// The command does not block, takes nothing, or has stored what it took in another key.
    Nothing,
    /// One element goes back to the head of its list.
    Head,
    /// One element goes back to the tail of its list.
    Tail,
    /// Several elements go back to the end that the request names.
    Elements,
    /// One member goes back into its sorted set.
    Member,
    /// Several members go back into their sorted set.
    Members,
}

/// How a request names the script that it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptForm {
    /// By its source.
    Source,
    /// By the SHA-1 digest of its source.
    Digest,
    /// By the name of a function.
    Function,
}

/// The special cases that need no more than a yes or a no.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Special {
    /// A hit may be answered on the fast path.
    FastPath,
    /// Reads whole strings, and can leave the large ones [out of its reply](crate::omitted).
    OmitsValues,
    /// The server logs why it refuses the payload, so the command never takes the short path.
    LogsBadPayload,
    /// An invalidation in the other regions may leave the placeholder that the request names.
    Placeholder,
    /// Sends keys to another node. It runs while their slot is moving, and would hold up a shared link.
    Migrates,
    /// Runs at once within MULTI.
    NotQueued,
    /// Allowed on a RESP2 connection that is subscribed.
    WhileSubscribed,
    /// Served while a script is busy. It must take no slot. Read from the subcommand's row.
    BesideScript,
    /// Shuts the server down. With NOSAVE, it is served while a script is busy.
    ShutsDown,
    /// Uses no slot and leaves the connection's state alone, so a script or a forwarded transaction can run it anywhere.
    SelfContained,
    /// Scripts may call it, despite its flags, once DEBUG has allowed that for tests.
    Probe,
    /// Clients test the server's health with it: it fails while the disk refuses writes, and never waits for other nodes.
    HealthCheck,
    /// Announces a request that follows an ASK redirect.
    Asks,
    /// A link sends it to carry out another request, whose rights the entry node has checked. It needs no right on a link.
    Auxiliary,
    /// It needs no right, because it does nothing but prepare commands that need theirs.
    NeedsNoRight,
    /// Does not use up a preceding CLIENT CACHING.
    KeepsCaching,
    /// With ON, it is answered although replies were off. Read from the subcommand's row.
    SetsReplyMode,
    /// Resets the connection, which switches its replies on.
    Resets,
    /// Ends a pause of clients, so it does not wait for that end. Read from the subcommand's row.
    EndsPause,
    /// A replica may send it while it reads the stream, since it gets no reply.
    FromReplica,
    /// Without a cluster, even its HELP is refused.
    NeedsCluster,
    /// Reads values of keys that it does not declare, and fails before any change if one is not available. It can
    /// therefore run again once the storage tier has fetched them.
    FindsKeys,
    /// Outside transactions and scripts it can do without the exclusive section, by a long walk over all slots.
    Walks,
    /// Changes users, options or the topology, or removes all keys, so the log names its caller. Read from the subcommand's row.
    Logged,
    /// Shows data or secrets although a stale replica serves it, so it needs the cluster's settings. Read from the subcommand's row.
    Reveals,
    /// The Sentinel port offers it. Read from the subcommand's row.
    OnSentinelPort,
    /// The subcommand that lists the others.
    Help,
    /// Reads or changes the whole selected database and nothing else, so in an unsharded one only the home shard gets it.
    WholeDatabase,
    /// A control command that lists the names of keys. Read from the subcommand's row.
    NamesKeys,
    /// Its last argument is the source of a script, which it caches.
    CachesScript,
}
