//! Stops the import before its writes make a node of the target evict keys, which may be those of other applications. It goes by
//! an estimate, so the supervisor also watches the count of evictions. It must never write itself.

use std::time::{Duration, Instant};

use larder_admin::operation::Failure;
use larder_admin::{Connection, Info};

use crate::plan;
use crate::room::Room;
use crate::stop::{Result, Stop};

/// A command takes memory in the input buffer, as a value and in the replication backlog, and its key has an overhead.
const BYTES_PER_SENT_BYTE: usize = 3;
const BYTES_PER_COMMAND: usize = 64;
/// Left free for the buffers of connections.
const MARGIN_BYTES: u64 = 256 << 10;
/// The node is asked again when one part in so many of its free memory is spent, because compressed values exceed the estimate.
const TRUSTED_SHARE: u64 = 256;
/// A batch holds one part in so many of the free memory. A payload may grow 90 times, and a batch is filled before the last one shows.
const BATCH_SHARE: u64 = 512;
/// Other clients use memory too.
const TRUSTED_TIME: Duration = Duration::from_millis(200);

/// The free memory that is assumed of a full node whose keys are overwritten. It keeps the batches small.
const OVERWRITE_BYTES: u64 = 2 << 20;

/// What to do about a node that has no room for a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WhenFull {
    Stop,
    /// All its keys are being replaced, so the batch may free as much as it takes. The count of evictions tells.
    Overwrite,
    /// It may evict keys, or move values to its storage tier.
    Proceed,
}

/// What one worker may send to one node before it asks again.
#[derive(Default)]
pub struct Headroom {
    bytes: u64,
    free: u64,
    asked_at: Option<Instant>,
}

/// The memory that a batch may take on its node.
pub fn estimate(bytes: usize, commands: usize) -> usize {
    bytes * BYTES_PER_SENT_BYTE + commands * BYTES_PER_COMMAND
}

pub fn too_small(reason: &str) -> Stop {
    Failure::new(format!("The target is too small: {reason}."))
        .advise("Raise its maxmemory, add shards, or select fewer keys with --match. With --allow-eviction the target keeps what fits.")
        .into()
}

impl Headroom {
    /// The size of a batch that fits even if all of it is compressed. `None` until the node has been asked.
    pub fn batch_bytes_max(&self) -> Option<usize> {
        self.asked_at.map(|_| usize::try_from(self.free / BATCH_SHARE).unwrap_or(usize::MAX))
    }

    /// Makes sure that the node has room for so many more bytes. No reply may be pending on the connection.
    pub fn spend(
        &mut self,
        connection: &mut Connection,
        bytes: u64,
        room: Option<&mut Room<'_>>,
        when_full: WhenFull,
    ) -> Result<()> {
        if bytes > self.bytes || self.asked_at.is_none_or(|at| at.elapsed() > TRUSTED_TIME) {
            let made = room.map_or(Ok(None), |room| room.make(connection, bytes))?;
            let free = match (made, when_full) {
                (Some(free), _) => free,
                (None, WhenFull::Stop) => require_free(connection, bytes)?,
                (None, WhenFull::Overwrite) => OVERWRITE_BYTES,
                (None, WhenFull::Proceed) => u64::MAX,
            };
            *self = Headroom { bytes: free / TRUSTED_SHARE, free, asked_at: Some(Instant::now()) };
        }
        self.bytes = self.bytes.saturating_sub(bytes);
        Ok(())
    }
}

/// Returns the free memory. Fails if the node would have to evict keys for so many more bytes.
fn require_free(connection: &mut Connection, bytes: u64) -> Result<u64> {
    let info = match connection.text(&["INFO", "memory"]) {
        Err(error) if error.reply().is_some() => Info::default(),
        text => Info::parse(&text?),
    };
    let limit = info.memory_limit().filter(|_| info.text("maxmemory_policy") != "noeviction");
    let free = limit.unwrap_or(u64::MAX).saturating_sub(info.counted_memory());
    if free < bytes + MARGIN_BYTES {
        let (address, free) = (connection.address(), plan::size(free));
        return Err(too_small(&format!("{address} has {free} left, and would evict keys")));
    }
    Ok(free)
}
