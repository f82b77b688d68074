//! The caching patterns, each with scripts and without.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use larder_client::Client;
use larder_client::cache::{Cache, CacheError, CacheOptions, Loaded, Policy, Source};
use larder_testing::{PATIENCE, Setup};

use crate::support::{Io, Seed, lasting as policy, until};

fn cache(client: &Client, name: &str, scripts: bool) -> Cache<String> {
    CacheOptions::new(name).scripts(scripts).patience(PATIENCE).open(client)
}

/// A loader that counts, takes a while, and returns its number.
fn counting(
    loads: &Arc<AtomicU64>,
    pause: u64,
) -> impl FnOnce() -> LoadFuture + Send + 'static + use<> {
    let loads = loads.clone();
    move || {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(pause)).await;
            Ok(Some(format!("load {}", loads.fetch_add(1, Ordering::SeqCst) + 1)))
        })
    }
}

type LoadFuture = std::pin::Pin<Box<dyn Future<Output = Io<Option<String>>> + Send>>;

#[tokio::test]
async fn one_loads_for_all_tasks_and_processes() {
    let server = Setup::subject().start();
    for scripts in [true, false] {
        // Two clients share nothing, like two processes.
        let (a, b) = (server.client().await, server.client().await);
        let name = format!("one{scripts}");
        let caches = [cache(&a, &name, scripts), cache(&b, &name, scripts)];
        let loads = Arc::new(AtomicU64::new(0));
        let calls: Vec<_> = (0..60)
            .map(|i| {
                let (cache, load) = (caches[i % 2].clone(), counting(&loads, 50));
                tokio::spawn(async move { cache.get_or_load("k", &policy(), load).await })
            })
            .collect();
        for call in calls {
            assert_eq!(*call.await.unwrap().unwrap().unwrap(), "load 1");
        }
        assert_eq!(loads.load(Ordering::SeqCst), 1, "scripts: {scripts}");
        let again = caches[1].fetch("k", &policy(), counting(&loads, 0)).await.unwrap();
        assert_eq!(again.source, Source::Server);
        caches[0].invalidate("k").await.unwrap();
        let again = caches[1].fetch("k", &policy(), counting(&loads, 0)).await.unwrap();
        assert_eq!(
            (again.source, again.value.as_ref().unwrap().as_str()),
            (Source::Loader, "load 2")
        );
    }
}

#[tokio::test]
async fn old_values_bridge_loads_and_failures() {
    let server = Setup::subject().start();
    let client = server.client().await;
    for scripts in [true, false] {
        let cache = cache(&client, &format!("old{scripts}"), scripts);
        let loads = Arc::new(AtomicU64::new(0));
        let short = Policy::new(Duration::from_millis(60))
            .early_refresh(0.0)
            .timeout(PATIENCE)
            .max_wait(PATIENCE);
        let expired = async |key| {
            until("the TTL is over", || async { cache.get(key, &short).await.unwrap().is_none() })
                .await;
        };
        let swr = short.clone().stale_while_revalidate(Duration::from_secs(3600));
        cache.fetch("k", &swr, counting(&loads, 0)).await.unwrap();
        expired("k").await;
        let stale = cache.fetch("k", &swr, counting(&loads, 0)).await.unwrap();
        assert_eq!(
            (stale.source, stale.value.as_ref().unwrap().as_str()),
            (Source::Stale, "load 1")
        );
        until("the background load is stored", || async {
            let found = cache.get("k", &swr).await.unwrap();
            found.is_some_and(|found| **found.value.as_ref().unwrap() != *"load 1")
                || loads.load(Ordering::SeqCst) > 1
        })
        .await;

        let sie = short.clone().stale_if_error(Duration::from_secs(3600));
        cache.fetch("e", &sie, counting(&loads, 0)).await.unwrap();
        expired("e").await;
        let failing = || async { Io::<Option<String>>::Err(std::io::Error::other("no database")) };
        let failed = Instant::now();
        let stale = cache.fetch("e", &sie, failing).await.unwrap();
        assert_eq!(stale.source, Source::Stale);
        // For a second nobody tries again.
        let stale = cache.fetch("e", &sie, counting(&loads, 0)).await.unwrap();
        assert!(stale.source == Source::Stale || failed.elapsed() > Duration::from_millis(990));
        let error = cache.get_or_load("none", &sie, failing).await.unwrap_err();
        assert!(error.to_string().contains("no database"), "{error}");
    }
}

