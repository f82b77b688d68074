//! The connections of one client. They follow redirects, and never repeat a request whose outcome is unknown.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use larder_base::{Rng, Slot};
use larder_testing::{Client, Reply};

use super::ledger::Outcome;
use super::shared::{ABROAD, Finding, HOME, Port, Stage, TAGS, nap};

/// The error codes with which a request may be refused, without any effect, while nodes fail or are full.
const REFUSALS: &[&str] = &[
    "CLUSTERDOWN",
    "LOADING",
    "MASTERDOWN",
    "NOREPLICAS",
    "OOM",
    "READONLY",
    "TRYAGAIN",
    "UNBLOCKED",
];
const REDIRECTS: usize = 3;
/// A cluster client waits a millisecond after each, while two nodes may name each other.
const REDIRECTS_WITH_MAP: usize = 60_000;

/// An application's view of the servers, as the applications' user.
pub struct App<'s> {
    pub stage: &'s Stage,
    pub rng: Rng,
    /// How many requests were served. A refusal for lack of memory counts, because a full cache may go on refusing.
    pub served: u64,
    port: Port,
    wires: BTreeMap<u16, Client>,
    /// The password that those connections hold.
    password: String,
    /// The node that gets the requests for a site and a slot.
    routes: BTreeMap<(usize, u16), u16>,
    /// It reads the owners of all slots after each redirect, and talks only to them.
    has_map: bool,
    last_error: String,
    /// Further errors that the running request may get, by words that they contain.
    excuses: Vec<&'static str>,
}

impl<'s> App<'s> {
    /// Sends its commands to the usual port, the forwarding port or the entrance.
    pub fn new(stage: &'s Stage, port: Port, seed: u64) -> App<'s> {
        App {
            stage,
            rng: Rng::new(seed),
            served: 0,
            port,
            wires: BTreeMap::new(),
            password: String::new(),
            routes: BTreeMap::new(),
            has_map: false,
            last_error: String::new(),
            excuses: Vec::new(),
        }
    }

    /// From now on it keeps a map of the home site's slots, as cluster clients do. That needs the usual port.
    pub fn keep_map(&mut self) -> Result<()> {
        if self.port == Port::Usual && !std::mem::replace(&mut self.has_map, true) {
            let node = self.entry(HOME);
            self.read_map(node)?;
        }
        Ok(())
    }

    fn read_map(&mut self, node: u16) -> Result<()> {
        let replies = self.exchange(node, &["CLUSTER SLOTS"]).ok();
        let replies = replies.with_context(|| self.last_error.clone())?;
        let mut owners = Vec::new();
        for range in replies[0].as_array().with_context(|| replies[0].text())? {
            let owner = range[2][1].number();
            self.routes
                .extend((range[0].number()..=range[1].number()).map(|slot| ((HOME, slot), owner)));
            owners.push(owner);
        }
        self.wires.retain(|node, _| owners.contains(node));
        Ok(())
    }

    /// Whether a node forwards its requests, so that it gets no redirects.
    pub fn forwards(&self) -> bool {
        self.port != Port::Usual
    }

    /// One of the items, at random.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.rng.below_usize(items.len())]
    }

