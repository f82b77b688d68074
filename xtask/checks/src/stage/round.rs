//! Clients on a world, phase by phase. In a phase the clients work, an event happens, the servers heal, and every client is
//! served again. Then the clients stop, all copies must become equal, and each client audits its writes against what the
//! features promise after that event.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_checks::transport;
use larder_testing::Client;

use super::app::App;
use super::clients::{WARM_UP_STEPS, Workload};
use super::features::{ALLKEYS_LRU, NO_LOSS, REGIONS};
use super::ledger::{Keeps, Promise};
use super::shared::{HOME, NODE_TIMEOUT, Pace, Port, Stage, nap};
use super::world::{Damage, World};

/// After each step a client naps five times as long as the step took, within these bounds. So the load falls on a busy
/// machine.
const NAP: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(250));

/// A client, and the ports that it uses in successive phases.
pub struct Actor {
    pub name: &'static str,
    pub client: Box<dyn Workload>,
    pub ports: Vec<Port>,
}

pub struct Round {
    actors: Vec<Actor>,
    phases: usize,
    /// The replication IDs at the start of the phase.
    ids_before: BTreeMap<u16, String>,
    /// A failover beside a stalled node has weakened the promises. That is excused only while this is false, because the stall
    /// may be Larder's own fault.
    pub has_excused: bool,
}

impl Round {
    pub fn new(actors: Vec<Actor>) -> Round {
        Round { actors, phases: 0, ids_before: BTreeMap::new(), has_excused: false }
    }

    /// Plays a whole phase, and fails at any finding.
    pub fn phase(
        &mut self,
        world: &mut World,
        name: &str,
        event: impl FnOnce(&mut World) -> Result<()>,
    ) -> Result<()> {
        let begun = Instant::now();
        let played = self.work(world, name, false, event).and_then(|()| self.audit(world));
        world.stage.verdict().and(played).context(name.to_owned())?;
        println!("{name}: {:.1} s", begun.elapsed().as_secs_f64());
        Ok(())
    }

    /// The first half of a phase. With `is_idle` the clients do not work.
    pub fn work(
        &mut self,
        world: &mut World,
        name: &str,
        is_idle: bool,
        event: impl FnOnce(&mut World) -> Result<()>,
    ) -> Result<()> {
        world.log(&format!("== {name}"));
        self.ids_before = replication_ids(world)?;
        world.damage = Damage::NONE;
        self.phases += 1;
        let stage = &*Arc::clone(&world.stage);
        stage.state().has_stalled = false;
        let working = if is_idle { &mut [] } else { &mut self.actors[..] };
        let progress: Vec<Progress> =
            working.iter().map(|actor| Progress::of(actor.name)).collect();
        world.set_pace(Pace::Steady);
        std::thread::scope(|scope| {
            scope.spawn(|| watch_for_stalls(stage));
            for (number, (actor, progress)) in working.iter_mut().zip(&progress).enumerate() {
                let port = actor.ports[(number + self.phases) % actor.ports.len()];
                let app = App::new(stage, port, world.rng.next_u64());
                scope.spawn(|| work(&mut *actor.client, app, progress));
            }
            let played = (|| {
                await_service(world, &progress)?;
                event(world)?;
                world.log("the event is over");
                world.heal()?;
                await_service(world, &progress)
            })();
            world.set_pace(Pace::Ended);
            if played.is_err() {
                // Clients that wait for a reply return when their connections close.
                let exit = world.check_processes();
                world.entrance = None;
                world.sites.clear();
                exit?;
            }
            played
        })?;
        world.log("the clients have stopped");
        Ok(())
    }

    /// The second half of a phase.
    pub fn audit(&mut self, world: &mut World) -> Result<()> {
        world.settle()?;
        let has_stalled = world.stage.state().has_stalled;
        if has_stalled && !self.has_excused && may_have_failed_over(world, &self.ids_before)? {
            // A stalled replica has not kept up, and a stalled primary may have been replaced.
            world.weaken(Keeps::Settled);
            self.has_excused = true;
            println!("  a failover beside a stalled node excuses the loss of recent writes");
        }
        let promise = promise(world);
        world.log(&format!("audit: local {:?}, shared {:?}", promise.local, promise.shared));
        let mut app = App::new(&world.stage, Port::Usual, 0);
        self.actors.iter_mut().try_for_each(|actor| actor.client.audit(&mut app, &promise))
    }
}

/// The replication ID of each node of the home site, by port. A promotion changes it for the whole shard.
fn replication_ids(world: &World) -> Result<BTreeMap<u16, String>> {
    let id = |port| Ok((port, world.info(port, "replication")?.parse("master_replid")?));
    world.ports(HOME).into_iter().map(id).collect()
}

