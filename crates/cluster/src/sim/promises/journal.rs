//! The data of a node: the records of its journal, and the values of the keys after each.

use larder_base::Slot;

use crate::SlotSet;
use crate::replication::Offset;

/// The size of every record in the replication stream.
const WRITE_BYTES: u64 = 10;

/// A key that clients use. Each is the only one in its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The key that always belongs to this shard.
    Home(usize),
    /// The key whose slot moves between the shards. It begins in the first.
    Moving,
}

impl Key {
    pub fn slot(self) -> Slot {
        match self {
            Key::Home(shard) => slot_of(shard),
            Key::Moving => Slot::new(500).unwrap(),
        }
    }
}

/// A slot that belongs to a shard, whatever the number of shards is.
pub fn slot_of(shard: usize) -> Slot {
    Slot::new(u16::try_from(shard * 1000).unwrap()).unwrap()
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Value {
    /// The number of the client's write that has made it; 0 if the key does not exist.
    pub write: usize,
    /// The offset of the record that has brought it to this journal.
    pub offset: u64,
}

/// A record of a journal. All records form a tree, and a copy of a shard is the path from the root to one of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Write {
    /// Its place in the world's list. The root stands for no data.
    pub number: usize,
    pub parent: usize,
    pub depth: u64,
    pub shard: usize,
    pub at: i64,
    home: Value,
    moving: Value,
}

impl Write {
    pub const fn offset(self) -> Offset {
        Offset(self.depth * WRITE_BYTES)
    }

    /// A record that follows this one, and changes no key.
    pub const fn next(self, number: usize, shard: usize, at: i64) -> Write {
        Write { number, parent: self.number, depth: self.depth + 1, shard, at, ..self }
    }

    /// The same record, if it gives a key the value of this client's write.
    pub const fn setting(self, key: Key, write: usize) -> Write {
        let value = Value { write, offset: self.offset().0 };
        match key {
            Key::Home(_) => Write { home: value, ..self },
            Key::Moving => Write { moving: value, ..self },
        }
    }

    pub const fn value(self, key: Key) -> Value {
        match key {
            Key::Home(_) => self.home,
            Key::Moving => self.moving,
        }
    }

    pub fn slots_with_keys(self) -> SlotSet {
        let keys = [Key::Home(self.shard), Key::Moving].into_iter();
        keys.filter(|key| self.value(*key).write != 0).map(Key::slot).collect()
    }
}
