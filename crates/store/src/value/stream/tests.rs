//! Streams beside a map that does the same in a simple way.

use std::collections::BTreeMap;
use std::ops;

use larder_base::time::Millis;
use proptest::prelude::*;

use super::*;

type Model = BTreeMap<StreamId, Vec<Vec<u8>>>;

#[derive(Clone, Debug)]
enum Step {
    /// So much later, with so many fields, which have the usual names or not.
    Add(u64, usize, bool),
    Delete(u64),
    Trim(Bound, bool, Option<u64>),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let id = |ms| StreamId { ms, seq: 0 };
    let bound = prop_oneof![
        (0u64..60).prop_map(Bound::Len),
        (0u64..400).prop_map(move |ms| Bound::Id(id(ms)))
    ];
    let step = prop_oneof![
        6 => (0u64..4, 1usize..4, any::<bool>()).prop_map(|(gap, fields, usual)| {
            Step::Add(gap, fields, usual)
        }),
        3 => (0u64..400).prop_map(Step::Delete),
        1 => (bound, any::<bool>(), prop::option::of(0u64..30))
            .prop_map(|(bound, whole, limit)| Step::Trim(bound, whole, limit.filter(|_| whole))),
    ];
    prop::collection::vec(step, 0..400)
}

fn contents(stream: &Stream) -> Model {
    let entries = stream.range(StreamId::MIN, StreamId::MAX);
    let texts = |entry: Entry<'_>| -> Vec<Vec<u8>> {
        entry.fields().flat_map(|(name, value)| [name.to_vec(), value.to_vec()]).collect()
    };
    entries.map(|entry| (entry.id, texts(entry))).collect()
}

fn limits() -> Thresholds {
    Thresholds { stream_bytes: 300, stream_entries: 7, ..Thresholds::default() }
}

fn apply(stream: &mut Stream, model: &mut Model, step: &Step, number: usize) {
    match step {
        Step::Add(gap, fields, usual) => {
            let last = stream.counters().last_id;
            // Numbers within a moment may be less than those of the moment before.
            let seq = if *gap == 0 { last.seq + 1 } else { (number as u64 * 7) % 5 };
            let id = StreamId { ms: last.ms + gap, seq };
            let texts: Vec<Vec<u8>> = (0..*fields)
                .flat_map(|at| {
                    let name = if *usual { format!("name{at}") } else { format!("{number}:{at}") };
                    [name.into_bytes(), format!("{}", number * 997 * at).into_bytes()]
                })
                .collect();
            let slices: Vec<&[u8]> = texts.iter().map(Vec::as_slice).collect();
            assert!(stream.add(id, &slices, &limits()));
            assert!(!stream.add(id, &slices, &limits()), "an id twice");
            model.insert(id, texts);
        }
        Step::Delete(ms) => {
            let all = StreamId { ms: *ms, seq: 0 }..;
            let id = model.range(all).next().map_or(StreamId::MAX, |(id, _)| *id);
            assert_eq!(stream.delete(id), model.remove(&id).is_some());
        }
        Step::Trim(bound, whole, limit) => {
            let before = model.len() as u64;
            let excess = match bound {
                Bound::Len(max) => before.saturating_sub(*max),
                Bound::Id(id) => model.range(..*id).count() as u64,
            };
            let removed = stream.trim(*bound, *whole, *limit);
            assert!(removed <= limit.unwrap_or(u64::MAX).min(excess));
            assert!(*whole || removed == excess, "{removed} of {excess}");
            (0..removed).for_each(|_| drop(model.pop_first()));
        }
    }
}

/// The same stream, from what a file has of it.
fn copied(stream: &Stream) -> Stream {
    let mut copy = Stream::new();
    for (base, bytes) in stream.blocks() {
        assert!(copy.add_block(base, bytes.to_vec()));
    }
    copy
}

