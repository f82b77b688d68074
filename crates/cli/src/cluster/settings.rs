//! `larder cluster user`, `config`, `key-group`, `settings` and `rotate-password`: their arguments, the sources of a new password, and their tables. It
//! must never decide how a change reaches the nodes.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use larder_admin::operation::{
    self, Change, Consents, Failure, Harm, Listed, Outcome, Rotation, Session,
};
use larder_admin::{Access, Address, Pool, is_secret_option};

use super::console::{self, say};
use super::{NODE_PASSWORD_VARIABLE, Target};
use crate::profile::{self, Profile};
use crate::{login, password_file};

const NEW_PASSWORD_VARIABLE: &str = "LARDER_NEW_PASSWORD";

#[derive(Subcommand)]
pub enum User {
    /// Create or change a user on all nodes
    Set(UserSet),
    /// Delete users on all nodes, and close their connections
    Delete(Names),
    /// Take users out of the cluster's settings, so that each node's files decide
    Unset(Names),
    /// Show the users with their rules and limits, and the nodes that differ
    List(Reading),
}

#[derive(Subcommand)]
pub enum Config {
    /// Set options on all nodes, also on those that return or join later
    Set(ConfigSet),
    /// Show options, and the nodes that differ
    Get(ConfigGet),
    /// Take options out of the cluster's settings, so that each node's files decide
    Unset(Names),
}

#[derive(Subcommand)]
pub enum KeyGroup {
    /// Add a group of keys, or prefixes to a group, and leave the other groups as they are
    Add {
        #[command(flatten)]
        target: Target,
        /// The name of the group
        name: String,
        /// Its keys as prefix=TEXT and db=N, and then keep (never evict them) or evict (their strings need no TTL to be evicted)
        #[arg(required = true, value_name = "RULE")]
        rules: Vec<String>,
        #[command(flatten)]
        terms: Terms,
    },
    /// Remove groups by their names; their keys are not deleted
    Remove(Names),
}

#[derive(Subcommand)]
pub(super) enum Settings {
    /// Give a primary and all its replicas the settings of the named node
    Keep {
        #[command(flatten)]
        target: Target,
        /// Replicas that cannot log in to their primary, as HOST:PORT
        #[arg(value_name = "REPLICA")]
        unlinked: Vec<Address>,
    },
    /// Give the settings a new ID and a new secret, as a copy of a cluster needs
    Renew(Target),
}

#[derive(Args)]
pub struct Saving {
    /// Change only the running nodes, and store nothing
    #[arg(long)]
    no_save: bool,
}

/// How a change is made, and which protections it may end.
#[derive(Args)]
pub struct Terms {
    #[command(flatten)]
    saving: Saving,
    /// Accept the eviction of keys that the cluster's present options protect
    #[arg(long)]
    allow_eviction: bool,
    /// Accept that writes become less durable, as without the AOF
    #[arg(long)]
    accept_loss: bool,
    /// Accept that a user loses its password, or that an option no longer keeps strangers out
    #[arg(long)]
    allow_open_access: bool,
    /// Retire a password although clients use it, and close their connections
    #[arg(long)]
    close_holders: bool,
}

#[derive(Args)]
struct NewPassword {
    /// Read the new password from this file
    #[arg(long, value_name = "FILE")]
    new_pass_file: Option<PathBuf>,
    /// Ask for the new password
    #[arg(long, conflicts_with = "new_pass_file")]
    ask_new_pass: bool,
}

#[derive(Args)]
pub struct UserSet {
    #[command(flatten)]
    target: Target,
    /// The user
    name: String,
    /// Rules as for ACL SETUSER, and the limits max-connections=N and max-rate=N (requests a second) on each node
    #[arg(
        value_name = "RULE",
        required_unless_present_any = ["new_pass_file", "ask_new_pass"]
    )]
    rules: Vec<String>,
    #[command(flatten)]
    password: NewPassword,
    #[command(flatten)]
    terms: Terms,
}

#[derive(Args)]
pub struct Names {
    #[command(flatten)]
    target: Target,
    /// One or more names
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    terms: Terms,
}

