//! Slots that move whole between a Larder node and a Valkey 9 node, both ways, while clients write to all of them: nothing may be
//! lost, and nothing old may be read.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use larder_protocol::response::Value;
use larder_testing::PATIENCE;

use crate::foreign;
use crate::process::{Client, Patience, Server, text_of};

const KEYS: usize = 400;
/// Ranges that move, from the first node and back in turns.
const MOVES: [(u16, u16); 6] =
    [(0, 4000), (0, 2000), (5000, 8191), (5000, 6000), (4001, 4999), (6001, 8191)];

/// Runs it.
pub fn run(args: &[String]) -> Result<()> {
    let subject = foreign::subject(args)?;
    let peer = foreign::peer(larder_testing::Peer::Valkey91)?;
    let cluster = ["--cluster-enabled", "yes", "--cluster-node-timeout", "5000"];
    let nodes = [Server::start_with(&subject, &cluster)?, Server::start_with(&peer, &cluster)?];
    let mut clients = [nodes[0].connect()?, nodes[1].connect()?];
    let ids = [id_of(&mut clients[0])?, id_of(&mut clients[1])?];
    say(&mut clients[0], "CLUSTER ADDSLOTSRANGE 0 8191")?;
    say(&mut clients[1], "CLUSTER ADDSLOTSRANGE 8192 16383")?;
    say(&mut clients[0], &format!("CLUSTER MEET 127.0.0.1 {}", nodes[1].port))?;
    let mut patience = Patience::of(PATIENCE);
    while !(is_ready(&mut clients[0])? && is_ready(&mut clients[1])?) {
        ensure!(patience.nap(Duration::from_millis(50)), "the nodes do not find each other");
    }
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
    Ok(())
}

/// Moves the ranges there and back.
fn move_all(clients: &mut [Client; 2], ids: &[String; 2]) -> Result<()> {
    for (number, (first, last)) in MOVES.into_iter().enumerate() {
        let (from, to) = (number % 2, 1 - number % 2);
        let [ours, theirs] = &mut *clients;
        let source = if from == 0 { ours } else { theirs };
        let to = ids.get(to).context("two nodes")?;
        say(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {to}"))?;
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

fn say(client: &mut Client, line: &str) -> Result<Value> {
    client.expect(&line.split(' ').collect::<Vec<_>>())
}

fn id_of(client: &mut Client) -> Result<String> {
    client.text(&["CLUSTER", "MYID"])
}

fn is_ready(client: &mut Client) -> Result<bool> {
    let info = client.text(&["CLUSTER", "INFO"])?;
    Ok(info.contains("cluster_state:ok") && info.contains("cluster_slots_ok:16384"))
}

/// The state of the newest move.
fn newest(client: &mut Client) -> Result<String> {
    let Value::Array(moves) = say(client, "CLUSTER GETSLOTMIGRATIONS")? else { bail!("no list") };
    let Some(Value::Array(fields)) = moves.into_iter().next() else { bail!("no move") };
    let mut fields = fields.into_iter().map(text_of);
    fields.find(|field| field == "state").context("no state")?;
    fields.next().context("no state")
}

/// Adds one to each key in turn; each must be as it was left. How many rounds it made.
fn check_all_the_time(ports: [u16; 2], ends: &AtomicBool) -> Result<u64> {
    let mut clients = [Client::connect(ports[0])?, Client::connect(ports[1])?];
    let mut places = vec![0; KEYS];
    let mut round = 0;
    while !ends.load(Ordering::Acquire) {
        for (number, place) in places.iter_mut().enumerate() {
            let key = format!("key:{number}");
            let mut patience = Patience::of(PATIENCE);
            loop {
                let client = clients.get_mut(*place).context("two nodes")?;
                match client.call(&["INCR", &key])? {
                    Value::Integer(value) if value == round + 1 => break,
                    Value::Error(error) if error.starts_with(b"MOVED ") => *place = 1 - *place,
                    Value::Error(error) if error.starts_with(b"CLUSTERDOWN") => {}
                    other => bail!("{key} should be {}: {other:?}", round + 1),
                }
                ensure!(patience.nap(Duration::from_micros(100)), "{key} is sent in circles");
            }
        }
        round += 1;
    }
    Ok(round.unsigned_abs())
}
