//! The rules that keep an invalidation and a load apart, played in the order that would break each of them.

use proptest::prelude::*;

use super::*;
use crate::{Deadline, Settings};

const DB: DbIndex = DbIndex(0);

fn node(random: u64) -> Keyspace {
    Keyspace::new(KeyHasher::new(1, 2), 2).with_tags(random)
}

fn entry(body: &[u8]) -> Vec<u8> {
    [&b"L\x01\x05"[..], &[0; names::HEAD - 3], body].concat()
}

fn admits(node: &Keyspace, ticket: u64) -> bool {
    let load = Load { ticket, tags: &[b"t"], ..Load::default() };
    node.tags().admit(DB, node.locate(b"k"), load).is_some()
}

fn finds(node: &Keyspace, tag: &[u8]) -> bool {
    let (at, tags) = (node.locate(b"k"), node.tags().invalidate(DB, &[tag], Millis(1)));
    node.tags().find(&tags, at.slot, Position::default(), 9).0 == [at]
}

#[test]
fn a_load_is_refused_before_the_index_is_searched() {
    let node = node(100);
    let ticket = node.tags().ticket();
    node.tags().invalidate(DB, &[b"other"], Millis(1));
    node.tags().invalidate(DbIndex(1), &[b"t"], Millis(1));
    assert!(admits(&node, ticket));
    node.tags().invalidate(DB, &[b"t"], Millis(1));
    assert!(!admits(&node, ticket) && admits(&node, node.tags().ticket()));
}

#[test]
fn an_admitted_key_is_found_before_its_slot_is_unlocked_and_until_it_goes() {
    let (node, settings) = (node(100), Settings::default());
    let lock = || node.view(&settings, DB, &[node.locate(b"k")], Millis(1));
    lock().set_string(b"k", &entry(b"\0\x01\x03old"), Deadline::None);
    let mut view = lock();
    assert!(admits(&node, node.tags().ticket()));
    assert!(finds(&node, b"t") && finds(&node, b"old"));
    view.set_string(b"k", &entry(b"\0\x01\x01t"), Deadline::None);
    drop(view);
    assert!(finds(&node, b"t") && finds(&node, b"t") && !finds(&node, b"old"));
    lock().delete(b"k");
    assert_eq!(node.tags().index_bytes(), 0);
}

