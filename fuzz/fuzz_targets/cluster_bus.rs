//! Frames of the cluster bus from known and unknown senders: no panic, no more held than came, the same frames for any split,
//! and what was read is read again from its own encoding. A core that gets them goes on.
#![no_main]

use std::net::{IpAddr, Ipv4Addr};

use larder_base::time::Millis;
use larder_cluster::bus::{
    self, Address, Body, Decoded, ExtensionSet, Extensions, FrameReader, Gossip, Header, Kind,
    Message, SenderState, flags,
};
use larder_cluster::membership::{Core, Event, LinkId, Settings, Start};
use larder_cluster::{NodeId, SlotSet};
use libfuzzer_sys::fuzz_target;

const ME: &str = "07c37dfeb235213a872192d90877d0cd55635b91";
const PEER: &str = "67ed2db8d677e59ec4a4cefb06858cf2a1a89fa1";

/// One message of each kind, from the node that the core knows.
fn messages() -> Vec<Vec<u8>> {
    let id = |text: &str| NodeId::parse(text.as_bytes()).unwrap();
    let slots = SlotSet::from_bitmap(&[1; SlotSet::BYTES]).unwrap();
    let header = Header {
        roster: Default::default(),
        settings: Default::default(),
        current_epoch: 3,
        config_epoch: 2,
        offset: 1,
        sender: id(PEER),
        slots: slots.clone(),
        replica_of: None,
        ip: String::new(),
        port: 1,
        other_port: 0,
        bus_port: 10_001,
        flags: flags::PRIMARY,
        cluster_down: false,
        paused: false,
        force_vote: false,
        reads_extensions: true,
        reads_short: true,
        release: None,
        status: 0,
    };
    let about = |node: &str| Gossip {
        id: id(node),
        ping_sent_secs: 1,
        pong_received_secs: 1,
        ip: Address::new("127.0.0.3").unwrap(),
        port: 1,
        bus_port: 2,
        flags: flags::REPLICA | flags::PFAIL,
        other_port: 0,
    };
    let third = "c7d5b1a8a3a7a1a3c9a6b2f2bb4d1b1f0a1c2d3e";
    let heartbeat = |kind| Body::Heartbeat {
        kind,
        gossip: vec![about(third), about(ME)],
        extensions: Extensions {
            hostname: "one.example".to_owned(),
            forgotten: vec![(id(third), 60)],
            shard_id: Some(id(PEER)),
            services: Some(bus::ServiceNotice { serves_copy: true, ..Default::default() }),
            upkeep: Some(bus::UpkeepNotice { seeks_shard: true, ..Default::default() }),
            failover: Some(bus::FailoverNotice { can_vote: true, ..Default::default() }),
            removed: vec![id(third)],
            ..Extensions::default()
        },
    };
    let bodies = [
        heartbeat(Kind::Ping),
        heartbeat(Kind::Pong),
        Body::Fail(id(third)),
        Body::Update { owner: id(third), config_epoch: 9, slots },
        Body::VoteRequest,
        Body::ManualFailover,
        Body::Publish {
            channel: b"news".to_vec(),
            message: vec![0; 9],
            sharded: true,
            number: None,
        },
    ];
    let frame = |body| bus::encode(&Message { header: header.clone(), body }, ExtensionSet::Larder);
    let mut frames: Vec<Vec<u8>> = bodies.into_iter().map(frame).collect();
    // The first choice also holds a short heartbeat, and a handshake with a seed.
    let short = bus::shorten(&frames[0]).expect("it is a heartbeat");
    frames[0].extend(short);
    let proof = bus::Introduction::Proof { nonce: [1; 32], tag: [2; 32] };
    frames[0].extend([bus::Introduction::Hello.encode(), proof.encode()].concat());
    frames
}

