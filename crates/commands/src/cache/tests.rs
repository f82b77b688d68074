//! The CACHE commands on a keyspace with a clock that is moved by hand.

use super::*;
use crate::testing::CommandHarness;

const HIT: &str = "*3 $3 hit $1 v $-1";
const BUSY: &str = "*3 $4 busy $-1 $-1";

/// Runs a CACHE.GET that must have this state and a token.
fn token_of(harness: &mut CommandHarness, request: &str, state: &str) -> String {
    // The harness seeds each command alike, so tokens differ by their time.
    harness.now.0 += 1;
    let reply = harness.run(request);
    let words: Vec<&str> = reply.split(' ').collect();
    assert_eq!((words[2], words[words.len() - 2]), (state, "$32"), "{reply}");
    words[words.len() - 1].to_owned()
}

fn put(harness: &mut CommandHarness, head: Head) {
    assert_eq!(harness.raw(&[b"SET", b"k", &head.with_body(b"v")]), b"+OK\r\n");
}

#[test]
fn one_caller_loads_and_the_others_get_its_value() {
    let mut harness = CommandHarness::new();
    let token = token_of(&mut harness, "CACHE.GET k LEASE 500", "miss");
    assert!(harness.effects.starts_with("SET k L"), "{}", harness.effects);
    harness.script(&[
        ("PTTL k", ":500"),
        ("CACHE.GET k", BUSY),
        ("CACHE.GET k WAIT 100", "(waits)"),
        (&format!("CACHE.SET k v TTL 1000 TOKEN {token}"), ":1"),
        ("CACHE.GET k WAIT 100", HIT),
        ("PTTL k", ":1000"),
        (&format!("CACHE.SET k w TTL 1000 TOKEN {token}"), ":0"),
        ("CACHE.GET k", HIT),
    ]);
    assert_eq!(harness.effects, "");
}

#[test]
fn whatever_ends_the_lease_refuses_the_loaded_value() {
    for ending in ["DEL k", "CACHE.SET k v TTL 9000", "PEXPIRE k 0", "time", "release"] {
        for is_refresh in [false, true] {
            let mut harness = CommandHarness::new();
            if is_refresh {
                harness.run("CACHE.SET k v TTL 1 STALE 9000");
            }
            let state = if is_refresh { "stale" } else { "miss" };
            let token = token_of(&mut harness, "CACHE.GET k LEASE 500", state);
            match ending {
                "time" => harness.now.0 += 500,
                "release" => assert_eq!(harness.run(&format!("CACHE.RELEASE k {token}")), ":1"),
                command => drop(harness.run(command)),
            }
            for _ in 0..2 {
                let set = format!("CACHE.SET k old TTL 1000 TOKEN {token}");
                harness.script(&[(&set, ":0"), (&format!("CACHE.RELEASE k {token}"), ":0")]);
                assert_eq!(harness.effects, "");
                // Nor does the next caller's lease revive it.
                harness.now.0 += 1;
                assert!(!harness.run("CACHE.GET k").contains("old"), "{ending}");
            }
        }
    }
}

#[test]
fn a_stale_value_is_served_through_a_failed_load_until_its_end() {
    let mut harness = CommandHarness::new();
    harness.script(&[("CACHE.SET k v TTL 100 STALE 400", ":1"), ("PTTL k", ":500")]);
    harness.now.0 += 99;
    assert_eq!(harness.run("CACHE.GET k"), HIT);
    let token = token_of(&mut harness, "CACHE.GET k", "stale");
    assert!(harness.effects.starts_with("SETRANGE k 4 "), "{}", harness.effects);
    harness.script(&[
        ("CACHE.GET k WAIT 100", "*3 $5 stale $1 v $-1"),
        (&format!("CACHE.RELEASE k {token}"), ":1"),
    ]);
    token_of(&mut harness, "CACHE.GET k LEASE 1000", "stale");
    // The lease keeps the key alive, but not the value.
    harness.now.0 += 399;
    assert_eq!(harness.run("CACHE.GET k"), BUSY);
    harness.now.0 += 601;
    token_of(&mut harness, "CACHE.GET k", "miss");
}

