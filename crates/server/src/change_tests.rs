//! The stream of changes is complete and holds nothing false, on a server without workers.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_base::{Slot, SlotSet};
use larder_cluster::replication::Offset;
use larder_commands::digest::Digest;
use larder_engine::changed::KeyFingerprint;
use larder_engine::reporting;
use larder_persist::rdb::Options;
use larder_store::expiry::{Due, Tick};
use larder_store::keyspace::subscribers::{BulkChange, KeyChange, Subscriber};
use larder_store::{DbIndex, ExpiryMode, Keyspace, Readable, Settings, View};
use parking_lot::Mutex;

use crate::client::session::Session;
use crate::cluster::slots;
use crate::dispatch::tests::{new_session, run_as_sent};
use crate::durability::apply::tests::{play, server};
use crate::durability::journal::Mode;
use crate::durability::{databases, rdb_file};
use crate::server::Server;
use crate::system::clock::now;

/// The digest of the value and the expiry time of each key. `None` for a key that was gone again when it was delivered.
pub(crate) type Contents = BTreeMap<(DbIndex, Vec<u8>), Option<(Digest, Option<Millis>)>>;

pub(crate) fn value_of(record: Readable<'_>) -> (Digest, Option<Millis>) {
    let mut digest = Digest::default();
    digest.then_value(record, Millis(i64::MIN));
    (digest, record.deadline())
}

/// Everything that is stored, with the keys that are due or hidden.
pub(crate) fn contents(keyspace: &Keyspace) -> Contents {
    let (settings, mut found) = (Settings::default(), Contents::new());
    for db in keyspace.stored_databases() {
        for slot in keyspace.occupied_slots(db) {
            let keys = keyspace.keys_in_slot(db, Slot::new(slot).unwrap(), usize::MAX);
            let mut view = keyspace.view_slots(&settings, db, &[slot], now());
            view.set_expiry_mode(ExpiryMode::Keep);
            found.extend(
                keys.into_iter().map(|key| ((db, key.clone()), view.record(&key).map(value_of))),
            );
        }
    }
    found
}

/// What a subscriber knows from the stream alone.
#[derive(Default)]
struct Mirror {
    keys: Mutex<Contents>,
    hidden: Mutex<SlotSet>,
}

impl Subscriber for Mirror {
    fn key_changed(
        &self,
        db: DbIndex,
        key: &[u8],
        change: KeyChange,
        record: Option<Readable<'_>>,
    ) {
        let name = (db, key.to_vec());
        let old = match change {
            KeyChange::Removed => self.keys.lock().remove(&name),
            _ => self.keys.lock().insert(name, record.map(value_of)),
        };
        assert_eq!(old.is_none(), change == KeyChange::Added, "{change:?} of {key:?}");
    }

    fn bulk_changed(&self, change: BulkChange<'_>) {
        let mut keys = self.keys.lock();
        match change {
            BulkChange::Flushed(flushed) => keys.retain(|(db, _), _| *db != flushed),
            BulkChange::Swapped(a, b) => {
                let other = |db| {
                    if db == a {
                        b
                    } else if db == b {
                        a
                    } else {
                        db
                    }
                };
                let old = std::mem::take(&mut *keys).into_iter();
                keys.extend(old.map(|((db, key), value)| ((other(db), key), value)));
            }
            BulkChange::Filled(records) => records(&mut |db, record| {
                keys.insert((db, record.key().to_vec()), Some(value_of(record)));
            }),
            BulkChange::Hidden(slots) => *self.hidden.lock() = slots.clone(),
        }
    }
}

