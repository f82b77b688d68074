//! `larder top`: one screen that shows what a server, or all of a cluster, is doing. It changes nothing there.

mod fleet;
mod keys;
mod sample;
mod screen;
mod table;
mod terminal;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use larder_net::{KeyFile, TlsConfig};
use larder_server::system::arguments::blot_out;

use fleet::{Access, Fleet};
use terminal::{Event, Terminal};

const USAGE: &str = "\
Usage: larder top [-h HOST] [-p PORT] [--user NAME] [--pass PASSWORD] [--tls --cacert FILE [--cert FILE [--key FILE] [--key-pass PHRASE]]]

Shows a server with its replicas, or a whole cluster, given any of its nodes (127.0.0.1 port 6379), and renews that each second;
q or Ctrl-C ends it. Without a terminal it prints one table. A password is best given by the environment variable REDISCLI_AUTH.
With --tls it connects by TLS to all of them: --cacert names the authority of their certificates, or a folder with several, and
--cert and --key what it shows itself. Without --key, the key is in the file of --cert; --key-pass opens an encrypted key.";

/// Between two looks.
const PERIOD: Duration = Duration::from_secs(1);
/// The width of a table that is written into a file or a pipe.
const PLAIN_WIDTH: usize = 200;

/// Runs until the user ends it.
pub fn run(args: &[OsString]) -> ExitCode {
    if args.iter().any(|arg| arg == "--help" || arg == "help") {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    match read(args).and_then(|(seed, access)| watch(Fleet::new(seed, access), seed)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            super::complain(&reason);
            ExitCode::from(1)
        }
    }
}

/// What was given, by its longest name.
#[derive(Default)]
struct Given<'a>(BTreeMap<&'static str, &'a str>);

/// Each option's names, and whether a value follows.
const OPTIONS: &[(&[&str], bool)] = &[
    (&["--host", "-h"], true),
    (&["--port", "-p"], true),
    (&["--user"], true),
    (&["--pass", "-a"], true),
    (&["--tls"], false),
    (&["--cacert", "--cacertdir"], true),
    (&["--cert"], true),
    (&["--key"], true),
    (&["--key-pass"], true),
];

impl<'a> Given<'a> {
    fn read(args: &'a [OsString]) -> Result<Given<'a>, String> {
        let mut given = Given::default();
        let mut args = args.iter().map(|arg| arg.to_str().ok_or("An argument is not valid UTF-8"));
        while let Some(name) = args.next().transpose()? {
            let option = OPTIONS.iter().find(|(names, _)| names.contains(&name));
            let Some(([longest, ..], has_value)) = option else {
                return Err(format!("'{name}' is no option of larder top\n\n{USAGE}"));
            };
            let value = match has_value {
                true => args.next().transpose()?.ok_or(format!("{name} needs a value"))?,
                false => "",
            };
            given.0.insert(longest, value);
        }
        Ok(given)
    }

    fn get(&self, name: &str) -> Option<&'a str> {
        self.0.get(name).copied()
    }

    fn tls(&self) -> Result<Option<TlsConfig>, String> {
        if self.get("--tls").is_none() {
            let idle = ["--cacert", "--cert", "--key", "--key-pass"]
                .iter()
                .find(|name| self.get(name).is_some());
            return idle
                .map_or(Ok(None), |name| Err(format!("{name} is for --tls, which is missing")));
        }
        // Names in certificates are not compared, since nodes are found by their addresses: so the system's authorities,
        // which vouch for anybody, will not do.
        let trusted = self.get("--cacert").ok_or(
            "--tls needs --cacert FILE, the authority that issued the servers' certificates",
        )?;
        let pass = self.get("--key-pass");
        let _ = blot_out(pass.as_slice());
        let shown = match (self.get("--cert"), self.get("--key")) {
            (None, None) if pass.is_none() => None,
            (Some(certificate), key) => Some(KeyFile {
                certificate: certificate.into(),
                key: key.unwrap_or(certificate).into(),
                pass: pass.unwrap_or_default().to_owned(),
            }),
            (None, _) => return Err("--key and --key-pass need --cert".to_owned()),
        };
        TlsConfig::to_connect(Path::new(trusted), shown.as_ref()).map(Some)
    }
}

fn read(args: &[OsString]) -> Result<(SocketAddr, Access), String> {
    let given = Given::read(args)?;
    let host = given.get("--host").unwrap_or("127.0.0.1");
    let port = given.get("--port").unwrap_or("6379");
    let number = port.parse().ok().filter(|port| *port != 0);
    let number = number.ok_or(format!("--port takes a port, not '{port}'"))?;
    let user = given.get("--user").map(str::to_owned);
    let password = match given.get("--pass") {
        Some(password) => {
            // Where that fails, others on this machine see it, as with redis-cli.
            let _ = blot_out(&[password]);
            Some(password.to_owned())
        }
        None => std::env::var("REDISCLI_AUTH").ok(),
    };
    if user.is_some() && password.is_none() {
        return Err("--user needs a password: set REDISCLI_AUTH, or give --pass".to_owned());
    }
    let access = Access { user, password, tls: given.tls()? };
    let seed = fleet::resolve(host, number)
        .map_err(|error| format!("Can't find the host '{host}': {error}"))?;
    Ok((seed, access))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_arguments_are_named() {
        let given = |line: &str| {
            read(&line.split_whitespace().map(OsString::from).collect::<Vec<_>>())
                .map(|(seed, _)| seed.to_string())
        };
        assert_eq!(given("-h 127.0.0.2 -p 7000"), Ok("127.0.0.2:7000".to_owned()));
        for (line, part) in [
            ("7000", "'7000' is no option"),
            ("-p", "-p needs a value"),
            ("-p 0", "takes a port, not '0'"),
            ("-p 70000", "takes a port, not '70000'"),
        ] {
            let error = given(line).unwrap_err();
            assert!(error.contains(part), "{line}: {error}");
        }
    }
}
