//! Reads and writes JSON documents, and decides which of them lie in their record.

use larder_base::time::Millis;
use larder_json::{Edits, Node};

use super::writing::deadline_of_new;
use super::{Deadline, INLINE_TEXT_MAX, Impact, Spot, View, WrongType};
use crate::record::{Readable, Record};
use crate::value::Typed;
use crate::value::module::json::{Document, NAME};

impl View<'_> {
    /// The document at a key, as a read.
    ///
    /// # Errors
    /// `WrongType` if the key holds another type.
    #[inline]
    pub fn read_json(&mut self, key: &[u8]) -> Result<Option<Node<'_>>, WrongType> {
        let Some(spot) = self.live_read(key) else { return Ok(None) };
        self.json_at(spot).map(Some)
    }

    /// The document at a key, without counting or touching.
    ///
    /// # Errors
    /// `WrongType` if the key holds another type.
    pub fn peek_json(&mut self, key: &[u8]) -> Result<Option<Node<'_>>, WrongType> {
        let Some(spot) = self.live(key) else { return Ok(None) };
        self.json_at(spot).map(Some)
    }

    /// Writes the document with this canonical text over whatever the key held.
    pub fn set_json(&mut self, key: &[u8], text: &[u8], deadline: Deadline) {
        match self.live(key) {
            Some(spot) => {
                let when = self.resolve(spot, deadline);
                self.replace(spot, json_record(key, text, when), Impact::Changed);
            }
            None => {
                self.add(key, json_record(key, text, deadline_of_new(deadline)), Impact::Changed);
            }
        }
    }

    /// Applies edits that were collected for the document at a key. The deadline stays.
    ///
    /// # Errors
    /// `WrongType` if the key holds no document.
    pub fn edit_json(&mut self, key: &[u8], edits: Edits<'_>) -> Result<(), WrongType> {
        let spot = self.live(key).ok_or(WrongType)?;
        let text = if self.at(spot).is_some_and(|record| record.is_inline_json()) {
            edits.applied_to(&self.json_at(spot)?.text())
        } else {
            self.touch(spot);
            self.preserve_changed(spot);
            let mut document = self.edit::<Document>(spot, key, false)?;
            document.apply(edits);
            // A document near the limit must not change its form with every write.
            if document.root().size() > INLINE_TEXT_MAX / 2 {
                return Ok(());
            }
            document.root().text().into_owned()
        };
        let when = self.resolve(spot, Deadline::Keep);
        self.replace(spot, json_record(key, &text, when), Impact::Changed);
        Ok(())
    }

    #[inline]
    fn json_at(&mut self, spot: Spot) -> Result<Node<'_>, WrongType> {
        self.plain_at(spot).and_then(Readable::json).ok_or(WrongType)
    }
}

fn json_record(key: &[u8], text: &[u8], when: Option<Millis>) -> Record {
    larder_base::modules::note_use(NAME);
    if text.len() <= INLINE_TEXT_MAX {
        Record::json(key, text, when)
    } else {
        Record::boxed(key, Document::new(text).wrap(), when)
    }
}
