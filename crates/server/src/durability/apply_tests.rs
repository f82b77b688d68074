//! Streams, repeated on a server without workers.

use larder_base::time::Millis;
use larder_cluster::replication::Offset;
use larder_protocol::encode::encode_command;

use super::*;
use crate::config::Config;
use crate::control::table;
use crate::durability::journal::Mode;
use crate::node::listening::BoundListeners;
use crate::node::memory::{AllocatorFigures, MemoryProbe};
use crate::server::Server;

pub(crate) fn server() -> Server {
    server_with(Config::default())
}

pub(crate) fn server_with(config: Config) -> Server {
    let commands = table::command_set(&config.renamed_commands);
    Server::new(
        config,
        Default::default(),
        commands,
        BoundListeners::default(),
        Vec::new(),
        NO_MEMORY,
        [1, 2],
    )
}

/// An allocator that reports no memory in use.
pub(crate) const NO_MEMORY: MemoryProbe = MemoryProbe {
    used: || 0,
    // With this estimate, `used` always decides.
    estimate: || usize::MAX,
    set_working: |_| (),
    in_progress: || 0,
    own_in_progress: || 0,
    observe: || (),
    observed: |_| 0,
    allocator: "none",
    figures: AllocatorFigures::default,
    report: String::new,
    purge: || (),
    age_spare: || (),
    flush_cache: || (),
    make_huge: || (),
    pause_huge: |_| (),
};

/// Repeats these lines; returns what each was, and the bytes that it was in the stream.
pub(crate) fn play(server: &Server, lines: &[&str]) -> (Vec<Result<Applied, String>>, Vec<u8>) {
    let mut applier = Applier::new(server, DbIndex(0));
    let mut applier_state = server.node.applier_state.lock();
    let mut stream = Vec::new();
    let mut results = Vec::new();
    for line in lines {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let mut raw = Vec::new();
        encode_command(&mut raw, &words);
        stream.extend_from_slice(&raw);
        let result = applier.apply(&mut applier_state, Args::new(&words), &raw);
        results.push(result.map_err(|error| error.to_string()));
    }
    (results, stream)
}

fn text(server: &Server, db: u8, key: &str) -> Option<String> {
    let at = server.node.engine.keyspace.locate(key.as_bytes());
    let mut view =
        server.node.engine.keyspace.view(&server.node.engine.settings, DbIndex(db), &[at], now());
    let text = view.read_string(key.as_bytes()).expect("a string")?;
    Some(String::from_utf8_lossy(&text.to_vec()).into_owned())
}

fn recorded(server: &Server) -> Vec<u8> {
    let parts = server.node.engine.journal.read(Offset(0), usize::MAX).expect("within reach");
    parts.iter().flat_map(|part| part.bytes().to_vec()).collect()
}

#[test]
fn a_stream_is_repeated_and_passed_on_byte_by_byte() {
    let server = server();
    server.set_journal(Mode::Follows, Some(Offset(0)));
    let lines = [
        "SELECT 3",
        "SET a 1",
        "INCR a",
        "PING",
        "MULTI",
        "SET b x",
        "SELECT 4",
        "SET c y",
        "EXEC",
        "REPLCONF GETACK *",
        "SWAPDB 3 5",
        "SET d z",
        "PUBLISH channel message",
        "MULTI",
        "FLUSHDB",
        "SET e 1",
        "EXEC",
    ];
    let (results, stream) = play(&server, &lines);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!((&results[3], &results[9]), (&Ok(Applied::Ping), &Ok(Applied::GetAck)));
    assert_eq!(text(&server, 5, "a").as_deref(), Some("2"));
    assert_eq!(text(&server, 5, "b").as_deref(), Some("x"));
    assert_eq!(text(&server, 4, "c"), None, "flushed by the last transaction");
    assert_eq!(text(&server, 4, "e").as_deref(), Some("1"));
    assert_eq!(recorded(&server), stream);
    assert_eq!(server.node.engine.journal.database(), Some(DbIndex(4)));
    let reader = server.node.engine.journal.join(Offset(0)).expect("the beginning");
    let marks = reader.marks(&server.node.engine.journal, Offset(0)).expect("current");
    assert_eq!(marks.hidden.len(), 3, "PING, GETACK and the message are in no log");
}

