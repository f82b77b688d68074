//! Refuses a plan that would send snapshots, JSON documents or Bloom filters to a node that cannot read them. It must never change a node.

use larder_base::modules::VALUE_TYPES;
use larder_cluster::{NodeId, SlotSet};

use super::failure::Failure;
use super::session::Session;
use crate::info::Info;
use crate::module_types::{find_key, may_hold, reads};
use crate::replies::shown;

/// Refuses to pair Valkey with Redis 7.4 or later, whose snapshots it does not read. The roles do not matter, because a failover
/// swaps them.
pub(super) fn check_pair(
    session: &Session,
    replica: NodeId,
    primary: NodeId,
) -> Result<(), Failure> {
    let survey = session.survey();
    let (Some(one), Some(other)) = (survey.info(replica), survey.info(primary)) else {
        return Ok(());
    };
    let clashes = |valkey: &Info, redis: &Info| {
        let version =
            redis.text("redis_version").split('.').filter_map(|it| it.parse::<u32>().ok());
        valkey.product().starts_with("Valkey")
            && redis.product().starts_with("Redis")
            && version.ge([7, 4])
    };
    if !clashes(one, other) && !clashes(other, one) {
        return Ok(());
    }
    let problem = format!(
        "Node {} ({}) and node {} ({}) cannot share a shard, because Valkey does not read the snapshots of Redis 7.4 or later.",
        survey.layout.name(replica),
        one.product(),
        survey.layout.name(primary),
        other.product()
    );
    Err(Failure::new(problem)
        .advise("Pair each of them with a node of its own product, or with Larder."))
}

/// Checks that `reader` can read all values in these slots. Their owners are scanned only for the types that it lacks.
pub(super) fn check(session: &mut Session, reader: NodeId, slots: &SlotSet) -> Result<(), Failure> {
    let survey = session.survey().clone();
    let Some(abilities) = survey.info(reader) else { return Ok(()) };
    for kind in VALUE_TYPES.iter().filter(|kind| !reads(abilities, kind)) {
        for owner in survey.layout.owners().filter(|owner| owner.slots.intersects(slots)) {
            let Some(info) = survey.info(owner.id).filter(|it| may_hold(it, kind)) else {
                continue;
            };
            if let Some(key) =
                find_key(session.pool.connection(&owner.address)?, info, kind, slots)?
            {
                let (name, values, key) = (survey.layout.name(reader), kind.plural, shown(&key));
                let problem =
                    format!("Node {name} cannot read {values}, and would get the key '{key}'.");
                return Err(
                    Failure::new(problem).advise("Upgrade Larder there, or load the module.")
                );
            }
        }
    }
    Ok(())
}
