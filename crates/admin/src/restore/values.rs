//! Turns the keys of a snapshot into commands that Larder, Redis and Valkey all accept, and compares values. It must never
//! know files or connections.

use std::collections::BTreeMap;

use larder_base::{Millis, number};
use larder_persist::rdb::{self, Entry, NoteOptions};
use larder_store::keyspace::tags::names;
use larder_store::{Payload, Text, Value, ValueRef};

use crate::eviction_rules::{Key, ValueKind};

/// A collection that is larger is sent in pieces of about this size, so that it does not stall the target. It is below the
/// lowest `proto-max-bulk-len`.
const PIECE_BYTES: usize = 512 << 10;
/// What an element takes in a payload besides its own bytes, at most.
const ELEMENT_OVERHEAD: usize = 16;
const FIELDS_PER_COMMAND: usize = 1000;
/// Before any TTL, so that fields are found whether or not they have expired.
const NEVER_EXPIRED: Millis = Millis(0);

/// The words of one command.
pub type Words = Vec<Vec<u8>>;

/// How large a value is.
pub(super) struct Size {
    /// The bytes of its strings, which any server must store.
    pub bytes: usize,
    /// The longest argument that its commands need.
    pub longest: usize,
    /// Whether it is sent in pieces.
    is_split: bool,
}

impl Size {
    pub fn of(entry: &Entry) -> Result<Size, String> {
        let (mut bytes, mut longest, mut count) = (0, 0, 0);
        let mut add = |text: Text<'_>| {
            // A number may be stored in one byte.
            bytes += if matches!(text, Text::Int(_)) { 1 } else { text.len() };
            (longest, count) = (longest.max(text.len()), count + 1);
        };
        match entry.value.as_ref() {
            ValueRef::Text(text) => add(Text::Bytes(text)),
            ValueRef::List(list) => list.iter().for_each(add),
            ValueRef::Set(set) => set.iter().for_each(add),
            ValueRef::SortedSet(sorted) => sorted.iter().for_each(|(member, _)| add(member)),
            ValueRef::Hash(hash) => {
                hash.entries().flat_map(|(field, value, _)| [field, value]).for_each(add)
            }
            ValueRef::Stream(_) | ValueRef::Module(_) => {
                // No command but RESTORE recreates a module value, or all details of a stream's groups.
                let bytes = payload(entry)?.len();
                return Ok(Size { bytes: bytes / 2, longest: bytes, is_split: false });
            }
        }
        // Only RESTORE carries the flags of a memcached item.
        let longest = if entry.note.is_some() { payload(entry)?.len() } else { longest };
        Ok(Size {
            bytes,
            longest,
            is_split: entry.note.is_none() && bytes + count * ELEMENT_OVERHEAD > PIECE_BYTES,
        })
    }
}

/// A followed entry counts as expired too, because nothing has confirmed it since the backup.
pub(super) fn has_expired(entry: &Entry, now: Millis) -> bool {
    entry.deadline.is_some_and(|deadline| deadline <= now)
        || matches!(entry.value.as_ref(), ValueRef::Text(text) if names::is_followed(text))
}

pub(super) fn has_field_ttl(value: &Value) -> bool {
    matches!(value.as_ref(), ValueRef::Hash(hash) if hash.earliest_expiry().is_some())
}

/// The one command that replaces a key without deleting it first.
pub fn whole(entry: &Entry) -> Result<Words, String> {
    let deadline = entry.deadline.map_or(0, |deadline| deadline.0).to_string().into_bytes();
    let mut restore = vec![b"RESTORE".to_vec(), entry.key.clone(), deadline, payload(entry)?];
    restore.extend([b"REPLACE".to_vec(), b"ABSTTL".to_vec()]);
    if let Some(note) = entry.note {
        restore.extend(NoteOptions::new(note).words().map(<[u8]>::to_vec));
    }
    Ok(restore)
}

