//! Estimates the time of a request before it runs, from its row, its arguments and the sizes of its values. The server's scheduler
//! moves long requests off the event loop. An estimate needs only the right order of magnitude, and it never affects a reply.

use larder_base::KeyHasher;
use larder_store::ValueRef;
use larder_store::view::{ScanLimits, Stored};

use crate::args::{Args, rank_range};

/// A request is long from this time on. Moving it to another thread then adds about a tenth.
pub const LONG_NANOS: usize = 500_000;
/// A function that has to count elements one by one may stop at this number, which is long for a [rebuilding](Cost::rebuilding) row.
pub(crate) const COUNTED_MAX: usize = LONG_NANOS / REBUILD_NANOS;

const READ_NANOS: usize = 100;
const REBUILD_NANOS: usize = 400;
const ARGUMENT_NANOS: usize = 150;
const PARSED_BYTE_NANOS: usize = 8;
const COPIED_BYTES_PER_NANO: usize = 4;
/// Finding the mean size of a collection's elements costs as much as reading a few, so it is skipped for up to this many.
const FEW: usize = 64;
/// For a value of up to this many elements, assuming all is cheaper than finding out which are used.
const SMALL: usize = 512;

/// How the time of a command grows.
#[derive(Clone, Copy)]
pub struct Cost {
    reach: Reach,
    element_nanos: usize,
    parses: bool,
    /// Its first key is only overwritten.
    stores: bool,
    /// The time of a request with fewer words does not depend on its values.
    pub words_min: usize,
}

/// How much of its values a command uses.
#[derive(Clone, Copy)]
enum Reach {
    Whole,
    Part(fn(Args<'_>, Operand<'_>) -> usize),
    Smallest,
    Product,
    Growth(fn(Args<'_>) -> usize),
    Steps(fn(Args<'_>) -> usize),
    Unknown(for<'b> fn(Args<'b>) -> &'b [&'b [u8]]),
}

/// One key of a request.
#[derive(Clone, Copy)]
pub struct Operand<'a> {
    /// Its position among the request's keys, not counting a destination.
    pub index: usize,
    /// What it holds.
    pub stored: Stored<'a>,
}

/// The expected cost of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Estimate {
    /// Its time.
    pub nanos: usize,
    /// The bytes of values that it reads, and so about the memory of its result.
    pub bytes: usize,
    /// Set if it may be long, but only running it can tell. Similar requests have the same number.
    pub uncertain: Option<u64>,
}

impl Estimate {
    /// The cost of both.
    #[must_use]
    pub fn plus(self, other: Estimate) -> Estimate {
        Estimate {
            nanos: self.nanos.saturating_add(other.nanos),
            bytes: self.bytes.saturating_add(other.bytes),
            uncertain: self.uncertain.or(other.uncertain),
        }
    }

    fn of(nanos: usize, bytes: usize) -> Estimate {
        let nanos = nanos.saturating_add(bytes / COPIED_BYTES_PER_NANO);
        Estimate { nanos, bytes, uncertain: None }
    }
}

impl Cost {
    /// It reads its values whole.
    pub const WHOLE: Cost = Cost {
        reach: Reach::Whole,
        element_nanos: READ_NANOS,
        parses: false,
        stores: false,
        words_min: 0,
    };
    /// Its time depends only on its arguments.
    pub const ARGUMENTS: Cost = Cost::WHOLE.with_words(usize::MAX);
    /// It looks each element of its smallest value up in the others.
    pub const INTERSECTION: Cost = Cost { reach: Reach::Smallest, ..Cost::WHOLE.rebuilding() };
    /// It looks each element of its first value up in the others.
    pub const DIFFERENCE: Cost =
        Cost::part(|_, value| if value.index == 0 { value.size() } else { 0 }).rebuilding();
    /// It compares each byte of one string with each of the other.
    pub const PRODUCT: Cost = Cost { reach: Reach::Product, element_nanos: 4, ..Cost::WHOLE };
    /// The second argument, if there is one, is a number of elements. A negative number allows repetitions.
    pub const COUNT: Cost = Cost::part(|args, value| match args.i64(2) {
        Ok(..0) => magnitude(args, 2),
        _ => magnitude(args, 2).min(value.size()),
    })
    .with_words(3);
    /// The option COUNT is a number of elements.
    pub const COUNT_OPTION: Cost = Cost::part(|args, value| count_option(args).min(value.size()));
    /// The second and third arguments are the first and last index. Without them it reads the whole value.
    pub const RANGE: Cost = Cost::part(range);

