//! Which differences between the options of two servers an application can notice, and what to do about each. The target may be set
//! up better than the source, so the advice never weakens its persistence or its protection of keys. It must never do I/O.

use std::collections::BTreeMap;

use larder_admin::concerns::{Concern, differ, is_chosen};
use larder_base::key_rule::{Effect, KeyRule};
use larder_config::key_groups::{self, KeyGroups};

/// The values of a server's options.
pub type Options = BTreeMap<String, String>;

const POLICY: &str = "maxmemory-policy";
/// The options that the advice needs. Others only add to it.
pub const COMPARED: [&str; 7] = [
    POLICY,
    "notify-keyspace-events",
    "appendonly",
    "appendfsync",
    "min-replicas-to-write",
    "timeout",
    "proto-max-bulk-len",
];

/// One warning for each difference that matters.
pub fn warnings(source: &Options, target: &Options) -> Vec<String> {
    let mut warnings = Vec::new();
    for name in COMPARED {
        let (Some(old), Some(new)) = (source.get(name), target.get(name)) else { continue };
        let advice = match name {
            POLICY => about_policy([old, new], target).map(str::to_owned),
            _ => effect(name, [old, new], source).map(|effect| {
                format!("{effect}. To prevent that, set the source's value before the switch.")
            }),
        };
        warnings.extend(advice.map(|it| {
            format!("{name} is '{old}' on the source and '{new}' on the target, so {it}")
        }));
    }
    warnings.extend(about_groups(source, target));
    warnings.extend(about_others(source, target));
    warnings
}

/// Names the further options that applications notice and that were set on the source. A restore would set them, but the target of an
/// import may already serve other keys.
fn about_others(source: &Options, target: &Options) -> Option<String> {
    let has_own_advice = |name: &str| COMPARED.contains(&name) || name == key_groups::OPTION;
    let differing = source.iter().filter(|(name, value)| {
        Concern::of(name) == Concern::Applications
            && !has_own_advice(name)
            && target.get(*name).is_some_and(|new| differ(name, value, new))
            && is_chosen(source, name)
    });
    let listed: Vec<String> =
        differing.map(|(name, value)| format!("{name} '{}'", value.escape_debug())).collect();
    (!listed.is_empty()).then(|| {
        format!(
            "Applications may notice that the target lacks these values of the source: {}. Set them with `larder cluster config set` before the switch.",
            listed.join(", ")
        )
    })
}

/// What an application loses with the `new` value.
fn effect(name: &str, [old, new]: [&str; 2], source: &Options) -> Option<&'static str> {
    let [before, after] = [old, new].map(|value| value.parse::<u64>().unwrap_or(0));
    let strength = |fsync| ["no", "everysec", "always"].iter().position(|it| *it == fsync);
    let has_aof = source.get("appendonly").is_some_and(|it| it == "yes");
    let (is_lost, effect) = match name {
        "notify-keyspace-events" => (lacks_events(old, new), "subscribers miss keyspace events"),
        "appendonly" => (has_aof && new == "no", "a crash can lose more writes"),
        "appendfsync" => (has_aof && strength(old) > strength(new), "a crash can lose more writes"),
        "min-replicas-to-write" => (before > after, "writes are accepted with fewer replicas"),
        "timeout" => {
            (after > 0 && (before == 0 || before > after), "idle connections are closed sooner")
        }
        "proto-max-bulk-len" => (before > after, "the largest values are refused"),
        _ => return None,
    };
    is_lost.then_some(effect)
}

fn lacks_events(old: &str, new: &str) -> bool {
    let [old, new] = [old, new].map(|letters| letters.replace('A', "g$lshzxetd"));
    // Without K or E, a server publishes no events.
    old.contains(['K', 'E']) && old.chars().any(|letter| !new.contains(letter))
}

