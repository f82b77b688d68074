//! The text form of rosters, messages and saved state: words that slashes separate, without white space, so that it also fits
//! into a variable of nodes.conf. It knows no meaning of a word.

use std::fmt::{Display, Write as _};
use std::str::Split;

use larder_base::{Slot, number};

use crate::SlotSet;
use crate::node_id::NodeId;
use crate::slot_import::render_slots;

/// FNV-1a. Each step is invertible, so the sum changes with any single byte.
pub(super) fn checksum(text: &str) -> u64 {
    let step = |sum: u64, byte: u8| (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

/// A text that is being written.
#[derive(Default)]
pub(super) struct Writer(pub String);

impl Writer {
    pub fn word(&mut self, word: impl Display) -> &mut Writer {
        let separator = if self.0.is_empty() { "" } else { "/" };
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{separator}{word}");
        self
    }

    pub fn flag(&mut self, flag: bool) -> &mut Writer {
        self.word(u8::from(flag))
    }

    pub fn slots(&mut self, slots: &SlotSet) -> &mut Writer {
        if slots.is_empty() { self.word('-') } else { self.word(render_slots(slots)) }
    }

    /// The number of items, then each item. An `Option` is a list of at most one.
    pub fn list<T>(&mut self, items: &[T], write: impl Fn(&T, &mut Writer)) -> &mut Writer {
        self.word(items.len());
        items.iter().for_each(|item| write(item, self));
        self
    }
}

/// A text that is being read. Every method returns `None` if the next words are not what it reads.
pub(super) struct Reader<'t>(Split<'t, char>);

impl<'t> Reader<'t> {
    /// Reads a whole text.
    pub fn all<T>(text: &'t str, read: impl FnOnce(&mut Reader<'t>) -> Option<T>) -> Option<T> {
        let mut reader = Reader(text.split('/'));
        read(&mut reader).filter(|_| reader.0.next().is_none())
    }

    pub fn word(&mut self) -> Option<&'t str> {
        self.0.next()
    }

    pub fn number(&mut self) -> Option<u64> {
        number::parse_u64(self.word()?.as_bytes())
    }

    pub fn flag(&mut self) -> Option<bool> {
        self.number().filter(|number| *number <= 1).map(|number| number == 1)
    }

    pub fn node(&mut self) -> Option<NodeId> {
        NodeId::parse(self.word()?.as_bytes())
    }

    /// Ascending ranges. Any other order is refused, which bounds the work for a long text.
    pub fn slots(&mut self) -> Option<SlotSet> {
        let word = self.word()?;
        let (mut slots, mut next) = (SlotSet::new(), 0);
        for range in word.split(',').filter(|_| word != "-") {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let slot = |text: &str| text.parse().ok().and_then(Slot::new).map(Slot::get);
            let (first, last) = (slot(first)?, slot(last)?);
            if first < next || last < first {
                return None;
            }
            slots = slots.union(&SlotSet::of_range(first..=last));
            next = last + 1;
        }
        Some(slots)
    }

    pub fn list<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        // The count is not trusted: memory is taken item by item.
        let mut items = Vec::new();
        for _ in 0..self.number()? {
            items.push(read(self)?);
        }
        Some(items)
    }

    pub fn option<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        if self.flag()? { read(self).map(Some) } else { Some(None) }
    }
}
