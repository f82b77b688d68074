//! The Sentinel port: its replies, its events and its logins.

use std::time::{Duration, Instant};

use larder_testing::{Client, PATIENCE, Peer, Reply, Server, Setup, until};

use super::{ADDRESS, FORWARD, READER, SENTINEL, replies, start};
use crate::harness::larder;

fn address_of(node: &Server) -> String {
    format!("127.0.0.1 {}", node.port + FORWARD)
}

/// Connects, and waits until the Sentinel knows so many working replicas and as many other Sentinels.
fn informed(port: u16, others: usize) -> Client {
    let counts = format!("slaves={others},sentinels={}", others + 1);
    until(&counts, || {
        Client::to(port).try_ask("INFO sentinel").is_ok_and(|it| it.contains(&counts))
    });
    let mut client = Client::to(port);
    until("the replicas are in sync", || {
        let replicas = client.ask("SENTINEL REPLICAS mymaster");
        replicas.array().iter().all(|replica| replica["master-link-status"] == "ok")
    });
    client
}

/// The bytes of a reply without what differs from server to server: lengths, numbers, addresses and IDs.
fn shape(client: &mut Client, line: &str) -> Vec<String> {
    let mut frame = Vec::new();
    client.send(line);
    let _: Reply = client.try_read_frame(&mut frame).unwrap();
    let of_line = |line: &str| match line.as_bytes() {
        [b'*' | b'%' | b'>', ..] | b"$-1" => line.to_owned(),
        id if id.len() == 40 && id.iter().all(u8::is_ascii_hexdigit) => "ID".to_owned(),
        _ => line.replace(|it: char| it.is_ascii_digit(), ""),
    };
    String::from_utf8(frame).unwrap().lines().map(of_line).collect()
}

#[test]
#[ignore = "needs Redis 7.4"]
fn replies_have_the_shapes_of_a_real_sentinel() {
    let redis = Setup::peer(Peer::Redis74);
    let primary = redis.clone().option("repl-diskless-sync-delay", 0).start();
    let _replica = redis.start_replica_of(&primary);
    let lines = format!("sentinel monitor mymaster 127.0.0.1 {} 2", primary.port);
    let setup = redis.config(&lines).args(&["--sentinel"]);
    let sentinels = [setup.start(), setup.start()];
    let nodes = start(larder().cluster(1, 1));
    let [mut real, mut ours] =
        [sentinels[0].port, nodes[0].port + SENTINEL].map(|it| informed(it, 1));
    until("the Sentinels are connected", || {
        !real.ask("SENTINEL SENTINELS mymaster").contains("disconnected")
    });
    let named = ["GET-MASTER-ADDR-BY-NAME", "MASTER", "REPLICAS", "SLAVES", "SENTINELS"];
    let named =
        named.map(|it| format!("SENTINEL {it} mymaster; SENTINEL {it} other; SENTINEL {it}"));
    let others = "SENTINEL MASTERS; SENTINEL MYID; SENTINEL CKQUORUM other; SENTINEL FAILOVER other; SENTINEL NOTHING; ROLE; \
                  INFO sentinel; PING; GET a; SELECT 0; CLIENT SETNAME a; CLIENT SETINFO LIB-NAME a; SUBSCRIBE a; PING; UNSUBSCRIBE";
    for version in [2, 3] {
        for line in format!("HELLO {version}; {}; {others}", named.join("; ")).split("; ") {
            assert_eq!(shape(&mut ours, line), shape(&mut real, line), "{line} in RESP{version}");
        }
    }
}

