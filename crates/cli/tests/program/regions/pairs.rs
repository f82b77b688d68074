//! Concurrent commands end as they would on one server, in one of their orders. The exceptions are those of docs/features/regions.md.

use std::time::{Duration, SystemTime};

use larder_testing::{Client, until};

use super::{Site, cut, pair, set_cut, settle};

const PREFIX: &str = "--shared s:";
const DEADLINE: i64 = 4_000_010_000;
const EXTEND: &str = "EXPIREAT K 4000020000";

/// Commands for keys of every type.
const GENERIC: &str = "EXPIREAT K 4000015000|EXPIREAT K 4000005000|EXPIREAT K 4000017000 GT|\
    EXPIREAT K 4000010100 NX|PERSIST K|DEL K|RENAME K K";

/// The command that creates a key, and those that are played on it in pairs.
const FAMILIES: [(&str, &str); 7] = [
    (
        "SET K abc",
        "SET K x|SET K y EXAT 4000010300|SET K z KEEPTTL|MSETEX 1 K w KEEPTTL|SET K n NX|SET K m XX|SET K q IFEQ abc|\
         APPEND K s|APPEND K \"\"|SETRANGE K 0 \"\"|SETBIT K 100 1|BITFIELD K SET u8 0 65|BITFIELD K GET u8 0|GETDEL K|GETEX K",
    ),
    (
        "INCRBY K 10",
        "INCR K|INCRBY K 0|DECRBY K 5|SET K 0|SET K 0 NX|GETSET K 0|INCRBYFLOAT K 0.5|INCRBYFLOAT K 2|\
         INCREX K BYFLOAT 0.25|GETDEL K",
    ),
    (
        "HSET K f 1 g 2",
        "HSET K f 7|HSET K h 3|HDEL K f|HDEL K h|HDEL K f g|HINCRBY K f 2|HINCRBY K h 2|HINCRBY K f text|HSETNX K h 9|\
         HINCRBYFLOAT K f 0.5",
    ),
    ("SADD K x y", "SADD K x|SADD K z|SREM K x|SREM K z|SREM K x y"),
    (
        "ZADD K 1 x 2 y",
        "ZADD K 5 x|ZADD K GT 9 x|ZADD K GT 4.5 x|ZADD K LT 0 x|ZADD K NX 3 z|ZADD K XX 6 x|ZINCRBY K 2 x|ZINCRBY K 0.5 z|\
         ZREM K x|ZREM K z|ZPOPMIN K|ZREMRANGEBYSCORE K 0 1",
    ),
    ("PFADD K a", "PFADD K b|PFADD K c|PFADD K a|PFMERGE K|PFCOUNT K"),
    (
        r#"JSON.SET K $ '{"a":1,"b":1,"l":[]}'"#,
        "JSON.SET K $.a 2|JSON.SET K $.a 1|JSON.NUMINCRBY K $.b 1|JSON.ARRAPPEND K $.l 1|JSON.DEL K $.none|JSON.DEL K $.b",
    ),
];

/// The words of a value, and the expiry time. Without words, there is no key.
type Outcome = (Vec<String>, i64);

