//! Random streams of all write commands, applied by a crew and on one thread. Data and journals must be equal, and readers,
//! snapshots and promotions must meet only prefixes of the stream.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::rng::Rng;
use larder_cluster::replication::Offset;
use larder_commands::{Args, Flags, Run};
use larder_engine::registry::Entry;
use larder_engine::restrictions::Restriction;
use larder_persist::rdb::Options;
use larder_protocol::ArgRange;
use larder_protocol::encode::encode_command;
use larder_protocol::framing::{Frame, Framer};
use larder_store::{DbIndex, ExpiryMode};
use parking_lot::MutexGuard;

use super::batch::{Parsed, Role};
use super::tests::server;
use super::{Applier, ApplierGuard, ApplyError, Crew, Progress, Requests, Slots, Source};
use crate::change_tests::{Contents, contents, value_of};
use crate::dispatch::tests::{new_session, run_as_sent};
use crate::durability::journal::Mode;
use crate::durability::{cut, rdb_file};
use crate::request::Request;
use crate::server::Server;
use crate::system::clock::now;

/// The commands of each type. `K` and `L` are keys of that type, `#` is a small number, and `@` is the number of the command.
const FAMILIES: [&str; 11] = [
    "SET K #; SET K @ EX 9000; SETNX K #; SETEX K 9000 #; PSETEX K 9000000 #; GETSET K #; MSETNX K 1 L 2; MSETEX 2 K 1 L 2 EX 9000; \
     INCR K; INCRBY K #; DECR K; DECRBY K #; INCREX K; GETDEL K; GETEX K PERSIST; DELEX K; DELIFEQ K #; EXPIRE K 900#; \
     PEXPIRE K 900000#; EXPIREAT K 400000000#; PEXPIREAT K 400000000000#; PERSIST K; RENAME K L; RENAMENX K L; COPY K L REPLACE",
    "APPEND K #; SETRANGE K 20 #; SETBIT K # 1; BITFIELD K SET u4 0 #; BITOP XOR K K L; SET K 1.5; INCRBYFLOAT K 0.5",
    "RPUSH K # @; LPUSH K #; RPUSHX K #; LPUSHX K #; LPOP K; RPOP K 2; LSET K # x; LREM K 0 #; LTRIM K # -1; LINSERT K AFTER # y; \
     LMOVE K L LEFT RIGHT; RPOPLPUSH K L; LMPOP 2 K L LEFT; SORT K ALPHA STORE L",
    "SADD K # @; SREM K #; SPOP K; SMOVE K L #; SINTERSTORE K K L; SUNIONSTORE K K L; SDIFFSTORE K K L",
    "ZADD K # m#; ZINCRBY K # m@; ZREM K m#; ZPOPMIN K; ZPOPMAX K; ZMPOP 2 K L MAX; ZREMRANGEBYSCORE K # 2; ZREMRANGEBYRANK K 0 0; \
     ZREMRANGEBYLEX K [m1 [m1; ZUNIONSTORE K 2 K L; ZINTERSTORE K 1 L; ZDIFFSTORE K 1 L; ZRANGESTORE K L 0 2",
    "HSET K f# #; HMSET K f# @; HSETNX K f# 1; HDEL K f#; HINCRBY K n #; HINCRBYFLOAT K r 0.5; HGETDEL K FIELDS 1 f#; \
     HEXPIRE K 9000 FIELDS 1 f#; HPEXPIRE K 9000000 FIELDS 1 f#; HEXPIREAT K 4000000000 FIELDS 1 f#; HPERSIST K FIELDS 1 f#; \
     HPEXPIREAT K 4000000000000 FIELDS 1 f#; HSETEX K EX 9000 FIELDS 1 f# 1; HGETEX K PERSIST FIELDS 1 f#",
    "XADD K @-1 f v; XADD K MAXLEN 9 @-1 f v; XDEL K @-1; XDELEX K IDS 1 #-1; XTRIM K MAXLEN #; XGROUP CREATE K g 0 MKSTREAM; \
     XREADGROUP GROUP g c STREAMS K >; XACK K g #-1; XACKDEL K g IDS 1 #-1; XCLAIM K g d 0 #-1; XAUTOCLAIM K g d 0 0; XSETID K @-0; \
     XNACK K g FAIL IDS 1 #-1; XCFGSET K IDMP-MAXSIZE 1#",
    "JSON.SET K $ {\"a\":[#],\"n\":@,\"s\":\"x\",\"b\":true}; JSON.ARRAPPEND K $.a #; JSON.ARRINSERT K $.a 0 #; JSON.ARRPOP K $.a; \
     JSON.ARRTRIM K $.a 0 #; JSON.CLEAR K $.a; JSON.DEL K $.m; JSON.FORGET K $.m; JSON.MERGE K $ {\"m\":#}; JSON.TOGGLE K $.b; \
     JSON.MSET K $.n 1 L $.n 2; JSON.NUMINCRBY K $.n #; JSON.NUMMULTBY K $.n 1; JSON.NUMPOWBY K $.n 1; JSON.STRAPPEND K $.s \"#\"",
    "BF.ADD K @; BF.MADD K # @; BF.INSERT K ITEMS @; BF.RESERVE K 0.01 100",
    "PFADD K @; PFMERGE K L; PFCOUNT K",
    "GEOADD K 1# 4# p@; GEOSEARCHSTORE K L FROMLONLAT 12 42 BYRADIUS 300 km; GEORADIUS K 12 42 300 km STORE L; \
     GEORADIUSBYMEMBER K p1 300 km STORE L",
];
/// Commands for keys of any type, which are split by key or need none.
const GENERAL: &str = "DEL K L; UNLINK K L; MSET x:# 1 y:# @; PUBLISH channel @; PING";
/// The commands that need all slots.
const EXCLUSIVE: &str = "MOVE K 1; COPY K L DB 1; SWAPDB 0 1; FLUSHDB";
/// Write commands that the streams lack. Each one blocks, belongs to a protocol, or takes a payload, and a stream has it as a plain
/// command on one key.
const OMITTED: &str = "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin bf.load bf.loadchunk cache.extend cache.get \
    cache.mget cache.mset cache.release cache.reserve cache.set lease.renew lease.set lease.take pfdebug region.invalidate restore restore-asking xidmprecord";
