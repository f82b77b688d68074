//! The parts of `larder check` that take a mistake out of an AOF: the list of its deletions, a copy without some of them, a copy
//! up to its damage, new checksums for an AOF that was edited by hand, and a manifest for one that is incomplete.
//! It must never change a command in the original files.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufReader, BufWriter, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use larder_admin::replies::shown;
use larder_persist::aof::Manifest;
use larder_persist::aof::editing::{Checksums, copy};
use larder_persist::check::CheckError;
use larder_server::config::folder::{Draft, SHARED, sync_parent};
use larder_server::startup::deletions::{Deletion, Finder};

use super::{BUFFER_BYTES, beside};
use crate::cluster::console;
use crate::display::plural;

/// The table of an AOF's last deletions, with the way to undo one. Empty if it has none.
pub fn listing(path: &Path, deletions: &[Deletion]) -> String {
    if deletions.is_empty() {
        return String::new();
    }
    let mut text = "\nThe last flushes and mass deletions:".to_owned();
    for deletion in deletions {
        let (name, database) = (deletion.name.to_uppercase(), deletion.database.escape_debug());
        text += &format!("\n  at offset {}", deletion.offset);
        if !deletion.file.is_empty() {
            text += &format!(" of {}", deletion.file.escape_debug());
        }
        if let Some(time) = deletion.time.and_then(|it| jiff::Timestamp::from_second(it).ok()) {
            text += &format!(", at {time}");
        }
        text += &format!(": {name} in database {database}");
        if let Some(keys) = &deletion.keys {
            text += &format!(
                ", of {} keys from '{}' to '{}'",
                keys.count,
                shown(&keys.first),
                shown(&keys.last)
            );
        }
    }
    text + &format!(
        "\nTo undo one, run `larder check {} --without OFFSET --to NEW_FOLDER`.",
        path.display()
    )
}

/// The files of the AOF that a path stands for, with its manifest unless it is a single file.
fn parts(path: &Path) -> Result<(Option<Manifest>, Vec<PathBuf>), CheckError> {
    if path.extension().is_none_or(|ending| ending != "manifest") {
        return Ok((None, vec![path.to_path_buf()]));
    }
    let mut manifest = Manifest::parse_edited(&fs::read(path)?)?;
    manifest.history.clear();
    let files = manifest.base.iter().chain(&manifest.increments);
    let files = files.map(|file| beside(path, &file.name)).collect();
    Ok((Some(manifest), files))
}

/// Copies one file, and syncs the copy. Returns how many bytes at its end are left out.
fn copy_file(
    from: &Path,
    to: &File,
    checksums: Checksums,
    keeps: &mut dyn FnMut(u64, &[Vec<u8>]) -> bool,
) -> Result<u64, String> {
    let mut attempt = || -> Result<u64, CheckError> {
        let mut operator = console::operator(false);
        let source = BufReader::with_capacity(BUFFER_BYTES, File::open(from)?);
        let len = source.get_ref().metadata()?.len();
        let (mut sink, mut shown_mib) = (BufWriter::with_capacity(BUFFER_BYTES, to), 0);
        let seed = RandomState::new().hash_one(from);
        let end = copy(source, &mut sink, (checksums, seed), &mut |offset, args| {
            if std::mem::replace(&mut shown_mib, offset >> 20) != offset >> 20 {
                operator.progress(&format!("Copied {shown_mib} MiB of {}.", from.display()));
            }
            keeps(offset, args)
        })?;
        sink.flush()?;
        to.sync_all()?;
        Ok(len.saturating_sub(end))
    };
    attempt().map_err(|error| format!("{}: {error}", from.display()))
}

fn name_of(path: &Path) -> &OsStr {
    path.file_name().unwrap_or_default()
}

