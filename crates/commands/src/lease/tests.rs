//! The commands beside the scripts of `larder-client`, which must do the same.

use larder_protocol::{Reply, Version};
use larder_script::{
    Arguments, Budget, Host, Interpreter, Interruption, LogLevel, ReplicationTargets, Script,
};
use proptest::prelude::*;

use crate::cache_entry::{FRESH_AT, HEAD, LEASE_AT, LOADING, MAGIC, VERSION_AT};
use crate::testing::CommandHarness;

const START: u64 = 1_700_000_000_000;
const SCRIPTS: &[(&str, &str)] = &[
    ("LEASE.TAKE", include_str!("../../../client/src/cache/lua/take.lua")),
    ("LEASE.SET", include_str!("../../../client/src/cache/lua/set.lua")),
    ("LEASE.RENEW", include_str!("../../../client/src/cache/lua/renew.lua")),
];

/// A head's fields, and how many bytes follow it.
#[derive(Clone, Debug, Default)]
struct Entry {
    kind: u8,
    token: u64,
    lease_until: u64,
    version: u64,
    fresh_until: u64,
    body: usize,
}

impl Entry {
    fn bytes(&self) -> Vec<u8> {
        let mut bytes = vec![7; HEAD + self.body];
        bytes[..2].copy_from_slice(MAGIC);
        bytes[2] = self.kind;
        let words = [
            (LEASE_AT, self.token),
            (LEASE_AT + 8, self.lease_until),
            (VERSION_AT, self.version),
            (FRESH_AT, self.fresh_until),
        ];
        for (at, word) in words {
            bytes[at..at + 8].copy_from_slice(&word.to_be_bytes());
        }
        bytes
    }
}

/// What one request did: its reply, the events, and what a copy repeats.
#[derive(Debug, Default, PartialEq)]
struct Trace {
    reply: String,
    events: Vec<&'static str>,
    effects: String,
}

/// A keyspace that scripts work on.
struct Scripted<'h> {
    harness: &'h mut CommandHarness,
    trace: Trace,
}

impl Scripted<'_> {
    fn run(&mut self, args: &[&[u8]]) -> Vec<u8> {
        let reply = self.harness.raw(args);
        self.trace.events.append(&mut self.harness.events);
        if !self.harness.effects.is_empty() {
            self.trace.effects += &format!("{}; ", self.harness.effects);
        }
        reply
    }
}

impl Host for Scripted<'_> {
    fn call(&mut self, args: &[&[u8]], reply: &mut Reply<'_>) {
        let answer = self.run(args);
        reply.raw(&answer);
    }

    fn may_run(&mut self, _: &[&[u8]]) -> Option<bool> {
        None
    }

    fn log(&mut self, _: LogLevel, _: &[u8]) {}

    fn set_replication(&mut self, _: ReplicationTargets) {}

    fn interruption(&mut self) -> Option<Interruption> {
        None
    }

    fn nanos(&mut self) -> u64 {
        0
    }
}

/// Runs a request as it is, or the script that stands for it.
fn play(
    harness: &mut CommandHarness,
    interpreter: &mut Interpreter,
    request: &[Vec<u8>],
    by_script: bool,
) -> Trace {
    let words: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
    let script = SCRIPTS.iter().find(|(name, _)| by_script && name.as_bytes() == words[0]);
    let mut host = Scripted { harness, trace: Trace::default() };
    let reply = match script {
        None => host.run(&words),
        Some((_, text)) => {
            let mut out = Vec::new();
            let arguments = Arguments { keys: &words[1..2], values: &words[2..] };
            let script = Script::new(text.as_bytes()).unwrap();
            let mut reply = Reply::new(&mut out, Version::Resp2);
            let budget = Budget::default();
            match interpreter.run(&script, arguments, &mut host, budget, &mut reply) {
                Ok(()) => out,
                Err(error) => [b"-", error.text()].concat(),
            }
        }
    };
    let reply = String::from_utf8_lossy(&reply).trim_end().to_owned();
    // Scripts add to an error where it happened.
    let first = reply.split(' ').next().unwrap_or_default().to_owned();
    host.trace.reply = if reply.starts_with('-') { first } else { reply };
    host.trace
}

