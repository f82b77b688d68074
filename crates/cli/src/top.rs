//! `larder top`: one screen that shows what a server, or all of a cluster, is doing. It changes nothing there.

mod fleet;
mod keys;
mod sample;
mod screen;
mod table;
mod terminal;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use fleet::Fleet;
use terminal::{Event, Terminal};

use crate::login::Login;

/// Between two looks.
const PERIOD: Duration = Duration::from_secs(1);
/// The width of a table that is written into a file or a pipe.
const PLAIN_WIDTH: usize = 200;

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
#[command(
    after_help = "The screen is renewed each second; q or Ctrl-C ends it. Without a terminal it prints one table."
)]
pub struct Arguments {
    /// The host of any node
    #[arg(short, long, default_value = "127.0.0.1")]
    host: String,
    /// The port of that node
    #[arg(short, long, default_value_t = 6379, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
    #[command(flatten)]
    login: Login,
}

/// Runs until the user ends it.
pub fn run(Arguments { host, port, login, .. }: &Arguments) -> Result<(), String> {
    let access = login.access()?;
    let seed = fleet::resolve(host, *port)
        .map_err(|error| format!("Can't find the host '{host}': {error}"))?;
    watch(Fleet::new(seed, access), seed)
}

fn watch(mut fleet: Fleet, seed: SocketAddr) -> Result<(), String> {
    fleet.refresh();
    if fleet.nodes.values().all(|node| node.last().is_none()) {
        let reason = fleet.nodes.values().find_map(|node| node.error.clone()).unwrap_or_default();
        let hint = match reason.as_str() {
            reason if reason.starts_with("NOAUTH") => "; set REDISCLI_AUTH to the password",
            reason if reason.contains("wants a certificate") => "; see --cert and --key",
            fleet::CLOSED if !fleet.is_encrypted() => "; is it a port for TLS? Then add --tls",
            _ => "",
        };
        return Err(format!("Can't watch the server at {seed}: {reason}{hint}"));
    }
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
        for line in screen::draw(&fleet, PLAIN_WIDTH, usize::MAX, false) {
            println!("{}", line.trim_end());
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
