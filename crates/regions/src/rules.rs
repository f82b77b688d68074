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
}

impl Rules {
    /// The first release that knows [`Rules::Second`].
    pub const SECOND_SINCE: &str = "0.2.0";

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
    /// It speaks for its replicas, and all of them know the second rules.
    pub is_ready: bool,
    /// The regions in which it has found every node ready.
    pub ready_regions: Vec<String>,
    /// The other nodes of its cluster, which answer for themselves.
    pub nodes: Vec<String>,
}

impl Announcement {
    /// The argument of `REGION LINK` that asks for the announcement. The right to link thus includes the right to ask.
    pub const QUESTION: &str = "rules";
}

impl fmt::Display for Announcement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Announcement { group, region, in_force, is_ready, ready_regions, nodes } = self;
        write!(f, "group={group:016x} region={region} rules={}", in_force.number())?;
        write!(f, " ready={is_ready}")?;
        ready_regions.iter().try_for_each(|name| write!(f, " ready-region={name}"))?;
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
                ("rules", _) => return Err(Malformed),
                ("ready", flag) => read.is_ready = flag.parse().or(Err(Malformed))?,
                ("ready-region", name) => read.ready_regions.push(name.to_owned()),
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
                in_force: [Rules::First, Rules::Second][rng.below_usize(2)],
                is_ready: rng.below(2) == 0,
                ready_regions: vec!["us".to_owned(); rng.below_usize(3)],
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
