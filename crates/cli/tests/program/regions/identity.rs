//! A region's settings and stamps stay with the live region: through full syncs, copied files, detached replicas and resets.

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use larder_testing::until;

use super::{Site, cluster, create, geo, pair, set_cut};
use crate::harness::{in_log, run};

const PREFIXES: &str = "--shared s: --invalidate c:";
/// Longer than a dialer takes to try again.
const DIALING: Duration = Duration::from_millis(1200);

fn copy_path(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir_all(to).unwrap();
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            copy_path(&entry.path(), &to.join(entry.file_name()));
        }
    } else {
        fs::copy(from, to).unwrap();
    }
}

impl Site {
    /// Restarts with these files of another site in place of its own.
    fn restart_with(&mut self, other: &Site, names: &[&str]) {
        self.server.kill().unwrap();
        for name in names {
            let _ = fs::remove_dir_all(self.server.home.path(name));
            copy_path(&other.server.home.path(name), &self.server.home.path(name));
        }
        self.server.start_again().unwrap();
    }

    fn follow(&self, primary: &Site) {
        assert_eq!(self.ask(format!("REPLICAOF 127.0.0.1 {}", primary.server.port)), "OK");
        self.until_in_sync(primary);
    }

    fn until_in_sync(&self, primary: &Site) {
        until("the replica is in sync", || {
            self.field("master_link_status") == "up"
                && self.field("master_replid") == primary.field("master_replid")
        });
    }
}

