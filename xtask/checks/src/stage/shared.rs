//! What all threads of a round share: the addresses of the nodes, the logins, the clients' pace and the findings. It
//! must never start or stop a server.

use std::collections::BTreeSet;
use std::fmt;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use larder_checks::transport;
use larder_net::{KeyFile, TlsConfig};
use larder_testing::{Client, Patience, free_ports};

use super::features::{INIT_FILES, ONE_PASSWORD, PLAIN_CLIENTS, RECOMMENDED_FILES, TLS, USERS};
use super::profile::{self, PROFILE};
use super::recipe::Recipe;

/// `cluster-node-timeout`, unless the files of `init` or the recipe set another.
pub const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// The password of the operator, and of the users `nodes` and `link`.
pub const PASSWORD: &str = "the-secret-of-the-stage";
/// The first password of the applications' user.
pub const APP_PASSWORD: &str = "the-secret-of-the-application";
/// The site that has the round's topology, and that most events strike.
pub const HOME: usize = 0;
/// The second region, which is one server.
pub const ABROAD: usize = 1;
/// Hash tags whose slots are spread over all shards. Each key of a client has one.
pub const TAGS: [&str; 6] = ["{b}", "{c}", "{a}", "{f}", "{g}", "{d}"];

/// The ports of a node, as offsets from its usual port. That port also identifies the node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Port {
    Usual,
    Forwarding,
    Memcached,
    Http,
    Reader,
    Sentinel,
    /// The proxy or HAProxy, whichever node of the home site is named. At other sites, the forwarding port.
    Entrance,
}

/// How fast the clients send.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Pace {
    /// With a nap after each step.
    #[default]
    Steady,
    /// The counting clients take no naps, so that a crash meets writes in flight.
    Rushed,
    /// No client begins a step.
    Held,
    /// The clients return.
    Ended,
}

/// A broken promise. As an error it ends the round.
#[derive(Debug)]
pub struct Finding {
    /// The kind of failure, as the list of expected failures names it.
    pub name: &'static str,
    pub text: String,
}

/// The addresses of one site: a region, or the only deployment of a round without regions.
#[derive(Clone, Default)]
pub struct Listing {
    pub nodes: Vec<u16>,
    /// The nodes that a client may send writes to. Outside a cluster that is only the primary.
    pub entries: Vec<u16>,
}

/// The part of the stage that changes.
#[derive(Default)]
pub struct State {
    pub sites: Vec<Listing>,
    /// The nodes that an event has paused, stopped or not yet started completely.
    pub absent: BTreeSet<u16>,
    /// The password of the applications' user.
    pub app_password: String,
    pub pace: Pace,
    /// The steps that clients have taken without a nap.
    pub rushed_steps: u64,
    /// The home site is in no-loss mode, and is not being switched.
    pub is_no_loss: bool,
    /// The machine has held up a node for so long in this phase that its peers may have given up on it.
    pub has_stalled: bool,
    /// How often an event has changed `maxmemory`. The peak of a node may then be from a time without a limit.
    pub maxmemory_changes: usize,
    /// The IDs of all processes that nodes have had.
    pub processes: Vec<u32>,
    pub findings: Vec<Finding>,
}

/// The shared surroundings of a round.
pub struct Stage {
    pub tls: Option<TlsConfig>,
    has_plain_clients: bool,
    pub has_users: bool,
    /// The user with all rights.
    pub operator: &'static str,
    /// The applications' user.
    pub app_user: &'static str,
    /// The port of the proxy or of HAProxy.
    pub entrance: u16,
    /// An event of the round sets a clock, so keys may outlive their TTLs.
    pub steps_clock: bool,
    /// The deadline for anything that must happen.
    pub patience: Duration,
    /// As in the recipe.
    pub vectors: usize,
    pub state: Mutex<State>,
}

impl Port {
    /// This port of a node.
    pub fn of(self, node: u16) -> u16 {
        node + self as u16
    }
}

