//! The recent misses of a whole cache by cause, and what would help against them. It must never do I/O.

pub use larder_store::key_history::Cause;
use serde::Serialize;

use crate::info::Info;

/// Fewer misses are no basis for advice.
const MISSES_MIN: u64 = 100;
/// A cure is named if it concerns at least this share of the misses.
const CURABLE_SHARE_MIN: f64 = 0.2;
/// If this share of the curable misses is of expired keys, then many evicted keys may have been close to their expiry too.
const SHORT_TTLS_SHARE_MIN: f64 = 0.1;
/// A cache that is younger has not had the time to fill.
const WARM_UP_SECONDS: u64 = 600;

/// The share of each cause in some misses.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Shares {
    /// The keys had expired.
    pub expired: f64,
    /// They were evicted.
    pub evicted: f64,
    /// They were deleted or invalidated.
    pub deleted: f64,
    /// The cache has not held them for at least an hour.
    pub not_seen: f64,
    /// The nodes cannot tell.
    pub unknown: f64,
}

impl Shares {
    /// The shares of these amounts, which are in the order of [`Cause::ALL`]. `None` without any misses.
    #[must_use]
    pub fn of(amounts: [f64; Cause::ALL.len()]) -> Option<Shares> {
        let all = Some(amounts.iter().sum::<f64>()).filter(|all| *all > 0.0)?;
        let [expired, evicted, deleted, not_seen, unknown] = amounts.map(|amount| amount / all);
        Some(Shares { expired, evicted, deleted, not_seen, unknown })
    }
}

/// The misses of the last five minutes.
#[derive(Clone, Debug, Serialize)]
pub struct Misses {
    /// Their number.
    pub count: u64,
    /// Their causes.
    pub shares: Shares,
    /// The nodes whose misses are not included, because they record no causes.
    pub silent_nodes: usize,
    /// One sentence that says what would help.
    pub advice: String,
}

impl Misses {
    /// Adds up the nodes' figures. `None` if they have recorded no miss.
    pub fn of<'i>(nodes: impl IntoIterator<Item = &'i Info>) -> Option<Misses> {
        let (mut counts, mut silent_nodes) = ([0_u64; Cause::ALL.len()], 0);
        let (mut is_young, mut is_full) = (false, false);
        for info in nodes {
            let recent = Cause::ALL.map(|cause| {
                info.part(&format!("misses_{}", cause.name()), "recent")?.parse().ok()
            });
            silent_nodes += usize::from(recent.contains(&None));
            let uptime = info.number("uptime_in_seconds").filter(|_| !info.is_replica());
            is_young |= uptime.is_some_and(|seconds| seconds < WARM_UP_SECONDS);
            is_full |= info.traffic().evicts;
            for (sum, count) in counts.iter_mut().zip(recent) {
                *sum = sum.saturating_add(count.unwrap_or(0));
            }
        }
        let shares = Shares::of(counts.map(|count| count as f64))?;
        let count = counts.into_iter().fold(0, u64::saturating_add);
        let advice = advice(shares, count, is_young, is_full);
        Some(Misses { count, shares, silent_nodes, advice })
    }
}

fn advice(shares: Shares, count: u64, is_young: bool, is_full: bool) -> String {
    let Shares { expired, evicted, deleted, not_seen, unknown } = shares;
    let part = |share: f64| format!("{:.0}% of the misses", share * 100.0);
    let curable = expired.max(evicted);
    if count < MISSES_MIN {
        "There are too few misses for any advice.".to_owned()
    } else if unknown >= CURABLE_SHARE_MIN && unknown > curable {
        format!(
            "It is not known yet what would help, because {} have no known cause, as on replicas, or after a restart, a failover or a flush.",
            part(unknown)
        )
    } else if curable >= CURABLE_SHARE_MIN && expired >= evicted {
        format!(
            "Longer TTLs would help most, because {} are of keys that had expired.",
            part(expired)
        )
    } else if curable >= CURABLE_SHARE_MIN && expired >= SHORT_TTLS_SHARE_MIN * (expired + evicted)
    {
        format!(
            "More memory would help most, because {} are of evicted keys, but it may take longer TTLs too, because others had expired.",
            part(evicted)
        )
    } else if curable >= CURABLE_SHARE_MIN {
        format!("More memory would help most, because {} are of evicted keys.", part(evicted))
    } else if deleted < not_seen && is_young && is_full {
        format!("The cache is full and evicts keys, but so far {} are of new keys.", part(not_seen))
    } else if deleted < not_seen && is_young {
        format!(
            "The cache is still filling after its start, and {} are of new keys.",
            part(not_seen)
        )
    } else {
        let (share, keys) = match deleted >= not_seen {
            true => (deleted, "keys that were deleted or invalidated"),
            false => (not_seen, "keys that were not seen before"),
        };
        format!(
            "Neither longer TTLs nor more memory would help much, because {} are of {keys}.",
            part(share)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(counts: [u64; 5], uptime: u64) -> Info {
        let line = |(cause, count): (Cause, u64)| {
            format!("misses_{}:total=1,recent={count}", cause.name())
        };
        let lines: Vec<String> = Cause::ALL.into_iter().zip(counts).map(line).collect();
        Info::parse(&format!("uptime_in_seconds:{uptime}\n{}", lines.join("\n")))
    }

    #[test]
    fn the_advice_names_the_cure_for_most_misses() {
        for (counts, uptime, start) in [
            ([500, 300, 0, 200, 0], 9000, "Longer TTLs would help most, because 50%"),
            ([100, 300, 0, 600, 0], 9000, "More memory would help most, because 30%"),
            (
                [0, 300, 0, 700, 0],
                9000,
                "More memory would help most, because 30% of the misses are of evicted keys.",
            ),
            (
                [140, 590, 0, 270, 0],
                9000,
                "More memory would help most, because 59% of the misses are of evicted keys, but",
            ),
            ([50, 50, 800, 100, 0], 9000, "Neither"),
            ([50, 50, 0, 900, 0], 9000, "Neither"),
            ([50, 50, 0, 900, 0], 60, "The cache is still filling"),
            ([300, 0, 0, 0, 700], 9000, "It is not known yet"),
            ([30, 0, 0, 0, 0], 9000, "There are too few"),
        ] {
            let advice = Misses::of([&node(counts, uptime)]).unwrap().advice;
            assert!(advice.starts_with(start), "{counts:?}: {advice}");
        }
    }

    #[test]
    fn a_young_cache_that_evicts_is_not_filling() {
        let lines = "misses_not_seen:recent=900\nuptime_in_seconds:60\nmaxmemory:100\nused_memory:99\nevicted_keys:1";
        let advice = Misses::of([&Info::parse(lines)]).unwrap().advice;
        assert!(advice.starts_with("The cache is full"), "{advice}");
    }

    #[test]
    fn a_node_without_causes_is_counted_apart() {
        let nodes = [node([1, 0, 0, 0, 0], 0), node([0, 3, 0, 0, 0], 0), Info::default()];
        let misses = Misses::of(&nodes).unwrap();
        assert_eq!((misses.count, misses.shares.evicted, misses.silent_nodes), (4, 0.75, 1));
        assert!(Misses::of([&Info::default()]).is_none());
    }
}
