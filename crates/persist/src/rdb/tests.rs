//! Tests of the RDB codec: what is written is read again, however the bytes come, and every damage is told with its place.

use std::io::{BufRead, Read};
use std::sync::Arc;

use larder_base::{Millis, Rng};
use larder_store::value::stream::{Group, Pending, StreamId};
use larder_store::{End, Hash, List, Payload, Set, SortedSet, Stream, Thresholds, Typed, Value};
use proptest::prelude::*;

use super::*;

mod peers;

const ALWAYS: Millis = Millis(i64::MIN);

/// A value in a form that can be compared and printed.
fn picture(value: &Value) -> String {
    match value {
        Value::Text(text) => format!("text {:?}", text.as_slice()),
        Value::List(list) => {
            format!("list {:?}", list.iter().map(|e| e.to_vec()).collect::<Vec<_>>())
        }
        Value::Set(set) => {
            let mut all: Vec<_> = set.iter().map(|member| member.to_vec()).collect();
            all.sort();
            format!("set {all:?}")
        }
        Value::Hash(hash) => {
            let mut all: Vec<_> =
                hash.entries().map(|(f, v, when)| (f.to_vec(), v.to_vec(), when)).collect();
            all.sort();
            format!("hash {all:?}")
        }
        Value::SortedSet(sorted) => {
            let all: Vec<_> = sorted.iter().map(|(m, s)| (m.to_vec(), s.to_bits())).collect();
            format!("zset {all:?}")
        }
        Value::Stream(stream) => stream_picture(stream),
        Value::Module(module) => format!("{module:?}"),
    }
}

fn stream_picture(stream: &Stream) -> String {
    let mut text = format!("stream {:?}", stream.counters());
    for entry in stream.range(StreamId::MIN, StreamId::MAX) {
        let fields: Vec<_> = entry.fields().map(|(n, v)| (n.to_vec(), v.to_vec())).collect();
        text.push_str(&format!(" {:?} {fields:?}", entry.id));
    }
    for group in stream.groups() {
        let pending: Vec<_> = group.pending_from(StreamId::MIN).collect();
        text.push_str(&format!(" {:?} {:?}", group.name(), group.last_id));
        text.push_str(&format!(" {:?} {pending:?}", group.entries_read));
        for consumer in group.consumers() {
            text.push_str(&format!(" {:?} {:?}", consumer.name(), consumer.seen));
        }
    }
    text
}

/// A stream with holes and groups, in which some entries are pending.
fn random_stream(rng: &mut Rng, n: usize) -> Stream {
    let (mut stream, limits) = (Stream::new(), Thresholds::default());
    for _ in 0..n {
        let last = stream.counters().last_id;
        let id = StreamId { ms: last.ms + rng.below(3), seq: last.seq + 1 };
        let (name, other, value) = (text(rng), text(rng), text(rng));
        let name = if rng.below(3) == 0 { &name } else { &b"name"[..] };
        stream.add(id, &[name, &value, b"other", &other], &limits);
        if rng.below(9) == 0 && stream.delete(id) {
            stream.note_deleted(id);
        }
    }
    for number in 0..rng.below(3) {
        let read = (rng.below(2) == 0).then(|| rng.below(100));
        let mut group =
            Group::new(&[text(rng), vec![byte(rng, 255)]].concat(), StreamId::MIN, read);
        group.add_consumer(b"reader", Millis(1));
        let consumer = group.hear(b"reader", Millis(number.cast_signed())).unwrap();
        for entry in stream.range(StreamId::MIN, StreamId::MAX).filter(|_| rng.below(2) == 0) {
            let (id, consumer) = (entry.id, consumer.clone());
            group.last_id = id;
            group.assign(Pending { id, delivered: Millis(5), count: 2, consumer });
        }
        stream.add_group(group);
    }
    stream
}

