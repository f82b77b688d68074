//! Clients that hold much memory in a full cache: it keeps its keys and its budget, and they get their replies.
//! `cargo xtask check memory` runs larger crowds, and measures resident memory.

use larder_testing::{Client, Server, Setup, until};

use crate::harness::larder;

const MIB: usize = 1 << 20;
/// That of every small cache.
const BUDGET: u64 = 32 << 20;

struct Cache {
    server: Server,
    keys: i64,
}

fn limited() -> Setup {
    larder()
        .option("maxmemory", "48mb")
        .option("maxmemory-policy", "volatile-lru")
        .option("workers", 2)
}

/// Bytes that differ from place to place.
fn pattern(len: usize) -> Vec<u8> {
    (0..251).collect::<Vec<u8>>().repeat(len.div_ceil(251))[..len].to_vec()
}

fn fill(server: &Server, count: usize) {
    let (mut client, value) = (server.connect(), "x".repeat(50_000));
    for key in 0..count {
        client.ask(["SETEX", &format!("key:{key}"), "10000", &value]);
    }
}

impl Cache {
    /// A full cache, in which `page` stays.
    fn with(page: &[u8]) -> Cache {
        let server = limited().option("spread-connections", "yes").start();
        server.ask([b"SET".as_slice(), b"page", page]);
        fill(&server, 1100);
        Cache { keys: server.ask("DBSIZE").integer(), server }
    }

    fn crowd(&self, count: usize) -> Vec<Client> {
        (0..count).map(|_| self.server.connect()).collect()
    }

    fn assert_keys_stay(&self) {
        self.server.connect().pipeline(["SET small x"; 200]);
        let left = self.server.ask("DBSIZE").integer();
        assert!(left >= self.keys * 9 / 10, "{left} of {} keys are left", self.keys);
    }

    fn await_empty_accounts(&self) {
        let accounts = ["mem_working_requests", "mem_working_replies", "mem_working_messages"];
        until("nothing is held", || accounts.iter().all(|name| self.server.figure(name) == 0));
    }
}

#[test]
fn readers_share_a_value_and_its_reply_also_after_it_is_deleted() {
    let page = pattern(6 * MIB);
    for request in ["GET page", "MGET page", "GETRANGE page 0 -1"] {
        let cache = Cache::with(&page);
        let mut readers = cache.crowd(12);
        for reader in &mut readers {
            reader.send(request);
            assert!(reader.has_input_within(larder_testing::PATIENCE).unwrap());
        }
        cache.assert_keys_stay();
        cache.server.ask("DEL page");
        assert!(cache.server.figure("mem_working_replies") < 3 * page.len() as u64);
        for reader in &mut readers {
            assert!(reader.read().leaves()[0].bytes() == page);
        }
        cache.await_empty_accounts();
    }
}

#[test]
fn blocked_readers_share_the_entry_that_wakes_them() {
    let (server, body) = (limited().start(), pattern(2 * MIB));
    let mut readers: Vec<Client> = (0..60).map(|_| server.connect()).collect();
    readers.iter_mut().for_each(|reader| reader.send("XREAD BLOCK 0 STREAMS events $"));
    until("all wait", || server.figure("blocked_clients") == 60);
    let mut writer = server.connect();
    writer.ask("MULTI");
    writer.ask([b"XADD".as_slice(), b"events", b"*", b"body", &body]);
    // This write comes before the replies have left.
    writer.pipeline(["EXEC", "SET next 1"]);
    for reader in &mut readers {
        assert!(reader.read().leaves()[3].bytes() == body);
    }
}

#[test]
fn clients_whose_watched_keys_fill_the_budget_together_are_closed() {
    let (cache, filler) = (Cache::with(b""), "k".repeat(10_000));
    let mut clients = cache.crowd(4);
    let mut served = clients.iter_mut().enumerate().map(|(own, client)| {
        (0..600).all(|key| client.try_ask(["WATCH", &format!("{filler}{own}:{key}")]).is_ok())
    });
    assert_eq!([(); 4].map(|()| served.next().unwrap()), [true, true, false, false]);
    cache.assert_keys_stay();
}

