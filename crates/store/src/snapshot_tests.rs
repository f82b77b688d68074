//! A snapshot shows exactly what was there at the cut, whatever happens between its steps: against a
//! picture of the whole keyspace that is taken at the cut.

use std::collections::BTreeMap;

use larder_base::hash::KeyHasher;
use proptest::prelude::*;

use super::*;
use crate::record::Payload;
use crate::settings::Settings;
use crate::value::module::test_type::Pages;
use crate::value::stream::{Bound, Group, Pending, StreamId};
use crate::value::{End, Hash, List, Set, SortedSet, Stream, Thresholds, Typed, ValueRef};
use crate::view::{Deadline, View};

/// What a key holds, as text: its type, deadline and sorted members.
type Picture = BTreeMap<(u8, Vec<u8>), String>;

fn describe(record: Readable<'_>) -> String {
    let text = match record.payload() {
        Payload::Text(text) | Payload::Json(text) => format!("{}", text.escape_ascii()),
        Payload::Int(value) => value.to_string(),
        Payload::Boxed(value) => match value {
            ValueRef::Text(text) => format!("{}", text.escape_ascii()),
            ValueRef::List(list) => {
                format!("{:?}", list.iter().map(|t| t.to_vec()).collect::<Vec<_>>())
            }
            ValueRef::Set(set) => sorted(set.iter().map(|t| format!("{:?}", t.to_vec()))),
            ValueRef::Hash(hash) => {
                sorted(hash.entries().map(|(f, v, d)| field(&f.to_vec(), &v.to_vec(), d)))
            }
            ValueRef::SortedSet(set) => {
                sorted(set.iter().map(|(m, s)| format!("{:?} {s}", m.to_vec())))
            }
            ValueRef::Stream(stream) => entries(stream),
            ValueRef::Module(_) => {
                format!("{:?}", Pages::of(value).unwrap().iter().collect::<Vec<_>>())
            }
        },
    };
    format!("{:?} {:?} {text}", record.kind(), record.deadline())
}

fn entries(stream: &Stream) -> String {
    let mut text = format!("{:?}", stream.counters());
    for entry in stream.range(StreamId::MIN, StreamId::MAX) {
        let fields = entry.fields().map(|(name, value)| (name.to_vec(), value.to_vec()));
        text.push_str(&format!("{:?} {:?}", entry.id, fields.collect::<Vec<_>>()));
    }
    for group in stream.groups() {
        let pending = group.pending_from(StreamId::MIN).collect::<Vec<_>>();
        text.push_str(&format!("{:?} {:?} {pending:?}", group.name(), group.last_id));
    }
    text
}

/// Adds entries, which are pending for a group at once.
fn add_entries(stream: &mut Stream, count: u16, limits: &Thresholds) {
    stream.add_group(Group::new(b"group", StreamId::MIN, None));
    for m in 0..count {
        let last = stream.counters().last_id;
        let id = StreamId { ms: last.ms + u64::from(m % 3), seq: last.seq + 1 };
        stream.add(id, &[b"field", &number(m)], limits);
        let Some(group) = stream.group_mut(b"group") else { continue };
        group.add_consumer(&[b'a' + (m % 3) as u8], Millis(1));
        if let Some(consumer) = group.hear(&[b'a' + (m % 3) as u8], Millis(2)) {
            group.assign(Pending { id, delivered: Millis(3), count: 1, consumer });
        }
    }
}

fn field(name: &[u8], value: &[u8], deadline: Option<Millis>) -> String {
    format!("{name:?} {value:?} {deadline:?}")
}

fn sorted(members: impl Iterator<Item = String>) -> String {
    let mut members: Vec<String> = members.collect();
    members.sort();
    members.join(", ")
}

fn picture(keyspace: &Keyspace, settings: &Settings) -> Picture {
    let mut all = Picture::new();
    for db in 0..2 {
        // A moment before every deadline: what has expired and was not looked at is still there.
        let mut view = keyspace.view_all(settings, DbIndex(db), Millis(0));
        view.for_each_key(|key, record| {
            all.insert((db, key.to_vec()), record.with_resident(describe));
        });
    }
    all
}

/// A big collection under way: database, key, type, deadline, announced members.
type Opened = (u8, Vec<u8>, Kind, Option<Millis>, usize);

/// Gathers what a snapshot shows.
#[derive(Default)]
struct Taken {
    all: Picture,
    open: Option<Opened>,
    members: Vec<String>,
}

