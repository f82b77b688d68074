//! `cargo xtask bloom-cost`: the CPU time of BF.ADD and BF.EXISTS at pipeline 16, beside the reference in one run.

use anyhow::{Context, Result, ensure};
use larder_testing::PATIENCE;

use crate::check::modules::number;
use crate::process::{Client, Server};
use crate::{foreign, reference};

const PIPELINE: usize = 16;
const CONNECTIONS: usize = 16;
/// The servers take turns so many times, so that both meet the same noise.
const ROUNDS: usize = 5;

/// Prints a table.
pub fn run(args: &[String]) -> Result<()> {
    let requests = number(args, "--requests", 2_000_000)?;
    let servers = [Server::start(&foreign::measured(args)?)?, reference::start(&[])?];
    for server in &servers {
        server.connect()?.expect(&["BF.RESERVE", "filter", "0.01", &requests.to_string()])?;
    }
    println!("| Command | Larder, µs | Reference, µs | Ratio |\n|---|--:|--:|--:|");
    // Every added item is new, and every second probe is a hit.
    for (command, step) in [("BF.ADD", 1), ("BF.EXISTS", 2)] {
        let (mut seconds, share) = ([0.0; 2], requests / ROUNDS);
        for round in 0..ROUNDS {
            for (server, seconds) in servers.iter().zip(&mut seconds) {
                let items: Vec<usize> = (0..share).map(|it| (round * share + it) * step).collect();
                *seconds += cpu_for(server, command, &items)?;
            }
        }
        let [ours, theirs] = seconds.map(|seconds| seconds * 1e6 / requests as f64);
        println!("| {command} | {ours:.2} | {theirs:.2} | {:.2} |", ours / theirs);
    }
    Ok(())
}

fn cpu_seconds(client: &mut Client) -> Result<f64> {
    let info = client.text(&["INFO", "cpu"])?;
    let field = |name: &str| info.lines().find_map(|it| it.strip_prefix(name)?.parse::<f64>().ok());
    let (system, user) = field("used_cpu_sys:").zip(field("used_cpu_user:")).context("INFO cpu")?;
    Ok(system + user)
}

fn cpu_for(server: &Server, command: &str, items: &[usize]) -> Result<f64> {
    let mut clients = (0..CONNECTIONS).map(|_| server.connect()).collect::<Result<Vec<_>>>()?;
    let request =
        |item: &usize| vec![command.into(), "filter".into(), format!("item:{item}").into()];
    let before = cpu_seconds(&mut clients[0])?;
    for turn in items.chunks(PIPELINE * CONNECTIONS) {
        for (client, items) in clients.iter_mut().zip(turn.chunks(PIPELINE)) {
            client.send_all(&items.iter().map(request).collect::<Vec<_>>())?;
        }
        for (client, items) in clients.iter_mut().zip(turn.chunks(PIPELINE)) {
            for _ in items {
                ensure!(!client.read(PATIENCE)?.is_error(), "{command} failed");
            }
        }
    }
    Ok(cpu_seconds(&mut clients[0])? - before)
}
