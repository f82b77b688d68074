//! Any text as the file of `larder cluster apply`: what is accepted has a node for each place in its shape.

#![no_main]

use larder_admin::apply::Declaration;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &[u8]| {
    let Ok(declaration) = Declaration::parse(text, &|_| Ok(Some("password".to_owned()))) else {
        return;
    };
    assert!(!declaration.nodes.is_empty());
    assert_eq!(declaration.nodes.len(), declaration.shape.nodes());
});