impl Taken {
    fn visit(&mut self, item: Item<'_>) {
        match item {
            Item::Record(db, record) => self.put(db.0, record.key().to_vec(), describe(record)),
            Item::Begin(head) => {
                self.open =
                    Some((head.db.0, head.key.to_vec(), head.kind, head.deadline, head.len));
            }
            Item::Member(record, score) => self.members.push(match (score, &self.open) {
                (Some(score), _) => format!("{:?} {score}", record.key()),
                (None, Some((_, _, Kind::Hash, ..))) => {
                    field(record.key(), record.inline_text(), record.deadline())
                }
                (None, _) => format!("{:?}", record.key()),
            }),
            Item::Unreadable(reason) => panic!("{reason}"),
            Item::End => {
                let (db, key, kind, deadline, len) = self.open.take().expect("begun");
                assert_eq!(self.members.len(), len, "as many members as were announced");
                let text = sorted(std::mem::take(&mut self.members).into_iter());
                self.put(db, key, format!("{kind:?} {deadline:?} {text}"));
            }
        }
    }

    fn put(&mut self, db: u8, key: Vec<u8>, text: String) {
        let before = self.all.insert((db, key.clone()), text);
        assert!(before.is_none(), "{} was shown twice", key.escape_ascii());
    }
}

#[derive(Clone, Debug)]
enum Act {
    Set(u8, u8, u16),
    Append(u8, u16),
    Fill(u8, u8, u16),
    Change(u8, u16),
    Shrink(u8, u16),
    Expire(u8, u8),
    Delete(u8),
    Rename(u8, u8),
    Copy(u8, u8),
    MoveDb(u8),
    Flush(u8),
    Pass(u8),
    Step(u8),
    Begin,
}

fn acts() -> impl Strategy<Value = Vec<Act>> {
    let key = 0u8..24;
    let one = prop_oneof![
        4 => (key.clone(), 0u8..3, any::<u16>()).prop_map(|(k, d, n)| Act::Set(k, d, n)),
        1 => (key.clone(), any::<u16>()).prop_map(|(k, n)| Act::Append(k, n)),
        5 => (key.clone(), 0u8..6, 0u16..900).prop_map(|(k, t, n)| Act::Fill(k, t, n)),
        6 => (key.clone(), 0u16..900).prop_map(|(k, n)| Act::Change(k, n)),
        2 => (key.clone(), 0u16..900).prop_map(|(k, n)| Act::Shrink(k, n)),
        2 => (key.clone(), 0u8..5).prop_map(|(k, d)| Act::Expire(k, d)),
        2 => key.clone().prop_map(Act::Delete),
        3 => (key.clone(), key.clone()).prop_map(|(a, b)| Act::Rename(a, b)),
        1 => (key.clone(), key.clone()).prop_map(|(a, b)| Act::Copy(a, b)),
        1 => key.prop_map(Act::MoveDb),
        1 => (0u8..2).prop_map(Act::Flush),
        1 => (0u8..4).prop_map(Act::Pass),
        8 => (1u8..200).prop_map(Act::Step),
        2 => Just(Act::Begin),
    ];
    proptest::collection::vec(one, 1..120)
}

fn name(number: u8) -> Vec<u8> {
    // Some share a slot, so that tables have more than one record.
    format!("{{{}}}k{number}", number % 5).into_bytes()
}

fn number(n: u16) -> Vec<u8> {
    format!("member-{n}").into_bytes()
}

/// Fills a key with up to `n` members of the type `t`, if it has that type or none.
fn fill(view: &mut View<'_>, key: &[u8], t: u8, n: u16) {
    let limits = view.settings().thresholds;
    let members = (0..n).step_by(1 + usize::from(n % 7));
    match t {
        0 => {
            let Ok(mut list) = view.write_or_create::<List>(key) else { return };
            members
                .for_each(|m| list.push(&[number(m), vec![b'.'; 40]].concat(), End::Back, &limits));
        }
        1 => {
            let Ok(mut set) = view.write_or_create::<Set>(key) else { return };
            members.for_each(|m| {
                set.insert(&number(m), &limits);
            });
        }
        2 => {
            let Ok(mut hash) = view.write_or_create::<Hash>(key) else { return };
            for m in members {
                hash.set(&number(m), &number(m / 2), Millis(1), &limits);
                if m % 3 == 0 {
                    hash.set_deadline(
                        &number(m),
                        Some(Millis(90_000 + i64::from(m))),
                        Millis(1),
                        &limits,
                    );
                }
            }
        }
        3 => {
            let Ok(mut stream) = view.write_or_create::<Stream>(key) else { return };
            add_entries(&mut stream, n, &limits);
        }
        5 => {
            let Ok(mut pages) = view.write_or_create::<Pages>(key) else { return };
            members.for_each(|m| pages.push(&number(m)));
        }
        _ => {
            let Ok(mut set) = view.write_or_create::<SortedSet>(key) else { return };
            members.for_each(|m| {
                set.insert(&number(m), f64::from(m % 50), &limits);
            });
        }
    }
    view.remove_if_empty(key);
}