fn about_policy(policies: [&str; 2], target: &Options) -> Option<&'static str> {
    // Only Larder has key groups.
    let groups = target.get(key_groups::OPTION).and_then(|it| KeyGroups::parse(it).ok());
    let has_evict = groups
        .as_ref()
        .is_some_and(|it| it.rules().iter().any(|rule| rule.effect == Effect::Evict));
    Some(match policies.map(|policy| policy.split('-').next().unwrap_or_default()) {
        ["allkeys", "volatile"] if has_evict => return None,
        ["allkeys", "volatile"] if groups.is_some() => {
            "cache entries without a TTL can fill the target. If you have such entries, name their database or prefix as in \
             `larder cluster key-group add ADDRESS cache db=1 evict`."
        }
        ["allkeys", "volatile"] | ["allkeys" | "volatile", "noeviction"] => {
            "a full target can refuse writes where the source evicted keys. Set a policy that evicts those keys before the switch."
        }
        ["volatile" | "noeviction", "allkeys"] => {
            "a full target can evict keys without a TTL, such as queues. If you have such keys, set a volatile policy before the switch."
        }
        _ => return None,
    })
}

fn about_groups(source: &Options, target: &Options) -> Option<String> {
    let groups = |options: &Options| {
        KeyGroups::parse(options.get(key_groups::OPTION).map_or("", String::as_str)).ok()
    };
    let (old, new) = (groups(source)?, groups(target)?);
    let is_lacked = |rule: &KeyRule<'_>| rule.effect != Effect::None && !new.rules().contains(rule);
    let is_lacking = target.contains_key(key_groups::OPTION) && old.rules().iter().any(is_lacked);
    is_lacking.then(|| {
        format!("The target lacks some of the source's key groups, '{old}'. Add them with `larder cluster key-group add` before the import.")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALKEY: &str = "maxmemory=0,maxmemory-policy=noeviction,notify-keyspace-events=,appendonly=no,appendfsync=everysec,\
        min-replicas-to-write=0,timeout=0,proto-max-bulk-len=536870912";
    const RECOMMENDED: &str =
        "maxmemory-policy=volatile-adaptive,appendonly=yes,key-groups=jobs prefix=bull: keep";

    /// Both sides have Valkey's defaults unless these lists say otherwise.
    fn advice(source: &str, target: &str) -> String {
        let options = |more: &str| -> Options {
            let pairs =
                VALKEY.split(',').chain(more.split(',')).filter_map(|it| it.split_once('='));
            pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
        };
        warnings(&options(source), &options(target)).join("\n")
    }

    #[test]
    fn a_target_that_is_as_good_gets_no_advice() {
        for (source, target) in [
            ("", RECOMMENDED),
            (
                "maxmemory-policy=volatile-lru,appendonly=yes,appendfsync=no,timeout=300",
                RECOMMENDED,
            ),
            ("appendfsync=always", "min-replicas-to-write=1,proto-max-bulk-len=999999999"),
            ("acl-filter-listings=no", "acl-filter-listings=yes"),
            ("notify-keyspace-events=Ex", "notify-keyspace-events=AKE"),
            (
                "maxmemory-policy=allkeys-lru",
                "maxmemory-policy=volatile-lru,key-groups=cache db=1 evict",
            ),
        ] {
            assert_eq!(advice(source, target), "", "{source} to {target}");
        }
    }

    #[test]
    fn what_an_application_would_notice_is_named() {
        for (source, target, phrase) in [
            ("maxmemory-policy=allkeys-lru", RECOMMENDED, "db=1 evict"),
            ("maxmemory-policy=volatile-lru", "", "can refuse writes"),
            ("", "maxmemory-policy=allkeys-lfu", "such as queues"),
            ("appendonly=yes", "", "lose more writes"),
            ("appendonly=yes,appendfsync=always", RECOMMENDED, "appendfsync is 'always'"),
            ("notify-keyspace-events=xE", RECOMMENDED, "miss keyspace events"),
            ("", "timeout=60", "closed sooner"),
            ("sentinel-names=shop", "sentinel-names=mymaster", "sentinel-names 'shop'"),
            ("key-groups=web prefix=sess: keep", RECOMMENDED, "key groups"),
        ] {
            let advice = advice(source, target);
            assert!(advice.contains(phrase) && !advice.contains('\n'), "{source}: {advice}");
        }
    }
}
