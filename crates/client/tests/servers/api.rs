//! What programs rely on at compile time: calls can be spawned, options can be built, and enums can be matched.

use std::collections::HashMap;
use std::time::Duration;

use larder_client::cache::{Cache, CacheOptions, Policy, QueueOptions, Source, WriteBehind};
use larder_client::{Client, Config, Watched, cmd};

use crate::support::Io;

const fn is_shared<T: Send + Sync>() {}

const _: () =
    is_shared::<(Client, Config, Watched, CacheOptions<u8>, Cache<u8>, WriteBehind<u8>)>();
const _: QueueOptions = QueueOptions { pending_max: 1, batch_max: 1, linger: Duration::ZERO };

#[expect(dead_code, reason = "it only has to compile")]
fn spawn_every_call(client: Client, cache: Cache<u8>, queue: WriteBehind<u8>, policy: Policy) {
    tokio::spawn(async move {
        let _ = client.run_all(&[cmd("PING")]).await;
        let watched = client.watch(&["k"]).await.unwrap();
        let _ = watched.query::<()>(cmd("PING")).await;
        let _ = watched.commit(&[]).await;
        let keys = ["k".to_owned()];
        let many = |_: Vec<String>| async { Io::Ok(HashMap::<String, u8>::new()) };
        let _ = cache.get_many_or_load(&keys, &policy, many).await;
        let _ = cache.warm(keys.clone(), &policy, (1, 1.0), many, |_| true).await;
        let _ = cache.get("k", &policy).await;
        let _ = cache.invalidate_all(&keys).await;
        let _ = cache.invalidate_older("k", 1, Duration::ZERO).await;
        let _ = cache.invalidate_tag("t").await;
        let _ = cache.put("k", 1, 1, &policy).await;
        let _ = cache.write_through("k", 1, &policy, |_| async { Io::Ok(()) }).await;
        let _ = cache.clear().await;
        let _ = queue.flush(Duration::ZERO).await;
        let found = cache.fetch("k", &policy, || async { Io::Ok(1) }).await.unwrap();
        let (Source::Near | Source::Server | Source::Stale | Source::Loader) = found.source;
    });
}
