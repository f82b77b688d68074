//! The arguments of `larder cluster backup` and `larder cluster restore`.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use larder_admin::backup::{Place, backup};
use larder_admin::operation::Harm;
use larder_admin::restore::{Existing, Extent, Wanted, restore};
use larder_admin::{Access, Address};

use super::Target;
use crate::geo::expected::expected_region;
use crate::login::Login;
use crate::profile::{DECLARATION_FILE, find_member};

const STORE_HELP: &str = "For s3://, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL.";

#[derive(clap::Args)]
#[command(after_help = STORE_HELP)]
pub struct Backup {
    #[command(flatten)]
    target: Target,
    /// A folder, or s3://BUCKET/PATH; without --keep, the backup replaces the last one of this cluster
    folder: PathBuf,
    /// Put the backup into a subfolder, verify it, and then delete all but the newest N backups of this cluster
    #[arg(long, value_name = "N", value_parser = at_least_one)]
    keep: Option<NonZeroUsize>,
    /// Other nodes of the cluster, separated by commas, to ask if the first one is down
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    fallback: Vec<Address>,
}

#[derive(clap::Args)]
#[command(after_help = STORE_HELP)]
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
    /// In a region, write and delete only its own keys, and leave shared keys and cached copies alone
    #[arg(long, conflicts_with = "no_data")]
    local: bool,
    /// In a region, also restore shared keys and cached copies; deleted keys then come back in all regions
    #[arg(long, conflicts_with_all = ["no_data", "local"])]
    all_keys: bool,
    /// Write and delete only the keys of the shard of this node, such as one that was lost and rebuilt
    #[arg(long, value_name = "NODE", conflicts_with = "no_data")]
    shard: Option<String>,
    /// Write and delete only the keys that match this pattern; may be repeated
    #[arg(long = "match", value_name = "PATTERN", conflicts_with = "no_data")]
    patterns: Vec<String>,
    /// Begin even if the keys seem too large for the target's maxmemory
    #[arg(long, conflicts_with = "no_data")]
    ignore_size: bool,
    /// Spread the keys of one shard over several, although requests across slots then get CROSSSLOT
    #[arg(long, conflicts_with = "no_data")]
    allow_crossslot: bool,
    /// Accept that a full target could evict keys that their source, or the target's present options, protect
    #[arg(long)]
    allow_eviction: bool,
    /// Accept options of the backup that make writes less durable
    #[arg(long)]
    accept_loss: bool,
    /// Let --replace delete the target's keys although the files hold none
    #[arg(long, conflicts_with = "no_data")]
    allow_empty_source: bool,
    /// Also replace the users that the target already has; its profile keeps its passwords
    #[arg(long)]
    users: bool,
    /// Also set the other options, such as those of persistence; the target keeps its memory limits, addresses and TLS
    #[arg(long)]
    options: bool,
    /// Let the profile's users, such as default, also accept their passwords of the backup
    #[arg(long)]
    logins: bool,
    /// Leave keys and functions alone; with --users, --options or --logins, restore only those
    #[arg(long, conflicts_with_all = ["replace", "merge"])]
    no_data: bool,
    /// Leave users, key groups and options alone
    #[arg(long, conflicts_with_all = ["users", "options", "logins", "no_data"])]
    data_only: bool,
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
    /// Whether only some keys are restored, which leaves the rest of the target as it is.
    fn is_selection(&self) -> bool {
        self.shard.is_some() || !self.patterns.is_empty()
    }

    /// How many of the users or options are restored, if `flag` asks for all of them.
    fn extent(&self, flag: bool) -> Extent<'static> {
        let selects = self.no_data && (self.users || self.options || self.logins);
        match flag {
            true => Extent::All,
            false if self.data_only || selects || self.is_selection() => Extent::Nothing,
            false => Extent::Usual,
        }
    }

    pub fn run(&self, access: Access, login: &Login) -> Result<(), String> {
        let profile = login.profile()?;
        let profile = profile.as_ref();
        let existing = match (self.replace, self.merge) {
            (true, _) => Existing::Replace,
            (false, true) => Existing::Merge,
            (false, false) => Existing::Refuse,
        };
        let Target { address, conduct } = &self.target;
        let places = self.paths.iter().map(|path| Place::parse(path, conduct.timeout()));
        let places = places.collect::<Result<Vec<_>, _>>()?;
        // A file that cannot be read may still hold a password that is in use.
        let is_in_profile = |user: &str| profile.is_some_and(|it| it.password(user) != Ok(None));
        // A file that `apply` cannot read undoes nothing.
        let declaration = profile.and_then(|it| it.read(DECLARATION_FILE).ok()?);
        let declaration: serde_json::Value =
            declaration.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
        let is_declared = |part: &str| declaration.get(part).is_some_and(|it| !it.is_null());
        let wanted = Wanted {
            adopts_unsharded: !is_declared("unshardedDatabases") && !self.is_selection(),
            data: (!self.no_data).then_some(existing),
            only_own_keys: self.local,
            with_travelling_keys: self.all_keys,
            only_shard: self.shard.as_deref(),
            only_matching: &self.patterns,
            ignores_size: self.ignore_size,
            allows_empty_source: self.allow_empty_source,
            users: self.extent(self.users),
            options: self.extent(self.options),
            old_logins: self.logins,
            is_in_profile: &is_in_profile,
            is_declared_in_profile: &is_declared,
        };
        let mut pool = super::console::pool(access);
        pool.expected_region = expected_region(login)?;
        conduct.run_with(pool, address, |session| {
            session.accept(Harm::CrossSlot, self.allow_crossslot);
            session.accept(Harm::Eviction, self.allow_eviction);
            session.accept(Harm::Loss, self.accept_loss);
            restore(session, &places, wanted)
        })
    }
}
