//! Which users of a backup the target gets. It must never take away a login of the target's set-up, of the operator or of
//! replication, because a backup lacks the files and passwords that would have to change with it.

use std::collections::{BTreeMap, BTreeSet};

use larder_config::user_limits::{self, LimitsByUser, UserLimits};

use super::comparison::{Choice, limits_in, on_each_node};
use super::{Extent, Wanted};
use crate::backup::settings::{self, Map};
use crate::definitions::comparable_rules;
use crate::operation::{self, Change, Failure, Session};
use crate::regions::LINK_USER;

const DEFAULT_USER: &str = "default";
/// The users that `larder init`, the chart and `larder geo` create for the tools. This release decides which rights they need.
const TOOL_USERS: [&str; 6] = ["larder", "node", "monitor", "metrics", "backup", LINK_USER];

/// Whether the nodes' files declare a user of this name in every set-up that has one.
pub fn is_built_in(name: &str) -> bool {
    name == DEFAULT_USER || TOOL_USERS.contains(&name)
}

/// Why a user differs from the backup after the restore.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    OldLogin,
    InternalLogin,
    NoPassword,
    NotAsked,
    OwnLimits,
    ToolRights,
    Undeclared,
    NoLimits,
}

impl Reason {
    fn warning(self, names: &str) -> String {
        match self {
            Reason::OldLogin => format!(
                "The target keeps its own logins for these users: {names}. Applications that still use the backup's passwords will be \
                 refused. To accept those passwords too, add --logins."
            ),
            Reason::InternalLogin => format!(
                "The target keeps its own logins for these users, because this command or the nodes log in with them: {names}."
            ),
            Reason::NoPassword => format!(
                "These users needed no password in the backup, and still need one on the target: {names}."
            ),
            Reason::NotAsked => format!(
                "The target has its own version of these users, and keeps it: {names}. To get the backup's, add --users."
            ),
            Reason::OwnLimits => format!(
                "The target keeps its own limits for these users: {names}. To get the backup's limits, add --users."
            ),
            Reason::ToolRights => format!(
                "These users have other rights or limits in the backup, and keep the target's, because its set-up needs them: {names}."
            ),
            Reason::Undeclared => format!(
                "These users of the backup are left out, because only the declared users count: {names}. To keep them, declare them."
            ),
            Reason::NoLimits => {
                format!("The target cannot enforce the limits of these users: {names}.")
            }
        }
    }
}

/// A user's rules, divided into the ways to log in and the rights.
struct Rules<'a> {
    login: BTreeSet<&'a str>,
    rights: Vec<&'a str>,
}

impl<'a> Rules<'a> {
    fn of(text: &'a str) -> Rules<'a> {
        let is_login = |it: &&str| ["on", "off", "nopass"].contains(it) || it.starts_with('#');
        let (login, rights): (Vec<_>, _) = text.split(' ').partition(is_login);
        Rules { login: login.into_iter().collect(), rights }
    }

    fn hashes(&self) -> impl Iterator<Item = &'a str> {
        self.login.iter().copied().filter(|rule| rule.starts_with('#'))
    }

    fn has_rights_of(&self, other: &Rules<'_>) -> bool {
        // Only some products show that a user may use all databases.
        let comparable = |rules: &Rules<'_>| {
            let rights = rules.rights.iter().copied().filter(|rule| *rule != "alldbs");
            comparable_rules(&rights.collect::<Vec<_>>().join(" "), false)
        };
        comparable(self) == comparable(other)
    }

    /// Whether these rules switch a user on, or give it a password, where the others do not.
    fn has_login_beyond(&self, other: &Rules<'_>) -> bool {
        self.login.difference(&other.login).any(|rule| *rule != "off")
    }
}

/// The present users of the target, with one entry for each node that answers.
pub struct Target {
    users: Vec<Map>,
    /// `None` if a node has no limits per user.
    limits: Option<Vec<LimitsByUser>>,
    /// The users as which the operator, the replicas and other regions log in.
    internal: Vec<String>,
    deleted: Vec<String>,
}

/// What becomes of one user.
#[derive(Default)]
struct Outcome {
    rules: Vec<String>,
    reasons: Vec<Reason>,
    warnings: Vec<String>,
}

