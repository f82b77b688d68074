//! The decimal digits of a double, by the algorithm Grisu2 from Florian Loitsch, "Printing
//! Floating-Point Numbers Quickly and Accurately with Integers" (2010).
//!
//! Grisu2 always finds digits that read back as the same double, but for about one double in two
//! thousand they are not the shortest. The standard library always finds the shortest. Redis uses
//! Grisu2, and clients and DEBUG DIGEST compare scores as strings, so Larder uses it too.

use std::sync::LazyLock;

use super::LongDouble;

/// The decimal exponent of the first cached power of ten.
const FIRST_POWER: i32 = -348;
/// The distance between the decimal exponents of two cached powers.
const POWER_STEP: usize = 8;
/// A scaled number has at most this many bits behind the binary point, so that ten times its
/// fraction still fits 64 bits.
const FRACTION_BITS_MAX: i32 = 60;

/// `10^decimal`, rounded to `mantissa * 2^binary` with the top bit of the mantissa set.
#[derive(Clone, Copy)]
struct Power {
    decimal: i32,
    mantissa: u64,
    binary: i32,
}

/// Enough powers to scale every double, in ascending order.
static POWERS: LazyLock<Vec<Power>> = LazyLock::new(|| {
    let power = |decimal: i32| {
        let parsed = LongDouble::parse(format!("1e{decimal}").as_bytes())?;
        let (mantissa, binary) = parsed.parts()?;
        Some(Power { decimal, mantissa, binary: i32::try_from(binary).ok()? })
    };
    (FIRST_POWER..-FIRST_POWER).step_by(POWER_STEP).filter_map(power).collect()
});

/// A positive, finite double as `significand * 10^scale`.
pub(super) fn digits(value: f64) -> (u64, i32) {
    const HIDDEN_BIT: u64 = 1 << 52;
    let bits = value.to_bits();
    let (mantissa, exponent) = match i32::try_from(bits >> 52).unwrap_or(0) {
        0 => (bits, -1074),
        biased => (bits % HIDDEN_BIT + HIDDEN_BIT, biased - 1075),
    };
    // Every number between `low` and `high` reads back as `value`. The three are counted in
    // quarters of the last place, because the gap below a power of two is half as wide.
    let middle = 4 * mantissa;
    let (low, high) = (middle - if mantissa == HIDDEN_BIT { 1 } else { 2 }, middle + 2);
    let shift = high.leading_zeros();
    let fraction_bits = |power: &Power| shift.cast_signed() + 2 - exponent - power.binary - 64;
    let at = POWERS.partition_point(|power| fraction_bits(power) > FRACTION_BITS_MAX);
    #[expect(clippy::indexing_slicing, reason = "a test scales a double of every exponent")]
    let power = POWERS[at];
    let scaled = |number: u64| {
        let product = u128::from(number << shift) * u128::from(power.mantissa);
        (product + (1 << 63)) >> 64
    };
    // Scaling can be off by one, so the interval is narrowed by one at both ends.
    let (low, middle, high) = (scaled(low) + 1, scaled(middle), scaled(high) - 1);
    let point = fraction_bits(&power).unsigned_abs();
    let (significand, scale) = shortest(high, high - low, high - middle, point);
    (significand, scale - power.decimal)
}

/// The decimal with the fewest digits that lies at most `width` below `high`. Among several it is
/// the closest to `high - distance`. All three are fixed-point numbers with `point` fraction bits.
fn shortest(high: u128, mut width: u128, mut distance: u128, point: u32) -> (u64, i32) {
    let one = 1u128 << point;
    let narrow = |number: u128| u64::try_from(number).unwrap_or(u64::MAX);
    // `high` is `significand` steps and a `rest`; a step is `10^scale`.
    let (mut significand, mut rest) = (narrow(high >> point), high & (one - 1));
    let (mut step, mut scale) = (one, 0);
    while significand >= 10 && rest + u128::from(significand % 10) * step <= width {
        rest += u128::from(significand % 10) * step;
        (significand, step, scale) = (significand / 10, step * 10, scale + 1);
    }
    while rest > width {
        (rest, width, distance) = (rest * 10, width * 10, distance * 10);
        significand = significand * 10 + narrow(rest >> point);
        (rest, scale) = (rest & (one - 1), scale - 1);
    }
    while rest + step <= width && (rest + step).abs_diff(distance) < rest.abs_diff(distance) {
        (significand, rest) = (significand - 1, rest + step);
    }
    (significand, scale)
}