#[tokio::test]
async fn loaders_that_misbehave_hold_nobody() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let cache = cache(&client, "bad", true);
    let panicking = || async {
        assert!(client_is_bad(), "out of luck");
        Io::Ok(Some(String::new()))
    };
    let error = cache.get_or_load("p", &policy(), panicking).await.unwrap_err();
    assert!(
        matches!(&error, CacheError::Panicked(text) if text.contains("out of luck")),
        "{error}"
    );
    let hanging = || std::future::pending::<Io<Option<String>>>();
    let patience = policy().timeout(Duration::from_millis(300));
    let error = cache.get_or_load("h", &patience, hanging).await.unwrap_err();
    assert!(matches!(error, CacheError::Timeout(_)), "{error}");
    // The next caller does not wait for the dead load.
    let loads = Arc::new(AtomicU64::new(0));
    assert!(cache.get_or_load("h", &policy(), counting(&loads, 0)).await.unwrap().is_some());
}

fn client_is_bad() -> bool {
    std::env::var_os("NO_SUCH_VARIABLE").is_some()
}

#[tokio::test]
async fn absent_values_tags_and_versions() {
    let server = Setup::subject().start();
    let client = server.client().await;
    for scripts in [true, false] {
        let cache = cache(&client, &format!("v{scripts}"), scripts);
        let loads = Arc::new(AtomicU64::new(0));
        let nothing = |loads: &Arc<AtomicU64>| {
            let loads = loads.clone();
            move || async move {
                loads.fetch_add(1, Ordering::SeqCst);
                Io::<Option<String>>::Ok(None)
            }
        };
        let remembers = policy().absent(Duration::from_secs(3600));
        for _ in 0..3 {
            assert_eq!(cache.get_or_load("no", &remembers, nothing(&loads)).await.unwrap(), None);
        }
        assert_eq!(loads.load(Ordering::SeqCst), 1);
        cache.get_or_load("no2", &policy(), nothing(&loads)).await.unwrap();
        assert!(
            !cache.is_stored("no2").await.unwrap(),
            "nothing is remembered unless the policy says so"
        );

        let loads = Arc::new(AtomicU64::new(0));
        let tagged = policy().tags(&["author:1", "all"]);
        for expected in ["load 1", "load 1"] {
            let value =
                cache.get_or_load("t", &tagged, counting(&loads, 0)).await.unwrap().unwrap();
            assert_eq!(*value, expected);
        }
        cache.invalidate_tag("all").await.unwrap();
        let value = cache.get_or_load("t", &tagged, counting(&loads, 0)).await.unwrap().unwrap();
        assert_eq!(*value, "load 2");

        assert!(cache.put("p", "new".into(), 7, &policy()).await.unwrap());
        assert!(!cache.put("p", "old".into(), 6, &policy()).await.unwrap());
        cache.invalidate_older("p", 7, Duration::from_secs(3600)).await.unwrap();
        assert!(
            cache.get("p", &policy()).await.unwrap().is_some(),
            "version 7 is not older than 7"
        );
        cache.invalidate_older("p", 8, Duration::from_secs(3600)).await.unwrap();
        assert!(cache.get("p", &policy()).await.unwrap().is_none());
        // A loader that reads a lagging database returns the row of version 7: not to be stored.
        let lagging = || async { Io::Ok(Loaded::from("old row".to_owned()).version(7)) };
        cache.get_or_load("p", &policy(), lagging).await.unwrap();
        assert!(cache.get("p", &policy()).await.unwrap().is_none());
    }
}

#[tokio::test]
async fn many_at_once_and_warm() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let cache = cache(&client, "many", true);
    let asked = Arc::new(AtomicU64::new(0));
    let load = {
        let asked = asked.clone();
        move |keys: Vec<String>| {
            asked.fetch_add(keys.len() as u64, Ordering::SeqCst);
            async move {
                let found = keys
                    .into_iter()
                    .filter(|key| key != "7")
                    .map(|key| (key.clone(), format!("value {key}")));
                Io::Ok(found.collect::<HashMap<_, _>>())
            }
        }
    };
    let keys: Vec<String> = (0..20).map(|i| i.to_string()).collect();
    for round in 0..2 {
        let values = cache.get_many_or_load(&keys, &policy(), load.clone()).await.unwrap();
        for (key, value) in keys.iter().zip(&values) {
            let expected = (key != "7").then(|| format!("value {key}"));
            assert_eq!(value.as_deref(), expected.as_ref(), "round {round}");
        }
    }
    assert_eq!(asked.load(Ordering::SeqCst), 21, "only the absent one is asked for again");
    let mut steps = 0;
    let keys = (100..150).map(|i| i.to_string());
    let report = cache
        .warm(keys, &policy(), (20, 10_000.0), load, |progress| {
            steps += 1;
            progress.done < 40
        })
        .await;
    assert_eq!((report.progress.done, report.progress.failed, steps), (40, 0, 2));
    assert!(cache.is_stored("139").await.unwrap() && !cache.is_stored("140").await.unwrap());
}

