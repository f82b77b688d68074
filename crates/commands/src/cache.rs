//! The CACHE commands on entries: cache-aside and write-through for any client, on the entries and leases of `larder-client`.
//!
//! The lease is stored in the entry. Whatever deletes or replaces the key therefore ends the lease, and the value of a
//! load that began earlier is refused.

pub mod body;
pub mod changed;
pub mod contents;
mod followed;
mod many;
mod options;
pub mod selection;
pub(crate) mod ticket;
mod write_through;

use std::borrow::Cow;

use larder_base::Slot;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_protocol::reply::Reply;
use larder_store::key_history::Cause;
use larder_store::keyspace::tags::Load;
use larder_store::keyspace::tags::names::{
    self, FOLLOWED_ABSENT, FOLLOWED_VALUE, Stamp, TAGGED_ABSENT, TAGGED_VALUE,
};
use larder_store::{Deadline, Keyspace, Kind, Text};

use self::followed::Entry;
pub use self::followed::Place;
pub(crate) use self::followed::detach_copy;
use self::options::{Details, GetOptions, SetOptions, Token};
use self::selection::BAD_TAGS;
use crate::args::Args;
use crate::cache_entry::{ABSENT, CHUNKED, HEAD, Head, LOADING, NEVER, TOMBSTONE, VALUE};
use crate::context::{Context, Outcome, Wait};
use crate::cost::Cost;
use crate::error::CommandError;
use crate::lease::{ENTRY, remove_entry, write_lease};
use crate::rules::{Merge, Route, Rules, Special, TimeoutForm};
use crate::sharing::Invalidates;
use crate::string::{answer, store};
use crate::table::{Begin, Command, Find, Flags, Group, KeySpec};

/// A batch takes leases and stores loaded values. Neither means that the source has changed.
const BATCH: Rules =
    Rules::LEASE.invalidates(Invalidates::Never).route(Route::Split(Merge::Replies));

