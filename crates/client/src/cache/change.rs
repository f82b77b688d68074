//! The atomic changes of an entry. Each looks at the head that is there and decides: on Larder by a command, where the
//! server has scripts in Lua, elsewhere here, between `WATCH` and `EXEC`. All follow the same rules.
//!
//! The rules give the guarantee against stale values: whatever invalidates an entry, be it a plain `DEL` by any
//! client, removes the lease in it, and a loader's value is stored only while its lease is there.

use std::sync::LazyLock;

use crate::script::Script;

use super::entry::{FAILED, HEAD, Head, Kind, LEASE_AT};

/// What to do to an entry.
#[derive(Clone, Debug)]
pub(super) enum Change<'c> {
    /// Takes the lease, unless somebody has it or has stored a value since: `seen` is the end of freshness that the
    /// caller saw. `entry` is what to store where nothing is.
    Take { entry: &'c [u8], now: u64, ttl: u64, seen: u64 },
    /// Stores a loaded value, if the lease is still there. Only Larder's command takes the words of `ticket`.
    Fill { entry: &'c [u8], token: u64, ttl: u64, ticket: &'c [Vec<u8>] },
    /// Stores a value that comes with its version, unless a newer one is there.
    Put { entry: &'c [u8], ttl: u64 },
    /// Removes a value older than the version of `entry`, and keeps older ones out.
    Bury { entry: &'c [u8], ttl: u64 },
    /// Keeps the lease for longer.
    Renew { token: u64, until: u64, ttl: u64 },
    /// Gives the lease back after a failed load. Until `until` others serve the old value without a try of their
    /// own.
    Release { token: u64, until: u64 },
}

/// How a change went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Changed {
    Yes,
    /// The rules were against it.
    No,
    /// The key holds something that this crate did not write; it is left alone.
    Foreign,
}

/// What a change comes to, given the head that is there.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Nothing(Changed),
    Set(Vec<u8>, u64),
    /// Writes the lease in place, and lets the key live for this long at least.
    Lease([u8; 16], u64),
    Delete,
}

impl Change<'_> {
    /// Decides by the first bytes of the entry; none mean that there is no key.
    pub(super) fn decide(&self, current: &[u8]) -> Step {
        let head = Head::decode(current);
        if head.is_none() && !current.is_empty() {
            return Step::Nothing(Changed::Foreign);
        }
        let refused = Step::Nothing(Changed::No);
        match (self, head) {
            (Self::Take { entry, ttl, .. }, None) => Step::Set(entry.to_vec(), *ttl),
            (Self::Take { entry, now, ttl, seen }, Some(head)) => {
                let lease =
                    entry.get(LEASE_AT..LEASE_AT + 16).and_then(|lease| lease.try_into().ok());
                match lease {
                    Some(lease) if head.lease_until <= *now && head.fresh_until == *seen => {
                        Step::Lease(lease, *ttl)
                    }
                    _ => refused,
                }
            }
            (Self::Fill { entry, token, ttl, .. }, Some(head)) if head.lease == *token => {
                versioned(entry, head.version, *ttl, |new, old| new >= old)
            }
            (Self::Fill { .. }, _) => refused,
            (Self::Put { entry, ttl }, head) => {
                versioned(entry, head.map_or(0, |head| head.version), *ttl, |new, old| new >= old)
            }
            (Self::Bury { entry, ttl }, head) => {
                versioned(entry, head.map_or(0, |head| head.version), *ttl, |new, old| new > old)
            }
            (Self::Release { token, until }, Some(head)) if head.lease == *token => {
                if head.kind == Kind::Loading {
                    return Step::Delete;
                }
                Step::Lease(lease(FAILED, *until), 0)
            }
            (Self::Renew { token, until, ttl }, Some(head)) if head.lease == *token => {
                Step::Lease(lease(*token, *until), *ttl)
            }
            (Self::Release { .. } | Self::Renew { .. }, _) => refused,
        }
    }

    /// The length of the entry that it sends.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Take { entry, .. }
            | Self::Fill { entry, .. }
            | Self::Put { entry, .. }
            | Self::Bury { entry, .. } => entry.len(),
            Self::Renew { .. } | Self::Release { .. } => 0,
        }
    }

    /// The arguments that only the command takes, after those of [`Change::request`].
    pub(super) fn ticket(&self) -> &[Vec<u8>] {
        if let Self::Fill { ticket, .. } = self { ticket } else { &[] }
    }

    /// The request that decides the same on the server, and its arguments behind the key.
    pub(super) fn request(&self) -> (&'static Request, Vec<Vec<u8>>) {
        let text = |n: u64| n.to_string().into_bytes();
        let token = |n: u64| n.to_be_bytes().to_vec();
        match self {
            Self::Take { entry, now, ttl, seen } => {
                (&TAKE, vec![entry.to_vec(), text(*ttl), text(*now), token(*seen)])
            }
            Self::Fill { entry, token: holder, ttl, .. } => {
                (&SET, vec![entry.to_vec(), text(*ttl), b"TOKEN".to_vec(), token(*holder)])
            }
            Self::Put { entry, ttl } => (&SET, vec![entry.to_vec(), text(*ttl)]),
            Self::Bury { entry, ttl } => {
                (&SET, vec![entry.to_vec(), text(*ttl), b"NEWER".to_vec()])
            }
            Self::Release { token: holder, until } => {
                (&RENEW, vec![token(*holder), lease(FAILED, *until).to_vec(), text(0)])
            }
            Self::Renew { token: holder, until, ttl } => {
                (&RENEW, vec![token(*holder), lease(*holder, *until).to_vec(), text(*ttl)])
            }
        }
    }
}

