//! The sequential model that a history is checked against. Each key stands for one number, and a request is a list of steps on
//! those numbers, which must take effect together. The model knows no commands.

use std::time::{Duration, Instant};

use todc_utils::{Action, History, Specification, WGLChecker};

use self::Step::{Add, Read, Union, Write};

/// The index of a key's number in the state.
pub type Key = usize;
pub const KEYS: usize = 22;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The reply has shown this value.
    Read(Key, u64),
    Write(Key, u64),
    Add(Key, u64),
    /// The first key gets the bits of the two others. A copy names its source twice.
    Union(Key, [Key; 2]),
}

/// A command or a transaction, from its sending until its reply.
#[derive(Clone)]
pub struct Operation {
    pub summary: String,
    pub sent: Instant,
    pub answered: Instant,
    pub steps: Vec<Step>,
}

struct Keyspace;

impl Specification for Keyspace {
    type State = [u64; KEYS];
    type Operation = Vec<Step>;

    fn init() -> Self::State {
        [0; KEYS]
    }

    fn apply(steps: &Vec<Step>, before: &Self::State) -> (bool, Self::State) {
        let mut state = *before;
        for step in steps {
            match *step {
                Read(key, value) if state[key] != value => return (false, *before),
                Read(..) => {}
                Write(key, value) => state[key] = value,
                Add(key, amount) => state[key] += amount,
                Union(key, [one, other]) => state[key] = state[one] | state[other],
            }
        }
        (true, state)
    }
}

pub fn is_linearizable(history: &[Operation]) -> bool {
    let numbered = || history.iter().enumerate();
    let calls = numbered().map(|(at, it)| (it.sent, at, Action::Call(it.steps.clone())));
    let replies = numbered().map(|(at, it)| (it.answered, at, Action::Response(it.steps.clone())));
    // The sort is stable, so operations that touch at one instant count as concurrent.
    let mut events: Vec<_> = calls.chain(replies).collect();
    events.sort_by_key(|(time, ..)| *time);
    let actions = events.into_iter().map(|(_, at, action)| (at, action));
    WGLChecker::<Keyspace>::is_linearizable(History::from_actions(actions.collect()))
}

/// The operations around the first reply that no order explains, with times in microseconds.
pub fn describe(history: &[Operation]) -> String {
    let mut history = history.to_vec();
    history.sort_by_key(|it| it.answered);
    let culprit = &history[first_unexplained(&history)];
    let micros = |time: Instant| (time - history[0].sent).as_micros();
    let line = |Operation { summary, sent, answered, steps }: &Operation| {
        format!("{}..{} {summary}: {steps:?}\n", micros(*sent), micros(*answered))
    };
    let first = history.partition_point(|it| it.answered < culprit.sent).saturating_sub(40);
    let near = history[first..].iter().filter(|it| it.sent <= culprit.answered);
    format!("{}no order explains {}", near.map(line).collect::<String>(), line(culprit))
}

/// Bisects a history that is in the order of its replies. Operations that are still under way count without their reads.
fn first_unexplained(history: &[Operation]) -> usize {
    history.partition_point(|last| {
        let mut begun: Vec<_> =
            history.iter().filter(|it| it.sent <= last.answered).cloned().collect();
        for pending in begun.iter_mut().filter(|it| it.answered > last.answered) {
            pending.steps.retain(|step| !matches!(step, Read(..)));
        }
        is_linearizable(&begun)
    })
}

#[test]
fn the_checker_rejects_wrong_histories() {
    let start = Instant::now();
    let during = |from, to, steps: &[Step]| Operation {
        summary: String::new(),
        sent: start + Duration::from_micros(from),
        answered: start + Duration::from_micros(to),
        steps: steps.to_vec(),
    };
    let beside_two_writes = |others: &[Operation]| {
        [&[during(1, 2, &[Write(0, 1)]), during(3, 4, &[Write(1, 2)])], others].concat()
    };
    let holds = |others: &[Operation]| is_linearizable(&beside_two_writes(others));

    // A long request may see any one moment, but not the second write without the first.
    for (first, second, is_a_moment) in [(0, 0, true), (1, 0, true), (1, 2, true), (0, 2, false)] {
        assert_eq!(holds(&[during(0, 5, &[Read(0, first), Read(1, second)])]), is_a_moment);
        let stored = [during(0, 5, &[Union(2, [0, 1])]), during(6, 7, &[Read(2, first | second)])];
        assert_eq!(holds(&stored), is_a_moment);
    }
    let increment = during(0, 5, &[Add(2, 1), Read(2, 1)]);
    assert!(!holds(&[increment.clone(), increment]), "a lost update");
    let transaction = during(0, 5, &[Add(2, 1), Add(2, 1)]);
    assert!(!holds(&[transaction, during(2, 3, &[Read(2, 1)])]), "half a transaction");

    let stale = beside_two_writes(&[during(5, 6, &[Read(0, 0)]), during(7, 8, &[Read(0, 1)])]);
    assert!(!is_linearizable(&stale));
    assert!(describe(&stale).ends_with("no order explains 4..5 : [Read(0, 0)]\n"));
}
