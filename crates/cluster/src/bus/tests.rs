//! Frames are read back as they were written, and damaged ones are refused.

use larder_base::{Rng, Slot};
use proptest::prelude::*;

use super::*;

pub(super) fn header() -> Header {
    Header {
        settings: [7; 13],
        roster: Stamp { founding: 3, number: 4, is_active: true },
        current_epoch: 7,
        config_epoch: 3,
        offset: 1 << 40,
        sender: NodeId::random(&mut Rng::new(1)),
        slots: [0, 9, 16_383].into_iter().filter_map(Slot::new).collect(),
        replica_of: None,
        ip: "10.0.0.1".to_owned(),
        port: 6379,
        other_port: 6380,
        bus_port: 16_379,
        flags: flags::PRIMARY | flags::NOFAILOVER,
        cluster_down: true,
        paused: true,
        force_vote: false,
        reads_extensions: true,
        reads_short: true,
        release: Some(Release::CURRENT),
        status: status::PRESENT | status::ENDING,
    }
}

fn heartbeat() -> Body {
    let id = |seed| NodeId::random(&mut Rng::new(seed));
    let gossip = (2..5).map(|seed| Gossip {
        id: id(seed),
        ping_sent_secs: 1,
        pong_received_secs: 2,
        ip: Address::new("::1").unwrap(),
        port: 1,
        bus_port: 2,
        flags: flags::REPLICA | flags::PFAIL,
        other_port: 3,
    });
    let extensions = Extensions {
        hostname: "node-1.example".to_owned(),
        nodename: "first".to_owned(),
        client_ipv4: "192.0.2.1".to_owned(),
        client_ipv6: "2001:db8::1".to_owned(),
        client_port: 7000,
        client_tls_port: 7001,
        zone: "zone-a".to_owned(),
        machine: "rack-1".to_owned(),
        forgotten: vec![(id(8), 60)],
        shard_id: Some(id(9)),
        services: Some(ServiceNotice { serves_copy: true, ..ServiceNotice::default() }),
        upkeep: Some(UpkeepNotice {
            balances: true,
            busy: false,
            seeks_shard: true,
            barrier: Some(300),
            invites: Some(id(10)),
        }),
        failover: Some(FailoverNotice { can_vote: true, ..FailoverNotice::default() }),
        removed: vec![id(8)],
    };
    Body::Heartbeat { kind: Kind::Meet, gossip: gossip.collect(), extensions }
}

fn bodies() -> Vec<Body> {
    vec![
        heartbeat(),
        Body::Fail(header().sender),
        Body::Publish {
            channel: b"news".to_vec(),
            message: vec![0; 300],
            sharded: false,
            number: None,
        },
        Body::Publish { channel: Vec::new(), message: Vec::new(), sharded: true, number: None },
        Body::VoteRequest,
        Body::Vote,
        Body::Update { owner: header().sender, config_epoch: 9, slots: SlotSet::all() },
        Body::ManualFailover,
        Body::Other(700),
    ]
}

#[test]
fn every_message_is_read_back() {
    for body in bodies() {
        let message = Message { header: header(), body };
        let frame = encode(&message, ExtensionSet::Larder);
        assert_eq!(decode(&frame), Ok(Decoded::Full(message)));
        for cut in [1, 8, 100] {
            assert_eq!(decode(&frame[..frame.len() - cut]), Err(Malformed));
        }
    }
}

#[test]
fn frames_have_the_lengths_of_the_real_servers() {
    let len = |body| encode(&Message { header: header(), body }, ExtensionSet::Hostname).len();
    assert_eq!(len(Body::VoteRequest), 2256);
    assert_eq!(len(Body::Fail(header().sender)), 2296);
    assert_eq!(len(bodies().swap_remove(6)), 2256 + 2096);
    // Three gossip entries, and a host name of 14 bytes with its NUL and head.
    assert_eq!(len(heartbeat()), 2256 + 3 * 104 + 24);
}

#[test]
fn a_light_message_is_read_back() {
    let frame = encode_light_publish(b"news", b"hello", true, None);
    assert_eq!(frame.len(), 16 + 8 + 9);
    let body = Body::Publish {
        channel: b"news".to_vec(),
        message: b"hello".to_vec(),
        sharded: true,
        number: None,
    };
    assert_eq!(decode(&frame), Ok(Decoded::Light(body)));
    let numbered = Body::Publish {
        channel: b"a".to_vec(),
        message: Vec::new(),
        sharded: false,
        number: Some(7),
    };
    assert_eq!(
        decode(&encode_light_publish(b"a", b"", false, Some(7))),
        Ok(Decoded::Light(numbered))
    );
    let count = Body::MessageCount { base: 3, last: 7 };
    assert_eq!(decode(&encode_message_count(3, 7)), Ok(Decoded::Light(count)));
}

