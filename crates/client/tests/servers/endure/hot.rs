//! One very hot key among uniform load: the others must not feel it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use larder_base::Rng;
use larder_client::Client;
use larder_client::cache::{Cache, CacheOptions, Policy};
use larder_testing::Setup;

use super::{amount, is_long, seed};
use crate::support::Seed;

const TASKS: u64 = 32;
const KEYS: u64 = 5000;
const SLICE: Duration = Duration::from_millis(400);

/// Plays one slice, and returns the 99th percentile of its calls. With `hot` half of them want the same key: these and
/// the others are judged apart, and the worse figure counts.
async fn slice(
    cache: &Cache<String>,
    policy: &Policy,
    hot: bool,
    seed: u64,
    n: &Arc<AtomicU64>,
) -> Duration {
    let end = Instant::now() + SLICE;
    let tasks = (0..TASKS).map(|task| {
        let (cache, policy, n) = (cache.clone(), policy.clone(), n.clone());
        tokio::spawn(async move {
            let (mut rng, mut times) = (Rng::new(seed ^ task), [Vec::new(), Vec::new()]);
            while Instant::now() < end {
                let key = if hot && rng.below(2) == 0 { 0 } else { rng.below(KEYS) };
                let load =
                    move || async move { Ok::<_, std::io::Error>(key.to_string().repeat(20)) };
                let begin = Instant::now();
                let found =
                    cache.get_or_load(key.to_string(), &policy, load).await.unwrap().unwrap();
                times[usize::from(key == 0)].push(begin.elapsed());
                assert!(found.starts_with(&key.to_string()));
                n.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_micros(500 + rng.below(1000))).await;
            }
            times
        })
    });
    let mut times = [Vec::new(), Vec::new()];
    for task in tasks.collect::<Vec<_>>() {
        for (all, own) in times.iter_mut().zip(&mut task.await.unwrap()) {
            all.append(own);
        }
    }
    let [others, hot_ones] = times.map(|mut times: Vec<Duration>| {
        times.sort_unstable();
        times.get(times.len() * 99 / 100).copied().unwrap_or_default()
    });
    if hot { others.max(hot_ones) } else { others }
}

async fn ratio(client: &Client, copies: u32, policy: Policy) -> f64 {
    let name = format!("hot{copies}");
    let cache: Cache<String> =
        CacheOptions::new(&name).copies(copies).copy_ttl(Duration::MAX).open(client);
    let (seed, n) = (seed("hot"), Arc::new(AtomicU64::new(0)));
    // Fills the cache.
    let load = |keys: Vec<String>| async move {
        Ok::<_, std::io::Error>(keys.into_iter().map(|key| (key.clone(), key.repeat(20))).collect())
    };
    let keys = (0..KEYS).map(|key| key.to_string());
    let report = cache.warm(keys, &policy, (500, 1e6), load, |_| true).await;
    assert_eq!(report.progress.failed, 0, "{:?}", report.error);
    slice(&cache, &policy, true, seed, &n).await;
    let mut ratios = Vec::new();
    for round in 0..amount(3, 60) {
        // Each goes first in turn, and both see the same machine.
        let first = slice(&cache, &policy, round % 2 == 0, seed + round, &n).await;
        let second = slice(&cache, &policy, round % 2 == 1, seed + round, &n).await;
        let (hot, uniform) = if round % 2 == 0 { (first, second) } else { (second, first) };
        ratios.push(hot.as_secs_f64() / uniform.as_secs_f64());
    }
    ratios.sort_unstable_by(f64::total_cmp);
    let median = ratios[ratios.len() / 2];
    println!(
        "{copies} copies: {} calls, p99 with a hot key / without: {median:.2}",
        n.load(Ordering::Relaxed)
    );
    median
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "measures time"]
async fn a_hot_key_does_not_disturb() {
    let cluster = Setup::subject().cluster(3, 1).start();
    let client = Client::connect(cluster[0].config()).await.unwrap();
    let policy = Policy::new(Duration::from_secs(600));
    let near = ratio(&client, 1, policy.clone().near(Duration::from_secs(1))).await;
    let copies = ratio(&client, 3, policy).await;
    // Few slices on a busy machine say nothing about times.
    if is_long() {
        assert!(near < 1.3 && copies < 1.3, "near cache {near:.2}, copies {copies:.2}");
    }
}
