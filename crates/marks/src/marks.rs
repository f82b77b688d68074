//! The marks of one source, and the rules by which a follower moves them.
//!
//! A request has three steps: [`Marks::plan`] says what must be deleted, the caller deletes that, and [`Marks::commit`] moves the
//! marks. Other requests may run between the steps, so the last one checks again.

use std::sync::Arc;

use larder_base::{Slot, SlotSet};

use crate::Known;

/// How far a slot's entries have been invalidated.
#[derive(Clone, Debug)]
pub struct Mark {
    /// Positions compare only within one history.
    pub history: u64,
    /// All commits up to here have had their effect.
    pub position: u64,
    /// So have all commits before this time, in milliseconds since 1970.
    pub time: u64,
    /// The names for which that holds.
    pub known: Arc<Known>,
}

impl PartialEq for Mark {
    fn eq(&self, other: &Mark) -> bool {
        let fields = |it: &Mark| (it.history, it.position, it.time, it.known.digest());
        fields(self) == fields(other)
    }
}

/// What a follower says, apart from its tags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advance {
    /// The history of the positions.
    pub history: u64,
    /// The follower could repeat the commits after this position.
    pub oldest: u64,
    /// The tags are those of the commits after this position.
    pub from: u64,
    /// They reach up to this one.
    pub to: u64,
    /// No commit before this time has a later position.
    pub time: u64,
    /// The digest of the names as they were after that time.
    pub digest: u64,
    /// The names themselves, if the follower has sent them.
    pub known: Option<Arc<Known>>,
}

/// What must be invalidated before a mark may move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// The request's tags.
    Tags,
    /// Also the names that differ from these.
    Names(Arc<Known>),
    /// All entries of the source.
    Reset,
}

impl Need {
    /// The tags to invalidate besides those of the request.
    pub fn further_tags<'n>(&'n self, source: &'n [u8], advance: &'n Advance) -> Vec<&'n [u8]> {
        match (self, &advance.known) {
            (Need::Names(old), Some(new)) => old.differences(new).collect(),
            (Need::Reset, _) => vec![source],
            (Need::Tags | Need::Names(_), _) => Vec::new(),
        }
    }
}

/// What a request has achieved in some slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The follower must go on from this position.
    pub lowest: u64,
    /// The follower must send its names.
    pub lacks_names: bool,
    /// Some slots were reset.
    pub has_reset: bool,
}

impl Outcome {
    /// Nothing is left to do up to this position.
    pub fn reaching(lowest: u64) -> Outcome {
        Outcome { lowest, lacks_names: false, has_reset: false }
    }

    /// The outcome for the slots of both.
    #[must_use]
    pub fn and(self, other: Outcome) -> Outcome {
        Outcome {
            lowest: self.lowest.min(other.lowest),
            lacks_names: self.lacks_names || other.lacks_names,
            has_reset: self.has_reset || other.has_reset,
        }
    }
}

/// Slots whose mark has moved.
pub struct Change {
    /// The slots.
    pub slots: SlotSet,
    /// Their mark before.
    pub old: Option<Mark>,
    /// Their mark now.
    pub new: Mark,
}

/// What a request can do to one mark.
enum Step {
    Stay(Outcome),
    Move(Need, Mark),
}

/// The marks of all slots. Slots move together, so there are few different ones.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Marks {
    groups: Vec<(SlotSet, Mark)>,
}

impl Marks {
    /// The different marks, each with its slots.
    pub fn groups(&self) -> &[(SlotSet, Mark)] {
        &self.groups
    }

    /// The mark of a slot.
    pub fn of(&self, slot: Slot) -> Option<&Mark> {
        self.groups.iter().find(|(slots, _)| slots.contains(slot)).map(|(_, mark)| mark)
    }

    /// Divides slots by their marks.
    pub fn within(&self, slots: &SlotSet) -> Vec<(SlotSet, Option<&Mark>)> {
        let mut parts: Vec<_> =
            self.groups.iter().map(|(own, mark)| (own.intersection(slots), Some(mark))).collect();
        let unmarked = parts.iter().fold(slots.clone(), |rest, (part, _)| rest.difference(part));
        parts.push((unmarked, None));
        parts.retain(|(part, _)| !part.is_empty());
        parts
    }

    /// Replaces or removes the marks of some slots.
    pub fn set(&mut self, slots: &SlotSet, mark: Option<Mark>) {
        self.groups.iter_mut().for_each(|(own, _)| *own = own.difference(slots));
        match (self.groups.iter_mut().find(|(_, own)| Some(own) == mark.as_ref()), mark) {
            (Some((own, _)), _) => *own = own.union(slots),
            (None, mark) => self.groups.extend(mark.map(|mark| (slots.clone(), mark))),
        }
        self.groups.retain(|(own, _)| !own.is_empty());
    }

    /// Some of the slots, usually all, and what must be invalidated in them.
    pub fn plan(&self, slots: &SlotSet, advance: &Advance) -> (SlotSet, Need) {
        let mut needs =
            self.within(slots).into_iter().map(|(part, mark)| match step(mark, advance) {
                Step::Stay(_) => (part, Need::Tags),
                Step::Move(need, _) => (part, need),
            });
        let (first, need) = needs.next().unwrap_or((SlotSet::new(), Need::Tags));
        let alike = needs.filter(|(_, other)| *other == need);
        (alike.fold(first, |all, (part, _)| all.union(&part)), need)
    }

    /// Moves the marks of slots in which `done` has been invalidated, if that is enough.
    pub fn commit(
        &mut self,
        slots: &SlotSet,
        advance: &Advance,
        done: &Need,
    ) -> (Outcome, Vec<Change>) {
        let (mut outcome, mut changes) = (Outcome::reaching(advance.to), Vec::new());
        for (slots, old) in self.within(slots) {
            outcome = outcome.and(match step(old, advance) {
                Step::Stay(outcome) => outcome,
                Step::Move(need, new) if need == Need::Tags || need == *done => {
                    changes.push(Change { slots, old: old.cloned(), new });
                    Outcome { has_reset: need == Need::Reset, ..Outcome::reaching(advance.to) }
                }
                Step::Move(..) => Outcome::reaching(advance.from),
            });
        }
        changes.iter().for_each(|it| self.set(&it.slots, Some(it.new.clone())));
        (outcome, changes)
    }
}

fn step(mark: Option<&Mark>, advance: &Advance) -> Step {
    let &Advance { history, oldest, from, to, time, digest, .. } = advance;
    let lacks_names = Step::Stay(Outcome { lacks_names: true, ..Outcome::reaching(from) });
    let Some(mark) = mark.filter(|it| it.history == history && it.position >= oldest) else {
        let new = |known| Step::Move(Need::Reset, Mark { history, position: to, time, known });
        return advance.known.clone().map_or(lacks_names, new);
    };
    if mark.position < from || (to <= mark.position && time <= mark.time) {
        return Step::Stay(Outcome::reaching(mark.position));
    }
    let (position, time) = (mark.position.max(to), mark.time.max(time));
    // The tags were derived from the sender's names. So a request that moves the mark brings its names, even if they are older.
    let (need, known) = match &advance.known {
        _ if digest == mark.known.digest() => (Need::Tags, &mark.known),
        Some(known) => (Need::Names(Arc::clone(&mark.known)), known),
        None => return lacks_names,
    };
    Step::Move(need, Mark { history, position, time, known: Arc::clone(known) })
}