#[derive(Args)]
pub struct Reading {
    /// Any node of the cluster, as HOST:PORT or a redis:// URL
    address: Address,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub struct ConfigSet {
    #[command(flatten)]
    target: Target,
    /// Each option's name, followed by its value; the last value may come from --new-pass-file or --ask-new-pass
    #[arg(required = true, value_name = "NAME VALUE", allow_negative_numbers = true)]
    words: Vec<String>,
    #[command(flatten)]
    password: NewPassword,
    #[command(flatten)]
    terms: Terms,
}

#[derive(Args)]
pub struct ConfigGet {
    #[command(flatten)]
    reading: Reading,
    /// Names of options, or patterns such as 'maxmemory*' [default: those that the cluster's settings hold]
    #[arg(value_name = "NAME")]
    patterns: Vec<String>,
}

#[derive(Args)]
pub struct RotatePassword {
    #[command(flatten)]
    target: Target,
    /// The new password; prefer the environment variable LARDER_NEW_PASSWORD, a file, or the prompt [default with a profile: a random one]
    #[arg(
        long,
        value_name = "PASSWORD",
        allow_hyphen_values = true,
        conflicts_with_all = ["new_pass_file", "ask_new_pass"]
    )]
    new_pass: Option<String>,
    #[command(flatten)]
    password: NewPassword,
    /// The user whose password changes [default: the user that logs in]
    #[arg(long, value_name = "NAME")]
    for_user: Option<String>,
    /// Keep accepting the old password, until the command is run without this option
    #[arg(long)]
    keep_old: bool,
    /// Retire the old password although clients use it, and close their connections
    #[arg(long, conflicts_with = "keep_old")]
    close_holders: bool,
    #[command(flatten)]
    saving: Saving,
}

impl User {
    pub fn run(&self, access: Access) -> Result<(), String> {
        match self {
            User::Set(set) => set.run(access),
            User::Delete(names) => names.run(access, |name| Change::DeleteUser { name }),
            User::Unset(names) => names.run(access, |name| Change::UnsetUser { name }),
            User::List(reading) => {
                reading.show(access, ["USER", "RULES AND LIMITS"], operation::list_users)
            }
        }
    }
}

impl Config {
    pub fn run(&self, access: Access) -> Result<(), String> {
        match self {
            Config::Set(set) => set.run(access),
            Config::Get(ConfigGet { reading, patterns }) => {
                reading
                    .show(access, ["OPTION", "VALUE"], |it| operation::list_options(it, patterns))
            }
            Config::Unset(names) => names.run(access, |name| Change::UnsetOption { name }),
        }
    }
}

impl KeyGroup {
    pub fn run(&self, access: Access) -> Result<(), String> {
        let pool = console::pool(access);
        match self {
            KeyGroup::Add { target, name, rules, terms } => {
                let rules: Vec<&str> = rules.iter().flat_map(|it| it.split_whitespace()).collect();
                terms.run(pool, target, |session| operation::add_key_group(session, name, &rules))
            }
            KeyGroup::Remove(Names { target, names, terms }) => {
                terms.run(pool, target, |session| operation::remove_key_groups(session, names))
            }
        }
    }
}

impl Settings {
    pub fn run(&self, access: Access) -> Result<(), String> {
        let mut pool = console::pool(access);
        // Settings that have diverged may differ in the administrator's password.
        if let Ok(password) = std::env::var(NODE_PASSWORD_VARIABLE) {
            pool.set_second_password(password);
        }
        match self {
            Settings::Keep { target, unlinked } => {
                target
                    .conduct
                    .run_with(pool, &target.address, |it| operation::keep_settings(it, unlinked))
            }
            Settings::Renew(it) => {
                it.conduct.run_with(pool, &it.address, operation::renew_settings)
            }
        }
    }
}

impl Terms {
    fn change(&self, pool: Pool, target: &Target, changes: &[Change]) -> Result<(), String> {
        self.run(pool, target, |session| operation::change_settings(session, changes))
    }

