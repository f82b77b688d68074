//! Any text as the manifest of a backup: what is accepted has each slot once, and is written and read as the same.

#![no_main]

use larder_admin::backup::manifest::Manifest;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &[u8]| {
    let Ok(manifest) = Manifest::parse(text) else { return };
    let slots: usize = manifest.shards.iter().map(|shard| shard.slot_set().len()).sum();
    assert_eq!(slots, larder_base::Slot::COUNT);
    assert!(manifest.shards.iter().all(|shard| !shard.file.contains('/')));
    let again = Manifest::parse(manifest.render().unwrap().as_bytes());
    assert_eq!(again, Ok(manifest));
});
