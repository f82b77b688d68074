//! Looking at a cache changes nothing: neither its keys, nor the figures of its applications.

use larder_testing::until;
use serde_json::Value;

use crate::harness::run;
use crate::harness::web::Web;

/// Uses each way of looking once.
fn look(web: &Web) {
    for path in [
        "/api/status",
        "/api/history",
        "/metrics",
        "/api/keys",
        "/api/key?name=large&full=1",
        "/api/why?name=page:1",
    ] {
        assert_eq!(web.get(path).0, 200, "{path}");
    }
    let address = web.server.address();
    for words in [&["top", &address][..], &["keys", &address], &["why", "page:1", &address]] {
        assert!(run(words).status.success(), "{words:?}");
    }
    web.server.ask("INFO everything");
}

#[test]
fn looking_at_a_full_cache_evicts_nothing_and_is_not_charted() {
    let web = Web::start(&[
        "--maxmemory",
        "32mb",
        "--maxmemory-policy",
        "volatile-lru",
        "--workers",
        "2",
    ]);
    let mut client = web.server.connect();
    client.ask(["SET", "large", &"x".repeat(2_000_000)]);
    let value = "x".repeat(2000);
    for batch in 0..400 {
        client.pipeline((0..50).map(|at| format!("SET page:{} {value} EX 3600", batch * 50 + at)));
    }
    let samples = || -> Vec<Value> { serde_json::from_str(&web.get("/api/history").1).unwrap() };
    until("a sample has no request", || {
        let recent = client.ask("INFO recent").text();
        recent
            .lines()
            .last()
            .is_some_and(|line| line.starts_with("at_") && !line.contains("requests"))
    });
    let idle = samples().len();
    let mut figures =
        || ["evicted_keys", "keyspace_hits", "keyspace_misses"].map(|it| client.figure(it));
    let before = figures();
    assert!(before[0] > 0, "the cache is full");
    until("some samples cover the looking", || {
        look(&web);
        samples().len() > idle + 4
    });
    assert_eq!(figures(), before);
    for sample in &samples()[idle + 1..] {
        assert!(sample["requests"] == 0.0 && sample["sent"].as_f64() < Some(100.0), "{sample}");
    }
    assert!(client.figure("mem_working_observers") > 0);
}

#[test]
fn the_tools_leave_the_slow_log_to_the_applications() {
    let web = Web::start(&["--slowlog-log-slower-than", "0"]);
    let mut client = web.server.connect();
    client.ask("SET page:1 text");
    let address = web.server.address();
    for words in [&["keys", &address][..], &["why", "page:1", &address]] {
        assert!(run(words).status.success(), "{words:?}");
    }
    let log = client.ask("SLOWLOG GET -1");
    let logged: Vec<String> =
        log.array().iter().map(|it| it.array()[3].array()[0].text()).collect();
    let has = |name: &str| logged.iter().any(|it| it == name);
    assert!(has("SET") && !has("SCAN") && !has("KEYHISTORY"), "{logged:?}");
}
