//! Loads and invalidations against each other, with a checker: no call may return a value older than the last
//! change that was acknowledged before it began.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use larder_client::cache::{Cache, CacheOptions, Policy};
use larder_testing::{PATIENCE, Setup};

use crate::support::{Seed, until};

/// A database of one row, whose reads take a while after they have seen it.
#[derive(Default)]
struct Database {
    row: AtomicU64,
    /// The last change whose invalidation was acknowledged.
    acknowledged: AtomicU64,
    writing: tokio::sync::Mutex<()>,
}

async fn race(scripts: bool, copies: u32, through: bool) {
    let server = Setup::subject().start();
    let database = Arc::new(Database::default());
    let policy = Policy::new(Duration::from_millis(200)).jitter(0.5).early_refresh(2.0);
    let policy = policy.timeout(PATIENCE).max_wait(PATIENCE);
    // Long enough to prove something, on a busy machine, too.
    let (least, end) = (Instant::now() + Duration::from_millis(800), Instant::now() + PATIENCE);
    let mut tasks = Vec::new();
    let (reads, hits) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    for process in 0..3 {
        let client = server.client().await;
        let options = CacheOptions::new("race").scripts(scripts).copies(copies).patience(PATIENCE);
        let cache: Cache<u64> = options.open(&client);
        for task in 0..6_u64 {
            let (cache, database, policy) = (cache.clone(), database.clone(), policy.clone());
            let (reads, hits) = (reads.clone(), hits.clone());
            tasks.push(tokio::spawn(async move {
                let proven =
                    || reads.load(Ordering::Relaxed) > 300 && hits.load(Ordering::Relaxed) > 50;
                while Instant::now() < least || (!proven() && Instant::now() < end) {
                    if task == 0 {
                        // Writers take turns so that the checker knows the order.
                        let turn = database.writing.lock().await;
                        let before = hits.load(Ordering::Relaxed);
                        // On a slow machine every load would lose its race, so some writes wait for hits.
                        if write(&cache, &database, &policy, through).await.is_multiple_of(4) {
                            let hit = || hits.load(Ordering::Relaxed) > before + 60 || proven();
                            until("reads hit", || std::future::ready(hit())).await;
                        }
                        drop(turn);
                        tokio::time::sleep(Duration::from_millis(20 + process)).await;
                        continue;
                    }
                    let known = database.acknowledged.load(Ordering::SeqCst);
                    let source = database.clone();
                    let load = move || async move {
                        let row = source.row.load(Ordering::SeqCst);
                        tokio::time::sleep(Duration::from_millis(row % 7)).await;
                        Ok::<_, std::io::Error>(row)
                    };
                    let found = cache.fetch("row", &policy, load).await.unwrap();
                    let value = *found.value.unwrap();
                    assert!(
                        value >= known,
                        "read {value} after {known} was acknowledged, from {:?}",
                        found.source
                    );
                    reads.fetch_add(1, Ordering::Relaxed);
                    hits.fetch_add(
                        u64::from(found.source != larder_client::cache::Source::Loader),
                        Ordering::Relaxed,
                    );
                    tokio::time::sleep(Duration::from_micros(300)).await;
                }
            }));
        }
    }
    for task in tasks {
        task.await.unwrap();
    }
    let (reads, hits) = (reads.load(Ordering::Relaxed), hits.load(Ordering::Relaxed));
    assert!(hits > 50 && reads > 300, "{hits} hits of {reads} reads prove nothing");
}

/// Changes the row, and returns its new value.
async fn write(
    cache: &Cache<u64>,
    database: &Arc<Database>,
    policy: &Policy,
    through: bool,
) -> u64 {
    let next = database.row.load(Ordering::SeqCst) + 1;
    if through {
        let row = database.clone();
        let write = move |value: Arc<u64>| async move {
            row.row.store(*value, Ordering::SeqCst);
            Ok::<_, std::io::Error>(())
        };
        cache.write_through("row", next, policy, write).await.unwrap();
    } else {
        database.row.store(next, Ordering::SeqCst);
        cache.invalidate("row").await.unwrap();
    }
    database.acknowledged.fetch_max(next, Ordering::SeqCst);
    next
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalidations_win_with_scripts() {
    race(true, 1, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalidations_win_without_scripts() {
    race(false, 1, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalidations_reach_copies() {
    race(true, 3, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_through_win() {
    race(true, 1, true).await;
}
