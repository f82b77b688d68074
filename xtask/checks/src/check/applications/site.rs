//! Three nodes with a full cache: the set-up of packaging/recommended, or Valkey with a Sentinel beside each server.

use std::fs::{self, File};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use larder_checks::servers::{self, eventually};
use larder_testing::{Client, Folder, Peer, Server, Setup, free_ports, try_settled};

use crate::check::faults::control::{self, Control, Fault};
use crate::foreign;

pub const NODES: usize = 3;
pub const MAXMEMORY: usize = 32 << 20;
/// The applications' password.
pub const PASSWORD: &str = "for-applications";
const ADMIN_PASSWORD: &str = "for-administrators";
/// The error numbers for [`Site::break_disk`].
pub const HANGS: u64 = 0;
pub const BROKEN: u64 = 5;
pub const FULL: u64 = 28;
pub const SERVICE: &str = "mymaster";
/// Enough for each application and each worker to have a machine of its own.
pub const MACHINES: u16 = 24;
/// The ports of a Larder node, which follow each other in this order.
const PORTS: [&str; 5] = ["port", "sentinel-port", "forward-port", "reader-port", "http-port"];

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
    nodes: Vec<Server>,
    /// Each shares the fate of the node with its number. Larder has none.
    sentinels: Vec<Server>,
    proxy: Option<Server>,
    /// It takes HAProxy's place for all machines.
    own_proxy: Option<Server>,
    disks: Vec<Control>,
    added_keys: usize,
    /// The program and the options of a Larder node.
    larder: Option<(String, Setup)>,
    second_shard: Option<Server>,
    folder: Folder,
}

impl Site {
    pub fn start(route: Route, larder: &str) -> Result<Site> {
        let folder = Folder::new("applications");
        let mut site = Site {
            nodes: Vec::new(),
            sentinels: Vec::new(),
            proxy: None,
            own_proxy: None,
            disks: Vec::new(),
            added_keys: 0,
            larder: None,
            second_shard: None,
            folder,
        };
        match route {
            Route::Haproxy => site.start_larder(larder).and_then(|()| site.start_proxy())?,
            Route::Proxy => {
                site.start_larder(larder)?;
                let url = format!("redis://default:{PASSWORD}@{}", site.nodes[0].address());
                site.own_proxy = Some(servers::start_proxy(larder, &url, &[])?);
            }
            Route::SentinelPort => site.start_larder(larder)?,
            Route::Valkey => site.start_valkey()?,
            Route::ValkeyHaproxy => site.start_valkey().and_then(|()| site.start_proxy())?,
        }
        site.settle_without(None)?;
        site.add_keys(MAXMEMORY)?;
        let evicted: u64 = site.nodes[site.primary()?].try_connect()?.try_field("evicted_keys")?;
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
        self.nodes.iter().map(sentinel_port).collect()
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
        let mut client = self.nodes[self.primary()?].try_connect()?;
        if let Some(node) = self.second_shard.as_ref().and(self.nodes.first()) {
            client = Client::try_to(own_port(node, &recommended_option("forward-port")?)?)?;
            client.try_ask(["AUTH", PASSWORD])?;
        }
        for _ in 0..bytes.div_ceil(BATCH * 1000) {
            client.try_pipeline((self.added_keys..).take(BATCH).map(set))?;
            // A backlog for the replicas would evict keys, and leave the cache less than full.
            if self.second_shard.is_none() {
                client.try_ask("WAIT 2 1000")?;
            }
            self.added_keys += BATCH;
        }
        Ok(())
    }

    /// Moves half of the slots to a new node while something else happens.
    pub fn add_shard_during(&mut self, work: impl FnOnce(&mut Site) -> Result<()>) -> Result<()> {
        let (program, common) = self.larder.clone().context("only Larder has shards here")?;
        let new = self.second_shard.insert(start_node(&common, 0)?).address();
        let line = format!("add {} {new} --replicas 0", self.nodes[0].address());
        std::thread::scope(|scope| {
            let tool = scope.spawn(|| change_cluster(&program, &line));
            work(self).and(tool.join().ok().context("the tool's thread panicked")?)
        })
    }

