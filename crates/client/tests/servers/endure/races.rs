//! Loads against invalidations, in a cluster whose slots move and whose primaries change: no value that was loaded
//! before an acknowledged invalidation may be stored or served after it.
//!
//! What is true stands in `Row`, apart from the cache. Each load reads its row, and only then changes it and has it
//! invalidated, so that every round is a real race. Takeovers lose nothing here: they are planned, or the replica
//! has confirmed every invalidation before its primary is killed.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use larder_base::Rng;
use larder_client::Client;
use larder_client::cache::{Cache, CacheOptions, Policy, Source};
use larder_testing::Setup;
use tokio::sync::RwLock;

use super::turmoil::Turmoil;
use super::{Progress, amount, seed};
use crate::support::Seed;

const TASKS: u64 = 48;
const KEYS: usize = 40;
/// All keys lie in so few slots that each one that moves is busy.
const SLOTS: usize = 10;

/// A row of the database.
#[derive(Default)]
struct Row {
    version: AtomicU64,
    /// The last version whose invalidation was acknowledged.
    acknowledged: AtomicU64,
}

/// What all tasks share.
struct Arena {
    /// Held by those who invalidate, and alone by who kills a server.
    calm: RwLock<()>,
    policy: Policy,
    races: AtomicU64,
    hits: AtomicU64,
    stale: AtomicU64,
    wanted: u64,
    troubled: AtomicBool,
}

impl Arena {
    fn new(wanted: u64) -> Self {
        Self {
            calm: RwLock::default(),
            policy: Policy::new(Duration::from_secs(60))
                .timeout(Duration::from_secs(30))
                .max_wait(Duration::from_secs(30)),
            races: AtomicU64::new(0),
            hits: AtomicU64::new(0),
            stale: AtomicU64::new(0),
            wanted,
            troubled: AtomicBool::new(false),
        }
    }

    /// Changes a row, and returns once the cache has acknowledged it.
    async fn change(&self, row: &Row, cache: &Cache<u64>, key: &str) {
        let _guard = self.calm.read().await;
        let version = row.version.fetch_add(1, Ordering::SeqCst) + 1;
        while cache.invalidate(key).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        row.acknowledged.fetch_max(version, Ordering::SeqCst);
    }

    fn check(&self, found: u64, known: u64, key: &str, source: Source) {
        if found < known {
            self.stale.fetch_add(1, Ordering::SeqCst);
            println!("{key}: {found} from {source:?} after {known} was acknowledged");
        }
    }

    fn is_over(&self) -> bool {
        let enough = self.races.load(Ordering::Relaxed) >= self.wanted;
        enough && self.troubled.load(Ordering::SeqCst)
    }
}

/// One race: two processes want a value, and while the loader has the old one in its hands the row changes.
async fn race(arena: &Arc<Arena>, caches: [Cache<u64>; 2], row: &Arc<Row>, key: &str, chance: u64) {
    let [here, there] = caches;
    let ran = Arc::new(AtomicBool::new(false));
    let load = |changer: Cache<u64>| {
        let (arena, row, key, ran) = (arena.clone(), row.clone(), key.to_owned(), ran.clone());
        move || async move {
            let seen = row.version.load(Ordering::SeqCst);
            ran.store(true, Ordering::SeqCst);
            let change = async move { arena.change(&row, &changer, &key).await };
            match chance % 4 {
                // The invalidation is over before the old value arrives.
                0 => change.await,
                // Both are on their way at once.
                1 => drop(tokio::spawn(change)),
                2 => {
                    drop(tokio::spawn(change));
                    tokio::task::yield_now().await;
                }
                _ => {
                    drop(tokio::spawn(change));
                    tokio::time::sleep(Duration::from_micros(chance >> 8 & 0x7ff)).await;
                }
            }
            Ok::<_, std::io::Error>(seen)
        }
    };
    let known = row.acknowledged.load(Ordering::SeqCst);
    let first = here.fetch(key, &arena.policy, load(there.clone()));
    let found = if chance >> 4 & 3 == 0 {
        let second = there.fetch(key, &arena.policy, load(here.clone()));
        let (first, second) = tokio::join!(first, second);
        vec![first, second]
    } else {
        vec![first.await]
    };
    for found in found {
        let found = found.unwrap();
        arena.check(*found.value.unwrap(), known, key, found.source);
    }
    // Whatever is stored now, or a moment later, must not be older than what was acknowledged before the look.
    for cache in [&here, &there] {
        let known = row.acknowledged.load(Ordering::SeqCst);
        if let Some(found) = cache.get(key, &arena.policy).await.unwrap() {
            arena.hits.fetch_add(1, Ordering::Relaxed);
            arena.check(*found.value.unwrap(), known, key, found.source);
        }
    }
    if ran.load(Ordering::SeqCst) {
        arena.races.fetch_add(1, Ordering::Relaxed);
    } else {
        arena.change(row, &here, key).await;
    }
}

