//! No-loss mode under faults: two shards with a node in each of three zones, each zone a network namespace with checking clients
//! of its own. The same faults then run with keepers alone, and must do harm there, or the check would prove nothing. Needs root.

mod clients;
mod history;
mod zones;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_base::rng::Rng;
use larder_checks::Subject;
use larder_checks::servers::NODE_TIMEOUT_MS;
use larder_testing::{Patience, Reply};

use history::{Harm, Operation, now};
use zones::{NODES, ZONES, Zones};

/// How long a fault lasts: longer than a failover may take.
const HOLD: Duration = Duration::from_millis(NODE_TIMEOUT_MS * 5 / 2);
/// The slot of the last of [`history::TAGS`].
const MOVING_SLOT: &str = "7365";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Cut,
    CutLinkThenKill,
    Pause,
    Kill,
    KillAndWipe,
    QuickRestart,
    QuickRestartWiped,
    OneWayCut,
    Flapping,
}

const FAULTS: [Fault; 9] = [
    Fault::Cut,
    Fault::CutLinkThenKill,
    Fault::Pause,
    Fault::Kill,
    Fault::KillAndWipe,
    Fault::QuickRestart,
    Fault::QuickRestartWiped,
    Fault::OneWayCut,
    Fault::Flapping,
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of faults.
    #[arg(long, default_value_t = 100)]
    faults: u64,
    /// The seed of the random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The check starts itself with this option within each zone.
    #[arg(long, hide = true)]
    clients_of: Option<usize>,
}

/// Runs it: `--faults N`, `--seed S`.
pub fn run(args: &Args) -> Result<()> {
    if let Some(zone) = args.clients_of {
        return clients::run(zone);
    }
    let (subject, faults, seed) = (args.subject.tested(), args.faults, args.seed);
    let (harm, pause) = trial(&subject, "no-loss", faults, seed)?;
    ensure!(harm == Harm::default(), "no-loss mode has broken its promise");
    let is_prompt = pause <= Duration::from_millis(NODE_TIMEOUT_MS + 1000);
    ensure!(is_prompt || !larder_testing::checks_timing(), "writes resume too late");
    let (harm, _) = trial(&subject, "keepers", faults.min(FAULTS.len() as u64), seed)?;
    ensure!(harm.lost > 0 && harm.not_linearizable > 0, "the check sees no harm without the mode");
    Ok(())
}

/// Returns the harm, and the longest time without writes after the loss of a zone.
fn trial(subject: &str, switch: &str, faults: u64, seed: u64) -> Result<(Harm, Duration)> {
    let mut zones = Zones::start(subject, switch)?;
    let clients: Vec<_> =
        (0..ZONES).map(|zone| zones.start_clients(zone)).collect::<Result<_>>()?;
    let (mut rng, mut losses, mut moves) = (Rng::new(seed), Vec::new(), 0);
    for (round, fault) in (0..faults).zip(FAULTS.into_iter().cycle()) {
        zones.wait_until_whole().with_context(|| format!("before fault {round}"))?;
        let primaries = zones.sockets.primaries(0);
        let aimed = primaries.get(rng.below_usize(3)).map(|(node, _)| node % ZONES);
        let zone = aimed.unwrap_or_else(|| rng.below_usize(ZONES));
        let (ends, sockets) = (AtomicBool::new(round % 2 == 0), zones.sockets.clone());
        moves += std::thread::scope(|scope| {
            let mover = scope.spawn(|| keep_moving(&sockets, (zone + 1) % ZONES, &ends));
            sleep(Duration::from_millis(200 + rng.below(100)));
            let since = now();
            let result = inject(&mut zones, fault, zone, &mut rng);
            if matches!(fault, Fault::Cut | Fault::Pause | Fault::Kill | Fault::KillAndWipe)
                && round % 2 == 0
            {
                losses.push(since..now());
            }
            ends.store(true, Ordering::Release);
            result.and_then(|()| mover.join().ok().context("the mover of slots panicked"))
        })?;
    }
    zones.wait_until_whole()?;
    let mut operations = Vec::new();
    for (mut process, file) in clients {
        drop(process.stdin.take());
        ensure!(process.wait()?.success(), "the clients of a zone have failed");
        operations.extend(std::fs::read_to_string(file)?.lines().filter_map(Operation::parse));
    }
    let harm = history::judge(&operations, |key| final_list(&zones, key))?;
    let pause = history::longest_pause(&operations, &losses);
    println!(
        "{switch}: {faults} faults, {moves} slot moves begun, {}; {harm}; after the loss of a zone, no writes for at most {:.2} s",
        history::summary(&operations),
        pause.as_secs_f64()
    );
    if switch == "no-loss" && harm != Harm::default() {
        zones.keep_files();
    }
    Ok((harm, pause))
}

