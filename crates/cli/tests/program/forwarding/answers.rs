//! Requests that concern several nodes get the answer of a lone server, or an error that says why.

use super::{Cluster, Folder, HALVES, Plain, SLOT_OF_A, deployed, until};
use crate::harness::larder;

const ONE_NODE: &str = "in a script would cover only one node";
/// Runs its arguments as a command.
const CALL: &str = r#"EVAL "return redis.call(unpack(ARGV))""#;

#[test]
#[ignore = "needs several servers"]
fn several_shards_give_whole_answers() {
    let cluster = Cluster::of_two(1, &[]);
    for check in [scripts, subscribers, aborts, options] {
        cluster.connect(0).expect("FLUSHALL; SCRIPT FLUSH", "OK; OK");
        check(&cluster);
    }
}

fn scripts(cluster: &Cluster) {
    let library = r##""#!lua name=l\nredis.register_function('f', function() return redis.call('KEYS', '*') end)""##;
    cluster.connect(0).expect(&format!("MSET a 1 b 2; FUNCTION LOAD {library}"), "OK; l");
    for entry in [0, 2] {
        let mut client = cluster.connect(entry);
        for command in ["SCAN 0", "KEYS *", "DBSIZE", "RANDOMKEY", "FLUSHDB", "PUBSUB NUMPAT"] {
            for keys in ["0", "1 a", "1 b"] {
                client.expect_in_last(&format!("{CALL} {keys} {command}"), ONE_NODE);
            }
        }
        client.expect_in_last("FCALL f 0", ONE_NODE);
        client.expect_in_last(&format!("MULTI; {CALL} 1 a FLUSHALL; EXEC"), ONE_NODE);
        client.expect(&format!("{CALL} 1 a GET a; DBSIZE"), "1; 2");
    }
    // A cluster client addresses one node on purpose.
    Plain::to(cluster.first).expect(&format!("{CALL} 0 KEYS *"), "[b]");
}

#[test]
#[ignore = "needs several servers"]
fn scripts_by_digest_need_only_their_own_rights() {
    let cluster = Cluster::of_two(1, &[]);
    // Only the entry node knows the scripts.
    let mut entry = Plain::to(cluster.first);
    let [one, two, three] = [1, 2, 3].map(|n| entry.ask(format!("SCRIPT LOAD \"return {n}\"")));
    for at in 0..3 {
        cluster[at].ask("ACL SETUSER app on >pw ~* +@all -eval -eval_ro -script");
        cluster[at].ask(format!("ACL SETUSER single on >pw ~* +evalsha|{three}"));
        cluster[at].ask("ACL SETUSER other on >pw ~* +@all -evalsha");
    }
    let mut client = cluster.connect(0);
    client.expect_in_last(&format!("AUTH other pw; EVALSHA {one} 1 a"), "NOPERM");
    client.expect(&format!("AUTH app pw; EVALSHA {one} 1 a"), "OK; 1");
    let both = format!("MULTI; EVALSHA {two} 1 a; EVALSHA_RO {one} 1 a; EXEC");
    client.expect(&both, "OK; QUEUED; QUEUED; [2 1]");
    client.expect_in_last("EVAL \"return 1\" 1 a", "no permissions to run the 'eval' command");
    client.expect(&format!("AUTH single pw; EVALSHA {three} 1 a"), "OK; 3");
    client.expect_in_last(&format!("EVALSHA {one} 1 a"), "NOPERM");
    let mut owner = Plain::to(cluster.first + 1);
    owner.expect(&format!("SCRIPT EXISTS {one} {two} {three}"), "[1 1 1]");
    owner.expect_in_last("AUTH app pw; EVAL \"return 1\" 1 a", "NOPERM");
}

