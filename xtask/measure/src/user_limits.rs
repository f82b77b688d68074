//! `cargo xtask measure user-limits`: the latency of one user's GETs while the server is quiet, and while another user sends ten times
//! what its `max-rate` allows. Quiet and flooded rounds alternate, so that a drift of the machine affects both alike.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use larder_checks::{Subject, servers};
use larder_testing::Client;

const ROUNDS: u32 = 5;
const ROUND: Duration = Duration::from_secs(2);
/// The limits that are measured, in requests a second.
const RATES: [u32; 2] = [1000, 10_000];
const FLOOD_FACTOR: u32 = 10;
const FLOOD_CONNECTIONS: usize = 4;
/// The time between two writes of the flood.
const FLOOD_STEP: Duration = Duration::from_millis(5);
/// The most that the flood may multiply the p99 by.
const RATIO_MAX: f64 = 2.0;
const LOGIN: &[u8] = b"AUTH flood pw\r\n";
const REQUEST: &[u8] = b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n";
const REPLY: &[u8] = b"$5\r\nvalue\r\n";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
}

/// Prints the percentiles, and fails if the flood doubles the p99 or exceeds its limit.
pub fn run(args: &Args) -> Result<()> {
    let server = servers::start(&args.subject.measured()?, &[])?;
    let mut admin = server.try_connect()?;
    for user in ["flood", "calm"] {
        admin.try_ask(["ACL", "SETUSER", user, "on", ">pw", "~*", "+@all", "-@admin"])?;
    }
    admin.try_ask("SET key value")?;
    println!("One user's GET beside a user that sends {FLOOD_FACTOR} times its max-rate, in µs.");
    println!("max-rate  served/s  quiet p50  quiet p99  flooded p50  flooded p99  ratio of p99");
    let mut worst: f64 = 0.0;
    for rate in RATES {
        admin.try_ask(["CONFIG", "SET", "user-limits", &format!("flood max-rate={rate}")])?;
        let (mut quiet, mut flooded, mut served) = (Vec::new(), Vec::new(), 0.0);
        for _ in 0..ROUNDS {
            time_gets(server.port, &mut quiet)?;
            served += beside_flood(server.port, rate, &mut flooded)? / f64::from(ROUNDS);
            admin.try_ask("CLIENT KILL USER flood")?;
        }
        let [[quiet_p50, quiet_p99], [p50, p99]] = [quiet, flooded].map(p50_and_p99);
        let ratio = p99 / quiet_p99;
        println!(
            "{rate:>8} {served:>9.0} {quiet_p50:>10.0} {quiet_p99:>10.0} {p50:>12.0} {p99:>12.0} {ratio:>13.2}"
        );
        // Each round begins with a burst of a tenth of a second.
        ensure!(
            (0.9..1.1).contains(&(served / f64::from(rate))),
            "the flood is not served at its rate"
        );
        worst = worst.max(ratio);
    }
    ensure!(worst <= RATIO_MAX, "the flood multiplies the p99 by {worst:.2}");
    Ok(())
}

fn p50_and_p99(mut took: Vec<Duration>) -> [f64; 2] {
    took.sort_unstable();
    [50, 99].map(|share| took[took.len() * share / 100].as_secs_f64() * 1e6)
}

fn time_gets(port: u16, took: &mut Vec<Duration>) -> Result<()> {
    let mut client = Client::try_to(port)?;
    client.try_ask("AUTH calm pw")?;
    let begun = Instant::now();
    while begun.elapsed() < ROUND {
        let sent = Instant::now();
        client.try_ask("GET key")?;
        took.push(sent.elapsed());
        // Without a pause, the many fast requests between two stalls would hide the stalls.
        thread::sleep(Duration::from_micros(500));
    }
    Ok(())
}

/// Times one round beside the flood, and returns how many of the flood's requests were served a second.
fn beside_flood(port: u16, rate: u32, took: &mut Vec<Duration>) -> Result<f64> {
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let flood = scope.spawn(move || flood(port, rate * FLOOD_FACTOR, is_over));
        let timed = time_gets(port, took);
        is_over.store(true, Ordering::Relaxed);
        timed.and(flood.join().ok().context("the flood has panicked")?)
    })
}

/// Sends so many requests a second without waiting for replies, as far as the sockets take them.
fn flood(port: u16, offered: u32, is_over: &AtomicBool) -> Result<f64> {
    let mut connections = Vec::new();
    for _ in 0..FLOOD_CONNECTIONS {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.write_all(LOGIN)?;
        stream.read_exact(&mut [0; b"+OK\r\n".len()])?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        connections.push((stream, 0));
    }
    let (requests, mut buffer) = (REQUEST.repeat(4096), vec![0; 1 << 20]);
    let (begun, mut received) = (Instant::now(), 0);
    while !is_over.load(Ordering::Relaxed) {
        let due = usize::try_from(begun.elapsed().as_micros() * u128::from(offered) / 1_000_000)?;
        let due_bytes = due / FLOOD_CONNECTIONS * REQUEST.len();
        for (stream, sent) in &mut connections {
            let next = &requests[*sent % REQUEST.len()..];
            *sent += transferred(stream.write(&next[..next.len().min(due_bytes - *sent)]))?;
            match stream.read(&mut buffer) {
                Ok(0) => bail!("the server has closed a connection of the flood"),
                read => received += transferred(read)?,
            }
        }
        thread::sleep(FLOOD_STEP);
    }
    Ok((received / REPLY.len()) as f64 / begun.elapsed().as_secs_f64())
}

/// The bytes that a call on a non-blocking socket has moved.
fn transferred(result: std::io::Result<usize>) -> Result<usize> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Ok(0)
        }
        other => Ok(other?),
    }
}
