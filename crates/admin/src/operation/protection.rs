//! Refuses a declaration that would cost keys which the present options protect from eviction. `room` checks a plan against
//! the options as they will be, so it misses one that also takes the protection away. It must never change a node.

use larder_cluster::layout::Layout;
use larder_cluster::{NodeId, SlotSet};

use super::consent::{Harm, Risk};
use super::exposure::exposed;
use super::failure::Failure;
use super::measure;
use super::room::{assume_maxstorage, limit_in_bytes};
use super::session::Session;
use super::settings::{Change, eviction_subjects, options_after};
use crate::eviction_rules::{OPTIONS, POLICY};
use crate::info::Evicts;
use crate::kept::keeps_less;
use crate::memory::{Amount, Room, mib};

const GROUPS: &str = "key-groups";

/// Whether a change may alter which keys are protected.
pub(super) fn depends_on(change: &Change) -> bool {
    matches!(change, Change::SetOption { name, .. } | Change::UnsetOption { name } if OPTIONS.contains(&name.as_str()))
}

/// Refuses changes under which a node of the layout `after` is full, and may evict keys that are protected now. Replicas count
/// too, because each may take over.
pub(super) fn check(
    session: &mut Session,
    changes: &[Change],
    after: &Layout,
    data_bytes_max: Option<u64>,
) -> Result<(), Failure> {
    let mut at_stake = 0;
    for owner in after.owners() {
        let mut most = 0;
        for node in after.replicas_of(owner.id).chain([owner]) {
            most = most.max(at_stake_on(session, changes, node.id, &owner.slots, data_bytes_max)?);
        }
        at_stake += most;
    }
    if at_stake == 0 {
        return Ok(());
    }
    let problem = format!(
        "About {at_stake} keys are at stake: the present {POLICY} or {GROUPS} protects them, but as declared they would be on full nodes that may evict them."
    );
    let seed = session.survey().seed;
    let options = options_after(session, seed, changes)?;
    let mut subjects = eviction_subjects(session, seed, &options)?;
    subjects.extend(subjects.is_empty().then(|| format!("shards={}", after.owners().count())));
    let cure =
        "Declare more room, or the present options, which `larder cluster config get` shows.";
    session
        .require_consent([Risk::of_all(Harm::Eviction, subjects, problem).unless(cure)])
        .map(drop)
}

fn at_stake_on(
    session: &mut Session,
    changes: &[Change],
    id: NodeId,
    slots: &SlotSet,
    data_bytes_max: Option<u64>,
) -> Result<u64, Failure> {
    let Some(mut info) = session.survey().info(id).cloned() else { return Ok(0) };
    let mut options = session.inherited.get(&id).cloned().unwrap_or_default();
    options.extend(options_after(session, id, changes)?);
    let evicts = options.get(POLICY).map_or(info.evicts(), |it| Evicts::of(it));
    let owners = session.layout().owners().filter(|it| it.slots.intersects(slots));
    let sources: Vec<_> =
        owners.filter_map(|it| Some((it.clone(), session.survey().info(it.id)?.clone()))).collect();
    let mut keys = 0;
    for (source, held) in &sources {
        let drops_groups = held.number("kept_keys").is_some_and(|count| count > 0) && {
            let new = options.get(GROUPS).cloned().or(session.option(id, GROUPS)?);
            keeps_less(
                &session.option(source.id, GROUPS)?.unwrap_or_default(),
                &new.unwrap_or_default(),
            )
        };
        let part = source.slots.intersection(slots).len() as u64;
        keys += exposed(held, evicts, drops_groups)
            .saturating_mul(part)
            .div_ceil(source.slots.len() as u64);
    }
    let limit =
        options.get("maxmemory").map_or(info.memory_limit(), |it| limit_in_bytes(it, &info));
    let limit = limit.filter(|bytes| *bytes > 0).into_iter().chain(data_bytes_max).min();
    let Some(limit) = limit.filter(|_| keys > 0) else { return Ok(0) };
    assume_maxstorage(&mut info, options.get("maxstorage").map(String::as_str));
    let address = session.node(id)?.address.clone();
    // The keys are safe only if all data fits without any eviction.
    let room = Room::measure(limit, Evicts::Nothing, &info, session.pool.connection(&address)?)?;
    let mut data = Amount::default();
    for (source, held) in &sources {
        let connection = session.pool.connection(&source.address)?;
        let all = Room::measure(limit, Evicts::Nothing, held, connection)?.held;
        let (part, whole) = match source.slots.intersection(slots) {
            part if part == source.slots => (1, 1),
            // Hash tags can put most of the data into a few slots.
            part => (weight(session, &part)?, weight(session, &source.slots)?),
        };
        data = data.plus(all.share(part, whole));
    }
    Ok(Room { held: Amount::default(), ..room }.limit_needed(data, 0).map_or(0, |_| keys))
}

fn weight(session: &mut Session, slots: &SlotSet) -> Result<usize, Failure> {
    let bytes: u64 = measure::bytes(session, slots)?.values().sum();
    Ok(usize::try_from(bytes).unwrap_or(usize::MAX))
}

/// Refuses to restart nodes with protected keys in containers that are too small to load their data.
pub fn check_restart(session: &Session, data_bytes_max: u64) -> Result<(), Failure> {
    let survey = session.survey();
    let infos = survey.layout.owners().filter_map(|it| survey.info(it.id));
    let too_large = infos.filter(|it| it.counted_memory() > data_bytes_max);
    let keys: u64 = too_large.map(|it| exposed(it, Evicts::AnyKey, true)).sum();
    if keys == 0 {
        return Ok(());
    }
    let problem = format!(
        "About {keys} protected keys are at stake: their nodes hold more than the {} that a new pod has for data.",
        mib(data_bytes_max)
    );
    let risk = Risk::new(Harm::Eviction, format!("pod-data={}mb", data_bytes_max >> 20), problem);
    let cure = "Keep the pods' memory, add shards, or declare a maxmemory below that size.";
    session.require_consent([risk.unless(cure)]).map(drop)
}
