//! The thread of the AOF, step by step, on a server without workers.

use std::path::PathBuf;
use std::sync::mpsc::RecvTimeoutError::Timeout;

use larder_engine::restrictions::Restriction;
use larder_store::DbIndex;

use super::*;
use crate::client::connection::Client;
use crate::durability::aof_state::LAG_BYTES_MAX;
use crate::durability::apply::tests::{server, server_with};
use crate::server::Server;
use crate::system::clock::now;
use larder_persist::aof::set::TEMPORARY;

fn writer(server: &Arc<Server>) -> Writer {
    Writer {
        server: Arc::clone(server) as _,
        lending: Arc::clone(&server.aof_lending),
        log: None,
        rewrite: None,
        failed: None,
        not_before: Instant::now(),
        owed: false,
        reloads: Vec::new(),
        unread: false,
    }
}

#[test]
fn nobody_waits_for_a_place_in_a_journal_that_is_no_more() {
    let mut config = Config::default();
    config.appenddirname = format!("test-{}", std::process::id());
    let server = Arc::new(server_with(config.clone()));
    let mut client = Client::unconnected(crate::system::clock::now());
    (client.session.delivery.depends.seen, client.session.delivery.depends.wrote) =
        (Offset(1 << 40), Offset(1 << 40));
    server.node.applier_state.lock().add_client(Box::new(client));
    let mut writer = writer(&server);
    writer.begin();
    writer.complete();
    server.durability.gate.promise(Watermark::Disk, Promise::All);
    let applier_state = server.node.applier_state.lock();
    let client = applier_state.clients[0].client.as_ref().expect("the same");
    assert_eq!(
        server.durability.gate.passage(client.session.delivery.depends, now()),
        crate::durability::gate::Passage::Open
    );
    std::fs::remove_dir_all(&config.appenddirname).expect("the log");
}

/// It reads no further then: see `replication::primary_link`.
#[test]
fn a_replicas_log_goes_on_where_the_disk_failed() {
    let mut config = Config::default();
    config.appenddirname = format!("test-replica-{}", std::process::id());
    let server = Arc::new(server_with(config.clone()));
    server.set_journal(Mode::Follows, Some(Offset(0)));
    let mut writer = writer(&server);
    writer.begin();
    writer.complete();
    for _ in 0..=LAG_BYTES_MAX >> 20 {
        server.node.engine.journal.append_raw(DbIndex(0), &vec![0; 1 << 20]);
    }
    writer.fail(&io::Error::from(io::ErrorKind::StorageFull));
    assert!(
        server.durability.gate.is_failing()
            && server.durability.log_lags(&server.node.engine.journal)
    );
    // The disk works again.
    assert!(writer.turn(&server.node.config()).is_ok());
    assert!(
        !server.durability.gate.is_failing()
            && !server.durability.log_lags(&server.node.engine.journal)
    );
    assert_eq!(server.durability.gate.durable(), server.node.engine.journal.end());
    std::fs::remove_dir_all(&config.appenddirname).expect("the log");
}

#[test]
fn keep_alives_that_a_replicas_log_lacks_count_as_on_disk() {
    let mut config = Config::default();
    config.appenddirname = format!("test-passed-{}", std::process::id());
    config.appendfsync = AppendFsync::Always;
    config.aof_checksum_enabled = false;
    let server = Arc::new(server_with(config.clone()));
    server.set_journal(Mode::Follows, Some(Offset(0)));
    let mut writer = writer(&server);
    writer.begin();
    writer.complete();
    server.node.engine.journal.append_stream_only(b"*1\r\n$4\r\nPING\r\n");
    assert!(writer.turn(&server.node.config()).is_ok());
    assert_eq!(server.durability.gate.durable(), server.node.engine.journal.end());
    assert_eq!(server.durability.gate.taken(), Some(server.node.engine.journal.end()));
    std::fs::remove_dir_all(&config.appenddirname).expect("the log");
}

#[test]
fn writes_are_refused_where_a_log_was_and_the_next_finds_no_room() {
    let (server, folder) = server_with_a_full_disk("owed");
    let trial = folder.join(format!("{TEMPORARY}trial.aof"));
    let mut writer = writer(&server);
    std::fs::remove_file(&trial).expect("it was there");
    writer.begin();
    writer.complete();
    // A full copy came, and the disk is full.
    std::os::unix::fs::symlink("/dev/full", trial).expect("a link");
    writer.begin_again();
    assert!(writer.log.is_none() && server.durability.gate.is_failing());
    writer.begin();
    assert!(writer.turn(&server.node.config()).is_ok());
    assert!(server.durability.gate.is_failing(), "a start would find the log before");
    writer.complete();
    assert!(writer.turn(&server.node.config()).is_ok());
    assert!(!server.durability.gate.is_failing());
    std::fs::remove_dir_all(folder).expect("the log");
}

