//! What `add` does about the users and options of new nodes: it logs in to a node that still has an older password, hands over
//! the cluster's secret, waits until the node has the settings, and warns of what they do not cover. It must never let a node
//! get slots before that.

use std::collections::BTreeMap;

use larder_cluster::NodeId;
use larder_cluster::layout::{Address, Difference, Node, Topic};

use super::held::{Held, entries_beyond, holds_only_indexes, newest};
use super::{DEFAULT_USER, preconditions, secret, stored};
use crate::definitions::{OPTIONS, USERS, is_secret_option};
use crate::info::SettingsState;
use crate::operation::conditions;
use crate::operation::failure::{Failure, Remedy};
use crate::operation::session::{Outcome, Plan, Session, Task};
use crate::replies;
use crate::survey::Survey;

const NODE_LOGIN_ADVICE: &str = "It may have an older password. Set LARDER_NODE_PASSWORD to the password in its files, and \
    give --node-user unless the user is the same or the default user.";

/// A login that the files of new nodes allow. It has no `Debug`, so that the password cannot reach a log.
#[derive(Clone, Default)]
pub struct NodeLogin {
    /// By default the user of the command, and then the default user.
    pub user: Option<String>,
    /// By default the passwords in a member's own files, and then none.
    pub password: Option<String>,
}

/// The parts of a plan that bring new nodes to the cluster's users and options.
pub struct Joining {
    /// Comes before the nodes meet.
    pub before: Option<Task<'static>>,
    /// Comes after they have met, and before they get a role.
    pub after: Option<Task<'static>>,
    pub warnings: Vec<String>,
}

/// Finds a login for the nodes that refuse the cluster's. They accept it once they have the settings.
pub fn log_in(session: &mut Session, nodes: &[Address], login: &NodeLogin) -> Result<(), Failure> {
    let mut refusing = nodes.to_vec();
    refusing.retain(|it| session.pool.inspect_alone(it).is_err_and(|error| error.is_login()));
    if refusing.is_empty() {
        return Ok(());
    }
    let own = session.pool.access().user.clone();
    let mut users = login.user.clone().map_or_else(|| vec![own.clone(), None], |it| vec![Some(it)]);
    users.dedup();
    let passwords = login.password.clone().map_or_else(|| file_passwords(session), |it| vec![it]);
    for (password, user) in passwords.iter().flat_map(|it| users.iter().map(move |user| (it, user)))
    {
        session.pool.add_login(user.clone(), Some(password.clone()));
    }
    session.pool.add_login(None, None);
    // A connection that needed no AUTH is open, although the node refuses its commands.
    session.pool.retain(|address| !refusing.contains(address));
    let own = own.as_deref().unwrap_or(DEFAULT_USER);
    let is_held = Held::read(session)?.users.get(own).is_some_and(Option::is_some);
    for address in &refusing {
        let (node, _) =
            session.pool.inspect_alone(address).map_err(|error| match error.is_login() {
                true => Failure::from(error).advise(NODE_LOGIN_ADVICE),
                false => error.into(),
            })?;
        if !is_held {
            let problem = format!(
                "Node {} refuses the login of user {own}, and the cluster's settings do not hold that user.",
                node.address
            );
            return Err(Failure::new(problem).advise(format!(
                "Correct the node's files, or store the user with `larder cluster user set {} {own} on`.",
                session.seed()
            )));
        }
    }
    session.refresh()
}

/// New nodes often start from the same template as the members did.
fn file_passwords(session: &mut Session) -> Vec<String> {
    let reply = newest(session.survey()).map(|id| session.call(id, &["SETTINGS", "FILEPASS"]));
    reply.and_then(Result::ok).iter().flat_map(replies::items).map(replies::lossy).collect()
}

/// Whether the nodes are members already, and one of them only lacks the secret.
pub fn lack_only_secret(session: &mut Session, nodes: &[Address]) -> bool {
    let ids = nodes.iter().map(|node| session.find(&node.to_string()).ok());
    let ids: Option<Vec<NodeId>> = ids.collect();
    let lacks = |id: &NodeId| session.survey().settings_state(*id) == Some(SettingsState::NoSecret);
    ids.is_some_and(|ids| ids.iter().any(lacks))
}

