//! Write-behind over a database that refuses some rows, or is down.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use larder_client::cache::{
    Cache, CacheError, DurableLog, QueueOptions, QueuedChange, Record, Refused, Source, WriteBehind,
};
use larder_testing::{PATIENCE, Setup};

use crate::support::{Io, Seed, lasting, patient, read, until};

/// A table that takes no zeros.
#[derive(Default)]
struct Table {
    rows: Mutex<BTreeMap<Vec<u8>, u64>>,
    saved: AtomicU64,
    calls: AtomicU64,
    down: AtomicBool,
    /// Whether the application marks the violation as permanent.
    marks: bool,
}

impl Table {
    fn save(&self, changes: &[QueuedChange<u64>]) -> Result<(), Box<dyn Error + Send + Sync>> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        if self.down.load(Ordering::SeqCst) {
            return Err("connection refused".into());
        }
        if changes.iter().any(|change| *change.value == 0) {
            let violation = "CHECK constraint failed";
            return Err(if self.marks { Refused::new(violation).into() } else { violation.into() });
        }
        self.saved.fetch_add(changes.len() as u64, Ordering::SeqCst);
        self.rows.lock().unwrap().extend(changes.iter().map(|it| (it.key.clone(), *it.value)));
        Ok(())
    }
}

/// A log in memory that is full at `room` records.
#[derive(Clone)]
struct Log {
    records: Arc<Mutex<Vec<Record>>>,
    room: usize,
}

impl DurableLog for Log {
    fn recover(&mut self) -> io::Result<(Vec<Record>, u64)> {
        Ok((Vec::new(), 0))
    }

    fn append(&mut self, records: &[Record]) -> io::Result<()> {
        let mut all = self.records.lock().unwrap();
        if all.len() + records.len() > self.room {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        all.extend_from_slice(records);
        Ok(())
    }

    fn forget(&mut self, through: u64) -> io::Result<()> {
        self.records.lock().unwrap().retain(|(number, _)| *number > through);
        Ok(())
    }
}

async fn open(cache: &Cache<u64>, table: &Arc<Table>, room: usize) -> (WriteBehind<u64>, Log) {
    let (table, log) = (table.clone(), Log { records: Arc::default(), room });
    let save = move |changes: Vec<_>| std::future::ready(table.save(&changes));
    let options = QueueOptions { linger: Duration::from_millis(5), ..QueueOptions::default() };
    (WriteBehind::open(cache, log.clone(), lasting(), options, save).await.unwrap(), log)
}

/// Writes rows all at once, so that they share batches.
async fn write_all(queue: &WriteBehind<u64>, rows: impl Iterator<Item = (u64, u64)>) {
    let mut writes = tokio::task::JoinSet::new();
    for (key, value) in rows {
        let queue = queue.clone();
        writes.spawn(async move { queue.write(format!("k{key}"), value).await.unwrap() });
    }
    writes.join_all().await;
}

#[tokio::test]
async fn a_refused_row_without_a_handler_stays_and_holds_up_nothing() {
    let server = Setup::subject().start();
    let (cache, table) = (patient(&server.client().await, "views"), Arc::<Table>::default());
    let (queue, log) = open(&cache, &table, usize::MAX).await;
    write_all(&queue, (0..101).map(|key| (key, u64::from(key != 50)))).await;
    until("the good rows are saved", || async { queue.pending() == 1 }).await;
    assert_eq!(table.saved.load(Ordering::SeqCst), 100, "each of them once");
    let error = queue.flush(Duration::from_millis(1)).await.unwrap_err();
    assert!(matches!(&error, CacheError::Queue { queue, .. } if &**queue == "views"), "{error}");
    let text = error.to_string();
    assert!(text.contains("\"views\"") && text.contains("CHECK constraint failed"), "{text}");

    write_all(&queue, (1000..2000).map(|key| (key, 1))).await;
    until("the log keeps only the bad row", || async {
        let records = log.records.lock().unwrap().clone();
        records.iter().any(|(_, record)| record.ends_with(b"k500")) && records.len() < 1000
    })
    .await;
    queue.write("k50", 7).await.unwrap();
    queue.flush(PATIENCE).await.unwrap();
    assert_eq!(table.rows.lock().unwrap()[&b"k50"[..]], 7);
    assert_eq!(table.saved.load(Ordering::SeqCst), 1101);
}

#[tokio::test]
async fn refused_rows_go_to_the_handler_and_an_outage_gives_up_none() {
    let server = Setup::subject().start();
    let cache = patient(&server.client().await, "views");
    let table = Arc::new(Table { marks: true, down: true.into(), ..Table::default() });
    let (queue, _) = open(&cache, &table, usize::MAX).await;
    let (letters, first) = (Arc::new(Mutex::new(Vec::new())), AtomicBool::new(true));
    let kept = letters.clone();
    queue.on_dead_letter(move |change, error| {
        if first.swap(false, Ordering::SeqCst) {
            return std::future::ready(Io::Err(io::Error::other("the handler fails once")));
        }
        kept.lock().unwrap().push((String::from_utf8(change.key).unwrap(), error.to_string()));
        std::future::ready(Ok(()))
    });
    write_all(&queue, (0..30).map(|key| (key, key % 10))).await;
    until("saves have failed", || async { table.calls.load(Ordering::SeqCst) >= 5 }).await;
    assert_eq!((queue.pending(), letters.lock().unwrap().len()), (30, 0));

    table.down.store(false, Ordering::SeqCst);
    let error = queue.flush(PATIENCE).await.unwrap_err().to_string();
    assert!(error.contains("refused the write of k"), "{error}");
    queue.flush(PATIENCE).await.unwrap();
    assert_eq!(table.saved.load(Ordering::SeqCst), 27);
    let mut letters = letters.lock().unwrap().clone();
    letters.sort();
    assert_eq!(letters.iter().map(|(key, _)| key).collect::<Vec<_>>(), ["k0", "k10", "k20"]);
    assert_eq!(
        letters[0].1,
        "write-behind queue \"views\": the database refused the write of k0: CHECK constraint failed"
    );
    assert_eq!(read(&cache, "k0", &lasting(), 9).await, (9, Source::Loader), "the table's row");
    assert_eq!(read(&cache, "k1", &lasting(), 9).await, (1, Source::Server));
}

#[tokio::test]
async fn writes_wait_for_room_in_a_full_log() {
    let server = Setup::subject().start();
    let (cache, table) = (patient(&server.client().await, "views"), Arc::<Table>::default());
    let (queue, _) = open(&cache, &table, 4).await;
    write_all(&queue, (0..12).map(|key| (key, 1))).await;
    queue.flush(PATIENCE).await.unwrap();
    assert_eq!(table.saved.load(Ordering::SeqCst), 12);
}
