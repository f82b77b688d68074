//! Estimates on a small machine how many workers get along with two replicas.
//!
//! strace stretches the primary's socket calls several thousand times. Its workers then sleep instead of computing, and overlap as if
//! each had a core. That shows the queues at the locks that are held across such calls, and nothing of user time or caches.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use larder_base::rng::Rng;
use larder_testing::{Server, Setup};

const CONNECTIONS_PER_WORKER: usize = 4;
const WARM_UP: Duration = Duration::from_secs(3);
const MEASURED: Duration = Duration::from_secs(10);
/// The delays are in microseconds, in the proportions of the real calls.
const STRACE: &str = "strace -f -qq -o /dev/null --seccomp-bpf -e trace=recvfrom,sendto,sched_yield \
    -e inject=recvfrom:delay_enter=16000 -e inject=sendto:delay_enter=36000 -e inject=sched_yield:delay_enter=4000";

/// Prints the rate of each of many workers over that of a lone one.
pub fn run(setup: &Setup) -> Result<()> {
    let alone = rate_per_worker(setup, 1)?;
    for workers in [16, 64] {
        println!(
            "{workers} workers and two replicas: efficiency {:.2}",
            rate_per_worker(setup, workers)? / alone
        );
    }
    Ok(())
}

fn rate_per_worker(setup: &Setup, workers: usize) -> Result<f64> {
    let options = ["--spread-connections", "yes", "--io-uring", "no"];
    let tool: Vec<_> = STRACE.split_whitespace().collect();
    let primary =
        setup.clone().under(&tool).option("workers", workers).args(&options).try_start()?;
    let replica = || setup.clone().option("workers", 1).try_start_replica_of(&primary);
    let (_replicas, begun) = ([replica()?, replica()?], Instant::now());
    let answered: Result<usize> = std::thread::scope(|scope| {
        let primary = &primary;
        let spawn = |seed| scope.spawn(move || ask(primary, seed as u64, begun));
        let clients: Vec<_> = (0..workers * CONNECTIONS_PER_WORKER).map(spawn).collect();
        clients.into_iter().map(|it| it.join().map_err(|_| anyhow!("a client has failed"))?).sum()
    });
    // Killing strace would leave the server running.
    primary.ask_closing("SHUTDOWN NOW NOSAVE");
    Ok(answered? as f64 / workers as f64)
}

/// Sends single requests, a tenth of which are SETs of 1 KB. Returns the number of replies in the measured time.
fn ask(server: &Server, seed: u64, begun: Instant) -> Result<usize> {
    let (mut client, mut rng, mut answered) = (server.try_connect()?, Rng::new(seed), 0);
    for number in seed.. {
        let key = rng.below(1_000_000);
        match number % 10 {
            0 => client.try_ask(format!("SET key:{key} {}", "x".repeat(1000)))?,
            _ => client.try_ask(format!("GET absent:{key}"))?,
        };
        if begun.elapsed() > WARM_UP + MEASURED {
            break;
        }
        answered += usize::from(begun.elapsed() > WARM_UP);
    }
    Ok(answered)
}
