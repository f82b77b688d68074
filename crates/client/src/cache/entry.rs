//! The form in which values lie on the server: a head of fixed length, which scripts can read, then tags and the
//! encoded value, compressed where that pays. Knows no server.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;

use super::parts::{Inherited, Names};
use super::policy::Compression;

/// The first bytes of every entry: a letter and the format's version.
pub(super) const MAGIC: [u8; 2] = [b'L', 1];
/// Bytes before the tags.
pub(super) const HEAD: usize = 56;
/// The lease's token and end in the head; `lease.rs` changes them in place.
pub(super) const LEASE_AT: usize = 4;
/// The token of a lease whose holder failed: until its end an old value may be served without another try.
pub(super) const FAILED: u64 = u64::MAX;
/// The length of a tag's place after the head.
const PLACE: usize = 16;
/// No entry claims to be larger when unpacked.
const UNPACKED_MAX: usize = 1 << 30;

/// What an entry stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Value,
    /// The loader found nothing.
    Absent,
    /// A process is loading the first value.
    Loading,
    /// Invalidated up to a version, which older values must not replace.
    Buried,
    /// The value lies in chunks; the body names them.
    Chunked,
}

const KINDS: [Kind; 9] = [
    Kind::Value,
    Kind::Absent,
    Kind::Loading,
    Kind::Buried,
    Kind::Chunked,
    Kind::Value,
    Kind::Absent,
    Kind::Value,
    Kind::Absent,
];
/// From this kind on, the body begins with the names of tags that the server indexes.
const NAMED_KINDS: u8 = 5;
/// From this kind on, a name is one of `larder follow`, and so many bytes of the server precede the names.
const FOLLOWED_KINDS: u8 = 7;
const FOLLOWED_STAMP: usize = 16;
/// In the packing of such an entry, this bit stands for the kind `Chunked`, which the server would not index.
const IN_CHUNKS: u8 = 8;

/// The head of an entry. Times are milliseconds since 1970, by the clock of who wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) kind: Kind,
    /// The value's format in the upper four bits, and its compression in the lower four.
    pub(super) packing: u8,
    pub(super) lease: u64,
    pub(super) lease_until: u64,
    pub(super) version: u64,
    pub(super) stored: u64,
    pub(super) fresh_until: u64,
    /// How long the load took.
    pub(super) load_ms: u32,
    /// Tags that follow the head.
    pub(super) tags: u32,
    /// The whole entry ends here, however long its key lives.
    pub(super) until: u64,
}

/// A tag as an entry bears it: the hash of its name and its stamp when the load began.
pub(super) type TagStamp = (u64, u64);

/// An entry as read.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) head: Head,
    pub(super) tags: Vec<TagStamp>,
    /// Stamps fill further places of tags, after one that has the hash 0 and their length. Names precede the body.
    pub(super) inherited: Inherited,
    pub(super) body: Bytes,
}

impl Head {
    pub(super) fn new(kind: Kind) -> Self {
        Self {
            kind,
            packing: 0,
            lease: 0,
            lease_until: 0,
            version: 0,
            stored: now(),
            fresh_until: 0,
            load_ms: 0,
            tags: 0,
            until: u64::MAX,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let kind =
            KINDS.iter().position(|kind| *kind == self.kind).and_then(|at| u8::try_from(at).ok());
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&[kind.unwrap_or(0), self.packing]);
        for word in [self.lease, self.lease_until, self.version, self.stored, self.fresh_until] {
            out.extend_from_slice(&word.to_be_bytes());
        }
        out.extend_from_slice(&self.load_ms.to_be_bytes());
        // The tags' count takes the place of four bytes of the end, which needs only six.
        let until = self.until.min((1 << 48) - 1).to_be_bytes();
        out.extend_from_slice(&u16::try_from(self.tags).unwrap_or(u16::MAX).to_be_bytes());
        out.extend_from_slice(until.get(2..).unwrap_or_default());
    }

    /// Nothing if the bytes are no entry of ours.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let rest = bytes.get(..HEAD)?.strip_prefix(&MAGIC)?;
        let (kind, rest) = rest.split_first()?;
        let (packing, rest) = rest.split_first()?;
        let word =
            |at: usize| Some(u64::from_be_bytes(rest.get(at * 8..at * 8 + 8)?.try_into().ok()?));
        let load_ms = u32::from_be_bytes(rest.get(40..44)?.try_into().ok()?);
        let tail = rest.get(44..52)?;
        let until = tail.get(2..)?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        Some(Self {
            kind: *KINDS.get(usize::from(*kind))?,
            packing: *packing,
            lease: word(0)?,
            lease_until: word(1)?,
            version: word(2)?,
            stored: word(3)?,
            fresh_until: word(4)?,
            load_ms,
            tags: u32::from(u16::from_be_bytes(tail.get(..2)?.try_into().ok()?)),
            until,
        })
    }
}

