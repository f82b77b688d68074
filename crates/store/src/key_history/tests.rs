//! Seeded runs in imitated time, which compare the history with a model that forgets nothing.

use std::collections::HashMap;

use larder_base::rng::Rng;

use super::*;

const DB: DbIndex = DbIndex(0);
const START: i64 = 1_800_000_000_000;
const DEL: usize = 7;

fn history(maxmemory: usize) -> KeyHistory {
    let history = KeyHistory::default();
    history.configure(Some(maxmemory), Millis(START), false);
    history
}

/// The hash of the key with this number.
fn hash(key: u64) -> u64 {
    let mixed = (key ^ key >> 31).wrapping_add(1).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 29).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 32
}

fn client(number: u64) -> Client {
    Client::new(b"shop", format!("10.0.{}.{}", number / 256, number % 256).as_bytes(), b"checkout")
}

fn delete(history: &KeyHistory, key: u64, author: Author, now: Millis) {
    history.record_signed((DB, hash(key)), (Reason::Deleted, DEL), Signature::of(author), now);
}

/// Removes these keys as a large invalidation does.
fn invalidate(history: &KeyHistory, keys: std::ops::Range<u64>, now: Millis) {
    history.record_mass(DB, Reason::Invalidated, Author::default(), now);
    let signature = Signature { is_part_of_mass: true, ..Signature::default() };
    for key in keys {
        history.record_signed((DB, hash(key)), (Reason::Deleted, DEL), signature, now);
    }
}

fn ask(history: &KeyHistory, key: u64) -> Answer {
    history.ask(DB, hash(key), Slot::HOME)
}

#[test]
fn deletions_and_kept_keys_outlast_an_hour_of_evictions_and_a_large_invalidation() {
    const SESSIONS: u64 = 1 << 40;
    const PAGES: u64 = 2 << 40;
    const TAGGED: u64 = 3 << 40;
    let history = history(1 << 30);
    let time = |tenth: u64| Millis(START + 100 * tenth.cast_signed());
    for tenth in 1..=36_000 {
        let now = time(tenth);
        // Each DEL comes over a new connection, as from PHP.
        let port = u16::try_from(tenth).unwrap();
        delete(&history, tenth, history.author(client(tenth % 200), port, now), now);
        history.record(DB, hash(SESSIONS + tenth), Reason::Expired, true, now);
        for page in 500 * tenth..500 * (tenth + 1) {
            history.record(DB, hash(PAGES + page), Reason::Evicted, false, now);
        }
        history.review(now);
    }
    assert!(ask(&history, PAGES + 500 * 36_000).is_last);
    invalidate(&history, TAGGED..TAGGED + 300_000, time(36_001));
    assert!(history.memory() <= (1 << 30) / 500, "{}", history.memory());

    for tenth in (1..100).chain((100..=36_000).step_by(100)) {
        let (deleted, session) = (ask(&history, tenth), ask(&history, SESSIONS + tenth));
        let expected = Removal {
            time: time(tenth),
            reason: Reason::Deleted,
            command: Some(DEL),
            is_in_script: false,
            client: Some(client(tenth % 200)),
            port: u16::try_from(tenth).unwrap(),
        };
        assert_eq!(deleted.removal, Some(expected));
        assert_eq!(
            session.removal.map(|it| (it.reason, it.time)),
            Some((Reason::Expired, time(tenth)))
        );
        assert!(!deleted.is_last || tenth > 35_900, "the evictions since then are forgotten");
    }
    let tagged = ask(&history, TAGGED + 299_995);
    let causes: Vec<Reason> = tagged.mass_removals.iter().map(|it| it.reason).collect();
    assert_eq!((tagged.removal, causes), (None, vec![Reason::Invalidated]));
}

#[test]
fn an_invalidation_is_a_possible_cause_for_its_keys_and_few_others_or_else_a_gap() {
    for (count, others_max, overflows) in
        [(900, 1, false), (40_000, 30, false), (500_000, 40, true)]
    {
        let history = history(0);
        invalidate(&history, 0..count, Millis(START + 1));
        let is_possible = |key: &u64| !ask(&history, *key).mass_removals.is_empty();
        let has_gap = |key: &u64| ask(&history, *key).reach > Millis(START);
        assert!((0..count).step_by(97).all(|key| is_possible(&key) || has_gap(&key)));
        assert_eq!((0..count).step_by(97).any(|key| has_gap(&key)), overflows);
        assert!((count..count + 1000).filter(is_possible).count() <= others_max, "{count}");
    }
}

