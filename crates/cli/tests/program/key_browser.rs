//! The data behind the status page's key browser: every type, all shards and databases, and what a user must not see.

use std::sync::atomic::{AtomicBool, Ordering};

use larder_testing::free_port;
use serde_json::{Value, json};

use crate::harness::larder;
use crate::harness::web::{Web, get};

fn read(web: &Web, login: &str, path: &str) -> Value {
    let (status, body) = web.get_as(login, path);
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap()
}

/// The sorted names that a search finds, and the number of its requests.
fn search(web: &Web, login: &str, query: &str) -> (Vec<String>, usize) {
    let (mut names, mut cursor, mut requests) = (Vec::new(), Some("0-0".to_owned()), 0);
    while let Some(from) = cursor {
        let found = read(web, login, &format!("/api/keys?{query}&cursor={from}"));
        let keys = found["keys"].as_array().unwrap();
        names.extend(keys.iter().map(|key| key["name"].as_str().unwrap().to_owned()));
        (cursor, requests) = (found["cursor"].as_str().map(str::to_owned), requests + 1);
    }
    names.sort();
    (names, requests)
}

#[test]
fn the_fields_of_a_hash_show_their_ttls() {
    let web = Web::start(&[]);
    web.server.ask("HSET hash lasting 1 brief 2");
    web.server.ask("ACL SETUSER old on >pass ~* +info +type +hscan");
    let key = |login| read(&web, login, "/api/key?name=hash");
    assert_eq!(key(":")["field_ttls_ms"], json!([]));
    web.server.ask("HEXPIRE hash 1000 FIELDS 1 brief");
    let shown = key(":");
    for at in 0..2 {
        let wanted = if shown["rows"][at][0] == "brief" { 1..=1_000_000 } else { -1..=-1 };
        assert!(wanted.contains(&shown["field_ttls_ms"][at].as_i64().unwrap()), "{shown}");
    }
    assert_eq!(key("old:pass")["rows"], shown["rows"]);
}

#[test]
fn a_huge_element_hides_only_itself() {
    let web = Web::start(&[]);
    // The last read of a reply may exceed the page's limit of 8 MiB, so this is far above it.
    let huge = "x".repeat(24 << 20);
    web.server.ask(["HSET", "hash", "huge", &huge, "small", "1"]);
    web.server.ask(["RPUSH", "list", "a", &huge, "b"]);
    web.server.ask("EVAL \"for i = 1, 200 do redis.call('RPUSH', 'list', i) end\" 0");
    let key = |query: &str| read(&web, ":", &format!("/api/key?name={query}"));
    assert_eq!(key("hash")["rows"], json!([["small", "1"], ["huge", {"omitted_bytes": 24 << 20}]]));
    assert_eq!(key("hash&field=small")["rows"], json!([["small", "1"]]));
    assert_eq!(key("hash&field=none")["rows"], json!([]));
    let list = key("list");
    assert!(list["kind"] == "list" && list["ttl_ms"] == -1 && list["notice"].is_string(), "{list}");
}