const TAGS: u64 = 30;

thread_local! {
    /// The broken variant, in which a command on several slots runs after its batch instead of ending it.
    static LACKS_BARRIERS: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn without_barrier(request: &mut Parsed) -> Option<usize> {
    let is_affected = request.entry?.command.keys.len() > 1
        && !request.entry?.command.flags.has(Flags::WHOLE_KEYSPACE);
    (LACKS_BARRIERS.get() && is_affected).then(|| request.role = Role::Message).map(|()| 0)
}

impl Applier<'_> {
    pub(super) fn run_late(
        &mut self,
        state: &mut ApplierGuard<'_>,
        db: DbIndex,
        entry: Entry,
        words: &[&[u8]],
    ) {
        let request =
            Request::resolve(&self.server.engine().keyspace, entry, Args::new(words), None);
        let _ = self.repeat(state, Slots::Declared, &[(db, request)], None);
    }
}

/// Every key that the commands can name.
fn all_keys() -> Vec<String> {
    let typed = (0..TAGS)
        .flat_map(|tag| (0..2 * FAMILIES.len()).map(move |name| format!("{{{tag}}}{name}")));
    typed.chain((0..5).flat_map(|number| [format!("x:{number}"), format!("y:{number}")])).collect()
}

fn random_command(rng: &mut Rng, number: usize, barrier_one_in: u64) -> String {
    let family = rng.below_usize(FAMILIES.len());
    let (templates, is_spread) = match rng.below(barrier_one_in * 8) {
        0 => (EXCLUSIVE, true),
        1..40 => (FAMILIES[family], true),
        _ if rng.below(12) == 0 => (GENERAL, true),
        _ => (FAMILIES[family], false),
    };
    let templates: Vec<&str> = templates.split("; ").collect();
    let tag = rng.below(TAGS);
    let other_tag = if is_spread { rng.below(TAGS) } else { tag };
    let which = rng.below_usize(2);
    let word = |word: &str| match word {
        "K" => format!("{{{tag}}}{}", 2 * family + which),
        "L" => format!("{{{other_tag}}}{}", 2 * family + 1 - which),
        _ => word.replace('@', &number.to_string()),
    };
    let line: Vec<_> =
        templates[rng.below_usize(templates.len())].split_whitespace().map(word).collect();
    line.join(" ").replace('#', &rng.below(5).to_string())
}

