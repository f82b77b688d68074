//! `larder cluster user`, `config` and `rotate-password`, with the cluster's settings and node by node.

use std::fs;

use larder_testing::{Peer, until};

use crate::harness::PROGRAM;
use crate::harness::operated::Operated;

const TEMPLATE: &str = "requirepass old\nmasterauth old\nuser leaver on >word ~* +@all";
const UNCHANGED: &str = "Nothing was changed.";

/// The reply of a node to a command after this login, or the refusal of the login.
#[must_use]
fn ask_as(cluster: &Operated, node: usize, login: &str, line: &str) -> String {
    let mut client = cluster[node].connect();
    let answer = client.ask_any(format!("AUTH {login}")).text();
    if answer == "OK" { client.ask_any(line).text() } else { answer }
}

#[test]
#[ignore = "needs several servers"]
fn nodes_that_return_or_join_from_the_first_template_get_the_changes() {
    let mut cluster = Operated::start("ab", TEMPLATE);
    cluster.expect("create @0 @1 --replicas 1 --yes -a old", 0, &["secret"]);
    let replica = usize::from(ask_as(&cluster, 1, "old", "ROLE").starts_with("slave"));
    let seed = format!("@{}", 1 - replica);
    cluster.nodes[replica].kill().unwrap();

    let file = cluster.folder.file("password", "fresh\n");
    let returns = format!("get the change when they return: @{replica}");
    cluster.expect(&format!("user delete {seed} leaver --yes -a old"), 0, &[&returns]);
    cluster.expect(&format!("rotate-password {seed} --new-pass-file {file} --yes -a old"), 0, &[]);
    cluster.expect(&format!("config set {seed} maxmemory 64mb --yes -a fresh"), 0, &[]);
    cluster.nodes[replica].start_again().unwrap();
    until("the replica is back", || ask_as(&cluster, replica, "fresh", "PING") == "PONG");

    cluster.add(PROGRAM, TEMPLATE);
    let text =
        cluster.expect(&format!("add {seed} @2 --replicas 0 --yes -a fresh"), 0, &["2 shards"]);
    assert!(!text.replace("differen", "").contains("differ"), "{text}");
    cluster.add(PROGRAM, "requirepass other");
    let add = format!("add {seed} @3 --replica-of @2 --yes -a fresh");
    cluster.expect(&add, 1, &["LARDER_NODE_PASSWORD", UNCHANGED]);
    cluster.expect(&format!("{add} --node-pass other"), 0, &["4 nodes"]);
    for node in 0..4 {
        for login in ["old", "other", "leaver word"] {
            assert!(
                ask_as(&cluster, node, login, "PING").starts_with("WRONGPASS"),
                "{node}: {login}"
            );
        }
        assert_eq!(ask_as(&cluster, node, "fresh", "CONFIG GET maxmemory"), "maxmemory 67108864");
    }
    let held = cluster.expect("config get @3 -a fresh", 0, &["maxmemory", "cluster", "67108864"]);
    assert!(!held.contains("fresh"), "{held}");
    cluster.expect("config unset @3 maxmemory --yes -a fresh", 0, &["Done"]);
    assert_eq!(ask_as(&cluster, 0, "fresh", "CONFIG GET maxmemory"), "maxmemory 0");
}