proptest! {
    #[test]
    fn entries_are_those_of_a_map(steps in steps(), from in 0u64..300, to in 0u64..300) {
        let (mut stream, mut model) = (Stream::new(), Model::new());
        let mut kept = None;
        for (number, step) in steps.iter().enumerate() {
            if number == steps.len() / 2 {
                kept = Some((stream.clone(), model.clone()));
            }
            apply(&mut stream, &mut model, step, number);
            prop_assert_eq!(stream.len(), model.len() as u64);
        }
        prop_assert_eq!(&contents(&stream), &model);
        prop_assert_eq!(&contents(&copied(&stream)), &model);
        let (start, end) = (StreamId { ms: from, seq: 2 }, StreamId { ms: to, seq: 3 });
        let expected: Vec<StreamId> = if start <= end {
            model.range(start..=end).map(|(id, _)| *id).collect()
        } else {
            Vec::new()
        };
        let found: Vec<StreamId> = stream.range(start, end).map(|entry| entry.id).collect();
        let mut back: Vec<StreamId> = stream.range_back(start, end).map(|entry| entry.id).collect();
        back.reverse();
        prop_assert_eq!((&found, &back), (&expected, &expected));
        let ends = model.keys().next().copied().zip(model.keys().next_back().copied());
        prop_assert_eq!(stream.ends(), ends);
        if let Some((copy, model)) = kept {
            prop_assert_eq!(contents(&copy), model, "a copy is another stream");
        }
    }

    /// Other servers lower the last id without removing the deleted entries beyond it, and store that.
    #[test]
    fn ids_of_deleted_entries_can_be_used_again(
        rounds in prop::collection::vec((steps(), 1usize..9), 1..4),
        is_foreign: bool,
    ) {
        let (mut stream, mut model) = (Stream::new(), Model::new());
        for (steps, deleted) in rounds {
            for (number, step) in steps.iter().enumerate() {
                apply(&mut stream, &mut model, step, number);
            }
            for (id, _) in (0..deleted).filter_map(|_| model.pop_last()) {
                prop_assert!(stream.delete(id));
            }
            let last_id = model.keys().next_back().copied().unwrap_or(StreamId::MIN);
            if is_foreign && !model.is_empty() {
                stream.body.counters.last_id = last_id;
            } else {
                stream.set_counters(Counters { last_id, ..stream.counters() });
            }
            for number in 0..deleted {
                apply(&mut stream, &mut model, &Step::Add(0, 2, number % 2 == 0), number);
            }
            prop_assert_eq!(&contents(&stream), &model);
            stream = copied(&stream);
            prop_assert_eq!(&contents(&stream), &model);
            prop_assert!(model.keys().all(|id| stream.get(*id).is_some()));
            for (base, bytes) in stream.blocks() {
                prop_assert!(Block::checked(base, bytes.to_vec()).unwrap().1);
            }
        }
    }

    /// A reader that remembers where it stopped finds what one finds that looks from the beginning.
    #[test]
    fn a_reader_goes_on_where_it_stopped(steps in steps(), at_once in 1usize..4) {
        let (mut stream, mut model) = (Stream::new(), Model::new());
        let (mut last, mut place) = (StreamId::MIN, None);
        for (number, step) in steps.iter().enumerate() {
            apply(&mut stream, &mut model, step, number);
            let mut entries = stream.range_behind(last, place);
            let found: Vec<StreamId> = entries.by_ref().take(at_once).map(|entry| entry.id).collect();
            let behind = (ops::Bound::Excluded(last), ops::Bound::Unbounded);
            let expected: Vec<StreamId> = model.range(behind).map(|(id, _)| *id).take(at_once).collect();
            prop_assert_eq!(&found, &expected);
            if let Some(id) = found.last() {
                (last, place) = (*id, entries.place(*id));
                prop_assert!(place.is_some());
            }
        }
    }

    /// What no stream has written is refused, or is a stream: it is never taken for one that it is not.
    #[test]
    fn a_damaged_block_is_refused_or_whole(at in 0usize..400, byte: u8, cut in 0usize..400) {
        let mut stream = Stream::new();
        for number in 1..9u64 {
            let text = number.to_string();
            let fields: [&[u8]; 4] = [b"name", text.as_bytes(), b"other", b"a longer text"];
            let fields = if number % 3 == 0 { &fields[..2] } else { &fields[..] };
            stream.add(StreamId { ms: number * 100, seq: 0 }, fields, &Thresholds::default());
        }
        stream.delete(StreamId { ms: 300, seq: 0 });
        let (base, bytes) = stream.blocks().next().unwrap();
        let mut damaged = bytes.to_vec();
        if let Some(place) = damaged.get_mut(at) {
            *place = byte;
        }
        damaged.truncate(damaged.len() - cut.min(damaged.len()) * usize::from(at % 4 == 0));
        let mut other = Stream::new();
        if other.add_block(base, damaged) {
            let all = contents(&other);
            prop_assert_eq!(all.len() as u64, other.len());
            prop_assert!(all.values().all(|texts| texts.len() >= 2));
            prop_assert!(other.range_back(StreamId::MIN, StreamId::MAX).map(|e| e.id).eq(all.keys().rev().copied()));
        }
    }
}

