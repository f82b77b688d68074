//! Streams in their written forms. Their blocks lie in memory as they do in files, so both ways they are passed on as they
//! are; what was read is checked in every respect. It knows no key.
//!
//! Blocks, length, last id; from type 19 on first id, greatest deleted id, entries added; then groups: name, last id, from 19 on
//! entries read, what is pending, consumers with the ids that are pending for them. Type 26 has producers behind it, type 27 ids
//! that are pending for nobody in each group.

use std::io::Write;

use larder_base::Millis;
use larder_store::value::stream::{
    Group, Name, Pending, ProducerTotals, Retention, Sent, Stream, StreamId,
};
use larder_store::{Typed, Value};

use super::encode::Output;
use super::input::{AnyInput, Raw};
use super::write::WriteError;
use super::{Error, Reason, Version, code};

/// Stands for the time of a consumer that never had a pending entry.
const NEVER_ACTIVE: Millis = Millis(-1);

/// The type under which a stream is written: what the version reads.
pub(super) fn kind(version: Version) -> u8 {
    match version {
        Version::Redis(..10) => code::STREAM,
        Version::Redis(10) => code::STREAM_2,
        Version::Redis(_) | Version::Valkey(_) => code::STREAM_3,
    }
}

impl<W: Write> Output<W> {
    fn id(&mut self, id: StreamId) -> Result<(), WriteError> {
        self.length(id.ms)?;
        self.length(id.seq)
    }

    pub fn stream(&mut self, stream: &Stream, version: Version) -> Result<(), WriteError> {
        let has_counters = kind(version) != code::STREAM;
        let counters = stream.counters();
        self.length(stream.blocks_len() as u64)?;
        for (base, bytes) in stream.blocks() {
            self.bytes(&base.to_bytes())?;
            self.bytes(bytes)?;
        }
        self.length(stream.len())?;
        self.id(counters.last_id)?;
        if has_counters {
            self.id(stream.first_id())?;
            self.id(counters.max_deleted_id)?;
            self.length(counters.entries_added)?;
        }
        self.length(stream.groups_len() as u64)?;
        stream.groups().try_for_each(|group| self.group(group, kind(version)))
    }

    fn group(&mut self, group: &Group, kind: u8) -> Result<(), WriteError> {
        self.bytes(group.name().as_bytes())?;
        self.id(group.last_id)?;
        if kind != code::STREAM {
            self.length(group.entries_read.unwrap_or(u64::MAX))?;
        }
        self.length(group.pending() as u64)?;
        for pending in group.pending_from(StreamId::MIN) {
            self.put(&pending.id.to_bytes())?;
            self.put(&pending.delivered.0.to_le_bytes())?;
            self.length(pending.count)?;
        }
        self.length(group.consumers_len() as u64)?;
        for consumer in group.consumers() {
            self.bytes(consumer.name().as_bytes())?;
            self.put(&consumer.seen.0.to_le_bytes())?;
            if kind == code::STREAM_3 {
                self.put(&consumer.active.unwrap_or(NEVER_ACTIVE).0.to_le_bytes())?;
            }
            self.length(consumer.pending() as u64)?;
            for id in consumer.pending_from(StreamId::MIN) {
                self.put(&id.to_bytes())?;
            }
        }
        Ok(())
    }
}

fn invalid(offset: u64, wrong: &'static str) -> Error {
    Error { offset, reason: Reason::Invalid(wrong) }
}

fn read_id(input: &mut AnyInput<'_>) -> Result<StreamId, Error> {
    Ok(StreamId { ms: input.length()?, seq: input.length()? })
}

/// Reads a stream of one of the types.
pub(super) fn stream(input: &mut AnyInput<'_>, kind: u8) -> Result<Value, Error> {
    let mut stream = Stream::new();
    for _ in 0..input.length()? {
        read_block(input, &mut stream)?;
    }
    read_state(input, kind, stream, 0).map(Typed::wrap)
}

/// Adds the next block to a stream, and returns its size.
pub(super) fn read_block(input: &mut AnyInput<'_>, stream: &mut Stream) -> Result<usize, Error> {
    let offset = input.offset();
    let (Raw::Bytes(base), Raw::Bytes(bytes)) = (input.text()?, input.text()?) else {
        return Err(invalid(offset, "a number where a block of a stream belongs"));
    };
    let base = <[u8; 16]>::try_from(base).map(StreamId::from_bytes);
    let base = base.map_err(|_| invalid(offset, "a block of a stream without an id"))?;
    let size = bytes.len();
    if !stream.add_block(base, bytes) {
        return Err(invalid(offset, "an invalid block of a stream"));
    }
    Ok(size)
}

