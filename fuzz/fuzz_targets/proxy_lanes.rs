//! Any requests from a client that uses lanes, and any replies on them: no panic.
#![no_main]

use std::collections::BTreeMap;
use std::time::Duration;

use larder_base::Slot;
use larder_base::address::Address;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_forward::trunk::lanes::{Plain, Signal};
use larder_forward::trunk::proxied::{Directory, Member, Opening, Standing};
use larder_forward::trunk::served::Streams;
use larder_proxy::{Proxy, Settings};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let rng = &mut Rng::new(1);
    let members = ["one", "two"].map(|host| Member {
        id: NodeId::random(rng),
        address: Address::new(host, 7000),
        is_failed: false,
    });
    let seeds = members.iter().map(|it| it.address.clone()).collect();
    let settings = Settings { seeds, zone: String::new(), memory_max: 1 << 20 };
    let mut proxy = Proxy::new(settings, BTreeMap::new(), Millis(0));
    let mut nodes = [0, 1].map(|at| {
        let Member { id, address, .. } = &members[at];
        let slots = (0..).map_while(Slot::new).filter(|it| it.index() * 2 / Slot::COUNT == at);
        let directory = Directory {
            standing: Standing::Owner,
            zone: String::new(),
            shard: Some(*id),
            members: members.to_vec(),
            run: Some(1),
            dial_round: 0,
            slots: Some(slots.collect()),
        };
        let mut streams = Streams::default();
        streams.serve_proxy();
        streams.announce(directory.encode());
        (proxy.connected(address, *id, Duration::ZERO).expect("it is new"), streams, Vec::new())
    });
    let client = proxy.accept(Opening::default());
    // The first byte of a piece says whether it is a request, or which streams get it as a reply or end.
    let opening = std::iter::repeat_n(&b"\0PING\r\n"[..], 8);
    for piece in opening.chain(bytes.split(|byte| *byte == 0xff)) {
        let Some((&kind, text)) = piece.split_first() else { continue };
        if kind % 2 == 0 && (1..=proxy.room(client)).contains(&text.len()) {
            proxy.take_request(client, text);
        }
        for (at, (trunk, streams, open)) in (0..).zip(&mut nodes) {
            let sent = proxy.unsent(*trunk).len();
            streams.receive(proxy.unsent(*trunk)).expect("the proxy keeps the rules");
            proxy.note_sent(*trunk, sent);
            open.extend(std::iter::from_fn(|| streams.accept()));
            for &id in &*open {
                if streams.take_lane_news(id).0 {
                    let plain =
                        Plain { session: 1, may_split_writes: true, ticket: b"", unrun: b"" };
                    streams.signal(id, Signal::Plain, &plain.encode());
                }
                match (kind % 8, kind / 8 % 4 == 2 * at + u8::from(streams.is_lane(id))) {
                    (1 | 3, true) => drop(streams.write(id, text)),
                    (5, true) => streams.signal(id, Signal::Halt, &[]),
                    (7, true) => streams.close(id),
                    _ => {}
                }
            }
            let count = streams.unsent().len();
            proxy.receive(*trunk, streams.unsent(), &mut |_, _| 0);
            streams.note_sent(count);
        }
        proxy.note_written(client, proxy.output(client).len());
    }
    proxy.close(client);
});
