//! A running `larder import` or `larder compare`, and its output.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use larder_testing::Folder;

const PATIENCE: Duration = Duration::from_secs(600);
const NAP: Duration = Duration::from_millis(10);

/// It is killed when it is dropped.
pub struct Tool {
    child: Child,
    log: PathBuf,
    /// The output before this position has been waited for.
    seen: usize,
    /// The most memory that it has had, where the system tells.
    pub peak_bytes: u64,
}

impl Tool {
    pub fn start(program: &str, line: &str, folder: &Folder) -> Result<Tool> {
        let mut command = Command::new(program);
        command.args(line.split_whitespace());
        Tool::run(command, folder)
    }

    /// `folder` gets its output and its state.
    pub fn run(mut command: Command, folder: &Folder) -> Result<Tool> {
        static NUMBER: AtomicUsize = AtomicUsize::new(0);
        let log = folder.path(&format!("tool-{}", NUMBER.fetch_add(1, Ordering::Relaxed)));
        let file = File::create(&log)?;
        command.env("XDG_STATE_HOME", &folder.0).stdin(Stdio::null());
        Ok(Tool {
            child: command.stdout(file.try_clone()?).stderr(file).spawn()?,
            log,
            seen: 0,
            peak_bytes: 0,
        })
    }

    /// Waits until it prints these words, after those that were waited for before.
    pub fn wait_for(&mut self, words: &str) -> Result<()> {
        self.wait_unless(words, || Ok(false))
    }

    /// The same, but it calls `meanwhile` again and again, and gives up when that returns true.
    pub fn wait_unless(
        &mut self,
        words: &str,
        mut meanwhile: impl FnMut() -> Result<bool>,
    ) -> Result<()> {
        let begun = Instant::now();
        loop {
            let (has_ended, output) =
                (self.child.try_wait()?.is_some(), fs::read_to_string(&self.log)?);
            if let Some(at) = output[self.seen..].find(words) {
                self.seen += at + words.len();
                return Ok(());
            } else if meanwhile()? {
                return Ok(());
            }
            ensure!(
                !has_ended && begun.elapsed() < PATIENCE,
                "the tool does not say '{words}':\n{output}"
            );
            std::thread::sleep(10 * NAP);
        }
    }

    pub fn skip_output(&mut self) -> Result<()> {
        self.seen = fs::read_to_string(&self.log)?.len();
        Ok(())
    }

    /// Waits until it has ended with status 0, and returns its output.
    pub fn succeed(&mut self) -> Result<String> {
        let (is_success, output) = self.wait()?;
        ensure!(is_success, "the tool fails:\n{output}");
        Ok(output)
    }

    /// Calls `meanwhile` again and again until it has ended. Returns its exit status and its output.
    pub fn finish(
        &mut self,
        mut meanwhile: impl FnMut() -> Result<()>,
    ) -> Result<(Option<i32>, String)> {
        let begun = Instant::now();
        while self.child.try_wait()?.is_none() && begun.elapsed() < PATIENCE {
            meanwhile()?;
            std::thread::sleep(NAP);
        }
        let code = self.child.try_wait()?.and_then(|status| status.code());
        Ok((code, fs::read_to_string(&self.log)?))
    }

    /// Sends it Ctrl-C unless it has ended. Returns whether its status is 0, and its output.
    pub fn stop(&mut self) -> Result<(bool, String)> {
        if self.child.try_wait()?.is_none() {
            larder_testing::signal(self.child.id(), "-INT")?;
        }
        self.wait()
    }

    fn wait(&mut self) -> Result<(bool, String)> {
        let begun = Instant::now();
        while begun.elapsed() < PATIENCE {
            let status =
                fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap_or_default();
            let peak = status.lines().find_map(|line| {
                line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse::<u64>().ok()
            });
            self.peak_bytes = self.peak_bytes.max(peak.unwrap_or(0) << 10);
            if let Some(status) = self.child.try_wait()? {
                let output = fs::read_to_string(&self.log)?;
                return Ok((status.success(), output));
            }
            std::thread::sleep(NAP);
        }
        bail!("the tool does not end:\n{}", fs::read_to_string(&self.log)?)
    }

    /// Ends it as Ctrl-C does.
    pub fn interrupt(&mut self) -> Result<String> {
        larder_testing::signal(self.child.id(), "-INT")?;
        self.succeed()
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
