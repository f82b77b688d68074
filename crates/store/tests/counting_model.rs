//! A loom model of the count of keys. It compiles the production source with loom's atomic.
#![allow(clippy::unwrap_used, reason = "a test")]

#[path = "../src/keyspace/counting.rs"]
mod counting;

use std::rc::Rc;

use loom::sync::atomic::AtomicU64;

use self::counting::{Part, total};

#[test]
fn a_key_that_moves_between_parts_is_counted_at_most_once() {
    for changes in [[(0, 1), (1, -1), (0, 1)], [(1, 1), (0, -1), (1, 1)]] {
        loom::model(move || {
            let parts = Rc::new([Part::default(), Part::default()]);
            parts[0].add(10);
            // One thread stands for all that change the key, since the lock of its slot orders them.
            let shared = Rc::clone(&parts);
            let change = move |(part, by): (usize, i64)| shared.get(part).unwrap().add(by);
            let seen = Rc::clone(&parts);
            let reader = loom::thread::spawn(move || total(|| seen.iter()));
            changes.into_iter().for_each(change);
            assert!(matches!(reader.join().unwrap(), 10 | 11));
            assert_eq!(total(|| parts.iter()), 11);
        });
    }
}