/// The commands. They are Larder's own, and `since` is its version.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "cache.extend",
        arity: 4,
        flags: Flags::WRITE.or(Flags::FAST),
        keys: ENTRY,
        since: "0.4.0",
        summary: "Extends a lease that has not expired yet.",
        usage: "key token milliseconds",
        ..Command::data(
            Group::String,
            extend,
            Rules::LEASE.invalidates(Invalidates::Never).stands_for(&["set"]),
        )
    },
    Command {
        name: "cache.get",
        arity: -2,
        // Hits are served when memory is full or writes are refused, so the handler itself refuses to take a lease then.
        flags: Flags::WRITE.or(Flags::BLOCKING).or(Flags::HIT_ONLY_READS),
        keys: ENTRY,
        since: "0.1.0",
        summary: "Returns a cached value with its state, and gives one caller the token to load it.",
        usage: "key [LEASE milliseconds] [WAIT milliseconds | WAITUNTIL unix-time-milliseconds | SHARE milliseconds | FORCE] [DETAILS <PLAIN | LZ4>] [WITHTAGS] [PART]",
        ..Command::data(
            Group::String,
            get,
            Rules::LEASE
                .and(Special::FastPath)
                .waits(TimeoutForm::Wait)
                .stands_for(&["get", "set"]),
        )
    },
    Command {
        name: "cache.mget",
        arity: -3,
        flags: Flags::WRITE.or(Flags::HIT_ONLY_READS).or(Flags::MOVABLE_KEYS),
        keys: &[KeySpec::numkeys(1, "RW access update")],
        since: "0.9.0",
        complexity: "O(N) where N is the number of keys",
        cost: Some(Cost::WHOLE),
        summary: "Returns several cached values, and gives the caller the tokens to load the missing ones.",
        usage: "numkeys key [key ...] [LEASE milliseconds] [SHARE milliseconds] [DETAILS <PLAIN | LZ4>] [WITHTAGS] [PART]",
        ..Command::data(Group::String, many::get, BATCH.stands_for(&["get", "set"]))
    },
    Command {
        name: "cache.mset",
        arity: -7,
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::MOVABLE_KEYS),
        keys: &[KeySpec {
            flags: "RW access update",
            begin: Begin::Index(1),
            find: Find::KeyNum { index: 0, first: 1, step: 3 },
        }],
        since: "0.9.0",
        complexity: "O(N) where N is the number of keys",
        cost: Some(Cost::ARGUMENTS),
        summary: "Caches several loaded values, apart from those whose leases have ended.",
        usage: "numkeys key token value [key token value ...] TTL milliseconds [STALE milliseconds] [JITTER percent] [AGE milliseconds] [HOLDOFF milliseconds] [ABSENT] [TAGS count tag [tag ...]]",
        ..Command::data(Group::String, many::set, BATCH.stands_for(&["set"]))
    },
    Command {
        name: "cache.peek",
        arity: -2,
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, "RO access")],
        since: "0.8.0",
        summary: "Returns a cached value with its state, without a lease. A replica can answer it.",
        usage: "key [DETAILS <PLAIN | LZ4>] [WITHTAGS]",
        ..Command::data(Group::String, peek, Rules::READ.stands_for(&["get"]))
    },
    Command {
        name: "cache.release",
        arity: 3,
        flags: Flags::WRITE.or(Flags::FAST),
        keys: ENTRY,
        since: "0.1.0",
        summary: "Releases a lease after a failed load.",
        usage: "key token",
        ..Command::data(
            Group::String,
            release,
            Rules::LEASE.invalidates(Invalidates::Never).stands_for(&["set"]),
        )
    },
    Command {
        name: "cache.reserve",
        arity: 3,
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: ENTRY,
        since: "0.8.0",
        summary: "Replaces an entry with a lease for a caller that is about to write to the database.",
        usage: "key milliseconds",
        ..Command::data(Group::String, write_through::reserve, Rules::LEASE.stands_for(&["set"]))
    },
    Command {
        name: "cache.set",
        arity: -3,
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: ENTRY,
        since: "0.1.0",
        summary: "Caches a value, unless the lease under which it was loaded has ended.",
        usage: "key value TTL milliseconds [TOKEN token] [TICKET ticket] [VERSION number] [STALE milliseconds] [JITTER percent] [AGE milliseconds] [HOLDOFF milliseconds] [ABSENT] [LOCAL] [TAGS count tag [tag ...]]",
        ..Command::data(
            Group::String,
            set,
            Rules::LEASE.invalidates(Invalidates::AfterWriteThrough).stands_for(&["set"]),
        )
    },
    ticket::TICKET,
];

const NOT_AN_ENTRY: CommandError = CommandError::text(
    "ERR the key holds a plain string, not a cache entry: read it with GET, or delete it",
);
const TAGGED: CommandError = CommandError::text(
    "ERR the entry has tags of larder-client, which the server cannot check: read it with that crate",
);
const IN_CHUNKS: CommandError = CommandError::text(
    "ERR the entry is stored in chunks under other keys: read it with larder-client",
);
const UNREADABLE: CommandError = CommandError::text(
    "ERR the entry is damaged, too large or in an unknown format: delete it to have it loaded again",
);
const NEEDS_TOKEN: CommandError = CommandError::text(
    "ERR tags that begin with pg/ need the TOKEN of CACHE.GET, which shows when the load began",
);

fn count(counter: &mut u32) {
    *counter = counter.saturating_add(1);
}

/// The server's clock as entries hold it.
fn unsigned(now: Millis) -> u64 {
    now.get().max(0).cast_unsigned()
}

fn moment(millis: u64) -> Millis {
    Millis(millis.min(NEVER).cast_signed())
}

/// The head and the body of an entry.
fn parts(text: Text<'_>) -> Result<(Head, &[u8]), CommandError> {
    let Text::Bytes(entry) = text else { return Err(NOT_AN_ENTRY) };
    Head::read(entry).zip(entry.get(HEAD..)).ok_or(NOT_AN_ENTRY)
}

/// The head of the entry at a key, without counting a hit or a miss.
fn head_at(ctx: &mut Context<'_>, key: &[u8]) -> Result<Option<Head>, CommandError> {
    let Some(record) = ctx.keys.record(key) else { return Ok(None) };
    let (head, _) = parts(record.text_value().ok_or(CommandError::WRONG_TYPE)?)?;
    Ok(Some(head))
}

