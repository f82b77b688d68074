//! `backup`: a snapshot of each shard in a folder, and a manifest that makes them a backup. It must never write to a server,
//! or touch an earlier backup before the new one is complete.
//!
//! The snapshots are taken at different moments. One counts only if its shard had the same [`Stamp`] before and after it, so
//! a slot that moves meanwhile is neither missed nor saved twice.

pub(crate) mod files;
pub mod manifest;
mod ordinary;
pub(crate) mod stamp;
mod transfer;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use larder_base::Millis;
use larder_cluster::layout::{Address, Health, Node};
use larder_config::folder::sync_folder;
use larder_remote::{Access, Cause, Connection, Error};

use crate::info::Info;
use crate::operation::{Failure, Outcome, Plan, Session, Task};
use crate::survey::Survey;
use files::{Content, Snapshot};
use manifest::{Manifest, Shard};
use stamp::Stamp;
use transfer::{Broken, Position};

/// How often a snapshot is taken before the backup gives up.
const ROUNDS_MAX: usize = 4;
/// The number of snapshots that are fetched at the same time.
const PARALLEL: usize = 8;
/// How long a replica gets to catch up before the next node is tried.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

/// Saves all shards, or a standalone server, into a folder.
///
/// # Errors
/// A shard is down or keeps changing, or the folder cannot be used. An earlier backup in it is then unchanged.
pub fn backup(session: &mut Session, folder: &Path) -> Result<Outcome, Failure> {
    session.lock()?;
    stamp::await_steady(session)?;
    let (survey, place) = (session.survey(), folder.display());
    let source = |owner: &Node| match sources(survey, owner).first() {
        Some(replica) if *replica != owner.address => format!("replica {replica}"),
        _ => format!("primary {}", owner.address),
    };
    let sources: Vec<String> = survey.layout.owners().map(source).collect();
    let keys = counted(total(survey, |info| Some(info.keys())), "key");
    let text = format!("Save {keys} in {place}, with a snapshot from {}", sources.join(", "));
    let warning = earlier_backup(folder)?.map(|earlier| {
        let keys = counted(earlier.shards.iter().map(|shard| shard.keys).sum(), "key");
        let hours = now().since(Millis(earlier.created_ms)) as f64 / 3_600_000.0;
        format!("{place} holds a backup of {keys} that is {hours:.1} hours old. The new one replaces it once it is complete.")
    });
    let tasks = vec![Task::new(text, |session| save(session, folder))];
    session.execute(&Plan { tasks, warnings: warning.into_iter().collect() })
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

fn earlier_backup(folder: &Path) -> Result<Option<Manifest>, Failure> {
    let path = folder.join(manifest::FILE_NAME);
    let manifest = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| error.to_string()).and_then(|text| Manifest::parse(&text)),
    };
    manifest.map(Some).map_err(|reason| {
        Failure::new(format!("Can't replace {}: {reason}.", path.display()))
            .advise("Name another folder.")
    })
}

/// The nodes to ask for the snapshot of a shard, best first.
fn sources(survey: &Survey, owner: &Node) -> Vec<Address> {
    let replicas = survey.layout.replicas_of(owner.id).filter(|node| node.health == Health::Up);
    let mut replicas: Vec<_> =
        replicas.filter_map(|node| Some((survey.lag(node.id)?, node.address.clone()))).collect();
    replicas.sort();
    replicas.into_iter().map(|(_, address)| address).chain([owner.address.clone()]).collect()
}

