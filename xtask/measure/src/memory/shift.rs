//! `cargo xtask measure memory --shift`: resident memory when small values give way to large ones under `maxmemory 500mb`.

use std::time::{Duration, Instant};

use anyhow::Result;
use larder_base::rng::Rng;
use larder_checks::servers;
use larder_testing::{Client, Server};

use super::{resident, send};

const MAXMEMORY: u64 = 500 << 20;
const BAR: u64 = MAXMEMORY * 115 / 100 + (30 << 20);
const PATIENCE: Duration = Duration::from_secs(60);

/// Plays the shift twice: with defragmentation on, and with it held back until the end, to time a client beside it alone.
pub fn run(subject: &str, peers: &[String]) -> Result<()> {
    println!("the bar is {} MB", BAR >> 20);
    let peers = peers.iter().map(|peer| (peer.as_str(), "yes"));
    for (program, defragments) in [(subject, "yes"), (subject, "no")].into_iter().chain(peers) {
        let server = servers::start(program, &["--maxmemory", &MAXMEMORY.to_string()])?;
        let mut client = server.try_connect()?;
        // A peer that was built without it refuses.
        let is_refused = client
            .try_ask_any(["CONFIG", "SET", "activedefrag", defragments])?
            .as_error()
            .is_some();
        let peak = shift(&server, &mut client)?;
        let idle = longest_wait(&mut client, Duration::from_secs(2), || Ok(false))?;
        client.try_ask_any("CONFIG SET activedefrag yes")?;
        let begun = Instant::now();
        let patience = if is_refused { Duration::from_secs(12) } else { PATIENCE };
        let longest =
            longest_wait(&mut client, patience, || Ok(resident(server.child.id())? <= BAR))?;
        println!(
            "{program}, activedefrag {} during the shift: peak {} MB; {} MB after {:.1} s more; longest wait {longest:.2?} ({idle:.2?} in the 2 s before)",
            if is_refused { "refused" } else { defragments },
            peak >> 20,
            resident(server.child.id())? >> 20,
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
        while client.try_info("memory")?.parse::<u64>("used_memory")? < MAXMEMORY - (4 << 20) {
            let set = |number| vec![b"SET".to_vec(), key(number), vec![b'x'; len]];
            send(client, (keys..keys + 1000).map(set))?;
            keys += 1000;
            peak = peak.max(resident(server.child.id())?);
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
            client.try_ask(["GET", &key])?;
            longest = longest.max(sent.elapsed());
        }
    }
    Ok(longest)
}
