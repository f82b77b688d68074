//! `cargo xtask measure bloom-cost`: the CPU time of BF.ADD and BF.EXISTS at pipeline 16, beside the reference in one run.

use anyhow::Result;
use larder_checks::{Subject, reference, servers};
use larder_testing::{Client, Server};

const PIPELINE: usize = 16;
const CONNECTIONS: usize = 16;
/// The servers take turns so many times, so that both meet the same noise.
const ROUNDS: usize = 5;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of requests of each command.
    #[arg(long, default_value_t = 2_000_000)]
    requests: usize,
}

/// Prints a table.
pub fn run(args: &Args) -> Result<()> {
    let requests = args.requests;
    let servers = [servers::start(&args.subject.measured()?, &[])?, reference::start(&[])?];
    for server in &servers {
        server.try_ask(["BF.RESERVE", "filter", "0.01", &requests.to_string()])?;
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
    let info = client.try_info("cpu")?;
    Ok(info.parse::<f64>("used_cpu_sys")? + info.parse::<f64>("used_cpu_user")?)
}

fn cpu_for(server: &Server, command: &str, items: &[usize]) -> Result<f64> {
    let mut clients =
        (0..CONNECTIONS).map(|_| server.try_connect()).collect::<Result<Vec<_>, _>>()?;
    let request = |item: &usize| format!("{command} filter item:{item}");
    let before = cpu_seconds(&mut clients[0])?;
    for turn in items.chunks(PIPELINE * CONNECTIONS) {
        for (client, items) in clients.iter_mut().zip(turn.chunks(PIPELINE)) {
            client.try_send_all(items.iter().map(request))?;
        }
        for (client, items) in clients.iter_mut().zip(turn.chunks(PIPELINE)) {
            for _ in items {
                client.try_read()?;
            }
        }
    }
    Ok(cpu_seconds(&mut clients[0])? - before)
}
