//! Vectors rounded to 8 bits per dimension, and what they reveal about the exact distances.
//!
//! A code stands for `scale * bytes`. It records how far that is from the original, so the triangle
//! inequality bounds every exact distance. For COSINE the original is first scaled to length 1,
//! where the distance is half the squared Euclidean one.
#![expect(clippy::cast_possible_truncation, reason = "rounding is the purpose of this module")]

use crate::kernels::{self, BLOCK};
use crate::rows::{IdMap, Rows};
use crate::space::{Metric, Space, Vector};

/// A row begins with four little-endian words: scale, error, squares and id.
const HEAD: usize = 16;
const ID_AT: usize = 12;
/// Covers the rounding of the arithmetic in a bound, relative to the size of its terms.
const SLACK: f64 = 1e-10;

/// One rounded vector.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Code<'a> {
    bytes: &'a [u8],
    scale: f32,
    /// The Euclidean distance from the original, rounded up.
    error: f32,
    /// The sum of the squared bytes.
    squares: u32,
}

impl<'a> Code<'a> {
    #[inline]
    fn of_row(row: &'a [u8]) -> Self {
        let Some((head, bytes)) = row.split_first_chunk::<HEAD>() else {
            unreachable!("every row has a head")
        };
        let head = u128::from_le_bytes(*head);
        Code {
            bytes,
            scale: f32::from_bits(head as u32),
            error: f32::from_bits((head >> 32) as u32),
            squares: (head >> 64) as u32,
        }
    }

    #[inline]
    fn squared_length(self) -> f64 {
        f64::from(self.scale) * f64::from(self.scale) * f64::from(self.squares)
    }

    #[inline]
    fn dot(self, other: Code<'_>) -> f64 {
        let product = kernels::dot(self.bytes, other.bytes);
        f64::from(self.scale) * f64::from(other.scale) * f64::from(product)
    }

    /// The squared Euclidean distance between the rounded vectors. It is 0 for equal codes.
    #[inline]
    pub fn gap(self, other: Code<'_>) -> f32 {
        (self.squared_length() + other.squared_length() - 2.0 * self.dot(other)) as f32
    }

    /// A number that orders vectors as their distances from this one roughly do.
    #[inline]
    pub fn rank(self, other: Code<'_>, metric: Metric) -> f32 {
        match metric {
            Metric::L2 | Metric::Cosine => self.gap(other),
            Metric::InnerProduct => -self.dot(other) as f32,
        }
    }

    /// A distance that the originals cannot undercut, if `caution` is 1. A smaller `caution` counts
    /// only that share of the rounding errors. `shift` is added before the result is rounded.
    #[inline]
    pub fn lower_bound(self, other: Code<'_>, metric: Metric, caution: f64, shift: f64) -> f32 {
        let (own_error, other_error) = (f64::from(self.error), f64::from(other.error));
        let (own, others) = (self.squared_length(), other.squared_length());
        let dot = self.dot(other);
        if metric == Metric::InnerProduct {
            let (own, others) = (own.sqrt() + own_error, others.sqrt());
            let error = caution * (own * other_error + others * own_error);
            return ((1.0 + shift - dot - error - SLACK * (1.0 + own * others)) as f32).next_down();
        }
        let gap = ((own + others) * (1.0 - SLACK) - 2.0 * dot).max(0.0).sqrt();
        let least = (gap - caution * (own_error + other_error)).max(0.0);
        let factor = if metric == Metric::Cosine { 0.5 } else { 1.0 };
        ((factor * least * least + shift) as f32).next_down().max(0.0)
    }
}

/// A code outside the index: that of a query, or one that is about to be stored.
#[derive(Clone)]
pub(crate) struct OwnedCode(Vec<u8>);

impl OwnedCode {
    pub fn new(vector: &Vector) -> OwnedCode {
        OwnedCode::filled(vector.space(), |bytes| {
            match (vector.space().metric(), vector.length()) {
                // A claimed length of 1 puts a zero vector at the distance 1 from all others.
                (Metric::Cosine, None) => (1.0, 0.0, 1),
                (Metric::Cosine, Some(length)) => round(vector.numbers(), 1.0 / length, bytes),
                (Metric::L2 | Metric::InnerProduct, _) => round(vector.numbers(), 1.0, bytes),
            }
        })
    }