/// Changes one member of whatever a key holds.
fn change(view: &mut View<'_>, key: &[u8], n: u16) {
    let limits = view.settings().thresholds;
    if let Ok(Some(mut list)) = view.write::<List>(key) {
        let at = usize::from(n) % list.len().max(1);
        list.set(at, &number(n), &limits);
    } else if let Ok(Some(mut set)) = view.write::<Set>(key) {
        set.remove(&number(n));
        set.insert(&number(n + 1), &limits);
    } else if let Ok(Some(mut hash)) = view.write::<Hash>(key) {
        let long = if n.is_multiple_of(50) { 70_000 } else { 5000 };
        let value = if n.is_multiple_of(10) { vec![b'x'; long] } else { number(n ^ 1) };
        hash.set(&number(n), &value, Millis(1), &limits);
        hash.set_deadline(&number(n + 1), None, Millis(1), &limits);
    } else if let Ok(Some(mut set)) = view.write::<SortedSet>(key) {
        set.insert(&number(n), f64::from(n % 77), &limits);
    } else if let Ok(Some(mut pages)) = view.write::<Pages>(key) {
        pages.push(&number(n));
    } else if let Ok(Some(mut stream)) = view.write::<Stream>(key) {
        add_entries(&mut stream, 1, &limits);
        let id = stream.range(StreamId { ms: n.into(), seq: 0 }, StreamId::MAX).next();
        if let Some(id) = id.map(|entry| entry.id) {
            stream.delete(id);
            stream.group_mut(b"group").map(|group| group.acknowledge(id));
        }
    }
}

fn shrink(view: &mut View<'_>, key: &[u8], n: u16) {
    let limits = view.settings().thresholds;
    if let Ok(Some(mut list)) = view.write::<List>(key) {
        let first = usize::from(n) % list.len().max(1);
        list.trim(first, 30, &limits);
    } else if let Ok(Some(mut set)) = view.write::<Set>(key) {
        (n..900).for_each(|m| {
            set.remove(&number(m));
        });
    } else if let Ok(Some(mut hash)) = view.write::<Hash>(key) {
        (n..900).for_each(|m| {
            hash.remove(&number(m), Millis(1));
        });
    } else if let Ok(Some(mut set)) = view.write::<SortedSet>(key) {
        set.remove_range(usize::from(n) / 4..usize::from(n));
    } else if let Ok(Some(mut stream)) = view.write::<Stream>(key) {
        stream.trim(Bound::Len(n.into()), n.is_multiple_of(2), None);
    }
    view.remove_if_empty(key);
}

fn act(keyspace: &Keyspace, settings: &Settings, now: Millis, act: &Act) {
    let mut view = keyspace.view_all(settings, DbIndex(0), now);
    match *act {
        Act::Set(k, d, n) => {
            let deadline = match d {
                0 => Deadline::None,
                1 => Deadline::Keep,
                _ => Deadline::At(Millis(100_000 + i64::from(n))),
            };
            let long =
                if n % 9 == 0 { if n % 5 == 0 { 9000 } else { 3000 } } else { usize::from(n % 40) };
            let text = if n % 2 == 0 { n.to_string().into_bytes() } else { vec![b'x'; long] };
            view.set_string(&name(k), &text, deadline);
        }
        Act::Append(k, n) => {
            let _ = view.edit_string(&name(k), |text| text.extend_from_slice(&number(n)));
        }
        Act::Fill(k, t, n) => fill(&mut view, &name(k), t, n),
        Act::Change(k, n) => change(&mut view, &name(k), n),
        Act::Shrink(k, n) => shrink(&mut view, &name(k), n),
        Act::Expire(k, d) => {
            let when = (d > 0).then(|| Millis(now.0 + 10 * i64::from(d)));
            view.set_deadline(&name(k), when);
        }
        Act::Delete(k) => {
            view.remove(&name(k));
        }
        Act::Rename(a, b) => {
            view.contains(&name(b));
            if let Some(record) = view.take_record(&name(a)) {
                view.put_record(record.with_key(&name(b)));
            }
        }
        Act::Copy(a, b) => {
            let copy = view.record(&name(a)).map(|record| record.copy_as(&name(b)));
            if let Some(copy) = copy.filter(|_| a != b) {
                view.put_record(copy);
            }
        }
        Act::MoveDb(k) => {
            view.select(DbIndex(1));
            view.contains(&name(k));
            view.select(DbIndex(0));
            if let Some(record) = view.take_record(&name(k)) {
                view.select(DbIndex(1));
                view.put_record(record);
            }
        }
        Act::Flush(_) | Act::Pass(_) | Act::Step(_) | Act::Begin => {}
    }
}

