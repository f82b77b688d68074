//! DEBUG: probes and switches that test suites need. Nothing here is for applications.

mod storage;

use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::glob;
use larder_cluster::membership::{Event, Fault};
use larder_commands::digest::Digest;
use larder_commands::rules::{Rules, Special};
use larder_commands::{Args, Command, CommandError, Flags, Group};
use larder_engine::reporting;
use larder_store::cold::BulkReader;
use larder_store::value::{Hash, List, Set, SortedSet};
use larder_store::{DbIndex, Deadline, EventClass, ExpiryMode, Readable, Settings, View};

use crate::config::Permission;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::dispatch::subcommands::help_of;
use crate::durability::save;

/// The rows.
pub const COMMANDS: &[ControlCommand] =
    &[ControlCommand::sometimes_exclusive(DEBUG, debug, |args| {
        // It waits for a thread that wants the exclusive section itself.
        !args.is(1, "LOADAOF")
    })];

const DEBUG: Command = Command {
    name: "debug",
    arity: -2,
    flags: Flags::ADMIN
        .or(Flags::NOSCRIPT)
        .or(Flags::LOADING)
        .or(Flags::STALE)
        .or(Flags::PROTECTED),
    complexity: "Depends on subcommand.",
    summary: "Inspects the server or injects faults, for tests. DEBUG HELP lists its subcommands.",
    ..Command::control(Group::Server).with(
        Rules::LOCAL.one_node("Send it to each node").and(Special::Probe).and(Special::Reveals),
    )
};

/// What one subcommand does.
type Probe = fn(&mut Call<'_, '_, '_>, Args<'_>) -> Result<(), CommandError>;

/// One subcommand: name, arguments, what it does, least and most arguments. COMMAND lists none of
/// them, as in Redis.
type Row = (&'static str, &'static str, &'static str, usize, usize, Probe);

const PROBES: &[Row] = &[
    (
        "close-cluster-link-on-packet-drop",
        "<0 | 1>",
        "Chooses whether a dropped bus message closes its link.",
        1,
        1,
        |call, args| fault(call, Fault::CloseOnLoss(args.i64(2)? != 0)),
    ),
    (
        "clusterlink",
        "KILL <TO | FROM | ALL> <node-id | ALL>",
        "Closes the bus links with another node.",
        3,
        3,
        cut_links,
    ),
    (
        "disable-cluster-random-ping",
        "<0 | 1>",
        "Turns the random pings to other nodes off or on.",
        1,
        1,
        |call, args| fault(call, Fault::NoRandomPings(args.i64(2)? != 0)),
    ),
    (
        "disable-cluster-reconnection",
        "<0 | 1>",
        "Chooses whether closed bus links stay closed.",
        1,
        1,
        |call, args| fault(call, Fault::NoReconnection(args.i64(2)? != 0)),
    ),
    (
        "drop-cluster-packet-filter",
        "kind",
        "Drops incoming bus messages of this type: none with -1, and all with -2.",
        1,
        1,
        |call, args| fault(call, Fault::Lose(args.i64(2)?)),
    ),
    ("digest", "", "Returns a digest of all data, which is equal for equal data.", 0, 0, digest),
    (
        "digest-value",
        "key [key ...]",
        "Returns a digest of each key's value.",
        0,
        usize::MAX,
        digest_values,
    ),
    ("error", "text", "Replies with this error.", 1, 1, error),
    ("listpack", "key", "Reports the size of a listpack-encoded value.", 1, 1, listpack),
    ("loadaof", "", "Syncs the AOF, empties the databases, and loads the AOF.", 0, 0, load_aof),
    ("object", "key", "Shows how a key is stored in memory.", 1, 2, object),
    (
        "pause-cron",
        "<0 | 1>",
        "Pauses periodic work: active expiry, closing idle connections, and sampling rates.",
        1,
        1,
        pause_cron,
    ),
    (
        "populate",
        "count [prefix [size]]",
        "Creates string keys, and skips those that exist.",
        1,
        3,
        populate,
    ),
    ("protocol", "type", "Replies with an example of a RESP type.", 1, 1, protocol),
    (
        "quicklist-packed-threshold",
        "size",
        "Validates the size, but has no effect: large list elements always have their own node.",
        1,
        1,
        packed_threshold,
    ),
    ("set-active-expire", "<0 | 1>", "Turns active expiry on or off.", 1, 1, set_active_expire),
    (
        "set-disable-deny-scripts",
        "<0 | 1>",
        "Chooses whether scripts may call DEBUG and CLIENT.",
        1,
        1,
        |call, args| {
            let may_call = args.i64(2)? != 0;
            call.runner.server.node.switches.scripts_probe.store(may_call, Ordering::Relaxed);
            call.reply().ok();
            Ok(())
        },
    ),
    (
        "set-skip-checksum-validation",
        "<0 | 1>",
        "Chooses whether RESTORE skips the checksum of its payload.",
        1,
        1,
        skip_checksums,
    ),
    (
        "reload",
        "[NOSAVE] [NOFLUSH]",
        "Saves the data, empties the databases, and loads the file. Options skip the first two steps.",
        0,
        2,
        reload,
    ),
    (
        "config-rewrite-force-all",
        "",
        "Works like CONFIG REWRITE, but also writes options that have their default.",
        0,
        0,
        |call, _| super::config::rewrite(call, true),
    ),
    ("log", "message", "Writes a line to the log.", 1, 1, log),
    (
        "slotmigration",
        "<PREVENT-PAUSE | PREVENT-FAILOVER> <0 | 1>",
        "Chooses whether atomic slot migrations stop before this step.",
        2,
        2,
        hold_slot_moves,
    ),
    ("sleep", "seconds", "Blocks the whole server for a time.", 1, 1, sleep),
    (
        "storage",
        "<SPILL | COMPACT | WHERE key | FAULT name>",
        "Drives the storage tier, or imitates a fault of its disk.",
        1,
        2,
        storage::storage,
    ),
    (
        "stringmatch-len",
        "length pattern",
        "Tests glob matching on a string of this many letters.",
        2,
        2,
        match_letters,
    ),
];

/// `enable-debug-command`: DEBUG can stop a server, so it must be asked for.
fn allowed(call: &Call<'_, '_, '_>) -> Result<(), CommandError> {
    let fine = match call.runner.server.node.config().enable_debug_command {
        Permission::Yes => true,
        Permission::Local => call.session.is_local(),
        Permission::No => false,
    };
    if fine {
        return Ok(());
    }
    Err(CommandError::text(
        "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can \
         run it from a local connection, otherwise you need to set this option in the configuration \
         file, and then restart the server.",
    ))
}

fn debug(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    allowed(call)?;
    if args.is(1, "HELP") && args.len() == 2 {
        let subs = PROBES.iter().map(|(name, usage, summary, ..)| (*name, *usage, *summary));
        help_of(call, DEBUG.name, subs);
        return Ok(());
    }
    let given = args.len() - 2;
    let fits = |row: &&Row| args.is(1, row.0) && (row.3..=row.4).contains(&given);
    let (.., run) = PROBES.iter().find(fits).ok_or_else(|| {
        let name: String = String::from_utf8_lossy(args.at(1)).chars().take(128).collect();
        CommandError::new(format!(
            "ERR unknown subcommand or wrong number of arguments for '{name}'. Try DEBUG HELP."
        ))
    })?;
    run(call, args)
}

/// The selected database, in the exclusive section.
fn view<'s>(call: &Call<'s, '_, '_>) -> View<'s> {
    let server = call.runner.server;
    server.node.engine.keyspace.view_all(
        &server.node.engine.settings,
        call.session.db,
        call.runner.now,
    )
}

