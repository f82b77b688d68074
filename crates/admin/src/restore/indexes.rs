//! Gives the target of a restore the search indexes of the backup. It must never delete a key.

use super::source::Source;
use super::{Existing, connection};
use crate::indexes::{Indexes, names};
use crate::operation::{Failure, Plan, Session, Task};

/// The step that creates the indexes, and drops others if the target is replaced.
pub fn plan<'a>(
    session: &mut Session,
    source: &'a Source,
    existing: Existing,
) -> Result<Plan<'a>, Failure> {
    let (wanted, mut plan) = (&source.indexes, Plan::default());
    let replaces = existing == Existing::Replace;
    if wanted.is_empty() && !replaces {
        return Ok(plan);
    }
    let listed = names(wanted).join(", ");
    let held = match held(session) {
        Ok(Some(held)) => held,
        // A user without rights to search can still restore a backup that has no index.
        Ok(None) | Err(_) if wanted.is_empty() => return Ok(plan),
        Ok(None) => {
            plan.warnings.push(format!(
                "The target cannot search, so these indexes are left out: {listed}."
            ));
            return Ok(plan);
        }
        Err(failure) => return Err(failure),
    };
    if let Some(other) = held.conflict(wanted).filter(|_| existing == Existing::Refuse) {
        let name = other.name.escape_ascii();
        return Err(Failure::new(format!("The target holds other data: its search index {name} differs."))
            .advise("Add --replace to delete all of its data first, or --merge to overwrite only what has the same name."));
    }
    let text = match (wanted.is_empty(), replaces && !held.definitions.is_empty()) {
        (true, false) => return Ok(plan),
        (true, true) => "Drop the search indexes of the target".to_owned(),
        (false, true) => format!("Replace the search indexes of the target by these: {listed}"),
        (false, false) => format!("Create these search indexes: {listed}"),
    };
    plan.tasks.push(Task::new(text, move |session| {
        // The flush of a single server has dropped its indexes since the plan was made.
        let changes = self::held(session)?.unwrap_or_default().changes(wanted, |_| replaces);
        let address = primary(session)?;
        changes
            .iter()
            .try_for_each(|words| connection(session, &address)?.call(words).map(drop))?;
        Ok(())
    }));
    Ok(plan)
}

fn primary(session: &Session) -> Result<crate::Address, Failure> {
    let address = session.layout().owners().next().map(|owner| owner.address.clone());
    address.ok_or_else(|| Failure::passing("The target has no primary."))
}

fn held(session: &mut Session) -> Result<Option<Indexes>, Failure> {
    let address = primary(session)?;
    Ok(Indexes::read(connection(session, &address)?)?)
}