#[test]
fn a_name_of_any_length_can_be_opened() {
    let web = Web::start(&[]);
    let names = [5000, 5001, 100_000].map(|length| "n".repeat(length));
    web.server.connect().pipeline((0..3000).map(|number| format!("SET other:{number} x")));
    names.iter().for_each(|name| drop(web.server.ask(["SET", name, &name.len().to_string()])));
    let open = |key: &Value| {
        let [name, locator] = ["name", "locator"].map(|field| key[field].as_str().unwrap());
        read(&web, ":", &format!("/api/key?name={name}&locator={locator}"))["text"].to_string()
    };
    let (mut values, mut cursor) = (Vec::new(), json!("0-0"));
    while let Some(from) = cursor.as_str() {
        let mut page = read(&web, ":", &format!("/api/keys?text=nnn&cursor={from}"));
        values.extend(page["keys"].as_array().unwrap().iter().map(open));
        cursor = page["cursor"].take();
    }
    values.sort();
    assert_eq!(values, [r#""100000""#, r#""5000""#, r#""5001""#]);
    let pasted = read(&web, ":", &format!("/api/keys?text={}", names[0]));
    assert_eq!(pasted["keys"][0], json!({"name": names[0], "locator": null, "is_exact": true}));
}

#[test]
fn each_type_shows_the_first_part_of_its_value() {
    let web = Web::start(&[]);
    let mut client = web.server.connect();
    client.pipeline([
        "SET text <b>x</b> EX 1000",
        "SETRANGE long 99999 x",
        "HSET hash f v",
        "RPUSH list a b",
        "SADD set m",
        "ZADD zset 1.5 m",
        "XADD stream 1-1 f v",
        "JSON.SET json $ [1,2]",
        "BF.ADD bloom x",
        "EVAL \"for i = 1, 5000 do redis.call('HSET', 'many', i, i) end\" 0",
    ]);
    client.ask([&b"SET"[..], b"a\n\xff\\", b"\0\xfe"]);
    let key = |name: &str| read(&web, ":", &format!("/api/key?name={name}"));
    for (name, field, expected) in [
        ("text", "text", json!("<b>x</b>")),
        ("long", "length", json!(100_000)),
        ("long", "is_partial", json!(true)),
        ("hash", "rows", json!([["f", "v"]])),
        ("hash", "ttl_ms", json!(-1)),
        ("list", "rows", json!([["a"], ["b"]])),
        ("set", "rows", json!([["m"]])),
        ("zset", "rows", json!([["m", "1.5"]])),
        ("stream", "rows", json!([["1-1", "f", "v"]])),
        ("json", "text", json!("[1,2]")),
        ("many", "length", json!(5000)),
        ("missing", "kind", json!("none")),
        (
            "a%5Cn%5Cxff%5C%5C",
            "text",
            json!({"text": "\\0\\xfe", "is_escaped": true, "is_cut": false}),
        ),
    ] {
        assert_eq!(key(name)[field], expected, "{name}");
    }
    assert!(key("text")["ttl_ms"].as_i64().unwrap() > 0 && key("text")["bytes"].is_u64());
    assert_eq!(key("bloom")["rows"][0][0], "Capacity");
    let (mut fields, mut from) = (0, Some("0".to_owned()));
    while let Some(cursor) = from {
        let page = key(&format!("many&from={cursor}"));
        let rows = page["rows"].as_array().unwrap().len();
        assert!(rows < 100, "{rows}");
        (fields, from) = (fields + rows, page["next"].as_str().map(str::to_owned));
    }
    assert_eq!(fields, 5000);
    assert_eq!(key("long&full=1")["is_partial"], false);
    assert_eq!(["keyspace_hits", "keyspace_misses"].map(|name| client.figure(name)), [0, 0]);
    assert_eq!(search(&web, ":", "pattern=a%5Cn*").0, [r"a\n\xff\\"]);
    assert_eq!(web.get("/api/key?name=text&db=x").0, 400);
}

#[test]
fn a_user_gets_only_the_keys_and_values_that_the_permissions_allow() {
    let web = Web::start(&["--requirepass", "secret"]);
    let mut client = web.server.connect();
    client.pipeline([
        "AUTH secret",
        "MSET app:1 own other:1 hidden drop:1 hidden",
        "ACL SETUSER app on >pass ~app:* %W~drop:* +info +@read",
        "ACL SETUSER names on >pass ~* +info +type +scan",
        "ACL SETUSER watch on >pass +info",
    ]);
    assert_eq!(search(&web, "app:pass", "pattern=*").0, ["app:1"]);
    assert_eq!(read(&web, "app:pass", "/api/key?name=app:1")["text"], "own");
    for (login, path) in [
        ("app:pass", "/api/key?name=other:1"),
        ("app:pass", "/api/key?name=drop:1"),
        ("watch:pass", "/api/key?name=app:1"),
        ("watch:pass", "/api/keys"),
    ] {
        assert_eq!(web.get_as(login, path).0, 403, "{login} {path}");
    }
    let key = read(&web, "names:pass", "/api/key?name=other:1");
    assert!(key["text"].is_null() && key["notice"].as_str().unwrap().contains("getrange"), "{key}");
    assert_eq!(web.get("/api/key?name=app:1").0, 401);
}

#[test]
fn a_key_that_keeps_changing_is_read_in_one_state_without_the_right_to_transactions() {
    let web = Web::start(&["--workers", "2"]);
    let mut client = web.server.connect();
    client.ask("ACL SETUSER reader on >pass %R~* +info +@read");
    let states = ["SET lock short PX 99999", "DEL lock", "SET lock rather-long", "DEL lock"];
    let is_done = AtomicBool::new(false);
    let keys: Vec<Value> = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                states.iter().for_each(|line| drop(client.ask(*line)));
            }
        });
        let bodies: Vec<_> =
            (0..100).map(|_| web.get_as("reader:pass", "/api/key?name=lock").1).collect();
        is_done.store(true, Ordering::Relaxed);
        bodies.iter().map(|body| serde_json::from_str(body).expect(body)).collect()
    });
    for key in keys.iter().filter(|key| key["kind"] != "none") {
        let state =
            (key["text"].as_str(), key["length"].as_u64(), key["ttl_ms"].as_i64() > Some(0));
        let is_true = [(Some("short"), Some(5), true), (Some("rather-long"), Some(11), false)];
        assert!(is_true.contains(&state), "{key}");
    }
    client.ask("MULTI.INSPECT");
    assert!(client.ask_error("SET lock x").contains("Only commands that read"));
    assert!(client.ask_error("EXEC").starts_with("EXECABORT"));
    client.pipeline(["AUTH reader pass", "MULTI.INSPECT", "EXEC"]);
    assert!(client.ask_error("MULTI").starts_with("NOPERM"));
}

