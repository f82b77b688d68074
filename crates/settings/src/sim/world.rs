//! The nodes and the network of the simulator. Membership is only a model: a numbered list of voters that messages spread.

use std::collections::{BTreeMap, VecDeque};

use larder_base::Rng;
use larder_base::time::Millis;

use crate::{
    ChangeError, Edit, Entry, Heard, Host, Key, Kind, Machine, Map, Member, NodeName, Peer, Place,
    Policy, Secret, Standing, Stored, Subject, Summary, View,
};

pub const SECRET: &[u8] = b"the secret of the cluster";
const PASSWORD: &[u8] = b"password";
const STEP_MS: i64 = 10;
const HEARTBEAT_MS: i64 = 1000;
const SUSPECT_MS: i64 = 2500;
/// Logins wait for three seconds. A node that loses its majority while it fetches notices that later, and may have to begin again.
const CLOSED_MS_MAX: i64 = 10_000;

/// The voters as one node knows them.
#[derive(Clone, Default)]
pub struct Electorate {
    epoch: u64,
    voters: Vec<usize>,
}

/// A change that an operator has asked for.
pub struct Change {
    edit: Edit,
    begun: i64,
    ended: Option<i64>,
    entry: Option<Entry>,
    pub result: Option<Result<(), ChangeError>>,
}

/// What the machine did to a change.
enum Report {
    Stored(usize, Entry),
    Ended(usize, Result<(), ChangeError>),
}

/// The disk and the output of one node.
#[derive(Default)]
pub struct SimHost {
    pub disk: Stored,
    pub is_disk_full: bool,
    pub crashes_after_store: bool,
    /// Only heartbeats reach the node.
    pub loses_exchanges: bool,
    has_crashed: bool,
    /// The replication login may read the secret.
    pub may_fetch: bool,
    fetching: Option<usize>,
    summary: Summary,
    is_urgent: bool,
    outbox: Vec<(usize, Summary, Vec<u8>)>,
    waiting: VecDeque<(usize, Edit)>,
    is_writing: bool,
    reports: Vec<Report>,
    clock: i64,
    /// The state that was printed last.
    traced: String,
}

pub struct Node {
    pub host: SimHost,
    pub machine: Option<Machine>,
    /// It survives restarts, as nodes.conf does.
    pub electorate: Electorate,
    /// Nodes reach each other if this is equal.
    pub side: u64,
    heard: BTreeMap<usize, (Summary, i64)>,
    started: i64,
    has_compared: bool,
    pub policy: Policy,
    /// When the node last answered logins at once.
    open_at: i64,
}

struct Packet {
    due: i64,
    electorate: Electorate,
    summary: Summary,
    /// Empty in a heartbeat.
    message: Vec<u8>,
}

pub struct World {
    pub rng: Rng,
    pub nodes: Vec<Node>,
    pub changes: Vec<Change>,
    /// Files were lost or a majority was overridden, so a comparison no longer proves anything.
    has_lost_majority: bool,
    seed: u64,
    /// Each new state of a node is printed.
    is_traced: bool,
    now: i64,
    /// Each link delivers in order, as TCP does.
    links: BTreeMap<(usize, usize), VecDeque<Packet>>,
}

fn name(node: usize) -> NodeName {
    [b'0' + u8::try_from(node).unwrap(); 40]
}

impl Host for SimHost {
    fn store(&mut self, stored: &Stored) -> Result<(), String> {
        let is_writing = std::mem::take(&mut self.is_writing);
        if self.is_disk_full || self.has_crashed {
            return Err("the disk is full".to_owned());
        }
        self.disk = Stored::decode(&stored.encode()).unwrap();
        if let Some((number, edit)) = self.waiting.front().filter(|_| is_writing) {
            self.reports.push(Report::Stored(*number, stored.map.get(&edit.key).unwrap().clone()));
        }
        self.has_crashed = std::mem::take(&mut self.crashes_after_store);
        Ok(())
    }

    fn apply(&mut self, map: &Map, _: bool) {
        let has_failed = self.is_disk_full || self.has_crashed;
        assert!(*map == self.disk.map || has_failed, "a map is stored before it is applied");
    }

    fn announce(&mut self, summary: Summary, is_urgent: bool) {
        self.summary = Summary::decode(&summary.encode()).unwrap();
        self.is_urgent |= is_urgent;
    }

    fn send(&mut self, to: Peer, message: Vec<u8>) {
        let shows = |text: &[u8]| message.windows(text.len()).any(|window| window == text);
        assert!(!shows(PASSWORD) && !shows(SECRET), "a message shows a secret");
        let Peer::Member([to, ..]) = to else { panic!("a cluster node sends to {to:?}") };
        if !self.has_crashed {
            self.outbox.push(((to - b'0').into(), self.summary, message));
        }
    }

