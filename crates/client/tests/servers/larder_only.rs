//! What the library does with the cache commands, which Redis and Valkey lack.

use std::time::Duration;

use larder_client::cache::{Cache, Policy, Source};
use larder_testing::{PATIENCE, Setup};

use crate::support::{Seed, patient, read};

#[tokio::test]
async fn a_refused_tag_is_an_error_and_close_sends_it_again() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let ask = async |words: &[&str]| {
        client.run(&larder_client::cmd(words[0]).args(&words[1..])).await.unwrap()
    };
    ask(&["CACHE.SET", "c:k", "1", "TTL", "600000", "TAGS", "1", "c:t"]).await;
    ask(&["ACL", "SETUSER", "default", "-cache.invalidate"]).await;
    let cache: Cache<u64> = patient(&client, "c");
    assert!(cache.invalidate_tag("t").await.is_err());
    ask(&["ACL", "SETUSER", "default", "+cache.invalidate"]).await;
    client.clone().close().await.unwrap();
    assert!(!cache.is_stored("k").await.unwrap());
}

#[tokio::test]
async fn a_timeout_does_not_turn_the_bounded_wait_off() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let lease = larder_client::cmd("CACHE.GET").args(["c:k", "LEASE", "600000"]);
    client.run(&lease).await.unwrap();
    let (cache, policy) = (patient(&client, "c"), Policy::new(PATIENCE).timeout(Duration::MAX));
    assert_eq!(read(&cache, "k", &policy, 1).await, (1, Source::Loader));
    assert_eq!(read(&cache, "k", &policy, 2).await, (1, Source::Server));
}