impl Target {
    /// `options` are those of each node.
    pub fn read(session: &mut Session, options: &[Map]) -> Result<Target, Failure> {
        let or_default = |name: Option<&String>| {
            name.filter(|name| !name.is_empty()).map_or(DEFAULT_USER, String::as_str).to_owned()
        };
        let mut internal = vec![or_default(session.pool.access().user.as_ref()), LINK_USER.into()];
        let replicates = session.layout().nodes.len() > 1;
        let replicating = options.iter().filter(|_| replicates);
        internal.extend(replicating.map(|node| or_default(node.get("masteruser"))));
        let has_limits = options.iter().all(|node| node.contains_key(user_limits::OPTION));
        Ok(Target {
            users: on_each_node(session, settings::users)?,
            limits: has_limits.then(|| options.iter().map(limits_in).collect()).transpose()?,
            internal,
            deleted: operation::deleted_users(session)?,
        })
    }

    /// Compares the `saved` users and their limits with the target's.
    pub fn choose(&self, saved: &Map, limits: &LimitsByUser, wanted: Wanted<'_>) -> Choice {
        let (mut choice, mut kept) = (Choice::default(), BTreeMap::<Reason, Vec<&str>>::new());
        for (name, text) in saved {
            let mut outcome = Outcome::default();
            if let Extent::Declared(names) = wanted.users {
                let is_missing = !names.contains(name) && self.present(name).is_empty();
                outcome.reasons.extend(is_missing.then_some(Reason::Undeclared));
            } else if wanted.users == Extent::Nothing {
                // Only `old_logins` is asked for.
                if self.has_login_of_setup(name, wanted) {
                    self.add_passwords(name, &Rules::of(text), wanted, &mut outcome);
                }
            } else if self.deleted.contains(name) {
                outcome.warnings.push(format!(
                    "User {name} was deleted on the target, and stays deleted. To restore it, run `larder cluster user unset` for it first."
                ));
            } else {
                self.choose_rules(name, &Rules::of(text), wanted, &mut outcome);
                self.choose_limits(name, limits.get(name.as_bytes()), wanted, &mut outcome);
            }
            let Outcome { rules, reasons, warnings } = outcome;
            for reason in BTreeSet::from_iter(reasons) {
                kept.entry(reason).or_default().push(name);
            }
            choice.warnings.extend(warnings);
            if !rules.is_empty() {
                choice.changes.push(Change::SetUser { name: name.clone(), rules });
            }
        }
        choice
            .warnings
            .extend(kept.iter().map(|(reason, names)| reason.warning(&names.join(", "))));
        choice
    }

