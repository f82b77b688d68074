//! What clients see of a cell, and the forms of the amounts in shares.

use std::borrow::Cow;

use larder_base::number;
use larder_base::time::Millis;

use super::{Cell, Kind, Role, Share, State, fractions, integer};

/// The registers of a HyperLogLog.
const REGISTERS: usize = 1 << 14;
const REGISTER_MAX: u8 = 63;
/// A bound with three scores: itself, its sum with the increments when it was written, and the score that was meant.
const EXACT_BOUND_BYTES: usize = 24;

/// A short-lived value that an invalidation leaves in the place of the deleted one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placeholder<'a> {
    /// The string.
    pub value: &'a [u8],
    /// Its expiry time.
    pub deadline: Millis,
}

impl State {
    /// The placeholder of the newest invalidation, if it has one.
    pub fn placeholder(&self) -> Option<Placeholder<'_>> {
        let newest = self.cells.values().flat_map(|cell| &cell.shares).max()?;
        let (deadline, value) = newest.amount.split_first_chunk()?;
        Some(Placeholder { value, deadline: Millis(i64::from_le_bytes(*deadline)) })
    }
}

impl Cell {
    /// The value plus the shares: a string, the bits of a score, or a list of registers. A value that is no number hides
    /// its shares.
    pub fn visible(&self, kind: Kind) -> Option<Cow<'_, [u8]>> {
        let value = self.value.as_deref();
        if self.shares.is_empty() {
            return value.map(Cow::Borrowed);
        }
        let amounts = self.increments().map(|share| &share.amount[..]);
        Some(Cow::Owned(match kind {
            Kind::String | Kind::Hash if self.has_fractions(kind) => {
                return self.fractional_sum().map(Cow::Owned).or(value.map(Cow::Borrowed));
            }
            Kind::String | Kind::Hash => {
                let Some(base) =
                    value.map_or(Some(self.initial().map_or(0, integer)), number::parse_i64)
                else {
                    return value.map(Cow::Borrowed);
                };
                let sum = amounts.map(integer).fold(base, i64::wrapping_add);
                number::decimal_i64(sum).as_bytes().to_vec()
            }
            Kind::SortedSet => self.score().to_le_bytes().to_vec(),
            Kind::HyperLogLog => greatest_registers(amounts),
            Kind::None | Kind::Invalidation | Kind::Set | Kind::Json => {
                return value.map(Cow::Borrowed);
            }
        }))
    }

    /// The index and the value of each register of a HyperLogLog that is not zero.
    pub fn registers(&self) -> impl Iterator<Item = (u16, u8)> {
        let entries = self.shares.iter().flat_map(|share| share.amount.as_chunks().0);
        entries.map(|[high, low, value]| (u16::from_be_bytes([*high, *low]), *value))
    }

    /// The score of a member of a sorted set.
    pub fn score(&self) -> f64 {
        let base = self.base_score();
        let mut score = base;
        for (at, share) in self.increments().enumerate() {
            let (from, total) = floats(&share.amount);
            // The increments of a single region round as they do on a plain server.
            let continues =
                (at == 0 || share.role != Role::Total) && from.to_bits() == score.to_bits();
            score = if continues { total } else { score + (total - from) };
        }
        if score.is_nan() {
            return base;
        }
        // A bound names the score that it stands for, if adding the increments to it rounds to another.
        let rounded = [base.to_le_bytes(), score.to_le_bytes()];
        let bounds = self.shares.iter().filter(|share| share.amount.len() == EXACT_BOUND_BYTES);
        let mut exact = bounds.filter_map(|it| it.amount.strip_prefix(rounded.as_flattened()));
        exact.next().map_or(score, float)
    }

    /// The score before increments: the value, or else the initial one, within the bounds.
    pub(super) fn base_score(&self) -> f64 {
        let bounds = |role| self.with_role(role).map(|bound| float(&bound.amount));
        let start = self.value.as_deref().or_else(|| self.initial()).map(float);
        let raised = start.into_iter().chain(bounds(Role::AtLeast)).max_by(f64::total_cmp);
        raised.into_iter().chain(bounds(Role::AtMost)).min_by(f64::total_cmp).unwrap_or(0.0)
    }

    /// The shares that add up.
    pub fn increments(&self) -> impl Iterator<Item = &Share> {
        self.shares.iter().filter(|share| share.is_increment())
    }

    pub(super) fn initial(&self) -> Option<&[u8]> {
        self.with_role(Role::Initial).next().map(|share| &share.amount[..])
    }

    /// Whether the value and the shares have the form that the type demands.
    pub(super) fn fits(&self, kind: Kind) -> bool {
        let value = self.value.as_deref();
        let is_score = |bytes: &[u8]| bytes.len() == 8 && !float(bytes).is_nan();
        let fits = |Share { first, last, amount, role }: &Share| match (kind, role) {
            (Kind::Invalidation, Role::Total) => !(1..8).contains(&amount.len()),
            (Kind::String | Kind::Hash, Role::Initial) => amount.len() == 8,
            (Kind::String | Kind::Hash, Role::Total | Role::Part(_)) => {
                amount.len() == 8 || fractions::is_valid(amount)
            }
            (Kind::SortedSet, Role::Total | Role::Part(_)) => amount.len() == 16,
            (Kind::SortedSet, Role::AtLeast | Role::AtMost)
                if amount.len() == EXACT_BOUND_BYTES =>
            {
                amount.chunks(8).all(is_score) && first == last
            }
            (Kind::SortedSet, _) => is_score(amount) && first == last,
            (Kind::HyperLogLog, Role::Total | Role::Part(_)) => is_register_list(amount),
            _ => false,
        };
        self.shares.iter().all(fits)
            && match kind {
                Kind::None => false,
                Kind::Invalidation | Kind::HyperLogLog => value.is_none(),
                Kind::String | Kind::Hash | Kind::Json => true,
                Kind::Set => value.is_none_or(<[u8]>::is_empty),
                Kind::SortedSet => value.is_none_or(is_score),
            }
    }
}

pub(super) fn float(bytes: &[u8]) -> f64 {
    bytes.first_chunk().copied().map_or(0.0, f64::from_le_bytes)
}

/// The share of a score: the score that the region started from, and that score plus its increments.
pub(super) fn floats(amount: &[u8]) -> (f64, f64) {
    (float(amount), float(amount.get(8..).unwrap_or_default()))
}

/// A list of registers has three bytes for each that is not zero: its index, high byte first, and its value.
fn is_register_list(list: &[u8]) -> bool {
    let (entries, rest) = list.as_chunks::<3>();
    let fits = |[high, low, value]: &[u8; 3]| {
        usize::from(u16::from_be_bytes([*high, *low])) < REGISTERS
            && (1..=REGISTER_MAX).contains(value)
    };
    let ascends = entries.is_sorted_by(|[a, b, _], [c, d, _]| (a, b) < (c, d));
    rest.is_empty() && ascends && entries.iter().all(fits)
}

/// The greatest value of each register in these lists.
pub(super) fn greatest_registers<'a>(lists: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut entries: Vec<[u8; 3]> =
        lists.into_iter().flat_map(|list| list.as_chunks().0).copied().collect();
    // The stable sort merges runs that are in order already.
    entries.sort();
    let same_register = |[a, b, _]: &[u8; 3], [c, d, _]: &[u8; 3]| (a, b) == (c, d);
    entries.chunk_by(same_register).filter_map(<[_]>::last).flatten().copied().collect()
}
