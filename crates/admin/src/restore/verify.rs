//! `larder check` for a backup: reads it as a restore would. It must never know servers.

use super::scope::Scope;
use super::source::Source;
use crate::backup::{Place, age, counted, now};
use crate::operation::Failure;

/// Verifies the newest complete backup in a folder, or plain RDB files. Returns a line that describes them, followed by warnings.
///
/// # Errors
/// A file is missing, damaged or unreadable.
pub fn verify(place: &Place, progress: &mut dyn FnMut(&str)) -> Result<String, Failure> {
    let places = std::slice::from_ref(place);
    let source = Source::verify((places, None), Scope::default(), now(), &|saved| saved, progress)?;
    let head = match source.backups.first() {
        Some(backup) => format!(
            "{}: sound. A backup that is {} old, with {}",
            backup.folder,
            age::of(&backup.manifest),
            backup.manifest.contents()
        ),
        None => {
            let files = counted(source.files() as u64, "RDB file");
            format!("{place}: sound. {files} with {}", counted(source.keys, "key"))
        }
    };
    Ok(source.warnings.iter().fold(head, |text, warning| format!("{text}\nWarning: {warning}")))
}
