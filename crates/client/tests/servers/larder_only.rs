//! What the library does with the cache commands, which Redis and Valkey lack.

use std::collections::HashMap;
use std::time::Duration;

use larder_client::cache::{Cache, CacheError, CacheOptions, Loaded, Policy, Source, Table};
use larder_testing::{PATIENCE, Setup};

use crate::shards::{TAGS, three_shards};
use crate::support::{Io, Seed, lasting, patient, read, until};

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

/// Reads a page that is built from a price, whose loader returns `row`.
async fn read_page(
    pages: &Cache<u64>,
    prices: &Cache<u64>,
    policy: &Policy,
    row: u64,
) -> (u64, Source) {
    let prices = prices.clone();
    let load = move || async move { Io::Ok(read(&prices, TAGS[0], &lasting(), row).await.0) };
    let found = pages.fetch(TAGS[1], policy, load).await.unwrap();
    (*found.value.unwrap(), found.source)
}

#[tokio::test]
async fn an_outer_value_on_another_shard_goes_with_the_key_of_its_part() {
    let cluster = three_shards().start();
    let client = cluster[0].client().await;
    let (pages, prices) = (patient(&client, "page"), patient::<u64>(&client, "price"));
    // Only the shard of the price hears of this, because no loader has read a part yet.
    prices.invalidate(TAGS[0]).await.unwrap();
    let policy = lasting().holdoff(Duration::from_secs(600)).near(PATIENCE);
    assert_eq!(read_page(&pages, &prices, &policy, 1).await, (1, Source::Loader));
    assert!(pages.get(TAGS[1], &lasting()).await.unwrap().unwrap().fresh_for.as_secs() <= 600);
    for row in 2..5 {
        until("it is near", || async {
            read_page(&pages, &prices, &policy, 0).await.1 == Source::Near
        })
        .await;
        match row {
            2 => prices.invalidate(TAGS[0]).await,
            3 => prices.put(TAGS[0], row, 1, &lasting()).await.map(drop),
            _ => prices.write_through(TAGS[0], row, &lasting(), |_| async { Io::Ok(()) }).await,
        }
        .unwrap();
        assert_eq!(read_page(&pages, &prices, &policy, row).await, (row, Source::Loader));
    }
}

#[tokio::test]
async fn every_way_to_store_gets_the_declared_tags_and_another_cache_reaches_them() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let options = CacheOptions::new("user").patience(PATIENCE).policy(lasting().chunk(1024));
    let users: Cache<String> = options.tags(|key| vec![format!("row:{key}")]).open(&client);
    let (policy, other) = (users.policy(), patient::<u64>(&client, "other"));
    let load = |keys: Vec<&'static str>| async {
        Io::Ok(keys.into_iter().map(|key| (key, String::new())).collect::<HashMap<_, _>>())
    };
    users.get_or_load("chunked", policy, || async { Io::Ok("x".repeat(3000)) }).await.unwrap();
    users.get_many_or_load(&["one", "two"], policy, load).await.unwrap();
    users.warm(["warm"], policy, (1, 1e6), load, |_| true).await;
    users.put("put", String::new(), 1, &lasting()).await.unwrap();
    users.write_through("written", String::new(), policy, |_| async { Io::Ok(()) }).await.unwrap();
    for key in ["chunked", "one", "two", "warm", "put", "written"] {
        assert!(users.get(key, policy).await.unwrap().is_some(), "{key}");
        other.invalidate_tag(&format!("row:{key}")).await.unwrap();
        assert!(!users.is_stored(key).await.unwrap(), "{key}");
    }
}

#[tokio::test]
async fn data_from_before_an_invalidation_is_not_stored() {
    let server = Setup::subject().start();
    let cache: Cache<u64> = patient(&server.client().await, "c");
    cache.invalidate("k").await.unwrap();
    for (age, is_stored) in [(PATIENCE, false), (Duration::ZERO, true)] {
        let load = move || async move { Io::Ok(Loaded::from(1).age(age)) };
        cache.get_or_load::<_, Loaded<u64>, _>("k", &lasting(), load).await.unwrap();
        assert_eq!(cache.is_stored("k").await.unwrap(), is_stored);
    }
}

#[tokio::test]
async fn a_value_with_too_many_parts_goes_with_any_of_their_family() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let (pages, prices) = (patient::<usize>(&client, "page"), patient::<u64>(&client, "price"));
    let parts = prices.clone();
    let load = move || async move {
        for key in 0..1100 {
            parts.get(key.to_string(), &lasting()).await?;
        }
        Ok::<_, CacheError>(0)
    };
    pages.get_or_load("k", &lasting(), load).await.unwrap();
    assert!(pages.is_stored("k").await.unwrap());
    prices.invalidate("1099").await.unwrap();
    assert!(!pages.is_stored("k").await.unwrap());
}

#[tokio::test]
async fn a_followed_value_and_its_outer_value_go_with_their_row_and_lapse_without_a_follower() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let mark = |from: u64, tags: &str| {
        let at = server.ask("TIME").texts()[0].clone() + "000";
        let known = "KNOWN 2 pg/shop/public.item/*@1 pg/shop/public.item/id@1";
        let to = from + 1;
        server.ask(format!(
            "CACHE.MARK pg/shop HISTORY 1 OLDEST 0 FROM {from} TO {to} AT {at} {known} TAGS {tags}"
        ));
    };
    server.ask("CONFIG SET cache-follow-bound 600000");
    mark(0, "0");
    let options = CacheOptions::new("price").patience(PATIENCE);
    let prices = options.tags(|_| vec![Table::new("shop", "item").integer("id", 7)]).open(&client);
    let pages = patient(&client, "page");
    assert_eq!(read_page(&pages, &prices, &lasting(), 1).await, (1, Source::Loader));
    assert_eq!(read_page(&pages, &prices, &lasting(), 0).await, (1, Source::Server));
    assert_eq!(read(&prices, TAGS[0], &lasting(), 0).await, (1, Source::Server));
    assert!(pages.get(TAGS[1], &lasting()).await.unwrap().unwrap().fresh_for.as_secs() <= 600);
    mark(1, "1 pg/shop/public.item/id=7");
    assert_eq!(read_page(&pages, &prices, &lasting(), 2).await, (2, Source::Loader));
    server.ask("CONFIG SET cache-follow-bound 100");
    until("it has lapsed", || async { read_page(&pages, &prices, &lasting(), 3).await.0 == 3 })
        .await;
    assert!(prices.put("k", 1, 1, &lasting()).await.is_err());
    let answer = |statement: String| {
        let id = statement.split("wait ").nth(1).unwrap().split('\'').next().unwrap();
        std::future::ready(Io::Ok(server.ask(format!("RPUSH pg/shop/wait/{id} 1"))))
    };
    assert!(client.wait_for_follower("shop", PATIENCE, answer).await.unwrap());
    let silent = client.wait_for_follower("shop", Duration::ZERO, |_| async { Io::Ok(()) });
    assert!(!silent.await.unwrap());
}
