//! A queue of byte strings in a temporary file, for what has to be received before it can be used. The file has no name, so
//! nothing stays behind. It must never know what the strings mean.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::atomic::{AtomicU64, Ordering};

use larder_admin::operation::Failure;

use crate::stop::{Result, Stop};

#[derive(Default)]
pub struct Spool {
    /// Created for the first string.
    file: Option<File>,
    lengths: VecDeque<usize>,
    read: u64,
}

impl Spool {
    pub fn push(&mut self, bytes: &[u8]) -> Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(create().map_err(no_room)?),
        };
        file.write_all(bytes).map_err(no_room)?;
        self.lengths.push_back(bytes.len());
        Ok(())
    }

    /// Shows all strings, and keeps them.
    pub fn visit(&mut self, mut see: impl FnMut(&[u8])) -> Result<()> {
        let before = (self.lengths.clone(), self.read);
        while let Some(bytes) = self.pop()? {
            see(&bytes);
        }
        (self.lengths, self.read) = before;
        Ok(())
    }

    pub fn pop(&mut self) -> Result<Option<Vec<u8>>> {
        let (Some(file), Some(len)) = (&self.file, self.lengths.pop_front()) else {
            return Ok(None);
        };
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, self.read).map_err(no_room)?;
        self.read += len as u64;
        Ok(Some(bytes))
    }
}

fn create() -> io::Result<File> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let path = std::env::temp_dir().join(format!("larder-import-{}-{number}", std::process::id()));
    let file =
        OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path).map(|()| file)
}

fn no_room(error: io::Error) -> Stop {
    Failure::new(format!("A temporary file cannot be used: {error}."))
        .advise("Set TMPDIR to a writable folder with room for the largest stream, or for the names of memcached's items.")
        .into()
}
