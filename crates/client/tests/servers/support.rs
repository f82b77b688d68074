//! Connects the client under test to the kit's servers, and holds the caches and reads that several tests share.

use std::time::{Duration, Instant};

use larder_client::cache::{Cache, CacheOptions, Cached, Policy, Source};
use larder_client::{Client, Config};
use larder_testing::{PATIENCE, Server};
use tokio::sync::oneshot;

/// A server as the first address of the client under test.
pub trait Seed {
    /// A configuration whose timeouts are long enough for a busy machine.
    fn config(&self) -> Config;

    async fn client(&self) -> Client {
        Client::connect(self.config()).await.unwrap()
    }
}

impl Seed for Server {
    fn config(&self) -> Config {
        let config = Config::new(&format!("redis://{}", self.address())).unwrap();
        config.timeout(PATIENCE).connect_timeout(PATIENCE)
    }
}

/// The result of a loader.
pub type Io<T> = Result<T, std::io::Error>;

/// A cache that never takes a busy server for a dead one.
pub fn patient<V: Cached>(client: &Client, name: &str) -> Cache<V> {
    CacheOptions::new(name).patience(PATIENCE).open(client)
}

/// A policy under which nothing expires, is refreshed or times out during a test.
pub fn lasting() -> Policy {
    let hour = Duration::from_secs(3600);
    Policy::new(hour).holdoff(hour).early_refresh(0.0).timeout(PATIENCE).max_wait(PATIENCE)
}

/// Reads a key with a loader that returns `row`.
pub async fn read(cache: &Cache<u64>, key: &str, policy: &Policy, row: u64) -> (u64, Source) {
    let found = cache.fetch(key, policy, move || async move { Io::Ok(row) }).await.unwrap();
    (*found.value.unwrap(), found.source)
}

/// Starts a load of the key `k` that returns 1, runs `meanwhile`, and then reads the key with a loader that returns 2.
/// The first load ends only after that read has joined it.
pub async fn read_during_load(
    cache: &Cache<u64>,
    policy: &Policy,
    meanwhile: impl Future<Output = ()>,
) -> (u64, Source) {
    let ((began, loading), (go_on, gate)) = (oneshot::channel(), oneshot::channel());
    let old = cache.get_or_load("k", policy, move || async move {
        began.send(()).unwrap();
        gate.await.map(|()| 1)
    });
    let later = async {
        loading.await.unwrap();
        meanwhile.await;
        let release = async {
            until("the read has joined the load", || async { cache.stats().misses >= 2 }).await;
            go_on.send(()).unwrap();
        };
        tokio::join!(read(cache, "k", policy, 2), release).0
    };
    tokio::join!(old, later).1
}

/// Asks again until a condition holds.
pub async fn until<F: Future<Output = bool>>(what: &str, mut holds: impl FnMut() -> F) {
    let begin = Instant::now();
    while !holds().await {
        assert!(begin.elapsed() < PATIENCE, "in vain: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
