//! Where backups are kept: a path in the file system or in a bucket of an S3-compatible store, with the same few operations for
//! both. It must never know what the files hold.

use std::fmt;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use larder_config::folder::{Draft, PRIVATE, sync_parent};
use larder_s3::{Bucket, Upload};

use crate::operation::Failure;

/// What [`Place::replace`] appends to the name of a file while it writes it.
pub(crate) const DRAFT_ENDING: &str = ".new";

/// A file or a folder. In a bucket, a folder is the prefix that its objects share.
#[derive(Clone)]
pub enum Place {
    /// A path of this machine.
    Local(PathBuf),
    /// A path in a bucket.
    Stored {
        /// The connections to the bucket.
        bucket: Bucket,
        /// The name of the bucket.
        name: String,
        /// The path, without a `/` at either end. It is empty for the whole bucket.
        key: String,
    },
}

/// The sorted names in a folder.
#[derive(Default)]
pub(crate) struct Names {
    pub files: Vec<String>,
    /// Links to folders count as files, so that nothing is deleted behind them.
    pub folders: Vec<String>,
}

/// A file that is being written.
pub(crate) enum Sink {
    File(File),
    Upload(Upload),
}

impl Place {
    /// Reads a path or an `s3://BUCKET/PATH`, and for the latter the variables of the environment. `timeout` bounds each
    /// silence of the store.
    ///
    /// # Errors
    /// The URL or a variable is wrong. The text says how.
    pub fn parse(path: &Path, timeout: Duration) -> Result<Place, String> {
        let Some((scheme, rest)) = url_parts(path) else { return Ok(Place::Local(path.into())) };
        if !scheme.eq_ignore_ascii_case("s3") {
            return Err(format!(
                "A backup can't be kept at a {scheme}:// URL. Name a folder, or s3://BUCKET/PATH with the store's address in \
                 AWS_ENDPOINT_URL."
            ));
        }
        let (name, key) = bucket_and_key(rest)?;
        let bucket = Bucket::new(name, &|variable| std::env::var(variable).ok(), timeout);
        let bucket = bucket.map_err(|reason| format!("{reason}."))?;
        Ok(Place::Stored { bucket, name: name.to_owned(), key: key.to_owned() })
    }

    /// Whether a path is meant as a URL.
    #[must_use]
    pub fn is_url(path: &Path) -> bool {
        url_parts(path).is_some()
    }

    pub(crate) fn join(&self, child: &str) -> Place {
        match self {
            Place::Local(path) => Place::Local(path.join(child)),
            Place::Stored { bucket, name, key } => Place::Stored {
                bucket: bucket.clone(),
                name: name.clone(),
                key: prefix(key) + child,
            },
        }
    }

    /// The folder that holds a file, and the file's name there. Links are followed.
    pub(crate) fn split(&self) -> io::Result<(Place, String)> {
        Ok(match self {
            Place::Local(path) => {
                let real = fs::canonicalize(path)?;
                let name = real.file_name().unwrap_or_default().to_string_lossy().into_owned();
                (Place::Local(real.parent().unwrap_or(&real).into()), name)
            }
            Place::Stored { bucket, name, key } => {
                let (folder, file) = key.rsplit_once('/').unwrap_or(("", key));
                let (bucket, name) = (bucket.clone(), name.clone());
                (Place::Stored { bucket, name, key: folder.to_owned() }, file.to_owned())
            }
        })
    }

    /// Whether it is to be read as a folder. In a bucket, only a name that ends with `.rdb` can be a file.
    pub(crate) fn is_folder(&self) -> Result<bool, Failure> {
        match self {
            Place::Local(path) => Ok(path.is_dir()),
            Place::Stored { key, .. } => {
                let is_empty = |names: Names| names.files.is_empty() && names.folders.is_empty();
                Ok(!key.ends_with(".rdb") || !is_empty(self.names()?))
            }
        }
    }

