//! Counts the keys that lose their protection from eviction when the policy or the key groups change.

use crate::info::{EXPENDABLE_KEYS, Evicts, Info};

/// The number of a node's keys that it may not evict now, but could under this policy.
pub(super) fn exposed(info: &Info, evicts: Evicts, drops_groups: bool) -> u64 {
    // The evictable keys with a TTL, and those without one.
    let evictable = |evicts, has_groups: bool| {
        let kept = |name| info.number(name).filter(|_| has_groups).unwrap_or(0);
        let with_ttl = info.keys_with_ttl().saturating_sub(kept("kept_keys_with_ttl"));
        let all = info.keys().saturating_sub(kept("kept_keys"));
        match evicts {
            Evicts::Nothing => [0, 0],
            Evicts::KeysWithTtl => [with_ttl, kept(EXPENDABLE_KEYS)],
            Evicts::AnyKey => [with_ttl, all.saturating_sub(with_ttl)],
        }
    };
    let pairs = evictable(evicts, !drops_groups).into_iter().zip(evictable(info.evicts(), true));
    pairs.map(|(then, now)| then.saturating_sub(now)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_lose_their_protection_count() {
        for (old, new, drops_groups, keys) in [
            ("noeviction", "allkeys-lru", true, 100),
            ("noeviction", "volatile-lru", false, 56),
            ("volatile-lru", "allkeys-lru", false, 34),
            ("volatile-lru", "volatile-ttl", false, 0),
            ("allkeys-lru", "allkeys-lru", true, 10),
            ("allkeys-lru", "volatile-lru", true, 4),
            ("allkeys-lru", "noeviction", true, 0),
        ] {
            let text = format!(
                "maxmemory_policy:{old}\r\nkept_keys:10\r\nkept_keys_with_ttl:4\r\ndb0:keys=100,expires=60\r\n"
            );
            assert_eq!(
                exposed(&Info::parse(&text), Evicts::of(new), drops_groups),
                keys,
                "{old} to {new}"
            );
        }
    }
}
