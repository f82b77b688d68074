//! The header of BF.LOADCHUNK and the argument of BF.LOAD from any bytes: what is accepted is a filter that finds what it is given.
#![no_main]

use larder_bloom::redis::{self, Header};
use larder_bloom::valkey;
use libfuzzer_sys::fuzz_target;

const BYTES_MAX: u64 = 1 << 20;

fuzz_target!(|bytes: &[u8]| {
    let header = Header::decode(bytes).ok().filter(|header| header.bytes() <= BYTES_MAX);
    let copied = header.and_then(|header| header.into_filter().ok());
    if let Some(filter) = &copied {
        assert_eq!(Header::encode(filter), bytes);
    }
    for mut filter in copied.into_iter().chain(valkey::decode(bytes)) {
        let _ = redis::write_chunk(&mut filter, bytes.len() % 64, b"chunk");
        for item in bytes.chunks(8).take(32) {
            let added = filter.add(item, &|held, more| held + more <= BYTES_MAX);
            assert_eq!(added.is_ok(), filter.contains(item));
        }
    }
});
