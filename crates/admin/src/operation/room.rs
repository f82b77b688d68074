//! What slot moves and changed options do to nodes that have `maxmemory`: a warning for what is evicted, and a refusal for what
//! cannot fit. It must never change a node.

use std::time::Duration;

use larder_base::number::parse_memory;
use larder_cluster::{NodeId, SlotSet};
use larder_config::key_groups;
use larder_remote::{Connection, Error};

use super::failure::Failure;
use super::measure;
use super::session::Session;
use crate::info::{EXPENDABLE_KEYS, Evicts, Info};
use crate::memory::{Amount, Room, SAMPLE, mib, share};
use crate::{kept, replies};

/// One atomic move brings at most this part of what an evicting target can hold, because arriving keys cannot be evicted.
const BATCH_SHARE: u64 = 4;

pub(super) fn room_of(session: &mut Session, id: NodeId) -> Result<Option<Room>, Failure> {
    let Some(mut info) = session.survey().info(id).cloned() else { return Ok(None) };
    let inherited = |name: &str| session.inherited.get(&id)?.get(name);
    if let Some(limit) = inherited("maxmemory").and_then(|text| limit_in_bytes(text, &info)) {
        info.assume("maxmemory", limit.to_string());
    }
    if let Some(policy) = inherited("maxmemory-policy") {
        info.assume("maxmemory_policy", policy.clone());
    }
    assume_maxstorage(&mut info, inherited("maxstorage").map(String::as_str));
    let groups = inherited(key_groups::OPTION).cloned();
    let address = session.node(id)?.address.clone();
    let connection = session.pool.connection(&address)?;
    assume_groups(&mut info, groups.as_deref(), connection)?;
    Ok(Room::of(&info, connection)?)
}

/// Lowers a node's kept data to the part that a new value of `key-groups` still keeps, going by a random sample.
fn assume_groups(info: &mut Info, new: Option<&str>, node: &mut Connection) -> Result<(), Error> {
    if new.is_some_and(|new| kept::expendable(new).is_none()) {
        info.assume(EXPENDABLE_KEYS, String::new());
    }
    let Some(new) = new.filter(|_| info.number("kept_keys").is_some_and(|keys| keys > 0)) else {
        return Ok(());
    };
    let reply = node.call(&["CONFIG", "GET", key_groups::OPTION])?;
    let old = replies::items(&reply).get(1).map_or("", replies::text);
    let Some(old) = kept::rules(old).filter(|_| kept::keeps_less(old, new)) else { return Ok(()) };
    let new = kept::rules(new);
    // A sample without kept keys leaves the figures alone, unless no group remains.
    let (mut before, mut after) = (1, u64::from(new.is_some()));
    measure::in_each_database(node, |node, db| {
        let (Some(new), Ok(db)) = (&new, db.parse()) else { return Ok(()) };
        let count = measure::number(&node.call(&["DBSIZE"])?).unwrap_or(0);
        let keys = node.pipeline(&vec![vec!["RANDOMKEY"]; SAMPLE])?;
        let keys = keys.iter().filter_map(|key| key.as_bytes()).filter(|key| old.has(db, key));
        let questions = keys.clone().map(|key| vec![b"MEMORY".as_slice(), b"USAGE", key]);
        for (key, size) in keys.zip(node.pipeline(&questions.collect::<Vec<_>>())?) {
            let bytes = count.saturating_mul(measure::number(&size).unwrap_or(0));
            before = bytes.saturating_add(before);
            after = after.saturating_add(if new.has(db, key) { bytes } else { 0 });
        }
        Ok(())
    })?;
    for name in ["kept_data", "kept_data_with_ttl"] {
        info.assume(name, share(info.number(name).unwrap_or(0), after, before).to_string());
    }
    Ok(())
}

