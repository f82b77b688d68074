//! Sets of bytes, and the classes of patterns in the C locale.

/// One bit for each byte value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteSet([u64; 4]);

const LOWER: ByteSet = ByteSet::range(b'a', b'z');
const UPPER: ByteSet = ByteSet::range(b'A', b'Z');
const DIGITS: ByteSet = ByteSet::range(b'0', b'9');
const LETTERS: ByteSet = LOWER.or(UPPER);
const ALPHANUMERIC: ByteSet = LETTERS.or(DIGITS);
const HEXADECIMAL: ByteSet = DIGITS.or(ByteSet::range(b'a', b'f')).or(ByteSet::range(b'A', b'F'));
const SPACE: ByteSet = ByteSet::range(b'\t', b'\r').or(ByteSet::of(b' '));
const CONTROL: ByteSet = ByteSet::range(0, 0x1f).or(ByteSet::of(0x7f));
const PUNCTUATION: ByteSet = ByteSet::range(b'!', b'~').not().or(ALPHANUMERIC).not();

impl ByteSet {
    pub const NONE: ByteSet = ByteSet([0; 4]);
    pub const ALL: ByteSet = ByteSet::NONE.not();

    pub const fn of(byte: u8) -> ByteSet {
        ByteSet::range(byte, byte)
    }

    /// The bytes from `first` to `last`, which are none if `last` is lower.
    pub const fn range(first: u8, last: u8) -> ByteSet {
        /// The bits for the bytes below `end`, in the word that begins with byte `base`.
        const fn below(end: u32, base: u32) -> u64 {
            !u64::MAX.unbounded_shl(end.saturating_sub(base))
        }
        const fn word(first: u8, last: u8, base: u32) -> u64 {
            below(last as u32 + 1, base) & !below(first as u32, base)
        }
        ByteSet([
            word(first, last, 0),
            word(first, last, 64),
            word(first, last, 128),
            word(first, last, 192),
        ])
    }

    /// The class that `%` and this letter stand for. An upper-case letter names the complement.
    pub fn named(letter: u8) -> Option<ByteSet> {
        let set = match letter.to_ascii_lowercase() {
            b'a' => LETTERS,
            b'c' => CONTROL,
            b'd' => DIGITS,
            b'l' => LOWER,
            b'p' => PUNCTUATION,
            b's' => SPACE,
            b'u' => UPPER,
            b'w' => ALPHANUMERIC,
            b'x' => HEXADECIMAL,
            b'z' => ByteSet::of(0),
            _ => return None,
        };
        Some(if letter.is_ascii_uppercase() { set.not() } else { set })
    }

    pub const fn or(self, other: ByteSet) -> ByteSet {
        let ([a, b, c, d], [e, f, g, h]) = (self.0, other.0);
        ByteSet([a | e, b | f, c | g, d | h])
    }

    pub const fn not(self) -> ByteSet {
        let [a, b, c, d] = self.0;
        ByteSet([!a, !b, !c, !d])
    }

    pub fn overlaps(self, other: ByteSet) -> bool {
        self.not().or(other.not()) != ByteSet::ALL
    }

    #[inline]
    pub fn contains(&self, byte: u8) -> bool {
        self.0.get(usize::from(byte / 64)).is_some_and(|word| word >> (byte % 64) & 1 == 1)
    }
}
