//! A request gets the same reply on every path through the server, and a node answers for itself in every role.

use larder_testing::{Client, Folder, Server, free_port, free_ports, until};

use crate::harness::memcached::Memcached;
use crate::harness::nodes::{id_of, join};
use crate::harness::{larder, run};

/// Clients whose requests take the short path, the path that checks rights, and the path that tracks keys.
fn clients(server: &Server) -> [Client; 3] {
    assert_eq!(server.ask("ACL SETUSER app on >example ~?* +@all"), "OK");
    ["CLIENT ID", "AUTH app example", "CLIENT TRACKING ON"].map(|line| {
        let mut client = server.connect();
        client.ask(line);
        client
    })
}

fn store_entries(server: &Server) {
    assert_eq!(server.ask("CACHE.SET fresh v TTL 600000"), 1);
    assert_eq!(server.ask("CACHE.SET old v TTL 1 STALE 600000"), 1);
    until("it is stale", || server.ask("PTTL old").number::<u32>() < 600_000);
}

/// Cached values are served without a lease, and everything that would write gets the error with this code.
fn check_only_reads(server: &Server, code: &str) {
    let before = server.ask("DEBUG DIGEST");
    for mut client in clients(server) {
        assert_eq!(client.ask("CACHE.GET fresh"), ["hit", "v", "nil"]);
        assert_eq!(client.ask("CACHE.GET old"), ["stale", "v", "nil"]);
        let script = "return redis.call('CACHE.GET', KEYS[1])";
        assert_eq!(client.ask(format!("EVAL \"{script}\" 1 old")), ["stale", "v", "nil"]);
        for line in [
            "CACHE.GET missing",
            "CACHE.SET fresh w TTL 1000",
            &format!("EVAL \"{script}\" 1 missing"),
            "EVAL \"redis.call('CACHE.GET', KEYS[1]) redis.call('DEL', KEYS[1])\" 1 fresh",
        ] {
            let reply = client.ask_error(line);
            assert!(reply.starts_with(code), "{line}: {reply:?}");
        }
        for line in ["MULTI", "CACHE.GET fresh", "CACHE.GET missing"] {
            client.ask(line);
        }
        let replies = client.ask_any("EXEC");
        assert!(replies[0] == ["hit", "v", "nil"] && replies[1].is_error(code), "{replies:?}");
    }
    assert_eq!(server.ask("DEBUG DIGEST"), before);
}

#[test]
fn cached_values_are_served_while_too_few_replicas_are_connected() {
    let server = larder().option("enable-debug-command", "yes").start();
    store_entries(&server);
    assert_eq!(server.ask("CONFIG SET min-replicas-to-write 1"), "OK");
    check_only_reads(&server, "NOREPLICAS");
    assert_eq!(server.ask("CONFIG SET min-replicas-to-write 0"), "OK");
    assert_ne!(server.ask("CACHE.GET old")[2], "nil");
}

#[test]
fn cached_values_are_served_while_saves_fail() {
    let folder = Folder::new("paths-saves");
    let server = larder().dir(&folder).option("enable-debug-command", "yes").start();
    store_entries(&server);
    // A folder in the place of the file makes the last step of a save fail.
    std::fs::create_dir_all(folder.path("dump.rdb/taken")).unwrap();
    assert_eq!(server.ask("CONFIG SET save \"3600 1\""), "OK");
    server.ask("BGSAVE");
    until("the save has failed", || server.ask_any("DEL nothing").starts_with("MISCONF"));
    check_only_reads(&server, "MISCONF");
}

