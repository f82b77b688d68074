//! Reads the structured replies of RESP2, in which a map is an array of names and values. It must never know connections.

use larder_cluster::{NodeId, SlotSet};
use larder_protocol::response::Value;

/// The elements of an array; none for any other reply.
#[must_use]
pub fn items(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_default()
}

/// A reply as text; empty if it is not text.
#[must_use]
pub fn text(value: &Value) -> &str {
    value.as_bytes().and_then(|bytes| std::str::from_utf8(bytes).ok()).unwrap_or_default()
}

/// A reply as text, with a replacement for bytes that are not UTF-8.
#[must_use]
pub fn lossy(value: &Value) -> String {
    String::from_utf8_lossy(value.as_bytes().unwrap_or_default()).into_owned()
}

/// The beginning of a key, fit for a message.
pub fn shown(key: &[u8]) -> String {
    key.get(..100).unwrap_or(key).escape_ascii().to_string()
}

/// The value of a field of a map.
#[must_use]
pub fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let (pairs, _) = items(map).as_chunks::<2>();
    pairs.iter().find(|[key, _]| text(key) == name).map(|[_, value]| value)
}

/// A field of a map as text; empty if it is missing.
#[must_use]
pub fn field_text<'a>(map: &'a Value, name: &str) -> &'a str {
    field(map, name).map_or("", text)
}

/// One entry of CLUSTER GETSLOTMIGRATIONS.
#[derive(Clone, Debug)]
pub struct Migration {
    /// Its name, which source and target share.
    pub name: String,
    /// The slots that it moves.
    pub slots: SlotSet,
    /// The source.
    pub from: NodeId,
    /// The target.
    pub to: NodeId,
    /// `success`, `failed`, `cancelled`, or the stage that it is in.
    pub state: String,
    /// Why it failed.
    pub message: String,
}

impl Migration {
    /// Reads the reply of CLUSTER GETSLOTMIGRATIONS.
    #[must_use]
    pub fn list(reply: &Value) -> Vec<Migration> {
        items(reply).iter().filter_map(Migration::read).collect()
    }

    /// Whether it has not ended yet.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !["success", "failed", "cancelled"].contains(&self.state.as_str())
    }

    fn read(entry: &Value) -> Option<Migration> {
        let node = |name| NodeId::parse(field_text(entry, name).as_bytes());
        let mut slots = SlotSet::new();
        for range in field_text(entry, "slot_ranges").split_whitespace() {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            slots = slots.union(&SlotSet::of_range(first.parse().ok()?..=last.parse().ok()?));
        }
        Some(Migration {
            name: field_text(entry, "name").to_owned(),
            slots,
            from: node("source_node")?,
            to: node("target_node")?,
            state: field_text(entry, "state").to_owned(),
            message: field_text(entry, "message").to_owned(),
        })
    }
}
