//! The deltas of one command on shared keys: what must be noted before its handler runs, and what is recorded afterwards.

use std::sync::atomic::Ordering;

use larder_base::Slot;
use larder_base::number::parse_f64;
use larder_commands::{Args, Context, hyperloglog};
use larder_regions::{Cell, Cells, Head, Kind, Malformed, Mode, Role, Stamp, State, Writer};
use larder_store::{Deadline, Text, View};
use smallvec::SmallVec;

use super::rules::Rule;
use crate::Engine;
use crate::regions::{Effect, KeyState, values};

/// A command that is about to write to shared keys, by any rule but [`Rule::Replace`].
pub struct SharedWrite<'r> {
    rule: Rule,
    args: Args<'r>,
    keys: SmallVec<[(&'r [u8], Before); 1]>,
}

/// What the handler overwrites and the delta needs.
#[derive(Default)]
struct Before {
    existed: bool,
    /// The cell that is counted in.
    cell: Cell,
    /// The values of the named members, the string of a HyperLogLog, or the string or document that is edited.
    values: Vec<Option<Vec<u8>>>,
    /// The cells of the members that are written under a condition, or that were popped.
    cells: Cells,
}

/// The stamp of a write, and what else its delta depends on.
#[derive(Clone, Copy)]
struct Occasion<'h> {
    stamp: Stamp,
    /// The head before the write.
    head: &'h Head,
    writer: Writer,
}

impl<'r> SharedWrite<'r> {
    pub fn prepare(
        engine: &Engine,
        context: &mut Context<'_>,
        args: Args<'r>,
        mut rule: Rule,
        shared: &[&'r [u8]],
        hidden: &[&[u8]],
    ) -> Result<SharedWrite<'r>, Malformed> {
        if let Rule::Members { is_unconditional, .. } = &mut rule {
            // Removals of absent members are not refused when memory is full, so they must add nothing then.
            *is_unconditional &= !engine.regions.refuses_tombstones.load(Ordering::Relaxed);
        }
        let mut write = SharedWrite { rule, args, keys: SmallVec::new() };
        for key in shared {
            // A write to a hidden key starts from nothing.
            let before =
                if hidden.contains(key) { Before::default() } else { write.note(context, key)? };
            write.keys.push((*key, before));
        }
        if let Rule::Pop = rule {
            context.keys.events.removed_members = Some(Vec::new());
        }
        Ok(write)
    }

    /// Stores and journals the deltas. `has_changed` says whether the handler changed any key. It has left the `hidden` keys alone.
    pub fn finish(
        mut self,
        engine: &Engine,
        context: &mut Context<'_>,
        has_changed: bool,
        hidden: &[&[u8]],
    ) -> Result<(), Malformed> {
        let removed = match self.rule {
            Rule::Pop => {
                let removed = context.keys.events.removed_members.take().unwrap_or_default();
                assert!(!has_changed || !removed.is_empty(), "the store lists what was removed");
                removed
            }
            _ => Vec::new(),
        };
        let is_unconditional = matches!(
            self.rule,
            Rule::Delete | Rule::DeleteString | Rule::Members { is_unconditional: true, .. }
        );
        if !has_changed && !is_unconditional {
            return Ok(());
        }
        // A stamp is a change that save points wait for.
        context.keys.tally.dirty += u64::from(!has_changed);
        let now = context.keys.now();
        for (key, mut before) in std::mem::take(&mut self.keys) {
            if hidden.contains(&key) {
                self.remove_from_hidden(engine, context, key)?;
                continue;
            }
            let mut state = KeyState::lock(&mut context.keys, key, Mode::Shared);
            // A key that the handler has just created is not older than the group, although it has no shadow yet.
            let head = if before.existed {
                state.head()?
            } else {
                state.stored_head()?.unwrap_or_default()
            };
            let mut known = State { head, ..State::default() };
            let stamp = engine.regions.stamp(now, &known.head);
            if let Rule::Date = self.rule
                && !known.head.kind.has_members()
            {
                // The shadow of a string is written as a whole.
                known = state.read()?;
            }
            if let Rule::Raise = self.rule
                && known.head.kind == Kind::HyperLogLog
            {
                before.cell = state.cell(&known.head, b"")?;
            }
            if let Some((_, name)) = self.counted().filter(|_| !before.cell.is_blank()) {
                known.cells.insert(name.to_vec(), before.cell.clone());
            }
            known.cells.extend(before.cells.clone());
            for name in removed.iter().filter(|it| *it.key == *key).flat_map(|it| &it.members) {
                before.cells.insert(name.to_vec(), state.cell(&known.head, name)?);
            }
            let (existed, mark) = (before.existed, engine.regions.mark(Slot::of_key(key).get()));
            let occasion =
                Occasion { stamp, head: &known.head, writer: engine.regions.writer(mark) };
            let Some(mut delta) = self.delta(state.keys(), key, occasion, before) else {
                continue;
            };
            if existed {
                delta = delta.carrying(&known.head, occasion.writer);
            } else if delta.has_value() {
                delta = delta.creating(&known.head, mark.settled);
            }
            if mark.is_joining() {
                delta.omit_unstamped(&known.head);
            }
            delta.head.exposed = engine.regions.exposed(context.settings, key, &known.head);
            Effect::Own(&delta).requests(key, |words| context.effects.replicate_as(words));
            state.record_own(known, delta);
        }
        Ok(())
    }

