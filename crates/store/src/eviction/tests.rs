//! The policies take the keys that they should, on a keyspace without a server.

use larder_base::hash::KeyHasher;
use larder_base::slot::Slot;

use super::*;
use crate::expendable::Expendable;
use crate::kept::Kept;
use crate::value::Hash;
use crate::view::Deadline;
use larder_base::key_rule::{Effect, KeyRule};

pub(super) struct Cache {
    pub keyspace: Keyspace,
    pub settings: Settings,
    pool: Pool,
    /// Victims of one round.
    pub batch: usize,
    rng: Rng,
    pub now: Millis,
}

impl Cache {
    pub fn new(policy: Policy, volatile_only: bool) -> Cache {
        let eviction = Eviction { policy, volatile_only, samples: 5 };
        let settings = Settings {
            eviction: Some(eviction),
            eviction_bits: eviction.bits(),
            ..Settings::default()
        };
        Cache {
            keyspace: Keyspace::new(KeyHasher::new(5, 6), 2),
            settings,
            pool: Pool::default(),
            batch: 1,
            rng: Rng::new(9),
            now: Millis(1_700_000_000_000),
        }
    }

    fn view(&self) -> crate::view::View<'_> {
        self.keyspace.view_all(&self.settings, DbIndex(0), self.now)
    }

    fn set(&mut self, key: &str, ttl_ms: Option<i64>) {
        let when = ttl_ms.map_or(Deadline::None, |ms| Deadline::At(Millis(self.now.0 + ms)));
        self.view().set_string(key.as_bytes(), b"v", when);
    }

    fn get(&mut self, key: &str) -> bool {
        self.view().read_string(key.as_bytes()).is_ok_and(|text| text.is_some())
    }

    fn keep(&mut self, rules: &[(&str, Option<u8>, bool)]) {
        let rules = rules.iter().map(|(prefix, db, keeps)| {
            KeyRule::new(prefix.as_bytes(), *db, if *keeps { Effect::Keep } else { Effect::None })
        });
        self.settings.kept = Kept::new(&rules.collect::<Vec<_>>(), false).map(Into::into);
    }

    /// Evicts one key and says which.
    pub fn evict(&mut self) -> Option<String> {
        let eviction = self.settings.eviction.expect("a policy");
        let (keyspace, settings, now) = (&self.keyspace, &self.settings, self.now);
        let choice = Choice {
            keyspace,
            settings,
            eviction,
            now,
            spares: None,
            is_urgent: false,
            excess_of: None,
        };
        for _ in 0..1000 {
            let victim = match self.pool.victim(&choice, self.batch, &mut self.rng) {
                Err(NoVictim::Unfinished) => continue,
                other => other.ok()?,
            };
            let mut view = keyspace.view_slots(settings, victim.db, &[victim.at.slot], now);
            if view.evict(&victim.key, None).is_some() {
                return Some(String::from_utf8_lossy(&victim.key).into_owned());
            }
        }
        None
    }

    /// Misses of a cache-aside reader with room for `room` keys.
    fn misses(&mut self, requests: &[u32], room: usize) -> f64 {
        let mut misses = 0usize;
        for (at, key) in requests.iter().enumerate() {
            if at % 10 == 0 {
                self.now.0 += 128;
            }
            let key = key.to_string();
            if self.get(&key) {
                continue;
            }
            misses += 1;
            self.set(&key, None);
            while self.keyspace.len(DbIndex(0)) > room {
                self.evict().expect("a victim");
            }
        }
        misses as f64 / requests.len() as f64
    }
}

/// Requests by Zipf's law, mixed with keys that come once.
fn requests(count: usize) -> Vec<u32> {
    let mut rng = Rng::new(3);
    (0..count)
        .map(|at| {
            if at % 4 == 0 {
                return 1_000_000 + u32::try_from(at).unwrap_or(0);
            }
            // About the harmonic law: each power of two is as likely as the others.
            let magnitude = rng.below(15);
            u32::try_from((1 << magnitude) + rng.below(1 << magnitude)).unwrap_or(0)
        })
        .collect()
}

