//! Any bytes as a map, a settings file, a summary and a message of the exchange: no panic; what is read is written as the same,
//! and a node that has a secret stores nothing for a caller that lacks it.
#![no_main]

use larder_base::time::Millis;
use larder_settings::exchange::Message;
use larder_settings::{
    ChangeError, Edit, Host, Machine, Map, Peer, Place, Policy, Secret, Stored, Summary,
};
use libfuzzer_sys::fuzz_target;

struct Untouched;

impl Host for Untouched {
    fn fetch_secret(&mut self, _: Peer) {}
    fn return_secret(&mut self, _: &Secret) {
        panic!("a stranger made the node send its secret");
    }
    fn store(&mut self, _: &Stored) -> Result<(), String> {
        panic!("a stranger has changed the settings")
    }
    fn apply(&mut self, _: &Map, _: bool) {}
    fn announce(&mut self, _: Summary, _: bool) {}
    fn send(&mut self, _: Peer, _: Vec<u8>) {}
    fn prepare(&mut self, _: &Map) -> Option<Vec<Edit>> {
        None
    }
    fn finish(&mut self, _: Result<(), ChangeError>) {}
    fn warn(&mut self, _: &str) {}
    fn wall_clock(&self) -> i64 {
        0
    }
}

fuzz_target!(|bytes: &[u8]| {
    if let Some(map) = Map::decode(bytes) {
        assert_eq!(map.encode(), bytes);
        let stored = Stored { map, ..Stored::default() };
        assert_eq!(Stored::decode(&stored.encode()), Ok(stored));
    }
    if let Ok(stored) = Stored::decode(bytes) {
        assert_eq!(stored.encode(), bytes);
    }
    if let Some(start) = bytes.first_chunk() {
        assert!(Summary::decode(start).is_none_or(|summary| summary.encode() == *start));
    }
    assert!(Message::decode(bytes).is_none_or(|message| message.encode() == bytes));

    let stored = Stored { secret: Secret::new(b"secret"), ..Stored::default() };
    let mut machine =
        Machine::new(stored, Place::Primary([0; 40]), Policy::Compare, [0; 32], Millis(0));
    for message in bytes.split(|byte| *byte == b'\n') {
        machine.advance(&mut Untouched, Millis(0));
        machine.receive(&mut Untouched, Peer::Member([1; 40]), message);
    }
});
