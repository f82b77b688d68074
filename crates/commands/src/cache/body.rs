//! From the body of a cache entry to the value that a client gets. Bodies come from clients, so nothing in them is trusted.

use std::borrow::Cow;
use std::io::Read;

/// The format of a body that CACHE.SET stored. `larder-client` reads it as whatever its cache holds.
pub(super) const UNTYPED: u8 = 3;
/// The format of a body that begins with the hash of its codec's name.
const CUSTOM: u8 = 2;
const CODEC_HASH: usize = 8;
const LZ4: u8 = 2;
/// Neither Snappy nor LZ4 can expand its input by more than this factor.
const EXPANSION_MAX: usize = 256;

/// Whether a body is the value's length and its LZ4 block, with nothing that the server would have to remove.
#[inline]
pub(super) fn is_lz4_block(packing: u8) -> bool {
    let (format, compression) = (packing >> 4, packing & 0xf);
    compression == LZ4 && format <= UNTYPED && format != CUSTOM
}

/// `None` if the body is damaged, is packed in an unknown way, or holds more than `limit` bytes.
#[inline]
pub fn value(packing: u8, body: &[u8], limit: usize) -> Option<Cow<'_, [u8]>> {
    let (format, compression) = (packing >> 4, packing & 0xf);
    let start = match format {
        CUSTOM => CODEC_HASH,
        0..=UNTYPED => 0,
        _ => return None,
    };
    if compression == 0 {
        return body.get(start..).map(Cow::Borrowed);
    }
    let mut value = decompress(compression, body, limit).filter(|value| value.len() >= start)?;
    value.drain(..start);
    Some(Cow::Owned(value))
}

fn decompress(compression: u8, body: &[u8], limit: usize) -> Option<Vec<u8>> {
    let plausible = limit.min(body.len().saturating_mul(EXPANSION_MAX));
    if compression == 1 {
        snap::raw::decompress_len(body).ok().filter(|len| *len <= plausible)?;
        return snap::raw::Decoder::new().decompress_vec(body).ok();
    }
    let (len, packed) = body.split_first_chunk()?;
    let len = usize::try_from(u32::from_le_bytes(*len)).ok()?;
    let value = match compression {
        LZ4 if len <= plausible => lz4_flex::decompress(packed, len).ok()?,
        3 if len <= limit => {
            // Read as a stream, so that memory follows the real output and not the claimed length.
            let mut value = Vec::new();
            let decoder = zstd::Decoder::with_buffer(packed).ok()?;
            decoder.take(len as u64 + 1).read_to_end(&mut value).ok()?;
            value
        }
        _ => return None,
    };
    (value.len() == len).then_some(value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn packed(compression: u8, plain: &[u8]) -> Vec<u8> {
        let len = u32::try_from(plain.len()).unwrap().to_le_bytes();
        match compression {
            1 => snap::raw::Encoder::new().compress_vec(plain).unwrap(),
            2 => lz4_flex::compress_prepend_size(plain),
            _ => [&len[..], &zstd::bulk::compress(plain, 1).unwrap()].concat(),
        }
    }

    #[test]
    fn each_compression_is_undone_within_the_limit() {
        let plain = vec![b'a'; 300_000];
        for compression in 1..=3 {
            let body = packed(compression, &plain);
            assert_eq!(value(compression, &body, plain.len()).unwrap(), plain);
            assert_eq!(value(CUSTOM << 4 | compression, &body, usize::MAX).unwrap(), &plain[8..]);
            assert_eq!(value(compression, &body, plain.len() - 1), None);
        }
        assert_eq!(value(4, b"12345678", usize::MAX), None);
        assert_eq!(value(4 << 4, b"12345678", usize::MAX), None);
    }

    proptest! {
        #[test]
        fn a_damaged_body_never_exceeds_the_limit(
            compression in 1..=3_u8,
            plain in prop::collection::vec(0..4_u8, 0..300),
            damage in any::<(usize, u8)>(),
        ) {
            let mut body = packed(compression, &plain);
            let at = damage.0 % body.len();
            body[at] = damage.1;
            prop_assert!(value(compression, &body, 400).is_none_or(|value| value.len() <= 400));
        }
    }
}
