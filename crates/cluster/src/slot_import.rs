//! Slots that come to a node whole (CLUSTER MIGRATESLOTS, Valkey 9): which they are, where they come from, and how nodes.conf
//! and full copies note them: `name:source:0-100,150`.

use std::fmt;

use larder_base::Slot;

use crate::SlotSet;
use crate::node_id::NodeId;

/// So many may be under way at once.
pub const IMPORTS_MAX: usize = 64;

/// One move of slots, as its target knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotImport {
    /// Its name, the same at all nodes that know of it; of the form of a node's id.
    pub name: NodeId,
    /// The node that the slots come from.
    pub source: NodeId,
    /// The slots.
    pub slots: SlotSet,
}

impl SlotImport {
    /// Reads what `to_string` wrote; `None` if it makes no sense.
    #[must_use]
    pub fn parse(text: &str) -> Option<SlotImport> {
        let mut parts = text.split(':');
        let mut id = || NodeId::parse(parts.next()?.as_bytes());
        let (name, source) = (id()?, id()?);
        let slots = parse_slots(parts.next()?)?;
        (parts.next().is_none() && !slots.is_empty()).then_some(SlotImport { name, source, slots })
    }
}

impl fmt::Display for SlotImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.name, self.source, render_slots(&self.slots))
    }
}

/// Reads a list of slots such as `0-100,150`.
pub(crate) fn parse_slots(text: &str) -> Option<SlotSet> {
    let mut slots = SlotSet::new();
    for range in text.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let slot = |text: &str| text.parse().ok().and_then(Slot::new);
        let (first, last) = (slot(first)?.get(), slot(last)?.get());
        slots.extend((first..=last).filter_map(Slot::new));
    }
    Some(slots)
}

/// Writes what [`parse_slots`] reads.
pub(crate) fn render_slots(slots: &SlotSet) -> String {
    let ranges = slots.ranges().map(|range| match (range.start(), range.end()) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    });
    ranges.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_is_read_back() {
        let id = |letter: u8| NodeId::parse(&[letter; 40]).unwrap();
        let slots = [0, 1, 2, 9, 16_383].into_iter().filter_map(Slot::new).collect();
        let import = SlotImport { name: id(b'a'), source: id(b'b'), slots };
        let text = import.to_string();
        assert!(text.ends_with(":0-2,9,16383"), "{text}");
        assert_eq!(SlotImport::parse(&text), Some(import));
        for bad in ["", "a:b:1", &text[..82], &text.replace('9', "99999"), &format!("{text}:")] {
            assert_eq!(SlotImport::parse(bad), None, "{bad}");
        }
    }
}
