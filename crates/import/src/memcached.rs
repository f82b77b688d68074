//! Lists and reads the items of a memcached server, with its meta commands. It must never change an item or its place in the LRU.

use std::time::{Duration, Instant};

use base64ct::{Base64, Encoding};
use larder_admin::Connection;
use larder_admin::operation::Failure;
use larder_base::{Millis, number};
use larder_store::Note;

use crate::memcached_stats::ask;
use crate::piece::{KeyRef, Piece, Sink, Whole};
use crate::selection::Selection;
use crate::side::{self, DATA_TIMEOUT, Endpoint};
use crate::spool::Spool;
use crate::stop::{Result, Stop};
use crate::walk::Page;
use crate::wire::Wire;

const PAGE_KEYS: usize = 256;

fn open(endpoint: &Endpoint) -> Result<Wire> {
    Ok(Wire::new(Connection::open(&endpoint.address, &endpoint.access, DATA_TIMEOUT)?))
}

/// The keys that the crawler lists.
pub struct Listing {
    selection: Selection,
    /// Pages of lines.
    pages: Spool,
}

impl Listing {
    /// Receives the whole listing at once. The crawler holds an item's lock while it waits for a slow reader, which would stall
    /// the server for all its clients.
    pub fn open(endpoint: &Endpoint, selection: &Selection) -> Result<Listing> {
        let (mut wire, mut pages) = (open(endpoint)?, Spool::default());
        let first = Listing::request(&mut wire)?;
        let (mut line, mut page, mut count) = (first.as_slice(), Vec::new(), 0);
        while line != b"END" {
            if !line.starts_with(b"key=") {
                return Err(Stop::Gap(format!(
                    "memcached broke off its listing: {}",
                    line.escape_ascii()
                )));
            }
            page.extend_from_slice(line.split(|byte| *byte == b' ').next().unwrap_or(line));
            page.push(b'\n');
            count += 1;
            if count % PAGE_KEYS == 0 {
                pages.push(&std::mem::take(&mut page))?;
            }
            line = wire.line()?.0;
        }
        pages.push(&page)?;
        Ok(Listing { selection: selection.clone(), pages })
    }

    /// Returns the first line of the listing.
    fn request(wire: &mut Wire) -> Result<Vec<u8>> {
        // A walk of the LRU lists misses items that move between them, so the walk of the hash table is preferred.
        let (mut order, begun) = ("hash", Instant::now());
        loop {
            let line = ask(wire, &format!("lru_crawler metadump {order}"))?;
            if line == b"END" || line.starts_with(b"key=") {
                return Ok(line);
            } else if line.starts_with(b"BUSY") && begun.elapsed() < DATA_TIMEOUT {
                std::thread::sleep(Duration::from_millis(100));
            } else if std::mem::replace(&mut order, "all") == "all" {
                let address = wire.connection.address();
                return Err(Failure::new(format!(
                    "{address} does not list its items: {}",
                    line.escape_ascii()
                ))
                .advise("Start memcached without -X and without -o no_lru_crawler.")
                .into());
            }
        }
    }

    pub fn next_page(&mut self) -> Result<Option<Page>> {
        let Some(lines) = self.pages.pop()? else { return Ok(None) };
        let mut keys = Vec::new();
        for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            let key = parse_listed_key(line)
                .ok_or_else(|| Stop::unsupported(line, "its listing is malformed"))?;
            if self.selection.has_name(&key) {
                if !can_be_key(&key) {
                    return Err(Stop::unsupported(&key, "no meta command can name it"));
                }
                keys.push(key);
            }
        }
        Ok(Some(Page { db: 0, keys }))
    }
}

/// The key in a line of `lru_crawler metadump`.
#[must_use]
pub fn parse_listed_key(line: &[u8]) -> Option<Vec<u8>> {
    let mut rest = line.strip_prefix(b"key=")?.split(|byte| *byte == b' ').next()?;
    let mut key = Vec::new();
    while let Some((first, after)) = rest.split_first() {
        rest = after;
        if *first == b'%' {
            let (digits, after) = rest.split_at_checked(2)?;
            key.push(u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?);
            rest = after;
        } else {
            key.push(*first);
        }
    }
    Some(key)
}

/// What precedes an item's value.
struct ItemHead {
    len: usize,
    flags: u32,
    seconds_left: Option<i64>,
}

