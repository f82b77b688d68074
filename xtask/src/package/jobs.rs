//! Fits the release build into the machine's memory. Cargo starts a compiler for each core, but the virtual machines in which
//! laptops run containers have several cores and only 2 GiB.

use std::fs;
use std::thread::available_parallelism;

/// The memory for each compiler. The two largest need about 1.7 and 1.3 GB, and can run at the same time.
const BYTES_PER_JOB: u64 = 1792 << 20;
/// The largest crates, whose few code generation units set the peak of the memory.
const LARGE_CRATES: [&str; 2] = ["larder-cli", "larder-server"];
/// A container's own limit, with version 2 and version 1 of control groups.
const LIMITS: [&str; 2] =
    ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"];

/// The arguments of `cargo build` for this machine. `CARGO_BUILD_JOBS` replaces the number of cores.
pub fn arguments() -> Vec<String> {
    let wanted = std::env::var("CARGO_BUILD_JOBS").ok().and_then(|jobs| jobs.parse().ok());
    let cores = available_parallelism().map_or(1, |cores| cores.get() as u64);
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let limits = LIMITS.into_iter().filter_map(|path| read(path).trim().parse().ok());
    let memory = limits.chain(available(&read("/proc/meminfo"))).min();
    arguments_for(wanted.unwrap_or(cores), memory.unwrap_or(u64::MAX))
}

fn arguments_for(cores: u64, memory: u64) -> Vec<String> {
    let jobs = cores.min(memory / BYTES_PER_JOB).max(1);
    let mut arguments = vec![format!("--jobs={jobs}")];
    if jobs == 1 {
        // A single job holds only one unit at a time, so smaller units need less memory.
        let split = |name| format!("--config=profile.release.package.{name}.codegen-units=16");
        arguments.extend(LARGE_CRATES.map(split));
    }
    arguments
}

/// `MemAvailable` of `/proc/meminfo`, in bytes.
fn available(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_limits_the_jobs() {
        let laptop = available("MemTotal: 2000000 kB\nMemAvailable:    1700000 kB\n").unwrap();
        let arguments = arguments_for(8, laptop);
        assert_eq!(arguments[0], "--jobs=1");
        assert!(arguments[2].ends_with("larder-server.codegen-units=16"));
        assert_eq!(arguments_for(8, 1 << 30), arguments);
        assert_eq!(arguments_for(8, 6 << 30), ["--jobs=3"]);
        assert_eq!(arguments_for(2, u64::MAX), ["--jobs=2"]);
    }
}