/// The commands that replace a key. They have the same result however many of them ran before.
pub fn commands(entry: &Entry) -> Result<Vec<Words>, String> {
    let command = |name: &str, rest: &[&[u8]]| -> Words {
        [name.as_bytes(), &entry.key].iter().chain(rest).map(|word| word.to_vec()).collect()
    };
    let deadline = entry.deadline.map(|deadline| deadline.0.to_string().into_bytes());
    let is_whole = matches!(entry.value, Value::Stream(_) | Value::Module(_));
    let mut all = Vec::new();
    if is_whole || !Size::of(entry)?.is_split {
        all.push(whole(entry)?);
    } else {
        all.push(command("UNLINK", &[]));
        let (name, elements) = elements(&entry.value);
        let mut room = 0;
        for element in elements {
            if room == 0 {
                all.push(command(name, &[]));
                room = PIECE_BYTES;
            }
            room =
                room.saturating_sub(element.iter().map(|word| word.len() + ELEMENT_OVERHEAD).sum());
            if let Some(piece) = all.last_mut() {
                piece.extend(element);
            }
        }
        all.extend(length_of(&entry.value).map(|(name, _)| command(name, &[])));
        // Last, because a key that expired between two pieces would come back incomplete and without a TTL.
        all.extend(deadline.map(|deadline| command("PEXPIREAT", &[&deadline])));
    }
    // Redis and Valkey cannot read each other's payloads with the TTLs of fields.
    for (deadline, fields) in field_deadlines(&entry.value) {
        for fields in fields.chunks(FIELDS_PER_COMMAND) {
            let (deadline, count) = (deadline.0.max(1).to_string(), fields.len().to_string());
            let head = command("HPEXPIREAT", &[deadline.as_bytes(), b"FIELDS", count.as_bytes()]);
            all.push([head.as_slice(), fields].concat());
        }
    }
    Ok(all)
}

/// The command that counts a collection after its last piece, and the reply if no piece is missing.
pub(super) struct LengthCheck {
    pub position: usize,
    pub length: usize,
}

impl LengthCheck {
    /// Finds the check among the [`commands`] of a key. Only a collection that is sent in pieces has one.
    pub fn among(commands: &[Words], entry: &Entry) -> Result<Option<LengthCheck>, String> {
        let Some((_, length)) = length_of(&entry.value).filter(|_| commands.len() > 1) else {
            return Ok(None);
        };
        // UNLINK comes first, and no other command has only the key as its argument.
        let position = commands.iter().rposition(|words| words.len() == 2);
        let is_split = Size::of(entry)?.is_split;
        Ok(position.filter(|_| is_split).map(|position| LengthCheck { position, length }))
    }
}

/// The command that counts the elements of a collection, and their number.
fn length_of(value: &Value) -> Option<(&'static str, usize)> {
    match value.as_ref() {
        ValueRef::List(list) => Some(("LLEN", list.len())),
        ValueRef::Set(set) => Some(("SCARD", set.len())),
        ValueRef::SortedSet(sorted) => Some(("ZCARD", sorted.len())),
        ValueRef::Hash(hash) => Some(("HLEN", hash.entries().count())),
        ValueRef::Text(_) | ValueRef::Stream(_) | ValueRef::Module(_) => None,
    }
}

/// The value as a payload of RESTORE, without the TTLs of fields.
fn payload(entry: &Entry) -> Result<Vec<u8>, String> {
    rdb::dump_without_field_ttl(&Payload::Boxed(entry.value.as_ref())).map_err(|error| {
        format!("The key '{}' cannot be sent: {error}", crate::replies::shown(&entry.key))
    })
}

/// The command that adds elements to a value of this type, and the arguments for each element.
fn elements(value: &Value) -> (&'static str, Box<dyn Iterator<Item = Words> + '_>) {
    let scored = |(member, score): (Text<'_>, f64)| {
        let mut digits = Vec::new();
        number::write_f64(&mut digits, score);
        vec![digits, member.to_vec()]
    };
    match value.as_ref() {
        ValueRef::Text(text) => ("SET", Box::new(std::iter::once(vec![text.to_vec()]))),
        ValueRef::List(list) => ("RPUSH", Box::new(list.iter().map(|it| vec![it.to_vec()]))),
        ValueRef::Set(set) => ("SADD", Box::new(set.iter().map(|it| vec![it.to_vec()]))),
        ValueRef::SortedSet(sorted) => ("ZADD", Box::new(sorted.iter().map(scored))),
        ValueRef::Hash(hash) => (
            "HSET",
            Box::new(hash.entries().map(|(field, value, _)| vec![field.to_vec(), value.to_vec()])),
        ),
        ValueRef::Stream(_) | ValueRef::Module(_) => unreachable!("it is never split"),
    }
}

fn field_deadlines(value: &Value) -> BTreeMap<Millis, Words> {
    let mut fields: BTreeMap<Millis, Words> = BTreeMap::new();
    if let ValueRef::Hash(hash) = value.as_ref() {
        for (field, deadline) in
            hash.entries().filter_map(|(field, _, deadline)| Some((field, deadline?)))
        {
            fields.entry(deadline).or_default().push(field.to_vec());
        }
    }
    fields
}

