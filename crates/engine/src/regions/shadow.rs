//! The state of one key as it is stored. Its values are those that clients see, and the rest is a record with the key's
//! [name](larder_regions::name_of) in the shadow database: a string with the encoded state, or for a collection a hash with the
//! head and a field for each cell.
//!
//! A shadow's deadline is the time at which it has something to collect, so the store counts the tombstones and finds them
//! without reading other records. A value or member without a shadow is older than the region.
//!
//! Snapshots and slot moves carry the shadow database like any other. Its slot is locked after the key's slot, and nothing is
//! locked under it. Reads never look there.

use std::borrow::Cow;
use std::collections::BTreeMap;

use larder_base::time::Millis;
use larder_commands::hyperloglog;
use larder_regions::link::Arrival;
use larder_regions::{
    Cell, Cells, Head, Kind, Malformed, Mode, Recall, Receipt, Received, Stamp, State, name_of,
};
use larder_store::{
    DbIndex, Deadline, EventClass, ExpiryMode, Hash, HashBuilder, Text, Value, View,
};
use smallvec::SmallVec;

use super::{Effect, Regions, values};

/// The field of the head. The fields of cells begin with `CELL`.
const HEAD: &[u8] = b"";
const CELL: u8 = b'c';
/// Collecting reads all cells of a key, so it waits a millisecond for every so many.
const CELLS_PER_MS: usize = 10;

/// Access to a key and its shadow. The shadow's slot is locked after the key's, and nothing is locked under it.
pub struct KeyState<'v, 'k> {
    keys: &'v mut View<'k>,
    shadow: View<'k>,
    key: &'v [u8],
    /// The key of its shadow.
    name: Cow<'v, [u8]>,
    mode: Mode,
    /// The expiry mode that `keys` gets back.
    expiry_mode: ExpiryMode,
}

impl<'v, 'k> KeyState<'v, 'k> {
    /// Locks the shadow of a key whose slot is locked in `keys`.
    pub fn lock(keys: &'v mut View<'k>, key: &'v [u8], mode: Mode) -> KeyState<'v, 'k> {
        let mut shadow = keys.keyspace().view_none(keys.settings(), DbIndex::SHADOW, keys.now());
        shadow.set_expiry_mode(ExpiryMode::Keep);
        shadow.no_touch = true;
        let name = name_of(keys.db().0, key);
        shadow.lock_key(&name, keys.locate(&name));
        let expiry_mode = keys.expiry_mode();
        keys.set_expiry_mode(ExpiryMode::Keep);
        KeyState { keys, shadow, key, name, mode, expiry_mode }
    }

