//! Faults that tests ask for (DEBUG): which messages get lost, and whether their links break with them.

use crate::membership::event::Fault;

/// What is going wrong.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Faults {
    lost: Option<i64>,
    /// With a message that is lost its link breaks.
    pub(super) closes: bool,
    pub(super) no_reconnection: bool,
    pub(super) no_random_pings: bool,
}

impl Faults {
    /// Begins one that lasts, or ends it.
    pub(in crate::membership) fn begin(&mut self, fault: &Fault) {
        match fault {
            Fault::Lose(kind) => self.lost = (*kind != -1).then_some(*kind),
            Fault::CloseOnLoss(closes) => self.closes = *closes,
            Fault::NoReconnection(on) => self.no_reconnection = *on,
            Fault::NoRandomPings(on) => self.no_random_pings = *on,
            Fault::Cut { .. } => {}
        }
    }

    /// Whether messages with the number of this kind are lost.
    pub(super) fn lose(self, kind: u16) -> bool {
        self.lost.is_some_and(|lost| lost == -2 || lost == i64::from(kind))
    }
}