fn id(ms: u64) -> StreamId {
    StreamId { ms, seq: 0 }
}

#[test]
fn a_block_whose_live_entries_are_trimmed_is_read_again() {
    let mut stream = Stream::new();
    for ms in 1..=2 {
        stream.add(id(ms), &[b"a", b"b"], &limits());
    }
    assert!(stream.delete(id(2)));
    assert_eq!(stream.trim(Bound::Id(id(2)), false, None), 1);
    assert_eq!((stream.len(), stream.blocks_len()), (0, 1));
    let mut copy = copied(&stream);
    assert_eq!((copy.len(), copy.blocks_len(), copy.ends()), (0, 1, None));
    assert!(
        copy.add(id(3), &[b"a", b"b"], &limits()) && !copy.add(id(3), &[b"a", b"b"], &limits())
    );
    assert_eq!((copy.len(), copy.trim(Bound::Len(0), false, None)), (1, 1));
}

fn pending(ms: u64, consumer: &Name) -> Pending {
    Pending { id: id(ms), delivered: Millis(5), count: 1, consumer: consumer.clone() }
}

#[test]
fn an_entry_is_pending_for_one_consumer() {
    let mut group = Group::new(b"group", StreamId::MIN, None);
    assert!(group.add_consumer(b"a", Millis(1)) && group.add_consumer(b"b", Millis(1)));
    assert!(!group.add_consumer(b"a", Millis(2)));
    let (a, b) = (group.hear(b"a", Millis(3)).unwrap(), group.hear(b"b", Millis(3)).unwrap());
    assert_eq!(group.hear(b"c", Millis(3)), None);
    for ms in 1..=10 {
        group.assign(pending(ms, &a));
    }
    group.assign(pending(3, &b));
    let counts = |group: &Group| {
        let of = |name| group.consumer(name).map_or(0, Consumer::pending);
        (group.pending(), of(b"a"), of(b"b"))
    };
    assert_eq!(counts(&group), (10, 9, 1));
    assert!(group.acknowledge(id(3)) && !group.acknowledge(id(3)));
    assert_eq!(counts(&group), (9, 9, 0));
    assert_eq!(group.pending_ends(), Some((id(1), id(10))));
    assert_eq!(group.remove_consumer(b"a"), Some(9));
    assert_eq!((group.pending(), group.consumers_len()), (0, 1));
}

#[test]
fn what_groups_have_yet_to_read_is_told_where_it_is_known() {
    let mut stream = Stream::new();
    for ms in 1..=10 {
        stream.add(id(ms), &[b"a", b"b"], &limits());
    }
    let lag = |stream: &Stream, last, read| stream.lag(&Group::new(b"g", id(last), read));
    assert_eq!(lag(&stream, 0, None), Some(10));
    assert_eq!(lag(&stream, 1, None), Some(9));
    assert_eq!(lag(&stream, 5, None), None);
    assert_eq!(lag(&stream, 5, Some(5)), Some(5));
    stream.delete(id(7));
    stream.note_deleted(id(7));
    assert_eq!(lag(&stream, 5, Some(5)), None);
    assert_eq!(lag(&stream, 8, Some(8)), Some(2));
    assert_eq!(lag(&stream, 10, None), Some(0));
}

#[test]
fn a_stream_weighs_what_it_holds_and_goes_in_steps() {
    let mut stream = Stream::new();
    let mut group = Group::new(b"group", StreamId::MIN, None);
    group.add_consumer(b"a", Millis(1));
    let name = group.hear(b"a", Millis(1)).unwrap();
    for ms in 1..=20_000 {
        stream.add(id(ms), &[b"field", b"value value value"], &Thresholds::default());
        group.assign(pending(ms, &name));
    }
    stream.add_group(group);
    let bytes: usize = stream.blocks().map(|(_, bytes)| bytes.len()).sum();
    let weight = stream.memory_owned(usize::MAX);
    let least = bytes + 20_000 * 56;
    assert!(weight > least && weight < least * 5 / 4, "{weight} for {least}");
    let copy = stream.clone();
    assert!(stream.memory_owned(1) < 6000, "the copy has a share in nearly all");
    drop(copy);
    let mut steps = 0;
    while stream.free_some() > 0 {
        steps += 1;
    }
    assert!(steps > 600, "{steps} steps");
    assert_eq!((stream.groups_len(), stream.body.full.len()), (0, 0));
}
