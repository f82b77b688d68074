//! Keepers and no-loss mode with real processes. `cargo xtask check partitions` adds faults of the network.

use std::fs;
use std::process::Command;
use std::time::Duration;

use larder_testing::{Client, Folder, Peer, free_ports, until};

use crate::harness::operated::Operated;
use crate::harness::refusal;
use crate::up::Up;

/// A cluster, and the nodes of it that are killed or paused.
pub struct Trial {
    pub cluster: Operated,
    pub down: Vec<usize>,
}

impl Trial {
    /// Runs `create` with the first `count` nodes.
    fn create(zones: &str, lines: &str, count: usize, options: &str) -> Trial {
        let cluster = Operated::start(zones, &format!("cluster-node-timeout 1000\n{lines}"));
        let nodes: Vec<String> = (0..count).map(|node| format!("@{node}")).collect();
        cluster.expect(&format!("create {} {options} --yes", nodes.join(" ")), 0, &[]);
        Trial { cluster, down: Vec::new() }
    }

    pub fn one_shard(lines: &str) -> Trial {
        Trial::create("abc", lines, 3, "--no-loss")
    }

    /// Repeats a command until a node executes it. Returns that node and its reply.
    #[track_caller]
    pub fn run(&self, line: &str) -> (usize, String) {
        let mut answer = None;
        until(&format!("a node executes {line}"), || {
            let up = (0..self.cluster.nodes.len()).filter(|node| !self.down.contains(node));
            let refusals = ["MOVED", "CLUSTERDOWN", "LOADING", "NOREPLICAS", "TRYAGAIN"];
            // A primary that steps down closes the connections that wait for it.
            let mut replies =
                up.filter_map(|node| Some((node, self.send(node, line).read_unless_closed()?)));
            answer = replies.find(|(_, reply)| !refusals.iter().any(|code| reply.is_error(code)));
            answer.is_some()
        });
        let (node, reply) = answer.unwrap();
        assert_eq!(reply.first_error(), None, "{line}");
        (node, reply.text())
    }

    pub fn has(&self, node: usize, field: &str) -> bool {
        self.cluster[node].ask("INFO cluster").contains(field)
    }

    pub fn await_members(&self) {
        for node in (0..self.cluster.nodes.len()).filter(|node| !self.down.contains(node)) {
            until("all nodes are members", || self.has(node, "no_loss_in_sync:1"));
        }
    }

    pub fn signal(&mut self, node: usize, signal: &str) {
        self.cluster.nodes[node].signal(signal).unwrap();
        self.down.retain(|other| *other != node);
        self.down.extend((signal != "-CONT").then_some(node));
    }

    pub fn start_again(&mut self, node: usize) {
        self.cluster.nodes[node].ended();
        self.cluster.nodes[node].start_again().unwrap();
        self.down.retain(|other| *other != node);
    }

    fn restart_all(&mut self, signal: &str) {
        (0..3).for_each(|node| self.signal(node, signal));
        (0..3).for_each(|node| assert!(self.cluster.nodes[node].wait().is_ok()));
        (0..3).for_each(|node| self.start_again(node));
    }

    /// A connection on which `line` has been sent.
    fn send(&self, node: usize, line: &str) -> Client {
        let mut client = self.cluster[node].connect();
        client.send(line);
        client
    }
}

#[test]
#[ignore = "needs several servers"]
fn with_keepers_one_shard_and_a_witness_fail_over() {
    let mut trial = Trial::create("abc", "cluster-balance no", 2, "--replicas 1");
    let cluster = &trial.cluster;
    cluster.expect("keepers @0 on --yes", 1, &["at least 3 nodes"]);
    assert!(cluster[0].ask_error("CLUSTER KEEPERS ON").contains("at least 3 nodes"));
    assert_eq!(cluster[2].ask(format!("CLUSTER MEET 127.0.0.1 {}", cluster[0].port)), "OK");
    until("the witness is known", || cluster[0].ask("CLUSTER NODES").contains(cluster[2].id()));
    cluster.expect("keepers @0 on --yes", 0, &["is healthy", "3 keepers"]);
    cluster.expect("remove @0 @2 --yes", 1, &["at least 3 nodes"]);
    let (old, _) = trial.run("SET k 1");
    trial.signal(old, "-KILL");
    assert_eq!(trial.run("SET k 2"), (1 - old, "OK".to_owned()));
    trial.start_again(old);
    trial.cluster.expect("keepers @2 off --yes", 0, &["is at risk"]);
    assert_eq!(trial.run("GET k").1, "2");
}

