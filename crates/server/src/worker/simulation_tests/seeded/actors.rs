//! The clients of a seeded run. Each knows the reply that is due next, and how long it may take.

use std::collections::VecDeque;
use std::time::Duration;

use larder_testing::Reply;

use super::history::{Fate, JOBS};
use super::{Run, TAGS};
use crate::worker::simulation_tests::world::{Client, Node, long_request, millis, seconds};

/// Without a fault, a request starves if it is the next of its connection for this long.
const WAIT_MAX: Duration = millis(250);
/// Each departed client lengthens the queues, so their number must be bounded for that limit to hold.
const DEPARTED_MAX: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Role {
    /// Keeps a pipeline of long requests going on one slot, and listens to a channel.
    Hog(&'static str),
    /// Appends to a list between other requests. It often gives up, and connects again.
    Writer,
    Producer,
    /// Blocks for a job. It sometimes leaves by a half-close, so that it sees all that it was sent.
    Consumer,
    /// Needs several slots, or the whole server.
    Wide,
}

#[derive(Debug)]
enum Due {
    Exactly(String),
    Anything,
    Write(usize),
    Job,
}

pub struct Actor {
    pub client: Client,
    role: Role,
    node: Node,
    list: String,
    due: VecDeque<Due>,
    /// When the first of those replies became the next one.
    waits_since: Duration,
    is_leaving: bool,
    departed: Vec<Client>,
}

impl Actor {
    pub fn new(role: Role, run: &mut Run) -> Actor {
        let node = run.any_node();
        let client = run.world.connect(node);
        let list = match role {
            Role::Producer => JOBS.to_owned(),
            _ => format!("{{{}}}{client:?}", run.pick(&["a", "b", "free"])),
        };
        let (due, waits_since, is_leaving, departed) = Default::default();
        let mut actor = Actor { client, role, node, list, due, waits_since, is_leaving, departed };
        if matches!(role, Role::Hog(_)) && !run.is_cluster() {
            actor.send(run, "HELLO 3; SUBSCRIBE news", Due::Anything);
        }
        actor
    }

    pub fn is_blocked(&self) -> bool {
        matches!(self.due.front(), Some(Due::Job)) && !self.is_leaving
    }

    pub fn awaits_reply(&self) -> bool {
        !self.due.is_empty() && !self.is_blocked()
    }

    pub fn has_departed_clients(&self, run: &Run) -> bool {
        self.departed.iter().any(|client| !run.world.is_closed(*client))
    }

    pub fn act(&mut self, run: &mut Run) {
        let (tag, pending) = (run.pick(&TAGS), self.due.len());
        self.departed.retain(|client| !run.world.is_closed(*client));
        match self.role {
            _ if self.is_leaving => {}
            Role::Hog(tag) => (pending..2).for_each(|_| self.expect(run, &long_request(tag), "0")),
            Role::Writer if pending > 0 && self.departed.len() < DEPARTED_MAX && run.one_in(5) => {
                // In a cluster, a write that is on its way to a healthy owner can be overtaken.
                self.reconnect(run, !run.is_cluster());
            }
            Role::Writer if pending < 4 => {
                match run.world.rng.below(6) {
                    0 => self.expect(run, &format!("ECHO {tag}"), tag),
                    1 | 2 => self.expect(run, &format!("GET {{{tag}}}name"), tag),
                    3 if run.is_cluster() => self.expect(run, &long_request(tag), "0"),
                    3 => self.expect(run, "BITPOS {a}bits 1", "0"),
                    _ => {}
                }
                self.append(run);
            }
            Role::Producer if pending < 2 && run.one_in(2) => self.append(run),
            Role::Consumer if pending == 0 => {
                let target = if run.is_cluster() { "a" } else { tag };
                let request = match run.world.rng.below(4) {
                    0 => format!("BLMOVE {JOBS} {{{target}}}active LEFT LEFT 0"),
                    1 => format!("BRPOP {{{tag}}}empty {JOBS} 0"),
                    _ => format!("BLPOP {JOBS} {}", run.pick(&["0", "0.02"])),
                };
                self.send(run, &request, Due::Job);
            }
            Role::Consumer if run.one_in(5) => {
                (self.is_leaving, self.waits_since) = (true, run.world.now());
                run.world.half_close(self.client);
            }
            Role::Wide if pending == 0 => match run.world.rng.below(5) {
                0 => self.expect(run, "MSET {a}x 1 {b}x 1 {c}x 1", "OK"),
                1 => self.send(run, "SCAN 0 MATCH none COUNT 20000", Due::Anything),
                2 => self.send(run, "PUBLISH news text", Due::Anything),
                3 if run.has_exclusive => self.expect(run, "CLIENT NO-EVICT OFF", "OK"),
                3 if !run.is_cluster() => {
                    self.expect(run, "MULTI", "OK");
                    TAGS.iter().for_each(|tag| self.expect(run, &long_request(tag), "QUEUED"));
                    self.expect(run, "EXEC", "[0 0 0]");
                }
                _ => self.expect(run, "MGET {a}name {b}name {c}name", "[a b c]"),
            },
            Role::Writer | Role::Producer | Role::Consumer | Role::Wide => {}
        }
    }

    /// A writer gives up after over a second of silence. Its old writes must not follow its new ones.
    pub fn time_out(&mut self, run: &mut Run, is_silent: impl Fn([Node; 2]) -> bool) {
        let owner = run.world.owner(&self.list);
        let has_waited = self.awaits_reply() && run.world.now() - self.waits_since > seconds(1);
        if self.role == Role::Writer && has_waited {
            self.reconnect(run, owner != self.node && is_silent([self.node, owner]));
        }
    }

    /// Goes on over a new connection, with the same list if the order of its writes is promised.
    fn reconnect(&mut self, run: &mut Run, is_ordered: bool) {
        run.world.hang_up(self.client);
        let old = std::mem::replace(self, Actor::new(self.role, run));
        self.departed = old.departed;
        self.departed.push(old.client);
        if is_ordered {
            self.list = old.list;
            self.append(run);
        }
    }

    fn append(&mut self, run: &mut Run) {
        let (number, fate) = (
            run.history.writes.len(),
            if run.is_cluster() { Fate::Unknown } else { Fate::Certain },
        );
        run.history.writes.push((self.list.clone(), fate));
        self.send(run, &format!("RPUSH {} {number}", self.list), Due::Write(number));
    }

    fn expect(&mut self, run: &mut Run, request: &str, reply: &str) {
        self.send(run, request, Due::Exactly(reply.to_owned()));
    }

    fn send(&mut self, run: &mut Run, request: &str, due: Due) {
        if self.due.is_empty() {
            self.waits_since = run.world.now();
        }
        self.due.push_back(due);
        run.world.write(self.client, request);
    }

    /// Checks the replies that have arrived.
    pub fn receive(&mut self, run: &mut Run) {
        let client = self.client;
        while let Some(reply) = run.world.try_read(client) {
            if !matches!(reply, Reply::Push(_)) {
                self.check(run, &reply);
                self.waits_since = run.world.now();
            }
        }
        if run.world.is_closed(client) {
            assert!(self.is_leaving || run.is_in_doubt, "{client:?} was closed");
            run.history.broken_pops +=
                usize::from(run.is_in_doubt && matches!(self.due.front(), Some(Due::Job)));
            return self.reconnect(run, false);
        }
        if let Some(healthy) = run.healthy_since.filter(|_| self.awaits_reply()) {
            let waited = run.world.now() - self.waits_since.max(healthy);
            assert!(waited < WAIT_MAX, "{client:?} starves, or was never woken");
        }
    }

    fn check(&mut self, run: &mut Run, reply: &Reply) {
        let client = self.client;
        let Some(due) = self.due.pop_front() else { panic!("{client:?} gets an extra {reply}") };
        if reply.as_error().is_some() {
            assert!(run.is_in_doubt || self.is_leaving, "{client:?} gets {reply}");
            if let Due::Write(number) = due
                && !reply.is_error("UNCERTAIN")
            {
                run.history.writes[number].1 = Fate::Refused;
            }
            return;
        }
        match due {
            Due::Exactly(wanted) => assert_eq!(reply.outline(), wanted, "{client:?}"),
            Due::Write(number) => run.history.writes[number].1 = Fate::Acknowledged(reply.number()),
            // The jobs of BLMOVE are counted in their new lists.
            Due::Job if reply.as_array().is_some() => run.history.delivered.push(reply[1].number()),
            Due::Job | Due::Anything => {}
        }
    }
}
