//! Requests per second by the number of workers, beside Valkey with as many I/O threads. The servers get up to half of the
//! cores, and the load generator gets the other half.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use larder_base::rng::Rng;
use larder_checks::servers;
use larder_testing::{Peer, Server};

use super::median;
use super::rows::KEYS;
use crate::compare::load::{Lanes, Pipeline, Workload};
use crate::compare::{pin, preload, workload};
use crate::foreign;

const CONNECTIONS_PER_GENERATOR: usize = 32;
const ROUNDS: usize = 3;
const ROUND: Duration = Duration::from_secs(1);

/// Prints the rates for 1, 2, 4 and more threads.
pub fn print(program: &str, cores: &[usize]) -> Result<()> {
    let valkey = foreign::peer(Peer::Valkey91)?;
    let (serving, generating) = cores.split_at(cores.len() / 2);
    let list = |cores: &[usize]| cores.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
    pin(std::process::id(), &list(generating))?;
    println!("\nRequests a second. The load generator may be the limit in the last rows.");
    println!("threads load pipeline     Larder     Valkey ratio");
    let powers = (0..).map(|power| 1 << power).take_while(|count| *count < serving.len());
    for count in powers.chain([serving.len()]) {
        let setup =
            |program| servers::setup(program).under(&["taskset", "-c", &list(&serving[..count])]);
        let ours = setup(program).option("workers", count).option("spread-connections", "yes");
        let both = [ours.try_start()?, setup(&valkey).option("io-threads", count).try_start()?];
        both.iter().try_for_each(|server| preload(server, KEYS, "SET key: VALUE"))?;
        for (name, depth) in [("get", 1), ("set", 1), ("get", 16), ("set", 16)] {
            let rate = |server| rate(server, workload(name)?, depth, generating.len());
            let rounds = (0..ROUNDS).map(|_| Ok([rate(&both[0])?, rate(&both[1])?]));
            let rounds = rounds.collect::<Result<Vec<_>>>()?;
            let [ours, theirs] = [0, 1].map(|side| median(rounds.iter().map(|it| it[side])));
            println!(
                "{count:>7} {name:<4} {depth:>8} {ours:>10.0} {theirs:>10.0} {:>5.2}",
                ours / theirs
            );
        }
    }
    Ok(())
}

fn rate(server: &Server, workload: Workload, depth: usize, generators: usize) -> Result<f64> {
    let lanes =
        (0..generators).map(|_| Lanes::connect(server.port, CONNECTIONS_PER_GENERATOR, true));
    let lanes = lanes.collect::<Result<Vec<_>>>()?;
    let generate = |mut lanes: Lanes, seed| {
        let (mut pipeline, mut took) = (Pipeline::new(workload, depth, KEYS), Vec::new());
        lanes.drive(&mut pipeline, &mut Rng::new(seed), ROUND, &mut took)?;
        Ok(took.len() * depth)
    };
    let begun = Instant::now();
    let requests = std::thread::scope(|scope| {
        let spawn = |(lanes, seed)| scope.spawn(move || generate(lanes, seed));
        let threads: Vec<_> = lanes.into_iter().zip(0..).map(spawn).collect();
        let counts =
            threads.into_iter().map(|it| it.join().ok().context("a generator has panicked")?);
        counts.sum::<Result<usize>>()
    })?;
    Ok(requests as f64 / begun.elapsed().as_secs_f64())
}
