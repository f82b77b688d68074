//! Property tests: a client's queue and its links against nodes that redirect, refuse and lose connections at random.

#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a test stops where it is surprised"
)]

mod one_shard_tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use larder_base::Slot;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_commands::Args;
use larder_protocol::{Value, Version, parse};
use proptest::prelude::*;

use crate::frame::{array, error};
use crate::join::{Joined, Plan};
use crate::line::{Caller, Line};
use crate::link::{Event, Link, LinkError, Login, Profile};
use crate::part::{LinkId, Part};
use crate::plan::{Options, Planner, Scripts};
use crate::queue::{Choice, Directory, Lost, Network, Queue, Sending, Transport};
use crate::request::Request;
use crate::topology::Topology;
use crate::trunk::Unblock;

const KEYS: [&str; 5] = ["{a}1", "{a}2", "{a}3", "b", "c"];
const PATIENCE_MS: i64 = 1_000_000;

fn node(at: usize) -> NodeId {
    NodeId::random(&mut Rng::new(at as u64))
}

fn bulk(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    Value::Bulk(text.to_vec()).encode(&mut out);
    out
}

/// Node `n` listens on port `n`.
struct Ports;

impl Scripts for Ports {
    fn source(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

impl Directory for Ports {
    fn node_at(&self, _: &[u8], port: u16) -> Option<NodeId> {
        Some(node(port.into()))
    }
}

fn plan_of(line: &str, topology: &Topology) -> Plan {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let command = larder_commands::families().find(|row| row.name.as_bytes() == words[0]).unwrap();
    let planner = Planner {
        topology,
        options: Options::default(),
        scripts: &Ports,
        version: Version::Resp2,
        is_limited: false,
        is_unsharded: false,
        caching: None,
        random: 0,
    };
    planner.request(&Request::new(command, Args::new(&words), false)).unwrap()
}

fn ready_link(at: usize) -> Link {
    let mut link = Link::new(node(at), &Login::default(), &Profile::default(), Millis(0));
    link.note_sent(link.unsent().len());
    link.receive(b"*0\r\n", Millis(0), &mut |event| assert_eq!(event, Event::Ready)).unwrap();
    link
}

/// A link, and the bytes that its node has answered.
struct Wire {
    id: LinkId,
    link: Link,
    replies: VecDeque<u8>,
}

/// Three nodes over one set of data. Each value is the number of the request that wrote it.
struct World {
    rng: Rng,
    wires: Vec<Wire>,
    owners: BTreeMap<Slot, usize>,
    /// The owners as the entry node knows them.
    believed: BTreeMap<Slot, usize>,
    /// The values that each key was given, in order.
    history: BTreeMap<Vec<u8>, Vec<usize>>,
    is_faulty: bool,
    always_closes: bool,
    /// The keys of the requests that got TRYAGAIN on each link. They stay apart for as long as that link is busy.
    split: BTreeMap<LinkId, Vec<BTreeSet<Vec<u8>>>>,
    now: Millis,
}

impl Network for World {
    fn choose(&mut self, part: &Part, redirect: Option<NodeId>) -> Choice {
        let target = redirect.unwrap_or_else(|| node(self.believed[&part.slot().unwrap()]));
        let wire = &self.wires[(0..3).find(|at| node(*at) == target).unwrap()];
        match self.rng.below(20) {
            0 => Choice::Later,
            1 => Choice::Unreachable,
            2 => Choice::Connecting { is_slow: false },
            _ => Choice::Link(wire.id, target),
        }
    }

    fn send(&mut self, link: LinkId, Sending { ticket, part, asks, .. }: Sending<'_>) -> Transport {
        let wire = self.wires.iter_mut().find(|wire| wire.id == link).unwrap();
        if !wire.link.is_busy() {
            self.split.remove(&link);
        }
        wire.link.send((0, ticket), part, asks, self.now);
        wire.link.transport()
    }

    fn unblock(&mut self, _: LinkId, _: Unblock) {
        unreachable!("no request blocks");
    }

    fn is_hopeless(&self, _: Slot) -> bool {
        false
    }
}

impl World {
    fn new(seed: u64, is_faulty: bool) -> World {
        let wire =
            |at| Wire { id: LinkId(at as u64), link: ready_link(at), replies: VecDeque::new() };
        let owners: BTreeMap<_, _> =
            KEYS.iter().map(|key| (Slot::of_key(key.as_bytes()), 0)).collect();
        let (rng, wires, believed) = (Rng::new(seed), (0..3).map(wire).collect(), owners.clone());
        World {
            rng,
            wires,
            owners,
            believed,
            history: BTreeMap::new(),
            is_faulty,
            always_closes: seed.is_multiple_of(3),
            split: BTreeMap::new(),
            now: Millis(0),
        }
    }

    /// A node runs or refuses its next request.
    fn serve(&mut self, at: usize) {
        let Some((Value::Array(words), len)) = parse(self.wires[at].link.unsent()).unwrap() else {
            return;
        };
        self.wires[at].link.note_sent(len);
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes().unwrap()).collect();
        let (slot, writes) = (Slot::of_key(words[1]), words[0] == b"mset");
        let keys: BTreeSet<_> =
            words[1..].iter().step_by(1 + usize::from(writes)).map(|key| key.to_vec()).collect();
        let split = self.split.entry(self.wires[at].id).or_default();
        let reply = match self.rng.below(8) {
            _ if self.owners[&slot] != at => {
                error(&format!("MOVED {} :{}", slot.get(), self.owners[&slot]))
            }
            draw if draw == 0 && keys.len() > 1 || split.iter().any(|it| it.is_subset(&keys)) => {
                split.push(keys);
                error("TRYAGAIN Multiple keys request during rehashing of slot")
            }
            1 if self.is_faulty => error("CLUSTERDOWN The cluster is down"),
            _ if writes => {
                for pair in words[1..].chunks(2) {
                    let number = std::str::from_utf8(pair[1]).unwrap().parse().unwrap();
                    self.history.entry(pair[0].to_vec()).or_default().push(number);
                }
                b"+OK\r\n".to_vec()
            }
            _ => {
                let last = |key: &&[u8]| self.history.get(*key).map_or(0, |all| all[all.len() - 1]);
                array(
                    &words[1..]
                        .iter()
                        .map(|key| bulk(last(key).to_string().as_bytes()))
                        .collect::<Vec<_>>(),
                )
            }
        };
        self.wires[at].replies.extend(reply);
    }

    /// One random event. Returns true if the client must be closed.
    fn step(&mut self, queue: &mut Queue, out: &mut Vec<u8>) -> bool {
        self.now = self.now.saturating_add(5);
        let (at, clock) = (self.rng.below_usize(3), (self.now, PATIENCE_MS));
        match self.rng.below(100) {
            // Without faults a slot only moves on. One that came back at once could let a later request overtake.
            0..2 => {
                let owner = self.owners.values_mut().nth(at).unwrap();
                *owner = if self.is_faulty { (*owner + 1) % 3 } else { (*owner + 1).min(2) };
            }
            2..4 => self.believed = self.owners.clone(),
            4 if self.is_faulty => {
                let id = LinkId(self.wires[at].id.0 + 3);
                let fresh = Wire { id, link: ready_link(at), replies: VecDeque::new() };
                let lost = std::mem::replace(&mut self.wires[at], fresh).link.into_unanswered();
                let lost =
                    lost.map(|(_, ticket)| queue.lose(ticket, out, clock, self.always_closes));
                return lost.filter(|lost| *lost == Lost::CutOff).count() > 0;
            }
            4..25 => _ = queue.advance(self, clock.0),
            25..65 => self.serve(at),
            _ => {
                let Wire { link, replies, .. } = &mut self.wires[at];
                let bytes: Vec<u8> =
                    replies.drain(..self.rng.below_usize(replies.len() + 1)).collect();
                let report = &mut |event: Event<'_>| match event {
                    Event::Reply(_, ticket, reply) => {
                        queue.answer(ticket, reply, &Ports, clock);
                    }
                    other => unreachable!("{other:?}"),
                };
                link.receive(&bytes, clock.0, report).unwrap();
            }
        }
        false
    }
}