#[test]
fn absence_is_remembered() {
    let mut harness = CommandHarness::new();
    harness.script(&[
        ("CACHE.SET k ignored ABSENT TTL 100 STALE 100", ":1"),
        ("CACHE.GET k", "*3 $6 absent $-1 $-1"),
    ]);
    harness.now.0 += 100;
    token_of(&mut harness, "CACHE.GET k", "absent");
}

#[test]
fn a_slow_load_is_repeated_early_but_not_before_the_last_quarter() {
    let mut harness = CommandHarness::new();
    let token = token_of(&mut harness, "CACHE.GET k", "miss");
    harness.now.0 += 200;
    harness.run(&format!("CACHE.SET k v TTL 4000 TOKEN {token}"));
    let entry = harness.raw(&[b"GET", b"k"]);
    let head = Head::read(&entry[5..]).unwrap();
    assert_eq!(head.load_ms, 200);
    let mut rng = Rng::new(1);
    let mut refreshes = |left: u64| {
        (0..10_000).filter(|_| head.wants_refresh(head.fresh_until - left, &mut rng)).count()
    };
    assert_eq!((refreshes(1001), refreshes(0)), (0, 10_000));
    // e^-5 and e^-1 of the callers.
    assert!((30..110).contains(&refreshes(1000)));
    assert!((3500..3900).contains(&refreshes(200)));
    harness.now.0 += 3998;
    token_of(&mut harness, "CACHE.GET k", "hit");
    assert_eq!(harness.run("CACHE.GET k"), HIT);
}

#[test]
fn jitter_shortens_the_ttl_by_up_to_its_share() {
    let mut harness = CommandHarness::new();
    harness.run("CACHE.SET k v TTL 100000 JITTER 10");
    let ttl: u64 = harness.run("PTTL k")[1..].parse().unwrap();
    assert!((90_000..100_000).contains(&ttl), "{ttl}");
}

#[test]
fn a_tombstone_is_a_miss_and_keeps_its_version() {
    let mut harness = CommandHarness::new();
    put(&mut harness, Head { kind: TOMBSTONE, version: 7, until: NEVER, ..Head::default() });
    let token = token_of(&mut harness, "CACHE.GET k", "miss");
    harness.script(&[(&format!("CACHE.SET k v TTL 10 TOKEN {token}"), ":1")]);
    assert_eq!(Head::read(&harness.raw(&[b"GET", b"k"])[5..]).unwrap().version, 7);
}

#[test]
fn what_the_server_cannot_check_is_never_served() {
    let fresh = Head { fresh_until: NEVER, until: NEVER, ..Head::default() };
    for (head, error) in [
        (Head { tags: 1, ..fresh }, TAGGED),
        (Head { kind: CHUNKED, ..fresh }, IN_CHUNKS),
        (Head { kind: 9, ..fresh }, UNREADABLE),
        (Head { packing: 2, ..fresh }, UNREADABLE),
    ] {
        let mut harness = CommandHarness::new();
        put(&mut harness, head);
        let expected = [b"-", error.as_bytes(), b"\r\n"].concat();
        assert_eq!(harness.raw(&[b"CACHE.GET", b"k"]), expected);
        let (mut out, entry) = (Vec::new(), head.with_body(b"v"));
        let mut reply = Reply::new(&mut out, harness.version);
        let args = Args::new(&[b"CACHE.GET", b"k"]);
        let place = Place { keyspace: &harness.keyspace, db: larder_store::DbIndex(0), slot: 0 };
        assert!(!answer_hit(
            &mut reply,
            args,
            Text::Bytes(&entry),
            place,
            harness.now,
            Reply::bulk
        ));
        assert_eq!(out, b"");
    }
}

