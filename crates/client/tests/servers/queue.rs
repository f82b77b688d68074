//! Write-behind: nothing acknowledged is lost, not even if the process ends before the database has it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use larder_client::cache::{Cache, FileLog, QueueOptions, QueuedChange, WriteBehind};
use larder_testing::{PATIENCE, Setup};

use crate::support::{Seed, lasting, patient, until};

type Rows = Arc<Mutex<HashMap<Vec<u8>, (u64, u64)>>>;

/// Saves a batch unless the database is down; older versions do not replace newer ones.
fn saver(
    rows: &Rows,
    up: bool,
) -> impl Fn(Vec<QueuedChange<u64>>) -> std::future::Ready<Result<(), &'static str>> + use<> {
    let rows = rows.clone();
    move |changes| {
        if !up {
            return std::future::ready(Err("the database is down"));
        }
        let mut rows = rows.lock().unwrap();
        for change in changes {
            let row = rows.entry(change.key).or_default();
            *row = (*row).max((change.version, *change.value));
        }
        std::future::ready(Ok(()))
    }
}

#[test]
fn acknowledged_writes_outlive_their_process() {
    let server = Setup::subject().start();
    let folder = std::env::temp_dir().join(format!("larder-client-queue-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&folder);
    let rows = Rows::default();
    let policy = lasting();
    // A runtime that is dropped ends all tasks at once, as a crash does.
    let run = |up: bool, writes: std::ops::Range<u64>| {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let client = server.client().await;
            let cache: Cache<u64> = patient(&client, "queue");
            let mut log = None;
            until("the log is free", || {
                log = FileLog::open(&folder).ok();
                std::future::ready(log.is_some())
            })
            .await;
            let options =
                QueueOptions { linger: Duration::from_millis(5), ..QueueOptions::default() };
            let queue =
                WriteBehind::open(&cache, log.unwrap(), policy.clone(), options, saver(&rows, up))
                    .await
                    .unwrap();
            let last = writes.end;
            for ten in writes.collect::<Vec<_>>().chunks(10) {
                // Different keys, so that the last value of each is known.
                let writers = ten.iter().map(|n| {
                    let (queue, n) = (queue.clone(), *n);
                    tokio::spawn(
                        async move { queue.write(format!("k{}", n % 10), n).await.unwrap() },
                    )
                });
                for writer in writers.collect::<Vec<_>>() {
                    writer.await.unwrap();
                }
            }
            // Even if the server loses it, this process knows the new value.
            queue.write("k0", last).await.unwrap();
            if !up {
                client.flush_all().await.unwrap();
                let load = || async { Ok::<_, &str>(0) };
                assert_eq!(*cache.get_or_load("k0", &policy, load).await.unwrap().unwrap(), last);
                assert!(queue.pending() > 0);
                return;
            }
            queue.flush(PATIENCE).await.unwrap();
            assert!(cache.is_stored("k0").await.unwrap(), "still there after the database had it");
        });
    };
    run(false, 1..100);
    assert!(rows.lock().unwrap().is_empty());
    run(true, 100..105);
    let rows = rows.lock().unwrap();
    assert_eq!(rows.len(), 10);
    assert_eq!(rows[&b"k0"[..]].1, 105);
    assert!(rows.values().all(|(_, value)| *value >= 90), "{rows:?}");
    drop(rows);
    let _ = std::fs::remove_dir_all(folder);
}
