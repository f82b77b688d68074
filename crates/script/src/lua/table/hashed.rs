//! The hash part of a table: slots whose collisions are chained through other slots (a chained scatter table with Brent's variation).
//!
//! The slot of a key decides the order of `pairs`, so these rules, which are those of PUC-Rio's Lua 5.1, are part of the behaviour:
//!
//! - Each key has a *home* slot, see [`Hashed::home`]. A new key takes its home if that holds no value.
//! - Otherwise the highest slot that was never used is the *spare*. If the key in the way has its home elsewhere, it moves to the spare
//!   and the new key takes the home. If not, the new key takes the spare.
//! - A removed key keeps its slot, so that a traversal can continue from it, until a key that is at home there replaces it.

use crate::lua::heap::{Strings, hash};
use crate::lua::number::id;
use crate::lua::value::{Str, Value};

/// The end of a chain: an index that no slot has.
const END: u32 = u32::MAX;
/// The number of links that a lookup follows without being charged for them.
const FREE_LINKS: i64 = 4;

#[derive(Debug, Default)]
pub struct Hashed {
    /// None, or a power of two.
    slots: Box<[Slot]>,
    /// All slots from this one on have been used.
    used_from: u32,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    /// Nil if the slot was never used. The key of a removed entry may refer to an object that has been collected.
    key: Value,
    value: Value,
    next: u32,
}

impl Hashed {
    pub fn with_room(keys: usize) -> Hashed {
        if keys == 0 {
            return Hashed::default();
        }
        let len = keys.next_power_of_two();
        let unused = Slot { key: Value::Nil, value: Value::Nil, next: END };
        Hashed { slots: vec![unused; len].into(), used_from: id(len) }
    }