fn check(acts: &[Act]) {
    let keyspace = Keyspace::new(KeyHasher::new(3, 4), 2);
    let settings = settings();
    let mut now = Millis(1_000);
    let mut running: Vec<(Snapshot, Picture, Taken)> = Vec::new();
    let mut trash = Vec::new();
    for one in acts {
        match one {
            Act::Begin => {
                let expected = picture(&keyspace, &settings);
                match keyspace.begin_snapshot() {
                    Ok(snapshot) => running.push((snapshot, expected, Taken::default())),
                    Err(Busy) => assert_eq!(running.len(), LANES),
                }
            }
            Act::Step(budget) => {
                let at = usize::from(*budget) % running.len().max(1);
                let Some((snapshot, _, taken)) = running.get_mut(at) else { continue };
                if !snapshot.step(&keyspace, usize::from(*budget), &mut |item| taken.visit(item)) {
                    let (_, expected, taken) = running.remove(at);
                    assert_eq!(taken.all, expected);
                }
            }
            Act::Flush(db) => trash.push(keyspace.flush(DbIndex(*db))),
            Act::Pass(ms) => now.0 += i64::from(*ms),
            other => act(&keyspace, &settings, now, other),
        }
    }
    for (mut snapshot, expected, mut taken) in running {
        while snapshot.step(&keyspace, 50, &mut |item| taken.visit(item)) {}
        assert_eq!(taken.all, expected);
    }
    assert_eq!(keyspace.snapshot_bytes(), 0);
    assert!(keyspace.snapshots().strays.lock().orphans.is_empty());
    assert!(!trash.iter_mut().any(Trash::is_needed));
    // What changed meanwhile is as right as ever.
    check_present(&keyspace, &settings);
}

/// A snapshot of this moment shows all that is there.
fn check_present(keyspace: &Keyspace, settings: &Settings) {
    let expected = picture(keyspace, settings);
    let mut snapshot = keyspace.begin_snapshot().expect("a free lane");
    let mut taken = Taken::default();
    while snapshot.step(keyspace, 1000, &mut |item| taken.visit(item)) {}
    assert_eq!(taken.all, expected);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]
    #[test]
    fn a_snapshot_shows_the_moment_of_its_cut(acts in acts()) {
        check(&acts);
    }
}

#[test]
fn a_collection_that_is_emptied_is_shown_as_it_was() {
    for kind in 0..4 {
        check(&[Act::Fill(0, kind, 427), Act::Begin, Act::Shrink(0, 0), Act::Set(0, 0, 0)]);
    }
}

#[test]
fn tables_that_were_emptied_meanwhile_are_narrow_afterwards() {
    let keyspace = Keyspace::new(KeyHasher::new(3, 4), 2);
    let settings = settings();
    let limits = settings.thresholds;
    let edit = |edit: &dyn Fn(&mut View<'_>, &[u8])| {
        let mut view = keyspace.view_all(&settings, DbIndex(0), Millis(1));
        (0..60_000).for_each(|number| edit(&mut view, format!("{{t}}{number}").as_bytes()));
    };
    edit(&|view, name| {
        view.set_string(name, b"x", Deadline::None);
        view.write_or_create::<Set>(b"{t}").expect("a set").insert(name, &limits);
    });
    let mut snapshot = keyspace.begin_snapshot().expect("a free lane");
    assert!(snapshot.step(&keyspace, 10, &mut |_| {}));
    edit(&|view, name| {
        if !name.ends_with(b"}7") {
            view.remove(name);
            view.write::<Set>(b"{t}").expect("a set").expect("one").remove(name);
        }
    });
    while snapshot.step(&keyspace, 1000, &mut |_| {}) {}
    let at = keyspace.locate(b"{t}");
    let data = keyspace.lock(DbIndex(0), at.slot).expect("a slot");
    let set = data.table.at(data.table.find(at.hash, b"{t}").expect("a set"));
    let bytes = (data.table.memory_usage(), set.memory_usage());
    assert!(bytes.0 < 1000 && bytes.1 < 1000, "{bytes:?}");
}

