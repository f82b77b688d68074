//! Write-behind under `kill -9`, of the application and of the cache server: what was acknowledged reaches the
//! database, and for each key in the order in which it was written.

use std::collections::HashMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use larder_base::Rng;
use larder_client::cache::{
    Cache, CacheOptions, DurableLog, FileLog, Policy, QueueOptions, QueuedChange, WriteBehind,
};
use larder_client::{Client, Config};
use larder_testing::{Server, Setup};

use super::worker::{Worker, given};
use super::{Progress, amount, seed};
use crate::support::Seed;

const KEYS: u64 = 8;

/// A table as a file of lines `key version value`, one for each change that it was ever given.
struct Table {
    path: PathBuf,
    rows: Mutex<HashMap<String, (u64, u64)>>,
}

impl Table {
    fn open(path: &Path) -> Self {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        // A batch is one write, but a kill may cut it: that one was not confirmed.
        let whole = text.rfind('\n').map_or(0, |end| end + 1);
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(path).unwrap();
        file.set_len(u64::try_from(whole).unwrap()).unwrap();
        let mut rows = HashMap::new();
        for (key, version, value) in lines(&text[..whole]) {
            rows.insert(key, (version, value));
        }
        Self { path: path.to_owned(), rows: Mutex::new(rows) }
    }

    fn save(&self, changes: &[QueuedChange<u64>]) -> std::io::Result<()> {
        let mut rows = self.rows.lock().unwrap();
        let mut text = String::new();
        for change in changes {
            let key = String::from_utf8(change.key.clone()).unwrap();
            text += &format!("{key} {} {}\n", change.version, change.value);
            rows.insert(key, (change.version, *change.value));
        }
        OpenOptions::new().append(true).open(&self.path)?.write_all(text.as_bytes())
    }

    fn read(&self, key: &str) -> Option<u64> {
        self.rows.lock().unwrap().get(key).map(|(_, value)| *value)
    }
}

fn lines(text: &str) -> impl Iterator<Item = (String, u64, u64)> {
    text.lines().map(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        (fields[0].to_owned(), fields[1].parse().unwrap(), fields[2].parse().unwrap())
    })
}

/// The application: writes rising numbers to its keys, tells of each that is acknowledged, and reads it back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "started by the test below"]
async fn worker() {
    let url = given("QUEUE_URL").expect("only another test starts this one: pass --skip worker");
    let folder = PathBuf::from(given("QUEUE_FOLDER").unwrap());
    #[cfg(feature = "rabbitmq")]
    if let Some(broker) = given("QUEUE_BROKER") {
        // A broker on a busy machine takes its time to come back.
        let log = larder_client::cache::RabbitLog::new(&broker, "queue").unwrap();
        return write(&url, &folder, log.patience(Duration::from_secs(300))).await;
    }
    let log = FileLog::open(folder.join("log")).unwrap();
    write(&url, &folder, log).await;
}

