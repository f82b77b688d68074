//! Reduces a value to a few numbers that depend neither on the server nor on the way that it was read. It must never do I/O.
//!
//! Of a consumer group it covers the name, the last delivered ID, and the owner of each pending entry. The other details differ
//! even between a primary and its replicas.

use std::collections::HashMap;

use larder_base::Millis;
use larder_store::json::{Node, Type};
use larder_store::value::module::json::Document;
use larder_store::value::stream::StreamId;
use larder_store::{Note, Stream, Typed, Value, ValueRef};
use twox_hash::{XxHash3_64, XxHash3_128};

use crate::piece::{KeyRef, Piece, Sink, Whole};
use crate::stop::Result;
use crate::unpack;

/// The version and the checksum at the end of a payload.
const FOOTER_BYTES: usize = 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint {
    /// `None`: the key is absent.
    kind: Option<&'static str>,
    contents: u128,
    field_ttls: u128,
    groups: u128,
    flags: u32,
    deadline: Option<Millis>,
}

/// What two sides can be expected to agree on.
#[derive(Clone, Copy, Debug)]
pub struct Tolerance {
    pub ttl_ms: u64,
    pub has_flags: bool,
}

impl Fingerprint {
    pub fn is_absent(&self) -> bool {
        self.kind.is_none()
    }

    pub fn deadline(&self) -> Option<Millis> {
        self.deadline
    }

    /// How the key on the first side differs from that on the second.
    pub fn difference(&self, other: &Fingerprint, tolerance: Tolerance) -> Option<String> {
        let is_same_ttl = match (self.deadline, other.deadline) {
            (Some(a), Some(b)) => a.0.abs_diff(b.0) <= tolerance.ttl_ms,
            (a, b) => a == b,
        };
        let text = match (self.kind, other.kind) {
            (None, None) => return None,
            (Some(_), None) => "only in A",
            (None, Some(_)) => "only in B",
            (Some(a), Some(b)) if a != b => return Some(format!("a {a} in A, and a {b} in B")),
            _ if self.contents != other.contents => "the values differ",
            _ if !is_same_ttl => "the TTLs differ",
            _ if self.field_ttls != other.field_ttls => "the TTLs of its fields differ",
            _ if self.groups != other.groups => "its consumer groups or last IDs differ",
            _ if tolerance.has_flags && self.flags != other.flags => "the memcached flags differ",
            _ => return None,
        };
        Some(text.to_owned())
    }
}

/// Collects the fingerprint of each key that it is given.
pub struct Fingerprints {
    pub by_name: HashMap<Vec<u8>, Fingerprint>,
    /// Fields that have expired by this time do not count, because a server may still hold them.
    now: Millis,
    current: Fingerprint,
    position: u64,
    string: Option<XxHash3_128>,
    /// The key is a followed entry, and so counts as absent.
    is_followed: bool,
}

fn pair(name: &[u8], value: &[u8]) -> u128 {
    XxHash3_128::oneshot_with_seed(XxHash3_64::oneshot(name), value)
}

/// The order of members does not count, because Redis changes it when it deletes one.
fn of_document(node: Node<'_>) -> u128 {
    let parts = node.children().map(|it| pair(it.name, &of_document(it.value).to_le_bytes()));
    match node.kind() {
        Type::Object => parts.fold(1, u128::wrapping_add),
        Type::Array => parts.fold(2, |chain, it| pair(&chain.to_le_bytes(), &it.to_le_bytes())),
        _ => XxHash3_128::oneshot(&node.text()),
    }
}

impl Fingerprints {
    pub fn new(now: Millis) -> Fingerprints {
        Fingerprints {
            by_name: HashMap::new(),
            now,
            current: Fingerprint::default(),
            position: 0,
            string: None,
            is_followed: false,
        }
    }

    /// A sum does not depend on the order of its parts.
    fn add(&mut self, kind: &'static str, parts: impl Iterator<Item = u128>) {
        self.current.contents = parts.fold(self.current.contents, u128::wrapping_add);
        self.current.kind = Some(kind);
    }

    fn add_groups(&mut self, stream: &Stream) {
        let groups = stream.groups().map(|group| {
            let pending =
                group.pending_from(StreamId::MIN).map(|it| pair(it.owner(), &it.id.to_bytes()));
            let state =
                pending.fold(u128::from_be_bytes(group.last_id.to_bytes()), u128::wrapping_add);
            pair(group.name().as_bytes(), &state.to_le_bytes())
        });
        self.current.groups = groups
            .fold(u128::from_be_bytes(stream.counters().last_id.to_bytes()), u128::wrapping_add);
    }

