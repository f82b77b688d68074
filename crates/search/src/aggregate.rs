//! The pipeline of FT.AGGREGATE.
//!
//! Each node runs the leading APPLY and FILTER steps on its own rows, and folds them into groups if GROUPBY comes next. The
//! node that replies merges the parts, and runs the other steps. Rows begin in the order of their keys, so every node
//! keeps the same rows among equals, and pages neither overlap nor leave gaps.

mod expression;
mod functions;
mod groups;
mod reducers;
mod times;

use self::expression::Expression;
use self::groups::Grouping;
pub(crate) use self::groups::Groups;
use crate::error::{Error, shown};
use crate::fields::{Fields, check_size, get, set, size_of_fields};
use crate::limits::{FIELDS_MAX, RESULT_BYTES_MAX, RESULTS_MAX, STEPS_MAX};
use crate::options::{Named, Paging, limit, named_fields, too_many_fields};
use crate::value::Value;
use crate::words::{Words, bad};

/// Rows that SORTBY keeps if neither MAX nor LIMIT says how many.
const SORTED_BY_DEFAULT: usize = 10;
/// The longest result of SORTBY or LIMIT for which a node drops the other rows early.
const PRUNED_ROWS_MAX: usize = 10_000;
/// The steps on the merged rows cannot pause, so their [`Step::cost`] times the bytes of their rows has a limit.
const FINISH_WORK_MAX: usize = 8 * RESULT_BYTES_MAX;

/// The options of FT.AGGREGATE that FT.SEARCH lacks.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    pub loads: Vec<Named>,
    pub loads_all: bool,
    pub adds_scores: bool,
    /// WITHCURSOR
    pub paging: Option<Paging>,
    steps: Vec<Step>,
}

#[derive(Debug)]
enum Step {
    Apply(Expression, Vec<u8>),
    Filter(Expression),
    /// A LOAD after steps that use the same field: the loaded value replaces the one that they saw.
    Reveal {
        hidden: Vec<u8>,
        name: Vec<u8>,
    },
    Group(Grouping),
    Arrange(Arrangement),
}

/// SORTBY and LIMIT, which are one step between two groupings.
#[derive(Debug, Default)]
pub(crate) struct Arrangement {
    /// Names, and whether they descend.
    pub keys: Vec<(Vec<u8>, bool)>,
    offset: usize,
    count: Option<usize>,
}

pub(crate) fn unknown_property(name: &[u8]) -> Error {
    Error::new(format!("Property `{}` not loaded nor in pipeline", shown(name)))
}

/// The bytes that merged rows may grow to. The parts of many shards can exceed one node's limit, so that applies to the growth.
pub(crate) fn grown_size(rows: &[Fields], growth_bytes_max: usize) -> usize {
    (rows.iter().map(size_of_fields).sum::<usize>() + growth_bytes_max).min(RESULT_BYTES_MAX)
}

fn property(word: &[u8]) -> Vec<u8> {
    word.strip_prefix(b"@").unwrap_or(word).to_vec()
}

impl Pipeline {
    /// Reads one option. Returns false if it is none of a pipeline.
    pub fn read(&mut self, option: &str, words: &mut Words<'_>) -> Result<bool, Error> {
        match option {
            "ADDSCORES" => self.adds_scores = true,
            "WITHCURSOR" => self.paging = Some(Paging::parse(words)?),
            "LOAD" if self.steps.iter().any(|step| matches!(step, Step::Group(_))) => {
                return Err(bad(option, "It must come before GROUPBY"));
            }
            "LOAD" if words.eat("*") => self.loads_all = true,
            "LOAD" => self.add_loads(named_fields(words.list(option)?)?)?,
            "APPLY" => {
                let text = words.value(option)?;
                let name = if words.eat("AS") { words.value("AS")? } else { text };
                self.steps.push(Step::Apply(Expression::parse(text)?, name.to_vec()));
            }
            "FILTER" => self.steps.push(Step::Filter(Expression::parse(words.value(option)?)?)),
            "GROUPBY" => self.steps.push(Step::Group(Grouping::parse(words)?)),
            "LIMIT" => {
                let (offset, count) = limit(words)?;
                let step = self.arrangement();
                (step.offset, step.count) = (offset, Some(count));
            }
            "SORTBY" => self.read_sort(words)?,
            _ => return Ok(false),
        }
        if self.steps.len() > STEPS_MAX {
            return Err(Error::new(format!("ERR A pipeline is limited to {STEPS_MAX} steps")));
        }
        if self.loads.len() > FIELDS_MAX { Err(too_many_fields()) } else { Ok(true) }
    }

