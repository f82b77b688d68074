//! `maxmemory` under pressure: each policy while clients write twice what fits, for a while. The server must stay up,
//! within its limit, and go on serving others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use larder_checks::servers::resident;
use larder_checks::{Subject, servers};
use larder_testing::Reply;

const POLICIES: [&str; 10] = [
    "noeviction",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "allkeys-adaptive",
    "volatile-adaptive",
];
const LIMIT: u64 = 100 << 20;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The time for each policy.
    #[arg(long, default_value_t = 60.0)]
    seconds: f64,
    /// The eviction policies.
    #[arg(long, value_delimiter = ',', default_values = POLICIES)]
    policies: Vec<String>,
}

/// Runs all policies and prints a line for each.
pub fn run(args: &Args) -> Result<()> {
    let (subject, seconds) = (args.subject.measured()?, args.seconds);
    println!(
        "limit {} MiB, {seconds} s each; bytes in MiB\n\
         policy             writes  refused   evicted  used, at most  resident  longest GET of another",
        LIMIT >> 20
    );
    for policy in &args.policies {
        one(&subject, policy, Duration::from_secs_f64(seconds)).context(policy.clone())?;
    }
    Ok(())
}

/// Twice what fits, half of it with a deadline, written again and again.
fn one(subject: &str, policy: &str, time: Duration) -> Result<()> {
    let server = servers::start(
        subject,
        &["--maxmemory", &LIMIT.to_string(), "--maxmemory-policy", policy],
    )?;
    let stop = Arc::new(AtomicBool::new(false));
    let felt = Arc::new(AtomicU64::new(0));
    let mut probe = server.try_connect()?;
    let thread = std::thread::spawn({
        let (stop, felt) = (Arc::clone(&stop), Arc::clone(&felt));
        move || -> Result<()> {
            while !stop.load(Ordering::Relaxed) {
                let begun = Instant::now();
                probe.try_ask("GET anything")?;
                let took = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
                felt.fetch_max(took, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok(())
        }
    });
    let mut writer = server.try_connect()?;
    let mut watcher = server.try_connect()?;
    let (mut writes, mut refused, mut most) = (0u64, 0u64, 0u64);
    // About 256 bytes each: this many are twice the limit.
    let distinct = 2 * LIMIT / 256;
    let begun = Instant::now();
    while begun.elapsed() < time {
        let batch: Vec<Vec<Vec<u8>>> = (writes..writes + 100)
            .map(|number| {
                let number = number.wrapping_mul(0x9e37_79b9) % distinct;
                let mut words = vec![
                    b"SET".to_vec(),
                    format!("key:{number:012}").into_bytes(),
                    vec![b'x'; 192],
                ];
                if number.is_multiple_of(2) {
                    words.extend([b"EX".to_vec(), (100 + number % 1000).to_string().into_bytes()]);
                }
                words
            })
            .collect();
        writer.try_send_all(&batch)?;
        for _ in &batch {
            match writer.try_read_any()? {
                Reply::Status(_) => {}
                Reply::Error(text) if text.starts_with("OOM") => refused += 1,
                other => bail!("SET answered {other:?}"),
            }
        }
        writes += 100;
        if writes.is_multiple_of(5000) {
            most = most.max(watcher.try_info("memory")?.parse("used_memory")?);
        }
    }
    stop.store(true, Ordering::Relaxed);
    match thread.join() {
        Ok(result) => result.context("another client was not served")?,
        Err(_) => bail!("the probing client panicked"),
    }
    let evicted: u64 = watcher.try_info("stats")?.parse("evicted_keys")?;
    println!(
        "{policy:<15} {writes:>9} {refused:>8} {evicted:>9} {:>14.1} {:>9.1} {:>20.2} ms",
        mib(most),
        mib(resident(server.child.id())?),
        felt.load(Ordering::Relaxed) as f64 / 1e3
    );
    if most > LIMIT + LIMIT / 50 {
        bail!("used_memory went more than 2 % over the limit");
    }
    if policy != "noeviction" && !policy.starts_with("volatile") && refused > 0 {
        bail!("writes were refused though there was something to evict");
    }
    Ok(())
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
