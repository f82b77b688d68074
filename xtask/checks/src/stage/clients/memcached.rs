//! A client of the memcached port. Its items keep their flags, and any node survives its listings.

use std::io::Read;

use anyhow::{Result, bail, ensure};
use larder_testing::{Client, Reply};

use super::super::app::App;
use super::super::ledger::{Entries, Outcome, Promise};
use super::super::shared::{HOME, Port, Stage, TAGS};
use super::Workload;
use crate::check::memcached::generator::packet;

/// Stores numbered items, each with its number plus one as its flags.
#[derive(Default)]
pub struct Items {
    entries: Entries,
    wire: Option<Client>,
}

const LISTINGS: [&str; 3] = ["stats", "stats cachedump 1 10", "lru_crawler metadump all"];

fn key(number: usize) -> String {
    format!("l:{}kept-item-{number}", TAGS[number % TAGS.len()])
}

/// Connects to the memcached port of a node, and logs in.
pub fn connect(stage: &Stage, node: u16) -> Result<Client> {
    let mut wire = stage.open(node, Port::Memcached)?;
    if stage.has_users {
        let login = format!("{} {}", stage.app_user, stage.state().app_password);
        ensure!(store(&mut wire, "login", 0, &login)? == "STORED", "the login is refused");
    }
    Ok(wire)
}

/// Sends `set`, and returns the reply.
pub fn store(wire: &mut Client, key: &str, flags: usize, value: &str) -> Result<String> {
    wire.try_send_bytes(format!("set {key} {flags} 0 {}\r\n{value}\r\n", value.len()).as_bytes())?;
    Ok(wire.try_read_line()?)
}

/// Sends `get`, and returns the item's flags and value.
pub fn fetch(wire: &mut Client, key: &str) -> Result<Option<(usize, String)>> {
    wire.try_send_bytes(format!("get {key}\r\n").as_bytes())?;
    read_item(wire)
}

fn read_item(wire: &mut Client) -> Result<Option<(usize, String)>> {
    let line = wire.try_read_line()?;
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["END"] => Ok(None),
        ["VALUE", _, flags, _] => {
            let item = (flags.parse()?, wire.try_read_line()?);
            ensure!(wire.try_read_line()? == "END", "the reply to get does not end");
            Ok(Some(item))
        }
        _ => bail!("get: {line}"),
    }
}

impl Items {
    fn wire(&mut self, app: &mut App<'_>) -> Result<Client> {
        self.wire.take().map_or_else(|| connect(app.stage, app.entry(HOME)), Ok)
    }

    fn list(app: &mut App<'_>) -> Result<()> {
        let nodes = app.stage.state().sites[HOME].nodes.clone();
        let mut wire = connect(app.stage, app.pick(&nodes))?;
        wire.try_send_bytes(format!("{}\r\n", app.pick(&LISTINGS)).as_bytes())?;
        Ok(wire.try_read_line().map(drop)?)
    }

    /// Logs in by SASL under an unknown name, as a client that is configured with a password does even if the server
    /// has none. That must succeed exactly while no user has a password. An event creates such users, and they reach
    /// the nodes at different times, so the node itself is asked before and after. An error means that there is no verdict.
    fn log_in_needlessly(stage: &Stage, node: u16) -> Result<()> {
        let mut admin = stage.admin(node)?;
        let mut has_passwords = || admin.try_ask("ACL LIST").map(|users| users.contains(" #"));
        let before = has_passwords()?;
        let mut wire = stage.open(node, Port::Memcached)?;
        wire.try_send_bytes(&packet(0x21, 0, 0, [b"", b"PLAIN", b"\0app\0unset"]))?;
        let mut header = [0; 24];
        wire.read_exact(&mut header)?;
        // A node that refuses the connection answers in text.
        ensure!(header[0] == 0x81, "node {node} answers {}", header.escape_ascii());
        let mut text = vec![0; u32::from_be_bytes(header.as_chunks().0[2]) as usize];
        wire.read_exact(&mut text)?;
        let reply = (header[7], &*String::from_utf8_lossy(&text));
        let expected = [before, has_passwords()?]
            .map(|has| if has { (0x20, "Auth failure.") } else { (0, "Authenticated") });
        if !expected.contains(&reply) {
            stage.report(
                "wrong-login-reply",
                format!("node {node}: {reply:?}, not {:?}", expected[1]),
            );
        }
        Ok(())
    }
}

impl Workload for Items {
    fn step(&mut self, app: &mut App<'_>) {
        let Ok(mut wire) = self.wire(app) else { return };
        let number = self.entries.count();
        let reply = store(&mut wire, &key(number), number + 1, &number.to_string());
        self.entries.record(&match reply.as_deref() {
            Ok("STORED") => Outcome::Done(Reply::Nil),
            Ok(error) if error.starts_with("SERVER_ERROR") => Outcome::Refused,
            Ok(other) => {
                app.stage.report("unexpected-error", format!("memcached's set: {other}"));
                Outcome::Unknown
            }
            Err(_) => Outcome::Unknown,
        });
        if reply.is_ok_and(|reply| reply == "STORED" || reply.contains("out of memory")) {
            app.served += 1;
            self.wire = Some(wire);
        }
        if app.rng.below(40) == 0 {
            // A node may be down. One that a listing ends is found by its exit.
            let _ = Items::list(app);
            if !app.stage.has_users {
                let _ = Items::log_in_needlessly(app.stage, app.entry(HOME));
            }
        }
    }

    fn rest(&mut self, _app: &mut App<'_>) {
        self.wire = None;
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        let stage = app.stage;
        let nodes = stage.state().sites[HOME].nodes.clone();
        for node in nodes.into_iter().filter(|_| !stage.has_users) {
            stage.eventually("not-served", || Items::log_in_needlessly(stage, node))?;
        }
        let items: Vec<_> = stage.eventually("not-served", || {
            let mut wire = self.wire(app)?;
            let numbers = 0..self.entries.count();
            let requests: String =
                numbers.clone().map(|it| format!("get {}\r\n", key(it))).collect();
            wire.try_send_bytes(requests.as_bytes())?;
            numbers.map(|_| read_item(&mut wire)).collect()
        })?;
        for (number, item) in items.iter().enumerate() {
            if item.as_ref().is_some_and(|item| *item != (number + 1, number.to_string())) {
                stage.report("wrong-value", format!("{} has {item:?}", key(number)));
            }
        }
        app.note(self.entries.audit("items", promise.local, |number| items[number].is_some()));
        Ok(())
    }
}
