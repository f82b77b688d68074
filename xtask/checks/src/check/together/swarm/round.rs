//! One round: it starts the servers, and plays one phase for each event. In a phase the clients work, the event happens,
//! the servers heal, and every client is served again. Then the clients stop, all copies must become equal, and each
//! client audits its writes against what the features promise after that event.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use larder_checks::transport;
use larder_net::{KeyFile, TlsConfig};
use larder_testing::Client;

use super::app::App;
use super::clients::{FORWARDING, Filler, WARM_UP_STEPS, Workload};
use super::events::{Event, regions, snapshots, storage};
use super::features::{
    ALLKEYS_LRU, FULL, KEEPERS, NO_LOSS, NOEVICTION, ONE_SHARD, REGIONS, TLS, UNSHARDED, USERS,
};
use super::ledger::{Keeps, Promise};
use super::node::Recipe;
use super::plan::Plan;
use super::refusals;
use super::stage::{Finding, HOME, NODE_TIMEOUT, Pace, Port, Stage, State, nap};
use super::world::{Damage, World, addresses};
use crate::foreign;

/// After each step a client naps five times as long as the step took, within these bounds. So the load falls on a busy
/// machine.
const NAP: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(250));

/// How a round went.
#[derive(Default)]
pub struct Report {
    /// The events that were played and audited.
    pub events: Vec<&'static str>,
    /// Each finding, with the phase in which it appeared.
    pub findings: Vec<(&'static str, Finding)>,
    /// The phase in which a failover beside a stalled node has weakened the promises.
    pub excused: Option<&'static str>,
}

struct Actor {
    name: &'static str,
    client: Box<dyn Workload>,
}

struct Round {
    world: World,
    actors: Vec<Actor>,
    forwards: bool,
    phases: usize,
    /// A round excuses only one phase, because the stall may be Larder's own fault.
    excused: Option<&'static str>,
}

/// Plays a round in `recipe.folder`.
pub fn play(plan: &Plan, recipe: Recipe, patience: Duration, vectors: usize) -> Result<Report> {
    let stage = Arc::new(stage(plan, &recipe, patience, vectors)?);
    let mut actors = Vec::new();
    for row in &plan.clients {
        actors.extend((row.make)().into_iter().map(|client| Actor { name: row.row.name, client }));
    }
    if plan.features.has_any(FULL) {
        let client = Box::new(Filler::new(plan.features.has(NOEVICTION)));
        actors.push(Actor { name: "filler", client });
    }
    let world = World::new(Arc::clone(&stage), recipe, plan.features.clone(), plan.seed)?;
    let mut round = Round {
        world,
        actors,
        forwards: plan.cast().contains(&FORWARDING),
        phases: 0,
        excused: None,
    };
    let mut report = Report::default();
    let mut close = |round: &mut Round, phase: &'static str, result: Result<()>| {
        // An exit explains whatever else has gone wrong.
        let fatal = round.world.check_processes().and(result).err().map(|error| {
            error.downcast().unwrap_or_else(|it| Finding { name: "error", text: format!("{it:#}") })
        });
        let goes_on = fatal.is_none();
        let mut state = stage.state();
        report.findings.extend(state.findings.drain(..).chain(fatal).map(|it| (phase, it)));
        state.has_stalled = false;
        goes_on
    };
    let begun = round.set_up().and_then(|()| round.phase(None));
    let mut goes_on = close(&mut round, "start", begun);
    let mut events = Vec::new();
    for event in &plan.events {
        if goes_on {
            let played = round.phase(Some(event));
            goes_on = close(&mut round, event.row.name, played);
            events.extend(goes_on.then_some(event.row.name));
        }
    }
    if goes_on {
        let healthy = round.check_status();
        close(&mut round, "end", healthy);
    }
    Ok(Report { events, excused: round.excused, ..report })
}

fn stage(plan: &Plan, recipe: &Recipe, patience: Duration, vectors: usize) -> Result<Stage> {
    let mut tls = None;
    if plan.features.has(TLS) {
        let folder = recipe.folder.join("tls");
        let mut command = std::process::Command::new(&recipe.subject);
        command.arg("tls-init").arg(&folder).arg("127.0.0.1").stdout(std::process::Stdio::null());
        foreign::run(&mut command)?;
        let (certificate, key) = (folder.join("client.crt"), folder.join("client.key"));
        let shown = KeyFile { certificate, key, pass: String::new() };
        let config = TlsConfig::to_connect(&folder.join("ca.crt"), Some(&shown));
        tls = Some(config.map_err(|error| anyhow!(error))?);
    }
    let state = Mutex::new(State { app_password: "app-secret".to_owned(), ..State::default() });
    let steps_clock = plan.events.iter().any(|event| event.steps_clock);
    Ok(Stage { tls, has_users: plan.features.has(USERS), steps_clock, patience, vectors, state })
}