#[test]
fn an_answer_is_never_wrong() {
    let (history, mut rng) = (history(0), Rng::new(1));
    // The removals of each key: the step, the reason, and the client's number.
    let mut model: HashMap<u64, Vec<(i64, Reason, Option<u64>)>> = HashMap::default();
    let (mut last_flush, mut last_gain, mut outcomes) = (None, 0, [0; 3]);
    for step in 1..400_000 {
        // A few keys are removed again and again, and the rings forget the others.
        let key = if step % 2 == 0 { rng.below(300) } else { rng.below(100_000) };
        let now = Millis(START + step);
        let (reason, by) = match rng.below(20_000) {
            0 => {
                history.record_mass(DB, Reason::Flushed, Author::default(), now);
                last_flush = Some(step);
                continue;
            }
            1 => {
                history.serve(SlotSet::new(), now, true);
                history.serve(SlotSet::all(), now, true);
                last_gain = step;
                continue;
            }
            2..400 => {
                let answer = ask(&history, key);
                let all = model.get(&key).map_or(&[][..], Vec::as_slice);
                let newest = all.last().map_or(0, |it| it.0);
                let found = answer.removal.as_ref().map_or(0, |it| it.time.0 - START);
                if let Some(removal) = &answer.removal {
                    let (_, reason, by) = all.iter().find(|it| it.0 == found).unwrap();
                    assert_eq!(removal.reason, *reason);
                    assert!(removal.client.is_none() || removal.client == by.map(client));
                }
                assert!(!answer.is_last || (found == newest && found > last_gain));
                assert!(found == newest || START + newest <= answer.reach.0);
                assert_eq!(!answer.mass_removals.is_empty(), last_flush > Some(found));
                outcomes[usize::from(found > 0) + usize::from(answer.is_last)] += 1;
                continue;
            }
            // More clients than there are IDs.
            400..4000 => (Reason::Deleted, Some(rng.below(20_000))),
            4000..6000 => (Reason::Expired, None),
            _ => (Reason::Evicted, None),
        };
        match by {
            Some(number) => delete(&history, key, history.author(client(number), 1, now), now),
            None => history.record(DB, hash(key), reason, reason == Reason::Expired, now),
        }
        model.entry(key).or_default().push((step, reason, by));
    }
    assert!(outcomes.iter().all(|count| *count > 100), "{outcomes:?}");
    assert!(history.memory() <= BYTES_MIN, "{}", history.memory());
}

#[test]
fn a_thread_with_an_old_time_still_records_the_later_removal() {
    let history = history(0);
    history.record(DB, hash(1), Reason::Evicted, false, Millis(START + 5));
    delete(&history, 1, Author::default(), Millis(START + 4));
    assert_eq!(ask(&history, 1).removal.map(|it| it.reason), Some(Reason::Deleted));
    assert!(history.ask(DbIndex(1), hash(1), Slot::HOME).removal.is_none());
}

/// The shares in percent.
fn shares(counts: [u64; 5]) -> [f64; 5] {
    counts.map(|count| 100.0 * count as f64 / counts.iter().sum::<u64>() as f64)
}

