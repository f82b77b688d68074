//! A full cache of shared keys: reads elsewhere count as uses, and a cut costs neither its room nor its correctness.

use larder_testing::{Client, until};

use super::{Site, create, cut, pair, pair_with, set_cut, settle};

const PREFIX: &str = "--shared s:";

/// Stores values with a TTL under long names, which make large tombstones.
fn flood(client: &mut Client, numbers: std::ops::Range<usize>) {
    let value = "v".repeat(300);
    let lines: Vec<_> = numbers.map(|it| format!("SET s:page:{it:0200} {value} EX 3600")).collect();
    lines.chunks(200).for_each(|part| _ = client.pipeline(part.to_vec()));
}

#[test]
#[ignore = "needs several servers"]
fn a_read_counts_as_a_use_in_the_other_region() {
    let (a, b) = pair_with(PREFIX, &["--maxmemory-policy", "allkeys-lru"]);
    for line in ["MSET s:read x s:unread x", "HSET s:hash f x"] {
        a.ask(line);
    }
    let idle = |key: &str| b.ask_any(format!("OBJECT IDLETIME {key}")).as_integer();
    until("the keys have arrived and aged", || idle("s:hash") >= Some(2));
    until("the reads have arrived", || {
        a.ask("GET s:read");
        a.ask("HGET s:hash f");
        [idle("s:read"), idle("s:hash")] == [Some(0); 2]
    });
    assert!(idle("s:unread") >= Some(2));
    assert_eq!(b.field("keyspace_hits"), "0");
}

#[test]
#[ignore = "needs several servers"]
fn a_cut_keeps_the_room_and_the_kept_keys_and_revives_nothing() {
    let policy = ["--maxmemory-policy", "volatile-lru", "--key-groups", "kept prefix=s:kept keep"];
    let (a, b) = (Site::start(&policy), Site::start(&policy));
    let replica = Site::replica_of(&a, &policy);
    create(PREFIX, &[&a, &b]);
    for line in ["SET s:timed old EX 3600", "MSET s:lasting old s:deleted old", "HSET s:hash old 1"]
    {
        b.ask(line);
    }
    a.until("EXISTS s:hash", "1");
    cut(&[&a, &b]);
    for line in ["SET s:concurrent old EX 3600", "SET s:kept x EX 3600", "SET s:without-ttl x"] {
        b.ask(line);
    }
    std::thread::sleep(std::time::Duration::from_millis(5));
    let mut client = a.server.connect();
    client.pipeline(["DEL s:deleted s:hash", "HSET s:hash new 1", "EXPIRE s:hash 3600"]);
    client.pipeline(["timed", "lasting", "concurrent"].map(|it| format!("SET s:{it} new EX 3600")));
    std::thread::sleep(std::time::Duration::from_millis(300));
    flood(&mut client, 0..4000);
    client.ask(format!("CONFIG SET maxmemory {}", a.field("used_memory")));
    flood(&mut client, 4000..24_000);
    until("most tombstones are dropped", || {
        a.field("region_tombstones").parse::<u32>().unwrap() < 2500
    });
    flood(&mut client, 24_000..25_000);
    assert!(client.ask("DBSIZE").integer() > 2000, "{}", client.ask("DBSIZE"));
    client.ask("CONFIG SET maxmemory 0");
    set_cut(&[&a, &b], false);
    settle(&[&a, &b]);
    for site in [&a, &b, &replica] {
        let values = site.ask("MGET s:timed s:lasting s:deleted s:concurrent");
        assert!(!values.contains("old") && site.ask("HEXISTS s:hash old") == 0, "{values}");
        assert_eq!(site.ask("MGET s:kept s:without-ttl"), "x x");
        site.until("DBSIZE", &a.ask("DBSIZE").text());
    }
}

#[test]
#[ignore = "needs several servers"]
fn an_increment_during_a_cut_outlives_an_eviction_as_a_new_count() {
    let (a, b) = pair(PREFIX);
    a.ask("INCRBY s:n 10");
    b.until("GET s:n", "10");
    cut(&[&a, &b]);
    b.ask("CONFIG SET maxmemory-policy allkeys-random maxmemory 1");
    b.until("DBSIZE", "0");
    b.ask("CONFIG SET maxmemory 0");
    a.ask("INCRBY s:n 5");
    set_cut(&[&a, &b], false);
    [&a, &b].into_iter().for_each(|site| site.until("GET s:n", "5"));
}
