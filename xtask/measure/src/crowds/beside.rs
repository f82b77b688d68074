//! The cost of a bystander's requests beside each crowd, on a single server and on Valkey.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Result, ensure};
use larder_checks::{is_chosen, servers};
use larder_testing::{Client, Peer, Server, Setup, free_port};

use super::{Args, CROWDS, Crowd, GROUP, Members, micros_of};
use crate::foreign;

/// The crowds that are no clients, each with the part of the size that it has.
pub const DEFINITIONS: &[(&str, Crowd, usize)] = &[
    ("databases", Crowd::Definitions(&["SELECT #", "SET key value EX 3600"]), 50),
    ("users", Crowd::Definitions(&["ACL SETUSER user# on >secret +@read ~#:*"]), 1),
    ("functions", Crowd::Functions, 5),
];

/// The requests of the bystander, each with the number of its pipelines of [`DEPTH`].
const REQUESTS: [(&str, usize); 3] = [("GET other", 1000), ("SET other value", 1000), ("INFO", 20)];
const DEPTH: usize = 16;
const SCRAPES: usize = 5;

/// Prints one line for each crowd.
pub fn run(args: &Args) -> Result<()> {
    println!(
        "\nµs of CPU beside N, beside 10 N, and Valkey's beside 10 N: GET | SET | INFO | a scrape"
    );
    let configured = |program: &str| {
        servers::setup(program).option("maxclients", 11 * args.size).option("databases", 256)
    };
    let (own, http_port) = (configured(&args.subject.measured()?), free_port());
    let own = own.option("workers", 1).option("http-port", http_port);
    let valkey = configured(&foreign::peer(Peer::Valkey91)?);
    let clients = CROWDS.iter().map(|(name, crowd)| (*name, crowd, 1));
    let definitions = DEFINITIONS.iter().map(|(name, crowd, part)| (*name, crowd, *part));
    for (name, crowd, part) in clients.chain(definitions).filter(|it| is_chosen(&args.crowds, it.0))
    {
        let size = (args.size / part).max(1);
        let columns = [
            costs(&own, crowd, size, Some(http_port))?,
            costs(&own, crowd, 10 * size, Some(http_port))?,
            costs(&valkey, crowd, 10 * size, None)?,
        ];
        print!("{name:<19}");
        for at in 0..=REQUESTS.len() {
            print!(" |");
            columns.iter().filter_map(|it| it.get(at)).for_each(|micros| print!(" {micros:>7.2}"));
        }
        println!();
    }
    Ok(())
}

/// The microseconds of each request, and of a scrape if there is an HTTP port.
fn costs(setup: &Setup, crowd: &Crowd, size: usize, http_port: Option<u16>) -> Result<Vec<f64>> {
    let nodes: [Server; 1] = [setup.try_start()?];
    let (mut members, mut bystander) =
        (Members::to(nodes[0].port)?, Client::try_to(nodes[0].port)?);
    (0..size).collect::<Vec<_>>().chunks(GROUP).try_for_each(|it| members.join(crowd, it))?;
    bystander.try_pipeline(["SET other value", "INFO"])?;
    let mut costs = Vec::new();
    for (request, count) in REQUESTS {
        let mut send = |_| bystander.try_pipeline([request; DEPTH]).map(drop);
        let micros = micros_of(&nodes, &[0], |_| Ok((0..count).try_for_each(&mut send)?))?;
        costs.push(micros / (count * DEPTH) as f64);
    }
    if let Some(port) = http_port {
        let micros = micros_of(&nodes, &[0], |_| (0..SCRAPES).try_for_each(|_| scrape(port)))?;
        costs.push(micros / SCRAPES as f64);
    }
    Ok(costs)
}

fn scrape(port: u16) -> Result<()> {
    let (mut stream, mut response) = (TcpStream::connect(("127.0.0.1", port))?, String::new());
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    stream.read_to_string(&mut response)?;
    ensure!(response.starts_with("HTTP/1.1 200"), "the scrape was answered with {response:.80}");
    Ok(())
}