#[test]
#[ignore = "needs several servers"]
fn bad_changes_and_lockouts_alter_no_node() {
    let mut pair = Operated::start("a", &format!("cluster-enabled no\n{TEMPLATE}"));
    let follow = format!("cluster-enabled no\n{TEMPLATE}\nreplicaof 127.0.0.1 {}", pair[0].port);
    pair.add(PROGRAM, &follow);
    until("the replica syncs", || {
        ask_as(&pair, 1, "old", "INFO replication").contains("link_status:up")
    });
    let state = |node| ["ACL LIST", "CONFIG GET *"].map(|line| ask_as(&pair, node, "old", line));
    let before = [state(0), state(1)];
    for flags in ["--dry-run", "--no-save --yes"] {
        for (line, phrase) in [
            ("user set @0 shop on +no-such-command", "no-such-command"),
            ("user set @0 leaver <unknown", "<****"),
            ("user set @0 leaver max-rate=fast", "max-rate"),
            ("config set @0 timeout 900 maxmemory-policy random", "maxmemory-policy"),
            ("user set @0 default -@admin", "another administrator"),
            ("user set @0 default resetpass >other", "rotate-password"),
            ("config set @0 masterauth wrong", "rotate-password"),
        ] {
            let text = pair.expect(&format!("{line} {flags} -a old"), 1, &[phrase, UNCHANGED]);
            assert!(!text.contains("<unknown") && !text.contains(">other"), "{text}");
        }
    }
    assert_eq!([state(0), state(1)], before);

    let file = pair.folder.file("password", "word\n");
    pair.expect(
        &format!(
            "user set @1 shop on +@all -flushall max-rate=50 --new-pass-file {file} -y -a old"
        ),
        0,
        &[],
    );
    pair.expect(
        "user set @0 shop -hset max-connections=7 --no-save -a old --yes",
        0,
        &["node by node"],
    );
    let rules = "+@all -flushall -hset #**** max-connections=7 max-rate=50";
    pair.expect("user list @0 -a old", 0, &["shop     cluster  all", rules]);
    pair.nodes[1].kill().unwrap();
    pair.nodes[1].start_again().unwrap();
    until("the replica is back", || ask_as(&pair, 1, "shop word", "PING") == "PONG");
    let unsaved = ask_as(&pair, 1, "old", "ACL LIST");
    assert!(unsaved.contains("-flushall") && !unsaved.contains("-hset"), "{unsaved}");

    pair.expect("rotate-password @0 --new-pass fresh --yes -a old", 0, &[]);
    pair.add(PROGRAM, &follow);
    pair.expect("add @0 @2 --yes -a fresh", 0, &["secret"]);
    until("the new replica syncs", || {
        ask_as(&pair, 2, "fresh", "INFO replication").contains("link_status:up")
    });
}

#[test]
#[ignore = "needs Redis 7.0"]
fn with_a_redis_replica_the_commands_work_node_by_node() {
    let redis = Peer::Redis70.server();
    let mut pair = Operated::start("a", &format!("cluster-enabled no\n{TEMPLATE}"));
    pair.add(
        &redis,
        &format!("cluster-enabled no\n{TEMPLATE}\nreplicaof 127.0.0.1 {}", pair[0].port),
    );
    until("the replica syncs", || {
        ask_as(&pair, 1, "old", "INFO replication").contains("link_status:up")
    });
    pair.expect("status @0 -a old", 0, &[]);

    // Only Redis refuses these.
    pair.expect(
        "config set @0 maxmemory-policy allkeys-adaptive --dry-run -a old",
        1,
        &["@1 replied", UNCHANGED],
    );
    pair.expect("user set @0 shop on +keystats --yes -a old", 1, &["@1 replied", UNCHANGED]);
    assert!(!ask_as(&pair, 0, "old", "ACL LIST").contains("shop"));

    let said = ["node by node, because @1 runs Redis", "@1 cannot enforce limits"];
    let text = pair.expect("user set @0 shop on >word ~* +@read max-rate=5 --yes -a old", 0, &said);
    assert!(!text.contains("differ"), "{text}");
    pair.expect("user delete @0 leaver --yes -a old", 0, &[]);
    pair.expect("rotate-password @0 --new-pass fresh --yes -a old", 0, &[]);
    let file = |node: usize| pair[node].path("server.conf");
    for saved in [0, 1].map(|node| fs::read_to_string(file(node)).unwrap()) {
        assert!(
            saved.contains("user shop") && !saved.contains("leaver") && !saved.contains("pass old"),
            "{saved}"
        );
    }
    assert_eq!(ask_as(&pair, 1, "fresh", "ACL SETUSER shop off"), "OK");
    pair.expect(
        "status @0 -a fresh",
        1,
        &["users of @1 differ from those of the other nodes: shop."],
    );

    // A folder in the file's place stops root too, which permissions would not.
    fs::remove_file(file(0)).unwrap();
    fs::create_dir(file(0)).unwrap();
    pair.expect("config set @0 timeout 900 --yes -a fresh", 1, &["add --no-save"]);
    pair.expect("config set @0 timeout 900 --yes -a fresh --no-save", 0, &["is not saved", "Done"]);
}