impl Round {
    fn set_up(&mut self) -> Result<()> {
        let world = &mut self.world;
        let features = world.features.clone();

        if world.is_cluster(HOME) {
            let (nodes, replicas) = if features.has(ONE_SHARD) { (3, 2) } else { (6, 1) };
            let nodes = addresses(&world.add_nodes(HOME, nodes)?, " ");
            let mode = match (features.has(NO_LOSS), features.has(KEEPERS)) {
                (true, _) => " --no-loss",
                (false, true) => "",
                (false, false) => " --no-keepers",
            };
            world.tool(&format!(
                "cluster create {nodes} --replicas {replicas} --allow-risk{mode}"
            ))?;
            world.stage.state().is_no_loss = features.has(NO_LOSS);
            if features.has(UNSHARDED) {
                world.tool(&format!("cluster database unshard {} 0", world.address(HOME)))?;
            }
        } else {
            let primary = world.add_nodes(HOME, 2)?[0];
            world.appoint(primary)?;
        }
        world.publish();
        world.heal()?;
        if features.has(REGIONS) {
            regions::set_up(world)?;
        }
        Ok(())
    }

    /// Without an event, the phase gives the servers their first data and tries the refused pairs.
    fn phase(&mut self, event: Option<&Event>) -> Result<()> {
        let name = event.map_or("start", |event| event.row.name);
        self.world.log(&format!("== {name}"));
        let ids_before = replication_ids(&self.world)?;
        self.world.damage = Damage::NONE;
        self.phases += 1;
        let play = event.map_or(refusals::check as fn(&mut World) -> Result<()>, |it| it.play);
        let is_idle = event.is_some_and(|event| self.world.features.has_any(event.is_idle_with));
        let Round { world, actors, .. } = self;
        let stage = &*Arc::clone(&world.stage);
        let working = if is_idle { &mut [] } else { &mut actors[..] };
        let progress: Vec<Progress> =
            working.iter().map(|actor| Progress::of(actor.name)).collect();
        world.set_pace(Pace::Steady);
        std::thread::scope(|scope| {
            scope.spawn(|| watch_for_stalls(stage));
            for (number, (actor, progress)) in working.iter_mut().zip(&progress).enumerate() {
                let takes_turn = self.forwards && (number + self.phases).is_multiple_of(2);
                let port = if takes_turn || actor.name == FORWARDING {
                    Port::Forwarding
                } else {
                    Port::Usual
                };
                let app = App::new(stage, port, world.rng.next_u64());
                scope.spawn(|| work(&mut *actor.client, app, progress));
            }
            let played = (|| {
                await_service(world, &progress)?;
                play(world)?;
                world.log("the event is over");
                world.heal()?;
                await_service(world, &progress)
            })();
            world.set_pace(Pace::Ended);
            if played.is_err() {
                // Clients that wait for a reply return when their connections close.
                let exit = world.check_processes();
                world.sites.clear();
                exit?;
            }
            played
        })?;
        world.log("the clients have stopped");
        world.settle()?;
        snapshots::check_bound(world)?;
        storage::check(world, event.is_none())?;
        let has_stalled = stage.state().has_stalled;
        if has_stalled && self.excused.is_none() && may_have_failed_over(world, &ids_before)? {
            // A stalled replica has not kept up, and a stalled primary may have been replaced.
            world.weaken(Keeps::Settled);
            self.excused = Some(name);
        }
        let promise = promise(world);
        world.log(&format!("audit: local {:?}, shared {:?}", promise.local, promise.shared));
        let mut app = App::new(stage, Port::Usual, 0);
        actors.iter_mut().try_for_each(|actor| actor.client.audit(&mut app, &promise))
    }

    /// The tools must call a healthy world healthy.
    fn check_status(&mut self) -> Result<()> {
        self.world.eventually("status-is-wrong", |world| {
            let seed = world.address(HOME);
            // One or two shards without keepers, and full nodes, are at risk.
            let run = world.try_tool(&format!("cluster status {seed}"))?;
            ensure!(run.is_success || run.output.contains("at risk"), "{}", run.output);
            if world.features.has(REGIONS) {
                let run = world.try_tool(&format!("geo status {seed}"))?;
                ensure!(run.is_success, "{}", run.output);
            }
            Ok(())
        })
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
        while !rushes && Instant::now() < awake && app.stage.state().pace == pace {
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
