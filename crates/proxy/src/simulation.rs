//! The proxy against the nodes' real end of a trunk, with a toy server behind that: a request is a line, and its reply repeats it.
//! Bytes travel one at a time, so a stop or a break can fall after each of them.

mod lanes;

use std::collections::BTreeMap;
use std::time::Duration;

use larder_base::address::Address;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::{NodeId, SlotSet};
use larder_forward::trunk::StreamId;
use larder_forward::trunk::proxied::{Directory, Member, Opening, Standing};
use larder_forward::trunk::served::Streams;

use crate::{Action, ClientId, Failure, Proxy, Settings, TICK_MS, TrunkId};

/// The run of a node that names none.
const RELEASE_0_8: u64 = u64::MAX;
const SESSION: &[u8] = b"session";

struct Node {
    id: NodeId,
    standing: Standing,
    is_reachable: bool,
    is_failed: bool,
    /// It counts its starts.
    run: u64,
    slots: Option<SlotSet>,
    trunks: BTreeMap<TrunkId, Served>,
}

#[derive(Default)]
struct Served {
    streams: Streams,
    /// TCP has not recovered from a cut yet.
    is_stalled: bool,
    /// For each stream, what was read and has not run, and the replies that were not taken.
    sessions: BTreeMap<StreamId, (Vec<u8>, Vec<u8>)>,
    /// It stops its streams as soon as their replies are sent.
    asked: Vec<StreamId>,
}

#[derive(Default)]
struct Application {
    unsent: Vec<u8>,
    received: Vec<u8>,
    is_reading: bool,
    is_closed: bool,
}

struct World {
    proxy: Proxy,
    nodes: Vec<Node>,
    applications: BTreeMap<ClientId, Application>,
    /// The requests that have run, each with its node.
    ran: Vec<(Vec<u8>, usize)>,
    /// The broken variant: a node also returns the last request that it has run.
    returns_too_much: bool,
    /// It takes the place of the toy server.
    shards: Option<lanes::Shards>,
    /// The most bytes that travel at once.
    step: usize,
    round_trip: Duration,
    now: Millis,
}

fn address(node: usize) -> Address {
    Address::new(format!("node{node}"), 7000)
}

impl World {
    fn new(standings: &[Standing]) -> World {
        let mut rng = Rng::new(1);
        let node = |standing: &Standing| Node {
            id: NodeId::random(&mut rng),
            standing: *standing,
            is_reachable: true,
            is_failed: false,
            run: 0,
            slots: None,
            trunks: BTreeMap::new(),
        };
        let settings =
            Settings { seeds: vec![address(0)], zone: "zone1".into(), memory_max: 1 << 20 };
        let mut world = World {
            proxy: Proxy::new(settings, BTreeMap::new(), Millis(0)),
            nodes: standings.iter().map(node).collect(),
            applications: BTreeMap::new(),
            ran: Vec::new(),
            returns_too_much: false,
            shards: None,
            step: usize::MAX,
            round_trip: Duration::ZERO,
            now: Millis(0),
        };
        world.wait(1000);
        world
    }

    fn connect(&mut self, is_reader: bool, requests: &[u8]) -> ClientId {
        let id = self.proxy.accept(Opening { is_reader, ..Opening::default() });
        let application =
            Application { unsent: requests.to_vec(), is_reading: true, ..Application::default() };
        self.applications.insert(id, application);
        id
    }

    fn wait(&mut self, ms: i64) {
        for _ in 0..ms / TICK_MS {
            self.now = self.now.saturating_add(TICK_MS);
            self.proxy.set_time(self.now);
            self.proxy.tick();
            while self.turn() {}
        }
    }

