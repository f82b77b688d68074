//! Three nodes with a full cache: the set-up of packaging/recommended, or Valkey with a Sentinel beside each server.

use std::fs::{self, File};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use larder_checks::servers::{self, eventually};
use larder_testing::{Client, Folder, Peer, Server, Setup, free_ports, try_settled_at};

use crate::check::faults::control::{self, Control, Fault};
use crate::foreign;
use crate::stage::features::{Features, LONE, ONE_PASSWORD, ONE_SHARD, RECOMMENDED_FILES};
use crate::stage::profile::recommended;
use crate::stage::recipe::{self, Recipe};
use crate::stage::shared::{APP_PASSWORD, HOME, Port};
use crate::stage::world::{World, address};

pub const NODES: usize = 3;
pub const MAXMEMORY: usize = 32 << 20;
/// The error numbers for [`Site::break_disk`].
pub const HANGS: u64 = 0;
pub const BROKEN: u64 = 5;
pub const FULL: u64 = 28;
pub const SERVICE: &str = "mymaster";
/// Enough for each application and each worker to have a machine of its own.
pub const MACHINES: u16 = 24;

/// A kind of server, and how applications find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Route {
    Proxy,
    Haproxy,
    SentinelPort,
    Valkey,
    ValkeyHaproxy,
}

impl Route {
    pub const OF_LARDER: [Route; 2] = [Route::Haproxy, Route::SentinelPort];

    pub fn title(self) -> &'static str {
        match self {
            Route::Proxy => "Larder, proxy",
            Route::Haproxy => "Larder, HAProxy",
            Route::SentinelPort => "Larder, Sentinel port",
            Route::Valkey => "Valkey, Sentinels",
            Route::ValkeyHaproxy => "Valkey, HAProxy",
        }
    }
}

/// The load balancer's port for each simulated machine, or the ports of Sentinels with the name to ask them for.
#[derive(Clone)]
pub struct Endpoint {
    pub ports: Vec<u16>,
    pub service: Option<&'static str>,
    /// The site will get a second shard, so keys that are used together need a hash tag.
    pub is_sharded: bool,
    /// Celery gets the retries that the manual advises.
    pub has_retries: bool,
    /// The command before which Celery's worker waits while the queues are paused.
    pub held_command: Option<&'static str>,
    /// The folder of `larder init`, if the site was made from one.
    pub profile: Option<std::path::PathBuf>,
}

impl Endpoint {
    /// The ports that the program on a machine connects to.
    pub fn ports_of(&self, machine: usize) -> &[u16] {
        if self.service.is_some() { &self.ports } else { &self.ports[machine..=machine] }
    }
}

pub struct Site {
    world: World,
    is_larder: bool,
    /// Each shares the fate of the node with its number. Larder has none.
    sentinels: Vec<Server>,
    proxy: Option<Server>,
    /// It takes HAProxy's place for all machines.
    own_proxy: Option<Server>,
    added_keys: usize,
    folder: Folder,
}

impl Site {
    /// Valkey gets the same memory, persistence and timeout as Larder.
    pub fn start(route: Route, larder: &str) -> Result<Site> {
        let (folder, is_larder) = (Folder::new("applications"), route < Route::Valkey);
        // The stage gives the nodes ports of its own, so it would not miss these.
        ["sentinel-port", "forward-port"]
            .iter()
            .try_for_each(|it| recommended_option(it).map(drop))?;
        let mut recipe = Recipe {
            folder: folder.path("nodes"),
            features: Features::named(&[ONE_SHARD, RECOMMENDED_FILES]),
            shape: Some((1, NODES - 1)),
            route: recipe::Route::Direct,
            options: format!("maxmemory {MAXMEMORY}"),
            shim: Some(control::build_shim()?),
            ..Recipe::deployed(larder, "")
        };
        if !is_larder {
            let aof = recommended_option("appendonly")?;
            recipe.features = Features::named(&[LONE, ONE_PASSWORD]);
            recipe.servers = vec![foreign::peer(Peer::Valkey91)?];
            recipe.options += &format!("\nmaxmemory-policy volatile-lru\nappendonly {aof}");
        }
        let mut world = World::new(recipe)?;
        world.form()?;
        let sentinels = if is_larder { Vec::new() } else { start_sentinels(&world)? };
        let mut site = Site {
            world,
            is_larder,
            sentinels,
            proxy: None,
            own_proxy: None,
            added_keys: 0,
            folder,
        };
        match route {
            Route::Haproxy | Route::ValkeyHaproxy => site.start_proxy()?,
            Route::Proxy => {
                let url = format!("redis://default:{APP_PASSWORD}@{}", site.world.address(HOME));
                site.own_proxy = Some(servers::start_proxy(larder, &url, &[])?);
            }
            Route::SentinelPort | Route::Valkey => {}
        }
        site.settle_without(None)?;
        site.add_keys(MAXMEMORY)?;
        let evicted: u64 = site.admin(site.primary()?)?.try_field("evicted_keys")?;
        ensure!(evicted > 0, "the cache is not full");
        site.settle_without(None)?;
        Ok(site)
    }

