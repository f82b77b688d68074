//! Three network namespaces that are linked only to each other, and the nodes in them. Node `n` is in zone `n % 3`. The check
//! reaches the nodes through Unix sockets, which no fault cuts.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_checks::servers::NODE_TIMEOUT_MS;
use larder_testing::{Client, Folder, Reply, Server};

pub const ZONES: usize = 3;
pub const NODES: usize = 6;

pub fn host(zone: usize) -> String {
    format!("10.77.0.{}", zone + 1)
}

pub fn address(node: usize) -> String {
    format!("{}:{}", host(node % ZONES), 7000 + node / ZONES)
}

fn namespace(zone: usize) -> String {
    format!("larder-{}-{zone}", std::process::id())
}

fn inside(zone: usize) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", &namespace(zone)]);
    command
}

fn succeed(command: &mut Command, line: &str) -> Result<()> {
    let output = command.args(line.split(' ')).output().with_context(|| format!("{command:?}"))?;
    let said = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&said));
    Ok(())
}

/// The folder with the nodes' folders.
#[derive(Clone)]
pub struct Sockets(PathBuf);

impl Sockets {
    pub fn ask(&self, node: usize, line: &str) -> Result<Reply> {
        let mut client = Client::over(UnixStream::connect(self.0.join(format!("{node}/socket")))?)?;
        client.set_timeout(Duration::from_millis(500))?;
        Ok(client.try_ask(line)?)
    }

    fn text(&self, node: usize, line: &str) -> String {
        self.ask(node, line).map(|reply| reply.text()).unwrap_or_default()
    }

    /// The numbers and IDs of the owners of slots, as `witness` sees them.
    pub fn primaries(&self, witness: usize) -> Vec<(usize, String)> {
        let view = self.text(witness, "CLUSTER NODES");
        let owner = |node| {
            let line = view.lines().find(|line| line.contains(&format!(" {}@", address(node))))?;
            line.split(' ').nth(8).and(Some((node, line.split(' ').next()?.to_owned())))
        };
        (0..NODES).filter_map(owner).collect()
    }
}

/// A primary whose replication links are cut becomes the sole member, so only a synced AOF brings its shard back after a kill.
fn launch(subject: &str, sockets: &Sockets, node: usize) -> Result<Server> {
    let (home, port) = (sockets.0.join(node.to_string()), u16::try_from(7000 + node / ZONES)?);
    fs::create_dir_all(&home)?;
    let (zone, host) = (node % ZONES, host(node % ZONES));
    let options = format!(
        "--port {port} --bind {host} --protected-mode no --availability-zone z{zone} --workers 2 --cluster-enabled yes \
         --cluster-node-timeout {NODE_TIMEOUT_MS} --repl-diskless-sync-delay 0 --appendonly yes --appendfsync always \
         --unixsocket socket --logfile log"
    );
    let mut command = inside(zone);
    command.arg(subject).args(options.split(' ')).current_dir(home).stdout(Stdio::null());
    Ok(Server::launch(command, port)?)
}

pub struct Zones {
    subject: String,
    pub sockets: Sockets,
    nodes: Vec<Server>,
    folder: Option<Folder>,
}

impl Zones {
    /// Forms the cluster, and runs `larder cluster SWITCH ADDRESS on`.
    pub fn start(subject: &str, switch: &str) -> Result<Zones> {
        let folder = Folder::new("partitions");
        let mut zones = Zones {
            subject: subject.to_owned(),
            sockets: Sockets(folder.0.clone()),
            nodes: Vec::new(),
            folder: Some(folder),
        };
        let ip = |line: String| succeed(&mut Command::new("ip"), &line);
        for zone in 0..ZONES {
            ip(format!("netns add {}", namespace(zone)))?;
            ip(format!("-n {} link set lo up", namespace(zone)))?;
        }
        for (one, other) in (0..ZONES).map(|zone| (zone, (zone + 1) % ZONES)) {
            let (here, there) = (namespace(one), namespace(other));
            ip(format!("-n {here} link add to{other} type veth peer name to{one} netns {there}"))?;
            for (from, to) in [(one, other), (other, one)] {
                let (name, own, peer) = (namespace(from), host(from), host(to));
                ip(format!("-n {name} address add {own} peer {peer} dev to{to}"))?;
                ip(format!("-n {name} link set to{to} up"))?;
            }
        }
        for node in 0..NODES {
            zones.nodes.push(launch(subject, &zones.sockets, node)?);
        }
        zones.wait_until("the nodes run", |node| zones.sockets.text(node, "PING") == "PONG")?;
        let all: Vec<String> = (0..NODES).map(address).collect();
        succeed(
            inside(0).arg(subject),
            &format!("cluster create {} --replicas 2 --yes", all.join(" ")),
        )?;
        succeed(inside(0).arg(subject), &format!("cluster {switch} {} on --yes", address(0)))?;
        Ok(zones)
    }

