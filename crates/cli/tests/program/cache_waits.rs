//! Callers that wait in CACHE.GET: what ends their wait, and that they pass every gate again when it does.

use larder_testing::{Client, Folder, free_ports, until};

use crate::harness::larder;
use crate::harness::nodes::{ask, id_of, join};

const WAIT: &str = "CACHE.GET foo WAIT 600000 LEASE 600000";

fn hold(port: u16, lease_ms: u32) -> String {
    let mut reply = ask(port, format!("CACHE.GET foo LEASE {lease_ms}")).texts();
    assert_eq!(reply[..2], ["miss", "nil"]);
    reply.remove(2)
}

fn wait_for_blocked(port: u16, count: usize) {
    let line = format!("blocked_clients:{count}\r");
    until("the callers wait", || ask(port, "INFO clients").contains(&line));
}

/// Clients that have sent the bytes and are blocked.
fn waiters(port: u16, count: usize, bytes: &str) -> Vec<Client> {
    let mut clients: Vec<Client> = (0..count).map(|_| Client::to(port)).collect();
    for client in &mut clients {
        client.send_bytes(bytes);
    }
    wait_for_blocked(port, count);
    clients
}

#[test]
fn one_waiter_takes_over_when_the_lease_ends_and_the_others_get_its_value() {
    let server = larder().args(&["--workers", "2", "--spread-connections", "yes"]).start();
    for ending in ["CACHE.RELEASE foo TOKEN", "DEL foo", "FLUSHALL", "PEXPIRE foo 1"] {
        server.ask("DEL foo");
        let old = hold(server.port, 600_000);
        let mut clients = waiters(server.port, 8, &format!("{WAIT}\r\nPING\r\n"));
        server.ask(ending.replace("TOKEN", &old));
        until("one takes over", || server.ask_any("EXISTS foo") == 1);
        wait_for_blocked(server.port, 7);
        assert_eq!(server.ask(format!("CACHE.SET foo old TTL 600000 TOKEN {old}")), 0);
        assert_eq!(server.ask("CACHE.SET foo new TTL 600000"), 1);
        let mut replies: Vec<String> =
            clients.iter_mut().map(|it| it.read().texts()[..2].join(" ")).collect();
        replies.sort();
        assert_eq!(replies[..7], ["hit new"; 7], "{ending}");
        assert_eq!(replies[7], "miss nil", "{ending}");
        assert!(clients.iter_mut().all(|client| client.read() == "PONG"));
    }
    let stats = server.ask("INFO stats").text();
    for line in ["cache_waits:32\r", "cache_loads:8\r", "cache_refused_writes:4\r"] {
        assert!(stats.contains(line), "{line} in {stats}");
    }
}

#[test]
fn a_half_sent_request_behind_a_waiter_stays_whole() {
    let server = larder().start();
    for len in [10, 3_000_000] {
        server.ask("DEL foo");
        hold(server.port, 600_000);
        let head = format!("{WAIT}\r\n*3\r\n$3\r\nSET\r\n$4\r\nlong\r\n${len}\r\nxx");
        let mut client = waiters(server.port, 1, &head).remove(0);
        server.ask("CACHE.SET foo new TTL 600000");
        assert_eq!(client.read(), ["hit", "new", "nil"]);
        client.send_bytes("x".repeat(len - 2) + "\r\n");
        assert_eq!(client.read(), "OK");
        assert_eq!(client.ask("STRLEN long"), len.to_string());
    }
}

#[test]
fn hits_are_served_when_memory_is_full_and_misses_are_refused() {
    let server = larder().start();
    server.ask("CACHE.SET foo value TTL 600000");
    server.ask("CONFIG SET maxmemory 1");
    assert_eq!(server.ask("CACHE.GET foo"), ["hit", "value", "nil"]);
    assert!(server.ask_error("CACHE.GET other").starts_with("OOM"));
}

#[test]
#[ignore = "needs several servers"]
fn a_token_moves_with_its_key_and_waiters_are_redirected() {
    let (folder, target) = (Folder::new("cache-moves"), free_ports(2));
    let _nodes = join(&folder, target, 2);
    let source = target + 1;
    let token = hold(source, 600_000);
    let mut client = waiters(source, 1, &format!("{WAIT}\r\n")).remove(0);
    assert_eq!(ask(target, format!("CLUSTER SETSLOT 12182 IMPORTING {}", id_of(source))), "OK");
    assert_eq!(ask(source, format!("CLUSTER SETSLOT 12182 MIGRATING {}", id_of(target))), "OK");
    assert_eq!(ask(source, format!("MIGRATE 127.0.0.1 {target} foo 0 60000")), "OK");
    assert_eq!(client.read_error(), format!("ASK 12182 127.0.0.1:{target}"));
    assert_eq!(ask(source, "DBSIZE"), 0, "the waiter takes no second lease on the source");
    let mut holder = Client::to(target);
    holder.ask("ASKING");
    assert_eq!(holder.ask(format!("CACHE.SET foo value TTL 600000 TOKEN {token}")), 1);
}

#[test]
fn only_an_answer_from_the_cache_counts_as_a_hit() {
    let server = larder().start();
    let mut client = Client::to(server.port);
    let mut counts =
        || ["keyspace_hits", "keyspace_misses"].map(|name| client.try_field::<u64>(name).unwrap());
    hold(server.port, 600_000);
    for request in ["CACHE.GET foo", "CACHE.GET foo WAIT 5"] {
        assert_eq!(server.ask(request).texts()[0], "busy");
    }
    until("only the first caller is counted", || counts() == [0, 1]);
    // The end of the lease moves into the past, and the entry stays.
    server.ask(["SETRANGE", "foo", "12", "\0\0\0\0\0\0\0\0"]);
    hold(server.port, 600_000);
    server.ask("CACHE.SET foo value TTL 600000");
    server.ask("CACHE.GET foo");
    until("a miss and a hit are added", || counts() == [1, 2]);
}