    pub fn endpoint(&self, is_sharded: bool, has_retries: bool) -> Endpoint {
        let (ports, service) = match (&self.own_proxy, &self.proxy) {
            (Some(proxy), _) => (vec![proxy.port; MACHINES.into()], None),
            (None, Some(proxy)) => ((proxy.port..proxy.port + MACHINES).collect(), None),
            (None, None) => (self.sentinel_ports(), Some(SERVICE)),
        };
        Endpoint { ports, service, is_sharded, has_retries, held_command: None, profile: None }
    }

    pub fn sentinel_ports(&self) -> Vec<u16> {
        (0..NODES).map(|node| Port::Sentinel.of(self.port(node))).collect()
    }

    pub fn primary(&self) -> Result<usize> {
        self.primary_without(None)
    }

    /// Writes new keys with a TTL, whose values have so many bytes in all.
    pub fn add_keys(&mut self, bytes: usize) -> Result<()> {
        const BATCH: usize = 100;
        // With values of one size, the allocators' size classes would decide which server holds more.
        let set = |key: usize| {
            [
                "SETEX".to_owned(),
                format!("filler:{key}"),
                "3600".to_owned(),
                "x".repeat(500 + key * 37 % 1000),
            ]
        };
        let is_sharded = self.world.sites[HOME].len() > NODES;
        let mut client = if is_sharded { self.forwarded(0)? } else { self.admin(self.primary()?)? };
        for _ in 0..bytes.div_ceil(BATCH * 1000) {
            client.try_pipeline((self.added_keys..).take(BATCH).map(set))?;
            // A backlog for the replicas would evict keys, and leave the cache less than full.
            if !is_sharded {
                client.try_ask("WAIT 2 1000")?;
            }
            self.added_keys += BATCH;
        }
        Ok(())
    }

    /// Moves half of the slots to a new node while something else happens.
    pub fn add_shard_during(&mut self, work: impl FnOnce(&mut Site) -> Result<()>) -> Result<()> {
        let new = address(self.world.add_nodes(HOME, 1)?[0]);
        let line = format!("cluster add {} {new} --replicas 0 --yes", self.world.address(HOME));
        let mut tool = self.world.spawn_tool(&line)?;
        let worked = work(self);
        ensure!(tool.wait()?.success(), "{line}: {}", self.world.tool_output()?);
        worked
    }

    pub fn signal_server(&self, node: usize, name: &str) -> Result<()> {
        self.world.sites[HOME][node].signal(name)
    }

    /// Signals a node and its Sentinel.
    pub fn signal(&self, node: usize, name: &str) -> Result<()> {
        self.signal_server(node, name)?;
        Ok(self.sentinels.get(node).map_or(Ok(()), |sentinel| sentinel.signal(name))?)
    }

    /// Lets these operations on a node's data fail with an error number, or hang with 0. Its log and its Sentinel are spared.
    pub fn break_disk(&self, node: usize, mask: u64, error: u64) -> Result<()> {
        self.disk(node)?.arm(&Fault {
            mask,
            first: 1,
            count: control::LASTING,
            error,
            cut: false,
            part: "!/log",
        })
    }

    /// Requires that a Larder node closes its forwarding port before that port's clients, so that a fault costs each one connection.
    pub fn expect_one_close(&self, node: usize, fault: impl FnOnce() -> Result<()>) -> Result<()> {
        if !self.is_larder {
            return fault();
        }
        let (mut client, port) = (self.forwarded(node)?, Port::Forwarding.of(self.port(node)));
        fault()?;
        ensure!(client.is_closed(), "the node keeps its forwarding clients");
        ensure!(Client::try_to(port).is_err(), "the node accepts a client that it has just closed");
        Ok(())
    }

    fn port(&self, node: usize) -> u16 {
        self.world.sites[HOME][node].port
    }

    pub fn admin(&self, node: usize) -> Result<Client> {
        self.world.stage.admin(self.port(node))
    }

    /// An application's connection to a node's forwarding port.
    fn forwarded(&self, node: usize) -> Result<Client> {
        let mut client = self.world.stage.open(self.port(node), Port::Forwarding)?;
        client.try_ask(["AUTH", APP_PASSWORD])?;
        Ok(client)
    }

