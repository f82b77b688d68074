//! Membership of a cluster, failure detection, slot ownership and failover, as one state machine without I/O. It speaks the
//! bus protocol of Redis 7 and Valkey 8/9, and real nodes of both are fellow members.
//!
//! # Subjects
//!
//! | Folder | Question |
//! |---|---|
//! | `detection` | Which nodes are alive, and may this one serve? |
//! | `election` | Which replica takes the place of its primary, and when? |
//! | `restart` | Whose data is current after a restart? |
//! | `slots` | Which shard owns a slot, and how does it move? |
//! | `joining` | Which nodes are members, and which shard does each serve? |
//! | `keepers` | What does the roster decide, while keepers are on? |
//!
//! Each keeps its state in private fields, and lists its states at its head. The files beside these folders are the interface
//! (`event`, `action`, `query`), the table of nodes that all subjects share (`members`), and the code that calls the subjects in order
//! (`core`, `tick`, `receive`, `commands`, `output`).
//!
//! # How to drive the core
//!
//! 1. Load the data first. Then make the core with the text of nodes.conf (if there is one), the options, a first
//!    [`DataReport`] and a random seed: `Core::new(settings, start, now)`. Open the bus port only then. A core that finds
//!    its slots in nodes.conf hands them to a replica that has more data. During the load, [`Core::while_loading`] can vote.
//! 2. Pass each [`Event`] to `core.handle(now, event)`, then execute what `core.poll()` returns until it is `None`, **strictly
//!    in order**: an awaited [`Action::Persist`] must be on disk before the actions behind it begin.
//! 3. `now` is the wall clock of the start plus the time since by a clock that never jumps and goes on while the machine
//!    sleeps (`CLOCK_BOOTTIME`). Use the same time in [`DataReport`].
//! 4. Send [`Event::Tick`] at the time of `core.next_tick()`, which is [`TICK_MS`] milliseconds away at most, with an
//!    [`Event::Data`] before it. An idle node may use [`Core::next_tick_at_rest`].
//! 5. Give the table of [`Action::Route`] to the workers. It answers who owns a slot, whether this node serves, and where to
//!    redirect.
//! 6. After each `handle`, store `core.deadline()` and `core.routing()`, before any action is executed. Workers pass both to
//!    [`fence`](crate::fence). A process that was paused, or that cannot write nodes.conf, thereby refuses reads and writes
//!    until the core has run again.
//! 7. Each link has a [`SendQueue`]. [`Event::Received`] takes bytes as they come.
//!
//! Commands of operators are events, too; their reply is an action, so that it comes after all that they changed was saved.
//! Queries (CLUSTER NODES, SLOTS, ...) are answered at once by `core.query(now, query)`.

mod action;
mod commands;
mod core;
mod detection;
mod election;
mod event;
mod held_settings;
mod invariants;
mod joining;
mod keepers;
mod members;
mod node;
mod output;
mod overview;
mod publish;
mod queries;
mod query;
mod receive;
mod restart;
mod resting;
mod services;
mod settings;
mod slots;
mod stats;
mod tick;

pub use action::{Action, CommandError, Frame, Lane, Lasting, LogLevel};
pub use core::{Core, Start};
pub use detection::send_queue::{CONTROL_BYTES_MAX, QueueFull, SendQueue};
pub use election::shutdown_handover::SwitchRefusal;
pub use event::{
    Command, DataReport, Event, FailoverKind, Fault, LinkId, Persistence, ShutdownStep, SlotChange,
    Stall, StallCause,
};
pub use held_settings::SettingsPeer;
pub use keepers::state::RosterStatus;
pub use query::{Asker, Query, Value};
pub use restart::primary_restart::NotReady;
pub use restart::sync_check::SyncRefusal;
pub use services::{Contact, PrimaryStatus, Voters};
pub use settings::{EndpointType, NoLossSettings, Seed, Settings, UpkeepSettings};

/// Longest time between two regular ticks, in milliseconds.
pub const TICK_MS: u64 = 100;