    fn present(&self, name: &str) -> Vec<Rules<'_>> {
        self.users.iter().filter_map(|node| node.get(name)).map(|text| Rules::of(text)).collect()
    }

    fn is_internal(&self, name: &str) -> bool {
        self.internal.iter().any(|it| it == name)
    }

    /// Whether the user's password is in the target's files or profile.
    fn has_login_of_setup(&self, name: &str, wanted: Wanted<'_>) -> bool {
        let present = self.present(name);
        (is_built_in(name) || self.is_internal(name) || (wanted.is_in_profile)(name))
            && !present.is_empty()
            && present.iter().all(|now| now.hashes().next().is_some())
    }

    fn choose_rules(&self, name: &str, saved: &Rules<'_>, wanted: Wanted<'_>, out: &mut Outcome) {
        let present = self.present(name);
        let is_equal = |now: &Rules<'_>| now.login == saved.login && now.has_rights_of(saved);
        if present.len() == self.users.len() && present.iter().all(is_equal) {
            return;
        }
        if self.has_login_of_setup(name, wanted) {
            self.add_passwords(name, saved, wanted, out);
            self.choose_rights(name, saved, wanted, out);
        } else if name == LINK_USER {
            out.warnings.push(format!(
                "User {name} is left out, because it belongs to the regions of the backup's cluster. `larder geo` creates it."
            ));
        } else if self.is_internal(name) {
            out.warnings.push(format!(
                "User {name} differs from the backup, and keeps its login and rights, because this command or replication logs in \
                 as that user. Change them with `larder cluster user set` or `rotate-password`."
            ));
        } else if wanted.users == Extent::All || present.iter().all(is_equal) {
            if present.iter().any(|now| saved.has_login_beyond(now)) {
                out.warnings.push(format!(
                    "User {name} gets back a login that the target no longer accepts."
                ));
            }
            if present.iter().any(|now| now.has_login_beyond(saved)) {
                out.warnings.push(format!(
                    "User {name} loses its present login. Applications that use it will be refused."
                ));
            }
            if present.is_empty() && saved.login == BTreeSet::from(["on", "nopass"]) {
                out.warnings.push(format!("User {name} needs no password, as in the backup."));
            }
            out.rules = whole(saved.login.iter().copied(), &saved.rights);
        } else {
            out.reasons.push(Reason::NotAsked);
        }
    }

    /// For a user of the target's set-up, which keeps its own passwords.
    fn add_passwords(&self, name: &str, saved: &Rules<'_>, wanted: Wanted<'_>, out: &mut Outcome) {
        let (present, is_on) = (self.present(name), saved.login.contains("on"));
        let is_missing = |hash: &&str| is_on && present.iter().any(|it| !it.login.contains(hash));
        let mut old: Vec<&str> = saved.hashes().filter(is_missing).collect();
        // Applications use `default` too, but an old password of an administrator is only a risk.
        let is_for_applications = name == DEFAULT_USER || !self.is_internal(name);
        let adds_old = wanted.old_logins && is_for_applications;
        if !old.is_empty() && !adds_old {
            out.reasons.push(if is_for_applications {
                Reason::OldLogin
            } else {
                Reason::InternalLogin
            });
            old.clear();
        }
        if is_on && saved.login.contains("nopass") {
            out.reasons.push(Reason::NoPassword);
        }
        if !old.is_empty() {
            out.warnings.push(format!(
                "User {name} accepts the backup's password beside its own. To end that later, run `larder cluster rotate-password \
                 --for-user {name} --new-pass-file FILE` with its own password in that file."
            ));
        }
        out.rules = old.iter().map(|hash| (*hash).to_owned()).collect();
    }

    /// For a user of the target's set-up. It keeps its login, with the passwords that `out` adds.
    fn choose_rights(&self, name: &str, saved: &Rules<'_>, wanted: Wanted<'_>, out: &mut Outcome) {
        let (present, is_on) = (self.present(name), saved.login.contains("on"));
        if is_on && present.iter().all(|now| now.has_rights_of(saved)) {
            return;
        }
        if !is_on && present.iter().all(|now| now.login.contains("off")) {
            return;
        }
        if !is_on || self.is_internal(name) || TOOL_USERS.contains(&name) {
            out.reasons.push(Reason::ToolRights);
        } else if wanted.users == Extent::All {
            let old = out.rules.iter().map(String::as_str);
            let login = present.iter().flat_map(|now| now.login.iter().copied()).chain(old);
            out.rules = whole(BTreeSet::from_iter(login).into_iter(), &saved.rights);
        } else {
            out.reasons.push(Reason::NotAsked);
        }
    }

    fn choose_limits(&self, name: &str, saved: UserLimits, wanted: Wanted<'_>, out: &mut Outcome) {
        let Some(nodes) = &self.limits else {
            out.reasons.extend((!saved.is_none()).then_some(Reason::NoLimits));
            return;
        };
        let present = || nodes.iter().map(|node| node.get(name.as_bytes()));
        if present().all(|now| now == saved) {
            return;
        }
        let is_free = self.present(name).is_empty() && !self.is_internal(name);
        if wanted.users == Extent::All || is_free {
            out.rules.push(format!("max-connections={}", saved.max_connections));
            out.rules.push(format!("max-rate={}", saved.max_rate));
        } else if !out.reasons.contains(&Reason::NotAsked) {
            out.reasons.push(Reason::OwnLimits);
        }
    }
}

