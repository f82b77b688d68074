//! The ID of a replication history, and an offset in its stream. It knows no link and no journal.

use std::fmt;

use crate::number;

/// A place in a replication stream: the number of bytes before it since the history began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Offset(pub u64);

impl Offset {
    /// Reads one, as Redis counts them: with 63 bits, so that there is always a place behind it.
    pub fn parse(text: &[u8]) -> Option<Offset> {
        number::parse_u64(text).filter(|offset| i64::try_from(*offset).is_ok()).map(Offset)
    }

    /// This place moved on by `bytes`.
    #[must_use]
    pub const fn plus(self, bytes: u64) -> Offset {
        Offset(self.0.saturating_add(bytes))
    }

    /// Bytes from `earlier` to here; 0 if it is later.
    #[must_use]
    pub const fn since(self, earlier: Offset) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The name of a history: 40 hexadecimal digits, drawn at random when it begins.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ReplicationId([u8; 40]);

impl ReplicationId {
    /// The id that names no history (forty zeros, as INFO shows it).
    pub const NONE: ReplicationId = ReplicationId([b'0'; 40]);

    /// The id with these random bits.
    #[must_use]
    pub fn from_bits(bits: [u8; 20]) -> ReplicationId {
        let mut text = [b'0'; 40];
        // It fails only for another length.
        let _ = hex::encode_to_slice(bits, &mut text);
        ReplicationId(text)
    }

    /// Reads an id; anything but 40 hexadecimal digits is none.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<ReplicationId> {
        let digits: [u8; 40] = text.try_into().ok()?;
        digits.iter().all(u8::is_ascii_hexdigit).then_some(ReplicationId(digits))
    }

    /// The forty digits.
    #[must_use]
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

impl fmt::Debug for ReplicationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for ReplicationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