impl Head {
    /// Whether there is something to answer: a value, or the knowledge that there is none.
    #[inline]
    fn is_servable(&self, now: u64) -> Result<bool, CommandError> {
        match self.kind {
            _ if self.tags != 0 => Err(TAGGED),
            VALUE | ABSENT | TAGGED_VALUE | TAGGED_ABSENT => Ok(now < self.until),
            LOADING | TOMBSTONE => Ok(false),
            CHUNKED => Err(IN_CHUNKS),
            _ => Err(UNREADABLE),
        }
    }

    fn is_leased(&self, now: u64) -> bool {
        now < self.lease_until
    }

    fn is_leased_to(&self, token: Token, now: u64) -> bool {
        self.token == token.id && self.is_leased(now)
    }

    /// The age of the running lease, and whether further loads may store under it. They must not while the key is reserved
    /// for a write to the database. Such a reservation differs from a load in the high bits of its token.
    fn lease_age(&self, now: u64) -> (u64, bool) {
        let token = Token { id: self.token, ticket: None };
        if self.kind == LOADING {
            let is_load = token.age_since(self.stored, self.stored).is_some();
            return (now.saturating_sub(self.stored), is_load);
        }
        token.age_since(self.stored, now).map_or((0, false), |age| (age, true))
    }

    /// Whether this caller should load a new value. Before the value is stale, that follows XFetch (Vattani, Chierichetti
    /// and Lowenstein, 2015): the longer a load takes, the earlier. Among very many callers one always draws a large
    /// number, so none refreshes before the last quarter of the TTL.
    #[inline]
    fn wants_refresh(&self, now: u64, rng: &mut Rng) -> bool {
        let left = self.fresh_until.saturating_sub(now);
        if self.is_leased(now) || left > self.fresh_until.saturating_sub(self.stored) / 4 {
            return false;
        }
        let early_by = -(1.0 - rng.unit_f64()).ln() * f64::from(self.load_ms);
        u32::try_from(left).is_ok_and(|left| f64::from(left) <= early_by)
    }
}

/// How a caller gets a servable entry.
#[derive(Clone, Copy)]
struct Form<'t> {
    /// The reply ends with the age and the ID of a lease.
    has_lease: bool,
    /// The reply is the value alone.
    is_bare: bool,
    details: Option<Details>,
    with_tags: bool,
    /// A further tag for the value that is built from this one.
    change: Option<&'t [u8]>,
    /// The most bytes that are decompressed.
    limit: usize,
}

/// Writes the state and the value of a servable entry. The token follows.
#[inline]
fn begin_answer<'o>(
    reply: &mut Reply<'o>,
    Entry { head, body, confirmed, .. }: Entry<'_>,
    now: u64,
    form: Form<'_>,
    write_value: impl FnOnce(&mut Reply<'o>, &[u8]),
) -> Result<(), CommandError> {
    let (tags, body) = match head.kind {
        TAGGED_VALUE | TAGGED_ABSENT => (body, names::skip(body).ok_or(UNREADABLE)?),
        _ => (&b""[..], body),
    };
    let is_absent = matches!(head.kind, ABSENT | TAGGED_ABSENT);
    let stays_packed =
        !is_absent && form.details == Some(Details::Lz4) && body::is_lz4_block(head.packing);
    let value = match is_absent || stays_packed {
        true => Cow::Borrowed(body),
        false => body::value(head.packing, body, form.limit).ok_or(UNREADABLE)?,
    };
    if form.is_bare {
        write_value(reply, &value);
        return Ok(());
    }
    reply.raw(if form.has_lease { b"*5\r\n" } else { b"*3\r\n" });
    reply.raw(match is_absent {
        true => b"$6\r\nabsent\r\n",
        false if now < head.fresh_until => b"$3\r\nhit\r\n",
        false => b"$5\r\nstale\r\n",
    });
    if form.details.is_some() {
        reply.array(
            3 + usize::from(form.with_tags) + usize::from(form.with_tags && confirmed.is_some()),
        );
        reply.integer(head.fresh_until.saturating_sub(now).min(NEVER).cast_signed());
        reply.bulk(if stays_packed { b"lz4" } else { b"plain" });
    }
    if is_absent {
        reply.null();
    } else {
        write_value(reply, &value);
    }
    if form.with_tags {
        reply.array(names::of_body(tags).chain(form.change).count());
        names::of_body(tags).chain(form.change).for_each(|name| reply.bulk(name));
        if let Some(confirmed) = confirmed {
            reply.integer(now.saturating_sub(confirmed).cast_signed());
        }
    }
    Ok(())
}

