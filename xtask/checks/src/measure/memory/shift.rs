//! `cargo xtask memory --shift`: resident memory when small values give way to large ones under `maxmemory 500mb`.

use std::time::{Duration, Instant};

use anyhow::Result;
use larder_base::rng::Rng;

use super::{resident, send};
use crate::measure::hit_ratio::info;
use crate::process::{Client, Server};

const MAXMEMORY: u64 = 500 << 20;
const BAR: u64 = MAXMEMORY * 115 / 100 + (30 << 20);
const PATIENCE: Duration = Duration::from_secs(60);

/// Plays the shift twice: with defragmentation on, and with it held back until the end, to time a client beside it alone.
pub fn run(subject: &str, peers: &[String]) -> Result<()> {
    println!("the bar is {} MB", BAR >> 20);
    let peers = peers.iter().map(|peer| (peer.as_str(), "yes"));
    for (program, defragments) in [(subject, "yes"), (subject, "no")].into_iter().chain(peers) {
        let server = Server::start_with(program, &["--maxmemory", &MAXMEMORY.to_string()])?;
        let mut client = server.connect()?;
        // A peer that was built without it refuses.
        let is_refused = client.call(&["CONFIG", "SET", "activedefrag", defragments])?.is_error();
        let peak = shift(&server, &mut client)?;
        let idle = longest_wait(&mut client, Duration::from_secs(2), || Ok(false))?;
        client.call(&["CONFIG", "SET", "activedefrag", "yes"])?;
        let begun = Instant::now();
        let patience = if is_refused { Duration::from_secs(12) } else { PATIENCE };
        let longest = longest_wait(&mut client, patience, || Ok(resident(server.pid())? <= BAR))?;
        println!(
            "{program}, activedefrag {} during the shift: peak {} MB; {} MB after {:.1} s more; longest wait {longest:.2?} ({idle:.2?} in the 2 s before)",
            if is_refused { "refused" } else { defragments },
            peak >> 20,
            resident(server.pid())? >> 20,
            begun.elapsed().as_secs_f64(),
        );
    }
    Ok(())
}

/// Fills with 200 B, deletes four of five, and fills with 2 KB. Returns the peak of resident memory.
fn shift(server: &Server, client: &mut Client) -> Result<u64> {
    let key = |number: u64| format!("key:{number:012}").into_bytes();
    let (mut peak, mut keys) = (0, 0);
    for len in [200, 2048] {
        let mut rng = Rng::new(1);
        let doomed = (0..keys).filter(|_| rng.below(5) > 0);
        send(client, doomed.map(|number| vec![b"DEL".to_vec(), key(number)]))?;
        while info::<u64>(client, "memory", "used_memory")? < MAXMEMORY - (4 << 20) {
            let set = |number| vec![b"SET".to_vec(), key(number), vec![b'x'; len]];
            send(client, (keys..keys + 1000).map(set))?;
            keys += 1000;
            peak = peak.max(resident(server.pid())?);
        }
    }
    Ok(peak)
}

/// Reads random keys, one at a time, until the time is over or `is_done` says so.
fn longest_wait(
    client: &mut Client,
    limit: Duration,
    is_done: impl Fn() -> Result<bool>,
) -> Result<Duration> {
    let (begun, mut rng, mut longest) = (Instant::now(), Rng::new(2), Duration::ZERO);
    while begun.elapsed() < limit && !is_done()? {
        for _ in 0..200 {
            let (key, sent) = (format!("key:{:012}", rng.below(2_000_000)), Instant::now());
            client.call(&["GET", &key])?;
            longest = longest.max(sent.elapsed());
        }
    }
    Ok(longest)
}
