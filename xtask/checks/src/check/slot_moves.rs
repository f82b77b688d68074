//! Slots that move whole between a Larder node and a Valkey 9 node, both ways, while clients write to all of them: nothing may be
//! lost, and nothing old may be read.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use larder_base::Slot;
use larder_checks::{Subject, servers};
use larder_testing::{Client, PATIENCE, Patience, Reply};

use crate::foreign;

const KEYS: usize = 400;
/// Ranges that move, from the first node and back in turns.
const MOVES: [(u16, u16); 6] =
    [(0, 4000), (0, 2000), (5000, 8191), (5000, 6000), (4001, 4999), (6001, 8191)];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
}

/// Runs it.
pub fn run(args: &Args) -> Result<()> {
    let subject = args.subject.tested();
    let peer = foreign::peer(larder_testing::Peer::Valkey91)?;
    let setup = servers::setup(&subject).option("cluster-node-timeout", 5000);
    let nodes = setup.cluster(2, 0).node(1, |node| node.program(&peer)).try_start()?;
    let mut clients = [nodes[0].try_connect()?, nodes[1].try_connect()?];
    let ids = [nodes[0].try_ask("CLUSTER MYID")?.text(), nodes[1].try_ask("CLUSTER MYID")?.text()];
    let ends = AtomicBool::new(false);
    let ports = [nodes[0].port, nodes[1].port];
    let rounds = std::thread::scope(|scope| {
        let load = scope.spawn(|| check_all_the_time(ports, &ends));
        let moved = move_all(&mut clients, &ids);
        ends.store(true, Ordering::Release);
        let rounds = load.join().map_err(|_| anyhow::anyhow!("the load panicked"))??;
        moved.map(|()| rounds)
    })?;
    println!(
        "{} moves between Larder and Valkey 9, {rounds} checked rounds of {KEYS} keys",
        MOVES.len()
    );
    remove_valkey_primary(&subject, &peer)
}

/// `larder cluster remove` gives the last slots of a Valkey node to a Larder node. An atomic move of the very last one would make
/// other Valkey nodes report the cluster as down, but only by a race, so the check looks at the method.
fn remove_valkey_primary(subject: &str, peer: &str) -> Result<()> {
    let setup = servers::setup(subject).option("cluster-node-timeout", 5000).cluster(0, 0);
    let setup = setup.primary("0 16373").primary("16374 16383");
    let nodes = setup.node(1, |node| node.program(peer)).try_start()?;
    let mut names = (0..1_000_000).map(|number| format!("key:{number}"));
    let key = names.find(|key| Slot::of_key(key.as_bytes()).get() == 16383).context("a key")?;
    nodes[1].try_ask(["SET", &key, "kept"])?;
    let addresses = [0, 1].map(|at| format!("127.0.0.1:{}", nodes[at].port));
    let output =
        Command::new(subject).args(["cluster", "remove", "--yes"]).args(addresses).output()?;
    ensure!(output.status.success(), "cluster remove: {output:?}");
    let moves = nodes[0].try_ask("CLUSTER GETSLOTMIGRATIONS")?;
    ensure!(
        moves.contains("16374-16382") && !moves.contains("-16383"),
        "the atomic moves are {moves}"
    );
    ensure!(nodes[0].try_ask(["GET", &key])? == "kept", "the key of the last slot is lost");
    println!("the last slot of a Valkey node has moved key by key");
    Ok(())
}

/// Moves the ranges there and back.
fn move_all(clients: &mut [Client; 2], ids: &[String; 2]) -> Result<()> {
    for (number, (first, last)) in MOVES.into_iter().enumerate() {
        let (from, to) = (number % 2, 1 - number % 2);
        let [ours, theirs] = &mut *clients;
        let source = if from == 0 { ours } else { theirs };
        let to = ids.get(to).context("two nodes")?;
        source.try_ask(format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {to}"))?;
        let begun = Instant::now();
        loop {
            let state = newest(source)?;
            match state.as_str() {
                "success" => break,
                "failed" | "cancelled" => bail!("{first}-{last} from node {from}: {state}"),
                _ => ensure!(begun.elapsed() < PATIENCE, "{first}-{last}: {state}"),
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        // The clients look at all their keys.
        std::thread::sleep(Duration::from_millis(300));
    }
    Ok(())
}

/// The state of the newest move.
fn newest(client: &mut Client) -> Result<String> {
    let moves = client.try_ask("CLUSTER GETSLOTMIGRATIONS")?;
    let state = moves.as_array().and_then(|all| all.first()?.get("state"));
    Ok(state.context("no move has a state")?.text())
}

/// Adds one to each key in turn; each must be as it was left. How many rounds it made.
fn check_all_the_time(ports: [u16; 2], ends: &AtomicBool) -> Result<u64> {
    let mut clients = [Client::try_to(ports[0])?, Client::try_to(ports[1])?];
    let mut places = vec![0; KEYS];
    let mut round = 0;
    while !ends.load(Ordering::Acquire) {
        for (number, place) in places.iter_mut().enumerate() {
            let key = format!("key:{number}");
            let mut patience = Patience::of(PATIENCE);
            loop {
                let client = clients.get_mut(*place).context("two nodes")?;
                match client.try_ask_any(["INCR", &key])? {
                    Reply::Integer(value) if value == round + 1 => break,
                    Reply::Error(error) if error.starts_with("MOVED ") => *place = 1 - *place,
                    Reply::Error(error) if error.starts_with("CLUSTERDOWN") => {}
                    other => bail!("{key} should be {}: {other:?}", round + 1),
                }
                ensure!(patience.nap(Duration::from_micros(100)), "{key} is sent in circles");
            }
        }
        round += 1;
    }
    Ok(round.unsigned_abs())
}
