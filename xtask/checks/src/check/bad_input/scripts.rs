//! Scripts that never end by themselves, or want more memory than there is: they end in time, however they guard themselves, and whoever
//! needs none of their keys hardly notices them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use larder_testing::{Client, Reply, Server, checks_timing};

use super::starved::Starved;
use super::{Attack, Scene};

pub const ATTACKS: &[Attack] =
    &[Attack { name: "endless scripts", options: OPTIONS, growth_mib_max: 96, run: endless }];
const OPTIONS: &[&str] =
    &["--workers", "2", "--busy-reply-threshold", "100", "--script-time-limit", "200"];
/// What the options allow.
const LIMIT: Duration = Duration::from_millis(200);
/// A script is over so much later, at most.
const LATE: Duration = Duration::from_millis(10);
/// What the neighbour waits for a core where none is free: much less than for a script.
const SLICES: Duration = Duration::from_millis(20);
/// A machine with other work may spoil a try.
const TRIES: usize = 5;

const ENDLESS: &[&str] = &[
    "while true do end",
    "while true do pcall(function() while true do end end) end",
    "while true do pcall(string.rep, 'x', 4000000000) end",
    "while true do pcall(string.rep, string.rep('x', 1000), 30000) end",
    "local t = {} for i = 1, 5000 do t[i] = i % 7 end while true do pcall(table.sort, t, function() return true end) end",
    "while true do pcall(string.find, string.rep('a', 30000), '.-.-.-.-b') end",
    "while true do pcall(cjson.decode, string.rep('[', 900) .. string.rep(']', 900)) end",
];

fn endless(scene: &mut Scene) -> Result<()> {
    // On the neighbour's worker.
    let mut client = scene.server.try_connect()?;
    for source in ENDLESS {
        let mut tries = Vec::new();
        let is_good = |(late, usual, beside): &(Duration, Duration, Duration)| {
            !checks_timing() || (*late <= LATE && *beside <= SLICES.max(2 * *usual))
        };
        while !tries.iter().any(is_good) {
            if tries.len() == TRIES {
                bail!("{source}: late, and the neighbour's p99 before and beside it: {tries:?}");
            }
            let usual = p99(&mut scene.neighbour, |begun| begun.elapsed() >= LIMIT)?;
            let (late, beside) = run_beside(scene, &mut client, source)?;
            tries.push((late, usual, beside));
        }
    }
    Ok(())
}

/// How much later than allowed a script ended, and what the neighbour's commands took meanwhile.
fn run_beside(
    scene: &mut Scene,
    client: &mut Client,
    source: &str,
) -> Result<(Duration, Duration)> {
    let Scene { server, neighbour, .. } = scene;
    let server: &Server = server;
    std::thread::scope(|scope| {
        let script = scope.spawn(move || -> Result<Duration> {
            let starved = Starved::now(server);
            client.try_send(["EVAL", source, "1", "held"])?;
            let reply = client.try_read_any()?;
            let took = starved.at.elapsed().saturating_sub(starved.since(server));
            let Reply::Error(text) = &reply else { bail!("{source} said {reply:?}") };

            if !text.contains("Script ran for too long") {
                bail!("{source} ended with {text}");
            }
            Ok(took.saturating_sub(LIMIT))
        });
        let beside = p99(neighbour, |_| script.is_finished())?;
        let late = script.join().ok().context("the thread failed")??;
        Ok((late, beside))
    })
}

/// What all but a hundredth of the neighbour's commands take at most, until then.
fn p99(neighbour: &mut Client, is_over: impl Fn(Instant) -> bool) -> Result<Duration> {
    let (begun, mut all) = (Instant::now(), Vec::new());
    while all.is_empty() || !is_over(begun) {
        let sent = Instant::now();
        neighbour.try_ask("GET witness:1")?;
        all.push(sent.elapsed());
    }
    all.sort_unstable();
    all.get(all.len() * 99 / 100).copied().context("no command was answered")
}
