//! When a primary closes its forwarding clients because the cluster has grown. The load balancer then spreads them over all
//! primaries. It must never know sockets or the clock.
//!
//! The balancer picks a primary at random, which may be this one again. So only closing all clients spreads them evenly. That
//! happens once, after the last new shard has its slots, and only if the cluster has grown by enough to matter.

use larder_base::time::Millis;

use super::course::{Facts, Orders, POP_PAUSE_MS, Role, Scope};

/// The balancer has had so many checks to find the new primaries.
const CALM_INTERVALS: i64 = 5;

/// The state of the spreading.
#[derive(Default)]
pub(super) struct Spread {
    /// The number of shards over which the present clients were spread.
    shards: usize,
    /// Since when the cluster has been larger than that, and no tool has changed it.
    grown: Option<Millis>,
    begun: Option<Millis>,
}

impl Spread {
    /// Whether the clients that are connected now are to be closed. That holds once for each growth.
    pub fn begins(&mut self, facts: Facts, now: Millis) -> bool {
        let interval =
            facts.interval_ms.filter(|_| facts.role == Some(Role::Owner) && self.shards > 0);
        let Some(interval) = interval.filter(|_| facts.has_clients && facts.shards >= self.shards)
        else {
            (self.shards, self.grown) = (facts.shards, None);
            return false;
        };
        let has_grown = 4 * facts.shards >= 5 * self.shards && !facts.is_changing && !facts.is_down;
        self.grown = has_grown.then(|| self.grown.unwrap_or(now));
        let is_due = self.begun.is_none()
            && self.grown.is_some_and(|at| now.since(at) >= CALM_INTERVALS * interval);
        if is_due {
            *self = Spread { shards: facts.shards, grown: None, begun: Some(now) };
        }
        is_due
    }

    /// What it demands while some of those clients are left. The port stays open.
    pub fn orders(&mut self, has_earlier_clients: bool, now: Millis) -> Orders {
        self.begun = self.begun.filter(|_| has_earlier_clients);
        self.begun.map_or_else(Orders::default, |at| Orders {
            closed_ports: Scope::Nothing,
            closed_clients: if now.since(at) < POP_PAUSE_MS {
                Scope::Nothing
            } else {
                Scope::Earlier
            },
            pauses_pops: true,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which the clients are closed, for the number of shards in each second and whether a tool is running.
    fn beginnings(interval_ms: Option<i64>, seconds: &[(usize, bool)]) -> Vec<i64> {
        let mut spread = Spread::default();
        let begins = (0..).zip(seconds).filter(|(second, (shards, is_changing))| {
            let facts = Facts {
                role: Some(Role::Owner),
                has_clients: true,
                interval_ms,
                shards: *shards,
                is_changing: *is_changing,
                ..Facts::default()
            };
            assert_eq!(spread.orders(false, Millis(second * 1000)), Orders::default());
            spread.begins(facts, Millis(second * 1000))
        });
        begins.map(|(second, _)| second).collect()
    }

    #[test]
    fn clients_move_once_after_the_last_new_shard_and_not_for_a_small_growth() {
        let growth =
            [vec![(1, false)], vec![(2, true); 9], vec![(3, true)], vec![(3, false); 20]].concat();
        assert_eq!(beginnings(Some(500), &growth), [14]);
        assert!(beginnings(None, &growth).is_empty());
        let slowly =
            [[(9, false); 9], [(10, false); 9], [(11, false); 9], [(12, false); 9]].concat();
        assert_eq!(beginnings(Some(500), &slowly), [30]);
    }
}
