//! A core among real redis-server processes: it joins their cluster, is shown as connected, votes, is elected, and answers
//! queries as they do. Needs redis-server 7.0 and some twenty seconds:
//!
//! `cargo test -p larder-cluster --test interop -- --ignored`
//!
//! `LARDER_INTEROP_SERVER` names another program, such as valkey-server.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test stops where it is surprised"
)]

mod driver;

use driver::Node;
use larder_cluster::membership::{Asker, Command, FailoverKind, Query, Value};
use larder_testing::{Folder, Peer, Reply, Server, Setup, free_port};

fn redis() -> Setup {
    let program = std::env::var("LARDER_INTEROP_SERVER").unwrap_or_else(|_| Peer::Redis70.server());
    Setup::new(program).cluster_enabled().option("cluster-node-timeout", 1000)
}

/// The line about a node in a server's CLUSTER NODES.
fn line_of(server: &Server, id: &str) -> Option<String> {
    server.ask("CLUSTER NODES").text().lines().find(|line| line.starts_with(id)).map(str::to_owned)
}

/// Three primaries that serve all slots, and a core that has joined them.
fn cluster() -> (Vec<Server>, Node) {
    let servers = redis().cluster(3, 0).start().nodes;
    let mut node = Node::start(free_port(), None);
    // The core is greeted by a real node.
    assert_eq!(servers[0].ask(format!("CLUSTER MEET 127.0.0.1 {}", node.port)).text(), "OK");
    let id = node.id();
    node.run_until("the core is a member", |node| {
        let connected = |server: &Server| {
            let line = line_of(server, &id).unwrap_or_default();
            line.contains(" master - ") && line.contains(" connected")
        };
        let info = node.query(&Query::Info);
        let Value::Verbatim(info) = info else { panic!("{info:?}") };
        servers.iter().all(connected)
            && info.contains("cluster_state:ok")
            && servers.iter().all(|server| server.ask("CLUSTER INFO").contains("cluster_state:ok"))
    });
    (servers, node)
}

fn follow(node: &mut Node, primary: &Server) {
    node.command(Command::Replicate(primary.id())).unwrap();
    let id = node.id();
    node.run_until("the core is a replica in step", |node| {
        let line = line_of(primary, &id).unwrap_or_default();
        node.data.primary_link_up && line.contains(&format!(" slave {}", primary.id()))
    });
}

#[test]
#[ignore = "needs Redis 7.0"]
fn the_core_is_elected_and_votes() {
    let (mut servers, mut node) = cluster();
    let primary = servers.remove(0);
    follow(&mut node, &primary);
    let (id, old) = (node.id(), primary.id());

    let mut primary = primary;
    primary.kill().unwrap();
    let took = node.run_until("the core is elected", |_| {
        let line = line_of(&servers[0], &id).unwrap_or_default();
        line.contains(" master - ") && line.contains(" 0-5460")
    });
    println!("elected by two redis-servers after {took:?}");

    // Of three voters one dies now, so the other's and the core's vote are both needed.
    let replica = redis().start();
    replica.ask(format!("CLUSTER MEET 127.0.0.1 {}", servers[1].port));
    let doomed = servers[0].id();
    node.run_until("the replica knows its primary", |_| line_of(&replica, &doomed).is_some());
    // Only once: each CLUSTER REPLICATE restarts the sync.
    replica.ask(format!("CLUSTER REPLICATE {doomed}"));
    node.run_until("the replica is in step", |_| {
        replica.ask("INFO replication").contains("master_link_status:up")
            && line_of(&servers[1], &replica.id()).is_some_and(|line| line.contains(&doomed))
    });
    node.run_until("the core knows the replica", |node| {
        let Value::Verbatim(nodes) = node.query(&Query::Nodes(Asker::default())) else {
            return false;
        };
        nodes.contains(&format!(" slave {doomed}"))
    });
    // The replica must know the core to ask for its vote.
    node.run_until("the replica knows the core", |_| {
        line_of(&replica, &id).is_some_and(|line| line.contains(" connected 0-5460"))
    });
    servers[0].kill().unwrap();
    let successor = replica.id();
    node.run_until("a redis-server is elected with the core's vote", |_| {
        line_of(&servers[1], &successor).is_some_and(|line| line.contains(" master - "))
    });
    assert!(node.log.iter().any(|line| line.contains("Failover auth granted to")));

    // The first primary comes back with its nodes.conf and learns who replaced it.
    primary.restart().unwrap();
    node.run_until("the old primary follows the core", |_| {
        line_of(&primary, &old).is_some_and(|line| line.contains(&format!("slave {id}")))
    });
}

