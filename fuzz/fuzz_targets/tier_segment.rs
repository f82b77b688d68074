//! Any bytes in the place of a part of a segment: no panic, a read gives what was written or an error, and a scan ends.
#![no_main]

use larder_tier::disk::simulated::SimulatedDisk;
use larder_tier::{Batch, Storage};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let [high, low, cuts, damage @ ..] = input else { return };
    let disk = SimulatedDisk::default();
    let storage = Storage::new(Box::new(disk.clone()), 1 << 20);
    let value = |key: u8| vec![key; usize::from(key) * 200];
    let mut addresses = Vec::new();
    for keys in [0..4, 4..8] {
        let mut batch = Batch::default();
        keys.for_each(|key| batch.push(&[key], &[&value(key)]));
        let placed = storage.append(&mut batch).unwrap();
        placed.addresses.iter().for_each(|address| storage.retain(*address));
        addresses.extend_from_slice(&placed.addresses);
    }
    storage.close_open_segments();
    disk.edit(|file| {
        let at = usize::from(u16::from_be_bytes([*high, *low])) % file.len();
        file[at..].iter_mut().zip(damage).for_each(|(byte, new)| *byte = *new);
        if cuts % 2 == 1 {
            file.truncate(at + damage.len());
        }
    });
    for (key, address) in (0..).zip(addresses) {
        assert!(storage.locate(address).read(&[key]).ok().is_none_or(|read| read == value(key)));
    }
    if let Some(mut scan) = storage.plan(0) {
        while scan.step(|_, entry| assert_eq!(entry.value, value(entry.key[0]))) == Ok(true) {}
    }
});
