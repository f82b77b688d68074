//! Processor time of a process from /proc: all threads' exactly, and its split in ticks.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

/// See the head of this file.
#[derive(Default)]
pub struct Cpu {
    run_ns: u64,
    user: u64,
    system: u64,
}

impl Cpu {
    /// What a process has spent so far.
    pub fn of(pid: u32) -> Result<Cpu> {
        let mut run_ns = 0;
        for task in fs::read_dir(format!("/proc/{pid}/task"))? {
            let text = fs::read_to_string(task?.path().join("schedstat"))?;
            run_ns += text.split(' ').next().context("schedstat")?.parse::<u64>()?;
        }
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // The program's name may hold blanks; what follows its bracket may not.
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or("").split_whitespace().collect();
        let field = |at: usize| -> Result<u64> { Ok(fields.get(at).context("stat")?.parse()?) };
        Ok(Cpu { run_ns, user: field(11)?, system: field(12)? })
    }

    /// Adds what was spent between two readings.
    pub fn add(&mut self, before: &Cpu, after: &Cpu) {
        self.run_ns += after.run_ns.saturating_sub(before.run_ns);
        self.user += after.user.saturating_sub(before.user);
        self.system += after.system.saturating_sub(before.system);
    }

    /// Seconds since the process started, to a hundredth. Unlike [`Cpu::micros`], this includes threads that have ended.
    pub fn lifetime_seconds(&self) -> f64 {
        const TICKS_PER_SECOND: f64 = 100.0;
        (self.user + self.system) as f64 / TICKS_PER_SECOND
    }

    /// Microseconds in all, in user mode, in the system.
    pub fn micros(&self) -> [f64; 3] {
        let all = self.run_ns as f64 / 1e3;
        let share = self.user as f64 / (self.user + self.system).max(1) as f64;
        [all, all * share, all * (1.0 - share)]
    }
}

/// The scheduler's exact count of a process's CPU time, including that of threads that have ended.
pub fn total(pid: u32) -> Result<Duration> {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // Linux numbers the CPU clock of a process like this; macOS has no `clock_getcpuclockid` to ask.
    let clock = (!pid << 3 | 2) as libc::clockid_t;
    // SAFETY: the call writes only to `time`.
    ensure!(unsafe { libc::clock_gettime(clock, &mut time) } == 0, "process {pid} has no clock");
    Ok(Duration::new(time.tv_sec.try_into()?, time.tv_nsec.try_into()?))
}

/// The CPU time of the children of a process that have ended, to a hundredth of a second.
pub fn of_children(pid: u32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let ticks = stat.rsplit(')').next().unwrap_or("").split_whitespace().skip(13).take(2);
    Ok(Duration::from_millis(10 * ticks.map(str::parse::<u64>).sum::<Result<u64, _>>()?))
}

/// Whether a thread of a process is running or waiting for a core.
pub fn is_runnable(pid: u32) -> Result<bool> {
    let mut tasks = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    Ok(tasks.any(|task| {
        fs::read_to_string(task.path().join("stat")).is_ok_and(|stat| stat.contains(") R "))
    }))
}