    /// A random hash tag.
    pub fn tag(&mut self) -> &'static str {
        self.pick(&TAGS)
    }

    /// The home site or, in a round with regions, either of the first two.
    pub fn site(&mut self) -> usize {
        let has_regions = self.stage.state().sites.len() > 1;
        if has_regions { self.pick(&[HOME, ABROAD]) } else { HOME }
    }

    /// A random node of a site that accepts writes or redirects them.
    pub fn entry(&mut self, site: usize) -> u16 {
        let entries = self.stage.state().sites[site].entries.clone();
        self.pick(&entries)
    }

    /// Records a finding, if there is one.
    pub fn note(&self, finding: Option<Finding>) {
        if let Some(Finding { name, text }) = finding {
            self.stage.report(name, text);
        }
    }

    /// Connects to this client's port of a node, and logs in.
    pub fn connect(&self, node: u16) -> Result<Client> {
        self.connect_to(node, self.port)
    }

    /// Connects to any port of a node, and logs in.
    pub fn connect_to(&self, node: u16, port: Port) -> Result<Client> {
        let mut wire = self.stage.open(node, port)?;
        if self.stage.has_users {
            let password = self.stage.state().app_password.clone();
            wire.try_ask(["AUTH", self.stage.app_user, &password])?;
        }
        Ok(wire)
    }

    /// Runs one command on the owner of `key`.
    pub fn run(&mut self, site: usize, key: &str, command: &str) -> Outcome {
        self.route(site, key, &[command])
    }

    /// Runs one command on the usual port of this node. A redirect counts as a refusal.
    pub fn run_at(&mut self, node: u16, command: &str) -> Outcome {
        self.follow(node, (HOME, 0), &[command], 1)
    }

    /// The next command for this key starts at an entry node of the site.
    pub fn forget_route(&mut self, site: usize, key: &str) {
        self.routes.remove(&(site, Slot::of_key(key.as_bytes()).get()));
    }

    /// Runs commands without keys on a random node of the home site. An error with one of the `excuses` counts as a refusal.
    pub fn run_anywhere(&mut self, commands: &[&str], excuses: &[&'static str]) -> Outcome {
        self.forget_route(HOME, "");
        self.route_excused(HOME, "", commands, excuses)
    }

    /// Like [`App::run`], but an error with one of the `excuses` counts as a refusal.
    pub fn run_excused(
        &mut self,
        site: usize,
        key: &str,
        command: &str,
        excuses: &[&'static str],
    ) -> Outcome {
        self.route_excused(site, key, &[command], excuses)
    }

    fn route_excused(
        &mut self,
        site: usize,
        key: &str,
        commands: &[&str],
        excuses: &[&'static str],
    ) -> Outcome {
        self.excuses = excuses.to_vec();
        let outcome = self.route(site, key, commands);
        self.excuses.clear();
        outcome
    }

    /// Runs a transaction on the owner of `key`.
    pub fn transact(&mut self, site: usize, key: &str, commands: &[String]) -> Outcome {
        let commands = ["MULTI"].into_iter().chain(commands.iter().map(String::as_str));
        self.route(site, key, &commands.chain(["EXEC"]).collect::<Vec<_>>())
    }

    /// Repeats a command that is safe to repeat until it succeeds.
    pub fn insist(&mut self, site: usize, key: &str, command: &str) -> Result<Reply> {
        let stage = self.stage;
        stage.eventually("not-served", || {
            let reply = self.run(site, key, command).reply();
            reply.with_context(|| format!("{command:.60}: {}", self.last_error))
        })
    }

    /// Why the latest request failed.
    pub fn last_error(&self) -> &str {
        &self.last_error
    }

    fn route(&mut self, site: usize, key: &str, commands: &[&str]) -> Outcome {
        let route = (site, Slot::of_key(key.as_bytes()).get());
        // Without a map, a request that fails starts at another node the next time.
        let known = if self.has_map {
            self.routes.get(&route).copied()
        } else {
            self.routes.remove(&route)
        };
        let node = known.unwrap_or_else(|| self.entry(site));
        if !self.has_map {
            return self.follow(node, route, commands, REDIRECTS);
        }
        match self.follow(node, route, commands, REDIRECTS_WITH_MAP) {
            Outcome::Refused if self.learns_of_removal(node, route) => {
                self.follow(self.routes[&route], route, commands, REDIRECTS_WITH_MAP)
            }
            outcome => outcome,
        }
    }

    /// A node may be removed before a client has asked it for one of its last slots, and then it redirects nobody. So after a
    /// refusal, cluster clients read their map from another node. Returns whether this one has no slot there.
    fn learns_of_removal(&mut self, node: u16, route: (usize, u16)) -> bool {
        let (others, refusal) =
            (self.stage.state().sites[HOME].entries.clone(), self.last_error.clone());
        let is_removed = others.into_iter().filter(|other| *other != node).any(|other| {
            self.read_map(other).is_ok()
                && self.routes.contains_key(&route)
                && self.routes.values().all(|owner| *owner != node)
        });
        self.last_error = refusal;
        is_removed
    }

    fn follow(
        &mut self,
        mut node: u16,
        route: (usize, u16),
        commands: &[&str],
        attempts: usize,
    ) -> Outcome {
        let mut asking: &[&str] = &[];
        for _ in 0..attempts {
            let mut replies = match self.exchange(node, &[asking, commands].concat()) {
                Ok(replies) => replies,
                Err(outcome) => return outcome,
            };
            let is_inner = replies.iter().all(|reply| reply.as_error().is_none());
            let outer = replies.iter().find_map(Reply::as_error);
            let Some(error) = outer.or_else(|| replies.last()?.first_error()) else {
                if asking.is_empty() || !self.has_map {
                    self.routes.insert(route, node);
                }
                self.served += 1;
                return replies.pop().map_or(Outcome::Unknown, Outcome::Done);
            };
            self.last_error = format!("node {node}: {error}");
            let code = error.split(' ').next().unwrap_or_default();
            let target = error.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
            match (code, target) {
                ("MOVED" | "ASK", Some(target)) if self.port == Port::Usual && !is_inner => {
                    if self.has_map && code == "MOVED" {
                        if self.read_map(node).is_err() {
                            return Outcome::Refused;
                        }
                        nap(1);
                    }
                    node = target;
                    asking = if code == "ASK" { &["ASKING"] } else { &[] };
                }
                ("UNCERTAIN", _) if self.forwards() => return Outcome::Unknown,
                _ if self.excuses.iter().any(|excuse| error.contains(excuse)) => {
                    return Outcome::Refused;
                }
                _ if !is_inner && is_refusal(error) => {
                    self.served += u64::from(error.contains("OOM"));
                    return Outcome::Refused;
                }
                _ => {
                    let text = format!("{:.80}: {}", commands.join("; "), self.last_error);
                    self.stage.report("unexpected-error", text);
                    return Outcome::Unknown;
                }
            }
        }
        Outcome::Refused
    }

    /// Logs in again after the first step of a rotation, as the manual advises.
    fn follow_password(&mut self) {
        let password = self.stage.state().app_password.clone();
        if self.stage.has_users && password != self.password {
            let login = ["AUTH", self.stage.app_user, &password];
            self.wires.retain(|_, wire| wire.try_ask(login).is_ok());
            self.password = password;
        }
    }

    fn exchange(&mut self, node: u16, commands: &[&str]) -> Result<Vec<Reply>, Outcome> {
        self.follow_password();
        let wire = self.wires.remove(&node).map_or_else(|| self.connect(node), Ok);
        let mut fail = |error: anyhow::Error, outcome| {
            self.last_error = format!("node {node}: {error:#}");
            outcome
        };
        let mut wire = wire.map_err(|error| fail(error, Outcome::Refused))?;
        let replies = wire
            .try_pipeline_any(commands)
            .map_err(|error| fail(error.into(), Outcome::Unknown))?;
        self.wires.insert(node, wire);
        Ok(replies)
    }
}

/// A refusal at EXEC follows the words "Transaction discarded because of:".
pub fn is_refusal(error: &str) -> bool {
    let cause = error.strip_prefix("EXECABORT").and_then(|rest| rest.split_once(": "));
    let cause = cause.map_or(error, |(_, cause)| cause);
    REFUSALS.contains(&cause.split(' ').next().unwrap_or_default())
        // Only a script that has not written yet is stopped in this way.
        || error.starts_with("ERR Script attempted to execute a command while the cluster is down")
}
