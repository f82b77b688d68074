//! A server on a disk that fails: started, or refused to start; ended by a signal, with what it said and its exit code
//! looked at. A panic anywhere in it is an error here.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use larder_testing::{Client, PATIENCE, Patience, Reply, Server, free_port};

use super::control::Control;

/// Where a server runs, and with what.
pub struct Setup<'a> {
    pub program: &'a str,
    pub shim: &'a Path,
    pub control: &'a Control,
    /// The folder of its data.
    pub folder: &'a Path,
    /// What it says; outside of that folder.
    pub log: &'a Path,
}

/// A running server.
pub struct Subject {
    server: Server,
    log: PathBuf,
}

impl Setup<'_> {
    /// Starts a server, and waits until it has loaded its data; `None` if it says why not and ends.
    pub fn start(&self, options: &[&str]) -> Result<Option<Subject>> {
        let port = free_port();
        // What the one before said may be the clue.
        let _ = std::fs::rename(self.log, self.log.with_extension("before"));
        let log = File::create(self.log)?;
        let mut command = Command::new(self.program);
        command.args(["server", "--port", &port.to_string()]);
        command.args(["--workers", "2", "--spread-connections", "yes", "--dir"]);
        command.arg(self.folder).args(options).stdin(Stdio::null());
        command.stdout(log.try_clone()?).stderr(log);
        self.control.put_under(&mut command, self.shim, self.folder);
        let server = Server::launch(command, port)?;
        let mut subject = Subject { server, log: self.log.to_path_buf() };
        let mut patience = Patience::of(PATIENCE);
        while patience.nap(Duration::from_millis(3)) {
            if let Some(status) = subject.server.child.try_wait()? {
                subject.look_for_panics()?;
                ensure!(status.code() == Some(1), "a start was refused with {status}");
                return Ok(None);
            }
            let ready = subject.server.try_ask("DBSIZE");
            if matches!(ready, Ok(Reply::Integer(_))) {
                return Ok(Some(subject));
            }
        }
        bail!("neither a start nor a refusal")
    }
}

impl Subject {
    /// A connection to it.
    pub fn connect(&self) -> Result<Client> {
        Ok(Client::try_to(self.server.port)?)
    }

    /// That it still runs.
    pub fn is_alive(&mut self) -> Result<()> {
        ensure!(self.server.child.try_wait()?.is_none(), "the server has ended");
        self.look_for_panics()
    }

    /// Kills it.
    pub fn kill(mut self) -> Result<()> {
        self.is_alive()?;
        self.server.kill()?;
        self.look_for_panics()
    }

    /// Asks it to end; its exit code.
    pub fn end(mut self) -> Result<i32> {
        self.is_alive()?;
        self.server.signal("-TERM")?;
        let status = self.server.wait()?;
        self.look_for_panics()?;
        status.code().context("it was killed by a signal")
    }

    fn look_for_panics(&self) -> Result<()> {
        let said = std::fs::read(&self.log)?;
        let said = String::from_utf8_lossy(&said);
        if let Some(line) = said.lines().find(|line| line.contains("panicked")) {
            bail!("a panic: {line}");
        }
        Ok(())
    }
}