#[test]
fn bad_input_is_refused_and_changes_nothing() {
    let mut harness = CommandHarness::new();
    harness.script(&[("SET text 12", "+OK"), ("SADD set a", ":1")]);
    for (request, error) in [
        ("CACHE.GET text", "-ERR the key holds a plain string"),
        ("CACHE.SET text v TTL 1", "-ERR the key holds a plain string"),
        ("CACHE.RELEASE text 1", "-ERR the key holds a plain string"),
        ("CACHE.GET set", "-WRONGTYPE"),
        ("CACHE.SET set v TTL 1", "-WRONGTYPE"),
        ("CACHE.RELEASE set 1", "-WRONGTYPE"),
        ("CACHE.GET k LEASE", "-ERR syntax error"),
        ("CACHE.GET k TTL 1", "-ERR syntax error"),
        ("CACHE.GET k DETAILS", "-ERR syntax error"),
        ("CACHE.GET k DETAILS ZSTD", "-ERR DETAILS must be PLAIN or LZ4"),
        ("CACHE.GET k LEASE -1", "-ERR LEASE must be an integer from 0 to 3600000"),
        ("CACHE.GET k WAIT -1", "-ERR WAIT must be"),
        ("CACHE.SET k v", "-ERR CACHE.SET needs the option TTL"),
        ("CACHE.SET k v TTL 18446744073709551615", "-ERR TTL must be"),
        ("CACHE.SET k v TTL 1 JITTER 101", "-ERR JITTER must be"),
        ("CACHE.SET k v TTL 1 TOKEN", "-ERR syntax error"),
        ("CACHE.SET k v TTL 1 TOKEN None", "-ERR invalid token"),
        ("CACHE.SET k v TTL 1 TOKEN 0", ":0"),
        ("CACHE.RELEASE k ", "-ERR invalid token"),
    ] {
        let reply = harness.run(request);
        assert!(reply.starts_with(error), "{request}: {reply}");
        assert_eq!(harness.effects, "");
    }
    harness.script(&[("EXISTS k", ":0"), ("GET text", "$2 12")]);
}

#[test]
fn only_a_running_lease_is_extended_and_none_is_shortened() {
    let mut harness = CommandHarness::new();
    let token = token_of(&mut harness, "CACHE.GET k LEASE 500", "miss");
    let extend = |ms: u32| format!("CACHE.EXTEND k {token} {ms}");
    harness.script(&[(&extend(900), ":1"), (&extend(1), ":1"), ("PTTL k", ":900")]);
    harness.now.0 += 899;
    harness.script(&[("CACHE.GET k", BUSY), ("CACHE.EXTEND k 1 900", ":0")]);
    harness.now.0 += 1;
    harness.script(&[(&extend(900), ":0")]);
}

#[test]
fn a_read_without_a_lease_changes_nothing() {
    const MISS: &str = "*3 $4 miss $-1 $-1";
    let mut harness = CommandHarness::new();
    harness.script(&[("CACHE.GET k LEASE 0", MISS), ("EXISTS k", ":0")]);
    token_of(&mut harness, "CACHE.GET k", "miss");
    harness.script(&[("CACHE.GET k LEASE 0 WAIT 9", MISS), ("CACHE.SET k v TTL 1 STALE 9", ":1")]);
    harness.now.0 += 1;
    harness.script(&[("CACHE.GET k LEASE 0", "*3 $5 stale $1 v $-1")]);
    assert_eq!(harness.effects, "");
}

#[test]
fn the_details_end_with_the_tags_on_request() {
    let mut harness = CommandHarness::new();
    harness.script(&[
        ("CACHE.SET k v TTL 1000", ":1"),
        ("CACHE.GET k DETAILS PLAIN WITHTAGS", "*3 $3 hit *4 :1000 $5 plain $1 v *0 $-1"),
        ("CACHE.GET k WITHTAGS", "*3 $3 hit *4 :1000 $5 plain $1 v *0 $-1"),
    ]);
}

fn reserve(harness: &mut CommandHarness) -> String {
    harness.now.0 += 1;
    harness.run("CACHE.RESERVE k 9000").strip_prefix("$32 ").unwrap().to_owned()
}

/// Every order in which three writers can take their three steps, each as the writers' numbers.
fn orders(left: [u8; 3]) -> Vec<Vec<usize>> {
    let rests = (0..3).filter(|&writer| left[writer] > 0).flat_map(|writer| {
        let mut left = left;
        left[writer] -= 1;
        orders(left).into_iter().map(move |rest| [vec![writer], rest].concat())
    });
    if left == [0; 3] { vec![Vec::new()] } else { rests.collect() }
}

