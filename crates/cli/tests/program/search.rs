//! Search on one node: results follow every way in which keys change, and users see only their keys. The crate `search` tests
//! the queries themselves, and `tests/conformance/modules/search.resp` the replies.

mod copies;
mod dialects;
mod everywhere;

use larder_testing::{Client, until};

use crate::harness::larder;

const CREATE: &str = "FT.CREATE i PREFIX 1 d: SCHEMA g TAG n NUMERIC v VECTOR HNSW 6 TYPE UINT8 DIM 4 DISTANCE_METRIC L2";
const DEBUG: [&str; 2] = ["--enable-debug-command", "yes"];

#[track_caller]
fn ok(client: &mut Client, line: &str) {
    assert_eq!(client.ask(line), "OK", "{line}");
}

/// The total and the keys of a query, in one line.
fn found(client: &mut Client, query: &str) -> String {
    client.ask(format!("FT.SEARCH i '{query}' NOCONTENT DIALECT 2")).text()
}

fn total(client: &mut Client) -> String {
    client.ask_any("FT.SEARCH i * LIMIT 0 0").text()
}

/// The keys whose vectors are nearest to `0000`.
fn nearest(client: &mut Client, count: usize) -> Vec<String> {
    let query = format!("'*=>[KNN {count} @v $q]' PARAMS 2 q 0000 NOCONTENT DIALECT 2");
    client.ask(format!("FT.SEARCH i {query}")).texts().split_off(1)
}

/// Writes hashes whose vectors are the last four digits of their numbers.
fn fill(client: &mut Client, numbers: std::ops::Range<usize>, padding: usize) {
    let padding = "x".repeat(padding + 1);
    let line = |n| format!("HSET d:{n} g all n {n} v {:04} other {padding}", n % 10_000);
    client.pipeline(numbers.map(line));
}

#[test]
fn results_follow_every_change_of_a_key() {
    let server = larder().args(&DEBUG).start();
    let client = &mut server.connect();
    ok(client, "DEBUG SET-ACTIVE-EXPIRE 0");
    ok(client, CREATE);
    fill(client, 0..3, 0);
    for (change, expected) in [
        ("HSET d:0 g other", "2 d:1 d:2"),
        ("COPY d:1 d:0 REPLACE", "3 d:0 d:1 d:2"),
        ("RENAME d:1 elsewhere", "2 d:0 d:2"),
        ("RENAME elsewhere d:3", "3 d:0 d:2 d:3"),
        ("HSET d:3 n text", "2 d:0 d:2"),
        ("HDEL d:3 n", "3 d:0 d:2 d:3"),
        ("MOVE d:3 1", "2 d:0 d:2"),
        ("SWAPDB 0 1", "1 d:3"),
        ("SWAPDB 0 1", "2 d:0 d:2"),
        ("SET d:0 string", "1 d:2"),
        ("DEBUG RELOAD", "1 d:2"),
        ("DEL d:2 d:0", "0"),
    ] {
        client.ask(change);
        assert_eq!(found(client, "@g:{all}"), expected, "after {change}");
    }

    // Nothing removes what is due here.
    fill(client, 0..4, 0);
    for change in
        ["PEXPIRE d:0 1", "HPEXPIRE d:1 1 FIELDS 1 g", "HPEXPIRE d:2 1 FIELDS 4 g n v other"]
    {
        assert!(client.ask(change).leaves().iter().all(|reply| **reply == 1), "{change}");
    }
    until("the keys are due", || found(client, "@g:{all}") == "1 d:3");
    assert_eq!(found(client, "-@g:{all}"), "1 d:1");
    assert_eq!(nearest(client, 2), ["d:1", "d:3"]);
    ok(client, "FLUSHDB");
    assert!(client.ask("FT._LIST").array().is_empty());
}

#[test]
fn a_new_index_answers_for_the_existing_keys_and_can_delete_them() {
    let server = larder().option("search-timeout", 0).option("appendonly", "yes").start();
    let (client, other) = (&mut server.connect(), &mut server.connect());
    fill(client, 0..5000, 0);
    ok(client, "SET d:string kept");
    ok(client, CREATE);
    assert_eq!(total(client), "5000");
    let sum = client.ask("FT.AGGREGATE i * GROUPBY 0 REDUCE SUM 1 n AS sum");
    assert_eq!(sum, ["1", "sum", "12497500"]);
    let late = client.ask_error("FT.AGGREGATE i * LOAD * TIMEOUT 1");
    assert!(late.starts_with("Timeout limit was reached") || late == "5000", "{late}");

    // The query waits for the new index even where it cannot pause.
    for line in
        ["MULTI", "FT.ALTER i SCHEMA ADD other TAG", "DEL d:1", "FT.SEARCH i @other:{x} LIMIT 0 0"]
    {
        client.ask(line);
    }
    assert_eq!(client.ask("EXEC"), ["OK", "1", "4999"]);
    let script =
        "redis.call('hset', 'd:1', 'g', 'own') return redis.call('ft.search', 'i', '@g:{own}')";
    assert_eq!(client.ask(format!("EVAL \"{script}\" 0")), ["1", "d:1", "g", "own"]);
    // Linking yields to all other work, so on a busy machine only its progress can be demanded.
    while let left @ 1.. = other.figure("search_unlinked_vectors") {
        until("a vector is linked", || other.figure("search_unlinked_vectors") < left);
    }
    assert_eq!(nearest(other, 1), ["d:0"]);
    ok(client, "FT.DROPINDEX i DD");
    assert_eq!(other.ask("KEYS *"), "d:string");
}

