//! Working memory: everything that grows with load and is not data. Each kind has an [`Account`], and all share one budget, the
//! room above `maxmemory`. This layer holds the sums and the rules. It knows no socket and no command.
//!
//! Snapshots, the journal and the server's tables each get a share of the budget, which shrinks while others need the room.
//! Clients get the rest, and are restrained in steps as they fill it:
//!
//! | From | What happens |
//! |---|---|
//! | 1/3 in replies | A client with unread replies runs no further request. |
//! | 1/2 | Memory is *short*: reads from sockets get smaller, and each large reply needs room. A client that does not read gets none. Large forwarded replies [take turns](gathering). |
//! | 3/4, 7/8 | Requests and replies that do not fit wait, the larger ones from 3/4 on. One client and one stream at a time may *overdraw*. |
//! | All | Clients that cannot be slowed down are closed ([`victims`]). |

pub mod backlog;
pub mod charge;
pub mod gathering;
pub mod observers;
pub mod shared;
#[cfg(test)]
mod tests;
pub mod victims;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};

use larder_base::limits::{
    KIB, MIB, UNREAD_OWN_BYTES_MAX, UNREAD_SHARED_BYTES_MAX, UNRUN_SHARED_BYTES_MAX,
};
use larder_base::time::Millis;

/// Requests and replies up to this size never wait for memory.
pub const SMALL_BYTES: usize = 16 * KIB;
/// Those up to this size have a reserve that larger ones cannot take.
const MEDIUM_BYTES: usize = 256 * KIB;
/// Resident memory that no account sees: the program, stacks, and pages that the allocators keep ready.
const PROGRAM_BYTES: usize = 24 * MIB;
/// The part of `maxmemory` that is set aside for fragmentation.
const FRAGMENTATION_PART: usize = 8;
/// A small cache gets this budget, although its room is smaller: with less, ordinary clients would wait.
const BUDGET_BYTES_MIN: usize = 32 * MIB;
/// Derived limits are rounded to this, so that they are seldom written while all workers read them.
const STEP_BYTES: usize = 256 * KIB;
/// A cache rests once nobody has written for so long.
const REST_MS: i64 = 1000;
/// A resting cache has so much room for what no account sees, such as the statistics of a command that runs for the first time.
const REST_ROOM_BYTES: usize = 256 * KIB;

/// A kind of working memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Account {
    /// Input that has not run, and queued transactions.
    Requests,
    /// Unsent replies, and the deleted values that they keep alive.
    Replies,
    /// Unsent output of subscribers, monitors and tracking clients.
    Messages,
    /// The state of connections: TLS, subscriptions, watched keys, blocked commands.
    Connections,
    /// Messages on their way to a worker or to another node.
    Transit,
    /// The buffers of the workers.
    Workers,
    /// The keys that clients cache.
    Tracking,
    /// Interpreters and cached scripts.
    Scripts,
    /// TLS sessions that can be resumed.
    TlsSessions,
    /// The rows of search cursors.
    Cursors,
    /// Values on their way to or from the storage tier.
    Storage,
    /// The records of removed keys and of misses.
    KeyHistory,
    /// The status page, the metrics and the samples behind them.
    Observers,
    /// The list of changed keys for replicas.
    ChangedKeys,
    /// Writes that replicas or the AOF have yet to take.
    Journal,
    /// Old values and buffers of snapshots.
    Snapshots,
}

const ACCOUNTS: usize = Account::Snapshots as usize + 1;

impl Account {
    /// Whether clients are restrained by it.
    fn is_traffic(self) -> bool {
        matches!(self, Account::Requests | Account::Replies | Account::Messages)
    }

    /// Whether eviction asks the holder for the exact figure, and never counts any of it.
    fn is_asked_directly(self) -> bool {
        matches!(
            self,
            Account::Observers | Account::ChangedKeys | Account::Journal | Account::Snapshots
        )
    }
}

/// The budget of a cache that may use `headroom` bytes above `maxmemory`.
pub fn budget_of(maxmemory: usize, headroom: usize) -> usize {
    headroom.saturating_sub(PROGRAM_BYTES + maxmemory / FRAGMENTATION_PART).max(BUDGET_BYTES_MIN)
}

/// Freed memory that is still resident, beyond what is set aside for fragmentation. Working memory cannot count on reusing it: buffers
/// do not fit into holes in the heap, and nothing can take the pages that the allocator is just returning to the system.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unreturned {
    /// The part above `maxmemory`. Clients leave room for it.
    pub above_maxmemory: usize,
    /// The part above `maxmemory` and the working memory. The shares leave room only for this, so that a flush, which frees memory
    /// without adding any, does not cost a lagging replica its share.
    pub above_accounts: usize,
}