/// Refuses slots that cannot fit into their target. Returns a warning if the target evicts keys for them. With `is_emptied`, the
/// target drops its present keys first.
pub(super) fn check_move(
    session: &mut Session,
    to: NodeId,
    slots: &SlotSet,
    allows_key_by_key: bool,
    is_emptied: bool,
) -> Result<Option<String>, Failure> {
    let Some(mut room) = room_of(session, to)? else { return Ok(None) };
    if is_emptied {
        room.held = Amount::default();
    }
    let (survey, sizes) = (session.survey().clone(), measure::bytes(session, slots)?);
    let mut incoming = Amount::default();
    for owner in survey.layout.owners().filter(|owner| owner.slots.intersects(slots)) {
        let own = sizes.iter().filter(|(slot, _)| owner.slots.contains(**slot));
        let all = own.map(|(_, bytes)| bytes).sum();
        incoming = incoming.plus(match survey.info(owner.id).cloned() {
            Some(mut info) => {
                let connection = session.pool.connection(&owner.address)?;
                let groups =
                    session.inherited.get(&owner.id).and_then(|it| it.get(key_groups::OPTION));
                assume_groups(&mut info, groups.map(String::as_str), connection)?;
                Amount::sampled(all, &room, &info, connection)?
            }
            None => Amount { all, without_ttl: all, ..Amount::default() },
        });
    }
    let is_whole =
        !session.options.key_by_key && survey.state(to).is_some_and(|it| it.moves_whole_slots);
    let at_once = if is_whole { sizes.values().copied().max().unwrap_or(0) } else { 0 };
    let name = survey.layout.name(to);
    if incoming.kept > 0
        && room.evicts != Evicts::Nothing
        && session.option(to, key_groups::OPTION)?.as_deref().and_then(kept::rules).is_none()
    {
        let problem = format!(
            "Node {name} lacks the key-groups of its new slots, and would evict their kept keys."
        );
        let advice = "Set key-groups on all nodes with `larder cluster config set`.";
        return Err(Failure::new(problem).advise(advice));
    }
    if let Some(needed) = room.limit_needed(incoming, at_once) {
        let is_for_whole = room.limit_needed(incoming, 0).is_none();
        let reason = match is_for_whole {
            true => "the largest slot does not fit at once",
            false if room.held.kept + incoming.kept > 0 => "key-groups leaves too little to evict",
            false => "its maxmemory-policy cannot evict enough",
        };
        let mut advice = room.advice(needed, incoming);
        if is_for_whole && allows_key_by_key {
            advice += " Or add --key-by-key.";
        }
        let size = mib(incoming.all);
        let problem =
            format!("Node {name} is too full: its new slots hold about {size}, and {reason}.");
        return Err(Failure::new(problem).advise(advice));
    }
    let evicted = room.evicted(incoming);
    Ok((evicted > 0).then(|| {
        format!(
            "Node {name} will evict about {} to make room for the {} of its new slots.",
            mib(evicted),
            mib(incoming.all)
        )
    }))
}

/// The first of `slots` that an evicting target can take in one atomic move; at least one.
pub(super) fn batch(session: &mut Session, to: NodeId, slots: SlotSet) -> Result<SlotSet, Failure> {
    let Some(room) = room_of(session, to)?.filter(|room| room.evicts != Evicts::Nothing) else {
        return Ok(slots);
    };
    let most = room.capacity(room.held).saturating_sub(room.unevictable(room.held)) / BATCH_SHARE;
    let (sizes, mut sum) = (measure::bytes(session, &slots)?, 0);
    let fitting = slots.iter().take_while(|slot| {
        let (before, size) = (sum, sizes.get(slot).copied().unwrap_or(0));
        sum += size;
        before == 0 || sum <= most
    });
    Ok(fitting.collect())
}

