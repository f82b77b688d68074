//! Moves slots between the primaries of a cluster, step by step or whole.

use larder_base::Slot;
use larder_testing::{ClusterSetup, Server, Setup, until};

/// A hash tag for the keys of each of three shards.
pub const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];

/// Three primaries without replicas. No node is ever considered failed, so a paused one keeps its slots.
pub fn three_shards() -> ClusterSetup {
    Setup::subject().option("cluster-node-timeout", 600_000).cluster(3, 0)
}

pub fn slot_of(key: &str) -> usize {
    Slot::of_key(key.as_bytes()).index()
}

/// Whether a node considers itself the primary of a slot.
pub fn owns(server: &Server, slot: usize) -> bool {
    let id = server.id();
    server.ask("CLUSTER SLOTS").array().iter().any(|range| {
        (range[0].number::<usize>()..=range[1].number()).contains(&slot) && range[2][2] == id
    })
}

/// A slot that is being migrated.
pub struct SlotMove<'s> {
    slot: usize,
    from: &'s Server,
    to: &'s Server,
}

impl<'s> SlotMove<'s> {
    pub fn begin(slot: usize, from: &'s Server, to: &'s Server) -> Self {
        to.ask(format!("CLUSTER SETSLOT {slot} IMPORTING {}", from.id()));
        from.ask(format!("CLUSTER SETSLOT {slot} MIGRATING {}", to.id()));
        Self { slot, from, to }
    }

    pub fn move_key(&self, key: &str) {
        assert_eq!(
            self.from.ask(format!("MIGRATE 127.0.0.1 {} {key} 0 60000", self.to.port)),
            "OK"
        );
    }

    /// Moves the remaining keys, and hands the slot over.
    pub fn finish(self) {
        let Self { slot, from, to } = self;
        let port = to.port.to_string();
        let migrate = ["MIGRATE", "127.0.0.1", &port, "", "0", "60000", "KEYS"].map(String::from);
        until("the slot is empty", || {
            let keys = from.ask(format!("CLUSTER GETKEYSINSLOT {slot} 10")).texts();
            if !keys.is_empty() {
                from.ask([&migrate[..], &keys].concat());
            }
            keys.is_empty()
        });
        // The target comes first, so that the slot has an owner at every moment.
        for server in [to, from] {
            server.ask(format!("CLUSTER SETSLOT {slot} NODE {}", to.id()));
        }
    }
}