    /// Lets every party do a little, and returns whether anything happened.
    fn turn(&mut self) -> bool {
        let mut is_busy = false;
        while let Some(action) = self.proxy.next_action() {
            is_busy = true;
            self.carry_out(action);
        }
        for (id, application) in self.applications.iter_mut().filter(|it| !it.1.is_closed) {
            if !application.unsent.is_empty()
                && let count @ 1.. =
                    self.proxy.room(*id).min(self.step).min(application.unsent.len())
            {
                self.proxy.take_request(*id, application.unsent.drain(..count).as_slice());
                is_busy = true;
            }
            let output = self.proxy.output(*id).to_vec();
            if application.is_reading && !output.is_empty() {
                application.received.extend_from_slice(&output);
                self.proxy.note_written(*id, output.len());
                is_busy = true;
            }
        }
        while self.proxy.next_unflushed().is_some() {}
        for node in 0..self.nodes.len() {
            for trunk in Vec::from_iter(self.nodes[node].trunks.keys().copied()) {
                is_busy |= self.serve(node, trunk);
            }
        }
        is_busy
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Close(id) => self.applications.get_mut(&id).unwrap().is_closed = true,
            Action::Dial(dialed) => {
                let node = (0..self.nodes.len()).find(|it| address(*it) == dialed).unwrap();
                let node = &mut self.nodes[node];
                if !node.is_reachable || node.standing == Standing::Leaving {
                    self.proxy.failed(&dialed, Failure::Unreachable("no answer".into()));
                } else if let Some(id) = self.proxy.connected(&dialed, node.id, self.round_trip) {
                    node.trunks.entry(id).or_default().streams.serve_proxy();
                }
            }
            Action::HangUp(id) => self.nodes.iter_mut().for_each(|it| drop(it.trunks.remove(&id))),
            _ => {}
        }
    }

    fn directory(&self, own: usize) -> Directory {
        let member = |(at, it): (usize, &Node)| Member {
            id: it.id,
            address: address(at),
            is_failed: it.is_failed,
        };
        let members = self.nodes.iter().enumerate().map(member).collect();
        Directory {
            standing: self.nodes[own].standing,
            zone: format!("zone{own}"),
            shard: None,
            members,
            run: Some(self.nodes[own].run).filter(|run| *run != RELEASE_0_8),
            dial_round: 0,
            slots: self.nodes[own].slots.clone(),
        }
    }

    fn announce_slots(&mut self) {
        for (number, node) in self.nodes.iter_mut().enumerate() {
            node.slots = self.shards.as_ref().map(|it| it.slots_of(number));
        }
        let step = std::mem::replace(&mut self.step, usize::MAX);
        (0..3).for_each(|_| _ = self.turn());
        self.step = step;
    }

    fn serve(&mut self, number: usize, trunk: TrunkId) -> bool {
        let directory = self.directory(number).encode();
        let Node { trunks, is_reachable: true, standing, .. } = &mut self.nodes[number] else {
            return false;
        };
        let Some(Served { streams, is_stalled: false, sessions, asked }) = trunks.get_mut(&trunk)
        else {
            return false;
        };
        let id = &trunk;
        streams.announce(directory);
        let upward = self.proxy.unsent(*id).len().min(self.step);
        if upward > 0 {
            streams.note_arrival(self.now);
        }
        streams.receive(&self.proxy.unsent(*id)[..upward]).unwrap();
        self.proxy.note_sent(*id, upward);
        while let Some(stream) = streams.accept() {
            let ticket = Opening::decode(&streams.take_opening(stream).0).unwrap().ticket;
            assert!(ticket.is_empty() || ticket == SESSION);
            streams.watch(stream, stream);
            sessions.insert(stream, Default::default());
        }
        while let Some(news) = streams.poll() {
            asked.extend(news.wish.map(|_| news.token));
        }
        sessions.retain(|stream, (input, output)| {
            let mut buffer = [0; 4096];
            let Some(count) = streams.read(*stream, &mut buffer) else {
                streams.close(*stream);
                return false;
            };
            input.extend_from_slice(&buffer[..count]);
            if let Some(shards) = &mut self.shards {
                return shards.serve((number, *stream), streams, (input, output));
            }
            let mut last = Vec::new();
            if let Some(end) = input.iter().position(|byte| *byte == b'\n') {
                last = input.drain(..=end).collect();
                output.extend_from_slice(&last);
                self.ran.push((last.clone(), number));
            }
            let written = streams.write(*stream, output).unwrap_or(0);
            output.drain(..written);
            let stops =
                output.is_empty() && (asked.contains(stream) || *standing == Standing::Leaving);
            if stops {
                last.retain(|_| self.returns_too_much);
                streams.stop(
                    *stream,
                    SESSION.to_vec(),
                    &[],
                    [last, std::mem::take(input)].concat(),
                );
                streams.close(*stream);
            }
            !stops
        });
        let downward = streams.unsent().len().min(self.step);
        self.proxy.receive(*id, &streams.unsent()[..downward], &mut |_, _| 0);
        streams.note_sent(downward);
        let has_input = sessions.keys().any(|stream| streams.has_input(*stream));
        let has_work = sessions.iter().any(|(stream, (input, _))| match &self.shards {
            Some(shards) => shards.has_work(*stream, input),
            None => input.contains(&b'\n'),
        });
        upward + downward > 0 || has_input || has_work
    }

    fn streams_on(&self, node: usize) -> usize {
        self.nodes[node].trunks.values().map(|it| it.sessions.len()).sum()
    }

    /// Cuts the links to these nodes for so long. Their trunks stay silent afterwards, until [`World::revive`].
    fn cut(&mut self, nodes: &[usize], ms: i64) {
        for node in nodes {
            self.nodes[*node].is_reachable = false;
            self.nodes[*node].trunks.values_mut().for_each(|it| it.is_stalled = true);
        }
        self.wait(ms);
        self.nodes.iter_mut().for_each(|it| it.is_reachable = true);
    }

    fn revive(&mut self) {
        self.nodes
            .iter_mut()
            .flat_map(|it| it.trunks.values_mut())
            .for_each(|it| it.is_stalled = false);
        self.wait(1000);
    }

    /// The node that runs a new request of a client.
    fn node_of(&mut self, client: ClientId) -> Option<usize> {
        self.ran.clear();
        self.applications.get_mut(&client).unwrap().unsent.extend_from_slice(b"where\n");
        while self.turn() {}
        self.ran.last().map(|it| it.1)
    }

    /// Each client's requests have run once and in order, up to some point, and it has got no other replies.
    fn check(&self, scripts: &[(ClientId, Vec<u8>)]) -> Result<(), String> {
        for (id, script) in scripts {
            let own = self.ran.iter().filter(|(line, _)| line[0] == script[0]);
            let ran: Vec<u8> = own.flat_map(|(line, _)| line.clone()).collect();
            let Application { received, is_closed, .. } = &self.applications[id];
            let is_whole = *is_closed || received == script;
            if !(script.starts_with(&ran) && ran.starts_with(received) && is_whole) {
                return Err(format!("{} has run", ran.escape_ascii()));
            }
        }
        Ok(())
    }
}

