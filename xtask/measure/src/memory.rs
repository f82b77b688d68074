//! Resident bytes per key, Larder beside its peers, each on a fresh server. It measures from outside: /proc and INFO.

mod compression;
mod shapes;
mod shift;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_base::rng::Rng;
use larder_checks::servers::resident;
use larder_checks::{Subject, positive, servers};
use larder_testing::{Client, Peer, Server};

use self::shapes::{SHAPES, Shape};
use crate::foreign;

/// Requests are sent together until they have this many bytes.
const BATCH_BYTES: usize = 32 << 10;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// A server to compare with; by default Valkey 9.1 and Redis 8.8.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute)]
    peer: Vec<String>,
    /// The size of the measurement, in percent of the full one.
    #[arg(long, default_value_t = 100, value_parser = positive::<u64>())]
    percent: u64,
    /// Only the shapes whose names contain this text.
    #[arg(long, group = "part")]
    only: Option<String>,
    /// Let small values give way to large ones instead.
    #[arg(long, group = "part")]
    shift: bool,
    /// Measure compression instead, for the values in this file, one per line.
    #[arg(long, group = "part")]
    compression: Option<String>,
}

/// Measures and prints a table.
pub fn run(args: &Args) -> Result<()> {
    let (subject, mut peers) = (args.subject.measured()?, args.peer.clone());
    let only = args.only.as_deref().unwrap_or_default();
    ensure!(SHAPES.iter().any(|shape| shape.name.contains(only)), "no shape has such a name");
    if peers.is_empty() {
        peers = vec![foreign::peer(Peer::Valkey91)?, foreign::peer(Peer::Redis88)?];
    }
    if let Some(file) = &args.compression {
        return compression::run(&subject, &peers, file);
    }
    if args.shift {
        return shift::run(&subject, &peers);
    }
    println!(
        "shape | keys | payload | Larder | {} | beside the leaner | beside the payload",
        peers.join(" | ")
    );
    for shape in SHAPES.iter().filter(|shape| shape.name.contains(only)) {
        let keys = (shape.keys * args.percent / 100).max(1);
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
        let server = servers::start(program, &[])?;
        let (mut client, mut rng) = (server.try_connect()?, Rng::new(1));
        let before = resident(server.child.id())?;
        payload = 0;
        let requests = (0..keys).map(|number| shape.request(number, &mut rng));
        send(&mut client, requests.inspect(|(_, bytes)| payload += bytes).map(|(words, _)| words))?;
        loaded.push((server, before));
    }
    // Tables finish growing, and buffers go.
    std::thread::sleep(Duration::from_secs(3));
    let each = |(server, before): &(Server, u64)| {
        Ok(resident(server.child.id())?.saturating_sub(*before) as f64 / keys as f64)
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
        client.try_pipeline(&batch)?;
    }
    Ok(())
}
