//! Files and payloads that Redis 8.12.2 has written after HIMPORT, and Valkey 9.2.2 with `rdbcompression lz4` and `zstd`.

use std::collections::BTreeMap;
use std::io::Write;

use super::*;

const COMPACT: &[u8] = include_bytes!("peers/redis-8.12.snapshot");
const LZ4: &[u8] = include_bytes!("peers/valkey-9.2-lz4.snapshot");
const ZSTD: &[u8] = include_bytes!("peers/valkey-9.2-zstd.snapshot");
/// The names and the values each stand in a listpack or one by one.
const PAYLOADS: [(&str, &[u8]); 4] = [
    ("small", include_bytes!("peers/redis-8.12-small.dump")),
    ("wide", include_bytes!("peers/redis-8.12-wide.dump")),
    ("long-name", include_bytes!("peers/redis-8.12-long-name.dump")),
    ("both", include_bytes!("peers/redis-8.12-both.dump")),
];
const DEADLINE: Option<Millis> = Some(Millis(4_000_000_000_000));

/// The deadline and the picture of each key.
type Contents = BTreeMap<Vec<u8>, (Option<Millis>, String)>;

fn hash(fields: [(&str, &str); 2]) -> String {
    let mut hash = Hash::new();
    for (field, value) in fields {
        hash.set(field.as_bytes(), value.as_bytes(), ALWAYS, &Thresholds::default());
    }
    picture(&hash.wrap())
}

fn compact_hashes() -> Contents {
    let long_name = "f".repeat(100);
    let all = [
        ("small", None, hash([("age", "7"), ("name", "ada")])),
        ("twin", DEADLINE, hash([("age", "-300"), ("name", "")])),
        ("wide", None, hash([("age", "1"), ("name", &"n".repeat(100))])),
        ("long-name", None, hash([(&long_name, "1"), ("id", "2")])),
        ("both", None, hash([(&long_name, &"v".repeat(100)), ("id", "3")])),
    ];
    all.into_iter().map(|(key, deadline, value)| (key.into(), (deadline, value))).collect()
}

fn contents(source: impl BufRead, run_bytes: usize) -> Result<Contents, Error> {
    let (mut frames, mut items) =
        (Frames::new(Reader::new(source, &Thresholds::default())?), vec![]);
    while let Some(frame) = frames.next_frame(run_bytes)? {
        match frame {
            Frame::Item(item) => items.push(item),
            Frame::Keys(keys) => items.extend(keys.decode().collect::<Result<Vec<_>, _>>()?),
        }
    }
    let entries = items.into_iter().filter_map(|item| match item {
        Item::Entry(entry) => Some((entry.key, (entry.deadline, picture(&entry.value)))),
        _ => None,
    });
    Ok(entries.collect())
}

/// The hash that a splitter has next. A whole one must be in a form that all servers read.
fn split_hash(splitter: &mut Splitter<&[u8]>) -> Result<String, Error> {
    let (mut hash, limits) = (Hash::new(), Thresholds::default());
    splitter.value(|part| {
        let value = match part {
            Part::Elements(value) => value,
            Part::Payload(payload) => {
                assert_eq!((payload[0], payload_version(payload)), (code::HASH, Some(10)));
                restore(payload, &limits).unwrap()
            }
            other => panic!("{other:?}"),
        };
        let Value::Hash(part) = value else { panic!("{value:?}") };
        for (field, value, _) in part.entries() {
            assert!(hash.set(&field.to_vec(), &value.to_vec(), ALWAYS, &limits));
        }
        Ok::<(), Error>(())
    })?;
    Ok(picture(&hash.wrap()))
}

#[test]
fn compact_hashes_are_read_from_a_file() {
    for run_bytes in [0, 1000] {
        assert_eq!(contents(COMPACT, run_bytes).unwrap(), compact_hashes());
    }
    for part_bytes in [1, 1000] {
        let mut splitter = Splitter::of_snapshot(COMPACT, part_bytes).unwrap();
        let (mut head, mut found) = (KeyHead::default(), Contents::new());
        while splitter.next_key(&mut head).unwrap() == Record::Key {
            found.insert(head.key.clone(), (head.deadline, split_hash(&mut splitter).unwrap()));
        }
        assert_eq!(found, compact_hashes());
    }
}

