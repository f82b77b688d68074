//! A request that needs the keys of every slot exactly once, such as a search. It does not know what the nodes compute.
//!
//! The entry node asks each owner for its slots. An answer names the slots that it covers, and the rest is asked again, so an
//! outdated routing table causes neither gaps nor duplicates. A slot that migrates key by key has keys on two nodes. Both are asked,
//! and their answers count only if the source's stamp shows that no key has moved meanwhile.
//!
//! A part is the command, a [`Step`], a bitmap of slots, and the words that say what to compute.

use std::fmt;

use larder_base::Slot;
use larder_base::limits::MIB;
use larder_cluster::{NodeId, SlotSet};
use larder_protocol::Reply;

use crate::frame::{TIMED_OUT, elements, error, is_error, string, unexpected};
use crate::part::{Needs, Part, Target};
use crate::topology::Topology;

/// The results of all shards together may take this much on the entry node.
const RESULT_BYTES_MAX: usize = 256 * MIB;
/// The pause before the two nodes of a migrating slot are asked again.
const PAUSE_MS: i64 = 10;
/// The reply of a node that does not know what a part asks it to compute.
const UNKNOWN_TASK: &[u8] = b"-ERR syntax error\r\n";
const UNKNOWN_COMMAND: &[u8] = b"-ERR unknown command";

/// What a part asks of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The result for those of the slots that the node alone holds, or else [`Answer::Migrating`].
    Owned,
    /// The result for the keys that are still on the source of migrating slots.
    Staying,
    /// The result for the keys that have reached the target of migrating slots.
    Arrived,
    /// The stamp of slots that are migrating.
    Stamp,
}

impl Step {
    const fn word(self) -> &'static [u8] {
        match self {
            Step::Owned => b"OWNED",
            Step::Staying => b"STAYING",
            Step::Arrived => b"ARRIVED",
            Step::Stamp => b"STAMP",
        }
    }

    /// Reads the step of a part.
    #[must_use]
    pub fn parse(word: &[u8]) -> Option<Step> {
        [Step::Owned, Step::Staying, Step::Arrived, Step::Stamp]
            .into_iter()
            .find(|step| step.word() == word)
    }
}

/// Slots that migrate key by key.
#[derive(Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The slots.
    pub slots: SlotSet,
    /// The node that their keys leave.
    pub source: NodeId,
    /// The node that gets them.
    pub target: NodeId,
}