/// Includes these nodes in the surveys. A standalone replica is unknown to its primary if it has another `masterauth`.
pub(super) fn invite(session: &mut Session, nodes: &[Address]) -> Result<Vec<NodeId>, Failure> {
    let mut ids = Vec::new();
    for address in nodes {
        let (node, state) = session.pool.inspect_alone(address)?;
        let follows = state.info.as_ref().and_then(|info| info.primary());
        if session.layout().is_standalone {
            if follows.is_none_or(|primary| session.find(&primary.to_string()).is_err()) {
                session.require_cluster().map_err(|failure| {
                    failure.advise(format!("Start {address} as its replica (replicaof), or both with `--cluster-enabled yes`."))
                })?;
            }
            session.invite(node.id, address);
        }
        ids.push(node.id);
    }
    session.refresh()?;
    Ok(ids)
}

/// Gives the secret to members that were down when it was made, or to the replicas of a standalone primary.
pub fn give_secret(session: &mut Session, nodes: &[Address]) -> Result<Outcome, Failure> {
    let ids = invite(session, nodes)?;
    session.lock()?;
    if newest(session.survey()).is_none() {
        ids.iter().try_for_each(|id| require_settings(session, *id))?;
    }
    let mut plan = Plan::default();
    plan.tasks.extend(secret::task(session, &ids)?);
    let outcome = session.execute(&plan)?;
    if outcome == Outcome::Done {
        session.wait_until(|survey| {
            have_settings(survey, &ids).filter(|_| !preconditions::have_diverged(survey))
        })?;
        preconditions::require_no_divergence(session)?;
    }
    Ok(outcome)
}

/// Compares the `new` nodes with the members. From here on the session answers for their options as they will be.
pub fn prepare(session: &mut Session, new: &[NodeId]) -> Result<Joining, Failure> {
    new.iter().try_for_each(|id| require_no_own_settings(session, *id))?;
    let holds_settings = newest(session.survey()).is_some();
    let held = Held::read(session)?;
    let mut able = new.to_vec();
    able.retain(|id| session.survey().settings_state(*id).is_some());
    let mut warnings = warn_of_differences(session, new, &held);
    let before = match secret::task(session, new) {
        Err(failure) if !holds_settings || can_join_despite(session.survey(), &failure) => {
            warnings.push(without_secret(&failure));
            None
        }
        task => task?,
    };
    let options = held.options.iter().filter(|(name, _)| !is_secret_option(name));
    let options: Vec<[&str; 3]> = options.map(|(name, value)| ["OPTION", name, value]).collect();
    if !options.is_empty() {
        let words = ["SETTINGS", "CHECK"].iter().chain(options.as_flattened());
        let request: Vec<String> = words.map(|word| (*word).to_owned()).collect();
        warnings.extend(stored::check_on(session, &able, &request).map_err(|failure| {
            failure.advise("The node cannot apply the cluster's settings. Remove that cause, or unset the option.")
        })?);
    }
    session.inherited = able.iter().map(|id| (*id, held.options.clone())).collect();
    let is_due =
        holds_settings && (before.is_some() || have_settings(session.survey(), &able).is_some());
    let after = (is_due && !able.is_empty()).then(|| {
        let text = format!(
            "Wait for the cluster's users and options on {}",
            session.layout().names(&able)
        );
        Task::new(text, move |session| {
            session.inherited.clear();
            session.wait_until(|survey| have_settings(survey, &able))
        })
    });
    Ok(Joining { before, after, warnings })
}

/// Whether new nodes can get the settings although a node refuses SETTINGS SECRET. Search indexes travel without a stored secret, but
/// a configured one must be on all nodes. A failure with a known remedy, such as differing secrets, still stops the command.
fn can_join_despite(survey: &Survey, failure: &Failure) -> bool {
    let is_configured =
        |id| survey.info(id).is_some_and(|info| info.text("settings_secret") == "configured");
    failure.remedy == Remedy::Unknown
        && newest(survey).is_some_and(|holder| {
            holds_only_indexes(survey, holder)
                && survey.answering().iter().all(|it| is_configured(it.id) == is_configured(holder))
        })
}

