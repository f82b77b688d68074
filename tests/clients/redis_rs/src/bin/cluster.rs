//! redis-rs in cluster mode, as an application uses it, while a node dies: arguments = port, seconds. Every command is answered, and
//! no value is wrong.

use std::time::{Duration, Instant};

use redis::cluster::ClusterClient;
use redis::{AsyncCommands, Commands, RedisError, RedisResult};

/// The last increments before the death may be missing (replication is asynchronous), or be there twice (the client sends again
/// what was not answered). Anything more is wrong.
const SLACK: i64 = 10;
const PAUSE: Duration = Duration::from_millis(2);
/// How long a blocking connection may keep failing after the end of the run.
const RECOVERY: Duration = Duration::from_secs(60);
/// The client doubles its wait with each retry, refused connections included. By default one wait can then last minutes.
const MAX_RETRY_WAIT_MS: u64 = 2000;

fn main() -> RedisResult<()> {
    let mut arguments = std::env::args().skip(1);
    let port = arguments.next().expect("a port");
    let seconds = arguments.next().and_then(|text| text.parse().ok()).expect("seconds");
    let until = Instant::now() + Duration::from_secs(seconds);
    let client = ClusterClient::builder([format!("redis://127.0.0.1:{port}")])
        .max_retry_wait(MAX_RETRY_WAIT_MS)
        .build()?;

    let threads = (0..10).map(|number| {
        let client = client.clone();
        std::thread::spawn(move || count(&client, &format!("counter:{number}"), until))
    });
    let threads: Vec<_> = threads.collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut done = runtime.block_on(count_together(&client, until))?;
    for thread in threads {
        done += thread.join().expect("no panic")?;
    }
    println!("{done} commands, blocking and asynchronous");
    Ok(())
}

fn check(name: &str, before: i64, now: i64) {
    assert!((now - before).abs() <= SLACK, "{name} went from {before} to {now}");
}

/// The blocking connection leaves it to the application to try again when a node is gone, in any cluster. Refused connections use
/// up its retries at once, so it also returns what its last retry receives: CLUSTERDOWN during the election, or MOVED after it.
fn is_from_failover(error: &RedisError) -> bool {
    error.is_connection_refusal()
        || error.is_io_error()
        || matches!(error.code(), Some("CLUSTERDOWN" | "MOVED"))
}

fn count(client: &ClusterClient, name: &str, until: Instant) -> RedisResult<usize> {
    let mut connection = client.get_connection()?;
    let (mut before, mut done) = (connection.incr(name, 1)?, 1);
    let mut is_failing = false;
    while is_failing || Instant::now() < until {
        match connection.incr(name, 1) {
            Ok(now) => {
                check(name, before, now);
                (before, done, is_failing) = (now, done + 1, false);
            }
            Err(error) if is_from_failover(&error) && Instant::now() < until + RECOVERY => {
                is_failing = true;
            }
            Err(error) => return Err(error),
        }
        std::thread::sleep(PAUSE);
    }
    Ok(done)
}

/// One connection for all, as asynchronous applications have it.
async fn count_together(client: &ClusterClient, until: Instant) -> RedisResult<usize> {
    let connection = client.get_async_connection().await?;
    let tasks = (10..20).map(|number| {
        let (name, mut connection) = (format!("counter:{number}"), connection.clone());
        async move {
            let (mut before, mut done) = (connection.incr(&name, 1).await?, 1);
            while Instant::now() < until {
                let now = connection.incr(&name, 1).await?;
                check(&name, before, now);
                (before, done) = (now, done + 1);
                tokio::time::sleep(PAUSE).await;
            }
            RedisResult::Ok(done)
        }
    });
    let done = futures_util::future::try_join_all(tasks).await?;
    Ok(done.iter().sum())
}
