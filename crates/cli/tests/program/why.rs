//! `larder why` and the causes of misses: every kind of removal, rights, failovers and moves, and the page.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use larder_base::Rng;
use larder_testing::{Client, Server, free_port, until};
use serde_json::{Value, json};

use crate::harness::web::Web;
use crate::harness::{larder, run};

/// What `larder why` prints, or its error.
fn said(server: &Server, key: &str, more: &[&str]) -> Result<String, String> {
    let output = run(&[&["why", key, &server.address()], more].concat());
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn why(server: &Server, key: &str, more: &[&str]) -> Value {
    serde_json::from_str(&said(server, key, &[more, &["--json"]].concat()).unwrap()).unwrap()
}

fn recent_misses(server: &Server) -> [u64; 5] {
    ["expired", "evicted", "deleted", "not_seen", "unknown"].map(|cause| {
        let line = server.field(&format!("misses_{cause}"));
        line.split_once("recent=").unwrap().1.parse().unwrap()
    })
}

#[test]
fn each_kind_of_removal_is_named_with_its_client() {
    let server = larder().start();
    let mut client = server.connect();
    client.pipeline(["SET first x", "DEL first", "ACL SETUSER shop on >pass ~* +@all"]);
    client.pipeline(["AUTH shop pass", "CLIENT SETNAME checkout"]);
    let address = client.socket().local_addr().unwrap().to_string();
    for (key, lines, reason, command) in [
        ("user:1000", "SET @ x; DEL @", "deleted", json!("DEL")),
        ("several", "SET @ x; UNLINK other @", "deleted", json!("UNLINK")),
        ("past", "SET @ x; EXPIRE @ -1", "deleted", json!("EXPIRE")),
        ("queued", "SET @ x; MULTI; GETDEL @; GET @; EXEC", "deleted", json!("GETDEL")),
        ("exclusive", "SET @ x; MULTI; DEL @; KEYS *; EXEC", "deleted", json!("DEL")),
        ("scripted", "SET @ x; EVAL \"redis.call('DEL', '@')\" 0", "deleted", json!("DEL")),
        ("list", "RPUSH @ x; LPOP @", "emptied", json!("LPOP")),
        ("old", "SET @ x; RENAME @ new", "renamed", json!("RENAME")),
        ("moved", "SET @ x; MOVE @ 1", "renamed", json!("MOVE")),
        ("page:1", "SET @ x; CACHE.INVALIDATE MATCH page:*", "invalidated", Value::Null),
    ] {
        client.pipeline(lines.replace('@', key).split("; "));
        let found = why(&server, key, &[]);
        let removal = &found["removal"];
        assert_eq!((&found["state"], &found["is_last_removal"]), (&json!("absent"), &json!(true)));
        assert_eq!((&removal["reason"], &removal["command"]), (&json!(reason), &command), "{key}");
        let by = ["user", "client", "client_name"].map(|name| removal[name].as_str().unwrap());
        assert_eq!(by, ["shop", &address, "checkout"], "{key}");
        assert_eq!(removal["in_script"], key == "scripted");
    }
    assert_eq!(why(&server, "first", &[])["removal"]["user"], "default");
    assert_eq!(why(&server, "moved", &["-n", "1"])["state"], "present");
    assert!(said(&server, "never", &[]).unwrap().contains("has not been removed since"));
    assert!(said(&server, "never", &["-n", "99"]).unwrap_err().contains("out of range"));

    client.send("BLPOP jobs 0");
    until("the client waits", || server.figure("blocked_clients") == 1);
    server.ask("RPUSH jobs one");
    client.read();
    let text = said(&server, "jobs", &[]).unwrap();
    assert!(
        text.contains(&format!("by BLPOP from user 'shop' at {address} (checkout).")),
        "{text}"
    );

    client.pipeline(["SET brief x PX 1", "HSETEX fields PX 1 FIELDS 1 f v"]);
    until("both have expired", || client.ask("DBSIZE") == 1);
    assert_eq!(why(&server, "brief", &[])["removal"]["reason"], "expired");
    assert_eq!(why(&server, "fields", &[])["removal"]["reason"], "fields-expired");

    client
        .pipeline(["SET victim x EX 1000", "CONFIG SET maxmemory-policy volatile-lru maxmemory 1"]);
    until("it is evicted", || server.figure("evicted_keys") == 1);
    assert_eq!(why(&server, "victim", &[])["removal"]["reason"], "evicted");
}

#[test]
fn a_flush_or_a_large_invalidation_is_a_possible_cause_and_displaces_nothing() {
    let server = larder().start();
    let mut client = server.connect();
    client.pipeline(["SET early x", "DEL early"]);
    let fill = "for i = 1, 60000 do redis.call('SET', 'page:' .. i, 1) end";
    client.ask(["EVAL", fill, "0"]);
    assert_eq!(client.ask("CACHE.INVALIDATE MATCH page:*"), 60_000);
    let found = why(&server, "page:7", &[]);
    assert_eq!(found["possible_causes"][0]["reason"], "invalidated", "{found}");
    assert_eq!(why(&server, "early", &[])["removal"]["command"], "DEL");

    client.pipeline(["SET late x", "FLUSHDB", "SET after x", "DEL after"]);
    let text = said(&server, "late", &[]).unwrap();
    assert!(text.contains("A possible cause is the flush of its database"), "{text}");
    assert_eq!(why(&server, "after", &[])["is_last_removal"], true);
    assert_eq!(why(&server, "late", &["-n", "1"])["possible_causes"], json!([]));
}

#[test]
fn an_invalidation_is_no_cause_for_keys_that_it_has_not_removed() {
    let server = larder().start();
    let mut client = server.connect();
    client.pipeline(["SET early x", "DEL early"]);
    client.pipeline((0..900).map(|number| format!("SET page:{number} x")));
    assert_eq!(client.ask("CACHE.INVALIDATE MATCH page:*"), 900);
    assert_eq!(why(&server, "early", &[])["is_last_removal"], true);
    let text = said(&server, "never", &[]).unwrap();
    assert!(text.contains("never existed") && !text.contains("possible cause"), "{text}");
}

#[test]
fn all_open_databases_and_all_readings_of_a_name_are_asked() {
    let server = larder().start();
    let mut client = server.connect();
    client.pipeline(["SELECT 1", "SET price 1", "SELECT 2", "SET price 2", "DEL price"]);
    client.ask(["SET", "two\nlines", "x"]);
    client.ask("ACL SETUSER narrow on >pass ~* +@read db=2");
    let text = said(&server, "price", &[]).unwrap();
    assert!(
        text.starts_with("In database 1:\nThe key exists") && text.contains("database 2:"),
        "{text}"
    );
    let narrow = why(&server, "price", &["--user", "narrow", "-a", "pass"]);
    assert_eq!((&narrow["databases"], &narrow["state"]), (&json!([2]), &json!("absent")));
    assert!(said(&server, "price", &["-n", "0"]).unwrap().contains("Only database 0 was asked"));
    assert_eq!(why(&server, r" two\nlines ", &[])["state"], "present");
}

#[test]
fn a_user_learns_only_what_its_rights_allow() {
    let web = Web::start(&[]);
    web.server.connect().pipeline([
        "MSET app:1 x secret:gone x secret:there x",
        "DEL app:1 secret:gone",
        "ACL SETUSER app on >pass ~app:* %W~secret:* +@read",
        "ACL SETUSER all on >pass ~app:* +@all",
        r#"ACL SETUSER selective on >pass ~app:* +@read "(~* +ping)""#,
        "ACL SETUSER oncall on >pass +info +acl|users +keyhistory +keyhistory|any",
    ]);
    let login = |user| ["--user", user, "-a", "pass"];
    for user in ["app", "all", "selective"] {
        let refusals = ["secret:gone", "secret:there", "secret:never"]
            .map(|key| said(&web.server, key, &login(user)).unwrap_err());
        assert!(refusals.iter().all(|it| *it == refusals[0] && it.contains("NOPERM")));
    }
    assert_eq!(web.get_as("all:pass", "/api/why?name=secret:gone").0, 403);
    let own = why(&web.server, "app:1", &login("app"));
    assert_eq!(own["removal"]["command"], "DEL");
    assert!(own["removal"]["user"].is_null() && own["removal"]["client"].is_null(), "{own}");
    let (status, body) = web.get_as("oncall:pass", "/api/why?name=secret:gone");
    assert!(status == 200 && body.contains("by DEL from user 'default'."), "{body}");
}

#[test]
fn the_misses_are_divided_by_cause_until_the_option_turns_that_off() {
    let web = Web::start(&[]);
    let (server, mut client) = (&web.server, web.server.connect());
    let status = || serde_json::from_str::<Value>(&web.get("/api/status").1).unwrap();
    // The nodes sample names from the first request on.
    status();
    client.pipeline((0..300).map(|number| format!("SET page:{number} x PX 1")));
    client.pipeline((0..100).map(|number| format!("SET price:{number} x")));
    client.pipeline((0..100).map(|number| format!("DEL price:{number}")));
    until("the pages have expired", || client.ask("DBSIZE") == 0);
    client.pipeline((0..300).map(|number| format!("GET page:{number}")));
    client.pipeline((0..200).map(|number| format!("GET price:{number}")));
    assert_eq!(recent_misses(server), [300, 0, 100, 100, 0]);

    let page = status();
    assert_eq!(page["misses"]["shares"]["expired"], 0.6);
    assert!(page["misses"]["advice"].as_str().unwrap().starts_with("Longer TTLs would help"));
    let rows = page["prefixes"]["prefixes"].as_array().unwrap();
    let prices = &rows.iter().find(|row| row["prefix"] == "price:*").unwrap()["miss_causes"];
    assert_eq!([&prices["deleted"], &prices["not_seen"]], [0.5, 0.5]);
    assert!(web.get("/metrics").1.contains(r#"redis_misses_by_cause_total{cause="expired"} 300"#));
    let top = String::from_utf8(run(&["top", &server.address()]).stdout).unwrap();
    assert!(top.contains("60% expired  20% deleted  20% not seen"), "{top}");
    assert!(server.figure("mem_working_key_history") > 0);

    client.pipeline(["CONFIG SET key-history no", "SET a x", "DEL a", "GET a"]);
    assert_eq!(server.figure("mem_working_key_history"), 0);
    assert!(status()["misses"].is_null());
    assert!(said(server, "a", &[]).unwrap().contains("key-history is off"));
}

#[test]
#[ignore = "needs several servers"]
fn a_forwarded_removal_names_the_client_and_not_the_node() {
    let port = free_port();
    let entry = |setup: larder_testing::Setup| setup.option("forward-port", port);
    let cluster = larder().cluster(2, 0).node(0, entry).start();
    let mut client = Client::to(port);
    // Slot 15495 is on the other node.
    client.pipeline(["CLIENT SETNAME checkout", "SET a x", "DEL a"]);
    let removal = &why(&cluster[0], "a", &[])["removal"];
    assert_eq!(removal["node"], cluster[1].address());
    assert_eq!(removal["client"], client.socket().local_addr().unwrap().to_string());
    assert_eq!(removal["client_name"], "checkout");
}

#[test]
#[ignore = "needs several servers"]
fn timed_a_frozen_replica_delays_the_answer_only_briefly() {
    let cluster = larder().cluster(1, 1).start();
    cluster[0].connect().pipeline(["SET a x", "DEL a"]);
    cluster[1].signal("-STOP").unwrap();
    let begun = Instant::now();
    assert_eq!(why(&cluster[0], "a", &[])["removal"]["reason"], "deleted");
    assert!(begun.elapsed() < Duration::from_secs(4), "{:?}", begun.elapsed());
}

#[test]
#[ignore = "needs several servers"]
fn the_answers_stay_true_through_a_failover_and_a_move() {
    const KEYS: u64 = 16;
    let cluster = larder().cluster(2, 1).start();
    let (mut client, mut rng) = (cluster.client(), Rng::new(1));
    // For each key, the reason of its last removal and the round of that, or nothing while it exists.
    let mut model: BTreeMap<String, Option<(&str, u64)>> = BTreeMap::new();
    for round in 0..3 {
        match round {
            1 => {
                let is_replica = |node: &&Server| node.ask("ROLE").starts_with("slave");
                for replica in Vec::from_iter(cluster.iter().filter(is_replica)) {
                    replica.ask("CLUSTER FAILOVER");
                    until("it is promoted", || replica.ask("ROLE").starts_with("master"));
                    cluster.settled();
                }
            }
            2 => {
                let primaries =
                    cluster.iter().filter(|node| node.ask("ROLE").starts_with("master"));
                let (from, to): (Vec<&Server>, Vec<&Server>) =
                    primaries.partition(|node| !node.ask_any("EXISTS {b}").is_error("MOVED"));
                from[0]
                    .ask(format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", to[0].id()));
                until("the slot has moved", || {
                    !to[0].ask_any("EXISTS {b}").is_error("")
                        && from[0].ask("CLUSTER COUNTKEYSINSLOT 3300") == 0
                });
                cluster.settled();
            }
            _ => {}
        }
        for number in (0..KEYS).filter(|number| round == 0 || number % 3 == round) {
            let key = format!("{{b}}:{number}");
            client.ask(format!("SET {key} x"));
            let (line, reason) = match rng.below(4) {
                0 => (format!("DEL {key}"), Some("deleted")),
                1 => (format!("RENAME {key} {{b}}:new"), Some("renamed")),
                2 => (format!("PEXPIRE {key} 1"), Some("expired")),
                _ => (format!("GET {key}"), None),
            };
            client.ask(line);
            until("it is gone", || reason.is_none() || client.ask(format!("EXISTS {key}")) == 0);
            model.insert(key, reason.map(|reason| (reason, round)));
        }
        for (node, (key, last)) in cluster.iter().cycle().zip(&model) {
            let found = why(node, key, &[]);
            assert_eq!(
                found["state"],
                if last.is_some() { "absent" } else { "present" },
                "{found}"
            );
            if let Some((reason, when)) = last {
                assert_eq!(found["removal"]["reason"], *reason, "{key}: {found}");
                assert_eq!(found["is_last_removal"], *when == round, "{key}: {found}");
            }
        }
    }
}