/// Commands, with `K` and `L` for keys and `#` for a small number.
const COMMANDS: &str = "SET K #; SET K text#; SET K v EX 9000; SET K v NX; MSET K 1 L 2; APPEND K x; INCR K; INCRBYFLOAT K 0.5; \
    SETRANGE K 2000 #; SETBIT K # 1; BITFIELD K SET u4 0 #; BITOP AND K K L; GETDEL K; GETEX K PERSIST; PFADD K #; PFCOUNT K; \
    PFMERGE K L; GET K; DEL K L; EXPIRE K 900#; EXPIRE K -1; PERSIST K; RENAME K L; COPY K L REPLACE; COPY K L DB 1; MOVE K 1; \
    RPUSH K # 1; LPOP K; RPOP K 2; LSET K # x; LREM K 0 #; LTRIM K # -1; LINSERT K AFTER # y; LMOVE K L LEFT RIGHT; \
    SORT K ALPHA STORE L; SADD K # 1; SREM K #; SPOP K; SMOVE K L #; SINTERSTORE K K L; ZADD K # m#; ZINCRBY K # m#; ZREM K m#; \
    ZPOPMIN K; ZMPOP 2 K L MAX; ZREMRANGEBYSCORE K # 2; ZUNIONSTORE K 1 L; HSET K f# #; HSETNX K f# 1; HDEL K f#; \
    HINCRBY K f# #; HGETDEL K FIELDS 1 f#; HEXPIRE K 9000 FIELDS 1 f#; HPERSIST K FIELDS 1 f#; HLEN K; XADD K #-1 f v; \
    XDEL K #-1; XDELEX K IDS 1 #-1; XTRIM K MAXLEN #; XGROUP CREATE K g 0 MKSTREAM; XREADGROUP GROUP g c STREAMS K >; \
    EVAL redis.call('del',KEYS[1])return(redis.call('sadd',KEYS[1],#)) 1 K";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Cause {
    Command,
    Transaction,
    Replay,
    ExpiryOnAccess,
    KeySweep,
    FieldSweep,
    Eviction,
    Flush,
    Swap,
    Load,
    Adoption,
    Resync,
    SlotArrives,
    SlotLeaves,
}

const CAUSES: [Cause; 14] = {
    use Cause::*;
    [
        Command,
        Transaction,
        Replay,
        ExpiryOnAccess,
        KeySweep,
        FieldSweep,
        Eviction,
        Flush,
        Swap,
        Load,
        Adoption,
        Resync,
        SlotArrives,
        SlotLeaves,
    ]
};

fn answer(server: &Server, session: &mut Session, line: &str) -> String {
    session.out.clear();
    assert!(run_as_sent(session, server, line));
    String::from_utf8_lossy(&session.out).into_owned()
}

/// Ends a WATCH, and returns whether it aborted the transaction.
fn is_aborted(server: &Server, watcher: &mut Session) -> bool {
    answer(server, watcher, "MULTI");
    answer(server, watcher, "EXEC") == "*-1\r\n"
}

/// A server with a subscriber, and another from which it gets snapshots.
struct Scene {
    server: Server,
    source: Server,
    mirror: Arc<Mirror>,
    rng: Rng,
}

impl Scene {
    /// A few keys, of which some share a slot.
    fn key(&mut self) -> String {
        format!("{{{}}}{}", self.rng.below(3), self.rng.below(2))
    }

    /// Some related commands on one key, so that they often find the type that they need.
    fn lines(&mut self, key: &str) -> Vec<String> {
        let all: Vec<&str> = COMMANDS.split("; ").collect();
        let first = self.rng.below_usize(all.len());
        let line = |_| {
            let template = all[(first + self.rng.below_usize(6)) % all.len()];
            let words = template.split(' ').map(|word| match word {
                "K" => key.to_owned(),
                "L" => self.key(),
                _ => word.replace('#', &self.rng.below(3).to_string()),
            });
            words.collect::<Vec<_>>().join(" ")
        };
        (0..6).map(line).collect()
    }

    fn check(&self, after: &str) {
        assert_eq!(
            *self.mirror.keys.lock(),
            contents(&self.server.node.engine.keyspace),
            "after {after}"
        );
    }

    fn run(&self, line: &str) {
        answer(&self.server, &mut new_session(now()), line);
        self.check(line);
    }

