//! Temporary folders for the files of a test.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::failure::{print_end_on_failure, remember_panics};

/// A new folder that is removed when it is dropped. If the test fails, the end of its file `log` is printed first.
pub struct Folder(pub PathBuf);

#[allow(clippy::expect_used, reason = "a test without its files has failed")]
impl Folder {
    /// Creates one with `name` in its path.
    ///
    /// # Panics
    ///
    /// If the folder of temporary files is not writable.
    pub fn new(name: &str) -> Folder {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        remember_panics();
        let (process, number) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let path = std::env::temp_dir().join(format!("larder-{name}-{process}-{number}"));
        // A killed process with the same id may have left its files here.
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).expect("a temporary folder");
        Folder(path)
    }

    /// Writes a file and returns its path.
    ///
    /// # Panics
    ///
    /// If the file cannot be written.
    pub fn file(&self, name: &str, text: &str) -> String {
        let path = self.path(name);
        fs::write(&path, text).expect("a temporary file");
        path.display().to_string()
    }

    /// The path of a file in the folder.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

impl AsRef<Path> for Folder {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        print_end_on_failure(&self.path("log"));
        let _ = fs::remove_dir_all(&self.0);
    }
}
