//! Great numbers of what is cheap alone: names in one command, clients that wait for one key, requests behind one that waits.
//! Work must grow with them, not with their square.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use larder_net::raise_descriptor_limit;
use larder_testing::{Client, PATIENCE, Reply, checks_timing};

use super::{Attack, Scene};

pub const ATTACKS: &[Attack] = &[
    Attack { name: "names by the thousand", options: ONE, growth_mib_max: 200, run: names },
    Attack { name: "thousands who wait", options: ONE, growth_mib_max: 100, run: waiting },
    Attack { name: "much behind a wait", options: ONE, growth_mib_max: 150, run: behind_a_wait },
    Attack { name: "seen while waiting", options: TWO, growth_mib_max: 32, run: seen },
];
/// So that the neighbour is on the same one.
const ONE: &[&str] = &["--workers", "1"];
const TWO: &[&str] = &["--workers", "2", "--spread-connections", "yes"];
/// The connections that `seen` keeps busy.
const OTHERS: usize = 4;
const PUSHES: usize = 101;

/// The neighbour is served soon after commands that name very many keys or prefixes.
fn names(scene: &mut Scene) -> Result<()> {
    const COUNT: usize = 50_000;
    let mut client = scene.server.try_connect()?;
    let mut listener = scene.server.try_connect()?;
    listener.try_ask("HELLO 3")?;
    let keys = |before: &[&str], each: &[&str]| {
        let mut words: Vec<String> = before.iter().map(|word| (*word).to_owned()).collect();
        for number in 0..COUNT {
            words.extend(each.iter().map(|word| word.replace('#', &format!("{number:06}"))));
        }
        words
    };
    let mut run = |who: &mut Client, words: &[String]| -> Result<Reply> {
        who.try_send(words)?;
        let begun = Instant::now();
        loop {
            scene.call(&["PING"])?;
            if who.has_input_within(Duration::from_millis(5))? {
                return who.try_read().with_context(|| format!("{:?}", words.get(..3)));
            }
            ensure!(begun.elapsed() < PATIENCE, "no reply to {:?}", words.get(..3));
        }
    };
    run(&mut client, &keys(&["WATCH"], &["name:#"]))?;
    run(&mut client, &["UNWATCH".to_owned()])?;
    let prefixes = keys(&["CLIENT", "TRACKING", "ON", "BCAST"], &["PREFIX", "name:#:"]);
    let told = run(&mut listener, &prefixes)?;
    if !matches!(told, Reply::Status(_)) {
        bail!("no tracking: {told:?}");
    }
    run(&mut client, &keys(&["MSET"], &["name:#:x", "1"]))?;
    run(&mut client, &keys(&["DEL"], &["name:#:x"]))?;
    // Looking for the lock of each key's slot takes about no time.
    let [one_by_one, together] = ["EXISTS", "SUNION"].map(|name| {
        let words = keys(&[name], &["name:#"]);
        let times = (0..3).map(|_| {
            let begun = Instant::now();
            run(&mut client, &words).map(|_| begun.elapsed())
        });
        times.collect::<Result<Vec<_>>>().map(|times| times.into_iter().min().unwrap_or_default())
    });
    let (one_by_one, together) = (one_by_one?, together?);
    if checks_timing() && together > one_by_one * 5 + Duration::from_millis(50) {
        bail!(
            "SUNION of {COUNT} keys that are not there takes {together:?}, EXISTS {one_by_one:?}"
        );
    }
    Ok(())
}

/// An element for one of thousands costs about what it costs for nobody.
fn waiting(scene: &mut Scene) -> Result<()> {
    const CLIENTS: usize = 4000;
    raise_descriptor_limit(CLIENTS as u64 + 1000)?;
    let alone = push(&mut scene.neighbour)?;
    scene.neighbour.try_ask("DEL queue")?;
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let mut client = scene.server.try_connect()?;
        client.try_send("BLPOP queue 0")?;
        clients.push(client);
    }
    scene.wait_for("blocked_clients", i64::try_from(CLIENTS)?)?;
    let crowded = push(&mut scene.neighbour)?;
    if checks_timing() && crowded > alone * 8 {
        bail!("a push takes {crowded:?} where {CLIENTS} wait, {alone:?} where nobody does");
    }
    for client in clients.iter_mut().take(PUSHES) {
        client.try_read().context("who came first is served")?;
    }
    drop(clients);
    scene.wait_for("connected_clients", 1)
}

/// The median time of a push.
fn push(client: &mut Client) -> Result<Duration> {
    let mut times = Vec::new();
    for _ in 0..PUSHES {
        let begun = Instant::now();
        client.try_ask("RPUSH queue x")?;
        times.push(begun.elapsed());
    }
    times.sort_unstable();
    times.get(PUSHES / 2).copied().context("no times")
}

/// Megabytes of requests behind one that waits are answered, once it is over, nearly as quickly as others.
fn behind_a_wait(scene: &mut Scene) -> Result<()> {
    const COUNT: usize = 600_000;
    let requests = "*1\r\n$4\r\nPING\r\n".repeat(COUNT);
    let mut stream = scene.raw()?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let mut took = Vec::new();
    for first in ["", "BLPOP behind 0\r\n"] {
        let mut writer = stream.try_clone()?;
        writer.write_all(first.as_bytes())?;
        let begun = Instant::now();
        std::thread::scope(|scope| -> Result<()> {
            let sent = scope.spawn(|| writer.write_all(requests.as_bytes()));
            let mut left = COUNT * "+PONG\r\n".len();
            if !first.is_empty() {
                sent.join().map_err(|_| anyhow::anyhow!("the writer broke"))??;
                scene.call(&["RPUSH", "behind", "x"])?;
                left += "*2\r\n$6\r\nbehind\r\n$1\r\nx\r\n".len();
            }
            let mut buffer = vec![0; 1 << 16];
            while left > 0 {
                let count = stream.read(&mut buffer).context("no reply in time")?;
                if count == 0 || count > left {
                    bail!("{count} bytes where {left} are to come");
                }
                left -= count;
            }
            Ok(())
        })?;
        took.push(begun.elapsed());
        scene.call(&["PING"])?;
    }
    let [plain, behind] = took[..] else { bail!("not two") };
    if checks_timing() && behind > plain * 5 + Duration::from_secs(1) {
        bail!("behind a wait they take {behind:?}, else {plain:?}");
    }
    Ok(())
}

/// Connections whose commands wait for their turn to run alone are there, and so is what their workers have counted.
fn seen(scene: &mut Scene) -> Result<()> {
    let others: Vec<Client> =
        (0..OTHERS).map(|_| scene.server.try_connect()).collect::<Result<_, _>>()?;
    let mut client = scene.server.try_connect()?;
    scene.wait_for("connected_clients", i64::try_from(OTHERS + 2)?)?;
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for mut other in others {
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) && other.try_ask("CLIENT LIST").is_ok() {}
            });
        }
        let outcome = count_and_list(&mut client);
        is_over.store(true, Ordering::Relaxed);
        outcome
    })
}

fn count_and_list(client: &mut Client) -> Result<()> {
    let mut before = 0;
    for _ in 0..1000 {
        let count: u64 = client.try_info("stats")?.parse("total_commands_processed")?;
        if count < before {
            bail!("{count} commands after {before}");
        }
        before = count;
        let lines = client.try_ask("CLIENT LIST")?.text().lines().count();
        if lines != OTHERS + 2 {
            bail!("{lines} connections of {}", OTHERS + 2);
        }
    }
    Ok(())
}