/// Gives bytes in pieces of sizes that a seed tells.
struct Split<'a> {
    rest: &'a [u8],
    rng: Rng,
    piece: usize,
}

impl Read for Split<'_> {
    fn read(&mut self, buf: &mut [u8]) -> std::io::Result<usize> {
        let held = self.fill_buf()?;
        let n = held.len().min(buf.len());
        buf[..n].copy_from_slice(&held[..n]);
        self.consume(n);
        Ok(n)
    }
}

impl BufRead for Split<'_> {
    fn fill_buf(&mut self) -> std::io::Result<&[u8]> {
        if self.piece == 0 {
            if self.rng.below(4) == 0 {
                return Err(std::io::ErrorKind::Interrupted.into());
            }
            self.piece = (1 + self.rng.below_usize(9)).min(self.rest.len());
        }
        Ok(&self.rest[..self.piece])
    }
    fn consume(&mut self, n: usize) {
        self.rest = &self.rest[n..];
        self.piece -= n;
    }
}

/// Everything that a file says, or the error as text.
fn read_all(source: impl BufRead) -> Result<Vec<String>, String> {
    read_in_runs(source, 0)
}

/// The same with the keys framed in runs of this size.
fn read_in_runs(source: impl BufRead, run_bytes: usize) -> Result<Vec<String>, String> {
    let limits = Thresholds::default();
    let mut frames = Frames::new(Reader::new(source, &limits).map_err(|error| error.to_string())?);
    let mut seen = Vec::new();
    // Which key it was is tested where files are checked.
    let reason = |error: Error| {
        let text = error.to_string();
        let value = text.strip_prefix("key '").and_then(|rest| rest.split_once(": "));
        value.map_or(text.clone(), |(_, reason)| reason.to_owned())
    };
    let mut items = Vec::new();
    while let Some(frame) = frames.next_frame(run_bytes).map_err(reason)? {
        match frame {
            Frame::Item(item) => items.push(item),
            Frame::Keys(keys) => {
                items.extend(keys.decode().collect::<Result<Vec<_>, _>>().map_err(reason)?);
            }
        }
    }
    for item in items {
        seen.push(match item {
            Item::Entry(e) => {
                format!(
                    "{} {:?} {:?} {:?} {}",
                    e.db,
                    e.key,
                    e.deadline,
                    e.eviction,
                    picture(&e.value)
                )
            }
            other => format!("{other:?}"),
        });
    }
    Ok(seen)
}

/// Below `n`.
fn byte(rng: &mut Rng, n: u8) -> u8 {
    u8::try_from(rng.below(n.into())).unwrap()
}

fn text(rng: &mut Rng) -> Vec<u8> {
    match rng.below(6) {
        0 => rng.below(100).to_string().into_bytes(),
        1 => (rng.next_u64().cast_signed() >> rng.below(64)).to_string().into_bytes(),
        2 => vec![b'a' + byte(rng, 26); rng.below_usize(100)],
        3 => (0..rng.below(40)).map(|_| byte(rng, 255)).collect(),
        4 => format!("field:{}", rng.below(1000)).into_bytes(),
        _ => b"abcabcabd".repeat(rng.below_usize(12)),
    }
}