#[test]
#[ignore = "needs several servers"]
fn no_reply_shows_a_write_that_no_replica_has() {
    let mut trial = Trial::one_shard("");
    trial.await_members();
    trial.run("SET quiet 1");
    let (primary, _) = trial.run("SET k old");
    let mut blocked = trial.send(primary, "BLPOP list 0");
    until("it blocks", || trial.cluster[primary].ask("INFO clients").contains("blocked_clients:1"));
    let replicas = [(primary + 1) % 3, (primary + 2) % 3];
    replicas.iter().for_each(|node| trial.signal(*node, "-STOP"));
    let lines = ["SET k new", "EVAL \"return redis.call('incr', 'n')\" 1 n", "RPUSH list a"];
    let mut clients = Vec::from(lines.map(|line| trial.send(primary, line)));
    let mut transaction = trial.cluster[primary].connect();
    transaction.send_bytes(b"MULTI\r\nINCR m\r\nEXEC\r\n");
    // The replicas are keepers too, so none can be dropped: the primary can only give up.
    for client in &mut clients {
        let reply = client.read_unless_closed();
        assert!(reply.as_ref().is_none_or(|it| it.is_error("CLUSTERDOWN")), "{reply:?}");
    }
    let [_, _, last] = [(); 3].map(|()| transaction.read_unless_closed());
    assert!(
        last.as_ref().is_none_or(|it| it.is_error("EXECABORT") || it.is_error("CLUSTERDOWN")),
        "{last:?}"
    );
    assert!(blocked.read_unless_closed().is_none_or(|it| it != ["list", "a"]));
    assert!(trial.cluster[primary].ask_error("GET quiet").starts_with("CLUSTERDOWN"));
    replicas.iter().for_each(|node| trial.signal(*node, "-CONT"));
    assert_eq!(trial.run("GET quiet").1, "1");
}

#[test]
#[ignore = "needs several servers"]
fn a_paused_primary_is_replaced_and_shows_nothing_stale() {
    let mut trial = Trial::one_shard("");
    trial.await_members();
    let (old, _) = trial.run("SET k 1");
    let mut reader = trial.cluster[old].connect();
    assert_eq!(reader.ask("PING"), "PONG");
    trial.signal(old, "-STOP");
    assert_eq!(trial.run("INCR k").1, "2");
    reader.send("GET k");
    trial.signal(old, "-CONT");
    assert!(reader.read_unless_closed().is_none_or(|reply| reply != "1"));
    trial.await_members();
    trial.cluster.expect_soon("status @0", 0, &["no-loss mode", "primary, keeper, member"]);
    trial.cluster.expect("keepers @0 off --yes", 1, &["No-loss mode needs the keepers"]);
    assert!(trial.cluster[0].ask_error("CONFIG SET replica-read-only no").contains("No-loss mode"));
    trial.cluster.expect("no-loss @0 off --yes", 0, &["3 keepers."]);
    assert_eq!(trial.run("INCR k").1, "3");
}

#[test]
#[ignore = "needs several servers"]
fn a_shard_without_members_stays_down_until_the_loss_is_accepted() {
    let mut trial = Trial::one_shard("save 3600 1");
    trial.run("SET k saved");
    trial.restart_all("-TERM");
    assert_eq!(trial.run("GET k").1, "saved");
    trial.await_members();
    trial.run("SET k lost");
    trial.restart_all("-KILL");
    std::thread::sleep(Duration::from_secs(2));
    trial.cluster.expect("status @0", 2, &["--accept-loss"]);
    trial.cluster.expect("fix @0 --yes", 1, &["--accept-loss"]);
    trial.cluster.expect("fix @0 --accept-loss --yes", 0, &["lost for good"]);
    assert_eq!(trial.run("GET k").1, "saved");
    trial.await_members();
}

#[test]
#[ignore = "needs several servers"]
fn nodes_that_sync_every_write_survive_a_crash_of_all() {
    let mut trial = Trial::one_shard("appendonly yes\nappendfsync always");
    trial.await_members();
    trial.restart_all("-KILL");
    trial.run("SET k saved");
    trial.await_members();
    trial.run("SAVE");
    trial.run("SET k latest");
    // The first node comes back with its snapshot alone, which must not pass for its AOF.
    trial.signal(0, "-KILL");
    let home = trial.cluster.folder.path(&trial.cluster[0].port.to_string());
    trial.cluster.nodes[0].ended();
    fs::remove_dir_all(home.join("appendonlydir")).unwrap();
    (1..3).for_each(|node| trial.signal(node, "-KILL"));
    trial.start_again(0);
    assert!(trial.has(0, "no_loss_in_sync:0"));
    (1..3).for_each(|node| trial.start_again(node));
    assert_eq!(trial.run("GET k").1, "latest");
}

#[test]
#[ignore = "needs several servers"]
fn writes_are_refused_with_fewer_copies_than_required() {
    let mut trial = Trial::one_shard("no-loss-copies 3");
    let (primary, _) = trial.run("SET k 1");
    let replica = (primary + 1) % 3;
    trial.signal(replica, "-KILL");
    until("writes are refused", || {
        trial
            .send(primary, "SET j 1")
            .read_unless_closed()
            .is_some_and(|it| it.is_error("NOREPLICAS"))
    });
    trial.start_again(replica);
    assert_eq!(trial.run("INCR k").1, "2");
}

