//! FAILOVER of the real program to a replica that the test plays, and that does what no real one would do in time.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::time::Duration;

use crate::harness::{Client, Folder, Server, until};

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
        assert_eq!(server.ask("SET key 1"), ["OK"]);
        let mut link = server.connect();
        assert_eq!(link.ask(&format!("REPLCONF listening-port {port} capa psync2")), ["OK"]);
        link.0.get_mut().write_all(b"PSYNC ? -1\r\n").unwrap();
        until("it follows", || server.ask("INFO replication")[0].contains("state=online"));
        assert_eq!(server.ask("SET key 2"), ["OK"]);
        Replica { link, door, port }
    }

    /// The server comes and asks for data; what it says to that, and its connection.
    fn asked(&self) -> (String, Client) {
        let mut asking = Client(BufReader::new(self.door.accept().unwrap().0));
        asking.0.get_ref().set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        loop {
            let mut words = Vec::new();
            asking.reply(&mut words);
            if words[0] == "PSYNC" {
                return (words.join(" "), asking);
            }
            asking.0.get_mut().write_all(b"+OK\r\n").unwrap();
        }
    }
}

/// It may lead already: who leads again beside it would take writes that are lost.
#[test]
fn who_was_asked_to_lead_has_all_the_time() {
    let folder = Folder::new("failover-late");
    let server = Server::in_folder(&folder, &[]);
    let mut replica = Replica::of(&server);
    let has_all = b"*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$7\r\n1000000\r\n";
    replica.link.0.get_mut().write_all(has_all).unwrap();
    until("it has everything", || !server.ask("INFO replication")[0].contains(",offset=0,"));
    let port = replica.port;
    assert_eq!(server.ask(&format!("FAILOVER TO 127.0.0.1 {port} TIMEOUT 300")), ["OK"]);
    let _asked = replica.asked();
    std::thread::sleep(Duration::from_millis(600));
    assert!(server.ask("INFO replication")[0].contains("failover-in-progress"));
    assert_eq!(server.ask("ROLE")[0], "slave");
}

/// One that lacks something and leads nevertheless sends all of its data, which may take long or come to nothing.
#[test]
fn who_sends_a_copy_leads() {
    let folder = Folder::new("failover-copy");
    let server = Server::in_folder(&folder, &[]);
    let replica = Replica::of(&server);
    let port = replica.port;
    assert_eq!(server.ask(&format!("FAILOVER TO 127.0.0.1 {port} FORCE TIMEOUT 1")), ["OK"]);
    let (words, mut link) = replica.asked();
    assert!(words.ends_with(" FAILOVER"), "{words}");
    let head = format!("+FULLRESYNC {} 5\r\n", "a".repeat(40));
    link.0.get_mut().write_all(head.as_bytes()).unwrap();
    // A client that writes is told where it is, and does not wait.
    assert_eq!(server.ask("SET key 3"), ["READONLY You can't write against a read only replica."]);
    drop(link);
    let (words, _link) = replica.asked();
    assert!(!words.ends_with(" FAILOVER"), "{words}");
    assert_eq!(server.ask("ROLE")[0], "slave");
}

#[test]
fn a_failover_leaves_the_pause_of_clients_as_it_was() {
    let folder = Folder::new("failover-pause");
    let server = Server::in_folder(&folder, &[]);
    let _replica = Replica::of(&server);
    assert_eq!(server.ask("CLIENT PAUSE 1000000 WRITE"), ["OK"]);
    assert_eq!(server.ask("FAILOVER"), ["OK"]);
    assert_eq!(server.ask("FAILOVER ABORT"), ["OK"]);
    let mut writer = server.connect();
    writer.0.get_ref().set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    writer.0.get_mut().write_all(b"SET key 3\r\n").unwrap();
    assert!(writer.0.fill_buf().is_err(), "it is held back");
    assert_eq!(server.ask("CLIENT UNPAUSE"), ["OK"]);
    until("it goes on", || server.ask("GET key") == ["3"]);
}