#[test]
fn writes_are_refused_where_a_log_was_until_the_next_has_its_base() {
    let mut config = Config::default();
    config.appenddirname = format!("test-base-{}", std::process::id());
    config.appendfsync = AppendFsync::Always;
    let server = Arc::new(server_with(config.clone()));
    let mut writer = writer(&server);
    writer.begin();
    writer.complete();
    // A full copy came. There is room for a trial, and not for the data.
    let name = format!("{TEMPORARY}bg-{}.aof", std::process::id());
    let base = PathBuf::from(&config.appenddirname).join(name);
    std::os::unix::fs::symlink("/dev/full", base).expect("a link");
    writer.begin_again();
    assert!(writer.turn(&server.node.config()).is_ok());
    assert!(!server.durability.gate.is_failing(), "it may do");
    let wait = |writer: &Writer| {
        let is_written = || writer.rewrite.as_ref().is_none_or(Rewrite::is_done);
        while !is_written() {
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    wait(&writer);
    writer.rewrites();
    assert_eq!(server.durability.gate.reason(), "No space left on device");
    assert!(writer.turn(&server.node.config()).is_ok());
    assert!(server.durability.gate.is_failing(), "the increment has room, which is not enough");
    // The next attempt finds room.
    while writer.owes_base() {
        wait(&writer);
        writer.rewrites();
    }
    assert!(writer.turn(&server.node.config()).is_ok());
    assert!(!server.durability.gate.is_failing());
    assert!(server.durability.gate.is_closing(), "what is written now is to be on disk first");
    std::fs::remove_dir_all(&config.appenddirname).expect("the log");
}

#[test]
fn a_log_that_owes_its_base_is_not_synced_for_each_batch_of_the_stream() {
    let mut config = Config::default();
    config.appenddirname = format!("test-batches-{}", std::process::id());
    let server = Arc::new(server_with(config.clone()));
    server.set_journal(Mode::Follows, Some(Offset(0)));
    let mut writer = writer(&server);
    writer.begin();
    writer.cancel();
    writer.owed = true;
    server.durability.gate.set_failure(Some("No space left on device".to_owned()));
    let (done, over) = std::sync::mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let over = over;
            while over.recv_timeout(Duration::from_millis(1)).is_err_and(|it| it == Timeout) {
                server.node.engine.journal.append_raw(DbIndex(0), b"*1\r\n$4\r\nPING\r\n");
                server.node.engine.journal.wake();
            }
        });
        let begun = Instant::now();
        assert!(writer.turn(&server.node.config()).is_ok());
        assert!(begun.elapsed() >= LOOK);
        drop(done);
    });
    assert!(server.durability.gate.is_failing());
    std::fs::remove_dir_all(&config.appenddirname).expect("the log");
}

#[test]
fn a_replica_reads_on_behind_a_full_copy_though_the_disk_fails() {
    let mut config = Config::default();
    config.appenddirname = format!("test-copied-{}", std::process::id());
    let server = Arc::new(server_with(config.clone()));
    server.set_journal(Mode::Follows, Some(Offset(0)));
    let mut writer = writer(&server);
    writer.begin();
    writer.complete();
    writer.fail(&io::Error::from(io::ErrorKind::StorageFull));
    std::fs::remove_dir_all(&config.appenddirname).expect("the log");
    server.set_journal(Mode::Follows, Some(Offset(LAG_BYTES_MAX + 1)));
    assert!(
        !server.durability.log_lags(&server.node.engine.journal),
        "nothing of what came since waits"
    );
    // A log that cannot be mended is not waited for.
    assert!(matches!(writer.turn(&server.node.config()), Err(Trouble::Lost)));
}

/// A server whose log is to be in a folder of its own, where trials of the disk find it full.
fn server_with_a_full_disk(name: &str) -> (Arc<Server>, PathBuf) {
    let mut config = Config::default();
    config.appenddirname = format!("test-{name}-{}", std::process::id());
    let folder = PathBuf::from(&config.appenddirname);
    std::fs::create_dir(&folder).expect("a folder");
    let trial = folder.join(format!("{TEMPORARY}trial.aof"));
    std::os::unix::fs::symlink("/dev/full", trial).expect("a link");
    (Arc::new(server_with(config)), folder)
}

