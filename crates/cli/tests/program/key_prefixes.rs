//! `larder keys` against Larder, Redis and Valkey, and the same tree on the status page.

use larder_testing::{Peer, Server, Setup, until};
use serde_json::Value;

use crate::harness::operated::Operated;
use crate::harness::web::Web;
use crate::harness::{larder, run};

/// The output of `larder keys`, which must exit with `code`.
fn keys(port: u16, options: &str, code: i32) -> String {
    let line = format!("keys 127.0.0.1:{port} {options}");
    let output = run(&line.split_whitespace().collect::<Vec<_>>());
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

fn census(port: u16, options: &str) -> Value {
    let output = keys(port, &format!("--json {options}"), 0);
    // Lines of progress may follow.
    serde_json::Deserializer::from_str(&output).into_iter().next().unwrap().unwrap()
}

/// The row of a prefix; null if there is none.
fn row<'t>(tree: &'t Value, prefix: &str) -> &'t Value {
    let mut rows = tree["prefixes"].as_array().into_iter().flatten();
    rows.find(|row| row["prefix"] == prefix).unwrap_or(&Value::Null)
}

/// Half of the keys share one slot, which a scan from the start reaches last and RANDOMKEY hardly ever.
fn fill_unevenly(server: &Server, keys: usize) {
    for prefix in ["{a}:cart", "user"] {
        assert_eq!(server.ask(format!("DEBUG POPULATE {} {prefix} 10", keys / 2)), "OK");
    }
}

#[track_caller]
fn assert_half(tree: &Value) {
    let share = row(tree, "{a}:cart:*")["key_share"].as_f64().unwrap_or(0.0);
    // More than six standard deviations of the smallest sample here.
    assert!((share - 0.5).abs() < 0.08, "{tree:#}");
}

#[test]
fn all_keys_of_all_databases_are_measured_exactly_and_stay_idle() {
    measure_exactly(&larder().start());
}

#[test]
#[ignore = "needs Redis 7.0 and Valkey 9.1"]
fn the_keys_of_redis_and_valkey_are_measured_exactly_too() {
    for peer in [Peer::Redis70, Peer::Valkey91] {
        measure_exactly(&Setup::peer(peer).start());
    }
}

