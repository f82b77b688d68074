//! The text forms, and the placement of keepers. The simulator tests the rules.

use std::sync::Arc;

use larder_base::Rng;
use larder_base::time::Millis;

use super::paxos::{Acceptor, Ballot, Proposal};
use super::saved::{Bond, Life};
use super::*;
use crate::nodes_conf::NodesConf;
use crate::replication::{Offset, Position, ReplicationId};
use crate::{NodeId, SlotSet};

fn id(number: u64) -> NodeId {
    NodeId::random(&mut Rng::new(number))
}

fn roster(rng: &mut Rng) -> Arc<Roster> {
    let entries = (0..rng.below(4)).zip(0..).map(|(shard, first): (u64, u16)| Entry {
        version: rng.next_u64(),
        process: rng.next_u64(),
        members: (0..rng.below(3)).map(|node| Member { node: id(node), life: node }).collect(),
        ..Entry::new(id(shard), id(shard + 9), shard, SlotSet::of_range(first * 9..=first * 10))
    });
    let (entries, keepers) = (entries.collect(), (0..3).map(id).collect());
    let mode = [Mode::Off, Mode::Keepers, Mode::NoLoss][rng.below_usize(3)];
    Arc::new(Roster { founding: rng.next_u64(), number: rng.next_u64(), mode, keepers, entries })
}

fn saved(rng: &mut Rng) -> Saved {
    let ballot = Ballot { round: rng.next_u64(), process: rng.next_u64() };
    let history = ReplicationId::parse(id(7).as_str().as_bytes()).unwrap();
    Saved {
        roster: Some(roster(rng)),
        acceptor: Acceptor {
            promised: ballot,
            accepted: Some(Proposal { ballot, roster: roster(rng) }),
        },
        handed: SlotSet::of_range(5..=16_383),
        bond: Some(Bond { founder: id(1), founding: 2, epoch: 3 }),
        life: Life { histories: vec![history], ..Life::new(rng.next_u64(), true) },
    }
    .ended_at(Position { id: history, offset: Offset(4) })
}

fn messages(rng: &mut Rng) -> Vec<Message> {
    let (number, term, founding) = (rng.next_u64(), rng.next_u64(), rng.next_u64());
    let (ballot, sent) = (Ballot { round: term, process: founding }, Millis(term.cast_signed()));
    let proposal = Proposal { ballot, roster: roster(rng) };
    vec![
        Message::Behind,
        Message::Chosen(roster(rng)),
        Message::Prepare { number, ballot },
        Message::Promise { number, ballot, accepted: None },
        Message::Promise { number, ballot, accepted: Some(proposal.clone()) },
        Message::Accept { number, proposal },
        Message::Accepted { number, ballot },
        Message::Outbid { number, ballot },
        Message::Beat { term, sent, resigns: true },
        Message::Echo { term, sent, life: number },
        Message::Standing { term, offset: number, answers: false },
        Message::Ready { name: id(term), version: number },
        Message::Declined { name: id(term) },
        Message::Bind { founding, layout: number },
        Message::Bound { founding, epoch: number },
        Message::Objects { founding, objection: Objection::Moving },
        Message::Unbind { founding },
    ]
}

#[test]
fn messages_are_read_as_written_and_damaged_ones_do_no_harm() {
    for seed in 0..50 {
        let rng = &mut Rng::new(seed);
        for message in messages(rng) {
            let mut bytes = message.encode();
            assert_eq!(Message::decode(&bytes), Some(message), "seed {seed}");
            let at = rng.below_usize(bytes.len());
            bytes[at] = b"/-,09a\xff"[rng.below_usize(7)];
            for damaged in [&bytes[..], &bytes[..at]].into_iter().filter_map(Message::decode) {
                assert_eq!(Message::decode(&damaged.encode()), Some(damaged), "seed {seed}");
            }
        }
    }
}

#[test]
fn saved_state_with_any_damaged_byte_is_refused() {
    for seed in 0..4 {
        let saved = saved(&mut Rng::new(seed));
        let text = saved.to_string();
        assert_eq!(Saved::parse(&text), Some(saved));
        for at in 0..text.len() {
            let other = if &text[at..=at] == "1" { "2" } else { "1" };
            assert_eq!(Saved::parse(&format!("{}{other}{}", &text[..at], &text[at + 1..])), None);
            assert_eq!(Saved::parse(&text[..at]), None);
        }
    }
}

#[test]
fn a_file_of_the_first_format_is_read() {
    let conf = NodesConf::parse(include_str!("nodes-format-1.conf")).unwrap().unwrap();
    let roster = conf.roster.unwrap().roster.unwrap();
    assert_eq!((roster.mode, roster.keepers.len()), (Mode::NoLoss, 3));
    assert_eq!((roster.entries[0].members.len(), roster.entries[0].slots.len()), (3, 16_384));
}

/// The zones of the keepers, for nodes in these zones. Capitals own slots.
fn keepers_among(zones: &str) -> Option<String> {
    let lower = zones.to_lowercase();
    let candidate = |(number, at): (u64, usize)| Candidate {
        id: id(number),
        domain: &lower[at..=at],
        is_keeper: false,
        owns_slots: lower[at..=at] != zones[at..=at],
    };
    let mut candidates: Vec<_> = (0..).zip(0..zones.len()).map(candidate).collect();
    let keepers = place_keepers(&candidates)?;
    candidates.iter_mut().for_each(|one| one.is_keeper = keepers.contains(&one.id));
    assert_eq!(place_keepers(&candidates).as_ref(), Some(&keepers), "{zones} is not stable");
    Some(
        zones
            .chars()
            .zip(candidates)
            .filter(|(_, one)| one.is_keeper)
            .map(|(zone, _)| zone)
            .collect(),
    )
}

#[test]
fn keepers_survive_a_zone_and_avoid_primaries() {
    assert_eq!(keepers_among("Ab"), None);
    assert_eq!(keepers_among("Abc").unwrap(), "Abc");
    assert_eq!(keepers_among("Aabc").unwrap(), "abc");
    assert_eq!(keepers_among("Aaaabc").unwrap(), "abc");
    assert_eq!(keepers_among("ABCaabbc").unwrap(), "aabbc");
}

#[test]
fn a_replica_that_streams_again_needs_no_full_sync() {
    let member = Member { node: id(1), life: 7 };
    let link = Credentials { term: 3, member, is_lasting: true, is_fresh: false };
    let needs_copy = |ledger: &mut Ledger| ledger.report(100, 100).replicas[0].needs_copy;
    let mut ledger = Ledger::default();
    ledger.obey(Orders { is_gated: true, term: 3, awaited: vec![member], ..Orders::default() });

    assert!(ledger.attach(&link));
    ledger.note_needs_copy(&link);
    ledger.detach(&link);
    assert!(needs_copy(&mut ledger));

    assert!(ledger.attach(&link));
    ledger.acknowledge(&link, 100, Some(100));
    assert!(!needs_copy(&mut ledger));
}
