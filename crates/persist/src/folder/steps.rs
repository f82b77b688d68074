//! Renames and deletes the files of a data folder. Each step is on disk before the next one begins. It must never decide.

use std::io;

use super::decision::{Part, Step};
use super::{Folder, unloaded_name};
use crate::aof::set::read_manifest;
use crate::disk::{Entry, Tree, replace};

impl<D: Tree> Folder<'_, D> {
    /// Takes a step, and returns the name under which it has set data aside, if it has. `new` is the temporary name of a new snapshot.
    ///
    /// # Errors
    /// Those of the disk. The steps that follow must not be taken then.
    pub fn carry_out(&self, step: Step, new: Option<&str>) -> io::Result<Option<String>> {
        let aside = self.change_names(step, new)?;
        self.disk.sync_folder()?;
        Ok(aside)
    }

    /// The same without waiting for the disk, so the step survives only a crash of the process.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn change_names(&self, step: Step, new: Option<&str>) -> io::Result<Option<String>> {
        let disk = &self.disk;
        match step {
            Step::SetAside(Part::Snapshot) => return self.set_aside(self.snapshot).map(Some),
            Step::SetAside(Part::Aof) => {
                return self.aof_name().map(|name| self.set_aside(name)).transpose();
            }
            Step::SetAsideBroken => {
                return self.set_aside(self.aof_name().unwrap_or(self.aof_folder)).map(Some);
            }
            Step::KeepSnapshot => {
                let copy = self.free_name(self.snapshot)?;
                disk.link_into(self.snapshot, disk, &copy)?;
                return Ok(Some(copy));
            }
            Step::AdoptSingleAof => {
                let folder = disk.subfolder(self.aof_folder);
                disk.create_folder(self.aof_folder)?;
                disk.move_to(self.aof_file, &folder, self.aof_file)?;
                folder.sync_folder()?;
            }
            Step::Install => {
                let Some(new) = new else {
                    unreachable!("only an event with a new snapshot installs one")
                };
                disk.rename(new, self.snapshot)?;
            }
            Step::Displace => disk.rename(self.snapshot, &self.displaced_name())?,
            Step::Reinstate => disk.rename(&self.displaced_name(), self.snapshot)?,
            Step::DeleteDisplaced => disk.remove(&self.displaced_name())?,
            Step::DeleteRestartSnapshot => disk.remove(self.snapshot)?,
            Step::ForgetNeedsSync => disk.remove(&self.needs_sync_name())?,
        }
        Ok(None)
    }

    /// Notes for the next start that this replica lacks a write which it could not run.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn note_needs_sync(&self) -> io::Result<()> {
        self.disk.create(&self.needs_sync_name())?;
        self.disk.sync_folder()
    }

    /// Copies the AOF by hard links, which takes no time, and replaces the folder `target` with that copy.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn copy_aof(&self, target: &str, has_checksums: bool) -> io::Result<()> {
        let source = self.disk.subfolder(self.aof_folder);
        let manifest = read_manifest(&source, self.aof_file).map_err(io::Error::other)?;
        let mut manifest = manifest.ok_or(io::ErrorKind::NotFound)?;
        manifest.history.clear();
        let draft_name = format!("{target}.tmp");
        let draft = self.disk.subfolder(&draft_name);
        self.disk.remove_folder(&draft_name)?;
        self.disk.create_folder(&draft_name)?;
        for file in manifest.base.iter().chain(&manifest.increments) {
            let name = str::from_utf8(&file.name).map_err(io::Error::other)?;
            source.link_into(name, &draft, name)?;
        }
        replace(&draft, &self.manifest_name(), &manifest.render(has_checksums))?;
        self.disk.remove_folder(target)?;
        self.disk.rename(&draft_name, target)?;
        self.disk.sync_folder()
    }

    fn set_aside(&self, name: &str) -> io::Result<String> {
        // The next AOF would be created on another disk than the operator has chosen.
        if self.disk.entry(name)? == Some(Entry::LinkedFolder) {
            return Err(io::Error::other("it is a symbolic link"));
        }
        let target = self.free_name(name)?;
        self.disk.rename(name, &target)?;
        Ok(target)
    }

    /// An earlier copy is never replaced, because it may be the last one of its data.
    fn free_name(&self, name: &str) -> io::Result<String> {
        let mut number = 1;
        while self.disk.entry(&unloaded_name(name, number))?.is_some() {
            number += 1;
        }
        Ok(unloaded_name(name, number))
    }
}
