//! The ways in which a view changes values: collections in place, strings, whole records, deadlines. Each
//! ends in `add`, `replace`, `take_preserved` or a change in place behind `preserve`, and each of those raises the change.
//! The keyspace notification is the caller's business.

use std::sync::Arc;

use larder_base::time::Millis;
use larder_base::{modules, number};

use super::{
    Deadline, Edit, EventClass, Gone, INLINE_TEXT_MAX, Impact, Spot, View, WrongType, locked, wake,
};
use crate::eviction::sampling::Access;
use crate::expiry;
use crate::key_history::Reason;
use crate::keyspace::subscribers::KeyChange;
use crate::keyspace::tags::names::is_tagged;
use crate::note::Note;
use crate::record::{Record, RecordRef};
use crate::value::module::json::{self, Document};
use crate::value::{Kind, Text, Typed, Value, ValueMut};

impl View<'_> {
    /// The collection at a key, to change in place.
    ///
    /// # Errors
    /// `WrongType` if the key holds another type.
    #[inline]
    pub fn write<'v, T: Typed>(
        &'v mut self,
        key: &'v [u8],
    ) -> Result<Option<Edit<'v, T>>, WrongType> {
        let Some(spot) = self.live(key) else { return Ok(None) };
        self.warm(spot)?;
        self.touch(spot);
        self.preserve_changed(spot);
        self.edit(spot, key, false).map(Some)
    }

    /// The collection at a key, for a change that is [`Impact::Quiet`].
    ///
    /// # Errors
    /// `WrongType` if the key holds another type.
    pub fn write_quietly<'v, T: Typed>(
        &'v mut self,
        key: &'v [u8],
    ) -> Result<Option<&'v mut T>, WrongType> {
        Ok(self.write(key)?.map(Edit::quietly))
    }

    /// The collection at a key to change in place, created empty if need be: put something into it, or
    /// call `remove_if_empty`.
    ///
    /// # Errors
    /// `WrongType` if the key holds another type.
    #[inline]
    pub fn write_or_create<'v, T: Typed>(
        &'v mut self,
        key: &'v [u8],
    ) -> Result<Edit<'v, T>, WrongType> {
        let found = self.live(key);
        let spot = match found {
            Some(spot) => {
                self.warm(spot)?;
                self.touch(spot);
                self.preserve_changed(spot);
                spot
            }
            None => self
                .add(key, Record::boxed(key, T::fresh().wrap(), None), Impact::Changed)
                .ok_or(WrongType)?,
        };
        self.edit(spot, key, found.is_none())
    }

    /// Removes the key if its collection is empty, and reports `del`. True if it did.
    pub fn remove_if_empty(&mut self, key: &[u8]) -> bool {
        self.remove_empty(key, Reason::Emptied)
    }

    /// The same for a hash that has just lost the fields that were due.
    pub fn remove_if_all_expired(&mut self, key: &[u8]) -> bool {
        self.remove_empty(key, Reason::FieldsExpired)
    }

    fn remove_empty(&mut self, key: &[u8], reason: Reason) -> bool {
        let Some(spot) = self.live(key) else { return false };
        let empty = self.at(spot).and_then(RecordRef::value).is_some_and(|value| value.is_empty());
        if empty {
            self.remove_at(spot, key, reason);
            self.notify(key, EventClass::Generic, "del");
        }
        empty
    }

    /// Removes a hash of that many fields, which are all due, at once, and reports it as if they had gone one by one; the
    /// background frees it.
    pub fn remove_expired_hash(&mut self, key: &[u8], len: usize) {
        self.tally.expired_members += len as u64;
        self.signal(key, EventClass::Hash, "hexpired");
        if self.remove_for(key, Reason::FieldsExpired) {
            self.notify(key, EventClass::Generic, "del");
        }
    }

    /// Writes a string over whatever the key held. Integers in canonical form are kept as integers.
    #[inline]
    pub fn set_string(&mut self, key: &[u8], text: &[u8], deadline: Deadline) {
        if text.len() <= 20
            && let Some(value) = number::parse_i64(text)
        {
            return self.set_integer(key, value, deadline);
        }
        self.set_text(key, text, deadline, false);
    }

    /// Writes an integer over whatever the key held.
    #[inline]
    pub fn set_integer(&mut self, key: &[u8], value: i64, deadline: Deadline) {
        if let Some(spot) = self.live(key) {
            let when = self.resolve(spot, deadline);
            self.preserve(spot);
            if self.redate_in_place(spot, when)
                && self.overwrite(spot, |record| record.overwrite_integer(value))
            {
                return;
            }
            return self.replace(spot, Record::integer(key, value, when), Impact::Changed);
        }
        let when = deadline_of_new(deadline);
        self.add(key, Record::integer(key, value, when), Impact::Changed);
    }

    /// Writes the integer that `change` makes of the string at a key, or of `None` if the key is absent. The deadline stays, and
    /// so do the flags of a note.
    ///
    /// # Errors
    /// That of `change`, or `WrongType` if the key holds another type. Nothing is written then.
    #[inline]
    pub fn update_integer<E: From<WrongType>>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(Option<Text<'_>>) -> Result<i64, E>,
    ) -> Result<i64, E> {
        let Some(spot) = self.live(key) else {
            let value = change(None)?;
            self.add(key, Record::integer(key, value, None), Impact::Changed);
            return Ok(value);
        };
        let value = change(Some(self.text_at(spot)?))?;
        self.preserve(spot);
        if self.overwrite(spot, |record| record.overwrite_integer(value)) {
            return Ok(value);
        }
        let when = self.resolve(spot, Deadline::Keep);
        let record = match self.at(spot).and_then(RecordRef::note) {
            Some(note) => Record::noted_text(key, Text::Int(value), when, note.edited()),
            None => Record::integer(key, value, when),
        };
        self.replace(spot, record, Impact::Changed);
        Ok(value)
    }

    /// Lets `edit` change the text at a key in place; an absent key is an empty text. The deadline stays, and so do the flags of a note.
    /// If the text is empty afterwards and the key was absent, it is not created.
    ///
    /// # Errors
    /// `WrongType` if the key holds another type.
    pub fn edit_string<R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut Vec<u8>) -> R,
    ) -> Result<R, WrongType> {
        self.edit_string_with_impact(key, |text| (edit(text), Impact::Changed))
    }

    /// The same for an edit that may leave the text as it is, and that therefore returns its impact too.
    ///
    /// # Errors
    /// `WrongType` if the key holds another type.
    pub fn edit_string_with_impact<R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut Vec<u8>) -> (R, Impact),
    ) -> Result<R, WrongType> {
        let keyspace = self.keyspace;
        let edit = |text: &mut Vec<u8>| {
            let outcome = edit(text);
            keyspace.watch_for_tags(text);
            outcome
        };
        let Some(spot) = self.live(key) else {
            let mut text = Vec::new();
            let (result, impact) = edit(&mut text);
            if !text.is_empty() {
                assert!(impact >= Impact::Quiet, "a new key is a change");
                let record = if text.len() <= INLINE_TEXT_MAX {
                    Record::text(key, &text, None, true)
                } else {
                    text.shrink_to_fit();
                    Record::boxed(key, Value::Text(Arc::new(text)), None)
                };
                self.add(key, record, impact);
            }
            return Ok(result);
        };
        self.touch(spot);
        if self.at(spot).is_some_and(|record| record.kind() != Kind::String) {
            return Err(WrongType);
        }
        self.warm(spot)?;
        self.preserve(spot);
        let note = self.at(spot).and_then(RecordRef::note).map(Note::edited);
        if let Some(note) = note {
            self.at_mut(spot).overwrite_note(note);
        }
        if let Some(ValueMut::Text(text)) = self.at_mut(spot).into_value() {
            let was_tagged = is_tagged(text);
            let (result, impact) = edit(Arc::make_mut(text));
            self.raise_with(spot.guard, spot.place, KeyChange::Changed, impact, |_| was_tagged);
            return Ok(result);
        }
        let mut text = self.text_at(spot)?.to_vec();
        let (result, impact) = edit(&mut text);
        let when = self.resolve(spot, Deadline::Keep);
        let record = text_record(key, text, when, true);
        let record = match note {
            Some(note) => record.with_note(note),
            None => record,
        };
        self.replace(spot, record, impact);
        Ok(result)
    }

    /// Writes a value over whatever the key held.
    pub fn put(&mut self, key: &[u8], value: Value, deadline: Deadline) {
        let value = match value {
            Value::Text(text) if text.len() <= INLINE_TEXT_MAX => {
                return self.set_string(key, &text, deadline);
            }
            other => other,
        };
        self.watch_value_for_tags(&value);
        match self.live(key) {
            Some(spot) => {
                let when = self.resolve(spot, deadline);
                self.replace(spot, record_of(key, value, when), Impact::Changed);
            }
            None => {
                self.add(key, record_of(key, value, deadline_of_new(deadline)), Impact::Changed);
            }
        }
    }

    /// Writes a value under a key that is not there. False, and nothing is written, if it is.
    pub fn put_new(&mut self, key: &[u8], value: Value, when: Option<Millis>) -> bool {
        if self.live(key).is_some() {
            return false;
        }
        self.watch_value_for_tags(&value);
        let record = Record::loaded(key, value, when);
        self.add(key, record, Impact::Changed);
        true
    }

    #[inline]
    fn watch_value_for_tags(&self, value: &Value) {
        if let Value::Text(text) = value {
            self.keyspace.watch_for_tags(text);
        }
    }

    /// Puts a whole record, its deadline included, over whatever its key held (RENAME, COPY, MOVE). That makes the key
    /// anew, where writing a value does not. Whoever took it elsewhere has looked at its new key before.
    pub fn put_record(&mut self, mut record: Record) {
        self.keyspace.watch_record_for_tags(record.as_ref());
        let key = record.key().to_vec();
        if !self.keyspace.lanes().are_idle() {
            let (db, at) = (self.keyspace.physical(self.db), self.locate(&key));
            let is_told = self.keyspace.snapshots().note_move(&mut record, db, at);
            debug_assert!(
                !is_told || self.held(self.db, at.slot).is_some(),
                "a snapshot looks where it finds nothing yet"
            );
        }
        match self.live(&key) {
            Some(spot) => {
                self.replace(spot, record, Impact::Changed);
                self.notify(&key, EventClass::New, "new");
            }
            None => {
                self.add(&key, record, Impact::Changed);
            }
        }
    }

    /// Takes a live key's record out, to live on elsewhere.
    pub fn take_record(&mut self, key: &[u8]) -> Option<Record> {
        let spot = self.live(key)?;
        // An entry on disk is found by its key, so a stub cannot take another one.
        self.warm(spot).ok()?;
        self.preserve_shared(spot);
        self.note_removal(spot.hash, key, Reason::Renamed);
        Some(self.take_preserved(spot))
    }

    /// Removes a live key; big values are freed by the background.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.remove_for(key, Reason::Deleted)
    }

    #[inline(always)]
    fn remove_for(&mut self, key: &[u8], reason: Reason) -> bool {
        // With more memory, a key that is not here might be.
        self.sample(self.locate(key).hash, || Some(Access::Delete));
        let Some(spot) = self.live(key) else { return false };
        self.remove_at(spot, key, reason);
        true
    }

    /// Removes a live key as DEL does, with the notification `del`.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        let is_removed = self.remove(key);
        if is_removed {
            self.signal(key, EventClass::Generic, "del");
        }
        is_removed
    }

    /// Frees what was taken out of a value, in the background if it is big.
    pub fn discard_part(&mut self, part: Value) {
        self.discard(Record::boxed(b"", part, None));
    }

    /// Tells the eviction policy what it knew of a key elsewhere.
    pub fn set_eviction_bits(&mut self, key: &[u8], bits: u32) {
        if let Some(spot) = self.live(key) {
            self.at_mut(spot).set_eviction_bits(bits);
        }
    }

    /// Deletes a key to make room, and reports it. How many bytes go with it, or will go; `None` if it is not there, or
    /// if the policy may not take it (any more).
    ///
    /// The pool has just compared its name with the key groups. With `excess_of`, the key must instead count towards the share of that group.
    pub fn evict(&mut self, key: &[u8], excess_of: Option<usize>) -> Option<usize> {
        let Some(spot) = self.live(key) else {
            self.expire_now(key);
            return None;
        };
        // Another worker may have changed its deadline since.
        let (chosen, settings) = (self.at(spot)?, self.settings);
        debug_assert!(excess_of.is_some() || !settings.keeps(self.db, chosen), "a victim is kept");
        let may_go = match excess_of {
            Some(group) => settings.share_of(self.db, chosen) == Some(group),
            None => settings.eviction.is_none_or(|it| it.covers(settings, self.db, chosen)),
        };
        if !may_go {
            return None;
        }
        let record = self.take_at(spot);
        self.note_removal(spot.hash, key, Reason::Evicted);
        if excess_of.is_none() {
            self.note_departure(spot, record.as_ref(), true);
        }
        let bytes = record.as_ref().memory_usage();
        self.discard(record);
        self.tally.evicted += 1;
        self.tell_gone(key, self.settings.lazily.evicted);
        self.signal(key, EventClass::Evicted, "evicted");
        Some(bytes)
    }

    /// Notes that a key went of itself, if there are copies of the data; `lazily` = these free its value off the hot path.
    pub(super) fn tell_gone(&mut self, key: &[u8], lazily: bool) {
        if self.keyspace.journaled() {
            self.events.gone.push(Gone { db: self.db, key: key.into(), lazily });
        }
    }

    /// Gives a live key another deadline, or none. False if there is no such key.
    pub fn set_deadline(&mut self, key: &[u8], when: Option<Millis>) -> bool {
        let Some(spot) = self.live(key) else { return false };
        self.preserve_shared(spot);
        self.raise(spot.guard, spot.place, KeyChange::Redated, Impact::Changed);
        if self.redate_in_place(spot, when) {
            return true;
        }
        let (db, now, keyspace) = (self.db, self.now, self.keyspace);
        let (_, slot, data) = locked(&mut self.guards, spot.guard);
        data.table.update(spot.place, |record| record.with_deadline(when));
        let wake = wake(data.table.at(spot.place));
        data.table.set_mark(spot.place, expiry::mark(wake, now));
        if let Some(wake) = wake {
            keyspace.note_due((db, *slot), data, spot.hash, wake, now);
        }
        // In place was not possible, so the deadline appeared or went.
        keyspace.count(db, *slot, 0, data.count_deadline(when.is_some()), false);
        let slot = *slot;
        self.note_redated(spot, slot);
        true
    }

    /// Members of the collection at a key got deadlines: the sweep is to come in time for them.
    pub fn note_members(&mut self, key: &[u8]) {
        let Some(spot) = self.live(key) else { return };
        let (now, keyspace) = (self.now, self.keyspace);
        let (db, slot, data) = locked(&mut self.guards, spot.guard);
        if let Some(wake) = wake(data.table.at(spot.place)) {
            data.table.set_mark(spot.place, expiry::mark(Some(wake), now));
            keyspace.note_due((*db, *slot), data, spot.hash, wake, now);
        }
    }

    /// Writes a text over whatever the key held, never as an integer; `raw`: OBJECT ENCODING says so,
    /// however short it is.
    pub fn set_text(&mut self, key: &[u8], text: &[u8], deadline: Deadline, raw: bool) {
        self.keyspace.watch_for_tags(text);
        let Some(spot) = self.live(key) else {
            self.add(
                key,
                self.new_text(key, text, deadline_of_new(deadline), raw),
                Impact::Changed,
            );
            return;
        };
        let when = self.resolve(spot, deadline);
        self.preserve(spot);
        if !raw
            && !self.may_compress(text)
            && self.redate_in_place(spot, when)
            && self.overwrite(spot, |record| record.overwrite_text(text))
        {
            return;
        }
        self.replace(spot, self.new_text(key, text, when, raw), Impact::Changed);
    }

    #[inline(always)]
    fn new_text(&self, key: &[u8], text: &[u8], when: Option<Millis>, raw: bool) -> Record {
        if text.len() <= INLINE_TEXT_MAX {
            Record::text(key, text, when, raw)
        } else {
            Record::boxed(key, self.text_value(text), when)
        }
    }

    /// A long text as a value: the one that is offered, if it is that.
    pub(super) fn text_value(&self, text: &[u8]) -> Value {
        let same = |offered: &&Arc<Vec<u8>>| std::ptr::eq(offered.as_slice(), text);
        Value::Text(match self.offered.as_ref().filter(same) {
            Some(offered) => Arc::clone(offered),
            None => Arc::new(text.to_vec()),
        })
    }

    /// Such a text is not written over an old one in place.
    #[inline]
    pub(super) fn may_compress(&self, text: &[u8]) -> bool {
        self.settings.compression.is_some_and(|compression| text.len() >= compression.min_bytes)
    }

    #[inline]
    pub(super) fn resolve(&self, spot: Spot, deadline: Deadline) -> Option<Millis> {
        match deadline {
            Deadline::None => None,
            Deadline::At(when) => Some(when),
            Deadline::Keep => self.at(spot).and_then(RecordRef::deadline),
        }
    }

    /// Sets the deadline of a preserved record if that needs no other allocation; false if it does.
    #[inline(always)]
    pub(super) fn redate_in_place(&mut self, spot: Spot, when: Option<Millis>) -> bool {
        let has_no_deadlines = self.guards.get(spot.guard).is_some_and(|it| it.2.volatile == 0);
        (has_no_deadlines && when.is_none()) || self.move_deadline(spot, when)
    }

    fn move_deadline(&mut self, spot: Spot, when: Option<Millis>) -> bool {
        let (now, keyspace) = (self.now, self.keyspace);
        let (db, slot, data) = locked(&mut self.guards, spot.guard);
        match (data.table.at(spot.place).deadline(), when) {
            (None, None) => true,
            (Some(old), Some(new)) => {
                if old != new {
                    data.table.at_mut(spot.place).overwrite_deadline(new);
                    let wake = wake(data.table.at(spot.place));
                    data.table.set_mark(spot.place, expiry::mark(wake, now));
                    keyspace.note_due((*db, *slot), data, spot.hash, new, now);
                }
                true
            }
            _ => false,
        }
    }
}

