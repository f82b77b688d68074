//! Turns the values that are read into the commands that replace their keys on the target. It must never know the source.

use larder_admin::restore::values;
use larder_admin::{Info, Value};
use larder_base::{Millis, number};
use larder_commands::with_item_restore;
use larder_persist::rdb::{self, ValueClass, Version};
use larder_store::value::stream::{Counters, StreamId};
use larder_store::{Note, Stream, Typed};

use crate::changes::{KeyFilter, KeySet};
use crate::piece::{Field, KeyRef, Piece, Sink, Whole, id_text};
use crate::selection::Key;
use crate::side::{self, Shape};
use crate::stop::{Result, Stop};
use crate::unpack;
use crate::worker::{Job, Status};
use crate::writer::Writer;

/// The elements of one command. A server may limit the number of arguments.
const ELEMENTS_PER_COMMAND: usize = 4096;
/// Against `--rate`, so many elements or bytes of a large key count as one key.
const ELEMENTS_PER_KEY: usize = 100;
const BYTES_PER_KEY: usize = 16 << 10;
/// The first day of the year 3000.
const DISTANT_DEADLINE: &[u8] = b"32503680000000";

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
    /// The target may evict a key between two of its pieces.
    may_evict_pieces: bool,
    large: LargeKey,
}

/// The key that is being written in pieces.
#[derive(Default)]
struct LargeKey {
    pieces: usize,
    counters: Option<Counters>,
}

impl<'a> Copier<'a> {
    pub fn new(
        job: &'a Job,
        status: &'a Status,
        source: Option<&Info>,
        target: &Shape,
    ) -> Copier<'a> {
        let reads_all = |info: &Info| {
            side::is_larder(info) || source.is_some_and(|it| it.product() == info.product())
        };
        let evicts = |info: &Info| info.text("maxmemory_policy").starts_with("allkeys");
        Copier {
            writer: Writer::new(&job.target, target, &job.traffic, job.piece_bytes / 2),
            streams: KeySet::new(job.key_bytes / 4),
            volatile_hashes: KeyFilter::default(),
            is_walking: false,
            job,
            status,
            takes_any_payload: target.shards.iter().all(|shard| reads_all(&shard.info)),
            may_evict_pieces: job.allows_eviction
                && target.shards.iter().any(|shard| evicts(&shard.info)),
            large: LargeKey::default(),
        }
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
        let (value, note) = unpack::decode(key, payload)?;
        let entry = rdb::Entry {
            offset: 0,
            db: key.db,
            key: key.name.to_vec(),
            deadline,
            eviction: None,
            value,
            note,
        };
        for command in
            values::commands(&entry).map_err(|reason| Stop::unsupported(key.name, reason))?
        {
            self.write(key, &command.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
        }
        Ok(())
    }

    /// Writes a command for each run of elements, and returns how many keys they count as.
    fn add<T>(
        &mut self,
        key: KeyRef<'_>,
        name: &[u8],
        elements: &[T],
        words_of: impl for<'t> Fn(&'t T) -> [Option<&'t [u8]>; 2],
    ) -> Result<usize> {
        for run in elements.chunks(ELEMENTS_PER_COMMAND) {
            let words =
                [name, key.name].into_iter().chain(run.iter().flat_map(&words_of).flatten());
            self.write(key, &words.collect::<Vec<_>>())?;
            self.mark_first_piece(key)?;
        }
        Ok(elements.len() / ELEMENTS_PER_KEY)
    }

    fn add_fields(&mut self, key: KeyRef<'_>, mut fields: Vec<Field>) -> Result<usize> {
        let cost =
            self.add(key, b"HSET", &fields, |field| [Some(&field.name), Some(&field.value)])?;
        fields.retain(|field| field.deadline.is_some());
        fields.sort_by_key(|field| field.deadline);
        for run in fields
            .chunk_by(|a, b| a.deadline == b.deadline)
            .flat_map(|run| run.chunks(ELEMENTS_PER_COMMAND))
        {
            self.volatile_hashes.insert(key.name);
            let time = run.first().and_then(|field| field.deadline).map_or(1, time_of).to_string();
            let count = run.len().to_string();
            let head = [b"HPEXPIREAT", key.name, time.as_bytes(), b"FIELDS", count.as_bytes()];
            self.write(
                key,
                &head
                    .into_iter()
                    .chain(run.iter().map(|field| field.name.as_slice()))
                    .collect::<Vec<_>>(),
            )?;
        }
        Ok(cost)
    }

