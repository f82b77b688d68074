//! The near cache: coherent, and bounded in staleness whatever breaks.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use larder_client::cache::{Cache, Source};
use larder_client::{Client, cmd};
use larder_testing::Setup;

use crate::endure::amount;
use crate::support::{Seed, lasting, patient, until};

const MAX_STALE: Duration = Duration::from_millis(400);

struct Row(Arc<AtomicU64>);

impl Row {
    async fn read(&self, cache: &Cache<u64>) -> (u64, Source) {
        self.read_key(cache, "row").await
    }

    async fn read_key(&self, cache: &Cache<u64>, key: &str) -> (u64, Source) {
        let row = self.0.clone();
        let policy = lasting().near(MAX_STALE);
        let load = move || async move { Ok::<_, std::io::Error>(row.load(Ordering::SeqCst)) };
        let found = cache.fetch(key, &policy, load).await.unwrap();
        (*found.value.unwrap(), found.source)
    }

    /// Reads until the value comes from this process.
    async fn settle(&self, cache: &Cache<u64>) {
        until("the near cache is filled", || async { self.read(cache).await.1 == Source::Near })
            .await;
    }
}

#[tokio::test]
async fn changes_reach_other_processes() {
    let server = Setup::subject().start();
    let (here, there) = (server.client().await, server.client().await);
    let (near, writer): (Cache<u64>, Cache<u64>) =
        (patient(&here, "near"), patient(&there, "near"));
    let row = Row(Arc::new(AtomicU64::new(1)));
    row.settle(&near).await;
    for value in 2..10 {
        row.0.store(value, Ordering::SeqCst);
        writer.invalidate("row").await.unwrap();
        let changed = Instant::now();
        until("the change arrives", || async {
            let (age, found) = (changed.elapsed(), row.read(&near).await.0);
            assert!(found == value || age <= MAX_STALE, "a read that began {age:?} later is stale");
            found == value
        })
        .await;
        row.settle(&near).await;
        // In the process that changes it, it is gone at once.
        row.0.store(value + 100, Ordering::SeqCst);
        near.invalidate("row").await.unwrap();
        assert_eq!(row.read(&near).await.0, value + 100);
        row.settle(&near).await;
    }
    here.flush_all().await.unwrap();
    row.0.store(1000, Ordering::SeqCst);
    until("a flush arrives", || async { row.read(&near).await.0 == 1000 }).await;
}

#[tokio::test]
async fn a_lost_connection_ends_what_it_watched() {
    let server = Setup::subject().start();
    let (here, there) = (server.client().await, server.client().await);
    let near: Cache<u64> = Cache::new(&here, "near");
    let row = Row(Arc::new(AtomicU64::new(1)));
    row.settle(&near).await;
    let kill = cmd("CLIENT").arg("KILL").arg("TYPE").arg("NORMAL").arg("SKIPME").arg("YES");
    there.query::<i64>(kill).await.unwrap();
    until("it is noticed", || async { row.read(&near).await.1 != Source::Near }).await;
    row.settle(&near).await;

    // A server that hangs sends no notices: what it watched is served no longer than promised.
    server.signal("-STOP").unwrap();
    let stopped = Instant::now();
    let (mut age, mut source) = (Duration::ZERO, Source::Near);
    while source == Source::Near {
        assert!(
            age <= MAX_STALE + Duration::from_millis(2),
            "served {age:?} after the pause began"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
        (age, source) = (stopped.elapsed(), row.read(&near).await.1);
    }
}

/// Rows that change all the time, and readers that check how old what they get is.
pub struct Watchers {
    tasks: Vec<tokio::task::JoinHandle<()>>,
    /// Reads that the near cache answered.
    pub hits: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
}

/// A row's value, and when each of its changes was acknowledged.
type History = Arc<Mutex<Vec<(Instant, u64)>>>;

impl Watchers {
    /// Writers and readers are different clients, like different processes.
    pub fn start(writer: &Client, reader: &Client) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (mut tasks, hits) = (Vec::new(), Arc::<AtomicU64>::default());
        for key in 0..amount(8, 40) {
            let key = format!("row {key}");
            let history: History = Arc::default();
            let row = Row(Arc::new(AtomicU64::new(0)));
            let cache: Cache<u64> = Cache::new(writer, "watched");
            let (name, known, value, over) =
                (key.clone(), history.clone(), row.0.clone(), stop.clone());
            tasks.push(tokio::spawn(async move {
                while !over.load(Ordering::Relaxed) {
                    let next = value.fetch_add(1, Ordering::SeqCst) + 1;
                    while cache.invalidate(&name).await.is_err() {}
                    known.lock().unwrap().push((Instant::now(), next));
                    tokio::time::sleep(Duration::from_millis(150)).await;
                }
            }));
            let (cache, over): (Cache<u64>, _) = (Cache::new(reader, "watched"), stop.clone());
            let hits = hits.clone();
            tasks.push(tokio::spawn(async move {
                while !over.load(Ordering::Relaxed) {
                    let begin = Instant::now();
                    let (value, source) = row.read_key(&cache, &key).await;
                    hits.fetch_add(u64::from(source == Source::Near), Ordering::Relaxed);
                    let must_know = |(when, _): &&(Instant, u64)| *when + MAX_STALE < begin;
                    let least = history
                        .lock()
                        .unwrap()
                        .iter()
                        .rev()
                        .find(must_know)
                        .map_or(0, |(_, value)| *value);
                    assert!(
                        value >= least,
                        "{key}: {value} from {source:?}, {least} was acknowledged long ago"
                    );
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            }));
        }
        Self { tasks, hits, stop }
    }

    pub async fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.unwrap();
        }
    }
}
