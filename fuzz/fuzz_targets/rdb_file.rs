//! RDB files from hostile bytes: no panic, any split reads the same, and what was read is written and read again.
#![no_main]

use std::io::{BufRead, BufReader};

use larder_persist::rdb::{
    Error, Frame, Frames, Item, KeyHead, Options, Reader, Record, Splitter, Version, Writer,
};
use larder_store::{Payload, Thresholds};
use libfuzzer_sys::fuzz_target;

/// The keys with their values, as far as they are whole, and how it ended.
fn read(source: impl BufRead) -> (Vec<Item>, String) {
    let mut items = Vec::new();
    let mut reader = match Reader::new(source, &Thresholds::default()) {
        Ok(reader) => reader,
        Err(error) => return (items, error.to_string()),
    };
    loop {
        match reader.next_item() {
            Ok(Some(item)) => items.push(item),
            Ok(None) => return (items, "end".into()),
            Err(error) => return (items, error.to_string()),
        }
    }
}

/// The number of keys, if the file can be read in small parts.
fn split(bytes: &[u8]) -> Result<usize, Error> {
    let (mut splitter, mut keys) = (Splitter::of_snapshot(bytes, 40)?, 0);
    while splitter.next_key(&mut KeyHead::default())? == Record::Key {
        splitter.value(|_| Ok::<(), Error>(()))?;
        keys += 1;
    }
    Ok(keys)
}

/// The number of items, if the file can be read with its keys framed in short runs.
fn framed(bytes: &[u8]) -> Result<usize, Error> {
    let (mut frames, mut items) = (Frames::new(Reader::new(bytes, &Thresholds::default())?), 0);
    while let Some(frame) = frames.next_frame(40)? {
        match frame {
            Frame::Item(_) => items += 1,
            Frame::Keys(keys) => keys.decode().try_for_each(|item| item.map(|_| items += 1))?,
        }
    }
    Ok(items)
}

fuzz_target!(|bytes: &[u8]| {
    // Guessing a head would take the fuzzer too long, so the first byte may choose one: for compact hashes, LZ4 or zstd.
    let bytes = &match bytes {
        [0, rest @ ..] => [b"REDIS0015", rest].concat(),
        [1, rest @ ..] => [b"VCS\x01\x01\0\x01\x04\x22\x4d\x18\x40\x40\xc0", rest].concat(),
        [2, rest @ ..] => [b"VCS\x01\x02\0\x01\x28\xb5\x2f\xfd", rest].concat(),
        other => other.to_vec(),
    }[..];
    let (items, end) = read(bytes);
    let (again, same_end) = read(BufReader::with_capacity(3, bytes));
    // How much a decompressor yields before it meets damage depends on the split.
    if end == "end" || same_end == "end" || !bytes.starts_with(b"VCS") {
        assert_eq!(end, same_end);
        assert_eq!(items.len(), again.len());
    }
    assert_eq!(framed(bytes).ok(), (end == "end").then_some(items.len()));
    let is_key = |item: &&Item| matches!(item, Item::Entry(_) | Item::EmptyKey(_));
    if let (Ok(keys), "end") = (split(bytes), end.as_str()) {
        assert_eq!(keys, items.iter().filter(is_key).count());
    }
    let options = Options { version: Version::Valkey(80), ..Options::default() };
    let mut writer = Writer::new(Vec::new(), options).expect("80 is written");
    let mut keys = 0;
    for item in &items {
        if let Item::Entry(entry) = item {
            let payload = Payload::Boxed(entry.value.as_ref());
            writer
                .entry(&entry.key, entry.deadline, entry.eviction, &payload)
                .expect("80 has all forms");
            keys += 1;
        }
    }
    let written = writer.finish().expect("into memory");
    let (back, end) = read(written.as_slice());
    assert_eq!(end, "end");
    assert_eq!(back.len(), keys + 1);
});