#[test]
fn compact_hashes_are_read_from_payloads() {
    for (key, payload) in PAYLOADS {
        let (_, wanted) = &compact_hashes()[key.as_bytes()];
        assert_eq!(&picture(&restore(payload, &Thresholds::default()).unwrap()), wanted);
        let mut splitter = Splitter::of_payload(payload, 1).unwrap();
        assert_eq!(&split_hash(&mut splitter).unwrap(), wanted);
        splitter.end_payload(payload.len() as u64).unwrap();
    }
}

#[test]
fn a_compact_hash_must_fit_its_template() {
    let template: &[u8] = b"\xf2\x05\x02\x01a\x01b";
    let one_value = b"\x1e\x01k\x0b\x0b\0\0\0\x02\0\x05\x01\x07\x01\xff";
    for (records, wrong) in [
        ([template, template], "two templates of hashes with one number"),
        ([template, b"\x20\x01k\x06\x01x\x01y"], "a hash whose template is missing"),
        ([template, one_value], "another number of values than of fields"),
        ([b"\xf2\x05\x02\x01a\x01a", b"\x20\x01k\x05\x01x\x01y"], "a field twice in a hash"),
    ] {
        let error = read_newer(b"REDIS0015", &records.concat()).unwrap_err();
        assert!(error.contains(wrong), "{error}");
    }
}

#[test]
fn a_compressed_file_is_read_up_to_the_end_of_its_frame() {
    let text = picture(&Value::Text(Arc::new(b"0123456789abcdef".repeat(20_000))));
    let small = hash([("age", "7"), ("name", "ada")]);
    let wanted =
        Contents::from([("text".into(), (None, text)), ("small".into(), (DEADLINE, small))]);
    for file in [LZ4, ZSTD] {
        for run_bytes in [0, 1000] {
            assert!(contents(file, run_bytes).unwrap() == wanted);
        }
        // In an AOF, commands may follow.
        let aof = [file, b"*1"].concat();
        let (mut reader, mut last) = (Reader::new(&aof[..], &Thresholds::default()).unwrap(), None);
        while let Some(item) = reader.next_item().unwrap() {
            last = Some(item);
        }
        assert!(matches!(last, Some(Item::End { checked: true })));
        assert_eq!(reader.offset(), file.len() as u64);
        assert_eq!(reader.into_source().unwrap(), b"*1");
    }
}

#[test]
fn no_beginning_of_a_file_passes_for_the_whole() {
    for file in [COMPACT, LZ4, ZSTD] {
        let lengths = (0..file.len()).filter(|len| *len < 250 || file.len() - len < 30);
        lengths.for_each(|len| assert!(contents(&file[..len], 0).is_err(), "{len} bytes"));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn a_damaged_file_is_refused_or_reads_the_same(seed: u64) {
        let mut rng = Rng::new(seed);
        for file in [COMPACT, LZ4, ZSTD] {
            let mut damaged = file.to_vec();
            damaged[rng.below_usize(file.len())] ^= 1 << rng.below(8);
            if let Ok(found) = contents(&damaged[..], rng.below_usize(2) * 100) {
                prop_assert!(found == contents(file, 0).unwrap());
            }
        }
        for (_, payload) in PAYLOADS {
            let mut damaged = payload.to_vec();
            damaged[1 + rng.below_usize(payload.len() - 1)] = byte(&mut rng, 255);
            if let Ok(value) = restore_unsummed(&damaged, &Thresholds::default()) {
                let split = split_hash(&mut Splitter::of_payload(&damaged[..], 1).unwrap());
                prop_assert_eq!(split.unwrap(), picture(&value));
            }
        }
    }

    #[test]
    fn any_file_reads_the_same_when_it_is_compressed(seed: u64) {
        let mut rng = Rng::new(seed);
        let mut writer = Writer::new(Vec::new(), Options::default()).unwrap();
        for number in 0..rng.below(8) {
            let entries = rng.below_usize(300);
            let stream = random_stream(&mut rng, entries).wrap();
            let payload = Payload::Boxed(stream.as_ref());
            writer.entry(number.to_string().as_bytes(), None, None, &payload).unwrap();
        }
        let plain = writer.finish().unwrap();
        let mut lz4 = lz4_flex::frame::FrameEncoder::new(LZ4[..7].to_vec());
        lz4.write_all(&plain).unwrap();
        let zstd = [&ZSTD[..7], &zstd::bulk::compress(&plain, 1).unwrap()].concat();
        for file in [lz4.finish().unwrap(), zstd] {
            let source = Split { rest: &file, rng: Rng::new(seed), piece: 0 };
            prop_assert!(contents(source, 100).unwrap() == contents(&plain[..], 0).unwrap());
        }
    }
}
