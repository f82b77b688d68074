//! The files that one run of `init` is going to write. It must never replace an edited file unasked.

use larder_server::config::folder::PRIVATE;
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

use crate::profile::{Profile, STATE_FILE};

/// The mode of a file without secrets.
pub const PUBLIC: u32 = 0o644;

pub struct Changes {
    /// The profile as it will be.
    pub profile: Profile,
    /// Lines for the operator.
    pub notes: Vec<String>,
    /// The name, the text and the mode of each file.
    files: Vec<(String, String, u32)>,
    overwrites: bool,
}

impl Changes {
    pub fn new(profile: Profile, overwrites: bool) -> Changes {
        Changes { profile, notes: Vec::new(), files: Vec::new(), overwrites }
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.files.iter().map(|(name, ..)| name.as_str())
    }

    /// The text that a file will have.
    pub fn text(&self, name: &str) -> Result<String, String> {
        match self.files.iter().find(|(other, ..)| other == name) {
            Some((_, text, _)) => Ok(text.clone()),
            None => self.profile.read(name)?.ok_or_else(|| self.missing(name)),
        }
    }

    pub fn missing(&self, name: &str) -> String {
        format!(
            "{} is missing or empty. Restore it from a copy of the profile.",
            self.profile.folder.join(name).display()
        )
    }

    /// Writes a file, whatever it holds now.
    pub fn put(&mut self, name: &str, text: String, mode: u32) {
        self.files.push((name.to_owned(), text, mode));
    }

    /// Writes a file that follows from the profile. If the operator has edited it, a changed version is merged into a JSON file, and put
    /// beside any other.
    pub fn generate(&mut self, name: &str, text: String, mode: u32) -> Result<(), String> {
        let digest = sha256(text.as_bytes());
        let before = self.profile.state.generated.insert(name.to_owned(), digest.clone());
        let present_text = self.profile.read(name)?;
        let present = present_text.as_ref().map(|it| sha256(it.as_bytes()));
        if present.as_ref() == Some(&digest) {
            return Ok(());
        }
        let path = self.profile.folder.join(name).display().to_string();
        if present.is_none() || present == before || self.overwrites {
            self.put(name, text, mode);
        } else if before == Some(digest) {
            self.notes.push(format!("Kept {path}, which was edited."));
        } else if let Some(merged) = present_text.and_then(|edited| merge_json(&edited, &text)) {
            self.notes.push(format!("Updated {path}, and kept what you have added to it."));
            // The additions may include passwords.
            self.put(name, merged, PRIVATE);
        } else {
            self.notes.push(format!("Warning: kept {path}, which was edited. Merge {path}.new into it before you go on, or use `larder init --overwrite`."));
            self.put(&format!("{name}.new"), text, mode);
        }
        Ok(())
    }

    /// The state is written last, so that an interrupted update can be repeated.
    pub fn commit(self) -> Result<(), String> {
        let state =
            serde_json::to_string_pretty(&self.profile.state).map_err(|error| error.to_string())?;
        self.files
            .iter()
            .try_for_each(|(name, text, mode)| self.profile.write(name, text, *mode))?;
        self.profile.write(STATE_FILE, &(state + "\n"), PRIVATE)
    }
}

/// Replaces the generated members of an object, and keeps all others. Returns `None` unless both texts are JSON objects.
fn merge_json(edited: &str, generated: &str) -> Option<String> {
    let parse = |text| serde_json::from_str::<Map<String, Value>>(text).ok();
    let mut members = parse(edited)?;
    // It is generated only while there are witnesses.
    members.remove("witnesses");
    members.extend(parse(generated)?);
    Some(format!("{:#}\n", Value::Object(members)))
}

pub fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}