#[tokio::test]
async fn large_and_hot_values() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let cache = cache(&client, "large", true);
    let long = "0123456789".repeat(100_000);
    let chunked = policy().chunk(100_000);
    let expected = long.clone();
    let load = move || async move { Io::Ok(long) };
    assert_eq!(*cache.get_or_load("l", &chunked, load).await.unwrap().unwrap(), expected);
    let found = cache.get("l", &chunked).await.unwrap().unwrap();
    assert_eq!(found.value.as_deref(), Some(&expected));

    let hot: Cache<String> =
        CacheOptions::new("hot").copies(4).copy_ttl(Duration::MAX).patience(PATIENCE).open(&client);
    let loads = Arc::new(AtomicU64::new(0));
    for round in 1..=2 {
        for _ in 0..80 {
            let value =
                hot.get_or_load("h", &policy(), counting(&loads, 0)).await.unwrap().unwrap();
            assert_eq!(*value, format!("load {round}"));
        }
        let mut keys = 0;
        client.scan("hot:*", |page| keys += page.len()).await.unwrap();
        assert_eq!(keys, 4, "copies on the server");
        hot.invalidate("h").await.unwrap();
    }
}

#[tokio::test]
async fn write_through_and_failures_of_the_database() {
    let server = Setup::subject().start();
    let client = server.client().await;
    for scripts in [true, false] {
        let cache = cache(&client, &format!("w{scripts}"), scripts);
        let write = |_: Arc<String>| async { Io::Ok(()) };
        cache.write_through("a", "one".into(), &policy(), write).await.unwrap();
        assert_eq!(
            cache.get("a", &policy()).await.unwrap().unwrap().value.as_deref().unwrap(),
            "one"
        );
        let failing = |_: Arc<String>| async { Io::<()>::Err(std::io::Error::other("disk full")) };
        let error = cache.write_through("a", "two".into(), &policy(), failing).await.unwrap_err();
        assert!(error.to_string().contains("disk full"), "{error}");
        assert!(!cache.is_stored("a").await.unwrap());
    }
}

#[tokio::test]
async fn without_its_server_the_loader_serves() {
    let server = Setup::subject().start();
    let client =
        Client::connect(server.config().timeout(Duration::from_millis(100))).await.unwrap();
    let cache: Cache<String> =
        CacheOptions::new("down").patience(Duration::from_millis(200)).open(&client);
    let (other, loads) = (server.client().await, Arc::new(AtomicU64::new(0)));
    other.set("down:foreign", "not ours").await.unwrap();
    let foreign = self::cache(&other, "down", true);
    assert!(
        foreign.get_or_load("foreign", &policy(), counting(&loads, 0)).await.unwrap().is_some()
    );
    assert_eq!(other.get::<String>("down:foreign").await.unwrap(), "not ours");
    server.signal("-STOP").unwrap();
    for _ in 0..5 {
        assert!(cache.get_or_load("k", &policy(), counting(&loads, 0)).await.unwrap().is_some());
    }
    let (before, begin) = (client.stats().commands, Instant::now());
    for _ in 0..50 {
        assert!(cache.get_or_load("k", &policy(), counting(&loads, 0)).await.unwrap().is_some());
    }
    let tried = client.stats().commands - before;
    let probes = begin.elapsed().as_secs() + 2;
    assert!(tried <= probes, "the dead server is left alone: {tried} commands for 50 calls");
    assert!(cache.invalidate("k").await.is_err(), "nobody was told");
    server.signal("-CONT").unwrap();
    until("the cache is used again", || async {
        cache.get_or_load("k", &policy(), counting(&loads, 0)).await.unwrap();
        cache.is_stored("k").await.unwrap_or(false)
    })
    .await;
}

#[tokio::test]
async fn one_invalidation_reaches_stamped_and_indexed_tags() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let (cache, loads) = (cache(&client, "c", false), Arc::new(AtomicU64::new(0)));
    let tagged = policy().tags(&["all"]);
    server.ask([
        "CACHE.SET",
        "c:indexed",
        "\"theirs\"",
        "TTL",
        "600000",
        "TAGS",
        "2",
        "x",
        "c:all",
    ]);
    for expected in [["theirs", "load 1"], ["load 2", "load 3"]] {
        for (key, expected) in ["indexed", "stamped"].into_iter().zip(expected) {
            let value = cache.get_or_load(key, &tagged, counting(&loads, 0)).await.unwrap();
            assert_eq!(*value.unwrap(), expected);
        }
        cache.invalidate_tag("all").await.unwrap();
    }
    assert_eq!(client.invalidate_matching("c:*", Duration::from_secs(600)).await.unwrap(), 2);
}