#[test]
fn nobody_is_stopped_for_a_log_that_finds_no_room() {
    let (server, folder) = server_with_a_full_disk("full");
    let mut writer = writer(&server);
    writer.begin();
    assert!(writer.log.is_none() && !server.node.engine.journal.is_active(), "there was no cut");
    // There is room again.
    writer.begin();
    assert!(writer.log.is_some());
    writer.complete();
    std::fs::remove_dir_all(folder).expect("the log");
}

#[test]
fn nothing_of_a_journal_that_began_anew_counts_as_on_disk_before_its_base() {
    let mut config = Config::default();
    config.appenddirname = format!("test-anew-{}", std::process::id());
    let server = Arc::new(server_with(config.clone()));
    server.set_journal(Mode::Follows, Some(Offset(1000)));
    server.durability.aof.wish.lock().on = true;
    let mut writer = writer(&server);
    writer.begin();
    writer.complete();
    writer.note_state();
    assert_eq!(server.durability.durable(), Some(Offset(1000)));
    // A full copy, of which the thread of the AOF has yet to hear.
    server.set_journal(Mode::Follows, Some(Offset(10)));
    assert_eq!(server.durability.durable(), None);
    writer.note_state();
    assert_eq!(server.durability.durable(), None);
    writer.begin_again();
    assert_eq!(server.durability.durable(), None);
    writer.complete();
    writer.note_state();
    assert_eq!(server.durability.durable(), Some(Offset(10)));
    std::fs::remove_dir_all(&config.appenddirname).expect("the log");
}

#[test]
fn what_is_refused_for_want_of_room_is_refused_while_the_log_waits_for_snapshots() {
    let (server, folder) = server_with_a_full_disk("busy");
    let snapshots = [(); 2].map(|()| server.node.engine.keyspace.begin_snapshot().expect("a lane"));
    let mut writer = writer(&server);
    // A replica lost its log with a full copy, and leads now.
    writer.owed = true;
    let fails = [(); 2].map(|()| {
        writer.begin();
        server.durability.gate.is_failing()
    });
    assert_eq!(fails, [true, true], "room for a trial is no log");
    assert!(writer.log.is_none());
    snapshots
        .into_iter()
        .for_each(|it| crate::durability::rdb_file::finish(&server.node.engine, it));
    writer.begin();
    writer.complete();
    assert!(writer.turn(&server.node.config()).is_ok());
    assert!(!server.durability.gate.is_failing());
    std::fs::remove_dir_all(folder).expect("the log");
}

#[test]
fn nothing_is_refused_for_a_log_that_is_turned_off() {
    let server = Arc::new(server());
    let mut writer = writer(&server);
    // The disk failed, and then the AOF could not begin anew.
    server.durability.gate.set_failure(Some("No space left on device".to_owned()));
    writer.close(false, false);
    assert!(!server.durability.gate.is_failing());
}

#[test]
fn data_that_cannot_be_read_back_is_not_served_in_part() {
    let mut config = Config::default();
    config.appenddirname = format!("test-broken-{}", std::process::id());
    let server = Arc::new(server_with(config.clone()));
    let mut writer = writer(&server);
    writer.begin();
    writer.complete();
    let read_back = |writer: &mut Writer| {
        let result = server.node.exclusively(|states| writer.read_back(&*server, states));
        (
            result.is_ok(),
            server.node.engine.keyspace.len(DbIndex(0)),
            server.node.engine.restrictions.has(Restriction::Loading),
        )
    };
    let set = b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$5\r\nvalue\r\n";
    server.node.engine.journal.append_raw(DbIndex(0), set);
    assert_eq!(read_back(&mut writer), (true, 1, false));
    let files = writer.log.as_ref().expect("a log").set.files().expect("names");
    let last = PathBuf::from(&config.appenddirname).join(files.last().expect("an increment"));
    let whole = std::fs::read(&last).expect("a file");
    server.node.engine.journal.append_raw(DbIndex(0), b"*1\r\n$7\r\nUNKNOWN\r\n");
    assert_eq!(read_back(&mut writer), (false, 0, true));
    assert!(!rewrite::is_due(&*server), "what is on disk is all that there is");
    assert!(writer.turn(&server.node.config()).is_ok(), "the log goes on");
    // The operator mends the file.
    std::fs::write(&last, whole).expect("a disk");
    assert_eq!(read_back(&mut writer), (true, 1, false));
    std::fs::remove_dir_all(&config.appenddirname).expect("the log");
}