    fn run(
        &self,
        pool: Pool,
        target: &Target,
        command: impl FnOnce(&mut Session) -> Result<Outcome, Failure>,
    ) -> Result<(), String> {
        target.conduct.run_with(pool, &target.address, |session| {
            session.options.saves_files = !self.saving.no_save;
            session.options.consents = Consents::default()
                .with(Harm::Eviction, self.allow_eviction)
                .with(Harm::Loss, self.accept_loss)
                .with(Harm::OpenAccess, self.allow_open_access)
                .with(Harm::CutOff, self.close_holders);
            command(session)
        })
    }
}

impl NewPassword {
    /// `None` if neither a file nor the prompt is asked for.
    fn read(&self) -> Result<Option<String>, String> {
        let password = match &self.new_pass_file {
            Some(path) => password_file::read(path)?
                .ok_or_else(|| format!("Can't read {}: there is no such file", path.display()))?,
            None if self.ask_new_pass => console::ask_new_password()?,
            None => return Ok(None),
        };
        match password.is_empty() {
            true => Err("The new password is empty. Nothing was changed.".to_owned()),
            false => Ok(Some(password)),
        }
    }
}

fn own_user(access: &Access) -> &str {
    access.user.as_deref().unwrap_or("default")
}

impl UserSet {
    fn run(&self, access: Access) -> Result<(), String> {
        let secrets = self.rules.iter().filter(|rule| rule.starts_with(['>', '<', '#', '!']));
        secrets.for_each(|rule| login::hide_argument(rule));
        let mut rules = self.rules.clone();
        rules.extend(self.password.read()?.map(|password| format!(">{password}")));
        let is_own = self.name == own_user(&access);
        let mut pool = console::pool(access);
        if let Some(password) =
            rules.iter().rev().find_map(|rule| rule.strip_prefix('>')).filter(|_| is_own)
        {
            pool.set_second_password(password.to_owned());
        }
        self.terms.change(pool, &self.target, &[Change::SetUser { name: self.name.clone(), rules }])
    }
}

impl Names {
    fn run(&self, access: Access, change: fn(String) -> Change) -> Result<(), String> {
        let changes: Vec<Change> = self.names.iter().cloned().map(change).collect();
        self.terms.change(console::pool(access), &self.target, &changes)
    }
}

impl ConfigSet {
    fn run(&self, access: Access) -> Result<(), String> {
        for [_, secret] in
            self.words.as_chunks().0.iter().filter(|[name, _]| is_secret_option(name))
        {
            login::hide_argument(secret);
        }
        let mut words = self.words.clone();
        if let Some(password) = self.password.read()? {
            if !words.last().is_some_and(|name| is_secret_option(name)) {
                return Err("A password is the value of the last option, which must be one such as masterauth.".to_owned());
            }
            words.push(password);
        }
        let (pairs, []) = words.as_chunks() else {
            return Err(
                "Give each option one value, and quote a value of several words.".to_owned()
            );
        };
        let changes: Vec<Change> =
            pairs.iter().cloned().map(|[name, value]| Change::SetOption { name, value }).collect();
        self.terms.change(console::pool(access), &self.target, &changes)
    }
}