/// Whether a request writes, and its keys. One without keys is answered by the entry node.
type Wanted = (bool, BTreeSet<usize>);

/// Plays requests, which are numbered from 1. Returns their replies, and whether the client was closed.
fn play(world: &mut World, requests: &[Wanted]) -> (Vec<Value>, bool) {
    let (mut queue, mut out, mut sent) = (Queue::default(), Vec::new(), Vec::new());
    let (topology, deadline) = (Topology::default(), Millis(PATIENCE_MS));
    let line = Arc::new(Line::default());
    queue.share_line(&line, Caller { worker: 0, token: 0, reads_pass: false });
    let (mut next, mut is_closed) = (0, false);
    while !queue.is_empty() || next < requests.len() && !is_closed {
        if let Some((writes, keys)) = requests.get(next).filter(|_| !is_closed && !queue.is_full())
        {
            next += 1;
            let word = |key: &usize| {
                if *writes { format!(" {} {next}", KEYS[*key]) } else { format!(" {}", KEYS[*key]) }
            };
            let line = if *writes { "mset" } else { "mget" }.to_owned()
                + &keys.iter().map(word).collect::<String>();
            match keys.is_empty() {
                true => out.extend(format!(":{next}\r\n").bytes()),
                false => queue.push(plan_of(&line, &topology), true, &mut out, deadline),
            }
        }
        is_closed |= world.step(&mut queue, &mut out);
        queue.release(&mut out, &topology, deadline, &mut |reply, out| out.extend(reply));
        sent.extend(out.drain(..world.rng.below_usize(out.len() + 1)));
        queue.note_output(out.len());
        assert!(world.now < deadline, "the queue is stuck");
    }
    assert_eq!(queue.backlog(), 0);
    assert!(line.is_empty());
    sent.append(&mut out);
    let mut replies = Vec::new();
    while let Some((reply, len)) = parse(&sent).unwrap() {
        replies.push(reply);
        sent.drain(..len);
    }
    (replies, is_closed)
}