    /// The cost of a row that states none. Unless the row is flagged as fast, it is assumed to read its values whole.
    pub fn of(stated: Option<Cost>, is_fast: bool) -> Cost {
        stated.unwrap_or(if is_fast { Cost::ARGUMENTS } else { Cost::WHOLE })
    }

    /// It uses so many elements of a value, or bytes of a string.
    pub const fn part(count: fn(Args<'_>, Operand<'_>) -> usize) -> Cost {
        Cost { reach: Reach::Part(count), ..Cost::WHOLE }
    }

    /// It pads its string to so many bytes.
    pub const fn growth(length: fn(Args<'_>) -> usize) -> Cost {
        Cost { reach: Reach::Growth(length), ..Cost::WHOLE }
    }

    /// It takes as long as reading so many elements, whatever its keys hold.
    pub const fn steps(count: fn(Args<'_>) -> usize) -> Cost {
        Cost { reach: Reach::Steps(count), ..Cost::WHOLE }
    }

    /// It uses a part of its values that only running it can tell. These arguments decide how large the part is.
    pub const fn unknown(deciding: for<'b> fn(Args<'b>) -> &'b [&'b [u8]]) -> Cost {
        Cost { reach: Reach::Unknown(deciding), ..Cost::WHOLE }
    }

    /// The same for a command that inserts, removes or sorts the elements.
    #[must_use]
    pub const fn rebuilding(self) -> Cost {
        Cost { element_nanos: REBUILD_NANOS, ..self }
    }

    /// The same for a command whose first key is its destination.
    #[must_use]
    pub const fn storing(self) -> Cost {
        Cost { stores: true, ..self }
    }

    /// The same for a command that parses its arguments into many elements.
    #[must_use]
    pub const fn parsing(self) -> Cost {
        Cost { parses: true, ..self }
    }

    /// The same for a command that uses its values only if it has at least so many words.
    #[must_use]
    pub const fn with_words(self, words_min: usize) -> Cost {
        Cost { words_min, ..self }
    }

    /// The part of a request's cost that is known without its values.
    #[inline]
    pub fn of_arguments(&self, args: Args<'_>) -> Estimate {
        let bytes: usize = args.all().iter().map(|word| word.len()).sum();
        let nanos = match self.parses {
            true => bytes.saturating_mul(PARSED_BYTE_NANOS),
            false => bytes / COPIED_BYTES_PER_NANO,
        };
        Estimate::of(nanos.saturating_add(args.len() * ARGUMENT_NANOS), 0)
    }

