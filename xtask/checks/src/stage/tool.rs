//! Runs the program's own tools as an operator would: with the round's login, and again if a run fails.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Result;
use larder_testing::Patience;

use super::features::{INIT_FILES, MAXMEMORY, NOEVICTION, TLS};
use super::profile::PROFILE;
use super::shared::{Finding, HOME, nap};
use super::world::World;

/// How a tool has ended.
pub struct Run {
    pub is_success: bool,
    pub output: String,
}

impl Run {
    /// Whether it has refused with this reason before it changed anything.
    pub fn is_refusal(&self, reason: &str) -> bool {
        !self.is_success
            && self.output.contains("Nothing was changed")
            && self.output.contains(reason)
    }
}

impl World {
    /// Runs `larder` once. Single spaces separate the arguments, and paths are relative to the round's folder.
    pub fn try_tool(&mut self, line: &str) -> Result<Run> {
        let mut child = self.spawn_tool(line)?;
        let mut patience = Patience::of(self.stage.patience * 5);
        let ended = loop {
            match (child.try_wait()?, self.supervise(line)) {
                (Some(status), Ok(())) => break Ok(status),
                (_, Err(error)) => break Err(error),
                _ if patience.nap(Duration::from_millis(20)) => {}
                _ => break Err(Finding { name: "tool-hangs", text: line.to_owned() }.into()),
            }
        };
        let _ = child.kill().and_then(|()| child.wait());
        let output = self.tool_output()?;
        self.log(&output);
        Ok(Run { is_success: ended?.success(), output })
    }

    /// Kills a command a random time after a random one of its steps has begun. Returns its run if it has succeeded before that.
    fn kill_halfway(&mut self, line: &str) -> Result<Option<Run>> {
        let choice = self.rng.below_usize(1 << 16);
        let is_chosen = |line: &&str| {
            let numbers =
                line.strip_prefix('[').and_then(|it| it.split(']').next()?.split_once('/'));
            let numbers =
                numbers.and_then(|(step, of)| Some((step.parse().ok()?, of.parse().ok()?)));
            numbers.is_some_and(|(step, of): (usize, usize)| step == choice % of + 1)
        };
        let mut child = self.spawn_tool(line)?;
        let mut step = None;
        while step.is_none() && child.try_wait()?.is_none() {
            nap(2);
            self.supervise(line)?;
            step = self.tool_output()?.lines().find(is_chosen).map(str::to_owned);
        }
        // Steps take from microseconds to seconds.
        let scale = self.rng.below(19);
        std::thread::sleep(Duration::from_micros(self.rng.below(1 << scale)));
        child.kill()?;
        let (status, output) = (child.wait()?, self.tool_output()?);
        self.log(&format!("{output}\nended with {status}"));
        match status.code() {
            None => Ok(None),
            Some(0) => Ok(Some(Run { is_success: true, output })),
            Some(_) => {
                Err(Finding { name: "tool-fails", text: format!("{line}:\n{output}") }.into())
            }
        }
    }

    /// Starts `larder`, and returns at once.
    pub fn spawn_tool(&self, line: &str) -> Result<Child> {
        self.log(&format!("larder {line}"));
        let output = File::create(self.tool_log())?;
        let mut command = Command::new(&self.recipe.subject);
        command.args(line.split(' ')).current_dir(&self.recipe.folder);
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        if line.starts_with("cluster ") || line.starts_with("geo ") {
            self.add_login(&mut command, self.stage.operator);
        }
        Ok(command.spawn()?)
    }

    /// Adds the options with which a command in the round's folder reaches the nodes, as a user with the operator's password.
    pub fn add_login(&self, command: &mut Command, user: &str) {
        if self.stage.has_users {
            command.args(["--user", user]).env("LARDER_PASSWORD", self.stage.operator_password());
        }
        if self.features.has(INIT_FILES) {
            command.args(["--tls", "--cacert", &format!("{PROFILE}/ca.crt")]);
        } else if self.features.has(TLS) {
            command.args(
                "--tls --cacert tls/ca.crt --cert tls/client.crt --key tls/client.key".split(' '),
            );
        }
    }

    fn tool_log(&self) -> PathBuf {
        self.recipe.folder.join("tool.log")
    }

    /// What the latest tool has printed.
    pub fn tool_output(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&fs::read(self.tool_log())?).trim_end().to_owned())
    }

    /// Starts the nodes again that `larder cluster restart` has shut down. No other exit is in order.
    fn supervise(&mut self, line: &str) -> Result<()> {
        if line.starts_with("cluster restart") {
            for port in self.ports(HOME) {
                if self.node(port)?.exit().is_some_and(|status| status.success()) {
                    self.node(port)?.kill();
                    self.start(&[port])?;
                }
            }
            return Ok(());
        }
        self.check_processes()
    }

    /// Runs a command that changes something. It must succeed.
    pub fn tool(&mut self, line: &str) -> Result<Run> {
        self.tool_unless(line, |_| false)
    }

    /// Runs a command that changes something. It must succeed, or fail in a way that `is_allowed` accepts.
    pub fn tool_unless(&mut self, line: &str, is_allowed: impl Fn(&Run) -> bool) -> Result<Run> {
        let line = format!("{line} --yes --timeout {}", self.stage.patience.as_secs());
        if self.recipe.kills_tools
            && let Some(run) = self.kill_halfway(&line)?
        {
            return Ok(run);
        }
        let (mut outputs, mut is_unlimited) = (Vec::new(), false);
        while outputs.len() < self.recipe.tool_attempts {
            let run = self.try_tool(&line)?;
            if run.is_success || is_allowed(&run) {
                if is_unlimited {
                    self.set_maxmemory(MAXMEMORY)?;
                }
                return Ok(run);
            }
            let lacks_memory = ["memory", "evict", "OOM"].iter().any(|it| run.output.contains(it));
            // Data that may not be evicted needs more memory, as the tool advises. So does a slot that must move whole: the clients
            // use six hash tags, so one slot can fill a node. In any other case the job must work.
            let needs_more = lacks_memory && self.features.has(NOEVICTION)
                || run.output.contains("does not fit at once");
            if needs_more && !is_unlimited {
                self.set_maxmemory("0")?;
                is_unlimited = true;
                continue;
            }
            outputs.push(run.output);
            nap(1000);
            // The cause may be a node that is not back yet. If the cluster stays broken, the next run says so.
            let stage = std::sync::Arc::clone(&self.stage);
            if stage.state().has_stalled && !line.contains("create") && !line.contains(" add ") {
                let _ = stage.eventually("does-not-heal", || self.shards(HOME));
            }
        }
        let text = format!("{line}:\n{}", outputs.swap_remove(0));
        Err(Finding { name: "tool-fails", text }.into())
    }

    /// Sets `maxmemory` on all nodes of the home site.
    pub fn set_maxmemory(&self, limit: &str) -> Result<()> {
        self.stage.state().maxmemory_changes += 1;
        let command = format!("CONFIG SET maxmemory {limit}");
        self.ports(HOME).into_iter().try_for_each(|port| self.ask(port, &command).map(drop))
    }
}
