//! `cargo xtask measure memcached-costs`: CPU per request and memory per item, beside memcached with one thread in the same run.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use larder_base::rng::Rng;
use larder_checks::memcached::{connect, start_peer, start_subject};
use larder_checks::{Subject, positive, servers};
use larder_testing::Server;

use super::compare::Cpu;

const CONNECTIONS: usize = 50;
const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 100;
/// The servers take turns, and the best round of each counts.
const ROUNDS: usize = 5;
const FLAGS: &[&str] = &["-m", "2048"];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The size of the measurement, in percent of the full one.
    #[arg(long, default_value_t = 100, value_parser = positive::<u64>())]
    percent: u64,
}

/// Prints one line for each figure. `--percent` scales the work.
pub fn run(args: &Args) -> Result<()> {
    let (subject, percent) = (args.subject.measured()?, args.percent);
    let start = || anyhow::Ok([start_subject(&subject, FLAGS)?, start_peer(FLAGS)?]);
    println!("{:<28} {:>9} {:>9} {:>6}", "", "Larder", "memcached", "ratio");
    let print = |what: &str, [ours, theirs]: [f64; 2]| {
        println!("{what:<28} {ours:>9.2} {theirs:>9.2} {:>6.2}", ours / theirs)
    };
    let (servers, keys) = (start()?, (KEYS * percent / 100).max(1));
    servers.iter().try_for_each(|server| fill(server, keys, VALUE_BYTES))?;
    for (name, keys_read) in [("get", 1), ("set", 0), ("get of 16 keys", 16)] {
        let mut best = [f64::MAX; 2];
        for _ in 0..ROUNDS {
            for (best, server) in best.iter_mut().zip(&servers) {
                *best = best.min(cpu_micros(server, keys, keys_read, (10 * percent).max(1))?);
            }
        }
        print(&format!("{name}, CPU in us"), best);
    }
    drop(servers);
    for size in [32, 300, 1100] {
        let items = (600_000 * percent / (size as u64 + 60)).max(1);
        let [ours, theirs] = start()?.map(|server| {
            fill(&server, 1, size)?;
            let before = resident_bytes(&server)?;
            fill(&server, items, size)?;
            anyhow::Ok(resident_bytes(&server)?.saturating_sub(before) as f64 / items as f64)
        });
        print(&format!("item of {size} B, resident B"), [ours?, theirs?]);
    }
    Ok(())
}

/// Keys have 16 bytes.
fn write_set(out: &mut Vec<u8>, key: u64, size: usize, noreply: &str) {
    out.extend_from_slice(format!("set key:{key:012} 0 0 {size}{noreply}\r\n").as_bytes());
    out.resize(out.len() + size, b'x');
    out.extend_from_slice(b"\r\n");
}

fn fill(server: &Server, keys: u64, size: usize) -> Result<()> {
    let (mut stream, mut out) = (connect(server)?, Vec::new());
    for key in 0..keys {
        write_set(&mut out, key, size, " noreply");
        if out.len() > 32 << 10 || key + 1 == keys {
            out.extend_from_slice(b"mn\r\n");
            stream.write_all(&std::mem::take(&mut out))?;
            expect(&mut stream, &mut [0; 4], b"MN\r\n")?;
        }
    }
    Ok(())
}

fn expect(stream: &mut TcpStream, reply: &mut [u8], end: &[u8]) -> Result<()> {
    stream.read_exact(reply).context("no whole reply")?;
    ensure!(reply.ends_with(end), "the reply is {}", reply.escape_ascii());
    Ok(())
}

/// Every connection sends one request and reads its reply, so many times. A request that reads no key is a set.
fn cpu_micros(server: &Server, keys: u64, keys_read: usize, turns: u64) -> Result<f64> {
    let mut streams = (0..CONNECTIONS).map(|_| connect(server)).collect::<Result<Vec<_>>>()?;
    let hit = format!("VALUE key:{:012} 0 {VALUE_BYTES}\r\n", 0).len() + VALUE_BYTES + 2;
    let end: &[u8] = if keys_read == 0 { b"STORED\r\n" } else { b"END\r\n" };
    let (mut reply, mut request, mut rng) =
        (vec![0; keys_read * hit + end.len()], Vec::new(), Rng::new(turns));
    let before = Cpu::of(server.child.id())?;
    for _ in 0..turns {
        for stream in &mut streams {
            request.clear();
            if keys_read == 0 {
                write_set(&mut request, rng.below(keys), VALUE_BYTES, "");
            } else {
                request.extend_from_slice(b"get");
                (0..keys_read).try_for_each(|_| write!(request, " key:{:012}", rng.below(keys)))?;
                request.extend_from_slice(b"\r\n");
            }
            stream.write_all(&request)?;
        }
        streams.iter_mut().try_for_each(|stream| expect(stream, &mut reply, end))?;
    }
    let mut spent = Cpu::default();
    spent.add(&before, &Cpu::of(server.child.id())?);
    Ok(spent.micros()[0] / (turns as f64 * CONNECTIONS as f64))
}

fn resident_bytes(server: &Server) -> Result<u64> {
    // While its memory grows, Larder holds some huge pages in reserve. It returns them soon afterwards.
    std::thread::sleep(std::time::Duration::from_secs(2));
    servers::resident(server.child.id())
}