    fn add_value(&mut self, key: KeyRef<'_>, value: &Value, note: Option<Note>) -> Result<()> {
        match value.as_ref() {
            ValueRef::Stream(stream) => self.add_groups(stream),
            ValueRef::Module(module) => {
                let mut chain = pair(value.as_ref().type_name().as_bytes(), b"");
                let mut add = |part: &[u8]| chain = pair(&chain.to_le_bytes(), part);
                match Document::of(value.as_ref()) {
                    Some(document) => add(&of_document(document.root()).to_le_bytes()),
                    None => module.get().digest(&mut add),
                }
                self.add("module's value", [chain].into_iter());
            }
            _ => {}
        }
        let mut pieces = note.map(Piece::Note).into_iter().chain(Piece::elements_of(value));
        pieces.try_for_each(|piece| self.piece(key, piece))
    }
}

impl Sink for Fingerprints {
    fn whole(&mut self, key: KeyRef<'_>, value: Whole<'_>, deadline: Option<Millis>) -> Result<()> {
        self.begin(key)?;
        match value {
            Whole::Absent => {}
            _ if value.is_followed() => self.is_followed = true,
            Whole::String(bytes, note) => {
                self.add("string", [XxHash3_128::oneshot(bytes)].into_iter());
                self.current.flags = note.map_or(0, |note| note.flags);
            }
            Whole::Payload(payload) => match unpack::decode(key, payload) {
                Ok((value, note)) => self.add_value(key, &value, note)?,
                // Two servers that both have a type which Larder lacks can still be compared by its bytes.
                Err(_) => {
                    let bytes = payload
                        .get(..payload.len().saturating_sub(FOOTER_BYTES))
                        .unwrap_or_default();
                    self.add("value of an unknown type", [XxHash3_128::oneshot(bytes)].into_iter());
                }
            },
        }
        self.end(key, deadline)
    }

    fn begin(&mut self, _: KeyRef<'_>) -> Result<()> {
        (self.current, self.position, self.string) = (Fingerprint::default(), 0, None);
        self.is_followed = false;
        Ok(())
    }

    fn piece(&mut self, _: KeyRef<'_>, piece: Piece) -> Result<()> {
        self.is_followed |= self.string.is_none() && piece.begins_followed();
        match piece {
            _ if self.is_followed => {}
            Piece::Note(note) => self.current.flags = note.flags,
            Piece::StreamState(state) => {
                self.add_groups(&state);
                self.current.kind = Some("stream");
            }
            Piece::Bytes(bytes) => self.string.get_or_insert_with(XxHash3_128::new).write(&bytes),
            Piece::List(elements) => {
                let numbered = (self.position..).zip(&elements);
                self.add(
                    "list",
                    numbered.map(|(position, element)| pair(&position.to_le_bytes(), element)),
                );
                self.position += elements.len() as u64;
            }
            Piece::Set(members) => {
                self.add("set", members.iter().map(|member| XxHash3_128::oneshot(member)))
            }
            // Adding zero turns -0 into 0, as the compact encodings do.
            Piece::SortedSet(scored) => {
                self.add(
                    "sorted set",
                    scored.iter().map(|it| pair(&(it.score + 0.0).to_le_bytes(), &it.member)),
                );
            }
            Piece::Hash(mut fields) => {
                fields.retain(|field| field.deadline.is_none_or(|deadline| deadline > self.now));
                let ttls = fields
                    .iter()
                    .filter_map(|field| Some(pair(&field.deadline?.0.to_le_bytes(), &field.name)));
                self.current.field_ttls = ttls.fold(self.current.field_ttls, u128::wrapping_add);
                if !fields.is_empty() {
                    self.add("hash", fields.iter().map(|field| pair(&field.name, &field.value)));
                }
            }
            Piece::Stream(entries) => {
                let chained = |chain: u128, word: &Vec<u8>| pair(&chain.to_le_bytes(), word);
                self.add(
                    "stream",
                    entries.iter().map(|it| {
                        it.fields.iter().fold(u128::from_be_bytes(it.id.to_bytes()), chained)
                    }),
                );
            }
        }
        Ok(())
    }

    fn end(&mut self, key: KeyRef<'_>, deadline: Option<Millis>) -> Result<()> {
        if let Some(string) = self.string.take() {
            self.add("string", [string.finish_128()].into_iter());
        }
        let deadline = deadline.filter(|_| !self.is_followed);
        self.by_name.insert(key.name.to_vec(), Fingerprint { deadline, ..self.current });
        Ok(())
    }
}
