//! Passwords, of which only the SHA-256 is kept. Comparing takes as long for a wrong one as for the right one.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::num::NonZeroU64;

use sha2::{Digest as _, Sha256};

/// The SHA-256 of a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Digest([u8; 32]);

/// Tells one password of one user from all others. It is derived from the digest, so it must not leave the server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PasswordMark(pub NonZeroU64);

impl Digest {
    /// Its mark as a password of this user.
    pub fn mark(&self, user: &[u8]) -> PasswordMark {
        let mut hasher = DefaultHasher::new();
        (self.0, user).hash(&mut hasher);
        PasswordMark(NonZeroU64::new(hasher.finish()).unwrap_or(NonZeroU64::MIN))
    }

    /// The digest of a password.
    pub fn of(password: &[u8]) -> Digest {
        Digest(Sha256::digest(password).into())
    }

    /// Reads 64 hex digits in lower case.
    pub fn parse(text: &[u8]) -> Option<Digest> {
        let mut digest = [0; 32];
        hex::decode_to_slice(text, &mut digest).ok()?;
        (!text.iter().any(u8::is_ascii_uppercase)).then_some(Digest(digest))
    }

    /// Whether both are equal, in a time that does not depend on where they differ.
    pub(crate) fn matches(&self, other: &Digest) -> bool {
        let differences = self.0.iter().zip(&other.0).map(|(a, b)| a ^ b);
        std::hint::black_box(differences.fold(0, |all, each| all | each)) == 0
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// Logs must not show it.
impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Digest(..)")
    }
}
