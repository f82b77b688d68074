//! Tags against loads that are under way, tags of several caches, and a plain `DEL` against copies.

use std::time::Duration;

use larder_client::cache::{Cache, CacheOptions, Source};
use larder_testing::{PATIENCE, Setup};

use crate::support::{Seed, lasting, patient, read, read_during_load, until};

#[tokio::test]
async fn a_read_after_invalidate_tag_does_not_get_an_older_load() {
    let server = Setup::subject().start();
    let (here, there) = (server.client().await, server.client().await);
    let policy = lasting().tags(&["other", "prices"]);
    // The tag is ended by this process or by another one, and the key is new or holds an ended entry.
    for (name, ender, new) in [("a", &here, true), ("b", &there, true), ("c", &there, false)] {
        let (cache, ender): (Cache<u64>, Cache<u64>) = (patient(&here, name), patient(ender, name));
        if !new {
            read(&ender, "k", &policy, 0).await;
            ender.invalidate_tag("other").await.unwrap();
        }
        let end = async { ender.invalidate_tag("prices").await.unwrap() };
        assert_eq!(read_during_load(&cache, &policy, end).await, (2, Source::Loader), "{name}");
        assert_eq!(read(&cache, "k", &policy, 3).await, (2, Source::Server), "{name}");
    }
}

#[tokio::test]
async fn tags_span_the_caches_of_a_scope() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let open = |name| CacheOptions::new(name).tag_scope("shop").patience(PATIENCE).open(&client);
    let (products, lists, apart) = (open("product"), open("list"), patient(&client, "apart"));
    let policy = lasting().tags(&["prices"]).near(PATIENCE);
    for cache in [&products, &lists, &apart] {
        until("it is near", || async { read(cache, "k", &policy, 1).await.1 == Source::Near })
            .await;
    }
    products.invalidate_tag("prices").await.unwrap();
    for (cache, expected) in [(&products, 2), (&lists, 2), (&apart, 1)] {
        assert_eq!(read(cache, "k", &policy, 2).await.0, expected);
    }
}

#[tokio::test]
async fn copies_follow_a_plain_del_within_their_ttl() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let cache: Cache<u64> = CacheOptions::new("hot").copies(3).patience(PATIENCE).open(&client);
    for _ in 0..30 {
        read(&cache, "k", &lasting(), 1).await;
    }
    client.del(&["hot:k"]).await.unwrap();
    // The promised bound. A slower machine only reads later.
    tokio::time::sleep(Duration::from_secs(1)).await;
    for _ in 0..30 {
        assert_eq!(read(&cache, "k", &lasting(), 2).await.0, 2);
    }
}
