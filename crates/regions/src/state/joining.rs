//! The shared keys that a region held before it joined a running group. They have the stamp [`Stamp::OLDEST`], which has settled
//! in the group, so the other regions would take them for deleted. The joining region therefore writes again what the group lacks,
//! and gives up the rest. Those writes are ordinary deltas, so the other regions need not know of this step.

use larder_base::time::Millis;

use super::{Cell, Head, State};
use crate::stamp::Stamp;

impl State {
    /// Whether the key has a value or an expiry time from before the server became a region.
    pub fn has_unstamped_parts(&self) -> bool {
        self.head.dated == Stamp::OLDEST || self.cells.values().any(is_unstamped)
    }

    /// Takes out of a delta what it repeats of the unstamped key with this head. An increment repeats the value that it adds to,
    /// which must not compete with the group's value.
    pub fn omit_unstamped(&mut self, key: &Head) {
        self.head.carried.take_if(|_| key.dated == Stamp::OLDEST);
        for cell in self.cells.values_mut().filter(|cell| is_unstamped(cell)) {
            (cell.stamp, cell.value) = (Stamp::NONE, None);
        }
    }

    /// The delta that adds the unstamped parts of this whole state to the whole state that the `group` has for the key. It changes
    /// no value and no expiry time of the group. `stamp` exceeds the stamps of both.
    pub fn contribution(&self, group: &State, stamp: Stamp, now: Millis) -> Option<State> {
        let Head { kind, dated, deadline, .. } = self.head;
        let is_overruled = match group.has_value() {
            true => group.head.kind != kind,
            false => group.head.floor > Stamp::OLDEST,
        };
        if is_overruled || self.head.due_at().is_some_and(|due| due <= now) {
            return None;
        }
        // The increments that this region has made since it joined are already in the group, but do not make a cell the group's.
        let is_foreign = |name: &Vec<u8>, cell: &Cell| {
            let own = self.cells.get(name);
            let is_own = |it: Stamp| it.region() == stamp.region() && it != Stamp::OLDEST;
            (cell.stamp != Stamp::NONE
                && !(is_own(cell.stamp) && own.is_some_and(|own| own.stamp >= cell.stamp)))
                || cell.shares.iter().any(|share| {
                    !is_own(share.first) || own.is_none_or(|own| own.version_of(share).is_none())
                })
        };
        let is_new = |(name, cell): &(&Vec<u8>, &Cell)| {
            is_unstamped(cell) && group.cells.get(*name).is_none_or(|it| !is_foreign(name, it))
        };
        let shown = |(name, cell): (&Vec<u8>, &Cell)| {
            (name.clone(), cell.visible(kind).map(|value| value.into_owned()))
        };
        let delta = State::writing(stamp, kind, self.cells.iter().filter(is_new).map(shown));
        let keeps_deadline = dated == Stamp::OLDEST
            && !group.cells.iter().any(|(name, cell)| cell.is_live() && is_foreign(name, cell));
        match (delta.cells.is_empty(), keeps_deadline) {
            (true, true) => Some(State::dating(stamp, deadline)),
            (true, false) => None,
            (false, true) => Some(delta.dated(deadline)),
            (false, false) => Some(delta),
        }
    }
}

fn is_unstamped(cell: &Cell) -> bool {
    cell.stamp == Stamp::OLDEST && cell.value.is_some()
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::*;
    use crate::stamp::{Clock, RegionId};
    use crate::state::{Kind, Writer};

    const NOW: Millis = Millis(1_000_000);

    fn fields(rng: &mut Rng, value: &str) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        (0..=rng.below(3))
            .map(|_| (vec![b"abcd"[rng.below_usize(4)]], Some(value.into())))
            .collect()
    }

    fn shown(state: &State, name: &[u8]) -> Option<i64> {
        let value = state.cells.get(name)?.visible(Kind::Hash)?;
        String::from_utf8_lossy(&value).parse().ok()
    }

    #[test]
    fn a_join_adds_what_the_group_lacks_and_changes_nothing_else() {
        let mut rng = Rng::new(1);
        for _ in 0..2000 {
            let clock = Clock::default();
            let stamp = |region| clock.next(NOW, RegionId::new(region).unwrap(), Stamp::NONE);
            let ttl = |rng: &mut Rng, ms| (rng.below(2) == 0).then(|| NOW.saturating_add(ms));
            let mut group = State::default();
            if rng.below(3) > 0 {
                // A rebuilt region meets writes with its own number.
                let made = [Stamp::OLDEST, stamp(0), stamp(1)][rng.below_usize(3)];
                group = State::writing(made, Kind::Hash, fields(&mut rng, "100"));
                group = group.dated(ttl(&mut rng, 9000));
            }
            let mut own = State::writing(Stamp::OLDEST, Kind::Hash, fields(&mut rng, "3"));
            if let Some(deadline) = ttl(&mut rng, 5000) {
                own = own.dated(Some(deadline));
            }
            let (group_before, own_before, step) = (group.clone(), own.clone(), rng.below(2) == 0);
            if step {
                // The region counts after it has joined, and before its comparison.
                let cell = own.cells.get(&b"a"[..]).cloned().unwrap_or_default();
                let writer =
                    Writer { rules: crate::rules::Rules::Third, run: 7, is_complete: false };
                let mut delta = State::counting(stamp(1), writer, Kind::Hash, b"a", cell, 1);
                delta.omit_unstamped(&own.head);
                own.merge(delta.clone());
                group.merge(delta);
            }
            let delta = own.contribution(&group, stamp(1), NOW);
            own.prune(Stamp::OLDEST, &[]);
            own.merge(group.clone());
            for state in [&mut own, &mut group] {
                delta.iter().for_each(|delta| state.merge(delta.clone()));
                for name in [b"a", b"b", b"c", b"d"] {
                    let base = shown(&group_before, name).or(shown(&own_before, name));
                    let is_counted = step && name == b"a";
                    let wanted = if is_counted { Some(base.unwrap_or(0) + 1) } else { base };
                    assert_eq!(shown(state, name), wanted, "{group_before:?} {own_before:?}");
                }
                let source = if group_before.has_value() { &group_before } else { &own_before };
                assert_eq!(state.head.due_at(), source.head.due_at());
            }
        }
    }

    #[test]
    fn a_deletion_another_type_or_an_expiry_leaves_nothing_to_add() {
        let [early, late] = [0, 1].map(|ms| Stamp::at(NOW.saturating_add(ms)));
        let own = State::writing(Stamp::OLDEST, Kind::Set, [(b"m".to_vec(), Some(Vec::new()))]);
        assert!(own.contribution(&State::default(), late, NOW).is_some());
        let text = State::writing(early, Kind::String, [(Vec::new(), Some(b"v".to_vec()))]);
        for group in [State::deletion(early), text] {
            assert_eq!(own.contribution(&group, late, NOW), None);
        }
        assert_eq!(own.dated(Some(NOW)).contribution(&State::default(), late, NOW), None);
    }
}
