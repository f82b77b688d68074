//! Gives the target of a restore the search indexes of the backup. It must never delete a key.

use super::source::Source;
use super::{Existing, connection};
use crate::indexes::{Indexes, leave_out_temporary, names};
use crate::operation::{Failure, Plan, Session, Task};

/// The step that creates the indexes, and drops others if the target is replaced.
pub fn plan(
    session: &mut Session,
    source: &Source,
    existing: Existing,
) -> Result<Plan<'static>, Failure> {
    let (mut wanted, mut plan) = (source.indexes.clone(), Plan::default());
    // The files of a cluster's nodes hold no indexes, so only a backup can say that there were none.
    let is_known = !source.backups.is_empty() || !wanted.is_empty();
    let replaces = existing == Existing::Replace && (is_known || session.layout().is_standalone);
    if wanted.is_empty() && !replaces {
        return Ok(plan);
    }
    let unable = unable_node(session);
    let held = match if unable.is_some() { Ok(None) } else { held(session) } {
        Ok(Some(held)) => held,
        // A user without rights to search can still restore a backup that has no index.
        Ok(None) | Err(_) if wanted.is_empty() => return Ok(plan),
        Ok(None) => {
            let subject = unable.map_or("The target".to_owned(), |name| format!("Node {name}"));
            let listed = names(&wanted).join(", ");
            plan.warnings
                .push(format!("{subject} cannot search, so these indexes are left out: {listed}."));
            return Ok(plan);
        }
        Err(failure) => return Err(failure),
    };
    if !session.layout().is_standalone && !held.are_foreign {
        plan.warnings.extend(leave_out_temporary(&mut wanted));
    }
    let listed = names(&wanted).join(", ");
    if let Some(other) = held.conflict(&wanted).filter(|_| existing == Existing::Refuse) {
        let name = other.name.escape_ascii();
        return Err(Failure::new(format!(
            "The target holds other data: its search index {name} differs."
        ))
        .advise(source.scope.ways_to_overwrite()));
    }
    let text = match (wanted.is_empty(), replaces && !held.definitions.is_empty()) {
        (true, false) => return Ok(plan),
        (true, true) => "Drop the search indexes of the target".to_owned(),
        (false, true) => format!("Replace the search indexes of the target by these: {listed}"),
        (false, false) => format!("Create these search indexes: {listed}"),
    };
    plan.tasks.push(Task::new(text, move |session| {
        // The flush of a single server has dropped its indexes since the plan was made.
        let changes = self::held(session)?.unwrap_or_default().changes(&wanted, |_| replaces);
        let address = primary(session)?;
        changes
            .iter()
            .try_for_each(|words| connection(session, &address)?.call(words).map(drop))?;
        Ok(())
    }));
    Ok(plan)
}

/// A member without search, for whose sake a cluster would refuse every index.
fn unable_node(session: &Session) -> Option<String> {
    let (survey, layout) = (session.survey(), session.layout());
    let mut ids = layout.nodes.iter().map(|node| node.id).filter(|_| !layout.is_standalone);
    let id = ids.find(|id| survey.info(*id).is_some_and(|info| !info.has_module("search")))?;
    Some(layout.name(id))
}

fn primary(session: &Session) -> Result<crate::Address, Failure> {
    let address = session.layout().owners().next().map(|owner| owner.address.clone());
    address.ok_or_else(|| Failure::passing("The target has no primary."))
}

fn held(session: &mut Session) -> Result<Option<Indexes>, Failure> {
    let address = primary(session)?;
    Ok(Indexes::read(connection(session, &address)?)?)
}
