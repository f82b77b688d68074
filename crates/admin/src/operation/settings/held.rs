//! Reads the users and options that the cluster's settings hold. It must never change them.

use std::collections::BTreeMap;

use larder_cluster::NodeId;

use super::answering;
use super::change::Change;
use crate::definitions::main_name;
use crate::info::SettingsState;
use crate::operation::failure::Failure;
use crate::operation::session::Session;
use crate::replies::{self, lossy};
use crate::survey::Survey;

/// What the cluster's settings hold. Secret values are redacted.
#[derive(Default)]
pub(super) struct Held {
    /// The rules of each user; `None` for a deleted one.
    pub users: BTreeMap<String, Option<String>>,
    pub options: BTreeMap<String, String>,
    /// The users whose limits they hold.
    pub limited: Vec<String>,
}

impl Held {
    /// Asks the node with the newest settings.
    pub(super) fn read(session: &mut Session) -> Result<Held, Failure> {
        let (survey, mut held) = (session.survey(), Held::default());
        let holder = newest(survey).filter(|id| !holds_only_indexes(survey, *id));
        let Some(id) = holder else { return Ok(held) };
        for row in replies::items(&session.call(id, &["SETTINGS", "LIST"])?) {
            let [kind, name, value, ..] = replies::items(row) else { continue };
            match (replies::text(kind), value.as_bytes().map(|_| lossy(value))) {
                ("user", rules) => drop(held.users.insert(lossy(name), rules)),
                ("option", Some(value)) => drop(held.options.insert(lossy(name), value)),
                ("limits", _) => held.limited.push(lossy(name)),
                _ => {}
            }
        }
        Ok(held)
    }

    /// Whether a node's files have no say in what this change concerns.
    pub(super) fn decides(&self, change: &Change) -> bool {
        match change {
            Change::SetUser { name, .. } | Change::DeleteUser { name } => {
                self.users.contains_key(name)
            }
            Change::UnsetUser { name } => {
                self.users.contains_key(name) || self.limited.contains(name)
            }
            Change::SetOption { name, .. } | Change::UnsetOption { name } => {
                self.options.contains_key(&main_name(name))
            }
        }
    }
}

/// The users that the files of any node declare.
pub(super) fn users_of_files(session: &mut Session) -> Result<Vec<String>, Failure> {
    names_in_files(session, "user")
}

/// Those of them that need no password.
pub(super) fn open_users_of_files(session: &mut Session) -> Result<Vec<String>, Failure> {
    names_in_files(session, "nopass")
}

fn names_in_files(session: &mut Session, kind: &str) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    for id in answering(session) {
        let address = session.node(id)?.address.clone();
        match session.pool.call(&address, &["SETTINGS", "FILEGET", kind]) {
            Err(error) if error.has_code("ERR") || error.has_code("LOADING") => {}
            reply => names.extend(lossy(&reply?).split(' ').map(str::to_owned)),
        }
    }
    Ok(names)
}

/// The users that the cluster's settings record as deleted.
///
/// # Errors
/// The node with the newest settings does not list them.
pub fn deleted_users(session: &mut Session) -> Result<Vec<String>, Failure> {
    let users = Held::read(session)?.users.into_iter();
    Ok(users.filter(|(_, rules)| rules.is_none()).map(|(name, _)| name).collect())
}

/// The names of the entries that `node` has, and of which `other` has neither the same version nor a newer one.
pub(super) fn entries_beyond(
    session: &mut Session,
    node: NodeId,
    other: Option<NodeId>,
) -> Result<Vec<String>, Failure> {
    let mut versions = |id: Option<NodeId>| -> Result<BTreeMap<_, _>, Failure> {
        let holds = |id: &NodeId| {
            session.survey().info(*id).and_then(|it| it.number("settings_version")) > Some(0)
        };
        let reply =
            id.filter(holds).map(|id| session.call(id, &["SETTINGS", "LIST"])).transpose()?;
        let rows =
            reply.iter().flat_map(replies::items).filter_map(|row| match replies::items(row) {
                [kind, name, _, counter, writer] => {
                    Some(((lossy(kind), lossy(name)), (counter.as_integer(), lossy(writer))))
                }
                _ => None,
            });
        Ok(rows.collect())
    };
    let mut own = versions(Some(node))?;
    let theirs = versions(other.filter(|_| !own.is_empty()))?;
    own.retain(|key, version| {
        let found =
            theirs.get(key).or_else(|| theirs.get(&("unset-user".to_owned(), key.1.clone())));
        found.is_none_or(|it| it != version && it.0 <= version.0)
    });
    Ok(own.into_keys().map(|(_, name)| name).collect())
}

/// Whether this node's settings have no users or options. INFO shows that also where `rename-command` has switched SETTINGS off.
pub(super) fn holds_only_indexes(survey: &Survey, id: NodeId) -> bool {
    survey.info(id).and_then(|info| info.number("settings_need_secret")) == Some(0)
}

/// The member with the newest settings; `None` if none holds any.
pub(super) fn newest(survey: &Survey) -> Option<NodeId> {
    let is_member = |id| survey.state(survey.seed).is_some_and(|seed| seed.line(id).is_some());
    let members = survey.answering().into_iter().map(|node| node.id);
    let members = members.filter(|id| survey.layout.is_standalone || is_member(*id));
    let members = members.filter(|id| survey.settings_state(*id) != Some(SettingsState::NoSecret));
    let versions =
        members.filter_map(|id| Some((survey.info(id)?.number("settings_version")?, id)));
    // A node refuses most of SETTINGS while it loads, which a replica without a link may do at any moment.
    let is_steady = |id| {
        survey.info(id).is_some_and(|info| {
            info.text("loading") != "1" && info.text("master_link_status") != "down"
        })
    };
    let holders = versions.filter(|(version, _)| *version > 0);
    holders.max_by_key(|(version, id)| (*version, is_steady(*id), *id)).map(|(_, id)| id)
}
