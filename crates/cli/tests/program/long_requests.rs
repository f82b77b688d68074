//! Long requests delay only their own connection and the requests for their slots. The tests keep a request running with a script
//! that waits for a signal, so that none of them depends on the speed of the machine.

use std::time::Duration;

use larder_testing::{Client, Server, until};

use crate::harness::larder;

const HOLDS: &str =
    "redis.call('publish', 'begun', '') while redis.call('publish', 'over', '') == 0 do end";

/// One worker, so that all connections share an event loop.
fn server(offloads: &str) -> Server {
    let options =
        ["--workers", "1", "--offload-long-requests", offloads, "--busy-reply-threshold", "0"];
    larder().args(&options).start()
}

/// Starts a script that holds the slot of a key until [`release`].
fn hold(server: &Server, key: &str) -> Client {
    let (mut running, mut listening) = (server.connect(), server.connect());
    listening.ask("SUBSCRIBE begun");
    running.send(["EVAL", HOLDS, "1", key]);
    assert_eq!(listening.read(), "message begun ");
    running
}

fn release(server: &Server, running: &mut [Client]) {
    let mut releasing = server.connect();
    releasing.ask("SUBSCRIBE over");
    assert!(running.iter_mut().all(|client| client.read().is_nil()));
}

fn is_waiting(client: &mut Client) -> bool {
    client.is_silent_for(Duration::from_millis(20))
}

/// Collections of 20,000 elements, and a string of 4 MB.
fn fill(client: &mut Client) {
    for start in (0..20_000).step_by(500) {
        let numbers = start..start + 500;
        let members: String = numbers.clone().map(|it| format!(" {it}")).collect();
        let pairs: String = numbers.clone().map(|it| format!(" {it} {it}")).collect();
        client.pipeline(["RPUSH list", "SADD set"].map(|head| format!("{head}{members}")));
        client.pipeline(["HSET hash", "ZADD sorted", "MSET"].map(|head| format!("{head}{pairs}")));
        client.pipeline(numbers.map(|it| format!("XADD stream {it}-1 field value")));
    }
    client.ask("SETRANGE text 4000000 x");
}

#[test]
fn only_requests_that_use_much_of_a_large_value_leave_the_event_loop() {
    let server = server("yes");
    let mut client = server.connect();
    fill(&mut client);
    client.ask("SADD few 1 2");
    client.ask(format!("RPUSH queue first{} last", " job".repeat(50_000)));
    let [in_one_slot, in_most_slots] =
        ["{tag}", ""].map(|tag| (0..20_000).map(|it| format!(" {tag}{it}")).collect::<String>());
    for (long, short) in [
        (&*format!("MGET{in_one_slot}"), &*format!("MGET{in_most_slots}")),
        ("LPOS queue last", "LPOS queue last RANK -1"),
        ("LPOS queue job COUNT 0", "LPOS queue last MAXLEN 100"),
        ("LINSERT queue BEFORE last job", "LINSERT queue AFTER first job"),
        ("LREM queue 0 first", "LREM queue -1 last"),
        ("HGETALL hash", "HSCAN hash 0 COUNT 100"),
        ("LRANGE list 0 -1", "LRANGE list -100 -1"),
        ("SORT list", "SORT few"),
        ("SUNION few set", "SINTER few set"),
        ("SDIFF set few", "SDIFF few set"),
        ("SRANDMEMBER few -20000", "SRANDMEMBER few 20000"),
        ("ZRANGE sorted +inf 5 BYSCORE REV", "ZRANGEBYSCORE sorted -inf +inf LIMIT 5 10"),
        ("ZRANGESTORE copy sorted 0 -1", "ZRANGESTORE copy sorted 0 5"),
        ("ZREMRANGEBYSCORE sorted 0 9999", "ZREMRANGEBYSCORE sorted 0 10010"),
        ("XRANGE stream - +", "XREVRANGE stream + - COUNT 10"),
        ("XREAD STREAMS stream 0", "XREAD STREAMS stream 19990"),
        ("BITCOUNT text", "GETRANGE text 5 500"),
        ("SETBIT bits 40000000 1", "SETBIT bits 40000001 1"),
        ("SET text x GET", "SET bits x EX 100"),
        ("KEYS 1234*", "SCAN 0 COUNT 100"),
        ("MULTI;SMEMBERS set;EXEC", "MULTI;SCARD set;PUBLISH channel x;EXEC"),
    ] {
        for (requests, expected) in [(long, 1), (short, 0)] {
            let before = client.figure("long_requests_started");
            client.pipeline(requests.split(';'));
            assert_eq!(client.figure("long_requests_started") - before, expected, "{requests}");
        }
    }
}

