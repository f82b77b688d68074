//! Splits a request such as MGET, MSET or DEL into one command for each slot.

use std::collections::BTreeMap;

use larder_base::Slot;
use larder_commands::{CommandError, Find};

use crate::part::{Part, Target};
use crate::request::Request;

/// The commands that a request is split into.
pub(crate) struct Split<'a> {
    /// The words of each command, ascending by slot.
    pub commands: Vec<(Slot, Vec<&'a [u8]>)>,
    /// For each key of the request, the position of its command.
    pub order: Vec<usize>,
    /// The words for each key: 2 if a value follows it.
    step: usize,
    /// The words behind the last key that every command gets, such as the path of JSON.MGET.
    tail: usize,
}

impl<'a> Split<'a> {
    /// Splits a request whose arguments are all keys, or keys with their values.
    ///
    /// # Errors
    /// The last key lacks its value. No command may run then.
    pub(crate) fn of(request: &Request<'a>) -> Result<Split<'a>, CommandError> {
        let tail = match request.row.keys.first().map(|spec| spec.find) {
            Some(Find::Range { last: last @ ..0, .. }) => last.unsigned_abs() as usize - 1,
            _ => 0,
        };
        let end = request.args.len() - tail;
        let step = match request.keys.as_slice() {
            [(first, _), (second, _), ..] => second - first,
            _ => end - 1,
        };
        if request.keys.len() * step != end - 1 {
            return Err(CommandError::arity(request.row.name));
        }
        let mut by_slot: BTreeMap<Slot, Vec<&[u8]>> = BTreeMap::new();
        for (at, slot) in &request.keys {
            let words = by_slot.entry(*slot).or_insert_with(|| vec![request.args.at(0)]);
            words.extend(request.args.span(*at, step));
        }
        by_slot.values_mut().for_each(|words| words.extend(request.args.from(end)));
        let commands: Vec<_> = by_slot.into_iter().collect();
        let position = |slot| commands.partition_point(|(other, _)| *other < slot);
        let order = request.slots().map(position).collect();
        Ok(Split { commands, order, step, tail })
    }

    /// One part for each command.
    pub(crate) fn parts(&self, request: &Request<'_>) -> impl Iterator<Item = Part> {
        self.commands.iter().map(move |(slot, words)| {
            let mut part = Part::empty(Target::Slot(*slot));
            part.add_request(request, words);
            let keys = words.iter().take(words.len() - self.tail).skip(1).step_by(self.step);
            keys.for_each(|key| part.add_key(key));
            part
        })
    }
}
