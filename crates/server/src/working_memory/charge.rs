//! One client's part of the [`Ledger`]: what it holds, what it has been granted, and what it waits for.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{AcqRel, Relaxed, Release};

use larder_base::limits::KIB;

use super::{Account, Ledger, SMALL_BYTES, shift};

/// A client whose input has shrunk to this has finished its large request. The rest is the beginning of the next one.
const REST_BYTES_MAX: usize = 128 * KIB;

/// What a client holds at one moment, apart from its backlog, whose pieces are charged by themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    /// Bytes for [`Account::Requests`].
    pub requests: usize,
    /// Bytes for [`Account::Replies`].
    pub replies: usize,
    /// The part of `replies` that waits for other nodes, and not for the client to read.
    pub gathered: usize,
    /// Bytes for [`Account::Messages`].
    pub messages: usize,
    /// Bytes for [`Account::Connections`].
    pub state: usize,
    /// The length of its input and its transaction, once the argument that has begun is complete.
    pub input_needed: usize,
    /// The largest piece of its backlog.
    pub largest_piece: usize,
    /// Its backlog holds messages.
    pub is_listener: bool,
}

/// What a client needs room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// More input.
    Input,
    /// The reply to its next request.
    Reply,
}

#[derive(Clone, Copy, Default)]
struct Claim {
    granted: usize,
    awaited: usize,
}

/// A client's entries in the ledger. Dropping it removes them.
#[derive(Default)]
pub struct Charge {
    ledger: Option<Arc<Ledger>>,
    held: Holding,
    input: Claim,
    reply: Claim,
    /// Granted bytes that are not yet held. They count as traffic, so that the same room is not granted twice.
    reserved: usize,
    overdraws: bool,
    /// Its part of the ledger's overdraft.
    overdraft: usize,
    /// The client is a stream, which carries the requests that a node forwards.
    pub is_stream: bool,
    outgrows: bool,
    /// The client may hold something else than was entered.
    pub is_stale: bool,
    /// Its worker has it in the list of those that wait.
    pub is_listed: bool,
}

impl Charge {
    /// What was entered last.
    #[inline]
    pub fn held(&self) -> &Holding {
        &self.held
    }

    /// Enters what the client holds now.
    pub fn enter(&mut self, ledger: &Arc<Ledger>, new: Holding) {
        self.ledger.get_or_insert_with(|| Arc::clone(ledger));
        self.update(ledger, new);
    }

    fn update(&mut self, ledger: &Ledger, new: Holding) {
        let old = std::mem::replace(&mut self.held, new);
        ledger.change(Account::Requests, old.requests, new.requests);
        ledger.change(Account::Replies, old.replies, new.replies);
        ledger.change(Account::Messages, old.messages, new.messages);
        ledger.change(Account::Connections, old.state, new.state);
        shift(&ledger.gathered, old.gathered, new.gathered);
        shift(&ledger.listeners, old.is_listener.into(), new.is_listener.into());
        let needed = if new.input_needed > SMALL_BYTES { new.input_needed } else { 0 };
        self.input.granted = self.input.granted.min(needed);
        self.input.awaited = self.input.awaited.min(needed);
        if self.overdraws && self.reply.granted == 0 {
            let has_run = needed == 0 || needed < old.input_needed.min(REST_BYTES_MAX);
            let has_read = new.replies + new.largest_piece <= SMALL_BYTES;
            if (has_run && has_read) || (!ledger.is_short() && ledger.fits(needed, needed)) {
                (self.overdraws, self.outgrows) = (false, false);
                shift(&ledger.overdraft, std::mem::take(&mut self.overdraft), 0);
                self.overdraft_flag(ledger).store(false, Release);
            }
        }
        self.reserve(ledger);
        self.is_stale = self.overdraws
            || self.reserved > 0
            || self.is_waiting()
            || ledger.is_excessive_state(new.state)
            || new != Holding { state: new.state, ..Holding::default() };
    }