/// The rules that replace all of a user's present ones.
fn whole<'a>(login: impl Iterator<Item = &'a str>, rights: &[&'a str]) -> Vec<String> {
    ["reset"].into_iter().chain(login).chain(rights.iter().copied()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restore::Existing;

    /// The new rules and the warnings for one user. The operator is `larder`, and the profile has a password of `shop`.
    fn outcome(name: &str, [saved, present]: [&str; 2], flag: &str) -> (String, String) {
        let map = |rules: &str| -> Map {
            (!rules.is_empty()).then(|| (name.to_owned(), rules.to_owned())).into_iter().collect()
        };
        let target = Target {
            users: vec![map(present)],
            limits: None,
            internal: vec!["larder".to_owned()],
            deleted: Vec::new(),
        };
        let wanted = Wanted {
            users: match flag {
                "--users" | "--users --logins" => Extent::All,
                "--no-data --logins" => Extent::Nothing,
                _ => Extent::Usual,
            },
            old_logins: flag.ends_with("--logins"),
            is_in_profile: &|name| name == "shop",
            ..Wanted::keys(Existing::Replace)
        };
        let choice = target.choose(&map(saved), &LimitsByUser::default(), wanted);
        let rules = match choice.changes.as_slice() {
            [Change::SetUser { rules, .. }] => rules.join(" "),
            _ => String::new(),
        };
        (rules, choice.warnings.join("\n"))
    }

    #[test]
    fn a_user_that_the_target_has_gets_the_limits_only_on_request() {
        let limits = LimitsByUser::parse("default max-rate=5 team max-rate=5").unwrap();
        let users = |rules: &str| ["default", "team"].map(|it| (it.into(), rules.into())).into();
        let saved: Map = users("on nopass +get");
        let mut present = saved.clone();
        present.insert("default".into(), "on nopass +set".into());
        let target = Target {
            users: vec![present],
            limits: Some(vec![LimitsByUser::default()]),
            internal: vec!["default".to_owned()],
            deleted: Vec::new(),
        };
        let choose = |users| {
            target.choose(&saved, &limits, Wanted { users, ..Wanted::keys(Existing::Replace) })
        };
        let Choice { changes, warnings } = choose(Extent::Usual);
        assert!(changes.is_empty());
        assert!(warnings[0].contains("keeps its login and rights"), "{warnings:?}");
        assert!(warnings[1].contains("own limits for these users: default, team."), "{warnings:?}");
        assert_eq!(choose(Extent::All).changes.len(), 2);
    }

    #[test]
    fn a_user_that_differs_is_set_or_named_and_the_setup_keeps_its_passwords() {
        let (passwords, both) =
            (["on #old +get", "on #new +get"], ["on #old +get", "on #new +set"]);
        for (name, rules, flag, expected, phrase) in [
            ("team", ["on #old +get", ""], "", "reset #old on +get", ""),
            ("team", passwords, "", "", "add --users"),
            ("team", passwords, "--users", "reset #old on +get", "loses its present login"),
            ("default", passwords, "", "", "add --logins"),
            ("default", passwords, "--users", "", "add --logins"),
            ("default", passwords, "--logins", "#old", "beside its own"),
            ("default", both, "--users", "reset #new on +get", "add --logins"),
            ("default", both, "--logins", "#old", "add --users"),
            ("default", both, "--no-data --logins", "#old", "beside its own"),
            ("team", ["on #old +get", ""], "--no-data --logins", "", ""),
            ("default", both, "--users --logins", "reset #new #old on +get", "beside its own"),
            ("default", ["off -@all", "on #new +get"], "--users", "", "set-up needs them"),
            ("default", ["on nopass +get", "on #new +get"], "--logins", "", "still need one"),
            ("shop", passwords, "--users", "", "add --logins"),
            ("monitor", both, "--users", "", "set-up needs them"),
            ("monitor", both, "--logins", "#old", "set-up needs them"),
            ("larder", passwords, "--logins", "", "this command or the nodes"),
        ] {
            let (set, warnings) = outcome(name, rules, flag);
            assert_eq!(set, expected, "{name} {rules:?} {flag}");
            assert!(
                warnings.contains(phrase) && warnings.is_empty() == phrase.is_empty(),
                "{warnings}"
            );
        }
    }
}
