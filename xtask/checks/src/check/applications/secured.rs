//! The scene `secured`: the applications run on the files of `larder init`, with TLS and confined users. Meanwhile a machine is
//! replaced, and the certificates, the CA and all passwords are rotated.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use larder_checks::servers::eventually;
use larder_testing::{Folder, Server, free_ports};

use super::catalog::{Application, Programs};
use super::load::Load;
use super::site::{Endpoint, MACHINES, NODES};
use super::tally::{COLUMNS, Count, Tally};
use crate::check::profile::Tool;
use crate::foreign;
use crate::stage::profile::recommended;

pub const SCENE: &str = "secured";
const USERS: [&str; 10] = [
    "default", "larder", "node", "monitor", "backup", "proxy", "cache", "celery", "sidekiq",
    "bullmq",
];
/// Parts of the applications' keys and values, and of the protocols. Each is too long to occur in ciphertext by chance.
const PLAIN_TEXTS: [&str; 8] = [
    ":1:django",
    "bull:work",
    "queue:default",
    "_kombu.",
    "the-ledger",
    "written-",
    "REPLCONF",
    "RCmb\0\0",
];

struct Site {
    nodes: Vec<Server>,
    tool: Tool,
    _folder: Folder,
}

pub fn play(program: &str, installed: &[(&Application, Programs)], captures: bool) -> Result<()> {
    let folder = Folder::new("secured");
    let tool = Tool::new(program, &folder)?;
    let capture = captures.then(|| tool.start_capture()).transpose()?;
    let mut site = Site::start(tool.clone(), folder)?;
    let proxy = tool.start_proxy()?;
    let ports = (proxy.port..proxy.port + MACHINES).collect();
    let endpoint = Endpoint {
        ports,
        service: None,
        is_sharded: false,
        has_retries: true,
        held_command: None,
        profile: Some(tool.home.join("prod")),
    };
    let (mut secrets, mut ledger) = (tool.secrets()?, Vec::new());
    // Between the halves, the applications are deployed again with the new passwords and both CAs.
    for half in [Site::introduce, Site::retire] {
        let mut load = Load::start(installed, &endpoint)?;
        load.during(|| tool.write_during(&mut ledger, || half(&mut site)))?;
        load.advance(20)?;
        let tallies = load.audit()?;
        let sum = Tally::sum(tallies.values());
        println!(
            "{SCENE}: {}",
            COLUMNS.map(|(count, title)| format!("{title} {}", sum.get(count))).join(", ")
        );
        for (name, tally) in tallies {
            // The cache is not full, so a miss is a lost write too.
            let losses = [
                Count::Misses,
                Count::StaleValues,
                Count::LostSessions,
                Count::LostJobs,
                Count::DoubledJobs,
            ];
            ensure!(losses.iter().all(|it| tally.get(*it) == 0), "{name}: {:?}", tally.examples);
        }
        for node in 0..NODES {
            let log = tool.ask(node, "acl log 128")?;
            ensure!(
                log.lines().all(|it| !["command", "key", "channel", "database"].contains(&it)),
                "a user lacks a right: {log}"
            );
        }
    }
    tool.audit(&ledger)?;
    println!("{SCENE}: all {} acknowledged writes to the ledger are kept", ledger.len());
    tool.run("cluster backup saved --user backup --yes")?;
    secrets.extend(tool.secrets()?);
    ensure!(secrets.len() == 2 * USERS.len() + 1, "a password has not changed");
    capture.map_or(Ok(()), |capture| tool.search_capture(capture, &secrets))
}

impl Site {
    fn start(tool: Tool, folder: Folder) -> Result<Site> {
        let nodes = tool.deploy(NODES)?;
        for line in recommended("service-users.acl")?.lines() {
            let [_, user, _, rules] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else { continue };
            tool.run(&format!("cluster user set {user} {rules} --yes"))?;
            tool.run(&format!("cluster rotate-password --for-user {user} --yes"))?;
        }
        Ok(Site { nodes, tool, _folder: folder })
    }

    fn introduce(&mut self) -> Result<()> {
        self.tool.roll_out("--renew")?;
        self.tool.roll_out("--rotate-ca trust")?;
        self.tool.rotate_passwords("--keep-old")
    }

