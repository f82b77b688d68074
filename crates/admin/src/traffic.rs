//! What a node reports of its recent requests, and the key or hash tag behind a hot slot. INFO carries no names of keys, because a
//! user who may read INFO need not be allowed to see them.

use larder_base::Slot;
use larder_cluster::layout::{HotSlot, Reads, Traffic};
use larder_protocol::response::Value;

use crate::keys::{printable, readable};
use crate::{Info, Pool, Survey, replies};

/// A hit ratio counts from so many reads a second on.
const READS_MIN: u64 = 10;
/// A slot is hot from this rate and this percentage of its node's requests on.
const HOT_RATE_MIN: u64 = 500;
const HOT_PERCENT_MIN: u64 = 25;

impl Info {
    pub(crate) fn traffic(&self) -> Traffic {
        let reads = || {
            let per_second = self.number("recent_reads_per_sec").filter(|it| *it >= READS_MIN)?;
            Some(Reads { per_second, hit_percent: self.number("recent_hit_percent")? })
        };
        let hot_slot = || {
            Some(HotSlot {
                slot: self.text("busiest_slot").parse().ok()?,
                per_second: self.number("busiest_slot_per_sec").filter(|it| *it >= HOT_RATE_MIN)?,
                percent: self.number("busiest_slot_percent").filter(|it| *it >= HOT_PERCENT_MIN)?,
                cause: None,
            })
        };
        let is_at_limit =
            self.memory_limit().is_some_and(|limit| self.counted_memory() >= limit - limit / 10);
        Traffic {
            reads: reads(),
            evicts: is_at_limit && self.number("evicted_keys") > Some(0),
            hot_slot: hot_slot(),
            refuses_cross_slot: self.text("crossslot_errors_steady") == "1",
        }
    }
}

impl Pool {
    /// Adds the key or hash tag to the findings about hot slots, as far as the user may run KEYSTATS and read that key.
    pub fn name_hot_slots(&mut self, survey: &mut Survey) {
        if survey.layout.owners().count() < 2 {
            return;
        }
        for node in survey.layout.nodes.iter_mut().filter(|node| node.owns_slots()) {
            if let Some(hot) = &mut node.traffic.hot_slot {
                let reply = self.call(&node.address, &["KEYSTATS"]);
                let listed = || {
                    self.call(
                        &node.address,
                        &["CLUSTER", "GETKEYSINSLOT", &hot.slot.to_string(), "16"],
                    )
                    .ok()
                };
                hot.cause = reply.ok().and_then(|reply| cause(hot, &reply, listed));
            }
        }
    }
}

/// A key that has half of the slot's requests, or else the slot's hash tag. No single key of a large tag need be hot, so `listed`
/// gives some keys of the slot.
fn cause(
    hot: &HotSlot,
    key_stats: &Value,
    listed: impl FnOnce() -> Option<Value>,
) -> Option<String> {
    let mut keys =
        replies::items(replies::field(key_stats, "hot-keys")?).iter().filter_map(|entry| {
            let rate: f64 = replies::field_text(entry, "requests-per-second").parse().ok()?;
            Some((replies::field(entry, "key")?.as_bytes()?, rate))
        });
    match keys.find(|(key, _)| Slot::of_key(key).get() == hot.slot) {
        Some((key, rate)) if 2.0 * rate >= hot.per_second as f64 => {
            Some(format!("the key \"{}\"", readable(&printable(key))))
        }
        Some((key, _)) => tag(key),
        None => replies::items(&listed()?).iter().find_map(|key| tag(key.as_bytes()?)),
    }
}

fn tag(key: &[u8]) -> Option<String> {
    let rest = key.get(key.iter().position(|byte| *byte == b'{')? + 1..)?;
    let tag =
        rest.get(..rest.iter().position(|byte| *byte == b'}')?).filter(|it| !it.is_empty())?;
    Some(format!("the hash tag {{{}}}", readable(&printable(tag))))
}
