//! The data behind the status page, and KEYSTATS. `cargo xtask check monitoring` tests the page itself in a browser.

use std::io::Read;

use larder_testing::{Client, Folder, free_port, until};
use serde_json::Value;

use crate::harness::tls::connect_tls;
use crate::harness::web::{Web, get};
use crate::harness::{larder, run};
use crate::tls::Encrypted;

fn status(web: &Web, login: &str) -> Value {
    let (status, body) = web.get_as(login, "/api/status");
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

/// The names in a list of keys, from all nodes.
fn keys(status: &Value, list: &str) -> Vec<String> {
    let nodes = status["details"].as_object().unwrap().values();
    let keys = nodes.filter_map(|node| node["keys"][list].as_array()).flatten();
    keys.map(|key| key["name"].as_str().unwrap().to_owned()).collect()
}

#[track_caller]
fn repeat(client: &mut Client, line: &str, times: usize) {
    client.pipeline(vec![line; times]);
}

fn logged_in(web: &Web) -> Client {
    let mut client = web.server.connect();
    assert_eq!(client.ask("AUTH secret"), "OK");
    client
}

#[test]
fn keystats_finds_hot_and_big_keys_under_every_kind_of_policy() {
    let server = larder().start();
    let mut client = server.connect();
    repeat(&mut client, "GET unwatched", 200);
    client.ask("SETRANGE large 100000 x");
    assert!(!client.ask("KEYSTATS").contains("unwatched"), "nothing is sampled before");
    for policy in ["noeviction", "allkeys-lru", "volatile-lfu", "allkeys-random"] {
        assert_eq!(client.ask(format!("CONFIG SET maxmemory-policy {policy}")), "OK");
        repeat(&mut client, &format!("GET {policy}"), 400);
        assert!(client.ask("KEYSTATS").contains(policy), "{policy}");
    }
    let bytes = client.ask("MEMORY USAGE large").text();
    let wanted = format!("big-keys key large db 0 type string bytes {bytes} hot-slots");
    until("the scan finds it", || client.ask_any("KEYSTATS").contains(&wanted));
}

#[test]
fn a_user_sees_no_key_name_that_the_permissions_hide() {
    let web = Web::start(&["--requirepass", "secret"]);
    let mut client = logged_in(&web);
    client.ask("ACL SETUSER app on >pass ~app:* ~*) %W~drop:* +info +keystats +slowlog");
    client.ask("ACL SETUSER plain on >pass +info");
    for key in ["app:1", "hidden:1", "drop:hidden", &format!("hidden:{}", "x".repeat(200))] {
        repeat(&mut client, &format!("SET {key} value"), 200);
    }
    client.ask("CONFIG SET slowlog-log-slower-than 0");
    client.ask("MSET app:1 hidden:value hidden:2 value");
    client.ask("EVAL \"return redis.call('get', 'hidden:1')\" 0");
    client.ask("KEYS hidden:*");
    until("all keys are found", || keys(&status(&web, ":secret"), "big").len() == 5);
    assert_eq!(keys(&status(&web, ":secret"), "hot").len(), 4);

    let limited = status(&web, "app:pass");
    assert_eq!([keys(&limited, "hot"), keys(&limited, "big")], [["app:1"], ["app:1"]]);
    let text = limited.to_string();
    assert!(text.contains(r#"["MSET","app:1",null]"#) && !text.contains("hidden"), "{text}");
    client.ask("AUTH app pass");
    assert!(!client.ask("KEYSTATS").contains("hidden"));

    let plain = status(&web, "plain:pass");
    assert_eq!(
        plain["denied"].to_string(),
        r#"["KEYSTATS","SLOWLOG GET","LATENCY HISTOGRAM","CLIENT LIST"]"#
    );
    assert!(!plain.to_string().contains("app:1"));
}

#[test]
fn slow_commands_name_their_clients_only_to_a_user_who_may_list_clients() {
    let web = Web::start(&["--slowlog-log-slower-than", "0"]);
    let mut client = web.server.connect();
    client.pipeline(["ACL SETUSER viewer on >pass +info +slowlog|get", "CLIENT SETNAME shop"]);
    let mut viewer = web.server.connect();
    viewer.ask("AUTH viewer pass");
    let names = |text: String| ["shop", "127.0.0.1"].map(|name| text.contains(name));
    let on_page = || {
        let page = status(&web, "viewer:pass");
        names(page["details"].as_object().unwrap().values().next().unwrap()["slow"].to_string())
    };
    assert_eq!(on_page(), [false; 2]);
    client.ask("CONFIG SET acl-filter-listings yes");
    assert_eq!(names(viewer.ask("SLOWLOG GET").text()), [false; 2]);
    client.ask("ACL SETUSER viewer +client|list");
    assert_eq!([on_page(), names(viewer.ask("SLOWLOG GET").text())], [[true; 2]; 2]);
}

#[test]
fn the_rule_for_masks_shows_shared_prefixes_and_keyed_digests_on_every_port() {
    let masks_of = |web: &Web| {
        let mut client = logged_in(web);
        client.ask("ACL SETUSER oncall on >pass +info +slowlog|get +keystats +keystats|masked");
        client.ask("ACL SETUSER tenant on >pass ~own:* +@all");
        client.pipeline((0..40).map(|number| format!("SET session:id{number}z private")));
        client.ask("CONFIG SET slowlog-log-slower-than 0");
        client.ask("SET alone:id0z private");
        until("the prefix is known", || {
            repeat(&mut client, "GET session:id0z", 50);
            keys(&status(web, "oncall:pass"), "hot").iter().any(|it| it.starts_with("session:(hid"))
        });
        let page = status(web, "oncall:pass");
        client.ask("AUTH oncall pass");
        let replies = ["KEYSTATS", "KEYSTATS SAMPLE 4096 4096", "SLOWLOG GET 200 GROUPED"];
        let replies = replies.map(|line| client.ask(line).texts().join(" "));
        for text in replies.into_iter().chain([page.to_string()]) {
            let leaks = ["id0z", "alone:", "private"].map(|secret| text.contains(secret));
            assert!(text.contains("(hidden ") && leaks == [false; 3], "{text}");
        }
        client.ask("AUTH tenant pass");
        assert!(!client.ask("KEYSTATS").contains("hidden"));
        keys(&page, "hot").remove(0)
    };
    let [one, other] = [(); 2].map(|()| masks_of(&Web::start(&["--requirepass", "secret"])));
    assert_ne!(one, other, "each server has a secret of its own");
}

#[test]
fn the_timeline_outlives_a_crash_and_names_only_what_the_viewer_may_list() {
    let mut web = Web::start(&["--requirepass", "secret", "--appendonly", "yes"]);
    let mut client = logged_in(&web);
    client.ask("CLIENT SETNAME cron");
    client.pipeline((0..400).map(|number| format!("SET unseen{}:{number} v", number % 4)));
    client.pipeline([
        "CACHE.INVALIDATE MATCH unseen1:*",
        "CACHE.INVALIDATE MATCH unseen2:2",
        "FLUSHALL",
        "CONFIG SET masterauth unseen",
        "ACL SETUSER ann on >unseen ~unseen",
    ]);
    until("the events are stored", || {
        std::fs::read_to_string(web.server.path("dump.rdb.timeline"))
            .is_ok_and(|it| it.contains("ann"))
    });
    web.server.kill().unwrap();
    web.server.start_again().unwrap();
    let events = |login| status(&web, login)["events"].take();
    until("the file is read", || events(":secret")[0]["kind"] == "crash");
    let all = events(":secret");
    let outline = all.as_array().unwrap().iter().map(|it| format!("{} {}", it["kind"], it["keys"]));
    let mut outline: Vec<String> =
        outline.map(|it| it.replace(['"'], "").replace(" null", "")).collect();
    outline.sort();
    assert_eq!(outline, ["crash", "flush 299", "invalidation 100", "options", "start", "users"]);
    let text = all.to_string();
    assert!(["cron", "user ann", "masterauth"].iter().all(|it| text.contains(it)), "{text}");
    assert!(!text.contains("unseen"), "{text}");

    let mut client = logged_in(&web);
    client.pipeline(["ACL SETUSER plain on >pass +info", "AUTH plain pass"]);
    for text in [events("plain:pass").to_string(), client.ask("INFO timeline busyclients").text()] {
        assert!(
            text.contains("flushed")
                && !["cron", "ann", "default"].iter().any(|it| text.contains(it)),
            "{text}"
        );
    }
}

#[test]
#[ignore = "needs several servers"]
fn the_status_covers_all_nodes_and_the_timeline_records_a_move_and_a_failover() {
    let ports = [(); 3].map(|()| free_port());
    let setup = larder()
        .password("secret")
        .option("cluster-balance", "no")
        .cluster(2, 0)
        .replica_of(1)
        .each(|at, node| {
            node.option("availability-zone", ["a", "b", "c"][at]).option("http-port", ports[at])
        });
    let mut servers = setup.start().nodes;
    let nodes = ports.map(|port| Web { server: servers.remove(0), port });
    let [mut first, mut second, mut third] = nodes.each_ref().map(|node| node.server.connect());
    let first_id = nodes[0].server.id();
    until("all are ready", || {
        nodes.iter().all(|node| {
            node.get("/readyz").0 == 200
                && node.get_as(":secret", "/metrics").1.contains("redis_cluster_state 1")
        })
    });
    let seen = || status(&nodes[0], ":secret");
    until("a key of another node is hot", || {
        repeat(&mut second, "GET foo", 100);
        keys(&seen(), "hot") == ["foo"]
    });
    until("the misses of another node reach the tree of prefixes", || {
        repeat(&mut second, "GET foo", 100);
        let tree = seen()["prefixes"].take();
        tree["missing_shards"] == 0 && tree["prefixes"][0]["prefix"] == "foo"
    });
    assert_eq!(seen()["survey"]["verdict"], "at risk");
    let metrics = nodes[0].get_as(":secret", "/metrics").1;
    assert!(
        metrics.contains("redis_cluster_verdict 1.0")
            && metrics.contains("_loss\",verdict=\"at risk\"}")
    );

    let [a, b, c] = nodes.each_ref().map(|node| format!("127.0.0.1:{}", node.server.port));
    let has_event = |text: &str| seen()["events"].to_string().contains(text);
    until("all nodes answer", || seen()["details"].as_object().unwrap().len() == 3);
    for (slot, moved) in [(8192, "slot 8192"), (8193, "slots 8192-8193")] {
        let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {first_id}");
        until("the move starts", || second.ask_any(&line) == "OK");
        until("the move is recorded", || has_event(&format!("{b} handed {moved} to {a}.")));
    }
    assert!(!has_event("slot 8192"), "both moves are one event");
    until("the replica has the new table", || third.ask("CLUSTER NODES").contains("8194-16383"));
    assert_eq!(third.ask("CLUSTER FAILOVER"), "OK");
    until("the failover is recorded", || {
        has_event(&format!("{c} took over slots 8194-16383 from {b}."))
    });

    // The other nodes do not know this user, so they tell nothing.
    first.ask("ACL SETUSER local on >pass ~* +@all");
    assert_eq!(status(&nodes[0], "local:pass")["details"].as_object().unwrap().len(), 1);
    first.ask("ACL SETUSER local -cluster");
    let narrow = status(&nodes[0], "local:pass");
    assert!(narrow["has_verdict"] == false && !narrow.to_string().contains(&b), "{narrow}");
}

#[test]
fn https_follows_the_tls_options_and_a_certificate_names_the_user() {
    let port = free_port();
    let options = ["--http-port", &port.to_string(), "--tls-auth-clients-user", "cn"];
    let encrypted = Encrypted::start("page-tls", &options);
    let over_tls = |path: &str, identity| {
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        let mut client = connect_tls(port, &encrypted.folder.0, "ca", identity).unwrap();
        let mut response = String::new();
        // A refused certificate ends the connection with an alert.
        let _ = client
            .try_send_bytes(request.as_bytes())
            .and_then(|()| client.read_to_string(&mut response));
        response
    };
    let plain = |path| crate::harness::web::get(port, path).0;
    let certificate = Some("client");
    assert!(over_tls("/metrics", certificate).contains("redis_tls_cert_expires_in_seconds"));
    assert_eq!(over_tls("/metrics", None), "", "a certificate is required");
    assert_eq!(plain("/metrics"), 200);

    let mut client = encrypted.server.connect();
    assert_eq!(client.ask("CONFIG SET port 0"), "OK");
    assert_eq!([plain("/metrics"), plain("/"), plain("/readyz")], [403, 307, 200]);
    client.ask("CONFIG SET requirepass secret");
    assert!(over_tls("/api/status", certificate).starts_with("HTTP/1.1 401"));
    client.ask("ACL SETUSER client on +info");
    assert!(over_tls("/api/status", certificate).contains(r#""verdict":"healthy""#));
    let page = over_tls("/", certificate);
    assert!(
        page.contains("content-security-policy: default-src 'none'") && page.contains("<title>")
    );
}

#[test]
fn the_charts_keep_the_requests_from_before_a_crash() {
    let (folder, port) = (Folder::new("charts"), free_port());
    let start =
        || larder().dir(&folder).option("http-port", port).option("appendonly", "yes").start();
    let has_reads = || {
        let points: Vec<Value> = serde_json::from_str(&get(port, "/api/history").1).unwrap();
        points.iter().any(|it| {
            it["requests"].as_f64() > Some(0.0) && it["hitRatio"] == 0.0 && it["p99"].is_f64()
        })
    };
    let server = start();
    until("a sample with the reads is shown and stored", || {
        server.ask("GET missing");
        has_reads()
            && std::fs::read(folder.path("dump.rdb.charts")).is_ok_and(|it| it.ends_with(b"\n"))
    });
    assert!(!server.ask("INFO everything").contains("# History"));
    drop(server);
    let _server = start();
    until("the restarted node has them", has_reads);
}

#[test]
fn the_metrics_have_the_findings_that_a_node_reports_of_itself() {
    let web =
        Web::start(&["--cluster-enabled", "yes", "--bind", "0.0.0.0", "--requirepass", "secret"]);
    assert!(status(&web, ":secret").to_string().contains("open_bus"));
    assert!(web.get_as(":secret", "/metrics").1.contains("kind=\"open_bus\""));
}

#[test]
#[ignore = "needs several servers"]
fn the_page_of_a_node_without_its_majority_names_no_key() {
    let ports = [free_port(), free_port(), free_port()];
    let setup = larder().option("cluster-node-timeout", 2000).cluster(3, 0);
    let mut nodes = setup.each(|at, node| node.option("http-port", ports[at])).start().nodes;
    let line = format!("cluster user set --yes {} app on >pw ~* +@all", nodes[0].address());
    assert!(run(&line.split(' ').collect::<Vec<_>>()).status.success());
    nodes[0].ask("SET {b}private 1");
    let names_it = || {
        let status = serde_json::from_str(&get(ports[0], "/api/status").1).unwrap();
        !keys(&status, "big").is_empty()
    };
    until("the key is listed", names_it);
    nodes.truncate(1);
    until("it serves no key", || nodes[0].ask_any("GET b").is_error("CLUSTERDOWN"));
    until("the page lists none", || !names_it());
}
