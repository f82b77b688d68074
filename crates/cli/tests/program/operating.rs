//! The `larder cluster` commands at work. `cargo xtask check operate` runs their main sequence under checking clients.

use std::fs;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_testing::{ClusterClient, Peer, free_port, until};

use crate::harness::nodes::check_all_the_time;
use crate::harness::operated::Operated;
use crate::harness::{PROGRAM, run};

#[test]
#[ignore = "needs several servers"]
fn status_names_the_risk_of_a_failover_and_rebalance_cures_it() {
    // The risk exists only where the primaries vote.
    let mut cluster = Operated::start("abcabc", "cluster-balance no");
    cluster.expect(
        "create @0 @1 @2 @3 @4 @5 --no-keepers --dry-run",
        0,
        &["Make", "nothing was changed"],
    );
    cluster.expect("status @0", 2, &["No cluster has been created"]);
    cluster.expect(
        "create @0 @1 @2 @3 @4 @5 --no-keepers --yes",
        0,
        &["healthy: 6 nodes, 3 shards, 3 zones"],
    );
    cluster.expect("create @5 @4 @3 @2 @1 @0 --no-keepers --yes", 0, &["Nothing to do"]);

    let failover = format!("failover @0 --from @{} --yes", cluster.primaries()[0]);
    cluster.expect(&failover, 0, &["Warning: Afterwards", "Done"]);
    cluster.expect(&failover, 0, &["Nothing to do"]);
    cluster.expect("status @3", 1, &["would not survive the loss of zone", "2 of the 3 primaries"]);
    let fields = [r#""verdict": "at risk""#, r#""kind": "zone_loss""#];
    let json = cluster.expect("status @3 --json", 1, &fields);
    assert_eq!(json.matches(r#""role": "replica""#).count(), 3);
    cluster.expect("rebalance @0 --yes", 0, &["Done. The cluster is healthy"]);

    let primaries = cluster.primaries();
    cluster.nodes[primaries[0]].kill().unwrap();
    cluster.nodes[primaries[1]].kill().unwrap();
    let seed = format!("@{}", primaries[2]);
    cluster.expect(&format!("status {seed}"), 2, &["No majority", "connection refused"]);
    let failover = |node: usize, flag| format!("failover {seed} --from @{node} --yes {flag}");
    cluster.expect(&failover(primaries[0], "--force"), 1, &["Nothing was changed", "--takeover"]);
}

#[test]
#[ignore = "needs several servers"]
fn three_nodes_become_one_shard_with_keepers_and_status_says_if_those_are_off() {
    let cluster = Operated::start("abc", "");
    let create = "create @0 @1 @2 --yes";
    cluster.expect(create, 0, &["healthy: 3 nodes, 1 shard, 3 zones, 3 keepers"]);
    cluster.expect(create, 0, &["Nothing to do"]);
    assert!(!cluster.expect("status @0", 0, &[]).contains("no keepers"));
    cluster.expect("keepers @0 off --yes", 0, &[]);
    cluster.expect("status @0", 1, &["The cluster has no keepers", "larder cluster keepers"]);
}

#[test]
#[ignore = "needs several servers"]
fn fix_completes_open_moves_without_losing_a_write() {
    // With keepers, no slot is ever open.
    let cluster = Operated::start("abc", "");
    cluster.expect("create @0 @1 @2 --no-keepers --yes", 0, &[]);
    let ends = Arc::new(AtomicBool::new(false));
    let load = check_all_the_time(cluster[0].port, 4, Arc::clone(&ends));
    let mut client = ClusterClient::to(cluster[0].port);
    let mut open = |key: &str, is_migrating: bool| {
        let (from, slot) = (cluster.owner(key), cluster[0].ask(format!("CLUSTER KEYSLOT {key}")));
        let (to, tagged) = ((from + 1) % 3, format!("{{{key}}}"));
        assert_eq!(client.ask(format!("MSET {tagged}a 1 {tagged}b 2")), "OK");
        assert_eq!(
            cluster[to].ask(format!("CLUSTER SETSLOT {slot} IMPORTING {}", cluster[from].id())),
            "OK"
        );
        if is_migrating {
            assert_eq!(
                cluster[from].ask(format!("CLUSTER SETSLOT {slot} MIGRATING {}", cluster[to].id())),
                "OK"
            );
        }
        let migrate = format!("MIGRATE 127.0.0.1 {} \"\" 0 60000", cluster[to].port);
        assert_eq!(cluster[from].ask(format!("{migrate} KEYS {tagged}a")), "OK");
        // An interrupted MIGRATE leaves a copy on the target, which the next write makes stale.
        assert_eq!(cluster[from].ask(format!("{migrate} COPY KEYS {tagged}b")), "OK");
        assert_eq!(cluster[from].ask(format!("INCR {tagged}b")), 3);
        if is_migrating { to } else { from }
    };
    let owners = [("key:0", open("key:0", true)), ("key:1", open("key:1", false))];
    cluster.expect("status @0", 1, &["is open; `larder cluster fix`"]);
    cluster.expect("fix @0 --yes", 0, &["Complete the move of slot", "Close slot"]);
    for (key, owner) in owners {
        assert_eq!(cluster[owner].ask(format!("MGET {{{key}}}a {{{key}}}b")), "1 3");
    }
    ends.store(true, Ordering::Release);
    assert!(load.join().unwrap() > 0);

    let owner = cluster.owner("b");
    assert_eq!(cluster[owner].ask("SET b kept"), "OK");
    assert_eq!(cluster[owner].ask("CLUSTER DELSLOTS 3300"), "OK");
    cluster.expect("fix @1 --yes", 0, &["Assign slot 3300"]);
    assert_eq!(cluster[owner].ask("GET b"), "kept");
    cluster.expect("fix @2 --yes", 0, &["Nothing to do"]);
}

#[test]
#[ignore = "needs several servers"]
fn fix_gives_up_a_dead_shard_only_when_told() {
    // Keepers wait for a node of the dead shard instead.
    let mut cluster = Operated::start("abc", "");
    cluster.expect("create @0 @1 @2 --no-keepers --yes", 0, &[]);
    cluster.nodes[2].kill().unwrap();
    cluster.expect("fix @0 --yes", 1, &["Node @2 is unreachable", "is down", "--accept-loss"]);
    cluster.expect(
        "fix @0 --yes --accept-loss",
        0,
        &["lost for good", "at risk: 2 nodes, 2 shards"],
    );
}

#[test]
#[ignore = "needs several servers"]
fn rebalance_separates_heavy_slots() {
    let cluster = Operated::start("abc", "");
    cluster.expect("create @0 @1 @2 --replicas 0 --yes", 0, &[]);
    let keys: Vec<String> =
        (0..).map(|n| format!("big:{n}")).filter(|key| cluster.owner(key) == 0).take(6).collect();
    for key in &keys {
        assert_eq!(cluster[0].ask(format!("SETRANGE {key} 1999999 x")), 2000000);
    }
    cluster.expect("rebalance @1 --yes", 0, &["Move"]);
    for node in 0..3 {
        assert_eq!(cluster[node].ask("DBSIZE"), 2);
    }
    cluster.expect("rebalance @1 --yes", 0, &["Nothing to do"]);
}

#[test]
#[ignore = "needs Redis 7.4"]
fn a_redis_shard_gives_up_its_keys_and_functions_and_can_return() {
    let redis = Peer::Redis74.server();
    let mut cluster = Operated::start("ab", "");
    cluster.add(&redis, "");
    assert_eq!(cluster[0].ask("CLUSTER ADDSLOTSRANGE 100 16383"), "OK");
    assert_eq!(cluster[2].ask("CLUSTER ADDSLOTSRANGE 0 99"), "OK");
    assert_eq!(cluster[2].ask(format!("CLUSTER MEET 127.0.0.1 {}", cluster[0].port)), "OK");
    until("the cluster serves", || {
        cluster.command("status @0").output().unwrap().status.code() == Some(1)
    });
    let library = r##""#!lua name=one\nredis.register_function('one', function() return 1 end)""##;
    assert_eq!(cluster[2].ask(format!("FUNCTION LOAD {library}")), "one");
    let key = (0..).map(|n| format!("k{n}")).find(|key| cluster.owner(key) == 2).unwrap();
    assert_eq!(cluster[2].ask(format!("SET {key} moved")), "OK");

    cluster.expect("remove @2 @2 --yes", 0, &["Move 100 slots", "1 node, 1 shard"]);
    assert_eq!(cluster[0].ask(format!("GET {key}")), "moved");
    assert_eq!(cluster[0].ask("FCALL one 0"), "1");
    cluster.expect("remove @2 @2 --yes", 0, &["Nothing to do"]);
    cluster.expect("add @0 @1 @2 --replica-of @0 --yes", 0, &["3 nodes, 1 shard"]);
    assert_eq!(cluster[2].ask("DBSIZE"), 1);
}

#[test]
#[ignore = "needs several servers"]
fn options_and_passwords_last_over_a_restart_by_command() {
    let mut cluster = Operated::start("ab", "requirepass old\nmasterauth old");
    cluster.expect("create @0 @1 --replicas 1 --yes -a old", 0, &[]);
    cluster.expect("config set @0 maxmemory 77mb timeout 300 --yes -a old", 0, &["(now '0')"]);
    let text =
        cluster.expect("rotate-password @0 --new-pass fresh --keep-old --yes -a old", 0, &[]);
    assert!(!text.contains("fresh"), "{text}");
    assert_eq!([cluster[1].ask("AUTH old"), cluster[1].ask("AUTH fresh")], ["OK", "OK"]);
    for _ in 0..2 {
        cluster.expect("rotate-password @0 --new-pass fresh --yes -a old", 0, &["Done"]);
    }

    let requests = cluster.folder.path("requests");
    let restart = |cluster: &Operated, rest: &str| {
        let exec = format!("echo {{port}} >> {requests:?}; {rest}");
        let mut command = cluster.command("restart @0 --yes -a fresh --exec");
        command.arg(exec).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    };
    let stop = format!("{PROGRAM} cli -h {{host}} -p {{port}} -a fresh shutdown");
    // The first run fails at its second node, and the next one continues there.
    let once = format!("[ $(wc -l < {requests:?}) = 1 ] && {stop}");
    for (exec, code) in [(once, 1), (stop, 0)] {
        let mut tool = restart(&cluster, &exec);
        until("the restart ends", || {
            for node in &mut cluster.nodes {
                if node.child.try_wait().unwrap().is_some() {
                    node.start_again().unwrap();
                }
            }
            tool.try_wait().unwrap().is_some()
        });
        assert_eq!(tool.wait().unwrap().code(), Some(code));
    }
    let ports = fs::read_to_string(&requests).unwrap();
    let ports: Vec<&str> = ports.lines().collect();
    assert!(ports.len() == 3 && ports[0] != ports[1] && ports[1] == ports[2], "{ports:?}");
    for node in &cluster.nodes {
        let mut client = node.connect();
        assert!(client.ask_error("AUTH old").starts_with("WRONGPASS"));
        assert_eq!(client.ask("AUTH fresh"), "OK");
        assert_eq!(client.ask("CONFIG GET maxmemory")[1], (77 << 20).to_string());
    }
}

#[test]
#[ignore = "needs several servers"]
fn options_and_passwords_change_on_nodes_that_cannot_write_their_files() {
    let cluster = Operated::start("ab", "requirepass old\nmasterauth old");
    cluster.expect("create @0 @1 --replicas 1 --yes -a old", 0, &[]);
    let logged_in = |node: usize, password: &str| {
        let mut client = cluster[node].connect();
        assert_eq!(client.ask(format!("AUTH {password}")), "OK");
        client
    };
    for node in 0..2 {
        // A folder in the file's place stops root too, which permissions would not.
        let info = logged_in(node, "old").ask("INFO server").text();
        let file = info.lines().find_map(|line| line.strip_prefix("config_file:")).unwrap();
        fs::remove_file(file).unwrap();
        fs::create_dir(file).unwrap();
    }
    for command in ["config set @0 timeout 300", "rotate-password @0 --new-pass fresh"] {
        cluster.expect(&format!("{command} --yes -a old"), 0, &["Done"]);
    }
    for node in 0..2 {
        assert!(cluster[node].ask_error("AUTH old").starts_with("WRONGPASS"));
        let mut client = logged_in(node, "fresh");
        assert_eq!(client.ask("CONFIG GET timeout")[1], "300");
        assert_eq!(client.ask("CONFIG GET masterauth")[1], "fresh");
    }
}

#[test]
#[ignore = "needs several servers"]
fn commands_work_over_tls_with_a_user_and_host_names() {
    let mut cluster = Operated::start("", "");
    let tls = cluster.folder.path("tls").display().to_string();
    assert!(run(&["tls-init", &tls]).status.success());
    let ports = [(); 2].map(|()| free_port());
    for port in ports {
        let lines = format!(
            "tls-port {port}\ntls-cluster yes\ntls-replication yes\ntls-cert-file {tls}/server.crt\n\
             tls-key-file {tls}/server.key\ntls-ca-cert-file {tls}/ca.crt\ntls-auth-clients no\n\
             user default off\nuser ops on >pw ~* &* +@all\nmasteruser ops\nmasterauth pw\ncluster-announce-ip localhost"
        );
        cluster.add(PROGRAM, &lines);
    }
    let [first, second] = ports.map(|port| format!("localhost:{port}"));
    let login = format!("--tls --cacert {tls}/ca.crt --user ops -a pw");
    cluster.expect(&format!("create {first} --yes {login}"), 0, &["1 shard"]);
    let mut client = cluster[0].connect();
    assert_eq!([client.ask("AUTH ops pw"), client.ask("SET foo bar")], [["OK"], ["OK"]]);
    cluster.expect(&format!("add {first} {second} --yes {login}"), 0, &["2 shards"]);
    assert!(client.ask_error("GET foo").starts_with("MOVED"));
    cluster.expect(&format!("status {first} --user ops -a pw"), 2, &["--tls"]);
}
