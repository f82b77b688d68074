//! Turns the tree into the rows that people read: the important prefixes, largest first, each followed by its children.

use std::collections::BTreeSet;

use serde::Serialize;

use larder_base::sort::CompactSort;

use super::figures::{Figures, IDLE_BOUNDS, ratio};
use super::pattern::wildcard;
use super::tree::{Node, SIBLINGS_MAX, Tree};
use crate::misses::Shares;

/// A prefix with a smaller share in the whole is shown without its children.
const EXPANDED_SHARE_MIN: f64 = 0.01;
/// One of many siblings stays apart if it has this share in its parent.
const OUTSTANDING_SHARE: f64 = 0.05;
/// It also stays apart with a much smaller share, if it was seen too often to be an ID.
const RECURRING_SHARE: f64 = 0.002;
const RECURRING_SAMPLES: u64 = 20;

/// A sample may have missed large keys if it explains less than this share of the data, and the gap is large.
const EXPLAINED_SHARE_MIN: f64 = 0.7;
const GAP_BYTES_MIN: u64 = 16 << 20;

/// Whether the servers hold clearly more data than a sample suggests.
#[must_use]
pub fn is_unexplained(estimated_bytes: u64, data_bytes: u64) -> bool {
    (estimated_bytes as f64) < data_bytes as f64 * EXPLAINED_SHARE_MIN
        && data_bytes - estimated_bytes > GAP_BYTES_MIN
}

/// The result for a whole cache.
#[derive(Debug, Serialize)]
pub struct Breakdown {
    /// All keys together.
    pub total: Row,
    /// The prefixes, depth first.
    pub prefixes: Vec<Row>,
}

/// The figures of one prefix. Shares and errors are fractions of 1.
#[derive(Debug, Serialize)]
pub struct Row {
    /// The prefix as printable text, in which `*` stands for an ID or for rare names.
    pub prefix: String,
    /// The prefixes of other rows that a `*` of this one does not stand for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub beside: Vec<String>,
    /// The database; `None` for the total.
    pub db: Option<u32>,
    /// The number of rows above it in the tree.
    pub depth: usize,
    /// The number of keys.
    pub keys: u64,
    /// How many of them were measured.
    pub sampled_keys: u64,
    /// Whether each of those stands only for itself.
    pub is_counted: bool,
    /// Their share in all keys.
    pub key_share: f64,
    /// Half the width of that share's 95 % confidence interval.
    pub key_share_error: f64,
    /// The bytes that the keys take.
    pub bytes: u64,
    /// Their share in all bytes.
    pub byte_share: f64,
    /// Half the width of that share's 95 % confidence interval.
    pub byte_share_error: f64,
    /// The share of the keys that have no TTL; `None` without keys.
    pub no_ttl_share: Option<f64>,
    /// The idle times; `None` if no server told any.
    pub idle: Option<Idle>,
    /// Whether some keys with this prefix may be counted under a `*` beside it.
    pub lower_bound: bool,
    /// Hits, misses and evictions; `None` if none was counted in the whole cache.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_second: Option<Rates>,
    /// Why reads miss; `None` with too few samples.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub miss_causes: Option<Shares>,
}

/// How long keys have not been used. A bound is one of [`IDLE_BOUNDS`], or `None` for more than the last of them.
#[derive(Debug, Serialize)]
pub struct Idle {
    /// Half of the keys were used within so many seconds.
    pub p50_below_seconds: Option<u64>,
    /// Nine in ten keys were used within so many seconds.
    pub p90_below_seconds: Option<u64>,
    /// The share of the keys in each class.
    pub shares: Vec<f64>,
}

/// Events per second.
#[derive(Debug, Serialize)]
pub struct Rates {
    /// Reads that found their key.
    pub hits: f64,
    /// Reads that did not.
    pub misses: f64,
    /// Evicted keys.
    pub evictions: f64,
}

/// A node with its place in the tree.
struct Branch<'t> {
    db: u32,
    prefix: String,
    beside: Vec<String>,
    node: &'t Node,
}

impl Tree {
    /// The rows down to `levels` levels. A prefix with a single child forms one row with it.
    #[must_use]
    pub fn breakdown(mut self, levels: usize) -> Breakdown {
        let total = self.total();
        self.databases.values_mut().for_each(|root| root.visit(&mut fold_crowd));
        let top = self.databases.iter().flat_map(|(db, node)| {
            Branch { db: *db, prefix: String::new(), beside: Vec::new(), node }.children()
        });
        let mut listing = Listing { total: &total, levels, rows: Vec::new() };
        listing.add(top.collect(), 0, false);
        Breakdown { total: Row::of(&total, &total), prefixes: listing.rows }
    }
}

