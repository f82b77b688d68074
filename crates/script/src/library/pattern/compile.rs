//! Translates the text of a pattern into items. A pattern has no alternatives, so all that concerns the nesting of captures is
//! settled here.

use super::search::CHOICES_MAX;
use super::set::ByteSet;
use super::{CaptureKind, Caret, Item, Meter, Pattern};
use crate::lua::Raise;

/// The most captures of a pattern.
const CAPTURES_MAX: usize = 32;
/// Bytes of a pattern between two reports to the meter.
const BYTES_PER_REPORT: usize = 4096;

/// What matches one byte.
#[derive(Clone, Copy)]
enum Class {
    Byte(u8),
    Set(ByteSet),
}

impl Class {
    fn after_percent(byte: u8) -> Class {
        ByteSet::named(byte).map_or(Class::Byte(byte), Class::Set)
    }

    fn set(self) -> ByteSet {
        match self {
            Class::Byte(byte) => ByteSet::of(byte),
            Class::Set(set) => set,
        }
    }
}

/// The text after an item, or what is wrong with the item.
type Rest<'p> = Result<&'p [u8], &'static str>;

impl Pattern {
    /// Compiles a pattern, which ends at its first zero byte. A mistake in it becomes its last item.
    pub fn compile(source: &[u8], caret: Caret, meter: &mut Meter<'_>) -> Result<Pattern, Raise> {
        let mut pattern = Pattern::default();
        let mut rest = source.split_at(memchr::memchr(0, source).unwrap_or(source.len())).0;
        if let (Caret::Anchor, [b'^', after @ ..]) = (caret, rest) {
            (pattern.is_anchored, rest) = (true, after);
        }
        let mut reported = rest.len();
        while !rest.is_empty() {
            rest = pattern.add_item(rest).unwrap_or_else(|mistake| {
                pattern.items.push(Item::Malformed(mistake));
                &[]
            });
            if rest.is_empty() || reported - rest.len() >= BYTES_PER_REPORT {
                let bytes =
                    pattern.items.capacity() * size_of::<Item>() + pattern.literals.capacity();
                meter(reported - rest.len(), bytes)?;
                reported = rest.len();
            }
        }
        // A longer pattern must still reach the limit on open choices.
        if pattern.items.len() <= CHOICES_MAX {
            pattern.remove_useless_choices();
        }
        Ok(pattern)
    }

    /// Finds the repetitions that can only succeed with their longest run, as in `%d+:` or `.-$`.
    fn remove_useless_choices(&mut self) {
        // The bytes at which the following items may match, and whether they match anywhere.
        let (mut next, mut always_matches) = (ByteSet::ALL, true);
        for item in self.items.iter_mut().rev() {
            if let Item::Lazy { set, .. } = *item
                && !set.overlaps(next)
            {
                *item = Item::Greedy {
                    set,
                    min: 0,
                    max: u32::MAX,
                    backtracks: false,
                    follow: ByteSet::ALL,
                };
            }
            if let Item::Greedy { follow, .. } | Item::Lazy { follow, .. } = item {
                *follow = next;
            }
            (next, always_matches) = match item {
                Item::Open(_) | Item::Close(_) => continue,
                Item::Greedy { set, min, backtracks, .. } => {
                    *backtracks = !always_matches && set.overlaps(next);
                    if *min == 0 { (set.or(next), always_matches) } else { (*set, false) }
                }
                Item::Literal(run) => {
                    (self.literals.get(run.start).copied().map_or(ByteSet::ALL, ByteSet::of), false)
                }
                Item::End => (ByteSet::NONE, false),
                _ => (ByteSet::ALL, false),
            };
        }
    }

