//! The journal: what is kept for whom, who is woken, and that every reader sees the same bytes.

use super::*;
use larder_protocol::encode::encode_command;
use larder_protocol::framing::{Frame, Framer};
use proptest::prelude::*;

fn text(journal: &Journal, from: Offset) -> Vec<u8> {
    let (mut at, mut all) = (from, Vec::new());
    loop {
        let parts = journal.read(at, 10).expect("within reach");
        let Some(last) = parts.last() else { return all };
        at = last.end();
        for part in &parts {
            all.extend_from_slice(part.bytes());
        }
    }
}

#[test]
fn a_database_is_selected_once() {
    let journal = Journal::default();
    journal.set_mode(Mode::Own, Some(Offset(100)));
    assert_eq!(journal.append(DbIndex(0), b"a"), Offset(100 + 23 + 1));
    journal.append(DbIndex(0), b"b");
    journal.append(DbIndex(12), b"c");
    let select = |db: &str| format!("*2\r\n$6\r\nSELECT\r\n${}\r\n{db}\r\n", db.len());
    let all = format!("{}ab{}c", select("0"), select("12"));
    assert_eq!(text(&journal, Offset(100)), all.as_bytes());
    journal.forget_database();
    let end = journal.end();
    journal.append(DbIndex(12), b"d");
    assert_eq!(text(&journal, end), format!("{}d", select("12")).as_bytes());
}

#[test]
fn only_what_is_held_can_be_read() {
    let journal = Journal::default();
    journal.set_mode(Mode::Own, Some(Offset(10)));
    journal.append_raw(DbIndex(0), b"abc");
    assert!(journal.read(Offset(9), 1).is_err());
    assert!(journal.read(Offset(14), 1).is_err());
    assert_eq!(text(&journal, Offset(12)), b"c");
    assert!(journal.read(Offset(13), 1).expect("the end").is_empty());
}

#[test]
fn the_backlog_stays_and_the_rest_goes_when_nobody_needs_it() {
    let journal = Journal::default();
    journal.set_mode(Mode::Own, Some(Offset(0)));
    journal.set_backlog(3 * BLOCK);
    let reader = journal.join(Offset(0)).expect("the beginning");
    for _ in 0..20 {
        journal.append_raw(DbIndex(0), &vec![b'x'; BLOCK]);
    }
    assert_eq!(journal.first(), Offset(0), "a reader still needs all of it");
    reader.advance(Offset(15 * BLOCK as u64));
    journal.trim();
    assert_eq!(journal.first(), Offset(15 * BLOCK as u64));
    drop(reader);
    journal.trim();
    let kept = journal.end().since(journal.first());
    assert!((3 * BLOCK as u64..5 * BLOCK as u64).contains(&kept), "{kept}");
    assert!(journal.held() < 6 * BLOCK);
}

#[test]
fn an_effect_larger_than_the_backlog_stays_only_while_a_reader_needs_it() {
    const HUGE: usize = 100 * BLOCK;
    let journal = Journal::default();
    journal.set_mode(Mode::Own, Some(Offset(0)));
    journal.set_backlog(10 * BLOCK);
    journal.append_raw(DbIndex(0), b"small");
    let reader = journal.join(journal.end()).expect("the end");
    journal.append_raw(DbIndex(0), &vec![b'x'; HUGE]);
    assert_eq!(journal.first(), Offset(0), "the reader has yet to read it");
    reader.advance(journal.end());
    journal.trim();
    assert_eq!(journal.first(), journal.end());
    assert!(journal.held() < 2 * BLOCK, "{}", journal.held());
    // One that fits stays, for replicas that stood before it.
    let before = journal.end();
    journal.append_raw(DbIndex(0), &vec![b'x'; 9 * BLOCK]);
    reader.advance(journal.end());
    journal.trim();
    assert_eq!(journal.first(), before);
}

#[test]
fn a_reader_that_sleeps_is_woken_and_one_of_an_old_journal_is_told() {
    let journal = Journal::default();
    journal.set_mode(Mode::Own, Some(Offset(0)));
    let reader = journal.join(Offset(0)).expect("the beginning");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(20));
            journal.append(DbIndex(0), b"x");
            journal.wake();
        });
        let begun = std::time::Instant::now();
        reader.wait(&journal, Duration::from_secs(30));
        assert!(begun.elapsed() < Duration::from_secs(20));
    });
    assert_eq!(reader.read(&journal, 100).expect("within reach").len(), 1);
    journal.set_mode(Mode::Follows, Some(Offset(900)));
    assert_eq!(reader.read(&journal, 100).unwrap_err(), OutOfReach);
}

