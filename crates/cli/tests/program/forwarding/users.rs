//! Users keep their rights on other nodes; links use TLS; members that know no forwarding.

use std::time::{Duration, Instant};

use larder_testing::{Peer, free_ports};

use super::{Cluster, Folder, Plain, ask, until};
use crate::harness::memcached::Memcached;
use crate::harness::tls::with_tls;
use crate::harness::{larder, run};
use crate::user_limits::user_figure;

#[test]
#[ignore = "needs several servers"]
fn a_link_acts_as_its_clients_user_only_with_a_rule_of_its_own() {
    let cluster = Cluster::of_two(0, &["--masteruser", "link", "--masterauth", "secret"]);
    for at in 0..2 {
        cluster[at].ask("ACL SETUSER link on >secret +@all ~none");
        cluster[at].ask("ACL SETUSER app on >pw ~a ~{a}* +get +set +eval");
    }
    cluster[0].ask("ACL SETUSER lonely on >pw ~* +@all");
    let mut client = cluster.connect(0);
    client.expect_in_last("AUTH app pw; SET a 1", "masteruser needs +client|forwarding");
    cluster[0].ask("ACL SETUSER link +client|forwarding");
    cluster[1].ask("ACL SETUSER link -@all +client|forwarding");
    until("the refusal is forgotten", || client.ask_any("SET a 1") == "OK");
    client.expect("GET d", "NOPERM No permissions to access a key");
    client.expect_in_last("EVAL \"return redis.call('GET', 'd')\" 1 a", "ACL failure in script");
    client.expect("EVAL \"return redis.call('GET', KEYS[1])\" 1 a", "1");
    // The user has no right to ASKING.
    cluster[0].ask(format!("CLUSTER SETSLOT 15495 IMPORTING {}", cluster[1].id()));
    cluster[1].ask(format!("CLUSTER SETSLOT 15495 MIGRATING {}", cluster[0].id()));
    client.expect("SET {a}new 2; GET a; GET {a}new", "OK; 1; 2");
    assert_eq!(cluster[0].ask("CLUSTER COUNTKEYSINSLOT 15495"), 1);
    client.expect_in_last("AUTH lonely pw; GET a", "User lonely does not exist");
    client.expect_in_last("CLIENT FORWARDING default", "NOPERM");
}

#[test]
#[ignore = "needs several servers"]
fn links_use_tls_host_names_and_the_password() {
    let (folder, first) = (Folder::new("forward-tls"), free_ports(6));
    let path = |name: &str| folder.path(name).display().to_string();
    assert!(run(&["tls-init", &path("")]).status.success());
    let common = larder().port(first).password("pw").args(&[
        "--tls-cluster",
        "yes",
        "--cluster-announce-ip",
        "localhost",
    ]);
    let with_ports = |number, node| {
        let port = first + u16::try_from(number).unwrap();
        with_tls(node, &folder.0, port + 2)
            .option("forward-port", port + 4)
            .option("cluster-port", port + 10_000)
    };
    let cluster = common.cluster(2, 0).each(with_ports).start();
    let mut client = Plain::to(first + 4);
    client.expect("GET a; AUTH pw", "NOAUTH Authentication required.; OK");
    client.expect("MSET a 1 b 2; SETRANGE a 3000000 x", "OK; 3000001");
    assert_eq!(client.ask("GET a").len(), 3_000_001);
    assert!(cluster[1].ask("CLIENT LIST").contains(format!("laddr=127.0.0.1:{}", first + 3)));
}

