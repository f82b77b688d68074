//! Copies a file of an AOF with new checksums, and without chosen commands or a damaged rest. The copy has no replication position,
//! because its data is no longer that of the history: a server that loads it begins a new one. It opens no file.

use std::io::{self, BufRead, Read, Seek, SeekFrom, Write};

use larder_protocol::encode::encode_command;
use larder_store::Thresholds;

use super::log::{Item, LogReader, LogReason, checksum_line, timestamp_line};
use super::scan::scan;
use crate::check::CheckError;
use crate::crc64::Crc64;
use crate::rdb;

/// A checksum follows at least this often, so that a load can replay the file in pieces.
const STRETCH_BYTES: usize = 1 << 20;

/// What to make of the checksums in the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checksums {
    /// They must hold. An incomplete end, as a copy of a running server's AOF has it, is left out.
    Required,
    /// The copy ends before the first damage, with the last command that a checksum proves to be right.
    UntilDamage,
    /// The file was edited by hand. Every command must be whole then, since a wrong length could swallow all later ones.
    Ignored,
}

/// Copies a file. `keeps` gets the offset and the words of each command. `seed` is a random number for the new checksums.
/// Returns how many bytes of the source the copy stands for.
///
/// # Errors
/// Where and why the source breaks, or the error of the sink.
pub fn copy<R: BufRead + Seek>(
    mut source: R,
    sink: &mut dyn Write,
    (checksums, seed): (Checksums, u64),
    keeps: &mut dyn FnMut(u64, &[Vec<u8>]) -> bool,
) -> Result<u64, CheckError> {
    let start = preamble_len(&mut source)?;
    let end = match checksums {
        Checksums::Required => scan(&mut source, start)?.end,
        Checksums::UntilDamage => match scan(&mut source, start) {
            Ok(found) => found.end,
            Err(error) if matches!(error.reason, LogReason::Io(_)) => return Err(error.into()),
            Err(_) => proven_end(&mut source, start)?,
        },
        Checksums::Ignored => source.seek(SeekFrom::End(0))?,
    };
    source.rewind()?;
    io::copy(&mut (&mut source).take(start), sink)?;
    if start > 0 && start == end {
        return Ok(end);
    }
    let seed = Crc64::continued(seed);
    let mut out = Sealer { sink, seed, written: start, stretch: Vec::new() };
    out.seal()?;
    let mut reader = LogReader::new(source.take(end - start), start).ignoring_checksums();
    while let Some(item) = reader.next_item()? {
        match item {
            Item::Command { offset, args } if keeps(offset, &args) => {
                encode_command(&mut out.stretch, &args)
            }
            Item::Timestamp(seconds) => out.stretch.extend(timestamp_line(seconds)),
            Item::Command { .. } | Item::Verified { .. } | Item::Place(_) | Item::Note(_) => {}
        }
        if out.stretch.len() >= STRETCH_BYTES {
            out.seal()?;
        }
    }
    // The second note says that the last stretch was on disk, so that damage in it is not taken for a power cut's.
    out.seal()?;
    out.seal()?;
    Ok(end)
}

/// Where the commands of a damaged log end that can be trusted. A changed value still reads as a whole command, so only a checksum
/// proves one. In a log without checksums, such as Redis's, all whole commands count.
fn proven_end(source: &mut (impl BufRead + Seek), start: u64) -> Result<u64, CheckError> {
    source.seek(SeekFrom::Start(start))?;
    let (mut reader, mut proven) = (LogReader::skimming(source, start), None);
    loop {
        match reader.next_item() {
            Ok(Some(Item::Verified { .. })) => proven = Some(reader.whole()),
            Ok(Some(_)) => {}
            Err(error) if matches!(error.reason, LogReason::Io(_)) => return Err(error.into()),
            Err(error) if matches!(error.reason, LogReason::Checksum { .. }) => {
                return Ok(proven.unwrap_or(start));
            }
            Err(_) | Ok(None) => return Ok(proven.unwrap_or(reader.whole())),
        }
    }
}

/// The length of the RDB data that the file begins with, or 0.
fn preamble_len(source: &mut impl BufRead) -> Result<u64, CheckError> {
    if !matches!(source.fill_buf()?.first(), Some(b'R' | b'V')) {
        return Ok(0);
    }
    let mut reader = rdb::Reader::new(source, &Thresholds::default())?;
    while reader.next_item()?.is_some() {}
    Ok(reader.offset())
}

