//! Behaviour that Valkey 9.2 or Redis 8.10 has brought, for which the comparisons have no peer.

use larder_testing::{Client, Folder, Server, free_port, until};

use crate::harness::larder;

/// The last reply to some lines, of which each may be refused.
fn last(client: &mut Client, lines: &str) -> String {
    client.pipeline_any(lines.split("; ")).pop().unwrap().to_string()
}

/// The keys have one hash tag. `{a}` is in the second half of the slots.
fn conditions_decide(client: &mut Client) {
    client.pipeline(["SET {a}version 7", "DEL {a}list {a}runs", "RPUSH {a}list x"]);
    let mut runs = 0;
    for (conditions, holds) in [
        ("IFEQ {a}version 7", true),
        ("IFEQ {a}version 07", false),
        ("IFEQ {a}none 7", false),
        ("IFNE {a}version 7", false),
        ("IFNE {a}version 8 ifne {a}none 7", true),
        ("XX {a}list NX {a}none", true),
        ("XX {a}list NX {a}version", false),
        ("XX {a}none", false),
    ] {
        let replies = client.pipeline(["MULTI", "INCR {a}runs", &format!("EXEC {conditions}")]);
        runs += i64::from(holds);
        let (reply, count) = (replies[2].to_string(), runs.to_string());
        assert_eq!(reply == count, holds, "{conditions}: {reply}");
    }
    for (conditions, error) in [
        ("IFEQ {a}list x", "WRONGTYPE"),
        ("IFEQ {a}version", "syntax"),
        ("NX {a}list now", "syntax"),
    ] {
        let reply = last(client, &format!("MULTI; INCR {{a}}runs; EXEC {conditions}"));
        assert!(reply.contains("EXECABORT") && reply.contains(error), "{conditions}: {reply}");
    }
    let changed = "WATCH {a}version; SET {a}version 7; MULTI; INCR {a}runs; EXEC XX {a}version";
    last(client, changed);
    assert_eq!(last(client, "MULTI; ECHO alone; EXEC XX {a}version"), "alone");
    assert_eq!(client.ask("GET {a}runs"), runs.to_string().as_str());
}

#[test]
fn exec_runs_only_if_its_conditions_hold() {
    let server = larder().start();
    let mut client = server.connect();
    conditions_decide(&mut client);
    // These need the exclusive section, and the condition is that of the first database.
    last(&mut client, "MULTI; SELECT 1; SET moved 1; SELECT 0; EXEC NX {a}version");
    assert_eq!(last(&mut client, "MULTI; SELECT 1; EXISTS moved; EXEC XX {a}version"), "OK 0");
    assert_eq!(client.ask("COMMAND GETKEYS EXEC IFEQ a NX NX b"), ["a", "b"]);
    client.pipeline(["ACL SETUSER app on >pass +@all ~own %W~other", "AUTH app pass"]);
    for begin in ["MULTI", "MULTI.INSPECT"] {
        let reply = last(&mut client, &format!("{begin}; GET own; EXEC XX other"));
        assert!(reply.contains("EXECABORT") && reply.contains("NOPERM"), "{reply}");
    }
}

#[test]
#[ignore = "needs several servers"]
fn the_conditions_of_exec_belong_to_its_slot() {
    let port = free_port();
    let setup = larder().cluster(2, 0).node(0, |node| node.option("forward-port", port));
    let nodes = setup.start().nodes;
    for mut client in [Client::to(port), nodes[1].connect()] {
        conditions_decide(&mut client);
        for lines in ["MULTI; SET a 1; EXEC NX b", "MULTI; SET a 1; EXEC NX d"] {
            assert!(last(&mut client, lines).contains("CROSSSLOT"), "{lines}");
        }
    }
    assert!(last(&mut Client::to(port), "MULTI; SET b 1; EXEC NX a").contains("CROSSSLOT"));
    assert!(last(&mut nodes[0].connect(), "MULTI; PING; EXEC NX a").contains("MOVED"));
}