    pub fn disk(&self, node: usize) -> Result<&Control> {
        self.world.sites[HOME][node].disk.as_ref().context("the node has not started")
    }

    pub fn repair_disk(&self, node: usize) -> Result<()> {
        ensure!(self.disk(node)?.hits()? > 0, "the node has not met the bad disk");
        self.disk(node)?.disarm()
    }

    /// Stops a node in the most careful way that its kind offers. Larder hands over by itself.
    pub fn shut_down(&self, node: usize) -> Result<()> {
        if !self.sentinels.is_empty() && self.primary()? == node {
            self.hand_over(node)?;
        }
        self.signal(node, "-TERM")
    }

    /// Makes another node the primary by a planned failover.
    pub fn hand_over(&self, primary: usize) -> Result<()> {
        eventually(|| {
            match self.sentinels.get(primary) {
                Some(sentinel) => {
                    sentinel.try_ask(["SENTINEL", "FAILOVER", SERVICE, "COORDINATED"])
                }
                None => self.admin((primary + 1) % NODES)?.try_ask("CLUSTER FAILOVER"),
            }?;
            Ok(())
        })?;
        self.settle_without(Some(primary))
    }

    /// Starts a node once it has ended.
    fn launch(&mut self, node: usize) -> Result<()> {
        let port = self.port(node);
        eventually(|| self.world.node(port)?.exit().map(drop).context("it does not end"))?;
        self.world.launch(&[port])
    }

    /// The same with its Sentinel, and waits until all have settled.
    pub fn start_again(&mut self, node: usize) -> Result<()> {
        self.launch(node)?;
        self.sentinels.get_mut(node).map_or(Ok(()), Server::start_again)?;
        self.settle_without(None)
    }

    /// Starts a Larder node that has ended, and lets it read its AOF only after something else has happened.
    pub fn while_loading(&mut self, node: usize, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let (mask, count) = (control::READ, control::LASTING);
        let fault = Fault { mask, first: 1, count, error: HANGS, cut: false, part: ".incr.aof" };
        self.world.sites[HOME][node].fault_at_start = Some(fault);
        self.launch(node)?;
        eventually(|| (self.disk(node)?.hits()? > 0).then_some(()).context("it reads no AOF"))?;
        work()?;
        self.repair_disk(node)?;
        self.settle_without(None)
    }

    /// Lets a Larder node drop all messages of the cluster bus or none, and waits until it has noticed.
    pub fn cut_off(&self, node: usize, is_cut: bool) -> Result<()> {
        let (filter, state) = if is_cut { ("-2", "state:fail") } else { ("-1", "state:ok") };
        self.admin(node)?.try_ask(["DEBUG", "DROP-CLUSTER-PACKET-FILTER", filter])?;
        eventually(|| {
            let info = self.admin(node)?.try_ask("CLUSTER INFO")?;
            ensure!(info.contains(state), "the node reports {info}");
            Ok(())
        })
    }

    /// Waits until the other nodes have one primary, and their Sentinels know it and each other.
    pub fn settle_without(&self, absent: Option<usize>) -> Result<()> {
        let present = || (0..NODES).filter(|node| Some(*node) != absent);
        eventually(|| {
            let port = self.port(self.primary_without(absent)?);
            let wanted = format!("status=ok,address=127.0.0.1:{port},slaves=2,sentinels=3");
            for sentinel in present().filter_map(|node| self.sentinels.get(node)) {
                let view = sentinel.try_ask("INFO sentinel")?;
                ensure!(view.contains(&wanted), "a Sentinel reports {view}");
            }
            Ok(())
        })?;
        let connect = |port| self.world.stage.admin(port).map_err(std::io::Error::other);
        Ok(try_settled_at(present().map(|node| self.port(node)), connect)?)
    }

    /// Whether it is Larder with one shard, where no request needs to be forwarded.
    pub fn is_one_larder_shard(&self) -> bool {
        self.is_larder && self.world.sites[HOME].len() == NODES
    }

    /// The lines of CLIENT LIST for the clients on the forwarding ports of Larder's replicas.
    pub fn clients_of_replicas(&self) -> Result<Vec<String>> {
        let (primary, mut clients) = (self.primary()?, Vec::new());
        for node in (1..NODES).map(|distance| (primary + distance) % NODES) {
            let list = self.admin(node)?.try_ask("CLIENT LIST")?.text();
            let local = format!("laddr={} ", address(Port::Forwarding.of(self.port(node))));
            clients.extend(list.lines().filter(|line| line.contains(&local)).map(str::to_owned));
        }
        Ok(clients)
    }

