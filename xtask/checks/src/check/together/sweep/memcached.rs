//! The requests of memcached's three protocols. The server has no table of them. The text commands are therefore listed
//! here, while every meta flag and every binary opcode is tried on the lone server.

use super::case::{Batch, Case, Check, Fixture, MISSING, Request, STRING, count_keys};

const READS: &[&str] = &[
    "get $K0",
    "get $K0 $K1",
    "gets $K0",
    "me $K0",
    "version",
    "verbosity 1",
    "stats",
    "stats settings",
    "stats items",
    "stats slabs",
    "stats sizes",
    "stats conns",
    "stats detail dump",
    "stats reset",
    "stats cachedump 1 0",
    "lru_crawler metadump all",
    "lru_crawler mgdump all",
    "config get cluster",
    "get AmazonElastiCache:cluster",
    "cache_memlimit 100000",
    "refresh_certs",
    "quit",
];

const WRITES: &[&str] = &[
    "set $K0 5 0 1\r\n2",
    "set $K0 0 100000 1 noreply\r\n2",
    "add $K0 0 0 1\r\n2",
    "replace $K0 0 0 1\r\n2",
    "append $K0 0 0 1\r\n2",
    "prepend $K0 0 0 1\r\n2",
    "cas $K0 0 0 1 1\r\n2",
    "incr $K0 1",
    "decr $K0 1",
    "touch $K0 100000",
    "gat 100000 $K0",
    "gats 100000 $K0",
    "delete $K0",
    "flush_all 100000",
    "flush_all",
];

/// The meta commands, with `#` in the place of a flag.
const META: &[&str] = &["mg $K0 v#", "ms $K0 1#\r\n2", "md $K0#", "ma $K0#"];

/// The binary protocol defines no opcode from this one on.
const OPCODES: u8 = 0x48;

/// For each request, the guesses in the order in which they are tried. All listed requests must be valid.
pub fn guesses() -> Vec<Vec<Case>> {
    let mut all = Vec::new();
    for fixture in [STRING, MISSING] {
        for (lines, writes) in [(READS, false), (WRITES, true)] {
            let lines = lines.iter().filter(|line| fixture == MISSING || count_keys(line) > 0);
            all.extend(lines.map(|line| vec![text(line, fixture, writes)]));
        }
        all.extend((0..OPCODES).map(|opcode| binary(opcode, fixture)));
    }
    for line in META {
        let with = |flag: &str, fixture| {
            let writes = !line.starts_with("mg") || flag.contains(['N', 'T']);
            text(&line.replace('#', flag), fixture, writes)
        };
        all.extend([vec![with("", MISSING)], vec![with(" N100000", MISSING)]]);
        // With `b`, the key would be another one.
        for letter in ('A'..='Z').chain('a'..='z').filter(|letter| *letter != 'b') {
            let tokens = if letter.is_uppercase() { &["100000", "A", "D"][..] } else { &[""] };
            all.push(tokens.iter().map(|it| with(&format!(" {letter}{it}"), STRING)).collect());
        }
    }
    all
}

/// The commands that must get a valid reply.
pub fn required() -> impl Iterator<Item = String> {
    READS.iter().chain(WRITES).chain(META).map(|line| name_of(line))
}

fn name_of(line: &str) -> String {
    format!("mc.{}", line.split(' ').next().unwrap_or_default())
}

fn text(line: &str, fixture: Fixture, writes: bool) -> Case {
    let keys = count_keys(line);
    let check = match () {
        // A refusal would be invisible.
        () if line.contains("noreply") => Check::Answered,
        // `me` shows the item's age.
        () if keys == 0 || line.starts_with("me ") => Check::Success,
        () => Check::Exact,
    };
    let request = Request::Text(format!("{line}\r\n"));
    Case {
        command: name_of(line),
        request,
        keys,
        fixture,
        check,
        writes,
        batch: if keys == 0 { Batch::Keyless } else { Batch::Plain },
    }
}

/// The guesses for an opcode: every combination of extras, key and value that the protocol has. Only a missing key is
/// combined with the requests that have none.
fn binary(opcode: u8, fixture: Fixture) -> Vec<Case> {
    const READS: [u8; 4] = [0x00, 0x09, 0x0c, 0x0d];
    let time = 100_000u32.to_be_bytes();
    let counter = [&1u64.to_be_bytes()[..], &5u64.to_be_bytes(), &time].concat();
    let shapes: [(&[u8], &'static str, &'static str); 7] = [
        (b"", "", ""),
        (b"", "PLAIN", "\0default\0$PASSWORD"),
        (b"", "$K0", "2"),
        (b"", "$K0", ""),
        (&time, "$K0", ""),
        (&[[0, 0, 0, 5], time].concat(), "$K0", "2"),
        (&counter, "$K0", ""),
    ];
    let case = |(extras, key, value): &(&[u8], &'static str, &'static str)| {
        let keys = count_keys(key);
        let fits = match *key {
            "PLAIN" => matches!(opcode, 0x21 | 0x22) && fixture == MISSING,
            // The key of these opcodes names a report or a mechanism.
            "$K0" => !matches!(opcode, 0x10 | 0x21 | 0x22),
            _ => fixture == MISSING,
        };
        fits.then(|| Case {
            command: format!("mc.{opcode:#04x}"),
            request: Request::Binary { opcode, extras: extras.to_vec(), key, value },
            keys,
            fixture,
            check: if keys == 0 { Check::Success } else { Check::Exact },
            writes: if keys == 0 {
                matches!(opcode, 0x08 | 0x18)
            } else {
                !READS.contains(&opcode)
            },
            batch: if keys == 0 { Batch::Keyless } else { Batch::Plain },
        })
    };
    shapes.iter().filter_map(case).collect()
}
