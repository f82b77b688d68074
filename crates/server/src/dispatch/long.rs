//! How a request leaves the event loop. It locks its slots as every request does, and estimates its cost before its first change. If
//! it is long, it leaves the slots locked and returns [`Retry::Long`]. A thread of the scheduler runs it again from there.

use std::num::NonZeroU64;

use larder_base::Slot;
use larder_commands::cost::{Estimate, LONG_NANOS};
use larder_commands::rules::Special;
use larder_store::view::Stored;
use larder_store::{INLINE_TEXT_MAX, Keyspace, View};

use super::outcome::Retry;
use super::runner::Call;
use crate::client::flow::Wait;
use crate::client::session::{Handover, Place, Running, Session};
use crate::request::Request;
use crate::scheduler::Scheduler;
use crate::scheduler::queues::Resource;
use crate::server::Server;
use crate::system::cpu_stopwatch;

/// About the time that listing one key takes.
pub const KEY_NANOS: usize = 250;
/// A command that holds so many slots soon stops every busy client, wherever it runs. It counts as short, because moving it and its
/// locks to another thread would about double their wait.
const WIDE_SLOTS: usize = Slot::COUNT / 4;
/// Beyond these limits it moves all the same, so that the worker answers probes and the scheduler bounds the memory of results.
const WIDE_NANOS_MAX: usize = 50_000_000;
const WIDE_BYTES_MAX: usize = 8 << 20;

/// Whether a request leaves the event loop, with the slots of this view.
#[inline]
pub(super) fn leaves(
    scheduler: &Scheduler,
    running: &mut Running,
    view: &mut View<'_>,
    estimate: impl FnOnce(&View<'_>) -> Estimate,
) -> bool {
    if running.place != Place::EventLoop || !scheduler.reorders() {
        return false;
    }
    let estimate = estimate(view);
    running.timed_as = running.timed_as.or(estimate.uncertain.and_then(NonZeroU64::new));
    if running.timed_as.is_some() {
        cpu_stopwatch::start();
    }
    let is_long = scheduler.is_long(estimate);
    if is_long {
        running.handover =
            Some(Box::new(Handover { slots: view.hand_over(), bytes: estimate.bytes }));
    }
    is_long
}

/// The cost of a data command that may leave large values out of its reply.
#[inline]
pub(super) fn estimate(request: &Request<'_>, view: &View<'_>, omits_values: bool) -> Estimate {
    /// A walk holds a key's name twice, and all names may match.
    const KEY_BYTES: usize = 64;
    let mut estimate = request.estimate(view);
    if request.entry.command.rules.has(Special::Walks) {
        estimate.bytes = view.keyspace().len(view.db()).saturating_mul(KEY_BYTES);
    } else if view.slot_count() >= WIDE_SLOTS
        && estimate.nanos <= WIDE_NANOS_MAX
        && estimate.bytes <= WIDE_BYTES_MAX
    {
        estimate.nanos = 0;
    } else if estimate.nanos >= LONG_NANOS && estimate.bytes >= INLINE_TEXT_MAX && omits_values {
        // The bytes stay, because a request that is still long copies its values on the other thread.
        estimate.nanos = nanos_without_large_values(request, view);
    }
    estimate
}

#[cold]
fn nanos_without_large_values(request: &Request<'_>, view: &View<'_>) -> usize {
    /// The size of a string inside a record includes the record's head and key.
    const RECORD_HEAD_MAX: usize = 128;
    let (cost, args) = (&request.entry.cost, request.args);
    let of_arguments = cost.of_arguments(args);
    if of_arguments.nanos >= LONG_NANOS {
        return of_arguments.nanos;
    }
    let copied = request.keys.iter().map(|key| match view.contents(key.name, key.at) {
        Stored::Bytes(len) if len > INLINE_TEXT_MAX + key.name.len() + RECORD_HEAD_MAX => {
            Stored::Bytes(0)
        }
        stored => stored,
    });
    of_arguments.plus(cost.of_values(args, copied)).nanos
}

/// Unlocks the slots of a long request that has not used them.
pub fn release(keyspace: &Keyspace, running: &mut Running) {
    running.timed_as = None;
    if let Some(handover) = running.handover.take() {
        handover.slots.release(keyspace);
    }
}

/// Whether KEYS walks the slots as a long request. With few keys and one serving worker, the exclusive section is quicker.
pub(super) fn walks(server: &Server, session: &Session) -> bool {
    let scheduler = &server.node.scheduler;
    let nanos = server.node.engine.keyspace.len(session.db).saturating_mul(KEY_NANOS);
    session.running.place == Place::EventLoop
        && scheduler.reorders()
        && (scheduler.is_long(Estimate { nanos, ..Estimate::default() })
            || server.spread.width() > 1
            || scheduler.has_long_work())
}

impl Call<'_, '_, '_> {
    /// Whether the command leaves the event loop with the slots of this view. It must then return without a reply.
    pub fn leaves(
        &mut self,
        view: &mut View<'_>,
        estimate: impl FnOnce(&View<'_>) -> Estimate,
    ) -> bool {
        let scheduler = &self.runner.server.node.scheduler;
        let leaves =
            self.can_leave() && leaves(scheduler, &mut self.session.running, view, estimate);
        if leaves {
            self.retry = Some(Retry::Long);
        }
        leaves
    }

    /// The same for a command that holds no slot.
    pub fn leaves_without_slots(&mut self, nanos: usize) -> bool {
        let estimate = Estimate { nanos, ..Estimate::default() };
        let leaves = self.can_leave() && self.runner.server.node.scheduler.is_long(estimate);
        if leaves {
            self.retry = Some(Retry::Long);
        }
        leaves
    }

    /// Whether a slot is free in all databases, for a command that is about to count or list its keys. If not, the command must return
    /// without a reply, and parks.
    pub fn finds_free(&mut self, slot: Slot) -> bool {
        let keyspace = &self.runner.server.node.engine.keyspace;
        let is_held = |db: &_| self.can_leave() && !keyspace.is_free_soon(*db, slot.get());
        let Some(db) = keyspace.stored_databases().find(is_held) else { return true };
        self.retry = Some(Retry::After(Wait::For(Resource::Slot(db, slot.get()))));
        false
    }

    /// Whether the command runs by itself on an event loop, and may return [`Retry::Long`].
    pub fn can_leave(&self) -> bool {
        self.session.running.place == Place::EventLoop && self.others.is_none() && !self.in_exec
    }

    /// The cost of a kind of script, which is usually taken for short until a run has shown otherwise. This run will count too.
    pub fn estimate_by_history(&mut self, kind: u64) -> Estimate {
        self.session.running.timed_as = NonZeroU64::new(kind);
        let scheduler = &self.runner.server.node.scheduler;
        // On a stand-in, another long script would delay the reply of the first.
        let is_risky = || scheduler.rules().has_script_outside_pool();
        let is_long = scheduler.history.was_long(kind).unwrap_or_else(is_risky);
        Estimate {
            nanos: if is_long { usize::MAX } else { 0 },
            bytes: scheduler.history.bytes(kind),
            uncertain: None,
        }
    }
}