fn save(session: &mut Session, folder: &Path) -> Result<(), Failure> {
    let unusable = |error| disk_failure(folder, &error);
    DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(unusable)?;
    let _lock = files::lock(folder, File::try_lock).map_err(|reason| {
        Failure::new(format!("{reason}."))
            .advise("Wait until the folder is free, or name another one.")
    })?;
    let mut names = Names { created_ms: now().0, given: Vec::new() };
    let committed = collect(session, folder, &mut names).and_then(|shards| {
        let manifest = Manifest::new(names.created_ms, shards);
        commit(&manifest, folder).map_err(unusable)?;
        Ok(manifest)
    });
    let manifest = committed.inspect_err(|_| {
        for name in &names.given {
            let _ = fs::remove_file(folder.join(name));
        }
    })?;
    sync_folder(folder).map_err(unusable)?;
    // These are the files of the earlier backup, of interrupted runs, and of repeated snapshots.
    for name in files::names_in(folder).map_err(Failure::new)? {
        if manifest::is_shard_file(&name) && manifest.shards.iter().all(|shard| shard.file != name)
        {
            fs::remove_file(folder.join(name)).map_err(unusable)?;
        }
    }
    let keys = counted(manifest.shards.iter().map(|shard| shard.keys).sum(), "key");
    let bytes = counted(manifest.shards.iter().map(|shard| shard.bytes).sum(), "byte");
    session.operator.note(&format!("The backup in {} holds {keys} in {bytes}.", folder.display()));
    Ok(())
}

/// The files that one run has created.
struct Names {
    created_ms: i64,
    given: Vec<String>,
}

/// Takes snapshots until each shard has one that its present stamp vouches for.
fn collect(session: &mut Session, folder: &Path, names: &mut Names) -> Result<Vec<Shard>, Failure> {
    let (mut saved, mut round) = (Vec::<(Stamp, Shard)>::new(), 0);
    let mut failure = None;
    loop {
        stamp::await_steady(session)?;
        let mut missing = stamp::of_all(session)?;
        saved.retain(|(stamp, _)| missing.iter().any(|(present, _)| present == stamp));
        missing.retain(|(present, _)| saved.iter().all(|(stamp, _)| stamp != present));
        if missing.is_empty() {
            saved.sort_by(|(_, a), (_, b)| a.slots.cmp(&b.slots));
            return Ok(saved.into_iter().map(|(_, shard)| shard).collect());
        }
        if round > 0 {
            let changed =
                || Failure::passing("Slots have moved or a primary has changed during the backup.");
            let failure = failure.take().unwrap_or_else(changed);
            if round == ROUNDS_MAX {
                return Err(failure);
            }
            let count = counted(missing.len() as u64, "snapshot");
            session.operator.note(&format!("{failure} Taking {count} again."));
        }
        round += 1;
        let mut jobs = Vec::new();
        for (stamp, info) in missing {
            let name = manifest::shard_file(names.created_ms, names.given.len() + 1);
            names.given.push(name.clone());
            let sources = sources(session.survey(), session.node(stamp.primary)?);
            let snapshot = Snapshot { path: folder.join(&name), slots: stamp.slots.clone() };
            jobs.push(Job { stamp, written: Position::of(&info), sources, name, snapshot });
        }
        for batch in jobs.chunks(PARALLEL) {
            for (job, result) in batch.iter().zip(run(session, batch)) {
                match result {
                    Ok(shard) => saved.push((job.stamp.clone(), shard)),
                    Err(Missed::ForNow(reason)) => failure = Some(reason),
                    Err(Missed::ForGood(reason)) => return Err(reason),
                }
            }
        }
    }
}

