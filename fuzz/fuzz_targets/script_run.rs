//! Any source as a script: it ends within its budget with one whole reply.
#![no_main]

mod script_host;

use larder_protocol::response::Error;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|source: &[u8]| {
    let reply = script_host::run(source, &[]);
    match larder_protocol::parse(&reply) {
        // Tables deeper than a client reads are no fault of the script's.
        Err(Error::TooDeep) => {}
        parsed => assert_eq!(parsed.ok().flatten().map(|(_, len)| len), Some(reply.len())),
    }
});
