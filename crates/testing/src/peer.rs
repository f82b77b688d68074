//! The Redis and Valkey releases that tests run beside Larder, and where their programs are. It installs nothing:
//! `cargo xtask setup` does that.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// A release of another server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    /// The oldest release that Larder replicates with and shares a cluster with.
    Redis70,
    /// The release that Larder announces, and so the oracle for replies.
    Redis74,
    /// Today's Redis.
    Redis88,
    /// Today's Valkey.
    Valkey91,
}

impl Peer {
    /// All of them.
    pub const ALL: [Peer; 4] = [Peer::Redis70, Peer::Redis74, Peer::Redis88, Peer::Valkey91];

    /// The name of its server program, which is also the name of its package in conda-forge.
    pub fn name(self) -> &'static str {
        match self {
            Peer::Redis70 | Peer::Redis74 | Peer::Redis88 => "redis-server",
            Peer::Valkey91 => "valkey-server",
        }
    }

    /// Its major and minor version.
    pub fn version(self) -> &'static str {
        match self {
            Peer::Redis70 => "7.0",
            Peer::Redis74 => "7.4",
            Peer::Redis88 => "8.8",
            Peer::Valkey91 => "9.1",
        }
    }

    /// The environment variable that names this peer's server program.
    pub fn variable(self) -> &'static str {
        match self {
            Peer::Redis70 => "LARDER_REDIS_70",
            Peer::Redis74 => "LARDER_REDIS_74",
            Peer::Redis88 => "LARDER_REDIS_88",
            Peer::Valkey91 => "LARDER_VALKEY_91",
        }
    }

    /// The folder into which `cargo xtask setup` installs it.
    pub fn folder(self) -> PathBuf {
        let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
        let name = format!("target/peers/{}-{}", self.name(), self.version());
        workspace.unwrap_or(Path::new("")).join(name)
    }

    /// Looks for a server program of the right version: where [`Peer::variable`] says, or else in
    /// [`Peer::folder`] and on the `PATH`.
    pub fn find(self) -> Option<PathBuf> {
        let candidates: Vec<PathBuf> = match std::env::var_os(self.variable()) {
            Some(program) => vec![program.into()],
            None => {
                let path = std::env::var_os("PATH").unwrap_or_default();
                let folders = [self.folder().join("bin")].into_iter();
                let folders = folders.chain(std::env::split_paths(&path));
                folders.map(|folder| folder.join(self.name())).collect()
            }
        };
        let version = format!("v={}.", self.version());
        candidates.into_iter().find(|program| {
            let output = Command::new(program).arg("--version").output();
            output.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains(&version))
        })
    }

    /// The path of the server program. A test that calls this is marked `#[ignore = "needs Redis 7.4"]` or similar.
    ///
    /// # Panics
    ///
    /// If the peer is not installed.
    #[track_caller]
    pub fn server(self) -> String {
        let missing =
            || format!("{self} is missing: run `cargo xtask setup`, or set {}", self.variable());
        crate::or_fail(self.found().ok_or_else(missing)).display().to_string()
    }

    /// The path of a program of this release, such as `redis-server` or `redis-cli`. If the peer is missing, the
    /// path names the place where it would be installed, so that the error of starting it says what is missing.
    pub fn tool(self, name: &str) -> String {
        let folder = self.found().and_then(Path::parent).map(Path::to_path_buf);
        folder.unwrap_or_else(|| self.folder().join("bin")).join(name).display().to_string()
    }

    fn found(self) -> Option<&'static Path> {
        static FOUND: OnceLock<Vec<(Peer, PathBuf)>> = OnceLock::new();
        let find = |peer: Peer| Some((peer, peer.find()?));
        let all = FOUND.get_or_init(|| Peer::ALL.into_iter().filter_map(find).collect());
        all.iter().find(|(peer, _)| *peer == self).map(|(_, program)| program.as_path())
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.name(), self.version())
    }
}