fn measure_exactly(server: &Server) {
    let port = server.port;
    let mut client = server.connect();
    assert!(keys(port, "", 0).contains("There are no keys"));
    let ttl = |number| if number % 4 == 0 { "" } else { "EX 9999" };
    client.pipeline((0..100).map(|it| format!("SET session:{it} v {}", ttl(it))));
    client.pipeline([r#"SET "\x1b[2J\xff\n:1" v"#.to_owned()]);
    let payload = client.ask("DUMP session:0");
    client.ask("SELECT 3");
    client.ask([b"RESTORE".as_slice(), b"old", b"0", payload.bytes(), b"IDLETIME", b"100000"]);

    let tree = census(port, "--all");
    let (session, old) = (row(&tree, "session:*"), row(&tree, "old"));
    assert!(tree["exact"] == true && tree["total"]["keys"] == 102, "{tree:#}");
    assert!(session["keys"] == 100 && session["no_ttl_share"] == 0.25, "{session:#}");
    assert_eq!(old["bytes"], client.ask("MEMORY USAGE old").integer());
    assert!(old["db"] == 3 && old["idle"]["p50_below_seconds"] == 7 * 86_400, "{old:#}");
    assert!(client.ask("OBJECT IDLETIME old").number::<u64>() > 99_000);
    assert_eq!(census(port, "--db 3")["total"]["keys"], 1);
    let text = keys(port, "", 0);
    assert!(text.contains(r"\u{1b}[2J\xff\n:*") && text.contains("<7d"), "{text}");

    client.ask("CONFIG SET maxmemory-policy allkeys-lfu");
    assert!(keys(port, "", 0).contains("Idle times are unknown"));
    assert!(!client.ask("INFO errorstats").contains("errorstat_"));

    client.ask("ACL SETUSER app on >pass ~session:* +info +scan +select +memory|usage +pttl");
    let limited = census(port, "--user app --pass pass");
    assert!(limited["total"]["keys"] == 100 && limited["unreadable_keys"] == 2, "{limited:#}");
    client.ask("ACL SETUSER app -pttl");
    assert!(keys(port, "--user app --pass pass", 1).contains("the user needs"));
}

#[test]
fn a_sample_is_fair_to_a_hash_tag_on_a_lone_server_and_on_the_page() {
    let web = Web::start(&["--enable-debug-command", "yes"]);
    fill_unevenly(&web.server, 60_000);
    let tree = census(web.server.port, "--sample 2000");
    assert!(tree["exact"] == false && tree["total"]["keys"] == 60_000, "{tree:#}");
    assert!(row(&tree, "user:*")["key_share_error"].as_f64().unwrap() > 0.01);
    assert_half(&tree);
    until("the page has a sample", || page(&web, ":any")["is_pending"] == false);
    assert_half(&page(&web, ":any"));
}

#[test]
#[ignore = "needs Redis 7.0, Redis 7.4 and Valkey 9.1"]
fn a_sample_is_fair_to_a_hash_tag_in_each_kind_of_cluster_node() {
    for peer in [Peer::Redis70, Peer::Redis74, Peer::Valkey91] {
        sample_a_cluster_node(Setup::peer(peer));
    }
}

#[test]
fn a_sample_is_fair_to_a_hash_tag_in_a_cluster() {
    sample_a_cluster_node(larder());
}

fn sample_a_cluster_node(setup: Setup) {
    let cluster = setup.option("enable-debug-command", "yes").cluster(1, 0).start();
    fill_unevenly(&cluster[0], 10_000);
    assert_half(&census(cluster[0].port, "--sample 2000"));
}

#[test]
#[ignore = "needs several servers"]
fn a_cluster_counts_each_shard_once_and_names_a_missing_one() {
    let mut cluster = Operated::start("ab", "cluster-node-timeout 60000");
    cluster.expect("create @0 @1 --no-keepers --yes --allow-risk", 0, &[]);
    for node in &cluster.nodes {
        // Each node stores its own keys, and redirects the others.
        let replies = node.connect().pipeline_any((0..200).map(|it| format!("SET item:{it} v")));
        assert!(replies.iter().all(|reply| reply == "OK" || reply.is_error("MOVED")));
    }
    let port = cluster[0].port;
    let tree = census(port, "");
    assert!(tree["servers"] == 2 && row(&tree, "item:*")["keys"] == 200, "{tree:#}");
    cluster.nodes[1].kill().unwrap();
    assert!(keys(port, "", 1).contains(&cluster.fill_in("no node answers in the shards of @1")));
}

fn page(web: &Web, login: &str) -> Value {
    let (status, body) = web.get_as(login, "/api/status");
    assert_eq!(status, 200, "{body}");
    serde_json::from_str::<Value>(&body).unwrap()["prefixes"].take()
}

#[test]
fn the_page_counts_hits_misses_and_evictions_of_the_prefixes_that_a_viewer_may_read() {
    let web = Web::start(&["--maxmemory-policy", "volatile-random"]);
    let mut client = web.server.connect();
    client.ask("ACL SETUSER app on >pass ~app:* +info +keystats");
    client.pipeline((0..50).map(|it| format!("MSET app:{it} v hidden:{it} v")));
    let rate = |tree: &Value, prefix, event: &str| row(tree, prefix)["per_second"][event].as_f64();
    let mut tree = Value::Null;
    until("all events are counted", || {
        client.pipeline((0..50).map(|it| format!("GET app:{it}")));
        client.pipeline((0..50).map(|it| format!("GET absent:{it}")));
        client.pipeline((0..50).map(|it| format!("MGET lacking:{it} hidden:{it}")));
        client.ask("SET evicted:1 v EX 999");
        client.ask("CONFIG SET maxmemory 1");
        // Only the eviction that this write causes matters, not whether it is refused.
        let _ = client.ask_any("SET refused v");
        client.ask("CONFIG SET maxmemory 0");
        tree = page(&web, ":any");
        let wanted = [
            ("app:*", "hits"),
            ("hidden:*", "hits"),
            ("absent:*", "misses"),
            ("lacking:*", "misses"),
            ("evicted:*", "evictions"),
        ];
        tree["is_pending"] == false
            && wanted.iter().all(|(it, event)| rate(&tree, it, event) > Some(0.0))
    });
    for (prefix, event) in [("app:*", "misses"), ("hidden:*", "misses"), ("absent:*", "hits")] {
        assert_eq!(rate(&tree, prefix, event), Some(0.0), "{tree:#}");
    }

    until("the viewer's keys are sampled", || row(&page(&web, "app:pass"), "app:*")["keys"] == 50);
    let limited = page(&web, "app:pass");
    assert_eq!(limited["prefixes"].as_array().unwrap().len(), 1, "{limited:#}");
    client.ask("AUTH app pass");
    let words = client.ask("KEYSTATS SAMPLE 4096 4096");
    assert!(
        words.texts().iter().all(|word| !word.contains(':') || word.starts_with("app:")),
        "{words:?}"
    );
}

#[test]
fn a_user_from_whom_keys_are_hidden_gets_the_figures_of_its_own() {
    let setup = || larder().option("acl-filter-listings", "yes");
    // A lone server lists all names of so few keys. This node has one large slot, of which only a part is scanned.
    let node = setup()
        .option("cluster-enabled", "yes")
        .option("cluster-require-full-coverage", "no")
        .start();
    node.ask(format!("CLUSTER ADDSLOTS {}", node.ask("CLUSTER KEYSLOT a")));
    until("the node serves", || node.ask("EXISTS a") == 0);
    for server in [setup().start(), node] {
        server.ask("ACL SETUSER shop on >word ~shop:* +@all");
        let fill =
            "for i=1,8000 do redis.call('SET', (i%4==0 and 'shop:{a}' or 'other:{a}')..i, 'x') end";
        server.ask(["EVAL", fill, "1", "a"]);
        for extent in ["--sample 3000", "--all"] {
            let found = census(server.port, &format!("--user shop -a word {extent}"));
            let [own, hidden] =
                [&found["total"]["keys"], &found["unreadable_keys"]].map(|it| it.as_u64().unwrap());
            assert!((1500..2500).contains(&own) && (5500..6500).contains(&hidden), "{found}");
        }
    }
}
