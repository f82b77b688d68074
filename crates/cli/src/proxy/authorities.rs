//! The CAs that a proxy has learnt from its nodes, so that it outlives a rotation of the CA without new files. They are stored under a
//! name that depends on the given file, so a changed file overrides them.

use std::fs;
use std::path::{Path, PathBuf};

use larder_net::TlsConfig;

use super::state::StateFolder;

pub struct Authorities {
    given: PathBuf,
    learnt: PathBuf,
}

impl Authorities {
    pub fn new(given: PathBuf, state: &StateFolder) -> Authorities {
        // A file that cannot be read is reported when it is used.
        let learnt = state.file(&fs::read(&given).unwrap_or_default(), "crt");
        Authorities { given, learnt }
    }

    pub fn read(&self) -> Result<TlsConfig, String> {
        let read = |path: &Path| TlsConfig::to_connect(path, None);
        read(&self.learnt).or_else(|_| read(&self.given))
    }

    /// Takes the CAs of a node whose certificate has been verified. They replace the former ones, so a retired CA goes.
    pub fn learn(&self, pem: &[u8]) -> Result<(), String> {
        if pem.is_empty() || fs::read(&self.learnt).is_ok_and(|known| known == pem) {
            return Ok(());
        }
        StateFolder::write(&self.learnt, pem).map_err(|error| {
            format!(
                "Can't remember the cluster's CAs in {}: {error}. A rotation of the CA then needs a new copy of the folder. Choose another --dir.",
                self.learnt.display()
            )
        })
    }
}
