//! Turns the values that are read into the commands that replace their keys on the target. It must never read from the source.

use larder_admin::Info;
use larder_base::{Millis, number};
use larder_commands::with_item_restore;
use larder_persist::rdb::{self, ValueClass, Version};
use larder_store::Note;

use crate::changes::{KeyFilter, KeySet};
use crate::merging::Merge;
use crate::piece::{KeyRef, Piece, Sink, Whole};
use crate::room::Room;
use crate::selection::Key;
use crate::side::{self, Shape, Shard};
use crate::staging::{Stage, time_of};
use crate::stop::{Result, Stop};
use crate::unpack;
use crate::worker::{Job, Status};
use crate::writer::Writer;

/// Against `--rate`, so many elements or bytes of a large key count as one key.
const ELEMENTS_PER_KEY: usize = 100;
const BYTES_PER_KEY: usize = 16 << 10;
/// A value that is read in pieces is still written by one command up to this size.
const GATHERED_BYTES_MAX: usize = 128 << 10;

pub struct Copier<'a> {
    pub writer: Writer<'a>,
    /// The streams that were copied.
    pub streams: KeySet,
    /// The hashes that may have fields with TTLs.
    pub volatile_hashes: KeyFilter,
    /// Whether the keys belong to the walk through all keys, which shows progress and obeys `--rate`.
    pub is_walking: bool,
    job: &'a Job,
    status: &'a Status,
    /// The target reads the payloads of every version that the source writes.
    takes_any_payload: bool,
    /// The first pieces of the present key, and about the memory that they take.
    gathered: Option<Piece>,
    gathered_bytes: usize,
    /// The pieces are those of a followed entry.
    skips_pieces: bool,
    /// The present key, once it is too large for that.
    stage: Option<Stage>,
    merge: Option<Merge>,
}

impl<'a> Copier<'a> {
    pub fn new(job: &'a Job, status: &'a Status, source: &Shard, target: &Shape) -> Copier<'a> {
        let reads_all =
            |info: &Info| side::is_larder(info) || source.info.product() == info.product();
        Copier {
            writer: Writer::new(job, target, Room::new(job, status, source)),
            streams: KeySet::new(job.key_bytes / 4),
            volatile_hashes: KeyFilter::default(),
            is_walking: false,
            job,
            status,
            takes_any_payload: target.shards.iter().all(|shard| reads_all(&shard.info)),
            gathered: None,
            gathered_bytes: 0,
            skips_pieces: false,
            stage: None,
            merge: job.merges.then(Merge::default),
        }
    }

    /// Makes the deletions that `--merge` has put off, and waits until all commands have run.
    pub fn complete(&mut self) -> Result<()> {
        for Key { db, name } in self.merge.as_mut().map_or(Ok(Vec::new()), Merge::take_deletable)? {
            self.write(KeyRef { db, name: &name }, &[b"UNLINK", &name])?;
        }
        self.writer.settle()
    }

    fn delete(&mut self, key: KeyRef<'_>) -> Result<()> {
        let Some(merge) = &mut self.merge else { return self.write(key, &[b"UNLINK", key.name]) };
        merge.note_absent(key);
        if merge.absent_bytes > self.job.key_bytes / 4 { self.complete() } else { Ok(()) }
    }

    /// Notes that a key which is not selected has been read.
    pub fn pass_over(&self) -> Result<()> {
        self.status.count_piece();
        self.status.check()
    }

    fn write(&mut self, key: KeyRef<'_>, words: &[&[u8]]) -> Result<()> {
        self.writer.write(self.job.selection.target_db(key.db), words)
    }

    fn write_item(
        &mut self,
        key: KeyRef<'_>,
        bytes: &[u8],
        note: Note,
        deadline: Option<Millis>,
    ) -> Result<()> {
        with_item_restore(key.name, bytes, note, deadline, |words| self.write(key, words))
    }

    fn restore(&mut self, key: KeyRef<'_>, payload: &[u8], deadline: Option<Millis>) -> Result<()> {
        match ValueClass::of(payload) {
            ValueClass::Stream => self.streams.insert(Key { db: key.db, name: key.name.to_vec() }),
            ValueClass::HashWithFieldTtl => self.volatile_hashes.insert(key.name),
            ValueClass::String | ValueClass::Other => {}
        }
        if self.takes_any_payload
            || rdb::payload_version(payload) <= Some(Version::DEFAULT.number())
        {
            let time = number::decimal_i64(deadline.map_or(0, time_of));
            return self.write(
                key,
                &[b"RESTORE", key.name, time.as_bytes(), payload, b"REPLACE", b"ABSTTL"],
            );
        }
        // Redis and Valkey refuse each other's newer payloads, and those of their own later versions.
        let (value, _) = unpack::decode(key, payload)?;
        let has_field_ttls = ValueClass::of(payload) == ValueClass::HashWithFieldTtl;
        match has_field_ttls.then(|| Piece::elements_of(&value)).flatten() {
            Some(fields) => {
                self.add_to_stage(key, fields).and_then(|()| self.finish_stage(key, deadline))
            }
            None => self.restore(key, &unpack::payload_of(key, &value)?, deadline),
        }
    }

    fn add_to_stage(&mut self, key: KeyRef<'_>, piece: Piece) -> Result<()> {
        if matches!(piece, Piece::StreamState(_)) {
            self.streams.insert(Key { db: key.db, name: key.name.to_vec() });
        }
        let stage = match &mut self.stage {
            _ if self.job.fence.is_closed() => return Ok(()),
            Some(stage) => stage,
            none => none.insert(Stage::begin(
                &mut self.writer,
                self.job.selection.target_db(key.db),
                key.name,
            )?),
        };
        self.gathered
            .take()
            .into_iter()
            .chain([piece])
            .try_for_each(|piece| stage.add(&mut self.writer, piece))
    }

    fn finish_stage(&mut self, key: KeyRef<'_>, deadline: Option<Millis>) -> Result<()> {
        let Some(stage) = self.stage.as_mut().filter(|_| !self.job.fence.is_closed()) else {
            return Ok(());
        };
        if stage.has_field_ttls {
            self.volatile_hashes.insert(key.name);
        }
        let is_intact = stage.is_intact(&mut self.writer)?
            || (stage.has_field_ttls && !self.job.allows_eviction);
        if !is_intact && !self.job.allows_eviction {
            return Err(Stop::Gap("The target has lost a part of a large key".to_owned()));
        } else if !(is_intact && stage.finish(&mut self.writer, key.name, deadline)?) {
            return self.discard_pieces().and_then(|()| self.delete(key));
        }
        self.stage.take_if(|_| !self.job.fence.is_closed());
        self.merge.iter_mut().for_each(|merge| merge.note_copied(key));
        Ok(())
    }

    /// Once the fence has closed, the staging key is left to `drop`.
    fn discard_pieces(&mut self) -> Result<()> {
        (self.gathered, self.gathered_bytes, self.skips_pieces) = (None, 0, false);
        if let Some(stage) = &self.stage
            && self.writer.call(stage.db, &[b"UNLINK", &stage.name])?.is_some()
        {
            self.stage = None;
        }
        Ok(())
    }

    fn count_key(&mut self) -> Result<()> {
        if self.is_walking {
            self.status.count_copied();
        }
        self.pace(1)
    }

    fn pace(&mut self, keys: usize) -> Result<()> {
        match &self.job.rate {
            Some(rate) if self.is_walking => self.status.sleep(rate.delay(keys)),
            _ => self.status.check(),
        }
    }
}