#[test]
#[ignore = "needs several servers"]
fn the_commands_of_an_operator_work_in_no_loss_mode() {
    operate(|_| {});
}

#[test]
#[ignore = "needs Redis 7.0"]
fn redis_cli_moves_slots_in_no_loss_mode() {
    operate(|trial| {
        let (from, to) = (trial.run("GET a").0, trial.run("GET b").0);
        let (from, to) = (trial.cluster[from].id(), trial.cluster[to].id());
        let line = format!(
            "--cluster reshard @0 --cluster-from {from} --cluster-to {to} --cluster-slots 3 --cluster-yes"
        );
        let line = trial.cluster.fill_in(&line);
        let output =
            Command::new(Peer::Redis70.tool("redis-cli")).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        trial.cluster.expect_soon("status @0", 0, &["8195 (", "8189 ("]);
    });
}

/// Adds a node, runs `meanwhile`, and then fails over and removes a node.
fn operate(meanwhile: impl FnOnce(&Trial)) {
    let mut trial = Trial::create("abcab", "cluster-node-timeout 5000", 4, "--no-loss");
    let keys = ["a", "b", "c", "d"];
    keys.iter().for_each(|key| assert_eq!(trial.run(&format!("SET {key} {key}")).1, "OK"));
    trial.cluster.expect("add @0 @4 --replica-of @0 --yes", 0, &["2 shards", "no-loss mode"]);
    meanwhile(&trial);
    trial.cluster.expect("failover @0 --from @0 --yes", 0, &[]);
    trial.cluster.expect("remove @1 @0 --yes", 0, &["4 nodes", "3 keepers"]);
    trial.down = vec![0];
    keys.iter().for_each(|key| assert_eq!(trial.run(&format!("GET {key}")).1, *key));
}

#[test]
#[ignore = "needs several servers"]
fn a_rolling_restart_of_larder_up_keeps_the_data_and_the_mode() {
    let (folder, port) = (Folder::new("up-no-loss"), free_ports(3));
    let up = Up::start(&folder, &format!("--port {port} --shards 1 --replicas 2 --no-loss"));
    assert_eq!(up.cli("incr k"), "1");
    let restart = crate::harness::run(&["cluster", "restart", &port.to_string(), "--yes"]);
    assert!(restart.status.success(), "{restart:?}");
    up.stop();
    let up = Up::start(&folder, &format!("--port {port}"));
    assert_eq!(up.cli("incr k"), "2");
    assert!(up.cli("info cluster").contains("no_loss_enabled:1"));
    up.stop();
}

#[test]
#[ignore = "needs several servers"]
fn unfit_nodes_and_damaged_files_are_refused() {
    // The mode must refuse a cluster without keepers, and the tool must add them.
    let mut trial = Trial::create("abc", "", 3, "--replicas 2 --no-keepers");
    let cluster = &mut trial.cluster;
    assert_eq!(cluster[1].ask("CONFIG SET replica-read-only no"), "OK");
    cluster.expect("no-loss @0 on --yes", 1, &["Node @1 has `replica-read-only no`", "config set"]);
    assert!(cluster[0].ask_error("CLUSTER NO-LOSS ON").contains("KEEPERS ON first"));
    assert_eq!(cluster[1].ask("CONFIG SET replica-read-only yes"), "OK");
    cluster.expect("no-loss @0 on --yes", 0, &["no-loss mode"]);

    cluster.nodes[2].kill().unwrap();
    let home = cluster.folder.path(&cluster[2].port.to_string());
    let text = fs::read_to_string(home.join("nodes.conf")).unwrap();
    fs::write(home.join("nodes.conf"), text.replace("/0-16383/", "/0-16382/")).unwrap();
    let (port, home) = (cluster[2].port.to_string(), home.display().to_string());
    let said = refusal(&["--port", &port, "--dir", &home, "--cluster-enabled", "yes"]);
    assert!(said.contains("the roster is damaged"), "{said}");
}

#[test]
#[ignore = "needs Valkey 9.1"]
fn a_valkey_member_prevents_the_switch() {
    let valkey = Peer::Valkey91.server();
    let mut cluster = Operated::start("ab", "");
    cluster.add(&valkey, "");
    cluster.expect("create @0 @1 @2 --no-loss --yes", 1, &["Node @2 is Redis or Valkey"]);
    cluster.expect("create @0 @1 @2 --yes", 0, &[]);
    assert!(!cluster.expect("status @0", 1, &["3 shards"]).contains("has no keepers"));
    let said = cluster[0].ask_error("CLUSTER KEEPERS ON");
    assert!(said.contains(&cluster[2].id()) && said.contains("Replace it"), "{said}");
}