#[test]
fn the_longest_unused_go_first() {
    let mut cache = Cache::new(Policy::LeastRecent, false);
    for key in 0..1000 {
        cache.set(&key.to_string(), None);
    }
    cache.now.0 += 60_000;
    for key in 500..1000 {
        cache.get(&key.to_string());
    }
    let evicted: Vec<String> = (0..200).filter_map(|_| cache.evict()).collect();
    let wrong = evicted.iter().filter(|key| key.parse().unwrap_or(0) >= 500).count();
    assert_eq!(evicted.len(), 200);
    assert!(wrong <= 12, "{wrong} of the recently used went");
}

#[test]
fn the_least_used_go_first() {
    let mut cache = Cache::new(Policy::LeastFrequent, false);
    for key in 0..400 {
        cache.set(&key.to_string(), None);
        for _ in 0..if key < 200 { 60 } else { 0 } {
            cache.get(&key.to_string());
        }
    }
    let evicted: Vec<String> = (0..100).filter_map(|_| cache.evict()).collect();
    let wrong = evicted.iter().filter(|key| key.parse().unwrap_or(0) < 200).count();
    assert!(wrong <= 6, "{wrong} of the often used went");
}

/// Workers read the time apart, and the system's clock may be set back by hours.
#[test]
fn a_use_that_another_clock_dates_ahead_was_just_now() {
    [60_000, 23 * 3_600_000].into_iter().for_each(check_use_ahead);
}

fn check_use_ahead(ahead_ms: i64) {
    let cache = Cache::new(Policy::LeastRecent, false);
    let behind = cache.keyspace.moment(cache.now);
    let ahead = Moment { now: Millis(cache.now.0 + ahead_ms), ..behind };
    for (meaning, unit) in [(EvictionBits::LastAccess, 128), (EvictionBits::Frequency, 60_000)] {
        let bits = meaning.fresh(ahead);
        assert_eq!(meaning.idle_ms(bits, behind), 0, "{meaning:?}");
        let later = Moment { now: Millis(ahead.now.0 + 86_400_000), ..behind };
        assert!(meaning.idle_ms(bits, later).abs_diff(86_400_000) <= unit, "{meaning:?}");
    }
    let hot = bits::frequency(ahead.now, 200);
    assert_eq!(bits::decayed(hot, behind.now, &cache.settings), 200);
}

#[test]
fn uses_at_one_moment_count_as_others_do() {
    let mut cache = Cache::new(Policy::LeastFrequent, false);
    cache.set("k", None);
    for _ in 0..1000 {
        cache.get("k");
    }
    let counter = cache.view().record(b"k").expect("it is there").eviction_bits() & 0xff;
    // Redis says 18 on average.
    assert!((14..24).contains(&counter), "{counter}");
}

#[test]
fn volatile_policies_take_keys_with_a_deadline_only() {
    for policy in [Policy::LeastRecent, Policy::Random, Policy::NextToExpire, Policy::Adaptive] {
        let mut cache = Cache::new(policy, true);
        for key in 0..3000 {
            cache.set(&key.to_string(), (key % 300 == 7).then_some(100_000 + key));
        }
        let mut evicted: Vec<i64> =
            std::iter::from_fn(|| cache.evict()).map(|key| key.parse().unwrap_or(0)).collect();
        if policy == Policy::NextToExpire {
            // Sampled, so about in order: the first half holds most of the earliest.
            let early = evicted.iter().take(5).filter(|key| **key < 1500).count();
            assert!(early >= 3, "{evicted:?}");
        }
        evicted.sort_unstable();
        let wanted: Vec<i64> = (0..3000).filter(|key| key % 300 == 7).collect();
        assert_eq!(evicted, wanted, "{policy:?}");
    }
}

#[test]
fn a_key_that_lost_its_deadline_stays() {
    let mut cache = Cache::new(Policy::LeastRecent, true);
    for key in 0..20 {
        cache.set(&key.to_string(), Some(100_000));
    }
    // The others that were looked at are remembered.
    let first = cache.evict().expect("a victim");
    for key in (0..20).map(|key| key.to_string()).filter(|key| *key != first) {
        cache.view().set_deadline(key.as_bytes(), None);
    }
    assert_eq!(cache.evict(), None);
    assert_eq!(cache.keyspace.len(DbIndex(0)), 19);
}

