//! Primaries of a cluster die or hang while it is used: no call outlasts its deadline, no reply goes to another
//! caller, and connections do not pile up.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use larder_base::Rng;
use larder_client::{Client, cmd};
use larder_testing::Setup;

use super::turmoil::Turmoil;
use super::{Progress, amount, seed};
use crate::support::Seed;

const TASKS: u64 = 64;
const TIMEOUT: Duration = Duration::from_millis(400);
/// How much later than its deadline a call may end, besides what the machine's own timers are late.
const GRACE: Duration = Duration::from_millis(25);

#[derive(Default)]
struct Tally {
    done: AtomicU64,
    failed: AtomicU64,
    mixed_up: AtomicU64,
    /// The longest call and the latest timer, in microseconds.
    longest: AtomicU64,
    late: AtomicU64,
    over: AtomicBool,
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap()
}

async fn call(client: Client, tally: Arc<Tally>, task: u64, seed: u64) {
    let mut rng = Rng::new(seed ^ task);
    let mut n = 0_u64;
    while !tally.over.load(Ordering::Relaxed) {
        n += 1;
        let (key, own) = (format!("own:{task}:{}", rng.below(20)), format!("{task}:"));
        let text = format!("{own}{n}");
        let begin = Instant::now();
        let outcome = match rng.below(4) {
            0 => client.set(&key, &text).await.map(|()| None),
            1 => client.query::<Option<String>>(cmd("ECHO").arg(&text)).await.inspect(|found| {
                let right = found.as_ref() == Some(&text);
                tally.mixed_up.fetch_add(u64::from(!right), Ordering::Relaxed);
            }),
            2 => {
                client.mget::<Option<String>>(&[&key, &format!("{key}:none")]).await.map(|found| {
                    let right = found.len() == 2 && found[1].is_none();
                    tally.mixed_up.fetch_add(u64::from(!right), Ordering::Relaxed);
                    found.into_iter().next().flatten()
                })
            }
            _ => client.get::<Option<String>>(&key).await,
        };
        tally.longest.fetch_max(micros(begin.elapsed()), Ordering::Relaxed);
        match outcome {
            Ok(found) => {
                tally.done.fetch_add(1, Ordering::Relaxed);
                let wrong = found.is_some_and(|text| !text.starts_with(&own));
                tally.mixed_up.fetch_add(u64::from(wrong), Ordering::Relaxed);
            }
            Err(_) => {
                tally.failed.fetch_add(1, Ordering::Relaxed);
            }
        }
        tokio::time::sleep(Duration::from_millis(1 + rng.below(4))).await;
    }
}

/// Notes how late timers of this process are: the measure for what a deadline can be worth here.
async fn clockwork(tally: Arc<Tally>) {
    while !tally.over.load(Ordering::Relaxed) {
        let (begin, pause) = (Instant::now(), Duration::from_millis(3));
        tokio::time::sleep(pause).await;
        tally.late.fetch_max(micros(begin.elapsed() - pause), Ordering::Relaxed);
    }
}

/// The most connections that one server has from the client of this test.
fn connections(turmoil: &Turmoil) -> usize {
    let count = |text: String| text.lines().filter(|line| line.contains("name=failovers ")).count();
    let servers = turmoil.cluster.iter();
    servers.map(|server| count(server.ask("CLIENT LIST").text())).max().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "measures time"]
async fn calls_end_in_time_through_failovers() {
    let (seed, failovers) = (seed("failovers"), amount(2, 50));
    let cluster = Setup::subject().option("cluster-node-timeout", 1000).cluster(3, 1).start();
    let config = cluster[0].config().name("failovers").timeout(TIMEOUT).connect_timeout(TIMEOUT);
    let client = Client::connect(config).await.unwrap();
    let tally = Arc::new(Tally::default());
    let mut tasks: Vec<_> = (0..TASKS)
        .map(|task| tokio::spawn(call(client.clone(), tally.clone(), task, seed)))
        .collect();
    tasks.push(tokio::spawn(clockwork(tally.clone())));
    let (shared, peak) = (tally.clone(), Arc::new(Mutex::new(0)));
    let highest = peak.clone();
    let trouble = tokio::task::spawn_blocking(move || {
        let (mut turmoil, mut progress) = (Turmoil::new(cluster, seed), Progress::new());
        for n in 0..failovers {
            if n % 2 == 0 {
                turmoil.kill(|| false)
            } else {
                turmoil.hang()
            }
            turmoil.mend();
            let mut peak = highest.lock().unwrap();
            *peak = connections(&turmoil).max(*peak);
            progress.tell(|| {
                let (done, failed) = (&shared.done, &shared.failed);
                format!(
                    "{n} failovers, {} calls, {} failed",
                    done.load(Ordering::Relaxed),
                    failed.load(Ordering::Relaxed)
                )
            });
        }
        turmoil
    });
    let outcome = trouble.await;
    tally.over.store(true, Ordering::Relaxed);
    for task in tasks {
        task.await.unwrap();
    }
    let turmoil = outcome.unwrap();
    let get = |count: &AtomicU64| count.load(Ordering::Relaxed);
    let (longest, late, peak) = (get(&tally.longest), get(&tally.late), *peak.lock().unwrap());
    println!(
        "{} kills and {} hangs: {} calls, {} failed; the longest took {longest} us of {}, timers were up to {late} us late; at most {peak} connections to a server",
        turmoil.kills,
        turmoil.hangs,
        get(&tally.done),
        get(&tally.failed),
        micros(TIMEOUT),
    );
    println!("{:?}", client.stats());
    assert_eq!(get(&tally.mixed_up), 0, "replies for somebody else");
    assert!(longest <= micros(TIMEOUT + GRACE) + late, "a call took {longest} us");
    assert!(peak <= 2, "{peak} connections to one server");
    assert!(get(&tally.done) > failovers * 500, "too few calls prove nothing");
}
