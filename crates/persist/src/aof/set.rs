//! The files of a log in their folder: which there are, in what order they change so that at every moment,
//! power cuts included, they make up one whole log, and what is done when the disk fails. One owner changes
//! them. It knows no command, no clock and no thread; how often what is written is forced to disk, the owner
//! decides.
//!
//! The owner hands over bytes with *marks*, growing numbers of its own (offsets of the journal): a mark is
//! lasting once everything up to it is on disk, and after a failure [`LogSet::mend`] says from which mark
//! on it must hand over again.
//!
//! Each file is completely on disk before the manifest names the next one. `trial` tests this.

mod increment;

use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom, Write};

use self::increment::{Current, Health, Point};
use super::log::{ANCESTRY, checksum_line, place_line};
use super::manifest::{LogFile, Manifest, ManifestError, SEQ_MAX};
use super::scan::Scan;
use crate::crc64::Crc64;
use crate::disk::{Disk, DiskWriter, is_disk_full, replace};
use crate::limits::MANIFEST_BYTES_MAX;

/// Bytes gathered before they are written.
const GATHER_BYTES: usize = 256 << 10;
/// How the names of files begin that are not finished.
pub const TEMPORARY: &str = "temp-rewriteaof-";

/// Why the files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SetError {
    /// The disk fails.
    #[error("{0}: {1}")]
    Io(String, io::Error),
    /// The manifest is wrong.
    #[error("{0}: {1}")]
    Manifest(String, ManifestError),
}

/// A sync that the owner runs by itself, while it goes on writing.
#[derive(Debug)]
pub struct RunningSync(Point);

/// The files of one AOF and their manifest.
pub struct LogSet<D: Disk> {
    disk: D,
    /// `appendfilename`.
    prefix: String,
    /// As it is on disk, but see `strays`.
    manifest: Manifest,
    /// Files that the manifest on disk may name: writing one that did failed in the end.
    strays: Vec<LogFile>,
    /// The highest numbers in use.
    numbers: [u64; 2],
    current: Option<Current<D::Writer>>,
    /// Notes of checksums are written, beginning with what follows from this number.
    seed: Option<u64>,
    /// Bytes gathered before they are written.
    gather: usize,
}

fn manifest_name(prefix: &str) -> String {
    format!("{prefix}.manifest")
}

/// An empty file that exists while the first AOF of a folder has files but no manifest yet. Without it, such files have lost theirs.
pub fn unfinished_name(prefix: &str) -> String {
    format!("temp-{prefix}.unfinished")
}

/// The size of a file.
///
/// # Errors
/// Those of the disk.
pub fn size_of_file<D: Disk>(disk: &D, name: &[u8]) -> io::Result<u64> {
    disk.read(str::from_utf8(name).map_err(io::Error::other)?)?.seek(SeekFrom::End(0))
}

/// What the manifest in the folder says, if there is one. Nothing changes: who asks need not own the files.
///
/// # Errors
/// If it cannot be read, or is wrong.
pub fn read_manifest<D: Disk>(disk: &D, prefix: &str) -> Result<Option<Manifest>, SetError> {
    let name = manifest_name(prefix);
    let fail = |error| SetError::Io(name.clone(), error);
    let source = match disk.read(&name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        source => source.map_err(fail)?,
    };
    let mut text = Vec::new();
    source.take(MANIFEST_BYTES_MAX as u64 + 1).read_to_end(&mut text).map_err(fail)?;
    let manifest = Manifest::parse(&text);
    manifest.map(Some).map_err(|error| SetError::Manifest(name, error))
}

