//! The manifest of a multi-part log (Redis 7.0): one line a file, `file NAME seq N type b|i|h`. A file is the
//! base (at most one), an increment, or history that waits for its deletion. It knows no file.
//!
//! Each of our lines (unless `aof-checksum-enabled` is off) ends with `crc SUM`, the sum of what stands before it: by one bit an increment would be history, which
//! is not read but deleted. Redis skips keys that it does not know, and lines without a sum are as good as its.
//!
//! After an orderly stop, a line also has `size BYTES`. The file only grows from then on, so a shorter one is an incomplete copy.

use std::collections::BTreeMap;

use larder_base::bytes::Exactly;
use larder_base::number;

use crate::crc64::Crc64;
use crate::limits::{LINE_BYTES_MAX, MANIFEST_BYTES_MAX};

/// What a file of the AOF is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// Everything up to a moment.
    Base,
    /// Commands after the base and earlier increments.
    Increment,
    /// Replaced, to be deleted.
    History,
}

impl FileKind {
    fn letter(self) -> &'static str {
        match self {
            FileKind::Base => "b",
            FileKind::Increment => "i",
            FileKind::History => "h",
        }
    }
}

/// One file of the AOF.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFile {
    /// Its name, without a directory.
    pub name: Vec<u8>,
    /// Its number among those of its kind.
    pub seq: u64,
}

impl LogFile {
    /// The base of this number, as an RDB file or as commands. `prefix` is `appendfilename`.
    #[must_use]
    pub fn base(prefix: &str, seq: u64, rdb: bool) -> LogFile {
        let end = if rdb { "rdb" } else { "aof" };
        LogFile { name: format!("{prefix}.{seq}.base.{end}").into(), seq }
    }

    /// The increment of this number.
    #[must_use]
    pub fn increment(prefix: &str, seq: u64) -> LogFile {
        LogFile { name: format!("{prefix}.{seq}.incr.aof").into(), seq }
    }
}

/// Which files make up the AOF.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// Everything up to the last rewrite.
    pub base: Option<LogFile>,
    /// What came after, in order.
    pub increments: Vec<LogFile>,
    /// To be deleted.
    pub history: Vec<LogFile>,
    /// The bytes that an orderly stop has left in the files with these names.
    pub sizes: BTreeMap<Vec<u8>, u64>,
}

/// A file that has lost its end since an orderly stop. No crash explains that.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} has {bytes} bytes, but the server left it with {expected} when it stopped")]
pub struct Shortened {
    name: String,
    bytes: u64,
    expected: u64,
}

/// Why a manifest is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason} in line {line} of the manifest")]
pub struct ManifestError {
    /// The line, from 1 on.
    pub line: usize,
    /// What is wrong.
    pub reason: &'static str,
}

/// Highest number of a file: that of Redis, so that there is always a next one.
pub(super) const SEQ_MAX: u64 = i64::MAX.cast_unsigned();

/// Longest name, as it is written: a line holds it with its number and type.
const NAME_BYTES_MAX: usize = LINE_BYTES_MAX - 64;

impl Manifest {
    /// Reads a manifest.
    ///
    /// # Errors
    /// At the first line that is wrong.
    pub fn parse(bytes: &[u8]) -> Result<Manifest, ManifestError> {
        let manifest = Manifest::parse_lines(bytes)?;
        // An orderly stop has always left an increment.
        if manifest.increments.is_empty() && !manifest.sizes.is_empty() {
            let reason = "the line of the increment is missing. Copy the manifest again, or move it away and run `larder check` on its name with --accept-loss";
            return Err(ManifestError { line: 2, reason });
        }
        Ok(manifest)
    }

    fn parse_lines(bytes: &[u8]) -> Result<Manifest, ManifestError> {
        let mut manifest = Manifest::default();
        if bytes.len() > MANIFEST_BYTES_MAX {
            return Err(ManifestError { line: 1, reason: "more than 1 MiB" });
        }
        if bytes.is_empty() {
            return Err(ManifestError { line: 1, reason: "Found an empty AOF manifest" });
        }
        for (n, line) in bytes.split_inclusive(|byte| *byte == b'\n').enumerate() {
            let added = line
                .strip_suffix(b"\n")
                .ok_or("Invalid AOF manifest file format (a line that does not end)")
                .and_then(|line| manifest.add_line(line));
            added.map_err(|reason| ManifestError { line: n + 1, reason })?;
        }
        Ok(manifest)
    }