impl Entry {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut inherited = self.inherited.encode();
        let mark = (!inherited.is_empty()).then_some((0, inherited.len() as u64));
        inherited.resize(inherited.len().next_multiple_of(PLACE), 0);
        let places = self.tags.len() + usize::from(mark.is_some()) + inherited.len() / PLACE;
        let mut out = Vec::with_capacity(HEAD + places * PLACE + self.body.len());
        Head { tags: u32::try_from(places).unwrap_or(u32::MAX), ..self.head }.encode(&mut out);
        for (name, stamp) in self.tags.iter().chain(&mark) {
            out.extend_from_slice(&name.to_be_bytes());
            out.extend_from_slice(&stamp.to_be_bytes());
        }
        out.extend_from_slice(&inherited);
        if let Inherited::Named(names, _) = &self.inherited {
            put_names(&mut out, self.head.kind, names);
        }
        out.extend_from_slice(&self.body);
        out
    }

    /// Nothing if the bytes are no entry of ours.
    pub(super) fn decode(bytes: &Bytes) -> Option<Self> {
        let mut head = Head::decode(bytes)?;
        let end = HEAD + usize::try_from(head.tags).ok()? * PLACE;
        let (mut places, mut tags, mut inherited) =
            (bytes.get(HEAD..end)?, Vec::new(), Inherited::Nothing);
        while let Some((name, rest)) = places.split_first_chunk() {
            let (stamp, rest) = rest.split_first_chunk()?;
            let (name, stamp) = (u64::from_be_bytes(*name), u64::from_be_bytes(*stamp));
            if name == 0 {
                inherited = Inherited::decode(rest.get(..usize::try_from(stamp).ok()?)?)?;
                break;
            }
            tags.push((name, stamp));
            places = rest;
        }
        let kind = *bytes.get(MAGIC.len())?;
        let start = if kind >= FOLLOWED_KINDS { end + FOLLOWED_STAMP } else { end };
        let mut body = bytes.slice_ref(bytes.get(start..)?);
        if kind >= NAMED_KINDS {
            inherited = take_names(&mut body)?.into();
            if head.packing & IN_CHUNKS != 0 {
                (head.kind, head.packing) = (Kind::Chunked, head.packing & !IN_CHUNKS);
            }
        }
        Some(Self { head, tags, inherited, body })
    }
}

/// Appends the count and the names of tags to a head, and gives that the kind which the server indexes.
fn put_names(out: &mut Vec<u8>, kind: Kind, names: &Names) {
    if let [_, _, mark, packing, ..] = out.as_mut_slice() {
        *mark = NAMED_KINDS + u8::from(kind == Kind::Absent);
        *packing |= if kind == Kind::Chunked { IN_CHUNKS } else { 0 };
    }
    out.extend_from_slice(&u16::try_from(names.len()).unwrap_or(u16::MAX).to_be_bytes());
    for name in names {
        out.push(u8::try_from(name.len()).unwrap_or(u8::MAX));
        out.extend_from_slice(name);
    }
}

/// Removes the count and the names of tags from the start of a body.
fn take_names(body: &mut Bytes) -> Option<Names> {
    let mut take = |len: usize| (len <= body.len()).then(|| body.split_to(len));
    let count = u16::from_be_bytes(*take(2)?.first_chunk()?);
    let name = |_| {
        let len = *take(1)?.first()?;
        // A copy, because the names outlive a body that may be large.
        take(len.into()).map(|name| Bytes::copy_from_slice(&name))
    };
    (0..count).map(name).collect()
}

/// Compresses a body if that saves a tenth. Gives also the mark for the head.
pub(super) fn pack(body: Vec<u8>, how: Compression, min: usize) -> (u8, Vec<u8>) {
    if body.len() < min {
        return (0, body);
    }
    let packed: Option<(u8, Vec<u8>)> = match how {
        Compression::None => None,
        #[cfg(feature = "snappy")]
        Compression::Snappy => {
            snap::raw::Encoder::new().compress_vec(&body).ok().map(|packed| (1, packed))
        }
        #[cfg(feature = "lz4")]
        Compression::Lz4 => Some((2, lz4_flex::compress_prepend_size(&body))),
        #[cfg(feature = "zstd")]
        Compression::Zstd => zstd::bulk::compress(&body, 1).ok().map(|packed| {
            let len = u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes();
            (3, [&len[..], &packed].concat())
        }),
    };
    match packed {
        Some((mark, packed)) if packed.len() < body.len() / 10 * 9 => (mark, packed),
        _ => (0, body),
    }
}