    fn add_loads(&mut self, fields: Vec<Named>) -> Result<(), Error> {
        let used = if fields.is_empty() { Vec::new() } else { self.inputs()? };
        for (source, name) in fields {
            if source == name && used.contains(&name) {
                let hidden = [b"\0", &*name].concat();
                self.loads.push((source, hidden.clone()));
                self.steps.push(Step::Reveal { hidden, name });
            } else {
                self.loads.push((source, name));
            }
        }
        Ok(())
    }

    /// Whether a LOAD names a field after the steps that use it.
    pub fn loads_late(&self, field: &[u8]) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Reveal { name, .. } if name == field))
    }

    fn read_sort(&mut self, words: &mut Words<'_>) -> Result<(), Error> {
        let mut list = words.list("SORTBY")?;
        let step = self.arrangement();
        if !step.keys.is_empty() || list.0.len() > STEPS_MAX {
            return Err(bad("SORTBY", "Name up to 32 properties in a single SORTBY"));
        }
        while let Some(name) = list.next() {
            step.keys.push((property(name), !list.eat("ASC") && list.eat("DESC")));
        }
        if words.eat("MAX") {
            let most = words.count("MAX")?.min(RESULTS_MAX);
            step.count = Some(most).filter(|most| *most > 0).or(step.count);
        }
        Ok(())
    }

    fn arrangement(&mut self) -> &mut Arrangement {
        let last =
            self.steps.iter().rposition(|it| matches!(it, Step::Group(_) | Step::Arrange(_)));
        let at = last.filter(|at| matches!(self.steps.get(*at), Some(Step::Arrange(_))));
        let at = at.unwrap_or_else(|| {
            self.steps.push(Step::Arrange(Arrangement::default()));
            self.steps.len() - 1
        });
        let Some(Step::Arrange(step)) = self.steps.get_mut(at) else { unreachable!("it is there") };
        step
    }

    /// The properties that the steps need from the documents.
    pub fn inputs(&self) -> Result<Vec<Vec<u8>>, Error> {
        let mut inputs: Vec<&[u8]> = Vec::new();
        let (mut known, mut is_grouped): (Vec<&[u8]>, _) = (Vec::new(), false);
        for step in &self.steps {
            let mut used = Vec::new();
            match step {
                Step::Apply(it, _) | Step::Filter(it) => it.properties(&mut used),
                Step::Reveal { .. } => {}
                Step::Group(grouping) => used.extend(grouping.inputs()),
                Step::Arrange(it) => used.extend(it.keys.iter().map(|(name, _)| &**name)),
            }
            for name in used.into_iter().filter(|name| !known.contains(name)) {
                if is_grouped {
                    return Err(unknown_property(name));
                } else if inputs.len() == FIELDS_MAX {
                    return Err(too_many_fields());
                } else if !inputs.contains(&name) {
                    inputs.push(name);
                }
            }
            match step {
                Step::Apply(_, name) => known.push(name),
                Step::Group(grouping) => (known, is_grouped) = (grouping.outputs().collect(), true),
                Step::Filter(_) | Step::Arrange(_) | Step::Reveal { .. } => {}
            }
        }
        Ok(inputs.into_iter().map(<[u8]>::to_vec).collect())
    }

    /// The steps that each node runs on each of its rows, the grouping that it folds them into, and the other steps.
    fn split(&self) -> (&[Step], Option<&Grouping>, &[Step]) {
        let is_local =
            |step: &&Step| matches!(step, Step::Apply(..) | Step::Filter(_) | Step::Reveal { .. });
        match self.steps.split_at(self.steps.iter().take_while(is_local).count()) {
            (local, [Step::Group(grouping), rest @ ..]) => (local, Some(grouping), rest),
            (local, rest) => (local, None, rest),
        }
    }

    /// The SORTBY or LIMIT with which it begins.
    pub fn first_arrangement(&self) -> Option<&Arrangement> {
        if let Some(Step::Arrange(first)) = self.steps.first() { Some(first) } else { None }
    }

    /// Whether the order of the nodes' rows decides which of them are kept.
    pub fn depends_on_order(&self) -> bool {
        matches!(self.split(), (_, None, [_, ..]))
    }

    /// About the work of its steps for one row.
    pub fn cost(&self) -> usize {
        self.steps.iter().map(Step::cost).sum()
    }

    /// Runs a node's own steps. Returns the row unless it was filtered out or folded into `groups`. `place` orders it among the rows.
    pub fn begin(
        &self,
        mut row: Fields,
        place: &[u8],
        groups: &mut Groups,
        bytes_max: usize,
    ) -> Result<Option<Fields>, Error> {
        let (local, grouping, _) = self.split();
        for step in local {
            if !step.keeps(&mut row) {
                return Ok(None);
            }
            check_size(size_of_fields(&row), bytes_max)?;
        }
        let Some(grouping) = grouping else { return Ok(Some(row)) };
        grouping.fold(&row, place, groups, bytes_max)?;
        Ok(None)
    }

    /// Drops rows that a following SORTBY or LIMIT cannot keep, once there are many of them. Returns whether it has dropped any.
    pub fn prune<R>(&self, rows: &mut Vec<R>, fields_and_key: fn(&R) -> (&Fields, &[u8])) -> bool {
        let (_, None, [Step::Arrange(step), ..]) = self.split() else { return false };
        // Longer lists would take too long to sort in one step.
        let is_due = step.end() <= PRUNED_ROWS_MAX && rows.len() >= 2 * step.end().max(16);
        if is_due {
            rows.select_nth_unstable_by(step.end(), |a, b| {
                let ((a, a_key), (b, b_key)) = (fields_and_key(a), fields_and_key(b));
                step.order(a, b).then_with(|| a_key.cmp(b_key))
            });
            rows.truncate(step.end());
        }
        is_due
    }

    /// Runs the other steps on what [`Pipeline::begin`] left on all nodes. Also returns the number of rows before the last LIMIT.
    pub fn finish(
        &self,
        mut rows: Vec<Fields>,
        mut pruned: usize,
        parts: Vec<Groups>,
        growth_bytes_max: usize,
    ) -> Result<(usize, Vec<Fields>), Error> {
        let (_, grouping, rest) = self.split();
        if let Some(grouping) = grouping {
            let mut groups = Groups::default();
            parts.into_iter().try_for_each(|part| grouping.merge(&mut groups, part))?;
            rows = grouping.rows(groups);
        }
        let mut total = rows.len();
        let bytes_max = grown_size(&rows, growth_bytes_max);
        let mut work = 0;
        for step in rest {
            work += step.cost() * rows.iter().map(size_of_fields).sum::<usize>();
            if work > FINISH_WORK_MAX {
                return Err(Error::new(
                    "ERR The pipeline has too much work after its first GROUPBY, SORTBY or LIMIT. Narrow the query, or move \
                     APPLY and FILTER before those steps",
                ));
            }
            match step {
                Step::Apply(..) | Step::Filter(_) | Step::Reveal { .. } => {
                    let mut bytes = 0;
                    rows.retain_mut(|row| {
                        let is_kept = bytes <= bytes_max && step.keeps(row);
                        bytes += if is_kept { size_of_fields(row) } else { 0 };
                        is_kept
                    });
                    check_size(bytes, bytes_max)?;
                    total = if let Step::Filter(_) = step { rows.len() } else { total };
                }
                Step::Group(grouping) => {
                    rows = grouping.regroup(&rows, bytes_max)?;
                    total = rows.len();
                }
                Step::Arrange(arrangement) => {
                    total = rows.len().saturating_add(std::mem::take(&mut pruned));
                    arrangement.run(&mut rows);
                }
            }
        }
        Ok((total, rows))
    }
}

