//! Hashes: packed fields, shards of those, or a table of records with the value as payload. Fields may have deadlines of their
//! own, except in shards. It knows no key and no clock: the present moment comes in wherever it decides what exists.
//!
//! Redis packs a hash only while its fields are few and short. Here one stays packed beyond that, up to some bytes:
//! most hashes with a long value are small (a session, a job), and a table would take several times their contents.
//! OBJECT ENCODING answers as Redis would all the same.

mod build;
mod fields;
mod flat;
mod names;
mod small;

use larder_base::rng::Rng;
use larder_base::time::Millis;

use self::fields::{Fields, is_live};
use self::small::Small;
use super::packed::{Form, FormMut, OneWord, Plain};
use super::shards::{Large, Shards};
use super::{Progress, Text, Thresholds};
pub use build::HashBuilder;
pub use names::SharedNames;

/// A map from texts to texts.
pub struct Hash {
    word: OneWord<Plain, Large<2, Fields>>,
}

impl Hash {
    /// Where its members begin, to fetch them ahead.
    #[inline]
    pub(crate) fn address(&self) -> *const u8 {
        self.word.address()
    }

    pub(super) fn blob(&self) -> Option<&super::packed::Blob> {
        self.word.blob()
    }

    pub(super) fn from_blob(blob: super::packed::Blob) -> Hash {
        Hash { word: OneWord::from_blob(blob) }
    }

    /// An empty hash; allocates nothing.
    pub fn new() -> Hash {
        Hash { word: OneWord::small(Plain::new()) }
    }

    /// Number of fields, expired ones that were not removed yet included.
    #[inline]
    pub fn len(&self) -> usize {
        match self.word.form() {
            Form::Small(packed) => Small::of(packed).len(),
            Form::Big(Large::Sharded(shards)) => shards.len(),
            Form::Big(Large::Table(fields)) => fields.members().table.len(),
        }
    }

    /// Whether there is no field.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of live fields.
    pub fn live_len(&self, now: Millis) -> usize {
        match self.word.form() {
            Form::Small(packed) => Small::of(packed).live_len(now),
            Form::Big(Large::Sharded(shards)) => shards.len(),
            Form::Big(Large::Table(fields)) => {
                fields.members().table.len().saturating_sub(fields.due_len(now))
            }
        }
    }

