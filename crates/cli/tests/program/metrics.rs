//! Reads INFO from a server with several workers, also while one of them is busy. It must never touch a server that it did
//! not start.

use larder_testing::{Client, Folder, Server, until};

use crate::harness::larder;

/// Connections go to the two workers in turn.
fn two_workers(folder: &Folder) -> Server {
    let options = ["--workers", "2", "--spread-connections", "yes", "--busy-reply-threshold", "20"];
    larder().dir(folder).args(&[&options[..], &["--script-time-limit", "0"]].concat()).start()
}

/// The number that follows `start` on a line of INFO; 0 without such a line.
fn number(info: &str, start: &str) -> u64 {
    assert!(info.contains("# Commandstats"), "{info}");
    let rest = info.lines().find_map(|line| line.strip_prefix(start));
    rest.map_or(0, |rest| rest.split(',').next().unwrap().parse().unwrap())
}

fn read(client: &mut Client, start: &str) -> u64 {
    number(&client.ask("INFO all").text(), start)
}

#[test]
fn a_client_sees_its_own_commands_at_once() {
    let folder = Folder::new("metrics-own");
    let server = two_workers(&folder);
    let mut clients = [server.connect(), server.connect()];
    for round in 1..=40 {
        let client = &mut clients[round % 2];
        client.send_bytes("INCR n\r\nINFO all\r\n");
        assert_eq!(client.read(), round.to_string());
        assert_eq!(number(&client.read().text(), "cmdstat_incr:calls="), round as u64);
    }
    let [client, other] = &mut clients;
    for line in ["MULTI", "INCR n", "INFO all"] {
        client.ask(line);
    }
    assert_eq!(number(&client.ask("EXEC")[1].text(), "cmdstat_incr:calls="), 41);
    assert_eq!(client.ask("CONFIG RESETSTAT"), "OK");
    assert_eq!(read(other, "cmdstat_incr:calls="), 0);
}

#[test]
fn info_is_complete_while_a_script_keeps_a_worker_busy() {
    let folder = Folder::new("metrics-busy");
    let server = two_workers(&folder);
    let mut clients = [(); 4].map(|()| server.connect());
    for client in &mut clients {
        assert_eq!(client.ask("SET held 1 EX 1000"), "OK");
    }
    let [busy, others @ ..] = &mut clients;
    until("only these are connected", || read(busy, "connected_clients:") == 4);
    busy.send_bytes(
        "SET held 2 EX 1000\r\nEVAL \"redis.call('strlen', KEYS[1]) while true do end\" 1 held\r\n",
    );
    until("the script is slow", || others[0].ask_any("CLIENT LIST").starts_with("BUSY"));
    let mut processed = 0;
    // One of them shares the script's worker.
    for (earlier, client) in (0..).zip(others.iter_mut()) {
        assert_eq!(client.ask("ECHO x"), "x");
        let info = client.ask("INFO all").text();
        assert_eq!(number(&info, "connected_clients:"), 4);
        assert_eq!(number(&info, "blocked_clients:"), 0);
        assert_eq!(number(&info, "cmdstat_set:calls="), 5);
        assert_eq!(number(&info, "cmdstat_echo:calls="), earlier + 1);
        assert_eq!(number(&info, "db0:keys="), 1);
        let now = number(&info, "total_commands_processed:");
        assert!(now > processed);
        processed = now;
    }
    assert_eq!(others[0].ask("SCRIPT KILL"), "OK");
    assert_eq!(busy.read(), "OK");
    assert!(busy.read_error().contains("killed"));
    let info = busy.ask("INFO all").text();
    assert!(number(&info, "total_commands_processed:") > processed);
    for (start, count) in [("set", 5), ("echo", 3), ("strlen", 1), ("eval", 1)] {
        assert_eq!(number(&info, &format!("cmdstat_{start}:calls=")), count, "{start}");
    }
    assert_eq!(number(&info, "connected_clients:"), 4);
}

/// Fields of INFO that redis_exporter names with other words, and the beginning of that name.
const RENAMED: &[(&str, &str)] = &[
    ("active_defrag_hits", "defrag_hits"),
    ("active_defrag_key", "defrag_key"),
    ("active_defrag_misses", "defrag_misses"),
    ("aof_current_rewrite_time", "aof_current_rewrite_duration"),
    ("aof_last_rewrite_time", "aof_last_rewrite_duration"),
    ("expired_time_cap_reached_count", "expired_time_cap_reached"),
    ("functions_digest", "definitions_digest"),
    ("options_digest", "definitions_digest"),
    ("users_digest", "definitions_digest"),
    ("rdb_current_bgsave_time", "rdb_current_bgsave_duration"),
    ("rdb_last_bgsave_time", "rdb_last_bgsave_duration"),
    ("repl_backlog_histlen", "repl_backlog_history"),
    ("repl_backlog_size", "replication_backlog"),
    ("sync_full", "replica_resyncs_full"),
    ("sync_partial_err", "replica_partial_resync_denied"),
    ("sync_partial_ok", "replica_partial_resync_accepted"),
    ("used_cpu", "cpu"),
];

#[test]
fn every_number_of_info_is_a_metric() {
    const UNITS: &[&str] =
        &["total", "in", "s", "sec", "seconds", "ms", "msec", "milliseconds", "us", "usec"];
    let web = crate::harness::web::Web::start(&["--appendonly", "yes"]);
    let info = web.server.ask("INFO everything").text();
    let (_, metrics) = web.get("/metrics");
    let names: Vec<_> = metrics.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
    let has_metric = |field: &&str| {
        let field = RENAMED.iter().fold((*field).to_owned(), |it, (a, b)| it.replace(a, b));
        let words = field.split(['_', '-']).filter(|word| !UNITS.contains(word));
        names.iter().any(|name| words.clone().all(|word| name.contains(word)))
    };
    let fields = info.lines().filter_map(|line| line.split_once(':'));
    let numbers = fields.filter(|(_, value)| value.trim_end_matches('%').parse::<f64>().is_ok());
    // These are free text, and consist of digits only by chance.
    let is_text = |field: &&str| {
        ["replid", "_id", "git", "settings_digest"].iter().any(|it| field.contains(it))
    };
    let numbers = numbers.map(|(field, _)| field).filter(|field| !is_text(field));
    // Without a certificate these fields are 0, which an alert would take for an expired one.
    let numbers = numbers.filter(|field| !field.ends_with("_cert_expires_in_seconds"));
    let (found, missing): (Vec<_>, Vec<_>) = numbers.partition(has_metric);
    assert!(found.len() > 150 && missing.is_empty(), "{missing:?}");
    for name in ["redis_slowlog_last_id", "redis_config_client_output_buffer_limit_bytes"] {
        assert!(names.contains(&name), "{name}");
    }
    assert!(metrics.contains("redis_latency_percentiles_usec{cmd=\"info\",quantile=\"99\"}"));
}
