//! What the clients were told, judged against the final lists: by counting, and by the checker of the crate `todc-utils`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use todc_utils::{Action, History, Specification, WGLChecker};

/// The hash tags of the keys: one in each shard, and one whose slot moves.
pub const TAGS: [&str; 3] = ["a", "b", "c"];

/// Microseconds on a clock that all processes share.
pub fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Length(usize),
    Refused,
    Unknown,
}

/// An append of `item` to a list, or a read of its length.
pub struct Operation {
    pub key: String,
    pub item: Option<String>,
    pub begun: u64,
    pub ended: u64,
    pub outcome: Outcome,
}

impl Operation {
    pub fn parse(line: &str) -> Option<Operation> {
        let [key, item, begun, ended, outcome] = *line.split(' ').collect::<Vec<_>>() else {
            return None;
        };
        let outcome = match outcome {
            "refused" => Outcome::Refused,
            "unknown" => Outcome::Unknown,
            length => Outcome::Length(length.parse().ok()?),
        };
        let (key, item) = (key.to_owned(), (item != "read").then(|| item.to_owned()));
        Some(Operation {
            key,
            item,
            begun: begun.parse().ok()?,
            ended: ended.parse().ok()?,
            outcome,
        })
    }

    fn length(&self) -> Option<usize> {
        if let Outcome::Length(length) = self.outcome { Some(length) } else { None }
    }

    fn is_acknowledged_write(&self) -> bool {
        self.item.is_some() && self.length().is_some()
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Operation { key, item, begun, ended, outcome } = self;
        write!(f, "{key} {} {begun} {ended} ", item.as_deref().unwrap_or("read"))?;
        match outcome {
            Outcome::Length(length) => write!(f, "{length}"),
            Outcome::Refused => f.write_str("refused"),
            Outcome::Unknown => f.write_str("unknown"),
        }
    }
}

#[derive(Default, PartialEq, Eq)]
pub struct Harm {
    pub lost: usize,
    doubled: usize,
    /// Writes that took effect although they were refused, which a client that tries again would double.
    refused: usize,
    stale: usize,
    pub not_linearizable: usize,
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Harm { lost, doubled, refused, stale, not_linearizable } = self;
        write!(
            f,
            "{lost} lost, {doubled} doubled, {refused} applied though refused, {stale} stale reads, {not_linearizable} keys \
             not linearizable"
        )
    }
}

/// A list of which only the length counts. An operation says whether it appends, and which length it reports.
struct List;

impl Specification for List {
    type State = usize;
    type Operation = (bool, usize);

    fn init() -> usize {
        0
    }

    fn apply((appends, reported): &(bool, usize), length: &usize) -> (bool, usize) {
        let length = length + usize::from(*appends);
        (length == *reported, length)
    }
}

pub fn judge(
    operations: &[Operation],
    final_list: impl Fn(&str) -> Result<Vec<String>>,
) -> Result<Harm> {
    let mut by_key: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        by_key.entry(&operation.key).or_default().push(operation);
    }
    let mut harm = Harm::default();
    for (key, operations) in by_key {
        let list = final_list(key)?;
        harm.doubled += list.len() - list.iter().collect::<BTreeSet<_>>().len();
        // The final list is a read after everything else.
        let mut spans = vec![(u64::MAX - 1, u64::MAX, (false, list.len()))];
        for operation in &operations {
            let Operation { item, begun, ended, outcome, .. } = operation;
            let place = list.iter().position(|one| Some(one) == item.as_ref()).map(|at| at + 1);
            match (*outcome, place) {
                (Outcome::Length(length), _) => {
                    let is_newer =
                        |other: &&Operation| other.ended < *begun && other.length() > Some(length);
                    harm.lost += usize::from(item.is_some() && place != Some(length));
                    harm.stale += usize::from(item.is_none() && operations.iter().any(is_newer));
                    spans.push((*begun, *ended, (item.is_some(), length)));
                }
                (Outcome::Unknown, Some(length)) => {
                    spans.push((*begun, u64::MAX - 2, (true, length)))
                }
                (Outcome::Refused, Some(_)) => harm.refused += 1,
                (Outcome::Unknown | Outcome::Refused, None) => {}
            }
        }
        harm.not_linearizable += usize::from(!is_linearizable(&spans));
    }
    Ok(harm)
}

fn is_linearizable(spans: &[(u64, u64, (bool, usize))]) -> bool {
    let calls = spans
        .iter()
        .enumerate()
        .map(|(process, (begun, _, it))| (*begun, process, Action::Call(*it)));
    let responses = spans
        .iter()
        .enumerate()
        .map(|(process, (_, ended, it))| (*ended, process, Action::Response(*it)));
    let mut events: Vec<_> = calls.chain(responses).collect();
    events.sort_by_key(|(time, _, _)| *time);
    let actions = events.into_iter().map(|(_, process, action)| (process, action));
    WGLChecker::<List>::is_linearizable(History::from_actions(actions.collect()))
}

/// The longest time within any of the `spans` in which no write to some slot was acknowledged.
pub fn longest_pause(operations: &[Operation], spans: &[Range<u64>]) -> Duration {
    let pause = |span: &Range<u64>, tag: &str| {
        let writes =
            operations.iter().filter(|one| one.is_acknowledged_write() && one.key.contains(tag));
        let mut times: Vec<u64> =
            writes.map(|one| one.ended).filter(|time| span.contains(time)).collect();
        times.extend([span.start, span.end]);
        times.sort_unstable();
        times.iter().zip(times.iter().skip(1)).map(|(one, next)| next - one).max()
    };
    let pauses = spans.iter().flat_map(|span| TAGS.map(|tag| pause(span, tag)));
    Duration::from_micros(pauses.flatten().max().unwrap_or(0))
}

pub fn summary(operations: &[Operation]) -> String {
    let count = |is: fn(&Operation) -> bool| operations.iter().filter(|one| is(one)).count();
    format!(
        "{} writes acknowledged, {} unknown, {} reads",
        count(Operation::is_acknowledged_write),
        count(|one| one.item.is_some() && one.outcome == Outcome::Unknown),
        count(|one| one.item.is_none() && one.length().is_some())
    )
}
