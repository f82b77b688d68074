//! Saves that come to nothing: what others feel of it.

use larder_cluster::replication::Offset;
use larder_engine::restrictions::Restriction;
use larder_persist::rdb;
use larder_persist::rdb::Version;

use super::*;
use crate::durability::apply::tests::{play, server_with};
use crate::durability::journal::Mode;
use crate::server::Server;

/// A server whose file cannot be written, which takes it a moment to find out.
fn server() -> Arc<Server> {
    let mut config = Config::default();
    config.dbfilename = "no-such-folder/dump.rdb".to_owned();
    config.rdb_key_save_delay = 10_000;
    let server = Arc::new(server_with(config));
    play(&server, &["SET a 1"]);
    server
}

/// Its thread waits for the exclusive section in which it is given up.
#[test]
fn a_save_that_begins_anew_does_not_hold_up_the_end() {
    let server = server();
    play(&server, &["HSET h f v", "HPEXPIREAT h 99999999999999 FIELDS 1 f"]);
    start(&(Arc::clone(&server) as _)).expect("a thread");
    let ended = server.node.exclusively(|_| {
        begin(&*server, 0).expect("begun");
        while server.durability.saves.version(&server.node.config()) == Version::DEFAULT {
            std::thread::sleep(Duration::from_millis(1));
        }
        save_before_end(&*server, 0)
    });
    assert!(matches!(ended, Err(SaveError::Io(_))), "{ended:?}");
}

/// As with Redis, where a child that fails is one in the background.
#[test]
fn only_a_save_in_the_background_stops_writes() {
    let server = server();
    let failed = server.node.exclusively(|_| save_now(&*server, 0));
    assert!(matches!(failed, Err(SaveError::Io(_))), "{failed:?}");
    assert!(server.durability.saves.last().ok && !server.durability.saves.have_failed());
    start(&(Arc::clone(&server) as _)).expect("a thread");
    for (given_up, stops) in [(true, false), (false, true)] {
        server.node.exclusively(|_| {
            begin(&*server, 0).expect("begun");
            if given_up {
                server.durability.saves.give_up();
            }
        });
        while server.durability.saves.is_running() {
            std::thread::sleep(Duration::from_millis(1));
        }
        assert_eq!(
            (server.durability.saves.have_failed(), !server.durability.saves.last().ok),
            (stops, stops)
        );
    }
}

/// The file has all data, the keyspace a part of it.
#[test]
fn nothing_is_saved_while_data_is_loading() {
    let server = server();
    start(&(Arc::clone(&server) as _)).expect("a thread");
    server.node.engine.restrictions.set(Restriction::Loading, true);
    let begun = server.node.exclusively(|_| begin(&*server, 0));
    assert!(matches!(begun, Err(SaveError::Busy)), "{begun:?}");
    server.durability.saves.schedule();
    let is_due_after = |loads: bool| {
        server.node.engine.restrictions.set(Restriction::Loading, loads);
        tick(&*server);
        server.durability.saves.scheduled.load(Ordering::Acquire)
    };
    assert_eq!([true, false].map(is_due_after), [true, false], "it is made up for");
}

#[test]
fn what_replicas_heard_after_the_last_save_is_in_the_file() {
    let server = server();
    server.set_journal(Mode::Own, Some(Offset(1000)));
    // As after a save for the end.
    server.durability.saves.end(Some(1), true);
    server.durability.saves.ended_at.store(1000, Ordering::Release);
    assert!(save_at_end(&*server).is_ok());
    server.node.engine.journal.append_stream_only(b"a message");
    let ended = save_at_end(&*server);
    assert!(matches!(ended, Err(SaveError::Io(_))), "it tries to save: {ended:?}");
}

#[test]
fn a_replica_saves_anew_after_its_primary_flushed_all() {
    let server = server();
    play(&server, &["FLUSHDB"]);
    assert!(!server.durability.saves.scheduled.load(Ordering::Acquire));
    play(&server, &["FLUSHALL"]);
    assert!(server.durability.saves.scheduled.load(Ordering::Acquire));
}

/// Redis 7.0 could not follow otherwise: it reads no newer version.
#[test]
fn the_usual_version_comes_back_when_it_can_hold_the_data() {
    let server = server_with(Config::default());
    let write = || {
        let mut snapshot = server
            .node
            .exclusively(|_| server.node.engine.keyspace.begin_snapshot())
            .expect("a lane");
        let options = rdb::Options {
            version: server.durability.saves.version(&server.node.config()),
            ..rdb::Options::default()
        };
        let (mut sink, all) = (io::sink(), |_, _| Ok(()));
        let written = rdb_file::write(&server, &mut snapshot, options, &[], &mut sink, all);
        rdb_file::finish(&server.node.engine, snapshot);
        if let Err(error) = &written {
            server.durability.saves.note_failure(error);
        }
        (written.is_ok(), server.durability.saves.version(&server.node.config()))
    };
    play(&server, &["HSET h f v", "HPEXPIREAT h 99999999999999 FIELDS 1 f"]);
    assert_eq!(write(), (false, Version::Redis(12)));
    assert_eq!(write(), (true, Version::Redis(12)));
    play(&server, &["DEL h"]);
    assert_eq!(write(), (true, Version::DEFAULT));
}

#[test]
fn save_points_hold_after_the_clock_was_set_back() {
    let mut config = Config::default();
    (config.dbfilename, config.save) = ("no-such-folder/dump.rdb".to_owned(), vec![(3600, 1)]);
    let server = Arc::new(server_with(config));
    play(&server, &["SET a 1"]);
    start(&(Arc::clone(&server) as _)).expect("a thread");
    server.durability.saves.last.lock().at_s = now().0 / 1000 + 7200;
    tick(&*server);
    while server.durability.saves.is_running() {
        std::thread::sleep(Duration::from_millis(1));
    }
    assert!(server.durability.saves.last().ended.is_some(), "one began");
}
