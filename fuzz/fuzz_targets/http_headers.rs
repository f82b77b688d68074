//! Any bytes as the Host or Authorization header of a request to the HTTP port.

#![no_main]

use larder_http::headers::{parse_basic, parse_host};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|header: &[u8]| {
    if let Some(name) = parse_host(header) {
        let header = String::from_utf8_lossy(header).to_ascii_lowercase();
        assert!(
            header.trim_start_matches('[').starts_with(&name),
            "the name is what a browser resolves"
        );
    }
    if let Some(login) = parse_basic(header) {
        assert!(!login.user.is_empty() && !login.user.contains(&b':'));
    }
});
