//! The table of a worker's connections. It notes which parts were borrowed for a change, so that the totals for INFO take a look
//! only at those, and idle connections cost nothing.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};

use super::ClientSlot;
use crate::telemetry::reports::Clients;

/// The positions that share their totals.
const BLOCK: usize = 32;

/// Connections by position.
#[derive(Default)]
pub struct ClientTable {
    slots: Vec<ClientSlot>,
    /// The totals of each block, unless it may have changed since they were taken.
    totals: Vec<Cell<Option<Clients>>>,
}

impl ClientTable {
    /// Adds an empty position, and returns it.
    pub(super) fn grow(&mut self) -> usize {
        self.slots.push(ClientSlot::default());
        self.totals.resize_with(self.slots.len().div_ceil(BLOCK), Cell::default);
        self.slots.len() - 1
    }

    /// One position, to be changed.
    #[inline]
    pub fn get_mut(&mut self, at: usize) -> Option<&mut ClientSlot> {
        *self.totals.get_mut(at / BLOCK)?.get_mut() = None;
        self.slots.get_mut(at)
    }

    /// The totals over all connections. Another thread may end a wait, and then posts a message: with `has_mail`, the blocked
    /// clients are therefore counted again.
    pub fn totals(&self, has_mail: bool) -> Clients {
        let mut sum = Clients::default();
        for (slots, kept) in self.slots.chunks(BLOCK).zip(&self.totals) {
            let valid = kept.get().filter(|totals| !has_mail || totals.blocked == 0);
            sum.add(&valid.unwrap_or_else(|| {
                let mut totals = Clients::default();
                for client in slots.iter().filter_map(|slot| slot.client.as_deref()) {
                    totals.count(client.view());
                    client.session.report_requests();
                }
                kept.set(Some(totals));
                totals
            }));
        }
        sum
    }
}

impl Deref for ClientTable {
    type Target = [ClientSlot];

    #[inline]
    fn deref(&self) -> &[ClientSlot] {
        &self.slots
    }
}

impl DerefMut for ClientTable {
    fn deref_mut(&mut self) -> &mut [ClientSlot] {
        self.totals.fill(Cell::new(None));
        &mut self.slots
    }
}

#[cfg(test)]
mod tests {
    use larder_base::time::Millis;

    use super::*;
    use crate::client::connection::Client;
    use crate::node::client_slots::WorkerState;

    #[test]
    fn the_totals_follow_every_way_to_change_a_client() {
        let mut state = WorkerState::default();
        let add = |_| state.add_client(Box::new(Client::unconnected(Millis(0))));
        let tokens: Vec<u64> = (0..=BLOCK).map(add).collect();
        let counts = |state: &WorkerState| {
            let Clients { connected, pubsub, .. } = state.clients.totals(false);
            (connected, pubsub)
        };
        let subscribe = |client: &mut Client| _ = client.session.subscriptions[0].insert(b"news");
        assert_eq!(counts(&state), (BLOCK + 1, 0));
        subscribe(state.client(tokens[BLOCK]).unwrap());
        assert_eq!(counts(&state), (BLOCK + 1, 1));
        state.remove(tokens[0]);
        assert_eq!(counts(&state), (BLOCK, 1));
        state.clients.iter_mut().filter_map(|slot| slot.client.as_deref_mut()).for_each(subscribe);
        assert_eq!(counts(&state), (BLOCK, BLOCK));
    }
}
