//! A cache in two regions with an `invalidate` prefix. Only Larder has regions: other servers need `--skip regions::`.

use larder_client::cache::{Cache, Source};
use larder_testing::{PATIENCE, Setup};

use crate::support::{Seed, lasting, patient, read, until};

#[tokio::test]
#[ignore = "needs several servers"]
async fn every_kind_of_invalidation_reaches_the_near_cache_of_another_region() {
    let servers = [Setup::subject().start(), Setup::subject().start()];
    let [eu, us] = [0, 1].map(|at| servers[at].address());
    for (server, name) in servers.iter().zip(["eu", "us"]) {
        let settings = format!(
            "larder-regions 1\ngroup 1\nepoch 1\nself {name}\nrules 3 (needs Larder 0.6.0 or later)\nregion eu 0 1 {eu}\nregion us 1 1 {us}\ninvalidate shop*"
        );
        server.ask(["REGION", "CONFIGURE", &settings]);
    }
    let here: Cache<u64> = patient(&servers[0].client().await, "shop");
    let there: Cache<u64> = patient(&servers[1].client().await, "shop");
    let policy = lasting().tags(&["prices"]).near(PATIENCE);
    for key in ["plain", "tag", "older", "put", "through", "clear"] {
        until("it is near", || async { read(&there, key, &policy, 1).await.1 == Source::Near })
            .await;
        let write = |_| async { Ok::<(), std::io::Error>(()) };
        match key {
            "plain" => here.invalidate(key).await,
            "tag" => here.invalidate_tag("prices").await,
            "older" => here.invalidate_older(key, 5, PATIENCE).await,
            "put" => here.put(key, 2, 5, &policy).await.map(drop),
            "clear" => here.clear().await,
            _ => here.write_through(key, 2, &policy, write).await,
        }
        .unwrap();
        until(key, || async { there.get(key, &policy).await.unwrap().is_none() }).await;
        if key == "older" {
            assert!(!there.put(key, 3, 4, &policy).await.unwrap(), "the version has travelled too");
        }
    }
}