    /// Reads a manifest whose lines may have been edited, so that their checksums mean nothing.
    ///
    /// # Errors
    /// As [`Manifest::parse`].
    pub fn parse_edited(bytes: &[u8]) -> Result<Manifest, ManifestError> {
        let lines = bytes
            .split(|byte| *byte == b'\n')
            .map(<[u8]>::trim_ascii)
            .filter(|line| !line.is_empty());
        let bare =
            |line| [memchr::memmem::rfind(line, SUM).map_or(line, |at| line.split_at(at).0), b"\n"];
        let manifest =
            Manifest::parse_lines(&lines.flat_map(bare).collect::<Vec<&[u8]>>().concat())?;
        Ok(Manifest { sizes: BTreeMap::new(), ..manifest })
    }

    /// The manifest that files of these names must have had. `prefix` is `appendfilename`. `None` if they include no part of an AOF.
    ///
    /// # Errors
    /// They include several bases, so nothing tells which increments follow which.
    pub fn of_parts(prefix: &str, names: &[String]) -> Option<Result<Manifest, &'static str>> {
        let (mut bases, mut increments) = (Vec::new(), Vec::new());
        for name in names {
            let part =
                name.strip_prefix(prefix).and_then(|it| it.strip_prefix('.')?.split_once('.'));
            let Some((seq, ending)) = part else { continue };
            let file = seq.parse().ok().map(|seq| LogFile { name: name.clone().into(), seq });
            match ending {
                "base.rdb" | "base.aof" => bases.extend(file),
                "incr.aof" => increments.extend(file),
                _ => {}
            }
        }
        increments.sort_unstable_by_key(|file| file.seq);
        match bases.len() {
            0 if increments.is_empty() => None,
            0 | 1 => Some(Ok(Manifest { base: bases.pop(), increments, ..Manifest::default() })),
            _ => Some(Err(
                "there are several base files. Move the older ones away, with the increments that were written before the newest",
            )),
        }
    }

    /// The first file that is shorter than an orderly stop has left it. `len` tells the size of a file, if it can be read.
    pub fn shortened(&self, mut len: impl FnMut(&[u8]) -> Option<u64>) -> Option<Shortened> {
        self.base.iter().chain(&self.increments).find_map(|file| {
            let expected = *self.sizes.get(&file.name)?;
            let bytes = len(&file.name).filter(|bytes| *bytes < expected)?;
            Some(Shortened {
                name: String::from_utf8_lossy(&file.name).into_owned(),
                bytes,
                expected,
            })
        })
    }

    fn add_line(&mut self, line: &[u8]) -> Result<(), &'static str> {
        if line.len() > LINE_BYTES_MAX {
            return Err("The AOF manifest file contains too long line");
        }
        if line.first() == Some(&b'#') {
            return Ok(());
        }
        let words = words(line).ok_or("Invalid AOF manifest file format (quotes)")?;
        let (pairs, []) = words.as_chunks::<2>() else {
            return Err("Invalid AOF manifest file format (a key without a value)");
        };
        let (mut name, mut seq, mut kind) = (None, None, None);
        let mut size = None;
        for [key, value] in pairs {
            if key == b"crc" && !is_sum(line, value) {
                return Err("a wrong checksum");
            }
            // Keys of later versions are skipped, as Redis does.
            match key.to_ascii_lowercase().as_slice() {
                b"file" => name = Some(value.clone()),
                b"seq" => seq = number::parse_u64(value),
                b"size" => size = number::parse_u64(value),
                b"type" => {
                    kind = match value.as_slice() {
                        b"b" => Some(FileKind::Base),
                        b"i" => Some(FileKind::Increment),
                        b"h" => Some(FileKind::History),
                        _ => return Err("Unknown AOF file type"),
                    };
                }
                _ => {}
            }
        }
        let name = name.ok_or("Invalid AOF manifest file format (no name)")?;
        if name.is_empty() || name.contains(&b'/') || name.contains(&b'\\') || name.contains(&0) {
            return Err("a name that is a path");
        }
        let mut written = Vec::new();
        quote(&mut written, &name);
        if written.len() > NAME_BYTES_MAX {
            return Err("too long a name");
        }
        self.sizes.extend(size.map(|size| (name.clone(), size)));
        let file = LogFile {
            name,
            seq: seq
                .filter(|seq| (1..=SEQ_MAX).contains(seq))
                .ok_or("Invalid AOF manifest file format (no number)")?,
        };
        match kind.ok_or("Invalid AOF manifest file format (no type)")? {
            FileKind::Base if self.base.is_some() => {
                return Err("Found duplicate base file information");
            }
            FileKind::Base => self.base = Some(file),
            FileKind::Increment => {
                if self.increments.last().is_some_and(|last| last.seq >= file.seq) {
                    return Err("Found a non-monotonic sequence number");
                }
                self.increments.push(file);
            }
            FileKind::History => self.history.push(file),
        }
        Ok(())
    }

    /// The text of the manifest; `sums`: each line is summed up.
    pub fn render(&self, sums: bool) -> Vec<u8> {
        let mut text = Vec::new();
        let base = self.base.iter().map(|file| (file, FileKind::Base));
        let history = self.history.iter().map(|file| (file, FileKind::History));
        let increments = self.increments.iter().map(|file| (file, FileKind::Increment));
        for (file, kind) in base.chain(history).chain(increments) {
            let begin = text.len();
            text.extend_from_slice(b"file ");
            quote(&mut text, &file.name);
            text.extend_from_slice(b" seq ");
            number::write_u64(&mut text, file.seq);
            text.extend_from_slice(b" type ");
            text.extend_from_slice(kind.letter().as_bytes());
            if let Some(size) = self.sizes.get(&file.name) {
                text.extend_from_slice(b" size ");
                number::write_u64(&mut text, *size);
            }
            if sums {
                let sum = sum(text.exactly(begin..));
                text.extend_from_slice(&[SUM, sum.as_slice()].concat());
            }
            text.push(b'\n');
        }
        text
    }
}