#[test]
fn the_shares_of_the_causes_are_near_the_truth_also_with_invalidated_hot_keys() {
    const OLD_KEYS: u64 = 200_000;
    for seed in 1..=4 {
        let (history, mut rng, base) = (history(0), Rng::new(seed), seed << 40);
        let reason =
            |key: u64| if key.is_multiple_of(3) { Reason::Expired } else { Reason::Evicted };
        let remove = |key, now| history.record(DB, hash(base + key), reason(key), false, now);
        (0..OLD_KEYS).for_each(|key| remove(key, Millis(START)));
        let (mut truth, mut named) = ([0; 5], [0; 5]);
        for step in 0..100_000 {
            let now = Millis(START + 2 * step);
            history.review(now);
            history.named.read(0, now);
            let mut miss = |key: u64, cause: Cause| {
                history.count_miss(DB, hash(base + key), b"name", None);
                truth[cause as usize] += 1;
            };
            match rng.below(100) {
                // Many readers miss at once after each invalidation, and the first key takes a third of them.
                0..3 => {
                    let key = 2 * OLD_KEYS + rng.below(3) * rng.below(20);
                    delete(&history, base + key, Author::default(), now);
                    (0..20).for_each(|_| miss(key, Cause::Deleted));
                }
                // A key that is polled, and never written.
                3..13 => miss(3 * OLD_KEYS, Cause::NotSeen),
                13..40 => miss(4 * OLD_KEYS + step.cast_unsigned(), Cause::NotSeen),
                _ => {
                    let key = rng.below(OLD_KEYS);
                    miss(key, reason(key).cause());
                    remove(key, now);
                }
            }
        }
        let all = history.misses();
        for miss in history.named.read(usize::MAX, Millis(START + 200_000)) {
            named[miss.cause as usize] += miss.weight;
        }
        for counts in [all.totals(), history.recent_misses(&all).estimates(), named] {
            // Nothing proves that the polled key was never removed, so it may be unknown.
            let [expired, evicted, deleted, not_seen, unknown] = shares(counts);
            let found = [expired, evicted, deleted, not_seen + unknown];
            let is_near = |(found, truth): (f64, f64)| (found - truth).abs() < 5.0;
            let truth = shares(truth);
            assert!(
                found.into_iter().zip(truth).all(is_near) && unknown < 9.0,
                "{counts:?} {truth:?}"
            );
        }
    }
}

#[test]
fn misses_are_unknown_for_an_hour_after_a_failover_or_a_flush() {
    let history = history(0);
    let cause_at = |minutes: i64, db| {
        history.review(Millis(START + minutes * 60_000));
        history.reset_counts();
        history.count_miss(DbIndex(db), hash(minutes.cast_unsigned()), b"", None);
        Cause::ALL[history.misses().totals().iter().position(|count| *count == 1).unwrap()]
    };
    assert_eq!(cause_at(0, 0), Cause::NotSeen, "the server has begun without keys");
    history.begin(Millis(START), true);
    assert_eq!([cause_at(59, 0), cause_at(62, 0)], [Cause::Unknown, Cause::NotSeen]);
    history.record(DB, hash(63), Reason::Evicted, false, Millis(START + 62 * 60_000));
    history.record_mass(DB, Reason::Flushed, Author::default(), Millis(START + 62 * 60_000));
    assert_eq!([cause_at(63, 0), cause_at(63, 1)], [Cause::Unknown, Cause::NotSeen]);
}

#[test]
fn a_hot_key_that_is_deleted_after_a_flush_has_that_cause() {
    let (history, now) = (history(0), Millis(START));
    delete(&history, 1, Author::default(), now);
    history.record_mass(DB, Reason::Flushed, Author::default(), now);
    // These narrow the sample, so that it lacks both hot keys.
    (100..200_000).for_each(|key| history.record(DB, hash(key), Reason::Evicted, false, now));
    delete(&history, 2, Author::default(), now);
    for (key, cause) in [(1, Cause::Unknown), (2, Cause::Deleted)] {
        history.reset_counts();
        (0..1000).for_each(|_| history.count_miss(DB, hash(key), b"", None));
        assert!(history.misses().estimates()[cause as usize] > 950, "{cause:?}");
    }
}

#[test]
fn the_sample_widens_again_after_a_burst() {
    let history = history(0);
    (0..100_000)
        .for_each(|key| history.record(DB, hash(key), Reason::Evicted, false, Millis(START)));
    let unknown_of_ten = || {
        history.reset_counts();
        (0..10).for_each(|key| history.count_miss(DB, hash(u64::MAX - key), b"", None));
        history.misses().estimates()[Cause::Unknown as usize]
    };
    assert_eq!(unknown_of_ten(), 10, "these are too few samples");
    (0..3 * 360).for_each(|step| history.review(Millis(START + step * REVIEW_MS)));
    assert_eq!(unknown_of_ten(), 0);
}

#[test]
fn switching_off_frees_everything() {
    let history = history(0);
    let now = Millis(START);
    (0..1000).for_each(|key| delete(&history, key, history.author(client(key), 1, now), now));
    history.count_miss(DB, hash(1), b"", None);
    history.configure(None, now, true);
    assert_eq!((history.memory(), ask(&history, 999).removal), (0, None));
}