impl<D: Disk> LogSet<D> {
    /// The AOF that is in the folder, if there is one. A file that bears the bare name is a log of the time
    /// before manifests, and becomes the base. `seed`: notes of checksums are to be written.
    ///
    /// # Errors
    /// If the folder cannot be read, or its manifest is wrong.
    pub fn open(disk: D, prefix: &str, seed: Option<u64>) -> Result<Option<LogSet<D>>, SetError> {
        let mut set = LogSet::fresh(disk, prefix, seed)?;
        let name = manifest_name(prefix);
        let fail = |error| SetError::Io(name.clone(), error);
        // A name that we see must not be gone after the next power cut.
        set.disk.sync_folder().map_err(fail)?;
        let names = set.disk.list().map_err(fail)?;
        let beside = format!("temp-{name}");
        for left in names.iter().filter(|name| name.starts_with(TEMPORARY) || **name == beside) {
            // It is in nobody's way.
            let _ = set.disk.remove(left);
        }
        if let Some(manifest) = read_manifest(&set.disk, prefix)? {
            set.manifest = manifest;
            if names.contains(&unfinished_name(prefix)) {
                set.disk.remove(&unfinished_name(prefix)).map_err(fail)?;
            }
        } else if names.iter().any(|name| name == prefix) {
            let base = LogFile { name: prefix.as_bytes().to_vec(), seq: 1 };
            set.write_manifest(Manifest { base: Some(base), ..Manifest::default() })
                .map_err(fail)?;
        } else {
            return Ok(None);
        }
        let Manifest { base, increments, history, .. } = &set.manifest;
        let [bases, others] = &mut set.numbers;
        let highest = |files: &mut dyn Iterator<Item = &LogFile>| files.map(|file| file.seq).max();
        *bases = highest(&mut base.iter().chain(history)).unwrap_or(0);
        *others = highest(&mut increments.iter().chain(history)).unwrap_or(0);
        Ok(Some(set))
    }

