//! The nodes of the check `size`. They have the options of packaging/recommended, apart from its addresses and logins.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_checks::servers::end_of_log;
use larder_testing::{Folder, Patience, Server, Setup, free_ports, try_settled};

use super::writer::{self, VALUE_BYTES};
use crate::check::together::memory::peak_resident;
use crate::foreign;

const WAIT_MAX: Duration = Duration::from_mins(10);
/// With `--slow`, a snapshot and a load each take at least this long, and the timeouts are half as long.
const SLOW_SECONDS: u64 = 10;

pub struct Shard {
    pub nodes: Vec<Server>,
    program: String,
    setup: Setup,
    is_slow: bool,
    /// The CPU time of the processes that have ended.
    past_cpu: Duration,
    peak: u64,
    folder: Folder,
}

impl Shard {
    pub fn start(program: &str, maxmemory: u64, is_slow: bool) -> Result<Shard> {
        let file = fs::read_to_string(foreign::root().join("packaging/recommended/larder.conf"))?;
        let is_local = |name: &str| {
            name.ends_with("port") || ["dir", "bind", "aclfile", "masteruser"].contains(&name)
        };
        let lines: Vec<&str> =
            file.lines().filter(|line| !line.split(' ').next().is_some_and(is_local)).collect();
        let mut setup = Setup::new(program)
            .config(&lines.join("\n"))
            .option("maxmemory", maxmemory)
            .option("cluster-secret", "the-secret-of-the-large-cluster")
            .option("enable-debug-command", "yes");
        if is_slow {
            let micros = (SLOW_SECONDS * 1_000_000 * VALUE_BYTES as u64).div_ceil(maxmemory);
            setup = setup.option("rdb-key-save-delay", micros).option("key-load-delay", micros);
            setup = setup
                .option("repl-timeout", SLOW_SECONDS / 2)
                .option("repl-ping-replica-period", 1);
        }
        // The temporary folder may be in memory.
        let folder = Folder(foreign::built(&format!("size/{}", std::process::id())).into());
        let mut shard = Shard {
            nodes: Vec::new(),
            program: program.to_owned(),
            setup,
            is_slow,
            past_cpu: Duration::ZERO,
            peak: 0,
            folder,
        };
        let addresses = (0..3).map(|_| shard.start_node()).collect::<Result<Vec<_>>>()?;
        shard.tool(&format!("apply --shards 1 --replicas 2 {}", addresses.join(" ")))?;
        let mut client = shard.nodes[shard.primary()?].try_connect()?;
        while client.try_field::<u64>("evicted_keys")? == 0 {
            writer::fill(&mut client, 2 << 20)?;
            client.try_ask("WAIT 2 10000")?;
        }
        shard.await_rewrites()?;
        Ok(shard)
    }

    /// Returns its address.
    pub fn start_node(&mut self) -> Result<String> {
        let (number, port) = (self.nodes.len(), free_ports(2));
        let setup = self.setup.clone().port(port).dir(self.folder.path(&number.to_string()));
        self.nodes.push(
            setup
                .option("forward-port", port + 1)
                .option("availability-zone", number)
                .try_start()?,
        );
        Ok(self.nodes[number].address())
    }

    pub fn address(&self) -> String {
        self.nodes[0].address()
    }