/// Writes stretches of commands, each with its checksum.
struct Sealer<'s> {
    sink: &'s mut dyn Write,
    seed: Crc64,
    written: u64,
    stretch: Vec<u8>,
}

impl Sealer<'_> {
    fn seal(&mut self) -> io::Result<()> {
        let mut sum = self.seed;
        sum.update(&self.stretch);
        self.stretch.extend(checksum_line(sum, self.written));
        self.sink.write_all(&self.stretch)?;
        self.written += self.stretch.len() as u64;
        self.stretch.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use proptest::prelude::*;

    use super::*;
    use crate::aof::place_line;

    fn commands_of(file: &[u8]) -> Vec<Vec<Vec<u8>>> {
        let (mut reader, mut all) = (LogReader::new(file, 0), Vec::new());
        while let Some(item) = reader.next_item().unwrap() {
            assert!(!matches!(item, Item::Place(_)), "the copy is of no history");
            all.extend(if let Item::Command { args, .. } = item { Some(args) } else { None });
        }
        all
    }

    fn copied(
        file: &[u8],
        checksums: Checksums,
        without: Option<u64>,
    ) -> Result<Vec<u8>, CheckError> {
        let mut out = Vec::new();
        copy(Cursor::new(file), &mut out, (checksums, 7), &mut |offset, _| {
            Some(offset) != without
        })?;
        Ok(out)
    }

    proptest! {
        #[test]
        fn a_copy_until_the_damage_has_the_stretches_before_it_and_nothing_else(
            stretches in 1..8_usize,
            place: prop::sample::Index,
            change in 1..=u8::MAX,
        ) {
            let (mut file, mut commands, mut ends) = (Vec::new(), Vec::new(), Vec::new());
            let mut out = Sealer { sink: &mut file, seed: Crc64::continued(3), written: 0, stretch: Vec::new() };
            out.seal().unwrap();
            let first = out.written;
            for number in 0..stretches {
                for line in ["MULTI", &format!("SET key value-{number}"), "EXEC"] {
                    let words: Vec<Vec<u8>> = line.split(' ').map(Vec::from).collect();
                    encode_command(&mut out.stretch, &words);
                    commands.push(words);
                }
                let last_command = out.written + out.stretch.len() as u64;
                out.seal().unwrap();
                ends.push(last_command);
            }
            out.seal().unwrap();
            let at = first + place.index(usize::try_from(ends[stretches - 1] - first).unwrap()) as u64;
            let byte = &mut file[usize::try_from(at).unwrap()];
            *byte = byte.wrapping_add(change);
            let kept = commands_of(&copied(&file, Checksums::UntilDamage, None).unwrap());
            prop_assert!(commands.starts_with(&kept) && kept.len().is_multiple_of(3));
            // Damage in a stretch's own checksum costs that stretch too.
            let before = ends.iter().filter(|end| **end <= at).count();
            prop_assert!(kept.len() / 3 + 1 >= before, "{} of {before}", kept.len() / 3);
        }

        #[test]
        fn a_copy_lacks_only_the_chosen_command_and_its_checksums_hold(
            values in proptest::collection::vec(any::<Vec<u8>>(), 1..20),
            chosen: prop::sample::Index,
        ) {
            let mut commands: Vec<_> = values.into_iter().map(|value| vec![b"SET".to_vec(), value]).collect();
            let mut edited = [checksum_line(Crc64::continued(1), 0), place_line(&"a".repeat(40), 5)].concat();
            commands.iter().for_each(|words| encode_command(&mut edited, words));
            prop_assert!(copied(&edited[..edited.len() - 1], Checksums::Ignored, None).is_err());
            // An orderly stop ends the file so. With only the first note, the mismatch would be a power cut's.
            edited.extend(checksum_line(Crc64::continued(2), 0));
            edited.extend(checksum_line(Crc64::continued(1), edited.len() as u64));
            prop_assert!(copied(&edited, Checksums::Required, None).is_err());
            let repaired = copied(&edited, Checksums::Ignored, None).unwrap();
            prop_assert_eq!(&commands_of(&repaired), &commands);

            let (chosen, mut before) = (chosen.index(commands.len()), checksum_line(Crc64::new(), 0));
            commands[..chosen].iter().for_each(|words| encode_command(&mut before, words));
            commands.remove(chosen);
            let rescued = copied(&repaired, Checksums::Required, Some(before.len() as u64)).unwrap();
            prop_assert_eq!(commands_of(&rescued), commands);
            prop_assert!(scan(&mut Cursor::new(&rescued), 0).unwrap().cut.is_none());
        }
    }
}