fn random_value(rng: &mut Rng, field_deadlines: bool, streams: bool) -> Value {
    let limits = Thresholds::default();
    let n = 1 + [3, 30, 300][rng.below_usize(3)].min(1 + rng.below_usize(300));
    match rng.below(7) {
        0 => Value::Text(Arc::new(text(rng))),
        1 => {
            let mut list = List::new();
            (0..n).for_each(|_| list.push(&text(rng), End::Back, &limits));
            list.wrap()
        }
        2 => {
            let mut set = Set::new();
            let integers = rng.below(2) == 0;
            for _ in 0..n {
                let member = text(rng);
                let number =
                    (rng.next_u64().cast_signed() >> rng.below(64)).to_string().into_bytes();
                set.insert(if integers { &number } else { &member }, &limits);
            }
            set.wrap()
        }
        3 => {
            let mut hash = Hash::new();
            for _ in 0..n {
                let (field, value) = (text(rng), text(rng));
                hash.set(&field, &value, ALWAYS, &limits);
                if field_deadlines && rng.below(3) == 0 {
                    let when = Some(Millis(rng.below(1 << 45).cast_signed()));
                    hash.set_deadline(&field, when, ALWAYS, &limits);
                }
            }
            hash.wrap()
        }
        // Version 9 has less of a stream.
        4 if streams => random_stream(rng, n).wrap(),
        #[cfg(debug_assertions)]
        6 => {
            let mut pages = larder_store::value::module::test_type::Pages::default();
            (0..n).for_each(|_| pages.push(&text(rng)));
            pages.wrap()
        }
        _ => {
            let mut sorted = SortedSet::new();
            for _ in 0..n {
                let score = match rng.below(5) {
                    0 => rng.below(50) as f64,
                    4 => -0.0,
                    1 => f64::INFINITY,
                    2 => -rng.unit_f64() * 1e-300,
                    _ => rng.unit_f64() * 1e9,
                };
                sorted.insert(&text(rng), score, &limits);
            }
            sorted.wrap()
        }
    }
}

fn has_streams(version: Version) -> bool {
    version.number() > 9
}

fn options(version: Version) -> Options {
    Options { version, ..Options::default() }
}

/// A file with random keys, and what reading it must say of them.
fn random_file(seed: u64, version: Version, keys: usize) -> (Vec<u8>, Vec<String>) {
    let mut rng = Rng::new(seed);
    let mut writer = Writer::new(Vec::new(), options(version)).unwrap();
    writer.aux(b"redis-ver", b"7.0.15").unwrap();
    writer.select(3).unwrap();
    writer.sizes(keys as u64, 0).unwrap();
    let mut expected = Vec::new();
    for n in 0..keys {
        let key = [text(&mut rng), n.to_string().into_bytes()].concat();
        let value = random_value(&mut rng, version.has_field_deadlines(), has_streams(version));
        let deadline = (rng.below(2) == 0).then(|| Millis(rng.next_u64().cast_signed() >> 1));
        let eviction = match rng.below(3) {
            0 => None,
            1 => Some(Eviction::Frequency(byte(&mut rng, 255))),
            _ => Some(Eviction::IdleSeconds(rng.next_u64() >> rng.below(64))),
        };
        writer.entry(&key, deadline, eviction, &Payload::Boxed(value.as_ref())).unwrap();
        expected.push(format!("3 {key:?} {deadline:?} {eviction:?} {}", picture(&value)));
    }
    (writer.finish().unwrap(), expected)
}