/// Causes a fault, and ends it.
fn inject(zones: &mut Zones, fault: Fault, zone: usize, rng: &mut Rng) -> Result<()> {
    let other = (zone + 1 + rng.below_usize(ZONES - 1)) % ZONES;
    match fault {
        Fault::Cut => zones.filter(zone, &["INPUT ! -i lo", "OUTPUT ! -o lo"])?,
        Fault::CutLinkThenKill => {
            let rules = [
                "INPUT ! -i lo -p tcp --dport 7000:7001",
                "OUTPUT ! -o lo -p tcp --sport 7000:7001",
            ];
            zones.filter(zone, &rules)?;
            sleep(Duration::from_millis(200 + rng.below(NODE_TIMEOUT_MS * 3 / 2)));
            zones.kill(zone)?;
        }
        Fault::Pause => zones.signal(zone, "-STOP")?,
        Fault::Kill | Fault::KillAndWipe | Fault::QuickRestart | Fault::QuickRestartWiped => {
            zones.kill(zone)?
        }
        // Either all packets from one zone are dropped, or only the connections that it opens.
        Fault::OneWayCut => {
            let only = if rng.below(2) == 0 { "" } else { " -p tcp --dport 7000:17001" };
            zones.filter(zone, &[&format!("INPUT -s {}{only}", zones::host(other))])?;
        }
        Fault::Flapping => {
            for _ in 0..4 {
                zones.filter(zone, &[&format!("INPUT -s {}", zones::host(other))])?;
                sleep(Duration::from_millis(100 + rng.below(NODE_TIMEOUT_MS)));
                zones.filter(zone, &[])?;
                sleep(Duration::from_millis(rng.below(300)));
            }
        }
    }
    if !matches!(fault, Fault::QuickRestart | Fault::QuickRestartWiped | Fault::Flapping) {
        sleep(HOLD);
    }
    zones.filter(zone, &[])?;
    zones.revive(zone, matches!(fault, Fault::KillAndWipe | Fault::QuickRestartWiped))
}

/// Moves one slot back and forth, as `witness` sees the shards. Returns how many moves began.
fn keep_moving(sockets: &zones::Sockets, witness: usize, ends: &AtomicBool) -> u64 {
    let mut begun = 0;
    while !ends.load(Ordering::Acquire) {
        if let [one, other] = &sockets.primaries(witness)[..] {
            for ((from, _), (_, to)) in [(one, other), (other, one)] {
                let line = format!(
                    "CLUSTER MIGRATESLOTS SLOTSRANGE {MOVING_SLOT} {MOVING_SLOT} NODE {to}"
                );
                begun +=
                    u64::from(sockets.ask(*from, &line).is_ok_and(|reply| reply.text() == "OK"));
            }
        }
        sleep(Duration::from_millis(50));
    }
    begun
}

fn final_list(zones: &Zones, key: &str) -> Result<Vec<String>> {
    let mut patience = Patience::of(Duration::from_secs(30));
    loop {
        for node in 0..NODES {
            if let Ok(Reply::Array(items)) = zones.sockets.ask(node, &format!("LRANGE {key} 0 -1"))
            {
                return Ok(items.into_iter().map(|reply| reply.text()).collect());
            }
        }
        ensure!(patience.nap(Duration::from_millis(50)), "no node serves {key}");
    }
}