fn begin_without_value(reply: &mut Reply<'_>, state: &[u8], change: Option<&[u8]>) {
    reply.array(3);
    reply.bulk(state);
    write_no_value(reply, change);
}

/// A missing part may still have a tag for the outer value, which takes the place of the value.
fn write_no_value(reply: &mut Reply<'_>, change: Option<&[u8]>) {
    let Some(tag) = change else { return reply.null() };
    reply.array(1);
    reply.bulk(tag);
}

/// Answers a CACHE.GET if that changes nothing and needs no decompression. Otherwise it writes nothing and returns false.
/// `write_value` gets the value, which is the end of `text`.
// Inlined, it would take the registers of the loop that also answers GET.
#[inline(never)]
pub fn answer_hit<'o>(
    reply: &mut Reply<'o>,
    args: Args<'_>,
    text: Text<'_>,
    place: Place<'_>,
    now: Millis,
    write_value: impl FnOnce(&mut Reply<'o>, &[u8]),
) -> bool {
    let now = unsigned(now);
    let Ok((head, body)) = parts(text) else { return false };
    let left = head.fresh_until.saturating_sub(now);
    let entry = Entry::checked(head, body, || place);
    let is_answered = left > head.fresh_until.saturating_sub(head.stored) / 4
        && now < entry.head.fresh_until
        && entry.head.is_servable(now) == Ok(true)
        && GetOptions::parse(args, now).is_ok_and(|options| {
            let GetOptions { details, with_tags, is_forced, is_part, .. } = options;
            // No decompressed value is within a limit of 0.
            let (change, limit) = (None, 0);
            let form = Form { has_lease: false, is_bare: false, details, with_tags, change, limit };
            !is_forced && !is_part && begin_answer(reply, entry, now, form, write_value).is_ok()
        });
    if is_answered {
        reply.null();
    }
    is_answered
}

fn get(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let options = GetOptions::parse(args, unsigned(ctx.keys.now()))?;
    read(ctx, args, args.at(1), &options)
}

fn peek(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    read(ctx, args, args.at(1), &GetOptions::parse_peek(args)?)
}

