//! The writes of a rate limiter, a leaderboard and a session under the second rules, and what each of them is promised.

use larder_base::time::Millis;

use super::server::{BOARD, COUNTER, SESSION};
use super::world::World;
use crate::rules::Rules;
use crate::{Kind, Role, State};

impl World {
    pub fn follow_recipes(&mut self) -> Result<(), String> {
        let key = [COUNTER, BOARD, SESSION][self.rng.below_usize(3)];
        let (at, choice) = (self.random_owner(key), self.rng.below(4));
        let server = &self.servers[at];
        if server.rules == Rules::First {
            return Ok(());
        }
        let before = server.data.states.get(key).cloned().unwrap_or_default();
        let (stamp, writer) = (server.stamp(before.head.made), server.writer(key));
        let cell = before.cells.get(&b""[..]).cloned().unwrap_or_default();
        let plain =
            |kind, value: &[u8]| State::writing(stamp, kind, [(vec![], Some(value.into()))]);
        let delta = match key {
            COUNTER if before.has_value() => {
                State::counting(stamp, writer, Kind::String, b"", cell, 1)
            }
            COUNTER => {
                State::offering(stamp, writer, (Kind::String, Role::Initial), b"", cell, b"0")
                    .unwrap_or_else(|| plain(Kind::String, b"0").replacing(None))
            }
            BOARD => {
                let score = cell.score() + f64::from(1 << (2 * choice));
                let how = (Kind::SortedSet, Role::AtLeast);
                State::offering(stamp, writer, how, b"", cell, &score.to_le_bytes()).unwrap()
            }
            _ if !before.has_value() => plain(Kind::Hash, b"new").dated(Some(Millis::MAX)),
            _ if choice == 0 => State::deletion(stamp),
            _ => plain(Kind::Hash, b"changed").carrying(&before.head, writer),
        };
        let is_creation = !before.has_value();
        self.commit(at, key, delta, is_creation.then_some(&before.head));
        let sessions = self.servers.iter().filter_map(|server| server.data.states.get(SESSION));
        match { sessions }.find(|it| it.has_value() && it.head.due_at().is_none()) {
            Some(state) if !self.is_lossy => Err(format!("a session has lost its TTL: {state:?}")),
            _ => Ok(()),
        }
    }
}