fn version_of(n: usize) -> Version {
    [9, 10, 11, 12].map(Version::Redis).get(n).copied().unwrap_or(Version::Valkey(80))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]
    #[test]
    fn what_was_written_is_read_in_any_split(seed in any::<u64>(), version in 0usize..5) {
        let (file, expected) = random_file(seed, version_of(version), 8);
        let seen = read_all(file.as_slice()).unwrap();
        prop_assert_eq!(&seen[3..seen.len() - 1], expected.as_slice());
        prop_assert_eq!(seen.last().unwrap(), "End { checked: true }");
        let split = Split { rest: &file, rng: Rng::new(seed ^ 1), piece: 0 };
        prop_assert_eq!(&read_all(split).unwrap(), &seen);
        let split = Split { rest: &file, rng: Rng::new(seed ^ 2), piece: 0 };
        prop_assert_eq!(&read_in_runs(split, 300).unwrap(), &seen);
        prop_assert_eq!(read_in_runs(file.as_slice(), 1 << 20).unwrap(), seen);
    }

    #[test]
    fn errors_do_not_depend_on_the_split(
        seed in any::<u64>(), at in any::<prop::sample::Index>(), byte in any::<u8>(), cut in any::<bool>()
    ) {
        let (mut file, _) = random_file(seed, Version::Valkey(80), 3);
        let at = at.index(file.len());
        if cut { file.truncate(at) } else { file[at] = byte }
        let split = Split { rest: &file, rng: Rng::new(seed), piece: 0 };
        prop_assert_eq!(read_all(split), read_all(file.as_slice()));
    }

    #[test]
    fn any_bytes_behind_a_head_are_read_or_refused(
        tail in prop::collection::vec(any::<u8>(), 0..200), valkey in any::<bool>()
    ) {
        let head: &[u8] = if valkey { b"VALKEY080" } else { b"REDIS0012" };
        let _ = read_all([head, &tail].concat().as_slice());
    }

    #[test]
    fn dumped_values_return_and_damaged_ones_do_not(seed in any::<u64>(), version in 0usize..5) {
        let version = version_of(version);
        let mut rng = Rng::new(seed);
        let limits = Thresholds::default();
        let value = random_value(&mut rng, version.has_field_deadlines(), has_streams(version));
        let payload = dump(&Payload::Boxed(value.as_ref()), version).unwrap();
        prop_assert_eq!(picture(&restore(&payload, &limits).unwrap()), picture(&value));
        let mut damaged = payload.clone();
        let at = rng.below_usize(payload.len());
        damaged[at] ^= 1 << rng.below(8);
        prop_assert!(matches!(restore(&damaged, &limits), Err(DumpError::Footer)));
        prop_assert!(restore(&payload[..at], &limits).is_err());
    }
}

