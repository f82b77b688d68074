//! GROUPBY. The state of a group can be merged with that of another node.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::property;
use super::reducers::{Reducer, State};
use crate::error::Error;
use crate::fields::{Fields, check_size, get};
use crate::limits::STEPS_MAX;
use crate::value::Value;
use crate::wire::{Reader, Writer};
use crate::words::{Words, bad};

/// One GROUPBY step.
#[derive(Debug)]
pub(super) struct Grouping {
    keys: Vec<Vec<u8>>,
    reducers: Vec<Reducer>,
}

/// Groups by the values of their keys, each with a state for every reducer.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Groups {
    states: BTreeMap<Vec<Value>, Vec<State>>,
    /// About the memory that folding has taken.
    pub bytes: usize,
}

impl Grouping {
    pub fn parse(words: &mut Words<'_>) -> Result<Grouping, Error> {
        let keys: Vec<_> = words.list("GROUPBY")?.0.iter().map(|word| property(word)).collect();
        let mut reducers = Vec::new();
        while reducers.len() <= STEPS_MAX && words.eat("REDUCE") {
            reducers.push(Reducer::parse(words)?);
        }
        if keys.len().max(reducers.len()) > STEPS_MAX {
            return Err(bad(
                "GROUPBY",
                &format!("The limit is {STEPS_MAX} properties and reducers"),
            ));
        }
        Ok(Grouping { keys, reducers })
    }

    pub fn inputs(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().chain(self.reducers.iter().flat_map(Reducer::inputs)).map(Vec::as_slice)
    }

    pub fn outputs(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().chain(self.reducers.iter().map(|it| &it.name)).map(Vec::as_slice)
    }

    fn key(&self, row: &Fields, bytes_max: usize) -> Result<Vec<Value>, Error> {
        let values = self.keys.iter().map(|name| get(row, name).unwrap_or(&Value::Null));
        check_size(values.clone().map(Value::size).sum(), bytes_max)?;
        Ok(values.cloned().collect())
    }

    /// Adds a row without lists to its group. `place` orders it among the rows.
    pub fn fold(
        &self,
        row: &Fields,
        place: &[u8],
        groups: &mut Groups,
        bytes_max: usize,
    ) -> Result<(), Error> {
        match self.keys.as_slice() {
            [only] => self.fold_into(
                std::slice::from_ref(get(row, only).unwrap_or(&Value::Null)),
                row,
                place,
                groups,
                bytes_max,
            ),
            _ => self.fold_into(&self.key(row, bytes_max)?, row, place, groups, bytes_max),
        }
    }

    /// Groups the rows that earlier steps have left. A row whose key is a list belongs to the group of each element.
    pub fn regroup(&self, rows: &[Fields], bytes_max: usize) -> Result<Vec<Fields>, Error> {
        let (mut groups, mut copied) = (Groups::default(), 0);
        for (place, row) in rows.iter().enumerate() {
            let inputs = self.reducers.iter().flat_map(Reducer::inputs);
            let size: usize = inputs.filter_map(|name| get(row, name)).map(Value::size).sum();
            let mut keys = vec![self.key(row, bytes_max)?];
            while let Some(mut key) = keys.pop() {
                let list = key.iter_mut().enumerate().find(|(_, it)| matches!(it, Value::List(_)));
                match list.map(|(at, list)| (at, std::mem::take(list))) {
                    Some((at, Value::List(items))) if !items.is_empty() => {
                        for item in items {
                            let mut key = key.clone();
                            key.splice(at..=at, [item]);
                            // The reducers read their inputs again for each element.
                            copied += size + key.iter().map(Value::size).sum::<usize>();
                            check_size(copied, bytes_max)?;
                            keys.push(key);
                        }
                    }
                    Some(_) => keys.push(key),
                    None => {
                        self.fold_into(&key, row, &place.to_be_bytes(), &mut groups, bytes_max)?
                    }
                }
            }
        }
        Ok(self.rows(groups))
    }

    fn fold_into(
        &self,
        key: &[Value],
        row: &Fields,
        place: &[u8],
        groups: &mut Groups,
        bytes_max: usize,
    ) -> Result<(), Error> {
        let states = match groups.states.get_mut(key) {
            Some(states) => states,
            None => {
                groups.bytes += key.iter().map(Value::size).sum::<usize>();
                groups.bytes += (1 + self.reducers.len()) * size_of::<State>();
                groups
                    .states
                    .entry(key.to_vec())
                    .or_insert(vec![State::default(); self.reducers.len()])
            }
        };
        for (reducer, state) in self.reducers.iter().zip(states) {
            check_size(groups.bytes, bytes_max)?;
            reducer.fold(state, row, place, &mut groups.bytes);
        }
        check_size(groups.bytes, bytes_max)
    }

    /// Adds the groups of another node.
    pub fn merge(&self, sum: &mut Groups, part: Groups) -> Result<(), Error> {
        for (key, states) in part.states {
            if key.len() != self.keys.len() || states.len() != self.reducers.len() {
                return Err(Error::new("ERR A shard has answered another query"));
            }
            let sums =
                sum.states.entry(key).or_insert_with(|| vec![State::default(); states.len()]);
            for ((sum, state), reducer) in sums.iter_mut().zip(states).zip(&self.reducers) {
                reducer.merge(sum, state);
            }
        }
        Ok(())
    }

    pub fn rows(&self, groups: Groups) -> Vec<Fields> {
        let names: Vec<Arc<[u8]>> = self.outputs().map(Arc::from).collect();
        let row = |(key, states): (Vec<Value>, Vec<State>)| {
            let results =
                states.into_iter().zip(&self.reducers).map(|(state, it)| it.result(state));
            names.iter().cloned().zip(key.into_iter().chain(results)).collect()
        };
        groups.states.into_iter().map(row).collect()
    }
}

impl Groups {
    pub fn encode(&self, out: &mut Writer) {
        out.list(&self.states, |out, (key, states)| {
            out.list(key, |out, value| value.encode(out));
            out.list(states, |out, state| state.encode(out));
        });
    }

    pub fn decode(input: &mut Reader<'_>) -> Option<Groups> {
        let states =
            input.list(|input| Some((input.list(Value::decode)?, input.list(State::decode)?)))?;
        Some(Groups { states: states.into_iter().collect(), bytes: 0 })
    }
}
