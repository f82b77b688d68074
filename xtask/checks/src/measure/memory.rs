//! Resident bytes per key, Larder beside its peers, each on a fresh server. It measures from outside: /proc and INFO.

mod compression;
mod shapes;
mod shift;

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use larder_base::rng::Rng;
use larder_testing::Peer;

use self::shapes::{SHAPES, Shape};
use crate::foreign;
use crate::process::{Client, Server};

const WAIT: Duration = Duration::from_secs(30);
/// Requests are sent together until they have this many bytes.
const BATCH_BYTES: usize = 32 << 10;

/// Measures and prints a table.
pub fn run(args: &[String]) -> Result<()> {
    let (subject, mut peers) = (foreign::measured(args)?, Vec::new());
    let (mut percent, mut shifts, mut only, mut values) = (100, false, "", None);
    let mut options = args.iter();
    while let Some(word) = options.next() {
        if word == "--shift" {
            shifts = true;
            continue;
        }
        let value = options.next().with_context(|| format!("{word} wants a value"))?;
        match word.as_str() {
            "--subject" => {}
            "--peer" => peers.push(value.clone()),
            "--percent" => percent = value.parse::<u64>()?.max(1),
            "--compression" => values = Some(value),
            "--only" => only = value,
            other => bail!("no option {other}"),
        }
    }
    if peers.is_empty() {
        let found = [Peer::Valkey91, Peer::Redis88].map(Peer::program);
        peers = found
            .into_iter()
            .collect::<Option<_>>()
            .context("`cargo xtask setup` fetches the peers")?;
    }
    if let Some(file) = values {
        return compression::run(&subject, &peers, file);
    }
    if shifts {
        return shift::run(&subject, &peers);
    }
    println!(
        "shape | keys | payload | Larder | {} | beside the leaner | beside the payload",
        peers.join(" | ")
    );
    for shape in SHAPES.iter().filter(|shape| shape.name.contains(only)) {
        let keys = (shape.keys * percent / 100).max(1);
        let (payload, figures) = measure(shape, keys, &subject, &peers).context(shape.name)?;
        let (ours, leanest) = (figures[0], figures[1..].iter().copied().fold(f64::MAX, f64::min));
        let figures: Vec<String> = figures.iter().map(|bytes| format!("{bytes:.0}")).collect();
        let (name, figures) = (shape.name, figures.join(" | "));
        println!(
            "{name} | {keys} | {payload:.0} | {figures} | {:.2} | {:.3}",
            ours / leanest,
            ours / payload
        );
    }
    Ok(())
}

/// The payload of a key, and its resident bytes in each server.
fn measure(shape: &Shape, keys: u64, subject: &str, peers: &[String]) -> Result<(f64, Vec<f64>)> {
    let (mut loaded, mut payload) = (Vec::new(), 0);
    for program in std::iter::once(subject).chain(peers.iter().map(String::as_str)) {
        let server = Server::start(program)?;
        let (mut client, mut rng) = (server.connect()?, Rng::new(1));
        let before = resident(server.pid())?;
        payload = 0;
        let requests = (0..keys).map(|number| shape.request(number, &mut rng));
        send(&mut client, requests.inspect(|(_, bytes)| payload += bytes).map(|(words, _)| words))?;
        loaded.push((server, before));
    }
    // Tables finish growing, and buffers go.
    std::thread::sleep(Duration::from_secs(3));
    let each = |(server, before): &(Server, u64)| {
        Ok(resident(server.pid())?.saturating_sub(*before) as f64 / keys as f64)
    };
    Ok((payload as f64 / keys as f64, loaded.iter().map(each).collect::<Result<_>>()?))
}

/// Sends requests in pipelines. None may fail.
fn send(client: &mut Client, requests: impl Iterator<Item = Vec<Vec<u8>>>) -> Result<()> {
    let mut requests = requests.peekable();
    while requests.peek().is_some() {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(request) = requests.next_if(|_| bytes < BATCH_BYTES) {
            bytes += request.iter().map(Vec::len).sum::<usize>();
            batch.push(request);
        }
        client.send_all(&batch)?;
        for _ in &batch {
            let reply = client.read(WAIT)?;
            ensure!(!reply.is_error(), "a request was refused: {reply:?}");
        }
    }
    Ok(())
}

/// Bytes of a process in physical memory.
pub fn resident(pid: u32) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = text.lines().find(|line| line.starts_with("VmRSS:")).context("no VmRSS")?;
    let kilobytes = line.split_whitespace().nth(1).context("VmRSS")?;
    Ok(kilobytes.parse::<u64>()? * 1024)
}
