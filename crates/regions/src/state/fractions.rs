//! Float increments of strings and hash fields. Such a share holds two numbers as text: the value that its region started from, and
//! that value plus its increments. A share that starts from the sum so far gives its second number, so the increments of a single
//! region round as they do on a plain server.

use larder_base::number::{LongDouble, parse_i64};

use super::{Cell, Kind, Share, integer};

/// It also makes every such amount longer than that of an integer.
const PREFIX: &[u8] = b"float ";

impl Cell {
    /// Whether any increment was a float.
    pub fn has_fractions(&self, kind: Kind) -> bool {
        matches!(kind, Kind::String | Kind::Hash) && self.increments().any(is_fraction)
    }

    /// The value plus all increments; `None` if the value is no number. An increment that would overflow is left out.
    pub(super) fn fractional_sum(&self) -> Option<Vec<u8>> {
        let base = match &self.value {
            Some(text) => finite(text)?,
            None => LongDouble::from_i64(self.initial().map_or(0, integer)),
        };
        self.increments().try_fold(base.to_text(), |sum, share| match ends(&share.amount) {
            Some((from, total)) if *from == *sum => Some(total.to_vec()),
            _ => Some(text_of(finite(&sum)?.add(step_of(share)?)).unwrap_or(sum)),
        })
    }

    /// Whether a value that is no integer hides integer increments, which a float increment would bring to light.
    pub(super) fn hides_increments(&self) -> bool {
        self.value.as_deref().is_some_and(|text| parse_i64(text).is_none())
            && self.increments().next().is_some()
            && !self.increments().any(is_fraction)
    }
}

pub(super) fn is_fraction(share: &Share) -> bool {
    share.amount.len() > size_of::<i64>()
}

/// The amount of a share that takes the place of `replaced`, when the sum goes from `old` to `new`. `None` if it overflows.
pub(super) fn amount(replaced: &[&Share], old: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    let (before, after) = (finite(old)?, finite(new)?);
    let continued = if let [only] = replaced { ends(&only.amount) } else { None };
    let (from, total) = match continued {
        Some((from, total)) if total == old => (from.to_vec(), new.to_vec()),
        Some((from, total)) => {
            (from.to_vec(), text_of(finite(total)?.add(after.add(before.negated())))?)
        }
        None => {
            let without = |sum: LongDouble, it: &&Share| Some(sum.add(step_of(it)?.negated()));
            (text_of(replaced.iter().try_fold(before, without)?)?, new.to_vec())
        }
    };
    Some([PREFIX, &from, b" ", &total].concat()).filter(|amount| is_valid(amount))
}

pub(super) fn is_valid(amount: &[u8]) -> bool {
    ends(amount).is_some_and(|(from, total)| finite(from).is_some() && finite(total).is_some())
}

fn ends(amount: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut words = amount.strip_prefix(PREFIX)?.splitn(2, |byte| *byte == b' ');
    words.next().zip(words.next())
}

fn step_of(share: &Share) -> Option<LongDouble> {
    match ends(&share.amount) {
        Some((from, total)) => Some(finite(total)?.add(finite(from)?.negated())),
        None => Some(LongDouble::from_i64(integer(&share.amount))),
    }
}

fn finite(text: &[u8]) -> Option<LongDouble> {
    LongDouble::parse(text).filter(|number| !number.is_infinite())
}

fn text_of(number: LongDouble) -> Option<Vec<u8>> {
    (!number.is_infinite() && !number.is_nan()).then(|| number.to_text())
}