#[test]
fn an_explicit_single_worker_runs_everything_in_order() {
    let server = server("auto");
    let mut client = server.connect();
    fill(&mut client);
    client.pipeline(["HGETALL hash", "KEYS *", "EVAL \"for i = 1, 1e6 do end\" 0"]);
    assert_eq!(client.figure("long_requests_started"), 0);
}

#[test]
fn long_requests_in_a_pipeline_run_once_and_in_order() {
    let server = server("all");
    let (mut client, value) = (server.connect(), "x".repeat(100_000));
    let mut requests = String::new();
    for _ in 0..20 {
        requests +=
            "APPEND key y\r\nAPPEND key y\r\n*3\r\n$6\r\nAPPEND\r\n$3\r\nkey\r\n$1\r\nz\r\n";
        requests += &format!("*3\r\n$6\r\nAPPEND\r\n$3\r\nkey\r\n$100000\r\n{value}\r\n");
    }
    client.send_bytes(requests + "*1\r\nbroken\r\n");
    let mut length = 0;
    for added in [1, 1, 1, 100_000].repeat(20) {
        length += added;
        assert_eq!(client.read().integer(), length);
    }
    assert!(client.read_error().starts_with("ERR Protocol error"));
    assert!(server.ask("INFO commandstats").contains("cmdstat_append:calls=80,"));
}

#[test]
fn common_requests_do_without_the_exclusive_section() {
    let server = server("yes");
    let mut client = server.connect();
    // KEYS waits only for slots of its own database.
    client.pipeline(["SELECT 1", "RPUSH list 2 1"]);
    let running = hold(&server, "held");
    for (requests, expected) in [
        ("KEYS *", "list"),
        ("SORT list STORE sorted", "2"),
        ("COPY list copy", "1"),
        ("MULTI;SETEX result 100 1;PUBLISH result 1;EXEC", "OK 0"),
        ("MULTI;INCR n;EVAL \"return redis.call('incr', KEYS[1])\" 1 n;GET n;EXEC", "1 2 2"),
        ("MULTI;EVAL \"return redis.call('incr', 'n')\" 0;EXEC", "3"),
    ] {
        assert_eq!(client.pipeline(requests.split(';')).pop().unwrap().text(), expected);
    }
    release(&server, &mut [running]);
}

#[test]
fn long_requests_are_visible_and_queue_up() {
    let server = server("all");
    let mut running = ["a", "b", "c", "d"].map(|key| hold(&server, key));
    let mut fifth = server.connect();
    fifth.send("SET other 1");
    until("it waits for a thread", || server.figure("long_requests_waiting") == 1);
    assert_eq!(server.figure("long_requests_running"), 4);
    assert!(server.field("long_request3").contains(",cmd=eval,age_ms="));
    until("all clients are counted", || server.figure("connected_clients") == 6);
    assert!(is_waiting(&mut fifth));
    release(&server, &mut running);
    assert_eq!(fifth.read(), "OK");
    assert!(server.ask("SLOWLOG GET -1").contains(HOLDS));
}

