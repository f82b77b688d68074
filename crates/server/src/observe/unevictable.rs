//! How much data cannot be evicted, and the thread that measures it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use larder_store::DbIndex;
use larder_store::eviction::census::{Census, Exempt, KeptTotals};
use larder_store::expendable::Expendable;

use crate::node::chores;
use crate::observe::metric::Metric;
use crate::observe::metric::Unit::{Bytes, Number};
use crate::observe::metric::Value::{self, Absent, Count};
use crate::server::Server;
use crate::system::clock::Instant;

const STEP_PAUSE: Duration = Duration::from_millis(100);
const REVIEW_PAUSE: Duration = Duration::from_secs(1);
/// Compression changes sizes without changing a key. So a walk is also due once memory has changed by this fraction.
const MEMORY_CHANGE_SHARE: usize = 16;

/// After few changes, the next walk waits so long for each key. That keeps it near a thousandth of a core.
const REST_PER_KEY: Duration = Duration::from_micros(250);
/// The same while no key is known to be unevictable.
const REST_PER_EVICTABLE_KEY: Duration = Duration::from_millis(2);
/// The tools consult the count before they take the protection from a group of keys.
const REST_MAX: Duration = Duration::from_mins(1);

/// Walks through the keys when they have changed.
#[derive(Default)]
struct Surveyor {
    exempt: Exempt,
    walk: Option<Census>,
    /// The counts of changes, and the memory in use, when the last walk began.
    changes: [u64; 2],
    memory: usize,
    /// What the shares of groups referred to then.
    room: u64,
    ended: Option<Instant>,
}

impl Surveyor {
    fn begin_if_changed(&mut self, server: &Server) {
        let (totals, _) = server.reports.totals(server.applier_number());
        // Loading adds keys without counting them as modifications.
        let changes = [totals.stats.dirty, server.node.engine.keyspace.total_turnover()];
        let memory = (server.node.memory.estimate)();
        let keyspace = &server.node.engine.keyspace;
        let keys: usize =
            (0..=u8::MAX).take(keyspace.databases()).map(|db| keyspace.len(DbIndex(db))).sum();
        let may_find_any = self.may_find_any(server, keys);
        let per_key = if may_find_any { REST_PER_KEY } else { REST_PER_EVICTABLE_KEY };
        let rest = per_key.saturating_mul(keys.try_into().unwrap_or(u32::MAX)).min(REST_MAX);
        // In a full cache, unevictable data grows only by evicting other keys.
        let has_turned_over = changes[1].abs_diff(self.changes[1]) > keys as u64 / 4;
        let is_due = has_turned_over && may_find_any
            || self::totals(server).unevictable_bytes() > server.node.config().maxmemory / 2
            || !exceeded_shares(server).is_empty()
            || self.ended.is_none_or(|at| at.elapsed() >= rest);
        let has_changed = changes != self.changes && is_due
            || server.room_for_shares() != self.room
            || memory.abs_diff(self.memory) > memory / MEMORY_CHANGE_SHARE;
        if has_changed && self.walk.is_none() {
            (self.walk, self.changes, self.memory) = (Some(Census::default()), changes, memory);
            self.room = server.room_for_shares();
            server.node.evictions.shares.begin_census();
        }
    }

    /// A cache of nothing but evictable keys would otherwise read four keys for each that it writes.
    fn may_find_any(&self, server: &Server, keys: usize) -> bool {
        let (keyspace, evictions) = (&server.node.engine.keyspace, &server.node.evictions);
        let databases = (0..=u8::MAX).take(keyspace.databases()).map(DbIndex);
        let volatile: usize = databases.map(|db| keyspace.volatile_len(db)).sum();
        volatile < keys
            || !self.exempt.unsharded.is_empty()
            || totals(server).unevictable_bytes() > 0
            || self.exempt.kept.as_ref().is_some_and(|it| evictions.shares.may_have_gained_keys(it))
    }

    fn step(&mut self, server: &Server) {
        let engine = &server.node.engine;
        let exempt = Exempt {
            kept: engine.settings.kept.clone(),
            persistent: evicts(server)
                && engine.settings.eviction.is_some_and(|it| it.volatile_only),
            expendable: engine.settings.expendable.clone(),
            unsharded: engine.keyspace.unsharded(),
        };
        if exempt != self.exempt {
            (self.walk, self.exempt) = (Some(Census::thorough()), exempt);
        }
        if let Some(walk) = &mut self.walk
            && let Some((totals, share_bytes)) = walk.step(&engine.keyspace, &self.exempt)
        {
            let evictions = &server.node.evictions;
            let excess = self.exempt.kept.as_ref().map_or(0, |rules| {
                let room = if evicts(server) { server.room_for_shares() } else { u64::MAX };
                evictions.shares.end_census(rules, &share_bytes, room)
            });
            *evictions.kept.lock() = totals.without_excess(excess);
            (self.walk, self.ended) = (None, Some(Instant::now()));
        }
    }
}

