//! A model of two shards with one slot each. Their marks are the real ones, and each has a replica that lags behind.

use std::collections::HashMap;
use std::rc::Rc;

use larder_base::{Rng, Slot, SlotSet};
use larder_marks::request::{self, Task};
use larder_marks::{Advance, Marks, Need, Outcome, tags};

pub use super::database::KEYS;
use super::database::tag;
use super::{BOUND, Rule};
use crate::Request;

/// The most steps that a replica is behind.
const LAG_MAX: usize = 25;

type Value = Vec<(usize, usize, u64)>;

#[derive(Clone)]
struct Entry {
    value: Rc<Value>,
    /// The time of its data.
    loaded: u64,
    is_extended: bool,
}

/// What a replica copies.
#[derive(Clone, Default)]
struct Data {
    marks: Marks,
    entries: [Option<Entry>; KEYS],
}

#[derive(Default)]
struct Shard {
    data: Data,
    copies: Vec<Data>,
    /// The time of each tag's last invalidation, since the last failover.
    invalidated: HashMap<Vec<u8>, u64>,
    promoted: u64,
    /// A request holds a copy while it changes the names.
    changing: Rc<()>,
}

/// A request on its way through the shards.
pub struct Running {
    source: Vec<u8>,
    advance: Advance,
    tags: Vec<Vec<u8>>,
    shard: usize,
    /// What the present shard has deleted, and when it was last promoted.
    done: Option<(Need, u64, Option<Rc<()>>)>,
    outcome: Outcome,
}

pub struct Cache {
    without: Option<Rule>,
    shards: [Shard; 2],
    tags: Vec<String>,
    /// The key, the entry and the end of each load.
    loads: Vec<(usize, Entry, u64)>,
}

fn with_implied(tag: &str) -> impl Iterator<Item = &[u8]> {
    std::iter::once(tag.as_bytes()).chain(tags::implied_by(tag.as_bytes()))
}

impl Cache {
    pub fn new(without: Option<Rule>) -> Cache {
        Cache {
            without,
            shards: Default::default(),
            tags: (0..KEYS).map(tag).collect(),
            loads: Vec::new(),
        }
    }

    /// A fresh value, and the time of its data.
    pub fn get(&self, key: usize, now: u64) -> Option<(Value, u64)> {
        let Data { marks, entries } = &self.shards[key % 2].data;
        let entry = entries[key].as_ref()?;
        let marked = marks.of(Slot::HOME).filter(|_| entry.is_extended).map_or(0, |it| it.time);
        let is_fresh = now < entry.loaded.max(marked) + BOUND || self.without == Some(Rule::Bound);
        is_fresh.then(|| (entry.value.to_vec(), entry.loaded))
    }

    pub fn begin_load(&mut self, key: usize, value: Value, loaded: u64, end: u64) {
        self.loads.push((key, Entry { value: Rc::new(value), loaded, is_extended: false }, end));
    }

    /// Stores the values whose loads end, and lets the replicas catch up.
    pub fn step(&mut self, now: u64) {
        for (key, entry, _) in self.loads.extract_if(.., |(.., end)| *end <= now) {
            let (shard, tag) = (&mut self.shards[key % 2], &self.tags[key]);
            // Within a step, loads begin after the followers have run.
            let is_later = |time: &u64| *time > entry.loaded;
            if is_later(&shard.promoted)
                || with_implied(tag).any(|it| shard.invalidated.get(it).is_some_and(is_later))
            {
                continue;
            }
            let is_known =
                shard.data.marks.of(Slot::HOME).is_some_and(|it| it.known.covers(tag.as_bytes()));
            let is_extended = (is_known || self.without == Some(Rule::KnownNames))
                && (Rc::strong_count(&shard.changing) == 1
                    || self.without == Some(Rule::ChangingNames));
            shard.data.entries[key] = Some(Entry { is_extended, ..entry });
        }
        for shard in &mut self.shards {
            shard.copies.drain(..usize::from(shard.copies.len() == LAG_MAX));
            shard.copies.push(shard.data.clone());
        }
    }

    pub fn fail_over(&mut self, rng: &mut Rng, now: u64) {
        let shard = &mut self.shards[rng.below_usize(2)];
        if !shard.copies.is_empty() {
            let data = shard.copies.swap_remove(rng.below_usize(shard.copies.len()));
            *shard = Shard { data, promoted: now, ..Shard::default() };
        }
    }

    /// Takes a request through the words of the real command.
    pub fn begin(&self, source: &str, Request { advance, tags }: &Request, now: u64) -> Running {
        let words = request::words(source, advance, tags.iter().map(String::as_str));
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let request::Request { source, task: Task::Advance(read) } =
            request::Request::parse(&words).unwrap()
        else {
            panic!("it moves the marks")
        };
        let (advance, tags) = (read.advance(now), read.tags.iter().map(|it| it.to_vec()).collect());
        Running {
            source: source.to_vec(),
            outcome: Outcome::reaching(advance.to),
            advance,
            tags,
            shard: 0,
            done: None,
        }
    }

    /// Takes some steps of a request. Returns its outcome, or else what is left of it.
    pub fn go_on(
        &mut self,
        mut running: Running,
        rng: &mut Rng,
        now: u64,
    ) -> Result<Outcome, Box<Running>> {
        let slots: SlotSet = [Slot::HOME].into_iter().collect();
        while let Some(shard) = self.shards.get_mut(running.shard) {
            if rng.below(4) == 0 {
                return Err(Box::new(running));
            }
            let Some((need, _, _changing)) =
                running.done.take().filter(|it| it.1 == shard.promoted)
            else {
                let (_, need) = shard.data.marks.plan(&slots, &running.advance);
                let further = need.further_tags(&running.source, &running.advance);
                let all: Vec<&[u8]> =
                    running.tags.iter().map(Vec::as_slice).chain(further).collect();
                shard.invalidated.extend(all.iter().map(|it| (it.to_vec(), now)));
                for (entry, tag) in shard.data.entries.iter_mut().zip(&self.tags) {
                    entry.take_if(|_| with_implied(tag).any(|it| all.contains(&it)));
                }
                let changing = (need != Need::Tags).then(|| Rc::clone(&shard.changing));
                running.done = Some((need, shard.promoted, changing));
                continue;
            };
            running.outcome =
                running.outcome.and(shard.data.marks.commit(&slots, &running.advance, &need).0);
            running.shard += 1;
        }
        Ok(running.outcome)
    }
}
