//! The cache while a server hangs or refuses: other shards stay cached, and failed invalidations are repeated.

use std::time::Duration;

use larder_client::cache::{Cache, CacheOptions, Source};
use larder_client::{Client, cmd};
use larder_testing::{PATIENCE, Server, Setup};

use crate::shards::{TAGS, three_shards};
use crate::support::{Seed, lasting, patient, read, read_during_load, until};

/// Short enough to wait for. Whatever must succeed within it is repeated until it does.
const SHORT: Duration = Duration::from_millis(400);

#[tokio::test]
#[ignore = "needs several servers"]
async fn a_hung_primary_leaves_the_other_shards_cached() {
    let shards = three_shards().start();
    let config = shards[0].config().timeout(SHORT);
    let client = Client::connect(config.clone()).await.unwrap();
    let cache: Cache<u64> = CacheOptions::new("row").patience(SHORT).open(&client);
    let (plain, near) = (lasting(), lasting().near(PATIENCE));
    let [first, second, hung] = TAGS;
    shards[2].signal("-STOP").unwrap();
    until("healthy shards store and hit while the hung one is left alone", || async {
        let sources = [read(&cache, first, &plain, 1).await, read(&cache, second, &near, 1).await];
        let before = client.stats().commands;
        assert_eq!(read(&cache, hung, &plain, 1).await, (1, Source::Loader));
        client.stats().commands == before && sources == [(1, Source::Server), (1, Source::Near)]
    })
    .await;

    // A new client has no connection to the hung primary yet, and cannot get one.
    let fresh = Client::connect(config).await.unwrap();
    let writes = [hung, first, second].map(|key| cmd("SET").key(key).arg(1));
    until("a pipeline reaches the healthy shards", || async {
        matches!(fresh.run_all(&writes).await[..], [Err(_), Ok(_), Ok(_)])
    })
    .await;

    assert!(cache.invalidate_all(&[hung, first]).await.is_err());
    until("the healthy key is cached again", || async {
        read(&cache, first, &plain, 2).await == (2, Source::Server)
    })
    .await;
    shards[2].signal("-CONT").unwrap();
    until("the primary is used again", || async {
        read(&cache, hung, &plain, 2).await == (2, Source::Server)
    })
    .await;
}

/// A server whose writes can be turned off for one client, while its reads go on.
struct Outage {
    server: Server,
    /// The client that cannot write.
    client: Client,
}

impl Outage {
    async fn new() -> Self {
        let server = Setup::subject().start();
        server.ask("acl setuser app on >secret ~* +@all");
        let client = Client::connect(server.config().login(Some("app"), "secret")).await.unwrap();
        Self { server, client }
    }

    fn begin(&self) {
        self.server.ask("acl setuser app -@write");
    }

    fn end(&self) {
        self.server.ask("acl setuser app +@write");
    }
}

#[tokio::test]
async fn failed_invalidations_hide_their_keys_and_are_repeated() {
    let outage = Outage::new().await;
    let open = |client| {
        CacheOptions::new("row").copies(2).copy_ttl(PATIENCE * 9).patience(PATIENCE).open(client)
    };
    let elsewhere = outage.server.client().await;
    let (cache, twin, other): (Cache<u64>, _, _) =
        (open(&outage.client), open(&outage.client), open(&elsewhere));
    let (plain, near, tagged) = (lasting(), lasting().near(PATIENCE), lasting().tags(&["t"]));
    let keys =
        [("one", &plain), ("near", &near), ("older", &plain), ("put", &plain), ("tag", &tagged)];
    for (key, policy) in keys.into_iter().chain([("kept", &plain)]) {
        until("both copies are stored", || async {
            read(&cache, key, policy, 1).await;
            elsewhere.exists(&[format!("row:{key}\0copy1")]).await.unwrap() == 1
        })
        .await;
    }
    until("it is near", || async { read(&cache, "near", &near, 1).await.1 == Source::Near }).await;

    outage.begin();
    assert!(cache.invalidate("one").await.is_err());
    assert!(cache.invalidate_all(&["near"]).await.is_err());
    assert!(cache.invalidate_older("older", 5, PATIENCE * 9).await.is_err());
    assert!(cache.put("put", 2, 5, &plain).await.is_err());
    assert!(cache.invalidate_tag("t").await.is_err());
    for (key, policy) in keys.repeat(8) {
        assert_eq!(read(&cache, key, policy, 2).await, (2, Source::Loader), "{key}");
        assert!(twin.get(key, policy).await.unwrap().is_none(), "{key}");
        assert!(other.get(key, policy).await.unwrap().is_some(), "the server still has {key}");
    }
    assert_eq!(read(&cache, "kept", &plain, 2).await, (1, Source::Server));

    outage.end();
    until("the tombstone is there", || async {
        other.get("older", &plain).await.unwrap().is_none()
    })
    .await;
    assert!(!other.put("older", 1, 4, &plain).await.unwrap(), "the version was not kept");
    for (key, policy) in keys {
        until("the key is cached again, and no copy is old", || async {
            let mut hits = 0;
            for _ in 0..16 {
                let (value, source) = read(&cache, key, policy, 2).await;
                assert_eq!(value, 2, "{key}");
                hits += u32::from(source != Source::Loader);
            }
            hits == 16
        })
        .await;
    }
}

#[tokio::test]
async fn a_load_from_before_a_failed_invalidation_is_not_stored() {
    let outage = Outage::new().await;
    let cache: Cache<u64> = patient(&outage.client, "row");
    // Only the deletion is refused: the old load could still store its value.
    outage.server.ask("acl setuser app -del");
    if outage.server.ask("acl cat write").contains("cache.invalidate") {
        outage.server.ask("acl setuser app -cache.invalidate");
    }
    let fail = async { assert!(cache.invalidate("k").await.is_err()) };
    assert_eq!(read_during_load(&cache, &lasting(), fail).await, (2, Source::Loader));
}

#[tokio::test]
async fn invalidations_beyond_the_backlog_and_abandoned_ones_are_not_lost() {
    let outage = Outage::new().await;
    let cache: Cache<u64> = patient(&outage.client, "row");
    let cleared: Cache<u64> = patient(&outage.client, "cleared");
    let (policy, other) = (lasting(), outage.server.client().await);
    for (cache, key) in [(&cache, "beyond"), (&cache, "abandoned"), (&cleared, "k")] {
        read(cache, key, &policy, 1).await;
    }
    outage.begin();
    // Polled once and dropped, as by a caller's timeout.
    tokio::select! {
        biased;
        _ = cache.invalidate("abandoned") => {}
        () = async {} => {}
    }
    // This key fits into the backlog's 16 MiB, and leaves no room for another one.
    let long = "x".repeat((16 << 20) - 350);
    assert!(cache.invalidate(&long).await.is_err());
    assert!(cache.invalidate("beyond").await.is_err());
    assert!(cleared.clear().await.is_err());
    for (cache, key) in [(&cache, "beyond"), (&cache, "abandoned"), (&cleared, "k")] {
        assert!(cache.get(key, &policy).await.unwrap().is_none(), "{key}");
    }
    outage.end();
    until("the server has deleted them", || async {
        other.exists(&["row:beyond", "row:abandoned", "cleared:k"]).await.unwrap() == 0
    })
    .await;
    until("the key is cached again", || async {
        read(&cache, "beyond", &policy, 2).await == (2, Source::Server)
    })
    .await;
}