/// Keyspace channels, patterns that match them, and shard channels are relayed over links, which must not count.
fn subscribers(cluster: &Cluster) {
    let mut listeners: Vec<Plain> = (0..3).map(|at| cluster.connect(at)).collect();
    for (at, listener) in listeners.iter_mut().enumerate() {
        listener.ask("SUBSCRIBE news; SUBSCRIBE __keyspace@0__:a; SSUBSCRIBE a; PSUBSCRIBE *");
        listener.ask(format!("SUBSCRIBE own{at}; PSUBSCRIBE own{at}*"));
    }
    for entry in 0..3 {
        let mut client = cluster.connect(entry);
        client.expect(
            "PUBSUB NUMSUB news __keyspace@0__:a own2 none; PUBSUB SHARDNUMSUB a b; PUBSUB NUMPAT",
            "[news 3 __keyspace@0__:a 3 own2 1 none 0]; [a 3 b 0]; 4",
        );
        client.expect(
            "PUBSUB CHANNELS [no]*; PUBSUB SHARDCHANNELS; PUBSUB NUMSUB",
            "[news own0 own1 own2]; [a]; []",
        );
        client.expect_in_last("MULTI; PUBSUB NUMPAT; EXEC", "PUBSUB cannot be part");
    }
    assert_eq!(cluster[2].ask("PUBSUB NUMPAT"), "2", "the usual port counts one node");
    drop(listeners);
    until("all have left", || cluster.connect(0).ask("PUBSUB NUMPAT; PUBSUB CHANNELS") == "0; []");
}

fn aborts(cluster: &Cluster) {
    cluster[1].ask("CONFIG SET maxmemory 1");
    let cause = "EXECABORT Transaction discarded because of: OOM command not allowed";
    cluster.connect(0).expect_in_last("MULTI; GET a; SET a 1; EXEC", cause);
    cluster.configure("forward-split-transactions yes");
    cluster.connect(0).expect_in_last("MULTI; GET b; SET a 1; EXEC", "has run only in part");
    cluster.configure("forward-split-transactions no");
    cluster[1].ask("CONFIG SET maxmemory 0");
}

fn options(cluster: &Cluster) {
    let mut client = cluster.connect(0);
    client.expect_in_last("RENAMENX a b", "set 'forward-rename-across-slots yes'");
    client.expect_in_last("MULTI; MSET a 1 b 2; EXEC", "set 'forward-split-transactions yes'");
    for lines in ["SUNIONSTORE a b", "MULTI; SUNION a b; EXEC", "WATCH a; MULTI; GET b; EXEC"] {
        let replies = client.ask_any(lines);
        assert!(replies.contains("CROSSSLOT") && !replies.contains("forward-"), "{replies}");
    }
}

#[test]
#[ignore = "needs several servers"]
fn migrate_finds_the_keys_of_an_open_slot() {
    let cluster = Cluster::with_open_slots(&HALVES, 0, &[]);
    let sink = cluster.outsider(false);
    let (port, login) = deployed::way_to(&sink);
    let mut client = cluster.connect(1);
    client.expect("SET a stayed", "OK");
    cluster[0].ask(format!("CLUSTER SETSLOT {SLOT_OF_A} IMPORTING {}", cluster[1].id()));
    cluster[1].ask(format!("CLUSTER SETSLOT {SLOT_OF_A} MIGRATING {}", cluster[0].id()));
    client.expect("SET {a}x arrived", "OK");
    for (key, reply) in [("a", "OK"), ("{a}x", "OK"), ("{a}none", "NOKEY")] {
        client.expect(&format!("MIGRATE 127.0.0.1 {port} {key} 0 60000{login}"), reply);
    }
    Plain::to(sink.port).expect("MGET a {a}x", "[stayed arrived]");
    client.expect("GET a; GET {a}x", "nil; nil");
}

#[test]
#[ignore = "needs several servers"]
fn one_shard_sorts_by_patterns_and_counts_its_replicas() {
    let cluster = Cluster::start(&["0 16383"], 1, &[]);
    let mut listener = cluster.connect(1);
    listener.ask("SUBSCRIBE news; SSUBSCRIBE news");
    let mut on_primary = cluster.connect(0);
    on_primary.ask("SUBSCRIBE local");
    let sort = "SORT ids BY age:* GET name:*";
    for entry in 0..2 {
        let mut client = cluster.connect(entry);
        client.ask("FLUSHALL; RPUSH ids 1 2; MSET age:1 50 age:2 30 name:1 one name:2 two");
        client.expect(&format!("{sort}; {CALL} 1 ids {sort}"), "[two one]; [two one]");
        client.expect("SORT_RO ids GET age:*", "[50 30]");
        client.expect(&format!("MULTI; {sort} STORE out; EXEC"), "OK; QUEUED; [2]");
        client.expect(&format!("LRANGE out 0 -1; {CALL} 0 DBSIZE"), "[two one]; 6");
        client.expect("PUBSUB NUMSUB news; PUBSUB SHARDNUMSUB news", "[news 1]; [news 1]");
        client.expect(&format!("{CALL} 0 PUBSUB NUMSUB local"), "[local 1]");
        client.expect(
            "MULTI; INCR a; PUBSUB NUMSUB local; EXEC",
            "OK; QUEUED; QUEUED; [1 [local 1]]",
        );
    }
    assert!(
        cluster[0].ask_error(sort).contains("denied in Cluster mode"),
        "the usual port is as before"
    );
}

