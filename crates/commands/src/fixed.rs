//! Numbers with a fixed count of decimals, for distances, coordinates and INFO. The standard formatter gives the same text, but
//! often needs big integers for it.

use std::fmt::Write;

/// Appends what `{value:.decimals$}` gives.
pub fn write(text: &mut String, value: f64, decimals: usize) {
    let Some(scaled) = scaled(value.abs(), decimals) else {
        // Writing to a string cannot fail.
        _ = write!(text, "{value:.decimals$}");
        return;
    };
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(scaled);
    let (whole, fraction) = digits.split_at(digits.len().saturating_sub(decimals));
    if value.is_sign_negative() {
        text.push('-');
    }
    text.push_str(if whole.is_empty() { "0" } else { whole });
    if decimals > 0 {
        text.push('.');
        text.extend(std::iter::repeat_n('0', decimals - fraction.len()));
        text.push_str(fraction);
    }
}

/// `magnitude * 10^decimals`, exactly, rounded to the nearest integer and a tie to the even one. `None` for extreme numbers.
fn scaled(magnitude: f64, decimals: usize) -> Option<u64> {
    const HIDDEN_BIT: u64 = 1 << 52;
    let bits = magnitude.to_bits();
    if bits == 0 {
        return Some(0);
    }
    let shift = 1075u64.checked_sub(bits >> 52).filter(|shift| (1..128).contains(shift))?;
    let power = 10u64.checked_pow(decimals.try_into().ok()?)?;
    let product = u128::from(bits % HIDDEN_BIT + HIDDEN_BIT) * u128::from(power);
    let is_odd = product >> shift & 1;
    ((product + (1 << (shift - 1)) - 1 + is_odd) >> shift).try_into().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_text_is_that_of_the_standard_formatter(any: f64, degrees in -180.0..180.0f64, small: i16) {
            // Multiples of 1/32 give ties.
            for value in [any, degrees, degrees / 1e9, f64::from(small) / 32.0, -0.0, f64::NAN, f64::INFINITY] {
                for decimals in 0..22 {
                    let mut text = String::new();
                    super::write(&mut text, value, decimals);
                    prop_assert_eq!(text, format!("{value:.decimals$}"));
                }
            }
        }
    }
}