/// A change as servers know it: Larder by a command, others by a script that takes the same arguments.
pub(super) struct Request {
    pub(super) command: &'static str,
    pub(super) script: LazyLock<Script>,
}

static TAKE: Request = Request {
    command: "LEASE.TAKE",
    script: LazyLock::new(|| Script::new(include_str!("lua/take.lua"))),
};
static SET: Request = Request {
    command: "LEASE.SET",
    script: LazyLock::new(|| Script::new(include_str!("lua/set.lua"))),
};
static RENEW: Request = Request {
    command: "LEASE.RENEW",
    script: LazyLock::new(|| Script::new(include_str!("lua/renew.lua"))),
};

/// A lease as it stands in the head.
fn lease(token: u64, until: u64) -> [u8; 16] {
    ((u128::from(token) << 64) | u128::from(until)).to_be_bytes()
}

/// Stores an entry if its version may follow the one that is there. One without a version inherits that.
fn versioned(entry: &[u8], old: u64, ttl: u64, may_follow: impl Fn(u64, u64) -> bool) -> Step {
    let Some(mut head) = Head::decode(entry) else { return Step::Nothing(Changed::No) };
    if head.version != 0 && old != 0 && !may_follow(head.version, old) {
        return Step::Nothing(Changed::No);
    }
    if head.version == 0 {
        head.version = old;
    }
    let mut bytes = Vec::with_capacity(entry.len());
    head.encode(&mut bytes);
    bytes.extend_from_slice(entry.get(HEAD..).unwrap_or_default());
    Step::Set(bytes, ttl)
}

#[cfg(test)]
mod tests {
    use super::super::entry::MAGIC;
    use super::*;

    fn entry(kind: Kind, lease: u64, until: u64, version: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        Head { lease, lease_until: until, version, ..Head::new(kind) }.encode(&mut bytes);
        bytes
    }

    #[test]
    fn scripts_know_the_layout() {
        assert_eq!((HEAD, LEASE_AT, MAGIC), (56, 4, [b'L', 1]));
        assert_eq!(entry(Kind::Loading, 1, 2, 3)[2], 2);
        assert_eq!(entry(Kind::Loading, 1, 2, 3)[20..28], 3_u64.to_be_bytes());
    }

    #[test]
    fn a_value_needs_its_lease() {
        let mine = entry(Kind::Value, 0, 0, 0);
        let fill = Change::Fill { entry: &mine, token: 7, ttl: 5, ticket: &[] };
        assert_eq!(fill.decide(b""), Step::Nothing(Changed::No), "invalidated meanwhile");
        assert_eq!(fill.decide(&entry(Kind::Loading, 8, 99, 0)), Step::Nothing(Changed::No));
        assert!(matches!(fill.decide(&entry(Kind::Loading, 7, 0, 0)), Step::Set(_, 5)));
        assert_eq!(fill.decide(b"a stranger's value"), Step::Nothing(Changed::Foreign));
    }

    #[test]
    fn versions_only_rise() {
        let put = |new, old| {
            let bytes = entry(Kind::Value, 0, 0, new);
            let change = Change::Put { entry: &bytes, ttl: 1 };
            matches!(change.decide(&entry(Kind::Buried, 0, 0, old)), Step::Set(..))
        };
        assert!(put(5, 4) && put(5, 5) && !put(4, 5) && put(0, 5));
        let stone = entry(Kind::Buried, 0, 0, 5);
        let bury = Change::Bury { entry: &stone, ttl: 1 };
        assert_eq!(bury.decide(&entry(Kind::Value, 0, 0, 5)), Step::Nothing(Changed::No));
        assert!(matches!(bury.decide(&entry(Kind::Value, 0, 0, 4)), Step::Set(..)));
    }
}