#[test]
fn another_policy_begins_with_no_candidates() {
    let mut cache = Cache::new(Policy::NextToExpire, true);
    for key in 0..20 {
        cache.set(&key.to_string(), Some(100_000));
    }
    cache.evict().expect("a victim");
    let eviction = Eviction { policy: Policy::LeastRecent, volatile_only: false, samples: 5 };
    cache.settings.eviction = Some(eviction);
    cache.evict().expect("a victim");
    // No key was idle, where the deadlines' scores were near 2^64.
    assert!(cache.pool.candidates.iter().all(|victim| victim.score == 0));
}

#[test]
fn a_rare_key_with_a_deadline_is_found_among_hashes_whose_fields_have_some() {
    let mut cache = Cache::new(Policy::LeastRecent, true);
    let (now, limits) = (cache.now, cache.settings.thresholds);
    for number in 0..3000 {
        let (mut view, key) = (cache.view(), format!("{{tag}}{number}"));
        let mut hash = view.write_or_create::<Hash>(key.as_bytes()).expect("a hash");
        hash.set(b"field", b"v", now, &limits);
        hash.set_deadline(b"field", Some(Millis(now.0 + 100_000)), now, &limits);
        view.note_members(key.as_bytes());
    }
    for key in ["{tag}one", "{tag}two"] {
        cache.set(key, Some(100_000));
    }
    let mut evicted: Vec<String> = std::iter::from_fn(|| cache.evict()).collect();
    evicted.sort_unstable();
    assert_eq!(evicted, ["{tag}one", "{tag}two"]);
}

#[test]
fn a_slot_that_a_hash_tag_swells_loses_keys_as_others_do() {
    let mut cache = Cache::new(Policy::Random, false);
    for key in 0..2000 {
        cache.set(&format!("{{tag}}{key}"), None);
        if key % 20 == 0 {
            cache.set(&format!("alone{key}"), None);
        }
    }
    let evicted: Vec<String> = (0..500).filter_map(|_| cache.evict()).collect();
    let alone = evicted.iter().filter(|key| key.starts_with("alone")).count();
    // Their share is 5 %; by slots alone it would be nearly all.
    assert!(alone < 100, "{alone} of 100 single keys went, {} of the tag", 500 - alone);
}

#[test]
fn a_victim_is_found_among_many_hash_tags() {
    let mut cache = Cache::new(Policy::Random, false);
    for tag in 0..1000 {
        for key in 0..30 {
            cache.set(&format!("{{{tag}}}{key}"), None);
        }
    }
    assert_eq!((0..1000).filter_map(|_| cache.evict()).count(), 1000);
}

#[test]
fn nothing_to_take_is_said() {
    let mut cache = Cache::new(Policy::LeastRecent, true);
    cache.set("a", None);
    assert_eq!(cache.evict(), None);
    assert_eq!(Cache::new(Policy::Adaptive, false).evict(), None);
}

#[test]
fn adaptive_misses_less_than_lru_where_many_keys_come_once() {
    let requests = requests(60_000);
    let lru = Cache::new(Policy::LeastRecent, false).misses(&requests, 1000);
    let adaptive = Cache::new(Policy::Adaptive, false).misses(&requests, 1000);
    assert!(adaptive < lru - 0.03, "adaptive {adaptive:.3}, lru {lru:.3}");
}

#[test]
fn no_policy_takes_keys_of_hidden_slots() {
    use Policy::{Adaptive, LeastFrequent, LeastRecent, NextToExpire, Random};
    for policy in [Random, LeastRecent, LeastFrequent, NextToExpire, Adaptive] {
        for volatile_only in [false, true] {
            let mut cache = Cache::new(policy, volatile_only);
            (0..100).for_each(|number| cache.set(&format!("{{arriving}}{number}"), Some(1000)));
            cache.set("own", Some(9000));
            let hidden = [Slot::of_key(b"arriving")].into_iter().collect();
            cache.keyspace.hide(&hidden);
            assert_eq!(cache.evict().as_deref(), Some("own"), "{policy:?}");
            assert_eq!(cache.evict(), None, "{policy:?}");
        }
    }
}

#[test]
fn rounds_of_many_victims_miss_no_more_than_single_ones() {
    let requests = requests(60_000);
    for policy in [Policy::LeastRecent, Policy::LeastFrequent, Policy::Adaptive] {
        let [single, batched] = [1, 64]
            .map(|batch| Cache { batch, ..Cache::new(policy, false) }.misses(&requests, 2000));
        assert!(batched < single + 0.005, "{policy:?}: {batched:.4} against {single:.4}");
    }
}

