//! `larder cluster apply` on real nodes. `cargo xtask check helm` runs it on Kubernetes under a checking client.

use std::fs::{self, File};
use std::net::TcpStream;

use larder_testing::{ClusterClient, Server, free_port, until};

use crate::harness::operated::Operated;

const KEYS: usize = 50;

fn fill(node: &Server) {
    let mut client = ClusterClient::to(node.port);
    (0..KEYS).for_each(|number| assert_eq!(client.ask(format!("SET key:{number} {number}")), "OK"));
}

fn check(node: &Server) {
    let mut client = ClusterClient::to(node.port);
    (0..KEYS)
        .for_each(|number| assert_eq!(client.ask(format!("GET key:{number}")), number.to_string()));
}

/// Writes a declaration with these fields, and returns the command that applies it.
fn declare(cluster: &Operated, fields: &str) -> String {
    let path = cluster.folder.file("cluster.json", &cluster.fill_in(&format!("{{{fields}}}")));
    format!("apply --yes --file {path}")
}

#[test]
#[ignore = "needs several servers"]
fn it_creates_changes_roles_shrinks_and_replaces() {
    let cluster = Operated::start("abca", "");
    let create = "apply @0 @1 @2 --shards 1 --replicas 2";
    cluster.expect(
        &format!("{create} --dry-run"),
        0,
        &["Switch keepers on", "nothing was changed"],
    );
    cluster.expect(
        &format!("{create} --yes"),
        0,
        &["Assign 16384", "3 nodes, 1 shard", "3 keepers"],
    );
    cluster.expect(create, 0, &["Nothing to do"]);
    fill(&cluster[0]);
    let split = "apply @0 @1 @2 --shards 3 --replicas 0";
    cluster.expect(&format!("{split} --yes"), 1, &["ends a protection", "--allow-risk"]);
    cluster.expect(
        &format!("{split} --yes --allow-risk"),
        0,
        &["an empty primary", "get CROSSSLOT", "3 nodes, 3 shards"],
    );
    cluster.expect(split, 0, &["Nothing to do"]);
    check(&cluster[0]);
    let replace = "apply @3 --shards 1 --replicas 0 --from @0";
    let said =
        cluster.expect(&format!("{replace} --yes"), 0, &["Switch keepers off", "1 node, 1 shard"]);
    assert!(!said.contains("CROSSSLOT"), "{said}");
    cluster.expect(replace, 0, &["Nothing to do"]);
    check(&cluster[3]);
}

#[test]
#[ignore = "needs several servers"]
fn a_witness_gets_no_data_and_lets_two_nodes_fail_over() {
    let mut cluster = Operated::start("abc", "");
    let apply = "apply @0 @1 --witness @2 --shards 1 --replicas 1 --yes";
    cluster.expect(apply, 1, &["is declared as a witness, but is none", "cluster-witness yes"]);
    assert_eq!(cluster[2].ask("CONFIG SET cluster-witness yes"), "OK");
    cluster.expect("apply @0 @1 @2 --shards 1 --replicas 2 --yes", 1, &["is a witness"]);
    cluster.expect(apply, 0, &["3 keepers"]);
    cluster.expect(apply, 0, &["Nothing to do"]);
    cluster.expect("rebalance @0 --yes", 0, &["Nothing to do"]);
    cluster.expect("status @0", 0, &["witness, keeper"]);
    fill(&cluster[0]);
    assert_eq!(cluster[2].ask("DBSIZE"), 0);
    let primary = cluster.owner("key:0");
    assert!(
        cluster[2]
            .ask_error(format!("CLUSTER REPLICATE {}", cluster[primary].id()))
            .contains("witness")
    );
    // WAIT covers only the stream up to its own connection's last write.
    let mut writer = cluster[primary].connect();
    writer.ask("SET key:0 0");
    assert_eq!(writer.ask("WAIT 1 0"), 1);
    cluster.nodes[primary].kill().unwrap();
    let heir = &cluster[1 - primary];
    until("the replica has taken over", || heir.ask_any("SET key:0 0") == "OK");
    check(heir);
}

