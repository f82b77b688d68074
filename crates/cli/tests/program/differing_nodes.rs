//! The tools and the page name the nodes whose users, options or functions differ, and the changes that a restart would undo.

use std::fs;

use larder_testing::until;

use crate::harness::PROGRAM;
use crate::harness::operated::Operated;
use crate::harness::web::Web;

const USERS: &str = "user shop on >first ~* +@all\nuser watch on >eyes +info +cluster";

#[test]
#[ignore = "needs several servers"]
fn status_add_and_restart_name_what_differs() {
    let mut cluster = Operated::start("abc", &format!("{USERS}\nmaxmemory-samples 7"));
    cluster.expect("create @0 @1 @2 --replicas 0 --yes", 0, &[]);
    assert!(!cluster.expect("status @0", 1, &[]).contains("differ"));

    assert_eq!(cluster[0].ask("ACL SETUSER shop resetpass >second"), "OK");
    assert_eq!(cluster[1].ask("CONFIG SET timeout 900 masterauth hidden"), "OK");
    let library = r##""#!lua name=one\nredis.register_function('one', function() return 1 end)""##;
    assert_eq!(cluster[2].ask(format!("FUNCTION LOAD {library}")), "one");
    let found = [
        "users of @0 differ from those of the other nodes: shop.",
        "options of @1 differ from those of the other nodes: masterauth, timeout.",
        "functions of @2 differ from those of the other nodes: one.",
    ];
    assert!(!cluster.expect("status @0", 1, &found).contains("hidden"));
    let nodes_only =
        ["users of @0 differ from those of the other nodes.", "options of @1", "functions of @2"];
    cluster.expect("status @0 --user watch -a eyes", 1, &nodes_only);
    let values =
        cluster.expect("config get @0 timeout masterauth", 0, &["all others", "@1", "900", "****"]);
    assert!(!values.contains("hidden"), "{values}");

    let undone =
        ["these users on @0, because", "in force: shop.", "in force: timeout, masterauth."];
    cluster.expect("restart @0 --allow-downtime --dry-run", 0, &undone);
    assert_eq!([0, 1].map(|node| cluster[node].ask("CONFIG REWRITE")), ["OK", "OK"]);
    let plan = cluster.expect("restart @0 --allow-downtime --dry-run", 0, &[]);
    assert!(!plan.contains("A restart changes"), "{plan}");

    cluster.add(PROGRAM, &format!("{USERS}\nuser extra on nopass"));
    let differs =
        ["users of @3 differ from those of the other nodes: extra.", ": maxmemory-samples."];
    cluster.expect("add @0 @3 --dry-run", 0, &differs);
    cluster.expect("add @0 @3 --replica-of @2 --yes", 0, &[]);
    cluster.expect("config set @0 min-replicas-to-write 1 --yes", 0, &[]);
    cluster.expect("restart @0 --allow-downtime --dry-run", 0, &["shards of @2 refuse writes"]);

    let file = cluster[3].path("server.conf");
    fs::write(file, "no-such-option 1\n").unwrap();
    cluster.expect("restart @0 --allow-downtime --dry-run", 0, &["on @3 would not start"]);
}

#[test]
#[ignore = "needs several servers"]
fn the_page_and_the_metrics_show_a_replica_that_differs_or_never_synced() {
    let primary = Web::start(&["--requirepass", "word"]);
    let port = primary.server.port.to_string();
    let replica = Web::start(&["--requirepass", "word", "--replicaof", "127.0.0.1", &port]);
    let get = |web: &Web, path| web.get_as("default:word", path).1;
    let page = get(&replica, "/api/status");
    assert!(page.contains(r#""kind":"replica_never_synced","verdict":"at risk""#), "{page}");
    assert!(get(&replica, "/metrics").contains("redis_replica_never_synced 1"));

    let mut client = replica.server.connect();
    assert_eq!(
        [client.ask("AUTH word"), client.ask("CONFIG SET masterauth word")],
        [["OK"], ["OK"]]
    );
    until("the replica syncs", || get(&replica, "/api/status").contains(r#""findings":[]"#));
    let users_digest = |web| {
        let metrics = get(web, "/metrics");
        metrics
            .lines()
            .find(|it| it.starts_with(r#"redis_definitions_digest{kind="users"}"#))
            .unwrap()
            .to_owned()
    };
    assert_eq!(users_digest(&primary), users_digest(&replica));
    assert_eq!(client.ask("ACL SETUSER <b> on >secret"), "OK");
    assert_ne!(users_digest(&primary), users_digest(&replica));
    let named = format!(
        "users of 127.0.0.1:{} differ from those of the other nodes: <b>.",
        replica.server.port
    );
    until("the page names the replica", || get(&primary, "/api/status").contains(&named));
}

#[test]
fn a_rewrite_leaves_included_users_to_their_file() {
    let mut alone = Operated::start("", "");
    let users = alone.folder.file("users.conf", "user shop on >first ~* +@all\n");
    alone.add(PROGRAM, &format!("cluster-enabled no\ninclude {users}"));
    for line in [
        "ACL SETUSER own on >word +ping",
        "CONFIG REWRITE",
        "ACL SETUSER shop >second",
        "CONFIG SET timeout 900",
    ] {
        assert_eq!(alone[0].ask(line), "OK", "{line}");
    }
    let refusal = alone[0].ask_error("CONFIG REWRITE");
    assert!(refusal.contains("user 'shop' is not saved") && refusal.contains(&users), "{refusal}");
    alone.nodes[0].kill().unwrap();
    alone.nodes[0].start_again().unwrap();
    assert_eq!(["AUTH shop first", "AUTH own word"].map(|line| alone[0].ask(line)), ["OK", "OK"]);
    assert_eq!(alone[0].ask("CONFIG GET timeout"), "timeout 900");

    alone.expect("user set @0 shop resetpass >third --yes", 0, &[]);
    alone.expect("config set @0 timeout 777 --yes", 0, &[]);
    assert_eq!(alone[0].ask("CONFIG REWRITE"), "OK", "the settings hold the changed user");
    let file = alone[0].path("server.conf");
    assert!(
        fs::read_to_string(file).unwrap().contains("timeout 900"),
        "the value for config unset"
    );
}