async fn write(url: &str, folder: &Path, log: impl DurableLog) {
    let first: u64 = given("QUEUE_FIRST").unwrap().parse().unwrap();
    let config = Config::new(url).unwrap().timeout(Duration::from_millis(200));
    let client = Client::lazy(config);
    let cache: Cache<u64> =
        CacheOptions::new("queue").patience(Duration::from_millis(200)).open(&client);
    let table = Arc::new(Table::open(&folder.join("table")));
    let policy = Policy::new(Duration::from_secs(60));
    let options = QueueOptions { linger: Duration::from_millis(3), ..QueueOptions::default() };
    let target = table.clone();
    let save = move |changes: Vec<QueuedChange<u64>>| std::future::ready(target.save(&changes));
    let queue = WriteBehind::open(&cache, log, policy.clone(), options, save).await.unwrap();
    let last = given("QUEUE_LAST").is_some();
    if last {
        queue.flush(larder_testing::PATIENCE).await.unwrap();
        println!("\n#flushed");
        return;
    }
    let writers = (0..KEYS).map(|key| {
        let (queue, cache, policy, table) =
            (queue.clone(), cache.clone(), policy.clone(), table.clone());
        tokio::spawn(async move {
            let key = format!("k{key}");
            for value in first.. {
                queue.write(&key, value).await.unwrap();
                println!("\n#{key} {value}");
                let (table, name) = (table.clone(), key.clone());
                let load = move || async move { Ok::<_, std::io::Error>(table.read(&name)) };
                let found = cache.get_or_load(&key, &policy, load).await.unwrap();
                let found = found.map_or(0, |value| *value);
                assert!(found >= value, "{key} is {found} after {value} was written");
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        if let Err(error) = writer.await {
            println!("\n#wrong {error}");
        }
    }
}

/// What the application was told, and what the table holds.
pub struct Books {
    folder: PathBuf,
    url: String,
    /// The RabbitMQ that has the queue, if it is not a local log.
    pub broker: Option<String>,
    /// The last acknowledged value of each key.
    acknowledged: HashMap<String, u64>,
    pub writes: u64,
    next: u64,
}

impl Books {
    pub fn open(name: &str, server: &Server) -> Self {
        let folder =
            std::env::temp_dir().join(format!("larder-client-{name}-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&folder);
        std::fs::create_dir_all(&folder).unwrap();
        let url = format!("redis://{}", server.address());
        Self { folder, url, broker: None, acknowledged: HashMap::new(), writes: 0, next: 1 }
    }

    pub fn application(&self, last: bool) -> Worker {
        let mut variables = vec![
            ("QUEUE_URL", self.url.clone()),
            ("QUEUE_FOLDER", self.folder.to_string_lossy().into_owned()),
            ("QUEUE_FIRST", self.next.to_string()),
        ];
        variables.extend(self.broker.clone().map(|url| ("QUEUE_BROKER", url)));
        if last {
            variables.push(("QUEUE_LAST", String::new()));
        }
        Worker::start("endure::queue::worker", &variables)
    }

    pub fn note(&mut self, line: &str) {
        let (key, value) = line.split_once(' ').unwrap();
        assert_ne!(key, "wrong", "{value}");
        let value: u64 = value.parse().unwrap();
        self.writes += 1;
        self.next = self.next.max(value + 1);
        let known = self.acknowledged.entry(key.to_owned()).or_default();
        *known = (*known).max(value);
    }

    /// Reads what the application says for so long.
    pub fn listen(&mut self, application: &mut Worker, time: Duration) {
        let begin = Instant::now();
        while begin.elapsed() < time {
            let line = application.line().expect("the application has ended by itself");
            self.note(&line);
        }
    }

    /// The lines that a killed application had written before.
    pub fn drain(&mut self, application: &mut Worker) {
        while let Some(line) = application.line() {
            self.note(&line);
        }
        // A write without its acknowledgement may or may not have happened.
        self.next += 1;
    }

    /// Lets everything reach the table, and compares.
    pub fn close(self) {
        let mut application = self.application(true);
        assert_eq!(application.line().as_deref(), Some("flushed"));
        drop(application);
        let text = std::fs::read_to_string(self.folder.join("table")).unwrap();
        let mut rows: HashMap<String, (u64, u64)> = HashMap::new();
        let mut changes = 0;
        for (key, version, value) in lines(&text) {
            let row = rows.entry(key.clone()).or_default();
            assert!(version >= row.0 && value >= row.1, "{key}: {value} after {}", row.1);
            *row = (version, value);
            changes += 1;
        }
        for (key, value) in &self.acknowledged {
            assert!(
                rows[key].1 >= *value,
                "{key}: {value} was lost, the table has {}",
                rows[key].1
            );
        }
        println!(
            "{} writes acknowledged, {changes} changes in the table, none lost, all in order",
            self.writes
        );
        std::fs::remove_dir_all(&self.folder).unwrap();
    }
}

#[test]
fn killed_applications_lose_nothing() {
    let (kills, mut rng) = (amount(5, 200), Rng::new(seed("queue")));
    let server = Setup::subject().start();
    let (mut books, mut progress) = (Books::open("killed", &server), Progress::new());
    for kill in 0..kills {
        let mut application = books.application(false);
        let line = application.line().expect("the application has ended by itself");
        books.note(&line);
        books.listen(&mut application, Duration::from_millis(rng.below(60)));
        application.kill();
        books.drain(&mut application);
        progress.tell(|| format!("{kill} kills, {} writes", books.writes));
    }
    println!("{kills} kills of the application");
    books.close();
}

#[test]
fn killed_caches_lose_nothing() {
    let (kills, mut rng) = (amount(5, 200), Rng::new(seed("queue")));
    let mut server = Setup::subject().start();
    let (mut books, mut progress) = (Books::open("cacheless", &server), Progress::new());
    let mut application = books.application(false);
    for kill in 0..kills {
        books.listen(&mut application, Duration::from_millis(20 + rng.below(60)));
        server.kill().unwrap();
        books.listen(&mut application, Duration::from_millis(rng.below(60)));
        server.restart().unwrap();
        progress.tell(|| format!("{kill} kills, {} writes", books.writes));
    }
    books.listen(&mut application, Duration::from_millis(100));
    application.kill();
    books.drain(&mut application);
    println!("{kills} kills of the cache server");
    books.close();
}

/// A server that was away while a value was written, and comes back with the old one, hears of the new one.
#[tokio::test]
async fn a_cache_that_was_away_is_told() {
    let mut server =
        Setup::subject().args(&["--appendonly", "yes", "--appendfsync", "always"]).start();
    let folder = std::env::temp_dir().join(format!("larder-client-away-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&folder);
    let policy = Policy::new(Duration::from_secs(600)).early_refresh(0.0);
    let config = server.config().timeout(Duration::from_millis(300));
    let (here, there) = (Client::lazy(config.clone()), Client::lazy(config));
    let (writer, reader): (Cache<u64>, Cache<u64>) =
        (Cache::new(&here, "away"), Cache::new(&there, "away"));
    let old = || async { Ok::<_, std::io::Error>(1) };
    crate::support::until("the old value is stored", || async {
        assert_eq!(*reader.get_or_load("row", &policy, old).await.unwrap().unwrap(), 1);
        reader.get("row", &policy).await.unwrap().is_some()
    })
    .await;
    let log = FileLog::open(&folder).unwrap();
    let options = QueueOptions { linger: Duration::from_millis(1), ..QueueOptions::default() };
    let save = |_: Vec<QueuedChange<u64>>| std::future::ready(Ok::<_, std::io::Error>(()));
    let queue = WriteBehind::open(&writer, log, policy.clone(), options, save).await.unwrap();
    server.kill().unwrap();
    queue.write("row", 2).await.unwrap();
    queue.flush(larder_testing::PATIENCE).await.unwrap();
    server.restart().unwrap();
    crate::support::until("everybody has the new value", || async {
        let own = writer.get_or_load("row", &policy, old).await.unwrap().unwrap();
        assert_eq!(*own, 2, "its own process knows");
        reader.get("row", &policy).await.unwrap().is_some_and(|found| *found.value.unwrap() == 2)
    })
    .await;
    drop(queue);
    let _ = std::fs::remove_dir_all(&folder);
}
