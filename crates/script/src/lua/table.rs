//! Tables: an array for the keys 1 to n, and a hash part ([`hashed`]) for all others.
//!
//! The language promises no order for `next` and `pairs`, and lets `#` return any border of a table with holes. Scripts that were
//! written for Redis depend on both all the same, and so does the output of `cjson.encode`. The rules below give the same results.
//! Their design is PUC-Rio's (Ierusalimschy, de Figueiredo and Celes, "The Implementation of Lua 5.0", section 4).
//!
//! - A traversal visits the array from index 1 up, and then the slots of the hash part from the first on.
//! - A table is resized only when the hash part has no slot for a new key. Assigning nil to an absent key also takes a slot.
//! - The array then gets the largest size n, a power of two, for which more than half of the keys 1 to n are present, counting the
//!   new key. The hash part gets the smallest power of two that holds the other keys.
//! - Keys enter the new hash part in this order: those that leave the array, ascending; those of the old slots, from the last slot to
//!   the first; the new key.
//! - `#` bisects the array if its last element is nil. Otherwise it doubles an index beyond the array until it meets nil, and bisects
//!   that last interval.

mod hashed;

use super::heap::Strings;
use super::number::{count, to_index};
use super::value::{Str, TableId, Value};
use hashed::Hashed;

/// A resize makes no array larger than two to this power.
const ARRAY_BITS_MAX: usize = 26;
/// Empty places that a traversal passes in about the time of one instruction.
const PLACES_PER_WORK: i64 = 8;
/// The largest index that `#` reaches by doubling.
const DOUBLED_INDEX_MAX: usize = (1 << 31) - 3;

/// A table. Its *places* number the elements of the array and then the slots of the hash part, from 0 on.
#[derive(Debug, Default)]
pub struct Table {
    array: Vec<Value>,
    hashed: Hashed,
    pub metatable: Option<TableId>,
    /// Scripts cannot change the table. The methods here do not check this.
    pub is_read_only: bool,
}

/// A value that cannot be a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadKey {
    Nil,
    NotANumber,
}

impl Table {
    /// An empty table with room for the keys 1 to `array`, and for `hash` others.
    pub fn with_sizes(array: usize, hash: usize) -> Table {
        Table {
            array: vec![Value::Nil; array],
            hashed: Hashed::with_room(hash),
            ..Table::default()
        }
    }

    /// The memory that the table takes.
    pub fn bytes(&self) -> usize {
        size_of::<Table>() + self.array.capacity() * size_of::<Value>() + self.hashed.bytes()
    }

    #[inline]
    pub fn get(&self, key: Value, strings: &Strings) -> Value {
        self.find(&key, strings).copied().unwrap_or_default()
    }

    /// The value of a key, unless that is nil.
    #[inline(always)]
    pub fn find(&self, key: &Value, strings: &Strings) -> Option<&Value> {
        if let Value::Str(text) = *key {
            return self.hashed.get_field(text, strings);
        }
        match array_place(*key).and_then(|place| self.array.get(place)) {
            Some(value) => (!value.is_nil()).then_some(value),
            None => self.hashed.get(key, strings),
        }
    }

    /// The element of the array that has this index.
    #[inline]
    pub fn element_mut(&mut self, index: f64) -> Option<&mut Value> {
        self.array.get_mut(array_place(Value::Number(index))?)
    }

    /// Stores a value under a string if that takes no resize, and tells whether it did.
    #[inline(never)]
    pub fn set_field(&mut self, name: Str, value: Value, strings: &Strings) -> bool {
        let key = Value::Str(name);
        self.hashed.replace(key, value, strings) || self.hashed.insert(key, value, strings)
    }