/// Two clients send their requests, and `fault` strikes after so many turns. Returns the world unless all was over before that.
fn play(
    turns: usize,
    is_flawed: bool,
    fault: fn(&mut World),
) -> Option<(World, Result<(), String>)> {
    let mut world = World::new(&[Standing::Owner, Standing::Copy]);
    (world.step, world.returns_too_much) = (1, is_flawed);
    let scripts = [&b"a1\na22\na333\na4\n"[..], b"b1\nb2\nb33333\n"]
        .map(|script| (world.connect(false, script), script.to_vec()));
    if !(0..turns).all(|_| world.turn()) {
        return None;
    }
    fault(&mut world);
    world.wait(1000);
    let result = world.check(&scripts);
    Some((world, result))
}

fn leave(world: &mut World) {
    (world.nodes[0].standing, world.nodes[1].standing) = (Standing::Leaving, Standing::Owner);
}

#[test]
fn a_stop_after_any_byte_runs_every_request_once_and_closes_nobody() {
    let outcomes = (0..).map_while(|turns| play(turns, false, leave));
    let checked = outcomes.map(|(world, result)| {
        assert_eq!(result, Ok(()));
        assert!(
            world.applications.values().all(|it| !it.is_closed) && world.nodes[0].trunks.is_empty()
        );
    });
    assert!(checked.count() > 300);
}

#[test]
fn a_node_that_returns_a_request_which_has_run_is_caught() {
    assert!((0..).map_while(|turns| play(turns, true, leave)).any(|(_, result)| result.is_err()));
}

