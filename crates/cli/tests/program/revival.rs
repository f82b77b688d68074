//! `larder cluster fix` for a cluster that is down, and `larder reset-password` for one that nobody can log in to.

use larder_testing::{ClusterClient, Folder, until};

use crate::harness::operated::Operated;
use crate::harness::{PROGRAM, larder, run};

#[test]
#[ignore = "needs several servers"]
fn fix_rebuilds_a_lost_shard_on_a_spare_node_with_consent() {
    let mut it = Operated::start("abc", "");
    it.expect("apply @0 @1 @2 --shards 3 --replicas 0 --yes", 0, &["3 keepers"]);
    let mut client = ClusterClient::to(it[0].port);
    let keys = (0..30).map(|number| format!("key:{number}"));
    let (lost, left): (Vec<_>, Vec<_>) = keys.partition(|key| it.owner(key) == 2);
    left.iter().for_each(|key| assert_eq!(client.ask(["SET", key, "1"]), "OK"));
    it.nodes[2].kill().unwrap();
    it.add(PROGRAM, "availability-zone c\nworkers 1");
    it.expect_soon("status @0", 2, &["larder cluster fix"]);
    it.expect("fix @0 --with @3 --yes", 1, &["--accept-loss"]);
    it.expect("fix @0 --with @3 --yes --accept-loss", 0, &[]);
    let mut client = ClusterClient::to(it[0].port);
    lost.iter().for_each(|key| assert_eq!(client.ask(["SET", key, "2"]), "OK"));
    left.iter().for_each(|key| assert_eq!(client.ask(["GET", key]), "1"));
    assert_eq!(it[3].ask("DBSIZE").number::<usize>(), lost.len());
}

#[test]
#[ignore = "needs several servers"]
fn fix_promotes_a_replica_that_cannot_take_over_by_itself() {
    let mut it = Operated::start("abc", "cluster-replica-no-failover yes");
    it.expect("apply @0 @1 @2 --shards 1 --replicas 2 --yes", 0, &["3 keepers"]);
    let primary = it.primaries()[0];
    let other = (primary + 1) % 3;
    let mut client = it[primary].connect();
    assert_eq!(client.ask("SET key 1"), "OK");
    assert_eq!(client.ask("WAIT 2 0"), 2);
    it.nodes[primary].kill().unwrap();
    it.expect_soon(&format!("status @{other}"), 2, &["larder cluster fix"]);
    it.expect(&format!("fix @{other} --yes"), 1, &["can take over", "--accept-loss"]);
    it.expect(&format!("fix @{other} --yes --accept-loss"), 0, &[]);
    assert_eq!(ClusterClient::to(it[other].port).ask("INCR key"), 2);
}

#[test]
fn a_lost_password_is_replaced_through_the_files_of_a_node() {
    let folder = Folder::new("reset-password");
    let lines = "user admin on >lost ~* &* +@all\nuser default off";
    let mut server = larder().dir(&folder).config(lines).login("admin", "lost").start();
    let config = folder.file("reset.conf", &format!("dir {:?}\n{lines}\n", folder.0));
    assert!(!run(&["reset-password", &config, "nobody"]).status.success());
    let output = run(&["reset-password", &config, "admin"]);
    assert!(output.status.success(), "{output:?}");
    let password = String::from_utf8(output.stdout).unwrap();
    server.kill().and_then(|()| server.launch_again()).unwrap();
    let logs_in = |password: &str| {
        larder_testing::Client::try_to(server.port)
            .is_ok_and(|mut client| client.ask_any(["AUTH", "admin", password]) == "OK")
    };
    until("the new password works", || logs_in(password.trim()));
    assert!(!logs_in("lost"));
}
