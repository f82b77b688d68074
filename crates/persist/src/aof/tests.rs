//! The AOF's reader, the manifest and `check` against what was written, cut and damaged.

use larder_protocol::encode_command;
use proptest::prelude::*;

use super::*;
use crate::check::{CheckError, FormOnly, check};
use crate::crc64::Crc64;

fn log(commands: &[&[&str]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for args in commands {
        encode_command(&mut bytes, args);
    }
    bytes
}

fn read_all(bytes: &[u8]) -> Result<Vec<Item>, LogError> {
    let mut reader = LogReader::new(bytes, 0);
    let mut items = Vec::new();
    while let Some(item) = reader.next_item()? {
        items.push(item);
    }
    Ok(items)
}

#[test]
fn a_torn_tail_is_cut_before_the_command_or_the_transaction() {
    let whole = log(&[&["SELECT", "0"], &["SET", "a", "1"]]);
    let tail = log(&[&["MULTI"], &["SET", "a", "2"], &["SET", "b", "2"], &["EXEC"]]);
    let bytes = [whole.as_slice(), &tail].concat();
    assert_eq!(read_all(&bytes).unwrap().len(), 6);
    let first = log(&[&["SELECT", "0"]]).len();
    for len in 0..bytes.len() {
        let expected = if len < first {
            0
        } else if len < whole.len() {
            first
        } else {
            whole.len()
        };
        match read_all(&bytes[..len]) {
            Ok(_) => assert_eq!(len, expected),
            Err(error) => {
                assert!(error.is_torn(), "{error}");
                assert_eq!(error.whole, expected as u64, "cut at {len}");
            }
        }
    }
}

#[test]
fn damage_is_told_from_a_torn_tail() {
    let bytes = log(&[&["SET", "a", "1"], &["SET", "b", "2"]]);
    let mut damaged = bytes.clone();
    damaged[4] = b'x';
    let error = read_all(&damaged).unwrap_err();
    assert!(!error.is_torn());
    assert_eq!(
        error.to_string(),
        "Bad file format reading the append only file: length of an argument at byte 4; whole up to byte 0"
    );
    let error = read_all(b"SET a 1\r\n").unwrap_err();
    assert!(!error.is_torn(), "{error}");
    let error = read_all(b"*2000000000\r\n").unwrap_err();
    assert!(!error.is_torn(), "{error}");
}

#[test]
fn a_checksum_finds_what_the_format_cannot() {
    let mut bytes = timestamp_line(1_700_000_000);
    bytes.extend(log(&[&["SET", "a", "1"], &["SET", "b", "2"]]));
    let line = checksum_line(
        {
            let mut crc = Crc64::new();
            crc.update(&bytes);
            crc
        },
        7,
    );
    bytes.extend(&line);
    bytes.extend(log(&[&["SET", "c", "3"]]));
    let items = read_all(&bytes).unwrap();
    assert_eq!(items[0], Item::Timestamp(1_700_000_000));
    assert_eq!(items[3], Item::Verified { lasting: 7 });
    let covered = bytes.len() - log(&[&["SET", "c", "3"]]).len() - line.len();
    for at in 0..covered {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        assert!(read_all(&damaged).is_err(), "byte {at}");
    }
}

#[test]
fn a_manifest_returns_and_wrong_ones_are_refused_by_line() {
    let text = b"file appendonly.aof.2.base.rdb seq 2 type b\n\
        file appendonly.aof.1.incr.aof seq 1 type h startoffset 5\n\
        file \"a b.2.incr.aof\" seq 2 type i\n# a note\nfile appendonly.aof.3.incr.aof seq 3 type i\n";
    let manifest = Manifest::parse(text).unwrap();
    assert_eq!(manifest.base.as_ref().unwrap().seq, 2);
    assert_eq!(manifest.increments[0].name, b"a b.2.incr.aof");
    assert_eq!(Manifest::parse(&manifest.render(true)).unwrap(), manifest);
    let plain = manifest.render(false);
    assert!(!plain.windows(4).any(|part| part == b"crc "), "without sums, as Redis writes it");
    assert_eq!(Manifest::parse(&plain).unwrap(), manifest);
    assert_eq!(LogFile::base("x", 3, true).name, b"x.3.base.rdb");
    assert_eq!(LogFile::increment("x", 4).name, b"x.4.incr.aof");
    // Short enough a line, but not so once its bytes are escaped (found by fuzzing).
    let long = [b"file ".as_slice(), &[7; 300], b" seq 1 type b\n"].concat();
    assert_eq!(Manifest::parse(&long).unwrap_err().reason, "too long a name");
    for (text, line, reason) in [
        ("file a seq 1 type b\nfile b seq 2 type b\n", 2, "Found duplicate base file information"),
        ("file a seq 2 type i\nfile b seq 2 type i\n", 2, "Found a non-monotonic sequence number"),
        ("file ../a seq 1 type b\n", 1, "a name that is a path"),
        ("file a seq 1 type z\n", 1, "Unknown AOF file type"),
        ("file a seq 0 type b\n", 1, "Invalid AOF manifest file format (no number)"),
        ("file a seq 1\n", 1, "Invalid AOF manifest file format (no type)"),
        ("file a seq\n", 1, "Invalid AOF manifest file format (a key without a value)"),
        ("file a seq 1 type b", 1, "Invalid AOF manifest file format (a line that does not end)"),
        ("file \"a seq 1 type b\n", 1, "Invalid AOF manifest file format (quotes)"),
        ("", 1, "Found an empty AOF manifest"),
    ] {
        let error = Manifest::parse(text.as_bytes()).unwrap_err();
        assert_eq!((error.line, error.reason), (line, reason), "{text:?}");
    }
}

#[test]
fn numbers_of_files_end_before_they_overflow() {
    use crate::aof::set::LogSet;
    use crate::disk::{Disk, replace, simulated::SimulatedDisk};

    let last = format!("file a seq {} type i\n", i64::MAX);
    assert!(Manifest::parse(format!("file a seq {} type i\n", u64::MAX).as_bytes()).is_err());
    assert!(Manifest::parse(last.as_bytes()).is_ok());
    let disk = SimulatedDisk::new();
    for name in [format!("log.{}.x", u64::MAX), format!("log.{}.x", i64::MAX)] {
        disk.create(&name).expect("a file");
    }
    let mut set = LogSet::fresh(disk.clone(), "log", None).expect("a folder");
    set.roll(0, &[]).expect("a number");
    replace(&disk, "log.manifest", last.as_bytes()).expect("a file");
    let mut set = LogSet::open(disk, "log", None).expect("a manifest").expect("a log");
    assert!(set.roll(0, &[]).is_err());
}

#[test]
fn no_manifest_grows_beyond_what_a_start_reads() {
    use crate::aof::set::LogSet;
    use crate::disk::{replace, simulated::SimulatedDisk};

    let disk = SimulatedDisk::new();
    let lines: String = (1..10_280).map(|n| format!("file log.{n} seq {n} type i\n")).collect();
    replace(&disk, "log.manifest", lines.as_bytes()).expect("a file");
    let mut set = LogSet::open(disk.clone(), "log", Some(1)).expect("a manifest").expect("a log");
    let full = (0..100).find(|_| set.roll(0, &[]).is_err());
    assert!(full.is_some_and(|rolls| rolls > 0), "{full:?}");
    assert!(LogSet::open(disk, "log", Some(1)).expect("a manifest").is_some());
}

#[test]
fn an_increment_that_never_got_its_base_goes_with_its_log() {
    use crate::disk::{Disk, simulated::SimulatedDisk};

    let left = |listed: bool| {
        let disk = SimulatedDisk::new();
        let mut set = set::LogSet::fresh(disk.clone(), "log", None).unwrap();
        if listed { set.roll(0, &[]) } else { set.begin_anew(0, &[]) }.unwrap();
        set.close().unwrap();
        drop(set);
        disk.list().unwrap()
    };
    assert_eq!(left(false), [""; 0]);
    assert_eq!(left(true), ["log.1.incr.aof", "log.manifest"]);
}

#[test]
fn what_a_file_begins_with_outlives_the_failure_of_its_first_write() {
    use crate::disk::simulated::{DiskFault, SimulatedDisk};

    let [first, command] = [["SELECT", "5"], ["INCR", "a"]].map(|words| log(&[&words]));
    let end = 100 + command.len() as u64;
    // The write, or the sync.
    for (notes, operation) in [(Some(7), 0), (Some(7), 1), (None, 0), (None, 1)] {
        let disk = SimulatedDisk::new();
        let mut set = set::LogSet::fresh(disk.clone(), "log", notes).unwrap();
        set.roll(100, &first).unwrap();
        set.append(&command, end).unwrap();
        disk.fail_at(disk.operations() + operation, DiskFault::Error);
        assert!(set.sync().is_err());
        assert_eq!(set.mend().unwrap(), 100);
        set.append(&command, end).unwrap();
        assert_eq!(set.sync().unwrap(), end);
        let mut bytes = Vec::new();
        let mut file = crate::disk::Disk::read(&disk, "log.1.incr.aof").unwrap();
        std::io::Read::read_to_end(&mut file, &mut bytes).unwrap();
        let names = read_all(&bytes).unwrap().into_iter().filter_map(|item| match item {
            Item::Command { args, .. } => args.into_iter().next(),
            _ => None,
        });
        assert_eq!(names.collect::<Vec<_>>(), [b"SELECT".as_slice(), b"INCR"]);
    }
}

#[test]
fn every_flipped_bit_of_a_manifest_of_ours_is_found_or_changes_nothing() {
    let text = b"file a.7.base.rdb seq 7 type b\nfile a.3.incr.aof seq 3 type h\n\
        file \"a \\x01.4.incr.aof\" seq 4 type i\nfile a.5.incr.aof seq 5 type i\n";
    let manifest = Manifest::parse(text).unwrap();
    let written = manifest.render(true);
    for at in 0..written.len() {
        for flip in (0..8).map(|bit| 1 << bit).chain([0xff]) {
            let mut damaged = written.clone();
            damaged[at] ^= flip;
            if let Ok(read) = Manifest::parse(&damaged) {
                assert_eq!(read, manifest, "byte {at}, {flip:#x}");
            }
        }
    }
    let foreign = String::from_utf8(written).unwrap().replace(" type h crc ", " type i crc ");
    let error = Manifest::parse(foreign.as_bytes()).unwrap_err();
    assert_eq!((error.line, error.reason), (2, "a wrong checksum"));
}

#[test]
fn check_follows_a_manifest_and_says_what_to_cut() {
    let manifest = b"file base seq 1 type b\nfile one seq 1 type i\nfile two seq 2 type i\n";
    let good = log(&[&["SET", "a", "1"]]);
    let torn = &good[..good.len() - 3];
    let base = crate::rdb::Writer::new(Vec::new(), crate::rdb::Options::default()).unwrap();
    let base = base.finish().unwrap();
    let run = |one: &[u8], two: &[u8]| {
        check(
            std::io::Cursor::new(manifest.to_vec()),
            &mut |name| {
                Ok(std::io::Cursor::new(match name {
                    b"base" => base.clone(),
                    b"one" => one.to_vec(),
                    b"two" => two.to_vec(),
                    _ => return Err(std::io::ErrorKind::NotFound.into()),
                }))
            },
            &mut FormOnly,
        )
    };
    let summary = run(&good, &good).unwrap();
    assert_eq!((summary.files, summary.commands), (3, 2));
    let error = run(&good, torn).unwrap_err();
    assert_eq!(error.cut(), Some((Some("two"), 0)));
    let error = run(torn, &good).unwrap_err();
    assert_eq!(error.cut(), None);
    assert!(error.to_string().starts_with("one: Unexpected end"), "{error}");
    let preamble = [base.as_slice(), &good, torn].concat();
    let error = check(
        std::io::Cursor::new(&preamble[..]),
        &mut |_| Err(std::io::ErrorKind::NotFound.into()),
        &mut FormOnly,
    );
    let whole = (base.len() + good.len()) as u64;
    assert_eq!(error.unwrap_err().cut(), Some((None, whole)));
    let trailing = [base.as_slice(), b"x"].concat();
    let error = check(
        std::io::Cursor::new(&trailing[..]),
        &mut |_| Err(std::io::ErrorKind::NotFound.into()),
        &mut FormOnly,
    );
    assert!(matches!(error, Err(CheckError::Trailing(1, _))));
}

#[test]
fn a_log_says_where_in_which_history_it_ends_if_sums_vouch_for_it() {
    use crate::disk::{Disk, DiskWriter, simulated::SimulatedDisk};
    let (disk, prefix) = (SimulatedDisk::new(), "a.aof");
    let (one, two) = ("1".repeat(40), "2".repeat(40));
    let command = log(&[&["SET", "a", "1"]]);
    let len = command.len() as u64;
    let place = || {
        let set = set::LogSet::open(disk.clone(), prefix, Some(9)).unwrap().unwrap();
        let loaded = load::load(&set, true, &mut Collector::default()).unwrap();
        let place = loaded.place.clone();
        (set, loaded, place.map(|place| (String::from_utf8(place.history).unwrap(), place.offset)))
    };
    let mut set = set::LogSet::fresh(disk.clone(), prefix, Some(9)).unwrap();
    // What selects a database at a file's beginning is in no history.
    set.roll(1000, &log(&[&["SELECT", "3"]])).unwrap();
    set.flush().unwrap();
    assert_eq!(place().2, None);
    set.place(&one, 1000).unwrap();
    set.append(&command, 1000 + len).unwrap();
    set.flush().unwrap();
    assert_eq!(place().2, Some((one.clone(), 1000 + len)));
    // Bytes that only replicas see were passed over, and the history was named anew.
    set.place(&two, 2000).unwrap();
    set.append(&timestamp_line(7), 2000).unwrap();
    set.append(&command, 2000 + len).unwrap();
    set.close().unwrap();
    assert_eq!(place().2, Some((two.clone(), 2000 + len)));
    set.roll(2000 + len, &[]).unwrap();
    set.flush().unwrap();
    assert_eq!(place().2, Some((two.clone(), 2000 + len)), "nothing came in the next file");
    // Another program goes on with the file.
    let mut file = disk.append("a.aof.2.incr.aof").unwrap();
    std::io::Write::write_all(&mut file, &command).unwrap();
    file.sync().unwrap();
    let (mut set, loaded, found) = place();
    assert_eq!(found, None);
    // From now on the sums vouch for it, too; the place was told before.
    set.resume(loaded.last.as_ref(), None, 5000, &one, &[]).unwrap();
    assert_eq!(place().2, Some((one.clone(), 5000)));
    let (mut set, loaded, _) = place();
    set.resume(loaded.last.as_ref(), None, 5000, &one, &[]).unwrap();
    set.append(&command, 5000 + len).unwrap();
    set.sync().unwrap();
    assert_eq!(place().2, Some((one.clone(), 5000 + len)));

    // A start on a full disk leaves the place as it was, also if a part of its note fits.
    let (mut set, loaded, before) = place();
    let files = set.files().unwrap();
    let size = |name: &String| std::io::Read::bytes(disk.read(name).unwrap()).count();
    let names = disk.list().unwrap();
    disk.set_space(Some(names.iter().map(size).sum::<usize>() + 10));
    set.resume(loaded.last.as_ref(), None, 9000, &two, &[]).unwrap();
    assert_eq!((place().2, set.files().unwrap()), (before, files));
    disk.set_space(None);
    set.place(&two, 9000).unwrap();
    set.append(&command, 9000 + len).unwrap();
    set.sync().unwrap();
    assert_eq!(place().2, Some((two, 9000 + len)));
}

/// A log as it is written, closed in an orderly way: its bytes and how many commands it has.
fn closed_log() -> (Vec<u8>, u64) {
    use crate::disk::{Disk, simulated::SimulatedDisk};
    let disk = SimulatedDisk::new();
    let mut set = set::LogSet::fresh(disk.clone(), "log", Some(7)).unwrap();
    set.roll(0, &[]).unwrap();
    for number in 0..120u64 {
        let value = "v".repeat(usize::try_from(number).unwrap());
        set.append(&log(&[&["SET", "key", &value]]), number + 1).unwrap();
        if number % 5 == 0 {
            set.sync().unwrap();
        }
    }
    assert_eq!(set.close().unwrap(), 120);
    let mut bytes = Vec::new();
    std::io::Read::read_to_end(&mut disk.read("log.1.incr.aof").unwrap(), &mut bytes).unwrap();
    (bytes, 120)
}

#[test]
fn every_flipped_bit_of_a_closed_log_is_found_or_changes_nothing() {
    let (bytes, count) = closed_log();
    let read = |bytes: &[u8]| scan(&mut std::io::Cursor::new(bytes), 0);
    let whole = read(&bytes).unwrap();
    assert_eq!((whole.commands, whole.cut.is_none()), (count, true));
    let commands = |bytes: &[u8], end: u64| {
        let end = usize::try_from(end).unwrap();
        let items = read_all(&bytes[..end]).unwrap().into_iter();
        items
            .filter_map(|item| match item {
                Item::Command { args, .. } => Some(args),
                _ => None,
            })
            .collect::<Vec<_>>()
    };
    let expected = commands(&bytes, whole.end);
    let mut refused = 0;
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1 << (at % 8);
        match read(&damaged) {
            Ok(found) => assert_eq!(commands(&damaged, found.end), expected, "byte {at}"),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > bytes.len() - 100, "{refused} of {}", bytes.len());
}

#[test]
fn every_cut_of_a_log_is_found_torn_and_every_hole_in_what_was_synced_is_damage() {
    let (bytes, _) = closed_log();
    for at in 0..bytes.len() {
        let found = scan(&mut std::io::Cursor::new(&bytes[..at]), 0).unwrap();
        assert!(found.end <= at as u64);
    }
    for sector in 0..bytes.len() / 512 {
        let mut holed = bytes.clone();
        holed[sector * 512..(sector + 1) * 512].fill(0);
        let found = scan(&mut std::io::Cursor::new(&holed), 0);
        assert!(found.is_err(), "sector {sector} of what was on disk");
    }
}

/// Collects the commands that are replayed.
#[derive(Default)]
struct Collector(Vec<Vec<Vec<u8>>>);

impl load::Repeat for Collector {
    fn snapshot<R: std::io::BufRead>(&mut self, _: &str, _: &mut R) -> Result<u64, String> {
        Err("no snapshot is expected".to_owned())
    }
    fn commands(
        &mut self,
        buffer: &std::sync::Arc<Vec<u8>>,
        commands: &mut Commands,
    ) -> Result<(), (usize, String)> {
        let mut words = Vec::new();
        while commands.next(buffer, &mut words).is_some() {
            self.0.push(words.drain(..).map(|word| word.of(buffer).to_vec()).collect());
        }
        Ok(())
    }
    fn give_up_transaction(&mut self) {
        let last = self.0.iter().rposition(|args| args[0] == b"MULTI" || args[0] == b"EXEC");
        if let Some(last) = last.filter(|last| self.0[*last][0] == b"MULTI") {
            self.0.truncate(last);
        }
    }
    fn progress(&mut self, _: &str, _: u64) {}
}

/// A log whose values look like notes, and whose checksums also stand inside transactions.
fn awkward_log(rng: &mut larder_base::Rng) -> Vec<u8> {
    let seed = Crc64::continued(rng.next_u64());
    let (mut bytes, mut crc, mut is_open) = (checksum_line(seed, 0), seed, false);
    let forged = String::from_utf8(checksum_line(seed, 0)).unwrap();
    let longest = [30, 3000, 600_000][rng.below_usize(3)];
    for number in 0..rng.below(60) {
        let item = match rng.below(8) {
            0 => {
                is_open = !is_open;
                log(&[&[if is_open { "MULTI" } else { "EXEC" }]])
            }
            1 => [timestamp_line(7), place_line("history", number)].concat(),
            2 => log(&[&["SET", "key", &format!("\r\n{forged}")]]),
            3 | 4 => {
                let lasting = rng.below(bytes.len() as u64);
                bytes.extend(checksum_line(std::mem::replace(&mut crc, seed), lasting));
                continue;
            }
            _ => log(&[&["SET", &number.to_string(), &"v".repeat(rng.below_usize(longest))]]),
        };
        crc.update(&item);
        bytes.extend(item);
    }
    bytes
}

proptest! {
    #[test]
    fn a_load_replays_exactly_what_a_scan_of_the_whole_file_accepts(seed in any::<u64>()) {
        use crate::disk::{Disk, DiskWriter, simulated::SimulatedDisk};
        let mut rng = larder_base::Rng::new(seed);
        let mut bytes = awkward_log(&mut rng);
        let at = rng.below_usize(bytes.len());
        match rng.below(4) {
            0 => bytes.truncate(at),
            1 => bytes[at] ^= 1 << rng.below(8),
            2 => bytes.iter_mut().skip(at / 512 * 512).take(512).for_each(|byte| *byte = 0),
            _ => {}
        }
        let disk = SimulatedDisk::new();
        let mut set = set::LogSet::fresh(disk.clone(), "log", Some(7)).unwrap();
        set.roll(0, &[]).unwrap();
        disk.remove("log.1.incr.aof").unwrap();
        let mut file = disk.create("log.1.incr.aof").unwrap();
        std::io::Write::write_all(&mut file, &bytes).unwrap();
        file.sync().unwrap();
        let mut replayed = Collector::default();
        match (load::load(&set, true, &mut replayed), scan(&mut std::io::Cursor::new(&bytes), 0)) {
            (Ok(loaded), Ok(found)) => {
                prop_assert_eq!(format!("{:?}", loaded.last.unwrap()), format!("{found:?}"));
                let whole = read_all(&bytes[..usize::try_from(found.end).unwrap()]).unwrap();
                let commands = whole.into_iter().filter_map(|item| match item {
                    Item::Command { args, .. } => Some(args),
                    _ => None,
                });
                prop_assert!(commands.eq(replayed.0));
            }
            (Err(refused), Err(error)) => {
                prop_assert_eq!(refused.to_string(), format!("log.1.incr.aof: {error}"));
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn commands_return(commands in prop::collection::vec(
        prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 1..5), 0..6)
    ) {
        let mut bytes = Vec::new();
        for args in &commands {
            encode_command(&mut bytes, args);
        }
        let seen = read_all(&bytes);
        // A random MULTI without its EXEC is as unlikely as it is right to refuse it.
        let seen: Vec<_> = seen.unwrap().into_iter().map(|item| match item {
            Item::Command { args, .. } => args,
            other => panic!("{other:?}"),
        }).collect();
        prop_assert_eq!(seen, commands);
    }

    #[test]
    fn any_bytes_are_a_log_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        if let Err(error) = read_all(&bytes) {
            prop_assert!(error.whole <= error.offset && error.offset <= bytes.len() as u64);
        }
        if let Ok(manifest) = Manifest::parse(&bytes) {
            prop_assert_eq!(Manifest::parse(&manifest.render(true)).unwrap_or_default(), manifest);
        }
    }
}

#[test]
fn a_manifest_of_an_orderly_stop_that_has_lost_its_last_line_is_refused() {
    let (base, increment) = ("file b seq 1 type b size 9\n", "file i seq 1 type i size 9\n");
    let parse = |text: &str| super::manifest::Manifest::parse(text.as_bytes()).map(drop);
    assert_eq!(parse(&format!("{base}{increment}")), Ok(()));
    assert!(parse(base).is_err_and(|error| error.reason.contains("increment is missing")));
    assert_eq!(parse("file b seq 1 type b\n"), Ok(()), "other servers record no sizes");
}
