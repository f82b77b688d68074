//! Messages between keepers, a replica's credentials, and the roster in nodes.conf.

#![no_main]

use larder_cluster::roster::{Credentials, Message, Saved};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Some(message) = Message::decode(data) {
        assert_eq!(Message::decode(&message.encode()), Some(message));
    }
    if let Some(credentials) = Credentials::parse(data) {
        assert_eq!(Credentials::parse(credentials.to_string().as_bytes()), Some(credentials));
    }
    if let Some(saved) = str::from_utf8(data).ok().and_then(Saved::parse) {
        assert_eq!(Saved::parse(&saved.to_string()), Some(saved));
    }
});