/// A node from a copy of the cluster has its ID and its secret. The cluster would drop that node's entries.
fn require_no_own_settings(session: &mut Session, id: NodeId) -> Result<(), Failure> {
    let survey = session.survey();
    if survey.state(survey.seed).is_some_and(|seed| seed.line(id).is_some()) {
        return Ok(());
    }
    let names = entries_beyond(session, id, newest(session.survey()))?;
    if names.is_empty() {
        return Ok(());
    }
    let (node, names) = (session.layout().name(id), Difference::list(&names));
    Err(Failure::new(format!("Node {node} holds settings that the cluster lacks: {names}."))
        .advise("It comes from another cluster, or from a copy of this one. Send it CLUSTER RESET HARD to discard them."))
}

/// The step that gives the secret to the members that serve nothing without it.
pub fn supply_members(session: &mut Session) -> Result<Option<Task<'static>>, Failure> {
    let survey = session.survey();
    let ids = survey.layout.nodes.iter().map(|node| node.id);
    let lacking: Vec<NodeId> =
        ids.filter(|id| survey.settings_state(*id) == Some(SettingsState::NoSecret)).collect();
    if lacking.is_empty() || newest(survey).is_none() {
        return Ok(None);
    }
    secret::task(session, &lacking)
}

/// Refuses to promote a replica that could not serve.
pub fn require_settings(session: &Session, id: NodeId) -> Result<(), Failure> {
    if session.survey().settings_state(id) != Some(SettingsState::NoSecret) {
        return Ok(());
    }
    let node = session.layout().name(id);
    let failure = Failure::new(format!(
        "Node {node} lacks the cluster's users and options, so it could not serve."
    ));
    Err(failure.advise(match newest(session.survey()).map(|holder| session.layout().name(holder)) {
        Some(holder) => format!("Give it the secret with `larder cluster add {holder} {node}` first."),
        None => "Start a node that has them. If all are gone for good, restart this one with `--stored-settings trust`: it then goes by its own files.".to_owned(),
    }))
}

/// A cluster works without the secret until the first change of its settings.
pub fn without_secret(failure: &Failure) -> String {
    format!("The nodes get no secret for the exchange of settings. {failure}")
}

/// These nodes apply the newest settings.
fn have_settings(survey: &Survey, ids: &[NodeId]) -> Option<String> {
    let digest = |id| survey.info(id).map(|info| info.text("settings_digest"));
    let wanted = digest(newest(survey)?);
    ids.iter().find_map(|id| {
        let state = survey.settings_state(*id);
        let has_them = matches!(state, Some(SettingsState::Current | SettingsState::Unconfirmed))
            && digest(*id) == wanted;
        let missing = || {
            format!("Node {} does not apply the cluster's settings yet.", survey.layout.name(*id))
        };
        conditions::silence(survey, *id).or_else(|| (!has_them).then(missing))
    })
}

/// A warning for each set of users or options in which new nodes differ from most members, and will go on differing.
fn warn_of_differences(session: &mut Session, new: &[NodeId], held: &Held) -> Vec<String> {
    let survey = session.survey().clone();
    let mut nodes: Vec<&Node> = survey.answering();
    nodes.sort_by_key(|node| new.contains(&node.id));
    let (mut warnings, mut found) = (Vec::new(), BTreeMap::<_, Vec<NodeId>>::new());
    for subject in [USERS, OPTIONS] {
        let all = match subject.read(&mut session.pool, &nodes) {
            Ok(all) => all,
            Err(error) => {
                warnings.push(format!(
                    "The new nodes may have other users or options. {}",
                    Failure::from(error)
                ));
                continue;
            }
        };
        let (newcomers, members): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|(id, _)| new.contains(id));
        for newcomer in newcomers {
            let id = newcomer.0;
            let is_covered = |topic, name: &String| match topic {
                _ if survey.settings_state(id).is_none() => false,
                Topic::Users => held.users.contains_key(name),
                _ => {
                    held.options.contains_key(name)
                        || name == larder_config::user_limits::OPTION && !held.limited.is_empty()
                }
            };
            let differences = subject.compare(&survey, &[members.as_slice(), &[newcomer]].concat());
            for Difference { topic, mut names, .. } in
                differences.into_iter().filter(|it| it.nodes.contains(&id))
            {
                names.retain(|name| !is_covered(topic, name));
                if !names.is_empty() {
                    found.entry((topic, names)).or_default().push(id);
                }
            }
        }
    }
    warnings.extend(found.into_iter().map(|((topic, names), nodes)| {
        format!("Afterwards: {}", Difference { topic, nodes, names }.sentence(&survey.layout))
    }));
    warnings
}