/// Whether `found` is what [`commands`] leaves behind, also if only some of them ran. Replacing it then loses nothing.
pub fn is_restored_from(found: &Value, entry: &Entry) -> Result<bool, String> {
    let is_split = Size::of(entry)?.is_split;
    let same = |a: Text<'_>, b: Text<'_>| a.with_bytes(|a| b.is(a));
    let fits = |found: usize, whole: usize| found == whole || (is_split && found < whole);
    Ok(match (found.as_ref(), entry.value.as_ref()) {
        (ValueRef::Text(found), ValueRef::Text(whole)) => found == whole,
        (ValueRef::List(found), ValueRef::List(whole)) => {
            fits(found.len(), whole.len())
                && found.iter().zip(whole.iter()).all(|(a, b)| same(a, b))
        }
        (ValueRef::Set(found), ValueRef::Set(whole)) => {
            fits(found.len(), whole.len())
                && found.iter().all(|it| it.with_bytes(|it| whole.contains(it)))
        }
        (ValueRef::SortedSet(found), ValueRef::SortedSet(whole)) => {
            fits(found.len(), whole.len())
                && found
                    .iter()
                    .all(|(it, score)| it.with_bytes(|it| whole.score(it)) == Some(score))
        }
        (ValueRef::Hash(found), ValueRef::Hash(whole)) => {
            let has = |field: Text<'_>, value| {
                field
                    .with_bytes(|field| whole.get(field, NEVER_EXPIRED))
                    .is_some_and(|it| same(it, value))
            };
            let lacks =
                |field: Text<'_>| field.with_bytes(|field| !found.contains(field, NEVER_EXPIRED));
            found.entries().all(|(field, value, _)| has(field, value))
                && (is_split
                    || whole.entries().all(|(field, _, ttl)| ttl.is_some() || !lacks(field)))
        }
        (ValueRef::Stream(_), ValueRef::Stream(_)) | (ValueRef::Module(_), ValueRef::Module(_)) => {
            rdb::dump_without_field_ttl(&Payload::Boxed(found.as_ref())).ok()
                == Some(payload(entry)?)
        }
        (ValueRef::Text(_) | ValueRef::List(_) | ValueRef::Set(_) | ValueRef::SortedSet(_), _)
        | (ValueRef::Hash(_) | ValueRef::Stream(_) | ValueRef::Module(_), _) => false,
    })
}

/// What eviction asks of a key of database `db`.
pub(super) fn eviction_key(db: u8, entry: &Entry) -> Key<'_> {
    let kind = match entry.value.as_ref() {
        ValueRef::Text(_) if entry.note.is_some() => ValueKind::Item,
        ValueRef::Text(_) => ValueKind::String,
        _ => ValueKind::Other,
    };
    Key { db, name: &entry.key, has_ttl: entry.deadline.is_some(), kind }
}

#[cfg(test)]
mod tests {
    use larder_store::{End, List, Thresholds};

    use super::*;

    fn list(elements: usize) -> Entry {
        let mut list = List::new();
        for number in 0..elements {
            list.push(format!("{number:x>1000}").as_bytes(), End::Back, &Thresholds::default());
        }
        let (key, deadline) = (b"key".to_vec(), Some(Millis(5)));
        Entry {
            offset: 0,
            db: 0,
            key,
            deadline,
            eviction: None,
            value: Value::List(list),
            note: None,
        }
    }

    #[test]
    fn only_a_big_key_is_sent_in_pieces_and_only_a_piece_of_it_counts_as_restored() {
        let names = |entry: &Entry| {
            let names = commands(entry)
                .unwrap()
                .into_iter()
                .map(|mut words| String::from_utf8(words.remove(0)).unwrap());
            names.collect::<Vec<_>>().join(" ")
        };
        let (small, big) = (list(3), list(1000));
        assert_eq!(
            (names(&small), names(&big)),
            ("RESTORE".into(), "UNLINK RPUSH RPUSH LLEN PEXPIREAT".into())
        );
        let holds = |elements, entry| is_restored_from(&list(elements).value, entry).unwrap();
        assert_eq!([2, 3, 4].map(|elements| holds(elements, &small)), [false, true, false]);
        assert_eq!([500, 1000, 1001].map(|elements| holds(elements, &big)), [true, true, false]);
    }
}