/// Turns a few bytes into others, or moves a part over another.
fn damage(bytes: &mut [u8], rng: &mut Rng) {
    for _ in 0..1 + rng.below(4) {
        let at = rng.below_usize(bytes.len());
        match rng.below(3) {
            0 => bytes[at] = byte(rng, 255),
            1 => bytes[at] ^= 1 << rng.below(8),
            _ => {
                let from = rng.below_usize(bytes.len());
                let len = rng.below_usize(16).min(bytes.len() - at.max(from));
                bytes.copy_within(from..from + len, at);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(
        std::env::var("PROPTEST_CASES").ok().and_then(|n| n.parse().ok()).unwrap_or(100)
    ))]
    /// Without a checksum the damage reaches the structures themselves.
    #[test]
    fn damage_that_no_checksum_catches_is_read_or_refused_with_its_place(seed in any::<u64>()) {
        let mut rng = Rng::new(seed);
        let (mut file, _) = random_file(seed, version_of(rng.below_usize(5)), 2);
        let body = file.len() - 8;
        file[body..].fill(0);
        damage(&mut file[9..body], &mut rng);
        prop_assert_eq!(read_in_runs(file.as_slice(), 100), read_all(file.as_slice()));
        if let Err(error) = read_all(file.as_slice()) {
            let (_, place) = error.rsplit_once(" at byte ").unwrap();
            prop_assert!(place.parse::<usize>().unwrap() <= file.len());
        }
    }

    /// As a hostile client can send it: with a right checksum.
    #[test]
    fn payloads_damaged_on_purpose_are_refused_or_restored_as_something_whole(seed in any::<u64>()) {
        let mut rng = Rng::new(seed);
        let (version, limits) = (version_of(rng.below_usize(5)), Thresholds::default());
        let value = random_value(&mut rng, version.has_field_deadlines(), has_streams(version));
        let mut payload = dump(&Payload::Boxed(value.as_ref()), version).unwrap();
        let body = payload.len() - 8;
        damage(&mut payload[..body - 2], &mut rng);
        let checksum = crate::crc64::Crc64::of(&payload[..body]);
        payload[body..].copy_from_slice(&checksum.to_le_bytes());
        if let Ok(value) = restore(&payload, &limits) {
            let again = dump(&Payload::Boxed(value.as_ref()), Version::Valkey(80)).unwrap();
            prop_assert_eq!(picture(&restore(&again, &limits).unwrap()), picture(&value));
        }
    }
}

#[test]
fn every_damaged_byte_is_refused_with_its_place_or_changes_nothing() {
    let (file, _) = random_file(7, Version::Redis(12), 3);
    let right = read_all(file.as_slice()).unwrap();
    let (mut exact, mut refused) = (0, 0);
    for at in 0..file.len() {
        for bit in [at % 8, (at + 3) % 8] {
            let mut damaged = file.clone();
            damaged[at] ^= 1 << bit;
            match read_all(damaged.as_slice()) {
                Ok(seen) => {
                    // A lower version in the head has no checksum: the end says so.
                    let same = seen[..seen.len() - 1] == right[..right.len() - 1];
                    assert!(same, "bit {bit} of byte {at}");
                    exact += 1;
                }
                Err(error) => {
                    assert!(error.contains(" at byte "), "{error}");
                    refused += 1;
                }
            }
        }
    }
    assert!(refused > 50 * exact, "{exact} exact, {refused} refused");
}

#[test]
fn every_cut_is_refused() {
    let (file, _) = random_file(11, Version::DEFAULT, 4);
    for len in 0..file.len() {
        let error = read_all(&file[..len]).unwrap_err();
        assert!(error.starts_with("unexpected end at byte "), "{error}");
    }
}

#[test]
fn field_deadlines_need_a_version_that_has_them() {
    let mut hash = Hash::new();
    hash.set(b"f", b"v", ALWAYS, &Thresholds::default());
    hash.set_deadline(b"f", Some(Millis(5)), ALWAYS, &Thresholds::default());
    let value = hash.wrap();
    let error = dump(&Payload::Boxed(value.as_ref()), Version::DEFAULT).unwrap_err();
    assert!(matches!(error, WriteError::FieldDeadlines(10)));
}

#[test]
fn members_that_were_not_announced_are_refused() {
    let head = larder_store::snapshot::Head {
        db: larder_store::DbIndex(0),
        key: b"k",
        deadline: None,
        eviction_bits: 0,
        kind: larder_store::Kind::Set,
        len: 1,
        earliest_expiry: None,
    };
    let mut writer = Writer::new(Vec::new(), Options::default()).unwrap();
    writer.begin(&head, None).unwrap();
    assert!(matches!(writer.end(), Err(WriteError::Members)));
    let mut writer = Writer::new(Vec::new(), Options::default()).unwrap();
    writer.begin(&head, None).unwrap();
    let member = larder_store::Record::text(b"m", b"", None, false);
    member.as_ref().with_plain(|it| writer.member(it, None)).unwrap().unwrap();
    assert!(matches!(
        member.as_ref().with_plain(|it| writer.member(it, None)).unwrap(),
        Err(WriteError::Members)
    ));
}

/// A value of an old form under a key `k`, and what it must be.
fn read_one(kind: u8, body: &[u8]) -> Result<String, String> {
    let file = [b"REDIS0009".as_slice(), &[kind, 1, b'k'], body, &[255], &[0; 8]].concat();
    let seen = read_all(file.as_slice())?;
    Ok(seen[0].strip_prefix("0 [107] None None ").unwrap_or(&seen[0]).to_string())
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&[u8::try_from(bytes.len()).unwrap()], bytes].concat()
}