/// Reads what follows the blocks. `elsewhere` counts the entries of blocks that were not added to this stream.
pub(super) fn read_state(
    input: &mut AnyInput<'_>,
    kind: u8,
    mut stream: Stream,
    elsewhere: u64,
) -> Result<Stream, Error> {
    let (offset, len) = (input.offset(), stream.len() + elsewhere);
    if input.length()? != len {
        return Err(invalid(offset, "a stream of another length than it says"));
    }
    let mut counters = stream.counters();
    counters.last_id = read_id(input)?;
    counters.entries_added = len;
    if stream.ends().is_some_and(|(_, last)| counters.last_id < last) {
        return Err(invalid(offset, "a stream with entries behind its last one"));
    }
    if kind != code::STREAM {
        // The first entry is where it is.
        read_id(input)?;
        counters.max_deleted_id = read_id(input)?;
        counters.entries_added = input.length()?;
    }
    stream.set_counters(counters);
    for _ in 0..input.length()? {
        let offset = input.offset();
        let group = read_group(input, kind, &stream)?;
        if !stream.add_group(group) {
            return Err(invalid(offset, "a group twice in a stream"));
        }
    }
    if matches!(kind, code::REDIS_STREAM_4 | code::REDIS_STREAM_5) {
        read_producers(input, &mut stream)?;
    }
    Ok(stream)
}

fn read_group(input: &mut AnyInput<'_>, kind: u8, stream: &Stream) -> Result<Group, Error> {
    let (name, last_id) = (input.text()?.into_bytes(), read_id(input)?);
    let read = if kind == code::STREAM {
        stream.entries_up_to(last_id)
    } else {
        // -1: unknown.
        Some(input.length()?).filter(|read| i64::try_from(*read).is_ok())
    };
    let mut group = Group::new(&name, last_id, read);
    let offset = input.offset();
    // Each is somebody's in the end.
    let mut pending: Vec<(StreamId, Millis, u64)> = Vec::new();
    for _ in 0..input.length()? {
        let id = StreamId::from_bytes(input.array()?);
        if pending.last().is_some_and(|last| last.0 >= id) {
            return Err(invalid(offset, "pending entries that do not ascend"));
        }
        pending.push((id, Millis(i64::from_le_bytes(input.array()?)), input.length()?));
    }
    for _ in 0..input.length()? {
        read_consumer(input, kind, &mut group, &pending)?;
    }
    let released = if kind == code::REDIS_STREAM_5 { input.length()? } else { 0 };
    for _ in 0..released {
        let (id, _, count) = read_unassigned(input, &group, &pending)?;
        group.release(id, count, Millis(0));
    }
    if group.pending() != pending.len() {
        return Err(invalid(offset, "a pending entry without a consumer"));
    }
    Ok(group)
}

fn read_consumer(
    input: &mut AnyInput<'_>,
    kind: u8,
    group: &mut Group,
    pending: &[(StreamId, Millis, u64)],
) -> Result<(), Error> {
    let offset = input.offset();
    let name = input.text()?.into_bytes();
    let seen = Millis(i64::from_le_bytes(input.array()?));
    let active = match kind {
        // These types lack the time; Redis takes the same substitute.
        code::STREAM | code::STREAM_2 => seen,
        _ => Millis(i64::from_le_bytes(input.array()?)),
    };
    if !group.add_consumer(&name, seen) {
        return Err(invalid(offset, "a consumer twice in a group"));
    }
    group.set_active(&name, Some(active).filter(|active| *active != NEVER_ACTIVE));
    let consumer = group.hear(&name, seen).ok_or(invalid(offset, "a consumer without a name"))?;
    for _ in 0..input.length()? {
        let (id, delivered, count) = read_unassigned(input, group, pending)?;
        group.assign(Pending { id, delivered, count, consumer: consumer.clone() });
    }
    Ok(())
}

/// Reads the id of a pending entry that has no owner yet, and looks the entry up.
fn read_unassigned(
    input: &mut AnyInput<'_>,
    group: &Group,
    pending: &[(StreamId, Millis, u64)],
) -> Result<(StreamId, Millis, u64), Error> {
    let offset = input.offset();
    let id = StreamId::from_bytes(input.array()?);
    let known = pending.binary_search_by_key(&id, |one| one.0).ok();
    let known = known.and_then(|at| pending.get(at)).filter(|_| group.pending_at(id).is_none());
    known.copied().ok_or(invalid(offset, "an entry pending for a consumer, but not for its group"))
}

/// The messages that idempotent producers have sent lately (Redis 8.6).
fn read_producers(input: &mut AnyInput<'_>, stream: &mut Stream) -> Result<(), Error> {
    let retention = Retention { seconds: input.length()?, messages: input.length()? };
    let mut messages = Vec::new();
    for _ in 0..input.length()? {
        let producer = Name::new(&input.text()?.into_bytes());
        for _ in 0..input.length()? {
            let token = Name::new(&input.text()?.into_bytes());
            messages.push(Sent { id: read_id(input)?, producer: producer.clone(), token });
        }
    }
    let totals = ProducerTotals { retention, added: input.length()?, duplicates: input.length()? };
    // Redis writes these fields for every stream.
    if totals != ProducerTotals::default() || !messages.is_empty() {
        stream.producers_mut().update(totals, messages);
    }
    Ok(())
}