/// Whether the server has a limit and a policy. A replica counts, because it may be promoted at any time.
fn evicts(server: &Server) -> bool {
    server.node.engine.settings.eviction.is_some() && server.node.config().maxmemory > 0
}

/// Starts the thread, which ends with the server. It also lets keys age for the adaptive policy.
///
/// # Errors
/// If the system has no thread.
pub fn start(server: &Arc<Server>) -> io::Result<()> {
    let (mut surveyor, mut due) = (Surveyor::default(), Instant::now());
    chores::start("census", server, move |server| {
        if Instant::now() >= due {
            due = Instant::now() + REVIEW_PAUSE;
            surveyor.begin_if_changed(server);
            let engine = &server.node.engine;
            engine.keyspace.age_by_uses(&engine.settings, crate::system::clock::now());
        }
        surveyor.step(server);
        if surveyor.walk.is_some() { STEP_PAUSE } else { REVIEW_PAUSE }
    })
}

/// The names of the key groups that are above their shares.
fn exceeded_shares(server: &Server) -> Vec<String> {
    let Some(rules) = &server.node.engine.settings.kept else { return Vec::new() };
    let shares = server.node.evictions.shares.exceeded(rules, crate::system::clock::now());
    shares.iter().map(|share| share.group.clone()).collect()
}

fn if_evicting(server: &Server, figure: fn(&KeptTotals) -> u64) -> Value {
    if evicts(server) { Count(figure(&totals(server))) } else { Absent }
}

/// A count from before a change of the groups with `evict` would go on reporting a full node that the change has cured.
fn totals(server: &Server) -> KeptTotals {
    let totals = *server.node.evictions.kept.lock();
    let rules = server.node.engine.settings.expendable.as_ref().map(|it| it.fingerprint());
    match totals.expendable_rules == rules {
        true => totals,
        false => {
            KeptTotals { persistent_keys: 0, persistent_bytes: 0, expendable_keys: 0, ..totals }
        }
    }
}

/// They are part of `INFO memory`.
pub const UNEVICTABLE: &[Metric] = &[
    Metric::gauge(
        "unevictable_keys",
        Number,
        "Keys that key-groups keeps, or that lack a TTL under a volatile policy, as last counted.",
        |s| if_evicting(s.server, |totals| totals.keys + totals.persistent_keys),
    ),
    Metric::gauge(
        "unevictable_data",
        Bytes,
        "The size of the keys that the policy cannot evict, in memory and in the storage tier.",
        |s| if_evicting(s.server, KeptTotals::unevictable_bytes),
    ),
    Metric::gauge(
        "evictable_keys_without_ttl",
        Number,
        "Strings without a TTL that a volatile policy can evict because their key group has evict or they are memcached items, as last counted.",
        |s| {
            let settings = &s.server.node.engine.settings;
            let has_some = |rules: &Arc<Expendable>| (0..=u8::MAX).any(|db| rules.has_some_of(db));
            match settings.expendable.as_ref().is_some_and(has_some)
                && settings.eviction.is_some_and(|it| it.volatile_only)
            {
                true => if_evicting(s.server, |totals| totals.expendable_keys),
                false => Absent,
            }
        },
    ),
    Metric::gauge(
        "kept_keys",
        Number,
        "Keys that key-groups exempts from eviction, as last counted.",
        |s| Count(totals(s.server).keys),
    ),
    Metric::gauge(
        "kept_keys_with_ttl",
        Number,
        "Keys that are exempt from eviction and have a TTL.",
        |s| Count(totals(s.server).volatile_keys),
    ),
    Metric::gauge(
        "kept_data",
        Bytes,
        "The size of the keys that are exempt from eviction, in memory and in the storage tier.",
        |s| Count(totals(s.server).bytes),
    ),
    Metric::gauge(
        "kept_data_with_ttl",
        Bytes,
        "The size of the keys that are exempt from eviction and have a TTL.",
        |s| Count(totals(s.server).volatile_bytes),
    ),
    Metric::gauge(
        "key_groups_over_share",
        Number,
        "Key groups whose keys with a TTL exceed their share of the memory, or were evicted for that in the last five minutes.",
        |s| Count(exceeded_shares(s.server).len() as u64),
    ),
    Metric::text("key_groups_over_share_names", "The names of those groups.", |s| {
        let names = exceeded_shares(s.server);
        if names.is_empty() { Absent } else { Value::Text(names.join(",")) }
    }),
    Metric::gauge(
        "unsharded_data",
        Bytes,
        "The size of the keys in unsharded databases, in memory and in the storage tier, as last counted.",
        |s| match s.server.node.engine.keyspace.unsharded().is_empty() {
            true => Absent,
            false => Count(totals(s.server).unsharded_bytes),
        },
    ),
];
