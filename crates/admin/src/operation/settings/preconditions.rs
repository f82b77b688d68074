//! What must hold on all nodes before their settings change: they know the command, and no replica is ahead of its primary.

use std::time::Duration;

use super::held::newest;
use crate::info::SettingsState;
use crate::operation::failure::Failure;
use crate::operation::session::Session;
use crate::survey::Survey;

pub(super) const KEEP_ADVICE: &str = "Compare the nodes with `larder cluster user list` and `config get`. Then run \
    `larder cluster settings keep NODE` with the node whose settings are right.";
/// Time for a primary that has just started to take its settings back from a replica.
const RETURN_PATIENCE: Duration = Duration::from_secs(5);

/// Refuses members that would not understand the command.
pub(super) fn require_larder(session: &Session) -> Result<(), Failure> {
    let survey = session.survey();
    match survey.answering().into_iter().find(|it| survey.settings_state(it.id).is_none()) {
        Some(node) => Err(Failure::new(format!("Node {} is Redis or Valkey.", node.address))
            .advise("Replace that node first.")),
        None => Ok(()),
    }
}

/// Whether a node reports that a replica holds settings which its primary lacks.
pub(super) fn have_diverged(survey: &Survey) -> bool {
    survey
        .layout
        .nodes
        .iter()
        .any(|node| survey.settings_state(node.id) == Some(SettingsState::Diverged))
}

/// Refuses a change on a primary that lacks settings of a replica. Without a common secret, the nodes cannot know that themselves.
pub(super) fn require_no_divergence(session: &mut Session) -> Result<(), Failure> {
    let behind = |survey: &Survey| {
        let primary = survey.layout.owners().next().filter(|_| survey.layout.is_standalone)?;
        let version = |id| survey.info(id)?.number("settings_version");
        let is_behind = version(primary.id)? < version(newest(survey)?)?;
        is_behind.then(|| "The primary has older settings than a replica.".to_owned())
    };
    let stays_behind = |session: &mut Session| {
        behind(session.survey()).is_some()
            && session.wait_at_most(RETURN_PATIENCE, behind).is_some()
    };
    if have_diverged(session.survey()) || stays_behind(session) { Err(diverged()) } else { Ok(()) }
}

pub(super) fn diverged() -> Failure {
    Failure::new("A replica holds settings that its primary lacks.").advise(KEEP_ADVICE)
}
