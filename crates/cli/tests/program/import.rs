//! `larder import` and `larder compare` between Larder nodes. `cargo xtask check import` tests them with other servers and under load.

mod hidden_statistics;
mod returning;
mod rights;
mod switching;

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use larder_testing::{ClusterClient, Folder, Server, free_port, free_ports, until};

use crate::harness::memcached::Memcached;
use crate::harness::nodes::{ask, join};
use crate::harness::{PROGRAM, larder, run};
use crate::whole_slots::{begin, wait_for_end};

/// A running subcommand whose output goes to a file. It is killed when it is dropped.
struct Tool {
    child: Child,
    log: std::path::PathBuf,
}

impl Tool {
    fn start(folder: &Folder, line: &str) -> Tool {
        let log = folder.path(&format!("output-{}", fs::read_dir(&folder.0).unwrap().count()));
        let (file, mut command) = (File::create(&log).unwrap(), Command::new(PROGRAM));
        command.args(line.split(' ')).env("XDG_STATE_HOME", &folder.0).stdin(Stdio::null());
        Tool { child: command.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap(), log }
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    fn until(&mut self, what: &str, mut holds: impl FnMut(&str) -> bool) {
        until(what, || {
            assert!(self.child.try_wait().unwrap().is_none(), "{what}: {}", self.output());
            holds(&self.output())
        });
    }

    fn ends(mut self, code: i32, phrases: &[&str]) -> String {
        until("the tool ends", || self.child.try_wait().unwrap().is_some());
        let output = self.output();
        assert_eq!(self.child.wait().unwrap().code(), Some(code), "{output}");
        phrases.iter().for_each(|phrase| assert!(output.contains(phrase), "{phrase}: {output}"));
        output
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn server(options: &[&str]) -> Server {
    larder().option("workers", 1).option("enable-debug-command", "yes").args(options).start()
}

/// Runs commands that are separated by semicolons on one connection.
#[track_caller]
fn write(server: &Server, lines: &str) {
    let mut client = server.connect();
    for line in lines.split(';') {
        client.ask(line);
    }
}

/// Every type with its details, and a set, a string and a stream that go in pieces.
fn fill(source: &Server) {
    write(
        source,
        "SET text a PXAT 4000000000000; RPUSH list a b; SADD set a; ZADD sorted inf a 0.1 b; HSET hash f 1 g 2; \
         HPEXPIREAT hash 4000000000000 FIELDS 1 f; SETRANGE large-text 1100000 end; \
         EVAL \"for i=1,1200 do local t=string.rep('x',1000)..i redis.call('sadd','large-set',t) redis.call('xadd','log',i,'f',t) end\" 0; \
         XGROUP CREATE log readers 0; XREADGROUP GROUP readers ann COUNT 3 STREAMS log >; XDEL log 2 1200; \
         FUNCTION LOAD \"#!lua name=lib\\nredis.register_function('f', function() return 7 end)\"; SELECT 1; SET text other",
    );
}

#[test]
#[ignore = "needs several servers"]
fn each_method_copies_all_types_and_compare_names_what_differs() {
    let (folder, source) = (Folder::new("import-methods"), server(&[]));
    fill(&source);
    write(
        &source,
        "ACL SETUSER plain on >word ~* &* +@all -dump -psync; ACL SETUSER nosync on >word ~* &* +@all -psync",
    );
    for (login, method) in [
        ("", "as a replica, with"),
        ("nosync:word@", "client tracking"),
        ("plain:word@", "type by type"),
    ] {
        let target = server(&[]);
        let sides = format!("redis://{login}127.0.0.1:{} {}", source.port, target.port);
        Tool::start(&folder, &format!("import {sides}"))
            .ends(0, &[method, "lacks users of the source: nosync, plain", "Copied 9 keys"]);
        for question in [
            "DEBUG DIGEST",
            "PEXPIRETIME text",
            "HPEXPIRETIME hash FIELDS 2 f g",
            "XPENDING log readers",
            "XINFO GROUPS log",
            "FCALL f 0",
        ] {
            assert_eq!(source.ask(question), target.ask(question), "{method}: {question}");
        }
        Tool::start(&folder, &format!("compare {sides}")).ends(0, &["Equal. Compared 9 keys."]);
        write(
            &target,
            "SET extra 1; DEL set; LSET list 0 c; PERSIST text; HPERSIST hash FIELDS 1 f; XACK log readers 1; SPOP large-set",
        );
        let named = [
            "'extra': only in B",
            "'set': only in A",
            "'list': the values",
            "'text': the TTLs",
            "'hash': the TTLs of its fields",
        ];
        Tool::start(&folder, &format!("compare {sides} --wait 0"))
            .ends(1, &[&named[..], &["'log': its consumer groups", "7 differences"]].concat());
    }
}

#[test]
#[ignore = "needs several servers"]
fn following_into_a_cluster_survives_a_kill_and_a_slot_move_and_stops_at_a_flush() {
    let (folder, first) = (Folder::new("import-follow"), free_ports(2));
    let _nodes = join(&folder, first, 2);
    let (source, mut target) = (server(&[]), ClusterClient::to(first));
    write(&source, "RPUSH a 1; SADD s 1; SET gone 1");
    let line = format!("import {} {first} --follow --allow-crossslot", source.port);
    let mut tool = Tool::start(&folder, &line);
    // The writes go on, because a restart does not resume once a switch has been called safe.
    let is_written = || source.ask("SET gone 1") == "OK";
    tool.until("the copy", |_| is_written() && target.ask_any("GET gone") == "1");
    let second = Tool::start(&folder, &line);
    until("the refusal", || is_written() && second.output().contains("already running"));
    second.ends(1, &[]);
    drop(tool);

    write(&source, "DEL gone; RPUSH a 2");
    let mut tool = Tool::start(&folder, &line);
    tool.until("the second copy", |output| output.contains("The copy is complete"));
    begin(first, "3000 3999", first + 1);
    assert_eq!(wait_for_end(first).0, "success");
    // The target may have expired `brief` by the time that it gets PERSIST.
    write(
        &source,
        "RENAME a b; RPUSH b 3; SUNIONSTORE t s s; SADD t 2; MSET x 1 y 2; MULTI; SET brief 1 PX 1; APPEND brief 2; PERSIST brief; EXEC; SET last 1",
    );
    tool.until("the changes", |_| target.ask_any("GET last") == "1");
    // A comparison refuses a cluster in which some node still sees the slots move.
    let compare =
        ["compare", &source.port.to_string(), &first.to_string(), "--wait", "0"].map(str::to_owned);
    until("both sides are equal", || {
        run(&compare.each_ref().map(String::as_str)).stdout.ends_with(b"Equal. Compared 7 keys.\n")
    });
    assert_eq!(target.ask("LRANGE b 0 -1"), ["1", "2", "3"]);

    write(&source, "FLUSHALL");
    tool.ends(1, &["The source was flushed", "--replace"]);
    assert_eq!(target.ask("GET last"), "1");
    Tool::start(&folder, &line).ends(1, &["The target holds other data"]);
    assert_ne!(ask(first + 1, "DBSIZE"), 0);
}

#[test]
#[ignore = "needs several servers"]
fn tracking_follows_new_databases_and_groups_until_a_switch_is_safe() {
    let (folder, source, target) = (Folder::new("import-tracking"), server(&[]), server(&[]));
    write(
        &source,
        "XADD app:log 1 f v; XGROUP CREATE app:log readers 0; SET app:old 1; SET other 1",
    );
    write(&target, "SET own 1");
    let sides = format!("{} {} --match app:*", source.port, target.port);
    let mut tool = Tool::start(&folder, &format!("import {sides} --follow --rate 1000"));
    tool.until("the copy", |_| target.ask_any("GET app:old") == "1");
    write(
        &source,
        "XREADGROUP GROUP readers ann STREAMS app:log >; DEL app:old; SELECT 5; SET app:new 1",
    );
    Tool::start(&folder, &format!("compare {sides} --wait 50")).ends(0, &["Compared 2 keys"]);
    tool.until("a safe switch", |output| {
        output.rfind("Safe to switch") > output.rfind("Do not switch")
    });
    assert!(tool.output().contains("client tracking"));
    assert_eq!(target.ask("MGET own other app:old"), ["1", "nil", "nil"]);
}

#[test]
#[ignore = "needs several servers"]
fn documents_and_filters_are_followed_and_compared() {
    let (folder, source) = (Folder::new("import-modules"), server(&[]));
    let target = server(&["--bf.bloom-memory-usage-limit", "10kb"]);
    write(
        &source,
        r#"JSON.SET d $ '{"a":[],"b":1}'; BF.INSERT f CAPACITY 1 EXPANSION 9999 ITEMS a"#,
    );
    let sides = format!("{} {}", source.port, target.port);
    let mut tool = Tool::start(&folder, &format!("import {sides} --follow"));
    tool.until("the copy", |_| target.ask_any("DBSIZE") == 2);
    // The target refuses to grow the filter, and says so only within the reply's array.
    write(&source, "JSON.ARRAPPEND d $.a 1 2; JSON.MSET d $.b 2 e $ 3; BF.MADD f a b; BF.ADD g a");
    tool.until("the writes", |_| target.ask_any("DEBUG DIGEST") == source.ask_any("DEBUG DIGEST"));
    drop(tool);
    for (text, code) in [(r#"{"b":2,"a":[1,2]}"#, 0), (r#"{"a":[2,1],"b":2}"#, 1)] {
        write(&target, &format!("JSON.SET d $ '{text}'"));
        Tool::start(&folder, &format!("compare {sides}")).ends(code, &[]);
    }
}

#[test]
#[ignore = "needs several servers"]
fn memcached_items_keep_their_flags() {
    let [from, to] = [free_port(), free_port()];
    let servers = [from, to].map(|port| server(&["--memcached-port", &port.to_string()]));
    let folder = Folder::new("import-items");
    assert_eq!(Memcached::to(from).ask("set a%b 77 0 2|hi|set plain 0 50000 1|x"), "STORED|STORED");
    let sides = format!("memcached://127.0.0.1:{from} {}", servers[1].port);
    Tool::start(&folder, &format!("import {sides} --follow")).ends(1, &["cannot follow"]);
    Tool::start(&folder, &format!("import {sides}")).ends(0, &["Copied 2 keys"]);
    assert_eq!(Memcached::to(to).ask("get a%b"), "VALUE a%b 77 2|hi|END");
    assert!(servers[1].ask("TTL plain").number::<u32>() > 40_000);
}

#[test]
#[ignore = "needs several servers"]
fn bad_input_is_refused_with_its_cure_and_nothing_is_written() {
    let (folder, source) = (Folder::new("import-refusals"), server(&[]));
    let (target, small) = (server(&["--databases", "2"]), server(&["--maxmemory", "6mb"]));
    write(
        &source,
        "DEBUG POPULATE 200 key 100000; ACL SETUSER blind on >hunter2 ~* +@all -scan; SELECT 3; SET k v",
    );
    write(&target, "SET theirs 1; ACL SETUSER reader on >hunter2 ~* +@all -restore");
    let (from, to) = (source.port, target.port);
    for (sides, phrases) in [
        (format!("{from} localhost:{from}"), ["the same server", "two different servers"]),
        (format!("redis://127.0.0.1:{from}/0 {to}"), ["its key 'theirs'", "--replace"]),
        (format!("redis://127.0.0.1:{from}/0 {to} --replace"), ["not confirmed", "--yes"]),
        (format!("{from} {to} --merge"), ["no database 3", "cluster-databases"]),
        (format!("{from} {}", small.port), ["too small", "maxmemory"]),
        (format!("redis://blind:hunter2@127.0.0.1:{from} {to}"), ["'scan'", "+@read"]),
        (
            format!("redis://127.0.0.1:{from}/0 redis://reader:hunter2@127.0.0.1:{to}"),
            ["'restore'", "+@write"],
        ),
        (
            format!("redis://nobody:hunter2@127.0.0.1:{from} {to}"),
            ["WRONGPASS", "LARDER_SOURCE_PASSWORD"],
        ),
        (format!("{from} memcached://127.0.0.1:{to}"), ["must be Larder", "Redis port"]),
    ] {
        assert!(
            !Tool::start(&folder, &format!("import {sides}")).ends(1, &phrases).contains("hunter2")
        );
    }
    assert_eq!([target.ask("KEYS *"), small.ask("DBSIZE")], [["theirs"], ["0"]]);
    Tool::start(
        &folder,
        &format!("import redis://127.0.0.1:{from}/3 redis://127.0.0.1:{to}/0 --replace --yes"),
    )
    .ends(0, &[]);
    assert_eq!(target.ask("KEYS *"), "k");
}

#[test]
#[ignore = "needs several servers"]
fn users_are_copied_on_request_unless_that_would_change_or_open_a_login() {
    let (folder, source, target) =
        (Folder::new("import-users"), server(&[]), server(&["--appendonly", "yes"]));
    let replica = larder().start_replica_of(&target);
    write(
        &source,
        "SET a 1; ACL SETUSER default -keys; ACL SETUSER shop on >word ~shop:* +@all \"(~other +get)\"; \
         ACL SETUSER open on nopass ~* +@all; ACL SETUSER bare on; ACL SETUSER both on >theirs",
    );
    write(&replica, "ACL SETUSER both on >ours");
    source.ask(["CONFIG", "SET", "user-limits", "shop max-rate=5000", "search-timeout", "77"]);
    let line = format!("import {} {} --users", source.port, target.port);
    let plan = Tool::start(&folder, &format!("{line} --dry-run"))
        .ends(0, &["passwords: shop\n", "no password: bare, open.", "these names: both."]);
    assert!(!plan.contains("appendonly") && plan.contains("search-timeout '77'"), "{plan}");
    assert!(plan.contains("Omits:  the user default, options,"), "{plan}");
    assert_eq!(target.ask("ACL USERS"), ["default"]);

    Tool::start(&folder, &line).ends(0, &["Copied 1 key"]);
    assert_eq!(target.ask("ACL USERS"), ["default", "shop"]);
    assert_eq!(target.ask("KEYS *"), ["a"]);
    assert_eq!(target.ask("ACL GETUSER shop"), source.ask("ACL GETUSER shop"));
    assert_eq!(target.ask("CONFIG GET user-limits"), source.ask("CONFIG GET user-limits"));
    until("the replica has the user", || replica.ask_any("AUTH shop word") == "OK");
    assert_eq!(replica.ask("AUTH both ours"), "OK");
}
