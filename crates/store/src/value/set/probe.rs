//! Looks many members up in one set, as an intersection or a difference does. A lookup in the packed forms scans a dozen members or
//! more, so it pays to put them into a temporary hash table first.

use std::hash::BuildHasher;

use larder_base::number;
use rustc_hash::FxBuildHasher;

use super::{Form, Large, Set, Text, ints};

/// Fewer lookups do not pay for the table.
const LOOKUPS_MIN: usize = 16;
/// The hash function has no secret. So members that collide more often than this are looked up in the set itself.
const COLLISIONS_MAX: usize = 8;

/// A set that is prepared for many lookups.
pub struct Probe<'s> {
    set: &'s Set,
    members: Vec<Text<'s>>,
    /// Positions in `members`, by linear probing. The length is a power of two, or 0 if there is no table.
    table: Vec<u16>,
}

impl Set {
    /// Prepares for about so many lookups.
    pub fn probe(&self, lookups: usize) -> Probe<'_> {
        let mut probe = Probe { set: self, members: Vec::new(), table: Vec::new() };
        let is_packed = match self.word.form() {
            Form::Small(blob) => blob.form() == 0,
            Form::Big(large) => matches!(large, Large::Sharded(_)),
        };
        if is_packed && lookups >= LOOKUPS_MIN.max(self.len() / 2) && self.len() < u16::MAX.into() {
            probe.members.reserve_exact(self.len());
            self.iter().for_each(|member| probe.members.push(canonical(member)));
            probe.table = vec![u16::MAX; (4 * self.len()).next_power_of_two()];
            for (position, member) in (0..).zip(&probe.members) {
                let free = places(*member, probe.table.len())
                    .find(|at| probe.table.get(*at) == Some(&u16::MAX));
                if let Some(place) = free.and_then(|at| probe.table.get_mut(at)) {
                    *place = position;
                }
            }
        }
        probe
    }
}

impl Probe<'_> {
    /// Whether the set has this member.
    #[inline]
    pub fn contains(&self, member: Text<'_>) -> bool {
        if !self.table.is_empty() {
            let member = canonical(member);
            for position in places(member, self.table.len()).filter_map(|at| self.table.get(at)) {
                match self.members.get(usize::from(*position)) {
                    Some(other) if *other != member => {}
                    found => return found.is_some(),
                }
            }
        }
        match (self.set.word.form(), member) {
            (Form::Small(blob), Text::Int(value)) if blob.form() > 0 => {
                ints::search(blob, value).is_ok()
            }
            _ => member.with_bytes(|bytes| self.set.contains(bytes)),
        }
    }
}

/// A table of records holds integers as their digits.
#[inline]
fn canonical(member: Text<'_>) -> Text<'_> {
    match member {
        Text::Bytes(bytes @ [b'-' | b'0'..=b'9', ..]) => {
            number::parse_i64(bytes).map_or(member, Text::Int)
        }
        _ => member,
    }
}

#[inline]
fn places(member: Text<'_>, len: usize) -> impl Iterator<Item = usize> + use<> {
    let first = usize::try_from(FxBuildHasher.hash_one(member) & 0xff_ffff).unwrap_or(0);
    (first..first + COLLISIONS_MAX).map(move |at| at & (len - 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Thresholds;

    #[test]
    fn a_probe_agrees_with_its_set_in_every_form() {
        let of = |(len, prefix): (usize, &str)| {
            let mut set = Set::new();
            for number in 0..len {
                let prefix = if number % 2 == 0 { prefix } else { "" };
                set.insert(format!("{prefix}{}", 3 * number).as_bytes(), &Thresholds::default());
            }
            set
        };
        let sets = [(0, ""), (100, ""), (100, "0"), (700, "-"), (3000, "m"), (5000, "m")].map(of);
        for set in &sets {
            let probe = set.probe(10_000);
            for member in sets.iter().flat_map(Set::iter) {
                assert_eq!(probe.contains(member), set.contains(&member.to_vec()), "{member:?}");
            }
        }
    }
}
