//! The file by which the other tools find a running `larder up`, and ask it to stop. `larder up` holds a lock on that file for as long as it
//! lives, so a file that a crash has left misleads nobody. No process ID is stored, and so no signal can reach a stranger.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek};
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_admin::{Access, Address, Connection};
use serde::{Deserialize, Serialize};

use super::arguments::DEFAULT_FOLDER;
use super::options::FIRST_PORT;

const RECORD_FILE: &str = "running.json";
/// `larder up` stops once this file exists.
const STOP_FILE: &str = "stop";
const LOOK: Duration = Duration::from_millis(100);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a running `larder up` tells of itself. It holds no password.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Record {
    /// The nodes. It is empty until they serve.
    pub nodes: Vec<Node>,
    /// The options with which a tool connects, if the nodes take only TLS.
    pub tls_options: Vec<String>,
    /// Some shard did not serve when the nodes had started.
    pub is_down: bool,
    /// The network in which the addresses are valid.
    network: String,
    /// Why it has failed, once it has ended.
    failure: Option<String>,
}

/// The addresses of a node, as HOST:PORT.
#[derive(Deserialize, Serialize)]
pub struct Node {
    pub address: String,
    pub forwarding: Option<String>,
}

/// The side of `larder up`.
pub struct Claim {
    file: File,
    folder: PathBuf,
}

impl Claim {
    /// Marks the folder as in use, and sets `ended` when another process asks for that or deletes the record.
    pub fn take(folder: &Path, ended: &Arc<AtomicBool>) -> Result<Claim, String> {
        let take = || {
            let folder = folder.canonicalize()?;
            let (path, stop) = (folder.join(RECORD_FILE), folder.join(STOP_FILE));
            // A tool may still have the old file open, and must see that its owner is gone.
            let _ = (fs::remove_file(&path), fs::remove_file(&stop));
            let file = OpenOptions::new().write(true).create_new(true).open(path)?;
            file.lock()?;
            let (ended, record) = (Arc::clone(ended), file.try_clone()?);
            std::thread::Builder::new().name("stop".to_owned()).spawn(move || {
                while !stop.exists() && !is_deleted(&record) {
                    std::thread::sleep(LOOK);
                }
                if is_deleted(&record) {
                    // Files that the nodes save now would make a running `rm -r` fail.
                    std::thread::sleep(LOOK);
                }
                ended.store(true, Ordering::Release);
            })?;
            Ok(Claim { file, folder })
        };
        take().map_err(|error: io::Error| {
            format!("Can't write {RECORD_FILE} in {}: {error}", folder.display())
        })
    }

    /// Tells the tools where the cluster runs. One on the default ports is also found from other directories.
    pub fn publish(
        &self,
        nodes: Vec<Node>,
        tls_options: Vec<String>,
        serves: bool,
    ) -> Result<(), String> {
        if nodes.iter().any(|node| node.address.ends_with(&format!(":{FIRST_PORT}"))) {
            let _ = fs::remove_file(default_link());
            let _ = symlink(&self.folder, default_link());
        }
        self.write(&Record {
            nodes,
            tls_options,
            is_down: !serves,
            network: network(),
            failure: None,
        })
        .map_err(|error| format!("Can't write {RECORD_FILE} in {}: {error}", self.folder.display()))
    }

    /// Whether the record has been deleted, so that no tool can find the cluster any more. Moving the folder does not count.
    pub fn is_lost(&self) -> bool {
        is_deleted(&self.file)
    }

    /// Leaves the outcome for a `larder down` that waits, removes the files, and returns the outcome.
    pub fn release(self, mut outcome: Result<(), String>) -> Result<(), String> {
        if self.is_lost() {
            // Files of these names would belong to another `larder up` by now.
            let place = self.folder.display();
            outcome = Err(format!(
                "The folder {place} or its {RECORD_FILE} was deleted, so all nodes were stopped. Next time, stop the cluster first."
            ));
        } else {
            for name in [RECORD_FILE, STOP_FILE] {
                let _ = fs::remove_file(self.folder.join(name));
            }
        }
        let _ = self.write(&Record { failure: outcome.clone().err(), ..Record::default() });
        if fs::read_link(default_link()).is_ok_and(|folder| folder == self.folder) {
            let _ = fs::remove_file(default_link());
        }
        // The watching thread may still have the file open.
        let _ = self.file.unlock();
        outcome
    }

