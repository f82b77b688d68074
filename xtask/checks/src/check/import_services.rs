//! `cargo xtask check import-services`: follows docs/migrate/from-redis.md for each imitated source, under an application that switches
//! over and goes on writing. Status 0 must mean that the application has lost nothing, whenever the import ends.

pub mod application;
mod front;
mod services;

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use larder_base::Rng;
use larder_checks::Subject;
use larder_net::{KeyFile, TlsConfig, TlsFiles};
use larder_testing::{Client, ClusterClient, Folder, Peer, Server, Setup, free_port};

use super::import::tool::Tool;
use crate::foreign;
use application::Application;
use front::{Fronts, Ports};
use services::{Changes, SERVICES, Service, Tls};

const SOURCES_AT_ONCE: usize = 3;
const PASSWORD: &str = "tiger-lily";
/// One such session expires on the source each second after the writes have stopped.
const BRIEF_SESSIONS: u64 = 30;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The rounds for each source. The first follows the manual to its end, the second has a late write, and the others end
    /// at random moments.
    #[arg(long, default_value_t = 1)]
    rounds: u64,
    /// The sources; by default all.
    #[arg(value_parser = SERVICES.map(|service| service.name))]
    sources: Vec<String>,
}

/// The source's servers, and how the tool is told to reach them.
struct Source {
    nodes: Vec<Server>,
    address: String,
    _fronts: Fronts,
}