#[test]
fn a_full_cache_gives_live_and_complete_results_and_keeps_what_is_found() {
    let server = larder().option("maxmemory-policy", "allkeys-lru").start();
    let client = &mut server.connect();
    ok(client, CREATE);
    fill(client, 0..1500, 1000);
    let limit = client.figure("used_memory");
    ok(client, &format!("CONFIG SET maxmemory {limit}"));
    for round in 3..20 {
        fill(client, round * 500..(round + 1) * 500, 1000);
        // Without a limit, nothing is evicted between the query and its check.
        ok(client, "CONFIG SET maxmemory 0");
        let keys = nearest(client, 10);
        assert_eq!(client.ask(format!("EXISTS {}", keys.join(" "))), 10);
        assert_eq!(total(client), client.ask("DBSIZE").text());
        ok(client, &format!("CONFIG SET maxmemory {limit}"));
    }
    assert!(client.figure("evicted_keys") > 5000);

    ok(client, "CONFIG SET maxmemory 0 maxmemory-policy allkeys-lfu lfu-log-factor 0");
    fill(client, 0..1, 0);
    let frequency = |client: &mut Client| client.ask("OBJECT FREQ d:0").number::<u8>();
    let before = frequency(client);
    (0..5).for_each(|_| assert_eq!(nearest(client, 1), ["d:0"]));
    assert!(frequency(client) > before);
}

#[test]
fn a_user_finds_and_deletes_only_permitted_keys() {
    let server = larder().start();
    let (admin, user) = (&mut server.connect(), &mut server.connect());
    ok(admin, CREATE);
    fill(admin, 0..100, 0);
    admin.ask("HSET d:secret n classified");
    ok(admin, "ACL SETUSER u on nopass %R~d:7? %W~d:1 +@search +unlink");
    ok(user, "AUTH u any");
    assert_eq!(total(user), "10");
    assert_eq!(nearest(user, 2), ["d:70", "d:71"]);
    assert_eq!(
        user.ask("FT.AGGREGATE i * GROUPBY 0 REDUCE MIN 1 n AS least"),
        ["1", "least", "70"]
    );
    let shows_value = |client: &mut Client| client.ask("FT.INFO i").contains("classified");
    assert!(shows_value(admin) && !shows_value(user));
    assert!(user.ask_error("FT.DROPINDEX i DD").starts_with("NOPERM"));
    assert_eq!(total(admin), "100");
}

#[test]
fn values_on_disk_are_indexed_and_found() {
    let server =
        larder().args(&[&DEBUG[..], &["--storage-provider", "flash", "cold"]].concat()).start();
    let client = &mut server.connect();
    ok(client, "DEBUG SET-ACTIVE-EXPIRE 0");
    ok(client, "CONFIG SET storage-spill-all yes");
    fill(client, 0..500, 20);
    until("all values are on disk", || client.figure("storage_cold_keys") == 500);
    ok(client, CREATE);
    assert_eq!(nearest(client, 1), ["d:0"]);
    // The index has the numbers, so only LOAD makes the query read the values.
    let sum = "FT.AGGREGATE i -@other:{none} LOAD 1 other GROUPBY 0 REDUCE SUM 1 n AS sum";
    assert_eq!(client.ask(sum), ["1", "sum", "124750"]);
    assert_eq!(client.figure("storage_blocking_reads"), 0);
    for line in ["MULTI", "FT.ALTER i SCHEMA ADD other TAG", sum] {
        client.ask(line);
    }
    assert_eq!(client.ask("EXEC"), ["OK", "1", "sum", "124750"]);
    client.ask("PEXPIRE d:0 1");
    until("the key is due", || total(client) == "499");

    // A failing disk gives an error, not a short result.
    ok(client, "DEBUG STORAGE FAULT read-error");
    assert!(client.ask_error(sum).starts_with("IOERR"));
    ok(client, "DEBUG STORAGE FAULT none");
    // The query can share a read that met the fault and has not reported that yet.
    until("the failed reads have ended", || !client.ask_any(sum).is_error("IOERR"));
    assert_eq!(client.ask(sum), ["1", "sum", "124750"]);
}

#[test]
fn a_temporary_index_is_dropped_and_its_keys_stay() {
    let server = larder().start();
    let client = &mut server.connect();
    fill(client, 0..1, 0);
    ok(client, "FT.CREATE brief TEMPORARY 0 SCHEMA g TAG");
    ok(client, "FT.CREATE long TEMPORARY 3600 SCHEMA g TAG");
    until("one index is left", || client.ask_any("FT._LIST") == "long");
    assert_eq!(client.ask("DBSIZE"), 1);
}