#[test]
#[ignore = "needs several servers"]
fn subscribers_hear_of_a_planned_failover_and_of_nothing_that_is_published() {
    let nodes = start(larder().option("cluster-manual-failover-timeout", 60_000).cluster(1, 1));
    let mut clients = [0, 1].map(|at| informed(nodes[at].port + SENTINEL, 1));
    assert_eq!(
        clients[0].ask("SENTINEL REPLICAS mymaster")[0]["port"],
        (nodes[1].port + READER).to_string()
    );
    assert!(clients[0].ask_error("SENTINEL CKQUORUM mymaster").contains("needs keepers"));
    let mut listener = Client::to(nodes[1].port + SENTINEL);
    listener.ask("PSUBSCRIBE +switch-*");
    // No node fails, so nothing may arrive on this channel between the switches.
    listener.ask("SUBSCRIBE +sdown");
    assert_eq!(nodes[1].ask("PUBLISH +switch-master forged"), 0);
    assert!(clients[1].ask_error("PUBLISH +switch-master forged").contains("unknown command"));
    // Node 0 is asked as the primary, and then as the replica.
    for (old, new) in [(0, 1), (1, 0)] {
        until("the failover begins", || clients[0].ask_any("SENTINEL FAILOVER mymaster") == "OK");
        let (old, new) = (address_of(&nodes[old]), address_of(&nodes[new]));
        assert_eq!(listener.read()[3], format!("mymaster {old} {new}"));
        until("both name it", || {
            nodes.iter().all(|node| {
                Client::to(node.port + SENTINEL).try_ask(ADDRESS).is_ok_and(|it| it.text() == new)
            })
        });
    }
}

#[test]
#[ignore = "needs several servers"]
fn the_successor_is_named_when_the_former_primary_has_closed_its_clients_or_is_overdue() {
    let nodes = start(larder().option("cluster-manual-failover-timeout", 60_000).cluster(1, 1));
    let mut asking = informed(nodes[1].port + SENTINEL, 1);
    let mut listener = Client::to(nodes[1].port + SENTINEL);
    listener.ask("SUBSCRIBE +switch-master");
    let (mut writer, mut reader) =
        (Client::to(nodes[0].port + FORWARD), Client::to(nodes[1].port + READER));
    writer.ask("INCR count");
    reader.ask("PING");
    let begun = Instant::now();
    until("the failover begins", || asking.ask_any("SENTINEL FAILOVER mymaster") == "OK");
    until("the successor is named", || asking.ask(ADDRESS).text() == address_of(&nodes[1]));
    let is_overdue = begun.elapsed() > Duration::from_secs(3);
    assert!(writer.try_ask("INCR count").is_err() || is_overdue, "the former primary still writes");
    assert!(listener.read()[2].text().ends_with(&address_of(&nodes[1])));
    assert!(reader.try_ask("PING").is_ok() || is_overdue, "a planned failover has closed a reader");

    // A frozen primary closes nothing, and with the kit's node timeout it does not count as failed either.
    until("the former primary opens its port again", || {
        Client::try_to(nodes[0].port + FORWARD).is_ok()
    });
    let mut reader = Client::to(nodes[0].port + READER);
    reader.ask("PING");
    nodes[1].signal("-STOP").unwrap();
    nodes[0].ask("CLUSTER FAILOVER TAKEOVER");
    assert!(reader.is_closed());
    assert_eq!(Client::to(nodes[0].port + SENTINEL).ask(ADDRESS).text(), address_of(&nodes[0]));
}

#[test]
#[ignore = "needs several servers"]
fn a_crash_is_followed_by_a_quick_failover_and_a_lone_survivor_names_no_primary() {
    crash_two_of_three_nodes(PATIENCE);
}

#[test]
#[ignore = "measures time"]
fn timed_a_crash_costs_sentinel_clients_at_most_one_and_a_half_seconds() {
    crash_two_of_three_nodes(Duration::from_millis(1500));
}