    /// Starts the clients of a zone. They write their history to the file, until their input is closed.
    pub fn start_clients(&self, zone: usize) -> Result<(Child, PathBuf)> {
        let file = self.sockets.0.join(format!("history-{zone}"));
        let mut command = inside(zone);
        command.arg(std::env::current_exe()?).args([
            "partitions",
            "--clients-of",
            &zone.to_string(),
        ]);
        Ok((command.stdin(Stdio::piped()).stdout(fs::File::create(&file)?).spawn()?, file))
    }

    fn wait_until(&self, what: &str, holds: impl Fn(usize) -> bool) -> Result<()> {
        let begun = Instant::now();
        while let Some(node) = (0..NODES).find(|node| !holds(*node)) {
            std::thread::sleep(Duration::from_millis(50));
            if begun.elapsed() > Duration::from_secs(60) {
                let log = fs::read_to_string(self.sockets.0.join(format!("{node}/log")))?;
                let last: Vec<&str> = log.lines().rev().take(30).collect();
                let view = self.sockets.text(node, "CLUSTER NODES");
                anyhow::bail!(
                    "waited in vain until {what}. Node {node}, last line first:\n{}\n{view}",
                    last.join("\n")
                );
            }
        }
        Ok(())
    }

    pub fn wait_until_whole(&self) -> Result<()> {
        self.wait_until("all nodes are in sync", |node| {
            let info = self.sockets.text(node, "INFO replication cluster");
            let follows =
                info.contains("master_link_status:up") || info.matches("state=online").count() == 2;
            follows
                && !info.contains("no_loss_in_sync:0")
                && self.sockets.text(node, "CLUSTER INFO").contains("cluster_state:ok")
                && !self.sockets.text(node, "CLUSTER NODES").contains("fail")
        })
    }

    /// Drops the packets that match these rules, and no others.
    #[expect(clippy::unused_self, reason = "the namespaces live as long as `self`")]
    pub fn filter(&self, zone: usize, rules: &[&str]) -> Result<()> {
        if rules.is_empty() {
            return succeed(&mut inside(zone), "iptables -w -F");
        }
        rules.iter().try_for_each(|rule| {
            succeed(&mut inside(zone), &format!("iptables -w -A {rule} -j DROP"))
        })
    }

    pub fn signal(&self, zone: usize, signal: &str) -> Result<()> {
        Ok(self.nodes.iter().skip(zone).step_by(ZONES).try_for_each(|node| node.signal(signal))?)
    }

    pub fn kill(&mut self, zone: usize) -> Result<()> {
        Ok(self.nodes.iter_mut().skip(zone).step_by(ZONES).try_for_each(Server::kill)?)
    }

    /// Lets the nodes of a zone run again. One that was killed keeps its nodes.conf, and its data unless `wipes` is set.
    pub fn revive(&mut self, zone: usize, wipes: bool) -> Result<()> {
        for (number, node) in self.nodes.iter_mut().enumerate().skip(zone).step_by(ZONES) {
            if node.child.try_wait()?.is_none() {
                node.signal("-CONT")?;
                continue;
            }
            if wipes {
                fs::remove_dir_all(self.sockets.0.join(format!("{number}/appendonlydir")))?;
            }
            *node = launch(&self.subject, &self.sockets, number)?;
        }
        Ok(())
    }

    /// Leaves the logs and histories behind.
    pub fn keep_files(&mut self) {
        println!("The logs and histories stay in {}", self.sockets.0.display());
        std::mem::forget(self.folder.take());
    }
}

impl Drop for Zones {
    fn drop(&mut self) {
        self.nodes.clear();
        for zone in 0..ZONES {
            let _ = succeed(&mut Command::new("ip"), &format!("netns delete {}", namespace(zone)));
        }
    }
}
