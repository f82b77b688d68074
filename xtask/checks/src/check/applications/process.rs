//! The processes of one application, and this side of the protocol in tests/applications/README.md.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use larder_testing::{Client, Folder, PATIENCE};

use super::catalog::Programs;
use super::site::Endpoint;
use super::tally::{Count, Tally};
use crate::foreign;
use crate::stage::shared::APP_PASSWORD;

/// Ends a worker and its children, which have their own process group, when the check closes the input or dies.
const SUPERVISE: &str = r#""$@" & read -r _; kill -KILL 0"#;

pub struct Process<'p> {
    pub name: &'static str,
    pub version: String,
    pub tally: Tally,
    programs: &'p Programs,
    endpoint: Endpoint,
    /// The simulated machine of its front. The worker has the next one.
    machine: usize,
    lines: Client,
    front: Option<Child>,
    worker: Option<Child>,
    folder: Folder,
}

impl<'p> Process<'p> {
    pub fn start(
        name: &'static str,
        programs: &'p Programs,
        endpoint: Endpoint,
        number: usize,
    ) -> Result<Self> {
        let (near, far) = UnixStream::pair()?;
        let mut process = Process {
            name,
            version: String::new(),
            tally: Tally::default(),
            programs,
            endpoint,
            machine: 2 * number,
            lines: Client::over(near)?,
            front: None,
            worker: None,
            folder: Folder::new(name),
        };
        process.folder.file("journal", "");
        process.restart_worker()?;
        process.start_front(far)?;
        Ok(process)
    }

    pub fn restart_front(&mut self) -> Result<()> {
        self.end_front();
        let (near, far) = UnixStream::pair()?;
        self.lines = Client::over(near)?;
        self.start_front(far)
    }

    fn start_front(&mut self, far: UnixStream) -> Result<()> {
        // Some libraries have a timeout of a minute.
        self.lines.set_timeout(3 * PATIENCE)?;
        let (far, line) = (OwnedFd::from(far), &self.programs.front);
        let front = self.command(line, self.machine)?.stdin(far.try_clone()?).stdout(far).spawn();
        self.front = Some(front.with_context(|| format!("{} does not start", line[0].display()))?);
        self.version = self.read().with_context(|| self.describe())?.unwrap_or_default();
        Ok(())
    }

    fn end_front(&mut self) {
        if let Some(mut front) = self.front.take() {
            let _ = front.kill().and_then(|()| front.wait());
        }
    }

    /// Returns the reply to a request, or `None` after counting the library's error.
    pub fn ask(&mut self, request: &str) -> Result<Option<String>> {
        let begun = Instant::now();
        self.lines.write_all(format!("{request}\n").as_bytes())?;
        let reply = self.read().with_context(|| request.to_owned())?;
        self.tally.add(Count::Requests, 1);
        self.tally.slowest = self.tally.slowest.max(begun.elapsed());
        Ok(reply)
    }

    pub fn journal(&self) -> Result<String> {
        Ok(fs::read_to_string(self.folder.path("journal"))?)
    }

    /// While it exists, no job is pushed, and the worker does not send the command that the file names.
    pub fn pause_file(&self) -> PathBuf {
        self.folder.path("pause")
    }

    /// The command before which its worker waits in a pause. Only Celery's worker can wait.
    pub fn held_command(&self) -> Option<&'static str> {
        self.endpoint.held_command.filter(|_| self.name == "celery")
    }

    pub fn restart_worker(&mut self) -> Result<()> {
        self.end_worker();
        if let Some(worker) = &self.programs.worker {
            let mut shell =
                self.command(&["sh", "-c", SUPERVISE, "sh"].map(PathBuf::from), self.machine + 1)?;
            self.worker = Some(shell.args(worker).process_group(0).stdin(Stdio::piped()).spawn()?);
        }
        Ok(())
    }

    /// Its name, what went wrong so far, and the end of its output.
    pub fn describe(&self) -> String {
        let log = fs::read_to_string(self.folder.path("log")).unwrap_or_default();
        let end: Vec<&str> = log.lines().skip(log.lines().count().saturating_sub(12)).collect();
        format!("{} {:?}\n{}", self.name, self.tally.examples, end.join("\n"))
    }

    fn read(&mut self) -> Result<Option<String>> {
        let line = self.lines.try_read_line().context("the application does not answer")?;
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("ok", reply) => Ok(Some(reply.to_owned())),
            ("error", message) => {
                self.tally.note(Count::Errors, message);
                Ok(None)
            }
            _ => bail!("the application printed {line:?}"),
        }
    }

    fn command(&self, line: &[PathBuf], machine: usize) -> Result<Command> {
        let log = File::options().create(true).append(true).open(self.folder.path("log"))?;
        let ports: Vec<String> =
            self.endpoint.ports_of(machine).iter().map(u16::to_string).collect();
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]).current_dir(&self.folder).stdout(log.try_clone()?).stderr(log);
        command
            .env("PATH", foreign::path())
            .env("APP_PORTS", ports.join(","))
            .env("APP_QUEUE", if self.endpoint.is_sharded { "{work}" } else { "work" })
            .env("APP_RETRIES", if self.endpoint.has_retries { "yes" } else { "" })
            .env("APP_SERVICE", self.endpoint.service.unwrap_or_default())
            .env("APP_PASSWORD", APP_PASSWORD)
            .env("APP_PAUSE", self.pause_file())
            .env("APP_JOURNAL", self.folder.path("journal"));
        if let Some(profile) = &self.endpoint.profile {
            let user = match self.name {
                "django" => "cache",
                "celery" | "sidekiq" | "bullmq" => self.name,
                _ => "default",
            };
            let password = fs::read_to_string(profile.join("passwords").join(user))?;
            let ca = profile.join("application/ca.crt");
            command.env("APP_USER", user).env("APP_PASSWORD", password.trim()).env("APP_CA", &ca);
            command.env("SSL_CERT_FILE", &ca).env("NODE_EXTRA_CA_CERTS", &ca);
        }
        Ok(command)
    }

    fn end_worker(&mut self) {
        if let Some(mut worker) = self.worker.take() {
            // Waiting closes the input first.
            let _ = worker.wait();
        }
    }
}

impl Drop for Process<'_> {
    fn drop(&mut self) {
        self.end_worker();
        self.end_front();
    }
}