impl Step {
    /// About how often it reads a field of a row.
    fn cost(&self) -> usize {
        match self {
            Step::Apply(expression, _) | Step::Filter(expression) => expression.size(),
            Step::Reveal { .. } => 1,
            Step::Group(grouping) => grouping.outputs().count(),
            Step::Arrange(arrangement) => arrangement.keys.len(),
        }
    }

    /// Runs an APPLY or a FILTER on one row.
    fn keeps(&self, row: &mut Fields) -> bool {
        match self {
            Step::Filter(condition) => condition.holds(row),
            Step::Apply(expression, name) => {
                let value = expression.evaluate(row);
                set(row, name, value);
                true
            }
            Step::Reveal { hidden, name } => {
                if let Some(at) = row.iter().position(|(it, _)| **it == **hidden) {
                    let (_, value) = row.remove(at);
                    set(row, name, Some(value));
                }
                true
            }
            Step::Group(_) | Step::Arrange(_) => unreachable!("these steps need all rows"),
        }
    }
}

impl Arrangement {
    /// The number of rows up to the last that it keeps.
    pub fn end(&self) -> usize {
        self.offset + self.count.unwrap_or(SORTED_BY_DEFAULT)
    }

    fn order(&self, a: &Fields, b: &Fields) -> std::cmp::Ordering {
        let mut orders = self.keys.iter().map(|(it, descends)| {
            // An absent value comes last in both directions, and null is the least value.
            let (a, b) = (get(a, it).map(Value::plain), get(b, it).map(Value::plain));
            a.is_none()
                .cmp(&b.is_none())
                .then_with(|| if *descends { b.cmp(&a) } else { a.cmp(&b) })
        });
        orders.find(|order| order.is_ne()).unwrap_or(std::cmp::Ordering::Equal)
    }

    fn run(&self, rows: &mut Vec<Fields>) {
        rows.sort_by(|a, b| self.order(a, b));
        rows.truncate(self.end());
        rows.drain(..self.offset.min(rows.len()));
    }
}