#[test]
fn the_packed_forms_of_old_versions_are_read() {
    let zipmap = with_length(b"\x02\x01a\x01\x02x__\x02bc\x00\x00\xff");
    assert_eq!(read_one(9, &zipmap).unwrap(), "hash [([97], [120], None), ([98, 99], [], None)]");
    // "a", 12, -1, 300
    let ziplist = with_length(
        b"\x18\0\0\0\x13\0\0\0\x04\0\x00\x01a\x03\xfd\x02\xfe\xff\x03\xc0\x2c\x01\xff".as_slice(),
    );
    assert_eq!(ziplist.len(), 0x18);
    let mut ziplist = ziplist;
    ziplist[1] = 0x17;
    ziplist[5] = 0x12;
    assert_eq!(read_one(10, &ziplist).unwrap(), "list [[97], [49, 50], [45, 49], [51, 48, 48]]");
    let intset = with_length(b"\x02\0\0\0\x02\0\0\0\xff\xff\x05\0");
    assert_eq!(read_one(11, &intset).unwrap(), "set [[45, 49], [53]]");
    let unordered = with_length(b"\x02\0\0\0\x02\0\0\0\x05\0\xff\xff");
    assert!(read_one(11, &unordered).unwrap_err().contains("do not ascend"));
    // "a", 5, -3, 1000000
    let listpack = with_length(
        b"\x15\0\0\0\x04\0\x81a\x02\x05\x01\xdf\xfd\x02\xf2\x40\x42\x0f\x04\xff".as_slice(),
    );
    let mut listpack = listpack;
    listpack[1] = listpack[0];
    assert_eq!(
        read_one(16, &listpack).unwrap(),
        "hash [([45, 51], [49, 48, 48, 48, 48, 48, 48], None), ([97], [53], None)]"
    );
    let score = b"\x02\x01a\x011\x01b\xfe";
    assert!(read_one(3, score).unwrap().starts_with("zset [([97]"));
    assert!(read_one(3, b"\x01\x01a\xfd").unwrap_err().contains("no number"));
    assert_eq!(read_one(2, b"\x00").unwrap(), "EmptyKey([107])");
    assert!(read_one(2, b"\x02\x01a\x01a").unwrap_err().contains("twice"));
}

/// Compressed, a few bytes can stand for a thousand million elements: they are never all there at once.
#[test]
fn packed_elements_are_looked_at_as_they_are_read() {
    let broken = with_length(b"\x0c\0\0\0\xff\xff\x01\x01\x01\x01\xf5\xff");
    assert!(read_one(20, &broken).unwrap_err().contains("a member twice"));
}

#[test]
fn what_we_lack_is_refused_by_name_and_place() {
    let other = b"\x81\x45\xe3\x52\x38\xdf\x91\x2c\x03\x05\x02{}\x00";
    assert_eq!(read_one(7, other).unwrap_err(), "a value of a module is not supported at byte 9");
    assert_eq!(read_one(6, b"").unwrap_err(), "a value of a module is not supported at byte 9");
    assert_eq!(read_one(99, b"").unwrap_err(), "unknown type or opcode 99 at byte 9");
    let newer = read_all(b"REDIS0018".as_slice()).unwrap_err();
    assert_eq!(newer, "Redis RDB version 18 is not supported at byte 0");
    assert_eq!(read_all(b"*1\r\n$4\r\nPING".as_slice()).unwrap_err(), "not an RDB file at byte 0");
}

#[test]
#[cfg(debug_assertions)]
fn a_module_value_is_checked_field_by_field() {
    use larder_store::value::module::{ModuleId, test_type};
    let read = |version, fields: &[u8]| {
        let id = module::number_of(ModuleId { name: test_type::NAME, version }).unwrap();
        read_one(7, &[&[0x81], &id.to_be_bytes()[..], fields].concat())
    };
    let weighing =
        |weight: f64| [b"\x02\x01\x05\x01a\x04", &weight.to_le_bytes()[..], &[0]].concat();
    assert_eq!(read(1, b"\x02\x01\x05\x01a\x00").unwrap(), read(2, &weighing(0.0)).unwrap());
    for (version, fields, error) in [
        (3, weighing(0.0), "this encoding version of a module's value is not supported at byte 9"),
        (2, weighing(f64::NAN), "a weight that is no number at byte 12"),
        // One field too many, one too few, and one that is cut off.
        (1, weighing(0.0), "an unexpected field in a module's value at byte 26"),
        (
            1,
            b"\x02\x02\x05\x01a\x00".to_vec(),
            "an unexpected field in a module's value at byte 26",
        ),
        (1, b"\x02\x01\x05\x3f".to_vec(), "unexpected end at byte 25"),
    ] {
        assert_eq!(read(version, &fields).unwrap_err(), error);
    }
}

