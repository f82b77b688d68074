//! The databases of a group: caches outside database 0, keys that do not travel, and unsharded databases beside the group's.

use std::time::Duration;

use larder_testing::{Client, until};

use super::{Site, cluster, create, cut, geo, move_slots, pair, set_cut, settle};
use crate::harness::run;

const DATABASES: [&str; 2] = ["--cluster-databases", "4"];

fn select(site: &Site, db: u8) -> Client {
    let mut client = site.server.connect();
    client.ask(format!("SELECT {db}"));
    client
}

#[track_caller]
fn until_in(site: &Site, db: u8, line: &str, reply: &str) {
    until(&format!("{line} gives {reply} in {db}"), || select(site, db).ask_any(line) == reply);
}

/// Runs `larder cluster`, and returns its exit status and all its output.
fn tool(line: &str) -> (i32, String) {
    let output = run(&["cluster"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[test]
#[ignore = "needs several servers"]
fn each_kind_of_invalidation_reaches_its_own_database_and_no_other() {
    let (a, b) = pair("--invalidate c: --invalidate-databases 0,1");
    let replica = Site::replica_of(&b, &[]);
    let lines = [
        "DEL c:k",
        "CACHE.SET c:k new TTL 600000",
        "CACHE.INVALIDATE TAGS menu",
        "CACHE.INVALIDATE MATCH c:*",
        "FLUSHDB",
    ];
    for (line, db) in lines.into_iter().flat_map(|line| [(line, 0), (line, 1)]) {
        (0..3)
            .for_each(|db| _ = select(&b, db).ask("CACHE.SET c:k v TTL 600000 LOCAL TAGS 1 menu"));
        // The link keeps the order, so the first would have arrived with the second.
        [2, db].into_iter().for_each(|db| _ = select(&a, db).ask(line));
        until_in(&b, db, "EXISTS c:k", "0");
        until_in(&replica, db, "EXISTS c:k", "0");
        assert_eq!(
            [1 - db, 2].map(|db| select(&b, db).ask("EXISTS c:k")),
            ["1"; 2],
            "{line} in {db}"
        );
    }
    assert!(a.ask_error("SWAPDB 1 2").contains("database 1 is not allowed in a region"));

    // A write-behind queue holds the only copy of its writes.
    select(&b, 1).pipeline(["SET c:k v", r#"XADD "c:\x00writes{c:}:stream" * key k"#]);
    a.ask("FLUSHALL");
    until_in(&b, 1, "EXISTS c:k", "0");
    settle(&[&a, &b]);
    assert_eq!([0, 1, 2].map(|db| select(&b, db).ask("DBSIZE")), ["0", "1", "1"]);
}

#[test]
#[ignore = "needs several servers"]
fn deletions_in_another_database_outlast_a_cut_a_slot_move_and_a_restart() {
    let (nodes, mut b) =
        (cluster(2, Duration::ZERO, &DATABASES), Site::start(&["--appendonly", "yes"]));
    create("--invalidate c: --invalidate-databases 1", &[&nodes[0], &b]);
    // The tag is in slot 3300.
    select(&nodes[0], 1).ask("MSET c:{b}in a c:{b}stays a");
    select(&b, 1).ask("MSET c:{b}out b c:{b}stays b");
    cut(&[&nodes[0], &nodes[1], &b]);
    select(&nodes[0], 1).ask("DEL c:{b}out");
    select(&b, 1).ask("DEL c:{b}in");
    move_slots(&nodes[0], &nodes[1], "3000 4000");
    b.restart();
    set_cut(&[&nodes[0], &nodes[1], &b], false);
    until_in(&b, 1, "KEYS *", "c:{b}stays");
    until_in(&nodes[1], 1, "KEYS *", "c:{b}stays");
    settle(&[&nodes[0], &nodes[1], &b]);
}

#[test]
#[ignore = "needs several servers"]
fn keys_in_another_database_need_a_choice_and_are_reported_later() {
    let [a, b] = [(); 2].map(|()| Site::start(&[]));
    select(&b, 1).ask("SET c:page old EX 600");
    let line =
        format!("create --yes --invalidate c: --shared s: r0={} r1={}", a.address(), b.address());
    let (status, text) = geo(&line);
    assert!(
        status == 1 && text.contains("'c:page' in database 1") && text.contains("Nothing was"),
        "{text}"
    );
    let (status, text) = geo(&format!("{line} --invalidate-databases 1,99"));
    assert!(status == 1 && text.contains("Nothing was") && text.contains("higher"), "{text}");
    assert_eq!(geo(&format!("{line} --invalidate-databases 1")).0, 0);
    assert_eq!(select(&b, 1).ask("DBSIZE"), 0);

    let status = || geo(&format!("status {}", a.address()));
    let change = |flags| geo(&format!("change-prefixes {} --yes {flags}", a.address()));
    select(&b, 3).ask("RPUSH jobs 1");
    assert_eq!(status().0, 0);
    for (db, key, flags) in
        [(2, "c:page", "--invalidate-databases 1,2"), (3, "s:id", "--local-databases 3")]
    {
        select(&b, db).ask(format!("SET {key} old EX 600"));
        let (code, text) = status();
        assert!(code == 1 && text.contains(flags) && !text.contains("All links are up"), "{text}");
        assert_eq!(change("--invalidate d:").0, 1);
        assert_eq!(change(flags).0, 0);
        assert_eq!(status().0, 0);
    }
    // The key of the added database may have missed an invalidation.
    assert_eq!([2, 3].map(|db| select(&b, db).ask("DBSIZE")), ["0", "2"]);
    select(&b, 2).ask("SET c:page old");
    select(&a, 2).ask("DEL c:page");
    until_in(&b, 2, "DBSIZE", "0");
}

#[test]
#[ignore = "needs several servers"]
fn a_refusal_names_all_databases_and_one_that_leaves_the_group_needs_a_new_choice() {
    let [a, b] = [(); 2].map(|()| Site::start(&[]));
    select(&a, 1).ask("MSET c:page old s:id 1");
    select(&a, 2).ask("RPUSH c:jobs 1");
    let line =
        format!("create --yes --invalidate c: --shared s: r0={} r1={}", a.address(), b.address());
    let (status, text) = geo(&line);
    assert!(status == 1 && text.contains("database 1,") && text.contains("database 2,"), "{text}");
    // Database 1 is in both lists: the second is for its key with a shared prefix.
    let lists = "--invalidate-databases 1 --local-databases 1,2 --keep-elsewhere";
    assert_eq!(geo(&format!("{line} {lists}")).0, 0);
    let change = format!("change-prefixes {} --yes --invalidate-databases 3", a.address());
    let (status, text) = geo(&change);
    assert!(status == 1 && text.contains("database 1,") && !text.contains("database 2,"), "{text}");
    assert_eq!(geo(&format!("{change} --local-databases 1,2")).0, 0);
}

#[test]
#[ignore = "needs several servers"]
fn only_databases_outside_the_group_can_be_unsharded() {
    let (nodes, b) = (cluster(2, Duration::ZERO, &DATABASES), Site::start(&[]));
    let seed = nodes[0].server.address();
    let unshard = |db| tool(&format!("database unshard {seed} {db} --yes"));
    assert_eq!(unshard(2).0, 0);
    let line = format!("create --yes --invalidate c: r0={} r1={}", nodes[0].address(), b.address());
    let (status, text) = geo(&format!("{line} --invalidate-databases 2"));
    assert!(status == 1 && text.contains("is unsharded") && text.contains("Nothing was"), "{text}");
    assert_eq!(geo(&format!("{line} --invalidate-databases 1")).0, 0);
    let (status, text) = unshard(1);
    assert!(status == 1 && text.contains("database 1 must stay sharded"), "{text}");
    assert!(nodes[0].ask_error("SETTINGS CHANGE DATABASE 1 CLOSED").contains("between regions"));
    assert_eq!(unshard(0).0, 0);
    let newer = nodes[0].ask("REGION SETTINGS").text().replace("epoch ", "epoch 1");
    let newer =
        newer.replace("databases 1", "databases 2\nformer databases 1\nformer invalidate c:*");
    assert!(nodes[0].ask_error(format!("REGION CONFIGURE {newer:?}")).contains("is unsharded"));

    // The tag a is in the second shard, and an unsharded database is on the first.
    nodes[0].ask("RPUSH {a}jobs 1");
    select(&nodes[1], 1).ask("SET c:{a} old");
    select(&b, 1).ask("DEL c:{a}");
    b.ask("FLUSHALL");
    until_in(&nodes[1], 1, "DBSIZE", "0");
    settle(&[&nodes[0], &nodes[1], &b]);
    assert_eq!(nodes[0].ask("LLEN {a}jobs"), 1);
}
