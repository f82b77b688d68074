//! The requests of a history, and the steps of the model that their replies stand for.
//!
//! A collection has [`FILLERS`] elements that never change, and up to [`MARKS`] others that encode its number. The marks are
//! written together and lie scattered among the fillers, so a request that is not atomic sees a mixture.

use std::ops::Range;
use std::time::Instant;

use larder_base::rng::Rng;
use larder_testing::{Client, Reply};

use super::model::Step::{Add, Read, Union, Write};
use super::model::{KEYS, Key, Operation, Step};

pub const CLIENTS: usize = 6;

/// Strings that hold their number.
const COUNTERS: Range<Key> = 0..4;
/// Sets whose marks are the bits of their number.
const SETS: Range<Key> = 4..7;
/// A sorted copy of a set.
const LIST: Key = 7;
/// Hashes in which every mark has the number as its value.
const HASHES: Range<Key> = 8..10;
/// Keys named `item:KEY:NUMBER`, so that each new number is a move to another slot. Each client renames two of them.
const ITEMS: Range<Key> = 10..KEYS;

/// The elements below this number are marks.
const MARKS: usize = 32;
const FILLERS: usize = 20_000;

/// Increments two counters, and leaves much time between its first read and its last write.
const SLOW_SCRIPT: &str = "local a, b = redis.call('INCR', KEYS[1]), redis.call('GET', KEYS[2]) + 1 \
    for i = 1, 1500000 do end redis.call('SET', KEYS[2], b) return {a, b}";

type Request = fn(&mut Caller) -> Operation;

pub const SHORT: &[Request] = &[
    |it| it.on_one_of(COUNTERS, Caller::get),
    |it| it.on_one_of(COUNTERS, Caller::set),
    |it| it.on_one_of(COUNTERS, Caller::increment),
    |it| it.get_many(1),
    |it| it.set_many(1),
    |it| it.transaction(1, &["PUBLISH news text"]),
    |it| it.on_one_of(SETS, Caller::read_set),
    |it| it.on_one_of(SETS, Caller::write_set),
    |it| it.on_one_of(HASHES, Caller::read_hash),
    |it| it.on_one_of(HASHES, Caller::write_hash),
    Caller::read_list,
    Caller::rename,
];

pub const LONG: &[Request] = &[
    |it| it.get_many(FILLERS / 4),
    |it| it.set_many(FILLERS / 4),
    |it| it.transaction(2500, &[]),
    |it| it.transaction(2500, &["PUBLISH news text"]),
    |it| it.script(SLOW_SCRIPT, 2),
    |it| it.script(&SLOW_SCRIPT.replace("KEYS", "ARGV"), 0),
    Caller::script_in_transaction,
    |it| it.on_one_of(SETS, Caller::read_whole_set),
    |it| it.on_one_of(HASHES, Caller::read_whole_hash),
    |it| it.on_one_of(SETS, Caller::store_union),
    |it| it.on_one_of(SETS, Caller::store_sorted),
    |it| it.copy(SETS),
    |it| it.copy(HASHES),
    Caller::list_items,
    Caller::list_items,
];

/// Gives every key the number 0, and adds other keys for KEYS to walk over.
pub fn populate(client: &mut Client) {
    let fillers = || MARKS..MARKS + FILLERS;
    let members = words(fillers(), |at| at.to_string());
    let fields = words(0..MARKS + FILLERS, |at| format!("{at} 0"));
    client.pipeline(COUNTERS.map(|key| format!("SET k{key} 0")));
    client.pipeline(SETS.map(|key| format!("SADD k{key} {members}")));
    client.ask(format!("RPUSH k{LIST} {members}"));
    client.pipeline(HASHES.map(|key| format!("HSET k{key} {fields}")));
    client.pipeline(ITEMS.map(|key| format!("SET item:{key}:0 x")));
    client.ask(format!("MSET {}", words(fillers(), |at| format!("other:{at} x"))));
}

/// One client.
pub struct Caller {
    pub id: usize,
    pub rng: Rng,
    client: Client,
    renames: u64,
}

impl Caller {
    pub fn new(id: usize, client: Client) -> Caller {
        Caller { id, rng: Rng::new(id as u64), client, renames: 0 }
    }

    pub fn read_everything(&mut self) -> Vec<Operation> {
        let mut reads = vec![self.get_many(1), self.read_list(), self.list_items()];
        reads.extend(SETS.map(|key| self.read_set(key)));
        reads.extend(HASHES.map(|key| self.read_hash(key)));
        reads
    }

