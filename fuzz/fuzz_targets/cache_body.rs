//! Any bytes as the body of a cache entry: it is refused, or unpacked to no more than the limit.

#![no_main]

use larder_store::keyspace::tags::names;
use libfuzzer_sys::fuzz_target;

const LIMIT: usize = 1 << 16;

fuzz_target!(|input: &[u8]| {
    assert!(names::of_entry(input).count() <= names::TAGS_MAX);
    assert!(names::skip(input).is_none_or(|rest| rest.len() < input.len()));
    let Some((packing, body)) = input.split_first() else { return };
    if let Some(value) = larder_commands::cache::body::value(*packing, body, LIMIT) {
        assert!(value.len() <= LIMIT.max(body.len()));
    }
});
