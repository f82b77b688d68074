//! Entries and a write-behind log that release a25da2e wrote, in `tests/a25da2e`. The entries are lines of key and
//! value in hexadecimal, and stay fresh for ninety years.

use std::sync::{Arc, Mutex};

use larder_client::cache::{Cache, FileLog, QueueOptions, QueuedChange, WriteBehind};
use larder_testing::{Folder, PATIENCE, Setup};

use crate::support::{Io, Seed, lasting, patient};

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

#[tokio::test]
async fn old_entries_are_hits() {
    let server = Setup::subject().start();
    let client = server.client().await;
    for line in include_str!("../a25da2e/entries.hex").lines() {
        let (key, value) = line.split_once(' ').unwrap();
        client.set(unhex(key), unhex(value)).await.unwrap();
    }
    let rows: Cache<(String, f64)> = patient(&client, "row");
    let (plain, tagged) = (lasting(), lasting().tags(&["prices"]));
    for (key, policy, expected) in [
        ("plain", &plain, Some(("tea".to_owned(), 419.439_757_027_598_03))),
        ("absent", &plain, None),
        ("tagged", &tagged, Some(("cake".to_owned(), 2.5))),
        ("chunked", &plain, Some(("x".repeat(1030), 0.0))),
        ("versioned", &plain, Some(("jam".to_owned(), 1.0))),
    ] {
        let found = rows.get(key, policy).await.unwrap().expect(key);
        assert_eq!(found.value.as_deref(), expected.as_ref(), "{key}");
    }
    assert!(!rows.put("versioned", (String::new(), 0.0), 6, &plain).await.unwrap());
    rows.invalidate_tag("prices").await.unwrap();
    assert!(rows.get("tagged", &tagged).await.unwrap().is_none());
    let bytes: Cache<Vec<u8>> = patient(&client, "bytes");
    assert_eq!(*bytes.get("plain", &plain).await.unwrap().unwrap().value.unwrap(), [0, 91, 255]);
}

#[test]
fn an_old_log_is_continued_and_drained() {
    let (server, folder) = (Setup::subject().start(), Folder::new("client-released"));
    let first = include_bytes!("../a25da2e/queue/0000000000000001.log");
    std::fs::write(folder.path("0000000000000001.log"), first).unwrap();
    std::fs::write(folder.path("applied"), include_bytes!("../a25da2e/queue/applied")).unwrap();
    let rows = Arc::new(Mutex::new(Vec::new()));
    // The first process adds a record in the new format, and ends before the database has anything.
    for up in [false, true] {
        let mut log = None;
        larder_testing::until("the log is free", || {
            log = FileLog::open(&folder.0).ok();
            log.is_some()
        });
        let table = rows.clone();
        let save = move |changes: Vec<QueuedChange<Vec<u8>>>| {
            if !up {
                return std::future::ready(Io::Err(std::io::Error::other("down")));
            }
            table.lock().unwrap().extend(changes.into_iter().map(|it| (it.key, it.value.to_vec())));
            std::future::ready(Ok(()))
        };
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let cache = patient(&server.client().await, "bytes");
            let options = QueueOptions::default();
            let queue = WriteBehind::open(&cache, log.unwrap(), lasting(), options, save).await;
            match queue.unwrap() {
                queue if up => queue.flush(PATIENCE).await.unwrap(),
                queue => queue.write("c", b"[1]".to_vec()).await.unwrap(),
            }
        });
    }
    let expected = [(b"b", &[0_u8, 255][..]), (b"a", &[3, 4]), (b"c", b"[1]")];
    assert_eq!(*rows.lock().unwrap(), expected.map(|(key, value)| (key.to_vec(), value.to_vec())));
}