#[test]
#[ignore = "needs Valkey 9.1"]
fn valkey_serves_forwarded_requests_but_no_scripts_of_limited_users() {
    let valkey = Peer::Valkey91.server();
    let first = free_ports(3);
    let _cluster = larder()
        .port(first)
        .cluster(2, 0)
        .node(0, |node| node.option("forward-port", first + 2))
        .node(1, |node| node.program(valkey))
        .start();
    ask(first, "ACL SETUSER app on >pw ~a +@all");
    let mut client = Plain::to(first + 2);
    client.expect("MSET a 1 b 2; DBSIZE; EVAL \"return 1\" 1 a", "OK; 2; 1");
    client.expect("SCAN 0; SCAN 8192", "[8192 [b]]; [0 [a]]");
    // Valkey would answer these for its own shard alone, and cannot bound the size of an operand.
    let scan = "EVAL \"return redis.call('SCAN', 0)\" 1 a";
    client.expect_in_last(scan, "a script that may call a command for all shards");
    client.expect_in_last("SUNION c d", "to combine sets of several slots");
    client.expect_in_last("BLPOP d c 0", "to pop from lists of several slots");
    let mut blocked = Plain::to(first + 2);
    let id = blocked.ask("CLIENT ID");
    blocked.send("BLPOP d 0");
    until("it is blocked", || ask(first + 1, "INFO clients").contains("blocked_clients:1"));
    client.expect_in_last(&format!("CLIENT UNBLOCK {id}"), "does not run Larder");
    client.expect("RPUSH d job", "1");
    assert_eq!(blocked.next(), "[d job]");
    let mut listener = Plain::to(first + 1);
    listener.expect("SUBSCRIBE news; PSUBSCRIBE n*", "[subscribe news 1]; [psubscribe n* 2]");
    client.expect("PUBSUB NUMSUB news; PUBSUB NUMPAT", "[news 1]; 1");
    client.expect("AUTH app pw; GET a; GET d", "OK; 1; NOPERM No permissions to access a key");
    client.expect_in_last("EVAL \"return 1\" 1 a", "does not accept CLIENT FORWARDING");
}

#[test]
#[ignore = "needs several servers"]
fn a_forwarded_request_counts_once_against_its_user() {
    let cluster = Cluster::of_two(0, &["--user", "app", "on", ">pw", "~*", "+@all"]);
    // At the owner, these limits would stop the link, or let its requests take minutes.
    let strict = "app max-connections=1 max-rate=1 default max-connections=1 max-rate=1";
    assert_eq!(cluster[0].ask("CONFIG SET user-limits \"app max-rate=500\""), "OK");
    assert_eq!(cluster[1].ask(format!("CONFIG SET user-limits \"{strict}\"")), "OK");
    let mut direct = Plain::to(cluster.first + 1);
    direct.expect("AUTH app pw", "OK");
    let (mut client, begun) = (cluster.connect(0), Instant::now());
    client.expect("AUTH app pw", "OK");
    client.expect_in_last(&["INCR a", "INCR b"].repeat(100).join("; "), "100");
    assert!(begun.elapsed() >= Duration::from_millis(290), "50 requests are a burst");
    let figures = [0, 1].map(|at| {
        let info = cluster[at].ask("INFO userstats");
        ["connections", "requests"].map(|field| user_figure(&info.text(), "app", field))
    });
    assert_eq!(figures, [[1, 201], [1, 1]]);
}

#[test]
#[ignore = "needs several servers"]
fn the_documented_replication_user_can_do_all_that_nodes_need() {
    let mut lines = include_str!("../../../../../docs/reference/security.md").lines();
    let rule = lines.find_map(|line| line.strip_prefix("user replication ")).unwrap();
    let login = ["--masteruser", "replication", "--masterauth", "a-long-password"];
    let options: Vec<&str> =
        ["--user", "replication"].into_iter().chain(rule.split(' ')).chain(login).collect();
    let cluster = Cluster::start(&["0 16383", ""], 1, &options);
    let library = "#!lua name=own\\nredis.register_function('one', function() return 1 end)";
    assert_eq!(cluster[0].ask(format!("FUNCTION LOAD \"{library}\"")), "own");
    assert_eq!(cluster[0].ask("SET a moved"), "OK");
    cluster.move_slot(super::SLOT_OF_A, 0, 1);
    cluster.connect(0).expect("GET a; FCALL one 1 a", "moved; 1");
    for kill in ["SCRIPT KILL", "FUNCTION KILL"] {
        cluster.connect(0).expect_in_last(kill, "NOTBUSY");
    }
    let mut ports: Vec<Memcached> = cluster.nodes.iter().map(Memcached::of).collect();
    until("discovery lists all nodes", || {
        ports[0].ask("config get cluster").matches("127.0.0.1|127.0.0.1|").count() == 3
    });
    until("the replica has the key", || cluster[2].ask_any("DBSIZE") == 1);
    for request in ["REGION LINK 1", "CLUSTER MYID", "DBSIZE"] {
        assert_eq!(cluster[0].ask(format!("ACL DRYRUN replication {request}")), "OK");
    }
    (0..3).for_each(|at| assert_eq!(cluster[at].ask("ACL LOG"), "", "nothing was denied"));
}
