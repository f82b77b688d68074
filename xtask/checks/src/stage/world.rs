//! The processes of one round, and the basic moves that events are made of. It must never know a client.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use larder_base::Rng;
use larder_testing::{Info, Relay, Reply, Server};

use super::features::{CLUSTER, Features, INIT_FILES, NO_LOSS, VOTES};
use super::ledger::Keeps;
use super::node::{Node, Surroundings, tail};
use super::profile;
use super::recipe::Recipe;
use super::shared::{Finding, HOME, Listing, Pace, Stage, nap};
use crate::foreign;

const RUSHED_STEPS: u64 = 200;

/// Everything that an event can act on.
pub struct World {
    pub stage: Arc<Stage>,
    pub recipe: Recipe,
    pub features: Features,
    pub rng: Rng,
    /// The nodes of each site.
    pub sites: Vec<Vec<Node>>,
    /// The proxy or HAProxy.
    pub entrance: Option<Server>,
    /// The usual ports of the next nodes, where those must be known in advance.
    pub reserved_ports: Vec<u16>,
    /// The way to the second region, which delays all bytes and can be cut.
    pub relay: Option<Relay>,
    pub damage: Damage,
    /// The keys that no client deletes, as the home site had them at the last audit.
    pub kept_keys: BTreeSet<String>,
    begun: Instant,
    diary: File,
}

/// What the event of this phase has done that weakens the promises.
#[derive(Clone, Copy)]
pub struct Damage {
    /// What the home site still promises.
    pub home: Keeps,
    /// What the other regions still promise.
    pub abroad: Keeps,
    /// A process has ended while its peers were to take over. If they were stalled, they may not have been able to.
    pub has_crashed: bool,
    /// No member with all data may be left, so a shard may wait for `fix --accept-loss`.
    pub may_need_operator: bool,
    /// No-loss mode or the keepers were off for a while.
    pub has_switched: bool,
}

/// A primary and its replicas.
#[derive(Clone)]
pub struct Shard {
    pub primary: u16,
    pub replicas: Vec<u16>,
}

impl Damage {
    /// Every promise holds.
    pub const NONE: Damage = Damage {
        home: Keeps::Acknowledged,
        abroad: Keeps::Acknowledged,
        has_crashed: false,
        may_need_operator: false,
        has_switched: false,
    };
}

impl Shard {
    /// Its nodes, the primary first.
    pub fn nodes(&self) -> Vec<u16> {
        [&[self.primary], &self.replicas[..]].concat()
    }
}

impl World {
    /// A world without nodes, in an empty folder.
    pub fn new(recipe: Recipe) -> Result<World> {
        let _ = fs::remove_dir_all(&recipe.folder);
        fs::create_dir_all(&recipe.folder)?;
        Ok(World {
            diary: File::create(recipe.folder.join("stage.log"))?,
            stage: Arc::new(Stage::new(&recipe)?),
            features: recipe.features.clone(),
            rng: Rng::new(recipe.seed),
            recipe,
            sites: Vec::new(),
            entrance: None,
            reserved_ports: Vec::new(),
            relay: None,
            damage: Damage::NONE,
            kept_keys: BTreeSet::new(),
            begun: Instant::now(),
        })
    }

    /// Writes a line into the round's own log.
    pub fn log(&self, text: &str) {
        let _ = writeln!(&self.diary, "{:7.3} {text}", self.begun.elapsed().as_secs_f64());
    }

    /// One of the items, at random.
    pub fn pick<T: Clone>(&mut self, items: &[T]) -> Result<T> {
        ensure!(!items.is_empty(), "there is nothing to choose from");
        Ok(items[self.rng.below_usize(items.len())].clone())
    }

    /// True or false, at random.
    pub fn toss(&mut self) -> bool {
        self.rng.below(2) == 0
    }

    /// Whether a site is in cluster mode.
    pub fn is_cluster(&self, site: usize) -> bool {
        site == HOME && self.features.has_any(CLUSTER)
    }

    /// Whether the keepers decide about failovers.
    pub fn has_keepers(&self) -> bool {
        self.is_cluster(HOME) && !self.features.has(VOTES)
    }

    /// The nodes of a site.
    pub fn ports(&self, site: usize) -> Vec<u16> {
        self.sites[site].iter().map(|node| node.port).collect()
    }

    /// The address of a running node of a site, for the tools.
    pub fn address(&self, site: usize) -> String {
        let running = self.sites[site].iter().filter(|node| node.is_running());
        let seed = running.min_by_key(|node| node.primary);
        address(seed.map_or(0, |node| node.port))
    }

    /// The folder with the files and the log of the proxy or of HAProxy.
    pub fn entrance_folder(&self) -> PathBuf {
        self.recipe.folder.join("entrance")
    }