/// Runs jobs side by side, and reports how much has arrived.
fn run(session: &mut Session, jobs: &[Job]) -> Vec<Result<Shard, Missed>> {
    let (access, timeout) = (&session.pool.access().clone(), session.options.timeout);
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            jobs.iter().map(|job| scope.spawn(move || job.run(access, timeout))).collect();
        while let left @ 1.. = threads.iter().filter(|thread| !thread.is_finished()).count() {
            let sizes = jobs.iter().filter_map(|job| job.snapshot.path.metadata().ok());
            let mebibytes = sizes.map(|file| file.len()).sum::<u64>() >> 20;
            session.operator.progress(&format!(
                "Received {mebibytes} MiB; {} to go.",
                counted(left as u64, "snapshot")
            ));
            std::thread::sleep(POLL);
        }
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

/// The snapshot of one shard, yet to be taken.
struct Job {
    stamp: Stamp,
    /// How far the primary had written when it had the stamp. An older snapshot may lack a slot that had just arrived.
    written: Position,
    /// Replicas, and last the primary.
    sources: Vec<Address>,
    name: String,
    snapshot: Snapshot,
}

/// Why a job has no result.
enum Missed {
    ForNow(Failure),
    ForGood(Failure),
}

impl Job {
    fn run(&self, access: &Access, timeout: Duration) -> Result<Shard, Missed> {
        let mut failure = Failure::passing("No node has sent a recent snapshot.");
        for address in &self.sources {
            let fetched = match self.fetch(address, access, timeout) {
                // A Larder node that meets the first TTL of a hash field breaks off, and then sends a newer format.
                Err(Broken::Server(Error { cause: Cause::Closed, .. })) => {
                    self.fetch(address, access, timeout)
                }
                fetched => fetched,
            };
            match fetched {
                Ok(Some(source)) => {
                    return self.describe(source).map_err(|reason| {
                        Missed::ForGood(
                            Failure::new(format!(
                                "The snapshot of {address} could not be restored: {reason}."
                            ))
                            .advise("Only the data types of Larder can be backed up."),
                        )
                    });
                }
                Ok(None) => {}
                Err(Broken::Server(error)) => failure = error.into(),
                Err(Broken::Sink(error)) => {
                    return Err(Missed::ForGood(disk_failure(&self.snapshot.path, &error)));
                }
            }
        }
        Err(Missed::ForNow(failure))
    }

    /// Returns a description of the node, or `None` if its data is too old.
    fn fetch(
        &self,
        address: &Address,
        access: &Access,
        timeout: Duration,
    ) -> Result<Option<String>, Broken> {
        let mut connection = Connection::open(address, access, timeout)?;
        let (is_primary, begun) = (self.sources.last() == Some(address), Instant::now());
        let info = loop {
            let info = Info::parse(&connection.text(&["INFO"])?);
            if is_primary || Position::of(&info).has_reached(&self.written) {
                break info;
            }
            if begun.elapsed() > CATCH_UP_MAX {
                return Ok(None);
            }
            std::thread::sleep(POLL);
        };
        let mut file = create(&self.snapshot.path).map_err(Broken::Sink)?;
        let position = transfer::fetch(connection, &info, &mut file)?;
        file.sync_all().map_err(Broken::Sink)?;
        ordinary::strip_region(&self.snapshot.path).map_err(Broken::Sink)?;
        // A primary begins a new history when it gets its first replica.
        let is_recent = position.has_reached(&self.written)
            || (is_primary && position.history != self.written.history);
        Ok(is_recent.then(|| format!("{address}, {}", info.product())))
    }

    /// Reads the file as a restore would.
    fn describe(&self, source: String) -> Result<Shard, String> {
        let mut keys = 0;
        for content in self.snapshot.read()? {
            keys += u64::from(matches!(content?, Content::Key(_)));
        }
        let (bytes, sha256) = files::checksum(&self.snapshot.path)?;
        let slots = self.snapshot.slots.ranges().map(|range| range.into_inner()).collect();
        Ok(Shard { file: self.name.clone(), bytes, sha256, slots, keys, source })
    }
}

fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Replaces the manifest in one step, after the names of the snapshots are on disk.
fn commit(manifest: &Manifest, folder: &Path) -> io::Result<()> {
    let (text, path) = (manifest.render()?, folder.join(manifest::FILE_NAME));
    // This proves that the snapshots have each slot once.
    Manifest::parse(text.as_bytes()).map_err(io::Error::other)?;
    let draft = path.with_extension("json.new");
    let mut file = create(&draft)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    sync_folder(folder)?;
    fs::rename(draft, path)
}

fn disk_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("Can't write {}: {error}.", path.display()))
        .advise("Make room or name another folder, and run the command again.")
}