#[test]
fn a_victim_that_is_used_before_its_turn_stays() {
    let mut cache = Cache { batch: 64, ..Cache::new(Policy::LeastRecent, false) };
    (0..1000).for_each(|key| cache.set(&key.to_string(), None));
    cache.now.0 += 60_000;
    cache.evict().expect("a victim");
    assert!(cache.pool.chosen > 30);
    for key in 0..500 {
        cache.get(&key.to_string());
    }
    let evicted: Vec<String> = (0..50).filter_map(|_| cache.evict()).collect();
    assert_eq!(evicted.len(), 50);
    assert!(evicted.iter().all(|key| key.parse().unwrap_or(0) >= 500), "{evicted:?}");
}

#[test]
fn slots_of_different_sizes_lose_keys_in_proportion() {
    let mut cache = Cache { batch: 16, ..Cache::new(Policy::Random, false) };
    for tag in 0..200 {
        (0..40).for_each(|key| cache.set(&format!("{{small{tag}}}{key}"), None));
        (0..160).for_each(|key| cache.set(&format!("{{large{tag}}}{key}"), None));
    }
    let evicted: Vec<String> = (0..8000).filter_map(|_| cache.evict()).collect();
    let small = evicted.iter().filter(|key| key.starts_with("{small")).count();
    assert!((1300..1900).contains(&small), "{small} of 8000, where a fifth is due");
}

#[test]
fn a_locked_slot_is_passed_over_and_reported() {
    for policy in [Policy::LeastRecent, Policy::Adaptive] {
        let mut cache = Cache::new(policy, false);
        (0..100).for_each(|number| cache.set(&format!("{{held}}{number}"), None));
        let Cache { keyspace, settings, pool, rng, now, .. } = &mut cache;
        let eviction = settings.eviction.expect("a policy");
        let choice = Choice {
            keyspace,
            settings,
            eviction,
            now: *now,
            spares: None,
            is_urgent: false,
            excess_of: None,
        };
        let _held = keyspace.view_slots(settings, DbIndex(0), &[Slot::of_key(b"held").get()], *now);
        assert!(matches!(pool.victim(&choice, 8, rng), Err(NoVictim::Held(..))));
        let choice = Choice { is_urgent: true, ..choice };
        assert_eq!(pool.victim(&choice, 8, rng).err(), Some(NoVictim::Skipped));
        keyspace.view_all(settings, DbIndex(0), *now).set_string(b"free", b"v", Deadline::None);
        assert_eq!(pool.victim(&choice, 8, rng).expect("a victim").key.as_slice(), b"free");
    }
}

#[test]
fn cold_keys_under_hash_tags_go_before_hot_keys_without() {
    for policy in [Policy::LeastRecent, Policy::LeastFrequent, Policy::Adaptive] {
        for (tags, batch) in [(1, 1), (1, 32), (60, 1), (400, 4)] {
            let mut cache = Cache { batch, ..Cache::new(policy, false) };
            (0..9000).for_each(|key| cache.set(&format!("{{{}}}{key}", key % tags), None));
            cache.now.0 += 600_000;
            (0..3000).for_each(|key| cache.set(&format!("hot{key}"), None));
            let lost = (0..2000).filter(|_| cache.evict().unwrap().starts_with("hot")).count();
            assert!(lost <= 5, "{policy:?} with {tags} tags lost {lost}");
        }
    }
}

/// The delay is longer than the floor protects, so the policy must learn it. Keys get their TTL in a second step.
/// Keys that were just read are protected too, so not all fit: LRU misses two thirds, and the initial guess nearly all.
#[test]
fn adaptive_learns_that_keys_are_read_once_after_a_delay() {
    let (mut cache, mut missed) = (Cache::new(Policy::Adaptive, true), 0);
    for key in 100_000..130_000 {
        cache.set(&key.to_string(), None);
        cache.view().set_deadline(key.to_string().as_bytes(), Some(Millis(cache.now.0 + 9000)));
        missed += usize::from(!cache.get(&(key - 1100).to_string()) && key >= 120_000);
        if key >= 102_000 {
            cache.evict().expect("a victim");
        }
    }
    assert!(missed < 5000, "{missed} of 10,000");
}

