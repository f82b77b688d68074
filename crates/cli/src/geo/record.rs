//! regions.json in a profile: the group that the profile is a region of. It holds no secret.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::profile::Profile;

const FILE: &str = "regions.json";

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The name of this region.
    pub name: String,
    /// The addresses that other regions dial, unless they dial the profile's machines.
    pub addresses: Vec<String>,
    pub others: Vec<Other>,
    /// The CAs of this profile that all other regions have received.
    pub sent_cas: Vec<String>,
}

/// Another region of the group.
#[derive(Deserialize, Serialize)]
pub struct Other {
    pub name: String,
    /// Where its profile was when the group last changed.
    pub folder: PathBuf,
}

impl Record {
    /// Returns `None` if the profile is no region.
    pub fn read(profile: &Profile) -> Result<Option<Record>, String> {
        let damaged = |error| {
            let path = profile.folder.join(FILE);
            format!("{} is damaged: {error}. Restore it from a copy.", path.display())
        };
        profile.read(FILE)?.map(|text| serde_json::from_str(&text).map_err(damaged)).transpose()
    }

    pub fn write(&self, profile: &Profile) -> Result<(), String> {
        let text = serde_json::to_string_pretty(self).map_err(|error| error.to_string())?;
        profile.write(FILE, &(text + "\n"), 0o644)
    }

    pub fn remove(profile: &Profile) -> Result<(), String> {
        let path = profile.folder.join(FILE);
        std::fs::remove_file(&path)
            .map_err(|error| format!("Can't remove {}: {error}", path.display()))
    }
}

/// The certificates of a PEM file, each as one word of `tls-region-ca`.
pub fn ca_words(pem: &str) -> Vec<String> {
    let sections = pem.split("-----BEGIN CERTIFICATE-----").skip(1);
    let bodies = sections.filter_map(|section| section.split_once("-----END"));
    bodies.map(|(body, _)| body.split_whitespace().collect()).collect()
}