/// Lets three threads walk for as long as they can.
fn walk_in_threads(keyspace: &Keyspace, snapshot: &mut Snapshot, all: &mut Taken) {
    let walk = |mut share: Share| {
        let mut taken = Taken::default();
        while !share.is_between_slots() || share.has_more(keyspace) {
            share.step(keyspace, 40, &|_, _| true, &mut |item| taken.visit(item));
        }
        (share, taken)
    };
    let walked = std::thread::scope(|scope| {
        let shares = [(); 3].map(|()| snapshot.share());
        shares.map(|share| scope.spawn(move || walk(share))).map(|it| it.join().expect("a walk"))
    });
    for (share, taken) in walked {
        snapshot.rejoin(share);
        taken.all.into_iter().for_each(|((db, key), text)| all.put(db, key, text));
    }
}

/// The same with two snapshots in threads of their own, one of which is shared by several.
#[test]
fn a_snapshot_is_whole_whatever_happens_beside_it() {
    let keyspace = Keyspace::new(KeyHasher::new(3, 4), 2);
    let settings = settings();
    let mut rng = larder_base::Rng::new(5);
    for _ in 0..8 {
        for k in 0..20 {
            act(&keyspace, &settings, Millis(1), &Act::Fill(k, k % 4, 800));
        }
        std::thread::scope(|scope| {
            for lane in 0..LANES {
                let expected = picture(&keyspace, &settings);
                let mut snapshot = keyspace.begin_snapshot().expect("a free lane");
                let keyspace = &keyspace;
                scope.spawn(move || {
                    let mut taken = Taken::default();
                    while snapshot.step(keyspace, 40, &mut |item| taken.visit(item)) {
                        if lane == 1 && snapshot.can_be_shared(keyspace) {
                            walk_in_threads(keyspace, &mut snapshot, &mut taken);
                        }
                    }
                    assert_eq!(taken.all, expected);
                });
            }
            for _ in 0..200 {
                let mut key = || u8::try_from(rng.below(24)).unwrap_or(0);
                let (a, b) = (key(), key());
                let one = match key() {
                    0..4 => Act::Rename(a, b),
                    4..6 => Act::MoveDb(a),
                    6..12 => Act::Change(a, u16::from(b) * 30),
                    12..14 => Act::Delete(a),
                    14..16 => Act::Fill(a, b % 4, 500),
                    16..18 => {
                        drop(keyspace.flush(DbIndex(b % 2)));
                        continue;
                    }
                    _ => Act::Set(a, 0, u16::from(b)),
                };
                act(&keyspace, &settings, Millis(1), &one);
            }
        });
        (0..2).for_each(|db| drop(keyspace.flush(DbIndex(db))));
    }
}

#[test]
fn a_flush_frees_what_no_snapshot_needs() {
    let keyspace = Keyspace::new(KeyHasher::new(3, 4), 2);
    let settings = settings();
    for k in 0..20 {
        act(&keyspace, &settings, Millis(1), &Act::Fill(k, k % 4, 800));
    }
    let mut snapshot = keyspace.begin_snapshot().expect("a free lane");
    assert!(snapshot.step(&keyspace, 10, &mut |_| {}));
    let mut old = keyspace.flush(DbIndex(0));
    assert_eq!((old.len(), keyspace.len(DbIndex(0)), old.is_needed()), (20, 0, true));
    // What came since is nobody's.
    act(&keyspace, &settings, Millis(1), &Act::Set(0, 0, 0));
    assert!(!keyspace.flush(DbIndex(0)).is_needed());
    // The old goes first, and what comes meanwhile does not hold it.
    act(&keyspace, &settings, Millis(1), &Act::Set(0, 0, 0));
    while old.is_needed() {
        assert!(snapshot.step(&keyspace, 1000, &mut |_| {}));
    }
    assert_eq!(old.len(), 20);
    while snapshot.step(&keyspace, 1000, &mut |_| {}) {}
    assert!(keyspace.begin_snapshot().is_ok() && keyspace.has_free_lane());
    assert!(keyspace.begin_snapshot().is_ok() && !keyspace.has_free_lane());
    assert_eq!(keyspace.begin_snapshot().expect_err("both taken"), Busy);
}

