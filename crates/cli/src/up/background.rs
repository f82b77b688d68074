//! `larder up --detach` and `larder down`. The cluster is supervised by an ordinary `larder up` in a session of its own, whose output goes
//! to a file. Both commands show that output while they wait.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::arguments::DEFAULT_FOLDER;
use super::process::{say, way};
use super::record::{Running, nearest_folder};

/// It is set for the process that stays in the background.
const VARIABLE: &str = "LARDER_UP_IN_BACKGROUND";
const LOG_FILE: &str = "up.log";
const LOOK: Duration = Duration::from_millis(50);

#[derive(clap::Args)]
#[command(
    after_help = "It returns when all nodes have saved their data and exited. The exit status is 0 also if no cluster was running."
)]
pub struct DownArguments {
    /// The folder of the cluster [default: larder-cluster, here or in a parent directory]
    #[arg(long = "dir")]
    folder: Option<PathBuf>,
}

/// Whether this is the process that `--detach` has started. If so, it leaves the terminal's session.
pub fn enter() -> bool {
    let is_meant = std::env::var_os(VARIABLE).is_some();
    if is_meant {
        let _ = rustix::process::setsid();
    }
    is_meant
}

/// Repeats this command line in the background, and returns when its cluster serves.
pub fn start(folder: &Path, ended: &AtomicBool) -> Result<(), String> {
    let path = folder.join(LOG_FILE);
    let spawn = || {
        fs::create_dir_all(folder)?;
        let log = File::create(&path)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(std::env::args_os().skip(1)).env(VARIABLE, "1");
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        Ok((File::open(&path)?, command.spawn()?))
    };
    let (mut log, mut child) = spawn().map_err(|error: io::Error| {
        format!("Can't start larder up with its log in {}: {error}", path.display())
    })?;
    loop {
        let exit =
            child.try_wait().map_err(|error| format!("Can't wait for larder up: {error}"))?;
        let record = Running::in_folder(folder).and_then(|it| it.serving());
        let _ = io::copy(&mut log, &mut io::stdout());
        match exit {
            Some(status) => return Err(format!("The cluster has not started ({}).", way(status))),
            // The ID is still that of the child, because its exit has not been collected.
            None if ended.load(Ordering::Acquire) => {
                _ = kill_process(Pid::from_child(&child), Signal::TERM)
            }
            None if record.as_ref().is_some_and(|it| it.is_down) => {
                return Err("The nodes run, but a shard is down.".to_owned());
            }
            None if record.is_some() => return Ok(()),
            None => {}
        }
        std::thread::sleep(LOOK);
    }
}

/// The last line of the banner.
pub fn how_to_stop(folder: &Path, is_detached: bool) -> String {
    let place = folder.display();
    if !is_detached {
        return format!(
            "Ctrl-C ends all nodes; their data stays in {place} for the next larder up."
        );
    }
    format!(
        "It runs in the background as process {}, and logs to {}.\n`{}` ends all nodes; their data stays in {place}.",
        std::process::id(),
        folder.join(LOG_FILE).display(),
        down_command(folder)
    )
}

pub fn down_command(folder: &Path) -> String {
    match folder == Path::new(DEFAULT_FOLDER) {
        true => "larder down".to_owned(),
        false => format!("larder down --dir {}", folder.display()),
    }
}

/// Stops a `larder up`, which may also run in the foreground of another terminal.
pub fn down(DownArguments { folder }: &DownArguments) -> Result<(), String> {
    let place = folder.clone().or_else(nearest_folder).unwrap_or(DEFAULT_FOLDER.into());
    let find = if folder.is_some() { Running::in_folder } else { Running::own };
    let Some(running) = find(&place) else {
        say(&format!("No larder up runs in {}. Name another folder with --dir.", place.display()));
        if let Some(other) = Running::on_default_ports() {
            say(&format!("The cluster in {} keeps running.", other.folder.display()));
        }
        return Ok(());
    };
    let mut log = File::open(running.folder.join(LOG_FILE))
        .and_then(|mut log| log.seek(SeekFrom::End(0)).map(|_| log));
    running.ask_to_stop()?;
    while running.is_alive() {
        // A node that cannot save says so there.
        let _ = log.as_mut().map(|log| io::copy(log, &mut io::stdout()));
        std::thread::sleep(LOOK);
    }
    running.outcome()?;
    say(&format!("The cluster has stopped. Its data stays in {}.", running.folder.display()));
    Ok(())
}
