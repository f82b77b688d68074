//! The versions of the merge rules, and how a server announces them. The merge itself has no versions: the rules decide only
//! which deltas a write may produce, so the servers of a group need not switch at the same moment.

use std::fmt;
use std::str::FromStr;

use crate::bytes::Malformed;

/// A version of the merge rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rules {
    /// The deltas that Larder 0.1 can read.
    #[default]
    First = 1,
    /// Adds the roles of shares, the expiry time that a write carries along, and JSON documents.
    Second = 2,
    /// Adds float increments, edits that leave the expiry time alone, removals of what a region has seen, eviction marks,
    /// reports of reads, and invalidations by tag or pattern.
    Third = 3,
}

impl Rules {
    /// The first release that knows [`Rules::Second`].
    pub const SECOND_SINCE: &str = "0.2.0";
    /// The rules that a group of this release starts.
    pub const NEWEST: Rules = Rules::Third;
    /// All versions, the oldest first.
    pub const ALL: [Rules; 3] = [Rules::First, Rules::Second, Rules::Third];

    /// The first release that knows these rules.
    pub fn since(self) -> &'static str {
        match self {
            Rules::First => "0.1.0",
            Rules::Second => Rules::SECOND_SINCE,
            Rules::Third => "0.6.0",
        }
    }

    /// The number in INFO and in messages.
    pub fn number(self) -> u8 {
        self as u8
    }
}

/// What a server that knows [`Rules::Second`] tells other regions. Larder 0.1 answers the question with an error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    /// The [`Settings::group`](crate::Settings::group) of the server.
    pub group: u64,
    /// The name of its region; empty on a cluster node that has no settings yet.
    pub region: String,
    /// The rules that it writes by.
    pub in_force: Rules,
    /// The newest rules that it and its replicas know; the first ones if it cannot speak for its replicas.
    pub ready_for: Rules,
    /// The regions in which it has found every node ready for newer rules than the first, each with those rules.
    pub ready_regions: Vec<(String, Rules)>,
    /// The other nodes of its cluster, which answer for themselves.
    pub nodes: Vec<String>,
}

impl Announcement {
    /// The argument of `REGION LINK` that asks for the announcement. The right to link thus includes the right to ask.
    pub const QUESTION: &str = "rules";
}

impl fmt::Display for Announcement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Announcement { group, region, in_force, ready_for, ready_regions, nodes } = self;
        write!(f, "group={group:016x} region={region} rules={}", in_force.number())?;
        // The releases 0.2 to 0.5 read only `ready` and `ready-region`.
        write!(f, " ready={}", *ready_for >= Rules::Second)?;
        if *ready_for >= Rules::Third {
            write!(f, " ready-3=true")?;
        }
        for (name, rules) in ready_regions {
            write!(f, " ready-region={name}")?;
            if *rules >= Rules::Third {
                write!(f, " ready-region-3={name}")?;
            }
        }
        nodes.iter().try_for_each(|address| write!(f, " node={address}"))
    }
}

impl FromStr for Announcement {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Announcement, Malformed> {
        let mut read = Announcement::default();
        for word in text.split(' ') {
            match word.split_once('=').ok_or(Malformed)? {
                ("group", hex) => read.group = u64::from_str_radix(hex, 16).or(Err(Malformed))?,
                ("region", name) => name.clone_into(&mut read.region),
                ("rules", "1") => read.in_force = Rules::First,
                ("rules", "2") => read.in_force = Rules::Second,
                ("rules", "3") => read.in_force = Rules::Third,
                ("rules", _) => return Err(Malformed),
                ("ready", "true") => read.ready_for = read.ready_for.max(Rules::Second),
                ("ready-3", "true") => read.ready_for = Rules::Third,
                ("ready-region", name) => read.ready_regions.push((name.to_owned(), Rules::Second)),
                ("ready-region-3", name) => {
                    let last = read.ready_regions.last_mut().filter(|last| last.0 == name);
                    last.ok_or(Malformed)?.1 = Rules::Third;
                }
                ("node", address) => read.nodes.push(address.to_owned()),
                // A later release may announce more.
                _ => {}
            }
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::*;

    #[test]
    fn an_announcement_is_read_as_written_and_survives_damage() {
        let mut rng = Rng::new(1);
        for _ in 0..2000 {
            let written = Announcement {
                group: rng.next_u64(),
                region: "e".repeat(rng.below_usize(3)),
                in_force: Rules::ALL[rng.below_usize(3)],
                ready_for: Rules::ALL[rng.below_usize(3)],
                ready_regions: (0..rng.below(3))
                    .map(|_| ("us".to_owned(), Rules::ALL[1 + rng.below_usize(2)]))
                    .collect(),
                nodes: vec!["[::1]:7".to_owned(); rng.below_usize(3)],
            };
            let mut bytes = written.to_string().into_bytes();
            assert_eq!(written.to_string().parse(), Ok(written));
            let at = rng.below_usize(bytes.len());
            bytes[at] ^= 1 << rng.below(8);
            if let Ok(read) = String::from_utf8_lossy(&bytes).parse::<Announcement>() {
                assert_eq!(read.to_string().parse(), Ok(read));
            }
        }
    }
}