    /// The node with this port.
    pub fn node(&mut self, port: u16) -> Result<&mut Node> {
        self.sites.iter_mut().flatten().find(|node| node.port == port).context("no such node")
    }

    /// Sends a command that must succeed to a node.
    pub fn ask(&self, port: u16, command: &str) -> Result<Reply> {
        self.stage.admin(port)?.try_ask(command).with_context(|| format!("node {port}"))
    }

    /// Sections of a node's INFO.
    pub fn info(&self, port: u16, sections: &str) -> Result<Info> {
        let info = self.stage.admin(port).and_then(|mut it| Ok(it.try_info(sections)?));
        info.with_context(|| format!("node {port}"))
    }

    /// Like [`Stage::eventually`], but a server that exits ends the wait.
    pub fn eventually<T>(
        &mut self,
        name: &'static str,
        mut attempt: impl FnMut(&mut World) -> Result<T>,
    ) -> Result<T> {
        Arc::clone(&self.stage).eventually(name, || {
            self.check_processes()?;
            attempt(self)
        })
    }

    /// Fails if a server has exited by itself.
    pub fn check_processes(&mut self) -> Result<()> {
        for node in self.sites.iter_mut().flatten() {
            if let Some(status) = node.exit() {
                let text =
                    format!("node {}, {status}:\n{}", node.port, tail(&node.folder.join("log")));
                return Err(Finding { name: "server-exited", text }.into());
            }
        }
        if let Some(status) = self.entrance.as_mut().and_then(|it| it.child.try_wait().ok()?) {
            let text = format!("{status}:\n{}", tail(&self.entrance_folder().join("log")));
            return Err(Finding { name: "proxy-exited", text }.into());
        }
        Ok(())
    }

    /// Starts empty nodes that belong to a site, which may be a new one. The clients do not know them yet.
    pub fn add_nodes(&mut self, site: usize, count: usize) -> Result<Vec<u16>> {
        let app_password = &self.stage.state().app_password.clone();
        if self.features.has(INIT_FILES) {
            profile::write(&self.recipe, app_password)?;
        }
        if site == self.sites.len() {
            self.sites.push(Vec::new());
        }
        let next_port = |_| self.reserved_ports.pop().unwrap_or_else(Node::free_ports);
        let ports: Vec<u16> = (0..count).map(next_port).collect();
        for port in &ports {
            let number = self.sites[site].len();
            let program = &self.recipe.servers[number % self.recipe.servers.len()];
            let mut node = Node::new(&self.recipe, *port);
            node.program.clone_from(program);
            node.zone = number.checked_rem(self.recipe.zones);
            self.sites[site].push(node);
        }
        ports.iter().try_for_each(|port| self.configure(site, *port, app_password))?;
        self.start(&ports)?;
        Ok(ports)
    }

    /// Writes a node's configuration for its next start, in place of whatever CONFIG REWRITE has left.
    pub fn configure(&self, site: usize, port: u16, app_password: &str) -> Result<()> {
        let surroundings = Surroundings {
            features: &self.features,
            is_cluster: self.is_cluster(site),
            app_password,
            seeds: &addresses(&self.ports(site), " "),
        };
        let node = self.sites[site].iter().find(|node| node.port == port);
        node.context("no such node")?.configure(&self.recipe, &surroundings)
    }

    /// Ends a node for good.
    pub fn discard(&mut self, port: u16) {
        self.stage.state().absent.insert(port);
        self.sites.iter_mut().for_each(|site| site.retain(|node| node.port != port));
        self.sites.retain(|site| !site.is_empty());
        self.publish();
    }

    /// Tells the clients which nodes there are.
    pub fn publish(&self) {
        let listing = |(site, nodes): (usize, &Vec<Node>)| Listing {
            nodes: self.ports(site),
            entries: nodes.iter().filter(|it| it.primary.is_none()).map(|it| it.port).collect(),
        };
        self.stage.state().sites = self.sites.iter().enumerate().map(listing).collect();
    }

    /// Starts nodes with the files that they have, and returns at once.
    pub fn launch(&mut self, ports: &[u16]) -> Result<()> {
        self.log(&format!("start {ports:?}"));
        for node in self.sites.iter_mut().flatten().filter(|node| ports.contains(&node.port)) {
            node.launch(&self.recipe)?;
            self.stage.state().processes.push(node.process_id()?);
        }
        Ok(())
    }

    /// Starts nodes with the files that they have, and waits until they have loaded them.
    pub fn start(&mut self, ports: &[u16]) -> Result<()> {
        self.launch(ports)?;
        let are_some_down = self.sites.iter().flatten().any(|node| !node.is_running());
        for port in ports {
            // A node with settings refuses logins until it reaches the majority, which may be down too.
            let is_comparing =
                |error: &anyhow::Error| error.to_string().contains("waits to compare");
            self.eventually("does-not-start", |world| match world.stage.admin(*port) {
                Err(error) if are_some_down && is_comparing(&error) => Ok(()),
                admin => admin?.try_ask("PING").map(drop).with_context(|| format!("node {port}")),
            })?;
            self.stage.state().absent.remove(port);
        }
        Ok(())
    }

