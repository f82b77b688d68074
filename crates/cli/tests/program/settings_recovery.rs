//! Stored users after lost majorities and lost folders, and on nodes that join without `larder cluster`.

use std::fs;

use larder_testing::{Client, Server, Setup, until};

use crate::harness::PROGRAM;
use crate::harness::operated::Operated;

const TEMPLATE: &str = "workers 1\nuser admin on >root ~* &* +@all\nuser leaver on >word ~* +@all\n\
    user copier on >copy +psync +replconf +ping";
const LIMITED: &str = "masteruser copier\nmasterauth copy";
/// The end of a command line of the tool.
pub const AS_ADMIN: &str = "--yes --user admin -a root";

pub fn template() -> Setup {
    Setup::new(PROGRAM).password("old").login("admin", "root").config(TEMPLATE)
}

pub fn operated(nodes: Vec<Server>) -> Operated {
    Operated { nodes, ..Operated::start("", "") }
}

#[track_caller]
pub fn run(nodes: &Operated, line: &str, code: i32, phrases: &[&str]) -> String {
    nodes.expect(&format!("{line} {AS_ADMIN}"), code, phrases)
}

pub fn accepts(node: &Server, login: &str) -> bool {
    Client::to(node.port).ask_any(format!("AUTH {login}")) == "OK"
}

#[track_caller]
fn until_state(node: &Server, state: &str) {
    until(&format!("the settings are {state}"), || {
        let info = node.try_connect().and_then(|mut client| client.try_info("settings"));
        info.is_ok_and(|info| info.has("settings_state", state))
    });
}

/// Until then a replica may be loading its full sync, and refuse any command for that reason.
#[track_caller]
fn until_linked(replica: &Server) {
    until("the replica has synced", || {
        let info = replica.try_connect().and_then(|mut client| client.try_info("replication"));
        info.is_ok_and(|info| info.has("master_link_status", "up"))
    });
}