#[test]
fn the_secret_of_redis_8_is_no_address() {
    let empty = Extensions::default();
    let body = Body::Heartbeat { kind: Kind::Ping, gossip: Vec::new(), extensions: empty };
    let mut frame = encode(&Message { header: header(), body: body.clone() }, ExtensionSet::Larder);
    frame.extend([0, 0, 0, 48, 0, 4, 0, 0]);
    frame.extend([b'x'; 40]);
    let len = u32::try_from(frame.len()).unwrap();
    frame[4..8].copy_from_slice(&len.to_be_bytes());
    frame[2215] = 1;
    assert_eq!(decode(&frame), Ok(Decoded::Full(Message { header: header(), body })));
}

#[test]
fn an_unknown_sender_is_read_only_as_far_as_it_sends_heartbeats() {
    let frames = |sender| {
        let mut reader = FrameReader::default();
        let (mut read, mut held) = (0, 0);
        for body in bodies() {
            let frame = encode(&Message { header: header(), body }, ExtensionSet::Larder);
            for piece in frame.chunks(1000) {
                reader.push(piece.to_vec());
                read += usize::from(reader.next(sender).unwrap().is_some());
                held = held.max(reader.pending());
            }
        }
        (read, held)
    };
    let heartbeat = encode(&Message { header: header(), body: heartbeat() }, ExtensionSet::Larder);
    let (read, held) = frames(SenderState::Unknown);
    assert_eq!(read, 4, "a heartbeat and three frames of a header alone");
    assert!(held < heartbeat.len());
    assert_eq!(frames(SenderState::Member).0, bodies().len());
}

#[test]
fn absurd_lengths_and_other_protocols_are_refused() {
    for sender in [SenderState::Unknown, SenderState::Member] {
        let mut reader = FrameReader::default();
        reader.push(b"RCmb\xff\xff\xff\xff\0\x01\0\0\0\0\0\0".to_vec());
        assert_eq!(reader.next(sender), Err(BadStream::Length));
        reader = FrameReader::default();
        reader.push(b"GET /".to_vec());
        assert_eq!(reader.next(sender), Err(BadStream::Signature));
    }
}

#[test]
fn only_heartbeats_have_a_short_form_and_strangers_may_send_it() {
    for body in bodies() {
        let is_heartbeat = matches!(body, Body::Heartbeat { .. });
        let message = Message { header: header(), body };
        let frame = encode(&message, ExtensionSet::Larder);
        assert_eq!(shorten(&frame).is_some(), is_heartbeat);
        let Some(short) = shorten(&frame) else { continue };
        assert!(short.len() < frame.len() / 3, "{} bytes", short.len());
        assert_eq!(full_len(&short), frame.len());
        assert_eq!(shorten(&short), None);
        let mut reader = FrameReader::default();
        reader.push(short);
        let read = reader.next(SenderState::Unknown).unwrap().unwrap();
        assert_eq!(decode(read), Ok(Decoded::Full(message)));
    }
}

proptest! {
    #[test]
    fn a_short_heartbeat_keeps_any_slots_and_survives_damage(
        slots in proptest::collection::vec(0u16..16_384, 0..3000),
        damage in any::<(proptest::sample::Index, u8)>(),
    ) {
        let slots = slots.into_iter().filter_map(Slot::new).collect();
        let message = Message { header: Header { slots, ..header() }, body: heartbeat() };
        let frame = encode(&message, ExtensionSet::Larder);
        let mut short = shorten(&frame).unwrap_or(frame);
        prop_assert_eq!(decode(&short), Ok(Decoded::Full(message)));
        *damage.0.get_mut(&mut short) = damage.1;
        if let Ok(Decoded::Full(read)) = decode(&short) {
            let again = encode(&read, ExtensionSet::Larder);
            prop_assert_eq!(decode(&again), Ok(Decoded::Full(read)));
        }
    }

    #[test]
    fn any_split_gives_the_same_frames(cuts in proptest::collection::vec(1usize..5000, 1..20)) {
        let frames: Vec<Vec<u8>> = bodies()
            .into_iter()
            .map(|body| encode(&Message { header: header(), body }, ExtensionSet::Larder))
            .collect();
        let stream = frames.concat();
        let (mut reader, mut read, mut rest) = (FrameReader::default(), Vec::new(), &stream[..]);
        for cut in cuts.iter().cycle() {
            if rest.is_empty() { break; }
            let (piece, behind) = rest.split_at(rest.len().min(*cut));
            reader.push(piece.to_vec());
            rest = behind;
            while let Some(frame) = reader.next(SenderState::Member).unwrap() {
                read.push(frame.to_vec());
            }
        }
        prop_assert_eq!(read, frames);
        prop_assert_eq!(reader.pending(), 0);
    }

    #[test]
    fn damaged_frames_never_panic(at in 0usize..3000, byte: u8, which in 0usize..9) {
        let mut frame = encode(&Message { header: header(), body: bodies().swap_remove(which) }, ExtensionSet::Larder);
        if let Some(damaged) = frame.get_mut(at) { *damaged = byte; }
        if let Ok(Decoded::Full(message)) = decode(&frame) {
            let again = encode(&message, ExtensionSet::Larder);
            prop_assert_eq!(decode(&again), Ok(Decoded::Full(message)));
        }
    }
}
