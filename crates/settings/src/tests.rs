//! Properties of the merge and of the decoders, and the file of a release.

use proptest::prelude::*;

use crate::exchange::{Message, Session, Step};
use crate::file::FileError;
use crate::map::ClusterId;
use crate::{Edit, Kind, Map, Notes, Secret, Stored, Summary};

/// Changes as the writer, the name and the value.
type History = Vec<(u8, u8, Option<Vec<u8>>)>;

fn history() -> impl Strategy<Value = History> {
    let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..8));
    prop::collection::vec((0..3u8, 0..4u8, value), 0..6)
}

fn map_of(history: History) -> Map {
    history.into_iter().fold(Map::default(), |map, (writer, name, value)| {
        let edit = Edit { key: Kind::USER.key(&[name]), value };
        map.edited(vec![edit], [writer; 40], 0, ClusterId::MIN)
    })
}

fn session(secret: &[u8], challenge: u8, responder: u8) -> Session {
    Session::new(&Secret::new(secret).unwrap(), [1; 32], &[challenge; 32], &[responder; 40])
}

proptest! {
    #[test]
    fn maps_merge_in_any_order(a in history(), b in history(), c in history()) {
        let (a, b, c) = (map_of(a), map_of(b), map_of(c));
        let merge = |one: &Map, other: &Map| one.merged(other).unwrap();
        prop_assert_eq!(merge(&a, &b), merge(&b, &a));
        prop_assert_eq!(merge(&merge(&a, &b), &c), merge(&a, &merge(&b, &c)));
        prop_assert_eq!(a.includes(&b), merge(&a, &b) == a);
        prop_assert_eq!(merge(&a, &a), a);
    }

    #[test]
    fn a_damaged_map_is_refused_or_written_back_unchanged(
        history in history(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
    ) {
        let mut bytes = map_of(history).encode();
        let is_intact = changes.is_empty();
        for (at, byte) in changes {
            *at.get_mut(&mut bytes) = byte;
        }
        let decoded = Map::decode(&bytes);
        prop_assert!(decoded.is_some() || !is_intact);
        prop_assert!(decoded.is_none_or(|map| map.encode() == bytes));
    }

    #[test]
    fn a_file_is_read_back_and_any_damage_is_refused(
        history in history(),
        at in any::<prop::sample::Index>(),
        flips in 1..=255u8,
        (source, is_missing, is_joining) in ("[a-z:]{0,2}", any::<bool>(), any::<bool>()),
    ) {
        let notes = Notes { source, is_missing, is_joining };
        let stored = Stored { secret: Secret::new(b"secret"), map: map_of(history), notes };
        let mut file = stored.encode();
        prop_assert_eq!(Stored::decode(&file), Ok(stored));
        prop_assert!(Stored::decode(&file[..at.index(file.len())]).is_err());
        *at.get_mut(&mut file) ^= flips;
        prop_assert!(Stored::decode(&file).is_err());
    }

    #[test]
    fn a_changed_message_does_not_open(
        plain in prop::collection::vec(any::<u8>(), 0..50),
        at in any::<prop::sample::Index>(),
        flips in 1..=255u8,
    ) {
        let session = session(b"secret", 2, 3);
        let mut bytes = session.seal(Step::Offer, &plain);
        prop_assert_eq!(session.open(&Message::decode(&bytes).unwrap()), Some(plain));
        *at.get_mut(&mut bytes) ^= flips;
        // The caller's nonce selects the session.
        let message = Message::decode(&bytes).filter(|message| message.call == [1; 32]);
        prop_assert_eq!(message.and_then(|message| session.open(&message)), None);
    }

    #[test]
    fn any_summary_is_written_back_unchanged(bytes in any::<[u8; Summary::BYTES]>()) {
        prop_assert!(Summary::decode(&bytes).is_none_or(|summary| summary.encode() == bytes));
    }
}

#[test]
fn a_message_opens_only_with_the_same_secret_challenge_and_responder() {
    let bytes = session(b"secret", 2, 3).seal(Step::Proof, b"digest");
    let message = Message::decode(&bytes).unwrap();
    for other in [session(b"guess", 2, 3), session(b"secret", 4, 3), session(b"secret", 2, 4)] {
        assert_eq!(other.open(&message), None);
    }
}

#[test]
fn the_digest_does_not_depend_on_values() {
    let digest = |value: &[u8]| map_of(vec![(1, 1, Some(value.to_vec()))]).digest();
    assert_eq!(digest(b"one"), digest(b"two"));
    assert_eq!(Summary::decode(&[0; Summary::BYTES]), None);
}

/// Every later release must read this file.
#[test]
fn the_file_of_release_0_2_is_read() {
    let file = include_bytes!("../tests/settings-0.2.larder");
    let stored = Stored::decode(file).unwrap();
    assert_eq!(stored.secret, Secret::new(b"the-secret-of-this-test"));
    assert_eq!(stored.map.value(&Kind::OPTION.key(b"maxmemory")), Some(&b"64mb"[..]));
    assert_eq!(stored.map.value(&Kind::LIMITS.key(b"shop")), Some(&b"max-rate=100"[..]));
    assert!(stored.map.value(&Kind::USER.key(b"shop")).unwrap().starts_with(b"on "));
    assert_eq!(stored.map.get(&Kind::USER.key(b"leaver")).unwrap().value, None);
    assert_eq!(stored.map.version(), 2);
    assert_eq!(Stored::decode(b""), Err(FileError::Signature));
}

/// The same for version 3.
#[test]
fn the_file_of_release_0_7_with_an_unsharded_database_is_read() {
    let file = include_bytes!("../tests/settings-0.7.larder");
    assert!(file.starts_with(b"LARDER SETTINGS 3\n"));
    let stored = Stored::decode(file).unwrap();
    assert_eq!(stored.map.value(&Kind::DATABASE.key(b"0")), Some(&b"unsharded"[..]));
    assert_eq!(stored.encode(), file);
}

#[test]
fn an_unset_user_is_out_of_force_until_it_is_set_again() {
    let write = |map: &Map, kind: Kind| {
        let edit = Edit { key: kind.key(b"shop"), value: Some(Vec::new()) };
        map.edited(vec![edit], [0; 40], 0, ClusterId::MIN)
    };
    let holds = |map: &Map| {
        [Kind::USER, Kind::LIMITS].map(|kind| map.in_force().get(&kind.key(b"shop")).is_some())
    };
    let set = write(&write(&Map::default(), Kind::USER), Kind::LIMITS);
    let unset = write(&set, Kind::UNSET_USER);
    assert_eq!(holds(&unset.merged(&set).unwrap()), [false, false]);
    assert_eq!(holds(&write(&unset, Kind::USER)), [true, false]);
}