/// Shows that a write on `copy` stays there while the real region is down, and that the real region links again.
fn assert_sends_nothing(copy: &Site, real: &mut Site, other: &Site) {
    assert_eq!(copy.ask("SET s:stray x"), "OK");
    real.server.kill().unwrap();
    sleep(DIALING * 2);
    assert_eq!(other.ask("EXISTS s:stray"), 0);
    real.server.start_again().unwrap();
    real.ask("SET s:real x");
    other.until("EXISTS s:real s:stray", "1");
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_takes_the_region_and_the_stamps_of_each_new_primary() {
    let ((a, b), plain) = (pair(PREFIXES), Site::start(&[]));
    a.ask("INCRBY s:n 10");
    b.until("GET s:n", "10");
    let replica = Site::replica_of(&b, &[]);
    for (count, (load, primary)) in
        (11..).zip([("disabled", &a), ("swapdb", &b), ("flush-before-load", &a)])
    {
        assert_eq!(replica.ask(format!("CONFIG SET repl-diskless-load {load}")), "OK");
        replica.follow(primary);
        a.ask("INCR s:n");
        a.ask(format!("SET s:round {count}"));
        replica.until("GET s:round", &count.to_string());
        assert_eq!(replica.ask("GET s:n"), count.to_string(), "{load}");
        assert_eq!(replica.field("region_name"), primary.field("region_name"));
    }
    replica.follow(&plain);
    assert_eq!(replica.field("regions_enabled"), "0");
    assert!(!replica.server.home.path("regions.conf").exists());
}

#[test]
#[ignore = "needs several servers"]
fn a_resync_by_changed_keys_crosses_a_change_of_the_group() {
    let (a, b) = (Site::start(&["--repl-backlog-size", "16kb"]), Site::start(&[]));
    (0..50).for_each(|number| drop(a.ask(format!("SET local:{number} x"))));
    let replica = Site::replica_of(&a, &[]);
    create(PREFIXES, &[&a, &b]);
    a.ask("INCRBY s:old 5");
    replica.until("GET s:old", "5");
    b.until("GET s:old", "5");

    // The replica is kept away by a password that it lacks.
    replica.ask("CONFIG SET masteruser nobody masterauth wrong");
    a.ask("CLIENT KILL TYPE replica");
    assert_eq!(geo(&format!("remove-region --yes {} r0 r1", a.address())).0, 0);
    create(&format!("{PREFIXES} --merge-shared"), &[&a, &b]);
    a.ask("INCRBY s:new 10");
    let filler = format!("SET local:0 {}", "x".repeat(50_000));
    (0..60).for_each(|_| drop(a.ask(&filler)));
    replica.ask("CONFIG SET masteruser \"\" masterauth \"\"");
    replica.until("GET s:new", "10");
    until("the log tells how it synced", || in_log(&replica.server.home, "changed keys"));
    for line in ["INCR s:old", "INCR s:new", "SET last x"] {
        a.ask(line);
    }
    replica.until("EXISTS last", "1");
    assert_eq!(replica.ask("MGET s:old s:new"), "6 11");
}

#[test]
#[ignore = "needs several servers"]
fn a_server_started_from_copied_data_files_is_not_the_region() {
    let options = ["--appendonly", "yes", "--appendfsync", "always"];
    let (a, b) = (Site::start(&options), Site::start(&[]));
    create(PREFIXES, &[&a, &b]);
    a.ask("INCRBY s:n 10");
    assert_eq!(a.ask("SAVE"), "OK");
    let cases: [(&[&str], &str); 4] = [
        (&[], "dump.rdb"),
        (&options, "dump.rdb"),
        (&options, "appendonlydir"),
        (&["--cluster-enabled", "yes"], "dump.rdb"),
    ];
    for (options, name) in cases {
        let mut copy = Site::start(options);
        copy.server.kill().unwrap();
        let _ = fs::remove_dir_all(copy.server.home.path("appendonlydir"));
        let _ = fs::remove_file(copy.server.home.path("nodes.conf"));
        copy_path(&a.server.home.path(name), &copy.server.home.path(name));
        for _ in 0..2 {
            copy.restart();
            assert_eq!(copy.field("regions_enabled"), "0", "{options:?} {name}");
            assert_eq!(copy.ask("DBSIZE"), 1);
            assert_eq!(copy.ask("SAVE"), "OK");
        }
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_copy_of_the_whole_folder_sends_nothing_and_can_leave_alone() {
    let ((mut a, b), mut copy) = (pair(PREFIXES), Site::start(&[]));
    assert_eq!(a.ask("SAVE"), "OK");
    copy.restart_with(&a, &["dump.rdb", "regions.conf"]);
    assert_sends_nothing(&copy, &mut a, &b);
    copy.until_link("may be a copy");

    let (status, text) = geo(&format!("remove-region --yes {} r1", copy.address()));
    assert!(status == 1 && text.contains("may be a copy of region r0"), "{text}");
    let (status, text) = geo(&format!("remove-region --yes {} r0", copy.address()));
    assert!(status == 0 && text.contains("only the copy leaves"), "{text}");
    assert_eq!(copy.field("regions_enabled"), "0");
    a.ask("SET s:later x");
    b.until("GET s:later", "x");
}

#[test]
#[ignore = "needs several servers"]
fn a_region_that_has_only_its_data_files_goes_on_at_its_own_address() {
    let (a, mut b) = pair(PREFIXES);
    set_cut(&[&a, &b], true);
    b.ask("INCRBY s:n 3");
    assert_eq!(b.ask("SAVE"), "OK");
    b.server.kill().unwrap();
    fs::remove_file(b.server.home.path("regions.conf")).unwrap();
    b.server.start_again().unwrap();
    assert_eq!(b.field("region_confirmed"), "0");
    set_cut(&[&a, &b], false);
    a.until("GET s:n", "3");
    assert_eq!(b.field("region_confirmed"), "1");
}

#[test]
#[ignore = "needs several servers"]
fn the_files_of_another_region_do_not_change_which_region_a_server_is() {
    let ((a, mut b), (foreign, _peer)) = (pair(PREFIXES), pair(PREFIXES));
    foreign.ask("MSET s:foreign x local x");
    assert_eq!(foreign.ask("SAVE"), "OK");
    a.ask("SET s:own x");
    let settings = b.ask("REGION SETTINGS");
    b.restart_with(&foreign, &["dump.rdb"]);
    assert_eq!(b.ask("REGION SETTINGS"), settings);
    b.until("MGET s:own s:foreign local", "x nil x");
}

#[test]
#[ignore = "needs several servers"]
fn reloading_files_keeps_the_identity_of_a_server() {
    let (a, b) = (Site::start(&["--appendonly", "yes"]), Site::start(&[]));
    create(PREFIXES, &[&a, &b]);
    for (count, line) in (1..).zip(["DEBUG RELOAD", "DEBUG LOADAOF", "SAVE"]) {
        a.ask("INCR s:n");
        assert_eq!(a.ask(line), "OK");
        b.until("GET s:n", &count.to_string());
        assert_eq!(a.ask("GET s:n"), count.to_string(), "{line}");
    }
    let plain = Site::start(&[]);
    copy_path(&a.server.home.path("dump.rdb"), &plain.server.home.path("dump.rdb"));
    assert_eq!(geo(&format!("remove-region --yes {} r0", b.address())).0, 0);
    for (site, line) in [(&plain, "RELOAD NOSAVE"), (&a, "RELOAD NOSAVE"), (&a, "LOADAOF")] {
        assert_eq!(site.ask(format!("DEBUG {line}")), "OK");
        assert_eq!(site.field("regions_enabled"), "0");
        assert_eq!(site.ask("GET s:n"), "3");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_that_is_detached_from_a_live_primary_sends_nothing() {
    let (mut a, b) = pair(PREFIXES);
    let mut replica = Site::start(&["--replicaof", "127.0.0.1", &a.relay.port.to_string()]);
    replica.until_in_sync(&a);
    // The other region forgets a detached replica within seconds. Until then it would take it for a successor.
    set_cut(&[&replica], true);
    assert_eq!(replica.ask("REPLICAOF NO ONE"), "OK");
    replica.until_link("may be a copy");
    assert_sends_nothing(&replica, &mut a, &b);

    a.follow(&replica);
    until("the former primary vouches for it", || replica.field("region_confirmed") == "1");
    replica.ask("SET s:confirmed x");
    b.until("GET s:confirmed", "x");
    // If the real region's marks have passed the stray write meanwhile, it counts as deleted. Either way the regions agree.
    set_cut(&[&replica], false);
    until("the regions agree", || replica.ask_any("GET s:stray") == b.ask_any("GET s:stray"));
    replica.server.kill().unwrap();
    assert_eq!(a.ask("REPLICAOF NO ONE"), "OK");
    a.ask("SET s:after-failover x");
    b.until("GET s:after-failover", "x");
}

#[test]
#[ignore = "needs several servers"]
fn a_reset_node_leaves_its_region_and_a_region_joins_no_other_cluster() {
    let options = ["--cluster-enabled", "yes", "--appendonly", "yes"];
    let (mut sites, other) = (cluster(1, Duration::ZERO, &options[2..]), Site::start(&[]));
    create(PREFIXES, &[&sites[0], &other]);
    let (mut spare, plain) = (Site::start(&options), cluster(1, Duration::ZERO, &[]));
    let tool = |line: String| {
        let output = run(&["cluster"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let settings = sites[0].ask("REGION SETTINGS");
    assert_eq!(spare.ask(format!("REGION CONFIGURE {settings:?}")), "OK");
    let address = spare.address();
    for line in [format!("create {address}"), format!("add {} {address}", plain[0].address())] {
        let (is_done, text) = tool(format!("{line} --yes"));
        assert!(!is_done && text.contains("belongs to the region r0"), "{text}");
    }

    spare.ask(format!("CLUSTER MEET 127.0.0.1 {}", plain[0].server.port));
    let id = spare.id();
    until("the nodes have met", || {
        spare.ask("CLUSTER INFO").contains("state:ok")
            && plain[0].ask("CLUSTER NODES").contains(&id)
    });
    assert_eq!(plain[0].ask(format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 9 NODE {id}")), "OK");
    until("the slots are refused", || {
        spare.ask_any("CLUSTER GETSLOTMIGRATIONS").contains("and the source is not")
    });

    let (is_done, text) = tool(format!("rebalance {} --key-by-key --dry-run", sites[0].address()));
    assert!(!is_done && text.contains("In a region, slots move whole"), "{text}");
    for (site, line) in [(&mut spare, "CLUSTER RESET HARD"), (&mut sites[0], "CLUSTER RESET SOFT")]
    {
        assert_eq!(site.ask(line), "OK");
        assert_eq!(site.field("regions_enabled"), "0");
        site.restart();
        assert_eq!(site.field("regions_enabled"), "0");
    }
    // The region was its only node, and comes back under its name.
    sites[0].ask("CLUSTER ADDSLOTSRANGE 0 16383");
    let (status, text) =
        geo(&format!("add-region --yes {} r0={}", other.address(), sites[0].address()));
    assert_eq!(status, 0, "{text}");
}

#[test]
#[ignore = "needs several servers"]
fn a_region_that_refuses_the_login_is_not_taken_for_lost() {
    let (a, b) = pair(PREFIXES);
    b.ask("CONFIG SET requirepass secret");
    let line = format!("remove-region --yes {} r1", a.address());
    let (status, text) = geo(&line);
    assert!(
        status == 1 && text.contains("NOAUTH") && text.contains("Nothing was changed"),
        "{text}"
    );
    set_cut(&[&b], true);
    let (status, text) = geo(&line);
    assert!(status == 0 && text.contains("remove-region ADDRESS r1"), "{text}");
}

#[test]
#[ignore = "needs several servers"]
fn the_nodes_of_a_removed_region_leave_even_if_one_is_down() {
    let (mut sites, other) = (cluster(2, Duration::ZERO, &[]), Site::start(&[]));
    create(PREFIXES, &[&sites[0], &other]);
    sites[1].server.kill().unwrap();
    sites[0].ask("CONFIG SET cluster-node-timeout 500");
    until("the node is missed", || sites[0].ask("CLUSTER NODES").contains("fail"));
    let (status, text) = geo(&format!("remove-region --yes {} r0", other.address()));
    assert!(
        status == 0 && text.contains(&format!("{} is unreachable", sites[1].address())),
        "{text}"
    );
    assert_eq!(sites[0].field("regions_enabled"), "0");
    sites[1].server.start_again().unwrap();
    let (status, text) = geo(&format!("remove-region --yes {} r0", sites[1].address()));
    assert_eq!((status, sites[1].field("regions_enabled")), (0, "0".into()), "{text}");
}

#[test]
#[ignore = "needs several servers"]
fn a_repeated_command_fails_as_long_as_the_links_are_down() {
    let (a, b) = (Site::start(&[]), Site::start(&[]));
    a.ask("CONFIG SET region-user nobody region-auth wrong");
    for _ in 0..2 {
        let (a, b) = (a.address(), b.address());
        let (status, text) = geo(&format!("create --yes --timeout 1 {PREFIXES} r0={a} r1={b}"));
        assert!(status == 1 && text.contains("The links are not up"), "{text}");
    }
}
