//! Random clients and faults. `actors` checks each reply as it arrives, and `history` checks the
//! data at the end. `LARDER_SIM_SEEDS` sets the number of runs, and `LARDER_SIM_SEED` repeats one.

mod actors;
mod history;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use self::actors::{Actor, Role};
use self::history::History;
use super::world::{Node, SERVER, World, millis, seconds, variable};
use crate::working_memory::Account;

/// The hash tags of all keys. With two shards, the second one has only `a`.
const TAGS: [&str; 3] = ["a", "b", "c"];
const ROUND: Duration = millis(8);

struct Run {
    world: World,
    history: History,
    nodes: Vec<Node>,
    has_gate: bool,
    /// The exclusive section frees all slots, which could hide starvation, so few runs use it.
    has_exclusive: bool,
    /// When the last fault ended; `None` during one.
    healthy_since: Option<Duration>,
    /// A link has been cut, and not every client has learned what became of its requests.
    is_in_doubt: bool,
}

impl Run {
    fn new(seed: u64) -> Run {
        let slots: &[u16] = match seed % 4 {
            0 => &[],
            1 => &[0, 16384],
            2 => &[8192, 8192],
            _ => &[8192, 8192, 0],
        };
        // A standalone run ends before its first tick, which could hide a lost wake-up.
        let (hz, workers) = if slots.is_empty() { (1, 2) } else { (10, 1 + seed / 4 % 2) };
        // With a small budget, long requests also wait for room for their results.
        let maxmemory = if seed % 3 == 1 { "64mb" } else { "0" };
        let mut world =
            World::new(seed, slots, &format!("hz {hz}, workers {workers}, maxmemory {maxmemory}"));
        let nodes: Vec<Node> = (0..slots.len().max(1)).map(Node).collect();
        world.ask(SERVER, "MSET {a}name a {b}name b {c}name c");
        if slots.is_empty() {
            world.ask(SERVER, "SETRANGE {a}bits 2100000 x; SETBIT {a}bits 0 1");
        }
        let (has_gate, has_exclusive) = (world.rng.below(3) == 0, world.rng.below(4) == 0);
        nodes.iter().filter(|_| has_gate).for_each(|node| world.require_commits(*node));
        if world.rng.below(4) == 0 {
            // On a slow machine, turns run out of their shares of time.
            world.clock.set_pace(Duration::from_micros(4), Duration::from_micros(1));
        }
        let (history, healthy_since) = (History::default(), Some(Duration::ZERO));
        Run { world, history, nodes, has_gate, has_exclusive, healthy_since, is_in_doubt: false }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.world.rng.below_usize(choices.len())]
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.world.rng.below(count) == 0
    }

    fn any_node(&mut self) -> Node {
        Node(self.world.rng.below_usize(self.nodes.len()))
    }

    fn is_cluster(&self) -> bool {
        self.nodes.len() > 1
    }

    fn has_long_work(&self) -> bool {
        self.nodes.iter().any(|node| self.world.server(*node).node.scheduler.has_long_work())
    }

    /// Lets each actor act. It returns with requests under way, for a fault to hit.
    fn stir(&mut self, actors: &mut [Actor]) {
        for actor in actors {
            actor.act(self);
            let steps = self.pick(&[0, 1, 2, 8]);
            self.world.take_steps(steps);
        }
    }

    fn wait(&mut self, actors: &mut [Actor], time: Duration) {
        self.commit();
        self.world.advance(time);
        actors.iter_mut().for_each(|actor| actor.receive(self));
    }

    fn commit(&mut self) {
        self.nodes.iter().filter(|_| self.has_gate).for_each(|node| self.world.commit(*node));
    }

    fn play(&mut self, actors: &mut [Actor], rounds: usize) {
        for _ in 0..rounds {
            self.stir(actors);
            self.wait(actors, ROUND);
        }
    }

    /// Waits for all replies that are due. An actor fails the test if its reply takes too long.
    fn drain(&mut self, actors: &mut [Actor]) {
        self.wait(actors, ROUND);
        while actors.iter().any(Actor::awaits_reply) {
            self.wait(actors, ROUND);
        }
    }

    fn inject_fault(&mut self, actors: &mut [Actor]) {
        let one = self.any_node();
        let other = Node((one.0 + 1) % self.nodes.len());
        let time = self.pick(&[millis(30), millis(700), millis(1500)]);
        let is_long = time > seconds(1);
        self.stir(actors);
        self.healthy_since = None;
        let tag = self.pick(&TAGS);
        let target = if self.world.owner(tag) == one { other } else { one };
        match self.world.rng.below(5) {
            0 => self.world.move_slot(tag, target),
            1 => {
                self.world.freeze(one);
                self.suffer(actors, time, |path| is_long && path.contains(&one));
                self.world.resume(one);
            }
            2 => {
                self.world.hold_link(one, other);
                self.suffer(actors, time, |path| {
                    is_long && path.contains(&one) && path.contains(&other)
                });
                self.world.heal_link(one, other);
            }
            3 => {
                self.world.hold_link(one, other);
                self.play(actors, 2);
                self.world.move_slot(tag, target);
                self.wait(actors, time);
                self.world.heal_link(one, other);
            }
            _ => {
                self.is_in_doubt = true;
                self.world.cut_link(one, other);
                self.suffer(actors, millis(30), |_| false);
                self.world.heal_link(one, other);
            }
        }
        self.healthy_since = Some(self.world.now());
        if self.is_in_doubt {
            self.drain(actors);
            self.is_in_doubt = false;
        }
    }

    /// Plays the time of a fault. At its end, writers time out if their path to the owner is silent.
    fn suffer(
        &mut self,
        actors: &mut [Actor],
        time: Duration,
        is_silent: impl Fn([Node; 2]) -> bool,
    ) {
        self.play(actors, 2);
        (0..10).for_each(|_| self.wait(actors, time / 10));
        actors.iter_mut().for_each(|actor| actor.time_out(self, &is_silent));
        self.play(actors, 2);
    }

    fn assert_nothing_is_left(&self) {
        for server in self.nodes.iter().map(|node| self.world.server(*node)) {
            let accounts = [Account::Requests, Account::Replies, Account::Messages];
            assert_eq!(accounts.map(|it| server.node.ledger.of(it)), [0; 3]);
            assert_eq!(server.durability.gate.waiting(), 0);
            let rules = server.node.scheduler.rules();
            assert!(rules.parked() == 0 && rules.departed.is_empty() && rules.running().is_empty());
            assert!(self.is_cluster() || rules.started() > 30, "the run must have long requests");
        }
    }
}