/// The record for a value that is no short string. A small document moves into it.
fn record_of(key: &[u8], value: Value, when: Option<Millis>) -> Record {
    let root = Document::of(value.as_ref()).map(Document::root);
    match root.inspect(|_| modules::note_use(json::NAME)) {
        Some(root) if root.size() <= INLINE_TEXT_MAX => Record::json(key, &root.text(), when),
        _ => Record::boxed(key, value, when),
    }
}

impl Record {
    /// The record that a key of a file or a payload gets.
    #[must_use]
    pub fn loaded(key: &[u8], value: Value, when: Option<Millis>) -> Record {
        match value {
            Value::Text(text) if text.len() <= 20 => match number::parse_i64(&text) {
                Some(value) => Record::integer(key, value, when),
                None => Record::text(key, &text, when, false),
            },
            Value::Text(text) if text.len() <= INLINE_TEXT_MAX => {
                Record::text(key, &text, when, false)
            }
            other => record_of(key, other, when),
        }
    }
}

pub(super) fn deadline_of_new(deadline: Deadline) -> Option<Millis> {
    match deadline {
        Deadline::Keep | Deadline::None => None,
        Deadline::At(when) => Some(when),
    }
}

fn text_record(key: &[u8], text: Vec<u8>, when: Option<Millis>, raw: bool) -> Record {
    /// Each edit of a text in its record copies it, so a longer one gets a buffer that can grow.
    const EDITED_INLINE_MAX: usize = 1024;
    if text.len() <= EDITED_INLINE_MAX {
        Record::text(key, &text, when, raw)
    } else {
        Record::boxed(key, Value::Text(Arc::new(text)), when)
    }
}
