//! A cluster on the files of `larder init`, with TLS and passwords, and the tools as its operator runs them.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_checks::servers::eventually;
use larder_testing::{Folder, Server, free_port};

use crate::foreign;

/// The operator's terminal.
#[derive(Clone)]
pub struct Tool {
    /// The program for the tools, and for the nodes that start from now on.
    pub program: String,
    /// It holds the profile `prod`, and a folder for each machine.
    pub home: PathBuf,
    /// The start of the nodes' loopback addresses. Their ports are fixed, so each run has its own.
    pub network: String,
    /// Further options of the nodes.
    pub options: &'static [&'static str],
}

impl Tool {
    pub fn new(program: &str, home: &Folder) -> Result<Tool> {
        let [high, low] = free_port().to_be_bytes();
        let (program, network) = (foreign::absolute(program)?, format!("127.{high}.{low}."));
        Ok(Tool { program, home: home.0.clone(), network, options: &[] })
    }

    /// Writes the profile, starts its nodes, and forms the cluster.
    pub fn deploy(&self, count: usize) -> Result<Vec<Server>> {
        self.deploy_shards(count, 1)
    }

    /// The same with the nodes divided among several shards.
    pub fn deploy_shards(&self, count: usize, shards: usize) -> Result<Vec<Server>> {
        let machines: Vec<_> =
            (0..count).map(|node| format!("{}=zone-{node}", self.host(node))).collect();
        self.run(&format!(
            "init prod --bind-own-address --shards {shards} {}",
            machines.join(" ")
        ))?;
        let start = |node| self.copy_files(node).and_then(|()| self.start_node(node));
        let nodes = (0..count).map(start).collect::<Result<_>>()?;
        self.run("cluster apply --yes")?;
        Ok(nodes)
    }

    /// A node's address.
    pub fn host(&self, node: usize) -> String {
        format!("{}{}", self.network, node + 1)
    }

    /// Runs a subcommand with the profile, and returns its output.
    pub fn run(&self, line: &str) -> Result<String> {
        let mut command = Command::new(&self.program);
        let output = command
            .args(line.split_whitespace())
            .current_dir(&self.home)
            .env("LARDER_PROFILE", "prod")
            .output()?;
        let said = String::from_utf8(output.stdout)?;
        ensure!(
            output.status.success(),
            "{line}: {said}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(said)
    }

    /// Sends a request to one node.
    pub fn ask(&self, node: usize, request: &str) -> Result<String> {
        self.run(&format!("cli {}:7000 {request}", self.host(node)))
    }

    /// Copies a node's folder from the profile to its machine.
    pub fn copy_files(&self, node: usize) -> Result<()> {
        let host = self.host(node);
        foreign::run(Command::new("cp").current_dir(&self.home).args([
            "-R",
            &format!("prod/nodes/{host}"),
            ".",
        ]))
    }

    /// Starts a node on its folder.
    pub fn start_node(&self, node: usize) -> Result<Server> {
        let (mut command, folder) = (Command::new(&self.program), self.home.join(self.host(node)));
        command
            .args(["server", "larder.conf"])
            .args(self.options)
            .stdout(File::create(folder.join("log"))?)
            .current_dir(folder);
        let server = Server::launch(command, free_port())?;
        eventually(|| self.ask(node, "ping").map(drop))?;
        Ok(server)
    }

    /// Adds members to a set, each over a new connection. The applications overwrite their values, which could hide a loss.
    pub fn write_during(
        &self,
        acknowledged: &mut Vec<String>,
        work: impl FnOnce() -> Result<()> + Send,
    ) -> Result<()> {
        std::thread::scope(|scope| {
            let work = scope.spawn(work);
            while !work.is_finished() {
                let member = format!("written-{}", acknowledged.len());
                let reply = self.run(&format!("cli sadd the-ledger {member}"));
                acknowledged.extend(
                    reply.is_ok_and(|it| ["0", "1"].contains(&it.trim())).then_some(member),
                );
                std::thread::sleep(Duration::from_millis(50));
            }
            work.join().ok().context("the scene panicked")?
        })
    }

    /// Fails unless the set has every member that was acknowledged.
    pub fn audit(&self, acknowledged: &[String]) -> Result<()> {
        let stored = self.run("cli smembers the-ledger")?;
        let stored: BTreeSet<&str> = stored.lines().collect();
        let lost = acknowledged.iter().filter(|it| !stored.contains(it.as_str())).count();
        ensure!(!acknowledged.is_empty(), "no write was acknowledged");
        ensure!(lost == 0, "{lost} of {} acknowledged writes are lost", acknowledged.len());
        Ok(())
    }
}