    /// Runs a command while its key is watched: a different value must abort the transaction.
    fn run_watched(&self, key: &str, line: &str) {
        let (server, mut watcher) = (&self.server, new_session(now()));
        answer(server, &mut watcher, &format!("WATCH {key}"));
        let value = || contents(&server.node.engine.keyspace).remove(&(DbIndex(0), key.into()));
        let before = value();
        self.run(line);
        assert!(is_aborted(server, &mut watcher) || value() == before, "{line}");
    }

    /// Applies lines as a replica or the target of a slot move does, which keeps what is due.
    fn replay(&self, key: &str, lines: &[&str]) {
        for line in lines {
            let line = line.replace(" K", &format!(" {key}"));
            assert!(play(&self.server, &[&line]).0[0].is_ok(), "{line}");
            self.check(&line);
        }
    }

    /// A snapshot of the source after some more commands, of all keys or of some.
    fn snapshot(&mut self, only: Option<&HashSet<KeyFingerprint>>) -> Vec<u8> {
        let key = self.key();
        for line in self.lines(&key) {
            answer(&self.source, &mut new_session(now()), &line);
        }
        let (source, mut file) = (&self.source, Vec::new());
        let mut snapshot = source.node.engine.keyspace.begin_snapshot().unwrap();
        let version = larder_persist::rdb::Version::REDIS_FIELD_TTL;
        let options = Options { version, ..Options::default() };
        match only {
            Some(only) => rdb_file::write_changes(
                source,
                &mut snapshot,
                only,
                options,
                &[],
                &mut file,
                |_, _| {},
            ),
            None => rdb_file::write(source, &mut snapshot, options, &[], &mut file, |_, _| Ok(())),
        }
        .unwrap();
        file
    }

