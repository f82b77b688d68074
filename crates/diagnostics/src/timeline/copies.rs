//! The events that other nodes have sent to this one. The page shows them while their node is down.

use larder_cluster::NodeId;
use serde::{Deserialize, Serialize};

use super::{Event, Sight, Timeline};
use crate::lines;

/// The option of REPLCONF with which a node sends its events.
pub const COPY_OPTION: &str = "larder-timeline";
/// The command that asks a node for its copies.
pub const QUESTION: [&str; 2] = ["INFO", "timelinecopies"];
const LINE: &str = "copy_";
const NODES_MAX: usize = 16;
/// The bounds of one node's copy.
const EVENTS_MAX: usize = 100;
const BYTES_MAX: usize = 64 << 10;

/// The newest events that only one node has recorded, the oldest first.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct NodeEvents {
    node: String,
    events: Vec<Event>,
}

impl Timeline {
    /// Grows whenever [`Timeline::text_to_copy`] changes.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The newest events, the newest first. It leaves out the changes of the cluster, which all nodes record themselves.
    #[must_use]
    pub fn text_to_copy(&self) -> String {
        let own = self.events.iter().rev().filter(|event| event.fact.is_none()).take(EVENTS_MAX);
        let mut text = lines::write(super::LINE, own);
        // The receiver skips a line that is cut short.
        text.truncate(text.floor_char_boundary(BYTES_MAX));
        text
    }

    /// Replaces the copy of a node's events by its [`Timeline::text_to_copy`]. Returns false if that is too long.
    pub fn keep_copy(&mut self, node: NodeId, text: &[u8]) -> bool {
        if text.len() > BYTES_MAX {
            return false;
        }
        let text = String::from_utf8_lossy(text);
        let mut events: Vec<Event> = lines::read(super::LINE, &text).take(EVENTS_MAX).collect();
        events.reverse();
        self.add_copy(NodeEvents { node: node.to_string(), events });
        self.is_unsaved = true;
        true
    }

    fn add_copy(&mut self, copy: NodeEvents) {
        self.copies.retain(|other| other.node != copy.node);
        if self.copies.len() >= NODES_MAX {
            self.copies.pop_front();
        }
        self.copies.push_back(copy);
    }

    /// Takes the copies of an earlier run, unless newer ones have come.
    pub(super) fn restore_copies(&mut self, text: &str) {
        let newer = std::mem::take(&mut self.copies);
        lines::read(LINE, text).chain(newer).for_each(|copy| self.add_copy(copy));
    }

    /// The copies as a viewer may see them, each a line as in INFO.
    #[must_use]
    pub fn copies_text(&self, sight: Sight) -> String {
        let as_seen = |NodeEvents { node, events }: NodeEvents| NodeEvents {
            node,
            events: events.into_iter().map(|event| event.seen_with(sight)).collect(),
        };
        lines::write(LINE, self.copies.iter().cloned().map(as_seen))
    }
}

/// The events of each of these nodes, from the newest copy in some replies to [`QUESTION`].
pub fn newest<'t>(
    replies: impl Iterator<Item = &'t str>,
    nodes: &[NodeId],
) -> Vec<(NodeId, Vec<Event>)> {
    let copies: Vec<NodeEvents> = replies.flat_map(|text| lines::read(LINE, text)).collect();
    let of_node = |id: &NodeId| {
        let own = copies.iter().filter(|copy| copy.node == id.as_str());
        let copy = own.max_by_key(|copy| copy.events.iter().map(|event| event.last_ms).max())?;
        Some((*id, copy.events.clone()))
    };
    nodes.iter().filter_map(of_node).collect()
}

#[cfg(test)]
mod tests {
    use super::super::{Cause, Kind};
    use super::*;

    #[test]
    fn copies_are_bounded_outlive_a_restart_and_hide_names() {
        let id = |number: usize| NodeId::parse(format!("{number:040x}").as_bytes()).unwrap();
        let (mut origin, mut holder) = (Timeline::default(), Timeline::default());
        for (turn, kind) in (0..150).zip([Kind::Flush, Kind::Users, Kind::Pause].repeat(50)) {
            let cause = Cause::new(b"app", "10.0.0.9:1".to_owned(), b"cron");
            origin.add(Event::new(kind, "x".repeat(1000)).by(cause), turn * 60_000);
        }
        (0..40).for_each(|at| assert!(holder.keep_copy(id(at), origin.text_to_copy().as_bytes())));
        assert!(!holder.keep_copy(id(39), &vec![b'x'; BYTES_MAX + 1]));
        let mut restarted = Timeline::default();
        restarted.restore(&holder.copies_text(Sight::ALL), 0);
        let text = restarted.copies_text(Sight { users: true, clients: false });
        assert!(
            text.lines().count() == NODES_MAX && text.contains("app") && !text.contains("cron")
        );
        let found = newest([&*text].into_iter(), &[id(0), id(39)]);
        let last = found.iter().map(|(node, events)| (*node, events.last().unwrap().time_ms));
        assert_eq!(Vec::from_iter(last), [(id(39), 149 * 60_000)]);
    }
}
