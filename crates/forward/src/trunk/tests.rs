//! Property tests of the frames and of the owner's end of a trunk.

#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a test stops where it is surprised"
)]

use larder_base::rng::Rng;
use proptest::prelude::*;

use super::served::Streams;
use super::{Decoder, Frame, WINDOW_BYTES, Window};
use crate::buffer::Buffer;

/// The entry node's side of one stream, whose owner sends back what it reads.
#[derive(Default)]
struct Echo {
    window: Window,
    sent: usize,
    received: usize,
    /// What the owner has read and not yet written.
    at_owner: Vec<u8>,
}

const TOTAL: usize = 3 * WINDOW_BYTES;

fn byte(stream: usize, at: usize) -> u8 {
    u8::try_from((stream * 7 + at) % 251).unwrap()
}

/// Plays three streams, of which the last grants no credit, with writes and reads that end anywhere.
fn play(seed: u64) -> [Echo; 3] {
    let (mut rng, mut owner, mut echoes) =
        (Rng::new(seed), Streams::default(), <[Echo; 3]>::default());
    let (mut out, mut decoder) = (Buffer::default(), Decoder::default());
    let texts = [0, 1, 2].map(|id| (0..TOTAL).map(|at| byte(id, at)).collect::<Vec<u8>>());
    (0..3).for_each(|id| Frame::Open.encode(id, &mut out));
    owner.receive(out.bytes()).unwrap();
    out = Buffer::default();
    for _ in 0..100_000 {
        if echoes[..2].iter().all(|echo| echo.received == TOTAL) {
            break;
        }
        let (at, bits) = (rng.below_usize(3), rng.below(19));
        let (id, most, echo) = (at as u64, 1 + rng.below_usize(1 << bits), &mut echoes[at]);
        match rng.below(5) {
            0 => {
                let bytes = &texts[at][echo.sent..TOTAL.min(echo.sent + most)];
                echo.sent += echo.window.send(id, bytes, &mut out);
            }
            1 => {
                let count = most.min(out.bytes().len());
                owner.receive(&out.bytes()[..count]).unwrap();
                out.consume(count, 0);
            }
            2 => {
                let mut buffer = vec![0; most];
                let count = owner.read(id, &mut buffer).unwrap();
                echo.at_owner.extend(&buffer[..count]);
            }
            3 => drop(echo.at_owner.drain(..owner.write(id, &echo.at_owner).unwrap())),
            _ => {
                let count = most.min(owner.unsent().len());
                let mut bytes = &owner.unsent()[..count];
                while let Some((id, frame)) = decoder.next(&mut bytes).unwrap() {
                    let at = usize::try_from(id).unwrap();
                    let echo = &mut echoes[at];
                    match frame {
                        Frame::Credit(count) => echo.window.add_credit(count).unwrap(),
                        Frame::Data(data) => {
                            echo.window.receive(data.len()).unwrap();
                            assert!(texts[at][echo.received..].starts_with(data));
                            echo.received += data.len();
                            if at < 2 && echo.window.is_due(0) {
                                echo.window.grant(id, 0, &mut out);
                            }
                        }
                        other => unreachable!("{other:?}"),
                    }
                }
                owner.note_sent(count);
            }
        }
    }
    echoes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn streams_arrive_whole_while_one_of_them_is_not_read(seed: u64) {
        let [first, second, unread] = play(seed);
        prop_assert_eq!((first.received, second.received), (TOTAL, TOTAL));
        prop_assert!(unread.received <= WINDOW_BYTES);
    }
}

proptest! {
    #[test]
    fn any_frames_have_the_same_effect_wherever_they_are_cut(
        frames in proptest::collection::vec((0..3u64, 0..16u8, 0..20u32), 0..12),
        step in 1..30usize,
    ) {
        let mut bytes = Vec::new();
        for (id, kind, number) in frames {
            bytes.extend([&id.to_le_bytes()[..], &[kind], &number.to_le_bytes()].concat());
            bytes.resize(bytes.len() + if kind == 1 { number as usize } else { 0 }, kind);
        }
        let outcome = |step: usize| {
            let mut owner = Streams::default();
            let result = bytes.chunks(step).try_for_each(|piece| owner.receive(piece));
            let read = [0, 1, 2].map(|id| owner.read(id, &mut [0; 256]));
            (result, read, owner.unsent().to_vec())
        };
        prop_assert_eq!(outcome(step), outcome(usize::MAX));
    }
}

#[test]
fn a_peer_that_ignores_its_window_is_refused() {
    let (mut owner, mut out) = (Streams::default(), Buffer::default());
    Frame::Open.encode(1, &mut out);
    Frame::Data(&vec![0; WINDOW_BYTES]).encode(1, &mut out);
    assert_eq!(owner.receive(out.bytes()), Ok(()));
    for frame in [Frame::Data(b"x"), Frame::Credit(1), Frame::Open] {
        let mut out = Buffer::default();
        frame.encode(1, &mut out);
        assert!(owner.receive(out.bytes()).is_err(), "{frame:?}");
    }
}