    /// The other part, given what each of the request's keys holds.
    #[inline]
    pub fn of_values<'a>(
        &self,
        args: Args<'_>,
        stored: impl ExactSizeIterator<Item = Stored<'a>>,
    ) -> Estimate {
        let stored = stored.skip(usize::from(self.stores));
        let keys = stored.len();
        let values = stored.enumerate().map(|(index, stored)| Operand { index, stored });
        let steps = |count: usize| Estimate::of(count.saturating_mul(self.element_nanos), 0);
        let add_whole = |sum: Estimate, it: Operand<'_>| sum.plus(self.of_part(it, it.size()));
        match self.reach {
            Reach::Whole => values.fold(Estimate::default(), add_whole),
            Reach::Part(count) => values.fold(Estimate::default(), |sum, value| {
                // A command with an optional count may repeat the elements of a small value.
                let is_small = value.size() <= SMALL && self.words_min == 0;
                let whole = is_small.then(|| add_whole(sum, value));
                let short = whole.filter(|whole| whole.nanos < LONG_NANOS);
                short.unwrap_or_else(|| sum.plus(self.of_part(value, count(args, value))))
            }),
            Reach::Smallest => {
                steps(values.map(Operand::size).min().unwrap_or(0).saturating_mul(keys.div_ceil(2)))
            }
            Reach::Product => steps(values.map(Operand::size).fold(1, usize::saturating_mul)),
            Reach::Growth(length) => {
                Estimate::of(0, length(args).saturating_sub(values.map(Operand::size).sum()))
            }
            Reach::Steps(count) => steps(count(args)),
            Reach::Unknown(deciding) => {
                let most = steps(values.map(Operand::elements).sum()).nanos;
                let uncertain = (most >= LONG_NANOS).then(|| kind(args, deciding(args), most));
                Estimate { uncertain, ..Estimate::default() }
            }
        }
    }

    fn of_part(&self, operand: Operand<'_>, count: usize) -> Estimate {
        let Stored::Value(value) = operand.stored else {
            return Estimate::of(0, count.min(operand.size()));
        };
        let bytes = match operand.size() {
            size if count == size => value.memory_owned(usize::MAX / 2),
            _ if count <= FEW => 0,
            size => (value.memory_owned(usize::MAX / 2) / size.max(1)).saturating_mul(count),
        };
        Estimate::of(count.saturating_mul(self.element_nanos), bytes)
    }
}

impl Operand<'_> {
    /// The elements of a collection, or the bytes of a string.
    pub fn size(self) -> usize {
        /// About so many values lie in one piece of a large document.
        const PER_ALLOCATION: usize = 128;
        match self.stored {
            Stored::Bytes(bytes) => bytes,
            Stored::Value(ValueRef::Text(text)) => text.len(),
            Stored::Value(ValueRef::List(list)) => list.len(),
            Stored::Value(ValueRef::Set(set)) => set.len(),
            Stored::Value(ValueRef::Hash(hash)) => hash.len(),
            Stored::Value(ValueRef::SortedSet(sorted)) => sorted.len(),
            Stored::Value(ValueRef::Stream(it)) => usize::try_from(it.len()).unwrap_or(usize::MAX),
            Stored::Value(value @ ValueRef::Module(_)) => value.free_cost() * PER_ALLOCATION,
        }
    }

    fn elements(self) -> usize {
        const BYTES_PER_ELEMENT: usize = 64;
        match self.stored {
            Stored::Bytes(bytes) => bytes / BYTES_PER_ELEMENT,
            Stored::Value(_) => self.size(),
        }
    }
}

/// Requests are similar if they have the same command, values of about the same size, and deciding arguments that differ only in digits.
fn kind(args: Args<'_>, deciding: &[&[u8]], most: usize) -> u64 {
    let mut shape = [0; 128];
    let words = args.span(0, 1).iter().chain(deciding);
    for (place, byte) in shape.iter_mut().zip(words.copied().flatten()) {
        *place = if byte.is_ascii_digit() { b'0' } else { *byte };
    }
    KeyHasher::new(most.ilog2().into(), args.len() as u64).hash(&shape)
}

/// The absolute value of an integer argument, or 0 if the command will refuse it.
pub(crate) fn magnitude(args: Args<'_>, at: usize) -> usize {
    args.i64(at).map_or(0, |number| usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX))
}

/// The value of the last option COUNT, or 0.
pub(crate) fn count_option(args: Args<'_>) -> usize {
    (2..args.len()).rfind(|at| args.is(at - 1, "COUNT")).map_or(0, |at| magnitude(args, at))
}

/// The most keys that a step of SCAN examines.
pub(crate) fn scanned_keys(args: Args<'_>) -> usize {
    let has_filter = (2..args.len()).step_by(2).any(|at| !args.is(at, "COUNT"));
    ScanLimits::new(count_option(args), has_filter).examined
}

/// The length of the range of indexes in the second and third arguments.
pub(crate) fn range(args: Args<'_>, value: Operand<'_>) -> usize {
    let (Ok(start), Ok(stop)) = (args.i64(2), args.i64(3)) else { return value.size() };
    let (first, end) = rank_range(start, stop, value.size());
    end.saturating_sub(first)
}
