//! Which copy the reader port reads, and that it never writes.

use larder_testing::{Client, Server, until};

use super::{FORWARD, READER, replies, start};
use crate::harness::larder;

fn hits(nodes: &[Server]) -> Vec<u64> {
    nodes.iter().map(|node| node.figure("keyspace_hits")).collect()
}

/// Sends reads, checks their replies, and returns the nodes that have read a key for them.
#[track_caller]
fn readers(nodes: &[Server], client: &mut Client, lines: &str, expected: &str) -> Vec<usize> {
    let before = hits(nodes);
    assert_eq!(replies(client, lines), expected);
    let after = hits(nodes);
    (0..nodes.len()).filter(|at| after[*at] > before[*at]).collect()
}

#[test]
#[ignore = "needs several servers"]
fn reads_stay_in_their_zone_while_it_has_a_copy() {
    let zones = ["east", "east", "west", "west"];
    let cluster = larder().option("workers", 1).cluster(2, 1);
    let mut nodes = start(cluster.each(|at, node| node.option("availability-zone", zones[at])));
    Client::to(nodes[0].port + FORWARD).pipeline([
        "MSET a 1 b 2",
        "SADD c x",
        "SADD d x",
        "WAIT 1 0",
    ]);
    let [mut east, mut west] = [0, 2].map(|at| Client::to(nodes[at].port + READER));
    until("the replicas are in use", || {
        readers(&nodes, &mut west, "GET a; GET b", "1; 2") == [2, 3]
    });
    for (lines, expected) in [
        ("GET a; GET b", "1; 2"),
        ("MGET a b", "[1 2]"),
        ("SINTER c d", "[x]"),
        ("MULTI; GET a; EXEC; MULTI; GET b; EXEC", "OK; QUEUED; [1]; OK; QUEUED; [2]"),
        (
            r#"EVAL "return redis.call('GET', 'a')" 1 a; EVAL "return redis.call('GET', 'b')" 1 b"#,
            "1; 2",
        ),
    ] {
        // A link that takes long to open is passed over, so the first attempt may leave the zone on a busy machine.
        until(lines, || readers(&nodes, &mut east, lines, expected) == [0, 1]);
        until(lines, || readers(&nodes, &mut west, lines, expected) == [2, 3]);
    }
    nodes[2].ask("CONFIG RESETSTAT");
    assert_eq!(replies(&mut west, "GET b; STRLEN b; EXISTS b b; PING; GET a"), "2; 1; 2; PONG; 1");
    assert_eq!(["reader_local_reads", "reader_remote_reads"].map(|it| nodes[2].figure(it)), [3, 1]);

    // Both replicas lose their streams for good.
    for primary in &nodes[..2] {
        primary
            .connect()
            .pipeline(["ACL SETUSER default -psync -sync", "CLIENT KILL TYPE replica"]);
    }
    until("the primaries are read", || {
        readers(&nodes, &mut west, "GET a; GET b", "1; 2") == [0, 1]
    });
    nodes[1].ask("ACL SETUSER default +@all");
    until("the replica is read again", || readers(&nodes, &mut west, "GET a", "1") == [3]);
    nodes[3].kill().unwrap();
    assert_eq!(readers(&nodes[..3], &mut west, "GET a", "1"), [1]);
}

#[test]
#[ignore = "needs several servers"]
fn clients_are_spread_over_equally_near_copies() {
    let nodes = start(larder().option("workers", 1).cluster(1, 1).primary(""));
    nodes[0].connect().pipeline(["SET hot 1", "WAIT 1 0"]);
    until("both copies are read", || {
        assert_eq!(Client::to(nodes[2].port + READER).ask("GET hot"), "1");
        hits(&nodes[..2]).iter().all(|count| *count > 0)
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_refuses_the_writes_of_a_reader_and_applies_its_rights() {
    let nodes = start(larder().password("secret").cluster(2, 0));
    for node in &nodes {
        node.ask("ACL SETUSER app on >word ~a +get");
    }
    let mut client = Client::to(nodes[0].port + READER);
    assert!(client.ask_error("GET b").starts_with("NOAUTH"));
    assert_eq!(replies(&mut client, "AUTH app word; GET a"), "OK; nil");
    assert!(client.ask_error("GET b").starts_with("NOPERM"));
    client.pipeline(["RESET", "AUTH secret"]);
    assert_eq!(client.ask(["EVAL", "return 1", "1", "a"]), 1);
    for key in ["a", "b"] {
        let scripts = ["return redis.call('SET', KEYS[1], 1)", "#!lua\nreturn 1"];
        let scripts = scripts.map(|script| vec!["EVAL", script, "1", key]);
        for words in [vec!["SET", key, "1"], vec!["FLUSHALL"]].iter().chain(&scripts) {
            assert!(client.ask_error(words).starts_with("READONLY "), "{words:?}");
        }
        assert!(replies(&mut client, &format!("MULTI; INCR {key}; EXEC")).contains("EXECABORT"));
    }
    assert_eq!(client.ask("DBSIZE"), 0);
    assert_eq!(client.field("role"), "slave");
    assert_eq!(client.ask("ROLE")[0], "slave");
    assert_eq!(client.ask("HELLO 3")["role"], "replica");
}