/// Of many siblings, keeps those that stand out.
fn fold_crowd(node: &mut Node) {
    if node.children.len() <= SIBLINGS_MAX {
        return;
    }
    let ranked = node.children.iter().filter_map(|(segment, child)| {
        let share = child.figures.importance_in(&node.figures);
        let recurs = share >= RECURRING_SHARE && child.figures.samples >= RECURRING_SAMPLES;
        (recurs || share >= OUTSTANDING_SHARE).then_some((share, segment))
    });
    let mut ranked: Vec<_> = ranked.collect();
    ranked.compact_sort_by(|(a, _), (b, _)| b.total_cmp(a));
    let kept: BTreeSet<String> =
        ranked.into_iter().take(SIBLINGS_MAX).map(|(_, segment)| segment.clone()).collect();
    node.fold(|segment, _| kept.contains(segment));
}

impl<'t> Branch<'t> {
    fn children(&self) -> Vec<Branch<'t>> {
        let prefix = |segment: &String| format!("{}{segment}", self.prefix);
        let branch = |(segment, node): (&String, &'t Node)| {
            let is_wildcard = *segment == wildcard(segment, segment.len() == 1);
            let others = self.node.children.keys().filter(|it| is_wildcard && *it != segment);
            let beside = self.beside.iter().cloned().chain(others.map(prefix)).collect();
            Branch { db: self.db, prefix: prefix(segment), beside, node }
        };
        self.node.children.iter().map(branch).collect()
    }

    /// The child that holds all keys of this prefix, if there is one.
    fn only_child(&self) -> Option<Branch<'t>> {
        let samples = self.node.figures.samples;
        self.children().pop().filter(|child| child.node.figures.samples == samples)
    }
}

struct Listing<'t> {
    total: &'t Figures,
    levels: usize,
    rows: Vec<Row>,
}

impl Listing<'_> {
    fn add(&mut self, mut siblings: Vec<Branch<'_>>, depth: usize, is_lower_bound: bool) {
        siblings.compact_sort_by(|a, b| {
            b.node.figures.bytes.total.total_cmp(&a.node.figures.bytes.total)
        });
        for mut branch in siblings {
            let mut lower_bound = is_lower_bound || branch.node.is_lower_bound;
            while let Some(child) = branch.only_child() {
                lower_bound |= child.node.is_lower_bound;
                branch = child;
            }
            let (figures, children) = (&branch.node.figures, branch.children());
            let (prefix, beside, db) = (branch.prefix, branch.beside, Some(branch.db));
            let row = Row::of(figures, self.total);
            self.rows.push(Row { prefix, beside, db, depth, lower_bound, ..row });
            if depth + 1 < self.levels && figures.importance_in(self.total) >= EXPANDED_SHARE_MIN {
                self.add(children, depth + 1, lower_bound);
            }
        }
    }
}

impl Row {
    fn of(figures: &Figures, total: &Figures) -> Row {
        let Figures { keys, bytes, hits, misses, evictions, .. } = *figures;
        let has_events = total.hits + total.misses + total.evictions > 0.0;
        Row {
            prefix: String::new(),
            beside: Vec::new(),
            db: None,
            depth: 0,
            keys: whole(keys.total),
            sampled_keys: figures.sampled_keys,
            is_counted: keys.is_exact(),
            key_share: ratio(keys.total, total.keys.total),
            key_share_error: keys.margin_in(total.keys),
            bytes: whole(bytes.total),
            byte_share: ratio(bytes.total, total.bytes.total),
            byte_share_error: bytes.margin_in(total.bytes),
            no_ttl_share: (keys.total > 0.0).then(|| figures.keys_without_ttl / keys.total),
            idle: Idle::of(&figures.idle),
            lower_bound: false,
            per_second: has_events.then_some(Rates { hits, misses, evictions }),
            miss_causes: figures.miss_causes(),
        }
    }
}

impl Idle {
    fn of(classes: &[f64]) -> Option<Idle> {
        let keys = Some(classes.iter().sum::<f64>()).filter(|keys| *keys > 0.0)?;
        let shares: Vec<f64> = classes.iter().map(|class| class / keys).collect();
        let bound = |quantile: f64| {
            let mut below = 0.0;
            let class = shares.iter().position(|share| {
                below += share;
                below >= quantile
            });
            IDLE_BOUNDS.get(class?).copied()
        };
        Some(Idle { p50_below_seconds: bound(0.5), p90_below_seconds: bound(0.9), shares })
    }
}

/// The nearest whole number.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
pub(crate) fn whole(number: f64) -> u64 {
    number.round() as u64
}