    /// A removal of named members travels even if they are absent. So it also applies to a hidden key, which may return.
    fn remove_from_hidden(
        &self,
        engine: &Engine,
        context: &mut Context<'_>,
        key: &[u8],
    ) -> Result<(), Malformed> {
        let Rule::Members { kind, names, is_unconditional: true } = self.rule else {
            return Ok(());
        };
        let now = context.keys.now();
        let mut state = KeyState::lock(&mut context.keys, key, Mode::Shared);
        let head = state.head()?;
        if head.kind != kind {
            return Ok(());
        }
        let removals = self.names(names).map(|name| (name.to_vec(), None));
        let delta = State::writing(engine.regions.stamp(now, &head), kind, removals);
        Effect::Own(&delta).requests(key, |words| context.effects.replicate_as(words));
        state.replay_own(delta)
    }

    /// The type and the name of the cell whose share the command changes.
    fn counted(&self) -> Option<(Kind, &'r [u8])> {
        match self.rule {
            Rule::Count(Kind::Hash) => Some((Kind::Hash, self.args.at(2))),
            Rule::Count(kind) => Some((kind, b"")),
            Rule::Score(at) => Some((Kind::SortedSet, self.args.at(at + 1))),
            Rule::Raise => Some((Kind::HyperLogLog, b"")),
            Rule::Create => Some((Kind::String, b"")),
            _ => None,
        }
    }

    fn names(&self, (first, step): (usize, usize)) -> impl Iterator<Item = &'r [u8]> + use<'r> {
        self.args.from(first).iter().step_by(step).copied()
    }

    fn note(&self, context: &mut Context<'_>, key: &[u8]) -> Result<Before, Malformed> {
        let keys = &mut context.keys;
        let existed = matches!(self.rule, Rule::Delete | Rule::DeleteString) || keys.contains(key);
        let mut before = Before { existed, ..Before::default() };
        match (self.rule, self.counted()) {
            (Rule::Members { kind, names, is_unconditional: false }, _) => {
                before.values =
                    self.names(names).map(|it| values::one(keys, key, kind, it)).collect();
            }
            (Rule::Offer { kind, names, .. }, _) => {
                let mut state = KeyState::lock(keys, key, Mode::Shared);
                let head = state.head()?;
                for name in self.names(names).filter(|_| head.kind == kind) {
                    before.cells.insert(name.to_vec(), state.cell(&head, name)?);
                }
            }
            // The handler leaves an existing key alone, so its value need not be read.
            (Rule::Create, _) if existed => {}
            (Rule::Edit { is_unconditional: false }, _) => {
                before.values.push(keys.record(key).and_then(values::whole).map(|it| it.1));
            }
            (Rule::Raise, _) => before.values.push(values::one(keys, key, Kind::String, b"")),
            (_, Some((kind, name))) => {
                let mut state = KeyState::lock(keys, key, Mode::Shared);
                let head = state.head()?;
                if head.kind == kind {
                    before.cell = state.cell(&head, name)?;
                }
            }
            (_, None) => {}
        }
        Ok(before)
    }