/// What a primary sends for so many random commands, and its data afterwards.
fn random_stream(seed: u64, count: usize, barrier_one_in: u64) -> (Vec<u8>, Contents) {
    let (primary, mut rng, mut session) = (server(), Rng::new(seed), new_session(now()));
    primary.set_journal(Mode::Own, Some(Offset(0)));
    let journal = &primary.node.engine.journal;
    let _reader = journal.join(Offset(0)).unwrap();
    for number in 0..count {
        let mut lines = vec![random_command(&mut rng, number + 10, barrier_one_in)];
        match rng.below(40) {
            0 => lines.push(format!("SELECT {}", rng.below(2))),
            1 => _ = journal.append_stream_only(b"*1\r\n$4\r\nPING\r\n"),
            2..8 => {
                lines.insert(0, "MULTI".to_owned());
                lines.extend((0..3).map(|_| random_command(&mut rng, number + 10, barrier_one_in)));
                lines.push("EXEC".to_owned());
            }
            _ => {}
        }
        lines.iter().for_each(|line| _ = run_as_sent(&mut session, &primary, line));
        session.out.clear();
    }
    (journal_of(&primary).0, contents(&primary.node.engine.keyspace))
}

/// The bytes of a journal, and the ranges that no AOF gets.
fn journal_of(server: &Server) -> (Vec<u8>, Vec<(Offset, u64)>) {
    let journal = &server.node.engine.journal;
    let marks = journal.join(Offset(0)).unwrap().marks(journal, Offset(0)).unwrap();
    let parts = journal.read(Offset(0), usize::MAX).unwrap();
    let bytes = parts.iter().flat_map(|part| part.bytes().to_vec()).collect();
    (bytes, marks.hidden.iter().map(|it| (it.start, it.len)).collect())
}

/// A stream up to some end, which a promotion may interrupt.
struct Stream {
    position: usize,
    end: usize,
    /// It stops at this call of `may_go_on`.
    calls_left: u64,
}

impl Requests for Stream {
    fn next(&mut self, input: &[u8], words: &mut Vec<ArgRange>) -> Option<Range<usize>> {
        let Frame::Whole(end) =
            Framer::new(1 << 20).frame(&input[..self.end], self.position, words)
        else {
            return None;
        };
        Some(std::mem::replace(&mut self.position, end)..end)
    }
}

impl Source for Stream {
    fn is_journaled(&self) -> bool {
        true
    }

    fn may_go_on(&mut self, state: &mut ApplierGuard<'_>, _: usize) -> bool {
        MutexGuard::bump(state);
        self.calls_left -= 1;
        self.calls_left > 0
    }

    fn pass_over(&mut self, error: &ApplyError) {
        panic!("{error}");
    }
}

fn replica() -> Server {
    let replica = server();
    replica.set_journal(Mode::Follows, Some(Offset(0)));
    replica.node.engine.journal.set_backlog(1 << 30);
    replica
}

fn applier_of(replica: &Server) -> Applier<'_> {
    let mut applier = Applier::new(replica, DbIndex(0));
    applier.serve_link(replica.replication.state().generation);
    applier
}

/// What a client sees that reads all keys in one transaction, and the offset at that moment.
fn read_everything(replica: &Server, keys: &[String]) -> (Offset, Contents) {
    let (engine, _no_exclusive_section) = (&replica.node.engine, replica.node.exclusive.lock());
    let place = |(db, key): (u8, &String)| (DbIndex(db), engine.keyspace.locate(key.as_bytes()));
    let places: Vec<_> =
        (0..2).flat_map(|db| keys.iter().map(move |key| (db, key))).map(place).collect();
    let mut view = engine.keyspace.view_many(&engine.settings, DbIndex(0), &places, now());
    view.set_expiry_mode(ExpiryMode::Keep);
    let mut seen = Contents::new();
    for (db, key) in
        [DbIndex(0), DbIndex(1)].into_iter().flat_map(|db| keys.iter().map(move |key| (db, key)))
    {
        view.select(db);
        seen.extend(
            view.record(key.as_bytes())
                .map(|it| ((db, key.clone().into_bytes()), Some(value_of(it)))),
        );
    }
    assert_eq!(engine.keyspace.len(DbIndex(0)) + engine.keyspace.len(DbIndex(1)), seen.len());
    (engine.journal.end(), seen)
}