    /// Works on a locked key without a command, as the server's own jobs do.
    fn with_view(&self, key: &str, moment: Millis, work: impl FnOnce(&mut View<'_>)) {
        let (server, slot) = (&self.server, Slot::of_key(key.as_bytes()).get());
        let mut view = server.node.engine.keyspace.view_slots(
            &server.node.engine.settings,
            DbIndex(0),
            &[slot],
            moment,
        );
        work(&mut view);
        reporting::publish_changes(&server.node.engine, &mut view, 0, &mut Vec::new());
    }

    fn sweep(&self, key: &str) {
        let later = now().saturating_add(1000);
        let due = Due::between(Tick::begun(now().saturating_add(-1000)), Tick::begun(later));
        self.with_view(key, later, |view| _ = view.sweep(&due, None));
    }

    fn hide(&self, slot: Option<Slot>) {
        let hidden: SlotSet = slot.into_iter().collect();
        self.server.node.engine.keyspace.hide(&hidden);
        assert_eq!(*self.mirror.hidden.lock(), hidden);
    }

    /// Makes a key or a field due where the cause needs one.
    fn prepare(&self, cause: Cause, key: &str) {
        match cause {
            Cause::ExpiryOnAccess | Cause::KeySweep => self.replay(key, &["PEXPIREAT K 1"]),
            Cause::FieldSweep => {
                self.replay(key, &["DEL K", "HSET K f0 1 f1 1", "HPEXPIREAT K 1 FIELDS 1 f0"]);
            }
            _ => {}
        }
    }

    fn apply(&mut self, cause: Cause, key: &str) {
        let (lines, slot) = (self.lines(key), Slot::of_key(key.as_bytes()));
        match cause {
            Cause::Command => lines.iter().for_each(|line| self.run_watched(key, line)),
            Cause::Transaction => {
                let mut session = new_session(now());
                for line in
                    ["MULTI"].into_iter().chain(lines.iter().map(String::as_str)).chain(["EXEC"])
                {
                    answer(&self.server, &mut session, line);
                }
            }
            Cause::Replay => self.replay(key, &["DEL K", "RPUSH K 0 1 2"]),
            Cause::ExpiryOnAccess => self.run(&format!("TYPE {key}")),
            Cause::KeySweep | Cause::FieldSweep => self.sweep(key),
            Cause::Eviction => {
                self.with_view(key, now(), |view| _ = view.evict(key.as_bytes(), None))
            }
            Cause::Flush => self.run("FLUSHDB"),
            Cause::Swap => self.run("SWAPDB 0 1"),
            Cause::Load => {
                let file = self.snapshot(None);
                databases::flush_all(&self.server, now(), true);
                rdb_file::load(&self.server, &file[..], rdb_file::Due::Keep).unwrap();
            }
            Cause::Adoption => {
                let (file, beside) =
                    (self.snapshot(None), self.server.node.engine.keyspace.beside());
                rdb_file::load_beside(&self.server, &beside, &file[..]).unwrap();
                self.check("a load beside");
                databases::replace(&self.server, &beside, now(), true);
            }
            Cause::Resync => {
                let only = [key, &self.key()].map(|key| KeyFingerprint::of(key.as_bytes()));
                let file = self.snapshot(Some(&only.into()));
                rdb_file::load_changes(&self.server, &file[..]).unwrap();
            }
            Cause::SlotArrives => {
                self.hide(Some(slot));
                self.replay(key, &["DEL K", "ZADD K 0 m0 1 m1"]);
                self.hide(None);
            }
            Cause::SlotLeaves => {
                self.hide(Some(slot));
                slots::delete_all_in(&self.server, &[slot].into_iter().collect());
                self.hide(None);
            }
        }
    }
}

#[test]
fn a_subscriber_rebuilds_the_keys_from_the_stream_alone() {
    let mut effective = HashSet::new();
    for seed in 0..4 {
        let mut scene = Scene {
            server: server(),
            source: server(),
            mirror: Arc::default(),
            rng: Rng::new(seed),
        };
        answer(&scene.server, &mut new_session(now()), "SET earlier 1");
        scene.server.node.engine.keyspace.observe_all(seed % 2 == 1);
        scene.server.node.engine.keyspace.subscribe(scene.mirror.clone());
        for step in 0..300 {
            let any = CAUSES[scene.rng.below_usize(CAUSES.len())];
            let (cause, key) = (if step % 3 == 0 { any } else { Cause::Command }, scene.key());
            scene.prepare(cause, &key);
            let before = contents(&scene.server.node.engine.keyspace);
            scene.apply(cause, &key);
            scene.check(&format!("{cause:?} in step {step} of seed {seed}"));
            if before != *scene.mirror.keys.lock() {
                effective.insert(cause);
            }
        }
    }
    assert_eq!(effective, CAUSES.into(), "each cause has changed something");
}

/// What a command does to a WATCH of its key, to the journal and to a subscriber.
#[derive(Debug, PartialEq, Eq)]
struct Noticed {
    aborts: bool,
    is_propagated: bool,
    is_delivered: bool,
}

#[derive(Default)]
struct Counter(Mutex<usize>);

impl Subscriber for Counter {
    fn key_changed(&self, _: DbIndex, _: &[u8], _: KeyChange, _: Option<Readable<'_>>) {
        *self.0.lock() += 1;
    }

