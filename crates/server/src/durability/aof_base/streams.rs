//! The commands that make a stream again: its entries, its counters, its groups with what is pending. They know no file.

use std::collections::BTreeSet;

use larder_base::number;
use larder_persist::rdb::ProducerUpdate;
use larder_store::value::stream::{Entry, Group, Stream, StreamId};

use super::{Staged, command};

fn text(id: StreamId) -> Vec<u8> {
    format!("{}-{}", id.ms, id.seq).into_bytes()
}

/// The IDs that are pending although their entries are gone. XCLAIM takes only existing entries, so these get placeholders.
pub(super) struct Deleted {
    /// Those before the first entry. XTRIM removes their placeholders, because XDEL would raise the largest deleted ID.
    leading: BTreeSet<StreamId>,
    inner: BTreeSet<StreamId>,
}

impl Deleted {
    /// `None` if XSETID has set the stream's counters so low that they leave no room for the placeholders.
    pub(super) fn of(stream: &Stream) -> Option<Deleted> {
        let pending = stream.groups().flat_map(|group| group.pending_from(StreamId::MIN));
        let gone = pending.map(|it| it.id).filter(|id| stream.get(*id).is_none());
        let first = stream.range(StreamId::MIN, StreamId::MAX).next().map(|entry| entry.id);
        let (leading, inner): (BTreeSet<_>, BTreeSet<_>) =
            gone.partition(|id| first.is_none_or(|first| *id < first));
        let (counters, count) = (stream.counters(), leading.len() + inner.len());
        let fits = leading.iter().all(|id| *id > StreamId::MIN && *id <= counters.last_id)
            && inner.iter().all(|id| *id <= counters.max_deleted_id.min(counters.last_id))
            && (count == 0 || stream.len() + count as u64 <= counters.entries_added);
        fits.then_some(Deleted { leading, inner })
    }
}

pub(super) fn write(out: &mut Staged<'_>, key: &[u8], stream: &Stream, deleted: &Deleted) {
    let mut placeholders = deleted.leading.iter().chain(&deleted.inner).peekable();
    for entry in stream.range(StreamId::MIN, StreamId::MAX) {
        while let Some(id) = placeholders.next_if(|id| **id < entry.id) {
            add_placeholder(out, key, *id);
        }
        add(out, key, &entry);
    }
    placeholders.for_each(|id| add_placeholder(out, key, *id));
    let counters = stream.counters();
    if stream.is_empty() && deleted.leading.is_empty() {
        // An entry that goes at once makes the key.
        let id = text(counters.last_id.max(StreamId { ms: 0, seq: 1 }));
        command(out, &[b"XADD", key, b"MAXLEN", b"0", &id, b"x", b"y"]);
    }
    command(
        out,
        &[
            b"XSETID",
            key,
            &text(counters.last_id),
            b"ENTRIESADDED",
            number::decimal(counters.entries_added).as_bytes(),
            b"MAXDELETEDID",
            &text(counters.max_deleted_id),
        ],
    );
    stream.groups().for_each(|group| write_group(out, key, group));
    deleted.inner.iter().for_each(|id| command(out, &[b"XDEL", key, &text(*id)]));
    if !deleted.leading.is_empty() {
        command(out, &[b"XTRIM", key, b"MAXLEN", stream.len().to_string().as_bytes()]);
    }
}

/// The idempotent IDs of its producers, which neither [`write`] nor a payload has.
pub(super) fn write_producers(out: &mut Staged<'_>, key: &[u8], stream: &Stream) {
    ProducerUpdate::with_commands_for(stream, key, |words| command(out, words));
}

fn add_placeholder(out: &mut Staged<'_>, key: &[u8], id: StreamId) {
    command(out, &[b"XADD", key, &text(id), b"x", b"y"]);
}

fn add(out: &mut Staged<'_>, key: &[u8], entry: &Entry<'_>) {
    let fields: Vec<Vec<u8>> =
        entry.fields().flat_map(|(name, value)| [name.to_vec(), value.to_vec()]).collect();
    let id = text(entry.id);
    let mut words: Vec<&[u8]> = vec![b"XADD", key, &id];
    words.extend(fields.iter().map(Vec::as_slice));
    command(out, &words);
}

fn write_group(out: &mut Staged<'_>, key: &[u8], group: &Group) {
    let name = group.name().as_bytes();
    let read = group.entries_read.map_or_else(|| "-1".to_owned(), |read| read.to_string());
    let last = text(group.last_id);
    command(out, &[b"XGROUP", b"CREATE", key, name, &last, b"ENTRIESREAD", read.as_bytes()]);
    for consumer in group.consumers() {
        let consumer = consumer.name().as_bytes();
        command(out, &[b"XGROUP", b"CREATECONSUMER", key, name, consumer]);
    }
    for pending in group.pending_from(StreamId::MIN) {
        let time = number::decimal_i64(pending.delivered.0);
        let count = number::decimal(pending.count);
        let words: [&[u8]; 12] = [
            b"XCLAIM",
            key,
            name,
            pending.consumer.as_bytes(),
            b"0",
            &text(pending.id),
            b"TIME",
            time.as_bytes(),
            b"RETRYCOUNT",
            count.as_bytes(),
            b"JUSTID",
            b"FORCE",
        ];
        command(out, &words);
    }
}
