//! The backups in one folder: the one that lies directly in it, and those that `--keep` has put into subfolders. It finds the
//! newest, and deletes old ones and leftovers. It must never delete a file that a backup has not written.
//!
//! A backup is complete exactly while its manifest exists. So the manifest is written last, and deleted first.

use std::fs::File;
use std::io::Read;
use std::num::NonZeroUsize;

use larder_base::sort::CompactSort;

use super::manifest::{self, Manifest};
use super::origin::{Origin, Shortfall};
use super::place::{DRAFT_ENDING, Names, Place};
use crate::operation::Failure;

/// Far more than the manifest of 16,384 shards and thousands of users takes.
const MANIFEST_BYTES_MAX: u64 = 64 << 20;
/// The name of a subfolder, with a zero for each digit.
const NAME_SHAPE: &str = "backup-00000000T000000.000Z";

/// One backup in a folder, or what an interrupted run has left of one.
pub struct Member {
    pub folder: Place,
    /// Its [`name`], which orders the members by time.
    pub name: String,
    /// Whether it lies directly in the folder.
    pub is_top: bool,
}

/// What the folder of a backup holds.
pub enum State {
    Complete(Manifest),
    /// Files of a backup, and no manifest.
    Incomplete,
    /// No file of a backup.
    Empty,
    /// A manifest that is damaged or of a later version, with the reason.
    Unknown(String),
}

/// The subfolder for a backup that began at this time, in UTC.
pub fn name(created_ms: i64) -> String {
    let time = jiff::Timestamp::from_millisecond(created_ms).unwrap_or_default();
    format!("backup-{}.{:03}Z", time.strftime("%Y%m%dT%H%M%S"), time.subsec_millisecond())
}

fn is_name(text: &str) -> bool {
    let shape = text.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte });
    shape.eq(NAME_SHAPE.bytes())
}

fn is_draft(file: &str) -> bool {
    file.strip_suffix(DRAFT_ENDING) == Some(manifest::FILE_NAME)
}

/// Reads the manifest of a folder that has these names in it.
pub fn state(folder: &Place, names: &Names) -> Result<State, Failure> {
    if names.files.iter().all(|file| file != manifest::FILE_NAME) {
        let has_shards = names.files.iter().any(|file| manifest::is_shard_file(file));
        return Ok(if has_shards { State::Incomplete } else { State::Empty });
    }
    let (file, mut text) = (folder.join(manifest::FILE_NAME), Vec::new());
    let read = file.open().and_then(|it| it.take(MANIFEST_BYTES_MAX).read_to_end(&mut text));
    read.map_err(|error| file.failure("read", &error))?;
    Ok(Manifest::parse(&text).map_or_else(State::Unknown, State::Complete))
}

/// The failure for a folder in the state [`State::Unknown`].
pub fn unusable(folder: &Place, reason: &str) -> Failure {
    Failure::new(format!("Can't use {}: {reason}.", folder.join(manifest::FILE_NAME)))
}

/// The members of a folder, newest first.
pub fn members(folder: &Place, names: &Names) -> Result<Vec<Member>, Failure> {
    let member =
        |name: &String| Member { folder: folder.join(name), name: name.clone(), is_top: false };
    let mut members: Vec<_> = names.folders.iter().filter(|it| is_name(it)).map(member).collect();
    match state(folder, names)? {
        State::Complete(top) => {
            members.push(Member {
                folder: folder.clone(),
                name: name(top.created_ms),
                is_top: true,
            });
        }
        State::Unknown(reason) => return Err(unusable(folder, &reason)),
        State::Incomplete | State::Empty => {}
    }
    members.compact_sort_by(|a, b| b.name.cmp(&a.name));
    Ok(members)
}

impl Member {
    pub fn state(&self) -> Result<State, Failure> {
        state(&self.folder, &self.folder.names()?)
    }

    /// The caller holds the lock of the whole folder, but a restore may have named the subfolder itself.
    fn delete(&self) -> Result<(), Failure> {
        let _lock = if self.is_top { None } else { self.folder.lock(File::try_lock)? };
        self.folder.join(manifest::FILE_NAME).remove()?;
        remove_shard_files(&self.folder, |_| true)?;
        if !self.is_top {
            self.folder.remove_folder_if_empty();
        }
        Ok(())
    }
}

/// Deletes the chosen snapshots in a folder, and an unfinished manifest.
pub fn remove_shard_files(folder: &Place, is_chosen: impl Fn(&str) -> bool) -> Result<(), Failure> {
    let is_ours =
        |file: &&String| is_draft(file) || manifest::is_shard_file(file) && is_chosen(file);
    folder.names()?.files.iter().filter(is_ours).try_for_each(|file| folder.join(file).remove())
}

/// Deletes the subfolders of interrupted runs that began before this time, and returns their number.
pub fn remove_incomplete(folder: &Place, before_ms: i64) -> Result<u64, Failure> {
    let (limit, mut count) = (name(before_ms), 0);
    for member in members(folder, &folder.names()?)? {
        if !member.is_top && member.name < limit {
            match member.state()? {
                State::Incomplete => {
                    member.delete()?;
                    count += 1;
                }
                State::Empty => member.folder.remove_folder_if_empty(),
                State::Complete(_) | State::Unknown(_) => {}
            }
        }
    }
    Ok(count)
}

/// Aborts the uploads of interrupted runs that began before this time, and returns their number.
pub fn abort_uploads(folder: &Place, before_ms: i64) -> Result<u64, Failure> {
    folder.abort_uploads(|path| {
        let file = path.split_once('/').filter(|(first, _)| is_name(first)).map_or(path, |it| it.1);
        manifest::shard_time(file).is_some_and(|time| time < before_ms)
    })
}

/// Keeps the new backup and the newest others of its origin, `keep` in all, and deletes the rest of those. One more stays if it is the
/// last one from before the source, or one of its shards, was emptied. Reports each step to `note`.
pub fn prune(
    folder: &Place,
    (origin, new): (&Origin, &Manifest),
    keep: NonZeroUsize,
    note: &mut dyn FnMut(&str),
) -> Result<(), Failure> {
    let (own, mut kept) = (name(new.created_ms), vec![new.clone()]);
    for member in members(folder, &folder.names()?)?.iter().filter(|member| member.name != own) {
        match member.state()? {
            State::Complete(other) if !origin.has_made(&other) => {
                note(&format!(
                    "The backup in {} is of another cluster or server, and stays.",
                    member.folder
                ));
            }
            State::Complete(older) if kept.len() < keep.get() => kept.push(older),
            State::Complete(older) => match Shortfall::of(&kept, &older) {
                Some(lost) => {
                    note(&format!(
                        "The backup in {} stays, because it has {} and no newer one has more than {}.",
                        member.folder,
                        lost.describe(lost.older_keys),
                        lost.keys
                    ));
                    kept.push(older);
                }
                None => {
                    member.delete()?;
                    note(&format!("Deleted the older backup in {}.", member.folder));
                }
            },
            State::Unknown(reason) => {
                note(&format!("{} That folder stays.", unusable(&member.folder, &reason)));
            }
            State::Incomplete | State::Empty => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_show_the_time_and_only_our_own_are_recognised() {
        assert_eq!(name(1_700_000_000_042), "backup-20231114T221320.042Z");
        assert!(is_name(&name(0)) && is_name(&name(i64::MAX)));
        for other in ["backup-monday", "backup-20231114T221320.042Z.old", "backup-20231114T221320Z"]
        {
            assert!(!is_name(other), "{other}");
        }
    }
}