    /// The number of slots.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&*self.slots)
    }

    /// The slot at which the search for a key begins. Strings and booleans use the low bits of their hash. The low bits of other keys
    /// are often equal, so their hash is divided by an odd number. The hash of a number is the sum of its two 32-bit halves.
    #[inline(always)]
    fn home(&self, key: Value) -> usize {
        let mask = id(self.slots.len()).saturating_sub(1);
        let home = match key {
            Value::Str(text) => text.hash & mask,
            Value::Bool(value) => u32::from(value) & mask,
            // This pattern also matches -0, which is the same key.
            Value::Nil | Value::Null | Value::Number(0.0) => 0,
            Value::Number(number) => {
                let [a, b, c, d, e, f, g, h] = number.to_le_bytes();
                let halves = (u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes([e, f, g, h]));
                halves.0.wrapping_add(halves.1) % (mask | 1)
            }
            Value::Table(table) => table.0 % (mask | 1),
            Value::Function(closure) => closure.0 % (mask | 1),
            Value::Coroutine(coroutine) => coroutine.0 % (mask | 1),
            Value::Native(native) => hash(native.name.as_bytes()) % (mask | 1),
        };
        home as usize
    }

    /// The first slot in the chain of `key` that `accepts`. Long chains count as work, since a script can make keys collide.
    #[inline(always)]
    fn search(
        &self,
        key: Value,
        strings: &Strings,
        mut accepts: impl FnMut(usize, &Slot) -> bool,
    ) -> Option<(usize, &Slot)> {
        let (mut at, mut links) = (self.home(key), 0);
        loop {
            let slot = self.slots.get(at)?;
            if accepts(at, slot) {
                return Some((at, slot));
            }
            (at, links) = (slot.next as usize, links + 1);
            if links > FREE_LINKS {
                strings.charge(1);
            }
        }
    }

    /// The value of a present key.
    #[inline(never)]
    pub fn get(&self, key: &Value, strings: &Strings) -> Option<&Value> {
        let holds_key = |_, slot: &Slot| strings.raw_equal(slot.key, *key) && !slot.value.is_nil();
        self.search(*key, strings, holds_key).map(|(_, slot)| &slot.value)
    }

    /// The same for a string, which is the most common key.
    #[inline(never)]
    pub fn get_field(&self, name: Str, strings: &Strings) -> Option<&Value> {
        let holds_key = |_, slot: &Slot| {
            matches!(slot.key, Value::Str(key) if strings.same(key, name)) && !slot.value.is_nil()
        };
        self.search(Value::Str(name), strings, holds_key).map(|(_, slot)| &slot.value)
    }

    /// The slot of a key, even if the key was removed. A present entry is preferred, because a removed key whose object has been
    /// collected can look like a newer key.
    #[inline(always)]
    fn find(&self, key: Value, strings: &Strings) -> Option<usize> {
        let mut removed = None;
        let present = self.search(key, strings, |at, slot| {
            let is_same = strings.raw_equal(slot.key, key) && !key.is_nil();
            if is_same && slot.value.is_nil() {
                removed = removed.or(Some(at));
            }
            is_same && !slot.value.is_nil()
        });
        present.map(|(at, _)| at).or(removed)
    }

    /// The slot from which a traversal continues. The string of a removed key may have been collected, which leaves only its hash.
    pub fn slot_of(&self, key: Value, strings: &Strings) -> Option<usize> {
        let had_key = |_, slot: &Slot| match (slot.key, key) {
            (Value::Str(removed), Value::Str(key)) => {
                slot.value.is_nil() && removed.hash == key.hash
            }
            _ => false,
        };
        self.find(key, strings).or_else(|| self.search(key, strings, had_key).map(|(at, _)| at))
    }

    /// Stores a value if its key has a slot, and tells whether it has.
    #[inline(always)]
    pub fn replace(&mut self, key: Value, value: Value, strings: &Strings) -> bool {
        let Some(slot) = self.find(key, strings).and_then(|at| self.slots.get_mut(at)) else {
            return false;
        };
        if slot.value.is_nil() {
            slot.key = key;
        }
        slot.value = value;
        true
    }

    /// Stores a key that has no slot, and tells whether there was room.
    pub fn insert(&mut self, key: Value, value: Value, strings: &Strings) -> bool {
        let home = self.home(key);
        let Some(&occupant) = self.slots.get(home) else { return false };
        if occupant.value.is_nil() {
            self.write(home, Slot { key, value, ..occupant });
            return true;
        }
        let Some(spare) = self.take_spare() else { return false };
        if self.home(occupant.key) == home {
            self.write(spare, Slot { key, value, next: occupant.next });
            self.write(home, Slot { next: id(spare), ..occupant });
            return true;
        }
        let link = self.search(occupant.key, strings, |_, slot| slot.next as usize == home);
        assert!(link.is_some(), "a key away from its home is in the chain of that home");
        if let Some((at, &before)) = link {
            self.write(at, Slot { next: id(spare), ..before });
        }
        self.write(spare, occupant);
        self.write(home, Slot { key, value, next: END });
        true
    }

    fn take_spare(&mut self) -> Option<usize> {
        let (candidates, _) = self.slots.split_at(self.used_from as usize);
        let spare = candidates.iter().rposition(|slot| slot.key.is_nil());
        self.used_from = spare.map_or(0, id);
        spare
    }

    #[expect(clippy::indexing_slicing, reason = "callers pass slots that they have just read")]
    fn write(&mut self, at: usize, slot: Slot) {
        self.slots[at] = slot;
    }

    /// The present keys and their values, in the order of their slots.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = (Value, Value)> + '_ {
        self.slots.iter().filter(|slot| !slot.value.is_nil()).map(|slot| (slot.key, slot.value))
    }

    /// The first present key in slot `from` or after it, with its value and its slot.
    pub fn entry_from(&self, from: usize) -> Option<(Value, Value, usize)> {
        let mut slots = self.slots.iter().enumerate().skip(from);
        slots.find(|(_, slot)| !slot.value.is_nil()).map(|(at, slot)| (slot.key, slot.value, at))
    }
}
