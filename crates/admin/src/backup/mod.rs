//! `backup`: a snapshot of each shard in a folder or a bucket, and a manifest that makes them a backup. It must never change a
//! server's data or settings, or touch an earlier backup before the new one is complete and verified.

pub mod age;
pub(crate) mod files;
pub mod manifest;
pub(crate) mod origin;
pub(crate) mod place;
pub(crate) mod series;
pub(crate) mod settings;
mod snapshots;
pub(crate) mod stamp;
mod transfer;

use std::fs::File;
use std::num::NonZeroUsize;
use std::time::SystemTime;

use larder_base::Millis;
use larder_cluster::layout::Node;

use crate::incomplete;
use crate::info::Info;
use crate::operation::{Failure, Outcome, Plan, Session, Task};
use crate::survey::Survey;
use manifest::{Manifest, Settings};
use origin::{Origin, Shortfall};
pub use place::Place;
use series::State;
use snapshots::Files;
pub use transfer::begin as fetch_snapshot;

/// Saves all shards, or a standalone server, into a folder. Without `keep`, the backup replaces the one that lies directly in the
/// folder. With it, the backup gets a subfolder, and the folder keeps that many backups.
///
/// # Errors
/// A shard is down or keeps changing, or the folder cannot be used. Earlier backups in it are then unchanged.
pub fn backup(
    session: &mut Session,
    folder: &Place,
    keep: Option<NonZeroUsize>,
) -> Result<Outcome, Failure> {
    let mut warnings = warnings(folder, keep).map_err(|it| it.or_advise("Name another folder."))?;
    session.lock()?;
    stamp::await_steady(session)?;
    warnings.extend(require_complete(session.survey(), folder)?);
    let settings = settings::collect(session, &mut warnings)?;
    let survey = session.survey();
    if keep.is_none() {
        let keys = total(survey, |info| Some(info.keys()));
        require_replaceable(folder, &Origin::of(survey), |it| {
            Shortfall::of_total(keys, it.keys())
        })?;
    }
    let source = |owner: &Node| match snapshots::sources(survey, owner).first() {
        Some(replica) if *replica != owner.address => format!("replica {replica}"),
        _ => format!("primary {}", owner.address),
    };
    let sources: Vec<String> = survey.layout.owners().map(source).collect();
    let keys = counted(total(survey, |info| Some(info.keys())), "key");
    let mut text = format!("Save {keys} in {folder}, with a snapshot from {}", sources.join(", "));
    if let Some(keep) = keep {
        text += &format!("; then delete all its backups there but the newest {keep}");
    }
    let task = Task::new(text, |session| save(session, folder, keep, &settings));
    session.execute(&Plan { tasks: vec![task], warnings })
}