    /// A log that does not exist yet. Files that look like parts of one stay untouched: numbers begin behind theirs.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub fn fresh(disk: D, prefix: &str, seed: Option<u64>) -> Result<LogSet<D>, SetError> {
        let names = disk.list().map_err(|error| SetError::Io(prefix.to_owned(), error))?;
        let number = |name: &String| {
            let (number, _) = name.strip_prefix(prefix)?.strip_prefix('.')?.split_once('.')?;
            number.parse::<u64>().ok().filter(|number| *number < SEQ_MAX)
        };
        let highest = names.iter().filter_map(number).max().unwrap_or(0);
        Ok(LogSet {
            disk,
            prefix: prefix.to_owned(),
            manifest: Manifest::default(),
            strays: Vec::new(),
            numbers: [highest; 2],
            current: None,
            seed,
            gather: GATHER_BYTES,
        })
    }

    /// Writes as soon as so many bytes were handed over; 256 KiB if nobody says.
    pub fn write_every(&mut self, bytes: usize) {
        self.gather = bytes;
    }

    /// Its disk.
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// The files to be loaded, in order.
    ///
    /// # Errors
    /// If a name is no text.
    pub fn files(&self) -> io::Result<Vec<String>> {
        self.manifest.base.iter().chain(&self.manifest.increments).map(name_of).collect()
    }

    /// What the manifest says.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Goes on writing after a start: the last file is cut where the scan says, and what is there is forced to
    /// disk, so that `mark` is lasting. `scan` is `None` if there is no increment, and `cut` names a file to be
    /// cut that is not the last. `history` is what the mark is an offset of: whatever the notes in the file said of
    /// its commands, it holds from here on. `first` is what a file begins with, as for [`LogSet::roll`], if another one must.
    ///
    /// # Errors
    /// As the disk has them. A full disk is no error if the last file can be continued.
    pub fn resume(
        &mut self,
        scan: Option<&Scan>,
        cut: Option<(&str, u64)>,
        mark: u64,
        history: &str,
        first: &[u8],
    ) -> io::Result<()> {
        let ends = self
            .manifest
            .increments
            .last()
            .zip(scan)
            .map(|(file, scan)| (file.name.as_slice(), scan.end));
        let mut ends = ends.into_iter().chain(cut.map(|(name, len)| (name.as_bytes(), len)));
        if ends.any(|(name, end)| self.manifest.sizes.get(name).is_some_and(|size| end < *size)) {
            self.write_manifest(Manifest { sizes: BTreeMap::new(), ..self.manifest.clone() })?;
        }
        if let Some((name, len)) = cut {
            let mut torn = self.disk.append(name)?;
            torn.truncate(len)?;
            torn.sync()?;
        }
        // What was read may be in memory only: all of it counts from now on.
        for name in self.files()? {
            self.disk.append(&name)?.sync()?;
        }
        let last = self.manifest.increments.last().cloned();
        let (Some(file), Some(scan)) = (last, scan) else {
            return self.next_file(mark, true, first);
        };
        let mut writer = self.disk.append(&name_of(&file)?)?;
        writer.truncate(scan.end)?;
        let unsummed = scan.end.saturating_sub(scan.verified_to);
        let point = Point { len: scan.end, mark, crc: scan.crc, unsummed };
        let mut current = Current::new(file, writer, point, scan.seed);
        if self.seed.is_some() {
            current.gather(&place_line(history, mark));
            current.note();
        } else if scan.verified > 0 {
            // Unsummed bytes behind notes would look as if they had never been forced to disk.
            current.flush()?;
            current.sync()?;
            self.current = Some(current);
            return self.next_file(mark, true, first);
        }
        let noted = current.flush();
        self.current = Some(current);
        match noted {
            // The server can serve reads and vote without the note, and writes another before its first command.
            Err(error) if is_disk_full(&error) => _ = self.mend()?,
            other => other?,
        }
        self.current()?.sync()
    }

    /// Hands bytes over that end at `mark`: whole commands, a transaction not necessarily.
    ///
    /// # Errors
    /// The disk fails. The caller must then repair the file.
    pub fn append(&mut self, bytes: &[u8], mark: u64) -> io::Result<()> {
        let most = self.gather;
        if bytes.len() >= most {
            self.flush()?;
        }
        let current = self.current()?;
        current.check_health()?;
        assert!(mark >= current.gathered.mark, "no command is appended twice");
        let rest = if bytes.len() >= most { current.write_ahead(bytes)? } else { bytes };
        current.gather(rest);
        current.gathered.mark = mark;
        if bytes.len() >= most || current.pending.len() >= most { self.flush() } else { Ok(()) }
    }

    /// Hands over the note that what follows is this history from `mark` on, where notes are written.
    ///
    /// # Errors
    /// The disk fails. The caller must then repair the file.
    pub fn place(&mut self, history: &str, mark: u64) -> io::Result<()> {
        match self.seed {
            Some(_) => self.append(&place_line(history, mark), mark),
            None => Ok(()),
        }
    }

    /// Hands over the note with the past of the history, where notes are written.
    ///
    /// # Errors
    /// The disk fails. The caller must then repair the file.
    pub fn ancestry(&mut self, text: &str, mark: u64) -> io::Result<()> {
        self.seed
            .map_or(Ok(()), |_| self.append(&[ANCESTRY, text.as_bytes(), b"\r\n"].concat(), mark))
    }

    /// Writes what was handed over, to where the end of this process does not harm it.
    ///
    /// # Errors
    /// The disk fails. The caller must then repair the file.
    pub fn flush(&mut self) -> io::Result<()> {
        let notes = self.seed.is_some();
        let current = self.current()?;
        if notes && current.gathered.unsummed > 0 {
            current.note();
        }
        current.flush()
    }

    /// Forces everything that was handed over to disk; returns the mark that is lasting.
    ///
    /// # Errors
    /// The disk fails. The caller must then repair the file.
    pub fn sync(&mut self) -> io::Result<u64> {
        self.flush()?;
        let current = self.current()?;
        current.sync()?;
        Ok(current.lasting.mark)
    }

    /// Writes what was handed over, and returns the file for the owner to sync. Until [`LogSet::end_sync`], the owner may
    /// only hand over and flush: a failed write-back is reported to just one of two concurrent syncs.
    ///
    /// # Errors
    /// The disk fails. The caller must then repair the file.
    pub fn begin_sync(&mut self) -> io::Result<(RunningSync, &D::Writer)> {
        self.flush()?;
        let current = self.current()?;
        Ok((RunningSync(current.written), &current.writer))
    }

    /// Takes the result of that sync, and returns the mark that is lasting.
    ///
    /// # Errors
    /// The sync has failed. The caller must then repair the file.
    pub fn end_sync(&mut self, sync: RunningSync, result: io::Result<()>) -> io::Result<u64> {
        let current = self.current()?;
        result.inspect_err(|_| current.health = Health::Unsynced)?;
        current.lasting = sync.0;
        Ok(current.lasting.mark)
    }

    /// Writes a note of how much of the file is synced. For when nothing else follows for now: the notes before the last
    /// sync say less.
    ///
    /// # Errors
    /// The disk fails. The caller must then repair the file.
    pub fn confirm(&mut self) -> io::Result<()> {
        if self.seed.is_none() {
            return Ok(());
        }
        let current = self.current()?;
        current.note();
        current.flush()
    }

    /// Puts the file that is written to in order after a failure; returns the mark after which everything
    /// must be handed over again.
    ///
    /// # Errors
    /// As the disk has them; it is no worse than before.
    pub fn mend(&mut self) -> io::Result<u64> {
        let name = name_of(&self.current()?.file)?;
        let writer = self.disk.append(&name)?;
        let current = self.current()?;
        let point = match current.health {
            Health::Sound => return Ok(current.gathered.mark),
            Health::Unwritten => current.written,
            Health::Unsynced => current.lasting,
        };
        // A fresh descriptor: the kernel reports a failed write-back once to each, so a later sync of the old one could
        // succeed wrongly.
        current.writer = writer;
        current.writer.truncate(point.len)?;
        if current.health == Health::Unsynced {
            current.writer.sync()?;
            current.written = point;
        }
        current.pending.clear();
        current.gathered = point;
        current.health = Health::Sound;
        if point.len == current.first.0 {
            // It is not handed over again.
            let first = current.first.1.clone();
            current.gather(&first);
        }
        Ok(point.mark)
    }

    /// Whether so many files are named that no more may follow: each rewrite that fails leaves an increment behind. Half of
    /// the room is for starts, which may need one more.
    pub fn is_crowded(&self) -> bool {
        self.manifest.render(true).len() > MANIFEST_BYTES_MAX / 2
    }

    /// Begins the next increment, after everything before it is on disk: so never a torn file stands
    /// before another. At the start, or at the cut of a snapshot. `first` is what it begins with: whole commands that are not
    /// among what is handed over.
    ///
    /// # Errors
    /// As the disk has them; then writing goes on where it was, which may have to be mended.
    pub fn roll(&mut self, mark: u64, first: &[u8]) -> io::Result<()> {
        if self.is_crowded() {
            return Err(io::Error::other("too many files since the last rewrite that succeeded"));
        }
        self.next_file(mark, true, first)
    }

    /// The same with an increment that the manifest does not name until its base is there: the AOF begins anew.
    ///
    /// # Errors
    /// As the disk has them; nothing has changed then.
    pub fn begin_anew(&mut self, mark: u64, first: &[u8]) -> io::Result<()> {
        self.next_file(mark, false, first)
    }

    fn next_file(&mut self, mark: u64, listed: bool, first: &[u8]) -> io::Result<()> {
        if let Some(current) = &self.current
            && current.listed
        {
            let end = self.sync()?;
            // Commands from before the cut would be in the new base and in the new increment.
            assert!(!listed || mark <= end, "an increment begins after all earlier commands");
            self.confirm()?;
            self.sync()?;
        }
        let [_, number] = &mut self.numbers;
        *number = after(*number)?;
        let seq = *number;
        let file = LogFile::increment(&self.prefix, seq);
        let name = name_of(&file)?;
        if self.has_no_files() {
            self.disk.create(&unfinished_name(&self.prefix))?;
            self.disk.sync_folder()?;
        }
        let mut writer = self.disk.create(&name)?;
        let seed = self.seed.map_or(Crc64::new(), |seed| {
            let mut crc = Crc64::continued(seed);
            crc.update(&seq.to_le_bytes());
            crc
        });
        let head = if self.seed.is_some() { checksum_line(seed, 0) } else { Vec::new() };
        let begun = writer.write_all(&head).and_then(|()| writer.sync());
        if let Err(error) = begun.and_then(|()| self.disk.sync_folder()) {
            // It is named nowhere.
            let _ = self.disk.remove(&name);
            return Err(error);
        }
        if listed {
            let mut manifest = self.manifest.clone();
            manifest.increments.push(file.clone());
            if let Err(error) = self.write_manifest(manifest) {
                self.strays.push(file);
                return Err(error);
            }
        }
        let point = Point { len: head.len() as u64, mark, crc: seed, unsummed: 0 };
        let mut current = Current::new(file, writer, point, seed);
        current.listed = listed;
        current.first = (point.len, first.to_vec());
        current.gather(first);
        let before = self.current.replace(current);
        self.let_go(before);
        Ok(())
    }

    fn has_no_files(&self) -> bool {
        self.manifest.base.is_none() && self.manifest.increments.is_empty()
    }

    /// Deletes an increment that never got its base. What the manifest on disk may name stays until another one does not.
    fn let_go(&self, current: Option<Current<D::Writer>>) {
        let unnamed = current.filter(|it| !it.listed && !self.strays.contains(&it.file));
        if let Some(name) = unnamed.and_then(|it| name_of(&it.file).ok()) {
            let _ = self.disk.remove(&name);
        }
    }

    /// The number of the increment that is written to now.
    pub fn increment(&self) -> u64 {
        self.current.as_ref().map_or(0, |current| current.file.seq)
    }

    /// Makes a finished file of that temporary name the base; the increments from number `from` on follow it.
    /// Everything else becomes history.
    ///
    /// # Errors
    /// As the disk has them; the AOF is what it was, then.
    pub fn install_base(&mut self, temporary: &str, rdb: bool, from: u64) -> io::Result<()> {
        if self.current.as_ref().is_some_and(|it| it.listed && it.file.seq < from) {
            return Err(io::Error::other("the base would replace the file that is being written"));
        }
        let unlisted = self.current.as_ref().filter(|current| !current.listed);
        let unlisted = unlisted.map(|current| current.file.clone());
        if unlisted.is_some() {
            self.sync()?;
        }
        let [number, _] = &mut self.numbers;
        *number = after(*number)?;
        let file = LogFile::base(&self.prefix, *number, rdb);
        self.disk.rename(temporary, &name_of(&file)?)?;
        self.disk.sync_folder()?;
        let Manifest { base, increments, history, .. } = self.manifest.clone();
        let (kept, old) = increments.into_iter().partition(|file| file.seq >= from);
        let mut manifest =
            Manifest { base: Some(file.clone()), increments: kept, history, ..Manifest::default() };
        manifest.history.extend(base);
        manifest.history.extend::<Vec<_>>(old);
        manifest.increments.extend(unlisted.clone());
        if let Err(error) = self.write_manifest(manifest) {
            self.strays.push(file);
            self.strays.extend(unlisted);
            return Err(error);
        }
        if let Some(current) = &mut self.current {
            current.listed = true;
        }
        Ok(())
    }

    /// Gives a finished file of changed keys the name of the next increment. It counts only after [`LogSet::begin_anew`] and
    /// [`LogSet::install_changes`].
    ///
    /// # Errors
    /// Those of the disk. The AOF is unchanged then.
    pub fn name_changes(&mut self, temporary: &str) -> io::Result<LogFile> {
        let [_, number] = &mut self.numbers;
        *number = after(*number)?;
        let file = LogFile::increment(&self.prefix, *number);
        self.disk.rename(temporary, &name_of(&file)?)?;
        // The next manifest names it, or has it deleted.
        self.strays.push(file.clone());
        Ok(file)
    }

    /// Appends that file, and the increment that has begun since, to the AOF.
    ///
    /// # Errors
    /// Those of the disk. The AOF is unchanged then.
    pub fn install_changes(&mut self, changes: LogFile) -> io::Result<()> {
        self.sync()?;
        let (mut manifest, current) = (self.manifest.clone(), self.current()?.file.clone());
        manifest.increments.extend([changes, current.clone()]);
        self.write_manifest(manifest).inspect_err(|_| self.strays.push(current))?;
        self.current()?.listed = true;
        Ok(())
    }

    /// Deletes history. What cannot be deleted now will be next time.
    ///
    /// # Errors
    /// As the disk has them.
    pub fn collect(&mut self) -> io::Result<()> {
        if self.manifest.history.is_empty() {
            return Ok(());
        }
        let live = self.files()?;
        for file in &self.manifest.history {
            if live.contains(&name_of(file)?) {
                let reason = "the manifest names a file both as history and as a part of the log";
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
            match self.disk.remove(&name_of(file)?) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        self.write_manifest(Manifest { history: Vec::new(), ..self.manifest.clone() })
    }

    /// Forces everything to disk and says so in the file, as the last thing.
    ///
    /// # Errors
    /// As the disk has them.
    pub fn close(&mut self) -> io::Result<u64> {
        if self.current.is_none() {
            return Ok(0);
        }
        let mark = self.sync()?;
        self.confirm()?;
        self.sync()?;
        Ok(mark)
    }

    /// Records the sizes of the files in the manifest, after [`LogSet::close`] at an orderly stop.
    ///
    /// # Errors
    /// Those of the disk. The AOF is whole all the same.
    pub fn record_sizes(&mut self) -> io::Result<()> {
        let files = self.manifest.base.iter().chain(&self.manifest.increments);
        let size = |file: &LogFile| Ok((file.name.clone(), size_of_file(&self.disk, &file.name)?));
        let sizes: BTreeMap<_, _> = files.map(size).collect::<io::Result<_>>()?;
        if self.manifest.increments.is_empty() {
            Ok(())
        } else {
            self.write_manifest(Manifest { sizes, ..self.manifest.clone() })
        }
    }

    /// The mark up to which bytes were written.
    pub fn written(&self) -> u64 {
        self.current.as_ref().map_or(0, |current| current.written.mark)
    }

    /// Bytes of the file that is written to.
    pub fn len(&self) -> u64 {
        self.current.as_ref().map_or(0, |current| current.gathered.len)
    }

    /// Whether nothing is written to.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn current(&mut self) -> io::Result<&mut Current<D::Writer>> {
        self.current.as_mut().ok_or_else(|| io::Error::other("no log is open"))
    }

    fn write_manifest(&mut self, mut manifest: Manifest) -> io::Result<()> {
        // What an earlier manifest may name, and this one does not, is to be deleted in the end.
        let is_named = |stray: &&LogFile| {
            let Manifest { base, increments, history, .. } = &manifest;
            base.iter().chain(increments).chain(history).any(|file| file.name == stray.name)
        };
        let strays: Vec<_> = self.strays.iter().filter(|file| !is_named(file)).cloned().collect();
        manifest.history.extend(strays);
        let name = manifest_name(&self.prefix);
        let text = manifest.render(self.seed.is_some());
        // A manifest that the next start refuses must not replace one that it accepts.
        Manifest::parse(&text).map_err(io::Error::other)?;
        replace(&self.disk, &name, &text)?;
        if self.has_no_files() {
            // The next start removes one that stays.
            let _ = self.disk.remove(&unfinished_name(&self.prefix));
        }
        self.manifest = manifest;
        self.strays.clear();
        Ok(())
    }
}

