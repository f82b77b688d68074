//! Fifty callers that share one key, and its loads, with services in other languages (see docs/apps/caching.md).
//!
//! `cargo xtask check caching` runs it beside two Python processes and a Node process. Its arguments are a port, the TTL and
//! the stale period in milliseconds, and the number of loads after which it ends.

use std::error::Error;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use larder_client::cache::{Cache, CacheError, Policy};
use larder_client::{Client, Config, cmd};
use tokio::task::JoinSet;
use tokio::time::sleep;

type Failure = Box<dyn Error + Send + Sync>;

/// Stands for a database query. Its value is the number of loads so far, in all processes.
async fn load(client: Client) -> Result<Option<u64>, Failure> {
    let number = client.query(cmd("INCR").arg("loads")).await?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
    client.run(&cmd("RPUSH").arg("began").arg(now.to_string())).await?;
    sleep(Duration::from_millis(10)).await;
    Ok(Some(number))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let numbers: Result<Vec<u64>, _> = std::env::args().skip(1).map(|arg| arg.parse()).collect();
    let &[port, ttl, stale, loads] = numbers?.as_slice() else {
        return Err("usage: crowd PORT TTL STALE LOADS".into());
    };
    let client = Client::connect(Config::new(&format!("redis://127.0.0.1:{port}"))?).await?;
    let cache: Cache<u64> = Cache::new(&client, "crowd");
    let policy = Policy::new(Duration::from_millis(ttl))
        .stale_while_revalidate(Duration::from_millis(stale));

    client.run(&cmd("INCR").arg("ready")).await?;
    while client.query::<u64>(cmd("GET").arg("ready")).await? < 4 {
        sleep(Duration::from_millis(10)).await;
    }
    let mut callers = JoinSet::new();
    for _ in 0..50 {
        let (client, cache, policy) = (client.clone(), cache.clone(), policy.clone());
        callers.spawn(async move {
            loop {
                let client = client.clone();
                let value = cache.get_or_load("key", &policy, || load(client)).await?;
                if value.is_some_and(|number| *number >= loads) {
                    return Ok::<_, CacheError>(());
                }
                sleep(Duration::from_millis(50)).await;
            }
        });
    }
    callers.join_all().await.into_iter().collect::<Result<(), _>>()?;
    match cache.stats().unreadable {
        0 => Ok(()),
        count => Err(format!("{count} values of other languages could not be read").into()),
    }
}