#[test]
fn a_break_after_any_byte_of_a_move_repeats_no_request() {
    for (before, within) in
        (0..400).step_by(37).flat_map(|before| (0..400).map(move |it| (before, it)))
    {
        let mut world = World::new(&[Standing::Owner, Standing::Copy]);
        world.step = 1;
        let script = b"a1\na22\na333\na4\na5\na6\na7\na8\na9\n".to_vec();
        let scripts = [(world.connect(false, &script), script)];
        (0..before).for_each(|_| _ = world.turn());
        leave(&mut world);
        (0..within).for_each(|_| _ = world.turn());
        if let Some((id, _)) = world.nodes[0].trunks.pop_first() {
            world.proxy.lose(id, "reset");
        }
        world.step = usize::MAX;
        world.wait(500);
        assert_eq!(world.check(&scripts), Ok(()), "after {before} and {within} turns");
    }
}

#[test]
fn writers_follow_the_primary_and_readers_stay_in_their_zone() {
    let mut world = World::new(&[Standing::Owner, Standing::Copy, Standing::Copy]);
    let clients = [false, true].map(|is_reader| world.connect(is_reader, b""));
    assert_eq!(clients.map(|it| world.node_of(it)), [Some(0), Some(1)]);
    (world.nodes[0].standing, world.nodes[2].standing) = (Standing::Copy, Standing::Owner);
    world.wait(750);
    assert_eq!(clients.map(|it| world.node_of(it)), [Some(2), Some(1)]);
}

#[test]
fn a_cut_machine_keeps_its_clients_and_serves_new_ones_before_tcp_has_recovered() {
    for seconds in 1..=25 {
        let mut world = World::new(&[Standing::Owner, Standing::Copy, Standing::Copy]);
        let [old, busy] = [(); 2].map(|()| world.connect(false, b""));
        world.wait(TICK_MS);
        world.cut(&[0, 1, 2], seconds * 500);
        world.applications.get_mut(&busy).unwrap().unsent.extend_from_slice(b"b1\n");
        world.cut(&[0, 1, 2], seconds * 500);
        world.wait(1000);
        let new = world.connect(false, b"");
        assert_eq!(world.node_of(new), Some(0), "after {seconds} s");
        world.wait(seconds * 1000);
        world.revive();
        assert_eq!(world.applications[&busy].received, b"b1\n");
        assert_eq!([old, busy, new].map(|it| world.node_of(it)), [Some(0); 3]);
        assert!(world.nodes.iter().all(|it| it.trunks.len() == 1), "a second trunk has stayed");
    }
}

#[test]
fn a_silent_trunk_ends_with_a_restart_of_its_node_or_after_a_minute() {
    for (run, ms) in [(1, 1000), (0, 60_000)] {
        let mut world = World::new(&[Standing::Owner]);
        let client = world.connect(false, b"");
        world.cut(&[0], 3000);
        assert!(!world.applications[&client].is_closed);
        world.nodes[0].run = run;
        world.wait(ms);
        assert!(world.applications[&client].is_closed);
    }
}

#[test]
fn a_cut_link_closes_only_the_clients_that_go_on_asking_and_new_ones_move_back() {
    let mut world = World::new(&[Standing::Owner, Standing::Copy]);
    let [waiting, asking] = [(); 2].map(|()| world.connect(false, b""));
    world.wait(TICK_MS);
    world.nodes[0].is_reachable = false;
    world.wait(2000);
    assert_eq!(world.node_of(asking), None);
    world.wait(TICK_MS);
    assert_eq!([waiting, asking].map(|it| world.applications[&it].is_closed), [false, true]);
    let new = world.connect(false, b"");
    assert_eq!(world.node_of(new), Some(1));
    world.nodes[0].is_reachable = true;
    world.wait(1500);
    assert_eq!(world.ran.len(), 1, "the closed client's request has run late");
    assert_eq!([waiting, new].map(|it| world.node_of(it)), [Some(0); 2]);
}

#[test]
fn a_node_that_the_cluster_has_given_up_loses_its_clients_at_once() {
    let mut world = World::new(&[Standing::Owner, Standing::Copy]);
    let client = world.connect(false, b"");
    (world.nodes[0].standing, world.nodes[0].is_failed) = (Standing::Doubtful, true);
    while world.turn() {}
    assert!(world.applications[&client].is_closed);
}