#[test]
fn a_reader_that_stands_by_sleeps_through_the_workers_writes() {
    let journal = Journal::default();
    journal.set_mode(Mode::Own, Some(Offset(0)));
    let took = |wake: fn(&Journal), at_most| {
        let end = journal.end();
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| {
                let begun = std::time::Instant::now();
                journal.stand_by(end, at_most);
                begun.elapsed()
            });
            while journal.standing_by.load(Ordering::Relaxed) == 0 && !reader.is_finished() {
                std::thread::yield_now();
            }
            // The reader has looked at the end once it has released this lock.
            drop(journal.bed.lock());
            journal.append(DbIndex(0), b"x");
            wake(&journal);
            reader.join().expect("the reader")
        })
    };
    let (short, long) = (Duration::from_millis(200), Duration::from_secs(60));
    assert!(took(Journal::wake_sleepers, short) >= short);
    assert!(took(Journal::wake, long) < long / 2);
    assert!(took(Journal::ring, long) < long / 2);
}

#[test]
fn a_reader_of_batches_sleeps_until_its_batch_is_complete() {
    let journal = Journal::default();
    journal.set_mode(Mode::Own, Some(Offset(0)));
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            journal.wait_for_batch(Offset(4), Duration::from_secs(600));
            journal.end()
        });
        for _ in 0..2 {
            std::thread::sleep(Duration::from_millis(20));
            journal.append_stream_only(b"xy");
            journal.wake();
        }
        assert_eq!(reader.join().expect("the reader"), Offset(4));
    });
}

#[test]
fn keep_alives_are_for_replicas_only() {
    let journal = Journal::default();
    journal.set_mode(Mode::Own, Some(Offset(0)));
    journal.append_raw(DbIndex(0), b"abc");
    journal.append_stream_only(b"PING");
    journal.append_raw(DbIndex(0), b"d");
    assert_eq!(text(&journal, Offset(0)), b"abcPINGd");
    let reader = journal.join(Offset(0)).expect("the beginning");
    let hidden = |from| reader.marks(&journal, Offset(from)).expect("current").hidden;
    assert_eq!(hidden(0), [StreamOnly { start: Offset(3), len: 4, for_aof: None }]);
    assert!(hidden(4).is_empty());
}

#[test]
fn a_name_holds_from_where_it_was_given() {
    let journal = Journal::default();
    let id = |seed: u8| ReplicationId::from_bits([seed; 20]);
    journal.set_mode(Mode::Own, Some(Offset(10)));
    journal.name(id(1));
    journal.append_raw(DbIndex(0), b"abc");
    journal.name(id(2));
    journal.name(id(3));
    journal.append_raw(DbIndex(0), b"d");
    let reader = journal.join(Offset(10)).expect("the beginning");
    let marks = reader.marks(&journal, Offset(10)).expect("current");
    assert_eq!(marks.names.len(), 2, "nothing was ever called by the second name");
    let at = |offset| marks.name_at(Offset(offset));
    assert_eq!([at(9), at(10), at(12)], [None, Some(id(1)), Some(id(1))]);
    assert_eq!([at(13), at(99)], [Some(id(3)); 2]);
    drop(reader);
    for _ in 0..3 {
        journal.append_raw(DbIndex(0), &vec![b'x'; BLOCK]);
    }
    let reader = journal.join(journal.end()).expect("the end");
    let marks = reader.marks(&journal, journal.end()).expect("current");
    assert_eq!(marks.names, [Named { from: Offset(13), id: id(3) }]);
    journal.set_mode(Mode::Follows, Some(Offset(5)));
    assert!(reader.marks(&journal, Offset(5)).is_err(), "of another journal");
}

/// Opens a lane that no thread writes to, so that writers use theirs even if they never meet.
fn invite_to_lanes(journal: &Journal) {
    let mut tail = journal.tail.lock();
    if let Some(db) = tail.db {
        tail.lanes_from = Offset(0);
        drop(journal.lanes.open(&mut tail.lanes, SHARDS - 1, db));
    }
}

/// Appends one of all kinds of units, most of them small and in the first database.
fn append_numbered(journal: &Journal, number: usize) -> Offset {
    let (text, db) = (format!("<{number}>"), DbIndex(u8::from(number.is_multiple_of(7))));
    let request = |key: &str| {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, &["DEL", key]);
        bytes
    };
    match number % 2003 {
        0 => journal.append_stream_only(&request(&text)),
        1..4 => journal.append(db, &request(&text.repeat(5000))),
        4..500 => journal.append_transaction(db, request(&text), &[], Scope::none),
        _ => journal.append_request(db, &[b"DEL", text.as_bytes()], Scope::none),
    }
}