fn pair() -> Operated {
    let primary = template().start();
    let replica = template().start_replica_of(&primary);
    let pair = operated(vec![primary, replica]);
    run(&pair, "user delete @0 leaver", 0, &[]);
    pair
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_that_returns_alone_takes_over_as_fix_advises() {
    let mut nodes = operated(template().cluster(1, 1).start().nodes);
    run(&nodes, "user delete @0 leaver", 0, &[]);
    nodes.nodes.iter_mut().for_each(|node| node.kill().unwrap());
    nodes.nodes[1].start_again().unwrap();
    until_state(&nodes[1], "unconfirmed");
    nodes.expect("status @1 --json -a old", 2, &["settings_unconfirmed"]);
    run(&nodes, "fix @1", 1, &["@1 can take over, but it has no keys", "--accept-loss"]);
    run(&nodes, "fix @1 --accept-loss", 0, &[]);
    until("it serves", || nodes[1].ask_any("SET key value") == "OK");
    until_state(&nodes[1], "current");
    assert!(!accepts(&nodes[1], "leaver word"));
}

#[test]
#[ignore = "needs several servers"]
fn a_loading_node_compares_its_users_and_answers_probes() {
    let slow = |setup: Setup| setup.config("key-load-delay 100000");
    let mut nodes = operated(template().cluster(3, 0).node(0, slow).start().nodes);
    run(&nodes, "user set @0 shop on >basket +ping", 0, &[]);
    nodes[0].connect().pipeline((0..3000).map(|number| format!("SET {{b}}{number} value")));
    nodes[0].ask("SAVE");
    nodes.nodes[0].kill().unwrap();
    run(&nodes, "user delete @1 leaver", 0, &[]);
    let home = nodes[0].path("");
    let loading =
        slow(template().cluster_enabled()).port(nodes[0].port).dir(home).try_launch().unwrap();
    until_state(&loading, "current");
    assert!(!accepts(&loading, "leaver word") && accepts(&loading, "shop basket"));
    assert!(loading.ask_error("PING").starts_with("LOADING"));
}

#[test]
#[ignore = "needs several servers"]
fn a_member_by_meet_fetches_the_secret_or_is_not_promoted() {
    let mut nodes = operated(template().cluster(1, 0).start().nodes);
    run(&nodes, "user delete @0 leaver", 0, &[]);
    for lines in ["", LIMITED] {
        let node = template().cluster_enabled().config(lines).start();
        node.ask(format!("CLUSTER MEET 127.0.0.1 {}", nodes[0].port));
        let replicate = format!("CLUSTER REPLICATE {}", nodes[0].id());
        until("it replicates", || node.try_ask(&replicate).is_ok());
        until_linked(&node);
        nodes.nodes.push(node);
    }
    until_state(&nodes[1], "current");
    assert!(!accepts(&nodes[1], "leaver word"));
    until_state(&nodes[2], "no-secret");
    until("the primary knows that it cannot stand", || {
        nodes[0].ask("CLUSTER NODES").contains("nofailover")
    });
    let refusal = nodes[2].ask_error("CLUSTER FAILOVER TAKEOVER");
    assert!(refusal.starts_with("NOSECRET"), "{refusal}");
    run(&nodes, "failover @2", 1, &["larder cluster add"]);
    run(&nodes, "fix @0", 0, &["secret"]);
    until_state(&nodes[2], "current");
    until("it stands again", || !nodes[2].ask("CLUSTER NODES").contains("myself,slave,nofailover"));
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_without_the_secret_shows_nothing_even_after_a_restart_without_its_primary() {
    let mut nodes = operated(vec![template().start()]);
    run(&nodes, "user delete @0 leaver", 0, &[]);
    let mut replica = template()
        .config(LIMITED)
        .config(&format!("replicaof 127.0.0.1 {}", nodes[0].port))
        .start();
    until_state(&replica, "no-secret");
    nodes.nodes[0].kill().unwrap();
    replica.kill().unwrap();
    replica.start_again().unwrap();
    assert_eq!(replica.field("slave_priority"), "0");
    assert!(replica.ask_error("REPLICAOF NO ONE").starts_with("NOSECRET"));
    for line in [
        "GET key",
        "MONITOR",
        "PSUBSCRIBE *",
        "KEYSTATS",
        "SYNC",
        "SETTINGS FILEPASS",
        "SETTINGS DUMP",
    ] {
        assert!(replica.ask_error(line).starts_with("LOADING"), "{line}");
    }
    assert!(replica.ask("CONFIG GET masterauth requirepass").array().is_empty());
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_takes_its_lost_settings_back_after_a_rotation() {
    let mut pair = pair();
    let patterns: Vec<String> = (0..40).map(|number| format!("~{number:0500}")).collect();
    run(&pair, &format!("user set @0 large {}", patterns.join(" ")), 0, &[]);
    run(&pair, "rotate-password @0 --for-user default --new-pass new", 0, &[]);
    let digest = pair[0].field("settings_digest");
    pair.nodes[0].kill().unwrap();
    fs::remove_file(pair[0].path("settings.larder")).unwrap();
    pair.nodes[0].start_again().unwrap();
    until("it has them again", || pair[0].field("settings_digest") == digest);
    assert!(
        accepts(&pair[0], "new") && !accepts(&pair[0], "old") && !accepts(&pair[0], "leaver word")
    );
}

#[test]
#[ignore = "needs several servers"]
fn a_limited_replica_returns_the_secret_only_to_a_primary_with_its_requirepass() {
    let primary = template().config(LIMITED).start();
    let replica = template().config(LIMITED).start_replica_of(&primary);
    let mut pair = operated(vec![primary, replica]);
    run(&pair, "user delete @0 leaver", 0, &[]);
    pair.nodes[0].kill().unwrap();
    fs::remove_file(pair[0].path("settings.larder")).unwrap();
    let empty = template().option("requirepass", "other").port(pair[0].port).start();
    until("the replica has tried", || {
        let calls = empty.ask("INFO commandstats").text();
        calls.lines().any(|it| it.contains("settings|exchange") && !it.contains("failed_calls=0"))
    });
    assert_eq!(empty.field("settings_secret"), "none");
    empty.ask("CONFIG SET requirepass old");
    until_state(&empty, "current");
    assert!(!accepts(&empty, "leaver word"));
    assert_eq!(empty.ask("SETTINGS SECRET").text(), pair[1].ask("SETTINGS SECRET").text());
}

#[test]
#[ignore = "needs several servers"]
fn a_former_primary_gets_the_rotation_that_it_has_missed() {
    let mut pair = pair();
    pair.nodes[0].kill().unwrap();
    pair[1].ask("REPLICAOF NO ONE");
    until("it misses its former primary", || pair[1].log().contains("The former primary"));
    pair[1].ask("SETTINGS CHANGE DELUSER copier");
    run(&pair, "rotate-password @1 --for-user default --new-pass new", 0, &[]);
    pair[1].signal("-STOP").unwrap();
    pair.nodes[0].start_again().unwrap();
    let mut early = Client::try_to(pair[0].port).unwrap();
    assert!(early.ask_any("AUTH new").is_error("WRONGPASS"));
    pair[1].signal("-CONT").unwrap();
    let digest = pair[1].field("settings_digest");
    until("it has the new settings", || {
        pair[0].try_ask("INFO settings").is_ok_and(|info| info.contains(&digest))
    });
    assert!(early.try_ask_any("PING").is_err(), "a Sentinel must reconnect to log in again");
    assert_eq!(
        ["new", "old", "copier copy"].map(|login| accepts(&pair[0], login)),
        [true, false, false]
    );
}

#[test]
#[ignore = "needs several servers"]
fn settings_that_have_diverged_block_changes_until_one_side_is_kept() {
    let pair = pair();
    pair[1].ask("REPLICAOF NO ONE");
    pair[1].ask("SETTINGS CHANGE USER tester 2 on >test");
    pair[1].ask(format!("REPLICAOF 127.0.0.1 {}", pair[0].port));
    until_linked(&pair[1]);
    until_state(&pair[0], "diverged");
    assert!(accepts(&pair[1], "tester test") && !accepts(&pair[0], "tester test"));
    run(&pair, "config set @1 hz 20", 1, &["settings keep"]);

    run(&pair, "settings keep @0 @1", 0, &["@1 loses its own settings for these names: tester"]);
    assert!(!accepts(&pair[1], "tester test"));
    run(&pair, "config set @0 hz 20", 0, &[]);
}

#[test]
#[ignore = "needs several servers"]
fn a_copy_of_a_cluster_cannot_change_the_original_and_can_be_renewed() {
    let mut nodes = operated(template().cluster(2, 0).start().nodes);
    run(&nodes, "user delete @0 leaver", 0, &[]);
    let restore = |from: &Server, to: &Server| {
        to.ask([b"SETTINGS", b"RESTORE".as_slice(), from.ask("SETTINGS DUMP").bytes()]);
    };
    let (staging, mut stray) = (template().start(), template().cluster_enabled().start());
    restore(&nodes[0], &staging);
    staging.ask("SETTINGS CHANGE USER leaver 2 on >word");
    restore(&staging, &stray);
    stray.restart().unwrap();
    nodes.nodes.push(stray);
    run(
        &nodes,
        "add @0 @2",
        1,
        &["settings that the cluster lacks: leaver", "Nothing was changed"],
    );

    let identity =
        |node: &Server| [node.ask("SETTINGS SECRET").text(), node.field("settings_digest")];
    let before = identity(&nodes[0]);
    run(&nodes, "settings renew @0", 0, &[]);
    let after = identity(&nodes[1]);
    assert!(after == identity(&nodes[0]) && after.iter().all(|part| !before.contains(part)));
    nodes[2].ask(format!("CLUSTER MEET 127.0.0.1 {}", nodes[0].port));
    until("the stray node has the cluster's settings", || {
        nodes[2].try_ask("INFO settings").is_ok_and(|info| info.contains(&after[1]))
    });
    assert!(nodes.iter().all(|node| !accepts(node, "leaver word")));
}

#[test]
#[ignore = "needs several servers"]
fn the_recipe_for_a_lost_password_keeps_replication_working() {
    let mut pair = pair();
    run(&pair, "rotate-password @0 --for-user default --new-pass forgotten", 0, &[]);
    pair.nodes[0].kill().unwrap();
    let rescue = template()
        .option("stored-settings", "ignore")
        .port(pair[0].port)
        .dir(pair[0].path(""))
        .start();
    let mut client = Client::to(rescue.port);
    client.ask("AUTH old");
    client.ask("SETTINGS CHANGE USER default 3 on resetpass >new");
    until("the replica has the password", || accepts(&pair[1], "new"));
    assert_eq!(pair[1].ask("CONFIG GET masterauth"), ["masterauth", "new"]);
}

#[test]
#[ignore = "needs several servers"]
fn the_last_keeper_recovers_the_cluster_with_its_data() {
    let mut nodes = operated(template().cluster(1, 2).start().nodes);
    run(&nodes, "user delete @0 leaver", 0, &[]);
    run(&nodes, "no-loss @0 on", 0, &[]);
    nodes[0].ask("SET key value");
    assert!(nodes[2].ask_error("CLUSTER KEEPERS ACCEPT-LOSS").contains("Most keepers"));
    // The replica is first, so that no failover can be decided in between.
    [1, 0].into_iter().for_each(|node| nodes.nodes[node].kill().unwrap());
    run(&nodes, "fix @2", 1, &["--accept-loss"]);
    run(&nodes, "failover @2 @0", 1, &["fix --accept-loss"]);
    run(&nodes, "fix @2 --accept-loss", 0, &["keepers and no-loss mode are off"]);
    assert_eq!(nodes[2].ask("GETSET key other"), "value");
    assert!(!accepts(&nodes[2], "leaver word"));
}
