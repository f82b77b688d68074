//! What must hold once all faults have ended.

use super::server::PAGE;
use super::workload::{CACHED, SHARED, visible};
use super::world::World;
use crate::State;

fn merged<'a>(deltas: impl Iterator<Item = &'a State>) -> State {
    let mut state = State::default();
    deltas.for_each(|delta| state.merge(delta.clone()));
    state
}

impl World {
    /// The regions are equal, and have collected all tombstones.
    pub fn check_quiet(&self) -> Result<(), String> {
        for key in SHARED.into_iter().chain(CACHED) {
            let (name, states) = (key.escape_ascii(), self.states(key));
            let shown = |state: &State| visible(state).map(|value| (value, state.head.due_at()));
            if states.iter().any(|state| shown(state) != shown(&states[0])) {
                return Err(format!("the regions differ in {name}: {states:?}"));
            }
            let has_tombstone = |state: &&State| match state.has_value() {
                true => state.cells.values().any(|cell| !cell.is_live()),
                false => **state != State::default(),
            };
            if let Some(state) = states.iter().find(has_tombstone) {
                return Err(format!("{name} keeps a tombstone: {state:?}"));
            }
        }
        Ok(())
    }

    pub fn check(&self) -> Result<(), String> {
        // A page without a TTL outlives a concurrent one that was evicted, unlike in a copy that keeps all tombstones.
        SHARED.into_iter().filter(|key| *key != PAGE).try_for_each(|key| self.check_shared(key))?;
        for key in CACHED {
            let owners = || self.owners(key).into_iter().map(|at| &self.servers[at].data);
            let deleted = owners().filter_map(|data| data.invalidated.get(key)).max();
            if owners().filter_map(|data| data.cached.get(key)).any(|fill| Some(fill) < deleted) {
                return Err(format!("{} is stale since {deleted:?}", key.escape_ascii()));
            }
        }
        let mut founders =
            self.servers.iter().filter(|it| !self.latecomers.contains(&it.settings.own_name));
        if !self.is_lossy && founders.any(|server| server.stale_repairs > 0) {
            return Err("a tombstone was collected before every region had it".to_owned());
        }
        Ok(())
    }

    fn check_shared(&self, key: &[u8]) -> Result<(), String> {
        let (name, state) = (key.escape_ascii(), &self.states(key)[0]);
        let history = self.history.get(key).map(Vec::as_slice).unwrap_or_default();
        for part in history.windows(4) {
            if merged(part.iter()) != merged(part.iter().rev()) {
                return Err(format!("the order of these writes to {name} matters: {part:?}"));
            }
        }
        let complete = merged(history.iter());
        if !self.is_lossy && visible(state) != visible(&complete) {
            return Err(format!("{name} is {state:?}, and without collecting {complete:?}"));
        }
        // A write counts unless its own region has lost it.
        let owners = self.owners(key);
        let kept = merged(owners.iter().filter_map(|at| self.servers[*at].data.written.get(key)));
        for (member, cell) in &state.cells {
            let removed = kept.cells.get(member).map(|it| it.stamp).unwrap_or_default();
            let oldest =
                cell.value.as_ref().map(|_| cell.stamp).or(cell.shares.first().map(|it| it.first));
            if oldest.is_some_and(|stamp| stamp < kept.head.floor.max(removed)) {
                return Err(format!("a deleted value of {name} is back: {state:?} after {kept:?}"));
            }
        }
        for (member, cell) in complete.cells.iter().filter(|(_, cell)| cell.value.is_some()) {
            let has = |state: &State| {
                state
                    .cells
                    .get(member)
                    .is_some_and(|it| (it.stamp, &it.value) == (cell.stamp, &cell.value))
            };
            if has(&kept) && !has(state) {
                return Err(format!("{name} has lost {cell:?}: {state:?}"));
            }
        }
        Ok(())
    }

    fn states(&self, key: &[u8]) -> Vec<State> {
        let state = |at: usize| self.servers[at].data.states.get(key).cloned().unwrap_or_default();
        self.owners(key).into_iter().map(state).collect()
    }
}
