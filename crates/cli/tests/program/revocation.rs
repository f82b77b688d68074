//! Rights end when they are taken away, also for what a connection has begun before, and for the names of keys.

use larder_testing::{Client, Server, until};

use crate::harness::memcached::Memcached;
use crate::harness::{larder, run};

const BEGINNINGS: [&str; 5] = [
    "SUBSCRIBE pay:news",
    "PSUBSCRIBE pay:*",
    "SSUBSCRIBE pay:news",
    "CLIENT TRACKING ON BCAST PREFIX pay:",
    "MONITOR",
];
const PAYROLL: &str = "ACL SETUSER payroll reset on >pw ~pay:* &pay:* +@all";

fn begin(server: &Server, line: &str) -> Client {
    server.ask(PAYROLL);
    let mut client = server.connect();
    client.ask("HELLO 3 AUTH payroll pw");
    client.ask(line);
    client
}

/// Reads until the server closes the connection, or has answered a PING.
fn is_served(client: &mut Client) -> bool {
    let _ = client.try_send("PING");
    std::iter::from_fn(|| client.try_read_any().ok()).any(|reply| reply == "PONG")
}

#[test]
fn a_login_ends_what_the_new_user_may_not_hear() {
    let server = larder().option("acl-filter-listings", "yes").start();
    server.ask("ACL SETUSER guest on >pw ~news:* &news +@all -monitor");
    for line in BEGINNINGS {
        for (login, stays) in
            [("AUTH guest pw", false), ("HELLO 3 AUTH guest pw", false), ("AUTH payroll pw", true)]
        {
            let mut client = begin(&server, line);
            client.ask(login);
            assert_eq!(is_served(&mut client), stays, "{line}; {login}");
        }
    }
}

#[test]
fn a_change_of_the_user_ends_what_it_may_no_longer_hear() {
    let server = larder().option("acl-filter-listings", "yes").start();
    for line in BEGINNINGS {
        for (rules, stays) in [
            ("-@all +ping", false),
            ("resetkeys resetchannels -monitor", false),
            ("-get ~other &other", true),
        ] {
            let mut client = begin(&server, line);
            server.ask(format!("ACL SETUSER payroll {rules}"));
            assert_eq!(is_served(&mut client), stays, "{line}; {rules}");
        }
    }
}

#[test]
fn monitor_hides_the_keys_of_the_former_user_after_a_login() {
    let server = larder().option("acl-filter-listings", "yes").start();
    server.ask("ACL SETUSER guest on >pw ~news:* +@all");
    let mut client = begin(&server, "MONITOR");
    client.ask("AUTH guest pw");
    server.ask("SET pay:alice 1");
    let line = std::iter::repeat_with(|| client.read_any().text()).find(|it| it.contains("SET"));
    assert!(line.as_ref().is_some_and(|line| !line.contains("alice")), "{line:?}");
}

#[test]
#[ignore = "needs several servers"]
fn a_node_without_its_majority_lists_no_keys() {
    let setup = larder().option("cluster-node-timeout", 2000).option("appendonly", "yes");
    let mut nodes = setup.cluster(3, 0).start().nodes;
    let line = format!("cluster user set --yes {} app on >pw ~* +@all", nodes[0].address());
    let output = run(&line.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{output:?}");
    nodes[0].ask("SET b 1");
    nodes.truncate(1);
    let listings = [
        "KEYS *",
        "SCAN 0",
        "RANDOMKEY",
        "CLUSTER GETKEYSINSLOT 3300 1",
        "EVAL return(redis.call([[KEYS]],[[*]])) 0",
    ];
    // It is cut off while it runs, and then starts alone.
    for has_restarted in [false, true] {
        if has_restarted {
            nodes[0].restart().unwrap();
        }
        let mut client = nodes[0].connect();
        until("it takes the login", || client.ask_any("AUTH app pw") == "OK");
        until("it serves no key", || client.ask_any("GET b").is_error("CLUSTERDOWN"));
        // If it misses one node before the other, it still has its majority for a moment.
        until("it has lost its majority", || client.ask_any("KEYS *").is_error("CLUSTERDOWN"));
        for listing in listings {
            assert!(client.ask_error(listing).contains("down"), "{listing}");
        }
        let dump = Memcached::of(&nodes[0]).ask("lru_crawler metadump all");
        assert!(dump.starts_with("SERVER_ERROR") && dump.contains("down"), "{dump}");
        assert_eq!(client.ask("DBSIZE"), 1);
    }
}