    pub fn forwarding_ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.port + 1).collect()
    }

    /// The primary of the first shard.
    pub fn primary(&self) -> Result<usize> {
        self.nodes.iter().position(is_primary).context("there is no primary")
    }

    /// Runs `larder cluster`, and starts each node again that ends meanwhile, as a supervisor would.
    pub fn tool(&mut self, line: &str) -> Result<()> {
        let (mut command, path) = (Command::new(&self.program), self.folder.path("tool.log"));
        command.arg("cluster").args(line.split(' ')).arg("--yes").current_dir(&self.folder);
        if self.is_slow && !line.starts_with("apply") {
            command.args(["--timeout", &(SLOW_SECONDS / 2).to_string()]);
        }
        let log = File::create(&path)?;
        let mut tool = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        while tool.try_wait()?.is_none() {
            self.peak_resident()?;
            for node in 0..self.nodes.len() {
                if stat(&self.nodes[node])?[0] == "Z" {
                    ensure!(line.starts_with("restart"), "node {node} has ended");
                    self.reap(node)?;
                    self.nodes[node].start_again()?;
                }
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        ensure!(tool.wait()?.success(), "cluster {line}:\n{}", fs::read_to_string(path)?);
        Ok(())
    }

    /// Waits for a node that is ending, and keeps its CPU time.
    pub fn reap(&mut self, node: usize) -> Result<()> {
        self.past_cpu += cpu_time(&self.nodes[node])?;
        Ok(self.nodes[node].wait().map(drop)?)
    }

    pub fn settle(&self) -> Result<()> {
        patiently(|| Ok(try_settled(&self.nodes)?))
    }

    pub fn await_rewrites(&self) -> Result<()> {
        self.nodes.iter().try_for_each(await_rewrite)
    }

    /// Evicts keys until a tenth of each primary's memory is free.
    pub fn make_room(&self) -> Result<()> {
        for node in self.nodes.iter().filter(|node| is_primary(node)) {
            let mut client = node.try_connect()?;
            let limit: u64 = client.try_field("maxmemory")?;
            client.try_ask(format!("CONFIG SET maxmemory {}", limit / 10 * 8))?;
            patiently(|| {
                ensure!(client.try_field::<u64>("used_memory")? < limit / 10 * 9, "it stays full");
                Ok(())
            })?;
            client.try_ask(format!("CONFIG SET maxmemory {limit}"))?;
        }
        Ok(())
    }

    /// Fails unless the copies of each shard are equal. Returns the shards' digests.
    pub fn compare_copies(&self) -> Result<BTreeSet<String>> {
        self.await_rewrites()?;
        let primaries: Vec<&Server> = self.nodes.iter().filter(|node| is_primary(node)).collect();
        // A full primary evicts even for the buffers of a new connection, which would change the data between two digests.
        let limit: u64 = self.nodes[0].try_connect()?.try_field("maxmemory")?;
        for primary in &primaries {
            primary.try_ask(format!("CONFIG SET maxmemory {}", 2 * limit))?;
            // A node that has given slots away deletes their keys in the background.
            let mut last = None;
            patiently(|| {
                let info = primary.try_connect()?.try_info("replication keyspace")?;
                let keys = info.get("db0").map(|it| it.split(',').take(1).collect::<String>());
                let end = format!("offset={},", info.parse::<u64>("master_repl_offset")?);
                ensure!(last.replace(keys.clone()) == Some(keys), "keys are still being deleted");
                ensure!(info.numbered("slave").all(|it| it.contains(&end)), "a replica lags");
                Ok(())
            })?;
        }
        let digest = |node: &Server| {
            let mut client = node.try_connect()?;
            client.set_timeout(WAIT_MAX)?;
            Ok(client.try_ask("DEBUG DIGEST")?.text())
        };
        // Each takes a core for about 15 seconds per gigabyte.
        let digests = std::thread::scope(|scope| {
            let threads: Vec<_> =
                self.nodes.iter().map(|node| scope.spawn(move || digest(node))).collect();
            let results =
                threads.into_iter().map(|it| it.join().ok().context("a digest panicked")?);
            results.collect::<Result<BTreeSet<_>>>()
        })?;
        ensure!(digests.len() == primaries.len(), "the copies differ: {digests:?}");
        for primary in &primaries {
            primary.try_ask(format!("CONFIG SET maxmemory {limit}"))?;
        }
        self.settle().map(|()| digests)
    }

    /// How many full syncs each node has begun. INFO would forget them at a restart.
    pub fn full_syncs(&self) -> Vec<usize> {
        self.nodes.iter().map(|node| node.log().matches("Full resync from").count()).collect()
    }

    /// The offset of the last replica to which the primary has refused a partial resync.
    pub fn refused_offset(&self) -> Option<u64> {
        let log = self.nodes[self.primary().ok()?].log();
        log.rsplit_once("cannot continue from offset ")?.1.split(' ').next()?.parse().ok()
    }

    /// The CPU time of all nodes so far.
    pub fn cpu_time(&self) -> Result<Duration> {
        self.nodes.iter().map(cpu_time).chain([Ok(self.past_cpu)]).sum()
    }

    /// The most that any node has had so far.
    pub fn peak_resident(&mut self) -> Result<u64> {
        let running =
            self.nodes.iter().filter_map(|it| peak_resident(&it.child.id().to_string()).ok());
        self.peak = self.peak.max(running.max().context("no node runs")?);
        Ok(self.peak)
    }

    pub fn ends_of_logs(&self) -> String {
        self.nodes.iter().map(|node| end_of_log(node, 25) + "\n").collect()
    }
}

pub fn await_rewrite(node: &Server) -> Result<()> {
    patiently(|| {
        let info = node.try_connect()?.try_info("persistence")?;
        ensure!(
            info.has("aof_rewrite_in_progress", "0") && info.has("aof_rewrite_scheduled", "0"),
            "a rewrite runs"
        );
        Ok(())
    })
}

/// Repeats a check until it passes, for far longer than the kit would.
pub fn patiently(mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let mut patience = Patience::of(WAIT_MAX);
    loop {
        match check() {
            Err(_) if patience.nap(Duration::from_millis(50)) => {}
            result => return result,
        }
    }
}

fn is_primary(node: &Server) -> bool {
    node.try_ask("ROLE").is_ok_and(|role| role.starts_with("master"))
}

/// The fields of /proc/PID/stat from the state on. They stay readable until the process is waited for.
fn stat(node: &Server) -> Result<Vec<String>> {
    let line = fs::read_to_string(format!("/proc/{}/stat", node.child.id()))?;
    Ok(line
        .rsplit_once(") ")
        .context("stat has no name")?
        .1
        .split(' ')
        .map(str::to_owned)
        .collect())
}

fn cpu_time(node: &Server) -> Result<Duration> {
    let fields = stat(node)?;
    Ok(Duration::from_millis(10 * (fields[11].parse::<u64>()? + fields[12].parse::<u64>()?)))
}
