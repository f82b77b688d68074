//! Reports a view's removals and misses to the [history of keys](crate::key_history).
//!
//! An expiry or an eviction is recorded at once. A view does not know its client, so the removals of its commands wait until its
//! caller signs them. Those that nobody signs are not recorded, such as the removals that a replica repeats.

use smallvec::SmallVec;

use super::View;
use crate::key_history::{Cause, Reason, Signature};
use crate::keyspace::DbIndex;

struct Removed {
    db: DbIndex,
    hash: u64,
    reason: Reason,
    command: u32,
}

/// The removals of commands that are not recorded yet.
#[derive(Default)]
pub(super) struct Unsigned {
    /// The number of the running command.
    command: usize,
    removals: SmallVec<[Removed; 1]>,
}

impl View<'_> {
    /// Names the command that runs from now on, by its position in the table of commands.
    #[inline(always)]
    pub fn set_command(&mut self, number: usize) {
        self.unsigned.command = number;
    }

    /// Whether removals wait for [`sign_removals`](Self::sign_removals).
    #[inline(always)]
    pub fn has_unsigned_removals(&self) -> bool {
        !self.unsigned.removals.is_empty()
    }

    /// Records the removals of the commands so far, or drops them without a signature. Call it while their slots are locked.
    #[inline(never)]
    pub fn sign_removals(&mut self, signature: Option<Signature>) {
        if let Some(signature) = signature {
            let history = self.keyspace.history();
            for Removed { db, hash, reason, command } in &self.unsigned.removals {
                let command = (*reason, *command as usize);
                history.record_signed((*db, *hash), command, signature, self.now);
            }
        }
        self.unsigned.removals.clear();
    }

    /// Counts a read that found a key without a value that it could use.
    pub fn count_as_miss(&mut self, key: &[u8], cause: Cause) {
        self.tally.hits -= 1;
        self.tally.misses += 1;
        if self.is_recorded() && !self.no_touch {
            self.keyspace.history().count_miss(self.db, self.locate(key).hash, key, Some(cause));
        }
    }

    /// Nothing in the shadow database is a client's key.
    #[inline(always)]
    pub(super) fn is_recorded(&self) -> bool {
        self.keyspace.history().is_on() && usize::from(self.db.0) < self.keyspace.databases()
    }

    /// `key` is the name of the removed key, which decides whether it was kept.
    #[inline(always)]
    pub(super) fn note_removal(&mut self, hash: u64, key: &[u8], reason: Reason) {
        if !self.is_recorded() {
            return;
        }
        let (db, history) = (self.db, self.keyspace.history());
        match reason {
            Reason::Evicted => history.record(db, hash, reason, false, self.now),
            // A replica repeats the expiry of fields as a command.
            Reason::FieldsExpired if self.repeats() => {}
            Reason::Expired | Reason::FieldsExpired | Reason::Damaged => {
                let is_kept = self.settings.kept.as_ref().is_some_and(|kept| kept.has(db.0, key));
                history.record(db, hash, reason, is_kept, self.now);
            }
            _ => {
                let command = u32::try_from(self.unsigned.command).unwrap_or(u32::MAX);
                self.unsigned.removals.push(Removed { db, hash, reason, command });
            }
        }
    }

    /// A look that leaves no trace, such as that of the key browser or of TYPE, is no miss that anybody could cure.
    #[inline(always)]
    pub(super) fn note_miss(&self, hash: u64, key: &[u8]) {
        if self.is_recorded() && !self.no_touch {
            self.keyspace.note_miss(self.db, hash, key);
        }
    }
}
