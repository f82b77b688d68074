//! What happens to a site while its applications work. A scene is the same for Larder and for Valkey.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::load::{Load, Pause};
use super::site::{FULL, HANGS, MAXMEMORY, NODES, Route, Site};
use super::sweeps;
use crate::check::faults::control::{CHANGES, WRITE};

pub struct Scene {
    pub name: &'static str,
    pub play: fn(&mut Site, &mut Load<'_>) -> Result<()>,
}

impl Scene {
    /// Whether it adds a shard. Valkey with Sentinels cannot, and is left out.
    pub fn is_sharded(&self) -> bool {
        self.name == FLOOD
    }

    /// Whether nothing may be lost or doubled, whatever Valkey does: no node fails that has clients, or they all retry.
    pub fn is_planned(&self, has_retries: bool) -> bool {
        [ROLLING_RESTART, BURST, FLOOD, FIRST_LOADING, SLOW_DISKS, LAG, SHORT_PAUSES]
            .contains(&self.name)
            || has_retries && [CRASH, SILENT_PRIMARY, SILENT_DEMOTED].contains(&self.name)
    }

    /// The sites of Valkey that play it too.
    pub fn peers(&self) -> &'static [Route] {
        match self.name {
            // A real Sentinel is a process of its own, which neither loads data nor has a cluster bus.
            FLOOD | FIRST_LOADING | FIRST_CUT_OFF => &[],
            // Here the route decides whether connections end: HAProxy closes them, and other clients wait.
            SILENT_PRIMARY => &[Route::Valkey, Route::ValkeyHaproxy],
            _ => &[Route::Valkey],
        }
    }
}

/// What Celery's worker is about to send when the primary fails, in successive rounds: the record of a job that it has
/// received, the job's acknowledgement, or nothing.
pub const HELD_COMMANDS: [Option<&str>; 3] = [Some("ZADD"), Some("ZREM"), None];

const CRASH: &str = "crash";
const SILENT_PRIMARY: &str = "silent-primary";
const SILENT_DEMOTED: &str = "silent-demoted";
const ROLLING_RESTART: &str = "rolling-restart";
const SLOW_DISKS: &str = "slow-disks";
const LAG: &str = "lagging-replicas";
const SHORT_PAUSES: &str = "short-pauses";
const BURST: &str = "burst";
const FLOOD: &str = "flood";
const FIRST_LOADING: &str = "first-loading";
const FIRST_CUT_OFF: &str = "first-cut-off";

pub const SCENES: &[Scene] = &[
    Scene { name: CRASH, play: crash },
    Scene {
        name: SILENT_PRIMARY,
        play: |site, load| silence(site.primary()?, Some(load.pause_queues()?), site, load),
    },
    Scene {
        name: "silent-replica",
        play: |site, load| lose_replica((site.primary()? + 1) % NODES, site, load),
    },
    Scene { name: SILENT_DEMOTED, play: silent_demoted },
    Scene { name: "hung-disk", play: |site, load| bad_disk(CHANGES, HANGS, site, load) },
    Scene { name: "full-disk", play: |site, load| bad_disk(WRITE, FULL, site, load) },
    Scene { name: ROLLING_RESTART, play: rolling_restart },
    Scene {
        name: SLOW_DISKS,
        play: |site, load| {
            sweep(sweeps::slow_disk, &[600, 1200, 4000], site, load)?;
            sweep(sweeps::slow_disks, &[1200, 4000], site, load)
        },
    },
    Scene { name: LAG, play: |site, load| sweep(sweeps::lag, &[1200, 6000], site, load) },
    Scene {
        name: SHORT_PAUSES,
        play: |site, load| sweep(sweeps::pause, &[500, 1200, 1600, 1800], site, load),
    },
    Scene { name: BURST, play: burst },
    Scene { name: FLOOD, play: flood },
    Scene { name: FIRST_LOADING, play: first_loading },
    Scene { name: FIRST_CUT_OFF, play: first_cut_off },
];

/// How long a failed node stays away after the others have settled without it.
const ABSENCE: Duration = Duration::from_secs(10);
/// The time that the load balancer and the clients get to find a node that has returned.
const RETURN: Duration = Duration::from_secs(2);
/// By then all clients must have left a former primary.
const FOLLOWING: Duration = Duration::from_secs(15);

/// Lets the applications work on after an event. With one shard, Larder must soon forward none of their requests.
pub fn follow_primary(site: &Site, load: &mut Load<'_>) -> Result<()> {
    const STEPS: usize = 20;
    let begun = Instant::now();
    if !site.is_one_larder_shard() {
        return load.advance(STEPS);
    }
    loop {
        let is_late = begun.elapsed() >= FOLLOWING;
        let (clients, before) = (site.clients_of_replicas()?, site.forwarded_requests()?);
        load.advance(STEPS)?;
        let forwarded = site.forwarded_requests()? - before;
        if clients.is_empty() && forwarded == 0 {
            return Ok(());
        }
        ensure!(
            !is_late,
            "{forwarded} requests were still forwarded, and replicas have the clients {clients:?}"
        );
    }
}