#[test]
fn new_clients_wait_only_at_the_beginning_of_an_outage_and_get_no_error() {
    let mut world = World::new(&[Standing::Owner]);
    world.nodes[0].standing = Standing::Leaving;
    world.wait(500);
    let first = world.connect(false, b"a1\n");
    world.wait(5000);
    let second = world.connect(false, b"b1\n");
    assert!(!world.applications[&first].is_closed);
    world.wait(1000);
    let third = world.connect(false, b"c1\n");
    while world.turn() {}
    for client in [first, second, third].map(|it| &world.applications[&it]) {
        assert!(client.is_closed && client.received.is_empty());
    }
    world.nodes[0].standing = Standing::Owner;
    world.wait(1000);
    let fourth = world.connect(false, b"");
    assert_eq!(world.node_of(fourth), Some(0));
}

#[test]
fn wide_windows_carry_every_byte_through_a_move() {
    let mut world = World::new(&[Standing::Leaving, Standing::Copy]);
    world.round_trip = Duration::from_millis(50);
    world.proxy.settings.memory_max = 256 << 20;
    world.nodes[0].standing = Standing::Owner;
    world.wait(1000);
    let script = [&[b'a'; 4000][..], b"\n"].concat().repeat(2000);
    let scripts = [(world.connect(false, &script), script)];
    (0..600).for_each(|_| _ = world.turn());
    leave(&mut world);
    world.wait(1000);
    assert_eq!(world.check(&scripts), Ok(()));
    assert!(world.applications.values().all(|it| !it.is_closed));
}

#[test]
fn nothing_more_is_fetched_for_a_client_that_has_left() {
    let mut world = World::new(&[Standing::Owner]);
    let client = world.connect(false, b"");
    world.proxy.note_deaf(client);
    assert_eq!(world.node_of(client), Some(0));
    let served = world.nodes[0].trunks.values_mut().next().unwrap();
    let stream = *served.sessions.keys().next().unwrap();
    assert_eq!(served.streams.write(stream, b"reply"), None);
}

#[test]
fn a_node_of_release_0_8_gets_no_client_from_beyond_loopback() {
    let mut world = World::new(&[Standing::Leaving]);
    (world.nodes[0].standing, world.nodes[0].run) = (Standing::Owner, RELEASE_0_8);
    world.wait(1000);
    let remote = world.proxy.accept(Opening { is_remote: true, ..Opening::default() });
    assert!(world.proxy.output(remote).starts_with(b"-DENIED"));
    let local = world.connect(false, b"");
    assert_eq!((world.node_of(local), world.streams_on(0)), (Some(0), 1));
}

#[test]
fn a_new_primary_gets_its_share_of_the_clients() {
    let mut world = World::new(&[Standing::Owner, Standing::Relay]);
    world.wait(6000);
    (0..40).for_each(|_| _ = world.connect(false, b""));
    world.nodes[1].standing = Standing::Owner;
    world.wait(1000);
    assert_eq!([0, 1].map(|node| world.streams_on(node)), [20, 20]);
}

#[test]
fn clients_that_do_not_read_delay_nobody_and_stay_within_the_memory() {
    let mut world = World::new(&[Standing::Owner]);
    let flood = [&[b'x'; 4000][..], b"\n"].concat().repeat(100);
    for _ in 0..6 {
        let id = world.connect(false, &flood);
        world.applications.get_mut(&id).unwrap().is_reading = false;
        world.wait(TICK_MS);
    }
    let closed: Vec<bool> = world.applications.values().map(|it| it.is_closed).collect();
    assert_eq!(closed, [true, true, false, false, false, false]);
    world.applications.values_mut().last().unwrap().is_reading = true;
    world.wait(TICK_MS);
    assert_eq!(world.applications.values().last().unwrap().received, flood);
}

#[test]
fn random_bytes_from_a_node_cause_no_panic() {
    for seed in 0..2000 {
        let (mut rng, mut world) = (Rng::new(seed), World::new(&[Standing::Owner]));
        let client = world.connect(false, b"a1\n");
        let trunk = *world.nodes[0].trunks.keys().next().unwrap();
        for _ in 0..20 {
            let mut frame = (client + rng.below(3)).to_le_bytes().to_vec();
            frame.extend([rng.below(16), rng.below(9), 0, 0, 0].map(|it| it.to_le_bytes()[0]));
            world.proxy.receive(trunk, &frame, &mut |_, _| 0);
        }
        world.proxy.close(client);
        assert_eq!(world.proxy.held_bytes, 0);
    }
}
