//! `cargo xtask measure memory --compression FILE`: what `value-compression` saves and costs, for a file with one value per line.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use larder_base::rng::Rng;
use larder_checks::servers;
use larder_testing::{Client, Server};

use super::{resident, send};
use crate::compare::Cpu;

const KEYS: u64 = 500_000;
/// For training, for the first passes, and for memory to return.
const SETTLING: Duration = Duration::from_secs(25);
const SLICES: u32 = 40;
const SLICE: Duration = Duration::from_millis(100);

fn key(number: u64) -> String {
    format!("key:{number:012}")
}

/// A key of rank r is read with a probability of about 1 / r.
fn zipf(rng: &mut Rng) -> String {
    key(((KEYS as f64).powf(rng.unit_f64()) as u64).saturating_sub(1))
}

/// A server with the values, each many times over. Nothing is shared between copies but through the dictionary.
fn load(program: &str, options: &[&str], values: &[&str]) -> Result<(Server, u64)> {
    let server = servers::start(program, options)?;
    let before = resident(server.child.id())?;
    let set = |(number, value): (u64, &&str)| ["SET", &key(number), value].map(Vec::from).into();
    send(&mut server.try_connect()?, (0..KEYS).zip(values.iter().cycle()).map(set))?;
    Ok((server, before))
}

/// Prints the resident bytes per key, and the CPU time of a GET without a pipeline.
pub fn run(subject: &str, peers: &[String], file: &str) -> Result<()> {
    let text = std::fs::read_to_string(file)?;
    let values: Vec<&str> = text.lines().collect();
    ensure!(!values.is_empty(), "{file} has no lines");
    println!(
        "{KEYS} keys, from {} values of {} bytes on average",
        values.len(),
        text.len() / values.len() - 1
    );
    let mut servers = Vec::new();
    for method in ["no", "zstd", "lz4"] {
        servers.push((
            format!("Larder, {method}"),
            load(subject, &["--value-compression", method], &values)?,
        ));
    }
    for peer in peers {
        servers.push((peer.clone(), load(peer, &[], &values)?));
    }
    std::thread::sleep(SETTLING);
    let show_memory = |when: &str| {
        servers.iter().try_for_each(|(name, (server, before))| {
            println!(
                "{name}: {} bytes per key {when}",
                resident(server.child.id())?.saturating_sub(*before) / KEYS
            );
            anyhow::Ok(())
        })
    };
    show_memory("after the load")?;
    let ours: Vec<&Server> = servers.iter().take(3).map(|(_, (server, _))| server).collect();
    let micros = read_costs(&ours)?;
    for ((name, _), cost) in servers.iter().zip(&micros) {
        println!(
            "{name}: {cost:.2} us of CPU per GET, {:.2} of that without compression",
            cost / micros[0]
        );
    }
    show_memory("after the reads")
}

/// Warms the hot keys up, and then reads from each server in turn. All CPU time of the process counts.
fn read_costs(servers: &[&Server]) -> Result<Vec<f64>> {
    let mut rng = Rng::new(1);
    let mut clients =
        servers.iter().map(|server| server.try_connect()).collect::<Result<Vec<Client>, _>>()?;
    for _ in 0..4 {
        for client in &mut clients {
            send(client, (0..KEYS).map(|_| vec![b"GET".to_vec(), zipf(&mut rng).into()]))?;
        }
    }
    std::thread::sleep(SETTLING / 3);
    let mut totals: Vec<(Cpu, u64)> = servers.iter().map(|_| (Cpu::default(), 0)).collect();
    for _ in 0..SLICES {
        for ((server, client), (cpu, reads)) in servers.iter().zip(&mut clients).zip(&mut totals) {
            let (before, begun) = (Cpu::of(server.child.id())?, Instant::now());
            while begun.elapsed() < SLICE {
                ensure!(
                    client.try_ask(["GET", &zipf(&mut rng)])?.as_bytes().is_some(),
                    "a key is gone"
                );
                *reads += 1;
            }
            cpu.add(&before, &Cpu::of(server.child.id())?);
        }
    }
    for client in clients.iter_mut().skip(1) {
        println!(
            "{} keys stay plain",
            KEYS - client.try_info("memory")?.parse::<u64>("compressed_values")?
        );
    }
    Ok(totals.iter().map(|(cpu, reads)| cpu.micros()[0] / *reads as f64).collect())
}
