//! `daemonize`: the program starts itself anew, with no terminal, and waits until that one listens, so that whoever
//! started it may connect at once, and hears why not. Nothing is forked, so no thread and no lock is lost on the way.
//! It knows nothing of what the server does.

use std::env;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::{Command, Stdio};

/// The child finds its parent's number here; in any other process it means nothing.
const STARTER: &str = "LARDER_STARTED_BY";
/// The last byte that a child which listens writes to its parent (ACK).
const LISTENS: u8 = 6;

/// Whether this process is the one in the background.
pub fn is_here() -> bool {
    env::var(STARTER).is_ok_and(|starter| starter == parent_id().to_string())
}

/// Starts this program with the same arguments in the background. `input`: what it read from the standard input.
///
/// # Errors
/// What the new process says if it ends before it listens.
pub fn start(input: &[u8]) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("Can't go to the background: {error}");
    let mut arguments = env::args_os();
    let mut command = Command::new(env::current_exe().map_err(failed)?);
    if let Some(name) = arguments.next() {
        // By its name it knows what it is to behave as.
        command.arg0(name);
    }
    let mut child = command
        .args(arguments)
        .env(STARTER, std::process::id().to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        // One that ends early says why below.
        let _ = stdin.write_all(input);
    }
    let mut told = Vec::new();
    if let Some(mut stderr) = child.stderr.take() {
        stderr.read_to_end(&mut told).map_err(failed)?;
    }
    match told.split_last() {
        Some((&LISTENS, _)) => Ok(()),
        _ => Err(String::from_utf8_lossy(&told).trim_end().to_owned()),
    }
}

/// Leaves the terminal's session, to be called early.
pub fn leave_terminal() {
    // The file behind the link that was started gave the process its name, which `pkill redis-server` goes by.
    if let Some(name) =
        env::args_os().next().as_deref().and_then(|name| Path::new(name).file_name())
    {
        let _ = std::fs::write("/proc/self/comm", name.as_encoded_bytes());
    }
    // It fails only for the leader of a group, which a child never is.
    let _ = rustix::process::setsid();
}

/// Tells the process that waits in the foreground that clients can connect, and lets go of it.
pub fn tell_starter() {
    let _ = std::io::stderr().write_all(&[LISTENS]);
    let nothing = File::options().read(true).write(true).open("/dev/null");
    if let Ok(nothing) = nothing {
        let _ = rustix::stdio::dup2_stderr(&nothing);
        let _ = rustix::stdio::dup2_stdin(&nothing);
    }
}