#[test]
fn the_first_entry_with_tags_is_indexed_however_it_is_written() {
    use std::sync::Arc;

    use crate::note::Note;
    use crate::{Record, Value, View};

    fn value(text: &[u8]) -> Value {
        Value::Text(Arc::new(text.to_vec()))
    }
    let writes: [fn(&mut View<'_>, &[u8]); 6] = [
        |view, text| view.set_string(b"k", text, Deadline::None),
        |view, text| view.set_item(b"k", text, Note::default(), None),
        |view, text| view.put(b"k", value(text), Deadline::None),
        |view, text| {
            view.delete(b"k");
            assert!(view.put_new(b"k", value(text), None));
        },
        |view, text| view.put_record(Record::boxed(b"k", value(text), None)),
        |view, text| view.edit_string(b"k", |old| *old = text.to_vec()).unwrap(),
    ];
    let settings = Settings::default();
    for (number, write) in writes.into_iter().enumerate() {
        for (padding, replaces) in [(0, false), (0, true), (100_000, false), (100_000, true)] {
            let text = entry(&[&b"\0\x01\x01t"[..], &vec![0; padding]].concat());
            let (node, adopter) = (node(1), node(2));
            let lock = || node.view(&settings, DB, &[node.locate(b"k")], Millis(1));
            if replaces {
                lock().set_string(b"k", &vec![b'x'; text.len()], Deadline::None);
            }
            assert!(!node.filters_tags(), "a keyspace without tags pays for them");
            write(&mut lock(), &text);
            assert!(finds(&node, b"t"), "write {number}, {padding} bytes, replaces: {replaces}");
            adopter.adopt(&node);
            assert!(finds(&adopter, b"t") && adopter.filters_tags());
        }
    }
}

#[test]
fn tickets_of_other_nodes_are_refused() {
    let (low, high) = (node(100), node(1 << 40));
    assert!(!admits(&low, high.tags().ticket()) && !admits(&high, low.tags().ticket()));
}

#[test]
fn a_tag_that_the_log_forgets_stays_refused() {
    let node = node(100);
    let ticket = node.tags().ticket();
    node.tags().invalidate(DB, &[b"t"], Millis(1));
    for number in 0..3 * log::GENERATION {
        let recent = node.tags().ticket();
        node.tags().invalidate(DB, &[&number.to_be_bytes()], Millis(1));
        assert!(!admits(&node, ticket) && admits(&node, recent));
    }
}

#[test]
fn old_data_is_refused_unless_the_log_shows_that_it_is_current() {
    let node = node(100);
    let tags = node.tags();
    let admits_from = |time| {
        let data_time = Some(Millis(time));
        let load = Load { ticket: tags.ticket(), key: Some(b"k"), data_time, tags: &[] };
        tags.admit(DB, node.locate(b"k"), load).is_some()
    };
    assert!(!admits_from(20));
    tags.tick(Millis(10));
    assert!(admits_from(20) && !admits_from(10));
    tags.invalidate(DB, &[b"k"], Millis(30));
    assert!(admits_from(31) && !admits_from(30));
    for number in 0..3 * log::GENERATION {
        tags.invalidate(DB, &[&number.to_be_bytes()], Millis(40));
    }
    assert!(admits_from(41) && !admits_from(30));
    tags.refuse_loads_in(&SlotSet::all());
    tags.tick(Millis(50));
    assert!(admits_from(51) && !admits_from(41));
}

#[test]
fn a_load_without_tags_outlives_the_log_of_its_ticket() {
    let (old, new) = (node(100), node(1 << 40));
    let load = Load { ticket: old.tags().ticket(), key: Some(b"k"), ..Load::default() };
    assert!(new.tags().admit(DB, new.locate(b"k"), load).is_some());
}

#[test]
fn an_inquiry_ends_only_its_own_doubt_and_the_running_loads() {
    let node = node(100);
    let (tags, nesting) = (node.tags(), node.tags().nesting());
    tags.doubt_nesting();
    let earlier = nesting.begin_inquiry(DB, Millis(1)).unwrap();
    assert_eq!(nesting.begin_inquiry(DB, Millis(2)), None);
    tags.doubt_nesting();
    nesting.end_doubt(DB, earlier);
    assert!(nesting.is_in_doubt(DB));
    nesting.end_doubt(DB, nesting.begin_inquiry(DB, Millis(3)).unwrap());
    assert!(!nesting.is_in_doubt(DB) && nesting.is_in_doubt(DbIndex(1)));
    let ticket = tags.ticket();
    assert!(tags.confirm_untagged(DB) && !admits(&node, ticket));
    assert!(admits(&node, tags.ticket()) && !tags.confirm_untagged(DB));
}

#[test]
fn a_plain_write_is_filtered_before_its_key_is_copied() {
    let (node, settings) = (node(100), Settings::default());
    let mut view = node.view(&settings, DB, &[node.locate(b"k")], Millis(1));
    for value in ["added", "equal", "a value that needs a larger record", "7"] {
        view.set_string(b"k", value.as_bytes(), Deadline::None);
    }
    assert!(view.events.is_nothing());
}

proptest! {
    #[test]
    fn a_body_that_can_be_served_has_all_its_tags_indexed(rest in prop::collection::vec(1..4_u8, 0..12)) {
        let body = [&[0][..], &rest].concat();
        let entry = entry(&body);
        let tags: Vec<_> = names::of_entry(&entry).collect();
        if let Some(value) = names::skip(&body) {
            prop_assert_eq!(&[&names::encode(&tags).unwrap()[..], value].concat(), &body);
        }
    }
}
