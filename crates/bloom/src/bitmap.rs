//! A bitmap in pieces that its copies share, so that a write during a snapshot copies only the pieces that it changes. It knows
//! no hash function.

use std::sync::Arc;

use larder_heap::Heap;

/// Small enough for the heap to move a piece, and large enough that the list of pieces stays in the CPU's cache.
const PIECE_BYTES: usize = 32 << 10;

type Piece = Arc<larder_heap::Vec<u8>>;

/// Bits, counted from the lowest bit of the first byte. All pieces but the last have the same size.
#[derive(Clone, Debug, Default)]
pub struct Bitmap {
    pieces: Vec<Piece>,
    len: usize,
}

impl Bitmap {
    /// So many bytes without a set bit.
    pub fn zeroed(len: usize) -> Bitmap {
        static ZEROS: [u8; PIECE_BYTES] = [0; PIECE_BYTES];
        let starts = (0..len).step_by(PIECE_BYTES);
        let pieces = starts.map(|start| piece(ZEROS.get(..len - start).unwrap_or(&ZEROS)));
        Bitmap { pieces: pieces.collect(), len }
    }

    /// A copy of these bytes.
    pub fn of(bytes: &[u8]) -> Bitmap {
        Bitmap { pieces: bytes.chunks(PIECE_BYTES).map(piece).collect(), len: bytes.len() }
    }

    /// Its size in bytes.
    pub fn bytes(&self) -> usize {
        self.len
    }

    /// Its bytes, piece by piece.
    pub fn pieces(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.pieces.iter().map(|piece| piece.as_slice())
    }

    #[inline]
    pub(crate) fn has(&self, bit: u64) -> bool {
        let (piece, byte, mask) = place(bit);
        let byte = self.pieces.get(piece).and_then(|piece| piece.get(byte));
        *byte.unwrap_or_else(|| unreachable!("a probe lies within its bitmap")) & mask != 0
    }

    #[inline]
    pub(crate) fn set(&mut self, bit: u64) {
        // A bit that is set already must not cause a copy of its piece.
        if !self.has(bit) {
            let (piece, byte, mask) = place(bit);
            let piece = self.pieces.get_mut(piece).map(Arc::make_mut);
            if let Some(byte) = piece.and_then(|piece| piece.get_mut(byte)) {
                *byte |= mask;
            }
        }
    }

    /// Up to `most` bytes from `start` on.
    pub(crate) fn read(&self, start: usize, most: usize) -> Vec<u8> {
        let len = most.min(self.len.saturating_sub(start));
        let (mut bytes, mut skipped) = (Vec::with_capacity(len), start % PIECE_BYTES);
        for piece in self.pieces().skip(start / PIECE_BYTES).take(len / PIECE_BYTES + 2) {
            let rest = piece.get(std::mem::take(&mut skipped)..).unwrap_or_default();
            bytes.extend_from_slice(rest.get(..len - bytes.len()).unwrap_or(rest));
        }
        bytes
    }

    /// Overwrites the bytes from `start` on, which must lie within the bitmap.
    pub(crate) fn write(&mut self, start: usize, mut bytes: &[u8]) {
        let mut skipped = start % PIECE_BYTES;
        for piece in self.pieces.iter_mut().skip(start / PIECE_BYTES) {
            if bytes.is_empty() {
                break;
            }
            let room = Arc::make_mut(piece).get_mut(std::mem::take(&mut skipped)..);
            let room = room.unwrap_or_default();
            let (now, later) = bytes.split_at(room.len().min(bytes.len()));
            room.split_at_mut(now.len()).0.copy_from_slice(now);
            bytes = later;
        }
        assert!(bytes.is_empty(), "a write lies within its bitmap");
    }

    /// The bytes of memory that it holds, without the pieces that more than `owners` copies share.
    pub fn memory_owned(&self, owners: usize) -> usize {
        /// The two counts of the `Arc`, and the vector.
        const PIECE_OVERHEAD: usize = 40;
        let owned = self.pieces.iter().filter(|piece| Arc::strong_count(piece) <= owners);
        size_of_val(self.pieces.as_slice())
            + owned.map(|piece| PIECE_OVERHEAD + piece.len()).sum::<usize>()
    }

    /// Frees up to `most` pieces and returns their number. The bitmap must not be read afterwards.
    pub(crate) fn free_some(&mut self, most: usize) -> usize {
        self.pieces.drain(self.pieces.len().saturating_sub(most)..).count()
    }

    /// Lets the heap move a piece, unless a copy shares it.
    pub(crate) fn relocate(&mut self, piece: usize) {
        if let Some(piece) = self.pieces.get_mut(piece).and_then(Arc::get_mut) {
            larder_heap::relocate(piece);
        }
    }
}

fn piece(bytes: &[u8]) -> Piece {
    let mut piece = larder_heap::Vec::with_capacity_in(bytes.len(), Heap);
    piece.extend_from_slice(bytes);
    Arc::new(piece)
}

/// The piece of a bit, the byte within that, and the bit's mask.
#[inline]
fn place(bit: u64) -> (usize, usize, u8) {
    let byte = usize::try_from(bit / 8).unwrap_or(usize::MAX);
    (byte / PIECE_BYTES, byte % PIECE_BYTES, 1 << (bit % 8))
}
