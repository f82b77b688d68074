//! What the timeline and the charts of the status page say of an incident.

use larder_testing::{Client, Server, free_port, until};
use serde_json::Value;

use crate::harness::larder;
use crate::harness::web::{Web, get};

fn events(port: u16, kind: &str) -> Vec<Value> {
    let status: Value = serde_json::from_str(&get(port, "/api/status").1).unwrap();
    status["events"].as_array().unwrap().iter().filter(|it| it["kind"] == kind).cloned().collect()
}

/// The sum of one figure over the samples of a node.
fn sampled(node: &Server, figure: &str) -> u64 {
    let history = node.ask("INFO history").text();
    let figures = history.split([':', ',', '\r']).filter_map(|it| it.split_once('='));
    figures.filter(|it| it.0 == figure).map(|it| it.1.parse::<u64>().unwrap()).sum()
}

#[test]
fn a_pause_and_a_period_of_refused_writes_are_events() {
    let web = Web::start(&[]);
    let mut client = web.server.connect();
    client.pipeline(["CLIENT SETNAME deploy", "CLIENT PAUSE 4000 WRITE", "CLIENT UNPAUSE"]);
    let pause = events(web.port, "pause").remove(0);
    assert_eq!(pause["text"], "CLIENT PAUSE held writes for up to 4 s.");
    assert_eq!(pause["cause"]["name"], "deploy");
    for (option, code) in [("maxmemory", "OOM"), ("min-replicas-to-write", "NOREPLICAS")] {
        client.ask(format!("CONFIG SET {option} 1"));
        until("writes are refused", || client.ask_any("SET k v").is_error(code));
        (0..6).for_each(|_| drop(client.ask_error("SET k v")));
        client.ask(format!("CONFIG SET {option} 0"));
        until("all refusals are recorded", || {
            let all = events(web.port, "refusal");
            let own = all.iter().filter(|it| it["text"].as_str().unwrap().contains(code));
            own.map(|it| it["requests"].as_u64().unwrap()).sum::<u64>() == 7
        });
    }
}

#[test]
fn the_replay_of_the_aof_is_no_load() {
    let mut web = Web::start(&["--appendonly", "yes", "--appendfsync", "always"]);
    web.server.connect().pipeline(vec!["INCR n"; 1000]);
    web.server.restart().unwrap();
    assert_eq!(web.server.ask("GET n"), "1000");
    // The first INFO collects the counts of the replay, and the sample with a miss is a later one.
    web.server.ask("INFO");
    until("a miss is sampled", || {
        web.server.ask("GET missing");
        sampled(&web.server, "misses") > 0
    });
    assert_eq!(sampled(&web.server, "applied"), 0);
}

#[test]
#[ignore = "needs several servers"]
fn forwarded_bytes_count_only_on_the_entry_node() {
    const BYTES: u64 = 2_000_000;
    let ports = [free_port(), free_port()];
    let setup = larder()
        .cluster(2, 0)
        .each(|at, node| node.option("http-port", free_port()).option("forward-port", ports[at]));
    let cluster = setup.start();
    // The key is in the first shard.
    until("both nodes take samples", || (0..2).all(|at| sampled(&cluster[at], "ms") > 0));
    let mut client = Client::to(ports[1]);
    client.ask(["SET", "b", &"v".repeat(2_000_000)]);
    client.ask("GET b");
    until("both nodes have sampled the requests", || {
        sampled(&cluster[0], "hits") == 1 && sampled(&cluster[1], "out") > BYTES
    });
    assert!(sampled(&cluster[1], "in") > BYTES);
    assert!(sampled(&cluster[0], "in") < BYTES && sampled(&cluster[0], "out") < BYTES);
}

#[test]
#[ignore = "needs several servers"]
fn the_last_node_shows_the_loss_of_the_majority_and_the_events_of_the_dead() {
    let ports = [(); 3].map(|()| free_port());
    let setup = larder().option("cluster-node-timeout", 2000).cluster(3, 0);
    let mut nodes = setup.each(|at, node| node.option("http-port", ports[at])).start().nodes;
    let dead = [1, 2].map(|at| nodes[at].address());
    until("the key is stored", || nodes[2].ask_any("SET a 1") == "OK");
    nodes[2].connect().pipeline(["CLIENT SETNAME cron", "FLUSHDB"]);
    until("the event is copied", || nodes[0].ask("INFO timelinecopies").contains("flushed"));
    assert_eq!(events(ports[0], "flush").len(), 1);

    let mut client = nodes[0].connect();
    client.pipeline(["ACL SETUSER backup on >pass +replconf +psync +info", "AUTH backup pass"]);
    let forged = format!("REPLCONF larder-timeline {} none", nodes[2].id());
    assert!(client.ask_error(forged).starts_with("NOPERM"));
    assert!(!client.ask("INFO timelinecopies").contains("cron"));

    nodes.truncate(1);
    until("both failures are recorded", || {
        let failures = Value::from(events(ports[0], "failure")).to_string();
        dead.iter().all(|address| failures.contains(&format!("Node {address} stopped answering")))
    });
    let flush = events(ports[0], "flush").remove(0);
    assert!(flush["keys"] == 1 && flush["cause"]["name"] == "cron", "{flush}");
    assert_eq!(flush["nodes"][0], dead[1]);
}
