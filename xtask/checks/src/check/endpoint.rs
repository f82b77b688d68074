//! `cargo xtask check endpoint`: four client libraries with default settings work through HAProxy and through the Sentinel
//! port, while a cluster is restarted, grown and shrunk, and while its primaries crash. It prints what each library saw.

mod application;
mod site;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use larder_checks::Subject;
use larder_testing::Client;

use self::application::{Application, Impact, LIBRARIES, Route};
use self::site::{FIRST_NODES, Site};

/// Gives an application its next number: as the value that it caches, as a job and as a message. It is repeated after an error.
const FEED: &str = "local n = redis.call('INCR', KEYS[1]) redis.call('RPUSH', KEYS[2], n) redis.call('PUBLISH', KEYS[1], n)";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// How many nodes are restarted in turn.
    #[arg(long, default_value_t = FIRST_NODES)]
    restarts: usize,
    /// How often a primary is killed.
    #[arg(long, default_value_t = 20)]
    crashes: usize,
    /// The pause of each client between two rounds of requests, in milliseconds.
    #[arg(long, default_value_t = 10)]
    pause_ms: u64,
    /// How the clients find the cluster.
    #[arg(long, value_delimiter = ',', default_value = "haproxy,sentinel")]
    routes: Vec<Route>,
}

/// Runs it.
pub fn run(args: &Args) -> Result<()> {
    let mut site = Site::start(&args.subject.tested(), args.routes.contains(&Route::Sentinel))?;
    let mut applications = Vec::new();
    for route in &args.routes {
        for library in LIBRARIES {
            applications.push(Application::start(&site, library, *route, args.pause_ms)?);
        }
    }
    let names: Vec<String> = applications.iter().map(|it| it.name.clone()).collect();
    let (port, ends) = (site.proxy.port, AtomicBool::new(false));
    let played = std::thread::scope(|scope| {
        scope.spawn(|| feed(port, &names, Duration::from_millis(args.pause_ms), &ends));
        let played = play(&mut site, &mut applications, args);
        ends.store(true, Ordering::Release);
        played
    });
    applications.iter().for_each(Application::report);
    played
}

fn play(site: &mut Site, applications: &mut [Application], args: &Args) -> Result<()> {
    audit(site, applications, "the start", Impact::default())?;
    for at in (0..FIRST_NODES).cycle().take(args.restarts) {
        let impact = Impact { clients: site.clients_of(&[at])?, crashed_slots: None };
        site.restart(at)?;
        audit(site, applications, &format!("the restart of node {at}"), impact)?;
    }
    site.grow()?;
    audit(site, applications, "growing", Impact::default())?;
    // The Sentinel port sends its clients to the owner of slot 0.
    let leaving = site.shard_of(0)?;
    let impact = Impact { clients: site.clients_of(&leaving)?, crashed_slots: None };
    site.shrink(&leaving)?;
    audit(site, applications, "shrinking", impact)?;
    for (number, slot) in (1..=args.crashes).zip([0, 8000, 16000].into_iter().cycle()) {
        let [at, heir, ..] = site.shard_of(slot)?[..] else { bail!("the shard has no replica") };
        let impact =
            Impact { clients: site.clients_of(&[at])?, crashed_slots: Some(site.slots_of(at)?) };
        applications.iter_mut().try_for_each(Application::note_kill_begins)?;
        site.kill(at)?;
        applications.iter_mut().try_for_each(Application::note_kill_ended)?;
        site.revive(at, heir)?;
        audit(site, applications, &format!("crash {number}"), impact)?;
    }
    Ok(())
}

fn audit(site: &Site, applications: &mut [Application], event: &str, impact: Impact) -> Result<()> {
    site.settle().with_context(|| format!("after {event}"))?;
    for application in applications {
        let audited = application.audit(site, &impact);
        audited.with_context(|| format!("{} after {event}", application.name))?;
    }
    println!("passed: {event}");
    Ok(())
}

fn feed(port: u16, names: &[String], pause: Duration, ends: &AtomicBool) {
    let call = |name: &String| format!("EVAL \"{FEED}\" 2 {name} {{{name}}}jobs");
    let mut connection = None;
    while !ends.load(Ordering::Acquire) {
        connection = connection.or_else(|| Client::try_to(port).ok());
        connection.take_if(|client| client.try_pipeline_any(names.iter().map(call)).is_err());
        std::thread::sleep(pause);
    }
}
