//! The rules of the ledger, without sockets.

use std::sync::Arc;

use larder_base::Rng;
use larder_engine::pubsub::Address;

use super::backlog::Backlog;
use super::charge::{Charge, Holding, Need};
use super::gathering::{Gatherer, SILENCE_MS_MAX};
use super::victims::{Holder, STALL_MS_MAX, STALL_MS_MAX_IN_EXCESS, Verdict};
use super::*;

const NOW: Millis = Millis(100_000);

fn ledger() -> Arc<Ledger> {
    let ledger = Arc::new(Ledger::default());
    ledger.configure(Some(32 * MIB), MIB);
    ledger
}

fn below(rng: &mut Rng, bound: usize) -> usize {
    usize::try_from(rng.below(bound as u64)).unwrap()
}

fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut rng = Rng::new(seed);
    (0..len).map(|_| rng.next_u64().to_le_bytes()[0]).collect()
}

fn input(bytes: usize) -> Holding {
    Holding { requests: bytes, input_needed: bytes, ..Holding::default() }
}

#[test]
fn a_crowd_of_large_requests_leaves_room_for_smaller_ones() {
    let ledger = ledger();
    let mut crowd: Vec<Charge> = (0..200).map(|_| Charge::default()).collect();
    let granted = crowd.iter_mut().map(|it| it.ask(&ledger, Need::Input, 2 * MIB)).filter(|is| *is);
    assert_eq!(granted.count(), 11);
    assert!(Charge::default().ask(&ledger, Need::Input, MIB));
    assert_eq!(crowd.iter_mut().map(|it| it.ask_again(&ledger)).filter(|is| *is).count(), 1);
    assert_eq!(ledger.uncounted(), 0, "granted room is not allocated yet");
    drop(crowd);
    assert!(!ledger.is_short() && Charge::default().overdraw(&ledger));
}

#[test]
fn requests_above_the_budget_take_turns_and_others_go_on() {
    let ledger = ledger();
    let [mut first, mut second] = [Charge::default(), Charge::default()];
    assert!(
        !first.ask(&ledger, Need::Input, 100 * MIB) && !second.ask(&ledger, Need::Input, 100 * MIB)
    );
    assert!(first.ask_again(&ledger) && !second.ask_again(&ledger));
    first.enter(&ledger, input(100 * MIB));
    assert_eq!((ledger.excess(), ledger.uncounted()), (0, 99 * MIB));
    assert!(Charge::default().ask(&ledger, Need::Reply, 2 * MIB));
    first.enter(&ledger, input(40 * KIB));
    assert!(!first.ask(&ledger, Need::Input, 100 * MIB) && second.ask_again(&ledger));
}

/// Transactions grow in steps, and release nothing before they are complete.
#[test]
fn clients_that_grow_together_all_finish_within_the_budget() {
    for seed in 0..20 {
        let (ledger, mut rng) = (ledger(), Rng::new(seed));
        let mut clients: Vec<_> =
            (0..100).map(|_| (Charge::default(), 0, below(&mut rng, 3 * MIB))).collect();
        while !clients.is_empty() {
            let mut has_moved = false;
            clients.retain_mut(|(charge, held, size)| {
                if charge.ask_again(&ledger) || charge.ask(&ledger, Need::Input, *held) {
                    *held += 1 + below(&mut rng, 64 * KIB);
                    charge.enter(&ledger, input(*held));
                    has_moved = true;
                }
                assert!(ledger.total() <= 32 * MIB, "seed {seed}");
                *held < *size
            });
            assert!(has_moved, "seed {seed}: all wait");
        }
        assert_eq!((ledger.total(), ledger.used()), (0, 0));
    }
}

#[test]
fn shares_shrink_while_others_need_the_room() {
    let ledger = ledger();
    assert_eq!((ledger.room(), ledger.journal_room()), (32 * MIB, 20 * MIB));
    ledger.change(Account::Replies, 0, 16 * MIB);
    ledger.set(Account::Snapshots, 10 * MIB);
    ledger.divide();
    assert_eq!((ledger.room(), ledger.journal_room()), (22 * MIB, 12 * MIB));
}

