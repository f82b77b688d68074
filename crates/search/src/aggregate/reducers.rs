//! The functions of REDUCE. A reducer skips the rows that lack its input, and its result does not depend on which node had a row.

use std::collections::BTreeSet;

use super::property;
use crate::error::{Error, shown};
use crate::fields::{Fields, get};
use crate::value::Value;
use crate::wire::{Reader, Writer};
use crate::words::{Words, bad, upper};

/// One REDUCE of a GROUPBY.
#[derive(Debug)]
pub(super) struct Reducer {
    function: Function,
    input: Option<Vec<u8>>,
    pub name: Vec<u8>,
}

#[derive(Debug, PartialEq)]
enum Function {
    Count,
    CountDistinct,
    Sum,
    Min,
    Max,
    Average,
    Deviation,
    List,
    Quantile(f64),
    First { by: Option<Vec<u8>>, descends: bool },
}

/// What a reducer has gathered for one group.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct State {
    moments: Moments,
    distinct: BTreeSet<Value>,
    /// All numbers, for QUANTILE.
    numbers: Vec<f64>,
    first: Option<Box<First>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Moments {
    count: u64,
    /// The sum, the minimum or the maximum.
    number: f64,
    /// The sum of the squared differences from the mean.
    squares: f64,
}

/// The leading row of FIRST_VALUE.
#[derive(Clone, Debug, PartialEq)]
struct First {
    by: Value,
    place: Vec<u8>,
    value: Value,
}

impl Reducer {
    pub fn parse(words: &mut Words<'_>) -> Result<Reducer, Error> {
        let sent = words.value("REDUCE")?;
        let (called, all) = (upper(sent), words.list("REDUCE")?);
        let mut args = all;
        let input = args.next().map(property);
        let function = match called.as_str() {
            "COUNT" => Function::Count,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Function::CountDistinct,
            "SUM" => Function::Sum,
            "MIN" => Function::Min,
            "MAX" => Function::Max,
            "AVG" => Function::Average,
            "STDDEV" => Function::Deviation,
            "TOLIST" => Function::List,
            "QUANTILE" => match args.number(&called)? {
                share @ 0.0..=1.0 => Function::Quantile(share),
                _ => return Err(Error::new("Percentage must be between 0.0 and 1.0")),
            },
            "FIRST_VALUE" => {
                let by = if args.eat("BY") { Some(property(args.value("BY")?)) } else { None };
                Function::First { by, descends: !args.eat("ASC") && args.eat("DESC") }
            }
            _ => return Err(Error::unsupported(&format!("the reducer {}", shown(sent)))),
        };
        if !args.0.is_empty() || input.is_none() != (function == Function::Count) {
            return Err(bad(&called, "Wrong number of arguments"));
        }
        let name = if words.eat("AS") {
            words.value("AS")?.to_vec()
        } else {
            let args: Vec<_> = all.0.iter().map(|word| property(word)).collect();
            [b"__generated_alias", sent, &args.join(&b',')].concat().to_ascii_lowercase()
        };
        Ok(Reducer { function, input, name })
    }

    pub fn inputs(&self) -> impl Iterator<Item = &Vec<u8>> {
        let by = if let Function::First { by, .. } = &self.function { by.as_ref() } else { None };
        self.input.iter().chain(by)
    }

