//! The paths that keep workers from sharing locks give the same results as the plain ones.

use larder_testing::{Server, Setup, until};

use crate::harness::larder;

#[test]
fn repeated_reads_of_a_hot_key_see_each_write_and_are_all_counted() {
    let server = larder()
        .option("maxmemory-policy", "allkeys-lfu")
        .option("lfu-log-factor", 0)
        .option("lfu-decay-time", 0)
        .start();
    let mut client = server.connect();
    client.ask("MSET hot 0 other x");
    let round =
        [&["GET hot"; 9][..], &["GET other", "GET hot", "INCR hot"], &["GET absent"; 5]].concat();
    for (number, replies) in client.pipeline(round.repeat(10)).chunks(round.len()).enumerate() {
        assert!(replies[..9].iter().chain([&replies[10]]).all(|it| *it == number.to_string()));
        assert_eq!(replies[9], "x");
        assert!(replies[12..].iter().all(|it| *it == "nil"));
    }
    assert_eq!(["keyspace_hits", "keyspace_misses"].map(|name| client.figure(name)), [110, 50]);
    assert!(client.ask("OBJECT FREQ hot").number::<u32>() > 100);
}

fn write_from_four_clients(server: &Server, commands: impl Fn(usize, usize) -> Vec<String> + Sync) {
    std::thread::scope(|scope| {
        for writer in 0..4 {
            let (mut client, commands) = (server.connect(), &commands);
            scope.spawn(move || {
                for batch in 0..50 {
                    client.pipeline((0..100).flat_map(|at| commands(writer, batch * 100 + at)));
                }
            });
        }
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_equals_a_full_primary_with_four_workers() {
    for policy in ["allkeys-lru", "allkeys-adaptive"] {
        let setup =
            larder().option("enable-debug-command", "yes").option("repl-backlog-size", "1mb");
        let primary =
            setup.clone().option("workers", 4).option("spread-connections", "yes").start();
        let replica = setup.start_replica_of(&primary);
        primary.ask(format!("CONFIG SET maxmemory 16mb maxmemory-policy {policy}"));
        write_from_four_clients(&primary, |writer, number| {
            vec![
                format!("SELECT {}", u8::from(number % 500 == 0)),
                format!("APPEND order:{} {writer}", number % 7),
                format!("SET {writer}:{number} {} EX 9000", "x".repeat(1 + number % 2000)),
                format!("DEL {writer}:{}", number / 9),
            ]
        });
        assert!(primary.figure("evicted_keys") > 0);
        primary.connect().pipeline(["CONFIG SET maxmemory 0", "SET last 1", "WAIT 1 0"]);
        assert_eq!(primary.ask("DEBUG DIGEST"), replica.ask("DEBUG DIGEST"));
    }
}

#[test]
fn a_lowered_limit_is_reached_without_refusing_writes() {
    let server = larder().option("maxmemory-policy", "allkeys-lru").start();
    let fill = |round| {
        write_from_four_clients(&server, |writer, number| {
            vec![format!("SETRANGE {round}:{writer}:{number} 2000 x")]
        })
    };
    fill(0);
    server.ask("CONFIG SET maxmemory 12mb");
    fill(1);
    until("the excess is evicted", || server.figure("used_memory") < 14 << 20);
    assert!(server.ask("DBSIZE").number::<u32>() > 1000);
}

fn with_four_workers() -> Setup {
    let setup = larder().option("workers", 4).option("spread-connections", "yes");
    setup.option("enable-debug-command", "yes").option("repl-diskless-sync-delay", 0)
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_that_was_behind_equals_its_primary_and_so_does_its_aof() {
    let primary = with_four_workers().start();
    let mut replica = with_four_workers().option("appendonly", "yes").start_replica_of(&primary);
    until("the AOF has begun", || replica.field("aof_rewrite_in_progress") == "0");
    replica.signal("-STOP").unwrap();
    write_from_four_clients(&primary, |writer, number| {
        let key = number % 97;
        match number % 4 {
            0 => vec![format!("SELECT {}", number % 3), format!("APPEND order:{key} {writer}")],
            1 => vec![format!("MSET a:{key} {number} b:{key} {writer}"), format!("DEL a:{writer}")],
            2 => ["MULTI", &format!("RPUSH list:{key} {writer}"), "INCR count", "EXEC"]
                .map(String::from)
                .to_vec(),
            _ if number % 1000 == 3 => vec![format!("COPY order:{key} copy:{writer} REPLACE")],
            _ => vec![format!("ZADD ranks:{key} {number} {writer}")],
        }
    });
    replica.signal("-CONT").unwrap();
    primary.connect().pipeline(["SET last 1", "WAITAOF 0 1 0"]);
    let digest = primary.ask("DEBUG DIGEST");
    assert_eq!(replica.ask("DEBUG DIGEST"), digest);
    drop(primary);
    replica.restart().unwrap();
    assert_eq!(replica.ask("DEBUG DIGEST"), digest);
}

#[test]
#[ignore = "needs several servers"]
fn a_full_sync_on_several_threads_under_writes_gives_an_equal_replica() {
    let primary = with_four_workers().start();
    primary.ask("DEBUG POPULATE 40000 key 500");
    let replica = std::thread::scope(|scope| {
        let replica = scope.spawn(|| with_four_workers().start_replica_of(&primary));
        while !replica.is_finished() {
            let appends = (0..500).map(|it| format!("APPEND key:{} x", it * 79));
            primary.connect().pipeline(appends);
        }
        replica.join().unwrap()
    });
    primary.connect().pipeline(["SET last 1", "WAIT 1 0"]);
    assert_eq!(replica.ask("DEBUG DIGEST"), primary.ask("DEBUG DIGEST"));
}

/// A read may overtake the writes of other slots on their way to the AOF, but not those that it shows.
#[test]
fn what_a_reader_has_seen_survives_a_kill_of_the_process() {
    let mut server = with_four_workers().option("appendonly", "yes").start();
    for _ in 0..3 {
        let (mut writer, mut reader) = (server.connect(), server.connect());
        let start: u64 = reader.ask("INCR count").number();
        let seen = std::thread::scope(|scope| {
            scope.spawn(move || while writer.try_pipeline(["INCR count"; 200]).is_ok() {});
            let mut counts = std::iter::repeat_with(|| reader.ask("GET count").number::<u64>());
            let seen = counts.find(|count| *count > start + 5000).unwrap();
            server.kill().unwrap();
            seen
        });
        server.start_again().unwrap();
        assert!(server.ask("GET count").number::<u64>() >= seen);
    }
}