#[test]
fn no_order_of_writers_leaves_a_value_older_than_a_finished_write() {
    let mut harness = CommandHarness::new();
    let mut hits = [0; 4];
    for (versioned, order) in
        (0..4).flat_map(|it| orders([3; 3]).into_iter().map(move |order| (it, order)))
    {
        harness.run("DEL k");
        let (mut tokens, mut rows) = ([const { String::new() }; 3], [0; 3]);
        let (mut committed, mut finished, mut cached) = (0, 0, None);
        for &writer in &order {
            if tokens[writer].is_empty() {
                tokens[writer] = reserve(&mut harness);
            } else if rows[writer] == 0 {
                committed += 1;
                rows[writer] = committed;
            } else {
                let (row, token) = (rows[writer], &tokens[writer]);
                let version =
                    if writer < versioned { format!(" VERSION {row}") } else { String::new() };
                harness.run(&format!("CACHE.SET k {row} TTL 9000 TOKEN {token}{version}"));
                finished = finished.max(row);
            }
            cached =
                harness.run("CACHE.PEEK k").split(' ').nth(4).and_then(|it| it.parse::<u32>().ok());
            assert!(cached.is_none_or(|row| row >= finished), "{versioned} {order:?}");
        }
        hits[versioned] += usize::from(cached.is_some());
    }
    assert!(0 < hits[0] && hits[0] < hits[3], "{hits:?}");
}

#[test]
fn no_load_stores_during_a_reservation() {
    let mut harness = CommandHarness::new();
    let load = token_of(&mut harness, "CACHE.GET k", "miss");
    let token = reserve(&mut harness);
    assert!(harness.run("CACHE.GET k SHARE 0").starts_with("*5 $4 busy $-1 $-1 "));
    harness.script(&[
        (&format!("CACHE.SET k old TTL 1000 TOKEN {load}"), ":0"),
        ("CACHE.GET k FORCE", BUSY),
        (&format!("CACHE.SET k v TTL 1000 TOKEN {token}"), ":1"),
        ("CACHE.PEEK k", HIT),
        ("CACHE.SET k w TTL 1000 VERSION 1", "-ERR VERSION needs the TOKEN of CACHE.RESERVE"),
        ("CACHE.PEEK k LEASE 5", "-ERR syntax error"),
    ]);
}

#[test]
fn a_forced_refresh_ends_other_loads_and_keeps_the_value_in_service() {
    let mut harness = CommandHarness::new();
    let first = token_of(&mut harness, "CACHE.GET k", "miss");
    let second = token_of(&mut harness, "CACHE.GET k FORCE", "miss");
    harness.script(&[
        (&format!("CACHE.SET k old TTL 1000 TOKEN {first}"), ":0"),
        (&format!("CACHE.SET k v TTL 1000 TOKEN {second}"), ":1"),
    ]);
    let third = token_of(&mut harness, "CACHE.GET k FORCE", "hit");
    harness
        .script(&[("CACHE.GET k", HIT), (&format!("CACHE.SET k w TTL 1000 TOKEN {third}"), ":1")]);
}

#[test]
fn a_batch_answers_each_key_by_itself() {
    let mut harness = CommandHarness::new();
    for setup in ["CACHE.SET hit v TTL 9000", "CACHE.SET none v TTL 9000 ABSENT", "SET plain v"] {
        harness.run(setup);
    }
    let reply = harness.run("CACHE.MGET 5 hit none plain k k LEASE 500");
    let (start, rest) = reply.split_once(" *3 $4 miss $-1 $32 ").unwrap();
    assert!(start.starts_with("*5 $1 v *3 $6 absent $-1 $-1 -ERR the key holds a"), "{reply}");
    let (token, second) = rest.split_once(' ').unwrap();
    assert_eq!(second, BUSY);
    assert!(harness.effects.starts_with("SET k L"), "{}", harness.effects);
    let store = format!("CACHE.MSET 3 hit {token} old k {token} v other wrong v TTL 1000");
    assert!(harness.run(&store).starts_with("*3 :0 :1 -ERR invalid token"));
    let reservation = reserve(&mut harness);
    harness.script(&[
        ("CACHE.MGET 1 hit DETAILS PLAIN", "*1 *3 $3 hit *3 :8999 $5 plain $1 v $-1"),
        (
            &format!("CACHE.MSET 1 k {reservation} v TTL 1000"),
            "*1 -ERR the token of CACHE.RESERVE needs CACHE.SET",
        ),
        ("CACHE.MGET 0 k", "-ERR numkeys should be greater than 0"),
        ("CACHE.MGET 2 k", "-ERR syntax error"),
        ("CACHE.MGET 1 k WAIT 5", "-ERR syntax error"),
        ("CACHE.MSET 2 k 1 v TTL 1000", "-ERR syntax error"),
    ]);
}

