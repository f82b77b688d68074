//! One invalidation for many writes. When a prefix has many listeners, a write adds its keys to the message that already waits in
//! their mailboxes, until a worker delivers that. So no invalidation is later than one of its own would be.

use std::sync::OnceLock;

use larder_base::limits::{KIB, MIB};
use larder_protocol::reply::{Reply, Version};
use parking_lot::Mutex;

/// About what a key takes on the wire beside its name.
const FRAMING_BYTES: usize = 8;

type Keys = Vec<Box<[u8]>>;

/// The keys of an invalidation that can still grow.
#[derive(Debug)]
pub struct Gathered {
    /// The keys, and the bytes that are left for further ones. `None` once a worker has looked at them.
    open: Mutex<Option<(Keys, usize)>>,
    /// The keys, and their array in RESP, which is the same in both versions.
    sealed: OnceLock<(Keys, Vec<u8>)>,
    bytes_max: usize,
}

fn bytes_of(keys: &[Box<[u8]>]) -> usize {
    keys.iter().map(|key| FRAMING_BYTES + key.len()).sum()
}

impl Gathered {
    pub(crate) fn new(keys: Keys, listeners: usize) -> Gathered {
        // Each listener gets a copy in its output, all in one loop turn.
        let room = (listeners * 256).min(16 * KIB).min(16 * MIB / listeners.max(1));
        let (bytes_max, left) = (room.max(bytes_of(&keys)), room.saturating_sub(bytes_of(&keys)));
        Gathered { open: Mutex::new(Some((keys, left))), sealed: OnceLock::new(), bytes_max }
    }

    /// Moves keys in, unless the message is full or being delivered. Returns whether it did.
    pub(crate) fn add(&self, more: &mut Keys) -> bool {
        let mut open = self.open.lock();
        let Some((keys, left)) = open.as_mut().filter(|(_, left)| *left >= bytes_of(more)) else {
            return false;
        };
        *left -= bytes_of(more);
        keys.append(more);
        true
    }

    /// The size that it may reach.
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Its final keys.
    pub fn keys(&self) -> &[Box<[u8]>] {
        &self.seal().0
    }

    /// Their array in RESP.
    pub fn encoded(&self) -> &[u8] {
        &self.seal().1
    }

    fn seal(&self) -> &(Keys, Vec<u8>) {
        self.sealed.get_or_init(|| {
            let Some((keys, _)) = self.open.lock().take() else {
                unreachable!("it is sealed once")
            };
            let mut encoded = Vec::with_capacity(bytes_of(&keys));
            let mut reply = Reply::new(&mut encoded, Version::Resp2);
            reply.array(keys.len());
            keys.iter().for_each(|key| reply.bulk(key));
            (keys, encoded)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(name: &[u8]) -> Keys {
        vec![name.into()]
    }

    #[test]
    fn keys_join_until_it_is_full_or_delivered() {
        let gathered = Gathered::new(keys(b"a"), 10);
        assert!(gathered.add(&mut keys(b"bc")));
        assert!(!gathered.add(&mut keys(&vec![0; gathered.bytes_max()])));
        assert_eq!(gathered.encoded(), b"*2\r\n$1\r\na\r\n$2\r\nbc\r\n");
        let mut late = keys(b"d");
        assert!(!gathered.add(&mut late));
        assert_eq!((gathered.keys().len(), late.len()), (2, 1));
    }
}
