//! Workloads whose truth is known, against what INFO, the status page, `larder top` and `larder keys` say of them.

use std::collections::BTreeMap;

use larder_base::Rng;
use larder_testing::{Client, free_port, until};
use serde_json::Value;

use crate::harness::web::{Web, get};
use crate::harness::{larder, run};

fn json(port: u16, path: &str) -> Value {
    let (status, body) = get(port, path);
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

fn tool(words: &[&str]) -> String {
    String::from_utf8(run(words).stdout).unwrap()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The share of the bytes that a tree gives a prefix, and its margin.
fn share(tree: &Value, prefix: &str) -> (f64, f64) {
    let row = list(&tree["prefixes"]).iter().find(|row| row["prefix"] == prefix);
    let figure = |name: &str| row.and_then(|row| row[name].as_f64()).unwrap_or(0.0);
    (figure("byte_share"), figure("byte_share_error"))
}

#[test]
fn a_few_large_keys_among_many_small_ones_get_their_true_share() {
    for seed in 1..=2 {
        let (web, mut rng) = (Web::start(&[]), Rng::new(seed));
        let (mut client, mut truth) = (web.server.connect(), BTreeMap::new());
        for (prefix, count, size) in
            [("user", 12_000, 100), ("page", 500, 3000), ("export", 3, 4 << 20)]
        {
            let names: Vec<String> =
                (0..count).map(|number| format!("{prefix}:{number}")).collect();
            let mut write =
                |name: &String| format!("SETRANGE {name} {} x", size / 2 + rng.below(size));
            client.pipeline(names.iter().map(&mut write).collect::<Vec<_>>());
            let sizes = client.pipeline(names.iter().map(|name| format!("MEMORY USAGE {name}")));
            let bytes: f64 = sizes.iter().map(|it| it.text().parse::<f64>().unwrap()).sum();
            truth.insert(format!("{prefix}:*"), bytes);
        }
        let total: f64 = truth.values().sum();
        let is_true = |tree: &Value| {
            truth.iter().all(|(prefix, bytes)| {
                let (share, margin) = share(tree, prefix);
                (share - bytes / total).abs() <= 0.01 + 3.0 * margin && margin < 0.05
            })
        };
        until("the page has the shares", || is_true(&json(web.port, "/api/status")["prefixes"]));
        let census = tool(&["keys", &web.server.address(), "--all", "--json"]);
        assert!(is_true(&serde_json::from_str(&census).unwrap()), "{census}");
    }
}

#[test]
fn each_command_of_a_script_is_sampled_like_any_other() {
    let web = Web::start(&[]);
    let mut client = web.server.connect();
    let script = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end";
    let call = ["EVAL", script, "6", "a", "b", "c", "d", "e", "f"];
    until("all keys have about the same rate", || {
        client.pipeline(vec![call; 300]);
        let status = json(web.port, "/api/status");
        let hot = list(&status["details"][status["node"].as_str().unwrap()]["keys"]["hot"]);
        let rates: Vec<f64> = hot.iter().filter_map(|key| key["amount"].as_f64()).collect();
        rates.len() == 6 && rates[0] < 1.5 * rates[5]
    });
}

#[test]
fn the_charts_count_every_request_across_a_reset_of_the_statistics() {
    let web = Web::start(&[]);
    let mut client = web.server.connect();
    // The workers serve a moment before the recorder has started.
    until("there is a sample", || client.ask("INFO history").text().trim().lines().count() > 1);
    for _ in 0..3 {
        client.pipeline(vec!["GET missing"; 1000]);
        client.ask("CONFIG RESETSTAT");
    }
    assert!(client.ask_error("CLIENT OPTIONAL-FEATURE ON").contains("unknown subcommand"));
    let sum = |text: &str, name: &str| -> u64 {
        let figures = text.split([',', ':', '\r']).filter_map(|it| it.strip_prefix(name));
        figures.map(|it| it.parse::<u64>().unwrap()).sum()
    };
    until("the samples have them", || sum(&client.ask("INFO history").text(), "misses=") >= 3000);
    let history = client.ask("INFO history").text();
    assert_eq!([sum(&history, "misses="), sum(&history, "errors=")], [3000, 0], "{history}");
}

#[test]
#[ignore = "needs several servers"]
fn the_parts_of_the_memory_add_up_and_a_small_cache_has_a_small_backlog() {
    let setup = larder().option("maxmemory", "8gb");
    let primary = setup.start();
    let _replica = setup.start_replica_of(&primary);
    let (mut client, value) = (primary.connect(), "x".repeat(100_000));
    client.pipeline((0..400).map(|_| ["SET", "page", &value]));
    until("only the backlog is left", || primary.figure("used_memory") < 24 << 20);
    let words = client.ask("MEMORY STATS").texts();
    let figure = |name: &str| -> u64 {
        words[words.iter().position(|word| word == name).unwrap() + 1].parse().unwrap()
    };
    let parts = [
        "startup.allocated",
        "replication.backlog",
        "clients.slaves",
        "clients.normal",
        "aof.buffer",
        "working.other",
        "overhead.db.hashtable.lut",
        "dataset.bytes",
    ];
    assert_eq!(parts.map(figure).iter().sum::<u64>(), figure("total.allocated"), "{words:?}");
    assert!(
        figure("replication.backlog") >= 8 << 20 && figure("dataset.bytes") < 4 << 20,
        "{words:?}"
    );
}

#[test]
#[ignore = "needs several servers"]
fn a_promoted_replica_knows_that_its_data_would_fit_into_less_memory() {
    let setup = larder().option("maxmemory", "1gb").option("maxmemory-policy", "allkeys-lru");
    let primary = setup.start();
    primary.connect().pipeline((0..20_000).map(|number| format!("SET key:{number} value")));
    let replica = setup.start_replica_of(&primary);
    replica.ask("REPLICAOF NO ONE");
    let (mut client, mut numbers, mut ratio) = (replica.connect(), (0..20_000).cycle(), None);
    until("there is an estimate", || {
        client.pipeline(numbers.by_ref().take(200).map(|number| format!("GET key:{number}")));
        let info = client.ask("INFO eviction").text();
        let line = info.lines().find(|line| line.starts_with("estimate_at_25_percent"));
        ratio = line.and_then(|line| line.rsplit('=').next()?.parse::<f64>().ok());
        ratio.is_some()
    });
    assert!(ratio > Some(0.95), "{ratio:?}");
}

#[test]
#[ignore = "needs several servers"]
fn each_failover_is_shown_once_after_restarts_and_a_dead_node_is_named() {
    let ports = [(); 3].map(|()| free_port());
    let setup = larder().option("appendonly", "yes").cluster(1, 2);
    let mut cluster = setup.each(|at, node| node.option("http-port", ports[at])).start();
    let failovers = |port| {
        let status = json(port, "/api/status");
        list(&status["events"]).iter().filter(|event| event["kind"] == "failover").count()
    };
    // A sample from the time when the cluster was forming rightly expects fewer nodes.
    let formed = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let is_later =
        |point: &&serde_json::Value| u128::from(point["time"].as_u64().unwrap()) > formed;
    let has_sample =
        |port| list(&json(port, "/api/history")).iter().filter(is_later).any(|it| it["lacks"] == 0);
    until("all nodes record", || has_sample(ports[0]));
    for (count, promoted) in (1..).zip([1, 2, 0]) {
        // A request also makes a node that has just started look at the cluster.
        until("each page has the earlier ones", || ports.map(failovers) == [count - 1; 3]);
        cluster[promoted].ask("CLUSTER FAILOVER");
        until("all nodes have stored it", || {
            cluster.iter().all(|node| {
                let stored = std::fs::read_to_string(node.path("dump.rdb.timeline"));
                stored.is_ok_and(|text| text.matches("took over").count() == count)
            })
        });
        cluster.settled();
        let former = (promoted + 2) % 3;
        cluster.nodes[former].kill().unwrap();
        cluster.nodes[former].start_again().unwrap();
        cluster.settled();
    }
    until("each page has all three", || ports.map(failovers) == [3; 3]);

    cluster.nodes[0].kill().unwrap();
    let points = json(ports[1], "/api/history");
    let dead = cluster[0].address();
    assert!(list(&points).iter().filter(is_later).all(|point| point["lacks"] != 0), "{points}");
    assert!(list(&points).last().unwrap()["lacking"].to_string().contains(&dead), "{points}");
    let screen = tool(&["top", &cluster[1].address()]);
    assert!(screen.contains("without 1 not answering"), "{screen}");
}

#[test]
#[ignore = "needs several servers"]
fn the_owner_names_the_client_of_a_forwarded_request() {
    let port = free_port();
    let setup = larder().option("slowlog-log-slower-than", 0).cluster(1, 1);
    let cluster = setup.node(1, |node| node.option("forward-port", port)).start();
    let (mut client, mut monitor) = (Client::to(port), cluster[0].connect());
    let address = client.socket().local_addr().unwrap().to_string();
    monitor.ask("MONITOR");
    for name in ["cleaner", "renamed"] {
        client.ask(["CLIENT", "SETNAME", name]);
        client.ask("DEL victim");
        let line = std::iter::repeat_with(|| monitor.read()).find(|line| line.contains("victim"));
        assert!(line.unwrap().contains(format!("[0 {address}]")));
        assert!(cluster[0].ask("SLOWLOG GET").contains(format!("DEL victim {address} {name}")));
    }
    client.ask("FLUSHALL");
    assert!(cluster[0].ask("INFO timeline").contains(format!(r#""{address}","name":"renamed""#)));
}