    /// Whether an assignment needs neither a metamethod nor a refusal.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.metatable.is_none() && !self.is_read_only
    }

    /// Stores a value if its key has a place already, and tells whether it has.
    #[inline]
    pub fn replace(&mut self, key: Value, value: Value, strings: &Strings) -> bool {
        match array_place(key).and_then(|place| self.array.get_mut(place)) {
            Some(element) => {
                *element = value;
                true
            }
            None => self.hashed.replace(key, value, strings),
        }
    }

    /// Stores a value for a key that [`Table::replace`] did not find.
    pub fn insert(&mut self, key: Value, value: Value, strings: &Strings) -> Result<(), BadKey> {
        match key {
            Value::Nil => return Err(BadKey::Nil),
            Value::Number(number) if number.is_nan() => return Err(BadKey::NotANumber),
            _ => {}
        }
        if !self.hashed.insert(key, value, strings) {
            let (array, hash) = self.sizes_with(key);
            self.resize(array, hash, strings);
            self.put_in_room(key, value, strings);
        }
        Ok(())
    }

    /// Makes the array at least `size` elements long.
    pub fn grow_array(&mut self, size: usize, strings: &Strings) {
        if size > self.array.len() {
            self.resize(size, self.hashed.len(), strings);
        }
    }

    /// The sizes of the array and the hash part for the present keys and one more.
    fn sizes_with(&self, new_key: Value) -> (usize, usize) {
        let mut census = Census::default();
        census.add_array(&self.array);
        self.hashed.entries().for_each(|(key, _)| census.add(array_place(key)));
        census.add(array_place(new_key));
        census.sizes()
    }

    fn resize(&mut self, array: usize, hash: usize, strings: &Strings) {
        strings.charge_bytes(self.bytes());
        let old = std::mem::replace(&mut self.hashed, Hashed::with_room(hash));
        if array < self.array.len() {
            let leaving = self.array.split_off(array);
            self.array.shrink_to_fit();
            for (index, value) in (array + 1..).zip(leaving).filter(|(_, value)| !value.is_nil()) {
                self.put_in_room(Value::Number(count(index)), value, strings);
            }
        } else {
            self.array.reserve_exact(array - self.array.len());
            self.array.resize(array, Value::Nil);
        }
        old.entries().rev().for_each(|(key, value)| self.put_in_room(key, value, strings));
    }

    /// Stores an absent key for which a resize has made room.
    fn put_in_room(&mut self, key: Value, value: Value, strings: &Strings) {
        match array_place(key).and_then(|place| self.array.get_mut(place)) {
            Some(element) => *element = value,
            None => {
                let is_stored = self.hashed.insert(key, value, strings);
                assert!(is_stored, "a resized table has a slot for each of its keys");
            }
        }
    }

    /// The result of `#`: an index whose element is present, or 0, and after which comes nil.
    pub fn border(&self, strings: &Strings) -> usize {
        let len = self.array.len();
        if self.array.last().is_some_and(|last| last.is_nil()) {
            return bisect(0, len, |index| {
                self.array.get(index - 1).is_some_and(|value| !value.is_nil())
            });
        }
        let is_present = |index| !self.get(Value::Number(count(index)), strings).is_nil();
        let (mut present, mut probe) = (len, len + 1);
        while is_present(probe) {
            (present, probe) = (probe, 2 * probe);
            if probe > DOUBLED_INDEX_MAX {
                // Only a table that was built for it gets here. Its first border will do.
                let border = (1..).take_while(|&index| is_present(index)).count();
                strings.charge_bytes(border * size_of::<Value>());
                return border;
            }
        }
        bisect(present, probe, is_present)
    }

    // ---- Traversal ----

    pub fn places(&self) -> usize {
        self.array.len() + self.hashed.len()
    }

    /// The place at which a traversal continues after `key`; `None` if the table never had that key. Nil stands for the beginning.
    #[inline]
    pub fn place_after(&self, key: Value, strings: &Strings) -> Option<usize> {
        if key.is_nil() {
            return Some(0);
        }
        let in_array = array_place(key).filter(|&place| place < self.array.len());
        let place =
            in_array.or_else(|| Some(self.array.len() + self.hashed.slot_of(key, strings)?))?;
        Some(place + 1)
    }

    /// The first key and value at `place` or after it, and the place that follows them.
    #[inline]
    pub fn entry(&self, place: usize) -> Option<(Value, Value, usize)> {
        let len = self.array.len();
        let mut elements = self.array.iter().enumerate().skip(place);
        if let Some((at, &value)) = elements.find(|(_, value)| !value.is_nil()) {
            return Some((Value::Number(count(at + 1)), value, at + 1));
        }
        let (key, value, slot) = self.hashed.entry_from(place.saturating_sub(len))?;
        Some((key, value, len + slot + 1))
    }

    /// The same, with the places passed counted as work: a table keeps its size when it is emptied.
    #[inline]
    pub fn charged_entry(&self, place: usize, strings: &Strings) -> Option<(Value, Value, usize)> {
        let entry = self.entry(place);
        let end = entry.map_or_else(|| self.places(), |(_, _, next)| next);
        let passed = i64::try_from(end.saturating_sub(place)).unwrap_or(i64::MAX);
        strings.charge(1 + passed / PLACES_PER_WORK);
        entry
    }

    /// All values that the table keeps alive.
    pub fn contents(&self) -> impl Iterator<Item = Value> + '_ {
        self.array.iter().copied().chain(self.hashed.entries().flat_map(<[Value; 2]>::from))
    }
}

