//! The threads of a server, as /proc shows them.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use larder_testing::Server;

/// A thread, by its folder in /proc.
pub struct Thread(PathBuf);

impl Thread {
    /// The thread of this name.
    pub fn named(server: &Server, name: &str) -> Result<Thread> {
        let tasks = fs::read_dir(format!("/proc/{}/task", server.child.id()))?;
        let is_it = |task: &PathBuf| {
            fs::read_to_string(task.join("comm")).is_ok_and(|comm| comm.trim_end() == name)
        };
        let found = tasks.flatten().map(|task| task.path()).find(is_it);
        found.map(Thread).with_context(|| format!("the server has no thread {name}"))
    }

    /// Binds the thread to a core.
    pub fn pin(&self, core: usize) -> Result<()> {
        let mut taskset = Command::new("taskset");
        taskset.args(["-p", "-c", &core.to_string()]).args(self.0.file_name());
        let status = taskset.stdout(Stdio::null()).status().context("taskset is needed")?;
        ensure!(status.success(), "cannot bind a thread to core {core}");
        Ok(())
    }

    /// The nanoseconds for which it has run, and for which it has waited for a core.
    pub fn times(&self) -> Result<[f64; 2]> {
        let text = fs::read_to_string(self.0.join("schedstat"))?;
        let mut numbers = text.split(' ').map_while(|number| number.parse().ok());
        numbers.next().zip(numbers.next()).map(Into::into).context("schedstat")
    }

    /// Whether it runs or waits for a core.
    pub fn is_busy(&self) -> bool {
        fs::read_to_string(self.0.join("stat")).is_ok_and(|stat| stat.contains(") R "))
    }
}

/// The cores that this process may use.
pub fn allowed_cores() -> Result<Vec<usize>> {
    let status = fs::read_to_string("/proc/self/status")?;
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let mut cores = Vec::new();
    for range in list.context("the allowed cores are unknown")?.trim().split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        cores.extend(first.parse::<usize>()?..=last.parse()?);
    }
    Ok(cores)
}
