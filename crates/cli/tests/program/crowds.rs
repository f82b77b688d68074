//! Many databases, listeners and connections: they take little, and every answer stays exact.

use std::collections::BTreeSet;

use larder_testing::{Client, until};

use crate::harness::larder;

#[test]
fn small_databases_take_little_memory_and_return_it() {
    let server = larder().option("databases", 100).start();
    let mut client = server.connect();
    let fill = |client: &mut Client, db: usize| {
        client.ask(format!("SELECT {db}"));
        client.pipeline((0..100).map(|key| format!("SET {key} value EX 3600")));
        client.pipeline((0..100).map(|key| format!("GET absent:{key}")));
    };
    (0..2).for_each(|db| fill(&mut client, db));
    let before = server.figure("used_memory");
    (2..100).for_each(|db| fill(&mut client, db));
    assert!(server.figure("used_memory") < before + (10 << 20));
    client.pipeline(["SET brief value PX 1", "SWAPDB 99 0", "SELECT 0"]);
    until("the key has expired", || client.ask("DBSIZE") == 100);
    assert_eq!(client.ask("KEYS 9?").array().len(), 10);
    client.ask("FLUSHALL SYNC");
    until("the memory has returned", || server.figure("used_memory") < before + (2 << 20));
}

#[test]
fn many_listeners_hear_every_key_of_a_pipeline_in_few_messages() {
    const KEYS: usize = 1000;
    let server = larder().start();
    let listen = |_| {
        let mut listener = server.connect();
        listener.pipeline(["HELLO 3", "CLIENT TRACKING ON BCAST PREFIX front: NOLOOP"]);
        listener
    };
    let mut listeners: Vec<Client> = (0..20).map(listen).collect();
    assert_eq!(server.figure("tracking_total_prefixes"), 1);
    let keys = |name: &'static str| (0..KEYS).map(move |key| format!("front:{name}:{key}"));
    listeners[0].pipeline(keys("own").map(|key| format!("SET {key} value")));
    server.connect().pipeline(keys("other").map(|key| format!("SET {key} value")));
    for (number, listener) in listeners.iter_mut().enumerate() {
        let (mut heard, mut messages) = (BTreeSet::new(), 0);
        // The invalidations of acknowledged writes precede the reply.
        listener.send("PING");
        while let push = listener.read()
            && push != "PONG"
        {
            heard.extend(push[1].texts());
            messages += 1;
        }
        let expected = keys("other").chain(keys("own").filter(|_| number > 0));
        assert_eq!(heard, expected.collect());
        assert!(messages < KEYS, "{messages}");
    }
}

#[test]
fn a_snapshot_has_the_last_of_256_databases() {
    let server = larder().option("databases", 256).option("enable-debug-command", "yes").start();
    let replies = server.connect().pipeline(["SELECT 255", "SET a 1", "DEBUG RELOAD", "GET a"]);
    assert_eq!(replies[3], "1");
}

#[test]
fn a_small_cache_with_many_databases_keeps_keys_and_takes_every_write() {
    let server =
        larder().args(&["--maxmemory", "10mb", "--maxmemory-policy", "allkeys-lru"]).start();
    let mut client = server.connect();
    for db in 0..16 {
        client.ask(format!("SELECT {db}"));
        for first in (0..5000).step_by(100) {
            client.pipeline((first..first + 100).map(|key| format!("SET {key} 1")));
        }
    }
    assert!((1..70_000).contains(&server.figure("evicted_keys")));
}
