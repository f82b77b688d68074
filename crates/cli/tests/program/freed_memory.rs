//! Memory that `used_memory` or the check before a write does not see: what was freed, and what an index build takes.

use larder_testing::{Server, until};

use crate::harness::larder;

#[test]
fn small_values_give_their_memory_to_large_ones() {
    // With this threshold, only writes that wait cause defragmentation.
    let options = "maxmemory 179mb\nmaxmemory-policy allkeys-random\nmaxmemory-eviction-tenacity 100\n\
        active-defrag-ignore-bytes 1gb\nenable-debug-command yes\nworkers 1";
    let server = larder().config(options).start();
    let mut client = server.connect();
    client.ask("DEBUG POPULATE 42000 small 4000");
    client.pipeline((0..1600).map(|key| format!("SETRANGE large:{key} 99999 x")));
    // The manual's smallest container, of which `maxmemory` may be 70 %.
    let container = 256 << 20;
    until("the holes have returned to the system", || {
        server.figure("active_defrag_hits") > 0 && server.figure("allocator_resident") < container
    });
}

#[test]
fn an_index_build_stops_at_maxmemory_or_evicts() {
    const QUERY: &str = "FT.SEARCH pages * LIMIT 0 0 TIMEOUT 0";
    let server = larder().config("enable-debug-command yes\nworkers 1").start();
    let mut client = server.connect();
    let tags = |page: usize| (0..50).map(|tag| format!("{page}x{tag},")).collect::<String>();
    client.pipeline((0..1500).map(|page| format!("HSET page:{page} ids {}", tags(page))));
    let limit = server.figure("used_memory") + (1 << 20);
    let is_bounded = |server: &Server| server.figure("used_memory") < limit + (2 << 20);
    client.ask(format!("CONFIG SET maxmemory {limit}"));
    client.ask("FT.CREATE pages SCHEMA ids TAG");
    assert!(client.ask_error(QUERY).starts_with("OOM The index is incomplete"));
    assert!(is_bounded(&server));
    client.ask("DEBUG RELOAD");
    assert!(client.ask_error(QUERY).starts_with("OOM The index is incomplete"));
    until("the old index is freed", || is_bounded(&server));

    client.ask("CONFIG SET maxmemory-policy allkeys-lru");
    client.ask(QUERY);
    assert!(is_bounded(&server) && server.figure("evicted_keys") > 0);
    client.ask("CONFIG SET maxmemory 0");
    assert_eq!(client.ask(QUERY)[0], client.ask("DBSIZE"));
}

#[test]
fn a_limit_below_the_present_use_is_warned_of() {
    let server = larder().start();
    for (limit, is_warned) in [("10gb", false), ("1kb", true)] {
        server.ask(format!("CONFIG SET maxmemory {limit}"));
        assert_eq!(server.log().contains("WARNING: the new maxmemory"), is_warned);
    }
}
