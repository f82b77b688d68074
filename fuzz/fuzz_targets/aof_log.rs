//! Logs from hostile bytes: no panic, any split reads the same, and up to where it is whole it reads without error.
#![no_main]

use std::io::{BufRead, BufReader, Cursor, Write};
use std::sync::Arc;

use larder_persist::aof::editing::{Checksums, copy};
use larder_persist::aof::load::{Repeat, load};
use larder_persist::aof::set::LogSet;
use larder_persist::aof::{Commands, Item, LogError, LogReader, scan};
use larder_persist::check::{FormOnly, check_data};
use larder_persist::disk::Disk;
use larder_persist::disk::simulated::SimulatedDisk;
use libfuzzer_sys::fuzz_target;

fn read(source: impl BufRead) -> (Vec<Item>, Option<LogError>) {
    let mut reader = LogReader::new(source, 0);
    let mut items = Vec::new();
    loop {
        match reader.next_item() {
            Ok(Some(item)) => items.push(item),
            Ok(None) => return (items, None),
            Err(error) => return (items, Some(error)),
        }
    }
}

/// Accepts every command.
struct Accept;

impl Repeat for Accept {
    fn snapshot<R: BufRead>(&mut self, _: &str, _: &mut R) -> Result<u64, String> {
        Err("no snapshot is expected".to_owned())
    }
    fn commands(
        &mut self,
        buffer: &Arc<Vec<u8>>,
        all: &mut Commands,
    ) -> Result<(), (usize, String)> {
        while all.next(buffer, &mut Vec::new()).is_some() {}
        Ok(())
    }
    fn give_up_transaction(&mut self) {}
    fn progress(&mut self, _: &str, _: u64) {}
}

/// Loads the bytes as an increment whose sums begin with a known number, and returns how far it got.
fn load_behind_a_seed(bytes: &[u8]) -> Option<u64> {
    let mut set = LogSet::fresh(SimulatedDisk::new(), "log", Some(7)).expect("a disk");
    set.roll(0, &[]).expect("a disk");
    set.disk().append("log.1.incr.aof").and_then(|mut file| file.write_all(bytes)).expect("a disk");
    Some(load(&set, true, &mut Accept).ok()?.last?.end)
}

fuzz_target!(|bytes: &[u8]| {
    for checksums in [Checksums::Ignored, Checksums::UntilDamage] {
        let mut repaired = Vec::new();
        if copy(Cursor::new(bytes), &mut repaired, (checksums, 7), &mut |_, _| true).is_ok() {
            let checked = check_data(Cursor::new(&repaired), &mut FormOnly);
            assert!(checked.is_ok(), "new checksums hold");
        }
    }
    let (items, error) = read(bytes);
    let (again, same) = read(BufReader::with_capacity(3, bytes));
    assert_eq!(items, again);
    assert_eq!(error.as_ref().map(ToString::to_string), same.map(|error| error.to_string()));
    if let Some(error) = error {
        let whole = usize::try_from(error.whole).expect("within the bytes");
        let (_, error) = read(&bytes[..whole]);
        assert!(error.is_none(), "the whole part is whole");
    }
    let _ = load_behind_a_seed(bytes);
    let _ = check_data(Cursor::new(bytes), &mut FormOnly);
    if let Ok(found) = scan(&mut Cursor::new(bytes), 0) {
        let end = usize::try_from(found.end).expect("within the bytes");
        let (_, error) = read(&bytes[..end]);
        assert!(error.is_none(), "what is to be loaded is whole");
    }
});
