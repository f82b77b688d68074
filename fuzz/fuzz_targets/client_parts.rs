//! The inherited tags in an entry of the client crate, from hostile bytes: whatever is read is read again from its own bytes.
#![no_main]
#![allow(dead_code, reason = "the module holds more than the decoder needs")]

// The crate keeps its decoder to itself.
#[path = "../../crates/client/src/cache/parts.rs"]
mod parts;
#[path = "../../crates/client/src/cache/table.rs"]
mod table;

use libfuzzer_sys::fuzz_target;
use parts::Inherited;

fuzz_target!(|bytes: &[u8]| {
    if let Some(inherited) = Inherited::decode(bytes) {
        let written = inherited.encode();
        assert!(written.len() <= bytes.len());
        assert_eq!(Inherited::decode(&written), Some(inherited));
    }
});