#[test]
fn the_journal_leaves_room_for_freed_memory_until_it_has_returned() {
    let ledger = ledger();
    let rooms_with = |above_maxmemory: usize, above_accounts: usize| {
        ledger.set_unreturned(Unreturned { above_maxmemory, above_accounts });
        (ledger.room() / MIB, ledger.journal_room() / MIB)
    };
    assert_eq!(rooms_with(16 * MIB, 16 * MIB), (16, 12));
    assert_eq!(rooms_with(16 * MIB, 0), (16, 20));
    assert_eq!(rooms_with(32 * MIB, 32 * MIB), (8, 8));
    assert_eq!(rooms_with(0, 0), (32, 20));
}

#[test]
fn equal_output_of_one_user_exists_once() {
    let (ledger, page) = (ledger(), noise(1, 500_000));
    let receive = |user: &[u8], number: usize| {
        let (mut backlog, out) =
            (Backlog::default(), [number.to_string().as_bytes(), &page].concat());
        backlog.push_output(&ledger, Account::Replies, user, out, number * 100);
        backlog
    };
    let _readers: Vec<Backlog> = (0..100).map(|number| receive(b"web", number)).collect();
    assert!((500_000..510_000).contains(&ledger.total()));
    let _other = receive(b"other", 0);
    assert!(ledger.total() > 1_000_000);
}

#[test]
fn a_value_is_charged_once_its_key_is_gone() {
    let (ledger, value) = (ledger(), Arc::new(vec![7; MIB]));
    let mut readers = [Backlog::default(), Backlog::default()];
    let room = ledger.room_for_values();
    readers.iter_mut().for_each(|reader| reader.push_value(&ledger, &value, 10));
    assert_eq!(ledger.room_for_values(), room - MIB);
    ledger.charge_deleted_values();
    assert_eq!(ledger.total(), 0);
    drop(value);
    ledger.charge_deleted_values();
    assert!((MIB..MIB + KIB).contains(&ledger.total()));
    drop(readers);
    assert_eq!((ledger.total(), ledger.room_for_values()), (0, room));
}

#[test]
fn backlogs_give_back_exactly_their_bytes_however_similar_those_are() {
    let (ledger, mut rng, common) = (ledger(), Rng::new(1), noise(2, 20_000));
    let mut clients: Vec<(Backlog, Vec<u8>)> = (0..4).map(|_| Default::default()).collect();
    for _ in 0..3000 {
        let (backlog, expected) = &mut clients[below(&mut rng, 4)];
        let mut bytes = common[below(&mut rng, common.len())..].to_vec();
        let (changed, sent) = (below(&mut rng, 3 * bytes.len()), below(&mut rng, bytes.len() + 1));
        if let Some(byte) = bytes.get_mut(changed / (1 + 20 * below(&mut rng, 2))) {
            *byte ^= 1;
        }
        expected.extend_from_slice(&bytes[sent..]);
        backlog.push_output(&ledger, Account::Messages, b"", bytes, sent);
        let count = below(&mut rng, 12_000);
        assert_eq!(backlog.advance(count), count.saturating_sub(expected.len()));
        expected.drain(..count.min(expected.len()));
        assert!(backlog.parts().collect::<Vec<_>>().concat() == *expected);
        assert_eq!(backlog.len(), expected.len());
    }
    drop(clients);
    assert_eq!(ledger.total(), 0);
}

