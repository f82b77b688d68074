//! Three shards with a toy store. Each write appends a letter of its own, so a value shows which writes have run, and in which order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use larder_base::Slot;
use larder_cluster::SlotSet;
use larder_forward::trunk::lanes::{Plain, Signal};
use larder_forward::trunk::proxied::Standing;
use larder_forward::trunk::served::Streams;
use larder_forward::trunk::{StreamId, WINDOW_BYTES};
use larder_protocol::{Reply, Value, Version, encode_command, parse};

use super::{SESSION, World};
use crate::{ClientId, TICK_MS};

/// The key of each shard.
const KEYS: [&str; 3] = ["b", "c", "a"];
const SCRIPT: [&str; 12] = [
    "APPEND c 1",
    "APPEND a 2",
    "GET c",
    "APPEND c 3",
    "MGET c a b c",
    "APPEND c 4",
    "APPEND b 5",
    "PING",
    "APPEND c 6",
    "EXISTS a c",
    "APPEND c 7",
    "GET c",
];

/// The broken variants of a lane that meets a request for another shard.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    /// It halts before the replies of the earlier requests are sent.
    HaltsEarly,
    /// It goes on with the later requests for its own keys.
    RunsOn,
}

pub(super) struct Shards {
    values: BTreeMap<String, String>,
    /// The node that owns each third of the slots, and the one that says so.
    owners: [usize; 3],
    announced: [usize; 3],
    flaw: Flaw,
    probed: BTreeSet<StreamId>,
    /// The requests that a home has run for another node.
    second_hops: usize,
}

fn third(slot: Slot) -> usize {
    slot.index() * 3 / Slot::COUNT
}

fn first_request(input: &[u8]) -> Option<(Vec<String>, usize)> {
    let (Value::Array(words), len) = parse(input).unwrap()? else { panic!("no request") };
    let text = |word: &Value| String::from_utf8(word.as_bytes().unwrap().to_vec()).unwrap();
    Some((words.iter().map(text).collect(), len))
}

impl Shards {
    pub(super) fn slots_of(&self, node: usize) -> SlotSet {
        static THIRDS: LazyLock<[SlotSet; 3]> = LazyLock::new(|| {
            [0, 1, 2].map(|at| (0..).map_while(Slot::new).filter(|it| third(*it) == at).collect())
        });
        let own = THIRDS.iter().zip(self.announced).filter(|(_, owner)| *owner == node);
        own.fold(SlotSet::new(), |all, (slots, _)| all.union(slots))
    }

    fn owns(&self, node: usize, words: &[String]) -> bool {
        let keys = &words[1..words.len() - usize::from(words[0] == "APPEND")];
        keys.iter().all(|key| self.owners[third(Slot::of_key(key.as_bytes()))] == node)
    }

    fn run(&mut self, words: &[String], out: &mut Vec<u8>) {
        let mut reply = Reply::new(out, Version::Resp2);
        let number = |count: usize| i64::try_from(count).unwrap();
        match words[0].as_str() {
            "APPEND" => {
                let value = self.values.get_mut(&words[1]).unwrap();
                value.push_str(&words[2]);
                reply.integer(number(value.len()));
            }
            "GET" => reply.bulk(self.values[&words[1]].as_bytes()),
            "MGET" => {
                reply.array(words.len() - 1);
                words[1..].iter().for_each(|key| reply.bulk(self.values[key].as_bytes()));
            }
            "EXISTS" => reply.integer(number(words.len() - 1)),
            _ => reply.bulk(b"PONG"),
        }
    }

    /// Runs a stream's next request, and returns whether the stream goes on.
    pub(super) fn serve(
        &mut self,
        (node, stream): (usize, StreamId),
        streams: &mut Streams,
        (input, output): (&mut Vec<u8>, &mut Vec<u8>),
    ) -> bool {
        self.probed.extend(streams.take_lane_news(stream).0.then_some(stream));
        let request = first_request(input);
        let is_lane = streams.is_lane(stream);
        let refuses = request.as_ref().is_some_and(|it| is_lane && !self.owns(node, &it.0));
        if let Some((words, len)) = request.as_ref().filter(|_| !refuses) {
            input.drain(..len);
            self.second_hops += usize::from(!self.owns(node, words));
            self.run(words, output);
        }
        let is_early = self.flaw == Flaw::HaltsEarly
            && is_lane
            && first_request(input).is_some_and(|it| !self.owns(node, &it.0));
        if !is_early {
            let written = streams.write(stream, output).unwrap_or(0);
            output.drain(..written);
        }
        if is_early || refuses && output.is_empty() {
            while let Some((words, len)) =
                first_request(input).filter(|_| self.flaw == Flaw::RunsOn)
            {
                input.drain(..len);
                if self.owns(node, &words) {
                    self.run(&words, &mut Vec::new());
                }
            }
            streams.signal(stream, Signal::Halt, &[]);
            return false;
        }
        let rests = request.is_none() && output.is_empty() && streams.is_drained(stream);
        if rests && self.probed.remove(&stream) {
            let unrun = &std::mem::take(input);
            let plain = Plain { session: 1, may_split_writes: true, ticket: SESSION, unrun };
            streams.signal(stream, Signal::Plain, &plain.encode());
        }
        true
    }

