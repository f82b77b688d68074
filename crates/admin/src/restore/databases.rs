//! Gives the target the unsharded databases of a backup, whose programs would otherwise break. It must never make a database sharded.

use larder_base::DatabaseSet;

use super::source::Source;
use super::{Existing, Wanted};
use crate::operation::{Failure, KindChange, Plan, Session, unable_member};
use crate::survey::Survey;

/// The target's list with those of the `saved` databases that it can take over.
pub fn of_target(survey: &Survey, wanted: Wanted<'_>, saved: DatabaseSet) -> DatabaseSet {
    let (layout, present) = (&survey.layout, survey.layout.unsharded());
    if !wanted.adopts_unsharded {
        return present;
    }
    let can_change = |db: &u8| {
        let list = present.iter().chain([*db]).collect();
        unable_member(survey, list).is_none()
            && (wanted.data == Some(Existing::Replace)
                || KindChange::to(layout, list).require_empty(survey).is_ok())
    };
    present.iter().chain(saved.iter().filter(can_change)).collect()
}

/// The steps that come after the target was emptied, and before the keys.
pub fn plan(
    session: &mut Session,
    source: &Source,
    wanted: Wanted<'_>,
) -> Result<Plan<'static>, Failure> {
    let saved = source.saved_unsharded();
    if of_target(session.survey(), wanted, saved) != source.unsharded {
        return Err(Failure::passing(
            "The target's databases have changed while the files were read.",
        ));
    }
    KindChange::to(session.layout(), source.unsharded).plan(session, false)
}

/// Fails if the keys may have been written by another list than the one that holds now.
pub fn require_unchanged(session: &Session, source: &Source) -> Result<(), Failure> {
    match session.layout().unsharded() == source.unsharded {
        true => Ok(()),
        false => Err(Failure::passing("The unsharded databases have changed during the restore.")),
    }
}