#[test]
fn a_stalled_client_is_closed_only_if_its_memory_is_needed() {
    let ledger = ledger();
    let holder = |token, bytes, stalled_ms| Holder {
        token,
        bytes,
        stalled_ms,
        has_backlog: true,
        ..Holder::default()
    };
    let holders = vec![
        holder(1, MIB, STALL_MS_MAX),
        holder(2, 2 * MIB, STALL_MS_MAX_IN_EXCESS),
        holder(3, 3 * MIB, 0),
        Holder { has_backlog: false, ..holder(5, 5 * MIB / 2, STALL_MS_MAX_IN_EXCESS) },
        holder(4, KIB, STALL_MS_MAX),
    ];
    assert_eq!(ledger.victims(holders.clone(), NOW), []);
    ledger.note_awaited(NOW);
    assert_eq!(ledger.victims(holders.clone(), NOW), [(1, Verdict::Stalled)]);
    assert_eq!(ledger.victims(holders.clone(), NOW).len(), 2, "the next ones get less time");
    ledger.note_awaited(Millis(0));
    ledger.change(Account::Replies, 0, 33 * MIB);
    assert_eq!(ledger.victims(holders, NOW), [(2, Verdict::Stalled)]);
}

#[test]
fn a_subscriber_does_not_pay_for_one_on_another_worker() {
    let ledger = ledger();
    let listener = |bytes| Holder { token: 1, bytes, unread_messages: bytes, ..Holder::default() };
    ledger.change(Account::Messages, 0, 33 * MIB);
    ledger.listeners.store(2, Relaxed);
    assert_eq!(ledger.victims(vec![listener(MIB)], NOW), []);
    assert_eq!(ledger.victims(vec![listener(32 * MIB)], NOW), [(1, Verdict::BehindMessages)]);
}

fn gathering(ledger: &Arc<Ledger>, bytes: usize) -> Charge {
    let mut charge = Charge::default();
    charge.enter(ledger, Holding { replies: bytes, gathered: bytes, ..Holding::default() });
    charge
}

#[test]
fn streams_get_room_beside_the_clients_that_wait_for_them() {
    let ledger = ledger();
    let mut clients = [(); 4].map(|()| gathering(&ledger, 12 * MIB));
    assert!(clients[0].overdraw(&ledger) && !clients[1].overdraw(&ledger));
    let mut streams = [(); 3].map(|()| Charge::default());
    streams.iter_mut().for_each(|it| it.is_stream = true);
    assert!(!Charge::default().ask(&ledger, Need::Reply, MIB));
    assert!(streams[0].ask(&ledger, Need::Reply, MIB));
    assert!(!streams[1..].iter_mut().any(|it| it.ask(&ledger, Need::Input, 20 * MIB)));
    assert!(streams[1].ask_again(&ledger) && !streams[2].ask_again(&ledger));
    drop((clients, streams));
    assert_eq!(
        [&ledger.traffic, &ledger.overdraft, &ledger.gathered].map(|it| it.load(Relaxed)),
        [0; 3]
    );
}

#[test]
fn a_reader_does_not_pay_for_replies_that_are_being_gathered() {
    let ledger = ledger();
    let stalled_ms = STALL_MS_MAX_IN_EXCESS;
    let reader =
        Holder { token: 1, bytes: MIB, stalled_ms, has_backlog: true, ..Holder::default() };
    let _gathering = gathering(&ledger, 40 * MIB);
    assert_eq!(ledger.victims(vec![reader], NOW), []);
    ledger.change(Account::Replies, 0, 33 * MIB);
    assert_eq!(ledger.victims(vec![reader], NOW), [(1, Verdict::Stalled)]);
}

#[test]
fn the_oldest_client_that_still_asks_gathers_its_reply() {
    let ledger = ledger();
    let [first, second, third] =
        [1, 2, 3].map(|token| Gatherer::join(&ledger, Address { worker: 0, token }, NOW));
    assert_eq!([&first, &second, &third].map(|it| it.ask(NOW)), [true, false, false]);
    let later = NOW.saturating_add(SILENCE_MS_MAX);
    assert_eq!(
        [&second, &third, &first, &second].map(|it| it.ask(later)),
        [true, false, true, false]
    );
    drop(second);
    assert_eq!(first.leave(later).map(|next| next.token), Some(3));
    assert!(third.ask(later));
    assert_eq!(third.leave(later), None);
    assert!(ledger.gatherers.lock().is_empty());
}
