//! Adds a group to the option `key-groups`, or removes one, and leaves the other groups as they are.

use larder_config::key_groups::{KeyGroups, OPTION};

use super::{Change, lock, plan_changes, present_values};
use crate::operation::failure::Failure;
use crate::operation::session::{Outcome, Session};

/// Adds a group on all nodes, or further prefixes to the group of this name.
///
/// # Errors
/// The rules are wrong or conflict with a present group, the nodes differ in their groups, or the change fails.
pub fn add_key_group(
    session: &mut Session,
    name: &str,
    rules: &[&str],
) -> Result<Outcome, Failure> {
    edit(session, |groups| {
        groups.clone().with(name, rules).map_err(|reason| {
            Failure::new(format!("The group cannot be added: {reason}."))
                .advise(format!("The present groups are '{groups}'."))
        })
    })
}

/// Removes groups on all nodes. An unknown name is skipped, so that an interrupted command can be repeated.
///
/// # Errors
/// The nodes differ in their groups, or the change fails.
pub fn remove_key_groups(session: &mut Session, names: &[String]) -> Result<Outcome, Failure> {
    let mut notes = Vec::new();
    let outcome = edit(session, |groups| {
        let mut rest = groups.clone();
        for name in names.iter().filter(|name| !rest.remove(name)) {
            notes.push(format!("There is no group {name}. The groups were '{groups}'."));
        }
        Ok(rest)
    });
    notes.iter().for_each(|note| session.operator.note(note));
    outcome
}

fn edit(
    session: &mut Session,
    change: impl FnOnce(&KeyGroups) -> Result<KeyGroups, Failure>,
) -> Result<Outcome, Failure> {
    lock(session)?;
    let values = present_values(session, OPTION)?;
    let [value] = values.as_slice() else {
        // Any choice among them would remove a group from some node.
        let problem = format!("The nodes differ in {OPTION}: '{}'.", values.join("' or '"));
        return Err(Failure::new(problem)
            .advise("Give all nodes one value with `larder cluster config set`."));
    };
    let present = KeyGroups::parse(value).map_err(|reason| {
        Failure::new(format!("This program cannot read the nodes' {OPTION}: {reason}."))
            .advise("Use the release of larder that the nodes run.")
    })?;
    let wanted = change(&present)?;
    if wanted == present {
        return Ok(Outcome::NothingToDo);
    }
    let change = Change::SetOption { name: OPTION.to_owned(), value: wanted.to_string() };
    let plan = plan_changes(session, &[change])?;
    session.execute(&plan)
}