#[test]
fn a_collection_that_went_and_came_back_is_looked_for_again() {
    let keyspace = Keyspace::new(KeyHasher::new(3, 4), 2);
    let settings = settings();
    act(&keyspace, &settings, Millis(1), &Act::Fill(0, 1, 896));
    let mut snapshot = keyspace.begin_snapshot().expect("a free lane");
    while snapshot.current.is_none() {
        assert!(snapshot.step(&keyspace, 10, &mut |_| {}));
    }
    let big = snapshot.current.clone().expect("begun");
    act(&keyspace, &settings, Millis(1), &Act::Rename(0, 1));
    // Here the snapshot looks where it was, and finds nothing.
    let looked = Arc::new((big.db, big.at, big.key));
    act(&keyspace, &settings, Millis(1), &Act::Rename(1, 0));
    let strays = keyspace.snapshots().strays.lock();
    let name = (snapshot.lane, big.id);
    let back = strays.moved_since(name, &looked).expect("it may be there again");
    assert_eq!(back, looked);
    assert_eq!(strays.moved_since(name, &back), None, "it has been looked for since");
}

#[test]
fn nobody_who_deletes_waits_for_members_to_be_shown() {
    let keyspace = Keyspace::new(KeyHasher::new(3, 4), 2);
    let settings = settings();
    for k in 0..20 {
        act(&keyspace, &settings, Millis(1), &Act::Fill(k, 1, 896));
    }
    let begun = (0..LANES).map(|_| keyspace.begin_snapshot().expect("a free lane"));
    let begun: Vec<Snapshot> = begun.collect();
    (0..20).for_each(|k| act(&keyspace, &settings, Millis(1), &Act::Delete(k)));
    // Each lane finds them by the names that it gave them, however many there are.
    assert_eq!(keyspace.snapshots().strays.lock().orphans.len(), 20 * LANES);
    for mut snapshot in begun {
        let mut members = 0;
        while snapshot.step(&keyspace, 100, &mut |item| {
            members += usize::from(matches!(item, Item::Member(..)));
            assert!(keyspace.snapshots().strays.try_lock().is_some());
        }) {}
        assert_eq!(members, 20 * 896);
    }
    assert_eq!(keyspace.snapshot_bytes(), 0);
}

#[test]
fn nobody_waits_for_a_long_value_to_be_written_down() {
    let keyspace = Keyspace::new(KeyHasher::new(3, 4), 2);
    let settings = settings();
    let mut view = keyspace.view_all(&settings, DbIndex(0), Millis(1));
    view.set_string(&name(0), &[b'x'; 100_000], Deadline::None);
    fill(&mut view, &name(1), 0, 896);
    let limits = settings.thresholds;
    let key = name(2);
    let mut list = view.write_or_create::<List>(&key).expect("a list");
    list.push(&[b'x'; 100_000], End::Back, &limits);
    drop(view);
    let expected = picture(&keyspace, &settings);
    let mut snapshot = keyspace.begin_snapshot().expect("a free lane");
    let mut taken = Taken::default();
    while snapshot.step(&keyspace, 100, &mut |item| {
        let Item::Record(_, record) = &item else { panic!("{:?}", taken.all) };
        let (key, bytes) = (record.key().to_vec(), record.memory_usage());
        let slot = keyspace.slot_for_command(DbIndex(0), keyspace.locate(&key).slot);
        assert!(slot.expect("a slot").with(|it| it.try_lock().is_some()));
        // What goes at this moment is there for the snapshot alone, until it is written down.
        let before = keyspace.snapshot_bytes();
        assert!(before < 1000, "{before}");
        keyspace.view_all(&settings, DbIndex(0), Millis(1)).remove(&key);
        let more = keyspace.snapshot_bytes() - before;
        assert!((bytes * 9 / 10..=bytes).contains(&more), "{more} of {bytes}");
        taken.visit(item);
    }) {}
    assert_eq!(taken.all, expected);
    assert_eq!(keyspace.snapshot_bytes(), 0);
}