/// Refuses options that leave a node no room for any key. Returns a warning if it would evict keys or refuse writes. With
/// `kept`, the node has given its other slots away by then.
pub(super) fn check_options(
    session: &mut Session,
    id: NodeId,
    options: &[(String, String)],
    kept: Option<&SlotSet>,
) -> Result<Option<String>, Failure> {
    let new = |name: &str| {
        options.iter().find(|(it, _)| it.eq_ignore_ascii_case(name)).map(|(_, value)| &**value)
    };
    let (limit, policy) = (new("maxmemory"), new("maxmemory-policy"));
    let backlog = new("repl-backlog-size").and_then(|text| parse_memory(text.as_bytes()));
    let ignores = new("replica-ignore-maxmemory").or(new("slave-ignore-maxmemory"));
    let changes_size = limit.is_some() || backlog.is_some();
    let is_concerned = changes_size || policy.or(ignores).or(new("maxstorage")).is_some();
    let Some(mut info) = session.survey().info(id).filter(|_| is_concerned).cloned() else {
        return Ok(None);
    };
    assume_maxstorage(&mut info, new("maxstorage"));
    // The node itself refuses a value that cannot be read.
    let limit = limit.map_or(info.memory_limit(), |text| limit_in_bytes(text, &info));
    let Some(limit) = limit.filter(|limit| *limit > 0) else { return Ok(None) };
    let (evicts, address) =
        (policy.map_or(info.evicts(), Evicts::of), session.node(id)?.address.clone());
    assume_groups(&mut info, new(key_groups::OPTION), session.pool.connection(&address)?)?;
    let mut room = Room::measure(limit, evicts, &info, session.pool.connection(&address)?)?;
    let owned = &session.node(id)?.slots;
    if let Some(kept) = kept.filter(|_| !owned.is_empty()) {
        room.held = room.held.share(owned.intersection(kept).len(), owned.len());
    }
    if let Some(backlog) = backlog.filter(|_| info.backlog_bytes() > 0) {
        room.fixed = (room.fixed - info.backlog_bytes()).saturating_add(backlog.min(1 << 60));
    }
    if changes_size && room.fixed >= limit {
        let problem = format!(
            "A maxmemory of {limit} bytes leaves node {address} no room for keys: it needs about {} for itself and its replication backlog.",
            mib(room.fixed)
        );
        return Err(
            Failure::new(problem).advise("Give sizes with their unit, as in `maxmemory 4gb`.")
        );
    }
    if info.is_replica() {
        let present = session.option(id, "replica-ignore-maxmemory")?;
        if !ignores.or(present.as_deref()).is_some_and(|it| it.eq_ignore_ascii_case("no")) {
            return Ok(None);
        }
    }
    // A full cache is always within a hundredth of its limit.
    let (evicted, noise) = (room.evicted(Amount::default()), limit / 100);
    let eviction = (evicted > noise)
        .then(|| format!("evict about {} of its {} of data", mib(evicted), mib(room.held.all)));
    let refusal = (room.unevictable(room.held) + noise >= room.capacity(room.held))
        .then(|| "refuse writes, because its maxmemory-policy cannot evict enough".to_owned());
    let effects: Vec<String> = eviction.into_iter().chain(refusal).collect();
    Ok((!effects.is_empty()).then(|| format!("Node {address} will {}.", effects.join(", and "))))
}

/// Whether this value of an option leaves a node less room for data than it has now.
pub(super) fn lowers_limit(info: &Info, name: &str, value: &str) -> bool {
    let present = match name {
        "maxmemory" => info.memory_limit(),
        "maxstorage" => info.storage().map(|it| it.limit_bytes),
        _ => return false,
    };
    let bytes = |limit: Option<u64>| limit.filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
    bytes(limit_in_bytes(value, info)) < bytes(present)
}

/// Waits for the primaries to delete the keys of their former slots, which count against their limits until then.
pub(super) fn await_deletion_of_moved_keys(session: &mut Session) -> Result<(), Failure> {
    session.refresh()?;
    for owner in session.layout().clone().owners() {
        let (foreign, mut before) = (SlotSet::all().difference(&owner.slots), u64::MAX);
        loop {
            let counts = measure::key_counts(session.pool.connection(&owner.address)?, &foreign)?;
            let left: u64 = counts.iter().map(|(_, count)| count).sum();
            if left == 0 || left >= before {
                break;
            }
            before = left;
            let address = &owner.address;
            session
                .operator
                .progress(&format!("Waiting. Node {address} deletes {left} moved keys."));
            std::thread::sleep(Duration::from_secs(1));
        }
    }
    Ok(())
}

/// The limit that 0 stands for is not known beforehand, so the present one stays.
pub(super) fn assume_maxstorage(info: &mut Info, text: Option<&str>) {
    let limit = text.and_then(|text| parse_memory(text.as_bytes())).filter(|limit| *limit > 0);
    if let Some(limit) = limit.filter(|_| info.storage().is_some()) {
        info.assume("storage_limit_bytes", limit.to_string());
    }
}

/// Redis and Valkey do not report the limit of their control group, so a percentage may stand for less there.
pub(super) fn limit_in_bytes(text: &str, info: &Info) -> Option<u64> {
    match text.strip_suffix('%') {
        Some(share) => (info.machine_memory()? / 100).checked_mul(share.parse().ok()?),
        None => parse_memory(text.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentage_refers_to_the_container_if_the_node_reports_its_limit() {
        let half = |info: &str| limit_in_bytes("50%", &Info::parse(info));
        assert_eq!(half("total_system_memory:8000\r\nusable_system_memory:1000"), Some(500));
        assert_eq!(half("total_system_memory:8000"), Some(4000));
    }
}
