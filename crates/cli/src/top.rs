//! `larder top`: one screen that shows what a server, or all of a cluster, is doing. It changes nothing there.

mod fleet;
mod highlights;
mod keys;
mod misses;
mod rights;
mod sample;
mod screen;
mod table;
mod terminal;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use larder_admin::{Address, Cause, Error, Pool};

use fleet::Fleet;
use terminal::{Event, Terminal};

use crate::endpoint::DEFAULT_PORT;
use crate::login::{self, Login};
use crate::up;

/// Between two looks.
const PERIOD: Duration = Duration::from_secs(1);
/// A server that is silent for longer counts as down.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a single table, which no later refresh corrects. On a busy machine, the first TLS handshake of a process
/// can take over a second, because it gathers entropy.
const PLAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A single table waits this long at most for the first pass over the keys.
const PLAIN_SCAN_MAX: Duration = Duration::from_secs(30);
/// The width of a table that is written into a file or a pipe.
const PLAIN_WIDTH: usize = 200;

#[derive(clap::Args)]
#[command(
    after_help = "The screen is renewed each second; q or Ctrl-C ends it. Without a terminal it prints one table."
)]
pub struct Arguments {
    /// Any node, as HOST:PORT or a redis:// URL [default: a running larder up, or else port 6379]
    address: Option<Address>,
    #[command(flatten)]
    login: Login,
}

/// Runs until the user ends it.
pub fn run(Arguments { address, login }: &Arguments) -> Result<(), String> {
    let timeout = if Terminal::is_present() { TIMEOUT } else { PLAIN_TIMEOUT };
    let mut pool = Pool::new(login.access()?, timeout);
    pool.observe();
    pool.expected_region = crate::geo::expected::expected_region(login)?;
    let candidates: Vec<Address> = match address {
        Some(address) => vec![address.clone()],
        None => {
            let ports =
                [DEFAULT_PORT].into_iter().chain(up::ports_in(Path::new(up::DEFAULT_FOLDER)));
            ports.map(|port| Address::new("127.0.0.1", port)).collect()
        }
    };
    let seed = find(&mut pool, &candidates).map_err(|error| match (&error.cause, &*candidates) {
        (Cause::Refused, [first, second, ..]) => format!(
            "No server runs at {first}, and the cluster of larder up at {second} is down. Name another server with -h and -p."
        ),
        _ => format!("Can't watch the server at {error}{}", login::hint(&error, pool.access())),
    })?;
    watch(Fleet::new(pool, seed))
}

/// The first candidate that answers, or else the error that says most.
fn find(pool: &mut Pool, candidates: &[Address]) -> Result<Address, Error> {
    let mut errors = Vec::new();
    for address in candidates {
        match pool.call(address, &["INFO", "server"]) {
            Ok(_) => return Ok(address.clone()),
            Err(error) => errors.push(error),
        }
    }
    let telling = errors.into_iter().min_by_key(|error| matches!(error.cause, Cause::Refused));
    Err(telling.unwrap_or(Error { address: Address::new("", 0), cause: Cause::Refused }))
}

fn watch(mut fleet: Fleet) -> Result<(), String> {
    fleet.refresh();
    let ended = Arc::new(AtomicBool::new(false));
    for signal in
        [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM, signal_hook::consts::SIGHUP]
    {
        signal_hook::flag::register(signal, Arc::clone(&ended))
            .map_err(|error| format!("Cannot watch for signals: {error}"))?;
    }
    let terminal =
        Terminal::take().map_err(|error| format!("The terminal cannot be used: {error}"))?;
    let Some(terminal) = terminal else {
        // Rates need a second look.
        std::thread::sleep(PERIOD);
        fleet.refresh();
        let begun = Instant::now();
        while begun.elapsed() < PLAIN_SCAN_MAX && fleet.scan() {}
        for line in screen::draw(&fleet, PLAIN_WIDTH, usize::MAX, false) {
            crate::cluster::console::say(line.trim_end());
        }
        return Ok(());
    };
    // Its signal interrupts the wait, so that a new size is obeyed at once.
    let resized = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGWINCH, resized)
        .map_err(|error| format!("Cannot watch for signals: {error}"))?;
    let mut next = Instant::now() + PERIOD;
    while !ended.load(Ordering::Acquire) {
        let (width, height) = terminal.size();
        if terminal.show(&screen::draw(&fleet, width, height, true)).is_err() {
            return Ok(());
        }
        match terminal.wait(next.saturating_duration_since(Instant::now())) {
            Event::Quit => return Ok(()),
            Event::Signal => {}
            Event::TimeOver => {
                next = Instant::now() + PERIOD;
                fleet.refresh();
            }
        }
    }
    Ok(())
}