    /// Adds a row to a state, and the memory that this takes to `bytes`.
    pub fn fold(&self, state: &mut State, row: &Fields, place: &[u8], bytes: &mut usize) {
        let value = self.input.as_ref().map_or(Some(&Value::Number(0.0)), |name| get(row, name));
        let Some(value) = value.filter(|value| !value.is_null()) else { return };
        let mut keep = |value: &Value| {
            if !state.distinct.contains(value) {
                *bytes += value.size();
                state.distinct.insert(value.clone());
            }
        };
        match (&self.function, value) {
            (Function::List, Value::List(items)) => items.iter().for_each(keep),
            (Function::List | Function::CountDistinct, _) => keep(value),
            (Function::First { by, descends }, _) => {
                let by =
                    by.as_ref().and_then(|name| get(row, name)).map_or(&Value::Null, Value::plain);
                if state.is_preceded_by(by, place, *descends) {
                    let first =
                        First { by: by.clone(), place: place.to_vec(), value: value.clone() };
                    *bytes += first.size();
                    *bytes -= state.first.replace(Box::new(first)).map_or(0, |old| old.size());
                }
            }
            (Function::Quantile(_), _) => {
                *bytes += 2 * size_of::<f64>();
                state.numbers.extend(value.to_number());
            }
            (function, _) => {
                if let Some(number) = value.to_number() {
                    state.moments.add(Moments { count: 1, number, squares: 0.0 }, function);
                }
            }
        }
    }

    /// Adds the state of another node.
    pub fn merge(&self, sum: &mut State, mut part: State) {
        sum.moments.add(part.moments, &self.function);
        sum.distinct.append(&mut part.distinct);
        sum.numbers.append(&mut part.numbers);
        if let (Function::First { descends, .. }, Some(first)) = (&self.function, part.first)
            && sum.is_preceded_by(&first.by, &first.place, *descends)
        {
            sum.first = Some(first);
        }
    }

    pub fn result(&self, state: State) -> Value {
        let (Moments { number, squares, .. }, count) = (state.moments, state.moments.count as f64);
        Value::Number(match self.function {
            Function::Count => count,
            Function::CountDistinct => state.distinct.len() as f64,
            Function::Sum | Function::Min | Function::Max => number,
            Function::Average => number / count.max(1.0),
            Function::Deviation => (squares / (count - 1.0).max(1.0)).sqrt(),
            Function::Quantile(share) => quantile(state.numbers, share),
            Function::List => return Value::List(state.distinct.into_iter().collect()),
            Function::First { .. } => return state.first.map_or(Value::Null, |first| first.value),
        })
    }
}

/// The least number that this share of the numbers does not exceed.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the share is from 0 to 1"
)]
fn quantile(mut numbers: Vec<f64>, share: f64) -> f64 {
    if numbers.is_empty() {
        return 0.0;
    }
    let rank = (share * numbers.len() as f64).ceil() as usize;
    *numbers.select_nth_unstable_by(rank.saturating_sub(1), f64::total_cmp).1
}

impl Moments {
    fn add(&mut self, other: Moments, function: &Function) {
        if self.count == 0 {
            *self = other;
        } else if other.count > 0 {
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
    }
}

impl First {
    fn size(&self) -> usize {
        size_of::<Vec<u8>>() + self.place.len() + self.by.size() + self.value.size()
    }
}

impl State {
    fn is_preceded_by(&self, by: &Value, place: &[u8], descends: bool) -> bool {
        self.first.as_ref().is_none_or(|first| {
            by.sort_order(&first.by, descends).then_with(|| place.cmp(&first.place)).is_lt()
        })
    }

    pub fn encode(&self, out: &mut Writer) {
        out.number(self.moments.count);
        out.float(self.moments.number);
        out.float(self.moments.squares);
        out.list(&self.distinct, |out, value| value.encode(out));
        out.list(&self.numbers, |out, number| out.float(*number));
        out.list(&self.first, |out, first| {
            first.by.encode(out);
            out.bytes(&first.place);
            first.value.encode(out);
        });
    }

    pub fn decode(input: &mut Reader<'_>) -> Option<State> {
        let moments =
            Moments { count: input.number()?, number: input.float()?, squares: input.float()? };
        let distinct = input.list(Value::decode)?.into_iter().collect();
        let numbers = input.list(Reader::float)?;
        let first = |input: &mut Reader<'_>| {
            Some(First {
                by: Value::decode(input)?,
                place: input.bytes()?,
                value: Value::decode(input)?,
            })
        };
        let first = input.list(first)?.pop().map(Box::new);
        Some(State { moments, distinct, numbers, first })
    }
}
