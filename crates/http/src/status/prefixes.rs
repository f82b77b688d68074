//! The page's tree of key prefixes. The nodes send samples of keys and events instead of finished trees, so that the viewer's
//! permissions on this node can be applied to each name.

use std::borrow::Cow;

use larder_admin::keys::{Breakdown, Event, Measured, Tree, is_unexplained};
use larder_admin::misses::Cause;
use larder_admin::replies::{field, items, text};
use larder_admin::{Info, Survey, Value};
use larder_cluster::NodeId;
use larder_diagnostics::masks;
use serde::Serialize;

use super::details::number;
use crate::host::Viewer;

/// All nodes together send about so many keys, and so many events, for one refresh.
const SAMPLES: usize = 8192;
const SAMPLES_PER_NODE_MIN: usize = 64;
const LEVELS: usize = 3;

/// The tree, and what it covers.
#[derive(Serialize)]
pub struct Prefixes {
    #[serde(flatten)]
    breakdown: Breakdown,
    /// The sampled keys that the viewer may read.
    samples: usize,
    /// The shards whose keys are not included.
    missing_shards: usize,
    /// Some node has not drawn its first sample yet.
    is_pending: bool,
    /// The sample holds every key.
    is_complete: bool,
    /// The data that the sample does not explain, if that is much. Shares then refer to all data, and are lower bounds.
    unexplained_bytes: Option<u64>,
}

/// The command that asks a node for its samples; `None` if its reply to KEYSTATS does not offer them.
pub fn question(survey: &Survey, id: NodeId, key_stats: Option<&Value>) -> Option<Vec<String>> {
    field(key_stats?, "sample-max")?;
    let part = |nodes: usize| (SAMPLES / nodes.max(1)).max(SAMPLES_PER_NODE_MIN);
    let keys = if holds_keys(survey, id) { part(shards(survey)) } else { 0 };
    let events = part(survey.layout.nodes.len());
    Some(vec!["KEYSTATS".into(), "SAMPLE".into(), keys.to_string(), events.to_string()])
}

/// Replicas serve reads, but their keys are copies. They count only where the page knows no primary.
fn holds_keys(survey: &Survey, id: NodeId) -> bool {
    let mut owners = survey.layout.owners().peekable();
    if owners.peek().is_none() { id == survey.seed } else { owners.any(|owner| owner.id == id) }
}

fn shards(survey: &Survey) -> usize {
    survey.layout.owners().count().max(1)
}

impl Prefixes {
    /// Adds up the nodes' replies to their [`question`]; `None` without any.
    pub fn new(
        survey: &Survey,
        replies: &[(NodeId, &Value)],
        viewer: &dyn Viewer,
    ) -> Option<Prefixes> {
        let (mut tree, mut samples, mut is_pending) = (Tree::default(), 0, false);
        let (mut missing_shards, mut is_complete, mut data_bytes) = (shards(survey), true, 0_u64);
        for (id, reply) in replies {
            let figure = |name| field(reply, name).and_then(number);
            let list = |name| field(reply, name).map_or(&[][..], items).iter();
            let visible = |name| list(name).filter_map(|entry| Entry::read(entry, viewer));
            if holds_keys(survey, *id) {
                missing_shards = missing_shards.saturating_sub(1);
                is_pending |= figure("key-weight").is_none();
                let own = survey.info(*id).and_then(Info::dataset_bytes).unwrap_or(0);
                data_bytes = data_bytes.saturating_add(own);
            }
            let weight = figure("key-weight").unwrap_or(0.0);
            is_complete &= weight <= 1.0;
            let large = visible("large-keys").map(|entry| (entry, 1.0));
            for (entry, weight) in visible("keys").map(|entry| (entry, weight)).chain(large) {
                if let Some(key) = entry.measured() {
                    tree.add_key(entry.db.into(), &entry.name, key, weight);
                    samples += 1;
                }
            }
            let seconds = figure("seconds").filter(|seconds| *seconds > 0.0);
            for entry in visible("events") {
                if let Some(((event, weight), seconds)) = entry.event().zip(seconds) {
                    tree.add_event(entry.db.into(), &entry.name, event, weight / seconds);
                }
            }
            for entry in visible("miss-causes") {
                if let Some((cause, weight)) = entry.miss() {
                    tree.add_miss(entry.db.into(), &entry.name, cause, weight);
                }
            }
        }
        let mut breakdown = tree.breakdown(LEVELS);
        let found = breakdown.total.bytes;
        let may_miss = !is_complete && viewer.may_count_all_keys();
        let unexplained_bytes =
            (may_miss && is_unexplained(found, data_bytes)).then(|| data_bytes - found);
        for row in breakdown.prefixes.iter_mut().filter(|_| unexplained_bytes.is_some()) {
            (row.byte_share, row.lower_bound) = (row.bytes as f64 / data_bytes as f64, true);
            row.byte_share_error *= found as f64 / data_bytes as f64;
        }
        (!replies.is_empty()).then_some(Prefixes {
            breakdown,
            samples,
            missing_shards,
            is_pending,
            is_complete,
            unexplained_bytes,
        })
    }
}

/// A sampled key or event that the viewer may see.
struct Entry<'r> {
    /// The digest of a masked name stands in the place of an ID.
    name: Cow<'r, [u8]>,
    db: u8,
    figures: &'r [Value],
}

impl<'r> Entry<'r> {
    fn read(entry: &'r Value, viewer: &dyn Viewer) -> Option<Entry<'r>> {
        let [name, db, figures @ ..] = items(entry) else { return None };
        let (name, db) = (name.as_bytes()?, u8::try_from(db.as_integer()?).ok()?);
        let unmasked = masks::parts(name).map(|(prefix, digest)| [prefix, digest].concat().into());
        let entry = Entry { name: unmasked.unwrap_or(name.into()), db, figures };
        viewer.may_see_key(db, name).then_some(entry)
    }

    fn measured(&self) -> Option<Measured> {
        let whole = |value: &Value| u64::try_from(value.as_integer()?).ok();
        let [bytes, has_ttl, idle, ..] = self.figures else { return None };
        Some(Measured {
            bytes: whole(bytes)?,
            has_ttl: whole(has_ttl)? == 1,
            idle_seconds: whole(idle),
        })
    }

    /// The cause of a miss, and the number of misses that it stands for.
    fn miss(&self) -> Option<(Cause, f64)> {
        let [name, weight, ..] = self.figures else { return None };
        Some((Cause::ALL.into_iter().find(|cause| cause.name() == text(name))?, number(weight)?))
    }

    /// The event, and the number of events that it stands for.
    fn event(&self) -> Option<(Event, f64)> {
        let [kind, weight, ..] = self.figures else { return None };
        let event = match text(kind) {
            "hit" => Event::Hit,
            "miss" => Event::Miss,
            "eviction" => Event::Eviction,
            _ => return None,
        };
        Some((event, number(weight)?))
    }
}