    /// The delta for one key; `None` if the command has left that key alone.
    fn delta(
        &self,
        keys: &mut View<'_>,
        key: &[u8],
        Occasion { stamp, head, writer }: Occasion<'_>,
        before: Before,
    ) -> Option<State> {
        let now = keys.now();
        let record = keys.record(key);
        let written = |kind: Kind, name: &[u8]| {
            (name.to_vec(), record.and_then(|record| values::of(record, kind, name, now)))
        };
        let delta = match (self.rule, self.counted()) {
            (Rule::Members { kind, names, is_unconditional }, _) => {
                let mut old = before.values.into_iter();
                let cells = self.names(names).map(|name| written(kind, name));
                let cells =
                    cells.filter(|(_, new)| is_unconditional || old.next().flatten() != *new);
                State::writing(stamp, kind, cells)
            }
            (Rule::Offer { kind, names, role }, _) => {
                let mut delta = State::writing(stamp, kind, []);
                for (name, value) in self.names(names).map(|name| written(kind, name)) {
                    let cell = before.cells.get(&name).cloned().unwrap_or_default();
                    let Some(value) =
                        value.filter(|new| cell.visible(kind).as_deref() != Some(new))
                    else {
                        continue;
                    };
                    let offer = State::offering(stamp, writer, (kind, role), &name, cell, &value);
                    let plain = || State::writing(stamp, kind, [(name, Some(value))]);
                    delta.cells.extend(offer.unwrap_or_else(plain).cells);
                }
                delta
            }
            (Rule::Create, Some((kind, name))) => {
                let (value, deadline) =
                    (written(kind, name).1, record.and_then(|it| it.deadline()));
                let how = (kind, Role::Initial);
                match value
                    .and_then(|it| State::offering(stamp, writer, how, name, before.cell, &it))
                {
                    Some(delta) if deadline.is_some() => delta.dated(deadline),
                    Some(delta) => delta,
                    None => replacement(keys, key, stamp),
                }
            }
            (Rule::Edit { .. }, _) => return edit(keys, key, stamp, head, &before),
            (Rule::Pop, _) => State::removing_seen(stamp, head, before.cells),
            (Rule::Count(_), Some((kind, name))) => {
                let cell = written(kind, name);
                let new = cell.1.as_deref().unwrap_or_default();
                let delta = State::incrementing(stamp, writer, kind, name, before.cell, new);
                delta.unwrap_or_else(|| State::writing(stamp, kind, [cell]))
            }
            (Rule::Score(at), Some((kind, name))) => {
                let step = parse_f64(self.args.at(at));
                let shared =
                    step.and_then(|step| State::scoring(stamp, writer, name, before.cell, step));
                shared.unwrap_or_else(|| State::writing(stamp, kind, [written(kind, name)]))
            }
            (Rule::Raise, _) => {
                let is_new = head.kind != Kind::HyperLogLog;
                let old = before.values.into_iter().flatten().next().filter(|_| !is_new);
                let new = written(Kind::String, b"").1;
                let raised = raised_registers(old.as_deref(), new.as_deref());
                match raised.map(|it| State::raising(stamp, writer, before.cell, it.into_iter())) {
                    Some(delta) => delta,
                    None => replacement(keys, key, stamp),
                }
            }
            (Rule::Date, _) => {
                let deadline = keys.deadline(key);
                return Some(
                    deadline.map_or(State::deletion(stamp), |it| State::dating(stamp, it)),
                );
            }
            _ => return Some(replacement(keys, key, stamp)),
        };
        (!delta.cells.is_empty()).then_some(delta)
    }
}

