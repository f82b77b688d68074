//! Counters of one worker: plain numbers, written by its owner alone and summed when somebody asks.

use larder_commands::CacheCounts;
use larder_engine::counts::Counts;
use larder_store::view::Tally;

use super::histogram::Histogram;

macro_rules! counters {
    ($($name:ident: $doc:literal,)*) => {
        /// Counts since the start or the last CONFIG RESETSTAT; see [`Stats::reset`].
        #[derive(Clone, Copy, Debug, Default)]
        pub struct Stats {
            $(#[doc = $doc] pub $name: u64,)*
            /// The requests of memcached clients.
            pub memcached: larder_memcached::Counters,
            /// The commands that the worker had run before a script began to count on its own. It is not added up.
            pub earlier_commands: u64,
        }

        impl Stats {
            /// Adds another worker's counts.
            pub fn add(&mut self, other: &Stats) {
                $(self.$name += other.$name;)*
                self.memcached.add(&other.memcached);
            }

            /// CONFIG RESETSTAT. Modifications are counted on: by them it is known how much is not saved.
            pub fn reset(&mut self) {
                *self = Stats { dirty: self.dirty, dirty_by_expiry: self.dirty_by_expiry, ..Stats::default() };
            }
        }
    };
}

counters! {
    connections: "Connections accepted.",
    commands: "Commands run.",
    bytes_in: "Bytes read.",
    bytes_out: "Bytes written.",
    link_bytes_in: "Bytes read from forwarding links, which the entry node has counted too.",
    link_bytes_out: "Bytes written to forwarding links.",
    monitoring_bytes_in: "Bytes of the requests of observers, monitoring tools and other nodes.",
    monitoring_bytes_out: "Bytes of the replies to those.",
    reads: "Times that a connection was read.",
    writes: "Times that a connection was written.",
    hits: "Reads that found a key.",
    misses: "Reads that found none.",
    expired: "Keys that expired.",
    evicted: "Keys evicted to make room.",
    expired_members: "Members of collections that were found due.",
    sweep_usec: "Microseconds spent on looking for expired keys.",
    cache_loads: "Tokens that CACHE.GET handed out.",
    cache_loads_saved: "CACHE.GET calls that were answered from an entry without a token.",
    cache_waits: "CACHE.GET calls that waited.",
    cache_refused_writes: "CACHE.SET calls whose lease had ended.",
    cache_invalidations: "Invalidations that finished on this node's slots.",
    cache_invalidated_keys: "Keys that CACHE.INVALIDATE deleted.",
    dirty: "Modifications of keys.",
    dirty_by_expiry: "Those of them that removed a key which a command found expired.",
    errors: "Error replies.",
    probes: "Those of them for an unknown subcommand of CLIENT, with which libraries test for optional features.",
    refused_passwords: "AUTH and HELLO AUTH with a wrong password.",
    dropped: "Connections dropped because they did not read their output.",
    overfed: "Connections dropped because they sent more than may wait.",
    evicted_clients: "Connections closed because all of them held too much memory.",
    closed_for_memory: "Connections closed to keep the budget for working memory.",
    forwarded: "Requests that were forwarded.",
    unforwarded: "Requests of forwarding clients that ran on the node that got them.",
    forward_retries: "Times that a part of one was sent again.",
    forward_failures: "Parts that were given up.",
    forward_unknown_outcomes: "Forwarded writes without a reply that were answered with UNCERTAIN or closed their connection.",
    forward_link_errors: "Forwarding links that failed.",
    reader_local: "Reads on the reader port that this node answered.",
    reader_remote: "Requests on the reader port that were forwarded.",
    turns: "Turns of the event loop.",
    turn_nanos: "Nanoseconds of them, without sleep.",
    command_nanos: "Of these, spent on running commands.",
    tick_nanos: "Of these, spent on what is due by the clock.",
}

impl Stats {
    /// The place of the last command in the worker's sequence, which decides whether it is sampled.
    #[inline(always)]
    pub fn command_number(&self) -> u64 {
        self.commands.wrapping_add(self.earlier_commands)
    }
}

impl Counts for Stats {
    #[inline(always)]
    fn count(&mut self, tally: &Tally) {
        self.hits += tally.hits;
        self.misses += tally.misses;
        self.expired += tally.expired;
        self.expired_members += tally.expired_members;
        self.evicted += tally.evicted;
        self.dirty += tally.dirty;
        self.dirty_by_expiry += tally.expired;
    }

    fn count_cache(&mut self, counts: CacheCounts) {
        self.cache_loads += u64::from(counts.loads);
        self.cache_loads_saved += u64::from(counts.loads_saved);
        self.cache_waits += u64::from(counts.waits);
        self.cache_refused_writes += u64::from(counts.refused_writes);
    }
}

/// Calls and time of one command on one worker.
#[derive(Clone, Debug, Default)]
pub struct CommandStats {
    /// Finished runs.
    pub calls: u64,
    /// Runs that answered an error.
    pub failed: u64,
    /// Requests refused before they ran.
    pub rejected: u64,
    /// Nanoseconds spent.
    pub nanos: u64,
    /// Microseconds, call by call.
    pub took: Histogram,
}

impl CommandStats {
    /// Counts a call; `tracked`: its duration goes into the histogram.
    #[inline(always)]
    pub fn note(&mut self, nanos: u64, failed: bool, tracked: bool) {
        self.calls += 1;
        self.nanos += nanos;
        self.failed += u64::from(failed);
        if tracked {
            self.took.record(nanos / 1000);
        }
    }

    /// Adds another worker's counts.
    pub fn add(&mut self, other: &CommandStats) {
        self.calls += other.calls;
        self.failed += other.failed;
        self.rejected += other.rejected;
        self.nanos += other.nanos;
        self.took.add(&other.took);
    }
}
