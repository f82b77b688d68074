//! The short form of a heartbeat: a light header with the length of the full frame, and that frame as an LZ4 block.
//!
//! Most of a heartbeat is a map of all slots, and padding. A short frame does not refer to an earlier one, because answers
//! overtake the frames that wait for a slow save of nodes.conf.

use super::{Kind, LIGHT, LIGHT_HEADER_BYTES, SHORT, SIGNATURE, VERSION};

/// The short form of a frame; `None` if it is no heartbeat, is too long, or would not shrink.
#[must_use]
pub fn shorten(frame: &[u8]) -> Option<Vec<u8>> {
    let full_len = u16::try_from(frame.len()).ok().filter(|_| is_heartbeat(frame))?;
    let block = lz4_flex::block::compress(frame);
    let len = u16::try_from(LIGHT_HEADER_BYTES + block.len()).ok().filter(|len| *len < full_len)?;
    let mut out = Vec::with_capacity(len.into());
    out.extend(SIGNATURE);
    out.extend(u32::from(len).to_be_bytes());
    for field in [VERSION, 0, SHORT | LIGHT, full_len] {
        out.extend(field.to_be_bytes());
    }
    out.extend(block);
    Some(out)
}

/// The length of a frame in its full form.
#[must_use]
pub fn full_len(frame: &[u8]) -> usize {
    match fields(frame) {
        Some((kind, len)) if kind == SHORT | LIGHT => len.into(),
        _ => frame.len(),
    }
}

/// The heartbeat that a short frame holds. It cannot be another short frame.
pub(super) fn expand(frame: &[u8]) -> Option<Vec<u8>> {
    let full = lz4_flex::block::decompress(frame.get(LIGHT_HEADER_BYTES..)?, full_len(frame));
    full.ok().filter(|full| is_heartbeat(full))
}

fn is_heartbeat(frame: &[u8]) -> bool {
    let kind = fields(frame).and_then(|(kind, _)| Kind::from_number(kind));
    matches!(kind, Some(Kind::Ping | Kind::Pong | Kind::Meet))
}

/// The type and the count in the header of a frame with this version of the protocol.
fn fields(frame: &[u8]) -> Option<(u16, u16)> {
    let [.., v0, v1, _, _, k0, k1, c0, c1] = *frame.first_chunk::<LIGHT_HEADER_BYTES>()?;
    (u16::from_be_bytes([v0, v1]) == VERSION)
        .then_some((u16::from_be_bytes([k0, k1]), u16::from_be_bytes([c0, c1])))
}