#[test]
#[ignore = "needs several servers"]
fn sets_are_combined_across_slots_as_on_a_lone_server() {
    let (cluster, folder) = (Cluster::of_two(0, &[]), Folder::new("forward-lone"));
    let server = larder().dir(&folder).start();
    let (mut client, mut lone) = (cluster.connect(0), Plain::to(server.port));
    let long = "m".repeat(100);
    let data = format!(
        "SADD a 1 2 3 x; SADD b 2 3 4; ZADD c inf 2 -inf 3 0.1 x 1 tie; SET text 1; RPUSH list 1; \
         ZADD d -inf 2 5e-324 3 0.2 x 1 4 -0 {long}"
    );
    assert_eq!(client.ask(&data), lone.ask(&data));
    let requests = "SINTER a b; SINTER a none; SUNION b {a}none b; SUNION a b; SDIFF a b none; SDIFF none a; \
        SINTERCARD 2 a b; SINTERCARD 2 a b LIMIT 1; SINTERCARD 3 a b; SINTERCARD 2 a text LIMIT -1; SINTER a c; \
        SINTER none text; SUNION a list; ZUNION 2 c d WITHSCORES; ZUNION 4 a b c d; ZDIFF 2 d b WITHSCORES; \
        ZINTER 2 c d WEIGHTS 0 1 WITHSCORES; ZINTER 3 c d c WEIGHTS 1 0 2 AGGREGATE MIN WITHSCORES; \
        ZUNION 3 a c d AGGREGATE MAX WITHSCORES; ZUNION 2 a d WEIGHTS 2 -1 AGGREGATE COUNT WITHSCORES; \
        ZINTERCARD 2 a d; ZINTERCARD 2 a d LIMIT 2; ZUNION 2 c d WEIGHTS 1 nan; ZUNION 2 c text NONSENSE; \
        ZDIFF 2 c d WEIGHTS 1 1; ZINTER 3 c d";
    for version in ["HELLO 2", "HELLO 3"] {
        client.ask(version);
        lone.ask(version);
        for request in requests.split("; ") {
            assert_eq!(client.ask_any(request), lone.ask_any(request), "{request} after {version}");
        }
    }

    for at in 0..2 {
        cluster[at].ask("ACL SETUSER app on >pw ~a ~b +sintercard");
    }
    let mut limited = cluster.connect(0);
    limited.expect("AUTH app pw; SINTERCARD 2 a b", "OK; 2");
    limited.expect_in_last("SINTERCARD 2 a c", "NOPERM");
    limited.expect_in_last("SET.OPERAND a 1000", "NOPERM");

    // The first set exceeds its equal share of the limit, and then both exceed the limit together.
    let add = |key: &str, size: usize| {
        format!("EVAL \"return redis.call('SADD', KEYS[1], string.rep('m', {size}))\" 1 {key}")
    };
    client.expect(&format!("{}; SINTER a b", add("a", 4_300_000)), "1; [2 3]");
    client.expect_in_last(&format!("{}; SINTER a b", add("b", 4_100_000)), "too large to combine");
    client.expect_in_last("SINTER a b c", "WRONGTYPE");
    let members: Vec<String> = (0..33_000).map(|number| number.to_string()).collect();
    for chunk in members.chunks(5000) {
        client.expect(&format!("SADD many {}", chunk.join(" ")), &chunk.len().to_string());
    }
    client.expect_in_last("SINTERCARD 2 many none", "too large to combine");
}