fn entry() -> impl Strategy<Value = Entry> {
    let few = |words: &'static [u64]| prop::sample::select(words);
    (
        0..5_u8,
        few(&[0, 1, 2, u64::MAX]),
        few(&[0, START + 20, START + 21, START + 200]),
        few(&[0, 0, 1, 2, 255, 256, 1 << 60, u64::MAX]),
        few(&[0, START + 10]),
        prop::sample::select(&[0, 5, 2000][..]),
    )
        .prop_map(|(kind, token, lease_until, version, fresh_until, body)| Entry {
            kind,
            token,
            lease_until,
            version,
            fresh_until,
            body,
        })
}

/// What others do to the key.
const OTHERS: &[&str] =
    &["DEL e", "PERSIST e", "SET e 12345", "SET e text", "SET e ", "PEXPIRE e 40"];

/// A request on the key `e`, and the milliseconds that pass before it.
fn step() -> impl Strategy<Value = (Vec<Vec<u8>>, i64)> {
    let words = |line: &str| line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    let other = prop::sample::select(OTHERS).prop_map(words);
    let wrong_type = Just("SADD e member").prop_map(words);
    let ttl = prop::sample::select(&[1_u64, 50, 1000][..]);
    let command = (0..5, entry(), entry(), ttl).prop_map(|(what, entry, other, ttl)| {
        let token = other.token.to_be_bytes().to_vec();
        let text = |number: u64| number.to_string().into_bytes();
        let mut words = vec![b"LEASE.SET".to_vec(), b"e".to_vec(), entry.bytes(), text(ttl)];
        match what {
            0 => {
                words[0] = b"LEASE.TAKE".to_vec();
                let seen = entry.fresh_until.to_be_bytes().to_vec();
                words.extend([text(START + 20), seen]);
            }
            1 => words.extend([b"TOKEN".to_vec(), token]),
            2 => words.push(b"NEWER".to_vec()),
            3 => {}
            _ => {
                let lease = entry.bytes()[LEASE_AT..VERSION_AT].to_vec();
                let ttl = if other.body == 0 { 0 } else { ttl };
                words = vec![b"LEASE.RENEW".to_vec(), b"e".to_vec(), token, lease, text(ttl)];
            }
        }
        words
    });
    (
        prop_oneof![30 => command, 3 => other, 1 => wrong_type],
        prop::sample::select(&[0, 0, 7, 60][..]),
    )
}

proptest! {
    /// One keyspace gets commands, one scripts, and one now this, now that: nobody can tell them apart.
    #[test]
    fn commands_do_what_the_scripts_do(
        steps in prop::collection::vec((step(), any::<bool>()), 1..60),
    ) {
        let mut interpreter = Interpreter::new("7.0.15", 1);
        let mut sides = [(); 3].map(|()| CommandHarness::new());
        for ((request, pause), mixed) in steps {
            let by_script = [false, true, mixed];
            let mut seen = Vec::new();
            for (harness, by_script) in sides.iter_mut().zip(by_script) {
                harness.now.0 += pause;
                let trace = play(harness, &mut interpreter, &request, by_script);
                let value = harness.raw(&[b"GET", b"e"]);
                let rest = ["PEXPIRETIME e", "OBJECT ENCODING e"].map(|line| harness.run(line));
                seen.push((trace, value, rest));
            }
            prop_assert_eq!(&seen[0], &seen[1]);
            prop_assert_eq!(&seen[0], &seen[2]);
        }
    }
}

fn run(harness: &mut CommandHarness, words: &[&[u8]]) -> String {
    String::from_utf8_lossy(&harness.raw(words)).trim_end().to_owned()
}

