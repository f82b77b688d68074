//! Properties of the merge and of the binary formats, from fixed seeds.

use larder_base::rng::Rng;
use larder_base::time::Millis;

use super::*;
use crate::link::{Frames, Message, put_frame};
use crate::rules::Rules;
use crate::{Evicted, Invalidations, Mark, Marks, MarksUpdate, RegionId, Selector, Slots};

/// A few writes of three regions that sometimes hear of each other. Stamps are few, so they repeat as after a failover.
fn history(rng: &mut Rng) -> Vec<State> {
    let mut regions = [(); 3].map(|()| State::default());
    let (mut states, is_of_scores) = (Vec::new(), rng.below(2) == 0);
    for _ in 0..8 {
        let region = rng.below_usize(3);
        let before = if rng.below(4) == 0 { State::default() } else { regions[region].clone() };
        let stamp = Stamp((before.head.made.0 | 7) + 1 + 8 * rng.below(2) + region as u64);
        let (name, value) = (vec![b'x'; rng.below_usize(2)], vec![b'1'; 1 + rng.below_usize(2)]);
        let cell = |kind, name: &[u8]| {
            before.cells.get(name).filter(|_| before.head.kind == kind).cloned().unwrap_or_default()
        };
        let deadline = (rng.below(2) == 0).then(|| Millis(rng.below(3).cast_signed()));
        let rules = Rules::ALL[rng.below_usize(3)];
        let writer =
            Writer { rules, run: u32::from(rng.below(2) == 0), is_complete: rng.below(2) == 0 };
        let offer = |kind, role, name: &[u8], value: &[u8]| {
            let offered =
                State::offering(stamp, writer, (kind, role), name, cell(kind, name), value);
            offered.unwrap_or_else(|| State::deletion(stamp))
        };
        let score = f64::from(u8::try_from(rng.below(4)).unwrap()).to_le_bytes();
        // Half of the histories keep to scores, so that their shares meet.
        let delta = match if is_of_scores {
            [0, 8, 11, 12, 12, 13, 14][rng.below_usize(7)]
        } else {
            rng.below(16)
        } {
            14 if before.head.kind.has_members() => {
                State::removing_seen(stamp, &before.head, before.cells.clone())
            }
            15 => State::incrementing(
                stamp,
                writer,
                Kind::Hash,
                &name,
                cell(Kind::Hash, &name),
                b"0.1",
            )
            .unwrap_or_else(|| State::deletion(stamp)),
            10 => offer(Kind::String, Role::Initial, b"", &value),
            11 => offer(Kind::SortedSet, Role::Initial, &name, &score),
            12 => offer(Kind::SortedSet, Role::AtLeast, &name, &score),
            13 => offer(Kind::SortedSet, Role::AtMost, &name, &score),
            0 => State::deletion(stamp),
            1 => State::expiry(stamp, &before.head),
            2 => State::dating(stamp, deadline),
            3 => State::writing(stamp, Kind::String, [(vec![], Some(value))]).replacing(deadline),
            4 => State::writing(stamp, Kind::Hash, [(name, deadline.map(|_| value))]),
            5 => State::writing(stamp, Kind::Set, [(name, deadline.map(|_| Vec::new()))]),
            6 => State::counting(stamp, writer, Kind::String, b"", cell(Kind::String, b""), 3),
            7 => State::counting(stamp, writer, Kind::Hash, &name, cell(Kind::Hash, &name), -1),
            8 => State::scoring(stamp, writer, &name, cell(Kind::SortedSet, &name), 0.1).unwrap(),
            _ => {
                let raised = (u16::try_from(rng.below(3)).unwrap(), value[0] - b'0');
                State::raising(stamp, writer, cell(Kind::HyperLogLog, b""), [raised].into_iter())
            }
        };
        let mut delta = delta.carrying(&before.head, writer);
        delta.head.exposed = if rng.below(8) == 0 { before.head.top } else { Stamp::NONE };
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
    for _ in 0..3000 {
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
fn the_shares_of_many_runs_add_up_and_are_folded() {
    let mut state = State::default();
    for run in 0..100 {
        for is_complete in [false, true] {
            let (stamp, writer) =
                (Stamp(state.head.made.0 + 8), Writer { rules: Rules::Second, run, is_complete });
            let cell = state.cells.get(&b""[..]).cloned().unwrap_or_default();
            state.merge(State::counting(stamp, writer, Kind::String, b"", cell, 1));
        }
    }
    let cell = &state.cells[&b""[..]];
    assert_eq!(cell.visible(Kind::String).unwrap(), &b"200"[..]);
    assert!(cell.shares.len() <= 8, "{cell:?}");
}

#[test]
fn the_highest_score_stays_exactly_after_increments() {
    let (mut rng, kind) = (Rng::new(3), Kind::SortedSet);
    let writer = Writer { rules: Rules::Third, ..Writer::default() };
    for _ in 0..2000 {
        let [step, high, low] =
            [1.0, 600.0, 60.0].map(|from| ((from + rng.unit_f64() * 50.0) * 100.0).round() / 100.0);
        let start = State::scoring(Stamp(8), writer, b"", Cell::default(), step).unwrap();
        let offer = |stamp, score: f64| {
            let (cell, value) = (start.cells[&b""[..]].clone(), score.to_le_bytes());
            State::offering(Stamp(stamp), writer, (kind, Role::AtLeast), b"", cell, &value).unwrap()
        };
        let end = merged(&merged(&start, &offer(16, high)), &offer(25, low));
        assert_eq!(end.cells[&b""[..]].score().to_bits(), high.to_bits(), "{step} {high} {low}");
    }
}

#[test]
fn the_first_rules_write_only_the_first_version() {
    let (writer, kind) = (Writer::default(), Kind::String);
    let before =
        State::writing(Stamp(8), kind, [(vec![], Some(b"1".to_vec()))]).replacing(Some(Millis(9)));
    let delta = State::counting(Stamp(16), writer, kind, b"", Cell::default(), 1)
        .carrying(&before.head, writer);
    assert_eq!((delta.head.carried, delta.cells[&b""[..]].shares[0].role), (None, Role::Total));
    assert_eq!(
        State::offering(Stamp(8), writer, (kind, Role::Initial), b"", Cell::default(), b"0"),
        None
    );
}

#[test]
fn a_big_key_from_before_the_group_outlives_another_type() {
    let members = (0..2500_u32).map(|number| (number.to_be_bytes().to_vec(), Some(Vec::new())));
    let set = State::writing(Stamp::OLDEST, Kind::Set, members);
    let text = State::writing(Stamp::OLDEST, Kind::String, [(vec![], Some(vec![b'x']))]);
    let receipt = Receipt {
        now: Millis(1),
        settled: Stamp::NONE,
        writer: Writer::default(),
        registers_of: |_| None,
    };
    for (mut local, incoming) in [(set.clone(), text.clone()), (text, set)] {
        incoming.encode_pieces(|piece| {
            let piece = State::decode(piece).unwrap();
            assert!(local.head.may_react(&piece, &receipt));
            local.merge(local.reaction(&piece, Stamp(800), &receipt).unwrap());
            local.merge(piece);
        });
        assert_eq!((local.head.kind, local.cells.len()), (Kind::Set, 2500));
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
    let name = (RegionId::default(), Selector::Tag(b"menu".to_vec()));
    let invalidations = Invalidations::default().entry(name, &slots, |_| Stamp(8));
    let evicted = Evicted::default().raised_to(Stamp(16), false);
    let marks = Marks::filled(Mark { evicted, ..Mark::default() });
    let update = MarksUpdate { identity: 7, slots: slots.clone(), marks, invalidations };
    assert_eq!(MarksUpdate::decode(&update.encode()), Ok(update.clone()));
    for state in (0..100).flat_map(|_| history(&mut rng)).collect::<Vec<_>>() {
        let (mut bytes, mut messages, mut frame) = (Vec::new(), Vec::new(), Vec::new());
        state.encode(&mut bytes);
        assert_eq!(State::decode(&bytes).as_ref(), Ok(&state));
        let lists = Message::Lists { slots: slots.clone(), lists: vec![(4, vec![(1, 2); 20])] };
        let mut sent = [
            Message::Change(b"key", &bytes),
            Message::Prune(4, vec![(5, state.parts())]),
            lists,
            Message::Reads(vec![b"key", b""]),
            Message::CompareBack(crate::SlotMap::filled(Stamp(16))),
            Message::Invalidate(update.invalidations.clone()),
        ];
        sent.rotate_left(rng.below_usize(6));
        sent.iter().for_each(|message| message.encode(&mut messages));
        put_frame(&mut frame, &messages);
        let mut frames = Frames::default();
        frames.push(&frame);
        let taken = frames.take().unwrap().unwrap();
        let mut rest = &taken[..];
        assert_eq!([(); 6].map(|()| Message::decode(&mut rest).unwrap()), sent);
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
            let mut after = merged(&before, &delta);
            after.head.exposed = Stamp::NONE;
            assert_eq!(after, delta, "seed {seed}");
        }
    }
}
