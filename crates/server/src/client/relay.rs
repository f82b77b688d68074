//! The invalidations of a client that redirects them to a client of another node. `forwarding::redirects` sends them.

use larder_forward::part::LinkId;

use crate::pubsub::Message;

/// More unsent keys are replaced by one invalidation of all keys.
const UNSENT_BYTES_MAX: usize = 256 << 10;

/// The way to the listening client, and what waits for it.
#[derive(Default)]
pub struct Relay {
    /// How far the search for the listener has come.
    pub stage: Stage,
    /// The client tracked keys before, and would rely on that if the listener is not found.
    pub replaces_tracking: bool,
    /// The keys of each invalidation; none stands for all.
    unsent: Vec<Vec<Box<[u8]>>>,
    bytes: usize,
}

/// The steps in which a relay is set up.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Stage {
    /// The command has just run.
    #[default]
    New,
    /// The other nodes have been asked.
    Asking,
    /// The listener is on the node of this link.
    Found(LinkId),
}

impl Relay {
    /// Queues an invalidation.
    pub fn push(&mut self, message: &Message) {
        let keys = match message {
            Message::Invalidate(keys) => keys.as_deref(),
            Message::Gathered(gathered) => Some(gathered.keys()),
            _ => None,
        };
        let bytes = keys.into_iter().flatten().map(|key| size_of_val(key) + key.len());
        self.bytes += size_of::<Message>() + bytes.sum::<usize>();
        match keys {
            Some(keys) if self.bytes <= UNSENT_BYTES_MAX => self.unsent.push(keys.to_vec()),
            _ => self.unsent = vec![Vec::new()],
        }
    }

    /// Takes the queued invalidations.
    pub fn take(&mut self) -> Vec<Vec<Box<[u8]>>> {
        self.bytes = 0;
        std::mem::take(&mut self.unsent)
    }
}
