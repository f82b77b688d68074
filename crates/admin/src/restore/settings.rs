//! Turns the users and options of a backup into changes of the target's settings. It must never change the login of the operator
//! or of replication, because a backup lacks the passwords that would have to change with it.

use larder_config::options::{self, Change as Mutability};
use larder_config::user_limits::{self, LimitsByUser};

use super::Wanted;
use super::source::Source;
use crate::backup::settings::{self, Map};
use crate::definitions::comparable_rules;
use crate::memory::{Amount, mib};
use crate::operation::{self, Change, Failure, Plan, Session};
use crate::storage::Storage;

const DEFAULT_USER: &str = "default";

/// The steps that set what is wanted and differs on the target. The session must be locked.
pub fn plan(
    session: &mut Session,
    source: &Source,
    wanted: Wanted,
) -> Result<Plan<'static>, Failure> {
    if !wanted.users && !wanted.options {
        return Ok(Plan::default());
    }
    let [backup] = source.backups.as_slice() else {
        return Err(Failure::new(
            "Users and options come from exactly one backup, and plain RDB files have none.",
        )
        .advise("Name one backup, or leave out --users and --options."));
    };
    let lacks = |what: &str| {
        Failure::new(format!("The backup in {} holds no {what}.", backup.folder))
            .advise(format!("Leave out --{what}. Backups of version 0.1 have none, nor those whose login could not read them."))
    };
    let saved = &backup.manifest.settings;
    let target = Target::read(session, wanted)?;
    let (mut changes, mut warnings) = (Vec::new(), Vec::new());
    if wanted.users {
        let mut users = saved.users.clone().ok_or_else(|| lacks("users"))?;
        for name in operation::deleted_users(session)? {
            if users.remove(&name).is_some() {
                warnings.push(format!(
                    "User {name} was deleted on the target, and stays deleted. To restore it, run `larder cluster user unset` for it first."
        ));
            }
        }
        let limits = saved.options.as_ref().map(limits_in).transpose()?;
        changes.extend(target.user_changes(&users, &limits.unwrap_or_default(), &mut warnings)?);
    }
    if wanted.options {
        let options = saved.options.as_ref().ok_or_else(|| lacks("options"))?;
        changes.extend(target.option_changes(options, &mut warnings));
        warnings.extend(about_memory(session, source, options));
    }
    if changes.is_empty() {
        return Ok(Plan { tasks: Vec::new(), warnings });
    }
    let mut plan = operation::plan_changes(session, &changes)?;
    plan.warnings.extend(warnings);
    Ok(plan)
}

/// The present settings of the target, with one map for each node that answers.
struct Target {
    users: Vec<Map>,
    options: Vec<Map>,
    /// The users as which the operator and the replicas log in.
    logins: Vec<String>,
    is_cluster: bool,
}

impl Target {
    fn read(session: &mut Session, wanted: Wanted) -> Result<Target, Failure> {
        let survey = session.survey();
        let nodes = survey.layout.nodes.iter().filter(|node| survey.info(node.id).is_some());
        let addresses: Vec<_> = nodes.map(|node| node.address.clone()).collect();
        let (is_cluster, replicates) =
            (!survey.layout.is_standalone, survey.layout.nodes.len() > 1);
        let options = session.pool.each(&addresses, settings::options);
        let options: Vec<Map> = options.into_iter().collect::<Result<_, _>>()?;
        let users = session.pool.each(if wanted.users { &addresses } else { &[] }, settings::users);
        let or_default = |name: Option<&String>| {
            name.filter(|name| !name.is_empty()).map_or(DEFAULT_USER, String::as_str).to_owned()
        };
        let mut logins = vec![or_default(session.pool.access().user.as_ref())];
        logins.extend(
            options.iter().filter(|_| replicates).map(|it| or_default(it.get("masteruser"))),
        );
        Ok(Target {
            users: users.into_iter().collect::<Result<_, _>>()?,
            options,
            logins,
            is_cluster,
        })
    }

