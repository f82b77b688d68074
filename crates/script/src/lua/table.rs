//! Tables: an array part for the indexes from 1 on, and a hash part whose collisions are chained within it.
//!
//! Sizes, places and growth follow Lua 5.1, so `pairs` and `#` give what they give in Redis, also for tables with holes.

use super::heap::Strings;
use super::number::{count, to_i64, to_index};
use super::value::{Str, TableId, Value};

/// The end of a chain, and no node at all.
const NONE: u32 = u32::MAX;
/// Array parts have at most 2 to this power places.
const ARRAY_BITS: usize = 26;
/// Steps along a chain that are free of charge.
const FREE_STEPS: u32 = 16;

#[derive(Clone, Copy, Debug)]
struct Node {
    key: Value,
    value: Value,
    next: u32,
}

const EMPTY: Node = Node { key: Value::Nil, value: Value::Nil, next: NONE };

/// A table.
#[derive(Debug, Default)]
pub struct Table {
    array: Vec<Value>,
    /// As many as a power of two, or none.
    nodes: Vec<Node>,
    /// Free nodes are looked for below this one.
    last_free: usize,
    pub metatable: Option<TableId>,
    /// Whether scripts may not change it.
    pub is_read_only: bool,
}

/// Why a key cannot be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadKey {
    Nil,
    NotANumber,
}

impl Table {
    /// An empty table with room for so many elements.
    pub fn with_sizes(array: usize, hash: usize) -> Table {
        let mut table = Table { array: vec![Value::Nil; array], ..Table::default() };
        table.make_nodes(hash);
        table
    }

    /// Bytes that the table takes.
    pub fn bytes(&self) -> usize {
        let parts =
            self.array.capacity() * size_of::<Value>() + self.nodes.capacity() * size_of::<Node>();
        size_of::<Table>() + parts
    }

    fn make_nodes(&mut self, count: usize) {
        let size = if count == 0 { 0 } else { count.next_power_of_two() };
        self.nodes = vec![EMPTY; size];
        self.last_free = size;
    }

    fn node(&self, at: u32) -> Node {
        self.nodes.get(at as usize).copied().unwrap_or(EMPTY)
    }

    /// The value of an index from 1 on.
    #[inline]
    pub fn get_index(&self, index: usize, strings: &Strings) -> Value {
        match self.array.get(index.wrapping_sub(1)) {
            Some(value) => *value,
            None => self.get_hashed(Value::Number(count(index)), strings),
        }
    }

    /// The value of a string key.
    #[inline]
    pub fn get_str(&self, key: Str, strings: &Strings) -> Value {
        let mut at = key.hash & Self::mask(self.nodes.len());
        let mut steps = 0;
        while let Some(node) = self.nodes.get(at as usize) {
            if let Value::Str(found) = node.key
                && strings.same(found, key)
            {
                return node.value;
            }
            at = node.next;
            steps += 1;
        }
        strings.charge_steps(steps);
        Value::Nil
    }

    #[inline]
    fn mask(size: usize) -> u32 {
        super::number::id(size.wrapping_sub(1) & 0xffff_ffff)
    }

    /// The value of any key.
    #[inline]
    pub fn get(&self, key: Value, strings: &Strings) -> Value {
        match key {
            Value::Str(key) => self.get_str(key, strings),
            Value::Number(number) => match to_index(number) {
                Some(index) => self.get_index(index, strings),
                None => self.get_hashed(key, strings),
            },
            Value::Nil => Value::Nil,
            _ => self.get_hashed(key, strings),
        }
    }

    fn get_hashed(&self, key: Value, strings: &Strings) -> Value {
        self.find(key, strings).map_or(Value::Nil, |at| self.node(at).value)
    }

    /// The node that holds a key.
    fn find(&self, key: Value, strings: &Strings) -> Option<u32> {
        if self.nodes.is_empty() {
            return None;
        }
        let mut at = self.main_place(key);
        let mut steps = 0;
        while at != NONE {
            let node = self.node(at);
            if strings.raw_equal(node.key, key) {
                return Some(at);
            }
            at = node.next;
            steps += 1;
        }
        strings.charge_steps(steps);
        None
    }

