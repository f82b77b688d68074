//! How the history of keys names a session. A session is entered there at its first removal, so a client that removes nothing takes
//! no room.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use larder_base::time::Millis;
use larder_forward::sequence::Sender;
use larder_net::PeerAddr;
use larder_store::Keyspace;
use larder_store::key_history::{Author, Client};

/// A session's [`Author`], once it has one.
#[derive(Default)]
pub struct KnownAuthor(AtomicU64);

impl KnownAuthor {
    /// The session's user, name or sender has changed.
    pub fn forget(&mut self) {
        *self = KnownAuthor::default();
    }
}

/// The parts of a session that say who it is. They can be borrowed while a command writes to the session's output.
pub struct Identity<'s> {
    /// The result of the last call of [`Identity::author`].
    pub known: &'s KnownAuthor,
    /// Its user.
    pub user: Option<&'s larder_acl::User>,
    /// The address of its connection; `None` if that is another node's.
    pub address: Option<&'s PeerAddr>,
    /// Its name.
    pub name: &'s [u8],
    /// The client of another node whose requests it carries.
    pub sender: Option<&'s Sender>,
}

/// The [`Identity`] of a session, by borrowing only those fields.
macro_rules! identity {
    ($session:expr) => {
        $crate::client::author::Identity {
            known: &$session.author,
            user: $session.login.user.as_deref(),
            address: (!$session.via.is_link()).then_some(&$session.remote.address),
            name: &$session.name,
            sender: $session.sender.as_deref(),
        }
    };
}
pub(crate) use identity;

impl Identity<'_> {
    /// The author of the session's removals.
    #[inline]
    pub fn author(self, keyspace: &Keyspace, now: Millis) -> Author {
        let known = Author(self.known.0.load(Relaxed));
        if keyspace.history().knows(known) { known } else { self.enter(keyspace, now) }
    }

    #[cold]
    fn enter(self, keyspace: &Keyspace, now: Millis) -> Author {
        if !keyspace.history().is_on() {
            return Author::default();
        }
        let (address, name) = match (self.sender, self.address) {
            (Some(sender), _) => (sender.address.clone(), &*sender.name),
            (None, Some(address)) => (address.to_string(), self.name),
            (None, None) => (String::new(), &[][..]),
        };
        let parts = address.rsplit_once(':');
        let parts = parts.and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = parts.unwrap_or((&address, 0));
        let user = self.user.map_or(larder_acl::DEFAULT, |user| user.name());
        let author = keyspace.history().author(Client::new(user, host.as_bytes(), name), port, now);
        self.known.0.store(author.0, Relaxed);
        author
    }
}
