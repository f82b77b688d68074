//! The rules that keep an invalidation and a load apart, played in the order that would break each of them.

use larder_base::time::Millis;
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
    node.tags().admit(DB, node.locate(b"k"), ticket, &[b"t"])
}

fn finds(node: &Keyspace, tag: &[u8]) -> bool {
    let (at, tags) = (node.locate(b"k"), node.tags().invalidate(DB, &[tag]));
    node.tags().find(&tags, at.slot, Position::default(), 9).0 == [at]
}

#[test]
fn a_load_is_refused_before_the_index_is_searched() {
    let node = node(100);
    let ticket = node.tags().ticket();
    node.tags().invalidate(DB, &[b"other"]);
    node.tags().invalidate(DbIndex(1), &[b"t"]);
    assert!(admits(&node, ticket));
    node.tags().invalidate(DB, &[b"t"]);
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
    node.tags().invalidate(DB, &[b"t"]);
    for number in 0..3 * log::GENERATION {
        let recent = node.tags().ticket();
        node.tags().invalidate(DB, &[&number.to_be_bytes()]);
        assert!(!admits(&node, ticket) && admits(&node, recent));
    }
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
