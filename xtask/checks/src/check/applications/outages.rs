//! `cargo xtask check outages`: the seconds without writes after partial failures, beside Valkey with Sentinels.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_testing::Client;

use super::site::{BROKEN, FULL, HANGS, NODES, Route, SERVICE, Site};
use super::{Subject, side_by_side};
use crate::check::faults::control::{CHANGES, SYNC, WRITE};
use crate::stage::shared::APP_PASSWORD;

/// How long the client writes after the failure has begun.
const SPAN: Duration = Duration::from_secs(12);
/// After this long without a reply, the client asks the next Sentinel.
const TIMEOUT: Duration = Duration::from_millis(250);

type Failure = fn(&Site, usize) -> Result<()>;

const FAILURES: [(&str, Failure); 6] = [
    ("crashes", |site, node| site.signal(node, "-KILL")),
    ("is silent", |site, node| site.signal(node, "-STOP")),
    ("has a disk that hangs", |site, node| site.break_disk(node, CHANGES, HANGS)),
    ("has an fsync that hangs", |site, node| site.break_disk(node, SYNC, HANGS)),
    ("has a full disk", |site, node| site.break_disk(node, WRITE, FULL)),
    ("gets I/O errors", |site, node| site.break_disk(node, CHANGES, BROKEN)),
];

/// Failovers whose votes must be saved on slow disks. The Sentinels' own disks stay fast.
const SLOW_FAILOVERS: [(&str, Failure); 5] = [
    ("crashes, and each fsync of one replica takes 1.2 s", |site, node| {
        slow_down(site, [(node + 1) % NODES], 1200)?;
        site.signal(node, "-KILL")
    }),
    ("crashes, and all fsyncs take 0.6 s", |site, node| {
        slow_down(site, 0..NODES, 600).and_then(|()| site.signal(node, "-KILL"))
    }),
    ("is silent, and all fsyncs take 0.6 s", |site, node| {
        slow_down(site, 0..NODES, 600).and_then(|()| site.signal(node, "-STOP"))
    }),
    ("has a disk that hangs, and the other fsyncs take 0.6 s", |site, node| {
        slow_down(site, 0..NODES, 600).and_then(|()| site.break_disk(node, CHANGES, HANGS))
    }),
    ("hands over as planned, and all fsyncs take 0.6 s", |site, node| {
        slow_down(site, 0..NODES, 600).and_then(|()| site.hand_over(node))
    }),
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(super) subject: Subject,
}

/// Prints a table in Markdown. Fails if Larder does not accept writes again.
pub fn run(args: &Args) -> Result<()> {
    println!("| Failure | Larder | Valkey 9.1 |\n|---|--:|--:|");
    let groups = [
        ("The primary", 0, &FAILURES[..]),
        ("The primary", 0, &SLOW_FAILOVERS[..]),
        ("A replica", 1, &FAILURES[..]),
    ];
    for (who, distance, failures) in groups {
        for (what, fail) in failures {
            let sites = side_by_side([Route::SentinelPort, Route::Valkey], |route| {
                Site::start(route, &args.subject.tested())
            })?;
            let gaps = side_by_side(sites, |site| {
                let node = (site.primary()? + distance) % NODES;
                longest_gap(&site.sentinel_ports(), || fail(&site, node))
            })?;
            let cell = |gap: Option<Duration>| {
                gap.map_or("no recovery".to_owned(), |it| format!("{:.1}", it.as_secs_f64()))
            };
            println!("| {who} {what} | {} | {} |", cell(gaps[0]), cell(gaps[1]));
            ensure!(gaps[0].is_some(), "Larder accepts no writes after {SPAN:?}");
        }
    }
    Ok(())
}

/// Returns when the disks have been slow for several fsyncs.
fn slow_down(site: &Site, nodes: impl IntoIterator<Item = usize>, ms: u64) -> Result<()> {
    nodes.into_iter().try_for_each(|node| site.disk(node)?.slow_down(ms))?;
    sleep(Duration::from_secs(4));
    Ok(())
}

/// The longest time between two acknowledged writes; `None` if writes still fail at the end.
fn longest_gap(
    sentinels: &[u16],
    fail: impl FnOnce() -> Result<()> + Send,
) -> Result<Option<Duration>> {
    let (mut client, mut sentinels) = (Some(find_primary(sentinels[0])?), sentinels.iter().cycle());
    std::thread::scope(|scope| {
        let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
        let played = scope.spawn(|| fail().map(|()| sleep(SPAN)));
        while !played.is_finished() {
            if client.as_mut().is_some_and(|it| it.try_ask("INCR writes").is_ok()) {
                longest = longest.max(last.elapsed());
                last = Instant::now();
            } else {
                client = sentinels.next().and_then(|port| find_primary(*port).ok());
            }
            sleep(Duration::from_millis(5));
        }
        played.join().ok().context("the failure's thread panicked")??;
        Ok((last.elapsed() < 4 * TIMEOUT).then_some(longest))
    })
}

fn find_primary(sentinel: u16) -> Result<Client> {
    let connect = |port| -> Result<Client> {
        let mut client = Client::try_to(port)?;
        client.set_timeout(TIMEOUT)?;
        Ok(client)
    };
    let address =
        connect(sentinel)?.try_ask(["SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE])?.text();
    let mut client = connect(address.split_once(' ').context("no address")?.1.parse()?)?;
    client.try_ask(["AUTH", APP_PASSWORD])?;
    Ok(client)
}
