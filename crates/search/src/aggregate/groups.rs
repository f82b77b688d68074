//! GROUPBY and its reducers. The state of a group can be merged with that of another node.

use std::collections::{BTreeMap, BTreeSet};

use super::property;
use crate::error::{Error, shown};
use crate::fields::{Fields, get};
use crate::limits::STEPS_MAX;
use crate::value::Value;
use crate::wire::{Reader, Writer};
use crate::words::{Words, bad, upper};

/// One GROUPBY step.
#[derive(Debug)]
pub(super) struct Grouping {
    keys: Vec<Vec<u8>>,
    reducers: Vec<Reducer>,
}

#[derive(Debug)]
struct Reducer {
    function: Function,
    input: Option<Vec<u8>>,
    name: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Function {
    Count,
    CountDistinct,
    Sum,
    Min,
    Max,
    Average,
    Deviation,
    List,
}

/// Groups by the values of their keys, each with a state for every reducer.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Groups {
    states: BTreeMap<Vec<Value>, Vec<State>>,
    /// About the memory that folding has taken.
    pub bytes: usize,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct State {
    count: u64,
    /// The sum, the minimum or the maximum.
    number: f64,
    /// The sum of the squared differences from the mean.
    squares: f64,
    distinct: BTreeSet<Value>,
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
        self.keys.iter().chain(self.reducers.iter().flat_map(|it| &it.input)).map(Vec::as_slice)
    }

    pub fn outputs(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().chain(self.reducers.iter().map(|it| &it.name)).map(Vec::as_slice)
    }

    pub fn fold(&self, row: &Fields, groups: &mut Groups) {
        let key: Vec<Value> = self.keys.iter().map(|name| get(row, name).clone()).collect();
        let states = groups.states.entry(key).or_insert_with_key(|key| {
            groups.bytes += key.iter().map(Value::size).sum::<usize>();
            groups.bytes += (1 + self.reducers.len()) * size_of::<State>();
            vec![State::default(); self.reducers.len()]
        });
        for (reducer, state) in self.reducers.iter().zip(states) {
            let value = reducer.input.as_ref().map_or(&Value::Number(0.0), |name| get(row, name));
            if matches!(reducer.function, Function::CountDistinct | Function::List) {
                if !value.is_null() && state.distinct.insert(value.clone()) {
                    groups.bytes += value.size();
                }
            } else if let Some(number) = value.to_number() {
                state.add(State { count: 1, number, ..State::default() }, reducer.function);
            }
        }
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
                sum.add(state, reducer.function);
            }
        }
        Ok(())
    }

    pub fn rows(&self, groups: Groups) -> Vec<Fields> {
        let row = |(key, states): (Vec<Value>, Vec<State>)| {
            let results =
                states.into_iter().zip(&self.reducers).map(|(state, it)| state.result(it.function));
            self.outputs().map(<[u8]>::to_vec).zip(key.into_iter().chain(results)).collect()
        };
        groups.states.into_iter().map(row).collect()
    }
}

impl Reducer {
    fn parse(words: &mut Words<'_>) -> Result<Reducer, Error> {
        let sent = words.value("REDUCE")?;
        let function = match upper(sent).as_str() {
            "COUNT" => Function::Count,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Function::CountDistinct,
            "SUM" => Function::Sum,
            "MIN" => Function::Min,
            "MAX" => Function::Max,
            "AVG" => Function::Average,
            "STDDEV" => Function::Deviation,
            "TOLIST" => Function::List,
            _ => return Err(Error::unsupported(&format!("the reducer {}", shown(sent)))),
        };
        let input = match (function, words.list("REDUCE")?.0) {
            (Function::Count, []) => None,
            (_, [input]) if function != Function::Count => Some(property(input)),
            _ => return Err(bad(&upper(sent), "Wrong number of arguments")),
        };
        let name = match words.eat("AS") {
            true => words.value("AS")?.to_vec(),
            false => [b"__generated_alias", sent, input.as_deref().unwrap_or_default()]
                .concat()
                .to_ascii_lowercase(),
        };
        Ok(Reducer { function, input, name })
    }
}

impl State {
    fn add(&mut self, mut other: State, function: Function) {
        self.distinct.append(&mut other.distinct);
        if self.count == 0 || other.count == 0 {
            if self.count == 0 {
                (self.count, self.number, self.squares) =
                    (other.count, other.number, other.squares);
            }
            return;
        }
        // The pairwise update of a variance, which is stable where the sum of squares is not.
        let (ours, theirs) = (self.count as f64, other.count as f64);
        let between = other.number / theirs - self.number / ours;
        self.squares += other.squares + between * between * ours * theirs / (ours + theirs);
        self.count = self.count.saturating_add(other.count);
        self.number = match function {
            Function::Min => self.number.min(other.number),
            Function::Max => self.number.max(other.number),
            _ => self.number + other.number,
        };
    }

    fn result(self, function: Function) -> Value {
        let count = self.count as f64;
        Value::Number(match function {
            Function::Count => count,
            Function::CountDistinct => self.distinct.len() as f64,
            Function::Sum | Function::Min | Function::Max => self.number,
            Function::Average => self.number / count.max(1.0),
            Function::Deviation => (self.squares / (count - 1.0).max(1.0)).sqrt(),
            Function::List => return Value::List(self.distinct.into_iter().collect()),
        })
    }
}

impl Groups {
    pub fn encode(&self, out: &mut Writer) {
        out.list(&self.states, |out, (key, states)| {
            out.list(key, |out, value| value.encode(out));
            out.list(states, |out, state| {
                out.number(state.count);
                out.float(state.number);
                out.float(state.squares);
                out.list(&state.distinct, |out, value| value.encode(out));
            });
        });
    }

    pub fn decode(input: &mut Reader<'_>) -> Option<Groups> {
        let state = |input: &mut Reader<'_>| {
            let (count, number, squares) = (input.number()?, input.float()?, input.float()?);
            let distinct = input.list(Value::decode)?.into_iter().collect();
            Some(State { count, number, squares, distinct })
        };
        let states = input.list(|input| Some((input.list(Value::decode)?, input.list(state)?)))?;
        Some(Groups { states: states.into_iter().collect(), bytes: 0 })
    }
}
