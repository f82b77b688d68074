//! The framing of a link. A frame is its length, one byte that says whether it is compressed, and whole messages.

use crate::bytes::{Malformed, Reader, put_varint, put_word, require};

const PLAIN: u8 = 0;
const LZ4: u8 = 1;
/// Shorter frames gain nothing from compression.
const COMPRESSED_BYTES_MIN: usize = 256;
/// A frame has room for the largest value with its key, as a request has.
const FRAME_BYTES_MAX: usize = 1 << 31;
/// No LZ4 block expands by more.
const EXPANSION_MAX: usize = 255;
/// The room that an empty buffer keeps.
const KEPT_BYTES: usize = 128 << 10;

/// Appends encoded messages as one frame.
pub fn put_frame(out: &mut Vec<u8>, messages: &[u8]) {
    if messages.len() >= COMPRESSED_BYTES_MIN {
        let (mut head, packed) = (vec![LZ4], lz4_flex::block::compress(messages));
        put_varint(&mut head, messages.len() as u64);
        if head.len() + packed.len() < messages.len() {
            put_word(out, (head.len() + packed.len()) as u64);
            out.extend_from_slice(&head);
            return out.extend_from_slice(&packed);
        }
    }
    put_word(out, messages.len() as u64 + 1);
    out.push(PLAIN);
    out.extend_from_slice(messages);
}

/// Collects the bytes of a link into frames.
#[derive(Default)]
pub struct Frames {
    input: Vec<u8>,
    /// The bytes of `input` that belong to frames which were taken.
    used: usize,
}

impl Frames {
    /// Adds bytes that have arrived.
    pub fn push(&mut self, bytes: &[u8]) {
        self.input.drain(..std::mem::take(&mut self.used));
        if self.input.is_empty() {
            self.input.shrink_to(KEPT_BYTES);
        }
        self.input.extend_from_slice(bytes);
    }

    /// The encoded messages of the next frame, if all of it has arrived.
    pub fn take(&mut self) -> Result<Option<Vec<u8>>, Malformed> {
        let mut input = Reader(self.input.get(self.used..).unwrap_or_default());
        let Ok(len) = input.u64_le() else { return Ok(None) };
        let len = usize::try_from(len).map_err(|_| Malformed)?;
        require(len <= FRAME_BYTES_MAX)?;
        let Some(mut frame) = input.0.get(..len).map(Reader) else { return Ok(None) };
        self.used += size_of::<u64>() + len;
        match frame.byte()? {
            PLAIN => Ok(Some(frame.0.to_vec())),
            LZ4 => {
                let unpacked = usize::try_from(frame.varint()?).map_err(|_| Malformed)?;
                require(unpacked <= FRAME_BYTES_MAX.min(len.saturating_mul(EXPANSION_MAX)))?;
                lz4_flex::block::decompress(frame.0, unpacked).map(Some).map_err(|_| Malformed)
            }
            _ => Err(Malformed),
        }
    }
}