#[test]
fn beyond_loopback_keys_need_a_password() {
    // Protected mode keeps other machines out meanwhile.
    let web = Web::start(&["--bind", "0.0.0.0"]);
    web.server.connect().pipeline(["SET k v", "ACL SETUSER ops on >pass ~* +@all"]);
    for path in ["/api/keys", "/api/key?name=k"] {
        assert_eq!([web.get(path).0, web.get_as("default:any", path).0], [403, 403]);
        assert_eq!(web.get_as("ops:pass", path).0, 200);
    }
    assert_eq!([web.get("/api/status").0, web.get("/login").0], [200, 401]);
    assert_eq!(web.get_as("ops:pass", "/login").0, 303);
}

#[test]
#[ignore = "needs several servers"]
fn a_search_covers_all_shards_and_databases() {
    let (port, forward) = (free_port(), free_port());
    let setup = larder().option("cluster-databases", 4).cluster(3, 0).each(|at, node| match at {
        1 => node.option("http-port", port).option("forward-port", forward),
        _ => node,
    });
    let mut nodes = setup.start().nodes;
    let web = Web { server: nodes.remove(1), port };
    let mut client = larder_testing::Client::to(forward);
    for db in [0, 2] {
        client.ask(format!("SELECT {db}"));
        client.pipeline((0..300).map(|number| format!("SET key:{number} in-{db}")));
        let (names, requests) = search(&web, ":", &format!("pattern=key:*&db={db}"));
        assert!(names.len() == 300 && requests > 2, "{} keys, {requests} requests", names.len());
        for number in 0..6 {
            let (_, key) = get(port, &format!("/api/key?name=key:{number}&db={db}"));
            assert!(key.contains(&format!("\"in-{db}\"")), "{key}");
        }
    }
    let gone = nodes[0].ask("KEYS *").texts().len();
    nodes[0].kill().unwrap();
    assert_eq!(search(&web, ":", "text=key").0.len(), 300 - gone);
    assert_eq!(read(&web, ":", "/api/keys?text=nothing")["missing"].as_array().unwrap().len(), 1);
}
