//! The subscribers of one channel or pattern. All subscribers of an application come and go together, so neither may cost more
//! where there are many.

use smallvec::SmallVec;

/// A run is split in two when it gets longer than this.
const RUN_MAX: usize = 64;

/// A map that is sorted by address. It is a list of short runs, so one with few entries is a single small allocation.
pub(super) struct Listeners<A, V> {
    /// None is empty.
    runs: SmallVec<[Vec<(A, V)>; 1]>,
}

impl<A, V> Default for Listeners<A, V> {
    fn default() -> Self {
        Listeners { runs: SmallVec::new() }
    }
}

impl<A: Ord + Copy, V: Copy> Listeners<A, V> {
    pub fn len(&self) -> usize {
        self.runs.iter().map(Vec::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (A, V)> {
        self.runs.iter().flatten().copied()
    }

    /// The index of the run in which an address is or belongs.
    fn run_of(&self, address: A) -> usize {
        let begun = self.runs.partition_point(|run| run.first().is_some_and(|it| it.0 <= address));
        begun.saturating_sub(1)
    }

    pub fn insert(&mut self, address: A, value: V) {
        let at = self.run_of(address);
        let Some(run) = self.runs.get_mut(at) else {
            return self.runs.push(vec![(address, value)]);
        };
        run.insert(run.partition_point(|it| it.0 <= address), (address, value));
        if run.len() > RUN_MAX {
            let rest = run.split_off(RUN_MAX / 2);
            self.runs.insert(at + 1, rest);
        }
    }

    pub fn remove(&mut self, address: A) -> Option<V> {
        let at = self.run_of(address);
        let run = self.runs.get_mut(at)?;
        let (_, value) = run.remove(run.binary_search_by_key(&address, |it| it.0).ok()?);
        if run.is_empty() {
            self.runs.remove(at);
        }
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use larder_base::rng::Rng;

    use super::*;

    #[test]
    fn it_is_a_sorted_map_while_it_grows_and_shrinks() {
        let (mut listeners, mut model, mut rng) =
            (Listeners::default(), BTreeMap::new(), Rng::new(1));
        for step in 0..20_000 {
            let address = rng.below(500);
            if step < 8000 && rng.below(3) > 0 && !model.contains_key(&address) {
                listeners.insert(address, step);
                model.insert(address, step);
            } else if step >= 2000 {
                assert_eq!(listeners.remove(address), model.remove(&address));
            }
            assert_eq!((listeners.len(), listeners.is_empty()), (model.len(), model.is_empty()));
            assert!(
                step % 50 != 0
                    || listeners.iter().eq(model.iter().map(|(address, it)| (*address, *it)))
            );
        }
        assert!(listeners.is_empty());
    }
}