/// Loads the key `k`, and returns the reply to its store.
fn load(harness: &mut CommandHarness, options: &str) -> String {
    harness.run("DEL k");
    let token = token_of(harness, "CACHE.GET k", "miss");
    harness.run(&format!("CACHE.SET k v TTL 60000 STALE 9000 TOKEN {token} {options}"))
}

fn invalidate(harness: &CommandHarness, name: &str) {
    harness.keyspace.tags().invalidate(larder_store::DbIndex(0), &[name.as_bytes()], harness.now);
}

#[test]
fn age_refuses_and_holdoff_shortens_after_an_invalidation_of_the_key_or_a_tag() {
    for name in ["k", "t"] {
        let mut harness = CommandHarness::new();
        harness.keyspace.tags().tick(Millis(1));
        invalidate(&harness, name);
        harness.now.0 += 99;
        assert_eq!(load(&mut harness, "HOLDOFF 500 TAGS 1 t"), ":1");
        assert_eq!(harness.run("PTTL k"), ":400");
        assert_eq!(load(&mut harness, "AGE 101 TAGS 1 t"), ":0");
        assert_eq!(harness.run("EXISTS k"), ":0");
        assert_eq!(load(&mut harness, "AGE 101 HOLDOFF 102 TAGS 1 t"), ":1");
        assert_eq!(harness.run("PTTL k"), ":69000");
    }
}

#[test]
fn the_start_of_a_load_decides_whether_it_is_held_off() {
    let mut harness = CommandHarness::new();
    invalidate(&harness, "k");
    let token = token_of(&mut harness, "CACHE.GET k", "miss");
    harness.now.0 += 900;
    harness.script(&[
        ("CACHE.SET k v TTL 60000 HOLDOFF 500", "-ERR AGE and HOLDOFF need a TOKEN or a TICKET"),
        (&format!("CACHE.MSET 1 k {token} v TTL 60000 HOLDOFF 500"), "*1 :1"),
        ("PTTL k", ":1"),
    ]);
}

#[test]
fn a_part_is_noted_whatever_its_key_holds() {
    for (setup, reply) in [
        ("DEL k", "*3 $4 miss $-1 $-1"),
        ("SET k 7", "*3 $5 plain $1 7 $-1"),
        ("CACHE.SET k v TTL 9 TAGS 1 t", "*3 $3 hit *4 :9 $5 plain $1 v *1 $1 t $-1"),
    ] {
        let mut harness = CommandHarness::new();
        harness.run(setup);
        let has_parts = |harness: &CommandHarness| {
            harness.keyspace.tags().nesting().has_parts(larder_store::DbIndex(0))
        };
        harness.run("CACHE.GET k LEASE 0 WITHTAGS");
        assert!(!has_parts(&harness));
        assert_eq!(harness.run("CACHE.GET k LEASE 0 PART"), reply);
        assert!(has_parts(&harness));
    }
}

#[test]
fn a_ticket_guards_a_load_without_a_lease() {
    let mut harness = CommandHarness::new();
    let store = |harness: &mut CommandHarness, meanwhile: &str| {
        let reply = harness.run("CACHE.TICKET k");
        invalidate(harness, meanwhile);
        let ticket = reply.rsplit(' ').next().unwrap();
        harness.run(&format!("CACHE.SET k v TTL 60000 TICKET {ticket} HOLDOFF 500 TAGS 1 t"))
    };
    assert_eq!(store(&mut harness, "t"), ":0");
    assert_eq!(store(&mut harness, "k"), ":0");
    assert_eq!(store(&mut harness, "other"), ":1");
    assert_eq!(harness.run("PTTL k"), ":500");
}
