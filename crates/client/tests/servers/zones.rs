//! Reads from replicas: in the own zone, and never older than their bound, even if a replica loses its primary.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use larder_client::{Client, Config, ReadFrom, cmd};
use larder_testing::{PATIENCE, Server, Setup};

use crate::support::until;

const MAX_LAG: Duration = Duration::from_millis(400);

/// How many GETs a server has answered.
fn gets(server: &Server) -> u64 {
    let stats = server.ask("INFO commandstats").text();
    let line = stats.lines().find_map(|line| line.strip_prefix("cmdstat_get:calls="));
    line.map_or(0, |line| line.split(',').next().unwrap().parse().unwrap())
}

/// The moments at which writes were acknowledged. The value of each write is its number, counted from one.
type History = Arc<Mutex<Vec<Instant>>>;

async fn write(client: Client, history: History, over: Arc<AtomicBool>) {
    while !over.load(Ordering::Relaxed) {
        client.incr::<()>("n").await.unwrap();
        history.lock().unwrap().push(Instant::now());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// How many writes were acknowledged more than `MAX_LAG` ago. The driver counts in whole milliseconds.
fn settled(history: &History) -> usize {
    let bound = MAX_LAG + Duration::from_millis(2);
    history.lock().unwrap().partition_point(|when| when.elapsed() > bound)
}

/// Reads until `writes` more writes are older than `MAX_LAG`. Each answer must hold all writes of that age.
async fn read(client: &Client, history: &History, writes: usize) {
    let wanted = history.lock().unwrap().len() + writes;
    until("the writes have settled", || async {
        let (least, found) = (settled(history), client.get::<usize>("n").await.unwrap());
        assert!(found >= least, "write {found} was served after {least} had settled");
        least >= wanted
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs several servers"]
async fn reads_stay_near_and_fresh() {
    let primary = Setup::subject().start();
    let replicas = [(); 2].map(|()| Setup::subject().start_replica_of(&primary));
    let [near, far] = &replicas;
    let addresses = [&primary, near, far].map(Server::address);
    let mut config = Config::new(&format!("redis://{}", addresses.join(","))).unwrap();
    for (address, zone) in addresses.iter().zip(["a", "b", "c"]) {
        config = config.zone_of(address, zone);
    }
    let config =
        config.timeout(PATIENCE).connect_timeout(PATIENCE).refresh(Duration::from_millis(100));
    let reading = config.clone().zone("b").read_from(ReadFrom::replicas(MAX_LAG));
    let (writer, reader) =
        (Client::connect(config).await.unwrap(), Client::connect(reading).await.unwrap());
    let (history, over) = (History::default(), Arc::new(AtomicBool::new(false)));
    writer.set("n", 0).await.unwrap();
    let writing = tokio::spawn(write(writer, history.clone(), over.clone()));
    // With a bound that a busy machine keeps, only the replica of the own zone is asked.
    let lax = || cmd("GET").key("n").read_from(ReadFrom::replicas(Duration::from_secs(60)));
    until("the replica of the own zone answers", || async {
        reader.query::<Option<u64>>(lax()).await.unwrap();
        gets(near) > 0
    })
    .await;
    let before = (gets(near), gets(far));
    for _ in 0..50 {
        reader.query::<u64>(lax()).await.unwrap();
    }
    assert_eq!((gets(near), gets(far)), (before.0 + 50, before.1));
    read(&reader, &history, 10).await;

    // Sent to itself for a primary it keeps its old data, and answers as if nothing had happened.
    near.ask(["REPLICAOF", "127.0.0.1", &near.port.to_string()]);
    read(&reader, &history, 2).await;
    let after = gets(near);
    read(&reader, &history, 1).await;
    assert_eq!(gets(near), after, "it has lagged too long");
    over.store(true, Ordering::Relaxed);
    writing.await.unwrap();
}