#[inline]
fn read(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    key: &[u8],
    options: &GetOptions,
) -> Result<Outcome, CommandError> {
    let now = unsigned(ctx.keys.now());
    let (keyspace, only_reads) = (ctx.keys.keyspace(), options.lease_ms == 0);
    let read_part = || keyspace.tags().read_part(ctx.keys.db(), key, ctx.keys.now());
    let change = options.is_part.then(read_part).flatten();
    let change = change.as_deref();
    let db = ctx.keys.db();
    let text = ctx.keys.read_string(key)?;
    let entry = match text.map(|text| (text, parts(text))) {
        Some((text, Err(_))) if options.is_part => return Ok(answer_plain(&mut ctx.reply, text)),
        found => found.map(|(_, entry)| entry).transpose()?,
    };
    let entry = entry.map(|(head, body)| {
        Entry::checked(head, body, || Place { keyspace, db, slot: Slot::of_key(key).get() })
    });
    let head = entry.map(|it| it.head);
    let form = Form {
        has_lease: false,
        is_bare: false,
        details: options.details,
        with_tags: options.with_tags,
        change,
        limit: ctx.settings.text_max,
    };
    if let Some(share_ms) = options.share_ms
        && let Some(entry @ Entry { head, .. }) = entry
        && head.is_leased(now)
        && ctx.write_refusal.is_none()
    {
        let is_servable = head.is_servable(now)?;
        if !is_servable || now >= head.fresh_until {
            if is_servable {
                let form = Form { has_lease: true, ..form };
                begin_answer(&mut ctx.reply, entry, now, form, Reply::bulk)?;
            } else {
                ctx.keys.tally.hits -= 1;
                ctx.reply.array(WITH_LEASE);
                ctx.reply.bulk(b"busy");
                write_no_value(&mut ctx.reply, change);
            }
            describe_lease(&mut ctx.reply, &head, share_ms, now, keyspace);
            return Ok(Outcome::Done);
        }
    }
    match (entry, &ctx.write_refusal) {
        (Some(entry @ Entry { head, .. }), refusal) if head.is_servable(now)? => {
            let is_served = only_reads
                || refusal.is_some()
                || !(options.is_forced || entry.refresh_head(now).wants_refresh(now, ctx.rng));
            // Parsing an array for each hit would double what a batch costs its client.
            let is_bare = is_served
                && options.is_batch
                && options.details.is_none()
                && now < head.fresh_until
                && matches!(head.kind, VALUE | TAGGED_VALUE);
            begin_answer(&mut ctx.reply, entry, now, Form { is_bare, ..form }, Reply::bulk)?;
            if is_served {
                count(&mut ctx.cache_counts.loads_saved);
                if !is_bare {
                    ctx.reply.null();
                }
                return Ok(Outcome::Done);
            }
        }
        _ if only_reads => {
            recount_as_miss(ctx, key, head);
            begin_without_value(&mut ctx.reply, b"miss", change);
            ctx.reply.null();
            return Ok(Outcome::Done);
        }
        // Waiting would be in vain too, because the holder of the lease cannot store its value.
        (_, Some(refusal)) => {
            let refusal = refusal.clone();
            recount_as_miss(ctx, key, head);
            return Err(refusal);
        }
        // A forced refresh ends another load, but not the reservation of a writer.
        (Some(Entry { head, .. }), None)
            if head.is_leased(now) && !(options.is_forced && head.lease_age(now).1) =>
        {
            // The caller asks again, and only its last answer is a hit or a miss.
            ctx.keys.tally.hits -= 1;
            return Ok(wait(ctx, args, options, &head, change));
        }
        (None, None) if ctx.lacks_memory => return Err(CommandError::OUT_OF_MEMORY),
        _ => {
            recount_as_miss(ctx, key, head);
            begin_without_value(&mut ctx.reply, b"miss", change);
        }
    }
    give_lease(ctx, key, head, options.lease_ms)
}

/// A part need not be an entry.
fn answer_plain(reply: &mut Reply<'_>, text: Text<'_>) -> Outcome {
    reply.array(3);
    reply.bulk(b"plain");
    answer(reply, text);
    reply.null();
    Outcome::Done
}

/// Ends the reply with the token of a new lease.
fn give_lease(
    ctx: &mut Context<'_>,
    key: &[u8],
    head: Option<Head>,
    lease_ms: u64,
) -> Result<Outcome, CommandError> {
    let now = unsigned(ctx.keys.now());
    let token = Token::draw(ctx.rng, now, Some(ctx.keys.keyspace().tags().ticket()));
    let lease_until = now + lease_ms;
    // An entry without a value is replaced, because its time tells the age of its lease.
    if head.is_some_and(|head| head.kind != LOADING) {
        lease_to(ctx, key, token, lease_until)?;
    } else {
        let (token, stored, until) = (token.id, now, NEVER);
        let head = Head { kind: LOADING, token, lease_until, stored, until, ..Head::default() };
        store(ctx, key, &head.with_body(b""), Deadline::At(moment(lease_until)));
    }
    count(&mut ctx.cache_counts.loads);
    ctx.reply.bulk(token.text().as_bytes());
    Ok(Outcome::Done)
}

/// The length of a reply that also has the age and the ID of a lease.
const WITH_LEASE: usize = 5;

/// Ends the reply to SHARE. All tokens of a lease have its ID, so the entry does not change, and whatever ends the lease voids
/// them all. The ticket is new, because an earlier invalidation of a tag does not concern a load that begins now.
fn describe_lease(
    reply: &mut Reply<'_>,
    head: &Head,
    share_ms: u64,
    now: u64,
    keyspace: &Keyspace,
) {
    let (id, (age, is_shareable)) = (head.token, head.lease_age(now));
    if is_shareable && age >= share_ms {
        reply.bulk(Token { id, ticket: Some(keyspace.tags().ticket()) }.text().as_bytes());
    } else {
        reply.null();
    }
    reply.integer(age.cast_signed());
    reply.bulk(Token { id, ticket: None }.text().as_bytes());
}