type Trace = Vec<(Duration, String)>;

fn play_seed(seed: u64) -> Trace {
    let mut run = Run::new(seed);
    let mut roles =
        vec![Role::Writer, Role::Writer, Role::Producer, Role::Consumer, Role::Consumer];
    roles.extend([Role::Wide, Role::Hog(run.pick(&TAGS))]);
    if !run.is_cluster() {
        roles.extend(["a", "a", "b"].map(Role::Hog));
    }
    let mut actors: Vec<_> = roles.into_iter().map(|role| Actor::new(role, &mut run)).collect();
    if run.is_cluster() {
        for _ in 0..2 {
            run.play(&mut actors, 3);
            run.inject_fault(&mut actors);
        }
        run.play(&mut actors, 3);
    } else {
        run.play(&mut actors, 40);
    }
    run.drain(&mut actors);
    // Departed clients may still have requests, and consumers may have jobs on their way.
    let deadline = run.world.now() + seconds(1);
    while actors.iter().any(|it| it.has_departed_clients(&run)) || run.has_long_work() {
        assert!(run.world.now() < deadline, "a departed client stays for ever");
        run.wait(&mut actors, ROUND);
    }
    (0..6).for_each(|_| run.wait(&mut actors, 4 * ROUND));
    run.history.check(&mut run.world, actors.iter().any(Actor::is_blocked));
    actors.iter().for_each(|actor| run.world.hang_up(actor.client));
    run.assert_nothing_is_left();
    std::mem::take(&mut run.world.trace)
}

/// Gives the run a thread of its own, since the server keeps some state in thread-local variables.
fn trace_of(seed: u64) -> Trace {
    let (sender, receiver) = mpsc::channel();
    let thread = thread::Builder::new().name(format!("seed {seed}"));
    thread.spawn(move || sender.send(play_seed(seed))).unwrap();
    match receiver.recv_timeout(larder_testing::PATIENCE) {
        Ok(trace) => trace,
        Err(RecvTimeoutError::Timeout) => panic!("a worker blocks with LARDER_SIM_SEED={seed}"),
        Err(RecvTimeoutError::Disconnected) => panic!("repeat this with LARDER_SIM_SEED={seed}"),
    }
}

#[test]
fn random_clients_and_faults_break_no_promise() {
    if let Some(seed) = variable("LARDER_SIM_SEED") {
        return trace_of(seed).iter().for_each(|(time, event)| println!("{time:?} {event}"));
    }
    let (next, count) = (AtomicU64::new(0), variable("LARDER_SIM_SEEDS").unwrap_or(48));
    let seeds = || std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, |cores| cores.get().min(4)) {
            scope.spawn(|| {
                seeds().take_while(|seed| *seed < count).for_each(|seed| drop(trace_of(seed)))
            });
        }
    });
}

/// Each reading of the clock moves it, so equal times show that the same code has run.
#[test]
fn a_seed_gives_the_same_trace_twice() {
    for seed in 0..variable("LARDER_SIM_SEEDS").map_or(8, |count| count.div_ceil(10)) {
        let (first, second) = (trace_of(seed), trace_of(seed));
        assert_eq!(
            first.iter().zip(&second).find(|(one, other)| one != other),
            None,
            "seed {seed}"
        );
        assert_eq!(first.len(), second.len());
    }
}