/// The messages that `which` names by its bits, with some bytes changed: a place and a value for each. No fuzzer guesses a header.
fn changed(which: u8, changes: &[u8]) -> Vec<u8> {
    let chosen = messages().into_iter().enumerate().filter(|(bit, _)| which >> bit & 1 == 1);
    let mut bytes: Vec<u8> = chosen.flat_map(|(_, frame)| frame).collect();
    for [high, low, value] in changes.as_chunks::<3>().0 {
        let at = usize::from(u16::from_be_bytes([*high, *low])) % bytes.len().max(1);
        bytes.get_mut(at).into_iter().for_each(|byte| *byte = *value);
    }
    bytes
}

fn frames(bytes: &[u8], size: usize, sender: SenderState) -> (Vec<Vec<u8>>, bool) {
    let (mut reader, mut frames) = (FrameReader::default(), Vec::new());
    for piece in bytes.chunks(size) {
        reader.push(piece.to_vec());
        loop {
            match reader.next(sender) {
                Ok(Some(frame)) => frames.push(frame.to_vec()),
                Ok(None) => break,
                Err(_) => return (frames, false),
            }
        }
        assert!(reader.pending() <= bytes.len());
    }
    (frames, true)
}

/// A link that is not rejected loses no byte.
fn screen(bytes: &[u8], size: usize) {
    let mut screen = bus::Screen::default();
    let mut passed: Vec<u8> =
        bytes.chunks(size).flat_map(|it| screen.pass(it.to_vec()).0).collect();
    if !screen.is_rejected() {
        passed.extend(screen.held());
        assert_eq!(passed, bytes);
    }
}

/// A core that knows one peer, and gets the bytes on an inbound link.
fn drive(bytes: &[u8], size: usize) {
    let nodes_conf = format!(
        "{ME} 127.0.0.1:1@10001 myself,master - 0 0 1 connected 0-9\n\
         {PEER} 127.0.0.2:1@10001 master - 0 0 2 connected 10-19\n\
         vars currentEpoch 2 lastVoteEpoch 0 writtenBy 0.7\n"
    );
    let start = Start { nodes_conf: Some(nodes_conf), seed: 1, ..Start::default() };
    let mut settings = Settings::default();
    settings.upkeep.secret = bus::ClusterSecret::new("secret");
    let Ok(mut core) = Core::new(settings, start, Millis(0)) else { return };
    let link = LinkId::Inbound(1);
    let local = IpAddr::V4(Ipv4Addr::LOCALHOST);
    core.handle(Millis(1), Event::Accepted { link, peer: local, local });
    for (piece, now) in bytes.chunks(size).zip(2..) {
        core.handle(Millis(now), Event::Received { link, bytes: piece.to_vec() });
        core.handle(Millis(now), Event::Tick);
        while core.poll().is_some() {}
    }
    // What it remembers can be read at its next start.
    core.handle(Millis(5000), Event::Tick);
}

fuzz_target!(|input: &[u8]| {
    let [size, which, bytes @ ..] = input else { return };
    // Lengths are the hardest part to guess: the first frame gets the right one.
    let mut bytes = if *which < 128 { changed(*which, bytes) } else { bytes.to_vec() };
    if let (Ok(len), Some(field)) = (u32::try_from(bytes.len()), bytes.get_mut(4..8)) {
        if field == [0; 4] {
            field.copy_from_slice(&len.to_be_bytes());
        }
    }
    for sender in [SenderState::Unknown, SenderState::Member] {
        let whole = frames(&bytes, bytes.len().max(1), sender);
        assert_eq!(frames(&bytes, usize::from(*size) + 1, sender), whole);
        for frame in whole.0 {
            if let Ok(Decoded::Full(message)) = bus::decode(&frame) {
                let again = bus::encode(&message, ExtensionSet::Larder);
                assert_eq!(bus::decode(&again), Ok(Decoded::Full(message)));
            }
        }
    }
    screen(&bytes, usize::from(*size) + 1);
    drive(&bytes, usize::from(*size) * 64 + 512);
});
