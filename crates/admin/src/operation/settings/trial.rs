//! Finds out with the commands of Redis whether a node would accept a change, and whether the change would lock out the
//! caller or replication. It must never leave a trace in a node's users or options.

use std::collections::BTreeSet;

use larder_cluster::NodeId;
use larder_protocol::response::Value;
use sha2::{Digest, Sha256};

use super::DEFAULT_USER;
use super::change::{self, Change};
use crate::definitions::{self, main_name};
use crate::operation::failure::Failure;
use crate::operation::session::Session;
use crate::replies::{self, lossy};

/// The name of a user's copy, which exists only inside one transaction.
const COPY: &str = "larder-cluster:trial";
/// Options that take a number in every product.
const NUMERIC: [&str; 3] = ["hz", "acllog-max-len", "slowlog-max-len"];
/// What an administrator needs in order to undo a change.
const ADMINISTRATION: [&[&str]; 2] = [&["ACL", "SETUSER", "name"], &["CONFIG", "SET", "hz", "10"]];
const REPLICATION: [&[&str]; 2] = [&["PSYNC", "?", "-1"], &["REPLCONF", "ACK", "0"]];
/// What tools send without being asked.
const BASICS: [&[&str]; 4] = [&["INFO"], &["PING"], &["CLUSTER", "NODES"], &["CLUSTER", "SLOTS"]];

/// What a user could do on one node. The default stands for a user that does not exist.
#[derive(Default)]
struct Rights {
    is_enabled: bool,
    needs_no_password: bool,
    hashes: Vec<String>,
    may_administer: bool,
    may_replicate: bool,
    /// Those of [`BASICS`] that it may run.
    basics: Vec<String>,
}

/// The `masteruser` and `masterauth` of a node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Login {
    user: String,
    password: String,
}

impl Rights {
    fn lets_administer(&self) -> bool {
        self.is_enabled
            && self.may_administer
            && (self.needs_no_password || !self.hashes.is_empty())
    }

    fn lets_replicate(&self, password: &str) -> bool {
        let hash = hex::encode(Sha256::digest(password));
        self.is_enabled
            && self.may_replicate
            && (self.needs_no_password || self.hashes.contains(&hash))
    }
}

/// CONFIG SET checks its values in order, and sets all or none. With a bad value at the end it therefore sets none, and its
/// error is that of the bad value alone unless an earlier one is refused.
pub(super) fn options(
    session: &mut Session,
    id: NodeId,
    options: &[(String, String)],
) -> Result<(), Failure> {
    let is_free = |name: &&str| options.iter().all(|(set, _)| main_name(set) != *name);
    let Some(last) = NUMERIC.into_iter().find(is_free).filter(|_| !options.is_empty()) else {
        return Ok(());
    };
    let bad = [last, "not-a-number"];
    let alone = [&change::config_set_words(&[]), &bad[..]].concat();
    let together = [&change::config_set_words(options), &bad[..]].concat();
    let address = session.node(id)?.address.clone();
    let connection = session.pool.connection(&address)?;
    match connection.pipeline(&[alone, together])?.as_slice() {
        [alone, together] if alone != together => {
            let refusal = connection.checked(together.clone()).map(drop);
            refusal
                .map_err(|it| Failure::from(it).or_advise("Give a value that every node accepts."))
        }
        _ => Ok(()),
    }
}

/// Refuses rules that a node would refuse, and changes after which the caller or a replica could not log in to a node.
/// Returns warnings.
pub(super) fn users(
    session: &mut Session,
    nodes: &[NodeId],
    changes: &[Change],
) -> Result<BTreeSet<String>, Failure> {
    let mut warnings = BTreeSet::new();
    let caller = session.pool.access().user.clone().unwrap_or_else(|| DEFAULT_USER.to_owned());
    let changed: BTreeSet<&String> = changes.iter().filter_map(user_of).collect();
    let mut logins = replication_logins(session, nodes, changes)?;
    logins.retain(|[old, new]| old != new || changed.contains(&new.user));
    for &id in nodes {
        let locks_out = |who: String, session: &Session| {
            let problem =
                format!("The change would lock {who} out of node {}.", session.layout().name(id));
            Err(Failure::new(problem).advise(change::LOCKOUT_ADVICE))
        };
        for name in &changed {
            let after = rights(session, id, name, changes)?;
            if **name == caller && !after.lets_administer() {
                return locks_out(format!("your own user {caller}"), session);
            }
            let mut lost = rights(session, id, name, &[])?.basics;
            lost.retain(|command| after.is_enabled && !after.basics.contains(command));
            if !lost.is_empty() {
                warnings.insert(format!(
                    "The user '{name}' loses {}. `larder cluster`, monitoring and some client libraries may then fail as that user.",
                    lost.join(", ")
                ));
            }
        }
        for [old, new] in &logins {
            if rights(session, id, &old.user, &[])?.lets_replicate(&old.password)
                && !rights(session, id, &new.user, changes)?.lets_replicate(&new.password)
            {
                return locks_out(format!("replication as user {}", new.user), session);
            }
        }
    }
    Ok(warnings)
}

