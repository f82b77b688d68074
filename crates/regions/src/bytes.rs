//! The fields that the binary formats of regions add to those of `larder_base::bytes`.

use larder_base::Slot;
pub use larder_base::bytes::{Malformed, Reader, put_bytes, put_list, put_varint};

pub fn put_word(out: &mut Vec<u8>, word: u64) {
    out.extend_from_slice(&word.to_le_bytes());
}

pub fn read_slot(input: &mut Reader<'_>) -> Result<u16, Malformed> {
    let slot = u16::try_from(input.varint()?).ok().and_then(Slot::new);
    slot.map(Slot::get).ok_or(Malformed)
}

pub fn require(condition: bool) -> Result<(), Malformed> {
    if condition { Ok(()) } else { Err(Malformed) }
}
