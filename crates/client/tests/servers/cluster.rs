//! A real cluster of six servers, whose slots move and one of whose primaries is killed. `ENDURE` makes it longer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use larder_client::{Client, Config, Notice, ReadFrom, Script, cmd};
use larder_testing::{Cluster, PATIENCE, Server, Setup};

use crate::endure::amount;
use crate::near::Watchers;
use crate::shards::{SlotMove, owns, slot_of};
use crate::support::{Seed, until};
use crate::{logins, wait};

/// Counters that many tasks raise while the cluster suffers: no acknowledged step may be lost, no reply mixed up.
struct Load {
    tasks: Vec<tokio::task::JoinHandle<(u64, u64)>>,
    stop: Arc<AtomicBool>,
    steps: Arc<AtomicU64>,
}

impl Load {
    fn start(client: &Client) -> Self {
        let (stop, steps) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let tasks = (0..amount(8, 32))
            .map(|task| {
                let (client, stop, steps) = (client.clone(), stop.clone(), steps.clone());
                tokio::spawn(async move {
                    let (mut done, mut failed) = (0, 0);
                    while !stop.load(Ordering::Relaxed) {
                        // Every other key lies in slot 0, which moves.
                        let tag = if done % 2 == 0 { "{06S}" } else { "" };
                        let key = format!("load:{tag}{task}:{}", done % 20);
                        let value = format!("{task}:{done}");
                        match client.set(&key, &value).await {
                            Ok(()) => {
                                done += 1;
                                steps.fetch_add(1, Ordering::Relaxed);
                                if let Ok(Some(found)) = client.get::<Option<String>>(&key).await {
                                    assert!(
                                        found.starts_with(&format!("{task}:")),
                                        "{key} holds {found}"
                                    );
                                }
                            }
                            Err(_) => failed += 1,
                        }
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                    (done, failed)
                })
            })
            .collect();
        Self { tasks, stop, steps }
    }

    /// Waits until a hundred more writes are acknowledged.
    async fn goes_on(&self) {
        let before = self.steps.load(Ordering::Relaxed);
        until("writes go on", || async { self.steps.load(Ordering::Relaxed) > before + 100 }).await;
    }

    async fn end(self) -> (u64, u64) {
        self.stop.store(true, Ordering::Relaxed);
        let mut sum = (0, 0);
        for task in self.tasks {
            let (done, failed) = task.await.unwrap();
            sum = (sum.0 + done, sum.1 + failed);
        }
        sum
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs several servers"]
async fn a_cluster_that_changes() {
    let mut cluster = Setup::subject().cluster(3, 1).start();
    // Without periodic refreshes this client learns of every change by a redirect or an error.
    let client = Client::connect(cluster[0].config().refresh(Duration::MAX)).await.unwrap();
    over_all_slots(&client).await;
    logins::rights_in_a_cluster(&cluster).await;
    wait::in_a_cluster(&cluster).await;
    killed_primary(&mut cluster, &client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs several servers"]
async fn a_cluster_whose_slots_move_key_by_key() {
    let cluster =
        Setup::subject().cluster(3, 1).with_votes("keepers move slots only whole").start();
    let client = Client::connect(cluster[0].config().refresh(Duration::MAX)).await.unwrap();
    slot_on_its_way(&cluster, &client).await;
    moving_slots(&cluster, &client).await;
}

async fn over_all_slots(client: &Client) {
    let pairs: Vec<(String, u64)> = (0..200).map(|n| (format!("key:{n}"), n)).collect();
    let keys: Vec<String> = pairs.iter().map(|(key, _)| key.clone()).collect();
    client.mset(&pairs).await.unwrap();
    let values: Vec<u64> = client.mget(&keys).await.unwrap();
    assert_eq!(values, (0..200).collect::<Vec<_>>());
    assert_eq!(client.exists(&keys).await.unwrap(), 200);
    assert_eq!(client.query::<u64>(cmd("DEL").args(&keys[..50])).await.unwrap(), 50);
    let mut found = 0;
    client.scan("key:*", |page| found += page.len()).await.unwrap();
    assert_eq!(found, 150);
    let error = client.transaction(&[cmd("GET").arg("a"), cmd("GET").arg("b")]).await.unwrap_err();
    assert!(error.to_string().contains("slot"), "{error}");
    client.transaction(&[cmd("INCR").arg("{t}a"), cmd("INCR").arg("{t}b")]).await.unwrap();
    let sum: i64 = Script::new("return redis.call('INCRBY', KEYS[1], 2)")
        .run(client, &["{t}a"], &[0; 0])
        .await
        .unwrap();
    assert_eq!(sum, 3);
    let mut news = client.ssubscribe(&["news", "other", "third"]).await.unwrap();
    client.spublish("other", "x").await.unwrap();
    assert_eq!(
        news.next().await,
        Some(Notice::Message { channel: "other".into(), payload: "x".into() })
    );

    // A replica that is fresh enough may still lack the latest writes.
    assert_eq!(client.query::<u64>(cmd("WAIT").arg(1).arg(0)).await.unwrap(), 1);
    let before = client.stats().replica_reads;
    until("a replica is known to be fresh enough", || async {
        let read = cmd("GET").key("key:100").read_from(ReadFrom::replicas(PATIENCE));
        assert_eq!(client.query::<u64>(read).await.unwrap(), 100);
        client.stats().replica_reads > before
    })
    .await;
}

/// A slot between two nodes: new keys are asked for at the one that gets it.
async fn slot_on_its_way(cluster: &Cluster, client: &Client) {
    let slot = slot_of("wanderer");
    let (owners, others): (Vec<&Server>, Vec<&Server>) =
        cluster[..3].iter().partition(|server| owns(server, slot));
    let moving = SlotMove::begin(slot, owners[0], others[0]);
    let before = client.stats();
    client.set("wanderer", 1).await.unwrap();
    assert_eq!(client.get::<i64>("wanderer").await.unwrap(), 1);
    assert!(client.stats().asked >= before.asked + 2);
    moving.finish();
    assert_eq!(client.get::<i64>("wanderer").await.unwrap(), 1);
    cluster.settled();
}

/// Slots full of keys wander while the load goes on.
async fn moving_slots(cluster: &Cluster, client: &Client) {
    let load = Load::start(client);
    let other = Client::connect(cluster[0].config()).await.unwrap();
    let watchers = Watchers::start(client, &other);
    let (moved, slots) = (client.stats().moved, amount(10, 400) as usize);
    load.goes_on().await;
    // This blocks only the test's own thread. The load runs on the runtime's workers.
    for slot in 0..slots {
        SlotMove::begin(slot, &cluster[0], &cluster[1]).finish();
    }
    cluster.settled();
    load.goes_on().await;
    let near_hits = || watchers.hits.load(Ordering::Relaxed);
    let before = near_hits();
    until("the near cache is in use", || async { near_hits() > before + 100 }).await;
    watchers.end().await;
    let (done, failed) = load.end().await;
    println!("reshard: {done} writes, {failed} failed, {:?}", client.stats());
    assert_eq!(failed, 0, "moving slots is no failure");
    assert!(client.stats().moved > moved, "nobody met a slot that had moved");
}

async fn killed_primary(cluster: &mut Cluster, client: &Client) {
    let load = Load::start(client);
    load.goes_on().await;
    cluster[0].kill().unwrap();
    for server in &cluster[1..] {
        // However long the election takes, the replica's data must not count as too old.
        server.ask("CONFIG SET cluster-replica-validity-factor 0");
        server.ask("CONFIG SET cluster-node-timeout 1500");
    }
    let killed = Instant::now();
    until("all keys can be written again", || async {
        let keys: Vec<String> = (0..64).map(|n| format!("after:{n}")).collect();
        let writes = keys.iter().map(|key| cmd("SET").key(key).arg(1)).collect::<Vec<_>>();
        client.run_all(&writes).await.iter().all(Result::is_ok)
    })
    .await;
    println!("written everywhere {:?} after the kill", killed.elapsed());
    load.goes_on().await;
    let (done, failed) = load.end().await;
    println!("kill -9: {done} writes, {failed} failed, {:?}", client.stats());
}

#[tokio::test]
#[ignore = "needs several servers"]
async fn a_primary_and_its_replica() {
    let primary = Setup::subject().start();
    let mut replica = Setup::subject().start_replica_of(&primary);
    let url = format!("redis://{},{}", replica.address(), primary.address());
    let config = Config::new(&url).unwrap().timeout(PATIENCE).connect_timeout(PATIENCE);
    let config = config.refresh(Duration::from_millis(200));
    let client = Client::connect(config.read_from(ReadFrom::replicas(Duration::from_secs(2))))
        .await
        .unwrap();
    client.set("a", 1).await.unwrap();
    until("reads come from the replica", || async {
        // A bound of two seconds allows an old answer, but only so long.
        let _ = client.get::<Option<i64>>("a").await.unwrap();
        client.stats().replica_reads > 0
    })
    .await;
    until("the write is there", || async {
        client.get::<Option<i64>>("a").await.unwrap() == Some(1)
    })
    .await;

    // Roles change: writes follow.
    replica.ask("REPLICAOF no one");
    primary.ask(["REPLICAOF", "127.0.0.1", &replica.port.to_string()]);
    until("writes go to the new primary", || async { client.set("b", 2).await.is_ok() }).await;
    replica.kill().unwrap();
}