impl ItemHead {
    fn parse(line: &[u8]) -> Option<ItemHead> {
        let mut words = line.strip_prefix(b"VA ")?.split(|byte| *byte == b' ');
        let len = usize::try_from(number::parse_u64(words.next()?)?).ok()?;
        let figure = |letter: &[u8]| {
            words.clone().find_map(|word| number::parse_i64(word.strip_prefix(letter)?))
        };
        Some(ItemHead {
            len,
            flags: u32::try_from(figure(b"f")?).ok()?,
            seconds_left: Some(figure(b"t")?).filter(|left| *left != -1),
        })
    }
}

pub struct Items {
    wire: Wire,
    piece_bytes: usize,
}

impl Items {
    pub fn open(endpoint: &Endpoint, piece_bytes: usize) -> Result<Items> {
        Ok(Items { wire: open(endpoint)?, piece_bytes })
    }

    pub fn read(&mut self, keys: &[Vec<u8>], sink: &mut impl Sink) -> Result<()> {
        self.request(keys, "v f t")?;
        for name in keys {
            let key = KeyRef { db: 0, name };
            let line = if can_be_key(name) { self.wire.line()?.0 } else { b"EN" };
            if line.starts_with(b"EN") {
                sink.whole(key, Whole::Absent, None)?;
                continue;
            }
            let head =
                ItemHead::parse(line).ok_or_else(|| self.wire.unexpected("it is no item"))?;
            self.receive(key, &head, sink)?;
        }
        Ok(())
    }

    pub fn absent(&mut self, mut keys: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>> {
        self.request(&keys, "s")?;
        let mut is_absent = Vec::new();
        for key in &keys {
            is_absent.push(!can_be_key(key) || self.wire.line()?.0.starts_with(b"EN"));
        }
        let mut is_absent = is_absent.into_iter();
        keys.retain(|_| is_absent.next() == Some(true));
        Ok(keys)
    }

    fn request(&mut self, keys: &[Vec<u8>], flags: &str) -> Result<()> {
        let mut requests = Vec::new();
        for key in keys.iter().filter(|key| can_be_key(key)) {
            let name = if is_plain(key) {
                key.clone()
            } else {
                format!("{} b", Base64::encode_string(key)).into_bytes()
            };
            requests.extend([b"mg ", &name[..], b" u ", flags.as_bytes(), b"\r\n"].concat());
        }
        Ok(self.wire.connection.write(&requests)?)
    }

    fn receive(&mut self, key: KeyRef<'_>, head: &ItemHead, sink: &mut impl Sink) -> Result<()> {
        let note = (head.flags != 0).then(|| Note { flags: head.flags, ..Note::default() });
        let deadline = head
            .seconds_left
            .map(|left| Millis(side::now().0.saturating_add(left.saturating_mul(1000))));
        let mut bytes = Vec::new();
        if head.len <= self.piece_bytes {
            self.wire.append(head.len, &mut bytes)?;
            sink.whole(key, Whole::String(&bytes, note), deadline)?;
        } else {
            sink.begin(key)?;
            note.map_or(Ok(()), |note| sink.piece(key, Piece::Note(note)))?;
            for start in (0..head.len).step_by(self.piece_bytes) {
                self.wire.append(self.piece_bytes.min(head.len - start), &mut bytes)?;
                sink.piece(key, Piece::Bytes(std::mem::take(&mut bytes)))?;
            }
            sink.end(key, deadline)?;
        }
        self.wire.end_bulk()
    }
}

fn is_plain(key: &[u8]) -> bool {
    !key.iter().any(|byte| b" \r\n\0".contains(byte))
}

/// A key has at most 250 bytes in a request, also in Base64.
fn can_be_key(key: &[u8]) -> bool {
    !key.is_empty() && key.len() <= if is_plain(key) { 250 } else { 186 }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_listed_key_comes_back_and_no_line_panics(key: Vec<u8>, noise: Vec<u8>) {
            let encoded: String = key.iter().map(|byte| match byte.is_ascii_alphanumeric() {
                true => char::from(*byte).to_string(),
                false => format!("%{byte:02X}"),
            }).collect();
            prop_assert_eq!(parse_listed_key(format!("key={encoded} exp=-1 la=5").as_bytes()), Some(key));
            let _ = parse_listed_key(&[b"key=", &noise[..]].concat());
            ItemHead::parse(&[b"VA 1 ", &noise[..]].concat());
        }
    }
}
