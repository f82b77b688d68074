//! Runs two real workers, the scheduler and the memory accounts on one thread, with scripted clients.
//! A seed decides when a worker turns, when a long request ends and when a client hangs up. Timers
//! expire at once and there are no ticks, so neither can hide a lost wake-up.
//!
//! `LARDER_SIM_SEEDS` sets the number of runs, and `LARDER_SIM_SEED` repeats one.

mod world;

use larder_base::rng::Rng;
use larder_protocol::response::Value;

use self::world::{Peer, World};

const ROUNDS: u32 = 200;
/// A request starves if it is the next of its connection for so many rounds.
const ROUNDS_MAX: u32 = 100;
const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    /// Keeps a pipeline of long reads going on one slot, and listens to a channel.
    Hog(&'static str),
    /// Appends rising numbers to a list. It often gives up, and goes on over a new connection.
    Writer,
    /// Blocks for a job, and moves it into a busy slot.
    Consumer,
    /// Needs several slots, or the whole server.
    Other,
}

struct Actor {
    role: Role,
    peer: Peer,
    list: String,
    written: i64,
    waited: u32,
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[usize::try_from(rng.next_u64() % choices.len() as u64).unwrap()]
}

impl Actor {
    fn send(&mut self, world: &mut World, rng: &mut Rng) {
        let (tag, pending) = (pick(rng, &TAGS), self.peer.pending());
        match self.role {
            Role::Hog(tag) => {
                (pending..3).for_each(|_| self.peer.send(&format!("BITCOUNT {tag}big"), None))
            }
            Role::Writer
                if pending > 0
                    && self.written > 0
                    && world.clients() < 12
                    && pick(rng, &[true, false, false]) =>
            {
                let old = std::mem::replace(&mut self.peer, world.connect(pick(rng, &[0, 1])));
                world.hang_up(old);
                self.waited = 0;
            }
            Role::Writer if pending < 4 => {
                match pick(rng, &["STRLEN", "BITCOUNT", "RPUSH", "RPUSH"]) {
                    "RPUSH" => {
                        self.written += 1;
                        self.peer.send(
                            &format!("RPUSH {} {}", self.list, self.written),
                            Some(Value::Integer(self.written)),
                        );
                    }
                    read => self.peer.send(&format!("{read} {tag}big"), None),
                }
            }
            Role::Consumer if pending == 0 => {
                self.peer.send(
                    &format!("BLMOVE jobs {tag}active LEFT LEFT 0"),
                    Some(Value::Bulk(b"job".to_vec())),
                );
                world.settle(self.peer.worker);
                world.tell("RPUSH jobs job");
            }
            Role::Other if pending == 0 => {
                let requests = [
                    "MSET {a}x 1 {b}x 1 {c}x 1",
                    "BITOP OR {c}both {a}big {b}big",
                    "SCAN 0 COUNT 1000",
                ];
                let request = if world.has_exclusive {
                    pick(rng, &["CLIENT LIST", requests[0]])
                } else {
                    pick(rng, &requests)
                };
                self.peer.send(request, None);
            }
            Role::Other => world.tell("PUBLISH news text"),
            Role::Writer | Role::Consumer => {}
        }
    }

    fn receive(&mut self) {
        self.waited =
            if self.peer.receive() || self.peer.pending() == 0 { 0 } else { self.waited + 1 };
        assert!(
            self.waited < ROUNDS_MAX,
            "a request of {:?} starves, or was never woken",
            self.role
        );
    }
}

fn run(seed: u64) {
    println!("seed {seed}");
    let (mut world, rng) = (World::new(seed), &mut Rng::new(seed));
    for tag in TAGS {
        world.ask(&format!("SETRANGE {tag}big 2100000 x"));
    }
    let hogs = [TAGS[0], TAGS[0], TAGS[1], pick(rng, &TAGS)].map(Role::Hog);
    let roles = hogs.into_iter().chain([Role::Writer, Role::Writer, Role::Consumer, Role::Other]);
    let mut actors = Vec::new();
    for (number, role) in roles.enumerate() {
        let mut peer = world.connect(pick(rng, &[0, 1]));
        if matches!(role, Role::Hog(_)) {
            peer.send("HELLO 3\r\nSUBSCRIBE news", None);
        }
        let list = format!("{}list{number}", pick(rng, &["{a}", "{b}", "{free}"]));
        actors.push(Actor { role, peer, list, written: 0, waited: 0 });
    }
    for _ in 0..ROUNDS {
        for actor in &mut actors {
            actor.send(&mut world, rng);
            match pick(rng, &[0, 1, 2]) {
                2 => world.end_a_job(rng),
                worker => world.turn(worker),
            }
            actor.receive();
        }
        world.settle(pick(rng, &[0, 1]));
    }
    world.finish();
    for actor in &mut actors {
        actor.peer.receive();
        assert_eq!(actor.peer.pending(), 0, "{:?} was never woken", actor.role);
        let numbers = (1..=actor.written).map(|it| Value::Bulk(it.to_string().into_bytes()));
        assert_eq!(
            world.ask(&format!("LRANGE {} 0 -1", actor.list)),
            Value::Array(numbers.collect())
        );
    }
    world.assert_nothing_is_left();
}

#[test]
fn waiting_requests_keep_their_order_and_all_run() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    match number("LARDER_SIM_SEED") {
        Some(seed) => run(seed),
        None => (0..number("LARDER_SIM_SEEDS").unwrap_or(12)).for_each(run),
    }
}