    /// Whether a stream has more to do without further bytes.
    pub(super) fn has_work(&self, stream: StreamId, input: &[u8]) -> bool {
        self.probed.contains(&stream) || first_request(input).is_some()
    }
}

fn encoded(requests: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for request in requests {
        encode_command(&mut bytes, &Vec::from_iter(request.split(' ')));
    }
    bytes
}

impl World {
    fn store(&mut self) -> &mut Shards {
        self.shards.as_mut().unwrap()
    }

    fn exchange(&mut self, client: ClientId, requests: &[&str]) -> Vec<u8> {
        self.applications.get_mut(&client).unwrap().unsent.extend(encoded(requests));
        while self.turn() {}
        std::mem::take(&mut self.applications.get_mut(&client).unwrap().received)
    }
}

/// A client that uses lanes, with its home on the first node.
fn begin(flaw: Flaw) -> (World, ClientId) {
    let mut world = World::new(&[Standing::Owner; 3]);
    world.shards = Some(Shards {
        values: KEYS.map(|key| (key.to_owned(), String::new())).into(),
        owners: [0, 1, 2],
        announced: [0, 1, 2],
        flaw,
        probed: BTreeSet::new(),
        second_hops: 0,
    });
    world.announce_slots();
    let client = world.connect(false, b"");
    (0..5).for_each(|_| drop(world.exchange(client, &["GET b"])));
    assert_eq!([0, 1, 2].map(|node| world.streams_on(node)), [1, 0, 0]);
    (world, client)
}

/// The client sends the script, at once or byte by byte, and `fault` strikes after so many turns. `None` if all was over before that.
fn play(
    (turns, is_pipelined): (usize, bool),
    flaw: Flaw,
    fault: fn(&mut World),
) -> Option<(World, ClientId)> {
    let (mut world, client) = begin(flaw);
    world.step = 1;
    match is_pipelined {
        true => world.proxy.take_request(client, &encoded(&SCRIPT)),
        false => world.applications.get_mut(&client).unwrap().unsent = encoded(&SCRIPT),
    }
    if !(0..turns).all(|_| world.turn()) {
        return None;
    }
    fault(&mut world);
    world.step = usize::MAX;
    world.wait(TICK_MS);
    Some((world, client))
}

fn after_every_byte(flaw: Flaw, fault: fn(&mut World)) -> impl Iterator<Item = (World, ClientId)> {
    [true, false].into_iter().flat_map(move |is_pipelined| {
        (0..).map_while(move |turns| play((turns, is_pipelined), flaw, fault))
    })
}

/// Whether the client cannot tell the cluster from one server.
fn is_exact((mut world, client): (World, ClientId)) -> bool {
    let values = world.store().values.clone();
    world.store().values.values_mut().for_each(String::clear);
    let mut replies = Vec::new();
    for request in SCRIPT {
        world.store().run(&Vec::from_iter(request.split(' ').map(str::to_owned)), &mut replies);
    }
    values == world.store().values && world.applications[&client].received == replies
}

fn move_slots_unannounced(world: &mut World) {
    world.store().owners[1] = 2;
}

#[test]
fn each_request_takes_one_hop() {
    let (mut world, client) = begin(Flaw::None);
    let replies = world.exchange(client, &["APPEND c 1", "APPEND a 2", "MGET a b c", "EXISTS a c"]);
    assert_eq!(replies, b":1\r\n:1\r\n*3\r\n$1\r\n2\r\n$0\r\n\r\n$1\r\n1\r\n:2\r\n");
    world.exchange(client, &["PING"]);
    world.exchange(client, &["GET a", "GET c"]);
    assert_eq!(world.store().second_hops, 0);
    world.wait(75_000);
    assert_eq!([0, 1, 2].map(|node| world.streams_on(node)), [1, 0, 0], "idle lanes have stayed");
    world.proxy.close(client);
    assert_eq!(world.proxy.held_bytes, 0);
}