    /// The requests that Larder's nodes have forwarded.
    pub fn forwarded_requests(&self) -> Result<u64> {
        (0..NODES).map(|node| Ok(self.admin(node)?.try_field::<u64>("forwarded_requests")?)).sum()
    }

    /// The number of connections that HAProxy has closed because it took their node for down.
    pub fn cut_by_proxy(&self) -> usize {
        let log = fs::read_to_string(self.folder.path("log")).unwrap_or_default();
        log.lines().filter(|line| line.starts_with("ended:D")).count()
    }

    fn primary_without(&self, absent: Option<usize>) -> Result<usize> {
        let mut primaries = Vec::new();
        for node in (0..NODES).filter(|node| Some(*node) != absent) {
            if self.admin(node)?.try_ask("ROLE")?.starts_with("master") {
                primaries.push(node);
            }
        }
        ensure!(primaries.len() == 1, "the primaries are {primaries:?}");
        Ok(primaries[0])
    }

    /// Valkey gets the same file, with a health check that it can answer.
    fn start_proxy(&mut self) -> Result<()> {
        let is_valkey = !self.is_larder;
        let (port, mut nodes) =
            (free_ports(MACHINES + 1), self.world.ports(HOME).into_iter().cycle());
        let (mut lines, mut checked) = (Vec::new(), "");
        let published = recommended("haproxy.cfg")?;
        for line in published.lines() {
            lines.push(match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["defaults"] => {
                    "defaults\nlog stdout format raw daemon\nlog-format ended:%ts".to_owned()
                }
                ["bind", ":6379"] => format!("bind 127.0.0.1:{port}-{}", port + MACHINES - 1),
                ["bind", ..] => format!("bind 127.0.0.1:{}", port + MACHINES),
                // A replaced primary still reports its role when it wakes, but has no replicas.
                ["option", "httpchk", ..] if is_valkey => format!(
                    "option tcp-check\n\
                     tcp-check send \"AUTH {APP_PASSWORD}\\r\\nINFO replication\\r\\n\"\n\
                     tcp-check expect rstring role:master[[:space:]]+connected_slaves:[1-9]"
                ),
                ["default-server", "check", "port", number, ..] => {
                    checked = number;
                    line.to_owned()
                }
                ["server", _, address, ..] => {
                    let node = nodes.next().context("the site has no nodes")?;
                    let (_, target) = address.split_once(':').context("a server has no port")?;
                    let own = |port| if is_valkey { Ok(node) } else { own_port(node, port) };
                    let (target, checked) = (own(target)?, own(checked)?);
                    line.replace(address, &format!("127.0.0.1:{target} port {checked}"))
                }
                _ => line.to_owned(),
            });
        }
        let file = self.folder.file("haproxy.cfg", &(lines.join("\n") + "\n"));
        let (mut command, log) = (Command::new("haproxy"), File::create(self.folder.path("log"))?);
        command.args(["-db", "-n", "400", "-f", &file]).current_dir(&self.folder);
        command.stdout(log.try_clone()?).stderr(log);
        self.proxy = Some(Server::start(command, port)?);
        eventually(|| Ok(Client::try_to(port)?.try_ask(["AUTH", APP_PASSWORD]).map(drop)?))
    }
}

fn start_sentinels(world: &World) -> Result<Vec<Server>> {
    let (nodes, timeout) = (world.ports(HOME), recommended_option("cluster-node-timeout")?);
    let sentinel = Setup::new(&world.recipe.servers[0])
        .config(&format!("sentinel monitor {SERVICE} 127.0.0.1 {} 2", nodes[0]))
        .config(&format!("sentinel auth-pass {SERVICE} {APP_PASSWORD}"))
        .config(&format!("sentinel down-after-milliseconds {SERVICE} {timeout}"))
        // By default, a split vote is repeated after six minutes.
        .config(&format!("sentinel failover-timeout {SERVICE} 10000"))
        .args(&["--sentinel"]);
    nodes
        .iter()
        .map(|node| Ok(sentinel.clone().port(Port::Sentinel.of(*node)).try_start()?))
        .collect()
}

/// The port that a node has in place of one of larder.conf.
fn own_port(node: u16, published: &str) -> Result<u16> {
    let ports = [
        ("forward-port", Port::Forwarding),
        ("reader-port", Port::Reader),
        ("http-port", Port::Http),
    ];
    let is_meant = |option| recommended_option(option).is_ok_and(|port| port == published);
    let found = ports.into_iter().find(|(option, _)| is_meant(*option));
    Ok(found.with_context(|| format!("larder.conf opens no port {published}"))?.1.of(node))
}

fn recommended_option(name: &str) -> Result<String> {
    let file = recommended("larder.conf")?;
    let value = file.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("larder.conf does not set {name}"))?.to_owned())
}
