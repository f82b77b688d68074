//! The HTTP port: who may use it, the probes, and the metrics.

use std::io::Write;
use std::net::{TcpListener, TcpStream};

use larder_testing::{Folder, free_port, until};

use crate::harness::refusal;
use crate::harness::web::{Web, get, request};

#[test]
fn metrics_have_the_names_of_redis_exporter() {
    let web = Web::start(&["--maxmemory", "64mb"]);
    for line in ["SET a 1 EX 100", "GET a", "GET b"] {
        web.server.ask(line);
    }
    assert!(web.server.ask_error("LPUSH a x").starts_with("WRONGTYPE"));
    let (status, text) = web.get("/metrics");
    assert_eq!(status, 200);
    for line in [
        "redis_up 1.0",
        "redis_ready 1.0",
        "redis_keyspace_hits_total 1.0",
        "redis_keyspace_misses_total 1.0",
        "redis_memory_max_bytes 67108864.0",
        "redis_db_keys{db=\"db0\"} 1.0",
        "redis_db_keys_expiring{db=\"db0\"} 1.0",
        "redis_commands_total{cmd=\"get\"} 2.0",
        "redis_commands_latencies_usec_count{cmd=\"get\"} 2",
        "redis_errors_total{err=\"WRONGTYPE\"} 1.0",
        "redis_rdb_last_bgsave_status 1.0",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
    }
    assert!(text.contains("role=\"master\""), "{text}");
}

#[test]
fn a_scrape_and_the_probes_are_answered_while_a_script_holds_the_worker() {
    let options = ["--workers", "1", "--busy-reply-threshold", "20", "--script-time-limit", "0"];
    let web = Web::start(&options);
    let mut busy = web.server.connect();
    busy.send("EVAL \"while true do end\" 0");
    until("the script is slow", || web.server.ask_any("CLIENT LIST").starts_with("BUSY"));
    assert_eq!([web.get("/metrics").0, web.get("/healthz").0], [200, 200]);
    assert_eq!(web.server.ask("SCRIPT KILL"), "OK");
    assert!(busy.read_error().contains("killed"));
}

#[test]
fn only_the_probes_need_no_password() {
    let web = Web::start(&["--requirepass", "secret"]);
    assert_eq!([web.get("/healthz").0, web.get("/readyz").0], [200, 200]);
    for path in ["/", "/metrics", "/api/status", "/unknown"] {
        assert_eq!(web.get(path).0, 401, "{path}");
    }
    assert_eq!(web.get_as("default:wrong", "/metrics").0, 401);
    let (status, text) = web.get_as(":secret", "/metrics");
    assert_eq!(status, 200);
    assert!(text.contains("redis_acl_access_denied_auth_total 1.0"), "{text}");
    assert!(text.contains("redis_slowlog_length"));

    let mut client = web.server.connect();
    client.ask("AUTH secret");
    assert!(client.ask("ACL LOG").contains("HTTP"));
    client.ask("ACL SETUSER watcher on >pass +ping");
    assert_eq!(web.get_as("watcher:pass", "/metrics").0, 403);
    client.ask("ACL SETUSER watcher +info");
    let (status, text) = web.get_as("watcher:pass", "/metrics");
    assert!(status == 200 && !text.contains("redis_slowlog_length"));
    client.ask("ACL SETUSER watcher off");
    assert_eq!(web.get_as("watcher:pass", "/metrics").0, 401);
}

#[test]
fn without_a_password_the_host_header_must_name_the_node() {
    let web = Web::start(&[]);
    let status = |host: &str, login| {
        request(("127.0.0.1", web.port), "GET /metrics", &format!("{host}:{}", web.port), login).0
    };
    for host in ["localhost", "LOCALHOST.", "127.0.0.1", "[::1]"] {
        assert_eq!(status(host, None), 200, "{host}");
    }
    for host in ["cache.example", "localhost.example", "192.0.2.1"] {
        assert_eq!(status(host, None), 403, "{host}");
    }
    assert_eq!(status("cache.example", Some("default:anything")), 403);
    let mut client = web.server.connect();
    assert_eq!(client.ask("CONFIG SET http-allowed-hosts \"a *.Test\""), "OK");
    assert_eq!([status("cache.test", None), status("cache.example", None)], [200, 403]);
    client.ask("ACL SETUSER open on nopass +info");
    client.ask("CONFIG SET requirepass secret");
    assert_eq!(status("cache.example", Some("default:secret")), 200);
    assert_eq!(status("cache.example", Some("open:anything")), 403);
}