#[test]
fn a_transaction_that_is_given_up_selects_nothing() {
    let server = server();
    server.set_journal(Mode::Follows, Some(Offset(0)));
    let mut applier = Applier::new(&server, DbIndex(2));
    let mut applier_state = server.node.applier_state.lock();
    let mut play = |applier: &mut Applier<'_>, words: &[&[u8]]| {
        let mut raw = Vec::new();
        encode_command(&mut raw, words);
        applier.apply(&mut applier_state, Args::new(words), &raw).expect("repeated");
    };
    play(&mut applier, &[b"MULTI"]);
    play(&mut applier, &[b"SELECT", b"7"]);
    play(&mut applier, &[b"SET", b"a", b"1"]);
    applier.give_up_transaction();
    // The next link begins before the transaction: there the stream was in the database before it.
    assert!(!applier.is_in_transaction());
    play(&mut applier, &[b"SET", b"b", b"2"]);
    drop(applier_state);
    assert_eq!(text(&server, 7, "b"), None);
    assert_eq!(text(&server, 2, "b").as_deref(), Some("2"));
    assert_eq!(server.node.engine.journal.database(), Some(DbIndex(2)));
}

#[test]
fn what_is_due_lives_until_the_stream_says_so() {
    let server = server();
    server.set_journal(Mode::Follows, Some(Offset(0)));
    let lines = [
        "SET n 5 PXAT 1000",
        "INCR n",
        "PEXPIREAT n 2000",
        "HSET h f 1",
        "HPEXPIREAT h 1000 FIELDS 1 f",
        "HINCRBY h f 2",
    ];
    let (results, _) = play(&server, &lines);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(text(&server, 0, "n"), None, "hidden from clients");
    assert_eq!(server.node.engine.keyspace.len(DbIndex(0)), 2, "but not deleted");
    let (results, _) =
        play(&server, &["RENAME n m", "HSETEX h FXX KEEPTTL FIELDS 1 f 3", "PERSIST m"]);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(text(&server, 0, "m").as_deref(), Some("6"));
    let (results, _) = play(&server, &["HPERSIST h FIELDS 1 f"]);
    assert_eq!(results, [Ok(Applied::Done)]);
    let mut view =
        server.node.engine.keyspace.view_all(&server.node.engine.settings, DbIndex(0), now());
    let hash = view.read::<larder_store::Hash>(b"h").expect("a hash").expect("there");
    assert!(hash.get(b"f", now()).is_some_and(|value| value.is(b"3")));
}

#[test]
fn what_has_no_place_in_a_stream_is_refused() {
    let server = server();
    server.set_journal(Mode::Follows, Some(Offset(0)));
    let lines = [
        "NOSUCH a",
        "SET a",
        "CONFIG GET x",
        "EXEC",
        "SELECT 99",
        "SWAPDB 0 99",
        "LPUSH l a",
        "INCR l",
    ];
    let (results, _) = play(&server, &lines);
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    assert_eq!(
        errors,
        [
            "unknown command 'NOSUCH'",
            "bad arguments of 'set'",
            "command 'config' has no place in a log or stream",
            "command 'exec' has no place in a log or stream",
            "bad arguments of 'select'",
            "bad arguments of 'swapdb'",
            "command 'incr' failed: WRONGTYPE Operation against a key holding the wrong kind of value",
        ]
    );
    // Only what has its place in the history nevertheless.
    let mut failed = Vec::new();
    encode_command(&mut failed, &[b"LPUSH".as_slice(), b"l", b"a"]);
    encode_command(&mut failed, &[b"INCR".as_slice(), b"l"]);
    assert_eq!(recorded(&server), failed);
}