proptest! {
    #[test]
    fn requests_run_once_and_in_order_or_fail_openly(
        seed: u64,
        is_faulty: bool,
        requests in proptest::collection::vec((any::<bool>(), proptest::collection::btree_set(0..5usize, 0..4)), 1..40),
    ) {
        let mut world = World::new(seed, is_faulty);
        let (replies, is_closed) = play(&mut world, &requests);
        prop_assert_eq!(replies.len() < requests.len(), is_closed);
        prop_assert!(is_faulty || !is_closed && !replies.iter().any(Value::is_error));
        for numbers in world.history.values() {
            prop_assert!(numbers.is_sorted_by(|a, b| a < b), "repeated or out of order: {numbers:?}");
        }
        let history = |key: &usize| world.history.get(KEYS[*key].as_bytes()).cloned().unwrap_or_default();
        for (((writes, keys), reply), number) in requests.iter().zip(&replies).zip(1usize..) {
            let has_run = |key: &usize| history(key).contains(&number);
            let seen = |key: &usize| history(key).into_iter().rfind(|other| *other < number).unwrap_or(0);
            match reply {
                _ if keys.is_empty() => prop_assert_eq!(reply, &Value::Integer(number.try_into().unwrap())),
                Value::Error(text) if text.starts_with(b"UNCERTAIN") => prop_assert!(*writes && !world.always_closes),
                Value::Error(text) => prop_assert!(!keys.iter().all(has_run) && !text.ends_with(b"forward-timeout")),
                _ if *writes => prop_assert!(keys.iter().all(has_run)),
                _ => {
                    let values = keys.iter().map(|key| Value::Bulk(seen(key).to_string().into()));
                    prop_assert_eq!(reply, &Value::Array(values.collect()));
                }
            }
        }
    }

    #[test]
    fn any_bytes_end_in_replies_or_an_error(
        bytes in proptest::collection::vec(proptest::sample::select(&b"\r\n\r\n$*%|>-+:019"[..]), 0..40),
        cut in 0..40usize,
    ) {
        let outcome = |pieces: &[&[u8]]| {
            let mut link = Link::new(node(0), &Login::default(), &Profile::default(), Millis(0));
            let mut events = Vec::new();
            let report = &mut |event: Event<'_>| events.push(format!("{event:?}"));
            (pieces.iter().try_for_each(|piece| link.receive(piece, Millis(0), report)), events)
        };
        let (head, tail) = bytes.split_at(cut.min(bytes.len()));
        prop_assert_eq!(outcome(&[head, tail]), outcome(&[&bytes]));
    }

    #[test]
    fn a_scan_visits_each_run_of_slots_on_its_owner(ends in proptest::collection::btree_set(0..16383u16, 0..6)) {
        let slots = ends.iter().chain(&[16383]).map(|end| Slot::new(*end).unwrap());
        let runs: Vec<_> = slots.zip(0..).map(|(end, at)| (end, Some(node(at % 2)))).collect();
        let topology = Topology { runs, ..Topology::default() };
        let keys: Vec<Vec<u8>> = (0..50).map(|n| format!("key{n}").into()).collect();
        let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
        loop {
            let plan = plan_of(&format!("scan {cursor}"), &topology);
            let first = plan.parts[0].slot().unwrap();
            let owner = |slot| topology.runs.iter().find(|(end, _)| *end >= slot).unwrap().1;
            let is_left = |key: &&Vec<u8>| Slot::of_key(key) >= first && owner(Slot::of_key(key)) == owner(first);
            let reply = array(&[bulk(b"0"), array(&keys.iter().filter(is_left).map(|key| bulk(key)).collect::<Vec<_>>())]);
            let Joined::Reply(reply) = plan.join.of(&[&reply], owner(first), &topology) else { unreachable!() };
            let Some((Value::Array(parts), _)) = parse(&reply).unwrap() else { unreachable!() };
            let [Value::Bulk(next), Value::Array(more)] = &parts[..] else { unreachable!() };
            found.extend(more.iter().map(|key| key.as_bytes().unwrap().to_vec()));
            cursor = String::from_utf8(next.clone()).unwrap();
            if cursor == "0" {
                break;
            }
        }
        prop_assert_eq!(found.len(), keys.len());
        prop_assert_eq!(BTreeSet::from_iter(found), BTreeSet::from_iter(keys));
    }
}