    /// Creates a stream with its groups. XADD takes only IDs above the last one, so the real counters are set at the end.
    fn begin_stream(&mut self, key: KeyRef<'_>, mut state: Stream) -> Result<()> {
        let counters = state.counters();
        state.set_counters(Counters {
            last_id: StreamId::MIN,
            max_deleted_id: StreamId::MIN,
            ..counters
        });
        self.large.counters = Some(counters);
        self.restore(key, &unpack::payload_of(key, &state.wrap())?, None)?;
        self.mark_first_piece(key)
    }

    /// A key that is evicted and then created again by a later piece lacks the TTL that this sets.
    fn mark_first_piece(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.large.pieces += 1;
        match self.may_evict_pieces && self.large.pieces == 1 {
            true => self.write(key, &[b"PEXPIREAT", key.name, DISTANT_DEADLINE]),
            false => Ok(()),
        }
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

/// 0 would mean that a key never expires.
fn time_of(deadline: Millis) -> i64 {
    deadline.0.max(1)
}

impl Sink for Copier<'_> {
    fn whole(&mut self, key: KeyRef<'_>, value: Whole<'_>, deadline: Option<Millis>) -> Result<()> {
        match (value, deadline) {
            (Whole::Absent, _) => self.write(key, &[b"UNLINK", key.name]),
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

    fn begin(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.large = LargeKey::default();
        self.write(key, &[b"UNLINK", key.name])
    }

    fn piece(&mut self, key: KeyRef<'_>, piece: Piece) -> Result<()> {
        let cost = match piece {
            Piece::Note(note) => {
                self.write_item(key, b"", note, None)?;
                self.mark_first_piece(key).map(|()| 0)?
            }
            Piece::StreamState(state) => self.begin_stream(key, state).map(|()| 0)?,
            Piece::Bytes(bytes) => {
                self.write(key, &[b"APPEND", key.name, &bytes])?;
                self.mark_first_piece(key).map(|()| bytes.len() / BYTES_PER_KEY)?
            }
            Piece::List(elements) => self.add(key, b"RPUSH", &elements, |it| [Some(it), None])?,
            Piece::Set(members) => self.add(key, b"SADD", &members, |it| [Some(it), None])?,
            Piece::SortedSet(scored) => {
                let written = scored.into_iter().map(|it| {
                    let mut digits = Vec::new();
                    number::write_f64(&mut digits, it.score);
                    [digits, it.member]
                });
                self.add(key, b"ZADD", &written.collect::<Vec<_>>(), |[score, member]| {
                    [Some(score), Some(member)]
                })?
            }
            Piece::Hash(fields) => self.add_fields(key, fields)?,
            Piece::Stream(entries) => {
                for entry in &entries {
                    let id = id_text(entry.id);
                    let fields = entry.fields.iter().map(Vec::as_slice);
                    self.write(
                        key,
                        &[b"XADD", key.name, &id].into_iter().chain(fields).collect::<Vec<_>>(),
                    )?;
                }
                entries.len() / ELEMENTS_PER_KEY
            }
        };
        self.status.count_piece();
        self.pace(cost)
    }

    fn end(&mut self, key: KeyRef<'_>, deadline: Option<Millis>) -> Result<()> {
        let db = self.job.selection.target_db(key.db);
        if self.may_evict_pieces
            && self.writer.call(db, &[b"PERSIST", key.name])? != Value::Integer(1)
        {
            return self.whole(key, Whole::Absent, None);
        }
        if let Some(counters) = self.large.counters.take().filter(|it| it.last_id != StreamId::MIN)
        {
            let (last, added) = (id_text(counters.last_id), counters.entries_added.to_string());
            let deleted = id_text(counters.max_deleted_id.min(counters.last_id));
            self.write(
                key,
                &[
                    b"XSETID",
                    key.name,
                    &last,
                    b"ENTRIESADDED",
                    added.as_bytes(),
                    b"MAXDELETEDID",
                    &deleted,
                ],
            )?;
        }
        // Last, because a key that expired between two pieces would come back incomplete and without a TTL.
        if let Some(deadline) = deadline {
            self.write(
                key,
                &[b"PEXPIREAT", key.name, number::decimal_i64(time_of(deadline)).as_bytes()],
            )?;
        }
        self.count_key()
    }
}
