//! Strings together with their notes, as memcached clients read and write them. The keyspace notification is the caller's business.

use larder_base::number;
use larder_base::time::Millis;

use super::fast_get::touch;
use super::{INLINE_TEXT_MAX, Impact, View, is_due, locked};
use crate::eviction::sampling::Access;
use crate::keyspace::subscribers::KeyChange;
use crate::keyspace::{DbIndex, Keyspace, Located, SlotData};
use crate::note::Note;
use crate::record::{Readable, Record, RecordMut, RecordRef};
use crate::settings::Settings;
use crate::value::{Kind, Text};

/// What a read without a view found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FastRead {
    /// The string was shown.
    Hit,
    /// There is no such key.
    Miss,
    /// Nothing has happened, and the read needs a view.
    Declined,
}

impl Keyspace {
    /// As [`FastReads::get`](super::FastReads::get), but shows the note too and marks it as fetched. A miss needs no view either, unless
    /// somebody listens for it.
    #[inline]
    pub fn try_fast_item(
        &self,
        settings: &Settings,
        (db, at): (DbIndex, Located),
        key: &[u8],
        now: Millis,
        see: impl FnOnce(Text<'_>, Note),
    ) -> FastRead {
        let Some(mut data) = self.try_lock(db, at.slot) else { return FastRead::Declined };
        let Some(place) = data.table.find(at.hash, key) else {
            if self.observed() || self.sampler().has(at.hash) {
                return FastRead::Declined;
            }
            if self.history().is_on() {
                self.note_miss(db, at.hash, key);
            }
            return FastRead::Miss;
        };
        let record = data.table.at(place);
        let note = record.note().unwrap_or_default();
        let show = |plain: Readable<'_>| plain.text_value().map(|text| see(text, note));
        if is_due(record, now) || record.is_cold() || record.with_resident(show).is_none() {
            return FastRead::Declined;
        }
        if self.sampler().has(at.hash) {
            self.sampler().note(settings, db, at.hash, now, Access::Hit(record));
        }
        add_marks(data.table.at_mut(place), Note::FETCHED);
        let SlotData { table, draws, .. } = &mut *data;
        touch(table.at_mut(place), draws, now, self, settings);
        self.reads().note(db.0, at.hash, key);
        FastRead::Hit
    }
}

impl View<'_> {
    /// Writes a string with a note over whatever the key held.
    pub fn set_item(&mut self, key: &[u8], text: &[u8], note: Note, when: Option<Millis>) {
        self.keyspace.watch_for_tags(text);
        let integer = if text.len() <= 20 { number::parse_i64(text) } else { None };
        let spot = self.live(key);
        if let Some(spot) = spot {
            self.preserve(spot);
            if !self.may_compress(text)
                && self.redate_in_place(spot, when)
                && self.overwrite(spot, |record| {
                    record.overwrite_noted(integer.map_or(Text::Bytes(text), Text::Int), note)
                })
            {
                return;
            }
        }
        let record = match integer {
            Some(value) => Record::noted_text(key, Text::Int(value), when, note),
            None if text.len() <= INLINE_TEXT_MAX => {
                Record::noted_text(key, Text::Bytes(text), when, note)
            }
            None => Record::noted_boxed(key, self.text_value(text), when, Some(note)),
        };
        match spot {
            Some(spot) => self.replace(spot, record, Impact::Changed),
            None => drop(self.add(key, record, Impact::Changed)),
        }
    }

    /// Gives the string at a key this note. Does nothing to a key of another type.
    pub fn set_note(&mut self, key: &[u8], note: Note) {
        self.set_note_with_impact(key, note, Impact::Changed);
    }

    /// The same for a note whose change not all readers learn of.
    pub fn set_note_with_impact(&mut self, key: &[u8], note: Note, impact: Impact) {
        let Some(spot) = self.live(key) else { return };
        if self.at(spot).map(RecordRef::kind) != Some(Kind::String) {
            return;
        }
        self.preserve_shared(spot);
        self.raise(spot.guard, spot.place, KeyChange::Changed, impact);
        if !self.at_mut(spot).overwrite_note(note) {
            let (_, _, data) = locked(&mut self.guards, spot.guard);
            data.table.update(spot.place, |record| record.with_note(note));
        }
    }