#[test]
fn different_large_replies_wait_for_room_and_run_once() {
    let page = pattern(9 * MIB);
    let script =
        "redis.call('INCR', 'runs') return redis.call('GETRANGE', KEYS[1], ARGV[1], ARGV[2])";
    for head in [&["GETRANGE"][..], &["EVAL", script, "1"]] {
        let server = limited().option("workers", 1).start();
        server.ask([b"SET".as_slice(), b"page", &page]);
        let mut readers: Vec<Client> = (0..10).map(|_| server.connect()).collect();
        for (cut, reader) in readers.iter_mut().enumerate() {
            reader.ask("CLIENT NO-EVICT ON");
            reader.send([head, &["page", "0", &format!("-{}", cut + 1)]].concat());
        }
        until("some wait", || server.figure("working_memory_waits") > 0);
        assert!(server.figure("mem_working_replies") <= BUDGET + page.len() as u64);
        assert_eq!(server.ask("GETRANGE page 65 67"), "ABC");
        std::thread::scope(|scope| {
            for (cut, reader) in readers.iter_mut().enumerate() {
                let wanted = &page[..page.len() - cut];
                scope.spawn(move || assert!(reader.read().bytes() == wanted));
            }
        });
        assert_eq!(server.figure("keyspace_hits"), 11);
        assert_eq!(server.ask("INCRBY runs 0"), if head.len() > 1 { 10 } else { 0 });
    }
}

