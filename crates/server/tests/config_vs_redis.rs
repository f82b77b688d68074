//! Compares the configuration with that of a real Redis 7.0: names, defaults and error texts.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test stops where it is surprised"
)]

use larder_server::config::{Config, options};
use larder_testing::{Peer, Setup};

/// Defaults that differ on purpose, and why.
const DIFFERENT: &[(&str, &str)] = &[
    ("bind", "own host only"),
    ("port", "the test chooses it"),
    ("save", "the test gives none to redis-server"),
    ("repl-diskless-sync-delay", "a copy costs no fork, so none waits for others unasked"),
    ("dir", "known by its whole path when the server runs"),
    ("activedefrag", "resident memory follows used_memory unasked"),
    ("active-defrag-ignore-bytes", "100 MB of waste would end a small container"),
    ("syslog-ident", "our name"),
    ("lazyfree-lazy-eviction", "as Valkey 8"),
    ("lazyfree-lazy-expire", "as Valkey 8"),
    ("lazyfree-lazy-server-del", "as Valkey 8"),
    ("lazyfree-lazy-user-del", "as Valkey 8"),
    ("lazyfree-lazy-user-flush", "as Valkey 8"),
    ("replica-lazy-flush", "as Valkey 8"),
    ("slave-lazy-flush", "as Valkey 8"),
];

/// Pairs for CONFIG SET; the answers must be the same to the byte.
const SETS: &[&[(&str, &str)]] = &[
    &[("foo", "1")],
    &[("", "x")],
    &[("port", "70000")],
    &[("port", "x")],
    &[("port", "")],
    &[("port", "007")],
    &[("timeout", "-1")],
    &[("timeout", "x")],
    &[("timeout", "")],
    &[("timeout", "007")],
    &[("bind", "1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17")],
    &[("hz", "+5")],
    &[("hz", "-0")],
    &[("hz", "-1")],
    &[("hz", "99999999999999999999")],
    &[("hz", "10"), ("HZ", "10")],
    &[("hz", "11"), ("foo", "1"), ("daemonize", "yes")],
    &[("maxmemory", "x")],
    &[("maxmemory", "-1")],
    &[("maxmemory", "1.5gb")],
    &[("maxmemory", "1gbx")],
    &[("maxmemory", "")],
    &[("lfu-log-factor", "1"), ("Maxmemory", "zz")],
    &[("maxmemory-clients", "101%")],
    &[("maxmemory-clients", "-5")],
    &[("maxmemory-clients", "x")],
    &[("maxmemory-clients", "50%")],
    &[("appendonly", "maybe")],
    &[("slave-read-only", "maybe")],
    &[("daemonize", "yes")],
    &[("Daemonize", "yes")],
    &[("DIR", "/tmp")],
    &[("hz", "a"), ("hz", "10")],
    &[("enable-debug-command", "yes")],
    &[("unixsocketperm", "9")],
    &[("replicaof", "a 1")],
    &[("dir", "/tmp")],
    &[("dbfilename", "x")],
    &[("dbfilename", "../x")],
    &[("maxmemory-samples", "100")],
    &[("save", "3600")],
    &[("save", "3600 x")],
    &[("save", "0 1")],
    &[("save", "100 -1")],
    &[("save", "1 2 3")],
    &[("save", "")],
    &[("notify-keyspace-events", "q!")],
    &[("client-output-buffer-limit", "normal 0 0")],
    &[("client-output-buffer-limit", "foo 0 0 0")],
    &[("client-output-buffer-limit", "master 0 0 0")],
    &[("client-output-buffer-limit", "normal x 0 0")],
    &[("client-output-buffer-limit", "normal 1mb 1kb 5 pubsub 1 2 3")],
    &[("oom-score-adj", "foo")],
    &[("oom-score-adj-values", "1 2")],
    &[("oom-score-adj-values", "a 2 3")],
    &[("oom-score-adj-values", "1 2 3000")],
    &[("latency-tracking-info-percentiles", "101")],
    &[("latency-tracking-info-percentiles", "x")],
    &[("latency-tracking-info-percentiles", "50 99.99 99")],
    &[("maxclients", "0")],
    &[("maxclients", "4294967296")],
    &[("slowlog-log-slower-than", "-2")],
    &[("proto-max-bulk-len", "5")],
    &[("client-query-buffer-limit", "1k")],
    &[("list-max-listpack-size", "99999999999")],
    &[("list-max-ziplist-size", "3"), ("list-max-listpack-size", "3")],
    &[("hash-max-listpack-value", "-1")],
    &[("repl-backlog-size", "0")],
    &[("shutdown-on-sigterm", "save foo")],
    &[("shutdown-on-sigterm", "nosave save")],
    &[("shutdown-on-sigterm", "")],
    &[("proc-title-template", "{foo}")],
    &[("watchdog-period", "5x")],
    &[("appendfsync", "x")],
    &[("acl-pubsub-default", "x")],
    &[("requirepass", "")],
];

#[test]
#[ignore = "needs Redis 7.0"]
fn names_defaults_and_errors_agree() {
    // The kit would name a log file, and so hide that option's default.
    let redis = Setup::peer(Peer::Redis70).option("logfile", "").start();
    let config = Config::default();
    let mut faults = Vec::new();
    for pair in redis.ask("CONFIG GET *").texts().chunks(2) {
        let (name, theirs) = (&pair[0], &pair[1]);
        if options::find(name).is_none() {
            faults.push(format!("unknown: {name}"));
            continue;
        }
        let ours = config.get(&[name.as_bytes()]);
        let excused = DIFFERENT.iter().any(|(known, _)| known == name);
        if !excused && ours != [(name.clone(), theirs.clone())] {
            faults.push(format!("default: {name} = {theirs}, here {ours:?}"));
        }
    }
    for pairs in SETS {
        let mut words = vec!["CONFIG", "SET"];
        words.extend(pairs.iter().flat_map(|(name, value)| [*name, *value]));
        let theirs = redis.ask_any(words).text();
        let bytes: Vec<(&[u8], &[u8])> =
            pairs.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
        let (ours, shown) = match config.set(&bytes) {
            Ok((new, _)) => ("OK".to_owned(), Some(new)),
            Err(error) => (error.to_string(), None),
        };
        // Valkey's ways to shut down are named, too; nothing else in an answer may differ.
        if ours.replace(", safe, failover", "") != theirs {
            faults.push(format!("{pairs:?}\n  redis {theirs}\n  here  {ours}"));
        } else if let Some(new) = shown {
            let (name, _) = pairs[0];
            let theirs = redis.ask(["CONFIG", "GET", name]).texts();
            let (_, value) = new.get(&[name.as_bytes()]).remove(0);
            if theirs.get(1) != Some(&value) {
                faults.push(format!("{pairs:?}: shown as {theirs:?}, here {value}"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