    /// The names in a folder. One that does not exist has none.
    pub(crate) fn names(&self) -> Result<Names, Failure> {
        let list = || -> io::Result<Names> {
            let path = match self {
                Place::Local(path) => path,
                Place::Stored { bucket, key, .. } => {
                    let listing = bucket.list(&prefix(key))?;
                    return Ok(Names { files: listing.objects, folders: listing.folders });
                }
            };
            let mut names = Names::default();
            for entry in unless_missing(fs::read_dir(path))?.into_iter().flatten() {
                let entry = entry?;
                let is_folder = entry.file_type()?.is_dir();
                let list = if is_folder { &mut names.folders } else { &mut names.files };
                list.push(entry.file_name().to_string_lossy().into_owned());
            }
            names.files.sort();
            names.folders.sort();
            Ok(names)
        };
        list().map_err(|error| self.failure("list", &error))
    }

    pub(crate) fn open(&self) -> io::Result<Box<dyn Read>> {
        Ok(match self {
            Place::Local(path) => Box::new(File::open(path)?),
            Place::Stored { bucket, key, .. } => Box::new(bucket.download(key)),
        })
    }

    /// Begins a private file of about the expected size.
    pub(crate) fn create(&self, expected_bytes: u64) -> io::Result<Sink> {
        Ok(match self {
            Place::Local(path) => Sink::File(create_private(path)?),
            Place::Stored { bucket, key, .. } => Sink::Upload(bucket.upload(key, expected_bytes)),
        })
    }

    /// Replaces a small file in one step, after the names of the other files in its folder are on disk.
    pub(crate) fn replace(&self, content: &[u8]) -> io::Result<()> {
        let path = match self {
            Place::Local(path) => path,
            Place::Stored { bucket, key, .. } => return Ok(bucket.put(key, content)?),
        };
        let mut draft = path.clone().into_os_string();
        draft.push(DRAFT_ENDING);
        let draft = Draft::write(Path::new(&draft), PRIVATE, content)?;
        sync_parent(path)?;
        draft.commit(path)
    }

    /// Deletes a file, if it exists.
    pub(crate) fn remove(&self) -> Result<(), Failure> {
        let removed = match self {
            Place::Local(path) => unless_missing(fs::remove_file(path)).map(drop),
            Place::Stored { bucket, key, .. } => bucket.delete(key).map_err(io::Error::from),
        };
        removed.map_err(|error| self.failure("delete", &error))
    }

    /// Creates a private folder, unless it exists.
    pub(crate) fn create_folder(&self) -> Result<(), Failure> {
        let Place::Local(path) = self else { return Ok(()) };
        if path.is_dir() {
            return Ok(());
        }
        let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
        let synced = |()| match sync_parent(path) {
            // A folder can be writable without being readable.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            result => result,
        };
        created.and_then(synced).map_err(|error| self.write_failure(&error))
    }

    pub(crate) fn remove_folder_if_empty(&self) {
        if let Place::Local(path) = self {
            // A folder that holds other files stays.
            let _ = fs::remove_dir(path);
        }
    }

    /// Locks a local folder until the result is dropped; a bucket has no locks. `try_lock` is that of [`File`] for writers, or
    /// the shared one for readers.
    pub(crate) fn lock(
        &self,
        try_lock: fn(&File) -> Result<(), TryLockError>,
    ) -> Result<Option<File>, Failure> {
        let Place::Local(path) = self else { return Ok(None) };
        let handle = File::open(path).map_err(|error| self.failure("read", &error))?;
        match try_lock(&handle) {
            Err(TryLockError::WouldBlock) => {
                Err(Failure::new(format!("Another backup or restore is using {self}."))
                    .advise("Wait until the folder is free, or name another one."))
            }
            // Some network file systems cannot lock a folder.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(Some(handle)),
        }
    }

