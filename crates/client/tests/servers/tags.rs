//! Tags against loads that are under way, tags of several caches, and a plain `DEL` against copies.

use std::collections::HashMap;
use std::time::Duration;

use larder_client::cache::{Cache, CacheOptions, Policy, Source};
use larder_testing::{PATIENCE, Setup};

use crate::support::{Io, Seed, lasting, patient, read, read_during_load, until};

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

#[tokio::test]
async fn a_loader_bypasses_near_values_and_copies() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let options = CacheOptions::new("in").copies(3).copy_ttl(Duration::MAX).patience(PATIENCE);
    let (cache, near): (Cache<u64>, _) = (options.open(&client), lasting().near(PATIENCE));
    until("it is near", || async { read(&cache, "k", &near, 1).await.1 == Source::Near }).await;
    client.del(&["in:k"]).await.unwrap();
    for page in 0..20 {
        let (inner, near) = (cache.clone(), near.clone());
        let load = || async move {
            let (value, source) = read(&inner, "k", &near, 2).await;
            assert_ne!(source, Source::Near);
            Io::Ok(value)
        };
        let value = cache.get_or_load(page.to_string(), &lasting(), load).await.unwrap();
        assert_eq!(value.as_deref(), Some(&2));
    }
}

#[tokio::test]
async fn a_value_with_too_many_tags_is_counted_as_a_fallback() {
    let server = Setup::subject().start();
    let (sender, events) = std::sync::mpsc::channel();
    let options = CacheOptions::new("many").on_event(move |name, _| sender.send(name).unwrap());
    let cache = options.open(&server.client().await);
    assert_eq!(read(&cache, "k", &lasting().tags(&vec!["t"; 1 << 16]), 1).await.0, 1);
    assert!(!cache.is_stored("k").await.unwrap());
    assert_eq!(events.try_iter().collect::<Vec<_>>(), ["misses", "fallbacks", "loads"]);
}

/// Reads a page, which is built from a section of the same cache, which is built from a part of another with the tag `t`.
async fn read_page(
    pages: &Cache<u64>,
    parts: &Cache<u64>,
    policy: &Policy,
    key: &'static str,
    row: u64,
) -> (u64, Source) {
    let (sections, parts) = (pages.clone(), parts.clone());
    let section = move |keys: Vec<String>| {
        let parts = parts.clone();
        async move {
            let part = read(&parts, "part", &lasting().tags(&["t"]), row).await.0;
            Io::Ok(keys.into_iter().map(|key| (key, part)).collect::<HashMap<_, _>>())
        }
    };
    let page = move || async move {
        let found = sections.get_many_or_load(&["section".to_owned()], &lasting(), section).await;
        found.map(|all| all[0].as_deref().copied())
    };
    let found = pages.fetch(key, policy, page).await.unwrap();
    (*found.value.unwrap(), found.source)
}

#[tokio::test]
async fn an_outer_value_inherits_the_tags_of_its_parts() {
    let server = Setup::subject().start();
    let (pages, parts) =
        (patient(&server.client().await, "page"), patient(&server.client().await, "part"));
    let near = lasting().near(PATIENCE);
    for row in 1..4 {
        // The first page loads its section, and the second finds it cached.
        for key in ["a", "b"] {
            assert_eq!(
                read_page(&pages, &parts, &lasting(), key, row).await,
                (row, Source::Loader)
            );
            assert_eq!(read_page(&pages, &parts, &lasting(), key, 0).await, (row, Source::Server));
        }
        until("the near copy is current", || async {
            read_page(&pages, &parts, &near, "c", row).await == (row, Source::Near)
        })
        .await;
        parts.invalidate_tag("t").await.unwrap();
    }
}

#[tokio::test]
async fn a_part_on_another_server_does_not_keep_a_value_out_of_the_cache() {
    let (one, other) = (Setup::subject().start(), Setup::subject().start());
    let (pages, parts) =
        (patient(&one.client().await, "page"), patient(&other.client().await, "part"));
    for source in [Source::Loader, Source::Server] {
        assert_eq!(read_page(&pages, &parts, &lasting(), "a", 1).await, (1, source));
    }
}
