//! The arguments of `larder cluster backup` and `larder cluster restore`.

use std::path::PathBuf;

use larder_admin::Access;
use larder_admin::backup::backup;
use larder_admin::restore::{Existing, restore};

use super::Target;

#[derive(clap::Args)]
pub struct Backup {
    #[command(flatten)]
    target: Target,
    /// The folder for the backup; one that is already there is replaced
    folder: PathBuf,
}

#[derive(clap::Args)]
pub struct Restore {
    #[command(flatten)]
    target: Target,
    /// The folder of a backup, or plain RDB files
    #[arg(required = true, value_name = "FOLDER")]
    paths: Vec<PathBuf>,
    /// Delete all keys and functions of the target first
    #[arg(long)]
    replace: bool,
    /// Overwrite keys and functions of the same name, and keep the others
    #[arg(long, conflicts_with = "replace")]
    merge: bool,
}

impl Backup {
    pub fn run(&self, access: Access) -> Result<(), String> {
        let Target { address, conduct } = &self.target;
        conduct.run(access, address, |session| backup(session, &self.folder))
    }
}

impl Restore {
    pub fn run(&self, access: Access) -> Result<(), String> {
        let existing = match (self.replace, self.merge) {
            (true, _) => Existing::Replace,
            (false, true) => Existing::Merge,
            (false, false) => Existing::Refuse,
        };
        let Target { address, conduct } = &self.target;
        conduct.run(access, address, |session| restore(session, &self.paths, existing))
    }
}