    /// Where a key belongs by its hash.
    fn main_place(&self, key: Value) -> u32 {
        let mask = Self::mask(self.nodes.len());
        // Numbers and references are spread by a remainder, as their low bits are alike.
        let spread = |hash: u32| hash % (mask | 1);
        match key {
            Value::Str(text) => text.hash & mask,
            Value::Bool(value) => u32::from(value) & mask,
            Value::Number(0.0) | Value::Nil => 0,
            Value::Number(number) => {
                let bits = number.to_bits();
                let (low, high) = (bits & 0xffff_ffff, bits >> 32);
                let sum = (low + high) & 0xffff_ffff;
                spread(u32::try_from(sum).unwrap_or_default())
            }
            Value::Table(TableId(id)) => spread(id),
            Value::Function(id) => spread(id.0),
            Value::Coroutine(id) => spread(id.0),
            Value::Native(native) => {
                let place = std::ptr::from_ref(native).addr() & 0xffff_ffff;
                spread(u32::try_from(place).unwrap_or_default())
            }
            Value::Null => 0,
        }
    }

    /// Sets a key that is there or an index within the array part; `false` if there is no such place yet.
    #[inline]
    pub fn replace(&mut self, key: Value, value: Value, strings: &Strings) -> bool {
        if let Value::Number(number) = key
            && let Some(index) = to_index(number)
            && let Some(place) = self.array.get_mut(index - 1)
        {
            *place = value;
            return true;
        }
        match self.find(key, strings).and_then(|at| self.nodes.get_mut(at as usize)) {
            Some(node) if !key.is_nil() => {
                node.value = value;
                true
            }
            _ => false,
        }
    }

    /// Sets any key.
    pub fn set(&mut self, key: Value, value: Value, strings: &Strings) -> Result<(), BadKey> {
        match key {
            Value::Nil => return Err(BadKey::Nil),
            Value::Number(number) if number.is_nan() => return Err(BadKey::NotANumber),
            _ => {}
        }
        while !self.replace(key, value, strings) {
            if self.insert(key, value) {
                break;
            }
            self.rehash(key, strings);
        }
        Ok(())
    }

    /// Puts a new key into the hash part; `false` if it is full.
    fn insert(&mut self, key: Value, value: Value) -> bool {
        if self.nodes.is_empty() {
            return false;
        }
        let mut place = self.main_place(key);
        let occupant = self.node(place);
        let mut next = NONE;
        if !occupant.value.is_nil() {
            let Some(free) = self.free_node() else { return false };
            let home = self.main_place(occupant.key);
            if home == place {
                // The new key goes into the free node, right after the first of its chain.
                next = occupant.next;
                self.link(place, free);
                place = free;
            } else {
                // The occupant stands in another chain's way: it moves, and its chain follows.
                let mut before = home;
                while self.node(before).next != place && self.node(before).next != NONE {
                    before = self.node(before).next;
                }
                self.link(before, free);
                self.put(free, occupant);
            }
        } else if !occupant.key.is_nil() {
            // A deleted key's node stays in its chain.
            next = occupant.next;
        }
        self.put(place, Node { key, value, next });
        true
    }

    fn put(&mut self, at: u32, node: Node) {
        if let Some(place) = self.nodes.get_mut(at as usize) {
            *place = node;
        }
    }

    fn link(&mut self, at: u32, next: u32) {
        if let Some(node) = self.nodes.get_mut(at as usize) {
            node.next = next;
        }
    }

    fn free_node(&mut self) -> Option<u32> {
        while let Some(at) = self.last_free.checked_sub(1) {
            self.last_free = at;
            if self.nodes.get(at).is_some_and(|node| node.key.is_nil()) {
                return Some(super::number::id(at));
            }
        }
        None
    }

    /// Gives both parts the sizes that fit all keys and the new one.
    fn rehash(&mut self, new: Value, strings: &Strings) {
        let mut by_power = [0_usize; ARRAY_BITS + 1];
        let mut total = 1;
        let mut candidates = count_index(new, &mut by_power);
        for (at, value) in self.array.iter().enumerate() {
            if !value.is_nil() {
                candidates += count_index(Value::Number(count(at + 1)), &mut by_power);
                total += 1;
            }
        }
        for node in &self.nodes {
            if !node.value.is_nil() {
                candidates += count_index(node.key, &mut by_power);
                total += 1;
            }
        }
        strings.charge_steps(super::number::id(total));
        let (array, within) = array_size(&by_power, candidates);
        self.resize(array, total - within, strings);
    }

    /// Moves all elements into parts of other sizes.
    fn resize(&mut self, array: usize, hash: usize, strings: &Strings) {
        let cut = if array < self.array.len() { self.array.split_off(array) } else { Vec::new() };
        if array > self.array.len() {
            self.array.reserve_exact(array - self.array.len());
            self.array.resize(array, Value::Nil);
        }
        let old = std::mem::take(&mut self.nodes);
        self.make_nodes(hash);
        for (at, value) in cut.into_iter().enumerate() {
            if !value.is_nil() {
                self.place(Value::Number(count(array + at + 1)), value, strings);
            }
        }
        for node in old.into_iter().rev() {
            if !node.value.is_nil() {
                self.place(node.key, node.value, strings);
            }
        }
    }

