//! Writes a large key in pieces under a staging name, and renames it at the end, so that clients see it whole and with its TTL or
//! not at all. It must never write to the real name before that.

use std::sync::LazyLock;

use larder_admin::Value;
use larder_base::sort::CompactSort;
use larder_base::{Millis, Slot, number};
use larder_commands::with_item_restore;
use larder_store::value::stream::{Counters, StreamId};
use larder_store::{Stream, Typed};

use crate::piece::{Field, KeyRef, Piece, STAGING_MARK, id_text};
use crate::stop::{Result, Stop};
use crate::unpack;
use crate::writer::Writer;

/// The elements of one command. A server may limit the number of arguments.
const ELEMENTS_PER_COMMAND: usize = 4096;
/// A staging key that a killed import has left expires after a day.
const LIFETIME_SECONDS: &[u8] = b"86400";

/// For each slot, a number whose digits hash to it.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let (mut tags, mut missing, mut tag) = (vec![0; Slot::COUNT], Slot::COUNT, 0_u32);
    while missing > 0 {
        tag += 1;
        if let Some(free @ 0) =
            tags.get_mut(Slot::of_key(number::decimal_i64(tag.into()).as_bytes()).index())
        {
            (*free, missing) = (tag, missing - 1);
        }
    }
    tags
});

/// A key on its way.
pub struct Stage {
    /// The database of the target.
    pub db: u64,
    pub name: Vec<u8>,
    has_lifetime: bool,
    /// The key vanishes for a moment if all its fields so far expire.
    pub has_field_ttls: bool,
    counters: Option<Counters>,
}

/// A name in the key's slot. It begins with the key where possible, so that the same ACL patterns cover it.
fn staging_name(key: &[u8]) -> Vec<u8> {
    let slot = Slot::of_key(key);
    let tag = TAGS.get(slot.index()).unwrap_or_else(|| unreachable!("each slot has a tag"));
    let mark = format!("{STAGING_MARK}{{{tag}}}");
    let name = [key, mark.as_bytes()].concat();
    if Slot::of_key(&name) == slot { name } else { [mark.as_bytes(), key].concat() }
}

/// 0 would mean that a key never expires.
pub fn time_of(deadline: Millis) -> i64 {
    deadline.0.max(1)
}

impl Stage {
    pub fn begin(writer: &mut Writer<'_>, db: u64, key: &[u8]) -> Result<Stage> {
        let name = staging_name(key);
        writer.write(db, &[b"UNLINK", &name])?;
        Ok(Stage { db, name, has_lifetime: false, has_field_ttls: false, counters: None })
    }

    pub fn add(&mut self, writer: &mut Writer<'_>, piece: Piece) -> Result<()> {
        match piece {
            Piece::Note(note) => {
                with_item_restore(&self.name, b"", note, None, |words| {
                    writer.write(self.db, words)
                })?;
                self.limit_lifetime(writer)
            }
            Piece::StreamState(state) => self.begin_stream(writer, state),
            Piece::Bytes(bytes) => self.write(writer, b"APPEND", [bytes.as_slice()]),
            Piece::List(elements) => self.write_runs(writer, b"RPUSH", &elements, |it| [it]),
            Piece::Set(members) => self.write_runs(writer, b"SADD", &members, |it| [it]),
            Piece::SortedSet(scored) => {
                let written = scored.into_iter().map(|it| {
                    let mut digits = Vec::new();
                    number::write_f64(&mut digits, it.score);
                    [digits, it.member]
                });
                self.write_runs(writer, b"ZADD", &written.collect::<Vec<_>>(), |[score, member]| {
                    [score, member]
                })
            }
            Piece::Hash(fields) => self.add_fields(writer, fields),
            Piece::Stream(entries) => entries.iter().try_for_each(|entry| {
                let id = id_text(entry.id);
                self.write(
                    writer,
                    b"XADD",
                    std::iter::once(&id).chain(&entry.fields).map(Vec::as_slice),
                )
            }),
        }
    }

    /// Ends the staging key's lifetime, and returns whether the key has existed since its first piece. A key that was evicted and
    /// then created again by a later piece has no lifetime.
    pub fn is_intact(&self, writer: &mut Writer<'_>) -> Result<bool> {
        Ok(writer.call(self.db, &[b"PERSIST", &self.name])? != Some(Value::Integer(0)))
    }

