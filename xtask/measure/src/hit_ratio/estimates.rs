//! `cargo xtask measure hit-ratio --estimates`: what a server estimates for other sizes, beside what servers of those sizes achieve.

use std::time::Duration;

use anyhow::{Context, Result};
use larder_checks::servers;
use larder_testing::Client;

use super::{Trace, independent, name};

const MAXMEMORY: usize = 64 << 20;
const PERCENTS: [usize; 5] = [25, 50, 100, 200, 400];

/// Prints both hit ratios for each size, where the real size has room for this share of the trace's keys.
pub fn run(subject: &str, trace: &Trace, share: f64) -> Result<()> {
    let value = vec![b'v'; (MAXMEMORY as f64 / (trace.distinct as f64 * share)) as usize];
    for policy in ["allkeys-lru", "allkeys-adaptive"] {
        let (mut measured, mut estimated) = (Vec::new(), Vec::new());
        for percent in PERCENTS {
            let maxmemory = (MAXMEMORY / 100 * percent).to_string();
            let options = ["--maxmemory", &maxmemory, "--maxmemory-policy", policy];
            let server = servers::start(subject, &options)?;
            let mut client = server.try_connect()?;
            measured.push(replay(&mut client, trace, &value)?);
            if percent == 100 {
                std::thread::sleep(Duration::from_millis(500));
                estimated = estimates(&mut client)?;
            }
        }
        let pairs = PERCENTS.iter().zip(estimated.iter().zip(&measured));
        let pairs: Vec<String> =
            pairs.map(|(size, (ours, real))| format!("{size} %: {ours:.1} / {real:.1}")).collect();
        let worst = estimated.iter().zip(&measured).map(|(a, b)| (a - b).abs()).fold(0.0, f64::max);
        println!(
            "{} {policy}, estimated / measured: {}; at most {worst:.1} apart",
            trace.name,
            pairs.join(", ")
        );
    }
    Ok(())
}

/// The hit ratio in percent. A request is a GETRANGE of one byte, followed by a SET on a miss.
fn replay(client: &mut Client, trace: &Trace, value: &[u8]) -> Result<f64> {
    let (mut rest, mut misses) = (trace.keys.as_slice(), 0);
    let mut ask =
        |requests: Vec<Vec<Vec<u8>>>| -> Result<Vec<_>> { Ok(client.try_pipeline(requests)?) };
    while !rest.is_empty() {
        let batch;
        (batch, rest) = rest.split_at(independent(rest, 32));
        let read = |key: &u64| vec![b"GETRANGE".to_vec(), name(*key), b"0".to_vec(), b"0".to_vec()];
        let replies = ask(batch.iter().map(read).collect())?;
        let missed = batch.iter().zip(replies).filter(|(_, reply)| reply.as_bytes() != Some(b"v"));
        misses += ask(missed
            .map(|(key, _)| vec![b"SET".to_vec(), name(*key), value.to_vec()])
            .collect())?
        .len();
    }
    Ok(100.0 - 100.0 * misses as f64 / trace.keys.len() as f64)
}

fn estimates(client: &mut Client) -> Result<Vec<f64>> {
    let info = client.try_ask("INFO eviction")?.text();
    let ratios = info.lines().filter_map(|line| line.split_once("hit_ratio="));
    let ratios =
        ratios.map(|(_, ratio)| Ok(100.0 * ratio.parse::<f64>()?)).collect::<Result<Vec<_>>>()?;
    Some(ratios).filter(|ratios| ratios.len() == PERCENTS.len()).context("INFO has no estimates")
}
