//! DUMP payloads of every type from hostile bytes, with a footer made right: no panic, and what was restored is
//! dumped and restored again.
#![no_main]

use larder_persist::crc64::Crc64;
use larder_persist::rdb::{ProducerUpdate, Version, dump, restore};
use larder_store::{Payload, Thresholds};
use libfuzzer_sys::fuzz_target;

/// The id of the module type that builds with debug assertions contain, without its encoding version.
const TEST_TYPE: u64 = 0xb5eb_2dfa_dca9_7800;
/// The ids of the Bloom filters of Redis and of Valkey.
const FILTERS: [u64; 2] = [0x3016_e5a2_89be_f804, 0x6e5a_2899_f96d_ac01];

fuzz_target!(|bytes: &[u8]| {
    // The producers of a stream are read from behind its value, and from the journal.
    if let Some(update) = ProducerUpdate::decode(&[b"larder-idmp\x01", bytes].concat()) {
        update.apply(&mut larder_store::value::stream::Stream::new());
    }
    let Some((version, value)) = bytes.split_first() else { return };
    let version: u16 = match version % 5 {
        0 => 9,
        1 => 11,
        2 => 12,
        3 => 15,
        _ => 80,
    };
    // Guessing the 64-bit id of a module type would take the fuzzer too long, so the second byte chooses one.
    let value = match value {
        [7, version @ 0..=3, fields @ ..] => {
            [&[7, 0x81], &(TEST_TYPE | u64::from(*version)).to_be_bytes()[..], fields].concat()
        }
        [7, which @ 16..=17, fields @ ..] => {
            [&[7, 0x81], &FILTERS[usize::from(which - 16)].to_be_bytes()[..], fields].concat()
        }
        other => other.to_vec(),
    };
    let mut payload = [&value[..], &version.to_le_bytes()].concat();
    payload.extend_from_slice(&Crc64::of(&payload).to_le_bytes());
    let limits = Thresholds::default();
    let Ok(value) = restore(&payload, &limits) else { return };
    let dumped =
        dump(&Payload::Boxed(value.as_ref()), Version::Valkey(80)).expect("80 has all forms");
    let again = restore(&dumped, &limits).expect("our own payload");
    assert_eq!(value.as_ref().kind(), again.as_ref().kind());
    let twice =
        dump(&Payload::Boxed(again.as_ref()), Version::Valkey(80)).expect("80 has all forms");
    assert_eq!(dumped.len(), twice.len());
});