    /// Sends one command, or several as a transaction. `steps` interprets the reply.
    fn call(&mut self, commands: &[String], steps: impl FnOnce(&Reply) -> Vec<Step>) -> Operation {
        let mut lines: Vec<&str> = commands.iter().map(String::as_str).collect();
        if commands.len() > 1 {
            lines = [&["MULTI"], &lines[..], &["EXEC"]].concat();
        }
        let summary = format!("client {}, {:.50}", self.id, lines.join("; "));
        let sent = Instant::now();
        let reply = self.client.pipeline(lines).pop().unwrap();
        Operation { summary, sent, answered: Instant::now(), steps: steps(&reply) }
    }

    fn two_of(&mut self, keys: Range<Key>) -> [Key; 2] {
        let first = self.rng.below_usize(keys.len());
        let second = (first + 1 + self.rng.below_usize(keys.len() - 1)) % keys.len();
        [keys.start + first, keys.start + second]
    }

    fn on_one_of(&mut self, keys: Range<Key>, send: fn(&mut Self, Key) -> Operation) -> Operation {
        let [key, _] = self.two_of(keys);
        send(self, key)
    }

    fn new_value(&mut self) -> u64 {
        self.rng.below(1 << MARKS)
    }

    fn get(&mut self, key: Key) -> Operation {
        self.call(&[format!("GET k{key}")], |reply| vec![Read(key, reply.number())])
    }

    fn set(&mut self, key: Key) -> Operation {
        let value = self.new_value();
        self.call(&[format!("SET k{key} {value}")], |_| vec![Write(key, value)])
    }

    fn increment(&mut self, key: Key) -> Operation {
        self.call(&[format!("INCR k{key}")], |reply| incremented(&[key], reply))
    }

    fn get_many(&mut self, repeats: usize) -> Operation {
        let keys = words(COUNTERS, |key| format!("k{key} ").repeat(repeats));
        self.call(&[format!("MGET {keys}")], |reply| {
            assert_eq!(reply.array().len(), COUNTERS.len() * repeats);
            let values = COUNTERS.zip(reply.array().chunks(repeats));
            values.flat_map(|(key, values)| reads(key, values)).collect()
        })
    }

    fn set_many(&mut self, repeats: usize) -> Operation {
        let (keys, value) = (self.two_of(COUNTERS), self.new_value());
        let pairs = words(keys, |key| format!("k{key} {value} ").repeat(repeats));
        self.call(&[format!("MSET {pairs}")], |_| keys.map(|key| Write(key, value)).into())
    }

    /// Increments one counter `count` times, and after the commands `between` another one.
    fn transaction(&mut self, count: usize, between: &[&str]) -> Operation {
        let keys = self.two_of(COUNTERS);
        let [first, second] = keys.map(|key| vec![format!("INCR k{key}"); count]);
        let commands = [first, between.iter().map(|&it| it.to_owned()).collect(), second].concat();
        self.call(&commands, |reply| {
            let steps = |(key, at): (Key, usize)| {
                let (first, last): (u64, u64) =
                    (reply[at].number(), reply[at + count - 1].number());
                [Read(key, first - 1), Add(key, count as u64), Read(key, last)]
            };
            keys.into_iter().zip([0, count + between.len()]).flat_map(steps).collect()
        })
    }

    fn script(&mut self, source: &str, declared_keys: usize) -> Operation {
        let [a, b] = self.two_of(COUNTERS);
        let command = format!("EVAL \"{source}\" {declared_keys} k{a} k{b}");
        self.call(&[command], |reply| incremented(&[a, b], reply))
    }

    fn script_in_transaction(&mut self) -> Operation {
        let ([a, b], [before, after]) = (self.two_of(COUNTERS), self.two_of(COUNTERS));
        let script = format!("EVAL \"{SLOW_SCRIPT}\" 2 k{a} k{b}");
        let commands = [format!("INCR k{before}"), script, format!("INCR k{after}")];
        self.call(&commands, |reply| incremented(&[before, a, b, after], reply))
    }

    fn write_set(&mut self, key: Key) -> Operation {
        // SADD needs at least one member.
        let value = self.new_value() | 1;
        let marks = words((0..MARKS).filter(|bit| value >> bit & 1 == 1), |bit| bit.to_string());
        let commands = [format!("SREM k{key} {}", all_marks()), format!("SADD k{key} {marks}")];
        self.call(&commands, |_| vec![Write(key, value)])
    }

    fn read_set(&mut self, key: Key) -> Operation {
        self.call(&[format!("SMISMEMBER k{key} {}", all_marks())], |reply| {
            vec![Read(key, (0..MARKS).map(|bit| reply[bit].number::<u64>() << bit).sum())]
        })
    }