/// The place that a key has in an array which is long enough.
#[inline]
fn array_place(key: Value) -> Option<usize> {
    match key {
        Value::Number(number) => to_index(number).map(|index| index - 1),
        _ => None,
    }
}

/// A border between an index that is present (or 0) and a higher one that is absent.
fn bisect(mut present: usize, mut absent: usize, is_present: impl Fn(usize) -> bool) -> usize {
    while present + 1 < absent {
        let middle = usize::midpoint(present, absent);
        (present, absent) = if is_present(middle) { (middle, absent) } else { (present, middle) };
    }
    present
}

/// The keys of a table, counted by the smallest array that would hold each.
#[derive(Default)]
struct Census {
    /// Entry `b` counts the keys that need an array of 2^b elements.
    by_bits: [usize; ARRAY_BITS_MAX + 1],
    total: usize,
}

impl Census {
    /// Counts the present elements of an array, one power of two at a time.
    fn add_array(&mut self, mut rest: &[Value]) {
        let mut bits = 0_usize;
        while !rest.is_empty() {
            let (part, after) = rest.split_at(rest.len().min(1 << bits.saturating_sub(1)));
            let present = part.iter().filter(|value| !value.is_nil()).count();
            self.total += present;
            if let Some(keys) = self.by_bits.get_mut(bits) {
                *keys += present;
            }
            (rest, bits) = (after, bits + 1);
        }
    }

    fn add(&mut self, array_place: Option<usize>) {
        self.total += 1;
        let bits = array_place.map(|place| (usize::BITS - place.leading_zeros()) as usize);
        if let Some(keys) = bits.and_then(|bits| self.by_bits.get_mut(bits)) {
            *keys += 1;
        }
    }

    /// The size of the array, and the number of keys that remain for the hash part.
    fn sizes(&self) -> (usize, usize) {
        let (mut best, mut covered) = ((0, self.total), 0);
        for (bits, keys) in self.by_bits.iter().enumerate() {
            if 2 * self.total <= 1 << bits {
                break;
            }
            covered += keys;
            if 2 * covered > 1 << bits {
                best = (1 << bits, self.total - covered);
            }
        }
        best
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::lua::heap::Heap;

    /// Small integers, other numbers and strings. Each string is a new object.
    fn key(heap: &mut Heap, number: u8) -> Value {
        match number {
            ..40 => Value::Number(number.into()),
            40..50 => Value::Number(f64::from(number) + 0.5),
            _ => heap.string(&[b'k', number]).unwrap(),
        }
    }

    proptest! {
        /// Collections in between free the keys of removed entries, and new strings take their places in the heap.
        #[test]
        fn a_table_holds_what_a_map_holds(
            changes in prop::collection::vec((0..70_u8, any::<bool>(), any::<bool>()), 0..200),
        ) {
            let mut heap = Heap::default();
            heap.set_budget(usize::MAX);
            let table = heap.table(Table::default()).unwrap();
            let mut model = BTreeMap::new();
            for (step, (number, is_kept, collects)) in changes.into_iter().enumerate() {
                let key = key(&mut heap, number);
                heap.put(table, key, if is_kept { Value::Number(count(step)) } else { Value::Nil }).unwrap();
                _ = if is_kept { model.insert(number, count(step)) } else { model.remove(&number) };
                if collects {
                    heap.begin_collection(0);
                    heap.mark(Value::Table(table));
                    heap.finish_collection();
                }
            }
            for number in 0..70 {
                let key = key(&mut heap, number);
                let expected = model.get(&number).map_or(Value::Nil, |&value| Value::Number(value));
                prop_assert!(heap.strings.raw_equal(heap.get(table, key), expected));
            }
            let table = heap.tables.get(table.0).unwrap();
            let next = |key| table.entry(table.place_after(key, &heap.strings)?).map(|(key, ..)| key);
            let keys = std::iter::successors(next(Value::Nil), |&key| next(key));
            prop_assert_eq!(keys.take(100).count(), model.len());
            let border = u8::try_from(table.border(&heap.strings)).unwrap();
            let has_index = |index| index < 40 && model.contains_key(&index);
            prop_assert!((border == 0 || has_index(border)) && !has_index(border + 1));
        }
    }
}