    fn fetch_secret(&mut self, from: Peer) {
        let Peer::Member([from, ..]) = from else { panic!("a cluster node asks {from:?}") };
        self.fetching = self.may_fetch.then_some((from - b'0').into());
    }

    fn return_secret(&mut self, _: &Secret) {
        panic!("a cluster node gives its secret away");
    }

    fn prepare(&mut self, _: &Map) -> Option<Vec<Edit>> {
        self.is_writing = true;
        Some(vec![self.waiting.front().unwrap().1.clone()])
    }

    fn finish(&mut self, result: Result<(), ChangeError>) {
        if !self.has_crashed {
            self.reports.push(Report::Ended(self.waiting.pop_front().unwrap().0, result));
        }
    }

    fn warn(&mut self, _: &str) {}

    fn wall_clock(&self) -> i64 {
        self.clock
    }
}

impl World {
    /// A running cluster whose first nodes are its voters.
    pub fn new(seed: u64, voters: usize, nodes: usize) -> World {
        let node = |_| Node {
            host: SimHost {
                disk: Stored { secret: Secret::new(SECRET), ..Stored::default() },
                ..SimHost::default()
            },
            machine: None,
            electorate: Electorate { epoch: 1, voters: (0..voters).collect() },
            side: 0,
            heard: BTreeMap::new(),
            started: 0,
            has_compared: false,
            policy: Policy::Compare,
            open_at: 0,
        };
        let (nodes, links) = ((0..nodes).map(node).collect(), BTreeMap::new());
        let is_traced = std::env::var_os("LARDER_SIM_SEED").is_some();
        let mut world = World {
            rng: Rng::new(seed),
            is_traced,
            nodes,
            changes: Vec::new(),
            has_lost_majority: false,
            seed,
            now: 0,
            links,
        };
        (0..world.nodes.len()).for_each(|node| world.start(node));
        world.run(200);
        world
    }

    pub fn machine(&self, node: usize) -> &Machine {
        self.nodes[node].machine.as_ref().unwrap()
    }

    pub fn map(&self, node: usize) -> &Map {
        &self.nodes[node].host.disk.map
    }

    pub fn start(&mut self, at: usize) {
        if self.nodes[at].machine.is_some() {
            return;
        }
        self.links.retain(|(_, to), _| *to != at);
        self.nodes[at].heard.clear();
        let key = std::array::from_fn(|_| self.rng.next_u64().to_le_bytes()[0]);
        let place = self.place(at);
        let node = &mut self.nodes[at];
        node.machine =
            Some(Machine::new(node.host.disk.clone(), place, node.policy, key, Millis(self.now)));
        (node.started, node.open_at, node.has_compared) = (self.now, self.now, false);
        node.host.summary = Machine::first_summary(&node.host.disk, false);
        node.host.is_urgent = true;
        self.drive(at, None);
    }

    pub fn crash(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        (node.machine, node.host.has_crashed) = (None, false);
        for (number, _) in node.host.waiting.drain(..) {
            self.changes[number].ended = Some(self.now);
        }
    }

    pub fn split(&mut self) {
        for node in &mut self.nodes {
            node.side = self.rng.below(2);
        }
    }

