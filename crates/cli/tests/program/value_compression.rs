//! With `value-compression`, memory shrinks and nothing else changes. And the hit ratio at other sizes is estimated.

use larder_testing::{Folder, Server, until};

use crate::harness::larder;

const FILL: &str = "for n = 1, 2000 do redis.call('SET', 'city:' .. n, cjson.encode({ id = n, \
    population = n * 7919 % 100003, description = 'A place with a name, a region, a time zone and a number of inhabitants', \
    continent = 'Europe', capital_of_the_country = 'Lisbon', coordinates = { n % 90, n % 180 } })) end";

fn field(server: &Server, name: &str) -> Option<String> {
    server.connect().info("everything").0.remove(name)
}

#[test]
#[ignore = "needs several servers"]
fn files_and_replicas_get_the_original_bytes() {
    for method in ["zstd", "lz4"] {
        let folders = [Folder::new("compressed"), Folder::new("compressed-replica")];
        let options = ["--enable-debug-command", "yes", "--appendonly", "yes"];
        let server = larder().dir(&folders[0]).args(&options).start();
        assert_eq!(server.ask(format!("EVAL \"{FILL}\" 0")), "nil");
        let questions = ["DEBUG DIGEST", "GET city:7", "STRLEN city:8", "GETRANGE city:9 5 30"];
        let answers = |server: &Server| questions.map(|question| server.ask(question));
        let (expected, dump) = (answers(&server), server.connect().ask("DUMP city:1"));

        assert_eq!(server.ask(format!("CONFIG SET value-compression {method}")), "OK");
        until("a dictionary has made the values small", || {
            let [values, stored, original] = ["", "_stored", "_original"]
                .map(|end| server.figure(&format!("compressed_values{end}")));
            values == 2000 && stored < original / 2
        });
        assert_eq!(answers(&server), expected);
        assert_eq!(server.connect().ask("DUMP city:1"), dump);

        let replica = larder().dir(&folders[1]).args(&options).start();
        replica.ask(format!("REPLICAOF 127.0.0.1 {}", server.port));
        until("the replica has everything", || replica.ask_any("DEBUG DIGEST") == expected[0]);
        server.ask("BGREWRITEAOF");
        until("the rewrite has ended", || server.figure("aof_rewrite_in_progress") == 0);
        for reload in ["DEBUG LOADAOF", "DEBUG RELOAD"] {
            assert_eq!(server.ask(reload), "OK");
            assert_eq!(answers(&server), expected, "{reload}");
        }
        server.ask("CONFIG SET value-compression no");
        assert_eq!(answers(&server), expected);
        server.ask("FLUSHALL");
        until("no compressed value is left", || server.figure("compressed_values") == 0);
    }
}

#[test]
fn a_cache_that_holds_everything_would_miss_with_less_memory_and_gain_nothing_from_more() {
    let options = ["--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru"];
    let server = larder().args(&options).start();
    let mut client = server.connect();
    let round = "EVAL \"for n = 1, 1000 do if not redis.call('GET', n) then redis.call('SET', n, string.rep('x', 20000)) end end\" 0";
    let estimate = |percent: u32| -> Option<f64> {
        field(&server, &format!("estimate_at_{percent}_percent"))?
            .split_once("hit_ratio=")?
            .1
            .parse()
            .ok()
    };
    until("the estimates differ", || {
        assert_eq!(client.ask_any(round), "nil");
        matches!([25, 100, 400].map(estimate), [Some(..0.5), Some(0.8..), Some(0.8..)])
    });
    server.ask("CONFIG SET maxmemory 0");
    until("without a limit there is no estimate", || estimate(100).is_none());
}

/// The values take 17 MB without a dictionary, and a few with one.
#[test]
fn data_that_fits_only_with_a_dictionary_survives_every_way_of_arriving() {
    const KEYS: usize = 6000;
    let folders = ["fits", "fits-replica"].map(Folder::new);
    let options = "--value-compression lz4 --maxmemory 16mb --maxmemory-policy allkeys-lru --appendonly yes \
        --appendfsync no --repl-backlog-size 16kb --replica-ignore-maxmemory no --workers 1";
    let options: Vec<&str> = options.split_whitespace().collect();
    let mut server = larder().dir(&folders[0]).args(&options).start();
    let mut rng = larder_base::Rng::new(1);
    let text: String = (0..180).map(|_| format!("{:016x}", rng.next_u64())).collect();
    let mut client = server.connect();
    for first in (0..KEYS).step_by(50) {
        let fill =
            format!("for n = {first}, {first} + 49 do redis.call('SET', n, n .. ARGV[1]) end");
        assert_eq!(client.ask(format!("EVAL \"{fill}\" 0 {text}")), "nil");
    }
    let check = |server: &Server, way: &str| {
        assert_eq!(server.ask("SET 0 x"), "OK");
        assert_eq!(server.ask("DBSIZE"), KEYS.to_string(), "{way}");
        assert!(server.figure("compressed_values_stored") < 4 << 20, "{way}");
    };
    check(&server, "as commands, like a restore");

    server.ask_closing("SHUTDOWN");
    server.ended();
    server.start_again().unwrap();
    check(&server, "from the AOF");

    let replica = larder().dir(&folders[1]).args(&options).start();
    replica.ask(format!("REPLICAOF 127.0.0.1 {}", server.port));
    until("it is in sync", || field(&replica, "master_link_status").is_some_and(|it| it == "up"));
    replica.ask("REPLICAOF NO ONE");
    check(&replica, "from the RDB file of a full sync");
}