#[test]
fn long_values_are_shown_over_many_steps() {
    const LONG: usize = 300_000;
    let keyspace = Keyspace::new(KeyHasher::new(3, 4), 2);
    let settings = settings();
    let names: Vec<String> = (0..40).map(|n| format!("{{t}}{n}")).collect();
    let mut view = keyspace.view_all(&settings, DbIndex(0), Millis(1));
    for name in &names {
        view.set_string(name.as_bytes(), &[b'x'; LONG], Deadline::None);
    }
    drop(view);
    let expected = picture(&keyspace, &settings);
    let mut snapshot = keyspace.begin_snapshot().expect("a free lane");
    let (mut taken, mut shown) = (Taken::default(), 0);
    while snapshot.step(&keyspace, 100, &mut |item| taken.visit(item)) {
        let together = taken.all.len() - shown;
        assert!(together * LONG < (1 << 20) + LONG, "{together} in one step");
        if shown == 0 {
            // What keys let go stays until the last is shown, and weighs as much.
            let mut view = keyspace.view_all(&settings, DbIndex(0), Millis(1));
            for name in &names {
                view.remove(name.as_bytes());
            }
        }
        shown = taken.all.len();
        let bytes = keyspace.snapshot_bytes();
        assert_eq!(bytes > names.len() * LONG, shown < names.len(), "{bytes} after {shown}");
    }
    assert_eq!(taken.all, expected);
    assert_eq!(keyspace.snapshot_bytes(), 0);
}

#[test]
fn nobody_waits_for_long_members_to_be_written_down() {
    static LONG: [u8; 100_000] = [b'x'; 100_000];
    let keyspace = Keyspace::new(KeyHasher::new(3, 4), 2);
    let settings = settings();
    let limits = settings.thresholds;
    let mut view = keyspace.view_all(&settings, DbIndex(0), Millis(1));
    for (key, others) in [(0, 3), (1, 3), (2, 400)] {
        let key = name(key);
        let mut hash = view.write_or_create::<Hash>(&key).expect("a hash");
        hash.set(b"long", &LONG, Millis(1), &limits);
        hash.set_deadline(b"long", Some(Millis(90_000)), Millis(1), &limits);
        for n in 0..others {
            hash.set(&number(n), b"1", Millis(1), &limits);
        }
    }
    // Short ones that are long together, and a long one in the small form.
    let key = name(3);
    let mut set = view.write_or_create::<Set>(&key).expect("a set");
    for n in 0..200 {
        set.insert(&[&number(n), &LONG[..1000]].concat(), &limits);
    }
    let wide = Thresholds { hash_value: LONG.len(), ..limits };
    let key = name(4);
    let mut hash = view.write_or_create::<Hash>(&key).expect("a hash");
    hash.set(b"long", &LONG, Millis(1), &wide);
    assert_eq!(hash.encoding_name(), "listpack");
    drop(view);
    let expected = picture(&keyspace, &settings);
    let mut snapshot = keyspace.begin_snapshot().expect("a free lane");
    // A change of a short member keeps no other.
    let mut view = keyspace.view_all(&settings, DbIndex(0), Millis(1));
    let key = name(0);
    let mut hash = view.write::<Hash>(&key).expect("a hash").expect("one");
    hash.set(&number(0), b"2", Millis(1), &limits);
    drop(view);
    assert!(keyspace.snapshot_bytes() < 1000, "{}", keyspace.snapshot_bytes());
    let (mut taken, mut locked) = (Taken::default(), 0);
    while snapshot.step(&keyspace, 100, &mut |item| {
        let slots = (0..5).map(|key| keyspace.locate(&name(key)).slot);
        let mut slots = slots.filter_map(|slot| keyspace.slot_for_command(DbIndex(0), slot));
        if let Item::Record(_, record) | Item::Member(record, _) = &item
            && !slots.all(|slot| slot.with(|it| it.try_lock().is_some()))
        {
            locked += record.memory_usage();
        }
        taken.visit(item);
    }) {
        // A step goes through whole buckets.
        assert!(locked < 120_000, "{locked} bytes under a lock");
        locked = 0;
    }
    assert_eq!(taken.all, expected);
    assert_eq!(keyspace.snapshot_bytes(), 0);
}