/// The accounts of one server.
pub struct Ledger {
    accounts: [AtomicUsize; ACCOUNTS],
    /// The sum of the accounts that eviction does not ask directly.
    charged: AtomicUsize,
    /// The sum of the accounts of traffic, and of the room that was granted and is not yet used.
    traffic: AtomicUsize,
    /// `usize::MAX` if there is none.
    budget: AtomicUsize,
    /// What the other accounts leave for `traffic`.
    room: AtomicUsize,
    /// The share of snapshots and the journal together.
    journal_room: AtomicUsize,
    /// So much of `charged` counts against `maxmemory`.
    taken_from_data: AtomicUsize,
    /// That figure while clients write.
    taken_max: AtomicUsize,
    /// About when a client has last written.
    written_at: AtomicI64,
    /// See [`Unreturned::above_maxmemory`].
    unreturned: AtomicUsize,
    /// See [`Unreturned::above_accounts`].
    unreturned_above_accounts: AtomicUsize,
    is_overdrawn: AtomicBool,
    /// The streams of forwarded requests have an overdraft of their own, because the client that has the other one may be waiting
    /// for them.
    is_overdrawn_by_stream: AtomicBool,
    /// The part of `traffic` that those two hold.
    overdraft: AtomicUsize,
    /// The sum of [`charge::Holding::gathered`].
    gathered: AtomicUsize,
    gatherers: gathering::Queue,
    /// Clients with unsent messages.
    listeners: AtomicUsize,
    /// When a client was last seen waiting for memory.
    awaited_at: AtomicI64,
    /// The workers on which a client waits for memory. They ask less often as the wait goes on, so `awaited_at` may be old.
    waiting_workers: AtomicUsize,
    /// When a stalled client was last closed for the sake of waiting ones.
    cleared_at: AtomicI64,
    reviewed_at: AtomicI64,
    shared: shared::Registry,
    /// What the status page and other observers hold.
    pub observers: observers::Observers,
    /// Times that a client had to wait for memory.
    pub waits: AtomicU64,
}

impl Default for Ledger {
    fn default() -> Ledger {
        Ledger {
            accounts: Default::default(),
            charged: AtomicUsize::new(0),
            traffic: AtomicUsize::new(0),
            budget: AtomicUsize::new(usize::MAX),
            room: AtomicUsize::new(usize::MAX),
            journal_room: AtomicUsize::new(usize::MAX),
            taken_from_data: AtomicUsize::new(0),
            taken_max: AtomicUsize::new(0),
            written_at: AtomicI64::new(0),
            unreturned: AtomicUsize::new(0),
            unreturned_above_accounts: AtomicUsize::new(0),
            is_overdrawn: AtomicBool::new(false),
            is_overdrawn_by_stream: AtomicBool::new(false),
            overdraft: AtomicUsize::new(0),
            gathered: AtomicUsize::new(0),
            gatherers: gathering::Queue::default(),
            listeners: AtomicUsize::new(0),
            awaited_at: AtomicI64::new(0),
            waiting_workers: AtomicUsize::new(0),
            cleared_at: AtomicI64::new(0),
            reviewed_at: AtomicI64::new(0),
            shared: shared::Registry::default(),
            observers: observers::Observers::default(),
            waits: AtomicU64::new(0),
        }
    }
}

/// Replaces one holder's part of a sum.
fn shift(sum: &AtomicUsize, old: usize, new: usize) {
    if old != new {
        sum.fetch_add(new.wrapping_sub(old), Relaxed);
    }
}

/// All workers read these figures, and a write would take the cache line from them.
fn store_if_changed(figure: &AtomicUsize, bytes: usize) {
    if figure.load(Relaxed) != bytes {
        figure.store(bytes, Relaxed);
    }
}

impl Ledger {
    /// Sets the budget, and how much working memory counts against `maxmemory`.
    pub fn configure(&self, budget: Option<usize>, taken_from_data: usize) {
        self.budget.store(budget.unwrap_or(usize::MAX), Relaxed);
        self.taken_from_data.store(taken_from_data, Relaxed);
        self.taken_max.store(taken_from_data, Relaxed);
        self.divide();
    }

    /// Notes that clients write, which ends a [rest](Ledger::rest).
    pub fn note_writes(&self, now: Millis) {
        store_if_changed(&self.taken_from_data, self.taken_max.load(Relaxed));
        if now.since(Millis(self.written_at.load(Relaxed))).abs() > REST_MS / 10 {
            self.written_at.store(now.get(), Relaxed);
        }
    }

