//! Splits a request such as MGET, MSET or DEL into one command for each slot, or for each group of its keys.

use std::collections::BTreeMap;

use larder_base::Slot;
use larder_commands::{CommandError, Find};

use smallvec::SmallVec;

use crate::part::{Part, Target};
use crate::request::Request;

/// The commands that a request is split into.
pub struct Split<'a, G = Slot> {
    /// The words of each command, ascending by group.
    commands: Vec<(G, Vec<&'a [u8]>)>,
    /// For each key of the request, the position of its command.
    pub(crate) order: Vec<usize>,
    /// The words before the first key: the command's name, and the count of keys if it has one.
    head: usize,
    /// The words for each key: 2 if a value follows it.
    step: usize,
    /// The words behind the last key that every command gets, such as the path of JSON.MGET.
    tail: usize,
}

impl<'a, G: Copy + Ord> Split<'a, G> {
    /// Splits a request whose arguments are all keys, or keys with their values. `groups` has that of each key.
    ///
    /// # Errors
    /// The last key lacks its value. No command may run then.
    pub fn by(request: &Request<'a>, groups: &[G]) -> Result<Split<'a, G>, CommandError> {
        let (head, tail) = match request.row.keys.first().map(|spec| spec.find) {
            Some(Find::Range { last: last @ ..0, .. }) => (1, last.unsigned_abs() as usize - 1),
            Some(Find::KeyNum { step, .. }) => {
                // Each part gets a count of its own, so no owner would see that this one is wrong.
                let count = request.args.i64(1).ok().and_then(|it| usize::try_from(it).ok());
                if count != Some(request.keys.len()) {
                    return Err(CommandError::SYNTAX);
                }
                let words = step.unsigned_abs() as usize * request.keys.len();
                (2, request.args.len().saturating_sub(2 + words))
            }
            _ => (1, 0),
        };
        let end = request.args.len() - tail;
        let step = match request.keys.as_slice() {
            [(first, _), (second, _), ..] => second - first,
            _ => end - head,
        };
        if request.keys.len() * step != end - head {
            return Err(CommandError::arity(request.row.name));
        }
        let mut by_group: BTreeMap<G, Vec<&[u8]>> = BTreeMap::new();
        for ((at, _), group) in request.keys.iter().zip(groups) {
            let words =
                by_group.entry(*group).or_insert_with(|| request.args.span(0, head).to_vec());
            words.extend(request.args.span(*at, step));
        }
        by_group.values_mut().for_each(|words| words.extend(request.args.from(end)));
        let commands: Vec<_> = by_group.into_iter().collect();
        let position = |group| commands.partition_point(|(other, _)| other < group);
        let order = groups.iter().map(position).collect();
        Ok(Split { commands, order, head, step, tail })
    }

    /// The group and the words of each command.
    pub fn commands(&self) -> impl Iterator<Item = (G, &[&'a [u8]])> {
        self.commands.iter().map(|(group, words)| (*group, words.as_slice()))
    }

    /// Whether the request has a count of its keys.
    pub fn has_count(&self) -> bool {
        self.head > 1
    }

    /// Calls `take` with the words of one of the commands, in which a count of keys has become that of the command's own.
    pub fn with_own_count(&self, words: &[&[u8]], take: impl FnOnce(&[&[u8]])) {
        let (head, rest) = words.split_at(self.head);
        let [name, _] = head else { return take(words) };
        let count = ((rest.len() - self.tail) / self.step).to_string();
        take(&[&[name, count.as_bytes()], rest].concat());
    }
}

impl<'a> Split<'a> {
    /// [`Split::by`] slot.
    pub(crate) fn of(request: &Request<'a>) -> Result<Split<'a>, CommandError> {
        Split::by(request, &request.slots().collect::<SmallVec<[Slot; 16]>>())
    }

    /// Adds one of the commands to a part.
    pub(crate) fn add(&self, part: &mut Part, request: &Request<'_>, words: &[&[u8]]) {
        self.with_own_count(words, |words| part.add_request(request, words));
    }

    /// One part for each command.
    pub(crate) fn parts(&self, request: &Request<'_>) -> impl Iterator<Item = Part> {
        self.commands.iter().map(move |(slot, words)| {
            let mut part = Part::empty(Target::Slot(*slot));
            self.add(&mut part, request, words);
            let keys = words.iter().take(words.len() - self.tail).skip(self.head);
            keys.step_by(self.step).for_each(|key| part.add_key(key));
            part
        })
    }
}
