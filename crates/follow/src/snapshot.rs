//! Which transactions a query sees. A commit reaches the stream before it is visible, and a load in between reads the old rows.

/// The value of `pg_current_snapshot()`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// All lower transactions have ended.
    pub xmin: u64,
    /// None from here on has.
    pub xmax: u64,
    /// Those in between that have not.
    pub running: Vec<u64>,
}

impl Snapshot {
    /// Reads the form `xmin:xmax:xid,xid`.
    pub fn parse(text: &str) -> Option<Snapshot> {
        let mut parts = text.splitn(3, ':');
        let (xmin, xmax) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let running = parts.next()?.split_terminator(',').map(|it| it.parse().ok());
        Some(Snapshot { xmin, xmax, running: running.collect::<Option<_>>()? })
    }

    /// Whether a committed transaction is visible. The stream has only the low half of its ID.
    pub fn shows(&self, xid: u32) -> bool {
        let behind = self.xmax.wrapping_sub(xid.into()) & u64::from(u32::MAX);
        (1..1 << 31).contains(&behind) && !self.running.contains(&self.xmax.wrapping_sub(behind))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visibility_holds_across_the_wraparound() {
        let snapshot = Snapshot::parse("4294967290:4294967299:4294967294,4294967297").unwrap();
        let xids = [u32::MAX - 9, u32::MAX - 1, u32::MAX, 1, 2, 3, 9];
        assert_eq!(
            xids.map(|it| snapshot.shows(it)),
            [true, false, true, false, true, false, false]
        );
        assert!(Snapshot::parse("7:7:").unwrap().shows(6));
        assert_eq!(["", "1:2", "1:2:x", "a:2:"].map(Snapshot::parse), [None, None, None, None]);
    }
}