async fn run(seed: u64, task: u64, arena: Arc<Arena>, clients: [Client; 2]) {
    let mut rng = Rng::new(seed ^ task.wrapping_mul(0x9e37_79b9));
    // One in eight does without scripts.
    let open = |client: &Client| {
        let options = CacheOptions::new("race").scripts(!task.is_multiple_of(8));
        options.patience(Duration::from_secs(10)).open(client)
    };
    let caches: [Cache<u64>; 2] = [open(&clients[0]), open(&clients[1])];
    let rows: Vec<Arc<Row>> = (0..KEYS).map(|_| Arc::default()).collect();
    while !arena.is_over() {
        let at = rng.below_usize(rows.len());
        let mut pair = caches.clone();
        if rng.below(2) == 0 {
            pair.reverse();
        }
        let key = format!("{{{}}}:{task}:{at}", at % SLOTS);
        race(&arena, pair, &rows[at], &key, rng.next_u64()).await;
    }
}

/// Troubles the cluster until the races are over, each kind at least once.
fn trouble(mut turmoil: Turmoil, arena: &Arena, seed: u64, done: &AtomicBool) -> Turmoil {
    let mut rng = Rng::new(seed);
    while !done.load(Ordering::SeqCst) {
        for _ in 0..3 {
            let tag = rng.below_usize(SLOTS).to_string();
            let slot = larder_base::Slot::of_key(tag.as_bytes()).index();
            turmoil.move_slot(u16::try_from(slot).unwrap());
        }
        turmoil.hand_over();
        let calm = arena.calm.blocking_write();
        turmoil.kill(|| true);
        drop(calm);
        turmoil.mend();
        arena.troubled.store(true, Ordering::SeqCst);
    }
    turmoil
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a busy machine would cause failovers of its own"]
async fn no_stale_value_is_ever_set() {
    let seed = seed("races");
    let cluster = Setup::subject()
        .option("cluster-node-timeout", 1000)
        .cluster(3, 1)
        .with_votes("keepers move slots only whole")
        .start();
    let config = cluster[0].config();
    let arena = Arc::new(Arena::new(amount(2_000, 1_000_000)));
    let clients =
        [Client::connect(config.clone()).await.unwrap(), Client::connect(config).await.unwrap()];
    let done = Arc::new(AtomicBool::new(false));
    let turmoil = Mutex::new(Some(Turmoil::new(cluster, seed)));
    let (shared, over) = (arena.clone(), done.clone());
    let turmoil = tokio::task::spawn_blocking(move || {
        let turmoil = turmoil.lock().unwrap().take().unwrap();
        trouble(turmoil, &shared, seed, &over)
    });
    let tasks: Vec<_> = (0..TASKS)
        .map(|task| tokio::spawn(run(seed, task, arena.clone(), clients.clone())))
        .collect();
    let mut progress = Progress::new();
    while !arena.is_over() && !turmoil.is_finished() {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let (races, stale) = (&arena.races, &arena.stale);
        progress.tell(|| {
            format!(
                "{} races, {} stale",
                races.load(Ordering::Relaxed),
                stale.load(Ordering::Relaxed)
            )
        });
    }
    done.store(true, Ordering::SeqCst);
    let turmoil = turmoil.await.unwrap();
    for task in tasks {
        task.await.unwrap();
    }
    let races = arena.races.load(Ordering::SeqCst);
    let hits = arena.hits.load(Ordering::SeqCst);
    let Turmoil { moves, handovers, kills, .. } = turmoil;
    println!(
        "{races} races, {hits} looks at stored values, {moves} slots moved, {handovers} planned and {kills} forced takeovers"
    );
    println!("{:?}", clients[0].stats());
    assert_eq!(arena.stale.load(Ordering::SeqCst), 0, "stale values");
    assert!(hits > races / 100, "{hits} stored values of {races} races prove nothing");
}

/// The judge itself: an old value that somebody puts back by hand is found out.
#[tokio::test]
async fn a_stale_value_would_be_seen() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let cache: Cache<u64> = crate::support::patient(&client, "race");
    let (arena, row) = (Arc::new(Arena::new(1)), Arc::<Row>::default());
    let old = || async { Ok::<_, std::io::Error>(0) };
    cache.get_or_load("key", &arena.policy, old).await.unwrap();
    let entry: Vec<u8> = client.get("race:key").await.unwrap();
    arena.change(&row, &cache, "key").await;
    race(&arena, [cache.clone(), cache.clone()], &row, "key", 0x10).await;
    assert_eq!(arena.stale.load(Ordering::SeqCst), 0);
    client.set("race:key", entry).await.unwrap();
    race(&arena, [cache.clone(), cache], &row, "key", 0x10).await;
    assert!(arena.stale.load(Ordering::SeqCst) > 0);
}