    /// If nobody writes any more, working memory takes nothing further from data. So no key is evicted for the connection and the
    /// buffers of a reader or a monitoring tool. The caller has checked that memory is not above its limit.
    pub fn rest(&self, now: Millis) {
        let most = self.taken_max.load(Relaxed);
        if self.budget().is_some() && now.since(Millis(self.written_at.load(Relaxed))) > REST_MS {
            let taken = self.charged.load(Relaxed).min(most).saturating_sub(REST_ROOM_BYTES);
            // It fails if the rest has begun earlier.
            let _ = self.taken_from_data.compare_exchange(most, taken, Relaxed, Relaxed);
        }
    }

    /// The budget, if there is one.
    #[inline]
    pub fn budget(&self) -> Option<usize> {
        Some(self.budget.load(Relaxed)).filter(|bytes| *bytes != usize::MAX)
    }

    /// The budget divided by `divisor`, or `usize::MAX` if there is none.
    pub fn part(&self, divisor: usize) -> usize {
        self.budget().map_or(usize::MAX, |budget| budget / divisor)
    }

    fn sum_of(&self, account: Account) -> &AtomicUsize {
        self.accounts
            .get(account as usize)
            .unwrap_or_else(|| unreachable!("every account has a sum"))
    }

    /// The bytes in one account.
    pub fn of(&self, account: Account) -> usize {
        self.sum_of(account).load(Relaxed)
    }

    /// The bytes in all accounts.
    pub fn total(&self) -> usize {
        self.accounts.iter().map(|sum| sum.load(Relaxed)).sum()
    }

    /// One of several holders, which had `old` bytes in an account, has `new` ones now.
    pub fn change(&self, account: Account, old: usize, new: usize) {
        shift(self.sum_of(account), old, new);
        self.carry(account, old, new);
    }

    /// Enters the figure of an account that has only one holder.
    pub fn set(&self, account: Account, bytes: usize) {
        if self.of(account) != bytes {
            self.carry(account, self.sum_of(account).swap(bytes, Relaxed), bytes);
        }
    }

    fn carry(&self, account: Account, old: usize, new: usize) {
        if !account.is_asked_directly() {
            shift(&self.charged, old, new);
        }
        if account.is_traffic() {
            shift(&self.traffic, old, new);
        }
    }

    /// The charged bytes for which no key is evicted.
    #[inline]
    pub fn uncounted(&self) -> usize {
        // Two threads that set one account can make the sum negative for a moment.
        let charged = self.charged.load(Relaxed).cast_signed().max(0).cast_unsigned();
        charged.saturating_sub(self.taken_from_data.load(Relaxed))
    }

    /// The most of one transaction's writes that is working memory. The rest counts as the data that it will become, so that
    /// evicted keys make room for it before EXEC. Under `noeviction` nothing is taken from data.
    pub fn queued_writes_max(&self) -> usize {
        match self.taken_max.load(Relaxed) {
            0 => usize::MAX,
            _ => self.part(4).saturating_mul(3),
        }
    }

    /// True for one caller in each millisecond, which then enters the figures of the single holders.
    pub fn is_review_due(&self, now: Millis) -> bool {
        /// Each worker reads the clock once a turn, so a time that lies this far back is no sign of a clock that was set back.
        const LAG_MS: i64 = 20;
        let last = self.reviewed_at.load(Relaxed);
        !(last - LAG_MS..=last).contains(&now.get())
            && self.reviewed_at.swap(now.get(), Relaxed) == last
    }

    /// Enters the freed memory that is still resident, and divides what it leaves of the budget.
    pub fn set_unreturned(&self, unreturned: Unreturned) {
        store_if_changed(&self.unreturned, unreturned.above_maxmemory);
        store_if_changed(&self.unreturned_above_accounts, unreturned.above_accounts);
        self.divide();
    }

    /// The most that a holder of `own` bytes may have: what the others leave, within so many eighths of the budget.
    pub fn share(&self, own: usize, [least, most]: [usize; 2]) -> usize {
        let Some(eighth) = self.budget().map(|budget| budget / 8) else { return usize::MAX };
        let others = self.total().saturating_sub(own).saturating_sub(self.overdraft.load(Relaxed));
        let unreturned = self.unreturned_above_accounts.load(Relaxed);
        (7 * eighth).saturating_sub(others + unreturned).clamp(least * eighth, most * eighth)
    }