/// What stands between a line and its sum.
const SUM: &[u8] = b" crc ";

fn sum(line: &[u8]) -> Vec<u8> {
    format!("{:016x}", Crc64::of(line)).into_bytes()
}

/// Whether this is the sum at the end of a line.
fn is_sum(line: &[u8], value: &[u8]) -> bool {
    let summed = line.strip_suffix(value).and_then(|line| line.strip_suffix(SUM));
    summed.is_some_and(|summed| sum(summed) == value)
}

/// Words separated by spaces; one in double quotes may hold anything, escaped. `None`: a quote does not close.
fn words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii();
    while let Some((&first, after)) = rest.split_first() {
        let mut word = Vec::new();
        if first == b'"' {
            rest = quoted(after, &mut word)?;
            if rest.first().is_some_and(|next| !next.is_ascii_whitespace()) {
                return None;
            }
        } else {
            let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
            let (taken, after) = rest.split_at(end);
            word.extend_from_slice(taken);
            rest = after;
        }
        words.push(word);
        rest = rest.trim_ascii_start();
    }
    Some(words)
}

/// Reads up to the closing quote; returns what follows it.
fn quoted<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (&byte, after) = rest.split_first()?;
        rest = after;
        match byte {
            b'"' => return Some(rest),
            b'\\' => {
                let (&escape, after) = rest.split_first()?;
                rest = after;
                let hex = after.get(..2).and_then(|hex| std::str::from_utf8(hex).ok());
                let hex = hex.and_then(|hex| u8::from_str_radix(hex, 16).ok());
                match (escape, hex) {
                    (b'x', Some(value)) => {
                        word.push(value);
                        rest = after.get(2..)?;
                    }
                    (b'n', _) => word.push(b'\n'),
                    (b'r', _) => word.push(b'\r'),
                    (b't', _) => word.push(b'\t'),
                    (b'a', _) => word.push(7),
                    (b'b', _) => word.push(8),
                    (other, _) => word.push(other),
                }
            }
            other => word.push(other),
        }
    }
}

fn quote(out: &mut Vec<u8>, name: &[u8]) {
    let plain = |byte: &u8| byte.is_ascii_graphic() && *byte != b'"' && *byte != b'\\';
    if name.iter().all(plain) {
        return out.extend_from_slice(name);
    }
    out.push(b'"');
    for byte in name {
        match byte {
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', *byte]),
            b' '..=b'~' => out.push(*byte),
            _ => {
                const DIGITS: &[u8; 16] = b"0123456789abcdef";
                let digit = |n: u8| DIGITS.get(usize::from(n)).copied().unwrap_or(b'0');
                out.extend_from_slice(&[b'\\', b'x', digit(byte >> 4), digit(byte & 0xf)]);
            }
        }
    }
    out.push(b'"');
}