    /// Sets a key after a resize, which has made room for it.
    fn place(&mut self, key: Value, value: Value, strings: &Strings) {
        if let Value::Number(number) = key
            && let Some(index) = to_index(number)
            && let Some(place) = self.array.get_mut(index - 1)
        {
            *place = value;
        } else if !self.insert(key, value) {
            self.rehash(key, strings);
            self.insert(key, value);
        }
    }

    /// Makes the array part at least so long.
    pub fn grow_array(&mut self, size: usize, strings: &Strings) {
        if size > self.array.len() {
            let nodes = self.nodes.len();
            self.resize(size, nodes, strings);
        }
    }

    /// A border, as `#` gives it: an index with a value and none after it.
    pub fn border(&self, strings: &Strings) -> usize {
        let size = self.array.len();
        if self.array.last().is_some_and(|value| value.is_nil()) {
            let (mut low, mut high) = (0, size);
            while high - low > 1 {
                let middle = usize::midpoint(low, high);
                if self.get_index(middle, strings).is_nil() { high = middle } else { low = middle }
            }
            return low;
        }
        if self.nodes.is_empty() {
            return size;
        }
        let (mut low, mut high) = (size, size + 1);
        while !self.get_index(high, strings).is_nil() {
            low = high;
            high = high.saturating_mul(2);
            if high > 1 << 31 {
                return (1..).find(|&i| self.get_index(i, strings).is_nil()).unwrap_or(1) - 1;
            }
        }
        while high - low > 1 {
            let middle = usize::midpoint(low, high);
            if self.get_index(middle, strings).is_nil() { high = middle } else { low = middle }
        }
        low
    }

    /// The place after a key for [`Table::entry`]; `None` if the key was never there.
    pub fn place_after(&self, key: Value, strings: &Strings) -> Option<usize> {
        if key.is_nil() {
            return Some(0);
        }
        if let Value::Number(number) = key
            && let Some(index) = to_index(number)
            && index <= self.array.len()
        {
            return Some(index);
        }
        self.find(key, strings).map(|at| self.array.len() + at as usize + 1)
    }

    /// The first element at a place or after it, and the place after that.
    pub fn entry(&self, mut place: usize) -> Option<(Value, Value, usize)> {
        while let Some(value) = self.array.get(place) {
            place += 1;
            if !value.is_nil() {
                return Some((Value::Number(count(place)), *value, place));
            }
        }
        loop {
            let node = self.nodes.get(place - self.array.len())?;
            place += 1;
            if !node.value.is_nil() {
                return Some((node.key, node.value, place));
            }
        }
    }

    /// How many places [`Table::entry`] goes through, used or not.
    pub fn places(&self) -> usize {
        self.array.len() + self.nodes.len()
    }

    /// All values and their keys, for the collector.
    pub fn contents(&self) -> impl Iterator<Item = Value> + '_ {
        let nodes = self.nodes.iter().filter(|node| !node.value.is_nil());
        self.array.iter().copied().chain(nodes.flat_map(|node| [node.key, node.value]))
    }
}

/// Counts a key that could stand in the array part by the power of two that it needs.
fn count_index(key: Value, by_power: &mut [usize]) -> usize {
    let Value::Number(number) = key else { return 0 };
    if to_i64(number) > 1 << ARRAY_BITS {
        return 0;
    }
    let Some(index) = to_index(number) else { return 0 };
    let power = index.next_power_of_two().trailing_zeros() as usize;
    by_power.get_mut(power).map_or(0, |counted| {
        *counted += 1;
        1
    })
}

/// The largest size of which more than half would be in use, and how many keys go there.
fn array_size(by_power: &[usize], candidates: usize) -> (usize, usize) {
    let (mut size, mut within, mut so_far) = (0, 0, 0);
    let mut power_size = 1;
    for &counted in by_power {
        if power_size / 2 >= candidates {
            break;
        }
        if counted > 0 {
            so_far += counted;
            if so_far > power_size / 2 {
                (size, within) = (power_size, so_far);
            }
        }
        if so_far == candidates {
            break;
        }
        power_size *= 2;
    }
    (size, within)
}

impl Strings {
    /// Counts long chains as work, so that keys made to collide use up the budget.
    #[inline]
    fn charge_steps(&self, steps: u32) {
        if steps > FREE_STEPS {
            self.charge(i64::from(steps));
        }
    }
}
