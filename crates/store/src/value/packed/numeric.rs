//! The stored form of an integer or a score. It fits into registers, so that it can be written without a copy of variable
//! length.

use super::{
    DOUBLE, HUNDREDTHS, INT_2, INT_3, INT_4, INT_6, INT_8, SHORT_INT, SHORT_INT_BASE,
    SHORT_INT_MAX, TINY_INT,
};

/// Integers beyond this magnitude are not exact as doubles.
const EXACT_MAX: u64 = 1 << 53;

/// An element that is a number.
#[derive(Clone, Copy)]
pub(super) struct Numeric {
    pub tag: u8,
    /// The bytes after the tag, little endian. Those beyond `size` have no meaning.
    pub rest: u64,
    /// Bytes of the element, including the tag.
    pub size: u8,
}

impl Numeric {
    #[inline(always)]
    pub fn integer(value: i64) -> Numeric {
        let fits = |bits: u32| (value << (64 - bits)) >> (64 - bits) == value;
        let sized = |tag, size| Numeric { tag, rest: value.cast_unsigned(), size };
        match value {
            0..SHORT_INT_BASE => sized(TINY_INT | value.to_le_bytes()[0], 1),
            SHORT_INT_BASE..=SHORT_INT_MAX => {
                let rest = (value - SHORT_INT_BASE).cast_unsigned();
                Numeric { tag: SHORT_INT | rest.to_le_bytes()[1], rest, size: 2 }
            }
            _ if fits(32) => {
                // Random numbers would defeat the prediction of a branch for each size.
                const _: () = assert!(INT_3 == INT_2 + 1 && INT_4 == INT_2 + 2);
                let wider = u8::from(!fits(16)) + u8::from(!fits(24));
                sized(INT_2 + wider, 3 + wider)
            }
            _ if fits(48) => sized(INT_6, 7),
            _ => sized(INT_8, 9),
        }
    }

    /// The shortest form that gives back the very same double. It rounds by casts, because `round` and `fract` are
    /// library calls on x86-64.
    #[inline(always)]
    pub fn score(score: f64) -> Numeric {
        // Bits are compared, so that a negative zero stays a double.
        let whole = truncated(score);
        if (whole as f64).to_bits() == score.to_bits() && whole.unsigned_abs() <= EXACT_MAX {
            return Numeric::integer(whole);
        }
        let hundredths = truncated(score * 100.0 + 0.5f64.copysign(score));
        if hundredths.unsigned_abs() < 1 << 23
            && (hundredths as f64 / 100.0).to_bits() == score.to_bits()
        {
            return Numeric { tag: HUNDREDTHS, rest: hundredths.cast_unsigned(), size: 4 };
        }
        Numeric { tag: DOUBLE, rest: score.to_bits(), size: 9 }
    }
}

#[inline(always)]
#[expect(clippy::cast_possible_truncation, reason = "saturates, and callers bound the magnitude")]
fn truncated(value: f64) -> i64 {
    value as i64
}
