//! Releases of Larder, and the window of those that may run beside this one in a cluster, in replication or in a group of regions.
//! The window does not apply to stored data, to clients, or to the source of an import.

use std::fmt;

/// A release without its patch number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    /// The first number of the version.
    pub major: u8,
    /// The second one.
    pub minor: u8,
}

impl Release {
    /// The oldest release that may run beside this one. It defines the window of rolling upgrades.
    pub const OLDEST_PEER: Release = Release::new(0, 8);

    /// The release of this program.
    pub const CURRENT: Release = match (
        u8::from_str_radix(env!("CARGO_PKG_VERSION_MAJOR"), 10),
        u8::from_str_radix(env!("CARGO_PKG_VERSION_MINOR"), 10),
    ) {
        (Ok(major), Ok(minor)) => Release::new(major, minor),
        _ => panic!("a number of the version does not fit into a byte"),
    };

    /// The release with these numbers.
    #[must_use]
    pub const fn new(major: u8, minor: u8) -> Release {
        Release { major, minor }
    }

    /// Reads a version such as `0.7` or `0.7.1`.
    #[must_use]
    pub fn parse(version: &str) -> Option<Release> {
        let mut numbers = version.split('.').map(|number| number.parse().ok());
        Some(Release::new(numbers.next()??, numbers.next()??))
    }

    /// Whether it is outside the window.
    #[must_use]
    pub fn is_too_old(self) -> bool {
        self < Release::OLDEST_PEER
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// The sentence that says that `subject` is outside the window, without a full stop.
#[must_use]
pub fn too_old(subject: &str) -> String {
    let oldest = Release::OLDEST_PEER;
    let current = Release::CURRENT;
    format!("{subject} runs a release before Larder {oldest}, which cannot run beside {current}")
}

/// The sentence that says how to upgrade from such a release, without a full stop.
pub const THE_WAY: &str = "Stop all nodes, upgrade them, and start them on their files";

/// Both sentences.
#[must_use]
pub fn refusal(subject: &str) -> String {
    format!("{}. {THE_WAY}", too_old(subject))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    #[test]
    fn the_window_is_the_previous_release() {
        let oldest = Release::OLDEST_PEER;
        assert_eq!(Release { minor: oldest.minor + 1, ..oldest }, Release::CURRENT);
        let is_too_old = |version| Release::parse(version).map(Release::is_too_old);
        assert_eq!(["0.6.9", "0.10.0", "1.0"].map(is_too_old), [true, false, false].map(Some));
        assert_eq!(["", "0", "0.x"].map(is_too_old), [None; 3]);
    }

    #[test]
    fn any_text_is_refused_or_read_consistently() {
        let mut rng = Rng::new(1);
        for _ in 0..5000 {
            let text: String =
                (0..rng.below(8)).map(|_| char::from(b"0129..-x"[rng.below_usize(8)])).collect();
            if let Some(release) = Release::parse(&text) {
                assert_eq!(Release::parse(&release.to_string()), Some(release));
            }
        }
    }
}