    fn add_item<'p>(&mut self, text: &'p [u8]) -> Rest<'p> {
        let (item, rest) = match text {
            [] => return Ok(text),
            [b'$'] => (Item::End, &[][..]),
            [b'(', b')', rest @ ..] => (self.open(CaptureKind::Position)?, rest),
            [b'(', rest @ ..] => (self.open(CaptureKind::Unfinished)?, rest),
            [b')', rest @ ..] => (self.close()?, rest),
            [b'%'] => return Err("malformed pattern (ends with '%')"),
            [b'%', b'b', open, close, rest @ ..] => (Item::Balanced(*open, *close), rest),
            [b'%', b'b', ..] => return Err("unbalanced pattern"),
            [b'%', b'f', b'[', rest @ ..] => {
                bracket(rest).map(|(set, rest)| (Item::Frontier(set), rest))?
            }
            [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern"),
            [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(*digit)?, rest),
            [b'%', byte, rest @ ..] => return Ok(self.add_class(Class::after_percent(*byte), rest)),
            [b'[', rest @ ..] => {
                return bracket(rest).map(|(set, rest)| self.add_class(Class::Set(set), rest));
            }
            [b'.', rest @ ..] => return Ok(self.add_class(Class::Set(ByteSet::ALL), rest)),
            [byte, rest @ ..] => return Ok(self.add_class(Class::Byte(*byte), rest)),
        };
        self.items.push(item);
        Ok(rest)
    }

    /// Adds a class with the quantifier that `text` may begin with.
    fn add_class<'p>(&mut self, class: Class, text: &'p [u8]) -> &'p [u8] {
        let greedy = |min, max| Item::Greedy {
            set: class.set(),
            min,
            max,
            backtracks: true,
            follow: ByteSet::ALL,
        };
        let (item, rest) = match (text, class) {
            ([b'?', rest @ ..], _) => (greedy(0, 1), rest),
            ([b'*', rest @ ..], _) => (greedy(0, u32::MAX), rest),
            ([b'+', rest @ ..], _) => (greedy(1, u32::MAX), rest),
            ([b'-', rest @ ..], _) => (Item::Lazy { set: class.set(), follow: ByteSet::ALL }, rest),
            (_, Class::Set(_)) => (greedy(1, 1), text),
            (_, Class::Byte(byte)) => return self.add_literal(byte, text),
        };
        self.items.push(item);
        rest
    }

    /// Adds a byte that stands for itself, and the letters and digits after it except the last, which may have a quantifier.
    fn add_literal<'p>(&mut self, first: u8, text: &'p [u8]) -> &'p [u8] {
        let plain =
            text.iter().take(BYTES_PER_REPORT).position(|byte| !byte.is_ascii_alphanumeric());
        let (more, rest) =
            text.split_at(plain.unwrap_or(text.len().min(BYTES_PER_REPORT)).saturating_sub(1));
        let start = self.literals.len();
        self.literals.push(first);
        self.literals.extend_from_slice(more);
        match self.items.last_mut() {
            Some(Item::Literal(run)) => run.end = self.literals.len(),
            _ => self.items.push(Item::Literal(start..self.literals.len())),
        }
        rest
    }

    fn open(&mut self, kind: CaptureKind) -> Result<Item, &'static str> {
        if self.captures.len() == CAPTURES_MAX {
            return Err("too many captures");
        }
        self.captures.push(kind);
        Ok(Item::Open(self.captures.len() - 1))
    }

    fn close(&mut self) -> Result<Item, &'static str> {
        let mut numbered = self.captures.iter_mut().enumerate();
        let innermost = numbered.rfind(|(_, kind)| **kind == CaptureKind::Unfinished);
        let (number, kind) = innermost.ok_or("invalid pattern capture")?;
        *kind = CaptureKind::Text;
        Ok(Item::Close(number))
    }

    fn back_reference(&self, digit: u8) -> Result<Item, &'static str> {
        let number = digit.checked_sub(b'1').map(usize::from);
        match number.and_then(|number| Some((number, self.captures.get(number)?))) {
            Some((number, CaptureKind::Text)) => Ok(Item::SameAs(number)),
            // No text equals a position.
            Some((_, CaptureKind::Position)) => Ok(Item::Greedy {
                set: ByteSet::NONE,
                min: 1,
                max: 1,
                backtracks: false,
                follow: ByteSet::ALL,
            }),
            Some((_, CaptureKind::Unfinished)) | None => Err("invalid capture index"),
        }
    }
}

/// The set that follows a `[`, and the text after its `]`.
fn bracket(text: &[u8]) -> Result<(ByteSet, &[u8]), &'static str> {
    let (is_complement, text) = text.strip_prefix(b"^").map_or((false, text), |rest| (true, rest));
    // A `]` is a member if it comes first or follows a `%`.
    let mut after = text.strip_prefix(b"]").unwrap_or(text);
    let rest = loop {
        after = match after {
            [] => return Err("malformed pattern (missing ']')"),
            [b']', rest @ ..] => break rest,
            [b'%', _, rest @ ..] | [_, rest @ ..] => rest,
        };
    };
    let (mut members, _) = text.split_at(text.len() - after.len());
    let mut set = ByteSet::NONE;
    loop {
        let (more, remaining) = match members {
            [] => return Ok((if is_complement { set.not() } else { set }, rest)),
            // After a range that ends in `%`, as in `[#-%%]`, Redis applies the second `%` to the closing bracket.
            [b'%'] => (ByteSet::of(b']'), &[][..]),
            [b'%', byte, remaining @ ..] => (Class::after_percent(*byte).set(), remaining),
            [first, b'-', last, remaining @ ..] => (ByteSet::range(*first, *last), remaining),
            [byte, remaining @ ..] => (ByteSet::of(*byte), remaining),
        };
        (set, members) = (set.or(more), remaining);
    }
}