#[test]
fn changed_keys_alone_bring_a_copy_up_to_date() {
    use crate::durability::changed::KeyFingerprint;
    use crate::durability::rdb_file;
    use larder_persist::rdb::{Options, Version};

    let (ours, copy) = (server(), server());
    let many: Vec<String> = (0..2000).map(|n| format!("SET key:{n} {n}")).collect();
    let mut lines: Vec<&str> = many.iter().map(String::as_str).collect();
    lines.extend(["SADD s a b c", "SELECT 3", "SET key:5 other"]);
    for server in [&ours, &copy] {
        let (results, _) = play(server, &lines);
        assert!(results.iter().all(Result::is_ok));
    }
    let later = ["SET key:7 new", "DEL key:8", "SADD s d", "SET fresh 1", "SELECT 3", "DEL key:5"];
    play(&ours, &later);
    let tags =
        ["key:7", "key:8", "s", "fresh", "key:5"].map(|key| KeyFingerprint::of(key.as_bytes()));
    let tags = tags.into_iter().collect();
    let mut snapshot =
        ours.node.exclusively(|_| ours.node.engine.keyspace.begin_snapshot()).expect("a lane");
    let options = Options { version: Version::DEFAULT, compress: false, checksum: true };
    let mut wire = Vec::new();
    rdb_file::write_changes(
        &ours,
        &mut snapshot,
        &tags,
        options,
        &[("a", "b")],
        &mut wire,
        |_, _| {},
    )
    .expect("written");
    assert!(wire.len() < 400, "{} bytes for five of two thousand keys", wire.len());
    let loaded = rdb_file::load_changes(&copy, wire.as_slice()).expect("loaded");
    assert_eq!((loaded.keys, loaded.note("a")), (4, Some(&b"b"[..])));
    for key in (0..2000).map(|n| format!("key:{n}")).chain(["fresh".to_owned()]) {
        assert_eq!(text(&ours, 0, &key), text(&copy, 0, &key), "{key}");
    }
    assert_eq!(text(&copy, 3, "key:5"), None);
    let mut view =
        copy.node.engine.keyspace.view_all(&copy.node.engine.settings, DbIndex(0), now());
    assert_eq!(view.read::<larder_store::Set>(b"s").expect("a set").expect("there").len(), 4);
}

#[test]
fn commands_that_reach_other_databases_are_repeated_alone_and_in_transactions() {
    let server = server();
    server.set_journal(Mode::Follows, Some(Offset(0)));
    let lines = [
        "SELECT 1",
        "SET a 1",
        "COPY a b DB 2",
        "MULTI",
        "INCR a",
        "COPY a c DB 3",
        "MOVE a 4",
        "EXEC",
        "RPUSH l 3 1 2",
        "SORT l STORE sorted",
    ];
    let (results, stream) = play(&server, &lines);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(text(&server, 2, "b").as_deref(), Some("1"));
    assert_eq!(text(&server, 3, "c").as_deref(), Some("2"));
    assert_eq!(text(&server, 4, "a").as_deref(), Some("2"));
    assert_eq!(text(&server, 1, "a"), None);
    assert_eq!(recorded(&server), stream);
}

/// A primary may allow longer texts, and so may have this server when it wrote its log.
#[test]
fn texts_are_as_long_as_they_were() {
    let config = Config::default().set(&[(b"proto-max-bulk-len", b"1mb")]);
    let server = server_with(config.expect("an option").0);
    let lines = [
        "SETRANGE a 2000000 x",
        "APPEND a y",
        "SETBIT b 16000000 1",
        "BITFIELD b SET u8 #2000001 1",
    ];
    let (results, _) = play(&server, &lines);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(text(&server, 0, "a").map(|text| text.len()), Some(2_000_002));
}

#[test]
fn an_exchange_of_databases_lets_no_watched_key_go_unheard() {
    let server = server();
    server.set_journal(Mode::Own, Some(Offset(0)));
    let at = server.node.engine.keyspace.locate(b"k");
    let mut view = server.node.engine.keyspace.view(
        &server.node.engine.settings,
        DbIndex(0),
        &[at],
        Millis(0),
    );
    view.set_string(b"k", b"v", larder_store::Deadline::At(Millis(1)));
    drop(view);
    // In the other database it is watched: that it is due is found out only after the exchange.
    server.node.engine.watch.add(DbIndex(1), b"k", &std::sync::Arc::default());
    crate::durability::databases::swap(
        &server.node.engine,
        DbIndex(0),
        DbIndex(1),
        now(),
        &mut Vec::new(),
    );
    assert_eq!(server.node.engine.keyspace.len(DbIndex(1)), 0);
    let told = String::from_utf8(recorded(&server)).expect("text");
    assert!(
        told.contains("SELECT\r\n$1\r\n0\r\n") && told.contains("UNLINK\r\n$1\r\nk\r\n"),
        "{told}"
    );
}

