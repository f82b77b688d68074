//! The subscriptions that each worker reports to other nodes, and their changes since its last report. It knows no node.

use std::collections::BTreeMap;

use super::{PubSub, Space, Subscriber, Subscription};

/// The number of subscribers that each name of a space has gained or lost.
type Changes = BTreeMap<(usize, Vec<u8>), i64>;

/// The reported subscriptions that began on one worker.
#[derive(Default)]
pub(super) struct Home {
    count: i64,
    /// `None` while the worker reports to no node.
    changes: Option<Changes>,
}

impl Subscription {
    /// A relay stands for a client of another node, and the owner of a shard channel has a relay for each forwarding client.
    fn is_reported(self, space: usize) -> bool {
        match self.kind {
            Subscriber::Direct => true,
            Subscriber::Forwarding => space != Space::Shard as usize,
            Subscriber::Relay => false,
        }
    }
}

pub(super) fn note(
    homes: &mut Vec<Home>,
    subscription: Subscription,
    (space, name): (Space, &[u8]),
    difference: i64,
) {
    let at = usize::from(subscription.home);
    if homes.len() <= at {
        homes.resize_with(at + 1, Home::default);
    }
    let Some(home) = homes.get_mut(at).filter(|_| subscription.is_reported(space as usize)) else {
        return;
    };
    home.count += difference;
    if let Some(changes) = &mut home.changes {
        let key = (space as usize, name.to_vec());
        let sum = changes.remove(&key).unwrap_or(0) + difference;
        changes.extend((sum != 0).then_some((key, sum)));
    }
}

impl PubSub {
    /// Whether a worker has subscriptions to report.
    pub fn has_reported(&self, worker: usize) -> bool {
        self.homes.get(worker).is_some_and(|home| home.count > 0)
    }

    /// All of them: the space, the name and the count.
    pub fn reported(&self, worker: usize) -> Vec<(usize, &[u8], i64)> {
        let mut all = Vec::new();
        for (space, names) in self.spaces.iter().enumerate() {
            for (name, listeners) in names {
                let own = listeners.iter().filter(|(_, it)| usize::from(it.home) == worker);
                let count: i64 = own.map(|(_, it)| i64::from(it.is_reported(space))).sum();
                all.extend((count > 0).then_some((space, name.as_slice(), count)));
            }
        }
        all
    }

    /// Their changes since the last call. Further ones are recorded from now on.
    pub fn take_changes(&mut self, worker: usize) -> Changes {
        let home = self.homes.get_mut(worker);
        home.and_then(|home| home.changes.replace(Changes::new())).unwrap_or_default()
    }

    /// No further changes are recorded for a worker.
    pub fn end_changes(&mut self, worker: usize) {
        if let Some(home) = self.homes.get_mut(worker) {
            home.changes = None;
        }
    }
}