/// The store counts a hit for any key that exists, also for an entry without a value.
fn recount_as_miss(ctx: &mut Context<'_>, key: &[u8], head: Option<Head>) {
    let cause = match head.map(|head| head.kind) {
        None => return,
        Some(TOMBSTONE) => Cause::Deleted,
        // The key of a lease has replaced whatever was known.
        Some(LOADING) => Cause::Unknown,
        Some(_) => Cause::Expired,
    };
    ctx.keys.count_as_miss(key, cause);
}

/// Another caller is loading. This one looks again when the key changes, or the lease or its own patience ends.
fn wait(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    options: &GetOptions,
    head: &Head,
    change: Option<&[u8]>,
) -> Outcome {
    let now = unsigned(ctx.keys.now());
    if !ctx.may_block || options.wait_until <= now {
        begin_without_value(&mut ctx.reply, b"busy", change);
        ctx.reply.null();
        return Outcome::Done;
    }
    if !options.is_repeated {
        count(&mut ctx.cache_counts.waits);
    }
    Outcome::Wait(Wait {
        keys: vec![1],
        wants: Kind::String,
        timeout_ms: Some(options.wait_until.min(head.lease_until) - now),
        args: Some(options.repeated(args)),
        group: None,
        starts_over: true,
    })
}

/// Whether a CACHE.SET follows a write to the database, and not a load. Without a token or ticket it does, unless it says LOCAL.
pub fn ends_write_through(args: Args<'_>) -> bool {
    SetOptions::parse(args)
        .is_ok_and(|it| !it.is_local && it.token.or(it.ticket).is_none_or(Token::is_reservation))
}

fn set(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    put(ctx, args.at(1), args.at(2), &SetOptions::parse(args)?)
}

fn put(
    ctx: &mut Context<'_>,
    key: &[u8],
    value: &[u8],
    options: &SetOptions<'_>,
) -> Result<Outcome, CommandError> {
    let now = unsigned(ctx.keys.now());
    let has_tags = !options.tags.is_empty();
    let mut names = match has_tags {
        true => names::encode(options.tags).ok_or(BAD_TAGS)?,
        false => Vec::new(),
    };
    let is_followed = names::any_followed(options.tags);
    if is_followed {
        // The names are looked up before the load is judged, so a change of them in between refuses the load.
        names.splice(..0, stamp(ctx, key, options)?.to_bytes());
    }
    let old = head_at(ctx, key)?;
    if let Some(token) = options.token.filter(|it| it.is_reservation())
        && !write_through::admit(ctx, key, old, token, options.version)
    {
        return Ok(refuse_value(ctx));
    }
    if options.token.is_some_and(|token| !old.is_some_and(|old| old.is_leased_to(token, now))) {
        return Ok(refuse_value(ctx));
    }
    let (kind, value) = match options.absent {
        true if is_followed => (FOLLOWED_ABSENT, &b""[..]),
        false if is_followed => (FOLLOWED_VALUE, value),
        true => (if has_tags { TAGGED_ABSENT } else { ABSENT }, &b""[..]),
        false => (if has_tags { TAGGED_VALUE } else { VALUE }, value),
    };
    if HEAD + names.len() + value.len() > ctx.settings.text_max {
        return Err(CommandError::text(
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
        ));
    }
    let mut end = NEVER;
    if let Some(start) = options.start() {
        let Some(latest) = judge_load(ctx, key, start, options) else {
            options.token.and(old).map_or(Ok(()), |old| end_lease(ctx, key, &old))?;
            return Ok(refuse_value(ctx));
        };
        end = latest;
    }
    let jitter = ctx.rng.below(options.ttl_ms * options.jitter_percent / 100 + 1);
    let fresh_until = now + (options.ttl_ms - jitter).max(1);
    let head = Head {
        kind,
        packing: body::UNTYPED << 4,
        // As for LEASE.SET, a value without a version is as new as the one that it replaces.
        version: options.version.unwrap_or(old.map_or(0, |old| old.version)),
        stored: now,
        fresh_until: fresh_until.min(end),
        load_ms: match options.start() {
            // An early refresh would only bring another value that ends at the same time.
            Some(_) if end < fresh_until => 0,
            Some(token) => token.age_ms(now).max(1),
            None => old.map_or(0, |old| old.load_ms),
        },
        until: (fresh_until + options.stale_ms).min(end),
        ..Head::default()
    };
    store(ctx, key, &head.with_names_and_value(&names, value), Deadline::At(moment(head.until)));
    ctx.reply.integer(1);
    Ok(Outcome::Done)
}