    /// The view with the key's value. It shows the value even if that is due.
    pub fn keys(&mut self) -> &mut View<'k> {
        self.keys
    }

    /// The head of the state.
    pub fn head(&mut self) -> Result<Head, Malformed> {
        if let Some(head) = self.stored_head()? {
            return Ok(head);
        }
        let record = self.keys.record(self.key).filter(|_| self.mode == Mode::Shared);
        let found = record.and_then(|record| Some((values::kind_of(record)?, record.deadline())));
        Ok(found.map_or(Head::default(), |(kind, deadline)| {
            let dated = if deadline.is_some() { Stamp::OLDEST } else { Stamp::NONE };
            Head {
                floor: Stamp::NONE,
                top: Stamp::OLDEST,
                kind,
                dated,
                deadline,
                carried: None,
                made: Stamp::OLDEST,
                exposed: Stamp::NONE,
            }
        }))
    }

    /// The head in the shadow, if there is one.
    pub fn stored_head(&mut self) -> Result<Option<Head>, Malformed> {
        head_in(&mut self.shadow, &self.name)
    }

    /// One cell of the key with this head.
    pub fn cell(&mut self, head: &Head, name: &[u8]) -> Result<Cell, Malformed> {
        let record = self.shadow.record(&self.name);
        let stored = match record.map(|record| (record.text_value(), record.get::<Hash>())) {
            Some((Some(text), _)) => text.with_bytes(State::decode)?.cells.remove(name),
            Some((_, Some(hash))) => hash.get(&field(name), Millis(0)).map(decode).transpose()?,
            Some((None, None)) => return Err(Malformed),
            None => None,
        };
        if let Some(cell) = stored.as_ref().filter(|it| it.value.is_none() || !it.shares.is_empty())
        {
            return Ok(cell.clone());
        }
        Ok(with_value(head, stored, values::one(self.keys, self.key, head.kind, name)))
    }

    /// The whole state.
    pub fn read(&mut self) -> Result<State, Malformed> {
        let head = self.head()?;
        if !head.kind.has_members() {
            return self.read_cells(head, [&b""[..]].into_iter());
        }
        let mut cells = Cells::new();
        let stored = self.shadow.record(&self.name).and_then(|record| record.get::<Hash>());
        for (field, cell, _) in stored.into_iter().flat_map(Hash::entries) {
            if let Some(name) = field.to_vec().strip_prefix(&[CELL]) {
                cells.insert(name.to_vec(), decode(cell)?);
            }
        }
        let record =
            self.keys.record(self.key).filter(|it| values::kind_of(*it) == Some(head.kind));
        let mut shown: BTreeMap<_, _> = record.into_iter().flat_map(values::all).collect();
        for (name, cell) in &mut cells {
            let value = shown.remove(name).flatten();
            if cell.value.is_some() && cell.shares.is_empty() {
                *cell = with_value(&head, Some(std::mem::take(cell)), value);
            }
        }
        cells.extend(shown.into_iter().map(|(name, value)| (name, with_value(&head, None, value))));
        cells.retain(|_, cell| !cell.is_blank() && (cell.is_live() || cell.stamp >= head.floor));
        Ok(State { head, cells })
    }

    /// Stores the delta of a write that a handler has just made. `known` holds the head, and the cells as they were before
    /// if the delta counts in them.
    pub fn record_own(&mut self, mut known: State, delta: State) {
        let old = known.head;
        known.merge(delta);
        let kind = known.head.kind;
        for (name, cell) in &known.cells {
            // The shares of several regions can round otherwise than the handler did.
            if (kind == Kind::SortedSet && !cell.shares.is_empty()) || cell.has_fractions(kind) {
                values::put_member(self.keys, self.key, kind, name, cell);
            }
        }
        let replaces = known.head.floor > old.top;
        self.store(known, &Cells::new(), replaces);
    }

    /// If a handler has replaced the key with a string without a note, stores that write and returns its encoded delta. The
    /// result equals that of [`KeyState::record_own`]: the new stamp exceeds all in the key, so nothing is left to merge.
    /// `stamp` declines if the old head holds anything that must stay.
    pub fn record_own_string(
        &mut self,
        stamp: impl FnOnce(&Head) -> Option<Stamp>,
    ) -> Result<Option<Vec<u8>>, Malformed> {
        const HEAD_BYTES_MAX: usize = 48;
        let record = self.keys.record(self.key).filter(|record| record.note().is_none());
        let Some((text, deadline)) = record.and_then(|it| Some((it.text_value()?, it.deadline())))
        else {
            return Ok(None);
        };
        let Some(stamp) = stamp(&head_in(&mut self.shadow, &self.name)?.unwrap_or_default()) else {
            return Ok(None);
        };
        let mut bytes = Vec::with_capacity(HEAD_BYTES_MAX + text.len());
        State::encode_string(&mut bytes, stamp, deadline, b"");
        self.shadow.set_text(&self.name, &bytes, Deadline::None, false);
        bytes.clear();
        text.with_bytes(|value| State::encode_string(&mut bytes, stamp, deadline, value));
        Ok(Some(bytes))
    }

    /// Repeats the delta of a write that was made on the primary.
    pub fn replay_own(&mut self, delta: State) -> Result<(), Malformed> {
        let before = self.read_for(&delta)?;
        match self.mode {
            Mode::Invalidate | Mode::Local => self.record_own(before, delta),
            Mode::Shared => self.merge(before, delta),
        }
        Ok(())
    }

    /// Repeats the merge of a state that the primary has received and screened.
    pub fn replay_received(&mut self, other: State) -> Result<(), Malformed> {
        self.read_for(&other).map(|before| self.merge(before, other))
    }

    /// Screens and merges a state from another region. `record` first gets the effects that repeat this.
    pub fn receive(
        &mut self,
        mut other: State,
        how: Arrival,
        regions: &Regions,
        record: &mut dyn FnMut(Effect<'_>),
    ) -> Result<Received, Malformed> {
        let own = regions.settings.own().map(|own| own.id).unwrap_or_default();
        let (now, mark) = (self.keys.now(), regions.mark(self.keys.locate(self.key).slot));
        if mark.is_joining() && self.has_unstamped_rival(&other.head)? {
            self.drop_unstamped(record)?;
        }
        let mut before = self.read_for(&other)?;
        let mut received = before.screen(&mut other, own, mark.settled);
        if self.mode == Mode::Shared && mark.evicted.is_set() && !self.is_kept() {
            let recall = regions.recall(mark);
            // A tombstone that returns would be dropped again, and must start no comparison.
            if before.head == Head::default() && recall.covers(&other.head) {
                return Ok(Received::default());
            }
            if let Some(floor) = self.answer(recall, &before, &other)? {
                let mut newest = before.head;
                newest.merge(&other.head);
                let delta = State::eviction(regions.stamp(now, &newest), floor);
                record(Effect::Own(&delta));
                self.replay_own(delta)?;
                before = self.read_for(&other)?;
            }
        }
        let (writer, registers_of) = (regions.writer(mark), hyperloglog::registers_of);
        let receipt = Receipt { now, settled: mark.settled, writer, registers_of };
        if self.mode == Mode::Shared && before.head.may_react(&other, &receipt) {
            let mut newest = before.head;
            newest.merge(&other.head);
            if let Some(delta) =
                self.read()?.reaction(&other, regions.stamp(now, &newest), &receipt)
            {
                record(Effect::Own(&delta));
                self.replay_own(delta)?;
                before = self.read_for(&other)?;
            }
        }
        // After a failover, a new invalidation can have a lower stamp than an earlier one.
        received.changed = how == Arrival::Streamed || {
            let mut after = before.clone();
            after.merge(other.clone());
            after != before
        };
        if received.changed {
            record(Effect::Received(&other));
            self.merge(before, other);
        }
        Ok(received)
    }

    /// Merges the whole state that the group has for a key of a joining slot, and writes what only this region held before it
    /// joined. All happens under one lock, so clients never miss the key.
    pub fn join(
        &mut self,
        group: State,
        regions: &Regions,
        record: &mut dyn FnMut(Effect<'_>),
    ) -> Result<Received, Malformed> {
        let (own, now, mut added) = (self.read()?, self.keys.now(), None);
        let is_in_group = group != State::default();
        if own.has_unstamped_parts() {
            let mut newest = own.head;
            newest.merge(&group.head);
            added = own.contribution(&group, regions.stamp(now, &newest), now);
            if is_in_group || added.is_none() {
                self.drop_unstamped(record)?;
            }
        }
        let mut received = Received::default();
        if is_in_group {
            received = self.receive(group, Arrival::Compared, regions, record)?;
        }
        if let Some(delta) = added {
            record(Effect::Own(&delta));
            self.replay_own(delta)?;
        }
        Ok(received)
    }

    /// Whether the key is older than the region and of another type. Its loss would raise the floor above the group's oldest cells.
    fn has_unstamped_rival(&mut self, other: &Head) -> Result<bool, Malformed> {
        let own = self.head()?;
        // A HyperLogLog that is older than the region has the type of a string.
        let is_other = ![own.kind, Kind::None, Kind::HyperLogLog].contains(&other.kind);
        Ok(own.top == Stamp::OLDEST && is_other)
    }

    /// Removes what the key held before the server became a region, without a tombstone.
    fn drop_unstamped(&mut self, record: &mut dyn FnMut(Effect<'_>)) -> Result<(), Malformed> {
        if self.prune(Stamp::OLDEST, &[])? {
            record(Effect::Prune(Stamp::OLDEST, &[]));
        }
        if self.forget(Stamp::OLDEST)? {
            record(Effect::Forget(Stamp::OLDEST));
        }
        Ok(())
    }

    /// Applies [`Recall::answer`]. The whole state can show that the key has been here all along, if it is small enough to read.
    fn answer(
        &mut self,
        recall: Recall,
        before: &State,
        other: &State,
    ) -> Result<Option<Stamp>, Malformed> {
        const CELLS_MAX: usize = 1024;
        let floor = recall.answer(before, other);
        if floor.is_none()
            || matches!(self.shadow.peek::<Hash>(&self.name), Ok(Some(it)) if it.len() > CELLS_MAX)
        {
            return Ok(floor);
        }
        Ok(recall.answer(&self.read()?, other))
    }

    /// The head of the state, if that is the tombstone of an eviction and the key is not kept by its name.
    pub fn eviction(&mut self) -> Result<Option<Head>, Malformed> {
        Ok(self.stored_head()?.filter(|head| head.is_eviction() && !self.is_kept()))
    }

    fn is_kept(&self) -> bool {
        self.keys.settings().kept.as_ref().is_some_and(|kept| kept.has(0, self.key))
    }

    /// Applies [`State::prune`], and returns whether that changed the key.
    pub fn prune(&mut self, settled: Stamp, parts: &[u64]) -> Result<bool, Malformed> {
        let before = self.read()?;
        let mut after = before.clone();
        after.prune(settled, parts);
        let is_changed = after != before;
        if is_changed {
            values::show(self.keys, self.key, [&before, &after], false);
            self.store(after, &before.cells, false);
        }
        Ok(is_changed)
    }

    /// Forgets the tombstones that have settled, as [`State::forget`] does. Returns whether the shadow has changed.
    pub fn forget(&mut self, settled: Stamp) -> Result<bool, Malformed> {
        let Some(head) = self.stored_head()? else { return Ok(false) };
        let has_value = head.kind != Kind::Invalidation && self.keys.contains(self.key);
        if !has_value && head.made <= settled {
            return Ok(self.shadow.remove(&self.name));
        }
        let Ok(Some(mut hash)) = self.shadow.write_hash(&self.name) else { return Ok(false) };
        let (mut fields, mut oldest) = (Vec::new(), (!has_value).then_some(head.made));
        for (field, cell, _) in hash.entries().filter(|(field, ..)| !field.is_empty()) {
            match decode(cell)? {
                cell if cell.is_live() => {}
                cell if cell.stamp <= settled => fields.push(field.to_vec()),
                cell => oldest = Some(oldest.map_or(cell.stamp, |known| known.min(cell.stamp))),
            }
        }
        fields.iter().for_each(|field| _ = hash.remove(field, Millis(0)));
        let pause = i64::try_from(hash.len() / CELLS_PER_MS).unwrap_or(0);
        drop(hash);
        let next = oldest.map(|stamp| collectable(stamp).max(settled.time().saturating_add(pause)));
        Ok(self.shadow.set_deadline(&self.name, next))
    }

    /// The head and the cells that a merge of `other` can change. Cells that it replaces altogether are left out.
    fn read_for(&mut self, other: &State) -> Result<State, Malformed> {
        let head = self.head()?;
        let mut merged = head;
        merged.merge(&other.head);
        if merged.floor > head.top {
            Ok(State { head, cells: Cells::new() })
        } else if merged.floor > head.floor {
            self.read()
        } else {
            self.read_cells(head, other.cells.keys().map(Vec::as_slice))
        }
    }

    fn read_cells<'n>(
        &mut self,
        head: Head,
        names: impl Iterator<Item = &'n [u8]>,
    ) -> Result<State, Malformed> {
        let mut cells = Cells::new();
        // The shadow of a string is written as a whole, so its one cell is always read.
        let whole = (!head.kind.has_members()).then_some(&b""[..]);
        for name in names.filter(|_| whole.is_none()).chain(whole) {
            let cell = self.cell(&head, name)?;
            cells.extend((!cell.is_blank()).then(|| (name.to_vec(), cell)));
        }
        Ok(State { head, cells })
    }

    /// Merges a state into what [`KeyState::read_for`] gave for it, and shows the result.
    fn merge(&mut self, before: State, other: State) {
        if self.mode == Mode::Invalidate {
            self.invalidate(&other);
            return self.record_own(before, other);
        }
        let mut after = before.clone();
        after.merge(other);
        let replaces = after.head.floor > before.head.top;
        values::show(self.keys, self.key, [&before, &after], replaces);
        self.store(after, &before.cells, replaces);
    }

    /// Deletes whatever the key holds, since even a newer value may come from a database that lags.
    fn invalidate(&mut self, invalidation: &State) {
        let (keys, key) = (&mut *self.keys, self.key);
        keys.delete(key);
        if let Some(placeholder) = invalidation.placeholder() {
            keys.set_string(key, placeholder.value, Deadline::At(placeholder.deadline));
            keys.signal(key, EventClass::String, "set");
        }
    }

    /// Writes the head and the cells of a state whose values database 0 shows. Those of `old` that it lacks are removed.
    fn store(&mut self, mut state: State, old: &Cells, replaces: bool) {
        let (key, head) = (self.key, state.head);
        let is_whole = replaces || !head.kind.has_members();
        let has_value = state.has_value() || (!is_whole && self.keys.contains(key));
        let due = (!has_value).then(|| collectable(head.made));
        for cell in state.cells.values_mut().filter(|cell| cell.shares.is_empty()) {
            // Without shares, the value is the one that clients see.
            cell.value.iter_mut().for_each(Vec::clear);
        }
        let deadline = |due: Option<Millis>| due.map_or(Deadline::None, Deadline::At);
        if !head.kind.has_members() || head.floor > head.top {
            let mut text = Vec::with_capacity(64);
            state.encode(&mut text);
            return self.shadow.set_text(&self.name, &text, deadline(due), false);
        }
        let removed = state.cells.values().filter(|cell| !cell.is_live());
        let due = due.into_iter().chain(removed.map(|cell| collectable(cell.stamp))).min();
        let limits = &self.shadow.settings().thresholds;
        if replaces || !matches!(self.shadow.peek::<Hash>(&self.name), Ok(Some(_))) {
            // Packing all fields at once spares a search and a reallocation for each.
            let mut builder = HashBuilder::default();
            each_field(&state, |name, text| {
                _ = builder.add(Text::Bytes(name), Text::Bytes(text), limits)
            });
            let Some(hash) = builder.finish() else { unreachable!("cells have distinct names") };
            return self.shadow.put(&self.name, Value::Hash(hash), deadline(due));
        }
        let old_due = self.shadow.deadline(&self.name).flatten();
        let Ok(mut hash) = self.shadow.write_or_create_hash(&self.name) else {
            unreachable!("the shadow was just seen to be a hash")
        };
        each_field(&state, |name, text| _ = hash.set(name, text, Millis(0), limits));
        for name in old.keys().filter(|name| !state.cells.contains_key(*name)) {
            hash.remove(&field(name), Millis(0));
        }
        drop(hash);
        if old_due.is_none() && due.is_some() {
            self.shadow.set_deadline(&self.name, due);
        }
    }
}

impl Drop for KeyState<'_, '_> {
    fn drop(&mut self) {
        self.keys.set_expiry_mode(self.expiry_mode);
        if !self.shadow.events.trash.is_empty() {
            self.keys.events.trash.append(&mut self.shadow.events.trash);
        }
    }
}

/// Calls `put` with each field of a collection's shadow and its value.
fn each_field(state: &State, mut put: impl FnMut(&[u8], &[u8])) {
    let mut text = Vec::with_capacity(64);
    state.head.encode(&mut text);
    put(HEAD, &text);
    for (name, cell) in &state.cells {
        text.clear();
        cell.encode(&mut text, Stamp::NONE);
        put(&field(name), &text);
    }
}

fn head_in(shadow: &mut View<'_>, key: &[u8]) -> Result<Option<Head>, Malformed> {
    let Some(record) = shadow.record(key) else { return Ok(None) };
    let text = record.text_value().or_else(|| record.get::<Hash>()?.get(HEAD, Millis(0)));
    text.ok_or(Malformed)?.with_bytes(Head::decode).map(Some)
}

fn field(name: &[u8]) -> SmallVec<[u8; 64]> {
    let mut field = SmallVec::from_slice(&[CELL]);
    field.extend_from_slice(name);
    field
}

fn decode(cell: Text<'_>) -> Result<Cell, Malformed> {
    cell.with_bytes(|bytes| Cell::decode(bytes, Stamp::NONE))
}

/// A cell without shares, from what the shadow has of it and the value that clients see.
fn with_value(head: &Head, stored: Option<Cell>, value: Option<Vec<u8>>) -> Cell {
    match stored {
        Some(cell) => Cell { value, ..cell },
        None if value.is_some() && head.floor <= Stamp::OLDEST => {
            Cell { stamp: Stamp::OLDEST, value, shares: Vec::new() }
        }
        None => Cell::default(),
    }
}

/// The first millisecond whose stamps are all above this one.
fn collectable(stamp: Stamp) -> Millis {
    stamp.time().saturating_add(1)
}