    fn write(&self, record: &Record) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.write_all_at(&serde_json::to_vec(record)?, 0)
    }
}

/// The side of the other tools: a `larder up` that was alive when it was found.
pub struct Running {
    file: File,
    pub folder: PathBuf,
}

impl Running {
    /// The one that runs in this folder.
    pub fn in_folder(folder: &Path) -> Option<Running> {
        let running =
            Running { file: File::open(folder.join(RECORD_FILE)).ok()?, folder: folder.to_owned() };
        running.is_alive().then_some(running)
    }

    /// The one in the [`nearest_folder`]. Only if there is no such folder, it is the one on the default ports.
    pub fn find() -> Option<Running> {
        nearest_folder().map_or_else(Running::on_default_ports, |it| Running::own(&it))
    }

    /// This user's one whose first node has port 7000.
    pub fn on_default_ports() -> Option<Running> {
        Running::own(&fs::read_link(default_link()).ok().filter(|_| is_own(&default_link()))?)
    }

    /// The one in this folder. Another user's does not count, because the tools would send it this user's password.
    pub fn own(folder: &Path) -> Option<Running> {
        Running::in_folder(folder).filter(|_| is_own(&folder.join(RECORD_FILE)))
    }

    pub fn is_alive(&self) -> bool {
        let is_held = matches!(self.file.try_lock_shared(), Err(TryLockError::WouldBlock));
        let _ = self.file.unlock();
        is_held
    }

    /// Its record, if it serves and this process can reach its addresses.
    pub fn serving(&self) -> Option<Record> {
        Some(self.read()).filter(|record| !record.nodes.is_empty() && record.network == network())
    }

    /// Whether it serves, here or in another network.
    pub fn is_ready(&self) -> bool {
        !self.read().nodes.is_empty()
    }

    pub fn ask_to_stop(&self) -> Result<(), String> {
        let path = self.folder.join(STOP_FILE);
        fs::write(&path, "").map_err(|error| format!("Can't write {}: {error}", path.display()))
    }

    /// How it has ended.
    pub fn outcome(&self) -> Result<(), String> {
        self.read().failure.map_or(Ok(()), Err)
    }

    /// A record that is just being written counts as empty.
    fn read(&self) -> Record {
        let (mut file, mut text) = (&self.file, String::new());
        let _ = file.rewind().and_then(|()| file.read_to_string(&mut text));
        serde_json::from_str(&text).unwrap_or_default()
    }
}

impl Record {
    /// A node that answers and belongs to the cluster, or else one that at least listens, or else the first one.
    pub fn member(&self) -> Option<Address> {
        let nodes = || self.nodes.iter().filter_map(|node| node.address.parse::<Address>().ok());
        let is_member = |address: &Address| {
            let connection = Connection::open(address, &Access::default(), PROBE_TIMEOUT);
            match connection.and_then(|mut it| it.text(&["CLUSTER", "INFO"])) {
                Ok(info) => !info.contains("cluster_slots_assigned:0"),
                Err(error) => error.reply().is_some(),
            }
        };
        nodes()
            .find(|address| self.tls_options.is_empty() && is_member(address))
            .or_else(|| nodes().find(|address| Connection::connect(address, PROBE_TIMEOUT).is_ok()))
            .or_else(|| nodes().next())
    }
}

/// The default folder in the working directory, or else in its closest ancestor that has one.
pub fn nearest_folder() -> Option<PathBuf> {
    let here = std::env::current_dir().unwrap_or_default();
    let above = here.ancestors().skip(1).map(|it| it.join(DEFAULT_FOLDER));
    std::iter::once(DEFAULT_FOLDER.into()).chain(above).find(|it| it.is_dir())
}

fn is_deleted(file: &File) -> bool {
    file.metadata().map_or_else(|it| it.kind() == io::ErrorKind::NotFound, |it| it.nlink() == 0)
}

fn is_own(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|it| it.uid() == user())
}

fn user() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// A container may share a folder with its host, but has loopback addresses of its own. Only Linux names them.
fn network() -> String {
    let name = fs::read_link("/proc/self/ns/net").unwrap_or_default();
    name.to_string_lossy().chars().filter(char::is_ascii_digit).collect()
}

fn default_link() -> PathBuf {
    std::env::temp_dir().join(format!("larder-up-{}-{}", user(), network()))
}