/// What a followed entry records about its load.
fn stamp(ctx: &Context<'_>, key: &[u8], options: &SetOptions<'_>) -> Result<Stamp, CommandError> {
    let (token, now) =
        (options.token.and(options.start()).ok_or(NEEDS_TOKEN)?, unsigned(ctx.keys.now()));
    let loaded = now.saturating_sub(u64::from(token.age_ms(now)) + options.age_ms.unwrap_or(0));
    let (sources, slot) = (ctx.keys.keyspace().tags().sources(), ctx.keys.locate(key).slot);
    Ok(Stamp { loaded, source_id: sources.extender(ctx.keys.db(), slot, options.tags) })
}

/// Checks a load against the recent invalidations. Returns the time at which its value must end, or `None` if it is refused.
fn judge_load(
    ctx: &mut Context<'_>,
    key: &[u8],
    token: Token,
    options: &SetOptions<'_>,
) -> Option<u64> {
    if options.tags.is_empty() && !options.has_lag() {
        return Some(NEVER);
    }
    let now = unsigned(ctx.keys.now());
    let began = now.saturating_sub(token.age_ms(now).into());
    let load = Load {
        ticket: token.ticket.unwrap_or(0),
        tags: options.tags,
        key: options.has_lag().then_some(key),
        data_time: options.age_ms.filter(|it| *it > 0).map(|it| moment(began.saturating_sub(it))),
    };
    let (db, at) = (ctx.keys.db(), ctx.keys.locate(key));
    let admitted = ctx.keys.keyspace().tags().admit(db, at, load)?;
    let holdoff = admitted.invalidated_at.zip(options.holdoff_ms.filter(|it| *it > 0));
    // The key is in the index by now, so a value that comes after the hold-off is stored too, for the shortest time.
    Some(match holdoff.map(|(time, length)| unsigned(time) + length) {
        Some(end) if began < end => end.max(now + 1),
        _ => NEVER,
    })
}

fn refuse_value(ctx: &mut Context<'_>) -> Outcome {
    count(&mut ctx.cache_counts.refused_writes);
    ctx.reply.integer(0);
    Outcome::Done
}

fn lease_to(
    ctx: &mut Context<'_>,
    key: &[u8],
    token: Token,
    until: u64,
) -> Result<(), CommandError> {
    let lease = [token.id.to_be_bytes(), until.to_be_bytes()];
    write_lease(ctx, key, lease.as_flattened(), moment(until))
}

fn end_lease(ctx: &mut Context<'_>, key: &[u8], head: &Head) -> Result<(), CommandError> {
    if head.kind == LOADING {
        remove_entry(ctx, key);
        return Ok(());
    }
    let now = ctx.keys.now();
    write_lease(ctx, key, &[0; 16], now)
}

/// The token keeps its ticket, so an invalidation since the start of the load still counts.
fn extend(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, token, now) = (args.at(1), Token::parse(args.at(2))?, unsigned(ctx.keys.now()));
    let until = now + options::last_millis(args)?;
    let held = head_at(ctx, key)?.filter(|head| head.is_leased_to(token, now));
    if held.is_some_and(|head| head.lease_until < until) {
        lease_to(ctx, key, token, until)?;
    }
    ctx.reply.integer(i64::from(held.is_some()));
    Ok(Outcome::Done)
}

fn release(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, token, now) = (args.at(1), Token::parse(args.at(2))?, ctx.keys.now());
    let held = head_at(ctx, key)?.filter(|head| head.is_leased_to(token, unsigned(now)));
    if let Some(head) = &held {
        end_lease(ctx, key, head)?;
    }
    ctx.reply.integer(i64::from(held.is_some()));
    Ok(Outcome::Done)
}

#[cfg(test)]
mod tests;
