//! Random writes. Each must show the result that a plain server would give.

use std::collections::BTreeMap;

use larder_base::number::{parse_f64, parse_i64};
use larder_base::time::Millis;

use super::server::{BOARD, COUNTER, Key, PAGE, SESSION};
use super::world::World;
use crate::rules::Rules;
use crate::{Head, Kind, Role, Stamp, State, Writer};

/// A key that is written once and deleted once, so that only old backups hold it.
const DOOMED: &[u8] = b"s5";
pub const SHARED: [&[u8]; 10] =
    [b"s0", b"s1", b"s2", b"s{a}3", b"s{a}4", DOOMED, COUNTER, BOARD, SESSION, PAGE];
/// So many of the shared keys get random writes.
const RANDOM_KEYS: usize = 5;
pub const CACHED: [&[u8]; 3] = [b"i0", b"i1", b"i{a}2"];

/// What clients see of a key, apart from its expiry time.
pub type Visible = Option<(Kind, BTreeMap<Key, Vec<u8>>)>;

pub fn visible(state: &State) -> Visible {
    let kind = state.head.kind;
    let cells = state.cells.iter();
    let values = cells.filter_map(|(name, cell)| Some((name.clone(), cell.visible(kind)?.into())));
    state.has_value().then(|| (kind, values.collect()))
}

impl World {
    pub fn write_some(&mut self) -> Result<(), String> {
        for _ in 0..self.rng.below(4) {
            // The later keys are written rarely, so that their writes settle.
            let choices = 1 + self.rng.below_usize(RANDOM_KEYS);
            let key = SHARED[self.rng.below_usize(choices)];
            let at = self.random_owner(key);
            self.write_shared(at, key)?;
            if self.is_lossy && self.chance(120) {
                // A new primary that writes at once can repeat the stamp of a write that was sent.
                self.network.step(&mut self.servers, self.now, &mut self.rng)?;
                self.fail_over(at);
                self.write_shared(at, key)?;
            }
        }
        let key = CACHED[self.rng.below_usize(CACHED.len())];
        let at = self.random_owner(key);
        let server = &mut self.servers[at];
        if self.rng.below(12) != 0 {
            server.data.cached.entry(key.to_vec()).or_insert(self.now);
            return Ok(());
        }
        let head = server.data.states.get(key).map(|state| state.head).unwrap_or_default();
        server.record(key, &State::invalidation(server.stamp(head.made), None));
        server.data.cached.remove(key);
        // Right after a failover, a lost deletion with a higher stamp can hide this one.
        if self.now.since(server.lost_at) > 2000 {
            server.data.invalidated.insert(key.to_vec(), self.now);
        }
        self.log(format_args!("server {at} invalidates {}", key.escape_ascii()));
        Ok(())
    }

    pub fn write_doomed(&mut self, step: u32) {
        let at = self.random_owner(DOOMED);
        let server = &self.servers[at];
        let head = server.data.states.get(DOOMED).map(|state| state.head).unwrap_or_default();
        let stamp = server.stamp(head.made);
        let written = State::writing(stamp, Kind::String, [(Vec::new(), Some(b"1".to_vec()))]);
        let delta = if step == 0 { written.replacing(None) } else { State::deletion(stamp) };
        self.commit(at, DOOMED, delta, None);
    }

    /// Deletes the keys whose expiry no other region can have extended any more.
    pub fn expire_due(&mut self, at: usize) {
        for key in SHARED {
            let server = &self.servers[at];
            self.expire_by(at, key, server.now.min(server.mark(key).have.time()));
        }
    }

    fn expire_by(&mut self, at: usize, key: &[u8], time: Millis) {
        let server = &self.servers[at];
        let state = server.data.states.get(key).filter(|state| state.has_value());
        if let Some(State { head, .. }) = state
            && head.due_at().is_some_and(|deadline| deadline <= time)
        {
            self.commit(at, key, State::expiry(server.stamp(head.made), head), None);
        }
    }

    pub fn random_owner(&mut self, key: &[u8]) -> usize {
        let owners = self.owners(key);
        owners[self.rng.below_usize(owners.len())]
    }

    fn write_shared(&mut self, at: usize, key: &[u8]) -> Result<(), String> {
        self.expire_by(at, key, self.servers[at].now);
        let server = &self.servers[at];
        let before = server.data.states.get(key).cloned().unwrap_or_default();
        let (stamp, now, shown) = (server.stamp(before.head.made), server.now, visible(&before));
        let writer = server.writer(key);
        let mut deadline = before.head.due_at().filter(|_| shown.is_some());
        let later = now.saturating_add(self.rng.below(6000).cast_signed() + 1);
        let number = self.rng.below(9).to_string().into_bytes();
        let (delta, expected) = match self.rng.below(14) {
            0 => (State::deletion(stamp), None),
            1 if shown.is_some() => (State::expiry(stamp, &before.head), None),
            2 if shown.is_some() => {
                deadline = (!self.chance(3)).then_some(later);
                (State::dating(stamp, deadline), shown.clone())
            }
            3 | 4 => {
                deadline = self.chance(3).then_some(later);
                let delta =
                    State::writing(stamp, Kind::String, [(Vec::new(), Some(number.clone()))]);
                (delta.replacing(deadline), Some((Kind::String, [(Vec::new(), number)].into())))
            }
            _ => self.write_member((stamp, writer), &before, number),
        };
        let delta = if shown.is_some() { delta.carrying(&before.head, writer) } else { delta };
        let is_creation = shown.is_none() && expected.is_some();
        self.commit(at, key, delta, is_creation.then_some(&before.head));
        let after = &self.servers[at].data.states[key];
        if visible(after) != expected || (expected.is_some() && after.head.due_at() != deadline) {
            return Err(format!("a write to {before:?} gives {after:?}, not {expected:?}"));
        }
        Ok(())
    }