/// Whether the phase had a crash or a failover of the kind that can lose writes which would otherwise be promised.
fn may_have_failed_over(world: &World, ids_before: &BTreeMap<u16, String>) -> Result<bool> {
    let damage = world.damage;
    if damage.home <= Keeps::Settled || (world.features.has(NO_LOSS) && !damage.has_switched) {
        return Ok(false);
    }
    let is_new = |(port, id)| ids_before.get(&port).is_some_and(|before| *before != id);
    Ok(damage.has_crashed
        || (world.is_cluster(HOME) && replication_ids(world)?.into_iter().any(is_new)))
}

/// The one place that says which writes a combination of features must keep after what has happened in a phase.
fn promise(world: &World) -> Promise {
    let (features, damage) = (&world.features, world.damage);
    let is_no_loss = features.has(NO_LOSS) && !damage.has_switched;
    let local = damage.home;
    // What had settled is in the other regions too.
    let shared = match features.has(REGIONS) {
        true => local.max(Keeps::Settled).min(damage.abroad),
        false => local,
    };
    let evicts = features.has(ALLKEYS_LRU);
    let is_current = local == Keeps::Acknowledged;
    let [local, shared] = [local, shared].map(|keeps| if evicts { Keeps::Nothing } else { keeps });
    let is_no_loss = is_no_loss && damage.home == Keeps::Acknowledged;
    Promise { local, shared, is_no_loss, evicts, is_current }
}

/// How far one client has come in a phase.
struct Progress {
    name: &'static str,
    /// The steps in which it was served.
    steps: AtomicU64,
    last_error: Mutex<String>,
}

impl Progress {
    fn of(name: &'static str) -> Progress {
        Progress { name, steps: AtomicU64::new(0), last_error: Mutex::default() }
    }
}

fn work(client: &mut dyn Workload, mut app: App<'_>, progress: &Progress) {
    loop {
        let (pace, served, begun) = (app.stage.state().pace, app.served, Instant::now());
        match pace {
            Pace::Ended => return client.rest(&mut app),
            Pace::Held => {}
            Pace::Steady | Pace::Rushed => client.step(&mut app),
        }
        if app.served > served {
            progress.steps.fetch_add(1, Ordering::Relaxed);
        } else if let Ok(mut last_error) = progress.last_error.lock() {
            app.last_error().clone_into(&mut last_error);
        }
        let awake = Instant::now() + (begun.elapsed() * 5).clamp(NAP.0, NAP.1);
        let rushes = pace == Pace::Rushed && client.rushes();
        app.stage.state().rushed_steps += u64::from(rushes);
        while !rushes && client.naps() && Instant::now() < awake && app.stage.state().pace == pace {
            std::thread::sleep(NAP.0);
        }
    }
}

/// Waits until every client has been served a few more times.
fn await_service(world: &mut World, all: &[Progress]) -> Result<()> {
    let steps = |progress: &Progress| progress.steps.load(Ordering::Relaxed);
    let before: Vec<u64> = all.iter().map(steps).collect();
    (1..=WARM_UP_STEPS as u64).try_for_each(|more| {
        world.eventually("not-served", |_| {
            for (progress, before) in all.iter().zip(&before) {
                let error = progress.last_error.lock().map(|it| it.clone()).unwrap_or_default();
                ensure!(steps(progress) >= before + more, "the client {}: {error}", progress.name);
            }
            Ok(())
        })
    })
}

/// Notices when the machine holds up a node, or this process, for a quarter of the node timeout. Peers may then act as
/// if that node had failed, which no event has asked for.
fn watch_for_stalls(stage: &Stage) {
    let limit = NODE_TIMEOUT / 4;
    let mut wires = BTreeMap::<u16, Client>::new();
    while stage.state().pace != Pace::Ended {
        let mut last = Instant::now();
        nap(100);
        let nodes = stage.state().sites[HOME].nodes.clone();
        for node in nodes {
            let is_absent = || stage.state().absent.contains(&node);
            if is_absent() {
                continue;
            }
            // Any reply will do, so there is no login.
            let answered = match wires.entry(node) {
                Entry::Occupied(wire) => wire.into_mut().try_ask_any("PING"),
                Entry::Vacant(place) => transport::connect(node, stage.tls.as_ref(), limit)
                    .and_then(|wire| place.insert(wire).try_ask_any("PING")),
            };
            if answered.is_err() {
                wires.remove(&node);
            }
            if last.elapsed() > limit && !is_absent() {
                stage.state().has_stalled = true;
            }
            last = Instant::now();
        }
    }
}
