//! Reads INFO from a server with several workers, also while one of them is busy. It must never touch a server that it did
//! not start.

use crate::harness::{Client, Folder, Server, until};
use crate::scripts::{reply, send};

/// Connections go to the two workers in turn.
fn two_workers(folder: &Folder) -> Server {
    let options = ["--workers", "2", "--spread-connections", "yes", "--busy-reply-threshold", "20"];
    Server::in_folder(folder, &[&options[..], &["--script-time-limit", "0"]].concat())
}

/// The number that follows `start` on a line of INFO; 0 without such a line.
fn number(info: &str, start: &str) -> u64 {
    assert!(info.contains("# Commandstats"), "{info}");
    let rest = info.lines().find_map(|line| line.strip_prefix(start));
    rest.map_or(0, |rest| rest.split(',').next().unwrap().parse().unwrap())
}

fn read(client: &mut Client, start: &str) -> u64 {
    number(&client.ask("INFO all")[0], start)
}

#[test]
fn a_client_sees_its_own_commands_at_once() {
    let folder = Folder::new("metrics-own");
    let server = two_workers(&folder);
    let mut clients = [server.connect(), server.connect()];
    for round in 1..=40 {
        let client = &mut clients[round % 2];
        send(client, "INCR n\r\nINFO all\r\n");
        assert_eq!(reply(client), round.to_string());
        assert_eq!(number(&reply(client), "cmdstat_incr:calls="), round as u64);
    }
    let [client, other] = &mut clients;
    for line in ["MULTI", "INCR n", "INFO all"] {
        client.ask(line);
    }
    assert_eq!(number(&client.ask("EXEC")[1], "cmdstat_incr:calls="), 41);
    assert_eq!(client.ask("CONFIG RESETSTAT"), ["OK"]);
    assert_eq!(read(other, "cmdstat_incr:calls="), 0);
}

#[test]
fn info_is_complete_while_a_script_keeps_a_worker_busy() {
    let folder = Folder::new("metrics-busy");
    let server = two_workers(&folder);
    let mut clients = [(); 4].map(|()| server.connect());
    for client in &mut clients {
        assert_eq!(client.ask("SET held 1 EX 1000"), ["OK"]);
    }
    let [busy, others @ ..] = &mut clients;
    until("only these are connected", || read(busy, "connected_clients:") == 4);
    send(
        busy,
        "SET held 2 EX 1000\r\nEVAL \"redis.call('strlen', KEYS[1]) while true do end\" 1 held\r\n",
    );
    until("the script is slow", || others[0].ask("CLIENT LIST")[0].starts_with("BUSY"));
    let mut processed = 0;
    // One of them shares the script's worker.
    for (earlier, client) in (0..).zip(others.iter_mut()) {
        assert_eq!(client.ask("ECHO x"), ["x"]);
        let info = client.ask("INFO all").remove(0);
        assert_eq!(number(&info, "connected_clients:"), 4);
        assert_eq!(number(&info, "blocked_clients:"), 0);
        assert_eq!(number(&info, "cmdstat_set:calls="), 5);
        assert_eq!(number(&info, "cmdstat_echo:calls="), earlier + 1);
        assert_eq!(number(&info, "db0:keys="), 1);
        let now = number(&info, "total_commands_processed:");
        assert!(now > processed);
        processed = now;
    }
    assert_eq!(others[0].ask("SCRIPT KILL"), ["OK"]);
    assert_eq!(reply(busy), "OK");
    assert!(reply(busy).contains("killed"));
    let info = busy.ask("INFO all").remove(0);
    assert!(number(&info, "total_commands_processed:") > processed);
    for (start, count) in [("set", 5), ("echo", 3), ("strlen", 1), ("eval", 1)] {
        assert_eq!(number(&info, &format!("cmdstat_{start}:calls=")), count, "{start}");
    }
    assert_eq!(number(&info, "connected_clients:"), 4);
}
