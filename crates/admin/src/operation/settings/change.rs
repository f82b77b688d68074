//! One change of a user or an option, and how it is shown without its secrets. It must never know connections.

use larder_config::user_limits::UserLimits;

use crate::definitions::is_secret_option;
use crate::operation::failure::Failure;

const HIDDEN: &str = "****";
pub(super) const LOCKOUT_ADVICE: &str = "Log in as another administrator to change your own rights. Change a password that \
    replicas use with `larder cluster rotate-password`, or set masteruser and masterauth to another login first.";

/// A change for all nodes. It has no `Debug`, so that a password cannot reach a log.
#[derive(Clone)]
pub enum Change {
    /// Creates or changes a user.
    SetUser {
        /// The user.
        name: String,
        /// Rules of ACL SETUSER, which apply on top of the present ones, and limits such as `max-rate=100`.
        rules: Vec<String>,
    },
    /// Deletes a user and its limits.
    DeleteUser {
        /// The user.
        name: String,
    },
    /// Takes a user and its limits out of the cluster's settings, so that each node's files decide again.
    UnsetUser {
        /// The user.
        name: String,
    },
    /// Sets an option.
    SetOption {
        /// The option.
        name: String,
        /// Its value, as CONFIG SET takes it.
        value: String,
    },
    /// Takes an option out of the cluster's settings, so that each node's files decide again.
    UnsetOption {
        /// The option.
        name: String,
    },
}

impl Change {
    pub(super) const fn is_unset(&self) -> bool {
        matches!(self, Change::UnsetOption { .. } | Change::UnsetUser { .. })
    }
}

/// The names and values of the options that the changes set.
pub(super) fn options(changes: &[Change]) -> Vec<(String, String)> {
    let option = |change: &Change| match change {
        Change::SetOption { name, value } => Some((name.clone(), value.clone())),
        _ => None,
    };
    changes.iter().filter_map(option).collect()
}

/// The command that sets these options on one node.
pub(super) fn config_set_words(options: &[(String, String)]) -> Vec<&str> {
    let pairs = options.iter().flat_map(|(name, value)| [name.as_str(), value.as_str()]);
    ["CONFIG", "SET"].into_iter().chain(pairs).collect()
}

/// The rules for ACL SETUSER; `None` if all words are limits, which neither create nor change a user.
pub(super) fn acl_rules(rules: &[String]) -> Option<Vec<String>> {
    let acl: Vec<String> = rules.iter().filter(|it| !is_limit(it)).cloned().collect();
    (rules.is_empty() || !acl.is_empty()).then_some(acl)
}

fn is_limit(word: &str) -> bool {
    UserLimits::is_word(word.as_bytes())
}

/// Whether the words change a limit.
pub(super) fn has_limits(rules: &[String]) -> bool {
    rules.iter().any(|word| is_limit(word))
}

/// The limits after those among `rules` are applied.
pub(super) fn with_limits(mut limits: UserLimits, rules: &[String]) -> Result<UserLimits, Failure> {
    for word in rules.iter().filter(|word| is_limit(word)) {
        limits.apply(word).map_err(|reason| {
            Failure::new(reason)
                .advise("The limits are max-connections=N and max-rate=N; 0 means none.")
        })?;
    }
    Ok(limits)
}

/// A rule without the password or the hash that it may hold.
pub(super) fn shown(rule: &str) -> String {
    match rule.chars().next() {
        Some(sign @ ('>' | '<' | '#' | '!')) => format!("{sign}{HIDDEN}"),
        _ => rule.to_owned(),
    }
}

/// A node's refusal quotes the rule or the value that it refuses.
pub(super) fn without_secrets(mut failure: Failure, changes: &[Change]) -> Failure {
    for change in changes {
        match change {
            Change::SetUser { rules, .. } => {
                for rule in rules.iter().filter(|rule| rule.len() > 1) {
                    failure.problem = failure.problem.replace(rule, &shown(rule));
                }
            }
            Change::SetOption { name, value } if is_secret_option(name) => {
                failure.problem = failure.problem.replace(&format!("'{value}'"), HIDDEN);
            }
            _ => {}
        }
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_loses_its_passwords() {
        let rules = ["on", "<retired", "~app:*"].map(str::to_owned).to_vec();
        let changes = [Change::SetUser { name: "app".to_owned(), rules }];
        let failure = without_secrets(Failure::new("Error in modifier '<retired'"), &changes);
        assert_eq!(failure.problem, "Error in modifier '<****'");
    }

    #[test]
    fn limits_are_no_acl_rules() {
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(acl_rules(&words("on max-rate=5 +get")), Some(words("on +get")));
        assert_eq!(acl_rules(&words("max-rate=5")), None);
        let before = UserLimits { max_connections: 3, max_rate: 1 };
        let after = with_limits(before, &words("on max-rate=5")).unwrap();
        assert_eq!(after, UserLimits { max_connections: 3, max_rate: 5 });
    }
}
