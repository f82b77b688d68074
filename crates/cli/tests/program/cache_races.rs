//! Loads that race with DEL in no-loss mode, while primaries are killed and the keys' slot moves. `LARDER_RACES` sets the
//! number of races.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use larder_testing::{Client, Reply, until};

use crate::harness::operated::Operated;

/// The slot of the hash tag `a`, which all keys have.
const SLOT: u16 = 15495;
const BATCH: usize = 100;
const RACES_PER_FAULT: usize = 5000;

/// The replies of one node; `None` if it is down or refuses any of the commands.
fn try_pipeline(port: u16, lines: &[String]) -> Option<Vec<Reply>> {
    Client::try_to(port).ok()?.try_pipeline(lines).ok()
}

/// Repeats the commands until one node executes them all.
fn pipeline(ports: &[u16], lines: &[String]) -> Vec<Reply> {
    let mut replies = None;
    until("a node executes the commands", || {
        let mut owners = ports.iter().filter(|port| try_pipeline(**port, &probe()).is_some());
        replies = owners.find_map(|port| try_pipeline(*port, lines));
        replies.is_some()
    });
    replies.unwrap()
}

fn probe() -> [String; 1] {
    ["EXISTS {a}".to_owned()]
}

/// Takes leases on new keys, and then stores the loaded values while another connection deletes the keys. Returns the
/// commands that store.
fn race(ports: &[u16], round: usize) -> Vec<String> {
    let keys: Vec<String> = (0..BATCH).map(|number| format!("{{a}}:{round}:{number}")).collect();
    let each = |line: fn(&String) -> String| keys.iter().map(line).collect::<Vec<_>>();
    let leases = pipeline(ports, &each(|key| format!("CACHE.GET {key} LEASE 3600000")));
    // A repeated CACHE.GET may find its own first lease, and then gets no token.
    let store = |(key, lease): (&String, &Reply)| {
        let token = String::from_utf8_lossy(lease[2].as_bytes()?);
        Some(format!("CACHE.SET {key} outdated TTL 3600000 TOKEN {token}"))
    };
    let stores: Vec<String> = keys.iter().zip(&leases).filter_map(store).collect();
    let deletions = each(|key| format!("DEL {key}"));
    std::thread::scope(|scope| {
        scope.spawn(|| pipeline(ports, &deletions));
        pipeline(ports, &stores);
    });
    stores
}

/// Neither a value nor a lease may have outlived its acknowledged DEL.
fn assert_all_invalidated(ports: &[u16], stores: &[String]) {
    for batch in stores.chunks(BATCH) {
        let exists = |store: &String| format!("EXISTS {}", store.split(' ').nth(1).unwrap());
        let lines: Vec<String> = batch.iter().cloned().chain(batch.iter().map(exists)).collect();
        for (line, reply) in lines.iter().zip(pipeline(ports, &lines)) {
            assert_eq!(reply, 0, "{line}");
        }
    }
}

fn owner(ports: &[u16]) -> usize {
    let mut owner = None;
    until("a node serves the slot", || {
        owner = ports.iter().position(|port| try_pipeline(*port, &probe()).is_some());
        owner.is_some()
    });
    owner.unwrap()
}

fn await_members(cluster: &Operated) {
    for node in 0..cluster.nodes.len() {
        until("all nodes are in sync", || {
            cluster[node].ask("INFO cluster").contains("no_loss_in_sync:1")
        });
    }
}

fn kill_owner(cluster: &mut Operated, ports: &[u16]) {
    let old = owner(ports);
    cluster.nodes[old].kill().unwrap();
    assert_ne!(owner(ports), old);
    cluster.nodes[old].start_again().unwrap();
}

fn move_slot(cluster: &Operated, ports: &[u16]) {
    let from = owner(ports);
    let to = cluster.primaries().into_iter().find(|node| *node != from).unwrap();
    let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {}", cluster[to].id());
    until("the move begins", || cluster[from].ask_any(&line) == "OK");
    until("the slot has moved", || owner(ports) == to);
}

#[test]
#[ignore = "needs several servers"]
fn no_value_loaded_before_an_acknowledged_del_is_stored_after_it() {
    let races = std::env::var("LARDER_RACES").map_or(2 * RACES_PER_FAULT, |it| it.parse().unwrap());
    let mut cluster = Operated::start("abcabc", "cluster-node-timeout 2000\ncluster-balance no");
    cluster.expect("create @0 @1 @2 @3 @4 @5 --replicas 2 --no-loss --yes", 0, &[]);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let rounds = AtomicUsize::new(0);
    for fault in 0..races.div_ceil(RACES_PER_FAULT) {
        await_members(&cluster);
        let first_round = rounds.load(Relaxed);
        let stores = std::thread::scope(|scope| {
            let racer = scope.spawn(|| {
                let mut stores = Vec::new();
                while stores.len() < RACES_PER_FAULT {
                    stores.extend(race(&ports, rounds.fetch_add(1, Relaxed)));
                }
                stores
            });
            until("the races have begun", || rounds.load(Relaxed) > first_round + 1);
            match fault % 2 {
                0 => kill_owner(&mut cluster, &ports),
                _ => move_slot(&cluster, &ports),
            }
            racer.join().unwrap()
        });
        assert_all_invalidated(&ports, &stores);
    }
}
