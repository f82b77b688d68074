//! The format strings of `struct`, read as a series of fields. Sizes are those of C on a 64-bit system, whatever the machine.
//!
//! | option | meaning |
//! |---|---|
//! | `>`, `<` | big-endian, little-endian (the default) |
//! | `!n` | align fields to their size, but to at most `n` bytes (8 if left out; 1 by default) |
//! | `b`, `h`, `l` | signed integers of 1, 2 and 8 bytes; unsigned in upper case |
//! | `T` | an unsigned integer of 8 bytes |
//! | `in`, `In` | a signed or unsigned integer of `n` bytes (4 if left out) |
//! | `f`, `d` | floating-point numbers of 4 and 8 bytes |
//! | `cn` | a string of `n` bytes (1 if left out); `c0` is a whole string, or as long as the value before it says |
//! | `s` | a string that ends with a zero byte |
//! | `x` | a byte of padding |
//! | space | nothing |

/// The largest integer, in bytes.
pub const INTEGER_BYTES_MAX: usize = 32;
/// The largest number in a format.
const NUMBER_MAX: usize = i32::MAX as usize;

/// One option of a format.
#[derive(Clone, Copy, Debug)]
pub enum Field {
    Number(Number),
    /// `cn`.
    Chars(usize),
    /// `c0`.
    Counted,
    /// `s`.
    Terminated,
    /// `x`.
    Padding,
    /// An option that only changes how later fields are laid out.
    Setting,
    Unknown(u8),
}

#[derive(Clone, Copy, Debug)]
pub enum Number {
    Signed(usize),
    Unsigned(usize),
    Single,
    Double,
}

impl Number {
    pub fn size(self) -> usize {
        match self {
            Number::Signed(size) | Number::Unsigned(size) => size,
            Number::Single => 4,
            Number::Double => 8,
        }
    }
}

impl Field {
    /// The number of bytes that the field takes at least.
    pub fn fixed_size(self) -> usize {
        match self {
            Field::Number(number) => number.size(),
            Field::Chars(size) => size,
            Field::Padding => 1,
            Field::Counted | Field::Terminated | Field::Setting | Field::Unknown(_) => 0,
        }
    }
}

/// A position in a format, and the settings in force there.
pub struct Layout {
    position: usize,
    pub is_big_endian: bool,
    alignment_max: usize,
}

impl Layout {
    pub fn new() -> Layout {
        Layout { position: 0, is_big_endian: false, alignment_max: 1 }
    }

    /// The next field of `format`, which ends at a zero byte. An error is a message for the script.
    pub fn next(&mut self, format: &[u8]) -> Result<Option<Field>, String> {
        let Some(&option @ 1..) = format.get(self.position) else { return Ok(None) };
        self.position += 1;
        let integer = |size| match option.is_ascii_lowercase() {
            true => Field::Number(Number::Signed(size)),
            false => Field::Number(Number::Unsigned(size)),
        };
        Ok(Some(match option {
            b'b' | b'B' => integer(1),
            b'h' | b'H' => integer(2),
            b'l' | b'L' | b'T' => integer(8),
            b'i' | b'I' => match self.number(format)?.unwrap_or(4) {
                size @ ..=INTEGER_BYTES_MAX => integer(size),
                size => {
                    return Err(format!(
                        "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                    ));
                }
            },
            b'f' => Field::Number(Number::Single),
            b'd' => Field::Number(Number::Double),
            b'c' => match self.number(format)?.unwrap_or(1) {
                0 => Field::Counted,
                size => Field::Chars(size),
            },
            b's' => Field::Terminated,
            b'x' => Field::Padding,
            b' ' => Field::Setting,
            b'<' | b'>' => {
                self.is_big_endian = option == b'>';
                Field::Setting
            }
            b'!' => {
                self.alignment_max = self.number(format)?.unwrap_or(8);
                if !self.alignment_max.is_power_of_two() {
                    return Err(format!("alignment {} is not a power of 2", self.alignment_max));
                }
                Field::Setting
            }
            other => Field::Unknown(other),
        }))
    }

    /// The decimal number that follows an option, if there is one.
    fn number(&mut self, format: &[u8]) -> Result<Option<usize>, String> {
        let mut number = None;
        while let Some(digit @ b'0'..=b'9') = format.get(self.position) {
            let value = number.unwrap_or(0) * 10 + usize::from(digit - b'0');
            if value > NUMBER_MAX {
                return Err("integral size overflow".to_owned());
            }
            (number, self.position) = (Some(value), self.position + 1);
        }
        Ok(number)
    }

    /// The bytes of padding before a field that would begin at `offset`. Only numbers are aligned.
    pub fn padding(&self, field: Field, offset: usize) -> usize {
        let Field::Number(number) = field else { return 0 };
        // For a power of two this is the distance to its next multiple. For other sizes it gives the padding that Redis writes.
        let mask = number.size().min(self.alignment_max).saturating_sub(1);
        ((!offset & mask) + 1) & mask
    }
}