    /// The code of these numbers as they are, whatever the metric.
    pub fn of_numbers(space: Space, numbers: &[f64]) -> OwnedCode {
        OwnedCode::filled(space, |bytes| round(numbers, 1.0, bytes))
    }

    fn filled(space: Space, fill: impl FnOnce(&mut [u8]) -> (f32, f32, u32)) -> OwnedCode {
        let mut row = vec![0; row_width(space)];
        let (head, bytes) = row.split_at_mut(HEAD);
        let (scale, error, squares) = fill(bytes);
        let words = u128::from(scale.to_bits())
            | u128::from(error.to_bits()) << 32
            | u128::from(squares) << 64;
        head.copy_from_slice(&words.to_le_bytes());
        OwnedCode(row)
    }

    #[inline]
    pub fn code(&self) -> Code<'_> {
        Code::of_row(&self.0)
    }
}

/// Writes the code of `numbers * factor` into `bytes`, and returns its scale, error and squares.
fn round(numbers: &[f64], factor: f64, bytes: &mut [u8]) -> (f32, f32, u32) {
    // Adding this leaves no bits for a fraction, so the sum's lowest byte is the rounded number. Unlike a cast, it vectorizes.
    const SHIFT: f64 = (3u64 << 51) as f64;
    let scale = ((kernels::largest(numbers) * factor / 127.0) as f32).max(f32::MIN_POSITIVE);
    let steps = factor / f64::from(scale);
    for (byte, number) in bytes.iter_mut().zip(numbers) {
        // The scale keeps the product within 127.0001, so the result is never -128.
        *byte = (number * steps + SHIFT).to_bits() as u8;
    }
    let missed = kernels::sum(numbers, numbers, |number, _| {
        let rest = number * steps - (number * steps + SHIFT - SHIFT);
        rest * rest
    });
    let error = ((missed.sqrt() * f64::from(scale)) as f32).next_up().max(f32::MIN_POSITIVE);
    (scale, error, kernels::dot(bytes, bytes).cast_unsigned())
}

fn row_width(space: Space) -> usize {
    HEAD + space.dimensions().next_multiple_of(BLOCK)
}

/// All codes of an index. Each has a *place*, and the places have no gaps: a removal moves the last
/// code into the hole. Codes therefore only ever move to lower places.
pub(crate) struct Codes {
    rows: Rows<u8>,
    places: IdMap,
    row_bytes: usize,
}

impl Codes {
    pub fn new(space: Space) -> Codes {
        let row_bytes = row_width(space);
        Codes { rows: Rows::new(row_bytes), places: IdMap::default(), row_bytes }
    }

    pub fn len(&self) -> u32 {
        self.rows.len()
    }

    pub fn memory(&self) -> usize {
        self.rows.memory() + self.places.memory()
    }

    /// How many codes fit into `bytes`. Budgets in bytes take similar time at any dimension.
    pub fn count_in(&self, bytes: usize) -> usize {
        bytes / self.row_bytes.max(256)
    }

    #[inline]
    pub fn place(&self, id: u32) -> Option<u32> {
        self.places.get(id)
    }

    #[inline]
    pub fn code(&self, place: u32) -> Code<'_> {
        Code::of_row(self.rows.row(place))
    }

    #[inline]
    pub fn id(&self, place: u32) -> u32 {
        match self.rows.row(place).first_chunk::<HEAD>() {
            Some(&[.., a, b, c, d]) => u32::from_le_bytes([a, b, c, d]),
            None => unreachable!("every row has a head"),
        }
    }

    #[inline]
    pub fn prefetch(&self, place: u32) {
        kernels::prefetch(self.rows.row(place));
    }

    pub fn to_owned(&self, place: u32) -> OwnedCode {
        OwnedCode(self.rows.row(place).to_vec())
    }

    /// Stores the code of `id`, at the place of its earlier code if it has one.
    #[expect(clippy::indexing_slicing, reason = "every row has a head")]
    pub fn set(&mut self, id: u32, code: &OwnedCode) -> u32 {
        let place = self.place(id).unwrap_or_else(|| self.rows.push());
        self.places.set(id, place);
        let row = self.rows.row_mut(place);
        row.copy_from_slice(&code.0);
        row[ID_AT..HEAD].copy_from_slice(&id.to_le_bytes());
        place
    }

    pub fn swap_remove(&mut self, place: u32) {
        self.places.remove(self.id(place));
        if self.rows.swap_remove(place) {
            self.places.set(self.id(place), place);
        }
    }
}