/// The link was looked at before the state was let go for the exclusive section: this server may be a primary since.
#[test]
fn what_comes_over_an_old_link_flushes_nothing() {
    let server = server();
    server.set_journal(Mode::Follows, Some(Offset(0)));
    let (_, stream) = play(&server, &["SET a 1"]);
    let mut applier = Applier::new(&server, DbIndex(0));
    applier.serve_link(server.replication.state().generation);
    server.replication.state().generation += 1;
    let mut applier_state = server.node.applier_state.lock();
    let mut play = |line: &str| {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        applier.apply(&mut applier_state, Args::new(&words), b"raw")
    };
    assert!(matches!(play("FLUSHALL"), Err(ApplyError::Outdated)));
    assert!(matches!(play("MOVE a 1"), Err(ApplyError::Outdated)));
    assert!(["MULTI", "SELECT 3", "SWAPDB 0 1"].iter().all(|line| play(line).is_ok()));
    assert!(matches!(play("EXEC"), Err(ApplyError::Outdated)));
    drop(applier_state);
    assert_eq!(applier.database(), DbIndex(0), "as before the transaction");
    assert_eq!(text(&server, 0, "a").as_deref(), Some("1"));
    assert_eq!(recorded(&server), stream);
}

/// Enough bytes that a snapshot saves the set member by member instead of copying it.
fn members_of_a_big_set() -> Vec<String> {
    (0..2000).map(|number| format!("member:{number:0128}")).collect()
}

/// Within the exclusive section a slot is locked only when it is looked at, and a snapshot looks meanwhile.
#[test]
fn a_collection_that_is_renamed_is_found_by_who_saves_it() {
    let server = server();
    let members = members_of_a_big_set();
    play(&server, &[&format!("SADD a {}", members.join(" "))]);
    let mut snapshot =
        server.node.exclusively(|_| server.node.engine.keyspace.begin_snapshot()).expect("a lane");
    let mut shown = 0;
    let mut step = || {
        snapshot.step(&server.node.engine.keyspace, 100, &mut |item| {
            shown += usize::from(matches!(item, larder_store::snapshot::Item::Member(..)));
        })
    };
    assert!((0..10).all(|_| step()));
    let (results, _) = play(&server, &["MULTI", "SWAPDB 5 6", "RENAME a b", "RENAME b c", "EXEC"]);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    while step() {}
    assert_eq!(shown, 2000);
}

#[test]
fn a_flush_disturbs_nobody_who_writes_the_data_down() {
    use crate::durability::rdb_file::{self, Due};
    use larder_persist::rdb::{Options, Version};

    let (server, copy) = (server(), self::server());
    let members = members_of_a_big_set();
    play(&server, &["SET a 1", &format!("SADD s {}", members.join(" "))]);
    let mut snapshot =
        server.node.exclusively(|_| server.node.engine.keyspace.begin_snapshot()).expect("a lane");
    let options = Options { version: Version::DEFAULT, compress: false, checksum: true };
    let mut file = Vec::new();
    let written = rdb_file::write(&server, &mut snapshot, options, &[], &mut file, |begun, _| {
        if begun == 1 {
            play(&server, &["FLUSHDB", "SET a 2"]);
        }
        Ok(())
    });
    written.expect("the data of its cut");
    rdb_file::load(&copy, file.as_slice(), Due::Keep).expect("whole");
    assert_eq!(
        (text(&copy, 0, "a").as_deref(), copy.node.engine.keyspace.len(DbIndex(0))),
        (Some("1"), 2)
    );
    assert_eq!(text(&server, 0, "a").as_deref(), Some("2"));
}

/// Valkey does the same at its start: another node has these keys.
#[test]
fn keys_of_slots_that_were_being_imported_are_passed_over() {
    use crate::durability::rdb_file::{self, Due};
    let slot = larder_base::slot::Slot::of_key(b"a").index().to_be_bytes();
    let length = [0x40 | slot[slot.len() - 2], slot[slot.len() - 1]];
    let import = [&[243, 40][..], &[b'n'; 40], &[1], &length, &length].concat();
    let file = [b"VALKEY080", &import[..], b"\0\x01a\x01v\0\x01b\x01v\xff", &[0; 8]].concat();
    for (due, a) in [(Due::Skip, None), (Due::Keep, Some("v"))] {
        let server = server();
        rdb_file::load(&server, file.as_slice(), due).expect("whole");
        assert_eq!(text(&server, 0, "a").as_deref(), a);
        assert_eq!(text(&server, 0, "b").as_deref(), Some("v"));
    }
}
