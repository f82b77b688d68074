//! Takes a snapshot of each shard, streams it into a file, and reads that file back. It must never write a manifest.
//!
//! The snapshots are taken at different moments. One counts only if its shard had the same [`Stamp`] before and after it, so
//! a slot that moves meanwhile is neither missed nor saved twice.

use std::io::{self, BufReader};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use larder_base::sort::CompactSort;
use larder_cluster::layout::{Address, Health, Node};
use larder_remote::{Access, Cause, Connection, Error};

use super::counted;
use super::files::{BUFFER_BYTES, Checksum, Content, Snapshot, Summed};
use super::manifest::{self, Shard};
use super::place::Place;
use super::stamp::{self, Stamp};
use super::transfer::{self, Position};
use crate::info::Info;
use crate::memory::data_bytes;
use crate::operation::{Failure, Session};
use crate::survey::Survey;

/// How often a snapshot is taken before the backup gives up.
const ROUNDS_MAX: usize = 4;
/// The number of snapshots that are fetched at the same time.
const PARALLEL: usize = 8;
/// How long a replica gets to catch up before the next node is tried.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

/// The nodes to ask for the snapshot of a shard, best first.
pub fn sources(survey: &Survey, owner: &Node) -> Vec<Address> {
    let replicas = survey.layout.replicas_of(owner.id).filter(|node| node.health == Health::Up);
    let mut replicas: Vec<_> =
        replicas.filter_map(|node| Some((survey.lag(node.id)?, node.address.clone()))).collect();
    replicas.compact_sort();
    replicas.into_iter().map(|(_, address)| address).chain([owner.address.clone()]).collect()
}

/// The files of one run.
pub struct Files {
    pub folder: Place,
    pub created_ms: i64,
    /// The names that have been given out, also those of snapshots that were taken again.
    pub names: Vec<String>,
}

/// Takes snapshots until each shard has one that its present stamp vouches for.
pub fn collect(session: &mut Session, files: &mut Files) -> Result<Vec<Shard>, Failure> {
    let (mut saved, mut round) = (Vec::<(Stamp, Shard)>::new(), 0);
    let mut failure = None;
    loop {
        stamp::await_steady(session)?;
        let mut missing = stamp::of_all(session)?;
        saved.retain(|(stamp, _)| missing.iter().any(|(present, _)| present == stamp));
        missing.retain(|(present, _)| saved.iter().all(|(stamp, _)| stamp != present));
        if missing.is_empty() {
            saved.compact_sort_by(|(_, a), (_, b)| a.slots.cmp(&b.slots));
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
            let name = manifest::shard_file(files.created_ms, files.names.len() + 1);
            files.names.push(name.clone());
            jobs.push(Job {
                sources: sources(session.survey(), session.node(stamp.primary)?),
                stamp,
                written: Position::of(&info),
                file: files.folder.join(&name),
                name,
                received_bytes: AtomicU64::new(0),
                verified_keys: AtomicU64::new(0),
            });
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
            let sum = |counter: fn(&Job) -> &AtomicU64| -> u64 {
                jobs.iter().map(|job| counter(job).load(Ordering::Relaxed)).sum()
            };
            let retries = match jobs.first().map_or(0, |job| job.file.retries()) {
                0 => String::new(),
                count => format!(" Repeated {} to the store.", counted(count, "request")),
            };
            session.operator.progress(&format!(
                "Received {} MiB and verified {}; {} to go.{retries}",
                sum(|job| &job.received_bytes) >> 20,
                counted(sum(|job| &job.verified_keys), "key"),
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
    file: Place,
    received_bytes: AtomicU64,
    verified_keys: AtomicU64,
}

/// A snapshot that has been written.
struct Fetched {
    /// A description of the node that sent it.
    source: String,
    memory_bytes: Option<u64>,
    checksum: Checksum,
}

/// Why a transfer failed.
enum Broken {
    /// Another node may do better.
    Server(Error),
    Sink(io::Error),
}

impl From<Error> for Broken {
    fn from(error: Error) -> Broken {
        Broken::Server(error)
    }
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
                Ok(Some(fetched)) => {
                    return self.verify(fetched).map_err(|failure| {
                        let problem =
                            format!("The snapshot of {address} could not be restored. {failure}");
                        let advice = "Only the data types of Larder can be backed up.";
                        Missed::ForGood(Failure { problem, ..failure }.or_advise(advice))
                    });
                }
                Ok(None) => {}
                Err(Broken::Server(error)) => failure = error.into(),
                Err(Broken::Sink(error)) => {
                    return Err(Missed::ForGood(self.file.write_failure(&error)));
                }
            }
        }
        Err(Missed::ForNow(failure))
    }

    /// Returns `None` if the node's data is too old.
    fn fetch(
        &self,
        address: &Address,
        access: &Access,
        timeout: Duration,
    ) -> Result<Option<Fetched>, Broken> {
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
        let mut incoming = transfer::begin(connection, &info)?;
        // A primary begins a new history when it gets its first replica.
        let is_recent = incoming.position.has_reached(&self.written)
            || (is_primary && incoming.position.history != self.written.history);
        if !is_recent {
            return Ok(None);
        }
        let sink = self
            .file
            .create(info.number("used_memory").unwrap_or(0).saturating_add(info.cold_bytes()));
        let mut sink = Summed::new(sink.map_err(Broken::Sink)?, &self.received_bytes);
        let copied =
            io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, &mut incoming), &mut sink);
        if let Some(cause) = incoming.failure {
            return Err(Error { address: address.clone(), cause }.into());
        }
        drop(incoming);
        let checksum = sink.checksum();
        copied.and_then(|_| sink.inner.finish()).map_err(Broken::Sink)?;
        let is_larder = !info.text("larder_version").is_empty();
        let memory_bytes =
            is_larder.then(|| data_bytes(&info, info.memory_limit().unwrap_or(u64::MAX)));
        Ok(Some(Fetched {
            source: format!("{address}, {}", info.product()),
            memory_bytes,
            checksum,
        }))
    }

    /// Reads the file back as a restore would, and compares it with what was sent.
    fn verify(
        &self,
        Fetched { source, memory_bytes, checksum }: Fetched,
    ) -> Result<Shard, Failure> {
        let (file, slots) = (self.file.clone(), self.stamp.slots.clone());
        let unsharded = self.stamp.unsharded;
        Snapshot { file, slots, unsharded, checksum: Some(checksum.clone()) }.visit(|content| {
            let keys = u64::from(matches!(content, Content::Key(_)));
            self.verified_keys.fetch_add(keys, Ordering::Relaxed);
            Ok(())
        })?;
        Ok(Shard {
            file: self.name.clone(),
            bytes: checksum.bytes,
            sha256: checksum.sha256,
            slots: self.stamp.slots.ranges().map(|range| range.into_inner()).collect(),
            keys: self.verified_keys.load(Ordering::Relaxed),
            source,
            memory_bytes,
        })
    }
}