/// The requests of a journal. Each has its database, or none if it is for replicas only.
fn requests(journal: &Journal) -> Vec<(Option<Vec<u8>>, Vec<u8>)> {
    let (bytes, hidden) = (text(journal, Offset(0)), journal.tail.lock().stream_only.clone());
    let (mut all, mut words, mut db, mut at) = (Vec::new(), Vec::new(), None, 0);
    while let Frame::Whole(end) = Framer::new(1 << 20).frame(&bytes, at, &mut words) {
        if words[0].of(&bytes) == b"SELECT" {
            db = Some(words[1].of(&bytes).to_vec());
        } else {
            let is_hidden =
                hidden.iter().any(|it| (it.start.0, it.len) == (at as u64, (end - at) as u64));
            all.push((db.clone().filter(|_| !is_hidden), bytes[at..end].to_vec()));
        }
        words.clear();
        at = end;
    }
    assert_eq!(at, bytes.len());
    all
}

#[test]
fn many_writers_record_the_same_requests_as_one_in_their_order() {
    let [shared, lone] = &[(); 2].map(|()| Journal::default());
    let _readers = [shared, lone].map(|journal| {
        journal.set_mode(Mode::Own, Some(Offset(0)));
        journal.join(Offset(0)).expect("the beginning")
    });
    let write = |number: usize| {
        if number.is_multiple_of(101) {
            invite_to_lanes(shared);
        }
        let end = append_numbered(shared, number);
        if number.is_multiple_of(307) {
            assert!(!shared.read(Offset(end.0 - 1), 1).expect("within reach").is_empty());
        }
        (end, number)
    };
    let mut ends: Vec<(Offset, usize)> = std::thread::scope(|scope| {
        let share = move |first| (first..80_000).step_by(4).map(write).collect::<Vec<_>>();
        let writers = [0, 1, 2, 3].map(|first| scope.spawn(move || share(first)));
        writers.into_iter().flat_map(|writer| writer.join().expect("a writer")).collect()
    });
    ends.sort_unstable();
    ends.into_iter().for_each(|(_, number)| _ = append_numbered(lone, number));
    assert!(requests(shared) == requests(lone));
}

#[test]
fn other_databases_long_units_and_messages_leave_the_lanes_open() {
    let journal = Journal::default();
    journal.set_mode(Mode::Own, Some(Offset(0)));
    journal.append(DbIndex(0), b"first");
    invite_to_lanes(&journal);
    journal.append(DbIndex(1), b"other");
    journal.append(DbIndex(2), &[b'x'; 20_000]);
    let end = journal.append_stream_only(b"message");
    assert!(journal.lanes.is_any_open() && journal.take_appended() && !journal.take_appended());
    assert_eq!((journal.end(), journal.database()), (end, Some(DbIndex(0))));
}

#[test]
fn lanes_are_bounded_without_a_reader_and_close_for_a_lone_writer() {
    let journal = Journal::default();
    journal.set_mode(Mode::Own, Some(Offset(0)));
    journal.append(DbIndex(0), b"first");
    invite_to_lanes(&journal);
    for _ in 0..2000 {
        let end = journal.append(DbIndex(0), &[b'x'; 1000]);
        assert!(end.since(journal.tail.lock().end()) < BLOCK as u64);
    }
    assert!(!journal.lanes.is_any_open());
}

proptest! {
    #[test]
    fn every_reader_sees_the_same_bytes(
        pieces in proptest::collection::vec((0usize..3 * BLOCK, any::<bool>()), 1..12), from in any::<prop::sample::Index>(),
    ) {
        let journal = Journal::default();
        journal.set_mode(Mode::Own, Some(Offset(0)));
        let _reader = journal.join(Offset(0)).expect("the beginning");
        let mut model = Vec::new();
        for (at, (len, read)) in pieces.iter().enumerate() {
            let piece = vec![u8::try_from(at).unwrap_or(0); *len];
            model.extend_from_slice(&piece);
            prop_assert_eq!(journal.append_raw(DbIndex(0), &piece), Offset(model.len() as u64));
            if *read {
                let _ = journal.read(journal.end(), 1);
            }
        }
        let from = from.index(model.len() + 1);
        prop_assert_eq!(text(&journal, Offset(from as u64)), &model[from..]);
    }
}