fn user_of(change: &Change) -> Option<&String> {
    match change {
        Change::SetUser { name, .. } | Change::DeleteUser { name } => Some(name),
        Change::SetOption { .. } | Change::UnsetOption { .. } | Change::UnsetUser { .. } => None,
    }
}

/// The logins of the nodes that replicate or may come to, before and after the changes.
fn replication_logins(
    session: &mut Session,
    nodes: &[NodeId],
    changes: &[Change],
) -> Result<BTreeSet<[Login; 2]>, Failure> {
    let options = change::options(changes);
    let new = |name| options.iter().find(|(it, _)| main_name(it) == name).map(|(_, it)| it.clone());
    let login = |user: String, password| Login {
        user: if user.is_empty() { DEFAULT_USER.to_owned() } else { user },
        password,
    };
    let mut logins = BTreeSet::new();
    for &id in nodes {
        if session.layout().is_standalone && session.node(id)?.is_primary() {
            continue;
        }
        let user = session.option(id, "masteruser")?.unwrap_or_default();
        let password = session.option(id, "masterauth")?.unwrap_or_default();
        let old = login(user.clone(), password.clone());
        logins.insert([
            old,
            login(new("masteruser").unwrap_or(user), new("masterauth").unwrap_or(password)),
        ]);
    }
    Ok(logins)
}

/// Applies the changes to a copy of a user, and asks the node what the copy may do.
fn rights(
    session: &mut Session,
    id: NodeId,
    name: &str,
    changes: &[Change],
) -> Result<Rights, Failure> {
    let present = definitions::users(&session.call(id, &["ACL", "LIST"])?).remove(name);
    let mut rules: Option<Vec<String>> =
        present.map(|it| it.split(' ').map(str::to_owned).collect());
    for change in changes.iter().filter(|change| user_of(change).is_some_and(|it| it == name)) {
        match change {
            Change::SetUser { rules: more, .. } => {
                if let Some(more) = change::acl_rules(more) {
                    rules.get_or_insert_default().extend(more);
                }
            }
            _ => rules = None,
        }
    }
    let Some(rules) = rules else { return Ok(Rights::default()) };
    let mut questions = vec![vec!["ACL", "GETUSER", COPY]];
    let tried = ADMINISTRATION.iter().chain(&REPLICATION).chain(&BASICS);
    questions.extend(tried.map(|command| [&["ACL", "DRYRUN", COPY], *command].concat()));
    let (user, tried) = &ask_about_copy(session, id, &rules, questions)?;
    let list = |name| replies::field(user, name).map_or(&[][..], replies::items).iter().map(lossy);
    // A command that is renamed away gives an error, and says nothing about the user.
    let allows =
        |replies: &[Value]| replies.iter().all(|it| it.is_error() || replies::text(it) == "OK");
    let (administration, rest) = tried.split_at(ADMINISTRATION.len().min(tried.len()));
    let (replication, basics) = rest.split_at(REPLICATION.len().min(rest.len()));
    let basics = BASICS.iter().zip(basics).filter(|(_, reply)| replies::text(reply) == "OK");
    Ok(Rights {
        basics: basics.map(|(words, _)| words.join(" ")).collect(),
        is_enabled: list("flags").any(|flag| flag == "on"),
        needs_no_password: list("flags").any(|flag| flag == "nopass"),
        hashes: list("passwords").collect(),
        may_administer: allows(administration),
        may_replicate: allows(replication),
    })
}

/// The rules as ACL LIST would show them on a node.
pub(super) fn normal_form(
    session: &mut Session,
    id: NodeId,
    rules: &[String],
) -> Result<String, Failure> {
    let rules = change::acl_rules(rules).unwrap_or_default();
    let (list, _) = ask_about_copy(session, id, &rules, vec![vec!["ACL", "LIST"]])?;
    definitions::users(&list).remove(COPY).ok_or_else(|| {
        Failure::new(format!("Node {} does not list its users.", session.layout().name(id)))
    })
}

/// Asks questions while the copy has these rules. Returns the first answer and the others.
fn ask_about_copy<'a>(
    session: &mut Session,
    id: NodeId,
    rules: &'a [String],
    questions: Vec<Vec<&'a str>>,
) -> Result<(Value, Vec<Value>), Failure> {
    let set = ["ACL", "SETUSER", COPY].into_iter().chain(rules.iter().map(String::as_str));
    let mut requests = vec![vec!["MULTI"], set.collect()];
    requests.extend(questions);
    requests.extend([vec!["ACL", "DELUSER", COPY], vec!["EXEC"]]);
    let address = session.node(id)?.address.clone();
    let connection = session.pool.connection(&address)?;
    let mut results = Value::Array(Vec::new());
    for reply in connection.pipeline(&requests)? {
        results = connection.checked(reply)?;
    }
    let [set, first, others @ .., _] = replies::items(&results) else {
        return Err(Failure::new(format!("Node {address} did not run the trial of the rules.")));
    };
    connection
        .checked(set.clone())
        .map_err(|it| Failure::from(it).or_advise("Correct the rule."))?;
    Ok((first.clone(), others.to_vec()))
}