/// The same for looking up keys. It leaves those that are due, because replicas and the AOF would not learn of their deletion.
fn reading_view<'s>(call: &Call<'s, '_, '_>) -> View<'s> {
    let mut view = view(call);
    view.set_expiry_mode(ExpiryMode::Hide);
    view
}

fn digest(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let keyspace = &call.runner.server.node.engine.keyspace;
    let mut digest = Digest::default();
    let now = call.runner.now;
    let mut view = view(call);
    for db in (0..keyspace.databases()).filter_map(|db| u8::try_from(db).ok()) {
        if keyspace.len(DbIndex(db)) > 0 {
            digest.then(&u32::from(db).to_be_bytes());
            view.select(DbIndex(db));
            let (mut reader, add) =
                (BulkReader::default(), &mut |plain: Readable<'_>| digest.add_record(plain, now));
            view.for_each_key(|_, record| reader.add(record, add));
            reader.finish(add)?;
        }
    }
    drop(view);
    call.reply().simple(&digest.to_hex());
    Ok(())
}

fn digest_values(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let now = call.runner.now;
    let mut view = reading_view(call);
    let digests: Vec<Digest> = args
        .from(2)
        .iter()
        .map(|key| {
            let mut digest = Digest::default();
            if let Some(record) = view.record(key) {
                digest.then_value(record, now);
            }
            digest
        })
        .collect();
    view.take_unreadable().map_or(Ok(()), Err)?;
    drop(view);
    let mut reply = call.reply();
    reply.array(digests.len());
    digests.iter().for_each(|digest| reply.simple(&digest.to_hex()));
    Ok(())
}

fn error(_: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    Err(CommandError::new(String::from_utf8_lossy(args.at(2)).into_owned()))
}

fn object(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if args.len() == 4 && !args.is(3, "FAST") {
        return Err(CommandError::SYNTAX);
    }
    let server = call.runner.server;
    let now = call.runner.now;
    let mut view = view(call);
    // What is due shows as well, as long as it is there.
    view.set_expiry_mode(ExpiryMode::Keep);
    let describe = |record: Readable<'_>| {
        /// The type, the version and the checksum around the value in a dump.
        const FRAME_BYTES: usize = 11;
        let bits = record.eviction_bits();
        // FAST leaves out what needs a walk over the value.
        let dump = (args.len() < 4)
            .then(|| larder_commands::dump_record(record, &server.node.engine.settings));
        let length = dump
            .and_then(Result::ok)
            .map(|it| format!(" serializedlength:{}", it.len() - FRAME_BYTES));
        format!(
            "Value at:{:p} refcount:1 encoding:{}{} memory:{} lru:{} lru_seconds_idle:{}",
            record.key().as_ptr(),
            record.encoding_name(),
            length.unwrap_or_default(),
            record.memory_usage(),
            bits,
            server
                .node
                .engine
                .settings
                .eviction_bits
                .idle_ms(bits, server.node.engine.keyspace.moment(now))
                / 1000,
        )
    };
    let text = view.record(args.at(2)).map(describe);
    view.take_unreadable().map_or(Ok(()), Err)?;
    drop(view);
    call.reply().simple(&text.ok_or(CommandError::NO_SUCH_KEY)?);
    Ok(())
}