    /// A delta for one member or counter, and what it should lead to.
    fn write_member(
        &mut self,
        (stamp, writer): (Stamp, Writer),
        before: &State,
        number: Vec<u8>,
    ) -> (State, Visible) {
        let kinds = [Kind::String, Kind::Hash, Kind::Set, Kind::SortedSet, Kind::HyperLogLog];
        let (kind, mut values) =
            visible(before).unwrap_or((kinds[self.rng.below_usize(kinds.len())], BTreeMap::new()));
        let name = match kind {
            Kind::String | Kind::HyperLogLog => Vec::new(),
            _ => vec![b'x' + u8::try_from(self.rng.below(3)).unwrap()],
        };
        let cell = before.cells.get(&name).filter(|_| before.head.kind == kind);
        let (cell, old) = (cell.cloned().unwrap_or_default(), values.remove(&name));
        let set = |value: Option<Vec<u8>>| {
            (State::writing(stamp, kind, [(name.clone(), value.clone())]), value)
        };
        let offer = self.random_offer(writer, kind, old.as_deref(), &number);
        let (delta, new) = match (kind, self.rng.below(3)) {
            _ if offer.is_some() => {
                let (role, value) = offer.unwrap();
                let offered = State::offering(stamp, writer, (kind, role), &name, cell, &value);
                offered
                    .map_or_else(|| set(Some(value.clone())), |delta| (delta, Some(value.clone())))
            }
            (Kind::HyperLogLog, index) => {
                let (index, value) = (u8::try_from(index).unwrap(), number[0] - b'0' + 1);
                let old = old.unwrap_or_default();
                let mut registers: BTreeMap<u8, u8> =
                    old.chunks(3).map(|it| (it[1], it[2])).collect();
                registers.insert(index, value.max(registers.get(&index).copied().unwrap_or(0)));
                let list = registers.into_iter().flat_map(|(index, value)| [0, index, value]);
                (
                    State::raising(stamp, writer, cell, [(index.into(), value)].into_iter()),
                    Some(list.collect()),
                )
            }
            (Kind::String, _) | (Kind::Hash, 0) if writer.rules == Rules::Third => {
                let step = if self.chance(2) { 0.5 } else { 2.0 };
                let sum = (old.map_or(0.0, |old| parse_f64(&old).unwrap()) + step).to_string();
                let delta = State::incrementing(stamp, writer, kind, &name, cell, sum.as_bytes());
                (delta.unwrap_or_else(|| set(Some(sum.clone().into())).0), Some(sum.into()))
            }
            (Kind::String, _) | (Kind::Hash, 0)
                if cell.has_fractions(kind)
                    || old.as_ref().is_some_and(|it| parse_i64(it).is_none()) =>
            {
                set(Some(number))
            }
            (Kind::String, _) | (Kind::Hash, 0) => {
                let sum = old.map_or(0, |old| parse_i64(&old).unwrap()) + 2;
                (
                    State::counting(stamp, writer, kind, &name, cell, 2),
                    Some(sum.to_string().into_bytes()),
                )
            }
            (Kind::SortedSet, 0) => {
                let sum = old.map_or(0.0, |old| f64::from_le_bytes(old.try_into().unwrap())) + 0.5;
                (
                    State::scoring(stamp, writer, &name, cell, 0.5).unwrap(),
                    Some(sum.to_le_bytes().to_vec()),
                )
            }
            (_, 1) if writer.rules == Rules::Third && old.is_some() => {
                (State::removing_seen(stamp, &before.head, [(name.clone(), cell)].into()), None)
            }
            (_, 1) => set(None),
            (Kind::SortedSet, _) => set(Some(f64::from(number[0]).to_le_bytes().to_vec())),
            (Kind::Set, _) => set(Some(Vec::new())),
            _ => set(Some(number)),
        };
        values.extend(new.map(|value| (name, value)));
        (delta, (!values.is_empty()).then_some((kind, values)))
    }

    /// Sometimes, a conditional write whose condition holds.
    fn random_offer(
        &mut self,
        writer: Writer,
        kind: Kind,
        old: Option<&[u8]>,
        number: &[u8],
    ) -> Option<(Role, Vec<u8>)> {
        if writer.rules == Rules::First || self.chance(2) {
            return None;
        }
        let score = |step: f64| {
            let old = old.map_or(0.0, |old| f64::from_le_bytes(old.try_into().unwrap()));
            (old + step * f64::from(number[0])).to_le_bytes().to_vec()
        };
        match (kind, old, self.rng.below(3)) {
            (Kind::String | Kind::Hash, None, _) => Some((Role::Initial, number.to_vec())),
            (Kind::SortedSet, None, 0) => Some((Role::Initial, score(1.0))),
            (Kind::SortedSet, _, 1) => Some((Role::AtMost, score(-1.0))),
            (Kind::SortedSet, _, _) => Some((Role::AtLeast, score(1.0))),
            _ => None,
        }
    }

    /// `created_over` is the head of a key without a value, if the delta creates it.
    pub fn commit(&mut self, at: usize, key: &[u8], delta: State, created_over: Option<&Head>) {
        self.log(format_args!("server {at} writes {}: {delta:?}", key.escape_ascii()));
        let server = &mut self.servers[at];
        let with_floor = |settled| match created_over {
            Some(head) => delta.clone().creating(head, settled),
            None => delta.clone(),
        };
        server.record(key, &with_floor(server.mark(key).settled));
        server.data.written.entry(key.to_vec()).or_default().merge(with_floor(Stamp::NONE));
        self.history.entry(key.to_vec()).or_default().push(with_floor(Stamp::NONE));
    }
}