    fn user_changes(
        &self,
        saved: &Map,
        limits: &LimitsByUser,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Change>, Failure> {
        let present: Vec<_> = self.options.iter().map(limits_in).collect::<Result<_, _>>()?;
        let has_limits = self.options.iter().all(|node| node.contains_key(user_limits::OPTION));
        let mut changes = Vec::new();
        for (name, text) in saved {
            let mut rules = Vec::new();
            let is_equal =
                |other: &String| comparable_rules(other, false) == comparable_rules(text, false);
            if !self.users.iter().all(|node| node.get(name).is_some_and(is_equal)) {
                if self.logins.contains(name) {
                    warnings.push(format!(
                        "User {name} differs from the backup, and stays as it is, because this command or replication logs in \
                         as that user. Change it with `larder cluster user set` or `rotate-password`."
                    ));
                } else {
                    warnings.extend(self.login_warnings(name, text));
                    rules.extend(["reset"].into_iter().chain(text.split(' ')).map(str::to_owned));
                }
            }
            let own = limits.get(name.as_bytes());
            if present.iter().any(|node| node.get(name.as_bytes()) != own) {
                if has_limits {
                    rules.push(format!("max-connections={}", own.max_connections));
                    rules.push(format!("max-rate={}", own.max_rate));
                } else {
                    warnings.push(format!("The target cannot enforce the limits of user {name}."));
                }
            }
            changes
                .extend((!rules.is_empty()).then(|| Change::SetUser { name: name.clone(), rules }));
        }
        Ok(changes)
    }

    /// How the ways to log in as this user change if it gets the saved rules.
    fn login_warnings(&self, name: &str, saved: &str) -> impl Iterator<Item = String> {
        let present = || self.users.iter().filter_map(|node| node.get(name));
        let revived = present()
            .any(|now| has_further_login(saved, now))
            .then(|| format!("User {name} gets back a login that the target no longer accepts."));
        let lost = present().any(|now| has_further_login(now, saved)).then(|| {
            format!(
                "User {name} loses its present login. Applications that use it will be refused."
            )
        });
        revived.into_iter().chain(lost)
    }

    fn option_changes(&self, saved: &Map, warnings: &mut Vec<String>) -> Vec<Change> {
        let (mut changes, mut left_out) = (Vec::new(), Vec::new());
        for (name, value) in saved.iter().filter(|(name, _)| *name != user_limits::OPTION) {
            let row = options::find(name).map(|(_, row, _)| row);
            let is_known = self.options.iter().all(|node| node.contains_key(name));
            let is_equal =
                self.options.iter().all(|node| node.get(name).is_none_or(|it| it == value));
            if is_equal && (is_known || row.is_some_and(|row| row.default == value)) {
                continue;
            }
            let is_settable = settings::is_saved(name)
                && row.is_some_and(|row| row.change == Mutability::Mutable);
            if name.starts_with("cluster-") && !self.is_cluster {
                continue;
            } else if is_known && is_settable && !concerns_links(name) {
                changes.push(Change::SetOption { name: name.clone(), value: value.clone() });
            } else {
                left_out.push(name.as_str());
            }
        }
        if !left_out.is_empty() {
            warnings.push(format!(
                "These options differ from the backup, and stay as they are, because the target lacks them, cannot change them \
                 while it runs, or needs them for its connections: {}.",
                left_out.join(", ")
            ));
        }
        changes
    }
}

/// Whether `rules` switch a user on, or give it a password, where `other` does not.
fn has_further_login(rules: &str, other: &str) -> bool {
    let mut logins =
        rules.split(' ').filter(|rule| ["on", "nopass"].contains(rule) || rule.starts_with('#'));
    logins.any(|rule| other.split(' ').all(|own| own != rule))
}

/// Whether an option works only together with certificates or passwords, which a backup does not hold.
fn concerns_links(name: &str) -> bool {
    name.starts_with("tls-")
        || ["masteruser", "region-user", "protected-mode", "cluster-require-secret"].contains(&name)
}

fn limits_in(options: &Map) -> Result<LimitsByUser, Failure> {
    let text = options.get(user_limits::OPTION).map_or("", String::as_str);
    LimitsByUser::parse(text).map_err(Failure::new)
}

/// The limit of the backup is one for each node, and the target may have fewer shards.
fn about_memory(session: &Session, source: &Source, saved: &Map) -> Option<String> {
    let limit: u64 = saved.get("maxmemory")?.parse().ok().filter(|limit| *limit > 0)?;
    let sizes = session.layout().owners().map(|owner| {
        let slots = owner.slots.iter().map(|slot| &source.slot_bytes[slot]);
        let data = slots.copied().fold(Amount::default(), Amount::plus);
        let tier = session.survey().info(owner.id).and_then(|info| info.storage());
        let maxstorage =
            saved.get("maxstorage").and_then(|it| it.parse().ok()).filter(|it| *it > 0);
        let disk = tier.map_or(0, |tier| {
            Storage { limit_bytes: maxstorage.unwrap_or(tier.limit_bytes), ..tier }.capacity()
        });
        data.all - data.movable.min(disk)
    });
    let largest: u64 = sizes.max().filter(|largest| *largest > limit)?;
    Some(format!(
        "A shard of the target gets about {} in memory, and the backup sets maxmemory to {}. That shard then evicts keys or refuses writes.",
        mib(largest),
        mib(limit)
    ))
}