/// The virtual world has the other cases, but no stand-in for a script.
#[test]
fn the_writes_behind_a_long_script_run_before_newer_ones_if_its_client_gives_up() {
    let server = server("yes");
    let mut leaving = hold(&server, "held");
    leaving.send("RPUSH log old");
    leaving.socket().shutdown(std::net::Shutdown::Write).unwrap();
    let (mut newer, mut releasing) = (server.connect(), server.connect());
    newer.ask("PING");
    newer.send("RPUSH log new");
    assert!(is_waiting(&mut newer));
    releasing.ask("SUBSCRIBE over");
    assert_eq!(newer.read(), 2);
}

#[test]
#[ignore = "needs several servers"]
fn a_script_that_only_reads_does_not_hold_up_a_promotion() {
    let cluster = larder().option("workers", "2").cluster(1, 1).start();
    let mut reading = cluster[1].connect();
    reading.send(["EVAL_RO", "while true do end", "0"]);
    until("it runs", || cluster[1].figure("long_requests_running") == 1);
    cluster[1].ask("CLUSTER FAILOVER TAKEOVER");
    assert!(reading.read_any().contains("TRYAGAIN"));
    until("it is the primary", || cluster[1].field("role") == "master");
}

#[test]
fn the_sentinel_port_keeps_its_rules_beside_a_slow_script() {
    let port = larder_testing::free_port();
    let options = ["--workers", "1", "--busy-reply-threshold", "20", "--cluster-enabled", "yes"];
    let server = larder().args(&options).option("sentinel-port", port.to_string()).start();
    let (mut running, mut sentinel) = (server.connect(), Client::to(port));
    running.send(["EVAL", "while true do end", "0"]);
    until("the server is busy", || server.ask_any("PING").contains("BUSY"));
    assert!(sentinel.ask_error("SHUTDOWN NOSAVE").contains("unknown command"));
    server.ask("SCRIPT KILL");
}

#[test]
#[cfg(target_os = "linux")]
fn an_idle_server_has_few_threads() {
    let server = larder().option("workers", "2").start();
    let tasks = format!("/proc/{}/task", server.field("process_id"));
    until("the threads of the start have ended", || {
        std::fs::read_dir(&tasks).unwrap().count() <= 13
    });
}

#[test]
fn a_watch_beside_a_busy_script_still_guards_its_transaction() {
    let server = larder().args(&["--workers", "2", "--busy-reply-threshold", "20"]).start();
    let (_running, mut client) = (hold(&server, "held"), server.connect());
    assert_eq!(client.ask("WATCH held"), "OK");
    for expected in ["nil", "1"] {
        assert_eq!(client.pipeline(["MULTI", "INCR other", "EXEC"])[2].text(), expected);
    }
}

#[test]
fn counts_and_scans_do_not_see_the_middle_of_a_script() {
    let server = server("yes");
    let [mut running, mut listening, mut scanning] = [(); 3].map(|()| server.connect());
    running.ask("SET key old");
    listening.ask("SUBSCRIBE begun");
    let source = format!("redis.call('del', KEYS[1]) {HOLDS} redis.call('set', KEYS[1], 'new')");
    running.send(["EVAL", &source, "1", "key"]);
    listening.read();
    scanning.send("SCAN 0");
    assert_eq!(server.ask("DBSIZE"), 1);
    assert!(is_waiting(&mut scanning));
    release(&server, &mut [running]);
    assert_eq!(scanning.read(), "0 key");
}