    fn read_whole_set(&mut self, key: Key) -> Operation {
        self.call(&[format!("SMEMBERS k{key}")], |reply| {
            let value = bits_of(reply);
            assert_eq!(reply.array().len(), FILLERS + value.count_ones() as usize);
            vec![Read(key, value)]
        })
    }

    fn store_union(&mut self, key: Key) -> Operation {
        let [a, b] = self.two_of(SETS);
        self.call(&[format!("SUNIONSTORE k{key} k{a} k{b}")], |_| vec![Union(key, [a, b])])
    }

    fn store_sorted(&mut self, key: Key) -> Operation {
        self.call(&[format!("SORT k{key} STORE k{LIST}")], |_| vec![Union(LIST, [key, key])])
    }

    fn read_list(&mut self) -> Operation {
        // The range leaves out all fillers but one, so a list that is only partly stored gives an empty reply.
        self.call(&[format!("LRANGE k{LIST} 0 -{FILLERS}")], |reply| {
            let value = bits_of(reply);
            assert_eq!(reply.array().len(), 1 + value.count_ones() as usize);
            vec![Read(LIST, value)]
        })
    }

    fn copy(&mut self, keys: Range<Key>) -> Operation {
        let [from, to] = self.two_of(keys);
        self.call(&[format!("COPY k{from} k{to} REPLACE")], |_| vec![Union(to, [from, from])])
    }

    fn write_hash(&mut self, key: Key) -> Operation {
        let value = self.new_value();
        let fields = words(0..MARKS, |mark| format!("{mark} {value}"));
        self.call(&[format!("HSET k{key} {fields}")], |_| vec![Write(key, value)])
    }

    fn read_hash(&mut self, key: Key) -> Operation {
        self.call(&[format!("HMGET k{key} {}", all_marks())], |reply| reads(key, reply.array()))
    }

    fn read_whole_hash(&mut self, key: Key) -> Operation {
        self.call(&[format!("HGETALL k{key}")], |reply| {
            assert_eq!(reply.array().len(), 2 * (MARKS + FILLERS));
            let marks = reply.array().chunks(2).filter(|pair| pair[0].number::<usize>() < MARKS);
            reads(key, marks.map(|pair| &pair[1]))
        })
    }

    /// Renames the client's two items in turn, so that only some pairs of their numbers ever exist together.
    pub fn rename(&mut self) -> Operation {
        let key = ITEMS.start + 2 * self.id + usize::from(self.renames % 2 == 1);
        let (old, new) = (self.renames / 2, self.renames / 2 + 1);
        self.renames += 1;
        self.call(&[format!("RENAME item:{key}:{old} item:{key}:{new}")], |_| vec![Write(key, new)])
    }

    fn list_items(&mut self) -> Operation {
        self.call(&["KEYS item:*".to_owned()], |reply| {
            let names = reply.texts();
            assert_eq!(names.len(), ITEMS.len(), "each item must appear once: {names:?}");
            let read = |key| {
                let number = names.iter().find_map(|it| it.strip_prefix(&format!("item:{key}:")));
                let number = number.unwrap_or_else(|| panic!("item {key} is missing: {names:?}"));
                Read(key, number.parse().unwrap())
            };
            ITEMS.map(read).collect()
        })
    }
}

fn words(numbers: impl IntoIterator<Item = usize>, word: impl Fn(usize) -> String) -> String {
    numbers.into_iter().map(word).collect::<Vec<_>>().join(" ")
}

fn all_marks() -> String {
    words(0..MARKS, |mark| mark.to_string())
}

/// The number that the marks among these elements encode.
fn bits_of(elements: &Reply) -> u64 {
    let marks = elements.array().iter().map(Reply::number::<usize>).filter(|it| *it < MARKS);
    marks.map(|bit| 1 << bit).sum()
}

/// The steps of a request that has read one number several times.
fn reads<'r>(key: Key, values: impl IntoIterator<Item = &'r Reply>) -> Vec<Step> {
    let mut steps: Vec<_> = values.into_iter().map(|value| Read(key, value.number())).collect();
    steps.dedup();
    steps
}

/// The steps of a request that has incremented these keys, and returned their new values.
fn incremented(keys: &[Key], reply: &Reply) -> Vec<Step> {
    let values = reply.leaves();
    assert_eq!(values.len(), keys.len());
    keys.iter().zip(values).flat_map(|(&key, it)| [Add(key, 1), Read(key, it.number())]).collect()
}