    fn retire(&mut self) -> Result<()> {
        let tool = &self.tool;
        tool.roll_out("--rotate-ca issue")?;
        tool.roll_out("--rotate-ca finish")?;
        tool.rotate_passwords("")?;
        // Outside no-loss mode, the death of a primary may lose writes on any server.
        let dead = usize::from(tool.ask(0, "role")?.starts_with("master"));
        self.nodes[dead].kill()?;
        fs::remove_dir_all(tool.home.join(tool.host(dead)))?;
        tool.copy_files(dead)?;
        self.nodes[dead] = tool.start_node(dead)?;
        tool.run("cluster apply --yes")?;
        // The audit then reads from the new machine, over links that all use the new certificates and passwords.
        tool.run(&format!("cluster failover {}:7000 --yes", tool.host(dead)))?;
        eventually(|| tool.run("cluster status").map(drop))
    }
}

impl Tool {
    /// Only HAProxy's own ports differ from the generated file.
    fn start_proxy(&self) -> Result<Server> {
        let (port, file) = (free_ports(MACHINES + 1), self.home.join("haproxy.cfg"));
        let text = fs::read_to_string(self.home.join("prod/application/haproxy.cfg"))?;
        let text =
            text.replace("bind 127.0.0.1:6380", &format!("bind 127.0.0.1:{}", port + MACHINES));
        fs::write(
            &file,
            text.replace(
                "bind 127.0.0.1:6379",
                &format!("bind 127.0.0.1:{port}-{}", port + MACHINES - 1),
            ),
        )?;
        let mut command = Command::new("haproxy");
        command.args(["-db", "-q", "-n", "400", "-f"]).arg(file);
        // The file then keeps HAProxy's user, which only root could change.
        command.env("USER", "tester");
        let proxy = Server::launch(command, port)?;
        eventually(|| self.run(&format!("cli localhost:{port} ping")).map(drop))?;
        Ok(proxy)
    }

    /// Runs `init` again, and copies the folders to one node after the other.
    fn roll_out(&self, flags: &str) -> Result<()> {
        self.run(&format!("init prod {flags}"))?;
        for node in 0..NODES {
            let log = self.home.join(self.host(node)).join("log");
            let reloads =
                || fs::read_to_string(&log).map(|it| it.matches("reloaded successfully").count());
            let before = reloads()?;
            self.copy_files(node)?;
            eventually(|| {
                (reloads()? > before)
                    .then_some(())
                    .context("a node does not reload its certificates")
            })?;
        }
        Ok(())
    }

    fn rotate_passwords(&self, flags: &str) -> Result<()> {
        USERS.iter().try_for_each(|user| {
            self.run(&format!("cluster rotate-password --for-user {user} --yes {flags}")).map(drop)
        })
    }

    fn secrets(&self) -> Result<BTreeSet<String>> {
        let files = USERS
            .iter()
            .map(|user| format!("passwords/{user}"))
            .chain(["cluster-secret".to_owned()]);
        files
            .map(|file| {
                Ok(fs::read_to_string(self.home.join("prod").join(file))?.trim().to_owned())
            })
            .collect()
    }

    fn start_capture(&self) -> Result<Child> {
        let mut command = Command::new("python3");
        command
            .arg(foreign::root().join("tests/applications/capture.py"))
            .arg(&self.network)
            .arg(self.home.join("capture"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        child
            .stdout
            .as_mut()
            .context("no pipe")?
            .read_exact(&mut [0])
            .context("the capture does not start")?;
        Ok(child)
    }

    fn search_capture(&self, mut capture: Child, secrets: &BTreeSet<String>) -> Result<()> {
        // Waiting closes the input, which ends the capture.
        ensure!(capture.wait()?.success(), "the capture has failed");
        let bytes = fs::read(self.home.join("capture"))?;
        let text = String::from_utf8_lossy(&bytes);
        ensure!(
            text.contains("GET /readyz"),
            "the capture misses HAProxy's probes, which are plain text"
        );
        let found: Vec<&str> = secrets
            .iter()
            .map(String::as_str)
            .chain(PLAIN_TEXTS)
            .filter(|it| text.contains(it))
            .collect();
        ensure!(found.is_empty(), "the capture shows {found:?}");
        println!("{SCENE}: {} captured bytes show no key, value or password", bytes.len());
        Ok(())
    }
}