/// A file of this version with one item, up to its checksum (none).
fn read_newer(magic: &[u8], item: &[u8]) -> Result<Vec<String>, String> {
    read_all([magic, item, &[255], &[0; 8]].concat().as_slice())
}

/// Redis 8.10 and 8.12 write plain data as before.
#[test]
fn newer_files_are_read_but_for_what_is_new_in_them() {
    for magic in [b"REDIS0015", b"REDIS0017"] {
        let plain = read_newer(magic, b"\x00\x01k\x01v").unwrap();
        assert_eq!(plain[0], "0 [107] None None text [118]");
        for (item, name) in [
            (28, "the type array"),
            (33, "a roaring bitmap"),
            (34, "a set whose members have TTLs"),
            (36, "a rate limit (GCRA)"),
            (241, "Redis's opcode 241 (keys that are never evicted)"),
            (243, "Redis's opcode 243 (metadata of keys)"),
        ] {
            let error = read_newer(magic, &[item, 1, b'k']).unwrap_err();
            assert_eq!(error, format!("{name} is not supported at byte 9"));
        }
    }
    let unknown = read_newer(b"VALKEY080", &[28, 1, b'k']).unwrap_err();
    assert_eq!(unknown, "unknown type or opcode 28 at byte 9", "the numbers are Redis's");
}

/// The name is a text with its length, and a key may follow.
#[test]
fn a_file_that_valkey_saved_during_a_slot_import_is_read() {
    let name = [b'a'; 40];
    let import = [&[243, 40][..], &name, &[1, 5, 6], b"\x00\x01k\x01v"].concat();
    let read = read_newer(b"VALKEY080", &import).unwrap();
    assert_eq!(read[0], format!("SlotImport {{ name: {:?}, ranges: [(5, 6)] }}", name.to_vec()));
    assert_eq!(read[1], "0 [107] None None text [118]");
}

#[test]
fn a_claimed_length_takes_no_memory() {
    let error = read_one(0, b"\x80\x7f\xff\xff\xffab").unwrap_err();
    assert!(error.starts_with("unexpected end"), "{error}");
    let error = read_one(0, b"\x81\xff\xff\xff\xff\xff\xff\xff\xffab").unwrap_err();
    assert!(error.starts_with("text longer"), "{error}");
    let error = read_one(0, b"\xc3\x02\x80\x7f\xff\xff\xff\x00a").unwrap_err();
    assert!(error.starts_with("invalid compressed text"), "{error}");
}

/// What is pending belongs to one consumer: if two could share it, one would look at what the other has freed.
#[test]
fn a_pending_entry_has_one_consumer() {
    // No blocks, length 0, last id 9-0; a group "g" at 9-0 with one pending entry.
    let head = b"\x00\x00\x09\x00\x01\x01g\x09\x00";
    let id = StreamId { ms: 5, seq: 0 }.to_bytes();
    let pending = [&b"\x01"[..], &id, &[0; 8], b"\x02"].concat();
    let consumer = |name: &[u8], ids: &[[u8; 16]]| {
        let count = [u8::try_from(ids.len()).unwrap()];
        [b"\x01", name, &[0; 8], &count, &ids.concat()].concat()
    };
    let read = |consumers: &[Vec<u8>]| {
        let count = [u8::try_from(consumers.len()).unwrap()];
        read_one(15, &[head, &pending[..], &count, &consumers.concat()].concat())
    };
    assert!(read(&[consumer(b"a", &[id]), consumer(b"b", &[])]).unwrap().contains("count: 2"));
    for wrong in [
        vec![],
        vec![consumer(b"a", &[])],
        vec![consumer(b"a", &[id]), consumer(b"b", &[id])],
        vec![consumer(b"a", &[id, id])],
        vec![consumer(b"a", &[id]), consumer(b"a", &[])],
        vec![consumer(b"a", &[[7; 16]])],
    ] {
        assert!(read(&wrong).is_err(), "{wrong:?}");
    }
}

