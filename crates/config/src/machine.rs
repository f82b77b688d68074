//! How much memory this process may use: that of the machine, or less where a control group limits it, such as that of a
//! container or of a systemd service. It must never know what the memory is used for.

use std::fs;
use std::path::Path;

/// Where control groups are mounted.
const MOUNT: &str = "/sys/fs/cgroup";

/// Bytes that this process may use. `None` where the system does not say.
pub fn memory() -> Option<u64> {
    [memory_of_machine(), memory_of_group()].into_iter().flatten().min()
}

/// The limit of the control group that this process runs in, if it has one: beyond it the kernel kills or throttles the process.
pub fn memory_of_group() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    limit(&groups, Path::new(MOUNT))
}

/// Bytes that the machine has. `None` where the system does not say.
#[cfg(target_os = "linux")]
pub fn memory_of_machine() -> Option<u64> {
    total(&fs::read_to_string("/proc/meminfo").ok()?)
}

/// The same. The system's own tool is asked, once: the call behind it needs `unsafe`.
#[cfg(not(target_os = "linux"))]
pub fn memory_of_machine() -> Option<u64> {
    static BYTES: std::sync::OnceLock<Option<u64>> = std::sync::OnceLock::new();
    *BYTES.get_or_init(|| {
        let tool =
            std::process::Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output();
        String::from_utf8(tool.ok()?.stdout).ok()?.trim().parse().ok()
    })
}

/// `MemTotal` of `/proc/meminfo`, which counts in kibibytes.
#[cfg(any(target_os = "linux", test))]
fn total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// The lowest limit of the process's group and those above it. `groups` is `/proc/self/cgroup`, see cgroups(7).
fn limit(groups: &str, mount: &Path) -> Option<u64> {
    let of = |line: &str| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, group) = rest.split_once(':')?;
        let (folder, files): (_, &[&str]) = match controllers {
            // Above `memory.high` the kernel slows a process down so much that it stops serving.
            "" => (mount.to_owned(), &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (mount.join("memory"), &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        // In a container the path may be that of the host, which is not there: the mount itself is the group then.
        let group = Path::new(group.trim_start_matches('/'));
        let paths = group.ancestors().flat_map(|group| files.iter().map(|file| group.join(file)));
        let limits = paths.filter_map(|path| {
            fs::read_to_string(folder.join(path)).ok()?.trim().parse::<u64>().ok()
        });
        // A container may see only its own group, as on Fargate, where the limit is that of the task above it.
        let inherited = group.ancestors().filter_map(|group| {
            let figures = fs::read_to_string(folder.join(group).join("memory.stat")).ok()?;
            let line = figures.lines().find_map(|it| it.strip_prefix("hierarchical_memory_limit "));
            line?.parse().ok()
        });
        // Only the first version has that figure.
        limits.chain(inherited.take(usize::from(!controllers.is_empty()))).min()
    };
    // The first version has no word for "none", but a number of nearly 2^63.
    groups.lines().filter_map(of).filter(|limit| *limit < 1 << 60).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_on_the_way_up_counts() {
        let mount = std::env::temp_dir().join(format!("larder-cgroup-{}", std::process::id()));
        for (group, file, text) in [
            ("a/b", "memory.max", "max\n"),
            ("a/b", "memory.high", "max\n"),
            ("a/c", "memory.high", "268435456\n"),
            ("a", "memory.max", "1073741824\n"),
            ("memory/docker/x", "memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory", "memory.limit_in_bytes", "536870912\n"),
        ] {
            fs::create_dir_all(mount.join(group)).unwrap();
            fs::write(mount.join(group).join(file), text).unwrap();
        }
        assert_eq!(limit("0::/a/b\n", &mount), Some(1 << 30));
        assert_eq!(limit("0::/a/c\n", &mount), Some(256 << 20));
        assert_eq!(limit("0::/\n", &mount), None);
        assert_eq!(limit("5:cpu:/a\n4:memory,x:/docker/x\n", &mount), Some(512 << 20));
        // The path is that of the host.
        assert_eq!(limit("4:memory:/not/here\n", &mount), Some(512 << 20));
        let figures = "rss 1\nhierarchical_memory_limit 134217728\nhierarchical_memsw_limit 2\n";
        fs::write(mount.join("memory/memory.stat"), figures).unwrap();
        assert_eq!(limit("4:memory:/ecs/task/container\n", &mount), Some(128 << 20));
        fs::remove_dir_all(&mount).unwrap();
    }

    #[test]
    fn the_machine_tells_its_memory() {
        assert_eq!(total("MemTotal:       24589320 kB\nMemFree: 1 kB\n"), Some(24_589_320 << 10));
        assert_eq!(total("MemFree: 1 kB\n"), None);
        assert!(memory().is_some_and(|bytes| bytes > 1 << 20));
    }
}