    pub fn signal(&self, node: usize, name: &str) -> Result<()> {
        self.nodes[node].signal(name)?;
        Ok(self.sentinels.get(node).map_or(Ok(()), |sentinel| sentinel.signal(name))?)
    }

    /// Lets these operations on a node's data fail with an error number, or hang with 0. Its log and its Sentinel are spared.
    pub fn break_disk(&self, node: usize, mask: u64, error: u64) -> Result<()> {
        self.disks[node].arm(&Fault {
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
        if self.larder.is_none() {
            return fault();
        }
        let port = own_port(&self.nodes[node], &recommended_option("forward-port")?)?;
        let mut client = Client::try_to(port)?;
        client.try_ask(["AUTH", PASSWORD])?;
        fault()?;
        ensure!(client.is_closed(), "the node keeps its forwarding clients");
        ensure!(Client::try_to(port).is_err(), "the node accepts a client that it has just closed");
        Ok(())
    }

    pub fn node(&self, node: usize) -> &Server {
        &self.nodes[node]
    }

    pub fn disk(&self, node: usize) -> &Control {
        &self.disks[node]
    }

    pub fn repair_disk(&self, node: usize) -> Result<()> {
        ensure!(self.disks[node].hits()? > 0, "the node has not met the bad disk");
        self.disks[node].disarm()
    }

    fn with_disk(&mut self, setup: Setup) -> Result<Setup> {
        let shim = &control::build_shim()?;
        let folder = self.folder.0.canonicalize()?.join(format!("node-{}", self.disks.len()));
        fs::create_dir(&folder)?;
        let disk = Control::create(&folder.with_extension("faults"))?;
        let setup = disk.put_setup_under(setup, shim, &folder);
        self.disks.push(disk);
        Ok(setup)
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
        let (server, command) = match self.sentinels.get(primary) {
            Some(sentinel) => (sentinel, format!("SENTINEL FAILOVER {SERVICE} COORDINATED")),
            None => (&self.nodes[(primary + 1) % NODES], "CLUSTER FAILOVER".to_owned()),
        };
        eventually(|| Ok(server.try_ask(command.as_str()).map(drop)?))?;
        self.settle_without(Some(primary))
    }

    /// Starts a node that has ended, and waits until all have settled.
    pub fn start_again(&mut self, node: usize) -> Result<()> {
        self.nodes[node].start_again()?;
        self.sentinels.get_mut(node).map_or(Ok(()), Server::start_again)?;
        self.settle_without(None)
    }

    /// Starts a Larder node that has ended, and lets it read its AOF only after something else has happened.
    pub fn while_loading(&mut self, node: usize, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let (server, disk) = (&mut self.nodes[node], &self.disks[node]);
        server.wait()?;
        let (mask, count) = (control::READ, control::LASTING);
        disk.arm(&Fault { mask, first: 1, count, error: HANGS, cut: false, part: ".incr.aof" })?;
        std::thread::scope(|scope| {
            let start = scope.spawn(|| server.start_again());
            let loads = eventually(|| (disk.hits()? > 0).then_some(()).context("it reads no AOF"));
            let worked = loads.and_then(|()| work());
            disk.disarm()?;
            start.join().ok().context("the start panicked")??;
            worked
        })?;
        self.settle_without(None)
    }

    /// Lets a Larder node drop all messages of the cluster bus or none, and waits until it has noticed.
    pub fn cut_off(&self, node: usize, is_cut: bool) -> Result<()> {
        let (filter, state) = if is_cut { ("-2", "state:fail") } else { ("-1", "state:ok") };
        self.nodes[node].try_ask(["DEBUG", "DROP-CLUSTER-PACKET-FILTER", filter])?;
        eventually(|| {
            let info = self.nodes[node].try_ask("CLUSTER INFO")?;
            ensure!(info.contains(state), "the node reports {info}");
            Ok(())
        })
    }

    /// Waits until the other nodes have one primary, and their Sentinels know it and each other.
    pub fn settle_without(&self, absent: Option<usize>) -> Result<()> {
        let present = || (0..NODES).filter(|node| Some(*node) != absent);
        eventually(|| {
            let port = self.nodes[self.primary_without(absent)?].port;
            let wanted = format!("status=ok,address=127.0.0.1:{port},slaves=2,sentinels=3");
            for sentinel in present().filter_map(|node| self.sentinels.get(node)) {
                let view = sentinel.try_ask("INFO sentinel")?;
                ensure!(view.contains(&wanted), "a Sentinel reports {view}");
            }
            Ok(())
        })?;
        Ok(try_settled(present().map(|node| &self.nodes[node]))?)
    }

    /// Whether it is Larder with one shard, where no request needs to be forwarded.
    pub fn is_one_larder_shard(&self) -> bool {
        self.larder.is_some() && self.second_shard.is_none()
    }

    /// The lines of CLIENT LIST for the clients on the forwarding ports of Larder's replicas.
    pub fn clients_of_replicas(&self) -> Result<Vec<String>> {
        let (primary, mut clients) = (self.primary()?, Vec::new());
        for node in (1..NODES).map(|distance| &self.nodes[(primary + distance) % NODES]) {
            let port = own_port(node, &recommended_option("forward-port")?)?;
            let (list, local) =
                (node.try_ask("CLIENT LIST")?.text(), format!("laddr=127.0.0.1:{port} "));
            clients.extend(list.lines().filter(|line| line.contains(&local)).map(str::to_owned));
        }
        Ok(clients)
    }

    /// The requests that Larder's nodes have forwarded.
    pub fn forwarded_requests(&self) -> Result<u64> {
        self.nodes
            .iter()
            .map(|node| Ok(node.try_connect()?.try_field::<u64>("forwarded_requests")?))
            .sum()
    }

    /// The number of connections that HAProxy has closed because it took their node for down.
    pub fn cut_by_proxy(&self) -> usize {
        let log = fs::read_to_string(self.folder.path("log")).unwrap_or_default();
        log.lines().filter(|line| line.starts_with("ended:D")).count()
    }

    fn primary_without(&self, absent: Option<usize>) -> Result<usize> {
        let mut primaries = Vec::new();
        for node in (0..NODES).filter(|node| Some(*node) != absent) {
            if self.nodes[node].try_ask("ROLE")?.starts_with("master") {
                primaries.push(node);
            }
        }
        ensure!(primaries.len() == 1, "the primaries are {primaries:?}");
        Ok(primaries[0])
    }

    /// Only paths, addresses, passwords, DEBUG and the amount of memory differ from the files.
    fn start_larder(&mut self, program: &str) -> Result<()> {
        let users = recommended("users.acl")?
            .replace("APP_PASSWORD", &format!(">{PASSWORD}"))
            .replace("LARDER_PASSWORD", &format!(">{ADMIN_PASSWORD}"))
            .replace("MONITOR_PASSWORD", ">for-monitoring");
        let file = recommended("larder.conf")?;
        let lines: Vec<&str> = file
            .lines()
            .filter(|line| !line.starts_with("dir ") && !line.starts_with("bind "))
            .collect();
        let common = Setup::new(program)
            .config(&lines.join("\n"))
            .option("aclfile", self.folder.file("users.acl", &users))
            .option("masterauth", ADMIN_PASSWORD)
            .option("cluster-secret", "the-secret-of-the-applications-cluster")
            .option("maxmemory", MAXMEMORY)
            .option("enable-debug-command", "yes")
            .login("larder", ADMIN_PASSWORD);
        for zone in 0..NODES {
            let setup = self.with_disk(common.clone())?;
            self.nodes.push(start_node(&setup, zone)?);
        }
        self.larder = Some((program.to_owned(), common));
        let addresses: Vec<String> = self.nodes.iter().map(Server::address).collect();
        change_cluster(program, &format!("apply --shards 1 --replicas 2 {}", addresses.join(" ")))
    }

    /// Valkey gets the same file, with a health check that it can answer.
    fn start_proxy(&mut self) -> Result<()> {
        let is_valkey = self.larder.is_none();
        let (port, mut nodes) = (free_ports(MACHINES + 1), self.nodes.iter().cycle());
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
                     tcp-check send \"AUTH {PASSWORD}\\r\\nINFO replication\\r\\n\"\n\
                     tcp-check expect rstring role:master[[:space:]]+connected_slaves:[1-9]"
                ),
                ["default-server", "check", "port", number, ..] => {
                    checked = number;
                    line.to_owned()
                }
                ["server", _, address, ..] => {
                    let node = nodes.next().context("the site has no nodes")?;
                    let (_, target) = address.split_once(':').context("a server has no port")?;
                    let own = |port| if is_valkey { Ok(node.port) } else { own_port(node, port) };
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
        eventually(|| Ok(Client::try_to(port)?.try_ask(["AUTH", PASSWORD]).map(drop)?))
    }

    /// Valkey gets the same memory, persistence and timeout.
    fn start_valkey(&mut self) -> Result<()> {
        let valkey = Setup::new(foreign::peer(Peer::Valkey91)?);
        let server = valkey
            .clone()
            .password(PASSWORD)
            .config("maxmemory-policy volatile-lru")
            .option("maxmemory", MAXMEMORY)
            .option("appendonly", recommended_option("appendonly")?);
        let primary = self.with_disk(server.clone().port(free_ports(2)))?.try_start()?;
        self.nodes.push(primary);
        for _ in 1..NODES {
            let setup = self.with_disk(server.clone().port(free_ports(2)))?;
            self.nodes.push(setup.try_start_replica_of(&self.nodes[0])?);
        }
        let timeout = recommended_option("cluster-node-timeout")?;
        let sentinel = valkey
            .config(&format!("sentinel monitor {SERVICE} 127.0.0.1 {} 2", self.nodes[0].port))
            .config(&format!("sentinel auth-pass {SERVICE} {PASSWORD}"))
            .config(&format!("sentinel down-after-milliseconds {SERVICE} {timeout}"))
            // By default, a split vote is repeated after six minutes.
            .config(&format!("sentinel failover-timeout {SERVICE} 10000"))
            .args(&["--sentinel"]);
        for node in &self.nodes {
            self.sentinels.push(sentinel.clone().port(sentinel_port(node)).try_start()?);
        }
        Ok(())
    }
}

fn start_node(common: &Setup, zone: usize) -> Result<Server> {
    let first = free_ports(PORTS.len().try_into()?);
    let mut setup = common.clone().port(first).option("availability-zone", zone);
    for (option, port) in PORTS.iter().zip(first..) {
        recommended_option(option)?;
        setup = setup.option(option, port);
    }
    Ok(setup.try_start()?)
}

fn change_cluster(program: &str, line: &str) -> Result<()> {
    let mut tool = Command::new(program);
    tool.arg("cluster").args(line.split(' ')).args(["--user", "larder", "--yes"]);
    let output = tool.env("LARDER_PASSWORD", ADMIN_PASSWORD).output()?;
    let said = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "cluster {line}: {}", String::from_utf8_lossy(&said));
    Ok(())
}

fn sentinel_port(node: &Server) -> u16 {
    node.port + 1
}

/// The port that a node has in place of one of larder.conf.
fn own_port(node: &Server, published: &str) -> Result<u16> {
    let is_meant = |option| recommended_option(option).is_ok_and(|port| port == published);
    let found = PORTS.into_iter().zip(node.port..).find(|(option, _)| is_meant(*option));
    Ok(found.with_context(|| format!("larder.conf opens no port {published}"))?.1)
}

pub fn recommended(file: &str) -> Result<String> {
    let path = foreign::root().join("packaging/recommended").join(file);
    fs::read_to_string(&path).with_context(|| path.display().to_string())
}

fn recommended_option(name: &str) -> Result<String> {
    let file = recommended("larder.conf")?;
    let value = file.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("larder.conf does not set {name}"))?.to_owned())
}