    fn bulk_changed(&self, _: BulkChange<'_>) {}
}

/// Each case is the commands that make the key `k`, and then the command under test.
fn assert_noticed(cases: &[&str], expected: &Noticed) {
    let (server, counter) = (server(), Arc::new(Counter::default()));
    server.set_journal(Mode::Own, Some(Offset(0)));
    server.node.engine.keyspace.subscribe(counter.clone());
    let (mut session, mut watcher) = (new_session(now()), new_session(now()));
    for case in cases {
        let (setup, line) = case.rsplit_once("; ").unwrap();
        for line in ["DEL k other"].into_iter().chain(setup.split("; ")) {
            assert!(!answer(&server, &mut session, line).starts_with('-'), "{line}");
        }
        answer(&server, &mut watcher, "WATCH k");
        let (end, delivered) = (server.node.engine.journal.end(), *counter.0.lock());
        answer(&server, &mut session, line);
        let noticed = Noticed {
            is_propagated: server.node.engine.journal.end() != end,
            is_delivered: *counter.0.lock() != delivered,
            aborts: is_aborted(&server, &mut watcher),
        };
        assert_eq!(&noticed, expected, "{case}");
    }
}

#[test]
fn a_write_command_that_changes_nothing_is_not_noticed() {
    let cases = [
        "SADD k a; SADD k a",
        "SADD k a; SREM k b",
        "SADD k a; SPOP k 0",
        "SADD k a; SMOVE k other b",
        "SADD k a; LPUSH k a",
        "HSET k f 1; HDEL k g",
        "HSET k f 1; HSETNX k f 2",
        "HSET k f 1; HGETDEL k FIELDS 1 g",
        "HSET k f 1; HPERSIST k FIELDS 1 f",
        "HSET k f 1; HEXPIRE k 100 XX FIELDS 1 f",
        "HSET k f 1; HGETEX k PERSIST FIELDS 1 f",
        "HSET k f x; HINCRBY k f 1",
        "RPUSH k a; LREM k 0 b",
        "RPUSH k a; LINSERT k BEFORE b c",
        "RPUSH k a; LSET k 5 b",
        "RPUSH k a; LPOP k 0",
        "ZADD k 1 a; ZADD k 1 a",
        "ZADD k 1 a; ZADD k GT 0 a",
        "ZADD k inf a; ZINCRBY k -inf a",
        "ZADD k 1 a; ZREM k b",
        "ZADD k 1 a; ZPOPMIN k 0",
        "ZADD k 1 a; ZREMRANGEBYSCORE k 5 6",
        "SET k a; SET k b NX",
        "SET k a; INCR k",
        "SET k a; PERSIST k",
        "SET k a; RENAME k k",
        "SETBIT k 1 1; SETBIT k 1 1",
        "SETBIT k 90000 1; SETBIT k 1 0",
        "SETBIT k 1 1; BITFIELD k SET u1 1 1",
        "PFADD k a; PFADD k a",
        "XADD k 1-1 f v; XDEL k 2-2",
        "XADD k 1-1 f v; XTRIM k MAXLEN 5",
        "XADD k 1-1 f v; XADD k 1-1 f v",
    ];
    assert_noticed(&cases, &Noticed { aborts: false, is_propagated: false, is_delivered: false });
}

#[test]
fn watchers_see_what_they_see_in_redis() {
    let quiet = [
        "SET k a; BITFIELD k OVERFLOW FAIL INCRBY u2 100 5",
        "DEL k; BITFIELD k OVERFLOW FAIL INCRBY u2 100 5",
        "SADD k a; SADD other a; SMOVE other k a",
    ];
    assert_noticed(&quiet, &Noticed { aborts: false, is_propagated: true, is_delivered: true });
    let touched = ["RPUSH k a; LTRIM k 0 -1"];
    assert_noticed(&touched, &Noticed { aborts: true, is_propagated: false, is_delivered: false });
    let rewritten =
        ["SET k a; SET k a", "HSET k f 1; HSET k f 1", "DEL k; XGROUP CREATE k g 0 MKSTREAM"];
    assert_noticed(&rewritten, &Noticed { aborts: true, is_propagated: true, is_delivered: true });
}

#[test]
fn watchers_see_changes_of_consumer_groups_as_in_valkey() {
    let cases = [
        "XADD k 1-1 f v; XSETID k 5-5",
        "XADD k 1-1 f v; XGROUP CREATE k g 0",
        "XADD k 1-1 f v; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >",
        "XADD k 1-1 f v; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >; XACK k g 1-1",
    ];
    assert_noticed(&cases, &Noticed { aborts: true, is_propagated: true, is_delivered: true });
}