/// The data of a snapshot, and its offset.
fn take_snapshot(replica: &Server) -> (Offset, Contents) {
    let cut::Cut { mut snapshot, offset, .. } =
        replica.node.exclusively(|_| cut::cut(&replica.node)).unwrap();
    let (mut file, copy) = (Vec::new(), server());
    let options =
        Options { version: larder_persist::rdb::Version::REDIS_FIELD_TTL, ..Options::default() };
    rdb_file::write(replica, &mut snapshot, options, &[], &mut file, |_, _| Ok(())).unwrap();
    rdb_file::load(&copy, file.as_slice(), rdb_file::Due::Keep).unwrap();
    (offset, contents(&copy.node.engine.keyspace))
}

/// Applies a stream with a crew, as it arrives in pieces. Returns what was seen at which offsets, and the number of parallel batches.
fn apply_in_parallel(
    replica: &Server,
    input: &Arc<Vec<u8>>,
    seed: u64,
) -> Result<(Vec<(Offset, Contents)>, u64), ApplyError> {
    let (mut rng, mut applier, mut progress) =
        (Rng::new(seed), applier_of(replica), Progress::default());
    let (keys, is_done) = (all_keys(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let watch = |look: fn(&Server, &[String]) -> (Offset, Contents)| {
            let (keys, is_done) = (&keys, &is_done);
            let pause = || std::thread::sleep(std::time::Duration::from_millis(10));
            scope.spawn(move || {
                let looks = (0..100).take_while(|_| !is_done.load(Ordering::Relaxed));
                looks.map(|_| look(replica, keys)).inspect(|_| pause()).collect::<Vec<_>>()
            })
        };
        let watchers = [watch(read_everything), watch(|replica, _| take_snapshot(replica))];
        let (mut crew, mut seen, mut result) =
            (Crew::new(scope, &replica.node, 4), Vec::new(), Ok(()));
        while progress.position < input.len() && result.is_ok() {
            let end = input.len().min(progress.position + rng.below_usize(900_000));
            let mut stream =
                Stream { position: progress.position, end, calls_left: 2 + rng.below(200) };
            let mut state = replica.node.applier_state.lock();
            result =
                applier.apply_all((&mut state, &mut crew), (input, &mut stream), &mut progress);
            // A promotion would keep this data.
            seen.push((replica.node.engine.journal.end(), contents(&replica.node.engine.keyspace)));
        }
        is_done.store(true, Ordering::Relaxed);
        seen.extend(watchers.into_iter().flat_map(|watcher| watcher.join().unwrap()));
        result.map(|()| (seen, crew.applied))
    })
}

/// Returns the number of parallel batches, or what is wrong.
fn check(seed: u64, barrier_one_in: u64) -> Result<u64, String> {
    let (stream, of_primary) = random_stream(seed, 12_000, barrier_one_in);
    let (input, parallel, serial) = (Arc::new(stream), replica(), replica());
    let (seen, batches) =
        apply_in_parallel(&parallel, &input, seed).map_err(|error| error.to_string())?;
    let mut by_offset = BTreeMap::from([(input.len(), vec![of_primary])]);
    seen.into_iter().for_each(|(offset, data)| {
        by_offset.entry(usize::try_from(offset.0).unwrap()).or_default().push(data)
    });
    let (mut applier, mut progress) = (applier_of(&serial), Progress::default());
    for (end, all) in by_offset {
        let mut stream = Stream { position: progress.position, end, calls_left: u64::MAX };
        let alone = (&mut serial.node.applier_state.lock(), &mut Crew::none());
        applier.apply_all(alone, (&input, &mut stream), &mut progress).unwrap();
        assert!(
            progress.position == end && !applier.is_in_transaction(),
            "offset {end} is between units"
        );
        let expected = contents(&serial.node.engine.keyspace);
        if let Some(key) = all.iter().find_map(|data| {
            data.keys().chain(expected.keys()).find(|key| data.get(key) != expected.get(key))
        }) {
            return Err(format!(
                "at offset {end}, {:?} in {:?} differs",
                String::from_utf8_lossy(&key.1),
                key.0
            ));
        }
    }
    assert!(
        journal_of(&parallel) == journal_of(&serial) && journal_of(&serial).0 == *input,
        "the journals differ"
    );
    let counts = [&parallel, &serial].map(|it| {
        let state = it.node.applier_state.lock();
        (state.stats.commands, state.stats.dirty, it.node.engine.journal.database())
    });
    assert_eq!(counts[0], counts[1]);
    Ok(batches)
}

