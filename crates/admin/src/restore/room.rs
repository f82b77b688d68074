//! Whether the keys fit into the memory of the target's primaries. It must never write.

use std::collections::BTreeMap;

use larder_base::SlotTable;
use larder_cluster::layout::{Address, Node};
use larder_config::key_groups;

use super::planned::{option, with_policy};
use super::source::Source;
use super::{Existing, in_batches, values};
use crate::backup::settings::Map;
use crate::info::Evicts;
use crate::memory::{Amount, Room, mib, share};
use crate::operation::{Failure, Session};

/// What is asked of each primary.
pub struct Demand<'a> {
    pub source: &'a Source,
    /// The parts of the keys that the target's key groups keep or make evictable.
    pub grouped: SlotTable<Amount>,
    /// The options that the target has while the keys arrive.
    pub planned: &'a Map,
    pub existing: Existing,
    /// A primary that seems too small only gets a warning.
    pub ignores_size: bool,
    /// For each primary, the weight of the keys that it already has, and that of all. It is measured when it first matters.
    pub overwritten: Option<BTreeMap<Address, (u64, u64)>>,
}

impl Demand<'_> {
    /// Refuses a primary that cannot take its keys. Returns a warning if it will evict keys, or may not have room.
    pub fn require_room(
        &mut self,
        session: &mut Session,
        owner: &Node,
    ) -> Result<Option<String>, Failure> {
        let (address, source) = (&owner.address, self.source);
        let Some(info) = session.survey().info(owner.id) else { return Ok(None) };
        let evicts_nothing_now = info.evicts() == Evicts::Nothing;
        let info = with_policy(info, self.planned);
        let Some(mut room) = Room::of(&info, session.pool.connection(address)?)? else {
            return Ok(None);
        };
        let compression = option(session, self.planned, owner.id, "value-compression");
        let compresses = compression.is_some_and(|method| method != "no");
        let sizes = owner.slots.iter().map(|slot| source.slot_bytes[slot].plus(self.grouped[slot]));
        let measured = sizes.fold(Amount::default(), Amount::plus);
        if measured.all == 0 {
            return Ok(None);
        }
        let recorded = source.recorded_share(compresses);
        let mut incoming =
            recorded.map_or(measured, |(part, whole)| measured.share_of(part, whole));
        let is_merge = self.existing == Existing::Merge || source.scope.is_partial();
        if !is_merge {
            room.held = Amount::default();
        } else if room.exact_limit_needed(incoming).is_some() {
            let (old, all) = self.overwritten(session)?.get(address).copied().unwrap_or((0, 1));
            incoming = incoming.share_of(all - old, all);
        }
        let size = mib(incoming.all);
        let Some(needed) = room.exact_limit_needed(incoming).filter(|_| incoming.all > 0) else {
            let (evicted, bound) =
                (room.evicted(incoming), if is_merge || compresses { "up to" } else { "about" });
            // A cache that is set up to evict may lose keys, but not a target that only this restore would make one.
            let is_own_doing = match is_merge {
                true => evicts_nothing_now || self.planned.contains_key(key_groups::OPTION),
                false => evicts_nothing_now && !compresses && evicted > incoming.all / 10,
            };
            if evicted > 0 && is_own_doing && !self.ignores_size {
                let problem = format!(
                    "The keys for {address} need about {size}, which do not fit below its {}. The backup's options would make it evict {}.",
                    room.limits(),
                    mib(evicted)
                );
                return Err(Failure::new(problem)
                    .advise("Raise its maxmemory. To accept the eviction, add --ignore-size."));
            }
            return Ok((evicted > 0).then(|| {
                format!("Node {address} will evict {bound} {} while it takes {size}.", mib(evicted))
            }));
        };
        // Only the server can tell how small its compressed values will be.
        let is_unknown = compresses && recorded.is_none() && !(is_merge && info.is_full());
        if self.ignores_size || is_unknown {
            return Ok(Some(format!(
                "The {size} for {address} exceed its {}. Unless they take less there, as with compression, the restore stops halfway.",
                room.limits()
            )));
        }
        let tier = if room.disk == 0 {
            String::new()
        } else {
            format!(" with {} on disk", mib(room.disk))
        };
        let problem = format!(
            "The keys for {address} need about {size}. They do not fit below its maxmemory of {}{tier}, and its maxmemory-policy cannot evict enough.",
            mib(room.limit)
        );
        let advice = room.advice(room.limit_needed(incoming, 0).unwrap_or(needed), incoming);
        Err(Failure::new(problem)
            .advise(format!("{advice} To try it all the same, add --ignore-size.")))
    }

    fn overwritten(
        &mut self,
        session: &mut Session,
    ) -> Result<&BTreeMap<Address, (u64, u64)>, Failure> {
        if self.overwritten.is_none() {
            let mut sums = BTreeMap::<Address, (u64, u64)>::new();
            in_batches(session, self.source, "Looked up", |connection, entries| {
                let asks: Vec<_> =
                    entries.iter().map(|entry| vec![b"EXISTS".as_slice(), &entry.key]).collect();
                let replies = connection.pipeline(&asks)?;
                let (old, all) = sums.entry(connection.address().clone()).or_default();
                for (reply, entry) in replies.into_iter().zip(entries) {
                    let weight = (entry.key.len()
                        + values::Size::of(entry).map_err(Failure::new)?.bytes
                        + 1) as u64;
                    *old +=
                        if connection.checked(reply)?.as_integer() == Some(1) { weight } else { 0 };
                    *all += weight;
                }
                Ok(())
            })?;
            self.overwritten = Some(sums);
        }
        Ok(self.overwritten.get_or_insert_default())
    }
}

impl Amount {
    fn share_of(self, part: u64, whole: u64) -> Amount {
        const PARTS: u64 = 1 << 20;
        let parts = usize::try_from(share(PARTS, part, whole)).unwrap_or(usize::MAX);
        self.share(parts, 1 << 20)
    }
}
