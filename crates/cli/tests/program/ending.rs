//! Ends the real program while a replica lacks something: it is served on, changes nothing, and the end comes, fails or
//! is called off. The replica is the test itself, which acknowledges when it likes.

use std::fs;
use std::io::{BufRead, Read};
use std::time::Duration;

use larder_testing::{Client, Folder, Server, until};

use crate::harness::{in_log, larder};

const REFUSAL: &str = "ERR Errors trying to SHUTDOWN. Check logs.";

/// A server whose replicas are not asked for signs of life meanwhile.
fn started(folder: &Folder, options: &[&str]) -> Server {
    larder().dir(folder).args(&[&["--repl-ping-replica-period", "3600"], options].concat()).start()
}

/// One that follows and acknowledges nothing of itself.
struct Replica(Client);

impl Replica {
    fn of(server: &Server) -> Replica {
        let mut client = server.connect();
        assert_eq!(client.ask("REPLCONF capa psync2"), "OK");
        client.send("PSYNC ? -1");
        let mut line = String::new();
        client.read_line(&mut line).unwrap();
        assert!(line.starts_with("+FULLRESYNC"), "{line}");
        while !line.starts_with('$') {
            // Empty lines are signs of life.
            line.clear();
            client.read_line(&mut line).unwrap();
        }
        let mut file = vec![0; line[1..].trim_end().parse().unwrap()];
        client.read_exact(&mut file).unwrap();
        let replica = Replica(client);
        // No sign of life comes within an hour.
        until("it follows", || {
            let info = server.ask("INFO replication").text();
            info.contains("state=online") && info.contains("master_repl_offset:0\r\n")
        });
        replica
    }

    /// Acknowledges everything that there is.
    fn acknowledge(&mut self, server: &Server) {
        self.0.send(["REPLCONF", "ACK", &server.field("master_repl_offset")]);
    }

    /// The same, where nothing happens when it is heard.
    fn acknowledge_and_be_heard(&mut self, server: &Server) {
        self.acknowledge(server);
        until("it is heard", || {
            let info = server.ask("INFO replication").text();
            let of = |name: &str, end: &[char]| {
                let (_, text) = info.split_once(name).unwrap();
                text.split(end).next().unwrap().parse::<u64>().unwrap()
            };
            of(",offset=", &[',']) == of("master_repl_offset:", &['\r'])
        });
    }
}

fn begin_shutdown(server: &Server, words: &str) -> Client {
    let mut client = server.connect();
    let id = client.ask("CLIENT ID").text();
    client.send(format!("SHUTDOWN {words}"));
    until("the end waits", || {
        server.ask("INFO server").contains("shutdown_in_milliseconds:")
            && server.ask(format!("CLIENT LIST ID {id}")).contains("cmd=shutdown")
    });
    client
}

#[test]
fn an_end_waits_for_replicas_and_serves_on() {
    let folder = Folder::new("end-waits");
    for way in ["SHUTDOWN", "-TERM"] {
        let mut server = started(&folder, &["--shutdown-timeout", "300"]);
        let mut replica = Replica::of(&server);
        assert_eq!(server.ask("SET key 1"), "OK");
        if way == "SHUTDOWN" {
            begin_shutdown(&server, "");
            // A second one waits along.
            begin_shutdown(&server, "");
        } else {
            server.signal(way).unwrap();
        }
        until("the end waits", || server.ask("INFO server").contains("shutdown_in_milliseconds:"));
        assert_eq!(server.ask("GET key"), "1");
        let mut writer = server.connect();
        writer.send("SET key 2");
        std::thread::sleep(Duration::from_millis(200));
        assert_eq!(server.ask("GET key"), "1", "nothing is changed any more");
        replica.acknowledge(&server);
        assert_eq!(server.ended(), Some(0));
        assert!(writer.is_closed(), "it was never answered");
        assert!(in_log(&folder, "1 of 1 replicas are in sync"));
        assert!(!in_log(&folder, "Lagging replica"));
    }
}

