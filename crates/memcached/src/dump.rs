//! The lines of the three commands that list items.

use base64ct::{Base64, Encoding};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use crate::{ITEM_OVERHEAD_BYTES, number};

/// Which command lists the items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpFormat {
    /// `lru_crawler metadump`
    Metadata,
    /// `lru_crawler mgdump`
    MetaGets,
    /// `stats cachedump`
    Sizes,
}

/// What a listing shows of an item.
#[derive(Clone, Copy, Debug)]
pub struct DumpedItem<'a> {
    /// Its key.
    pub key: &'a [u8],
    /// The Unix time at which it expires.
    pub expires_s: Option<i64>,
    /// The Unix time of its last use.
    pub used_s: i64,
    /// Its CAS value.
    pub cas: u64,
    /// Whether it was read since it was stored.
    pub is_fetched: bool,
    /// The length of its value.
    pub size: usize,
}

impl DumpFormat {
    /// The name of the command.
    pub fn name(self) -> &'static str {
        match self {
            DumpFormat::Metadata => "metadump",
            DumpFormat::MetaGets => "mgdump",
            DumpFormat::Sizes => "cachedump",
        }
    }

    /// The inverse of [`DumpFormat::name`].
    pub fn parse(name: &[u8]) -> Option<DumpFormat> {
        let all = [DumpFormat::Metadata, DumpFormat::MetaGets, DumpFormat::Sizes];
        all.into_iter().find(|format| format.name().as_bytes() == name)
    }

    /// Appends the line of an item. No byte of a key can end the line early.
    pub fn write(self, item: &DumpedItem<'_>, out: &mut Vec<u8>) {
        let is_plain = item.key.iter().all(u8::is_ascii_graphic);
        match self {
            DumpFormat::Metadata => {
                out.extend_from_slice(b"key=");
                write_percent_encoded(item.key, out);
                number::write(out, b" exp=", item.expires_s.unwrap_or(-1));
                number::write(out, b" la=", item.used_s);
                number::write(out, b" cas=", item.cas);
                out.extend_from_slice(if item.is_fetched { b" fetch=yes" } else { b" fetch=no" });
                number::write(
                    out,
                    b" cls=1 size=",
                    ITEM_OVERHEAD_BYTES + item.key.len() + item.size,
                );
                out.push(b'\n');
            }
            DumpFormat::MetaGets if is_plain => {
                out.extend_from_slice(&[b"mg ", item.key, b"\r\n"].concat());
            }
            DumpFormat::MetaGets => {
                out.extend_from_slice(
                    format!("mg {} b\r\n", Base64::encode_string(item.key)).as_bytes(),
                );
            }
            DumpFormat::Sizes => {
                out.extend_from_slice(b"ITEM ");
                match is_plain {
                    true => out.extend_from_slice(item.key),
                    false => write_percent_encoded(item.key, out),
                }
                number::write(out, b" [", item.size);
                number::write(out, b" b; ", item.expires_s.unwrap_or(0));
                out.extend_from_slice(b" s]\r\n");
            }
        }
    }
}

fn write_percent_encoded(key: &[u8], out: &mut Vec<u8>) {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    out.extend(percent_encode(key, ESCAPED).flat_map(str::bytes));
}