/// Stores and journals the delta of a handler that has replaced a key. Nothing needs to be noted before such a handler runs.
pub fn record_replacement(
    engine: &Engine,
    context: &mut Context<'_>,
    key: &[u8],
) -> Result<(), Malformed> {
    let now = context.keys.now();
    let mut state = KeyState::lock(&mut context.keys, key, Mode::Shared);
    let exposed = |head: &Head| engine.regions.exposed(context.settings, key, head);
    let stamp = |head: &Head| {
        let is_plain = head.exposed == Stamp::NONE && exposed(head) == Stamp::NONE;
        is_plain.then(|| engine.regions.stamp(now, head))
    };
    if let Some(delta) = state.record_own_string(stamp)? {
        context.effects.replicate_as(&Effect::own_request(key, &delta));
        return Ok(());
    }
    let head = state.head()?;
    let is_mergeable = state.keys().record(key).is_none_or(|it| values::kind_of(it).is_some());
    let mut delta = replacement(state.keys(), key, engine.regions.stamp(now, &head));
    delta.head.exposed = exposed(&head);
    Effect::Own(&delta).requests(key, |words| context.effects.replicate_as(words));
    state.record_own(State { head, ..State::default() }, delta);
    // The rules refuse such a command. If they miss one, its key is deleted everywhere, and the client must not get OK.
    if is_mergeable { Ok(()) } else { Err(Malformed) }
}

/// The delta of a command that has edited a string or a document; `None` if that is as it was. It raises no floor, which would
/// kill a concurrent change of the expiry time.
fn edit(
    keys: &mut View<'_>,
    key: &[u8],
    stamp: Stamp,
    head: &Head,
    before: &Before,
) -> Option<State> {
    let (record, deadline) = (keys.record(key), head.due_at().filter(|_| before.existed));
    if record.is_none() && !before.existed {
        return None;
    }
    let plain = record.filter(|it| it.deadline() == deadline && it.note().is_none());
    let Some((kind, value)) = plain.and_then(values::whole) else {
        return Some(replacement(keys, key, stamp));
    };
    let is_same = before.values.first().is_some_and(|old| old.as_ref() == Some(&value));
    (!is_same).then(|| State::writing(stamp, kind, [(Vec::new(), Some(value))]))
}

/// The delta that replaces a key with what it holds now.
fn replacement(keys: &mut View<'_>, key: &[u8], stamp: Stamp) -> State {
    let Some(record) = keys.record(key) else { return State::deletion(stamp) };
    let Some(kind) = values::kind_of(record) else {
        keys.remove(key);
        return State::deletion(stamp);
    };
    let delta = State::writing(stamp, kind, values::all(record)).replacing(record.deadline());
    if let Some(text) = record.note().and(record.text_value()).map(Text::to_vec) {
        // The flags of a memcached item that was renamed or restored here would not reach the other regions.
        let deadline = record.deadline().map_or(Deadline::None, Deadline::At);
        keys.remove(key);
        keys.set_string(key, &text, deadline);
    }
    delta
}

/// The registers that are greater in `new`; `None` if either string is damaged.
fn raised_registers(old: Option<&[u8]>, new: Option<&[u8]>) -> Option<Vec<(u16, u8)>> {
    let old = old.map_or(Some(Box::default()), hyperloglog::registers_of)?;
    let new = hyperloglog::registers_of(new?)?;
    let old = old.iter().copied().chain(std::iter::repeat(0));
    let pairs = (0..).zip(new.iter().copied()).zip(old);
    Some(pairs.filter_map(|((index, new), old)| (new > old).then_some((index, new))).collect())
}
