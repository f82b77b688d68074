//! The memory budget of scripts: data that the server holds never exhausts it, and a script that runs away is still ended.

use larder_testing::{Client, Reply};

use crate::harness::larder;

const NO_MEMORY: &str = "ERR Script used up its memory (see script-memory-limit)";

#[must_use]
fn eval(client: &mut Client, source: &str) -> Reply {
    client.ask_any(["EVAL", source, "1", "key"])
}

#[test]
fn a_large_job_moves_from_one_key_to_the_next() {
    const TAKE: &str = "local job = cjson.decode(redis.call('LPOP', KEYS[1])) job.tries = job.tries + 1 \
                        return redis.call('ZADD', KEYS[2], job.tries, cjson.encode(job))";
    let server = larder().option("maxmemory", "64mb").start();
    let mut client = server.connect();
    let job = format!(r#"{{"tries":0,"body":"{}"}}"#, "x".repeat(1_500_000));
    assert_eq!(client.ask(["RPUSH", "waiting", &job]), "1");
    assert_eq!(client.ask(["EVAL", TAKE, "2", "waiting", "taken"]), "1");
    assert_eq!(client.ask("ZCOUNT taken 1 1"), "1");
}

#[test]
fn stored_data_and_arguments_fit_whatever_the_limit() {
    let server = larder().option("script-memory-limit", "100kb").start();
    let mut client = server.connect();
    for tiny in ["{}", "1", r#"{"a":1}"#, r#""""#] {
        let json = format!("[{}]", vec![tiny; 20_000].join(","));
        assert_eq!(client.ask(["SET", "key", &json]), "OK");
        let stored =
            "local all = cjson.decode(redis.call('GET', KEYS[1])) return #cjson.encode(all)";
        assert_eq!(eval(&mut client, stored), json.len().to_string(), "{tiny}");
        let given = ["EVAL", "return #cjson.decode(ARGV[1])", "0", &json];
        assert_eq!(client.ask(given), "20000", "{tiny}");
    }
    let empty = vec![""; 20_000];
    assert_eq!(client.ask([&["EVAL", "return #ARGV", "0"], &empty[..]].concat()), "20000");
    assert_eq!(client.ask([&["RPUSH", "list"], &empty[..]].concat()), "20000");
    assert_eq!(eval(&mut client, "return #redis.call('LRANGE', 'list', 0, -1)"), "20000");

    // Many keys, none of which is large, and all of them in the reply.
    let value = "v".repeat(10_000);
    for number in 1..=200 {
        assert_eq!(client.ask(["SET", &format!("k{number}"), &value]), "OK");
    }
    let all =
        "local all = {} for i = 1, 200 do all[i] = redis.call('GET', 'k' .. i) end return all";
    assert_eq!(eval(&mut client, all).text().len(), 200 * 10_001 - 1);
}

#[test]
fn a_library_may_keep_the_data_that_it_has_read() {
    const LIBRARY: &str = "#!lua name=cache\nlocal kept\n\
        redis.register_function('fill', function() kept = redis.call('GET', 'key') return #kept end)\n\
        redis.register_function('size', function() return #kept end)";
    let server = larder().args(&["--script-memory-limit", "100kb", "--workers", "1"]).start();
    let mut client = server.connect();
    assert_eq!(client.ask(["FUNCTION", "LOAD", LIBRARY]), "cache");
    assert_eq!(client.ask("SETRANGE key 199999 x"), 200_000);
    // A slow call runs beside a fresh interpreter, which has kept nothing; a transaction keeps both calls on one thread.
    for line in ["MULTI", "FCALL fill 0", "FCALL size 0"] {
        client.ask(line);
    }
    assert_eq!(client.ask("EXEC"), ["200000", "200000"]);
}

#[test]
fn the_limit_ends_a_runaway_script_and_is_ten_times_as_high_after_a_write() {
    let server = larder().option("script-memory-limit", "1mb").start();
    let mut client = server.connect();
    let take = |bytes: u64| format!("return #string.rep('x', {bytes})");
    let write_and_take = |bytes| format!("redis.call('SET', KEYS[1], 1) {}", take(bytes));
    assert!(eval(&mut client, &take(2_000_000)).starts_with(NO_MEMORY));
    assert_eq!(eval(&mut client, &write_and_take(9_000_000)), "9000000");
    assert!(eval(&mut client, &write_and_take(11_000_000)).starts_with(NO_MEMORY));

    assert_eq!(client.ask("SETRANGE key 99999 x"), 100_000);
    let hoard = "local all = {} while true do all[#all + 1] = redis.call('GET', KEYS[1]) end";
    assert!(eval(&mut client, hoard).starts_with(NO_MEMORY));

    assert_eq!(client.ask("CONFIG SET script-memory-limit 0"), "OK");
    assert_eq!(eval(&mut client, &take(11_000_000)), "11000000");
    let petabyte = "return #string.rep(string.rep('x', 1e6), 1e9)";
    assert!(eval(&mut client, petabyte).starts_with(NO_MEMORY));
}