    fn reserve(&mut self, ledger: &Ledger) {
        let Holding { requests, replies, largest_piece, .. } = self.held;
        let mut reserved = self.input.granted.saturating_sub(requests) + self.reply.granted;
        if self.overdraws {
            let held = requests + replies + largest_piece;
            shift(&ledger.overdraft, std::mem::replace(&mut self.overdraft, held), held);
            reserved = 0;
        }
        shift(&ledger.traffic, std::mem::replace(&mut self.reserved, reserved), reserved);
    }

    /// Asks for room for `size` bytes in all. If there is none, the client waits until [`Charge::ask_again`] succeeds.
    pub fn ask(&mut self, ledger: &Arc<Ledger>, need: Need, size: usize) -> bool {
        let (claim, held) = match need {
            Need::Input => (&mut self.input, self.held.requests),
            Need::Reply => (&mut self.reply, 0),
        };
        if size <= claim.granted.max(SMALL_BYTES) || ledger.budget().is_none() {
            claim.awaited = 0;
            return true;
        }
        self.ledger.get_or_insert_with(|| Arc::clone(ledger));
        self.is_stale = true;
        // Clients that do not read leave half of the room, in which one of them can take its pipeline to the end.
        let is_restrained = self.held.largest_piece > 0 && ledger.is_short();
        let more = size.saturating_sub(held.max(claim.granted));
        let fits =
            ledger.fits(size, more) || self.is_stream && ledger.fits_beside_gathered(size, more);
        if !self.overdraws && (is_restrained || !fits) {
            claim.awaited = size;
            return false;
        }
        *claim = Claim { granted: size, awaited: 0 };
        self.reserve(ledger);
        true
    }

    /// Repeats what was refused, and overdraws if that is possible and necessary. Only clients that have waited overdraw, so that
    /// they take turns. Returns whether anything was granted.
    pub fn ask_again(&mut self, ledger: &Arc<Ledger>) -> bool {
        let mut is_granted = false;
        for (need, size) in [(Need::Reply, self.reply.awaited), (Need::Input, self.input.awaited)] {
            is_granted |= size > 0
                && (self.ask(ledger, need, size)
                    || self.overdraw(ledger) && self.ask(ledger, need, size));
        }
        is_granted
    }

    fn overdraft_flag<'l>(&self, ledger: &'l Ledger) -> &'l AtomicBool {
        if self.is_stream { &ledger.is_overdrawn_by_stream } else { &ledger.is_overdrawn }
    }

    /// Makes this the one client or stream that may exceed the budget, unless another one is.
    pub fn overdraw(&mut self, ledger: &Arc<Ledger>) -> bool {
        let is_taken = self.overdraft_flag(ledger);
        if !is_taken.load(Relaxed) && !is_taken.swap(true, AcqRel) {
            self.ledger.get_or_insert_with(|| Arc::clone(ledger));
            (self.overdraws, self.is_stale) = (true, true);
            self.reserve(ledger);
        }
        self.overdraws
    }

    /// Whether it is that client.
    pub fn overdraws(&self) -> bool {
        self.overdraws
    }

    /// Lets the waiting requests of that client exceed their usual bound. It and the server would otherwise wait for each other.
    pub fn outgrow(&mut self) {
        self.outgrows = self.overdraws;
    }

    /// Whether they may.
    pub fn outgrows(&self) -> bool {
        self.outgrows
    }

    /// Whether its next reply may have any size. A second refusal could repeat for ever.
    pub fn has_reply_grant(&self) -> bool {
        self.reply.granted > 0
    }

    /// The request for whose reply it had room has run.
    #[inline]
    pub fn end_reply_grant(&mut self) {
        self.reply.granted = 0;
    }

    /// Whether it waits for room for this.
    #[inline]
    pub fn awaits(&self, need: Need) -> bool {
        match need {
            Need::Input => self.input.awaited > 0,
            Need::Reply => self.reply.awaited > 0,
        }
    }

    /// Whether it waits for any room.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.awaits(Need::Input) || self.awaits(Need::Reply)
    }

    /// The traffic that closing the client would release, apart from its backlog.
    pub fn traffic(&self) -> usize {
        self.held.requests + self.held.replies + self.held.messages + self.reserved
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if let Some(ledger) = self.ledger.take() {
            self.end_reply_grant();
            self.update(&ledger, Holding::default());
        }
    }
}