fn crash_two_of_three_nodes(outage_max: Duration) {
    let mut nodes = start(larder().option("cluster-node-timeout", 15_000).cluster(1, 2));
    until("all know that", || nodes.iter().all(|node| !node.ask("CLUSTER ROSTER").is_nil()));
    let mut listener = informed(nodes[1].port + SENTINEL, 2);
    listener.ask("SUBSCRIBE +switch-master");
    nodes[0].connect().pipeline(["SET count 1", "WAIT 2 0"]);
    let mut readers = [1, 2].map(|at| Client::to(nodes[at].port + READER));
    readers.iter_mut().for_each(|reader| _ = reader.ask("PING"));
    nodes[0].kill().unwrap();
    let killed = Instant::now();
    let event = listener.read()[2].text();
    let new = (1..3).find(|at| event.ends_with(&address_of(&nodes[*at]))).unwrap();
    assert_eq!(Client::to(nodes[new].port + FORWARD).ask("INCR count"), 2);
    let took = killed.elapsed();
    assert!(took < outage_max, "{took:?}");
    assert!(readers[new - 1].is_closed());
    assert_eq!(readers[2 - new].ask("PING"), "PONG");

    let replicas = Client::to(nodes[1].port + SENTINEL).ask("SENTINEL REPLICAS mymaster");
    let sibling = (nodes[3 - new].port + READER).to_string();
    assert!(replicas.array().iter().any(|it| it["port"] == sibling), "{replicas}");

    let [mut client, mut asking] = [0, 1].map(|_| Client::to(nodes[new].port + SENTINEL));
    nodes[3 - new].kill().unwrap();
    until("no replica is offered", || {
        client
            .ask("SENTINEL REPLICAS mymaster")
            .array()
            .iter()
            .all(|it| it["flags"].contains("disconnected"))
    });
    until("it is in doubt, and closes who asks", || asking.try_ask_any(ADDRESS).is_err());
    assert_eq!(client.ask("SENTINEL MASTER mymaster")["flags"], "s_down,master");
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_can_refuse_promotion_and_be_unlisted() {
    let nodes = start(larder().option("replica-priority", 10).cluster(1, 1));
    until("the log warns", || nodes[1].log().contains("replica-priority 10 has no effect"));
    let mut clients = [0, 1].map(|at| informed(nodes[at].port + SENTINEL, 1));
    let mut await_priorities = |wanted: &[&str]| {
        until("the list follows the options", || {
            let replicas = clients[0].ask("SENTINEL REPLICAS mymaster");
            replicas.array().iter().map(|it| it["slave-priority"].text()).collect::<Vec<_>>()
                == wanted
        });
    };
    await_priorities(&["100"]);
    nodes[1].ask("CONFIG SET replica-priority 0");
    await_priorities(&["0"]);
    nodes[1].ask("CONFIG SET replica-announced no");
    await_priorities(&[]);
    until("the primary finds no successor", || {
        clients[0].ask_any("SENTINEL FAILOVER mymaster").text().contains("NOGOODSLAVE")
    });
    assert!(clients[1].ask_error("SENTINEL FAILOVER mymaster").contains("cannot take over"));

    nodes[1].ask("CONFIG SET sentinel-port 0");
    until("the priority is ignored", || !nodes[1].ask("CLUSTER NODES").contains("nofailover"));
}

#[test]
fn a_login_is_needed_unless_look_ups_are_anonymous() {
    let nodes = start(larder().password("secret").option("forward-announce-port", 7).cluster(1, 0));
    let connect = || Client::to(nodes[0].port + SENTINEL);
    nodes[0].ask("ACL SETUSER app on >word +@all -@admin");
    nodes[0].ask(["CONFIG", "SET", "user-limits", "app max-connections=1"]);
    let mut client = connect();
    assert!(client.ask_error(ADDRESS).starts_with("NOAUTH"));
    client.ask("AUTH app word");
    assert_eq!(client.ask(ADDRESS).text(), "127.0.0.1 7");
    assert!(client.ask_error("SENTINEL FAILOVER mymaster").starts_with("NOPERM"));
    assert!(connect().ask_error("AUTH app word").contains("max-connections"));

    nodes[0].ask(["CONFIG", "SET", "sentinel-anonymous", "yes", "sentinel-names", "one two"]);
    let mut client = connect();
    assert_eq!(client.ask("HELLO 3")["mode"], "sentinel");
    // No invalidation may follow, since it would show the name of a key.
    assert_eq!(client.ask("CLIENT TRACKING ON BCAST"), "OK");
    nodes[0].ask("SET private 1");
    assert_eq!(
        replies(&mut client, "ROLE; SENTINEL GET-MASTER-ADDR-BY-NAME two"),
        "[sentinel [one two]]; [127.0.0.1 7]"
    );
    for line in ["SENTINEL FAILOVER one", "GET a", "CLIENT LIST", &format!("SUBSCRIBE {:099}", 0)] {
        assert!(client.ask_error(line).starts_with("NOAUTH"), "{line}");
    }
    assert!(Client::to(nodes[0].port).ask_error("INFO").starts_with("NOAUTH"));
    client.ask("AUTH secret");
    assert!(client.ask_error("SENTINEL FAILOVER one").starts_with("NOGOODSLAVE"));
}
