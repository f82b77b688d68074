//! Properties of the merge and of the binary formats, from fixed seeds.

use larder_base::rng::Rng;
use larder_base::time::Millis;

use super::*;
use crate::link::{Frames, Message, put_frame};
use crate::{Marks, MarksUpdate, Slots};

/// A few writes of three regions that sometimes hear of each other. Stamps are few, so they repeat as after a failover.
fn history(rng: &mut Rng) -> Vec<State> {
    let mut regions = [(); 3].map(|()| State::default());
    let mut states = Vec::new();
    for _ in 0..8 {
        let region = rng.below_usize(3);
        let before = if rng.below(4) == 0 { State::default() } else { regions[region].clone() };
        let stamp = Stamp((before.head.made.0 | 7) + 1 + 8 * rng.below(2) + region as u64);
        let (name, value) = (vec![b'x'; rng.below_usize(2)], vec![b'1'; 1 + rng.below_usize(2)]);
        let cell = |kind, name: &[u8]| {
            before.cells.get(name).filter(|_| before.head.kind == kind).cloned().unwrap_or_default()
        };
        let deadline = (rng.below(2) == 0).then(|| Millis(rng.below(3).cast_signed()));
        let delta = match rng.below(10) {
            0 => State::deletion(stamp),
            1 => State::expiry(stamp, &before.head),
            2 => State::dating(stamp, deadline),
            3 => State::writing(stamp, Kind::String, [(vec![], Some(value))]).replacing(deadline),
            4 => State::writing(stamp, Kind::Hash, [(name, deadline.map(|_| value))]),
            5 => State::writing(stamp, Kind::Set, [(name, deadline.map(|_| Vec::new()))]),
            6 => State::counting(stamp, Kind::String, b"", cell(Kind::String, b""), 3),
            7 => State::counting(stamp, Kind::Hash, &name, cell(Kind::Hash, &name), -1),
            8 => State::scoring(stamp, &name, cell(Kind::SortedSet, &name), 0.1).unwrap(),
            _ => {
                let raised = (u16::try_from(rng.below(3)).unwrap(), value[0] - b'0');
                State::raising(stamp, cell(Kind::HyperLogLog, b""), [raised].into_iter())
            }
        };
        regions[region] = merged(&before, &delta);
        let listener = rng.below_usize(3);
        regions[listener] = merged(&regions[listener], &regions[region]);
        states.extend([delta, regions[listener].clone()]);
    }
    states
}

fn merged(a: &State, b: &State) -> State {
    let mut state = a.clone();
    state.merge(b.clone());
    state
}

#[test]
fn the_merge_is_commutative_associative_and_idempotent() {
    let mut rng = Rng::new(1);
    for _ in 0..1000 {
        let states = history(&mut rng);
        for _ in 0..10 {
            let [a, b, c] = [(); 3].map(|()| &states[rng.below_usize(states.len())]);
            assert_eq!(merged(a, a), *a);
            assert_eq!(merged(a, b), merged(b, a), "{a:?} {b:?}");
            assert_eq!(merged(&merged(a, b), c), merged(a, &merged(b, c)), "{a:?} {b:?} {c:?}");
        }
    }
}

#[test]
fn a_big_state_is_the_merge_of_its_pieces() {
    let members = (0..5000_u32).map(|number| (number.to_be_bytes().to_vec(), Some(Vec::new())));
    let state = State::writing(Stamp(80), Kind::Set, members).replacing(Some(Millis(9)));
    let (mut pieces, mut whole) = (0, State::default());
    state.encode_pieces(|piece| {
        pieces += 1;
        whole.merge(State::decode(piece).unwrap());
    });
    assert_eq!((pieces, whole), (5, state));
}

#[test]
fn the_first_version_of_a_state_is_still_read() {
    let state = State::decode(include_bytes!("../../tests/data/state-1.bin")).unwrap();
    assert_eq!((state.head.kind, state.head.deadline), (Kind::Hash, Some(Millis(1000))));
    assert_eq!(state.cells[&b"f"[..]].visible(Kind::Hash).unwrap(), &b"12"[..]);
    assert_eq!(state.cells[&b"g"[..]].visible(Kind::Hash), None);
}

#[test]
fn decoders_read_what_was_written_and_survive_damage() {
    let mut rng = Rng::new(2);
    let slots = Slots::of_ranges([3..=9]);
    let update = MarksUpdate { identity: 7, slots: slots.clone(), marks: Marks::default() };
    assert_eq!(MarksUpdate::decode(&update.encode()), Ok(update.clone()));
    for state in (0..100).flat_map(|_| history(&mut rng)).collect::<Vec<_>>() {
        let (mut bytes, mut messages, mut frame) = (Vec::new(), Vec::new(), Vec::new());
        state.encode(&mut bytes);
        assert_eq!(State::decode(&bytes).as_ref(), Ok(&state));
        let lists = Message::Lists { slots: slots.clone(), lists: vec![(4, vec![(1, 2); 20])] };
        let sent =
            [Message::Change(b"key", &bytes), Message::Prune(4, vec![(5, state.parts())]), lists];
        sent.iter().for_each(|message| message.encode(&mut messages));
        put_frame(&mut frame, &messages);
        let mut frames = Frames::default();
        frames.push(&frame);
        let taken = frames.take().unwrap().unwrap();
        let mut rest = &taken[..];
        assert_eq!([(); 3].map(|()| Message::decode(&mut rest).unwrap()), sent);
        for mut damaged in [bytes.clone(), messages, frame, update.encode()] {
            let at = rng.below_usize(damaged.len());
            damaged[at] ^= 1 << rng.below(8);
            damaged.truncate(damaged.len() - rng.below_usize(2));
            if let Ok(decoded) = State::decode(&damaged) {
                assert_eq!(merged(&state, &decoded), merged(&decoded, &state));
            }
            let mut frames = Frames::default();
            frames.push(&damaged);
            let _ =
                (frames.take(), Message::decode(&mut &damaged[..]), MarksUpdate::decode(&damaged));
        }
    }
}

#[test]
fn a_string_is_encoded_as_its_delta_and_leaves_nothing_to_merge() {
    for seed in 0..500 {
        let mut rng = Rng::new(seed);
        let deadline = (rng.below(2) == 0).then(|| Millis(rng.below(1 << 40).cast_signed()));
        let value = vec![b'v'; rng.below_usize(300)];
        for before in history(&mut rng) {
            let stamp = Stamp((before.head.made.0 | 7) + 1 + rng.below(8));
            let cell = (Vec::new(), Some(value.clone()));
            let delta = State::writing(stamp, Kind::String, [cell]).replacing(deadline);
            let (mut direct, mut built) = (Vec::new(), Vec::new());
            State::encode_string(&mut direct, stamp, deadline, &value);
            delta.encode(&mut built);
            assert_eq!(direct, built, "seed {seed}");
            assert_eq!(merged(&before, &delta), delta, "seed {seed}");
        }
    }
}
