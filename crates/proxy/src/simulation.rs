//! The proxy against the nodes' real end of a trunk, with a toy server behind that: a request is a line, and its reply repeats it.
//! Bytes travel one at a time, so a stop or a break can fall after each of them.

use std::collections::BTreeMap;

use larder_base::address::Address;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_forward::trunk::StreamId;
use larder_forward::trunk::proxied::{Directory, Member, Opening, Standing};
use larder_forward::trunk::served::Streams;

use crate::{Action, ClientId, Failure, Proxy, Settings, TICK_MS, TrunkId};

const SESSION: &[u8] = b"session";

struct Node {
    id: NodeId,
    standing: Standing,
    is_reachable: bool,
    is_failed: bool,
    trunk: Option<(TrunkId, Streams)>,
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
    /// The most bytes that travel at once.
    step: usize,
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
            trunk: None,
            sessions: BTreeMap::new(),
            asked: Vec::new(),
        };
        let settings =
            Settings { seeds: vec![address(0)], zone: "zone1".into(), memory_max: 1 << 20 };
        let mut world = World {
            proxy: Proxy::new(settings, BTreeMap::new(), Millis(0)),
            nodes: standings.iter().map(node).collect(),
            applications: BTreeMap::new(),
            ran: Vec::new(),
            returns_too_much: false,
            step: usize::MAX,
            now: Millis(0),
        };
        world.wait(1000);
        world
    }

    fn connect(&mut self, is_reader: bool, requests: &[u8]) -> ClientId {
        let id = self.proxy.accept(is_reader, None);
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
            if !application.unsent.is_empty() {
                let count = self.proxy.room(*id).min(self.step).min(application.unsent.len());
                self.proxy.take_request(*id, application.unsent.drain(..count).as_slice());
                is_busy |= count > 0;
            }
            let output = self.proxy.output(*id).to_vec();
            if application.is_reading && !output.is_empty() {
                application.received.extend_from_slice(&output);
                self.proxy.note_written(*id, output.len());
                is_busy = true;
            }
        }
        while self.proxy.next_unflushed().is_some() {}
        (0..self.nodes.len()).fold(is_busy, |is_busy, node| self.serve(node) | is_busy)
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Close(id) => self.applications.get_mut(&id).unwrap().is_closed = true,
            Action::Dial(dialed) => {
                let node = (0..self.nodes.len()).find(|it| address(*it) == dialed).unwrap();
                let node = &mut self.nodes[node];
                if !node.is_reachable || node.standing == Standing::Leaving {
                    self.proxy.failed(&dialed, Failure::Unreachable("no answer".into()));
                } else if let Some(id) = self.proxy.connected(&dialed, node.id) {
                    let mut streams = Streams::default();
                    streams.serve_proxy();
                    node.trunk = Some((id, streams));
                }
            }
            Action::HangUp(id) => {
                for node in self
                    .nodes
                    .iter_mut()
                    .filter(|it| it.trunk.as_ref().is_some_and(|it| it.0 == id))
                {
                    (node.trunk, node.sessions) = (None, BTreeMap::new());
                }
            }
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
        }
    }

    fn serve(&mut self, number: usize) -> bool {
        let directory = self.directory(number).encode();
        let Node {
            trunk: Some((id, streams)), is_reachable: true, sessions, asked, standing, ..
        } = &mut self.nodes[number]
        else {
            return false;
        };
        streams.announce(directory);
        let upward = self.proxy.unsent(*id).len().min(self.step);
        streams.receive(&self.proxy.unsent(*id)[..upward]).unwrap();
        self.proxy.note_sent(*id, upward);
        while let Some(stream) = streams.accept() {
            let ticket = Opening::decode(&streams.take_opening(stream)).unwrap().ticket;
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
                streams.stop(*stream, SESSION.to_vec(), [last, std::mem::take(input)].concat());
                streams.close(*stream);
            }
            !stops
        });
        let downward = streams.unsent().len().min(self.step);
        self.proxy.receive(*id, &streams.unsent()[..downward], &mut |_, _| 0);
        streams.note_sent(downward);
        let has_input = sessions.keys().any(|stream| streams.has_input(*stream));
        upward + downward > 0 || has_input || sessions.values().any(|it| it.0.contains(&b'\n'))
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
            world.applications.values().all(|it| !it.is_closed) && world.nodes[0].trunk.is_none()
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
        if let Some((id, _)) = world.nodes[0].trunk.take() {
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
fn a_cut_link_closes_its_clients_and_new_ones_move_back_after_the_repair() {
    let mut world = World::new(&[Standing::Owner, Standing::Copy]);
    let first = world.connect(false, b"");
    world.nodes[0].is_reachable = false;
    world.wait(2000);
    assert!(world.applications[&first].is_closed);
    let second = world.connect(false, b"");
    assert_eq!(world.node_of(second), Some(1));
    world.nodes[0].is_reachable = true;
    world.wait(1500);
    assert_eq!(world.node_of(second), Some(0));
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
fn without_a_node_a_request_waits_for_a_bounded_time() {
    let mut world = World::new(&[Standing::Owner]);
    world.nodes[0].standing = Standing::Leaving;
    world.wait(500);
    let client = world.connect(false, b"a1\n");
    world.wait(5000);
    assert!(!world.applications[&client].is_closed);
    world.wait(1500);
    assert!(world.applications[&client].received.starts_with(b"-CLUSTERDOWN"));
    assert!(world.applications[&client].is_closed && world.ran.is_empty());
}

#[test]
fn a_new_primary_gets_its_share_of_the_clients() {
    let mut world = World::new(&[Standing::Owner, Standing::Relay]);
    world.wait(6000);
    (0..40).for_each(|_| _ = world.connect(false, b""));
    world.nodes[1].standing = Standing::Owner;
    world.wait(1000);
    assert_eq!([0, 1].map(|node| world.nodes[node].sessions.len()), [20, 20]);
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
        let trunk = world.nodes[0].trunk.as_ref().unwrap().0;
        for _ in 0..20 {
            let mut frame = (client + rng.below(3)).to_le_bytes().to_vec();
            frame.extend([rng.below(11), rng.below(5), 0, 0, 0].map(|it| it.to_le_bytes()[0]));
            world.proxy.receive(trunk, &frame, &mut |_, _| 0);
        }
        world.proxy.close(client);
        assert_eq!(world.proxy.held_bytes, 0);
    }
}
