//! Write-behind queues that rely on being the only one of their cache. A region refuses their writes, so a plan refuses them first.

use larder_regions::{SOLE_QUEUE_CURE, Settings};

use super::{Found, Operation};
use crate::operation::Failure;
use crate::regions::{Primary, in_databases, scan};
use crate::replies::shown;

impl Operation<'_> {
    /// Refuses settings under which the writes of a running application would begin to fail.
    pub(super) fn require_no_sole_queues(
        &mut self,
        group: &Settings,
        found: &[Found],
    ) -> Result<(), Failure> {
        for Found { name, primaries, .. } in found {
            for Primary { address, .. } in primaries {
                let connection = self.pool.connection(address)?;
                in_databases(connection, group.linked_databases(), |connection, db| {
                    scan(connection, |_, keys| {
                        let Some(key) = keys.iter().find(|key| group.is_sole_queue(db, key)) else {
                            return Ok(());
                        };
                        Err(Failure::new(format!(
                            "Region {name} has a write-behind queue, which could save an older row over another region's newer one."
                        ))
                        .advise(format!(
                            "{SOLE_QUEUE_CURE}. Its next write deletes the key '{}' in database {db}. Delete that key yourself if the queue is unused.",
                            shown(key)
                        )))
                    })
                })?;
            }
        }
        Ok(())
    }
}
