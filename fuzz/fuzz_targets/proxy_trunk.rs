//! Anything on a proxy's trunk, at either end, and as a ticket: no panic, and no login without the secret.
#![no_main]

use std::collections::BTreeMap;
use std::time::Duration;

use larder_base::address::Address;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_forward::buffer::Buffer;
use larder_forward::ticket::Ticket;
use larder_forward::trunk::proxied::{Directory, Opening, Standing};
use larder_forward::trunk::served::Streams;
use larder_forward::trunk::{Frame, attach};
use larder_proxy::{Proxy, Settings};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    assert!(!Ticket::open(bytes, None, Millis(0)).is_ok_and(|ticket| ticket.user.is_some()));

    let mut streams = Streams::default();
    streams.serve_proxy();
    for piece in bytes.chunks(13) {
        if streams.receive(piece).is_err() {
            break;
        }
        while let Some(id) = streams.accept() {
            drop(Opening::decode(&streams.take_opening(id).0));
            streams.stop(id, Vec::new(), &[([0; 40], piece)], piece.to_vec());
            streams.close(id);
        }
    }

    let seed = Address::new("node", 7000);
    let settings = Settings { seeds: vec![seed.clone()], zone: String::new(), memory_max: 1000 };
    let mut proxy = Proxy::new(settings, BTreeMap::new(), Millis(0));
    let node = NodeId::random(&mut Rng::new(1));
    let trunk = proxy.connected(&seed, node, Duration::from_millis(10)).expect("it is the first");
    let directory = Directory {
        standing: Standing::Owner,
        zone: String::new(),
        shard: None,
        members: vec![],
        run: Some(1),
        dial_round: 0,
        slots: None,
    };
    let mut greeting = Buffer::default();
    attach(&directory.encode(), &mut greeting);
    Frame::Directory.encode(0, &mut greeting);
    proxy.receive(trunk, greeting.bytes(), &mut |_, _| 0);
    let clients =
        [false, true].map(|is_reader| proxy.accept(Opening { is_reader, ..Opening::default() }));
    proxy.receive(trunk, bytes, &mut |_, piece| piece.len() / 2);
    proxy.tick();
    clients.into_iter().for_each(|client| proxy.close(client));
});