/// Writes the AOF into a new data folder, without the deletions at these offsets.
pub fn without(
    path: &Path,
    found: &[Deletion],
    offsets: &[String],
    to: &Path,
) -> Result<String, String> {
    let chosen =
        offsets.iter().map(|offset| choose(found, offset)).collect::<Result<Vec<_>, _>>()?;
    let (mut finder, mut left_out) = (Finder::default(), 0);
    write_folder(path, to, |name, file, sink| {
        finder.begin_file(name);
        copy_file(file, sink, Checksums::Required, &mut |offset, args| {
            finder.take(offset, None, args);
            let goes = chosen.iter().any(|deletion| finder.is_part(deletion, offset, args));
            left_out += usize::from(goes);
            !goes
        })?;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(copied(to, &format!("without {}", plural(left_out, "command"))))
}

/// Writes the AOF into a new data folder, up to its first damage. Later files build on the lost writes, so they are left out too.
pub fn until_damage(path: &Path, to: &Path) -> Result<String, String> {
    let mut extent = "with all its writes, because the check has found no damage".to_owned();
    write_folder(path, to, |_, file, sink| {
        let lost = copy_file(file, sink, Checksums::UntilDamage, &mut |_, _| true)?;
        if lost == 0 {
            return Ok(ControlFlow::Continue(()));
        }
        extent = format!(
            "without the last {lost} bytes of {}, and without any later file",
            name_of(file).display()
        );
        Ok(ControlFlow::Break(()))
    })?;
    Ok(copied(to, &extent))
}

fn copied(to: &Path, extent: &str) -> String {
    format!(
        "{0} has the AOF {extent}. The original is unchanged.\nStart a single server on it: `larder server --dir {0} --appendonly yes`",
        to.display()
    )
}

/// Makes a data folder from the files of an AOF. `fill` gets each file's name in the manifest, its path and its empty copy, and says
/// whether to go on with the next file.
fn write_folder(
    path: &Path,
    to: &Path,
    mut fill: impl FnMut(&str, &Path, &File) -> Result<ControlFlow<()>, String>,
) -> Result<(), String> {
    let failed = |error: io::Error| format!("{}: {error}", to.display());
    let (mut manifest, files) =
        parts(path).map_err(|error| format!("{}: {error}", path.display()))?;
    if to.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(format!("{} is not empty. Name a new folder.", to.display()));
    }
    // The default names let a server start there without further options.
    let folder = if manifest.is_some() { to.join("appendonlydir") } else { to.to_path_buf() };
    fs::create_dir_all(&folder).map_err(failed)?;
    let unfinished = folder.join("temp-copy.aof");
    for (count, file) in (1_usize..).zip(&files) {
        let listed = manifest.as_ref().map(|_| name_of(file));
        let draft = Draft::write(&unfinished, SHARED, b"").map_err(failed)?;
        let next = fill(&listed.unwrap_or_default().to_string_lossy(), file, draft.file())?;
        draft
            .commit(&folder.join(listed.unwrap_or(OsStr::new("appendonly.aof"))))
            .map_err(failed)?;
        if let (ControlFlow::Break(()), Some(manifest)) = (next, &mut manifest) {
            manifest.increments.truncate(count - usize::from(manifest.base.is_some()));
            break;
        }
    }
    if let Some(manifest) = manifest {
        let written = Draft::write(&unfinished, SHARED, &manifest.render(true));
        written
            .and_then(|it| it.commit(&folder.join("appendonly.aof.manifest")))
            .map_err(failed)?;
    }
    sync_parent(&folder).map_err(failed)
}

/// The deletion at an offset, which may be given as `FILE:OFFSET`.
fn choose<'d>(found: &'d [Deletion], wanted: &str) -> Result<&'d Deletion, String> {
    let is_it = |it: &&Deletion| {
        wanted == it.offset.to_string() || wanted == format!("{}:{}", it.file, it.offset)
    };
    match found.iter().filter(is_it).collect::<Vec<_>>()[..] {
        [deletion] => Ok(deletion),
        [] => Err(format!(
            "No flush or mass deletion begins at offset {wanted}. Run the check without --without to list them."
        )),
        [first, ..] => Err(format!(
            "Several files have one at that offset. Name the file too, as in {}:{wanted}.",
            first.file
        )),
    }
}