    /// Divides the budget by the present figures.
    pub fn divide(&self) {
        let journal = self.of(Account::Journal) + self.of(Account::Snapshots);
        let traffic =
            [Account::Requests, Account::Replies, Account::Messages].map(|it| self.of(it));
        let tables = self.total().saturating_sub(journal + traffic.iter().sum::<usize>());
        // The journal exceeds its share only by one command, or by limits that the operator has raised.
        let room = self.budget().map_or(usize::MAX, |budget| {
            let unreturned = self.unreturned.load(Relaxed);
            budget.saturating_sub(tables + unreturned + journal.min(budget / 8 * 5)).max(budget / 4)
        });
        for (limit, bytes) in
            [(&self.room, room), (&self.journal_room, self.share(journal, [2, 5]))]
        {
            store_if_changed(limit, bytes / STEP_BYTES * STEP_BYTES);
        }
    }

    /// The share of snapshots and the journal together.
    #[inline]
    pub fn journal_room(&self) -> usize {
        self.journal_room.load(Relaxed)
    }

    #[inline]
    fn room(&self) -> usize {
        self.room.load(Relaxed)
    }

    /// Whether clients have taken half of their room.
    #[inline]
    pub fn is_short(&self) -> bool {
        self.traffic.load(Relaxed) > self.room() / 2
    }

    /// The clients' bytes. One huge request takes at most half of their room, so that the others go on beside it.
    fn used(&self) -> usize {
        let excused = self.overdraft.load(Relaxed).saturating_sub(self.room() / 2);
        self.traffic.load(Relaxed).saturating_sub(excused)
    }

    /// By how much the clients exceed their room. Up to half of the budget is no excess, because the room may have shrunk after
    /// it was granted.
    pub fn excess(&self) -> usize {
        self.used().saturating_sub(self.room().max(self.part(2)))
    }

    /// What is free for a request or reply of this size.
    fn free_for(&self, size: usize) -> usize {
        let eighths = if size <= MEDIUM_BYTES { 7 } else { 6 };
        // An overdraft must not use up the room that was left for much smaller requests.
        let used = match self.overdraft.load(Relaxed) {
            overdraft if size <= overdraft / 2 => {
                self.traffic.load(Relaxed).saturating_sub(overdraft)
            }
            _ => self.used(),
        };
        (self.room() / 8 * eighths).saturating_sub(used)
    }

    /// Whether a client may take `more` bytes, and hold `size` then. It must leave as much as it holds, so a crowd of large
    /// requests always leaves room for smaller ones.
    fn fits(&self, size: usize, more: usize) -> bool {
        size <= SMALL_BYTES || size.saturating_add(more) <= self.free_for(size)
    }

    /// Whether a stream may do so although there is no room. Gathered replies do not count, because they may be waiting for it.
    fn fits_beside_gathered(&self, size: usize, more: usize) -> bool {
        let others = self.traffic.load(Relaxed).saturating_sub(self.gathered.load(Relaxed));
        size.saturating_add(more) <= (self.room() / 2).saturating_sub(others)
    }

    /// The size of the largest reply that fits now.
    pub fn largest_reply(&self) -> usize {
        let medium = (self.free_for(MEDIUM_BYTES) / 2).clamp(SMALL_BYTES, MEDIUM_BYTES);
        medium.max(self.free_for(usize::MAX) / 2)
    }

    /// Whether a client with so many bytes of unread replies may get more.
    pub fn has_room_for_unread(&self, bytes: usize) -> bool {
        let own = if self.budget().is_some() { 0 } else { UNREAD_OWN_BYTES_MAX };
        let all = UNREAD_SHARED_BYTES_MAX.min(self.room() / 3);
        bytes <= own + all.saturating_sub(self.of(Account::Replies)).min(self.free_for(bytes))
    }

    /// Whether a client that does not read its replies may add to so many bytes of waiting requests. See also
    /// [`charge::Charge::outgrow`].
    pub fn has_room_for_unrun(&self, bytes: usize, own_charge: usize) -> bool {
        match self.budget() {
            Some(budget) => bytes <= budget / 2,
            None => {
                let others = self.of(Account::Requests).saturating_sub(own_charge);
                bytes <= UNRUN_SHARED_BYTES_MAX.saturating_sub(others) / 2
            }
        }
    }

    /// Notes that a client is waiting for memory.
    pub fn note_awaited(&self, now: Millis) {
        self.awaited_at.store(now.get(), Relaxed);
    }

    /// Notes whether a worker had waiting clients at its last call, and whether it has any now.
    pub fn note_waiting_worker(&self, had_any: bool, has_any: bool) {
        shift(&self.waiting_workers, had_any.into(), has_any.into());
    }

    /// Whether a client of any worker is waiting for memory, or has just waited.
    pub fn is_awaited(&self, now: Millis) -> bool {
        const RECENT_MS: i64 = 50;
        self.waiting_workers.load(Relaxed) > 0
            || now.since(Millis(self.awaited_at.load(Relaxed))).abs() <= RECENT_MS
    }
}