/// Undoes `pack`; tells what is wrong, for instance that a feature is missing.
pub(super) fn unpack(mark: u8, body: Bytes) -> Result<Bytes, String> {
    // LZ4 and zstd say the length first: nothing larger is unpacked, whatever they claim.
    let declared = || -> Result<usize, String> {
        let len = body.get(..4).and_then(|len| len.try_into().ok()).map(u32::from_le_bytes);
        let len = len.and_then(|len| usize::try_from(len).ok()).filter(|len| *len <= UNPACKED_MAX);
        len.ok_or_else(|| "a compressed value without a sensible length".to_owned())
    };
    match mark {
        0 => Ok(body),
        #[cfg(feature = "snappy")]
        1 => {
            let len = snap::raw::decompress_len(&body).map_err(|error| error.to_string())?;
            if len > UNPACKED_MAX {
                return Err("a compressed value without a sensible length".to_owned());
            }
            let unpacked = snap::raw::Decoder::new().decompress_vec(&body);
            unpacked.map(Bytes::from).map_err(|error| error.to_string())
        }
        #[cfg(feature = "lz4")]
        2 => {
            declared()?;
            lz4_flex::decompress_size_prepended(&body)
                .map(Bytes::from)
                .map_err(|error| error.to_string())
        }
        #[cfg(feature = "zstd")]
        3 => {
            let packed = body.get(4..).unwrap_or_default();
            zstd::bulk::decompress(packed, declared()?)
                .map(Bytes::from)
                .map_err(|error| error.to_string())
        }
        other => {
            let _ = declared;
            Err(format!("a value in packing {other}: a feature of larder-client is missing"))
        }
    }
}

/// The hash of the name of a tag or a codec. It is the same in all processes, whatever their version of the standard
/// library: FNV-1a.
pub(super) fn name_hash(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// Milliseconds since 1970.
pub(super) fn now() -> u64 {
    millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry() -> Entry {
        let head = Head {
            packing: 2,
            lease: 0x0102_0304_0506_0708,
            lease_until: 9,
            version: 1 << 60,
            stored: 1_800_000_000_000,
            fresh_until: 1_800_000_060_000,
            load_ms: 77,
            tags: 2,
            until: 1_800_000_090_000,
            ..Head::new(Kind::Chunked)
        };
        Entry {
            head,
            tags: vec![(1, 2), (3, u64::MAX)],
            inherited: Inherited::Nothing,
            body: "body".into(),
        }
    }

    #[test]
    fn entries_come_back() {
        let bytes = Bytes::from(entry().encode());
        assert_eq!(bytes.len(), HEAD + 32 + 4);
        assert_eq!(bytes[LEASE_AT..LEASE_AT + 8], [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(Entry::decode(&bytes), Some(entry()));
        for len in 0..HEAD + 32 {
            assert_eq!(Entry::decode(&bytes.slice(..len)), None, "cut at {len}");
        }
        assert_eq!(
            Entry::decode(&"just a text that somebody else has put there, long enough".into()),
            None
        );
    }

    #[test]
    fn names_come_back_with_each_kind_of_value() {
        for kind in [Kind::Value, Kind::Absent, Kind::Chunked] {
            let inherited = Names::from(["c:t".into(), "c:part".into()]).into();
            let head = Head { kind, tags: 0, ..entry().head };
            let written = Entry { head, tags: Vec::new(), inherited, ..entry() };
            assert_eq!(Entry::decode(&written.encode().into()), Some(written));
        }
    }

    #[test]
    fn seeded_inherited_tags_come_back_and_damage_is_no_panic() {
        let mut rng = larder_base::Rng::new(3);
        for _ in 0..2000 {
            let parts: super::super::parts::Parts = (0..rng.below(5))
                .map(|_| (vec![b'k'; rng.below_usize(40)], rng.next_u64()))
                .collect();
            let written = Entry { inherited: parts.into(), ..entry() };
            let mut bytes = written.encode();
            let read = Entry::decode(&bytes.clone().into()).unwrap();
            assert_eq!(Entry { head: written.head, ..read }, written);
            let at = rng.below_usize(bytes.len());
            bytes[at] = rng.next_u64().to_le_bytes()[0];
            let len = bytes.len();
            assert!(Entry::decode(&bytes.into()).is_none_or(|it| it.body.len() < len));
        }
    }

    #[test]
    fn packing_comes_back() {
        let body = b"abcdefgh".repeat(1000);
        let all = [
            Compression::None,
            #[cfg(feature = "snappy")]
            Compression::Snappy,
            #[cfg(feature = "lz4")]
            Compression::Lz4,
            #[cfg(feature = "zstd")]
            Compression::Zstd,
        ];
        for how in all {
            let (mark, packed) = pack(body.clone(), how, 1024);
            assert_eq!(mark == 0, how == Compression::None, "{how:?}");
            assert_eq!(unpack(mark, packed.clone().into()).unwrap(), body, "{how:?}");
            assert_eq!(pack(body.clone(), how, 10_000).0, 0);
            if mark != 0 {
                // Damaged, it is an error or other bytes, never a panic or a huge allocation.
                let huge = [&[0xff; 8][..], &packed].concat();
                assert!(unpack(mark, huge.into()).is_err(), "{how:?}");
            }
        }
        assert!(unpack(9, "x".into()).is_err());
    }
}