fn listpack(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let mut view = reading_view(call);
    let _lent = view.lend([args.at(2)].into_iter())?;
    let record = view.record(args.at(2)).ok_or(CommandError::NO_SUCH_KEY)?;
    if record.encoding_name() != "listpack" {
        return Err(CommandError::text("ERR Not a listpack encoded object."));
    }
    let elements = record.get::<List>().map_or(0, List::len)
        + record.get::<Set>().map_or(0, Set::len)
        + record.get::<Hash>().map_or(0, Hash::len) * 2
        + record.get::<SortedSet>().map_or(0, SortedSet::len) * 2;
    let text = format!("elements:{elements} bytes:{}", record.memory_usage());
    drop(view);
    call.reply().simple(&text);
    Ok(())
}

fn reload(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (mut saves, mut empties) = (true, true);
    for at in 2..args.len() {
        match (args.is(at, "NOSAVE"), args.is(at, "NOFLUSH")) {
            (true, _) => saves = false,
            (_, true) => empties = false,
            // MERGE, which lets the file win over what is there, is not for a loader that refuses a key twice.
            _ => {
                return Err(CommandError::text(
                    "ERR DEBUG RELOAD only supports the NOSAVE and NOFLUSH options.",
                ));
            }
        }
    }
    let dirty = super::persistence::modifications(call);
    save::reload(call.runner.server, dirty, saves, empties).map_err(|error| {
        crate::system::log::warning(&format!("DEBUG RELOAD failed: {error}"));
        CommandError::text("ERR Error trying to load the RDB dump, check server logs.")
    })?;
    call.reply().ok();
    Ok(())
}

fn load_aof(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let entry = server.node.engine.registry.find(args.at(0)).filter(|_| call.others.is_none());
    let Some(entry) = entry else {
        return Err(CommandError::text("ERR Command not allowed inside a transaction"));
    };
    let waiter = super::waiter(call, entry, args, None);
    server.durability.aof.ask_reload(server, waiter);
    Ok(())
}

fn fault(call: &mut Call<'_, '_, '_>, fault: Fault) -> Result<(), CommandError> {
    let cluster = &call.runner.server.cluster;
    if !cluster.is_on() {
        return Err(CommandError::text(
            "ERR Debug option only available for cluster mode enabled setup!",
        ));
    }
    cluster.tell(Event::Fault(fault));
    call.reply().ok();
    Ok(())
}

fn cut_links(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (to, from) = (!args.is(3, "FROM"), !args.is(3, "TO"));
    if !args.is(2, "KILL") || (to && from && !args.is(3, "ALL")) {
        return Err(CommandError::SYNTAX);
    }
    let node = String::from_utf8_lossy(args.at(4)).into_owned();
    fault(call, Fault::Cut { node, to, from })
}

fn hold_slot_moves(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let switches = &call.runner.server.node.switches;
    let switch = match (args.is(2, "PREVENT-PAUSE"), args.is(2, "PREVENT-FAILOVER")) {
        (true, _) => &switches.holds_exports,
        (_, true) => &switches.holds_imports,
        _ => return Err(CommandError::SYNTAX),
    };
    switch.store(args.i64(3)? != 0, Ordering::Relaxed);
    call.reply().ok();
    Ok(())
}

fn pause_cron(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let paused = args.i64(2)? != 0;
    call.runner.server.node.switches.ticks_paused.store(paused, Ordering::Relaxed);
    call.reply().ok();
    Ok(())
}