fn crash(site: &mut Site, load: &mut Load<'_>) -> Result<()> {
    let pause = load.pause_queues()?;
    load.during(|| {
        let node = site.primary()?;
        site.signal(node, "-KILL")?;
        pause.end()?;
        site.settle_without(Some(node))?;
        sleep(ABSENCE);
        site.start_again(node)
    })
}

/// The node's connections stay open, and nothing answers on them.
fn silence(node: usize, pause: Option<Pause>, site: &mut Site, load: &mut Load<'_>) -> Result<()> {
    load.during(|| {
        site.signal(node, "-STOP")?;
        let resumed = pause.map_or(Ok(()), Pause::end);
        let settled =
            resumed.and_then(|()| site.settle_without(Some(node))).map(|()| sleep(ABSENCE));
        site.signal(node, "-CONT")?;
        settled.and_then(|()| site.settle_without(None))
    })
}

/// No client of Larder may depend on a replica.
fn lose_replica(node: usize, site: &mut Site, load: &mut Load<'_>) -> Result<()> {
    let before = load.errors();
    silence(node, None, site, load)?;
    let errors = load.errors() - before;
    ensure!(
        errors == 0 || !site.is_one_larder_shard(),
        "a silent replica has cost {errors} errors"
    );
    Ok(())
}

fn silent_demoted(site: &mut Site, load: &mut Load<'_>) -> Result<()> {
    let node = site.primary()?;
    load.during(|| site.hand_over(node).and_then(|()| site.settle_without(None)))?;
    follow_primary(site, load)?;
    lose_replica(node, site, load)
}

fn sweep(
    fault: sweeps::Fault,
    strengths: &[u64],
    site: &mut Site,
    load: &mut Load<'_>,
) -> Result<()> {
    load.during(|| strengths.iter().try_for_each(|ms| fault(site, *ms).map(|()| sleep(RETURN))))
}

fn bad_disk(mask: u64, error: u64, site: &mut Site, load: &mut Load<'_>) -> Result<()> {
    load.during(|| {
        let node = site.primary()?;
        let left = site.expect_one_close(node, || site.break_disk(node, mask, error));
        let settled = left.and_then(|()| site.settle_without(Some(node))).map(|()| sleep(ABSENCE));
        site.repair_disk(node)?;
        settled.and_then(|()| site.settle_without(None))
    })
}

/// The replicas restart first, so that the primary changes once.
fn rolling_restart(site: &mut Site, load: &mut Load<'_>) -> Result<()> {
    load.during(|| {
        let primary = site.primary()?;
        for node in (1..=NODES).map(|distance| (primary + distance) % NODES) {
            site.shut_down(node)?;
            site.start_again(node)?;
            sleep(RETURN);
        }
        Ok(())
    })
}

/// Applications start while the first node in their list loads its files.
fn first_loading(site: &mut Site, load: &mut Load<'_>) -> Result<()> {
    load.during(|| site.shut_down(0).and_then(|()| site.settle_without(Some(0))))?;
    site.while_loading(0, || load.restart_without_errors())
}

/// The same while that node hears no other. It is a replica, because a primary would lose writes on any server.
fn first_cut_off(site: &mut Site, load: &mut Load<'_>) -> Result<()> {
    load.during(|| {
        site.shut_down(0)?;
        site.start_again(0)?;
        sleep(RETURN);
        site.cut_off(0, true).map(|()| sleep(2 * RETURN))
    })?;
    load.restart_without_errors()?;
    load.during(|| site.cut_off(0, false).and_then(|()| site.settle_without(None)))
}

/// Twice `maxmemory` of keys that nobody reads. They alternate with the applications' steps, so that all sites see the
/// same order of accesses.
fn burst(site: &mut Site, load: &mut Load<'_>) -> Result<()> {
    const PARTS: usize = 80;
    (0..PARTS).try_for_each(|_| {
        site.add_keys(2 * MAXMEMORY / PARTS)?;
        load.advance(4)
    })
}

/// Ten times `maxmemory` of new keys, through a failover and a slot move. The cache turns over several times before a session
/// is read, so only `key-groups` can save it.
fn flood(site: &mut Site, load: &mut Load<'_>) -> Result<()> {
    let pour = |site: &mut Site, load: &mut Load<'_>, times: usize| {
        (0..4 * times).try_for_each(|_| site.add_keys(MAXMEMORY / 4).and_then(|()| load.advance(1)))
    };
    pour(site, load, 3)?;
    load.during(|| {
        let primary = site.primary()?;
        site.shut_down(primary)?;
        site.start_again(primary)
    })?;
    pour(site, load, 3)?;
    site.add_shard_during(|site| pour(site, load, 1))?;
    pour(site, load, 3)
}