#[test]
fn a_lease_is_taken_kept_and_used_once() {
    let mut harness = CommandHarness::new();
    let loading =
        |token, lease_until| Entry { kind: LOADING, token, lease_until, ..Entry::default() };
    let (seen, now, late) = (0_u64.to_be_bytes(), START.to_string(), (START + 100).to_string());
    let first = loading(1, START + 90).bytes();
    let second = loading(2, START + 190).bytes();
    let take = |entry, now| [&b"LEASE.TAKE"[..], b"e", entry, b"100", now, &seen[..]];

    assert_eq!(run(&mut harness, &take(&first, now.as_bytes())), ":1");
    assert_eq!(harness.events, ["set", "expire"]);
    assert!(harness.effects.starts_with("SET e L") && harness.effects.contains("PXAT"));
    assert_eq!(run(&mut harness, &take(&second, now.as_bytes())), ":0", "somebody has it");
    assert_eq!((harness.events.len(), &*harness.effects), (0, ""));
    harness.now.0 += 50;
    assert_eq!(run(&mut harness, &take(&second, late.as_bytes())), ":1", "it has run out");
    assert_eq!(harness.events, ["setrange", "expire"]);
    assert!(harness.effects.starts_with("SETRANGE e 4 "), "{}", harness.effects);
    assert!(harness.effects.ends_with(&format!("PEXPIREAT e {}", START + 150)));

    let value = Entry { body: 3, ..Entry::default() }.bytes();
    let fill = |token: &'static [u8; 8]| [&b"LEASE.SET"[..], b"e", &value, b"100", b"token", token];
    assert_eq!(run(&mut harness, &fill(b"\0\0\0\0\0\0\0\x01")), ":0", "lost to the second");
    assert_eq!(run(&mut harness, &fill(b"\0\0\0\0\0\0\0\x02")), ":1");
    assert_eq!(
        run(&mut harness, &fill(b"\0\0\0\0\0\0\0\x02")),
        ":0",
        "it was given back with the value"
    );
    assert_eq!(harness.raw(&[b"GET", b"e"]), [b"$59\r\n", &value[..], b"\r\n"].concat());
}

#[test]
fn what_is_no_entry_is_refused_and_left_alone() {
    let mut harness = CommandHarness::new();
    let entry = Entry::default().bytes();
    let (word, lease) = ([0; 8], [0; 16]);
    let no_entry = "-ERR value is not an entry of a cache";
    let no_token = "-ERR a token has 8 bytes, and a lease 16";
    let no_time = |name: &str| format!("-ERR invalid expire time in '{name}' command");
    let not_integer = "-ERR value is not an integer or out of range";
    let max = i64::MAX.to_string();
    let cases: &[(&[&[u8]], &str)] = &[
        (&[b"LEASE.SET", b"k", b"text", b"1"], no_entry),
        (&[b"LEASE.SET", b"k", &entry[..55], b"1"], no_entry),
        (&[b"LEASE.SET", b"k", &entry, b"0"], &no_time("lease.set")),
        (&[b"LEASE.SET", b"k", &entry, max.as_bytes()], &no_time("lease.set")),
        (&[b"LEASE.SET", b"k", &entry, b"x"], not_integer),
        (&[b"LEASE.SET", b"k", &entry, b"1", b"TOKEN"], "-ERR syntax error"),
        (&[b"LEASE.SET", b"k", &entry, b"1", b"NEWER", &word], "-ERR syntax error"),
        (&[b"LEASE.SET", b"k", &entry, b"1", b"TOKEN", b"1"], no_token),
        (&[b"LEASE.TAKE", b"k", b"", b"1", b"1", &word], no_entry),
        (&[b"LEASE.TAKE", b"k", &entry, b"-1", b"1", &word], &no_time("lease.take")),
        (
            &[b"LEASE.TAKE", b"k", &entry, b"1", b"-1", &word],
            "-ERR value is out of range, must be positive",
        ),
        (&[b"LEASE.TAKE", b"k", &entry, b"1", b"1", b"1"], no_token),
        (&[b"LEASE.RENEW", b"k", b"1", &lease, b"1"], no_token),
        (&[b"LEASE.RENEW", b"k", &word, &word, b"1"], no_token),
        (&[b"LEASE.RENEW", b"k", &word, &lease, b"-1"], &no_time("lease.renew")),
        (&[b"LEASE.RENEW", b"k", &word, &lease, max.as_bytes()], &no_time("lease.renew")),
        (&[b"EXISTS", b"k"], ":0"),
        (&[b"SET", b"k", b"a text of somebody else, which is long enough for a head"], "+OK"),
        (&[b"LEASE.SET", b"k", &entry, b"1"], ":-1"),
        (&[b"LEASE.TAKE", b"k", &entry, b"1", b"1", &word], ":-1"),
        (&[b"LEASE.RENEW", b"k", &word, &lease, b"1"], ":-1"),
        (&[b"STRLEN", b"k"], ":56"),
    ];
    for (request, reply) in cases {
        assert_eq!(&run(&mut harness, request), reply, "{request:?}");
    }
}
