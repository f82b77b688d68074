//! The folder in which proxies keep what they have learnt.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{env, fs, io};

use larder_server::config::folder::{Draft, PRIVATE};
use sha2::{Digest, Sha256};

#[derive(Clone)]
pub struct StateFolder(PathBuf);

impl StateFolder {
    pub fn new(given: Option<&Path>) -> StateFolder {
        let of_user = || env::home_dir().unwrap_or_else(env::temp_dir).join(".local/state/larder");
        let folder =
            given.map(Path::to_owned).or(env::var_os("STATE_DIRECTORY").map(PathBuf::from));
        StateFolder(folder.unwrap_or_else(of_user))
    }

    /// Several proxies may share the folder, so a name depends on what the file is about.
    pub fn file(&self, subject: &[u8], extension: &str) -> PathBuf {
        let digest = hex::encode(Sha256::digest(subject).split_at(8).0);
        self.0.join(format!("proxy-{digest}.{extension}"))
    }

    /// Replaces a file at once.
    pub fn write(path: &Path, contents: &[u8]) -> io::Result<()> {
        // The threads of a process share the name of the draft.
        static WRITING: Mutex<()> = Mutex::new(());
        let _writing = WRITING.lock();
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let draft = path.with_extension(std::process::id().to_string());
        Draft::write(&draft, PRIVATE, contents)?.commit(path)
    }
}
