//! The names of keys for a user with the rule `+keystats|masked`. A name can be a session ID, so that user gets only a prefix that
//! many keys share, and a digest. The digest is keyed, so that nobody can test guesses against it.

use std::sync::{Arc, LazyLock};

use larder_acl::User;
use larder_base::hash::KeyHasher;
use larder_diagnostics::masks;

use super::Server;
use crate::telemetry::big_keys::Sample;

/// For a node without a cluster's secret; `None` if the system has no randomness.
static OWN_KEY: LazyLock<Option<[u8; 32]>> = LazyLock::new(|| {
    let mut key = [0; 32];
    getrandom::fill(&mut key).ok().map(|()| key)
});

/// Masks the names of one reply.
pub struct Masks {
    hasher: KeyHasher,
    /// No prefix is shown before the first sample has been drawn.
    sample: Option<Arc<Sample>>,
}

impl Masks {
    /// `None` unless the user gets masks. With the cluster's secret, a key has the same digest on all nodes.
    pub fn of(
        server: &Server,
        user: &User,
        sample: impl FnOnce() -> Option<Arc<Sample>>,
    ) -> Option<Masks> {
        if !server.users.sees_masks(user) {
            return None;
        }
        let shared = server.ticket_secret().map(|it| it.sign_ticket(b"digests of key names"));
        let key = shared.or(*OWN_KEY)?;
        let [k0, k1, ..] = key.as_chunks().0 else { unreachable!("the key has 32 bytes") };
        let hasher = KeyHasher::new(u64::from_le_bytes(*k0), u64::from_le_bytes(*k1));
        Some(Masks { hasher, sample: sample() })
    }

    /// What the user sees of a name.
    pub fn apply(&self, name: &[u8]) -> Vec<u8> {
        let prefix = self.sample.as_ref().map_or(&[][..], |it| it.prefixes.longest_of(name));
        masks::mask(prefix, self.hasher.hash(name))
    }
}
