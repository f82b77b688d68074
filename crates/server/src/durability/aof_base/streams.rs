//! The commands that make a stream again: its entries, its counters, its groups with what is pending. They know no file.

use larder_base::number;
use larder_persist::rdb::ProducerUpdate;
use larder_store::value::stream::{Entry, Group, Stream, StreamId};

use super::{Staged, command};

fn text(id: StreamId) -> Vec<u8> {
    format!("{}-{}", id.ms, id.seq).into_bytes()
}

pub(super) fn write(out: &mut Staged<'_>, key: &[u8], stream: &Stream) {
    for entry in stream.range(StreamId::MIN, StreamId::MAX) {
        add(out, key, &entry);
    }
    let counters = stream.counters();
    if stream.is_empty() {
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
    ProducerUpdate::with_commands_for(stream, key, |words| command(out, words));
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
