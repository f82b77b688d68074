//! What is stored of a value, how long its lease lasts, and extreme numbers in the options.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_client::cache::{
    Cache, CacheError, CacheOptions, Codec, CodecError, FileLog, Loaded, Policy, QueueOptions,
    Source, WriteBehind,
};
use larder_client::{Client, cmd};
use larder_testing::{Folder, PATIENCE, Setup};

use crate::support::{Io, Seed, lasting, patient, read, until};

/// Floats by their bits, under a name.
struct Bits(&'static str);

impl Codec<f64> for Bits {
    fn name(&self) -> &str {
        self.0
    }

    fn encode(&self, value: &f64) -> Result<Vec<u8>, CodecError> {
        Ok(value.to_be_bytes().to_vec())
    }

    fn decode(&self, bytes: &[u8]) -> Result<f64, CodecError> {
        Ok(f64::from_be_bytes(bytes.try_into()?))
    }
}

#[tokio::test]
async fn a_hit_is_the_loaded_value_or_the_load_is_an_error() {
    let server = Setup::subject().start();
    let cache: Cache<Vec<Option<f64>>> = patient(&server.client().await, "float");
    let (policy, folder) = (lasting(), Folder::new("client-values"));
    let floats: Vec<_> = (1..1000).map(|n| Some(419.439_757_027_598_03 / f64::from(n))).collect();
    let loaded = floats.clone();
    cache.get_or_load("k", &policy, || async { Io::Ok(loaded) }).await.unwrap();
    assert_eq!(*cache.get("k", &policy).await.unwrap().unwrap().value.unwrap(), floats);

    let bad = || vec![Some(f64::INFINITY)];
    let many = |keys: Vec<&'static str>| async move { Io::Ok(HashMap::from([(keys[0], bad())])) };
    let write = |_| async { Io::<()>::Err(std::io::Error::other("the database was written")) };
    let (log, save) = (FileLog::open(&folder.0).unwrap(), |_| async { Io::Ok(()) });
    let queue = WriteBehind::open(&cache, log, lasting(), QueueOptions::default(), save).await;
    for error in [
        cache.get_or_load("bad", &policy, move || async move { Io::Ok(bad()) }).await.unwrap_err(),
        cache.get_many_or_load(&["bad"], &policy, many).await.unwrap_err(),
        cache.write_through("bad", bad(), &policy, write).await.unwrap_err(),
        queue.unwrap().write("bad", bad()).await.unwrap_err(),
        cache.put("k", bad(), 1, &policy).await.unwrap_err(),
    ] {
        assert!(matches!(&error, CacheError::Value(text) if text.contains("codec")), "{error}");
    }
    assert!(!cache.is_stored("bad").await.unwrap());
    assert!(cache.get("k", &policy).await.unwrap().is_none(), "the value before the put is old");
}

#[tokio::test]
async fn bytes_stay_bytes_and_codecs_can_be_chosen() {
    let server = Setup::subject().start();
    let (client, policy) = (server.client().await, lasting());
    let files: Cache<Vec<u8>> = patient(&client, "file");
    let bytes: Vec<u8> = (0..=255).collect::<Vec<u8>>().repeat(5 << 12);
    let loaded = bytes.clone();
    files.get_or_load("k", &policy, || async { Io::Ok(loaded) }).await.unwrap();
    assert_eq!(client.strlen::<usize>("file:k").await.unwrap(), 56 + (5 << 20));
    assert!(*files.get("k", &policy).await.unwrap().unwrap().value.unwrap() == bytes);

    let open = |name| CacheOptions::new("float").codec(Bits(name)).patience(PATIENCE).open(&client);
    let (json, bits, renamed) = (patient::<f64>(&client, "float"), open("bits"), open("other"));
    json.put("json", 0.5, 1, &policy).await.unwrap();
    bits.put("bits", f64::INFINITY, 1, &policy).await.unwrap();
    for (cache, key, expected) in [
        (&bits, "json", Some(0.5)),
        (&bits, "bits", Some(f64::INFINITY)),
        (&json, "bits", None),
        (&renamed, "bits", None),
    ] {
        let found = cache.get(key, &policy).await.unwrap();
        assert_eq!(found.map(|found| *found.value.unwrap()), expected, "{key}");
    }
}

/// Blocks its thread until the flag is set.
struct Slow(Arc<AtomicBool>);

impl Codec<u64> for Slow {
    fn name(&self) -> &str {
        "slow"
    }

    fn encode(&self, value: &u64) -> Result<Vec<u8>, CodecError> {
        larder_testing::until("the codec may go on", || self.0.load(Ordering::SeqCst));
        Ok(value.to_string().into_bytes())
    }

    fn decode(&self, bytes: &[u8]) -> Result<u64, CodecError> {
        Ok(std::str::from_utf8(bytes)?.parse()?)
    }
}

#[tokio::test]
async fn leases_are_renewed_while_values_are_encoded() {
    let server = Setup::subject().start();
    let (client, policy, go_on) = (server.client().await, lasting(), Arc::<AtomicBool>::default());
    let cache =
        CacheOptions::new("slow").codec(Slow(go_on.clone())).patience(PATIENCE).open(&client);
    let lease_end = async |key: &str| client.getrange::<Vec<u8>>(key, 12, 19).await.unwrap();
    let watch = async {
        for key in ["slow:one", "slow:many"] {
            until("the lease is taken", || async { !lease_end(key).await.is_empty() }).await;
            let first = lease_end(key).await;
            until("the lease is renewed", || async { lease_end(key).await > first }).await;
        }
        go_on.store(true, Ordering::SeqCst);
    };
    let many = |_| async { Io::Ok(HashMap::from([("many", 1)])) };
    let (_, batch, ()) = tokio::join!(
        read(&cache, "one", &policy, 1),
        cache.get_many_or_load(&["many"], &policy, many),
        watch
    );
    batch.unwrap();
    for key in ["one", "many"] {
        assert_eq!(read(&cache, key, &policy, 2).await, (1, Source::Server), "{key}");
    }
}

#[tokio::test]
async fn the_largest_options_mean_no_limit() {
    const MAX: Duration = Duration::MAX;
    let server = Setup::subject().start();
    let config = server.config().timeout(MAX).connect_timeout(MAX).refresh(MAX);
    let config = config.exclusive_max(usize::MAX).retry_budget(f64::NAN, u32::MAX);
    let client = Client::connect(config).await.unwrap();
    client.query::<()>(cmd("RPUSH").key("list").arg(1).timeout(MAX)).await.unwrap();
    client.query::<()>(cmd("BLPOP").key("list").arg(0).timeout(MAX)).await.unwrap();
    assert!(client.query::<()>(cmd("BLPOP").key("list").arg("-1e19")).await.is_err());
    client.query::<()>(cmd("WAIT").arg(0).arg(i64::MAX)).await.unwrap();

    let options = CacheOptions::new("max").patience(MAX).near_bytes(usize::MAX).copy_ttl(MAX);
    let cache: Cache<u64> = options.open(&client);
    let policy = Policy::new(MAX).timeout(MAX).stale_while_revalidate(MAX).stale_if_error(MAX);
    let policy = policy.absent(MAX).near(MAX).read_replicas(MAX).jitter(f64::NAN);
    let load = || async { Io::Ok(Loaded::from(1).ttl(MAX)) };
    cache.get_or_load("one", &policy, load).await.unwrap();
    let many = |_| async { Io::Ok(HashMap::from([("many", 1)])) };
    cache.get_many_or_load(&["many", "none"], &policy, many).await.unwrap();
    cache.write_through("through", 1, &policy, |_| async { Io::Ok(()) }).await.unwrap();
    cache.invalidate_older("old", 1, MAX).await.unwrap();
    let folder = Folder::new("client-max");
    let (log, save) = (FileLog::open(&folder.0).unwrap(), |_| async { Io::Ok(()) });
    let queue = WriteBehind::open(&cache, log, policy.clone(), QueueOptions::default(), save).await;
    queue.as_ref().unwrap().write("behind", 1).await.unwrap();
    queue.unwrap().flush(MAX).await.unwrap();
    for key in ["one", "many", "through", "behind"] {
        until(key, || async { read(&cache, key, &policy, 2).await == (1, Source::Near) }).await;
    }
}
