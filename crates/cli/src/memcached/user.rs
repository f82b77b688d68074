//! `-u`: when root starts the program, it runs itself again as another user.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::{OpenOptionsExt, fchown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// Returns only if this process is not root's, or is to stay so. The user gets the log file, which may be in root's folder.
pub fn become_if_root(name: &str, logfile: Option<&Path>) -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let users = fs::read_to_string("/etc/passwd")
        .map_err(|error| format!("Can't read /etc/passwd: {error}"))?;
    let (uid, gid) = find(&users, name)
        .ok_or_else(|| format!("-u {name}: there is no such user in /etc/passwd"))?;
    if uid == 0 {
        return Ok(());
    }
    // A device such as /dev/stdout keeps its owner, and so does the target of a link.
    if let Some(path) =
        logfile.filter(|path| fs::symlink_metadata(path).map_or(true, |file| file.is_file()))
    {
        let file =
            OpenOptions::new().create(true).append(true).custom_flags(libc::O_NOFOLLOW).open(path);
        file.and_then(|file| fchown(&file, Some(uid), Some(gid))).map_err(|error| {
            format!("Can't give the log file {} to {name}: {error}", path.display())
        })?;
    }
    let failed = |error| {
        format!("Can't run as {name}, who must be allowed to execute this program: {error}")
    };
    let mut command = Command::new(std::env::current_exe().map_err(failed)?);
    let mut arguments = std::env::args_os();
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    Err(failed(command.uid(uid).gid(gid).exec()))
}

/// A line is `name:password:uid:gid:...`.
fn find(users: &str, name: &str) -> Option<(u32, u32)> {
    users.lines().find_map(|line| match line.split(':').collect::<Vec<_>>().as_slice() {
        [user, _, uid, gid, ..] if *user == name => uid.parse().ok().zip(gid.parse().ok()),
        _ => None,
    })
}