#[test]
fn no_policy_takes_kept_keys_and_each_finds_the_rare_others() {
    use Policy::{Adaptive, LeastFrequent, LeastRecent, NextToExpire, Random};
    for policy in [Random, LeastRecent, LeastFrequent, NextToExpire, Adaptive] {
        let mut cache = Cache::new(policy, policy == NextToExpire);
        cache.keep(&[("", Some(0), true), ("page:", None, false), ("page:home", None, true)]);
        (0..10_000).for_each(|key| cache.set(&format!("job:{key}"), Some(1000)));
        (0..10_000).for_each(|key| cache.set(&format!("{{queue}}{key}"), Some(1000)));
        for key in ["page:1", "page:home", "page:{queue}"] {
            cache.set(key, Some(9000));
        }
        let mut evicted: Vec<String> = std::iter::from_fn(|| cache.evict()).collect();
        evicted.sort_unstable();
        assert_eq!(evicted, ["page:1", "page:{queue}"], "{policy:?}");
        cache.set("page:2", Some(9000));
        assert_eq!(cache.evict().as_deref(), Some("page:2"), "{policy:?}");
    }
}

#[test]
fn a_new_rule_saves_the_victims_that_were_chosen_before() {
    let mut cache = Cache { batch: 16, ..Cache::new(Policy::Adaptive, false) };
    (0..200).for_each(|key| cache.set(&key.to_string(), None));
    cache.keep(&[("", Some(1), true)]);
    cache.evict().expect("a victim");
    cache.keep(&[("", Some(0), true)]);
    assert_eq!(cache.evict(), None);
    assert_eq!(cache.keyspace.len(DbIndex(0)), 199);
}

#[test]
fn volatile_policies_take_the_expendable_strings_and_no_other_key_without_a_deadline() {
    use Policy::{Adaptive, LeastFrequent, LeastRecent, NextToExpire, Random};
    for policy in [Random, LeastRecent, LeastFrequent, NextToExpire, Adaptive] {
        let mut cache = Cache::new(policy, true);
        cache.keep(&[("page:home", None, true)]);
        (0..5000).for_each(|key| cache.set(&format!("job:{key}"), None));
        for key in ["page:1", "page:2", "page:home", "page:own:1"] {
            cache.set(key, None);
        }
        let mut view = cache.view();
        let mut hash = view.write_or_create::<Hash>(b"page:hash").expect("a hash");
        hash.set(b"field", b"v", cache.now, &cache.settings.thresholds);
        drop(view);
        assert_eq!(cache.evict(), None, "{policy:?}");

        let rules = [
            KeyRule::new(b"page:", Some(0), Effect::Evict),
            KeyRule::new(b"page:own:", None, Effect::None),
        ];
        cache.settings.expendable = Expendable::new(&rules, false).map(Into::into);
        cache.set("other", Some(9000));
        let mut evicted: Vec<String> = std::iter::from_fn(|| cache.evict()).collect();
        evicted.sort_unstable();
        assert_eq!(evicted, ["other", "page:1", "page:2"], "{policy:?}");
        cache.set("job:1", Some(9000));
        assert_eq!(cache.evict().as_deref(), Some("job:1"), "{policy:?}");
    }
}

#[test]
fn a_sample_finds_the_excess_of_a_group_and_tells_whether_any_key_is_kept() {
    let mut cache = Cache::new(Policy::Adaptive, true);
    let rules: std::sync::Arc<Kept> = Kept::new(&[], true).unwrap().into();
    cache.settings.kept = Some(std::sync::Arc::clone(&rules));
    let shares = shares::Shares::default();
    let mut excess_after_adding = |prefix: &str, room| {
        (0..10_000).for_each(|number| cache.set(&format!("{prefix}{number}"), Some(3_600_000)));
        cache.now = cache.now.saturating_add(2000);
        let choice = Choice {
            keyspace: &cache.keyspace,
            settings: &cache.settings,
            eviction: cache.settings.eviction.unwrap(),
            now: cache.now,
            spares: None,
            is_urgent: false,
            excess_of: None,
        };
        let excess = shares.excess(&choice, room, &mut cache.rng);
        (excess.is_some(), shares.may_have_gained_keys(&rules))
    };
    assert_eq!(excess_after_adding("page:", 100_000), (false, false));
    assert_eq!(excess_after_adding("sess:", 100_000_000), (false, true));
    assert_eq!(excess_after_adding("sess:", 100_000), (true, true));
    shares.begin_census();
    assert!(!shares.may_have_gained_keys(&rules));
}