    /// Aborts the unfinished uploads below this folder whose relative paths are wanted, and returns their number.
    pub(crate) fn abort_uploads(&self, is_wanted: impl Fn(&str) -> bool) -> Result<u64, Failure> {
        let Place::Stored { bucket, key, .. } = self else { return Ok(0) };
        let abort = || -> io::Result<u64> {
            let (prefix, mut count) = (prefix(key), 0);
            for upload in bucket.unfinished(&prefix)? {
                if upload.key.strip_prefix(&prefix).is_some_and(&is_wanted) {
                    bucket.abort(&upload)?;
                    count += 1;
                }
            }
            Ok(count)
        };
        abort().map_err(|error| self.failure("abort the unfinished uploads in", &error))
    }

    /// How many requests to the store have been repeated.
    pub(crate) fn retries(&self) -> u64 {
        match self {
            Place::Local(_) => 0,
            Place::Stored { bucket, .. } => bucket.retries(),
        }
    }

    pub(crate) fn write_failure(&self, error: &io::Error) -> Failure {
        let advice = "Make room or name another folder, and run the command again.";
        self.failure("write", error).or_advise(advice)
    }

    /// An error of this place, with the cure if it is known.
    pub(crate) fn failure(&self, verb: &str, error: &io::Error) -> Failure {
        let failure = Failure::new(format!("Can't {verb} {self}: {error}."));
        match error.get_ref().and_then(|inner| inner.downcast_ref::<larder_s3::Error>()) {
            Some(error) => failure.advise(error.advice()),
            None => failure,
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Local(path) => path.display().fmt(out),
            Place::Stored { name, key, .. } => write!(out, "s3://{name}/{key}"),
        }
    }
}

impl Sink {
    /// Makes the file complete and lasting.
    pub fn finish(self) -> io::Result<()> {
        match self {
            Sink::File(file) => file.sync_all(),
            Sink::Upload(upload) => Ok(upload.finish()?),
        }
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Sink::File(file) => file.write(bytes),
            Sink::Upload(upload) => upload.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn url_parts(path: &Path) -> Option<(&str, &str)> {
    let is_scheme = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    path.to_str()?.split_once("://").filter(|(scheme, _)| is_scheme(scheme))
}

/// The texts do not quote the URL, because it may have keys in it by mistake.
fn bucket_and_key(text: &str) -> Result<(&str, &str), &'static str> {
    let (name, key) = text.split_once('/').unwrap_or((text, ""));
    let key = key.trim_end_matches('/');
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if !name.starts_with(|it: char| it.is_ascii_alphanumeric()) || !name.bytes().all(is_plain) {
        return Err(
            "The URL must have the form s3://BUCKET/PATH. The store's address belongs in AWS_ENDPOINT_URL, and the \
                    keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.",
        );
    }
    // A URL parser or the store would take these for another path.
    let is_unsafe = |part: &str| ["", ".", ".."].contains(&part) || part.contains(char::is_control);
    if !key.is_empty() && key.split('/').any(is_unsafe) {
        return Err(
            "A path in a bucket must not contain //, control characters, or the names . and ..",
        );
    }
    Ok((name, key))
}

/// What the keys in a folder begin with.
fn prefix(key: &str) -> String {
    if key.is_empty() { String::new() } else { format!("{key}/") }
}

fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(PRIVATE).open(path)
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_a_bucket_and_one_path_in_it() {
        assert_eq!(bucket_and_key("b"), Ok(("b", "")));
        assert_eq!(bucket_and_key("b.c/"), Ok(("b.c", "")));
        assert_eq!(bucket_and_key("b/x y/ü/"), Ok(("b", "x y/ü")));
        for wrong in ["", "/x", "../x", "host:9000/b", "key:secret@b", "b//x", "b/x/../y", "b/\n"] {
            assert!(bucket_and_key(wrong).is_err(), "{wrong}");
        }
        assert!(!Place::is_url(Path::new("backups/s3://x")));
        assert!(Place::parse(Path::new("gs://b/x"), Duration::ZERO).is_err());
    }
}
