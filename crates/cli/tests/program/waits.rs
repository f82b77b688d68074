//! Starts the real program and lets its clients wait: for keys, and for a pause to end. It must never touch a server that it did
//! not start.

use std::io::Write;
use std::time::Duration;

use crate::harness::{Client, Folder, Server, until};

fn send(client: &mut Client, lines: &str) {
    client.0.get_mut().write_all(lines.as_bytes()).unwrap();
}

fn read(client: &mut Client) -> Vec<String> {
    let mut texts = Vec::new();
    client.reply(&mut texts);
    texts
}

/// Whether CLIENT LIST has one that is blocked.
fn somebody_is_blocked(server: &Server) -> bool {
    server.ask("CLIENT LIST")[0].contains("flags=b")
}

/// An element comes in the same turn in which the first wait's time is over: the second has all the time that it wants.
#[test]
fn a_wait_is_not_ended_by_the_time_of_the_one_before() {
    let folder = Folder::new("next-wait");
    let server = Server::in_folder(&folder, &["--workers", "1", "--enable-debug-command", "yes"]);
    let (mut waiting, mut sleeping, mut pushing) =
        (server.connect(), server.connect(), server.connect());
    // So that all of them have arrived.
    pushing.ask("PING");
    sleeping.ask("PING");
    send(&mut waiting, "BLPOP list 0.3\r\nBLPOP list 0\r\n");
    until("it waits", || somebody_is_blocked(&server));
    send(&mut sleeping, "DEBUG SLEEP 0.8\r\n");
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(pushing.ask("RPUSH list one"), ["1"]);
    let first = read(&mut waiting);
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(pushing.ask("RPUSH list two"), ["1"]);
    // If this machine was too slow, nothing came in time for the first.
    let second = if first == ["nil"] { "one" } else { "two" };
    assert_eq!(read(&mut waiting), ["list", second]);
}

#[test]
fn what_a_pause_holds_back_is_not_run_for_who_has_left() {
    let folder = Folder::new("left-in-pause");
    let server = Server::in_folder(&folder, &["--workers", "1"]);
    let paused = |reason: &str| {
        server.ask("INFO clients")[0].contains(&format!("\r\npaused_reason:{reason}\r\n"))
    };
    assert!(paused("none\r\npaused_actions:none\r\npaused_timeout_milliseconds:0"));
    assert_eq!(server.ask("CLIENT PAUSE 1000000 WRITE"), ["OK"]);
    assert!(paused("client_pause\r\npaused_actions:write"));
    let mut leaving = server.connect();
    send(&mut leaving, "SET key 1\r\n");
    until("it is held back", || somebody_is_blocked(&server));
    // What it sends now is read later: nobody looks at it all the time.
    send(&mut leaving, "SET key 2\r\n");
    let before = server.turns();
    std::thread::sleep(Duration::from_millis(300));
    let many = server.turns() - before;
    assert!(many < 1000, "{many} turns for nothing");
    drop(leaving);
    until("it has left", || !somebody_is_blocked(&server));
    assert_eq!(server.ask("CLIENT UNPAUSE"), ["OK"]);
    assert_eq!(server.ask("EXISTS key"), ["0"]);
}

#[test]
fn who_stays_through_a_pause_is_served_afterwards() {
    let folder = Folder::new("stays-in-pause");
    let server = Server::in_folder(&folder, &[]);
    assert_eq!(server.ask("CLIENT PAUSE 1000000 WRITE"), ["OK"]);
    let mut staying = server.connect();
    send(&mut staying, "SET key 1\r\n");
    until("it is held back", || somebody_is_blocked(&server));
    send(&mut staying, "INCR key\r\n");
    assert_eq!(server.ask("CLIENT UNPAUSE"), ["OK"]);
    assert_eq!((read(&mut staying), read(&mut staying)), (vec!["OK".into()], vec!["2".into()]));
    assert_eq!(staying.ask("INCR key"), ["3"]);
}

#[test]
fn a_protocol_error_waits_for_its_turn() {
    let folder = Folder::new("error-behind-wait");
    let server = Server::in_folder(&folder, &[]);
    let mut client = server.connect();
    send(&mut client, "BLPOP list 0.1\r\n\"\r\n");
    assert_eq!(read(&mut client), ["nil"]);
    assert!(read(&mut client)[0].starts_with("ERR Protocol error"));
    assert_eq!(read(&mut client), ["closed"]);
    let mut client = server.connect();
    send(&mut client, "QUIT\r\n\"\r\n");
    assert_eq!((read(&mut client), read(&mut client)), (vec!["OK".into()], vec!["closed".into()]));
}