#[test]
fn a_halt_after_any_byte_changes_no_reply() {
    let announced: fn(&mut World) = |world| {
        move_slots_unannounced(world);
        world.store().announced = world.store().owners;
        world.announce_slots();
    };
    for fault in [move_slots_unannounced, announced] {
        let outcomes: Vec<bool> = after_every_byte(Flaw::None, fault).map(is_exact).collect();
        assert_eq!(outcomes.iter().position(|is_exact| !is_exact), None);
        assert!(outcomes.len() > 500);
    }
}

#[test]
fn lanes_that_run_a_write_twice_or_out_of_order_are_caught() {
    let outcomes = [Flaw::None, Flaw::HaltsEarly, Flaw::RunsOn].map(|flaw| {
        let (mut world, client) = begin(flaw);
        world.store().announced = [0, 1, 1];
        world.announce_slots();
        world.proxy.take_request(client, &encoded(&SCRIPT));
        world.wait(TICK_MS);
        is_exact((world, client))
    });
    assert_eq!(outcomes, [true, false, false]);
}

#[test]
fn a_break_after_any_byte_repeats_no_write_and_keeps_the_order_of_each_key() {
    let lose_second_node: fn(&mut World) = |world| {
        let (trunk, _) = world.nodes[1].trunks.pop_first().unwrap();
        world.proxy.lose(trunk, "reset");
    };
    let mut errors = BTreeSet::new();
    for (mut world, client) in after_every_byte(Flaw::None, lose_second_node) {
        let values = world.store().values.clone();
        assert!(values.values().all(|it| it.as_bytes().is_sorted_by(|a, b| a < b)), "{values:?}");
        let application = &world.applications[&client];
        let mut received = application.received.as_slice();
        let mut last_write = '0';
        for words in SCRIPT.map(|it| Vec::from_iter(it.split(' '))) {
            let Some((reply, len)) = parse(received).unwrap() else {
                assert!(application.is_closed, "{words:?} has no reply");
                break;
            };
            received = &received[len..];
            let seen = |key: &str| values[key].replace(|letter| letter > last_write, "");
            let bulk = |key: &&str| Value::Bulk(seen(key).into_bytes());
            match (&words[..], reply) {
                (_, Value::Error(text)) => drop(errors.insert(text[..8].to_vec())),
                (["APPEND", key, letter], Value::Integer(len)) => {
                    assert_eq!(values[*key].find(letter).map(|at| at + 1), len.try_into().ok());
                }
                (["GET", key], reply) => assert_eq!(reply, bulk(key)),
                (["MGET", keys @ ..], reply) => {
                    assert_eq!(reply, Value::Array(keys.iter().map(bulk).collect()));
                }
                (_, reply) => {
                    assert!([Value::Integer(2), Value::Bulk("PONG".into())].contains(&reply))
                }
            }
            if let ["APPEND", _, letter] = words[..] {
                last_write = letter.parse().unwrap();
            }
        }
    }
    assert_eq!(errors, [b"TRYAGAIN".to_vec(), b"UNCERTAI".to_vec()].into());
}

#[test]
fn the_reads_of_a_silent_lane_go_home() {
    let (mut world, client) = begin(Flaw::None);
    world.exchange(client, &["APPEND c 1"]);
    world.nodes[1].is_reachable = false;
    assert_eq!(world.exchange(client, &["GET c", "GET a"]), b"");
    world.wait(3000);
    assert_eq!(world.exchange(client, &[]), b"$1\r\n1\r\n$0\r\n\r\n");
}

#[test]
fn a_client_may_write_its_whole_pipeline_before_it_reads() {
    let (mut world, client) = begin(Flaw::None);
    world.proxy.settings.memory_max = 64 << 20;
    world.store().values.insert("c".to_owned(), "x".repeat(100));
    let count = 4 * WINDOW_BYTES / 20;
    world.applications.get_mut(&client).unwrap().is_reading = false;
    world.exchange(client, &vec!["GET c"; count]);
    assert!(world.applications[&client].unsent.is_empty());
    world.applications.get_mut(&client).unwrap().is_reading = true;
    assert_eq!(world.exchange(client, &[]).len(), count * 108);
}
