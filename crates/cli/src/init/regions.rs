//! What `init` says to the operator of a profile that is a region. The other regions must trust a new CA before any node shows a
//! certificate from it.

use super::arguments::{Arguments, CaStep};
use super::changes::Changes;
use crate::geo::record::{Record, ca_words};
use crate::profile::{CA_FILE, DECLARATION_FILE};

/// Adds a note if the other regions need to learn of this run's changes.
pub fn advise(changes: &mut Changes, arguments: &Arguments) -> Result<(), String> {
    let Some(record) = Record::read(&changes.profile)? else { return Ok(()) };
    let names: Vec<&str> = record.others.iter().map(|other| other.name.as_str()).collect();
    let folders = record.others.iter().map(|other| &other.folder);
    let flags = std::iter::once(&arguments.folder).chain(folders).map(|it| super::shell_word(it));
    let (names, flags) = (names.join(", "), flags.collect::<Vec<_>>().join(" --profile "));
    let command = format!("\n    larder geo refresh --profile {flags}");
    let is_new = ca_words(&changes.text(CA_FILE)?).iter().any(|it| !record.sent_cas.contains(it));
    if is_new && arguments.rotate_ca == Some(CaStep::Issue) {
        return Err(format!(
            "The other regions ({names}) do not trust the new CA yet, so their links would end. First run:{command}"
        ));
    }
    let has_changed = changes.names().any(|name| name == CA_FILE || name == DECLARATION_FILE);
    if is_new {
        changes.notes.push(format!(
            "The other regions ({names}) need the new CA before any node gets a certificate from it. Run:{command}"
        ));
    } else if has_changed {
        changes.notes.push(format!(
            "After the steps below, give the other regions ({names}) the present machines and CAs:{command}"
        ));
    }
    Ok(())
}