    /// Counts a read of a key, touches it unless the view leaves no trace, and marks its note as fetched then.
    pub fn fetch(&mut self, key: &[u8]) {
        if let Some(spot) = self.live_read(key)
            && !self.no_touch
        {
            add_marks(self.at_mut(spot), Note::FETCHED);
        }
    }

    /// Milliseconds since the last use of a record with these eviction bits.
    pub fn idle_ms(&self, eviction_bits: u32) -> u64 {
        self.settings.eviction_bits.idle_ms(eviction_bits, self.keyspace.moment(self.now))
    }
}

/// Only for marks that no snapshot needs.
#[inline]
fn add_marks(mut record: RecordMut<'_>, marks: u8) {
    if let Some(note) = record.as_ref().note().filter(|note| !note.has(marks)) {
        record.overwrite_note(Note { marks: note.marks | marks, ..note });
    }
}

#[cfg(test)]
mod tests {
    use larder_base::hash::KeyHasher;

    use super::*;
    use crate::snapshot::Item;
    use crate::view::Deadline;

    const NOTE: Note = Note { cas: u64::MAX - 1, flags: 0xdead_beef, marks: Note::STALE };
    const NOW: Millis = Millis(1000);

    fn seen(view: &mut View<'_>, key: &[u8]) -> (Vec<u8>, Option<Note>) {
        let record = view.record(key).unwrap();
        (record.text_value().unwrap().to_vec(), record.note())
    }

    #[test]
    fn a_note_stays_with_its_value_in_every_form_of_record() {
        let (keyspace, settings) = (Keyspace::new(KeyHasher::new(1, 2), 1), Settings::default());
        for value in [vec![], b"12".to_vec(), vec![b'x'; 9], vec![b'x'; 300], vec![b'x'; 5000]] {
            let mut view = keyspace.view_all(&settings, DbIndex(0), NOW);
            let noted = (value.clone(), Some(NOTE));
            view.set_item(b"a", &value, Note::default(), None);
            view.set_item(b"a", &value, NOTE, None);
            view.set_deadline(b"a", Some(Millis(9000)));
            assert_eq!(seen(&mut view, b"a"), noted);
            let copy = view.record(b"a").unwrap().copy_as(b"copy");
            view.put_record(copy);
            let renamed = view.take_record(b"a").unwrap().with_key(b"renamed");
            view.put_record(renamed);
            view.set_deadline(b"renamed", None);
            assert_eq!(
                [seen(&mut view, b"copy"), seen(&mut view, b"renamed")],
                [noted.clone(), noted.clone()]
            );

            view.edit_string(b"copy", |text| text.push(b'!')).unwrap();
            assert_eq!(
                seen(&mut view, b"copy"),
                ([&value[..], b"!"].concat(), Some(NOTE.edited()))
            );
            view.set_string(b"renamed", &value, Deadline::None);
            assert_eq!(seen(&mut view, b"renamed"), (value.clone(), None));
            view.set_note(b"renamed", NOTE);
            assert_eq!(seen(&mut view, b"renamed"), noted);
        }
    }

    #[test]
    fn a_snapshot_shows_the_note_of_its_cut() {
        let (keyspace, settings) = (Keyspace::new(KeyHasher::new(1, 2), 1), Settings::default());
        let view = || keyspace.view_all(&settings, DbIndex(0), NOW);
        view().set_item(b"overwritten", b"old", NOTE, None);
        view().set_item(b"marked", &[b'x'; 5000], NOTE, None);
        let mut snapshot = keyspace.begin_snapshot().unwrap();
        view().set_item(b"overwritten", b"new", Note::default(), None);
        view().set_note(b"marked", Note::default());
        let mut notes = Vec::new();
        while snapshot.step(&keyspace, 100, &mut |item| {
            if let Item::Record(_, record) = item {
                notes.push(record.note());
            }
        }) {}
        assert_eq!(notes, [Some(NOTE); 2]);
    }
}
