//! What a request asks of one item, whichever protocol it came in.
//!
//! An operation travels as a command of its [`Verb`] with the key, the text of [`Operation::write`], and the value if it stores
//! one. That text resembles meta flags, so MONITOR and the slow log stay readable.

use crate::number::{self, parse_signed, parse_unsigned};

/// The kinds of operation. Each needs the rights of another Redis command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verb {
    /// Reads an item.
    #[default]
    Get,
    /// Reads an item and sets its expiration time.
    GetAndTouch,
    /// Reads an item, and creates an empty one on a miss.
    GetOrCreate,
    /// Sets the expiration time.
    Touch,
    /// Stores a value.
    Set,
    /// Adds bytes to one end of a value.
    Append,
    /// Deletes an item, or marks it as stale.
    Delete,
    /// Adds to a counter.
    Increment,
    /// Subtracts from a counter.
    Decrement,
}

impl Verb {
    /// The name of the internal command.
    pub const fn command(self) -> &'static str {
        match self {
            Verb::Get => "mc.get",
            Verb::GetAndTouch => "mc.gat",
            Verb::GetOrCreate => "mc.vivify",
            Verb::Touch => "mc.touch",
            Verb::Set => "mc.set",
            Verb::Append => "mc.append",
            Verb::Delete => "mc.delete",
            Verb::Increment => "mc.incr",
            Verb::Decrement => "mc.decr",
        }
    }

    /// Whether a value follows the parameters.
    pub fn has_value(self) -> bool {
        matches!(self, Verb::Set | Verb::Append)
    }
}

/// The switches of an operation, a set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options(u16);

impl Options {
    /// None of them.
    pub const NONE: Options = Options(0);
    /// The outcome includes the value.
    pub const VALUE: Options = Options(1);
    /// The outcome includes the CAS value, which may take a hash of the value.
    pub const CAS: Options = Options(1 << 1);
    /// The read does not count as a use.
    pub const NO_TRACE: Options = Options(1 << 2);
    /// The reader may be chosen to recompute the item.
    pub const MAY_WIN: Options = Options(1 << 3);
    /// The item becomes stale instead of being deleted or refused.
    pub const INVALIDATE: Options = Options(1 << 4);
    /// A deletion removes only the value.
    pub const EMPTY: Options = Options(1 << 5);
    /// Store only if there is no item.
    pub const ADD: Options = Options(1 << 6);
    /// Store only if there is an item.
    pub const REPLACE: Options = Options(1 << 7);
    /// The bytes go before the value.
    pub const PREPEND: Options = Options(1 << 8);
    /// [`Operation::recache`] is compared with the new expiration time.
    pub const TOUCH_FIRST: Options = Options(1 << 9);
    /// The letter of each bit in the text.
    const LETTERS: &'static [u8] = b"vcuwixarpt";

    /// Whether the set has this switch.
    #[inline]
    pub fn has(self, other: Options) -> bool {
        self.0 & other.0 != 0
    }

    /// The set with another switch, if `wanted`.
    #[inline]
    #[must_use]
    pub fn with(self, other: Options, wanted: bool) -> Options {
        Options(self.0 | if wanted { other.0 } else { 0 })
    }
}

/// One operation on one item. Times are memcached's expiration times: see [`deadline`](crate::deadline).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operation {
    /// What it does.
    pub verb: Verb,
    /// Its switches.
    pub options: Options,
    /// The client flags of a stored value.
    pub flags: u32,
    /// The item's new expiration time.
    pub exptime: Option<i64>,
    /// A miss creates an item with this expiration time.
    pub create: Option<i64>,
    /// The reader wins if the item expires before this time.
    pub recache: Option<i64>,
    /// The CAS value that the item must have.
    pub compare: Option<u64>,
    /// The CAS value that a changed item gets.
    pub dictate: Option<u64>,
    /// The change of a counter.
    pub delta: u64,
    /// The value of a created counter.
    pub initial: u64,
    /// The size limit of an item that grows.
    pub size_max: u64,
}

impl Operation {
    /// An operation without parameters.
    #[inline]
    pub fn new(verb: Verb, options: Options) -> Operation {
        Operation { verb, options, ..Operation::default() }
    }

    /// Whether it only reads the value, the flags and perhaps the CAS value.
    #[inline]
    pub fn is_plain_get(&self) -> bool {
        self.verb == Verb::Get
            && self.options.with(Options::CAS, true) == Options::VALUE.with(Options::CAS, true)
    }

    /// Appends the parameters: the letters of the switches, then a word for each number that is set.
    pub fn write(&self, out: &mut Vec<u8>) {
        let letters = Options::LETTERS.iter().enumerate();
        out.extend(
            letters.filter(|(bit, _)| self.options.0 >> bit & 1 == 1).map(|(_, letter)| letter),
        );
        for (prefix, time) in [(b" T", self.exptime), (b" N", self.create), (b" R", self.recache)] {
            time.inspect(|time| number::write(out, prefix, *time));
        }
        let set = |number: u64| (number != 0).then_some(number);
        let numbers = [
            (b" F", set(self.flags.into())),
            (b" C", self.compare),
            (b" E", self.dictate),
            (b" D", set(self.delta)),
            (b" J", set(self.initial)),
            (b" S", set(self.size_max)),
        ];
        for (prefix, value) in numbers {
            value.inspect(|value| number::write(out, prefix, *value));
        }
    }

    /// The inverse of [`Operation::write`]; `None` if the text has anything else.
    pub fn parse(verb: Verb, text: &[u8]) -> Option<Operation> {
        let mut operation = Operation::new(verb, Options::NONE);
        let mut words = text.split(|byte| *byte == b' ');
        for letter in words.next()? {
            operation.options.0 |=
                1 << Options::LETTERS.iter().position(|known| known == letter)?;
        }
        for word in words {
            match word.split_first()? {
                (b'T', number) => operation.exptime = Some(parse_signed(number)?),
                (b'N', number) => operation.create = Some(parse_signed(number)?),
                (b'R', number) => operation.recache = Some(parse_signed(number)?),
                (b'F', number) => operation.flags = number::parse_flags(number)?,
                (b'C', number) => operation.compare = Some(parse_unsigned(number)?),
                (b'E', number) => operation.dictate = Some(parse_unsigned(number)?),
                (b'D', number) => operation.delta = parse_unsigned(number)?,
                (b'J', number) => operation.initial = parse_unsigned(number)?,
                (b'S', number) => operation.size_max = parse_unsigned(number)?,
                _ => return None,
            }
        }
        Some(operation)
    }
}