fn seeds() -> Range<u64> {
    0..std::env::var("LARDER_SIM_SEEDS").map_or(2, |count| count.parse().unwrap())
}

#[test]
fn a_crew_gives_the_data_and_the_journal_of_one_thread_and_shows_only_prefixes() {
    let batches = seeds().map(|seed| {
        check(seed, [3000, 600][usize::from(seed % 2 == 1)])
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"))
    });
    assert!(batches.sum::<u64>() > 0, "nothing was applied in parallel");
}

#[test]
fn a_variant_without_barriers_is_caught() {
    LACKS_BARRIERS.set(true);
    assert!((0..20).any(|seed| check(seed, 30).is_err()));
}

#[test]
fn the_streams_have_all_write_commands() {
    let all = [FAMILIES.as_slice(), &[GENERAL, EXCLUSIVE]].concat().join("; ").to_lowercase();
    let used: BTreeSet<_> = all
        .split("; ")
        .filter_map(|it| it.split_whitespace().next())
        .chain(OMITTED.split_whitespace())
        .collect();
    let server = server();
    let commands = server.node.engine.registry.iter().map(|entry| entry.command);
    let writes = commands.filter(|it| matches!(it.run, Run::Data(_)) && it.flags.has(Flags::WRITE));
    let missing: Vec<_> = writes.map(|it| it.name).filter(|name| !used.contains(name)).collect();
    assert!(missing.is_empty(), "add these to a family: {missing:?}");
}

/// Applies these commands between many writes of other keys. Returns the result and the number of parallel batches.
fn apply_among_many(replica: &Server, lines: &[&str]) -> (Result<(), ApplyError>, u64) {
    let (mut input, others) =
        (Vec::new(), |half| (0..400).map(move |it| format!("SET other:{half}:{it} 1")));
    for line in others(0).chain(lines.iter().map(ToString::to_string)).chain(others(1)) {
        encode_command(&mut input, &line.split(' ').collect::<Vec<_>>());
    }
    std::thread::scope(|scope| {
        let (mut crew, mut state) =
            (Crew::new(scope, &replica.node, 4), replica.node.applier_state.lock());
        let mut stream = Stream { position: 0, end: input.len(), calls_left: u64::MAX };
        let (input, progress) = (Arc::new(input), &mut Progress::default());
        (
            applier_of(replica).apply_all((&mut state, &mut crew), (&input, &mut stream), progress),
            crew.applied,
        )
    })
}

#[test]
fn after_a_failed_write_in_a_batch_nothing_is_journaled_served_or_saved() {
    let replica = replica();
    let (result, _) = apply_among_many(&replica, &["SET a text", "LPUSH a 1"]);
    assert!(matches!(result, Err(ApplyError::Failed { name: "lpush", .. })), "{result:?}");
    assert!(replica.node.engine.restrictions.has(Restriction::Inconsistent));
    assert_eq!(replica.node.engine.journal.end(), Offset(0));
    assert!(replica.node.exclusively(|_| cut::cut(&replica.node)).is_err());
    let mut session = new_session(now());
    run_as_sent(&mut session, &replica, "GET other:1:399");
    assert!(session.out.starts_with(b"-MASTERDOWN"), "{}", session.out.escape_ascii());
}

#[test]
fn a_long_command_runs_between_two_batches() {
    let replica = replica();
    let elements: Vec<_> = (0..40_000).map(|it| it.to_string()).collect();
    super::tests::play(&replica, &[&format!("RPUSH list {}", elements.join(" "))]);
    for (line, batches) in [("LPUSH list 1", 1), ("LREM list 0 1", 2)] {
        let (result, applied) = apply_among_many(&replica, &[line]);
        assert!(result.is_ok() && applied == batches, "{line}: {result:?}, {applied} batches");
    }
}