    /// The value of a field.
    #[inline]
    pub fn get(&self, field: &[u8], now: Millis) -> Option<Text<'_>> {
        match self.word.form() {
            Form::Small(packed) => Small::of(packed).get(field, now),
            Form::Big(Large::Sharded(shards)) => shards.get(field).map(|[_, value]| value),
            Form::Big(Large::Table(fields)) => {
                let record = fields.members().get(field).filter(|record| is_live(*record, now))?;
                Some(Text::Bytes(record.inline_text()))
            }
        }
    }

    /// Whether there is such a field.
    pub fn contains(&self, field: &[u8], now: Millis) -> bool {
        self.get(field, now).is_some()
    }

    /// Sets a field and clears its deadline. Returns whether the field is new.
    #[inline]
    pub fn set(&mut self, field: &[u8], value: &[u8], now: Millis, limits: &Thresholds) -> bool {
        self.put(field, value, false, now, limits)
    }

    /// As [`Hash::set`], but an existing field keeps its deadline.
    pub fn overwrite(
        &mut self,
        field: &[u8],
        value: &[u8],
        now: Millis,
        limits: &Thresholds,
    ) -> bool {
        self.put(field, value, true, now, limits)
    }

    fn put(
        &mut self,
        field: &[u8],
        value: &[u8],
        keep_deadline: bool,
        now: Millis,
        limits: &Thresholds,
    ) -> bool {
        let created = match self.word.form_mut() {
            FormMut::Small(packed) => small::set(packed, field, value, keep_deadline, now, limits),
            FormMut::Big(Large::Sharded(shards)) => shards.put([field, value], limits),
            FormMut::Big(Large::Table(fields)) => {
                Some(fields.set(field, value, keep_deadline, now))
            }
        };
        created.unwrap_or_else(|| {
            self.enlarge(limits);
            self.put(field, value, keep_deadline, now, limits)
        })
    }

    /// Takes a field out. Returns whether a live one was there.
    pub fn remove(&mut self, field: &[u8], now: Millis) -> bool {
        match self.word.form_mut() {
            FormMut::Small(packed) => small::remove(packed, field, now),
            FormMut::Big(Large::Sharded(shards)) => shards.remove(field),
            FormMut::Big(Large::Table(fields)) => fields.remove(field, now),
        }
    }

    /// Takes a field out if it is due. Returns whether it was.
    pub fn remove_if_due(&mut self, field: &[u8], now: Millis) -> bool {
        match self.word.form_mut() {
            FormMut::Small(packed) => small::remove_if_due(packed, field, now),
            FormMut::Big(Large::Sharded(_)) => false,
            FormMut::Big(Large::Table(fields)) => {
                let due = fields.members().get(field).is_some_and(|record| !is_live(record, now));
                due && !fields.remove(field, now)
            }
        }
    }

    /// All live fields with their values.
    pub fn iter(&self, now: Millis) -> impl Iterator<Item = (Text<'_>, Text<'_>)> {
        self.entries()
            .filter(move |(_, _, when)| when.is_none_or(|when| when > now))
            .map(|(field, value, _)| (field, value))
    }

    /// All fields, expired or not, with values and deadlines.
    pub fn entries(&self) -> impl Iterator<Item = (Text<'_>, Text<'_>, Option<Millis>)> {
        let (small, shards, big) = match self.word.form() {
            Form::Small(packed) => (Some(Small::of(packed)), None, None),
            Form::Big(Large::Sharded(shards)) => (None, Some(shards), None),
            Form::Big(Large::Table(fields)) => (None, None, Some(fields)),
        };
        let packed = small.into_iter().flat_map(Small::entries);
        let records = big.into_iter().flat_map(|fields| fields.members().table.iter());
        let sharded =
            shards.into_iter().flat_map(Shards::iter).map(|[field, value]| (field, value, None));
        packed.chain(sharded).chain(records.map(|record| {
            (Text::Bytes(record.key()), Text::Bytes(record.inline_text()), record.deadline())
        }))
    }

    /// A random live field with its value; `None` if there is none. While nearly all fields are due and wait for
    /// their removal, it is one with a deadline, or `None` though there are some without.
    pub fn random(&self, rng: &mut Rng, now: Millis) -> Option<(Text<'_>, Text<'_>)> {
        const TRIES: usize = 100;
        match self.word.form() {
            Form::Small(packed) => Small::of(packed).random(rng, now),
            Form::Big(Large::Sharded(shards)) => {
                shards.random(rng).map(|[field, value]| (field, value))
            }
            Form::Big(Large::Table(fields)) => {
                let mut picks = (0..TRIES).filter_map(|_| fields.members().random(rng));
                let record = picks
                    .find(|record| is_live(*record, now))
                    .or_else(|| fields.random_dated(rng, now))?;
                Some((Text::Bytes(record.key()), Text::Bytes(record.inline_text())))
            }
        }
    }

    /// One step of a scan over about `count` fields, showing the live ones; as [`super::Set::scan`].
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        now: Millis,
        mut visit: impl FnMut(Text<'_>, Text<'_>),
    ) -> u64 {
        match self.word.form() {
            Form::Small(_) => {
                self.iter(now).for_each(|(field, value)| visit(field, value));
                0
            }
            Form::Big(Large::Sharded(shards)) => {
                shards.scan(cursor, count, |[field, value]| visit(field, value))
            }
            Form::Big(Large::Table(fields)) => fields.members().scan(cursor, count, |record| {
                if is_live(record, now) {
                    visit(Text::Bytes(record.key()), Text::Bytes(record.inline_text()));
                }
            }),
        }
    }

    /// The deadline of a live field: outer `None` = no such field, inner `None` = it has none.
    pub fn deadline(&self, field: &[u8], now: Millis) -> Option<Option<Millis>> {
        match self.word.form() {
            Form::Small(packed) => Small::of(packed).deadline(field, now),
            Form::Big(Large::Sharded(shards)) => shards.get(field).map(|_| None),
            Form::Big(Large::Table(fields)) => {
                let record = fields.members().get(field).filter(|record| is_live(*record, now))?;
                Some(record.deadline())
            }
        }
    }

    /// Gives a live field a deadline, or takes it away. Returns false if there is no such field.
    pub fn set_deadline(
        &mut self,
        field: &[u8],
        deadline: Option<Millis>,
        now: Millis,
        limits: &Thresholds,
    ) -> bool {
        match self.deadline(field, now) {
            None => return false,
            Some(old) if old == deadline => return true,
            Some(_) => {}
        }
        if let FormMut::Small(packed) = self.word.form_mut()
            && small::set_deadline(packed, field, deadline, limits)
        {
            return true;
        }
        match self.word.form_mut() {
            FormMut::Big(Large::Table(fields)) => fields.set_deadline(field, deadline),
            FormMut::Small(_) | FormMut::Big(Large::Sharded(_)) => {
                let mut fields = self.to_table(limits);
                fields.set_deadline(field, deadline);
                self.word = OneWord::big(Large::Table(fields));
            }
        }
        true
    }

    /// The earliest deadline of any field.
    #[inline]
    pub fn earliest_expiry(&self) -> Option<Millis> {
        match self.word.form() {
            Form::Small(packed) => Small::of(packed).earliest_expiry(),
            Form::Big(Large::Sharded(_)) => None,
            Form::Big(Large::Table(fields)) => fields.earliest_expiry(),
        }
    }

    /// Number of fields with a deadline.
    pub fn volatile_len(&self) -> usize {
        match self.word.form() {
            Form::Small(packed) => Small::of(packed).volatile_len(),
            Form::Big(Large::Sharded(_)) => 0,
            Form::Big(Large::Table(fields)) => fields.dated_len(),
        }
    }

    /// Removes at most `budget` expired fields, telling each one's name. Returns how many.
    pub fn remove_expired(
        &mut self,
        now: Millis,
        budget: usize,
        removed: impl FnMut(&[u8]),
    ) -> usize {
        match self.word.form_mut() {
            FormMut::Small(packed) => small::remove_expired(packed, now, budget, removed),
            FormMut::Big(Large::Sharded(_)) => 0,
            FormMut::Big(Large::Table(fields)) => fields.remove_expired(now, budget, removed),
        }
    }

    pub(super) fn indexed_mut(&mut self) -> Option<&mut Fields> {
        match self.word.form_mut() {
            FormMut::Small(_) | FormMut::Big(Large::Sharded(_)) => None,
            FormMut::Big(Large::Table(fields)) => Some(fields),
        }
    }

    /// See [`super::ValueMut::relocate`].
    pub(super) fn relocate(&mut self) -> bool {
        self.word.relocate()
    }

    /// See [`super::ValueMut::relocate_part`].
    pub(super) fn relocate_part(&mut self, progress: &mut Progress) -> bool {
        match self.word.form_mut() {
            FormMut::Small(_) => false,
            FormMut::Big(Large::Sharded(shards)) => shards.relocate(progress.next_part()),
            FormMut::Big(Large::Table(fields)) => fields.relocate_part(progress),
        }
    }

    /// How OBJECT ENCODING calls the form that Redis would give it.
    pub fn encoding_name(&self) -> &'static str {
        match self.word.form() {
            Form::Small(packed) => Small::of(packed).encoding_name(),
            Form::Big(_) => "hashtable",
        }
    }

    /// Bytes held on the heap.
    pub fn memory_usage(&self) -> usize {
        match self.word.form() {
            Form::Small(packed) => packed.memory_usage(),
            Form::Big(Large::Sharded(shards)) => shards.memory_usage(),
            Form::Big(Large::Table(fields)) => fields.memory_usage(),
        }
    }

    /// About how many allocations there are to free.
    pub fn deep_len(&self) -> usize {
        match self.word.form() {
            Form::Small(_) => 1,
            Form::Big(Large::Sharded(shards)) => shards.deep_len(),
            Form::Big(Large::Table(fields)) => fields.members().table.len(),
        }
    }

    /// Converts it to the next larger form that can hold its fields.
    fn enlarge(&mut self, limits: &Thresholds) {
        let may_shard =
            matches!(self.word.form(), Form::Small(_)) && self.earliest_expiry().is_none();
        let entries = self.entries().map(|(field, value, _)| [field, value]);
        let shards = may_shard.then_some(entries).and_then(|entries| Shards::of(entries, limits));
        let large = shards.map_or_else(|| Large::Table(self.to_table(limits)), Large::Sharded);
        self.word = OneWord::big(large);
    }

    fn to_table(&self, limits: &Thresholds) -> Fields {
        let mut fields = Fields::new(limits.hasher);
        for (field, value, deadline) in self.entries() {
            field.with_bytes(|field| {
                value.with_bytes(|value| fields.put(field, value, |_| deadline));
            });
        }
        fields
    }
}

impl Clone for Hash {
    fn clone(&self) -> Hash {
        Hash { word: self.word.clone() }
    }
}