#[test]
fn an_abandoned_upload_is_closed_once_another_one_needs_its_room() {
    let cache = Cache::with(b"");
    let mut stalled = cache.server.connect();
    stalled.ask("CLIENT SETNAME abandoned");
    stalled.send_bytes(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", 40 * MIB));
    stalled.send_bytes(vec![0; 39 * MIB]);
    cache.assert_keys_stay();
    assert!(cache.server.ask([b"SET".as_slice(), b"page", &vec![0; 40 * MIB], b"NX"]).is_nil());
    assert!(stalled.is_closed());
    assert!(
        cache
            .server
            .log()
            .lines()
            .any(|it| it.contains("has stalled") && it.contains("name=abandoned"))
    );
    cache.assert_keys_stay();
    cache.await_empty_accounts();
}

#[test]
fn stalled_subscribers_are_closed_before_keys_go_and_one_that_reads_stays() {
    let cache = Cache::with(b"");
    let (mut stalled, mut reader) = (cache.crowd(4), cache.server.connect());
    for (channel, subscriber) in stalled.iter_mut().enumerate() {
        subscriber.ask(format!("SUBSCRIBE {channel}"));
    }
    reader.ask("SUBSCRIBE 0");
    let (mut publisher, filler) = (cache.server.connect(), "x".repeat(100_000));
    for number in 0..1000 {
        let text = format!("{filler}{number}");
        publisher.ask(["PUBLISH", &(number % 4).to_string(), &text]);
        assert!(number % 4 != 0 || reader.read()[2].bytes() == text.as_bytes());
    }
    assert!(cache.server.figure("working_memory_disconnections") > 0);
    assert!(cache.server.log().contains("it reads its messages too slowly"));
    cache.assert_keys_stay();
    drop(stalled);
    cache.await_empty_accounts();
}

#[test]
fn a_pipeline_above_the_budget_is_served_although_it_is_written_before_it_is_read() {
    let (cache, text) = (Cache::with(b""), "x".repeat(10_000));
    let mut client = cache.server.connect();
    let count = client.send_all(vec![["ECHO", text.as_str()]; 6000]);
    cache.assert_keys_stay();
    assert!((0..count).all(|_| client.read().bytes() == text.as_bytes()));
    cache.await_empty_accounts();
}

#[test]
fn an_open_transaction_takes_nothing_from_data_under_noeviction() {
    let server = limited().option("maxmemory-policy", "noeviction").start();
    let (mut client, value) = (server.connect(), "x".repeat(50_000));
    client.ask("MULTI");
    client.pipeline(vec![["SET", "queued", value.as_str()]; 400]);
    assert!(server.figure("mem_working_requests") >= 20_000_000);
    fill(&server, 800);
    assert_eq!(client.ask("EXEC").array().len(), 400);
}

#[test]
fn keys_make_room_for_a_transaction_above_the_budget_while_it_is_queued() {
    let (cache, value) = (Cache::with(b""), "x".repeat(50_000));
    let mut client = cache.server.connect();
    client.ask("MULTI");
    client.pipeline((0..800).map(|key| format!("SETEX new:{key} 10000 {value}")));
    let limit = cache.server.figure("maxmemory") + BUDGET;
    until("keys have made room", || cache.server.figure("used_memory") < limit);
    assert_eq!(client.ask("EXEC").array().len(), 800);
}

#[test]
fn the_tracking_table_sheds_entries_and_says_so() {
    let (cache, filler) = (Cache::with(b""), "k".repeat(10_000));
    let (mut client, mut invalidations) = (cache.server.connect(), 0);
    client.ask("HELLO 3");
    client.ask("CLIENT TRACKING ON");
    for number in 0..3000 {
        client.send(["EXISTS", &format!("{filler}{number}")]);
        while client.read().as_integer().is_none() {
            invalidations += 1;
        }
    }
    assert!(invalidations > 1000 && cache.server.figure("mem_working_tracking") < BUDGET / 2);
    cache.assert_keys_stay();
}

#[test]
#[ignore = "needs several servers"]
fn a_stalled_replica_is_dropped_at_its_share_and_catches_up_later() {
    // Otherwise its lag would move to disk.
    let primary = limited().option("repl-throttle-writes", "yes").start();
    let replica = limited().start_replica_of(&primary);
    until("it is online", || primary.ask("INFO replication").contains("state=online"));
    replica.signal("-STOP").unwrap();
    fill(&primary, 1600);
    until("it is dropped", || primary.log().contains("memory-headroom"));
    assert!(primary.figure("used_memory_peak") < primary.figure("maxmemory") + BUDGET);
    replica.signal("-CONT").unwrap();
    primary.ask("SET last 1");
    until("it has caught up", || replica.ask_any("GET last") == "1");
}

#[test]
fn idle_workers_take_no_memory_to_speak_of() {
    let used = |workers: usize| larder().option("workers", workers).start().figure("used_memory");
    assert!(used(64) < used(2) + (2 << 20));
}

#[test]
#[ignore = "needs several servers"]
fn the_statistics_of_many_workers_take_no_room_from_data() {
    const WORKERS: usize = 64;
    let start = || limited().option("workers", WORKERS).option("spread-connections", "yes").start();
    // The server's own figure at its start would lack the workers that have not begun yet.
    let (server, unused) = (start(), start());
    let counted = |client: &mut Client| {
        client.figure("used_memory").saturating_sub(client.figure("working_memory"))
    };
    let reads = "GET TTL PTTL TYPE EXISTS STRLEN LLEN HLEN SCARD ZCARD XLEN HKEYS HVALS HGETALL SMEMBERS DUMP \
                 BITCOUNT PFCOUNT TOUCH MGET SUNION SINTER SDIFF EXPIRETIME PEXPIRETIME SRANDMEMBER HRANDFIELD";
    let mut clients: Vec<Client> = (0..WORKERS).map(|_| server.connect()).collect();
    for client in &mut clients {
        for read in reads.split_whitespace() {
            client.ask([read, "missing"]);
        }
    }
    // This makes every worker report its statistics.
    server.ask("INFO commandstats");
    let mut baseline = unused.connect();
    until("the workers have charged their statistics", || {
        counted(&mut clients[0]) < counted(&mut baseline) + (1 << 20)
    });
}