impl Stage {
    /// Writes the recipe's profile or certificates into its folder.
    pub fn new(recipe: &Recipe) -> Result<Stage> {
        let features = &recipe.features;
        let app_password = APP_PASSWORD.to_owned();
        let tls = if features.has(INIT_FILES) {
            profile::write(recipe, &app_password)?;
            Some(TlsConfig::to_connect(&recipe.folder.join(PROFILE).join("ca.crt"), None))
        } else if features.has(TLS) {
            let folder = recipe.folder.join("tls");
            let mut command = Command::new(&recipe.subject);
            let output = command.arg("tls-init").arg(&folder).arg("127.0.0.1").output()?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            let (certificate, key) = (folder.join("client.crt"), folder.join("client.key"));
            let shown = KeyFile { certificate, key, pass: String::new() };
            Some(TlsConfig::to_connect(&folder.join("ca.crt"), Some(&shown)))
        } else {
            None
        };
        Ok(Stage {
            tls: tls.transpose().map_err(|error| anyhow!(error))?,
            has_plain_clients: features.has(PLAIN_CLIENTS),
            has_users: features.has_any(&[INIT_FILES, RECOMMENDED_FILES, USERS, ONE_PASSWORD]),
            operator: if features.has(ONE_PASSWORD) { "default" } else { "larder" },
            app_user: if features.has(USERS) { "app" } else { "default" },
            // The proxy's reader port is the next one.
            entrance: free_ports(2),
            steps_clock: recipe.faketime.is_some(),
            patience: recipe.patience,
            vectors: recipe.vectors,
            state: Mutex::new(State { app_password, ..State::default() }),
        })
    }

    /// The present password of the operator, and of the nodes' own user.
    pub fn operator_password(&self) -> String {
        match self.operator == self.app_user {
            true => self.state().app_password.clone(),
            false => PASSWORD.to_owned(),
        }
    }

    /// Fails with the findings so far.
    pub fn verdict(&self) -> Result<()> {
        let findings: Vec<String> = self.state().findings.iter().map(Finding::to_string).collect();
        ensure!(findings.is_empty(), "{}", findings.join("\n"));
        Ok(())
    }

    /// Locks the changing part.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a broken promise after which the round can go on. One of each name is enough for a phase.
    pub fn report(&self, name: &'static str, text: String) {
        let mut state = self.state();
        if state.findings.iter().all(|finding| finding.name != name) {
            state.findings.push(Finding { name, text });
        }
    }

    /// Connects without logging in.
    pub fn open(&self, node: u16, port: Port) -> Result<Client> {
        if port != Port::Entrance {
            let is_plain = self.has_plain_clients && !matches!(port, Port::Usual | Port::Http);
            let tls = self.tls.as_ref().filter(|_| !is_plain);
            return Ok(transport::connect(port.of(node), tls, self.patience)?);
        }
        let is_abroad = self.state().sites[ABROAD..].iter().any(|site| site.nodes.contains(&node));
        if is_abroad {
            return self.open(node, Port::Forwarding);
        }
        Ok(transport::connect(self.entrance, None, self.patience)?)
    }

    /// Connects to the usual port with all rights.
    pub fn admin(&self, node: u16) -> Result<Client> {
        self.admin_at(node, Port::Usual)
    }

    /// The same for any port.
    pub fn admin_at(&self, node: u16, port: Port) -> Result<Client> {
        let mut wire = self.open(node, port)?;
        if self.has_users {
            wire.try_ask(["AUTH", self.operator, &self.operator_password()])?;
        }
        Ok(wire)
    }

    /// The status code of `/readyz`.
    pub fn readiness(&self, node: u16) -> Result<u16> {
        let mut wire = self.open(node, Port::Http)?;
        wire.try_send_bytes(
            b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
        )?;
        Ok(wire.try_read_line()?.split(' ').nth(1).unwrap_or_default().parse()?)
    }

    /// Repeats an attempt until it succeeds. If it never does, its last error becomes a finding with this name. An
    /// error that is a finding already ends the wait at once.
    pub fn eventually<T>(
        &self,
        name: &'static str,
        mut attempt: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        let (mut patience, mut nap) = (Patience::of(self.patience), Duration::from_millis(20));
        loop {
            match attempt() {
                Err(error) if error.is::<Finding>() => return Err(error),
                Err(_) if patience.nap(nap) => nap = (nap * 5 / 4).min(Duration::from_millis(500)),
                Err(error) => return Err(Finding { name, text: format!("{error:#}") }.into()),
                Ok(value) => return Ok(value),
            }
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.name, self.text)
    }
}

impl std::error::Error for Finding {}

/// Lets time pass while the clients work. No verdict may rest on what happens within it.
pub fn nap(milliseconds: u64) {
    std::thread::sleep(Duration::from_millis(milliseconds));
}