/// Gives the files new checksums in place. None is replaced before all have been read.
pub fn fix_checksums(path: &Path) -> Result<String, String> {
    let failed = |error: io::Error| format!("{}: {error}", path.display());
    let (manifest, files) = parts(path).map_err(|error| format!("{}: {error}", path.display()))?;
    crate::discard_aof::refuse_in_use(
        std::path::absolute(path).map_err(failed)?.parent().unwrap_or(path),
        &files,
    )?;
    let names: Vec<_> = files.iter().map(|file| file.with_added_extension("new")).collect();
    let manifest_name = path.with_added_extension("new");
    let mut drafts = Vec::new();
    for (file, name) in files.iter().zip(&names) {
        let draft = Draft::write(name, SHARED, b"").map_err(failed)?;
        copy_file(file, draft.file(), Checksums::Ignored, &mut |_, _| true).map_err(|reason| {
            format!(
                "{reason}\nNothing was changed. Edit whole commands, and keep the line endings."
            )
        })?;
        drafts.push((draft, file.as_path()));
    }
    if let Some(manifest) = manifest {
        drafts.push((
            Draft::write(&manifest_name, SHARED, &manifest.render(true)).map_err(failed)?,
            path,
        ));
    }
    for (draft, target) in drafts {
        keep_owner(draft.file(), target).and_then(|()| draft.commit(target)).map_err(failed)?;
    }
    Ok(format!(
        "{}: the checksums fit its commands now. A server that loads it begins a new replication history.",
        path.display()
    ))
}

/// The manifest that the files beside a missing one must have had.
pub fn manifest_of_parts(path: &Path) -> Option<Result<Manifest, &'static str>> {
    let prefix = name_of(path).to_str()?.strip_suffix(".manifest")?;
    let entries = fs::read_dir(std::path::absolute(path).ok()?.parent()?).ok()?.flatten();
    let names: Vec<String> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    Manifest::of_parts(prefix, &names)
}

/// Writes a manifest that accepts the AOF's files as they are.
pub fn accept_loss(path: &Path) -> Result<String, String> {
    let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
    let mut manifest = match (fs::read(path), manifest_of_parts(path)) {
        (Ok(text), _) => Manifest::parse(&text).map_err(|error| failed(&error))?,
        (Err(error), Some(found)) if error.kind() == io::ErrorKind::NotFound => {
            found.map_err(|it| failed(&it))?
        }
        (Err(error), _) => return Err(failed(&error)),
    };
    let listed = manifest.base.iter().chain(&manifest.increments);
    let files: Vec<PathBuf> = listed.map(|file| beside(path, &file.name)).collect();
    if path.exists() && manifest.sizes.is_empty() {
        return Ok(format!("{}: it records no sizes, so nothing was changed.", path.display()));
    }
    let folder = std::path::absolute(path).map_err(|error| failed(&error))?;
    crate::discard_aof::refuse_in_use(folder.parent().unwrap_or(path), &files)?;
    manifest.sizes.clear();
    let (draft_name, owned) =
        (path.with_added_extension("new"), files.first().map_or(path, PathBuf::as_path));
    Draft::write(&draft_name, SHARED, &manifest.render(true))
        .and_then(|draft| keep_owner(draft.file(), owned).and_then(|()| draft.commit(path)))
        .map_err(|error| failed(&error))?;
    let names: Vec<_> = files.iter().map(|file| name_of(file).to_string_lossy()).collect();
    Ok(format!(
        "{}: a server now loads {} as they are. Writes that they lack are lost.",
        path.display(),
        names.join(", ")
    ))
}

/// The server must still be able to write a file that root has repaired.
fn keep_owner(file: &File, original: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, fchown};
    let about = original.metadata()?;
    fchown(file, Some(about.uid()), Some(about.gid()))?;
    file.set_permissions(about.permissions())
}