/// The elements of a value as texts, sorted unless their order is part of the value.
fn elements(value: &Value) -> Vec<String> {
    match value {
        Value::Text(text) => text.iter().map(u8::to_string).collect(),
        Value::List(list) => list.iter().map(|it| format!("{:?}", it.to_vec())).collect(),
        Value::Set(set) => set.iter().map(|it| format!("{:?}", it.to_vec())).collect(),
        Value::Hash(hash) => hash
            .entries()
            .map(|(f, v, when)| format!("{:?}", (f.to_vec(), v.to_vec(), when)))
            .collect(),
        Value::SortedSet(sorted) => {
            sorted.iter().map(|(m, score)| format!("{:?}", (m.to_vec(), score + 0.0))).collect()
        }
        Value::Stream(stream) => stream
            .range(StreamId::MIN, StreamId::MAX)
            .map(|it| format!("{:?}", (it.id, it.len())))
            .collect(),
        Value::Module(_) => vec![picture(value)],
    }
}

/// Each key with the elements of all its parts.
fn split_all(file: &[u8], part_bytes: usize) -> Result<Vec<(KeyHead, Vec<String>)>, Error> {
    let mut splitter =
        Splitter::of_snapshot(std::io::BufReader::with_capacity(37, file), part_bytes)?;
    let (mut keys, mut head) = (Vec::new(), KeyHead::default());
    while splitter.next_key(&mut head)? == Record::Key {
        let mut found = Vec::new();
        splitter.value(|part| {
            found.extend(match part {
                Part::String(bytes) | Part::Bytes(bytes) => {
                    bytes.iter().map(u8::to_string).collect()
                }
                Part::Payload(payload) => {
                    restore(payload, &Thresholds::default()).iter().flat_map(elements).collect()
                }
                Part::Stream(stream) | Part::StreamState(stream) => elements(&stream.wrap()),
                Part::Elements(value) => elements(&value),
                Part::Members(members) => members.iter().map(|it| format!("{it:?}")).collect(),
            });
            Ok::<(), Error>(())
        })?;
        keys.push((std::mem::take(&mut head), found));
    }
    Ok(keys)
}

#[test]
fn the_parts_of_a_value_add_up_to_it_and_damage_causes_no_panic() {
    for seed in 0..40 {
        let rng = &mut Rng::new(seed);
        let (mut file, _) = random_file(seed, version_of(rng.below_usize(5)), 12);
        let part_bytes = [1, 7, 60, 2000, 1 << 20][rng.below_usize(5)];
        let mut reader = Reader::new(file.as_slice(), &Thresholds::default()).unwrap();
        let mut split = split_all(&file, part_bytes).unwrap().into_iter();
        while let Some(item) = reader.next_item().unwrap() {
            let Item::Entry(entry) = item else { continue };
            let ((head, mut found), mut expected) = (split.next().unwrap(), elements(&entry.value));
            if matches!(entry.value, Value::Set(_) | Value::Hash(_) | Value::SortedSet(_)) {
                [&mut found, &mut expected].into_iter().for_each(|all| all.sort());
            }
            assert_eq!(
                (head.key, head.deadline, found),
                (entry.key, entry.deadline, expected),
                "seed {seed}"
            );
        }
        assert!(split.next().is_none());
        damage(&mut file, rng);
        let _ = split_all(&file, part_bytes);
    }
}
