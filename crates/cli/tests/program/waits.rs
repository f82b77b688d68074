//! Starts the real program and lets its clients wait: for keys, and for a pause to end. It must never touch a server that it did
//! not start.

use std::time::Duration;

use larder_testing::{Server, until};

use crate::harness::larder;

/// Whether CLIENT LIST has one that is blocked.
fn somebody_is_blocked(server: &Server) -> bool {
    server.ask("CLIENT LIST").contains("flags=b")
}

/// An element comes in the same turn in which the first wait's time is over: the second has all the time that it wants.
#[test]
fn a_wait_is_not_ended_by_the_time_of_the_one_before() {
    let server = larder().args(&["--workers", "1", "--enable-debug-command", "yes"]).start();
    let (mut waiting, mut sleeping, mut pushing) =
        (server.connect(), server.connect(), server.connect());
    // So that all of them have arrived.
    pushing.ask("PING");
    sleeping.ask("PING");
    waiting.send_bytes("BLPOP list 0.3\r\nBLPOP list 0\r\n");
    until("it waits", || somebody_is_blocked(&server));
    sleeping.send("DEBUG SLEEP 0.8");
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(pushing.ask("RPUSH list one"), 1);
    let first = waiting.read();
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(pushing.ask("RPUSH list two"), 1);
    // If this machine was too slow, nothing came in time for the first.
    let second = if first == ["nil"] { "one" } else { "two" };
    assert_eq!(waiting.read(), ["list", second]);
}

#[test]
fn what_a_pause_holds_back_is_not_run_for_who_has_left() {
    let server = larder().option("workers", "1").start();
    let paused = |reason: &str| {
        server.ask("INFO clients").contains(format!("\r\npaused_reason:{reason}\r\n"))
    };
    assert!(paused("none\r\npaused_actions:none\r\npaused_timeout_milliseconds:0"));
    assert_eq!(server.ask("CLIENT PAUSE 1000000 WRITE"), "OK");
    assert!(paused("client_pause\r\npaused_actions:write"));
    let mut leaving = server.connect();
    leaving.send("SET key 1");
    until("it is held back", || somebody_is_blocked(&server));
    // What it sends now is read later: nobody looks at it all the time.
    leaving.send("SET key 2");
    let before = server.figure("eventloop_cycles");
    std::thread::sleep(Duration::from_millis(300));
    let many = server.figure("eventloop_cycles") - before;
    assert!(many < 1000, "{many} turns for nothing");
    drop(leaving);
    until("it has left", || !somebody_is_blocked(&server));
    assert_eq!(server.ask("CLIENT UNPAUSE"), "OK");
    assert_eq!(server.ask("EXISTS key"), 0);
}

#[test]
fn who_stays_through_a_pause_is_served_afterwards() {
    let server = larder().start();
    assert_eq!(server.ask("CLIENT PAUSE 1000000 WRITE"), "OK");
    let mut staying = server.connect();
    staying.send("SET key 1");
    until("it is held back", || somebody_is_blocked(&server));
    staying.send("INCR key");
    assert_eq!(server.ask("CLIENT UNPAUSE"), "OK");
    assert_eq!(staying.read(), "OK");
    assert_eq!(staying.read(), "2");
    assert_eq!(staying.ask("INCR key"), 3);
}

#[test]
fn a_protocol_error_waits_for_its_turn() {
    let server = larder().start();
    let mut client = server.connect();
    client.send_bytes("BLPOP list 0.1\r\n\"\r\n");
    assert_eq!(client.read(), "nil");
    assert!(client.read_error().starts_with("ERR Protocol error"));
    assert!(client.is_closed());
    let mut client = server.connect();
    client.send_bytes("QUIT\r\n\"\r\n");
    assert_eq!(client.read(), "OK");
    assert!(client.is_closed());
}