/// Plays a few sources at the same time, because a round mostly waits.
pub fn run(args: &Args) -> Result<()> {
    let (larder, valkey) = (&args.subject.tested(), &foreign::peer(Peer::Valkey91)?);
    let play_all = |(number, service): (u64, &'static Service)| {
        move || -> Result<()> {
            let mut successes = 0;
            for round in 0..args.rounds {
                let folder = Folder::new(&format!("import-{}", service.name));
                let played = Source::start(service, valkey, &folder).and_then(|source| {
                    play(service, &source, larder, &folder, round, Rng::new(100 * round + number))
                });
                successes +=
                    u64::from(played.with_context(|| format!("{}, round {round}", service.name))?);
            }
            println!(
                "{}: {successes} of {} imports ended with 0, and those lost nothing",
                service.name, args.rounds
            );
            Ok(())
        }
    };
    let chosen = (0..).zip(&SERVICES).filter(|(_, it)| {
        args.sources.is_empty() || args.sources.iter().any(|name| name == it.name)
    });
    let mut failures = Vec::new();
    for group in chosen.collect::<Vec<_>>().chunks(SOURCES_AT_ONCE) {
        std::thread::scope(|scope| {
            let threads: Vec<_> = group.iter().map(|it| scope.spawn(play_all(*it))).collect();
            let results = threads
                .into_iter()
                .map(|it| it.join().unwrap_or_else(|_| Err(anyhow!("a round has panicked"))));
            failures.extend(results.filter_map(Result::err).map(|error| format!("{error:#}")));
        });
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Returns whether the import has ended with 0.
fn play(
    service: &Service,
    source: &Source,
    larder: &str,
    folder: &Folder,
    round: u64,
    mut rng: Rng,
) -> Result<bool> {
    let target = Setup::new(larder).option("workers", 1).try_start()?;
    let (mut app, mut old) = (Application::new(source.client(), rng.next_u64()), source.client());
    app.work(500)?;
    let start = |verb: &str| {
        let mut command = Command::new(larder);
        command.args(format!("{verb} {} {}", source.address, target.address()).split_whitespace());
        command.current_dir(folder).env("LARDER_SOURCE_PASSWORD", PASSWORD);
        command.envs((service.tls == Tls::Public).then_some(("SSL_CERT_FILE", "cert")));
        Tool::run(command, folder)
    };
    let follows = service.changes != Changes::Unreported;
    let mut tool = start(match service.changes {
        Changes::Followed => "import --follow",
        Changes::Events => "import --follow --method events",
        Changes::Unreported => "import",
    })?;
    let end = (round > 1).then(|| {
        Instant::now() + Duration::from_millis(rng.below(if follows { 8000 } else { 1000 }))
    });
    let is_due = || end.is_some_and(|end| Instant::now() >= end);
    let mut has_switched = false;
    if follows {
        tool.wait_unless("The copy is complete", || app.work(20).map(|()| is_due()))?;
        app.work(100)?;
        // A stall of the application may have looked like the end of its writes.
        tool.skip_output()?;
        for number in 1..=BRIEF_SESSIONS {
            old.try_ask(format!("SET brief:{number} old EX {number}"))?;
        }
        tool.wait_unless("Safe to switch", || Ok(is_due()))?;
        has_switched = !is_due();
    } else {
        tool.wait_unless("Done.", || Ok(is_due()))?;
    }
    if round == 0 {
        start("compare")?.succeed()?;
    }
    app.client = ClusterClient::to(target.port);
    let is_late = has_switched && (round == 1 || (round > 1 && rng.below(3) == 0));
    if has_switched {
        (1..=BRIEF_SESSIONS).try_for_each(|number| app.renew(format!("brief:{number}")))?;
        let end = end.unwrap_or(Instant::now() + Duration::from_millis(1500));
        while Instant::now() < end {
            app.work(10)?;
            std::thread::sleep(Duration::from_millis(50));
        }
        if is_late {
            old.try_ask(
                ["DEL jobs", "HINCRBY counter:1 hits 1", "SET session:1 late"][rng.below_usize(3)],
            )?;
        }
    }
    let (is_success, output) = tool.stop()?;
    if has_switched || end.is_none() {
        ensure!(is_success != is_late, "wrong status, where a late write is {is_late}:\n{output}");
    }
    if is_success || has_switched {
        app.work(50).and_then(|()| app.audit()).context(output)?;
    }
    Ok(is_success)
}

impl Source {
    fn start(service: &'static Service, valkey: &str, folder: &Folder) -> Result<Source> {
        let events = if service.changes == Changes::Events { "KEA" } else { "" };
        let setup = Setup::new(valkey)
            .password(PASSWORD)
            .option("notify-keyspace-events", events)
            .option("repl-diskless-sync-delay", 0);
        let mut nodes = match service.shards {
            0 => vec![setup.try_start()?],
            shards => setup.cluster(shards, 0).try_start()?.nodes,
        };
        let ports: Vec<_> =
            nodes.iter().map(|node| Ports { back: node.port, front: free_port() }).collect();
        let tls = (service.tls != Tls::Off).then(|| certificate(folder)).transpose()?;
        let mut port = ports[0].front;
        if service.is_sentinel {
            port = free_port();
            let lines = format!(
                "bind 127.0.0.1\nport {port}\nsentinel monitor cache 127.0.0.1 {} 1\nsentinel auth-pass cache {PASSWORD}\n",
                nodes[0].port
            );
            let mut command = Command::new(valkey);
            command
                .arg(folder.file("sentinel.conf", &lines))
                .arg("--sentinel")
                .stdout(std::process::Stdio::null());
            nodes.push(Server::start(command, port)?);
            larder_testing::try_until("the Sentinel is connected", || {
                let is_connected = nodes[1].try_ask("SENTINEL MASTER cache")?["flags"] == "master";
                is_connected.then_some(()).ok_or(std::io::ErrorKind::NotConnected.into())
            })?;
        }
        let address = match service.tls {
            Tls::Off => format!("redis://127.0.0.1:{port}"),
            Tls::Public => format!("rediss://localhost:{port}"),
            Tls::OwnCa => format!("--source-cacert cert rediss://127.0.0.1:{port}"),
            Tls::SelfSigned => format!("--source-insecure rediss://localhost:{port}"),
        };
        Ok(Source { nodes, address, _fronts: Fronts::start(service, &ports, tls.as_ref())? })
    }

    fn client(&self) -> ClusterClient {
        ClusterClient::with(self.nodes[0].port, |port| {
            let mut client = Client::try_to(port)?;
            client.try_ask(["AUTH", PASSWORD]).map(|_| client)
        })
    }
}

fn certificate(folder: &Folder) -> Result<TlsConfig> {
    let line = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=cache -addext subjectAltName=DNS:localhost -keyout key -out cert";
    ensure!(
        Command::new("openssl")
            .args(line.split(' '))
            .current_dir(folder)
            .output()?
            .status
            .success(),
        "openssl fails"
    );
    let own =
        KeyFile { certificate: folder.path("cert"), key: folder.path("key"), pass: String::new() };
    TlsConfig::read(&TlsFiles::new(own)).map_err(anyhow::Error::msg)
}
