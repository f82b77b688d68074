//! Invalidations by tag or pattern, and flushes: they reach every shard of every region once, and only `invalidate` keys there.

use std::time::Duration;

use larder_testing::until;

use super::{Site, cluster, create, cut, move_slots, pair, set_cut};
use crate::harness::run;

const PREFIXES: &str = "--invalidate c: --shared s:";

fn store(site: &Site, key: &str) {
    site.ask(format!("CACHE.SET {key} v TTL 600000 LOCAL TAGS 1 menu"));
}

#[test]
#[ignore = "needs several servers"]
fn each_kind_deletes_only_invalidate_keys_elsewhere() {
    let (a, b) = pair(PREFIXES);
    let replica = Site::replica_of(&a, &[]);
    a.ask("SET s:k x");
    store(&b, "local");
    for line in
        ["CACHE.INVALIDATE TAGS menu", "CACHE.INVALIDATE MATCH [cl]*", "FLUSHDB", "FLUSHALL"]
    {
        for (site, key) in [(&a, "c:here"), (&a, "local"), (&b, "c:there")] {
            store(site, key);
        }
        let reply = a.ask(line);
        assert!(reply == 2 || reply.contains("shared keys were left alone"), "{line}: {reply}");
        assert_eq!(a.ask("KEYS *"), "s:k", "{line}");
        b.until("EXISTS c:there", "0");
        b.until("EXISTS local s:k", "2");
    }
    until("the replica is equal", || replica.ask_any("DEBUG DIGEST") == a.ask_any("DEBUG DIGEST"));
    assert_eq!(replica.field("region_shadow_keys"), "1");
    assert_eq!(a.ask("CACHE.INVALIDATE MATCH s:*"), 1);
    b.until("KEYS *", "local");
}

#[test]
#[ignore = "needs several servers"]
fn a_refused_invalidation_travels_nowhere_and_a_load_elsewhere_is_voided() {
    let (a, b) = pair(PREFIXES);
    a.ask("ACL SETUSER shop on >secret ~c:shop:* +@all");
    b.ask("MSET c:shop:1 x c:other x");
    let mut shop = a.server.connect();
    shop.ask("AUTH shop secret");
    assert!(shop.ask_error("CACHE.INVALIDATE MATCH c:*").starts_with("NOPERM"));
    let token = b.server.ask("CACHE.GET c:loading LEASE 600000")[2].text();
    a.ask("CACHE.INVALIDATE TAGS menu");
    shop.ask("CACHE.INVALIDATE MATCH c:shop:*");
    b.until("MGET c:shop:1 c:other", "nil x");
    assert_eq!(b.ask(format!("CACHE.SET c:loading old TTL 600000 TOKEN {token} TAGS 1 menu")), 0);
}

#[test]
#[ignore = "needs several servers"]
fn an_invalidation_outlasts_a_cut_a_restart_and_a_slot_move_and_runs_once() {
    let options = ["--region-tombstone-margin", "600"];
    let (nodes, mut b) = (cluster(2, Duration::ZERO, &options), Site::start(&options));
    create(PREFIXES, &[&nodes[0], &b]);
    let all = [&nodes[0], &nodes[1], &b];
    // The hash tags are in the slots 3300 and 15495.
    store(&nodes[0], "c:{b}");
    store(&nodes[1], "c:{a}");
    b.ask("MSET c:{b}old x c:{a}old x");
    cut(&all);
    let status = run(&["cluster", "status", &b.server.address()]);
    let said = String::from_utf8_lossy(&status.stdout);
    assert!(!status.status.success() && said.contains("with region r0 is down"), "{said}");
    b.ask("CACHE.INVALIDATE TAGS menu");
    assert_eq!(nodes[0].ask("CACHE.INVALIDATE MATCH c:*old"), 0);
    move_slots(&nodes[0], &nodes[1], "3000 4000");
    let restart = |site: &mut Site| {
        site.ask("SAVE");
        site.restart();
    };
    restart(&mut b);
    set_cut(&[&nodes[0], &nodes[1], &b], false);
    [&nodes[1], &b].into_iter().for_each(|site| site.until("DBSIZE", "0"));
    b.until_link("state=up");
    store(&nodes[1], "c:{a}");
    b.ask("SET c:{b}old new");
    restart(&mut b);
    [&nodes[0], &nodes[1], &b].into_iter().for_each(|site| site.until_link("state=up"));
    assert_eq!([nodes[1].ask("DBSIZE"), b.ask("DBSIZE")], [1, 1]);
}