impl<D: Disk> Drop for LogSet<D> {
    fn drop(&mut self) {
        let current = self.current.take();
        self.let_go(current);
        // The mark may go only after the files that it excuses. One that stays does no harm.
        let mark = unfinished_name(&self.prefix);
        let is_alone = |names: Vec<String>| {
            names.contains(&mark) && Manifest::of_parts(&self.prefix, &names).is_none()
        };
        if self.has_no_files() && self.disk.list().is_ok_and(is_alone) {
            let _ = self.disk.sync_folder().and_then(|()| self.disk.remove(&mark));
        }
    }
}

/// The next number of a file: one that a start takes.
fn after(number: u64) -> io::Result<u64> {
    let next = number.checked_add(1).filter(|next| *next <= SEQ_MAX);
    next.ok_or_else(|| io::Error::other("no number is left for a file of the log"))
}

/// The name as the disk takes it.
fn name_of(file: &LogFile) -> io::Result<String> {
    String::from_utf8(file.name.clone())
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "a file name that is no text"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::simulated::SimulatedDisk;

    #[test]
    fn a_file_of_the_log_is_never_deleted_as_history() {
        let disk = SimulatedDisk::new();
        replace(&disk, "one", b"").unwrap();
        replace(&disk, "log.manifest", b"file one seq 1 type h\nfile one seq 1 type i\n").unwrap();
        let mut set = LogSet::open(disk.clone(), "log", None).unwrap().unwrap();
        assert_eq!(set.collect().unwrap_err().kind(), io::ErrorKind::InvalidData);

        set.roll(0, b"").unwrap();
        replace(&disk, "base", b"").unwrap();
        assert!(set.install_base("base", true, set.increment() + 1).is_err());
        assert_eq!(set.files().unwrap(), ["one", "log.2.incr.aof"]);
        assert!(disk.read("one").is_ok());
    }

    #[test]
    fn no_manifest_is_written_that_cannot_be_read() {
        let disk = SimulatedDisk::new();
        let mut set = LogSet::fresh(disk.clone(), "a\\b", None).unwrap();
        assert!(set.roll(0, b"").is_err());
        assert!(read_manifest(&disk, "a\\b").unwrap().is_none());
    }

    #[test]
    fn a_sync_beside_writes_covers_only_what_came_before_it() {
        let mut set = LogSet::fresh(SimulatedDisk::new(), "log", Some(7)).unwrap();
        set.roll(0, b"").unwrap();
        set.append(b"one", 3).unwrap();
        let (sync, _) = set.begin_sync().unwrap();
        set.append(b"two", 6).unwrap();
        set.flush().unwrap();
        assert_eq!(set.end_sync(sync, Ok(())).unwrap(), 3);
        let (sync, _) = set.begin_sync().unwrap();
        assert!(set.end_sync(sync, Err(io::ErrorKind::StorageFull.into())).is_err());
        assert_eq!(set.mend().unwrap(), 3);
    }

    #[test]
    fn a_huge_command_leaves_no_room_behind() {
        let disk = SimulatedDisk::new();
        let mut set = LogSet::fresh(disk.clone(), "log", Some(7)).unwrap();
        set.roll(0, b"").unwrap();
        set.append(b"small", 5).unwrap();
        let huge = vec![b'x'; 40 * GATHER_BYTES];
        let end = 5 + huge.len() as u64;
        set.append(&huge, end).unwrap();
        assert_eq!(set.written(), end, "it is written at once");
        set.append(b"after", end + 5).unwrap();
        assert_eq!(set.sync().unwrap(), end + 5);
        let room = set.current().unwrap().pending.capacity();
        assert!(room < 2 * GATHER_BYTES, "{room} bytes");
    }
}