#[test]
fn an_owner_ends_a_scan_before_the_first_slot_that_it_does_not_serve() {
    // The key `b` is in slot 3300, and `c` in 7365.
    let reply = array(&[bulk(b"0"), array(&[bulk(b"b"), bulk(b"c")])]);
    let bounded =
        |cursor: &[u8]| crate::scan::bounded(&reply, cursor, &|slot| slot.get() != 5000).unwrap();
    assert_eq!(bounded(b"0"), array(&[bulk(b"5000"), array(&[bulk(b"b")])]));
    assert!(bounded(b"5000").starts_with(b"-TRYAGAIN"));
}

#[test]
fn a_node_that_is_loading_has_not_refused_the_login() {
    let login = Login { user: b"link".to_vec(), password: b"secret".to_vec() };
    let mut link = Link::new(node(0), &login, &Profile::default(), Millis(0));
    let ended = link.receive(b"-LOADING It waits\r\n", Millis(0), &mut |_| unreachable!());
    assert!(matches!(ended, Err(LinkError::Loading(text)) if text == "LOADING It waits"));
    assert!(!link.is_ready());
}

#[test]
fn a_refused_login_names_its_cure_and_not_the_password() {
    let login = Login { user: b"link".to_vec(), password: b"secret".to_vec() };
    let mut link = Link::new(node(0), &login, &Profile::default(), Millis(0));
    let refused = link.receive(b"-WRONGPASS invalid\r\n", Millis(0), &mut |_| unreachable!());
    let Err(LinkError::Refused(text)) = refused else { unreachable!() };
    assert!(text.contains("masterauth") && !text.contains("secret") && !link.is_ready(), "{text}");
}