fn populate(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let cure = "its keys would have no stamps";
    crate::regions::setup::refuse_in_region(&call.runner.server.node, "DEBUG POPULATE", cure)?;
    let natural =
        |at| args.i64(at).ok().filter(|value| *value >= 0).ok_or(CommandError::NOT_POSITIVE);
    let count = natural(2)?;
    let prefix = args.get(3).unwrap_or(b"key");
    let size = match args.get(4) {
        Some(_) => usize::try_from(natural(4)?).unwrap_or(usize::MAX),
        None => 0,
    };
    let server = call.runner.server;
    if size > server.node.engine.settings.text_max {
        return Err(CommandError::OUT_OF_RANGE);
    }
    // A part at a time: what a view has to report is bounded. As in Redis, no copy of the data hears of it.
    const PART: i64 = 10_000;
    let mut from = 0;
    let mut loading = crate::tier::Loading::new(server, &server.node.engine.keyspace);
    while from < count {
        let mut view = view(call);
        for number in from..count.min(from.saturating_add(PART)) {
            let key = [prefix, b":", number.to_string().as_bytes()].concat();
            if !view.contains(&key) {
                let mut value = format!("value:{number}").into_bytes();
                if size > 0 {
                    value.resize(size, 0);
                }
                view.set_string(&key, &value, Deadline::None);
                view.signal(&key, EventClass::String, "set");
            }
        }
        reporting::publish_changes(
            &server.node.engine,
            &mut view,
            call.session.id,
            call.runner.ready,
        );
        from = from.saturating_add(PART);
        drop(view);
        loading.keep_pace();
    }
    call.reply().ok();
    Ok(())
}

fn protocol(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let mut reply = call.reply();
    match args.at(2).to_ascii_lowercase().as_slice() {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.integer(12_345),
        #[expect(clippy::approx_constant, reason = "the number that Redis shows")]
        b"double" => reply.double(3.141),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        b"set" => {
            reply.set(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        b"map" => {
            reply.map(3);
            for number in 0..3 {
                reply.integer(number);
                reply.boolean(number == 1);
            }
        }
        b"attrib" => {
            if reply.is_resp3() {
                reply.attribute(1);
                reply.bulk(b"key-popularity");
                reply.array(2);
                reply.bulk(b"key:123");
                reply.integer(90);
            }
            // What the attribute belongs to.
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" => {
            if !reply.is_resp3() {
                return Err(CommandError::text("ERR RESP2 is not supported by this command"));
            }
            reply.push(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
        }
        b"verbatim" => reply.verbatim(b"This is a verbatim\nstring"),
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        b"bignum" => reply.big_number(b"1234567999999999999999999999999999999"),
        _ => {
            return Err(CommandError::text(
                "ERR Wrong protocol type name. Please use one of the following: string|integer|\
                 double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    }
    Ok(())
}

fn packed_threshold(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let size = larder_base::number::parse_memory(args.at(2));
    if size.is_none_or(|bytes| bytes > 1 << 32) {
        return Err(CommandError::text(
            "ERR argument must be a memory value bigger than 1 and smaller than 4gb",
        ));
    }
    call.reply().ok();
    Ok(())
}

fn set_active_expire(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    call.runner.server.node.switches.sweeps.store(args.i64(2)? != 0, Ordering::Relaxed);
    call.reply().ok();
    Ok(())
}

fn skip_checksums(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (settings, skip_checksums) = (&call.runner.server.node.engine.settings, args.i64(2)? != 0);
    settings.set(&Settings { skip_checksums, ..(**settings).clone() });
    call.reply().ok();
    Ok(())
}

fn log(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    crate::system::log::warning(&format!("DEBUG LOG: {}", args.at(2).escape_ascii()));
    call.reply().ok();
    Ok(())
}

fn sleep(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    const DIGITS_MAX: usize = 32;
    // As much of the text as is a number counts; none is 0, as in Redis.
    let text = std::str::from_utf8(args.at(2)).unwrap_or_default();
    let begins = (1..=text.len().min(DIGITS_MAX)).rev().filter_map(|end| text.get(..end));
    let seconds = begins.filter_map(|text| text.parse::<f64>().ok()).next().unwrap_or(0.0);
    let seconds = if seconds.is_finite() { seconds.clamp(0.0, 3600.0) } else { 0.0 };
    crate::system::clock::sleep(Duration::from_secs_f64(seconds));
    call.reply().ok();
    Ok(())
}

fn match_letters(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let len = usize::try_from(args.i64(2)?).map_err(|_| CommandError::NOT_POSITIVE)?;
    if len > server.node.engine.settings.text_max {
        return Err(CommandError::OUT_OF_RANGE);
    }
    let fits = glob::matches(args.at(3), &vec![b'a'; len]);
    call.reply().integer(i64::from(fits));
    Ok(())
}
