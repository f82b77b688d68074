//! Resident memory follows `used_memory`, and data that was moved is whole.

use larder_testing::until;

use crate::harness::larder;

#[test]
fn memory_returns_to_the_system_when_most_keys_go() {
    let options = ["--enable-debug-command", "yes", "--activedefrag", "no"];
    let server = larder().args(&options).start();
    server.ask("DEBUG POPULATE 100000 small 400");
    server.ask("DEBUG POPULATE 20000 large 3000");
    for (prefix, count) in [("small", 100_000), ("large", 20_000)] {
        let script = format!(
            "for n = 0, {count} do if n % 5 > 0 then redis.call('DEL', '{prefix}:' .. n) end end"
        );
        assert_eq!(server.ask(format!("EVAL \"{script}\" 0")), "nil");
    }
    let (digest, resident) = (server.ask("DEBUG DIGEST"), server.figure("used_memory_rss"));
    assert!(server.figure("allocator_frag_bytes") > 70 << 20);
    assert_eq!(server.figure("active_defrag_hits"), 0);

    assert_eq!(server.ask("CONFIG SET activedefrag yes"), "OK");
    until("the memory has returned", || server.figure("used_memory_rss") < resident - (60 << 20));
    assert!(server.figure("active_defrag_key_hits") > 10_000);
    assert_eq!(server.ask("DEBUG DIGEST"), digest);

    server.ask("CONFIG SET activedefrag no");
    let resident = server.figure("used_memory_rss");
    server.ask("FLUSHALL");
    until("empty chunks return all the same", || {
        server.figure("used_memory_rss") < resident - (15 << 20)
    });
}
