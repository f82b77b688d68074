//! FAILOVER of the real program to a replica that the test plays, and that does what no real one would do in time.

use std::net::TcpListener;
use std::time::Duration;

use larder_testing::{Client, Server, until};

use crate::harness::larder;

/// A replica that follows, and where it can be reached.
struct Replica {
    link: Client,
    door: TcpListener,
    port: u16,
}

impl Replica {
    fn of(server: &Server) -> Replica {
        let door = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = door.local_addr().unwrap().port();
        assert_eq!(server.ask("SET key 1"), "OK");
        let mut link = server.connect();
        assert_eq!(link.ask(format!("REPLCONF listening-port {port} capa psync2")), "OK");
        link.send("PSYNC ? -1");
        until("it follows", || server.ask("INFO replication").contains("state=online"));
        assert_eq!(server.ask("SET key 2"), "OK");
        Replica { link, door, port }
    }

    /// The server comes and asks for data; what it says to that, and its connection.
    fn asked(&self) -> (String, Client) {
        let mut asking = Client::over(self.door.accept().unwrap().0).unwrap();
        loop {
            let words = asking.read().texts();
            if words[0] == "PSYNC" {
                return (words.join(" "), asking);
            }
            asking.send_bytes(b"+OK\r\n");
        }
    }
}

/// It may lead already: who leads again beside it would take writes that are lost.
#[test]
fn who_was_asked_to_lead_has_all_the_time() {
    let server = larder().start();
    let mut replica = Replica::of(&server);
    let has_all = b"*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$7\r\n1000000\r\n";
    replica.link.send_bytes(has_all);
    until("it has everything", || !server.ask("INFO replication").contains(",offset=0,"));
    let port = replica.port;
    assert_eq!(server.ask(format!("FAILOVER TO 127.0.0.1 {port} TIMEOUT 3000")), "OK");
    let _asked = replica.asked();
    std::thread::sleep(Duration::from_millis(3300));
    assert!(server.ask("INFO replication").contains("failover-in-progress"));
    assert_eq!(server.ask("ROLE")[0], "slave");
}

/// One that lacks something and leads nevertheless sends all of its data, which may take long or come to nothing.
#[test]
fn who_sends_a_copy_leads() {
    let server = larder().start();
    let replica = Replica::of(&server);
    let port = replica.port;
    assert_eq!(server.ask(format!("FAILOVER TO 127.0.0.1 {port} FORCE TIMEOUT 1")), "OK");
    let (words, mut link) = replica.asked();
    assert!(words.ends_with(" FAILOVER"), "{words}");
    let head = format!("+FULLRESYNC {} 5\r\n", "a".repeat(40));
    link.send_bytes(&head);
    // A client that writes is told where it is, and does not wait.
    assert_eq!(
        server.ask_error("SET key 3"),
        "READONLY You can't write against a read only replica."
    );
    drop(link);
    let (words, _link) = replica.asked();
    assert!(!words.ends_with(" FAILOVER"), "{words}");
    assert_eq!(server.ask("ROLE")[0], "slave");
}

#[test]
fn a_failover_leaves_the_pause_of_clients_as_it_was() {
    let server = larder().start();
    let _replica = Replica::of(&server);
    assert_eq!(server.ask("CLIENT PAUSE 1000000 WRITE"), "OK");
    assert_eq!(server.ask("FAILOVER"), "OK");
    assert_eq!(server.ask("FAILOVER ABORT"), "OK");
    let mut writer = server.connect();

    writer.send("SET key 3");
    assert!(writer.is_silent_for(Duration::from_millis(300)), "it is held back");
    assert_eq!(server.ask("CLIENT UNPAUSE"), "OK");
    until("it goes on", || server.ask_any("GET key") == "3");
}
