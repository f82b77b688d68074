//! The age of the last backup. Every Larder node keeps its own record of it, and the newest record counts, so the age survives
//! failovers and restarts. It must never make a backup fail.

use larder_base::Millis;

use super::manifest::Manifest;
use super::{counted, now};
use crate::operation::{Failure, Session};
use crate::survey::Survey;

/// The seconds since the last complete backup began, if any node knows of one.
#[must_use]
pub fn seconds(survey: &Survey) -> Option<u64> {
    let infos = survey.states.values().filter_map(|state| state.info.as_ref());
    infos.filter_map(|info| info.number("backup_age_seconds")).min()
}

/// An age in its largest sensible unit.
#[must_use]
pub fn text(seconds: u64) -> String {
    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
    let (size, unit) = units.into_iter().find(|it| seconds >= 2 * it.0).unwrap_or((1, "second"));
    counted(seconds / size, unit)
}

/// The age of a backup by the clock of this machine.
#[must_use]
pub fn of(manifest: &Manifest) -> String {
    text(seconds_since(Millis(manifest.created_ms)))
}

fn seconds_since(time: Millis) -> u64 {
    u64::try_from(now().0.saturating_sub(time.0) / 1000).unwrap_or(0)
}

/// Reports a complete backup to the nodes. They get its age and not its time, because their clocks may differ from ours.
pub(super) fn record(session: &mut Session, created_ms: i64) {
    let survey = session.survey();
    let keeps_record =
        |id| survey.info(id).is_some_and(|it| it.number("backup_last_time").is_some());
    let nodes = survey.layout.nodes.iter().filter(|node| keeps_record(node.id));
    let addresses: Vec<_> = nodes.map(|node| node.address.clone()).collect();
    let age = seconds_since(Millis(created_ms)).to_string();
    let replies = session.pool.each(&addresses, |node| node.call(&["BACKUP.RECORD", &age]));
    let errors: Vec<_> = replies.into_iter().filter_map(Result::err).collect();
    let nodes = counted(errors.len() as u64, "node");
    if let Some(error) = errors.into_iter().next() {
        let failure = Failure::from(error);
        session
            .operator
            .note(&format!("Warning: {nodes} did not save the backup's time. {failure}"));
    }
}