    /// Kills nodes at the same moment.
    pub fn kill(&mut self, ports: &[u16]) -> Result<()> {
        self.check_processes()?;
        if ports.len() > 1 {
            // Otherwise the last would see the first die.
            self.pause(ports)?;
        }
        self.stage.state().absent.extend(ports);
        for port in ports {
            self.node(*port)?.kill();
        }
        self.log(&format!("killed {ports:?}"));
        Ok(())
    }

    /// Lets the counting clients send as fast as they can, and returns once they do. A round may have none.
    pub fn rush(&self) {
        let goal = self.stage.state().rushed_steps + RUSHED_STEPS;
        self.set_pace(Pace::Rushed);
        for _ in 0..50 {
            if self.stage.state().rushed_steps < goal {
                nap(10);
            }
        }
    }

    /// Kills a node while the counting clients send as fast as they can.
    pub fn kill_in_a_rush(&mut self, port: u16) -> Result<()> {
        self.rush();
        self.kill(&[port])?;
        self.set_pace(Pace::Steady);
        Ok(())
    }

    /// Shuts a node down by SIGTERM, and waits for its exit.
    pub fn shut_down(&mut self, port: u16) -> Result<()> {
        self.log(&format!("shut down {port}"));
        let stage = Arc::clone(&self.stage);
        stage.state().absent.insert(port);
        let node = self.node(port)?;
        node.signal("-TERM")?;
        let status = stage.eventually("does-not-shut-down", || node.exit().context("it runs"))?;
        if status.success() {
            node.kill();
        }
        self.check_processes()
    }

    /// Waits until a replica has taken over from a primary that has ended, and returns it.
    pub fn await_heir(&mut self, shard: &Shard) -> Result<u16> {
        self.eventually("no-failover", |world| {
            let is_primary = |port: &u16| {
                world.info(*port, "replication").is_ok_and(|it| it.has("role", "master"))
            };
            let heir = shard.replicas.iter().copied().find(is_primary);
            heir.with_context(|| format!("none of {:?} takes over", shard.replicas))
        })
    }

    /// Stops the processes of nodes.
    pub fn pause(&mut self, ports: &[u16]) -> Result<()> {
        self.log(&format!("pause {ports:?}"));
        self.stage.state().absent.extend(ports);
        if ports.len() > 1 {
            // One command stops them all, before any can notice that another is silent.
            let id = |port: &u16| Ok(self.node(*port)?.process_id()?.to_string());
            let ids: Result<Vec<String>> = ports.iter().map(id).collect();
            foreign::run(Command::new("kill").arg("-STOP").args(ids?))?;
        }
        ports.iter().try_for_each(|port| self.node(*port)?.signal("-STOP"))
    }

    /// Lets paused nodes go on.
    pub fn resume(&mut self, ports: &[u16]) -> Result<()> {
        self.log(&format!("resume {ports:?}"));
        ports.iter().try_for_each(|port| self.node(*port)?.signal("-CONT"))?;
        for port in ports {
            self.eventually("does-not-start", |world| world.info(*port, "server"))?;
            self.stage.state().absent.remove(port);
        }
        Ok(())
    }

    /// Sets how fast the clients send.
    pub fn set_pace(&self, pace: Pace) {
        self.stage.state().pace = pace;
    }

    /// Outside a cluster: makes this node its site's primary, and all others its replicas.
    pub fn appoint(&mut self, primary: u16) -> Result<()> {
        self.log(&format!("{primary} becomes primary"));
        self.ask(primary, "REPLICAOF NO ONE")?;
        let site = (0..self.sites.len()).find(|site| self.ports(*site).contains(&primary));
        for port in self.ports(site.context("no such node")?) {
            self.node(port)?.primary = (port != primary).then_some(primary);
            if port != primary && self.node(port)?.is_running() {
                self.ask(port, &format!("REPLICAOF 127.0.0.1 {primary}"))?;
            }
        }
        self.publish();
        Ok(())
    }

    /// Lowers what the home site promises in this phase.
    pub fn weaken(&mut self, keeps: Keeps) {
        self.damage.home = self.damage.home.min(keeps);
    }

    /// The event can lose the latest writes, except in no-loss mode.
    pub fn risk_latest_writes(&mut self) {
        if !self.features.has(NO_LOSS) {
            self.weaken(Keeps::Settled);
        }
    }
}

/// The address of a node.
pub fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// The addresses of nodes, with a separator.
pub fn addresses(ports: &[u16], separator: &str) -> String {
    ports.iter().map(|port| address(*port)).collect::<Vec<_>>().join(separator)
}
