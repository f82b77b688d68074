//! Eight processes and one key that expires again and again: one of them loads it, and nobody waits for longer than
//! that takes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use larder_client::cache::{Cache, Policy};
use larder_client::{Client, Config, cmd};
use larder_testing::Setup;

use super::amount;
use super::worker::{Worker, given};

const PROCESSES: usize = 8;
const TTL: Duration = Duration::from_millis(500);
const LOAD: Duration = Duration::from_millis(100);

/// Microseconds since 1970, which all processes share.
fn now() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros()).unwrap()
}

/// What the calls of a process were like.
#[derive(Default)]
struct Calls {
    count: AtomicU64,
    /// The longest, in microseconds.
    longest: AtomicU64,
    /// Those that took longer than half a load.
    waited: AtomicU64,
    /// How late this process woke up by itself, and how long its server needed for a PING: not the cache's fault.
    late: AtomicU64,
    ping: AtomicU64,
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap()
}

async fn ask(cache: &Cache<u64>, policy: &Policy, calls: &Calls, client: &Client) {
    let load = || async {
        let begin = now();
        tokio::time::sleep(LOAD).await;
        println!("\n#load {begin} {}", now());
        Ok::<_, std::io::Error>(begin)
    };
    let begin = Instant::now();
    cache.get_or_load("key", policy, load).await.unwrap();
    let took = begin.elapsed();
    calls.count.fetch_add(1, Ordering::Relaxed);
    calls.waited.fetch_add(u64::from(took > LOAD / 2), Ordering::Relaxed);
    calls.longest.fetch_max(micros(took), Ordering::Relaxed);
    probe(calls, client).await;
}

/// Notes how slow the machine itself is just now.
async fn probe(calls: &Calls, client: &Client) {
    let (begin, pause) = (Instant::now(), Duration::from_millis(2));
    tokio::time::sleep(pause).await;
    calls.late.fetch_max(micros(begin.elapsed() - pause), Ordering::Relaxed);
    let begin = Instant::now();
    client.query::<()>(cmd("PING")).await.unwrap();
    calls.ping.fetch_max(micros(begin.elapsed()), Ordering::Relaxed);
}

/// One of the processes: asks for the key all the time.
#[tokio::test]
#[ignore = "started by the test below"]
async fn worker() {
    let url = given("EXPIRY_URL").expect("only another test starts this one: pass --skip worker");
    let (early, rounds) = (given("EXPIRY_EARLY").unwrap(), given("EXPIRY_ROUNDS").unwrap());
    let patience = Duration::from_secs(10);
    let config = Config::new(&url).unwrap().timeout(patience);
    let client = Client::connect(config).await.unwrap();
    let cache: Cache<u64> = Cache::new(&client, "expiry");
    let policy = Policy::new(TTL).jitter(0.0).early_refresh(early.parse().unwrap());
    let end = Instant::now() + (TTL + LOAD) * rounds.parse().unwrap();
    let calls = Arc::new(Calls::default());
    let tasks = (0..4).map(|_| {
        let (cache, policy, calls) = (cache.clone(), policy.clone(), calls.clone());
        let client = client.clone();
        tokio::spawn(async move {
            while Instant::now() < end {
                ask(&cache, &policy, &calls, &client).await;
            }
        })
    });
    let tasks: Vec<_> = tasks.collect();
    // While all tasks wait for a load, none of them would notice that the process or its server stands still.
    while !tasks.iter().all(tokio::task::JoinHandle::is_finished) {
        probe(&calls, &client).await;
    }
    for task in tasks {
        task.await.unwrap();
    }
    let all = [&calls.count, &calls.longest, &calls.waited, &calls.late, &calls.ping];
    println!("\n#calls {}", all.map(|it| it.load(Ordering::Relaxed).to_string()).join(" "));
}

/// What eight processes did.
struct Seen {
    /// Begin and end of each load.
    loads: Vec<(u64, u64)>,
    calls: u64,
    /// As in `Calls`, the worst of all processes.
    waited: u64,
    longest: u64,
    late: u64,
    ping: u64,
}

fn watch(early: &str, rounds: u64) -> Seen {
    let server = Setup::subject().start();
    let variables = [
        ("EXPIRY_URL", format!("redis://{}", server.address())),
        ("EXPIRY_EARLY", early.to_owned()),
        ("EXPIRY_ROUNDS", rounds.to_string()),
    ];
    let workers: Vec<Worker> =
        (0..PROCESSES).map(|_| Worker::start("endure::expiry::worker", &variables)).collect();
    let mut seen = Seen { loads: Vec::new(), calls: 0, waited: 0, longest: 0, late: 0, ping: 0 };
    let mut ended = 0;
    for mut worker in workers {
        while let Some(line) = worker.line() {
            let numbers: Vec<u64> =
                line.split(' ').skip(1).map(|text| text.parse().unwrap()).collect();
            match numbers[..] {
                [begin, end] => seen.loads.push((begin, end)),
                [calls, longest, waited, late, ping] => {
                    seen.calls += calls;
                    seen.waited += waited;
                    seen.longest = seen.longest.max(longest);
                    seen.late = seen.late.max(late);
                    seen.ping = seen.ping.max(ping);
                    ended += 1;
                }
                _ => panic!("{line}"),
            }
        }
    }
    assert_eq!(ended, PROCESSES, "a process has died");
    seen.loads.sort_unstable();
    seen
}

#[test]
#[ignore = "measures time"]
fn one_load_for_each_ttl() {
    let rounds = amount(5, 100);
    let seen = watch("0", rounds);
    let longest_load = seen.loads.iter().map(|(begin, end)| end - begin).max().unwrap();
    println!(
        "{} loads in {rounds} rounds for {} calls; the longest call took {} us, the longest load {longest_load} us, timers were up to {} us late, the longest PING took {} us",
        seen.loads.len(),
        seen.calls,
        seen.longest,
        seen.late,
        seen.ping
    );
    let ttl = micros(TTL);
    for pair in seen.loads.windows(2) {
        let pause = pair[1].0.saturating_sub(pair[0].1);
        // The server's clock and ours count milliseconds.
        assert!(pause + 2000 >= ttl, "a second load {pause} us after the end of the last");
    }
    assert!(seen.loads.len() >= usize::try_from(rounds / 2).unwrap());
    // A sixteenth is what the others may need to notice. Before the load there are a look and the lease, after it the
    // value is stored and read.
    let bound = longest_load + longest_load / 16 + seen.late + 4 * seen.ping;
    assert!(seen.longest <= bound, "a call took {} us", seen.longest);
}

#[test]
#[ignore = "measures time"]
fn nobody_waits_where_values_are_renewed_early() {
    let rounds = amount(5, 100);
    let seen = watch("1", rounds);
    let loads = u64::try_from(seen.loads.len()).unwrap();
    println!(
        "{loads} loads in {rounds} rounds for {} calls, of which {} waited",
        seen.calls, seen.waited
    );
    let ttl = micros(TTL);
    for pair in seen.loads.windows(2) {
        let pause = pair[1].0.saturating_sub(pair[0].1);
        assert!(pause + 2000 >= ttl * 3 / 4, "a second load {pause} us after the end of the last");
    }
    // All wait for the first value.
    let first = u64::try_from(PROCESSES * 4).unwrap();
    assert!(
        seen.waited <= first + seen.calls / 100,
        "{} calls of {} waited",
        seen.waited,
        seen.calls
    );
}