impl Drop for Copier<'_> {
    fn drop(&mut self) {
        if let Some(stage) = &self.stage {
            // If the target cannot be reached, the staging key expires.
            let _ = self.writer.end_by_deleting(stage.db, &stage.name);
        }
    }
}

impl Sink for Copier<'_> {
    fn whole(&mut self, key: KeyRef<'_>, value: Whole<'_>, deadline: Option<Millis>) -> Result<()> {
        self.discard_pieces()?;
        let value = if value.is_followed() { Whole::Absent } else { value };
        if let Some(merge) = self.merge.as_mut().filter(|_| !matches!(value, Whole::Absent)) {
            // A snapshot holds expired keys, and writing one deletes the target's key of that name.
            if deadline.is_some_and(|deadline| deadline <= side::now()) {
                return self.delete(key);
            }
            merge.note_copied(key);
        }
        match (value, deadline) {
            (Whole::Absent, _) => self.delete(key),
            (Whole::String(bytes, Some(note)), _) => self.write_item(key, bytes, note, deadline),
            (Whole::String(bytes, None), None) => self.write(key, &[b"SET", key.name, bytes]),
            (Whole::String(bytes, None), Some(deadline)) => self.write(
                key,
                &[
                    b"SET",
                    key.name,
                    bytes,
                    b"PXAT",
                    number::decimal_i64(time_of(deadline)).as_bytes(),
                ],
            ),
            (Whole::Payload(payload), _) => self.restore(key, payload, deadline),
        }?;
        self.count_key()
    }

    fn begin(&mut self, _: KeyRef<'_>) -> Result<()> {
        self.discard_pieces()
    }

    fn piece(&mut self, key: KeyRef<'_>, piece: Piece) -> Result<()> {
        self.skips_pieces |= self.gathered_bytes == 0 && piece.begins_followed();
        if self.skips_pieces {
            return self.pass_over();
        }
        let (elements, bytes) = piece.size();
        self.gathered_bytes += bytes + elements * size_of::<Vec<u8>>();
        let is_gathered =
            self.stage.is_none() && self.gathered_bytes <= GATHERED_BYTES_MAX && piece.is_plain();
        match &mut self.gathered {
            _ if !is_gathered => self.add_to_stage(key, piece)?,
            Some(gathered) => gathered.append(piece),
            none => *none = Some(piece),
        }
        self.status.count_piece();
        self.pace(if elements == 0 { bytes / BYTES_PER_KEY } else { elements / ELEMENTS_PER_KEY })
    }

    fn end(&mut self, key: KeyRef<'_>, deadline: Option<Millis>) -> Result<()> {
        match self.gathered.take() {
            _ if self.stage.is_some() => {
                self.finish_stage(key, deadline).and_then(|()| self.count_key())
            }
            Some(Piece::Bytes(bytes)) => self.whole(key, Whole::String(&bytes, None), deadline),
            Some(piece) if piece.size().0 > 0 => self.whole(
                key,
                Whole::Payload(&unpack::payload_of(key, &piece.to_collection())?),
                deadline,
            ),
            _ => self.whole(key, Whole::Absent, None),
        }
    }
}
