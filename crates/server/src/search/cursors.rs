//! The cursors that this node holds, who may read them, and their IDs.
//!
//! An ID is a tag of its node followed by a random number, so that any node of a cluster can pass a read on. It has 52 bits, which
//! JavaScript and Lua hold exactly.

use std::sync::Arc;

use larder_acl::User;
use larder_base::{KeyHasher, Rng};
use larder_cluster::NodeId;
use larder_protocol::Reply;
use larder_search::{Cursor, Cursors, Error, Partial, Request};
use parking_lot::Mutex;

use crate::client::session::Session;
use crate::system::clock::now;

const TAG_BITS: u32 = 20;
const RANDOM_BITS: u32 = 32;

/// The user who has opened a cursor. Its rows were chosen by that user's rights, so it ends when those change.
pub struct Owner(Option<Arc<User>>);

impl Owner {
    /// The user of a session.
    pub fn of(session: &Session) -> Owner {
        Owner(session.login.user.clone())
    }
}

impl PartialEq for Owner {
    fn eq(&self, other: &Owner) -> bool {
        let [own, others] = [self, other]
            .map(|it| it.0.as_ref().map(|user| (user.name(), user.root(), user.selectors())));
        own == others
    }
}

fn tag(node: &NodeId) -> u64 {
    KeyHasher::new(0, 0).hash(node.as_bytes()) >> (64 - TAG_BITS)
}

/// Whether a cursor may be on this node. Two nodes seldom have the same tag.
pub fn may_hold(node: &NodeId, id: i64) -> bool {
    id.cast_unsigned() >> RANDOM_BITS == tag(node)
}

/// All that is needed to open a cursor once the parts of its result have arrived.
pub struct Opening {
    /// The node's cursors.
    pub cursors: Arc<Mutex<Cursors<Owner>>>,
    /// The name of the index.
    pub index: Vec<u8>,
    /// The client's user.
    pub owner: Owner,
    /// This node, in a cluster.
    pub node: Option<NodeId>,
    /// The source of the ID.
    pub rng: Rng,
    /// The limit for all cursors together.
    pub bytes_max: usize,
}

impl Opening {
    /// Writes the first rows, and keeps the others.
    ///
    /// # Errors
    /// The parts cannot be merged, or the cursors have reached a limit.
    pub fn reply(
        mut self,
        request: &Request,
        parts: Vec<Partial>,
        reply: &mut Reply<'_>,
    ) -> Result<(), Error> {
        let cursor = Cursor::new(request, parts, &self.index, self.owner, now())?;
        let tag = self.node.as_ref().map_or(0, tag);
        let draw_id = || (tag << RANDOM_BITS | self.rng.below(1 << RANDOM_BITS)).cast_signed();
        let batch = self.cursors.lock().open(cursor, self.bytes_max, draw_id)?;
        batch.write(request.reply_dialect, reply);
        Ok(())
    }
}
