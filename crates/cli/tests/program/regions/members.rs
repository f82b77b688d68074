//! `larder geo`: creating a group, its status, and regions that join and leave.

use larder_testing::{free_port, until};

use super::{Site, create, geo, pair, set_cut, settle};

#[test]
#[ignore = "needs several servers"]
fn regions_join_and_leave() {
    let ((a, mut b), c) = (pair("--invalidate c:"), Site::start(&[]));
    let (seed, new) = (a.address(), c.address());
    let again = geo(&format!("create --yes --invalidate c: r0={seed} r1={}", b.address()));
    assert_eq!(again, (0, "Nothing to do.\n".to_owned()));
    let other = geo(&format!("create --yes --invalidate d: r0={seed} r1={}", b.address()));
    assert!(other.0 == 1 && other.1.contains("already region r0"), "{other:?}");

    c.ask("SET c:old x EX 600");
    assert!(geo(&format!("add-region --dry-run {seed} r2={new}")).1.contains("dry run"));
    assert_eq!([c.field("regions_enabled"), c.ask("GET c:old").text()], ["0", "x"]);
    assert_eq!(geo(&format!("add-region --yes {seed} r2={new}")).0, 0);
    let (status, text) = geo(&format!("status {new}"));
    assert!(status == 0 && text.contains("Invalidate: c:*") && text.contains("r2 up"), "{text}");

    // The settings last without any saved data.
    b.restart();
    b.until_link("state=up");
    set_cut(&[&b], true);
    a.ask("SET c:k a");
    c.ask("DEL c:k");
    a.until("GET c:k", "nil");
    let (status, text) = geo(&format!("status --json {seed}"));
    assert!(status == 2 && text.contains("\"down\""), "{text}");
    let (status, text) = geo(&format!("remove-region --yes {seed} r1"));
    assert!(status == 0 && text.contains("Warning"), "{text}");
    settle(&[&a, &c]);

    set_cut(&[&b], false);
    b.until_link("it was removed");
    assert_eq!(geo(&format!("remove-region --yes {} r1", b.address())).0, 0);
    b.restart();
    assert_eq!(b.field("regions_enabled"), "0");
    assert_eq!(b.ask("FLUSHALL"), "OK");
    assert_eq!(geo(&format!("status {seed}")).0, 0);
}

#[test]
#[ignore = "needs several servers"]
fn a_removal_over_a_broken_link_leaves_no_stale_key_unless_that_is_chosen() {
    let keep = ["--key-groups", "kept prefix=c:kept: keep"];
    let [a, b, c, d] = [(); 4].map(|()| Site::start(&keep));
    create("--invalidate c: --shared s: --local c:lock:", &[&a, &b, &c, &d]);
    let remove = |rest: &str| geo(&format!("remove-region --yes {} {rest}", a.address()));
    let fill = |site: &Site| site.ask("MSET c:page old c:kept:1 old c:lock:1 old s:id old own old");
    let read = |site: &Site| site.ask("MGET c:page c:kept:1 c:lock:1 s:id own");
    fill(&a);
    let (status, text) = remove("r3");
    assert!(status == 0 && !text.contains("Warning"), "{text}");
    assert_eq!(read(&a), "old old old old old");

    // First two regions stay, and then only one.
    for (name, leaving, staying) in [("r2", &c, &[&a, &b][..]), ("r1", &b, &[&a])] {
        staying.iter().for_each(|site| drop(fill(site)));
        set_cut(&[leaving], true);
        let mut rest = name.to_owned();
        for (loss, flag) in
            [("may be stale", "--drop-everywhere"), ("without a TTL", "--accept-loss")]
        {
            let (status, text) = remove(&rest);
            assert!(status == 1 && text.contains(loss) && text.contains(flag), "{text}");
            assert!(text.contains("Nothing was changed"), "{text}");
            rest += &format!(" {flag}");
        }
        let (status, text) = remove(&rest);
        assert!(status == 0 && text.contains("spare 1 kept key"), "{text}");
        staying.iter().for_each(|site| assert_eq!(read(site), "nil old old old old"));
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_removal_keeps_the_caches_if_the_operator_vouches_for_them() {
    let (a, b) = pair("--invalidate c:");
    a.ask("SET c:page old");
    set_cut(&[&b], true);
    let (status, text) = geo(&format!("remove-region --yes {} r1 --keep-elsewhere", a.address()));
    assert_eq!((status, a.ask("GET c:page").text()), (0, "old".into()), "{text}");
}

#[test]
#[ignore = "needs several servers"]
fn an_interrupted_removal_is_finished_by_the_next_run() {
    for failing in 0..2 {
        let sites = <[Site; 2]>::from(pair("--shared s:"));
        let line = format!("remove-region --yes {} r1", sites[0].address());
        sites[failing].ask("ACL SETUSER default -region|configure");
        assert_eq!(geo(&line).0, 1);
        sites[failing].ask("ACL SETUSER default +@all");
        let (status, text) = geo(&line);
        assert_eq!(status, 0, "{text}");
        assert_eq!(sites[1].field("regions_enabled"), "0");
        assert_eq!(sites[0].field("region_peer0"), "");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_link_finds_a_replica_that_was_away_at_the_last_discovery() {
    let (a, mut b) = (Site::start(&[]), Site::start(&[]));
    let replica = Site::replica_of(&b, &[]);
    create("--shared s:", &[&a, &b]);
    let follow = |port: u16| assert_eq!(replica.ask(format!("REPLICAOF 127.0.0.1 {port}")), "OK");
    let arrives = |site: &Site, value: &str| {
        assert_eq!(a.ask(format!("SET s:key {value}")), "OK");
        site.until("GET s:key", value);
    };
    arrives(&replica, "1");

    // A new link lists the replicas again, and this one is away.
    follow(free_port());
    until("the replica has left", || b.field("connected_slaves") == "0");
    b.relay.set_cut(true);
    a.until_link("state=down");
    b.relay.set_cut(false);
    arrives(&b, "2");

    b.relay.set_cut(true);
    follow(b.server.port);
    replica.until("GET s:key", "2");
    b.server.kill().unwrap();
    assert_eq!(replica.ask("REPLICAOF NO ONE"), "OK");
    arrives(&replica, "3");
}

#[test]
#[ignore = "needs several servers"]
fn status_finds_a_region_whose_listed_node_is_gone() {
    let (mut a, b) = (Site::start(&[]), Site::start(&[]));
    let replica = Site::replica_of(&a, &[]);
    super::create("--shared s:", &[&a, &b]);
    b.until_link(&replica.address());
    larder_testing::until("the replica is a region", || replica.field("region_name") == "r0");
    a.server.kill().unwrap();
    replica.ask("REPLICAOF NO ONE");
    larder_testing::until("all links are up", || geo(&format!("status {}", b.address())).0 == 0);
}