#[test]
fn an_end_that_waits_comes_when_its_time_is_over_or_is_hurried() {
    let folder = Folder::new("end-comes");
    for timeout in ["3", "300"] {
        let mut server = started(&folder, &["--shutdown-timeout", timeout]);
        let _replica = Replica::of(&server);
        assert_eq!(server.ask("SET key 1"), "OK");
        begin_shutdown(&server, "NOSAVE");
        let memory = server.ask("INFO memory").text();
        assert!(!memory.contains("mem_total_replication_buffers:0\r\n"), "{memory}");
        if timeout == "300" {
            server.ask_closing("SHUTDOWN NOW");
        }
        assert_eq!(server.ended(), Some(0));
        assert!(in_log(&folder, "Lagging replica") && in_log(&folder, "0 of 1 replicas"));
    }
}

#[test]
fn an_end_that_waits_can_be_called_off() {
    let folder = Folder::new("end-called-off");
    let mut server = started(&folder, &["--shutdown-timeout", "300"]);
    let mut replica = Replica::of(&server);
    assert_eq!(server.ask("SET key 1"), "OK");
    let mut waiting = [begin_shutdown(&server, ""), begin_shutdown(&server, "SAVE")];
    let info = server.ask("INFO clients").text();
    assert!(info.contains("blocked_clients:2"), "{info}");
    assert_eq!(server.ask("SHUTDOWN ABORT"), "OK");
    assert_eq!(server.ask_error("SHUTDOWN ABORT"), "ERR No shutdown in progress.");
    for client in &mut waiting {
        assert_eq!(client.read_error(), REFUSAL);
        assert_eq!(client.ask("PING"), "PONG");
    }
    assert!(in_log(&folder, "Shutdown manually aborted"));
    assert_eq!(server.ask("SET key 2"), "OK");
    // It may be asked for again, and finds nobody who lacks anything.
    replica.acknowledge_and_be_heard(&server);
    server.ask_closing("SHUTDOWN");
    assert_eq!(server.ended(), Some(0));
}

/// What is wanted at the end may fail after the wait: then everybody goes on.
#[test]
fn an_end_that_fails_after_its_wait_is_none() {
    let folder = Folder::new("end-fails");
    let mut server = started(&folder, &["--shutdown-timeout", "300"]);
    let mut replica = Replica::of(&server);
    assert_eq!(server.ask("SET key 1"), "OK");
    let mut waiting = begin_shutdown(&server, "SAVE");
    // No file can replace it.
    fs::create_dir_all(folder.path("dump.rdb/full")).unwrap();
    replica.acknowledge(&server);
    assert_eq!(waiting.read_error(), REFUSAL);
    assert!(in_log(&folder, "Errors trying to shut down"));
    assert_eq!(server.ask("SET key 2"), "OK");
    // A log whose first base is not written yet would not be found by the next start.
    assert_eq!(server.ask("CONFIG SET rdb-key-save-delay 30000000"), "OK");
    replica.acknowledge_and_be_heard(&server);
    // Whether the thread of the log has heard of it yet or not.
    let mut client = server.connect();
    client.send_bytes(b"CONFIG SET appendonly yes\r\nSHUTDOWN NOSAVE\r\n");
    let mut texts = Vec::new();
    texts.extend(client.read().texts());
    texts.extend(client.read_any().texts());
    assert_eq!(texts, ["OK", REFUSAL]);
    until("the log begins", || {
        server.ask("INFO persistence").contains("aof_rewrite_in_progress:1")
    });
    assert_eq!(server.ask_error("SHUTDOWN NOSAVE"), REFUSAL);
    assert!(in_log(&folder, "Writing initial AOF, can't exit"));
    server.ask_closing("SHUTDOWN NOSAVE FORCE");
    assert_eq!(server.ended(), Some(0));
}
