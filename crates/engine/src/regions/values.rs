//! The values of shared keys, in the terms of cells: reading them from database 0, and making it show a merged state. It knows
//! nothing of the shadow database.

use larder_base::time::Millis;
use larder_commands::hyperloglog;
use larder_regions::{Cell, Kind, State};
use larder_store::{
    Deadline, EventClass, Hash, Note, Readable, RecordRef, Set, SortedSet, Text, View, json,
};

/// The type of a record's state; `None` if regions cannot merge it.
pub fn kind_of(record: Readable<'_>) -> Option<Kind> {
    match record.kind() {
        larder_store::Kind::String => Some(Kind::String),
        larder_store::Kind::Set => Some(Kind::Set),
        larder_store::Kind::SortedSet => Some(Kind::SortedSet),
        larder_store::Kind::Hash => {
            record.get::<Hash>()?.earliest_expiry().is_none().then_some(Kind::Hash)
        }
        larder_store::Kind::Module if record.is_json() => Some(Kind::Json),
        larder_store::Kind::List | larder_store::Kind::Stream | larder_store::Kind::Module => None,
    }
}

/// Names a record that would not arrive in other regions as it is.
pub fn obstacle(record: RecordRef<'_>) -> Option<&'static str> {
    if record.note().is_some_and(Note::is_durable) {
        return Some("a memcached item with flags, marks or a CAS value of its own");
    }
    if record.kind() == larder_store::Kind::Module {
        return (!record.is_json()).then_some("a value of a module type");
    }
    // A string needs no closer look, which would decompress it. A hash with field TTLs is never cold.
    let is_mergeable = match record.kind() {
        larder_store::Kind::String => true,
        kind if record.is_cold() => kind != larder_store::Kind::List,
        _ => record.with_plain(kind_of).is_ok_and(|kind| kind.is_some()),
    };
    (!is_mergeable).then_some("a list, a stream or a hash with field TTLs")
}

/// The value of one cell, if the key has this type.
pub(crate) fn one(keys: &mut View<'_>, key: &[u8], kind: Kind, name: &[u8]) -> Option<Vec<u8>> {
    let now = keys.now();
    of(keys.record(key)?, kind, name, now)
}

/// The same of a record that was looked up already.
pub(crate) fn of(record: Readable<'_>, kind: Kind, name: &[u8], now: Millis) -> Option<Vec<u8>> {
    match kind {
        Kind::String => record.text_value().map(Text::to_vec),
        Kind::Hash => record.get::<Hash>()?.get(name, now).map(Text::to_vec),
        Kind::Set => record.get::<Set>()?.contains(name).then(Vec::new),
        Kind::SortedSet => record.get::<SortedSet>()?.score(name).map(|it| it.to_le_bytes().into()),
        Kind::Json => record.json().map(|root| root.text().into_owned()),
        Kind::None | Kind::Invalidation | Kind::HyperLogLog => None,
    }
}

/// The type and the value of a string or a document.
pub(crate) fn whole(record: Readable<'_>) -> Option<(Kind, Vec<u8>)> {
    let kind = kind_of(record).filter(|kind| !kind.has_members())?;
    Some((kind, of(record, kind, b"", Millis(0))?))
}

/// The names and the values of all cells of a record.
pub(crate) fn all(record: Readable<'_>) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> {
    let text = record.text_value().map(|text| (Vec::new(), text.to_vec()));
    let document = record.json().map(|root| (Vec::new(), root.text().into_owned()));
    let fields = record.get::<Hash>().into_iter().flat_map(Hash::entries);
    let members = record.get::<Set>().into_iter().flat_map(Set::iter);
    let scored = record.get::<SortedSet>().into_iter().flat_map(SortedSet::iter);
    (text.into_iter())
        .chain(document)
        .chain(fields.map(|(field, value, _)| (field.to_vec(), value.to_vec())))
        .chain(members.map(|member| (member.to_vec(), Vec::new())))
        .chain(scored.map(|(member, score)| (member.to_vec(), score.to_le_bytes().into())))
        .map(|(name, value)| (name, Some(value)))
}

/// Changes a key from what `before` shows to what `after` shows, with the events of the like local commands. With `replaces`,
/// nothing of the old value stays.
pub(crate) fn show(keys: &mut View<'_>, key: &[u8], [before, after]: [&State; 2], replaces: bool) {
    let (kind, old_deadline) = (after.head.kind, keys.deadline(key));
    let is_string = !kind.has_members() && after.has_value();
    let is_removed = (replaces || !kind.has_members()) && !is_string;
    if is_removed && (replaces || before.has_value()) && keys.remove(key) {
        let is_due = old_deadline.flatten().is_some_and(|deadline| deadline <= keys.now());
        match is_due {
            true => keys.signal(key, EventClass::Expired, "expired"),
            false => keys.signal(key, EventClass::Generic, "del"),
        }
    }
    if kind.has_members() {
        show_members(keys, key, before, after);
    } else if let Some(cell) = after.cells.values().next().filter(|_| is_string)
        && before.cells.values().next() != Some(cell)
    {
        show_string(
            keys,
            key,
            kind,
            cell,
            after.head.due_at().map_or(Deadline::None, Deadline::At),
        );
    }
    let deadline = after.head.due_at();
    if keys.deadline(key).is_some_and(|shown| shown != deadline) {
        keys.set_deadline(key, deadline);
        keys.signal(
            key,
            EventClass::Generic,
            if deadline.is_some() { "expire" } else { "persist" },
        );
    } else if is_string && deadline.is_some() && old_deadline.flatten() != deadline {
        keys.notify(key, EventClass::Generic, "expire");
    }
}

fn show_string(keys: &mut View<'_>, key: &[u8], kind: Kind, cell: &Cell, deadline: Deadline) {
    if kind == Kind::Json {
        return show_document(keys, key, cell, deadline);
    }
    let event = if kind == Kind::HyperLogLog {
        let text = hyperloglog::with_registers(cell.registers(), keys.settings().hll_sparse_max);
        keys.set_text(key, &text, deadline, true);
        "pfadd"
    } else {
        keys.set_string(key, &cell.visible(kind).unwrap_or_default(), deadline);
        if cell.increments().next().is_none() { "set" } else { "incrby" }
    };
    keys.signal(key, EventClass::String, event);
}

/// Only valid text may become a document. If a peer sends anything else, the older document is stale all the same, and goes.
fn show_document(keys: &mut View<'_>, key: &[u8], cell: &Cell, deadline: Deadline) {
    match cell.value.as_deref().map(json::parse_saved) {
        Some(Ok(document)) => {
            keys.set_json(key, &document.text, deadline);
            keys.signal(key, EventClass::Module, "json.set");
        }
        Some(Err(_)) | None => _ = keys.delete(key),
    }
}

fn show_members(keys: &mut View<'_>, key: &[u8], before: &State, after: &State) {
    let kind = after.head.kind;
    let (class, [written, counted, removed]) = match kind {
        Kind::Hash => (EventClass::Hash, ["hset", "hincrby", "hdel"]),
        Kind::Set => (EventClass::Set, ["sadd", "sadd", "srem"]),
        _ => (EventClass::SortedSet, ["zadd", "zincr", "zrem"]),
    };
    let (mut event, mut has_removed) = (None, false);
    let old = |name: &[u8]| before.cells.get(name).and_then(|cell| cell.visible(kind));
    for (name, cell) in after.cells.iter().filter(|(_, cell)| cell.is_live()) {
        if old(name) != cell.visible(kind) {
            put_member(keys, key, kind, name, cell);
            event = Some(if cell.increments().next().is_none() { written } else { counted });
        }
    }
    for (name, _) in before.cells.iter().filter(|(_, cell)| cell.is_live()) {
        if !after.cells.get(name).is_some_and(Cell::is_live) {
            has_removed |= remove_member(keys, key, kind, name);
        }
    }
    for event in event.into_iter().chain(has_removed.then_some(removed)) {
        keys.signal(key, class, event);
    }
    if has_removed {
        keys.remove_if_empty(key);
    }
}

/// Gives a member or a string the value that its cell shows, without an event.
pub(crate) fn put_member(keys: &mut View<'_>, key: &[u8], kind: Kind, name: &[u8], cell: &Cell) {
    let (limits, now) = (&keys.settings().thresholds, keys.now());
    let written = match kind {
        Kind::String => {
            keys.set_text(key, &cell.visible(kind).unwrap_or_default(), Deadline::Keep, false);
            Ok(())
        }
        Kind::Hash => keys.write_or_create_hash(key).map(|mut hash| {
            hash.set(name, &cell.visible(kind).unwrap_or_default(), now, limits);
        }),
        Kind::Set => keys.write_or_create::<Set>(key).map(|mut set| _ = set.insert(name, limits)),
        _ => keys
            .write_or_create::<SortedSet>(key)
            .map(|mut it| _ = it.insert(name, cell.score(), limits)),
    };
    debug_assert!(written.is_ok(), "a change of the type replaces the key");
}

fn remove_member(keys: &mut View<'_>, key: &[u8], kind: Kind, name: &[u8]) -> bool {
    if one(keys, key, kind, name).is_none() {
        return false;
    }
    let now = keys.now();
    let removed = match kind {
        Kind::Hash => keys.write_hash(key).map(|it| it.map(|mut hash| hash.remove(name, now))),
        Kind::Set => keys.write::<Set>(key).map(|it| it.map(|mut set| set.remove(name))),
        _ => keys.write::<SortedSet>(key).map(|it| it.map(|mut set| set.remove(name).is_some())),
    };
    removed == Ok(Some(true))
}