/// What is known of a pair that ended unlike both orders. B has acted later.
struct Pair<'p> {
    commands: [&'p str; 2],
    merged: &'p Outcome,
    /// The outcomes of A and then B, and of B and then A.
    serial: [&'p Outcome; 2],
    /// The outcomes of A alone and of B alone.
    alone: [&'p Outcome; 2],
}

/// Recognizes one kind of exception.
type Applies = fn(&Pair<'_>) -> bool;

/// The kinds of exceptions, under their names in the manual.
const EXCEPTIONS: [(&str, Applies); 3] = [
    ("An edit sends the whole value", |pair| {
        let is_edit = has_any(pair.commands[1], &["APPEND", "SETBIT", "BITFIELD", "JSON."]);
        let is_deleted = pair.alone[0].0.is_empty();
        let has_a_ttl_of_one_server = pair.serial.iter().any(|it| it.1 == pair.merged.1);
        is_edit && pair.merged.0 == pair.alone[1].0 && (has_a_ttl_of_one_server || is_deleted)
    }),
    ("A condition sees only its own region", |pair| {
        let conditions = ["n NX", "XX", "IFEQ", "00 GT", "00 NX"];
        has_any(pair.commands[1], &conditions)
            || matches!(pair.commands, ["ZPOPMIN K" | "ZADD K XX 6 x", "ZPOPMIN K"])
            || (has_any(pair.commands[0], &["00 GT", "00 NX"]) && pair.merged.0 == pair.serial[0].0)
    }),
    ("A write that outlives a deletion keeps the TTL", |pair| {
        pair.alone[0].0.is_empty() && *pair.merged == (pair.serial[0].0.clone(), DEADLINE)
    }),
];

fn has_any(line: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| line.contains(part))
}

/// Sends each case's commands to its own key.
fn play<'l>(client: &mut Client, cases: impl Iterator<Item: IntoIterator<Item = &'l str>>) {
    let named = cases.enumerate().flat_map(|(number, lines)| {
        lines.into_iter().map(move |line| line.replace(" K", &format!(" s:{number}")))
    });
    // The letter also begins an option.
    let lines =
        named.map(|line| match line.strip_suffix("EEPTTL").and_then(|it| it.rsplit_once(' ')) {
            Some((start, _)) => format!("{start} KEEPTTL"),
            None => line,
        });
    lines.collect::<Vec<_>>().chunks(500).for_each(|part| _ = client.pipeline_any(part.to_vec()));
}

fn outcomes(client: &mut Client, count: usize) -> Vec<Outcome> {
    let mut ask = |line: &dyn Fn(usize) -> String| {
        let lines: Vec<String> = (0..count).map(line).collect();
        lines.chunks(500).flat_map(|part| client.pipeline_any(part.to_vec())).collect::<Vec<_>>()
    };
    let (kinds, counts) = (ask(&|at| format!("TYPE s:{at}")), ask(&|at| format!("PFCOUNT s:{at}")));
    let values = ask(&|at| match &*kinds[at].text() {
        "string" if counts[at].as_integer().is_some() => format!("PFCOUNT s:{at}"),
        "string" => format!("GET s:{at}"),
        "hash" => format!("HMGET s:{at} f g h"),
        "set" => format!("SMISMEMBER s:{at} x y z"),
        "zset" => format!("ZMSCORE s:{at} x y z"),
        _ => format!("JSON.GET s:{at}"),
    });
    let deadlines = ask(&|at| format!("EXPIRETIME s:{at}"));
    let outcome = |at: usize| match kinds[at] == "none" {
        true => (Vec::new(), -2),
        false => (vec![kinds[at].text(), format!("{:?}", values[at])], deadlines[at].integer()),
    };
    (0..count).map(outcome).collect()
}

/// The outcomes on a server that is no region.
fn on_one_server<'l>(
    plain: &Site,
    cases: impl ExactSizeIterator<Item = Vec<&'l str>>,
) -> Vec<Outcome> {
    let (mut client, count) = (plain.server.connect(), cases.len());
    client.ask("FLUSHALL");
    play(&mut client, cases);
    outcomes(&mut client, count)
}

