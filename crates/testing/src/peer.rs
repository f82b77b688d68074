//! The Redis and Valkey releases that tests run beside Larder, and where their programs are. It installs nothing:
//! `cargo xtask setup` does that.

use std::process::Command;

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
    /// The environment variable that names this peer's server program.
    pub fn variable(self) -> &'static str {
        match self {
            Peer::Redis70 => "LARDER_REDIS_70",
            Peer::Redis74 => "LARDER_REDIS_74",
            Peer::Redis88 => "LARDER_REDIS_88",
            Peer::Valkey91 => "LARDER_VALKEY_91",
        }
    }

    /// The path of the server program. `None` means that this machine lacks it, and the test is to return early.
    pub fn program(self) -> Option<String> {
        let program = std::env::var(self.variable()).ok()?;
        Command::new(&program).arg("--version").output().ok().map(|_| program)
    }
}