#[test]
#[ignore = "needs Redis 7.0"]
fn manual_failovers_work_with_a_real_primary() {
    let (servers, mut node) = cluster();
    follow(&mut node, &servers[0]);
    let id = node.id();
    node.command(Command::Failover(FailoverKind::Coordinated)).unwrap();
    let took = node.run_until("the core takes over", |_| {
        servers.iter().all(|server| {
            line_of(server, &id)
                .is_some_and(|line| line.contains(" master - ") && line.contains(" 0-5460"))
        })
    });
    println!("coordinated failover after {took:?}");
    let old = servers[0].id();
    node.run_until("the old primary follows", |node| {
        let Value::Verbatim(nodes) = node.query(&Query::Nodes(Asker::default())) else {
            return false;
        };
        nodes.contains(&format!(" slave {id}")) && nodes.contains(&old)
    });
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_broken_replication_link_is_no_reason_for_an_election() {
    let (servers, mut node) = cluster();
    follow(&mut node, &servers[0]);
    for _ in 0..3 {
        assert_eq!(servers[0].ask("CLIENT KILL TYPE replica"), Reply::Integer(1));
        node.run_until("the link breaks", |node| !node.data.primary_link_up);
        node.run_until("the link stands again", |node| node.data.primary_link_up);
    }
    let elections = node.log.iter().filter(|line| line.contains("election"));
    assert_eq!(elections.count(), 0, "{}", node.log.join("\n"));
}

/// What RESP2 makes of a value.
fn resp2(value: Value) -> Reply {
    match value {
        Value::Null => Reply::Nil,
        Value::Int(number) => Reply::Integer(number),
        Value::Text(text) | Value::Verbatim(text) => Reply::Bulk(text.into()),
        Value::List(list) => Reply::Array(list.into_iter().map(resp2).collect()),
        Value::Map(map) => Reply::Array(
            map.into_iter()
                .flat_map(|(name, value)| [Reply::Bulk(name.into()), resp2(value)])
                .collect(),
        ),
    }
}

/// Drops what two nodes rightly see differently: times, offsets, counts, and the order of nodes.
fn comparable(reply: Reply) -> Reply {
    match reply {
        Reply::Array(mut list) => {
            for at in 1..list.len() {
                if matches!(list[at - 1].as_str(), Some("replication-offset" | "create-time")) {
                    list[at] = Reply::Nil;
                }
            }
            let mut list: Vec<Reply> = list.into_iter().map(comparable).collect();
            if list.iter().all(|item| matches!(item, Reply::Array(_))) {
                list.sort();
            }
            Reply::Array(list)
        }
        other => other,
    }
}

/// Valkey 9 adds the shard's id to each entry of CLUSTER SHARDS, Redis does not.
fn without_shard_ids(reply: Reply) -> Reply {
    let Reply::Array(mut shards) = reply else { panic!("{reply:?}") };
    for shard in &mut shards {
        if let Reply::Array(fields) = shard
            && fields.first().and_then(Reply::as_str) == Some("slots")
        {
            fields.truncate(4);
        }
    }
    Reply::Array(shards)
}

/// A line of CLUSTER NODES without times and `myself`, which depend on who is asked.
fn comparable_lines(nodes: &str) -> Vec<String> {
    let mut lines: Vec<String> = nodes
        .lines()
        .map(|line| {
            let line = line.replace("myself,", "");
            let mut words: Vec<&str> = line.split(' ').collect();
            words[4] = "ping";
            words[5] = "pong";
            words.join(" ")
        })
        .collect();
    lines.sort();
    lines
}

#[test]
#[ignore = "needs Redis 7.0"]
fn queries_are_answered_as_by_a_real_node() {
    let (servers, mut node) = cluster();
    follow(&mut node, &servers[0]);
    let id = node.id();
    node.run_until("all know the replica's offset", |_| {
        servers.iter().all(|server| {
            let slots = server.ask("CLUSTER SLOTS");
            format!("{slots:?}").contains(&id)
        })
    });
    let theirs = servers[1].ask("CLUSTER NODES");
    let ours = resp2(node.query(&Query::Nodes(Asker::default()))).text();
    assert_eq!(comparable_lines(&ours), comparable_lines(&theirs.text()));
    for (command, query) in [
        ("CLUSTER SLOTS", Query::Slots(Asker::default())),
        ("CLUSTER SHARDS", Query::Shards(Asker::default())),
    ] {
        let ours = comparable(resp2(node.query(&query)));
        assert_eq!(ours, comparable(without_shard_ids(servers[1].ask(command))), "{command}");
    }
    let names = |info: &str| -> Vec<String> {
        let names =
            info.lines().filter_map(|line| line.split_once(':')).map(|(name, _)| name.to_owned());
        names.filter(|name| !name.contains("_stats_messages_")).collect()
    };
    let ours = resp2(node.query(&Query::Info)).text();
    let mut theirs = names(&servers[1].ask("CLUSTER INFO").text());
    if std::env::var("LARDER_INTEROP_SERVER").is_ok() {
        // Newer servers tell more.
        theirs.retain(|name| names(&ours).contains(name));
    }
    // Larder also has the fields of newer servers.
    let mut ours = names(&ours);
    ours.retain(|name| theirs.contains(name));
    assert_eq!(ours, theirs);
    let primary = servers[0].id();
    let ours =
        resp2(node.query(&Query::Replicas { primary: primary.clone(), asker: Asker::default() }));
    let Reply::Array(theirs) = servers[1].ask(format!("CLUSTER REPLICAS {primary}")) else {
        panic!()
    };
    let Reply::Array(ours) = ours else { panic!() };
    let lines = |list: &[Reply]| {
        comparable_lines(&list.iter().map(Reply::text).collect::<Vec<_>>().join("\n"))
    };
    assert_eq!(lines(&ours), lines(&theirs));
}

#[test]
#[ignore = "needs Redis 7.0"]
fn messages_reach_both_kinds() {
    let (servers, mut node) = cluster();
    assert_eq!(servers[2].ask("PUBLISH news hello"), Reply::Integer(0));
    node.run_until("the message arrives", |node| !node.delivered.is_empty());
    assert_eq!(node.delivered, [(b"news".to_vec(), b"hello".to_vec())]);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn nodes_conf_passes_from_one_kind_to_the_other() {
    let (mut servers, mut node) = cluster();
    let (id, port) = (node.id(), node.port);
    let in_file = |node: &Node| servers.iter().all(|server| node.nodes_conf.contains(&server.id()));
    node.run_until("the file names all nodes", in_file);
    let text = node.nodes_conf.clone();
    drop(node);

    let folder = Folder::new("bus");
    folder.file("nodes.conf", &text);
    let successor = redis().port(port).dir(&folder.0).start();
    assert_eq!(successor.id(), id);
    let mut old = servers.remove(0);
    let (old_id, old_port) = (old.id(), old.port);
    old.kill().unwrap();
    let mut node =
        Node::start(old_port, Some(std::fs::read_to_string(old.path("nodes.conf")).unwrap()));
    assert_eq!(node.id(), old_id);
    node.run_until("both are known again under their ids", |_| {
        let connected = |server: &Server, id: &str| {
            let line = line_of(server, id).unwrap_or_default();
            line.contains("master - ") && line.contains(" connected")
        };
        connected(&servers[0], &id)
            && connected(&servers[0], &old_id)
            && connected(&successor, &old_id)
            && successor.ask("CLUSTER INFO").contains("cluster_state:ok")
    });
}