fn commands_of(family: &'static str) -> impl Iterator<Item = &'static str> + Clone {
    family.split('|').chain(GENERIC.split('|'))
}

fn heal(sites: [&Site; 2], count: usize) -> Vec<Outcome> {
    set_cut(&sites, false);
    settle(&sites);
    let [first, second] = sites.map(|site| outcomes(&mut site.server.connect(), count));
    assert!(first == second, "the regions differ");
    first
}

#[test]
#[ignore = "needs several servers"]
fn every_pair_ends_as_one_of_its_orders_or_as_the_manual_says() {
    let ((a, b), plain, mut cases) = (pair(PREFIX), Site::start(&[]), Vec::new());
    let dating = format!("EXPIREAT K {DEADLINE}");
    for (create, family) in FAMILIES {
        for before in [vec![], vec![create], vec![create, &dating]] {
            for first in commands_of(family) {
                cases.extend(commands_of(family).map(|second| (before.clone(), [first, second])));
            }
        }
    }
    play(&mut a.server.connect(), cases.iter().map(|case| case.0.clone()));
    settle(&[&a, &b]);
    cut(&[&a, &b]);
    play(&mut a.server.connect(), cases.iter().map(|case| [case.1[0]]));
    std::thread::sleep(Duration::from_millis(5));
    play(&mut b.server.connect(), cases.iter().map(|case| [case.1[1]]));
    let merged = heal([&a, &b], cases.len());
    let [forward, backward, only_a, only_b] = [&[0, 1][..], &[1, 0], &[0], &[1]].map(|order| {
        let lines = cases.iter().map(|(before, pair)| {
            before.iter().copied().chain(order.iter().map(|at| pair[*at])).collect()
        });
        on_one_server(&plain, lines)
    });
    let (mut counts, mut wrong) = ([0; EXCEPTIONS.len()], Vec::new());
    for (at, (before, commands)) in cases.iter().enumerate() {
        let (serial, alone) = ([&forward[at], &backward[at]], [&only_a[at], &only_b[at]]);
        let pair = Pair { commands: *commands, merged: &merged[at], serial, alone };
        match EXCEPTIONS.iter().position(|(_, applies)| applies(&pair)) {
            _ if serial.contains(&pair.merged) => {}
            Some(kind) => counts[kind] += 1,
            None => {
                wrong.push(format!("{before:?} {commands:?}: {:?}, not {serial:?}", pair.merged))
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    for ((name, _), count) in EXCEPTIONS.iter().zip(counts) {
        println!("{count} of {} pairs: {name}", cases.len());
        assert!(
            count > 0 && include_str!("../../../../../docs/features/regions.md").contains(name),
            "{name}"
        );
    }
}

/// Commands that only read a key, or fail. `L` is a local key.
const READERS: &str = "RENAME K s:other|COPY K L|SET K v EX 0|LPUSH K v|MSETNX K v s:taken v|BITOP OR L K|SORT K ALPHA STORE L|\
    SUNIONSTORE L K|ZUNIONSTORE L 1 K|ZRANGESTORE L K 0 -1|PFMERGE L K|SMOVE K L x|GEORADIUS K 1 1 5 km|GETDEL K|SREM K x";

#[test]
#[ignore = "needs several servers"]
fn a_command_ends_a_hidden_key_only_by_writing_or_deleting_it() {
    let ((a, b), plain, mut cases) = (pair(PREFIX), Site::start(&[]), Vec::new());
    let replica = Site::replica_of(&b, &[]);
    for (create, family) in FAMILIES {
        for line in commands_of(family).chain(READERS.split('|')) {
            let local = format!(" local:{}", cases.len());
            let words = line.split(' ').map(|word| if word == "L" { local.trim() } else { word });
            cases.push((create, words.collect::<Vec<_>>().join(" ")));
        }
    }
    let due = SystemTime::UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(4);
    let dating = format!("PEXPIREAT K {}", due.as_millis());
    play(&mut a.server.connect(), cases.iter().map(|case| [case.0, &dating]));
    a.ask("SET s:taken v");
    b.until("GET s:taken", "v");
    cut(&[&a, &b]);
    play(&mut a.server.connect(), cases.iter().map(|_| [EXTEND]));
    assert!(SystemTime::UNIX_EPOCH.elapsed().unwrap() < due, "the keys were extended too late");
    b.until("EXISTS s:0", "0");
    play(&mut b.server.connect(), cases.iter().map(|case| [&*case.1]));
    let merged = heal([&a, &b], cases.len());
    until("the replica is equal", || replica.ask_any("DEBUG DIGEST") == b.ask_any("DEBUG DIGEST"));
    let serially = |order: &[usize]| {
        let lines = cases.iter().map(|(create, line)| {
            let steps = [*create, EXTEND, line.as_str()];
            std::iter::once("SET s:taken v").chain(order.iter().map(|at| steps[*at])).collect()
        });
        on_one_server(&plain, lines)
    };
    let [untouched, after_extension, fresh, fresh_extended] =
        [&[0, 1][..], &[0, 1, 2], &[2], &[2, 1]].map(serially);
    for (at, case) in cases.iter().enumerate() {
        let allowed = match fresh[at].0.is_empty() {
            _ if case.1 == "DEL K" => vec![&fresh[at]],
            true => vec![&untouched[at], &after_extension[at]],
            false => vec![&after_extension[at], &fresh[at], &fresh_extended[at]],
        };
        assert!(allowed.contains(&&merged[at]), "{case:?}: {:?}, not {allowed:?}", merged[at]);
    }
}