/// The time of this machine.
pub(crate) fn now() -> Millis {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Millis(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// A number with its noun.
pub(crate) fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// The sum of a figure over all shards.
pub(crate) fn total(survey: &Survey, figure: impl Fn(&Info) -> Option<u64>) -> u64 {
    survey.layout.owners().filter_map(|node| figure(survey.info(node.id)?)).sum()
}

/// Looks at the backups that the folder holds. This also shows early whether a store can be reached.
fn warnings(folder: &Place, keep: Option<NonZeroUsize>) -> Result<Vec<String>, Failure> {
    let (members, mut warnings) = (series::members(folder, &folder.names()?)?, Vec::new());
    if let Some(top) = members.iter().find(|member| member.is_top && keep.is_none())
        && let State::Complete(earlier) = top.state()?
    {
        warnings.push(format!(
            "{folder} holds a backup of {} that is {} old. The new one replaces it once it is complete.",
            counted(earlier.keys(), "key"),
            age::of(&earlier)
        ));
    }
    if let Some(newest) = members.first().filter(|newest| newest.name > series::name(now().0)) {
        warnings.push(format!(
            "The backup in {} is dated in the future, so it counts as the newest. Check the clock of this machine.",
            newest.folder
        ));
    }
    Ok(warnings)
}

/// Refuses to put incomplete data beside a complete backup, which it would replace, or hide as the newest. Returns a warning if the
/// folder has none.
fn require_complete(survey: &Survey, folder: &Place) -> Result<Option<String>, Failure> {
    let Some(reason) = incomplete::reason(survey) else { return Ok(None) };
    let problem = format!("The data is incomplete, because {reason} has not ended.");
    for member in series::members(folder, &folder.names()?)? {
        if matches!(member.state()?, State::Complete(_) | State::Unknown(_)) {
            return Err(Failure::new(format!("{problem} A backup of it would take the place of the one in {}.", member.folder))
                .advise("Run that command again to its end, or name an empty folder. `larder cluster fix --accept-loss` accepts the data as it is."));
        }
    }
    Ok(Some(problem))
}

/// Refuses to replace the backup in a folder if that would destroy the last copy of its data.
fn require_replaceable(
    folder: &Place,
    origin: &Origin,
    shortfall: impl Fn(&Manifest) -> Option<Shortfall>,
) -> Result<(), Failure> {
    let State::Complete(earlier) = series::state(folder, &folder.names()?)? else { return Ok(()) };
    let held = counted(earlier.keys(), "key");
    let problem = if !origin.has_made(&earlier) && earlier.keys() > 0 {
        format!("{folder} holds a backup of another cluster or server, with {held}.")
    } else if let Some(lost) = shortfall(&earlier) {
        let (held, keys) = (lost.describe(lost.older_keys), lost.keys);
        format!("{folder} holds a backup of {held}, and the new one would have only {keys}.")
    } else {
        return Ok(());
    };
    Err(Failure::new(problem).advise("Name another folder, or add --keep 1, which spares that backup. To give it up, delete it first."))
}

fn save(
    session: &mut Session,
    folder: &Place,
    keep: Option<NonZeroUsize>,
    settings: &Settings,
) -> Result<(), Failure> {
    folder.create_folder()?;
    let _lock = folder.lock(File::try_lock)?;
    let created_ms = now().0;
    let earlier = match series::state(folder, &folder.names()?)? {
        State::Complete(manifest) => manifest.shards,
        State::Incomplete | State::Empty => Vec::new(),
        State::Unknown(reason) => return Err(series::unusable(folder, &reason)),
    };
    let is_in = |shards: &[manifest::Shard], file: &str| shards.iter().any(|it| it.file == file);
    // A bucket has no lock, so a later file may belong to a run that is still going on.
    let is_left =
        |file: &str| !is_in(&earlier, file) && manifest::shard_time(file) < Some(created_ms);
    remove_leftovers(session, folder, created_ms);
    // Without a manifest, these files may be all that is left of a backup. They then stay until the new one is complete.
    if !earlier.is_empty() {
        let _ = series::remove_shard_files(folder, is_left);
    }
    let own = if keep.is_some() { folder.join(&series::name(created_ms)) } else { folder.clone() };
    own.create_folder()?;
    let mut files = Files { folder: own.clone(), created_ms, names: Vec::new() };
    let origin = Origin::of(session.survey());
    let collected = snapshots::collect(session, &mut files).and_then(|shards| {
        let manifest = Manifest::new(created_ms, shards, settings.clone());
        // An import takes no lock, and may have begun meanwhile.
        session.refresh()?;
        require_complete(session.survey(), folder)?;
        // The source may have been emptied since the plan was made.
        let shortfall = |older: &Manifest| Shortfall::of(std::slice::from_ref(&manifest), older);
        let checked =
            keep.map_or_else(|| require_replaceable(folder, &origin, shortfall), |_| Ok(()));
        checked.map(|()| manifest)
    });
    let mut manifest = collected.inspect_err(|_| {
        // What cannot be deleted now is a leftover for the next run.
        let _ = files.names.iter().try_for_each(|name| own.join(name).remove());
        keep.inspect(|_| own.remove_folder_if_empty());
    })?;
    manifest.origin = origin.names.clone();
    manifest.is_partial = incomplete::reason(session.survey()).is_some();
    manifest.no_loss = session.layout().is_no_loss;
    manifest.set_unsharded(session.layout().unsharded());
    // The files stay if this fails, because a store may have accepted the manifest without saying so.
    commit(&manifest, &own)?;
    session.operator.note(&format!("The backup in {own} holds {}.", manifest.contents()));
    age::record(session, created_ms);

    let mut repeated = files.names.iter().filter(|name| !is_in(&manifest.shards, name));
    let is_replaced = |file: &str| keep.is_none() && is_in(&earlier, file);
    let tidied = repeated
        .try_for_each(|name| own.join(name).remove())
        .and_then(|()| series::remove_shard_files(folder, |it| is_left(it) || is_replaced(it)))
        .and_then(|()| {
            let Some(keep) = keep else { return Ok(()) };
            series::prune(folder, (&origin, &manifest), keep, &mut |text| {
                session.operator.note(text)
            })
        });
    tidied.map_err(|failure| {
        let problem = format!("The backup is complete, but older files remain. {failure}");
        Failure { problem, ..failure }.or_advise("Check the permissions. The next run tries again.")
    })
}

/// Frees the room that interrupted runs have taken. The backup does not depend on it, so a failure is only reported.
fn remove_leftovers(session: &mut Session, folder: &Place, before_ms: i64) {
    for (removed, noun) in [
        (series::abort_uploads(folder, before_ms), "unfinished upload"),
        (series::remove_incomplete(folder, before_ms), "incomplete backup"),
    ] {
        match removed {
            Ok(0) => {}
            Ok(count) => session.operator.note(&format!("Removed {}.", counted(count, noun))),
            Err(failure) => session.operator.note(&format!("Warning: {failure}")),
        }
    }
}

/// Writes the manifest, which makes the backup complete, and reads it back.
fn commit(manifest: &Manifest, folder: &Place) -> Result<(), Failure> {
    let interfered = || {
        Failure::new(format!("Something else has changed {folder} during the backup."))
            .advise("Give each cluster a folder of its own, and run the command again.")
    };
    let has_files = |names: &place::Names| {
        manifest.shards.iter().all(|shard| names.files.binary_search(&shard.file).is_ok())
    };
    let text = manifest.render().map_err(|error| Failure::new(error.to_string()))?;
    // This proves that the snapshots have each slot once.
    Manifest::parse(text.as_bytes()).map_err(|reason| series::unusable(folder, &reason))?;
    if !has_files(&folder.names()?) {
        return Err(interfered());
    }
    let file = folder.join(manifest::FILE_NAME);
    file.replace(text.as_bytes()).map_err(|error| file.write_failure(&error))?;
    let names = folder.names()?;
    match series::state(folder, &names)? {
        State::Complete(stored) if stored == *manifest && has_files(&names) => Ok(()),
        _ => Err(interfered()),
    }
}
