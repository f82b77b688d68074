//! The arguments of `larder cluster backup` and `larder cluster restore`.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use larder_admin::backup::{Place, backup};
use larder_admin::restore::{Existing, Wanted, restore};
use larder_admin::{Access, Address};

use super::Target;
use crate::profile::find_member;

const STORE_HELP: &str = "For s3://, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL.";

#[derive(clap::Args)]
#[command(after_help = STORE_HELP)]
pub struct Backup {
    #[command(flatten)]
    target: Target,
    /// A folder, or s3://BUCKET/PATH; without --keep, a backup that is already there is replaced
    folder: PathBuf,
    /// Put the backup into a subfolder, verify it, and then delete all but the newest N backups
    #[arg(long, value_name = "N", value_parser = at_least_one)]
    keep: Option<NonZeroUsize>,
    /// Other nodes of the cluster, separated by commas, to ask if the first one is down
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    fallback: Vec<Address>,
}

#[derive(clap::Args)]
#[command(after_help = STORE_HELP, group = clap::ArgGroup::new("settings").multiple(true))]
pub struct Restore {
    #[command(flatten)]
    target: Target,
    /// A folder or s3://BUCKET/PATH, whose newest complete backup is taken; or plain RDB files
    #[arg(required = true, value_name = "FOLDER")]
    paths: Vec<PathBuf>,
    /// Delete all keys and functions of the target first
    #[arg(long)]
    replace: bool,
    /// Overwrite keys and functions of the same name, and keep the others
    #[arg(long, conflicts_with = "replace")]
    merge: bool,
    /// Also set the users of the backup, with their limits
    #[arg(long, group = "settings")]
    users: bool,
    /// Also set the options of the backup
    #[arg(long, group = "settings")]
    options: bool,
    /// Leave keys and functions alone, and restore only users or options
    #[arg(long, requires = "settings", conflicts_with_all = ["replace", "merge"])]
    no_data: bool,
}

fn at_least_one(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().map_err(|_| "it must be 1 or more, because the new backup counts too")
}

impl Backup {
    pub fn run(&self, access: Access) -> Result<(), String> {
        let Target { address, conduct } = &self.target;
        let folder = Place::parse(&self.folder, conduct.timeout())?;
        let nodes = std::iter::once(address).chain(&self.fallback).cloned();
        let found = (!self.fallback.is_empty()).then(|| find_member(access.clone(), nodes));
        let address = found.flatten().unwrap_or_else(|| address.clone());
        conduct.run(access, &address, |session| backup(session, &folder, self.keep))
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
        let places = self.paths.iter().map(|path| Place::parse(path, conduct.timeout()));
        let places = places.collect::<Result<Vec<_>, _>>()?;
        let data = (!self.no_data).then_some(existing);
        let wanted = Wanted { data, users: self.users, options: self.options };
        conduct.run(access, address, |session| restore(session, &places, wanted))
    }
}
