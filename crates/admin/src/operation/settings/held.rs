//! Reads the users and options that the cluster's settings hold. It must never change them.

use std::collections::BTreeMap;

use larder_cluster::NodeId;

use super::change::Change;
use crate::definitions::main_name;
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
    pub has_limits: bool,
}

impl Held {
    /// Asks the node with the newest settings.
    pub(super) fn read(session: &mut Session) -> Result<Held, Failure> {
        let (survey, mut held) = (session.survey(), Held::default());
        let Some(id) = newest(survey) else { return Ok(held) };
        for row in replies::items(&session.call(id, &["SETTINGS", "LIST"])?) {
            let [kind, name, value, ..] = replies::items(row) else { continue };
            match (replies::text(kind), value.as_bytes().map(|_| lossy(value))) {
                ("user", rules) => drop(held.users.insert(lossy(name), rules)),
                ("option", Some(value)) => drop(held.options.insert(lossy(name), value)),
                ("limits", _) => held.has_limits = true,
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
            Change::SetOption { name, .. } | Change::UnsetOption { name } => {
                self.options.contains_key(&main_name(name))
            }
        }
    }
}

/// The member with the newest settings; `None` if none holds any.
pub(super) fn newest(survey: &Survey) -> Option<NodeId> {
    let is_member = |id| survey.state(survey.seed).is_some_and(|seed| seed.line(id).is_some());
    let members = survey.answering().into_iter().map(|node| node.id);
    let members = members.filter(|id| survey.layout.is_standalone || is_member(*id));
    let versions =
        members.filter_map(|id| Some((survey.info(id)?.number("settings_version")?, id)));
    versions.filter(|(version, _)| *version > 0).max().map(|(_, id)| id)
}
