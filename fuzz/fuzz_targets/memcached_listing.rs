//! Lines of `lru_crawler metadump` from hostile bytes: no panic, and a key is never longer than its line.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let key = larder_import::parse_listed_key(&[b"key=", bytes].concat());
    assert!(key.is_none_or(|key| key.len() <= bytes.len()));
});