    /// Gives the key its TTL and its real name. Returns false if it has expired.
    pub fn finish(
        &mut self,
        writer: &mut Writer<'_>,
        key: &[u8],
        deadline: Option<Millis>,
    ) -> Result<bool> {
        if let Some(counters) = self.counters.filter(|it| it.last_id != StreamId::MIN) {
            let (last, added) = (id_text(counters.last_id), counters.entries_added.to_string());
            let deleted = id_text(counters.max_deleted_id.min(counters.last_id));
            self.write(
                writer,
                b"XSETID",
                [last.as_slice(), b"ENTRIESADDED", added.as_bytes(), b"MAXDELETEDID", &deleted],
            )?;
        }
        if let Some(deadline) = deadline {
            self.write(writer, b"PEXPIREAT", [number::decimal_i64(time_of(deadline)).as_bytes()])?;
        }
        writer.settle()?;
        match writer.call(self.db, &[b"RENAME", &self.name, key]) {
            // A missing key has no error code of its own.
            Err(Stop::Failed(_))
                if writer.call(self.db, &[b"EXISTS", &self.name])? != Some(Value::Integer(1)) =>
            {
                Ok(false)
            }
            reply => reply.map(|_| true),
        }
    }

    fn write<'w>(
        &mut self,
        writer: &mut Writer<'_>,
        command: &[u8],
        arguments: impl IntoIterator<Item = &'w [u8]>,
    ) -> Result<()> {
        let mut words = vec![command, &self.name];
        arguments.into_iter().for_each(|word| words.push(word));
        writer.write(self.db, &words)?;
        self.limit_lifetime(writer)
    }

    fn limit_lifetime(&mut self, writer: &mut Writer<'_>) -> Result<()> {
        match std::mem::replace(&mut self.has_lifetime, true) {
            true => Ok(()),
            false => writer.write(self.db, &[b"EXPIRE", &self.name, LIFETIME_SECONDS]),
        }
    }

    fn write_runs<T, const N: usize>(
        &mut self,
        writer: &mut Writer<'_>,
        command: &[u8],
        elements: &[T],
        words_of: fn(&T) -> [&Vec<u8>; N],
    ) -> Result<()> {
        elements.chunks(ELEMENTS_PER_COMMAND).try_for_each(|run| {
            self.write(writer, command, run.iter().flat_map(words_of).map(Vec::as_slice))
        })
    }

    fn add_fields(&mut self, writer: &mut Writer<'_>, mut fields: Vec<Field>) -> Result<()> {
        self.write_runs(writer, b"HSET", &fields, |field| [&field.name, &field.value])?;
        fields.retain(|field| field.deadline.is_some());
        fields.compact_sort_by_key(|field| field.deadline);
        for run in fields
            .chunk_by(|a, b| a.deadline == b.deadline)
            .flat_map(|run| run.chunks(ELEMENTS_PER_COMMAND))
        {
            self.has_field_ttls = true;
            let time = run.first().and_then(|field| field.deadline).map_or(1, time_of).to_string();
            let (count, names) =
                (run.len().to_string(), run.iter().map(|field| field.name.as_slice()));
            self.write(
                writer,
                b"HPEXPIREAT",
                [time.as_bytes(), b"FIELDS", count.as_bytes()].into_iter().chain(names),
            )?;
        }
        Ok(())
    }

    /// Creates a stream with its groups. XADD takes only IDs above the last one, so the real counters are set at the end.
    fn begin_stream(&mut self, writer: &mut Writer<'_>, mut state: Stream) -> Result<()> {
        let counters = *self.counters.insert(state.counters());
        state.set_counters(Counters {
            last_id: StreamId::MIN,
            max_deleted_id: StreamId::MIN,
            ..counters
        });
        let payload = unpack::payload_of(KeyRef { db: self.db, name: &self.name }, &state.wrap())?;
        self.write(writer, b"RESTORE", [b"0", payload.as_slice(), b"REPLACE"])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_staging_name_is_in_the_slot_of_its_key() {
        for key in ["", "app:1", "{tag}a", "a{b", "a{}b", "a}b", "{}{x}", "{"].map(str::as_bytes) {
            assert_eq!(Slot::of_key(&staging_name(key)), Slot::of_key(key));
        }
        assert!(staging_name(b"app:1").starts_with(b"app:1"));
    }
}
