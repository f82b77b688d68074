//! The highest steady rate at which p99 stays under a millisecond.
//!
//! Requests are sent on a schedule, whether or not earlier ones were answered, and latency counts from the scheduled time. A
//! server that stalls is therefore charged for every request that should have gone out meanwhile. Requests of one connection
//! that are due together leave in one write, as they do from a client that multiplexes.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use larder_base::rng::Rng;

use super::load::Pipeline;
use super::{Args, NAMES, start};

const P99_MAX: Duration = Duration::from_millis(1);
/// A trial ends early when a request has waited this long: the server does not keep up.
const HOPELESS: Duration = Duration::from_millis(50);
const FIRST_RATE: f64 = 25_000.0;
/// The search ends when a rate that holds and one that does not are this close.
const PRECISION: f64 = 1.04;

/// Takes the options of `compare`. A rate holds if it does in most of `--runs` trials of `--seconds` each.
pub fn run(options: &Args) -> Result<()> {
    ensure!(
        !options.replica && !options.peer_replica && options.peer_workload.is_none(),
        "only `compare` takes --replica, --peer-replica and --peer-workload"
    );
    let servers = start(options)?;
    println!("{} connections; the highest rate with p99 under {P99_MAX:?}", options.connections);
    for workload in &options.workloads {
        let mut pipeline = Pipeline::new(*workload, 1, options.keys);
        for (server, name) in servers.iter().zip(NAMES) {
            let rate = highest(|rate| holds(options, server.port, &mut pipeline, rate))?;
            println!("{:<10} {name:<11} {rate:>10.0} requests/s", workload.name);
        }
    }
    Ok(())
}

/// Doubles the rate until it fails, and then bisects. 0 if even the first rate fails.
fn highest(mut holds: impl FnMut(f64) -> Result<bool>) -> Result<f64> {
    let (mut good, mut bad) = (0.0, FIRST_RATE);
    while holds(bad)? {
        (good, bad) = (bad, bad * 2.0);
    }
    while good > 0.0 && bad > good * PRECISION {
        let middle = (good * bad).sqrt();
        *(if holds(middle)? { &mut good } else { &mut bad }) = middle;
    }
    Ok(good)
}

fn holds(options: &Args, port: u16, pipeline: &mut Pipeline, rate: f64) -> Result<bool> {
    let (mut passed, mut failed, most) = (0, 0, options.runs / 2 + 1);
    while passed < most && failed + most <= options.runs {
        let is_fast = p99(options, port, pipeline, rate)?.is_some_and(|p99| p99 < P99_MAX);
        *(if is_fast { &mut passed } else { &mut failed }) += 1;
    }
    Ok(passed == most)
}

/// A connection, which sends every so many requests of the schedule.
struct Lane {
    stream: TcpStream,
    /// When its next request is due, counted from the start of the trial.
    next: Duration,
    /// The scheduled times of the requests under way.
    under_way: VecDeque<Duration>,
    /// Line ends of the reply that is arriving.
    lines: usize,
}

/// One trial. `None` if the server does not keep up.
fn p99(options: &Args, port: u16, pipeline: &mut Pipeline, rate: f64) -> Result<Option<Duration>> {
    let at = |request: usize| Duration::from_secs_f64(request as f64 / rate);
    let connect = |number| Lane::connect(port, at(number));
    let mut lanes = (0..options.connections).map(connect).collect::<Result<Vec<_>>>()?;
    let (interval, end) = (at(options.connections), Duration::from_secs_f64(options.seconds));
    let (mut rng, mut buffer, mut requests) =
        (Rng::new(rate.to_bits()), vec![0; 1 << 17], Vec::new());
    // Growing it during the trial would stall the generator.
    let mut took = Vec::with_capacity(
        usize::try_from(end.as_nanos() / at(1).as_nanos().max(1))? + lanes.len(),
    );
    let begun = Instant::now();
    while lanes.iter().any(|lane| lane.next < end || !lane.under_way.is_empty()) {
        for lane in &mut lanes {
            let answered = lane.receive(&mut buffer, pipeline.lines())?;
            let now = begun.elapsed();
            took.extend(lane.under_way.drain(..answered).map(|due| now - due));
            if now.saturating_sub(lane.under_way.front().copied().unwrap_or(now)) > HOPELESS {
                return Ok(None);
            }
            requests.clear();
            while lane.next <= now && lane.next < end {
                requests.extend_from_slice(pipeline.refreshed(&mut rng));
                lane.under_way.push_back(lane.next);
                lane.next += interval;
            }
            match lane.stream.write_all(&requests) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                written => written?,
            }
        }
    }
    ensure!(!took.is_empty(), "--seconds is too short for a single request");
    let index = (took.len() - 1) * 99 / 100;
    Ok(Some(*took.select_nth_unstable(index).1))
}

impl Lane {
    fn connect(port: u16, first: Duration) -> Result<Lane> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        Ok(Lane { stream, next: first, under_way: VecDeque::new(), lines: 0 })
    }

    /// Reads what has arrived, and returns how many replies of so many lines that completes.
    fn receive(&mut self, buffer: &mut [u8], lines: usize) -> Result<usize> {
        if self.under_way.is_empty() {
            return Ok(0);
        }
        let bytes = match self.stream.read(buffer) {
            Ok(0) => bail!("the server closed the connection"),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(0),
            count => &buffer[..count?],
        };
        ensure!(bytes[0] != b'-', "answered {}", bytes[..bytes.len().min(80)].escape_ascii());
        self.lines += bytes.iter().filter(|byte| **byte == b'\n').count();
        let answered = self.lines / lines;
        self.lines %= lines;
        ensure!(answered <= self.under_way.len(), "more replies than requests");
        Ok(answered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_ends_just_below_the_limit() {
        let found = highest(|rate| Ok(rate <= 300_000.0)).unwrap();
        assert!((300_000.0 / PRECISION..=300_000.0).contains(&found), "{found}");
        assert!(highest(|_| Ok(false)).unwrap() == 0.0);
    }
}