#[test]
#[ignore = "needs several servers"]
fn a_shared_key_refuses_cache_get_even_if_it_holds_an_entry() {
    let folders = ["paths-eu", "paths-us"].map(Folder::new);
    let [eu, us] = folders.each_ref().map(|folder| larder().dir(folder).start());
    let named =
        [("eu", &eu), ("us", &us)].map(|(name, it)| format!("{name}=127.0.0.1:{}", it.port));
    let created = run(&["geo", "create", "--yes", "--shared", "s:", &named[0], &named[1]]);
    assert!(created.status.success(), "{created:?}");
    assert_eq!(eu.ask("CACHE.SET local v TTL 600000"), 1);
    assert_eq!(eu.ask("COPY local s:entry"), "1");
    for mut client in clients(&eu) {
        assert_eq!(client.ask("CACHE.GET local"), ["hit", "v", "nil"]);
        let reply = client.ask_error("CACHE.GET s:entry");
        assert!(reply.contains("cannot be merged between regions"), "{reply:?}");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_listing_covers_the_node_that_is_asked_in_every_role() {
    let (folder, first) = (Folder::new("paths-listing"), free_ports(4));
    let nodes = join(&folder, first, 4);
    assert_eq!(nodes[2].ask(format!("CLUSTER REPLICATE {}", id_of(first))), "OK");
    // The key `b` is in the first shard, and `a` in the second.
    assert_eq!(Memcached::of(&nodes[3]).ask("set b 0 0 1|1|set a 0 0 1|1"), "STORED|STORED");
    until("the replica has the key", || nodes[2].ask_any("DBSIZE") == 1);
    for (node, keys) in nodes.iter().zip([&["b"][..], &["a"], &["b"], &[]]) {
        for (request, start, end) in [
            ("lru_crawler metadump all", "key=", "END"),
            ("lru_crawler mgdump all", "mg ", "EN"),
            ("stats cachedump 1 0", "ITEM ", "END"),
        ] {
            let reply = Memcached::of(node).ask(request);
            let mut lines: Vec<&str> = reply.split('|').collect();
            assert_eq!(lines.pop(), Some(end), "{request}: {reply}");
            let listed: Vec<&str> = lines
                .iter()
                .filter_map(|line| line.strip_prefix(start)?.split(' ').next())
                .collect();
            assert_eq!(listed, keys, "{request}: {reply}");
        }
    }
}

#[test]
fn a_replica_explains_xgroup_but_refuses_its_writes() {
    let nobody = free_port().to_string();
    let replica = larder().args(&["--replicaof", "127.0.0.1", &nobody]).start();
    assert!(replica.ask("XGROUP HELP").starts_with("XGROUP"));
    assert!(replica.ask_error("XGROUP CREATE key group 0 MKSTREAM").starts_with("READONLY"));
}

#[test]
fn the_short_paths_check_each_request_of_a_limited_user() {
    let server = larder().start();
    assert_eq!(server.ask("MSET own 1 readable 2 secret 3"), "OK");
    assert_eq!(server.ask("ACL SETUSER app on >example ~own %R~readable +get +set +incr"), "OK");
    let mut client = server.connect();
    assert_eq!(client.ask("AUTH app example"), "OK");
    let exchanges = [
        ("GET own", "$1"),
        ("GET secret", "-NOPERM"),
        ("GET readable", "$1"),
        ("INCR own", ":2"),
        ("INCR readable", "-NOPERM"),
        ("SET own 5", "+OK"),
        ("DECR own", "-NOPERM"),
    ];
    let pipeline: String = exchanges.iter().map(|(line, _)| format!("{line}\r\n")).collect();
    client.send_bytes(&pipeline);
    let lines = std::io::BufRead::lines(&mut client).map(Result::unwrap);
    let heads = lines.filter(|line| line.starts_with(['$', '-', ':', '+']));
    for ((request, wanted), reply) in exchanges.iter().zip(heads) {
        assert!(reply.starts_with(wanted), "{request}: {reply}");
    }
    assert_eq!(server.ask("MGET own readable"), ["5", "2"]);
    assert_eq!(server.ask("ACL SETUSER app resetkeys"), "OK");
    assert!(client.ask_error("GET own").starts_with("NOPERM"));
}