    pub fn mend_network(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.side = 0);
    }

    pub fn change(&mut self, at: usize, user: &str, deletes: bool) {
        self.edit(at, Kind::USER.key(user.as_bytes()), deletes);
    }

    /// Takes the secret from a node, which restarts.
    pub fn drop_secret(&mut self, at: usize) {
        self.crash(at);
        self.nodes[at].host.disk.secret = None;
        self.start(at);
    }

    pub fn edit(&mut self, at: usize, key: Key, deletes: bool) {
        let subject =
            if key.kind == Kind::INDEX { Subject::Indexes } else { Subject::Administration };
        let node = &mut self.nodes[at];
        let Some(machine) = &mut node.machine else { return };
        let value = [PASSWORD, &self.changes.len().to_be_bytes()].concat();
        let edit = Edit { key, value: (!deletes).then_some(value) };
        node.host.waiting.push_back((self.changes.len(), edit.clone()));
        self.changes.push(Change { edit, begun: self.now, ended: None, entry: None, result: None });
        machine.request_change(subject, Millis(self.now));
        self.drive(at, None);
    }

    /// A node replaces a voter that it cannot reach, if a majority of the voters elects it.
    pub fn fail_over(&mut self, heir: usize) {
        let newest = self.nodes.iter().map(|node| &node.electorate).max_by_key(|it| it.epoch);
        let mut electorate = newest.unwrap().clone();
        let (electors, lost): (Vec<usize>, Vec<usize>) =
            electorate.voters.iter().partition(|voter| self.are_connected(**voter, heir));
        if self.nodes[heir].machine.as_ref().is_none_or(|it| !it.access().is_electable)
            || electors.contains(&heir)
            || lost.is_empty()
            || electors.len() <= electorate.voters.len() / 2
        {
            return;
        }
        electorate.epoch += 1;
        electorate.voters.retain(|voter| *voter != lost[0]);
        electorate.voters.push(heir);
        if self.is_traced {
            println!("{} voters: {:?}", self.now, electorate.voters);
        }
        for elector in electors {
            // A vote comes after the earlier messages on its link, and carries a summary like them.
            self.links.remove(&(elector, heir));
            let summary = self.nodes[elector].host.summary;
            self.nodes[heir].heard.insert(elector, (summary, self.now));
            self.nodes[elector].electorate = electorate.clone();
        }
        self.nodes[heir].electorate = electorate;
        self.drive(heir, None);
    }

    /// Runs an operator's command on a node.
    pub fn command(&mut self, at: usize, run: impl FnOnce(&mut Machine, &mut SimHost)) {
        let node = &mut self.nodes[at];
        run(node.machine.as_mut().unwrap(), &mut node.host);
        self.drive(at, None);
    }

    /// A node restarts with another settings file.
    pub fn swap_file(&mut self, at: usize, file: Stored) {
        self.crash(at);
        (self.nodes[at].host.disk, self.has_lost_majority) = (file, true);
        self.start(at);
    }

    /// An operator makes these nodes the voters, as with `failover --takeover` and `fix --accept-loss`.
    pub fn take_over(&mut self, voters: &[usize]) {
        let epoch = self.nodes.iter().map(|node| node.electorate.epoch).max().unwrap() + 1;
        self.nodes[voters[0]].electorate = Electorate { epoch, voters: voters.to_vec() };
        self.has_lost_majority = true;
    }

    /// Ends all faults, and lets the nodes converge.
    pub fn heal(&mut self) {
        self.mend_network();
        for node in 0..self.nodes.len() {
            let host = &mut self.nodes[node].host;
            (host.is_disk_full, host.crashes_after_store) = (false, false);
            self.start(node);
        }
        self.run(15_000);
    }

    pub fn run(&mut self, millis: i64) {
        for _ in 0..millis / STEP_MS {
            self.now += STEP_MS;
            let links: Vec<(usize, usize)> = self.links.keys().copied().collect();
            links.into_iter().for_each(|(from, to)| self.deliver(from, to));
            self.links.retain(|_, link| !link.is_empty());
            for at in 0..self.nodes.len() {
                let age = self.now - self.nodes[at].started;
                self.nodes[at].host.is_urgent |= age % HEARTBEAT_MS == 0;
                if age % 100 == 0 {
                    self.drive(at, None);
                }
            }
        }
    }

    fn are_connected(&self, one: usize, other: usize) -> bool {
        let (one, other) = (&self.nodes[one], &self.nodes[other]);
        one.machine.is_some() && other.machine.is_some() && one.side == other.side
    }

    fn deliver(&mut self, from: usize, to: usize) {
        let now = self.now;
        while let Some(link) = self.links.get_mut(&(from, to))
            && let Some(packet) = link.pop_front_if(|packet| packet.due <= now)
        {
            if self.nodes[from].side != self.nodes[to].side {
                continue;
            }
            let node = &mut self.nodes[to];
            node.heard.insert(from, (packet.summary, now));
            if packet.electorate.epoch > node.electorate.epoch {
                node.electorate = packet.electorate;
            }
            self.drive(to, Some((from, &packet.message)));
        }
    }

    pub fn place(&self, at: usize) -> Place {
        let node = &self.nodes[at];
        let member = |other: usize| Member {
            name: name(other),
            is_voter: node.electorate.voters.contains(&other),
            is_reachable: node.heard.get(&other).is_some_and(|(_, at)| self.now - at < SUSPECT_MS),
            primary: None,
            heard: node.heard.get(&other).map_or(Heard::Nothing, |(it, _)| Heard::Summary(*it)),
        };
        let others = (0..self.nodes.len()).filter(|other| *other != at).map(member).collect();
        Place::Cluster(View {
            me: name(at),
            is_voter: node.electorate.voters.contains(&at),
            others,
        })
    }

    /// Runs one node as the server's thread does, and carries out what it has produced.
    fn drive(&mut self, at: usize, input: Option<(usize, &[u8])>) {
        let (place, now, count) = (self.place(at), self.now, self.nodes.len());
        let Node { host, machine: Some(machine), .. } = &mut self.nodes[at] else { return };
        // Wall clocks differ by seconds.
        host.clock = now + i64::from(name(at)[0] % 3) * 5000;
        machine.observe(place, Millis(now));
        machine.advance(host, Millis(now));
        if let Some((from, message)) =
            input.filter(|(_, message)| !message.is_empty() && !host.loses_exchanges)
        {
            machine.receive(host, Peer::Member(name(from)), message);
            machine.advance(host, Millis(now));
        }
        let mut outbox = std::mem::take(&mut host.outbox);
        if std::mem::take(&mut host.is_urgent) && !host.has_crashed {
            outbox
                .extend((0..count).filter(|to| *to != at).map(|to| (to, host.summary, Vec::new())));
        }
        if self.is_traced {
            let standing = machine.access().standing;
            let state = format!("{standing:?} {:?} {:?}", host.summary, host.disk.map);
            if std::mem::replace(&mut host.traced, state.clone()) != state {
                println!("{now} node {at}: {state}");
            }
        }
        for report in std::mem::take(&mut host.reports) {
            match report {
                Report::Stored(number, entry) => self.changes[number].entry = Some(entry),
                Report::Ended(number, result) => {
                    (self.changes[number].result, self.changes[number].ended) =
                        (Some(result), Some(now));
                }
            }
        }
        for (to, summary, message) in outbox {
            let due = now + [1, 1, 1, 30, 200][self.rng.below_usize(5)];
            let packet =
                Packet { due, electorate: self.nodes[at].electorate.clone(), summary, message };
            self.links.entry((at, to)).or_default().push_back(packet);
        }
        if self.nodes[at].host.has_crashed {
            return self.crash(at);
        }
        if !self.nodes[at].has_compared
            && !self.machine(at).is_comparing()
            && !self.has_lost_majority
        {
            self.nodes[at].has_compared = true;
            self.check_has_changes_before(at, self.nodes[at].started);
        }
        self.check_logins(at);
        if let Some(from) =
            self.nodes[at].host.fetching.take().filter(|from| self.are_connected(at, *from))
            && let Some(secret) = self.machine(from).stored().secret.clone()
        {
            self.command(at, |machine, host| machine.take_fetched_secret(host, secret));
        }
    }

    fn check_logins(&mut self, at: usize) {
        let (access, node) = (self.machine(at).access(), &mut self.nodes[at]);
        if (access.accepts_logins && !access.waits) || node.policy == Policy::Require {
            node.open_at = self.now;
        }
        assert!(
            self.now - node.open_at <= CLOSED_MS_MAX,
            "seed {}: node {at} locks operators out",
            self.seed
        );
    }

    fn succeeded(&self) -> impl Iterator<Item = &Change> {
        self.changes.iter().filter(|change| change.result == Some(Ok(())))
    }

    fn check_has_changes_before(&self, at: usize, moment: i64) {
        for change in self.succeeded().filter(|change| change.ended < Some(moment)) {
            let (key, entry): (&Key, _) = (&change.edit.key, change.entry.as_ref().unwrap());
            assert!(
                self.machine(at).stored().map.get(key).is_some_and(|own| !entry.supersedes(own)),
                "seed {} at {}: node {at} lacks {key} {entry:?}",
                self.seed,
                self.now
            );
        }
    }

    /// The checks after the faults have ended.
    pub fn check_outcome(&self) {
        let seed = self.seed;
        for at in 0..self.nodes.len() {
            assert_eq!(self.map(at), self.map(0), "seed {seed}: node {at} differs");
            let standing =
                if self.map(at).is_empty() { Standing::Unused } else { Standing::Current };
            assert_eq!(self.machine(at).access().standing, standing, "seed {seed}: node {at}");
            assert!(self.machine(at).is_idle(), "seed {seed}: node {at} goes on calling");
            self.check_has_changes_before(at, i64::MAX);
        }
        for later in self.succeeded() {
            let must_lose = |it: &&Change| {
                it.edit.key == later.edit.key
                    && it.ended < Some(later.begun)
                    && (it.result == Some(Ok(()))
                        || (later.edit.value.is_none() && it.edit.value.is_some()))
            };
            for earlier in self.changes.iter().filter(must_lose).filter_map(|it| it.entry.as_ref())
            {
                let is_final = self.map(0).get(&later.edit.key) == Some(earlier);
                assert!(!is_final, "seed {seed}: {earlier:?} wins over {:?}", later.entry);
            }
        }
    }
}