#[test]
#[ignore = "needs several servers"]
fn the_port_follows_bind_and_a_taken_port_stops_the_start() {
    let web = Web::start(&[]);
    let is_open = |host| TcpStream::connect((host, web.port)).is_ok();
    assert!(is_open("127.0.0.1") && !is_open("127.0.0.2"));
    assert_eq!(web.server.ask("CONFIG SET bind 127.0.0.2"), "OK");
    until("the port has moved", || is_open("127.0.0.2"));
    assert!(!is_open("127.0.0.1"));

    let (folder, port) = (Folder::new("http-taken"), free_port());
    let _taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let [own, taken] = [free_port(), port].map(|port| port.to_string());
    let said =
        refusal(&["--port", &own, "--http-port", &taken, "--dir", folder.0.to_str().unwrap()]);
    assert!(said.contains(&format!("Could not listen on 127.0.0.1 port {port}")), "{said}");
}

#[test]
fn idle_connections_and_bad_requests_do_not_keep_a_probe_out() {
    let web = Web::start(&[]);
    let half_a_request = |_| {
        let mut stream = TcpStream::connect(("127.0.0.1", web.port)).unwrap();
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: local").unwrap();
        stream
    };
    let idle: Vec<TcpStream> = (0..200).map(half_a_request).collect();
    assert_eq!(web.get("/healthz").0, 200);
    idle.iter().for_each(|stream| stream.set_nonblocking(true).unwrap());
    let is_open = |stream: &&TcpStream| {
        stream.peek(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    };
    until("most are closed", || idle.iter().filter(is_open).count() <= 64);
    let status = |line: &str| request(("127.0.0.1", web.port), line, "localhost", None).0;
    assert_eq!([status("POST /metrics"), status("GET /unknown"), status("GET")], [405, 404, 400]);
    assert_ne!(status(&format!("GET /healthz?{}", "x".repeat(60_000))), 200);
    assert_eq!(status("HEAD /healthz"), 200);
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_is_ready_only_while_it_is_in_sync() {
    let primary = Web::start(&["--repl-diskless-sync-delay", "0"]);
    let replica = Web::start(&[]);
    replica.server.ask(format!("REPLICAOF 127.0.0.1 {}", primary.server.port));
    until("the replica is ready", || replica.get("/readyz").0 == 200);
    assert_eq!([&primary, &replica].map(|it| it.get("/readyz?primary").0), [200, 503]);
    let link = format!(
        "redis_master_link_up{{master_host=\"127.0.0.1\",master_port=\"{}\"}}",
        primary.server.port
    );
    assert!(replica.get("/metrics").1.contains(&format!("{link} 1.0")));
    assert!(primary.get("/metrics").1.contains("redis_connected_slave_lag_seconds{slave_ip="));
    drop(primary);
    until("the replica is not ready", || replica.get("/readyz").0 == 503);
    assert!(replica.get("/readyz").1.contains("not in sync"));
    assert_eq!(replica.get("/readyz?forwarding").0, 503, "only a cluster node forwards");
    assert_eq!(replica.get("/healthz").0, 200);
}

#[test]
fn the_error_code_of_a_script_cannot_break_a_line_of_info() {
    let web = Web::start(&[]);
    let error = web.server.ask_error(["EVAL", "return redis.error_reply('#Quota: used up')", "0"]);
    assert!(error.starts_with("#Quota:"));
    assert!(web.server.ask("INFO errorstats").contains("errorstat__Quota_:count=1"));
}

#[test]
#[ignore = "needs several servers"]
fn a_node_without_slots_does_not_attract_the_clients_of_the_primary() {
    let buses = [free_port(), free_port()].map(|port| port.to_string());
    let [owner, spare] = buses
        .each_ref()
        .map(|bus| Web::start(&["--cluster-enabled", "yes", "--cluster-port", bus]));
    owner.server.ask("CLUSTER ADDSLOTSRANGE 0 16383");
    owner.server.ask(format!("CLUSTER MEET 127.0.0.1 {} {}", spare.server.port, buses[1]));
    until("the owner is the primary", || owner.get("/readyz?primary").0 == 200);
    until("the spare forwards", || spare.get("/readyz?forwarding").0 == 200);
    until("the spare declines", || spare.get("/readyz?primary").1.contains("has no slots"));
}

#[test]
fn a_cluster_node_is_ready_before_the_cluster_is_created_and_while_it_serves() {
    let bus = free_port().to_string();
    let web = Web::start(&["--cluster-enabled", "yes", "--cluster-port", &bus]);
    until("a node without a cluster is ready", || get(web.port, "/readyz").0 == 200);
    assert!(web.get("/readyz?forwarding").1.contains("no cluster"));
    web.server.ask("CLUSTER ADDSLOTS 0");
    until("it forwards despite missing slots", || web.get("/readyz?forwarding").0 == 200);
    until("missing slots make it unready", || web.get("/readyz").0 == 503);
    assert!(web.get("/metrics").1.contains("redis_cluster_state 0.0"));
    web.server.ask("CLUSTER ADDSLOTSRANGE 1 16383");
    until("it serves", || web.get("/readyz").0 == 200);
    let text = web.get("/metrics").1;
    assert!(
        text.contains("redis_cluster_state 1.0") && text.contains("redis_cluster_slots_ok 16384.0")
    );
}