#[test]
fn no_key_is_evicted_for_the_temporary_values_of_a_long_request() {
    let server = server("all");
    let [mut running, mut other, mut listening] = [(); 3].map(|()| server.connect());
    other.pipeline((0..100).map(|key| format!("SETRANGE {key} 100000 x")));
    let limit = other.figure("used_memory") + 4_000_000;
    other.ask(format!("CONFIG SET maxmemory-policy allkeys-lru maxmemory {limit}"));
    listening.ask("SUBSCRIBE begun");
    let grows = "for i = 1, 20000 do redis.call('sadd', KEYS[1], ARGV[1] .. i) end";
    running.send(["EVAL", &format!("{grows} {HOLDS}"), "1", "temporary", &"x".repeat(500)]);
    listening.read();
    assert_eq!(other.ask("SET other 1"), "OK");
    assert_eq!(other.figure("evicted_keys"), 0);
    release(&server, &mut [running]);
    until("keys make room for what has stayed", || other.figure("evicted_keys") > 0);
}

#[test]
fn shutdown_nosave_does_not_wait_for_long_work() {
    for offloads in ["yes", "all"] {
        let mut server = server(offloads);
        let _running = hold(&server, "held");
        server.ask_closing("SHUTDOWN NOSAVE");
        assert_eq!(server.ended(), Some(0));
    }
}

#[test]
fn function_stats_names_a_function_that_runs() {
    let server = server("yes");
    let library =
        format!("#!lua name=library\nredis.register_function('holds', function() {HOLDS} end)");
    server.ask(["FUNCTION", "LOAD", &library]);
    let mut running = server.connect();
    running.send("FCALL holds 0");
    until("it is named", || server.ask("FUNCTION STATS").contains("name holds"));
    release(&server, &mut [running]);
    assert!(!server.ask("FUNCTION STATS").contains("holds"));
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_with_long_work_still_votes_in_a_failover() {
    let options =
        ["--workers", "2", "--cluster-node-timeout", "5000", "--busy-reply-threshold", "0"];
    let mut cluster = larder()
        .args(&options)
        .cluster(3, 0)
        .replica_of(2)
        .with_votes("the busy primary must be a voter")
        .start();
    let mut running = cluster[0].connect();
    running.send(["EVAL", "while true do end", "0"]);
    until("it runs", || cluster[0].figure("long_requests_running") == 1);
    cluster[2].kill().unwrap();
    until("the replica has both votes", || cluster[3].field("role") == "master");
    let heir = format!(":{}", cluster[3].port);
    until("it redirects to the new primary", || cluster[0].ask_error("GET a").ends_with(&heir));
    assert!(is_waiting(&mut running));
}

#[test]
#[ignore = "needs several servers"]
fn a_script_that_has_written_runs_to_its_end_when_the_cluster_goes_down() {
    let options =
        ["--workers", "2", "--cluster-node-timeout", "5000", "--busy-reply-threshold", "0"];
    let mut cluster = larder().args(&options).cluster(3, 0).start();
    let script = format!("redis.call('set', KEYS[1], 1) {HOLDS} redis.call('set', KEYS[2], 1)");
    let (mut running, mut listening) = (cluster[0].connect(), cluster[0].connect());
    listening.ask("SUBSCRIBE begun");
    running.send(["EVAL", &script, "2", "{b}first", "{b}second"]);
    listening.read();
    [1, 2].into_iter().for_each(|other| cluster[other].kill().unwrap());
    until("the cluster is down", || cluster[0].ask_error("GET a").starts_with("CLUSTERDOWN"));
    listening.ask("SUBSCRIBE over");
    until("it has ended", || cluster[0].figure("long_requests_running") == 0);
    assert_eq!(cluster[0].ask("DBSIZE"), 2);
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_with_long_work_pings_its_replicas_and_shows_who_waits() {
    let primary = server("yes");
    primary.ask("CONFIG SET repl-ping-replica-period 1");
    let replica = larder().start_replica_of(&primary);
    let (running, mut parked) = (hold(&primary, "key"), primary.connect());
    let offset = primary.figure("master_repl_offset");
    until("a ping arrives", || replica.figure("master_repl_offset") > offset);
    parked.send("GET key");
    until("the request is counted", || primary.figure("requests_waiting_for_slots") == 1);
    release(&primary, &mut [running, parked]);
}
