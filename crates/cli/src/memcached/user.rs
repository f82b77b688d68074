//! `-u`: when root starts the program, the process becomes another user's once it has read its key.
#![allow(unsafe_code)]

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, fchown};
use std::path::Path;

use larder_server::startup::memcached::ChangeUser;

/// The step that changes the user; `None` if this process is not root's, or is to stay so. The user gets the log file, which may be
/// in root's folder.
pub fn prepare(name: &str, logfile: Option<&Path>) -> Result<Option<ChangeUser>, String> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let users = fs::read_to_string("/etc/passwd")
        .map_err(|error| format!("Can't read /etc/passwd: {error}"))?;
    let (uid, gid) = find(&users, name)
        .ok_or_else(|| format!("-u {name}: there is no such user in /etc/passwd"))?;
    if uid == 0 {
        return Ok(None);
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
    let name = name.to_owned();
    Ok(Some(Box::new(move || {
        change(uid, gid).map_err(|error| format!("Can't run as {name}: {error}"))
    })))
}

/// Uses the C library's functions, which change every thread. The system calls change only the caller, and the allocator has
/// threads already.
pub fn change(uid: u32, gid: u32) -> io::Result<()> {
    let check = |status| if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) };
    // SAFETY: an empty list is not read.
    match check(unsafe { libc::setgroups(0, std::ptr::null()) }) {
        // A user namespace may forbid this call. memcached goes on there too.
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => {}
        cleared => cleared?,
    }
    // SAFETY: the call takes only a number.
    check(unsafe { libc::setgid(gid) })?;
    // SAFETY: the call takes only a number.
    check(unsafe { libc::setuid(uid) })
}

/// A line is `name:password:uid:gid:...`.
fn find(users: &str, name: &str) -> Option<(u32, u32)> {
    users.lines().find_map(|line| match line.split(':').collect::<Vec<_>>().as_slice() {
        [user, _, uid, gid, ..] if *user == name => uid.parse().ok().zip(gid.parse().ok()),
        _ => None,
    })
}