#[test]
#[ignore = "needs several servers"]
fn bad_input_changes_nothing() {
    let mut cluster = Operated::start("aab", "");
    let all = "apply @0 @1 @2 --yes --shards 1 --replicas";
    cluster.expect(&format!("{all} 1"), 1, &["needs 2 nodes, not 3", "Name one node"]);
    cluster.expect(&format!("{all} 2"), 1, &["too few zones", "--allow-risk"]);
    cluster.expect("apply @0 @0 --yes --shards 2 --replicas 0", 1, &["named twice"]);
    for (more, phrase) in [
        (r#""users": {"#, "empty or incomplete"),
        (r#""option": {}"#, "unknown field `option`"),
        (r#""options": {"timeout": "soon"}"#, "timeout"),
        (r#""users": {"app": {"rules": "+nothing"}}"#, "Correct the rule"),
        (r#""users": {"default": {"rules": "off"}}"#, "Log in as another user"),
    ] {
        let fields = format!(r#""nodes": ["@0"], "shards": 1, "replicas": 0, {more}"#);
        cluster.expect(&declare(&cluster, &fields), 1, &[phrase]);
    }
    let restoring = r#""nodes": ["@0"], "shards": 1, "replicas": 0, "restoreFrom": "absent", "users": {"a": {"rules": "off"}}"#;
    cluster.expect(&format!("{} --dry-run", declare(&cluster, restoring)), 1, &["absent"]);
    let mut rival = cluster[0].connect();
    assert_eq!(rival.ask("CLIENT SETNAME larder-cluster:0"), "OK");
    let alone = |node: usize| format!("apply @{node} --yes --shards 1 --replicas 0");
    cluster.expect(&alone(0), 1, &["command is running", "Wait until it ends"]);
    assert_eq!(rival.ask("CLIENT SETNAME ended"), "OK");
    cluster.nodes[2].kill().unwrap();
    cluster.expect(
        &format!("{all} 2 --allow-risk"),
        1,
        &["@2 is unreachable", "No cluster has been created"],
    );

    cluster.expect(&alone(0), 0, &["Assign 16384"]);
    assert_eq!(cluster[0].ask("SETRANGE large 29999999 x"), 30_000_000);
    assert_eq!(cluster[1].ask("CONFIG SET maxmemory 20mb"), "OK");
    cluster.expect(
        &format!("{} --from @0", alone(1)),
        1,
        &["@1 is too full", "Nothing was changed"],
    );
    let with_options =
        declare(&cluster, r#""nodes": ["@1"], "shards": 1, "replicas": 0, "options": {}"#);
    cluster.expect(&format!("{with_options} --from @0"), 1, &["into the declared options"]);
    cluster.expect(&alone(1), 0, &["Assign 16384"]);
    cluster.expect("apply @0 @1 --yes --shards 2 --replicas 0", 1, &["two different clusters"]);
}

#[test]
fn a_file_declares_settings_and_a_watch_follows_it() {
    let cluster = Operated::start("a", "");
    let shape = r#""nodes": ["@0"], "shards": 1, "replicas": 0"#;
    let settings = r#""options": {"timeout": 900, "client-output-buffer-limit": "replica 1gb 1gb 60"},
        "users": {"app": {"rules": "on allkeys +GET max-rate=5000", "passwordFile": "password"}}"#;
    let apply = declare(&cluster, &format!("{shape}, {settings}"));
    cluster.folder.file("password", "first-secret\n");
    assert!(!cluster.expect(&apply, 0, &["set user app"]).contains("first-secret"));
    cluster.expect(&apply, 0, &["Nothing to do"]);

    let (port, log) = (free_port(), cluster.folder.path("watch.log"));
    let mut command = cluster.command(&format!("{apply} --watch --ready-at 127.0.0.1:{port}"));
    command.stdout(File::create(&log).unwrap());
    let _watch = Server::launch(command, port).unwrap();
    let is_ready = || TcpStream::connect(("127.0.0.1", port)).is_ok();
    let admits = |password| cluster[0].ask_any(["AUTH", "app", password]).text() == "OK";
    until("the watch is ready", is_ready);
    cluster.folder.file("password", "second-secret\n");
    until("the new password works", || admits("second-secret"));
    assert!(!admits("first-secret"));

    cluster.folder.file("cluster.json", "");
    until("the empty file is reported", || {
        fs::read_to_string(&log).unwrap().contains("empty or incomplete")
    });
    assert!(!is_ready() && admits("second-secret"));
    declare(&cluster, &format!(r#"{shape}, "options": {{}}, "users": {{}}"#));
    until("the watch is ready again", is_ready);
    assert!(!admits("second-secret"));
    assert_eq!(cluster[0].ask("CONFIG GET timeout"), "timeout 0");
}

#[test]
fn a_watch_takes_the_lock_only_from_a_silent_watch() {
    let cluster = Operated::start("a", "");
    let apply = "apply @0 --shards 1 --replicas 0 --yes --timeout 1";
    let mut rival = cluster[0].connect();
    assert_eq!(rival.ask("CLIENT SETNAME larder-cluster:0"), "OK");
    let (port, log) = (free_port(), cluster.folder.path("watch.log"));
    let mut command = cluster.command(&format!("{apply} --watch --ready-at 127.0.0.1:{port}"));
    command.stdout(File::create(&log).unwrap());
    let _watch = Server::launch(command, port).unwrap();
    until("it is refused", || fs::read_to_string(&log).unwrap().contains("command is running"));
    assert_eq!(rival.ask("CLIENT SETNAME larder-cluster:0:watch"), "OK");
    until("it has taken over", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    assert!(rival.is_closed());
}

#[test]
#[ignore = "needs several servers"]
fn a_shard_is_given_up_only_when_its_nodes_return_empty() {
    let mut cluster = Operated::start("abc", "");
    let apply = "apply @0 @1 @2 --shards 3 --replicas 0 --yes";
    let accepting = format!("{apply} --accept-loss");
    cluster.expect(apply, 0, &[]);
    fill(&cluster[0]);
    let kept = cluster[0].ask("DBSIZE").text();
    cluster.nodes[2].kill().unwrap();
    cluster.expect(&accepting, 1, &["@2 is unreachable", "Nothing was changed"]);
    cluster.expect(
        "failover @0 --from @2 --force --yes",
        1,
        &["`larder cluster fix --accept-loss`"],
    );
    for file in fs::read_dir(cluster.folder.path(&cluster[2].port.to_string())).unwrap() {
        let file = file.unwrap();
        if file.file_name().to_string_lossy().starts_with("nodes.conf") {
            fs::remove_file(file.path()).unwrap();
        }
    }
    cluster.nodes[2].start_again().unwrap();
    cluster.expect(apply, 1, &["have lost their files", "--accept-loss", "Nothing was changed"]);
    cluster.expect(&accepting, 0, &["lost for good", "3 nodes, 3 shards"]);
    assert_eq!(cluster[0].ask("DBSIZE").text(), kept);
    fill(&cluster[0]);
}

#[test]
#[ignore = "needs several servers"]
fn a_lower_limit_waits_for_the_moves_even_if_it_comes_from_the_files() {
    let cluster = Operated::start(
        "aa",
        "maxmemory 36mb\nmaxmemory-policy allkeys-lru\nrepl-backlog-size 1mb",
    );
    let one = r#""nodes": ["@0"], "shards": 1, "replicas": 0"#;
    let raised = declare(&cluster, &format!(r#"{one}, "options": {{"maxmemory": "100mb"}}"#));
    cluster.expect(&raised, 0, &[]);
    let mut client = cluster[0].connect();
    for number in 0..1000 {
        assert_eq!(client.ask(format!("SETRANGE key:{number} 39999 x")), 40_000);
    }
    let unset = declare(&cluster, &format!(r#"{one}, "options": {{}}"#));
    cluster.expect(&format!("{unset} --dry-run"), 0, &["@0 will evict about"]);

    let two = r#""nodes": ["@0", "@1"], "shards": 2, "replicas": 0, "options": {}"#;
    let said = cluster.expect(&declare(&cluster, two), 0, &["leave maxmemory", "2 shards"]);
    assert!(!said.contains("will evict"), "{said}");
    assert_eq!(cluster[0].ask("CONFIG GET maxmemory"), "maxmemory 37748736");
    assert_eq!(cluster[0].ask("DBSIZE").integer() + cluster[1].ask("DBSIZE").integer(), 1000);
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_that_was_forgotten_but_not_reset_is_found() {
    let cluster = Operated::start("aa", "");
    cluster.expect("apply @0 @1 --shards 1 --replicas 1 --yes", 0, &[]);
    let primary = usize::from(cluster[1].ask("ROLE").text().starts_with("master"));
    let replica = &cluster[1 - primary];
    fill(&cluster[primary]);
    let id = replica.ask("CLUSTER MYID").text();
    assert_eq!(cluster[primary].ask(format!("CLUSTER FORGET {id}")), "OK");
    cluster.expect(&format!("apply @{primary} --shards 1 --replicas 0 --yes"), 0, &["Reset"]);
    assert_eq!(replica.ask("DBSIZE"), 0);
    check(&cluster[primary]);
}

#[test]
#[ignore = "needs several servers"]
fn a_keeper_leaves_once_the_others_hear_from_its_replacement() {
    let mut cluster =
        Operated::start("aaaa", "cluster-node-timeout 120000\nenable-debug-command yes");
    // The nodes are asked in the order of their addresses, and the newcomer must not be the first.
    cluster.nodes.sort_by_key(|node| node.port);
    cluster.expect("apply @0 @1 @2 --shards 1 --replicas 2 --allow-risk --yes", 0, &["3 keepers"]);
    cluster.expect("add @0 @3 --replica-of @0 --yes", 0, &["4 nodes", "3 keepers"]);
    let (staying, newcomer) = (&cluster[..2], cluster[3].ask("CLUSTER MYID").text());
    for node in staying {
        assert_eq!(node.ask("DEBUG DISABLE-CLUSTER-RECONNECTION 1"), "OK");
        assert_eq!(node.ask(format!("DEBUG CLUSTERLINK KILL TO {newcomer}")), "OK");
    }
    let was_asked_again = |node: &Server| {
        let stats = node.ask("INFO commandstats").text();
        stats.contains("cluster|forget:") && !stats.contains("cluster|forget:calls=1,")
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            until("FORGET is repeated", || staying.iter().any(was_asked_again));
            for node in staying {
                assert_eq!(node.ask("DEBUG DISABLE-CLUSTER-RECONNECTION 0"), "OK");
            }
        });
        let replace = "apply @0 @1 @3 --shards 1 --replicas 2 --allow-risk --yes";
        cluster.expect(replace, 0, &["Remove @2", "3 nodes", "3 keepers"]);
    });
}

#[test]
#[ignore = "needs several servers"]
fn protected_keys_are_evicted_only_with_consent() {
    let cluster = Operated::start(
        "aa",
        "maxmemory 24mb\nmaxmemory-policy allkeys-lru\nrepl-backlog-size 1mb",
    );
    let two = r#""nodes": ["@0", "@1"], "shards": 2, "replicas": 0"#;
    let with = |options: &str| declare(&cluster, &format!(r#"{two}, "options": {{{options}}}"#));
    cluster.expect(&with(r#""maxmemory-policy": "noeviction""#), 0, &[]);
    let mut client = ClusterClient::to(cluster[0].port);
    for number in 0..600 {
        assert_eq!(client.ask(format!("SETRANGE key:{number} 39999 x")), 40_000);
    }
    let refusal = ["600 keys are at stake", "--allow-eviction", "Nothing was changed"];
    cluster.expect(&with(r#""maxmemory": "12mb""#), 1, &refusal);
    cluster.expect(&with(""), 1, &["can evict about 600 keys", "--allow-eviction"]);
    cluster.expect(
        &format!("{} --dry-run --allow-eviction", with("")),
        0,
        &["leave maxmemory-policy"],
    );
    cluster.expect(&with(r#""maxmemory-policy": "volatile-lru""#), 0, &[]);
    let one = declare(&cluster, r#""nodes": ["@0"], "shards": 1, "replicas": 0, "options": {}"#);
    cluster.expect(&one, 1, &refusal);
    assert_eq!(cluster[0].ask("DBSIZE").integer() + cluster[1].ask("DBSIZE").integer(), 600);
    cluster.expect(&format!("{one} --allow-eviction"), 0, &["will evict about", "1 shard"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_dropped_group_no_longer_needs_room() {
    let cluster = Operated::start(
        "aa",
        "maxmemory 24mb\nmaxmemory-policy allkeys-lru\nrepl-backlog-size 1mb",
    );
    let with = |shape: &str, options: &str| {
        declare(&cluster, &format!(r#"{shape}, "replicas": 0, "options": {{{options}}}"#))
    };
    let (two, one) = (r#""nodes": ["@0", "@1"], "shards": 2"#, r#""nodes": ["@0"], "shards": 1"#);
    let keeping = |rules: &str| format!(r#""key-groups": "group {rules} keep""#);
    cluster.expect(&with(two, &keeping("prefix=key: prefix=large:")), 0, &[]);
    fill(&cluster[0]);
    let mut client = ClusterClient::to(cluster[0].port);
    for number in 0..600 {
        assert_eq!(client.ask(format!("SETRANGE large:{number} 39999 x")), 40_000);
    }
    until("the kept keys are counted", || {
        cluster[0].figure("kept_keys") + cluster[1].figure("kept_keys") == 650
    });
    let allowed = |options: &str| format!("{} --allow-eviction", with(one, options));
    let dropped =
        || declare(&cluster, &format!(r#"{one}, "replicas": 0, "removeKeyGroups": ["group"]"#));
    cluster.expect(&dropped(), 1, &["keys are at stake"]);
    cluster.expect(&format!("{} --allow-eviction --dry-run", dropped()), 0, &["will evict about"]);
    cluster.expect(&allowed(&keeping("prefix=large:")), 1, &["leaves too little to evict"]);
    cluster.expect(&allowed(&keeping("prefix=key:")), 0, &["will evict about", "1 shard"]);
    check(&cluster[0]);
}
