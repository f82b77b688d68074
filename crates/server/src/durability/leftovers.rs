//! What killed servers left of the snapshots that they were writing or receiving: whole copies of the data, in the end a
//! full disk. It knows the names of such files, not what is in them.

use std::path::Path;

use larder_base::number;
use larder_persist::disk::Disk;
use rustix::io::Errno;
use rustix::process::{Pid, getpid, test_kill_process};

use super::files::{FolderDisk, Temporary, lock};
use crate::system::log::{notice, warning};

/// Removes them; to be called before this server writes any. `data` is the file with the data, whatever its name.
pub fn remove(folder: &Path, data: &str) {
    let is_left = |name: &str| name != data && writer(name).is_some_and(has_ended);
    let disk = FolderDisk::at(folder);
    let names = disk.list().unwrap_or_default().into_iter();
    let left =
        names.filter(|name| is_left(name) && disk.read(name).is_ok_and(|file| lock(&file).is_ok()));
    let count = left.filter(|name| disk.remove(name).is_ok()).count();
    if count > 0 {
        notice(&format!("Unfinished snapshots of killed servers removed: {count}"));
    }
}

/// The process that writes a file of this name, if it is one of a snapshot that is not finished.
fn writer(name: &str) -> Option<Pid> {
    let rest = name.strip_prefix("temp-")?.strip_suffix(".rdb")?;
    let (pid, number) = match *rest.split('-').collect::<Vec<_>>() {
        [pid] | ["primary", pid] => (pid, "0"),
        ["replica", pid, number] => (pid, number),
        _ => return None,
    };
    number::parse_u64(number.as_bytes())?;
    Pid::from_raw(i32::try_from(number::parse_u64(pid.as_bytes())?).ok()?)
}

/// Another server may use the same folder. Our own number was that of a server before us, as ever in a container.
fn has_ended(pid: Pid) -> bool {
    pid == getpid() || test_kill_process(pid) == Err(Errno::SRCH)
}

/// Says whether files can be written in the present folder, which is `dir`: else it would come to light when the data are
/// to be saved, perhaps at the end.
pub fn warn_unless_writable(dir: &str) {
    if let Err(error) = Temporary::create(".", format!("temp-{}.rdb", std::process::id())) {
        warning(&format!("WARNING: data can't be saved: no file can be written in {dir}: {error}"));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_what_nobody_writes_any_more_goes() {
        let own = std::process::id();
        let folder = std::env::temp_dir().join(format!("larder-leftovers-{own}"));
        fs::create_dir_all(&folder).unwrap();
        // No process has the greatest number, and the first one always runs.
        let gone = i32::MAX;
        let left = [
            format!("temp-{own}.rdb"),
            format!("temp-{gone}.rdb"),
            format!("temp-primary-{gone}.rdb"),
            format!("temp-replica-{gone}-3.rdb"),
        ];
        let mut kept = [
            format!("temp-{}.rdb", gone - 2),
            "temp-1.rdb".to_owned(),
            "temp-replica-1-3.rdb".to_owned(),
            "temp-2147483646.rdb".to_owned(),
            format!("temp-0{gone}.rdb"),
            format!("temp-{gone}.rdb.bak"),
            format!("temp-{gone}-3.rdb"),
            format!("temp-replica-{gone}.rdb"),
            format!("temp-replica-{gone}-x.rdb"),
            "temp-.rdb".to_owned(),
            "dump.rdb".to_owned(),
        ];
        for name in left.iter().chain(&kept) {
            fs::write(folder.join(name), "").unwrap();
        }
        let written = Temporary::create(folder.to_str().unwrap(), kept[0].clone()).unwrap();
        remove(&folder, "temp-2147483646.rdb");
        let files = fs::read_dir(&folder).unwrap();
        let mut names: Vec<_> =
            files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
        drop(written);
        fs::remove_dir_all(&folder).unwrap();
        names.sort();
        kept.sort();
        assert_eq!(names, kept);
    }
}