/// A node's answer to a part.
#[derive(Debug, PartialEq, Eq)]
pub enum Answer<'a> {
    /// The result for exactly these slots.
    Covers(SlotSet, &'a [u8]),
    /// These slots are migrating, and have this stamp.
    Migrating(Transfer, &'a [u8]),
    /// The stamp, which changes whenever a key of the slots may have moved.
    Stamp(&'a [u8]),
    /// The migration has gone on, so the slots must be asked for again.
    Outdated,
}

impl<'a> Answer<'a> {
    /// Writes it as an array of strings, whose length tells the variant.
    pub fn write(&self, reply: &mut Reply<'_>) {
        let mut strings = |all: &[&[u8]]| {
            reply.array(all.len());
            all.iter().for_each(|one| reply.bulk(one));
        };
        match self {
            Answer::Outdated => strings(&[]),
            Answer::Stamp(stamp) => strings(&[stamp]),
            Answer::Covers(slots, result) => strings(&[&slots.to_bitmap(), result]),
            Answer::Migrating(Transfer { slots, source, target }, stamp) => {
                strings(&[&slots.to_bitmap(), source.as_bytes(), target.as_bytes(), stamp]);
            }
        }
    }

    /// Reads a whole reply. A part that was skipped has an empty one.
    #[must_use]
    pub fn read(reply: &'a [u8]) -> Option<Answer<'a>> {
        if reply.is_empty() {
            return Some(Answer::Outdated);
        }
        let strings: Vec<&[u8]> =
            elements(reply)?.into_iter().map(string).collect::<Option<_>>()?;
        let set = SlotSet::from_bitmap;
        Some(match strings[..] {
            [] => Answer::Outdated,
            [stamp] => Answer::Stamp(stamp),
            [slots, result] => Answer::Covers(set(slots)?, result),
            [slots, source, target, stamp] => {
                let (source, target) = (NodeId::parse(source)?, NodeId::parse(target)?);
                Answer::Migrating(Transfer { slots: set(slots)?, source, target }, stamp)
            }
            _ => return None,
        })
    }
}

/// What follows a round.
pub(crate) enum Next {
    /// A further round.
    Send(Vec<Part>),
    /// Every slot is covered by one of these results.
    Covered(Vec<Vec<u8>>),
    /// The client gets this error.
    Failed(Vec<u8>),
}

/// The state of such a request between two rounds.
pub struct Gather {
    command: &'static [u8],
    needs: Needs,
    /// The home shard answers for all slots.
    is_unsharded: bool,
    /// The last round has covered further slots.
    has_advanced: bool,
    /// The deadline is the query's own, and not that of `forward-timeout`.
    pub(crate) has_own_timeout: bool,
    words: Vec<Vec<u8>>,
    /// What the parts of the running round have asked, in their order.
    questions: Vec<Question>,
    results: Vec<Vec<u8>>,
}

enum Question {
    Owned(SlotSet),
    /// It has two parts: one for the source, and one for the target.
    Shares(Migration),
    Stamp(Migration),
}

struct Migration {
    transfer: Transfer,
    stamp: Vec<u8>,
    shares: Vec<Vec<u8>>,
}

/// What the answers of one round leave to do.
#[derive(Default)]
struct Remainder {
    questions: Vec<Question>,
    missing: SlotSet,
    is_repeated: bool,
}

impl fmt::Debug for Gather {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Gather with {} results", self.results.len())
    }
}

impl Gather {
    /// The state and the parts of the first round, which are `command` with these words.
    pub(crate) fn begin(
        command: &'static [u8],
        needs: Needs,
        words: Vec<Vec<u8>>,
        (topology, is_unsharded): (&Topology, bool),
    ) -> (Gather, Vec<Part>) {
        let mut gather = Gather {
            command,
            needs,
            is_unsharded,
            has_advanced: false,
            has_own_timeout: false,
            words,
            questions: Vec::new(),
            results: Vec::new(),
        };
        let remainder = Remainder { missing: SlotSet::all(), ..Remainder::default() };
        let parts = gather.next_round(remainder, topology);
        (gather, parts)
    }

    /// Whether the next round gets a new deadline. An invalidation may take any time while it makes progress.
    pub(crate) fn renews_deadline(&self) -> bool {
        self.needs == Needs::Invalidation && self.has_advanced
    }

    /// Takes the replies of a round.
    pub(crate) fn after(&mut self, replies: &[&[u8]], topology: &Topology) -> Next {
        if let Some(failure) = replies.iter().find(|reply| is_error(reply)) {
            return Next::Failed(
                match *failure == UNKNOWN_TASK || failure.starts_with(UNKNOWN_COMMAND) {
                    true => error(
                        "MIXED A primary runs an earlier release of Larder, which lacks this command. Finish the upgrade of the cluster",
                    ),
                    false if self.has_own_timeout && *failure == error(TIMED_OUT) => {
                        error("CLUSTERDOWN Not every shard answered within the query's TIMEOUT")
                    }
                    false => failure.to_vec(),
                },
            );
        }
        let held = self.results.iter().map(Vec::len).chain(replies.iter().map(|it| it.len()));
        if held.sum::<usize>() > RESULT_BYTES_MAX {
            return Next::Failed(error(&format!(
                "ERR The results of all shards exceed {} MiB. Ask for fewer results or fewer fields",
                RESULT_BYTES_MAX / MIB
            )));
        }
        let covered = self.results.len();
        let Some(remainder) = self.take_answers(replies) else {
            return Next::Failed(unexpected());
        };
        self.has_advanced = self.results.len() > covered;
        if !remainder.missing.is_empty() || !remainder.questions.is_empty() {
            return Next::Send(self.next_round(remainder, topology));
        }
        Next::Covered(std::mem::take(&mut self.results))
    }

    /// `None` if an answer does not fit its question.
    fn take_answers(&mut self, replies: &[&[u8]]) -> Option<Remainder> {
        let mut answers = replies.iter().map(|reply| Answer::read(reply));
        let mut rest = Remainder::default();
        for question in std::mem::take(&mut self.questions) {
            match (question, answers.next()??) {
                (Question::Owned(asked), Answer::Covers(slots, result)) => {
                    rest.add_uncovered(&asked, &slots)?;
                    self.results.push(result.to_vec());
                }
                (Question::Owned(asked), Answer::Migrating(transfer, stamp)) => {
                    rest.add_uncovered(&asked, &transfer.slots)?;
                    let stamp = stamp.to_vec();
                    let migration = Migration { transfer, stamp, shares: Vec::new() };
                    rest.questions.push(Question::Shares(migration));
                }
                (Question::Owned(_), Answer::Stamp(_) | Answer::Outdated) => return None,
                (Question::Shares(migration), first) => match (first, answers.next()??) {
                    (Answer::Covers(_, source), Answer::Covers(_, target)) => {
                        let shares = vec![source.to_vec(), target.to_vec()];
                        rest.questions.push(Question::Stamp(Migration { shares, ..migration }));
                    }
                    _ => rest.repeat(&migration.transfer.slots),
                },
                (Question::Stamp(migration), Answer::Stamp(stamp)) if stamp == migration.stamp => {
                    self.results.extend(migration.shares);
                }
                (Question::Stamp(migration), _) => rest.repeat(&migration.transfer.slots),
            }
        }
        Some(rest)
    }

    fn next_round(&mut self, remainder: Remainder, topology: &Topology) -> Vec<Part> {
        let Remainder { mut questions, missing, is_repeated } = remainder;
        let shares: Vec<SlotSet> = match self.is_unsharded {
            true => vec![missing],
            false => topology.slots_by_owner.values().map(|it| it.intersection(&missing)).collect(),
        };
        questions.extend(shares.into_iter().filter(|slots| !slots.is_empty()).map(Question::Owned));
        let mut parts = Vec::new();
        // The routing table of this node may be behind, so the two ends of a migration are addressed by name.
        let part_for =
            |node, step, slots| Part { target: Target::Node(node), ..self.part(step, slots) };
        for question in &questions {
            match question {
                Question::Owned(slots) => parts.push(self.part(Step::Owned, slots)),
                Question::Shares(Migration { transfer, .. }) => {
                    parts.push(part_for(transfer.source, Step::Staying, &transfer.slots));
                    parts.push(part_for(transfer.target, Step::Arrived, &transfer.slots));
                }
                Question::Stamp(Migration { transfer, .. }) => {
                    parts.push(part_for(transfer.source, Step::Stamp, &transfer.slots));
                }
            }
        }
        if is_repeated {
            parts.iter_mut().for_each(|part| part.pause_ms = PAUSE_MS);
        }
        self.questions = questions;
        parts
    }

    /// The part for the owner of the first of these slots.
    fn part(&self, step: Step, slots: &SlotSet) -> Part {
        let Some(first) = slots.iter().next() else { unreachable!("no question is empty") };
        let bitmap = slots.to_bitmap();
        let mut words = vec![self.command, step.word(), &bitmap];
        words.extend(self.words.iter().map(Vec::as_slice));
        let slot = if self.is_unsharded { Slot::HOME } else { first };
        Part { needs: self.needs, ..Part::of_words(Target::Slot(slot), &words) }
    }
}

impl Remainder {
    /// `None` unless the answer is for some of the slots that were asked for. That bounds the number of rounds.
    fn add_uncovered(&mut self, asked: &SlotSet, covered: &SlotSet) -> Option<()> {
        self.missing = self.missing.union(&asked.difference(covered));
        (!covered.is_empty() && covered.difference(asked).is_empty()).then_some(())
    }

    fn repeat(&mut self, slots: &SlotSet) {
        (self.missing, self.is_repeated) = (self.missing.union(slots), true);
    }
}

#[cfg(test)]
mod tests {
    use larder_base::Rng;
    use larder_protocol::{Value, Version};
    use proptest::prelude::*;

    use super::*;

    /// Two nodes that pass slots to each other between any two parts, whole or key by key. Each of the first slots has two keys.
    struct Model {
        rng: Rng,
        owners: [usize; 6],
        /// For a slot that is migrating, the number of its keys that have moved.
        moved: [Option<u8>; 6],
        stamp: u8,
    }

    fn id(node: usize) -> NodeId {
        NodeId::parse(&[[b'a', b'b'][node]; 40]).unwrap()
    }

    impl Model {
        fn change(&mut self) {
            let slot = self.rng.below_usize(self.owners.len());
            match self.moved[slot] {
                None if self.rng.below(2) == 0 => self.moved[slot] = Some(0),
                None | Some(2) => {
                    (self.owners[slot], self.moved[slot]) = (1 - self.owners[slot], None)
                }
                Some(count) => (self.moved[slot], self.stamp) = (Some(count + 1), self.stamp + 1),
            }
        }

        fn owner(&self, slot: usize) -> usize {
            self.owners.get(slot).copied().unwrap_or(0)
        }

        fn keys(&self, node: usize, slots: &SlotSet) -> Vec<u8> {
            let is_here = |key: &u8| {
                let slot = usize::from(key / 2);
                let has_moved = self.moved[slot].is_some_and(|count| key % 2 < count);
                (self.owners[slot] == node) != has_moved
                    && slots.contains(larder_base::Slot::new((key / 2).into()).unwrap())
            };
            (0..12).filter(is_here).collect()
        }

        fn answer(&mut self, part: &Part) -> Vec<u8> {
            let (Value::Array(words), _) = larder_protocol::parse(&part.bytes).unwrap().unwrap()
            else {
                panic!("a part is a command")
            };
            let asked = SlotSet::from_bitmap(words[2].as_bytes().unwrap()).unwrap();
            let first = asked.iter().next().unwrap();
            let node = match part.target {
                Target::Node(node) => usize::from(node == id(1)),
                _ => self.owner(first.index()),
            };
            let is_moving = |slot: usize| self.moved.get(slot).is_some_and(Option::is_some);
            let mut stable = if node == 0 {
                asked.clone()
            } else {
                asked.intersection(&SlotSet::of_range(0..=5))
            };
            for slot in asked
                .iter()
                .take(6)
                .filter(|it| self.owner(it.index()) != node || is_moving(it.index()))
            {
                stable.remove(slot);
            }
            let (own, share) = (self.keys(node, &stable), self.keys(node, &asked));
            let stamp = [id(node).as_bytes()[0], self.stamp];
            let (is_owner, is_migrating) =
                (self.owner(first.index()) == node, is_moving(first.index()));
            let answer = match Step::parse(words[1].as_bytes().unwrap()).unwrap() {
                Step::Owned if !stable.is_empty() => Answer::Covers(stable, &own),
                Step::Owned => {
                    let slots = [first].into_iter().collect();
                    Answer::Migrating(
                        Transfer { slots, source: id(node), target: id(1 - node) },
                        &stamp,
                    )
                }
                Step::Staying if is_owner && is_migrating => Answer::Covers(asked, &share),
                Step::Arrived if is_owner != is_migrating => Answer::Covers(asked, &share),
                Step::Staying | Step::Arrived => Answer::Outdated,
                Step::Stamp => Answer::Stamp(&stamp),
            };
            let mut out = Vec::new();
            answer.write(&mut Reply::new(&mut out, Version::Resp2));
            out
        }
    }

    #[test]
    fn every_key_counts_once_however_slots_move() {
        let mut topology = Topology::default();
        topology.slots_by_owner.insert(Some(id(1)), SlotSet::of_range(0..=2));
        topology.slots_by_owner.insert(Some(id(0)), SlotSet::of_range(3..=16_383));
        for seed in 0..100 {
            let mut model = Model {
                rng: Rng::new(seed),
                owners: [1, 1, 1, 0, 0, 0],
                moved: [None; 6],
                stamp: 0,
            };
            (0..10).for_each(|_| model.change());
            let (mut gather, mut parts) =
                Gather::begin(b"PART", Needs::Search, Vec::new(), (&topology, false));
            let mut keys = loop {
                let mut ask = |part| {
                    model.change();
                    model.answer(part)
                };
                let replies: Vec<Vec<u8>> = parts.iter().map(&mut ask).collect();
                let replies: Vec<&[u8]> = replies.iter().map(Vec::as_slice).collect();
                match gather.after(&replies, &topology) {
                    Next::Send(next) => parts = next,
                    Next::Covered(results) => break results.concat(),
                    Next::Failed(error) => panic!("{}", error.escape_ascii()),
                }
            };
            keys.sort_unstable();
            assert_eq!(keys, Vec::from_iter(0..12), "seed {seed}");
        }
    }

    proptest! {
        #[test]
        fn any_reply_is_read_or_refused(strings in prop::collection::vec(any::<Vec<u8>>(), 0..5)) {
            let mut out = Vec::new();
            larder_protocol::encode_command(&mut out, &strings);
            prop_assert_eq!(Answer::read(&out).is_some(), strings.len() < 2);
        }
    }
}
