//! A loom model of the journal's lanes. It compiles the production source with loom's lock and atomic, and checks that every
//! unit arrives once, at its offset and in its database, and that a merge finds everything before the end.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test")]

#[path = "../src/journal/lanes.rs"]
#[expect(dead_code, reason = "the model counts no memory")]
mod lanes;

use std::rc::Rc;

use larder_base::replication::Offset;
use larder_store::DbIndex;
use loom::sync::MutexGuard as BriefGuard;
use loom::sync::atomic::AtomicU64;

use self::lanes::{Lanes, OpenLanes};

/// Keeps the closing of idle lanes within the model's reach.
const IDLE_MERGES_MAX: u32 = 0;
/// Stands for a SELECT of the second database.
const SELECT: u8 = b'|';
/// Stands for a unit that is appended under the journal's lock.
const BETWEEN: u8 = b'-';

#[derive(Default)]
struct Brief<T>(loom::sync::Mutex<T>);

impl<T> Brief<T> {
    fn lock(&self) -> BriefGuard<'_, T> {
        self.0.lock().unwrap()
    }
}

struct Journal {
    lanes: Lanes,
    tail: Brief<(OpenLanes, Vec<u8>)>,
}

fn sink(bytes: &mut Vec<u8>) -> impl FnMut(Offset, &[u8]) {
    |start, unit| {
        assert_eq!(start.0, bytes.len() as u64, "a gap or an overlap");
        bytes.extend_from_slice(unit);
    }
}

impl Journal {
    /// Appends a byte in the first database, unless the stream has left that.
    fn append(&self, lane: usize, byte: u8) -> Option<(Offset, u8)> {
        let mut writer = self.lanes.enter(lane).or_else(|| {
            let (open, bytes) = &mut *self.tail.lock();
            (!bytes.contains(&SELECT)).then(|| self.lanes.open(open, lane, DbIndex(0)))
        })?;
        Some((writer.append(|out| out.push(byte))[0], byte))
    }

    fn read(&self) {
        let end = self.lanes.end();
        let (open, bytes) = &mut *self.tail.lock();
        self.lanes.merge(open, sink(bytes));
        assert!(bytes.len() as u64 >= end.0, "a reserved unit is missing");
    }

    fn append_between(&self) {
        let (open, bytes) = &mut *self.tail.lock();
        self.lanes.reserve(open, 1, sink(bytes));
        bytes.push(BETWEEN);
    }

    fn select(&self) {
        let (open, bytes) = &mut *self.tail.lock();
        self.lanes.close(open, sink(bytes));
        bytes.push(SELECT);
        self.lanes.set_end(open, Offset(bytes.len() as u64));
    }
}

/// Runs two writers on these lanes beside a third thread.
fn explore(lanes: [usize; 2], third: fn(&Journal)) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(2);
    model.check(move || {
        let journal = Rc::new(Journal { lanes: Lanes::new(2), tail: Brief::default() });
        let mut written = vec![journal.append(0, b'a')];
        drop(journal.lanes.open(&mut journal.tail.lock().0, 1, DbIndex(0)));
        let writers = [(lanes[0], b'b'), (lanes[1], b'c')].map(|(lane, byte)| {
            let journal = Rc::clone(&journal);
            loom::thread::spawn(move || journal.append(lane, byte))
        });
        third(&journal);
        written.extend(writers.map(|writer| writer.join().unwrap()));
        journal.read();
        written.sort_unstable();
        let wanted: Vec<u8> = written.into_iter().flatten().map(|(_, byte)| byte).collect();
        let mut bytes = journal.tail.lock().1.clone();
        bytes.retain(|byte| *byte != BETWEEN);
        assert_eq!(bytes.strip_suffix(&[SELECT]).unwrap_or(&bytes), wanted);
    });
}

#[test]
fn a_merge_finds_every_unit_before_the_end() {
    explore([0, 1], Journal::read);
}

#[test]
fn threads_can_share_a_lane() {
    explore([1, 1], Journal::read);
}

#[test]
fn a_unit_can_be_appended_between_those_of_open_lanes() {
    explore([0, 1], Journal::append_between);
}

#[test]
fn no_unit_follows_a_change_of_the_database() {
    explore([0, 1], Journal::select);
}