#[test]
fn move_replaces_and_increx_has_conditions_also_after_a_restart() {
    let mut server = larder().option("appendonly", "yes").start();
    let mut client = server.connect();
    client.pipeline(["SELECT 1", "RPUSH k old", "SELECT 0", "SET k new EX 1000", "SET free 1"]);
    assert_eq!(client.pipeline(["MOVE k 1", "MOVE k 1 REPLACE", "MOVE free 1 replace"]), [0, 1, 1]);
    assert!(client.ask_error("MOVE k 1 NOW").contains("syntax"));
    for (line, reply) in [
        ("INCREX n XX", "0 0"),
        ("INCREX n NX BYINT 5", "5 5"),
        ("INCREX n NX EX 100", "5 0"),
        ("INCREX n XX", "6 1"),
    ] {
        assert_eq!(client.ask(line), reply, "{line}");
    }
    assert!(client.ask_error("INCREX n NX XX").contains("syntax"));
    server.restart().unwrap();
    let mut client = server.connect();
    assert_eq!(client.pipeline(["KEYS *", "GET n", "TTL n"]), ["n", "6", "-1"]);
    assert_eq!(client.pipeline(["SELECT 1", "MGET k free"])[1], ["new", "1"]);
    assert_eq!(client.ask("PERSIST k"), 1);
}

#[test]
fn a_transaction_refuses_client_reply() {
    let server = larder().start();
    let replies = server.connect().pipeline_any(["MULTI", "CLIENT REPLY SKIP", "PING", "EXEC"]);
    assert!(replies[1].contains("not allowed inside") && replies[3].contains("EXECABORT"));
}

#[test]
fn swapdb_empties_the_caches_of_tracking_clients() {
    let server = larder().start();
    let mut client = server.connect();
    client.pipeline(["HELLO 3", "CLIENT TRACKING ON", "GET price"]);
    server.ask("SWAPDB 0 1");
    assert!(client.read().contains("invalidate"));
}

#[test]
fn a_change_of_a_consumer_group_touches_watch() {
    let server = larder().start();
    server.ask("XADD s 1 f v");
    let mut client = server.connect();
    for (line, is_change) in [
        ("XGROUP CREATE s g 0", true),
        ("XGROUP CREATECONSUMER s g ann", true),
        ("XREADGROUP GROUP g ann STREAMS s >", true),
        ("XREADGROUP GROUP g ann STREAMS s >", false),
        ("XCLAIM s g bob 0 1", true),
        ("XAUTOCLAIM s g ann 0 0", true),
        ("XACK s g 1", true),
        ("XACK s g 1", false),
        ("XGROUP SETID s g 0", true),
        ("XGROUP DELCONSUMER s g bob", true),
        ("XGROUP DESTROY s g", true),
        ("XSETID s 5", true),
    ] {
        client.ask("WATCH s");
        server.ask(line);
        assert_eq!(last(&mut client, "MULTI; PING; EXEC") != "PONG", is_change, "{line}");
    }
}

#[test]
fn a_rewrite_keeps_the_pending_entries_of_deleted_messages() {
    let folder = Folder::new("deleted-pending");
    let options = ["--appendonly", "yes", "--aof-use-rdb-preamble", "no"];
    let mut server = larder().dir(&folder).args(&options).start();
    let cases = [
        ("inner", "XDEL @ 2 4"),
        ("trimmed", "XTRIM @ MAXLEN 2"),
        ("both", "XTRIM @ MAXLEN 3; XDEL @ 3"),
        ("empty", "XTRIM @ MAXLEN 0"),
        ("set-back", "XTRIM @ MAXLEN 0; XSETID @ 1-0; XADD @ 2-5 f v"),
    ];
    for (key, lines) in cases {
        let start = "XADD @ 1 f v; XADD @ 2 f v; XADD @ 3 f v; XADD @ 4 f v; XGROUP CREATE @ g 0; \
                     XREADGROUP GROUP g ann STREAMS @ >";
        server.connect().pipeline(format!("{start}; {lines}").replace('@', key).split("; "));
    }
    let picture = |server: &Server| {
        let ask = |line: String| server.ask(line).to_string();
        cases.map(|(key, _)| {
            let info = ask(format!("XINFO STREAM {key}"));
            let counters = info.split_once("last-generated-id").unwrap().1.to_owned();
            [counters, ask(format!("XRANGE {key} - +")), ask(format!("XPENDING {key} g"))]
        })
    };
    let before = picture(&server);
    assert!(before.iter().all(|[.., pending]| pending.starts_with("4 ")), "{before:?}");
    until("the rewrite begins", || server.ask_any("BGREWRITEAOF").contains("started"));
    until("it has ended", || server.figure("aof_rewrite_in_progress") == 0);
    server.restart().unwrap();
    assert_eq!(picture(&server), before);
}