/// Collections pass through shards, and become tables early enough to be saved piece by piece.
fn settings() -> Settings {
    let thresholds = Thresholds { sharded_entries: 200, ..Thresholds::default() };
    Settings { thresholds, ..Settings::default() }
}

/// What is changed so after the cut of so many snapshots weighs so much, until they are through.
fn weight_of(snapshots: usize, acts: &[Act]) -> usize {
    let keyspace = Keyspace::new(KeyHasher::new(3, 4), 2);
    let settings = settings();
    // A text of 3,000 bytes in a buffer of its own, a list of 896 elements (47,000 bytes), and a set of as many members.
    for one in [Act::Set(0, 0, 9), Act::Fill(1, 0, 896), Act::Fill(2, 1, 896)] {
        act(&keyspace, &settings, Millis(1), &one);
    }
    let mut view = keyspace.view_all(&settings, DbIndex(0), Millis(1));
    view.edit_string(&name(0), |_| ()).expect("a text");
    drop(view);
    let begun = (0..snapshots).map(|_| keyspace.begin_snapshot().expect("a free lane"));
    let begun: Vec<Snapshot> = begun.collect();
    acts.iter().for_each(|one| act(&keyspace, &settings, Millis(1), one));
    let weight = keyspace.snapshot_bytes();
    for mut snapshot in begun {
        while snapshot.step(&keyspace, 1000, &mut |_| {}) {}
    }
    assert_eq!(keyspace.snapshot_bytes(), 0);
    weight
}

#[test]
fn only_what_snapshots_alone_hold_is_weighed() {
    for (acts, least, most) in [
        // Gone, written over, and changed in place: the old text is there for the snapshot.
        (&[Act::Delete(0)][..], 3000, 3200),
        (&[Act::Set(0, 0, 0)], 3000, 3200),
        (&[Act::Append(0, 1)], 3000, 3200),
        // The key still holds it, or another one does.
        (&[Act::Expire(0, 3)], 1, 200),
        (&[Act::Rename(0, 5)], 1, 200),
        (&[Act::Copy(0, 5), Act::Delete(0)], 1, 200),
        (&[Act::Delete(1)], 40_000, 60_000),
        (&[Act::Change(1, 500)], 1, 500),
        // The key shared it with its copy, and lets it go.
        (&[Act::Expire(0, 3), Act::Delete(0)], 3000, 3200),
        (&[Act::Expire(0, 3), Act::Set(0, 0, 0)], 3000, 3200),
        (&[Act::Expire(0, 3), Act::Append(0, 1), Act::Delete(0)], 3000, 3200),
        (&[Act::Change(1, 500), Act::Delete(1)], 30_000, 60_000),
        (&[Act::Expire(0, 3), Act::Expire(0, 4), Act::Rename(0, 5)], 1, 200),
        (&[Act::Expire(0, 3), Act::Copy(0, 5), Act::Delete(0)], 1, 200),
        (&[Act::Delete(2)], 15_000, 80_000),
        (&[Act::Change(2, 500)], 1, 100),
    ] {
        for snapshots in 1..=LANES {
            let weight = weight_of(snapshots, acts);
            let most = if most > 200 { most + 200 } else { most * snapshots };
            assert!((least..=most).contains(&weight), "{snapshots}, {acts:?}: {weight}");
        }
    }
}

#[test]
fn the_last_long_element_of_a_list_is_weighed_once_it_was_taken() {
    static LONG: [u8; 100_000] = [b'x'; 100_000];
    let keyspace = Keyspace::new(KeyHasher::new(3, 4), 2);
    let settings = settings();
    let mut view = keyspace.view_all(&settings, DbIndex(0), Millis(1));
    let key = name(0);
    let mut list = view.write_or_create::<List>(&key).expect("a list");
    list.push(&LONG, End::Back, &settings.thresholds);
    drop(view);
    let mut snapshot = keyspace.begin_snapshot().expect("a free lane");
    let mut view = keyspace.view_all(&settings, DbIndex(0), Millis(1));
    let key = name(0);
    let mut list = view.write::<List>(&key).expect("a list").expect("one");
    list.pop(End::Back, &settings.thresholds);
    assert!(view.remove_if_empty(&name(0)));
    drop(view);
    assert!(keyspace.snapshot_bytes() > LONG.len());
    while snapshot.step(&keyspace, 100, &mut |_| {}) {}
    assert_eq!(keyspace.snapshot_bytes(), 0);
}
