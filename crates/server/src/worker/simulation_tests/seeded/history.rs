//! What the clients of a seeded run have sent and heard, and the data that must follow from it.
//! Every write appends a unique, rising number to a list, so the lists show what ran and when.

use std::collections::{BTreeMap, BTreeSet};

use super::TAGS;
use crate::worker::simulation_tests::world::{SERVER, World};

pub const JOBS: &str = "{a}jobs";

/// What a client may believe of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It runs at most once.
    Unknown,
    /// It runs even if its client leaves.
    Certain,
    /// It has made its list this long.
    Acknowledged(usize),
    Refused,
}

#[derive(Default)]
pub struct History {
    /// The list and the fate of each write. Its index is the number that it appends.
    pub writes: Vec<(String, Fate)>,
    /// The jobs that consumers have received.
    pub delivered: Vec<usize>,
    /// The pops that were under way when a link broke, as it does in a crash. Each may lose a job.
    pub broken_pops: usize,
}

impl History {
    pub fn check(&self, world: &mut World, has_blocked_consumer: bool) {
        let client = world.connect(SERVER);
        let mut read = |name: &str| -> Vec<usize> {
            world.write(client, &format!("LRANGE {name} 0 -1"));
            world.read(client).array().iter().map(|it| it.number()).collect()
        };
        let names: BTreeSet<&str> = self.writes.iter().map(|(list, _)| list.as_str()).collect();
        let mut lists = BTreeMap::new();
        for name in names {
            let mut numbers = read(name);
            if name == JOBS {
                assert!(
                    numbers.is_empty() || !has_blocked_consumer,
                    "a consumer starves beside {numbers:?}"
                );
                numbers.extend(&self.delivered);
                numbers.extend(TAGS.iter().flat_map(|tag| read(&format!("{{{tag}}}active"))));
                numbers.sort_unstable();
            }
            assert!(
                numbers.is_sorted_by(|a, b| a < b),
                "a write ran twice or late: {name} {numbers:?}"
            );
            lists.insert(name, numbers);
        }
        world.hang_up(client);
        let mut vanished = Vec::new();
        for (number, (name, fate)) in self.writes.iter().enumerate() {
            let length = lists[name.as_str()].binary_search(&number).ok().map(|at| at + 1);
            match fate {
                Fate::Unknown => {}
                Fate::Refused => assert_eq!(length, None, "write {number} was refused, but ran"),
                _ if name == JOBS => vanished.extend(length.is_none().then_some(number)),
                Fate::Certain => assert!(length.is_some(), "write {number} was dropped"),
                Fate::Acknowledged(told) => assert_eq!(length, Some(*told), "write {number}"),
            }
        }
        assert!(vanished.len() <= self.broken_pops, "the jobs {vanished:?} have vanished");
    }
}