impl RotatePassword {
    pub fn run(&self, access: Access, profile: Option<Profile>) -> Result<(), String> {
        let own = own_user(&access).to_owned();
        let user = self.for_user.as_deref().unwrap_or(&own);
        if user == larder_admin::regions::LINK_USER {
            return Err("The links of all regions share this password. Change it with `larder geo refresh --new-password`.".to_owned());
        }
        if profile.is_some() && self.saving.no_save {
            return Err(
                "With --no-save, the profile would be wrong after a restart. Leave it out."
                    .to_owned(),
            );
        }
        // A profile in the environment must not record the password of another cluster.
        if profile
            .as_ref()
            .is_some_and(|it| it.addresses().all(|own| own.host != self.target.address.host))
        {
            return Err(format!(
                "{} is no machine of the profile. Leave out the address, or run the command without the profile.",
                self.target.address.host
            ));
        }
        let password = self.new_password(profile.as_ref(), user)?;
        let present = profile.as_ref().map(|it| it.password(user)).transpose()?.flatten();
        let is_second_run = present.is_some_and(|present| present == password);
        let profile = profile.filter(|_| !self.target.conduct.operator().0.dry_run);
        let mut pool = console::pool(access);
        if user == own {
            pool.set_second_password(password.clone());
        }
        let rotation = Rotation {
            user,
            password: &password,
            keeps_old: self.keep_old,
            is_second_run,
            closes_holders: self.close_holders,
        };
        let Target { address, conduct } = &self.target;
        conduct.run_with(pool, address, |session| {
            session.options.saves_files = !self.saving.no_save;
            if let Some(profile) = &profile {
                if session.layout().owners().next().is_none() {
                    let failure = Failure::new(format!("Node {address} is in no cluster, so the other nodes would keep the old password."));
                    return Err(failure.advise("Run `larder cluster apply` first."));
                }
                profile.begin_rotation(user, &password).map_err(Failure::new)?;
            }
            operation::rotate_password(session, rotation)
        })?;
        let Some(profile) = profile else { return Ok(()) };
        profile.record_rotation(user, &password, self.keep_old)?;
        if !is_second_run {
            let file = profile.folder.join(profile::password_file(user));
            say(&format!("The new password is in {}.", file.display()));
        }
        crate::init::refresh(profile)
    }

    fn new_password(&self, profile: Option<&Profile>, user: &str) -> Result<String, String> {
        self.new_pass.iter().for_each(|secret| login::hide_argument(secret));
        let given = self.password.read()?.or_else(|| self.new_pass.clone());
        let password = match given.or_else(|| std::env::var(NEW_PASSWORD_VARIABLE).ok()) {
            Some(password) => password,
            None => match profile {
                Some(profile) => {
                    profile.pending_password(user)?.map_or_else(profile::random_secret, Ok)?
                }
                None => console::ask_new_password()?,
            },
        };
        match password.is_empty() {
            true => Err(format!("The new password is empty. Set {NEW_PASSWORD_VARIABLE}.")),
            false => Ok(password),
        }
    }
}

impl Reading {
    /// `titles` are those of the columns with the name and the value.
    fn show(
        &self,
        access: Access,
        titles: [&str; 2],
        list: impl FnOnce(&mut Session) -> Result<Vec<Listed>, Failure>,
    ) -> Result<(), String> {
        let mut session = console::open_to_read(access, &self.address)?;
        let listed =
            list(&mut session).map_err(|it| console::explain(&it, "Nothing was listed."))?;
        let survey = session.survey();
        let silent = survey.layout.nodes.iter().filter(|node| survey.info(node.id).is_none());
        let silent: Vec<_> = silent.map(|node| node.id).collect();
        if !silent.is_empty() {
            crate::complain(&format!(
                "These nodes could not be asked: {}.",
                survey.layout.names(&silent)
            ));
        }
        if self.json {
            say(&format!("{:#}", serde_json::json!(listed)));
        } else if listed.is_empty() {
            say(
                "The cluster's settings hold no options. Name an option to see its value on the nodes.",
            );
        } else {
            say(table(titles, &listed, survey.layout.nodes.len() - silent.len()).trim_end());
        }
        Ok(())
    }
}

/// `asked` is the number of nodes that answered.
fn table([name, value]: [&str; 2], listed: &[Listed], asked: usize) -> String {
    let mut rows = vec![[name, "FROM", "NODES", value].map(str::to_owned)];
    rows.extend(listed.iter().map(|row| {
        let nodes = match row.nodes.len() {
            count if count == asked => "all".to_owned(),
            count if count * 2 > asked => "all others".to_owned(),
            _ => row.nodes.join(", "),
        };
        let value = match row.value.as_deref() {
            None => "(missing)".to_owned(),
            Some("") => "\"\"".to_owned(),
            Some(value) => value.replace('\n', "\\n"),
        };
        [
            row.name.clone(),
            (if row.is_stored { "cluster" } else { "node" }).to_owned(),
            nodes,
            value,
        ]
    }));
    console::table(&rows)
}
