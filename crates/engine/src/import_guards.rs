//! Guards that keep an import from overwriting what clients write. The connections of one import are the members of a guard. Once
//! it is armed, the first write of another client to one of its keys trips it, and all later writes of its members are refused.
//!
//! Both happen under the lock of the key, so no member's write to a key can follow a client's. A guard never refuses a client,
//! and is neither saved nor replicated. An armed guard outlasts its members until it trips, so that an import which was killed
//! can find out whether the keys are still its own.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use larder_base::glob;
use larder_commands::rules::Touches;
use larder_commands::{Access, CommandError, Flags};
use larder_store::DbIndex;
use parking_lot::RwLock;

use crate::request::Request;
use crate::restrictions::{Restriction, Restrictions};

/// Each write is matched against the patterns of all armed guards.
const GUARDS_MAX: usize = 16;
/// A guard without members ends after so many writes to other keys, because it slows each of them a little.
const UNATTENDED_WRITES_MAX: u64 = 10_000_000;
const REFUSED: &str =
    "GUARDED Another client has written to a key of this import, so the import may write no more";

/// The keys of a guard.
#[derive(Default)]
pub struct Scope {
    /// `None`: all databases.
    pub db: Option<DbIndex>,
    /// A key must match one of these patterns, unless there are none.
    pub matching: Vec<Vec<u8>>,
    /// A key must match none of these.
    pub excluded: Vec<Vec<u8>>,
}

/// How far a guard is. It never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardState {
    /// It has no keys yet.
    Idle,
    /// It waits for the write of a client.
    Armed,
    /// It refuses the writes of its members.
    Tripped,
}

/// All guards of a server.
#[derive(Default)]
pub struct ImportGuards(RwLock<Vec<Guard>>);

#[derive(Default)]
struct Guard {
    name: Vec<u8>,
    members: BTreeSet<u64>,
    scope: Option<Scope>,
    is_tripped: AtomicBool,
    /// The writes that it has checked since its last member left.
    unattended_writes: AtomicU64,
}

impl ImportGuards {
    /// Makes a client a member of a guard, and arms that if a scope is given. An armed guard keeps its first scope.
    ///
    /// # Errors
    /// The client belongs to another guard, or there are too many.
    pub fn join(
        &self,
        client: u64,
        name: &[u8],
        scope: Option<Scope>,
        restrictions: &Restrictions,
    ) -> Result<GuardState, CommandError> {
        let mut guards = self.0.write();
        if guards.iter().any(|guard| guard.name != name && guard.members.contains(&client)) {
            return Err(CommandError::text(
                "ERR This connection has joined another import guard. Open a new connection",
            ));
        }
        let is_new = guards.iter().all(|guard| guard.name != name);
        if is_new
            && guards.len() == GUARDS_MAX
            && let Some(oldest) = guards.iter().position(|guard| guard.members.is_empty())
        {
            guards.remove(oldest);
        }
        if is_new && guards.len() < GUARDS_MAX {
            guards.push(Guard { name: name.to_vec(), ..Guard::default() });
        }
        let Some(guard) = guards.iter_mut().find(|guard| guard.name == name) else {
            return Err(CommandError::text(
                "ERR There are too many import guards. End another import first",
            ));
        };
        guard.members.insert(client);
        *guard.unattended_writes.get_mut() = 0;
        guard.scope = guard.scope.take().or(scope);
        if guard.scope.is_none() {
            return Ok(GuardState::Idle);
        }
        restrictions.set(Restriction::ImportGuard, true);
        Ok(if guard.is_tripped() { GuardState::Tripped } else { GuardState::Armed })
    }

    /// Whether an import or a restore is connected.
    pub fn has_members(&self) -> bool {
        self.0.read().iter().any(|guard| !guard.members.is_empty())
    }

    /// Forgets a client whose connection has ended.
    pub fn leave(&self, client: u64, restrictions: &Restrictions) {
        if self.0.read().iter().any(|guard| guard.members.contains(&client)) {
            let mut guards = self.0.write();
            for guard in guards.iter_mut() {
                guard.members.remove(&client);
            }
            remove_ended(&mut guards, restrictions);
        }
    }

    /// Notes a write that is no data command: of a locked key, or with `None` of a whole database.
    pub fn note_write(&self, db: DbIndex, key: Option<&[u8]>) {
        self.0.read().iter().for_each(|guard| guard.note_write(Some(db), key));
    }

    /// Checks a write command whose keys are locked. It counts even if it will change nothing, as does the DEL of an absent key.
    #[cold]
    pub(crate) fn admit(
        &self,
        client: u64,
        db: DbIndex,
        request: &Request<'_>,
        restrictions: &Restrictions,
    ) -> Result<(), CommandError> {
        let (guards, command) = (self.0.read(), request.entry.command);
        if guards.iter().any(|guard| guard.is_tripped() && guard.members.contains(&client)) {
            return Err(CommandError::text(REFUSED));
        } else if command.flags.has(Flags::ASKING) {
            // The key only moves here from another node.
            return Ok(());
        }
        let may_leave_db =
            matches!(command.rules.touches, Touches::TargetDatabase | Touches::OptionalDatabase);
        for guard in guards.iter().filter(|guard| !guard.members.contains(&client)) {
            for key in request.keys.iter().filter(|key| key.access.has(Access::WRITE)) {
                guard.note_write((!may_leave_db).then_some(db), Some(key.name));
            }
            if guard.members.is_empty() {
                guard.unattended_writes.fetch_add(1, Ordering::Relaxed);
            }
        }
        if guards.iter().any(Guard::has_ended) {
            drop(guards);
            remove_ended(&mut self.0.write(), restrictions);
        }
        Ok(())
    }
}

fn remove_ended(guards: &mut Vec<Guard>, restrictions: &Restrictions) {
    guards.retain(|guard| !guard.has_ended());
    restrictions.set(Restriction::ImportGuard, guards.iter().any(|guard| guard.scope.is_some()));
}

impl Guard {
    fn has_ended(&self) -> bool {
        self.members.is_empty()
            && (self.scope.is_none()
                || self.is_tripped()
                || self.unattended_writes.load(Ordering::Relaxed) >= UNATTENDED_WRITES_MAX)
    }

    fn is_tripped(&self) -> bool {
        self.is_tripped.load(Ordering::Acquire)
    }

    /// `None` stands for any database or key.
    fn note_write(&self, db: Option<DbIndex>, key: Option<&[u8]>) {
        let Some(scope) = self.scope.as_ref().filter(|_| !self.is_tripped()) else { return };
        let has_name = |key| {
            let fits = |pattern: &Vec<u8>| glob::matches(pattern, key);
            (scope.matching.is_empty() || scope.matching.iter().any(fits))
                && !scope.excluded.iter().any(fits)
        };
        if scope.db.zip(db).is_none_or(|(own, used)| own == used) && key.is_none_or(has_name) {
            self.is_tripped.store(true, Ordering::Release);
        }
    }
}
