//! Snapshots of a full cache stay within `snapshot-memory-limit`.

use larder_testing::{Client, Folder, Server, until};

use crate::harness::larder;

const MAXMEMORY: i64 = 48 << 20;
const LIMIT: i64 = 16 << 20;
const FULL_CACHE: &str = "--maxmemory 48mb --maxmemory-policy allkeys-random --maxmemory-eviction-tenacity 100 \
    --snapshot-memory-limit 16mb --workers 1 --rdbcompression no";

/// A field of INFO, signed so that differences can be negative.
fn figure(server: &Server, name: &str) -> i64 {
    server.figure(name).cast_signed()
}

/// Writes values of 50 KB under new keys.
fn write(client: &mut Client, keys: std::ops::Range<usize>) {
    keys.for_each(|key| assert_eq!(client.ask(format!("SETRANGE {key} 49999 x")), 50000));
}

fn full_cache(folder: &Folder) -> Server {
    let server =
        larder().dir(folder).args(&FULL_CACHE.split_whitespace().collect::<Vec<_>>()).start();
    write(&mut server.connect(), 0..1000);
    server
}

#[test]
fn writes_wait_for_a_stalled_save_and_reads_go_on() {
    let folder = Folder::new("stalled-save");
    let server = full_cache(&folder);
    assert_eq!(server.ask("CONFIG SET rdb-key-save-delay 600000000"), "OK");
    server.ask("BGSAVE");
    let mut writer = server.connect();
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| write(&mut writer, 1000..2000));
        until("writes wait", || figure(&server, "snapshot_write_wait_time") > 0);
        assert_eq!(server.ask("GET absent"), "nil");
        assert!(figure(&server, "used_memory") < MAXMEMORY + LIMIT);
        assert!((LIMIT / 2..LIMIT).contains(&figure(&server, "snapshot_memory_peak")));
        assert!(!writing.is_finished());
        assert_eq!(server.ask("CONFIG SET snapshot-memory-limit 0"), "OK");
    });
}

#[test]
fn a_stalled_full_sync_that_may_throttle_writes_is_dropped() {
    let folder = Folder::new("stalled-sync");
    let server = full_cache(&folder);
    server.ask("CONFIG SET repl-throttle-writes yes");
    let mut replica = server.connect();
    assert_eq!(replica.ask("REPLCONF capa eof capa psync2"), "OK");
    replica.send("PSYNC ? -1");
    until("the sync has begun", || figure(&server, "sync_full") == 1);
    write(&mut server.connect(), 1000..2000);
    assert_eq!(figure(&server, "snapshot_transfers_dropped"), 1);
    assert!(figure(&server, "snapshot_memory_peak") < LIMIT);
    until("the replica is gone", || figure(&server, "connected_slaves") == 0);
}
