//! What the code of a script shows about its commands, compared with those that it runs: random programs that pass about what gives
//! access to keys.

use std::sync::Arc;

use proptest::prelude::*;

use larder_protocol::{Reply, Version};

use crate::{
    Argument, Arguments, Budget, CommandCall, Host, Interpreter, Interruption, Library, LogLevel,
    ReplicationTargets, Script,
};

/// Remembers the commands that a script runs.
#[derive(Default)]
struct Recorder(Vec<Vec<Vec<u8>>>);

impl Host for Recorder {
    fn call(&mut self, args: &[&[u8]], reply: &mut Reply<'_>) {
        self.0.push(args.iter().map(|arg| arg.to_vec()).collect());
        reply.bulk(b"said");
    }

    fn may_run(&mut self, _: &[&[u8]]) -> Option<bool> {
        Some(true)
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

const KEYS: [&[u8]; 2] = [b"first", b"second"];

/// The keys of a second call.
const OTHER_KEYS: [&[u8]; 2] = [b"third", b"fourth"];
const BUDGET: Budget = Budget { instructions: 20_000, memory_bytes: 16 << 20 };

/// Whether a command is one that the code had shown.
fn is_foreseen(keys: &[&[u8]], ran: &[Vec<u8>], call: &CommandCall) -> bool {
    let fits = |(argument, text): (&Argument, &Vec<u8>)| match argument {
        Argument::Key => keys.contains(&text.as_slice()),
        Argument::Text(known) => **known == *text.as_slice(),
        Argument::Unknown => true,
    };
    let known = call.args.len();
    let has_rest = ran.len() == known || call.rest.is_some();
    let rest = call.rest.iter().cycle().zip(ran.iter().skip(known));
    ran.len() >= known && has_rest && call.args.iter().zip(ran).chain(rest).all(fits)
}

fn variable() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["a", "b", "c"]).prop_map(str::to_owned)
}

fn expression() -> impl Strategy<Value = String> {
    let words = [
        "KEYS",
        "KEYS[1]",
        "KEYS[2]",
        "KEYS[i]",
        "ARGV[1]",
        "'text'",
        "redis",
        "redis.call",
        "unpack",
        "ipairs",
        "nil",
        "a",
        "b",
        "c",
        "a[1]",
        "b[1]",
        "c[1]",
        "a.call",
        "b.call",
        "#KEYS",
        "unpack(KEYS)",
        "{KEYS[1]}",
        "pcall",
        "pairs",
        "'call'",
        "redis[a]",
        "a()",
        "b()",
        "unpack(a)",
        "select(2, pcall(a, b))",
        "setmetatable({}, {__index = a})",
    ];
    let leaf = prop::sample::select(words.to_vec()).prop_map(str::to_owned);
    leaf.prop_recursive(2, 4, 2, |inner| {
        prop_oneof![
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("({a} or {b})")),
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("({a} and {b})")),
            inner.clone().prop_map(|a| format!("{{{a}}}")),
            (variable(), inner).prop_map(|(f, a)| format!("{f}({a})")),
        ]
    })
}

fn statement() -> impl Strategy<Value = String> {
    let simple = prop_oneof![
        4 => (variable(), expression()).prop_map(|(a, b)| format!("{a} = {b}")),
        2 => (variable(), expression()).prop_map(|(a, b)| format!("local {a} = {b}")),
        5 => expression().prop_map(|a| format!("redis.call('get', {a})")),
        3 => (variable(), expression()).prop_map(|(f, a)| format!("{f}('get', {a})")),
        1 => (variable(), expression()).prop_map(|(a, b)| format!("{a}[1] = {b}")),
        1 => expression().prop_map(|a| format!("KEYS[1] = {a}")),
        1 => variable().prop_map(|f| format!("pcall({f})")),
        2 => (variable(), expression()).prop_map(|(f, a)| format!("pcall({f}, 'get', {a})")),
        2 => (variable(), expression()).prop_map(|(f, a)| format!("pcall({f}, {a})")),
        1 => (expression(), expression()).prop_map(|(a, b)| format!("a, b = {a}, {b}")),
        1 => expression().prop_map(|a| format!("redis.pcall({a}, KEYS[1])")),
        1 => variable().prop_map(|a| format!("pcall(table.insert, {a}, 1, 'other')")),
    ];
    simple.prop_recursive(4, 24, 4, |inner| {
        let block = prop::collection::vec(inner, 1..4).prop_map(|all| all.join(" "));
        prop_oneof![
            (block.clone(), block.clone())
                .prop_map(|(a, b)| format!("if ARGV[2] then {a} else {b} end")),
            block.clone().prop_map(|a| format!("for i = 1, 2 do {a} end")),
            (variable(), block.clone())
                .prop_map(|(k, a)| format!("for i, {k} in ipairs(KEYS) do {a} end")),
            (variable(), block.clone()).prop_map(|(f, a)| format!("{f} = function(i) {a} end")),
            (variable(), block.clone())
                .prop_map(|(f, a)| format!("local function {f}(a) {a} return a end")),
            (variable(), block.clone(), expression()).prop_map(|(f, a, b)| format!(
                "{f} = function(b, ...) local c = ... {a} return {b} end"
            )),
            (variable(), expression(), block.clone())
                .prop_map(|(k, t, a)| format!("for i, {k} in pairs({t}) do {a} end")),
            // What fails ends no more than itself.
            block.prop_map(|a| format!("pcall(function() {a} end)")),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, ..ProptestConfig::default() })]

    #[test]
    fn a_script_runs_what_its_code_shows(
        statements in prop::collection::vec(statement(), 1..8),
    ) {
        let source = format!("local a, b, c local i = 1 {}", statements.join(" "));
        // A call at the beginning of a statement may be read as one of the value before: then it does not compile.
        let Ok(script) = Script::new(source.as_bytes()) else { return Ok(()) };
        let Some(calls) = script.reach().calls() else { return Ok(()) };
        let mut host = Recorder::default();
        let mut out = Vec::new();
        let arguments = Arguments { keys: &KEYS, values: &[b"argument"] };
        let mut reply = Reply::new(&mut out, Version::Resp2);
        let _ = Interpreter::new("7.0.15", 1).run(&script, arguments, &mut host, BUDGET, &mut reply);
        for ran in &host.0 {
            prop_assert!(calls.iter().any(|call| is_foreseen(&KEYS, ran, call)), "{source}\n{ran:?} of {calls:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]

    /// Two functions share variables, and each call declares other keys than the call before.
    #[test]
    fn a_function_runs_what_its_library_shows(
        bodies in prop::collection::vec(prop::collection::vec(statement(), 1..3), 2),
    ) {
        let mut source = "#!lua name=library\nlocal a, b, c local i = 1".to_owned();
        for (number, body) in bodies.iter().enumerate() {
            source += &format!(" redis.register_function('f{number}', function(KEYS, ARGV) {} end)", body.join(" "));
        }
        let Ok(library) = Library::new(source.as_bytes(), "7.0.15", &mut Recorder::default()) else { return Ok(()) };
        let (library, mut interpreter) = (Arc::new(library), Interpreter::new("7.0.15", 1));
        for (number, keys) in [(0, KEYS), (1, OTHER_KEYS), (1, KEYS), (0, OTHER_KEYS)] {
            let function = &library.functions()[number];
            let Some(calls) = function.reach.calls() else { return Ok(()) };
            let (mut host, mut out) = (Recorder::default(), Vec::new());
            let arguments = Arguments { keys: &keys, values: &[b"argument"] };
            let mut reply = Reply::new(&mut out, Version::Resp2);
            let _ = interpreter.call(&library, &function.name, arguments, &mut host, BUDGET, &mut reply);
            for ran in &host.0 {
                prop_assert!(calls.iter().any(|call| is_foreseen(&keys, ran, call)), "{source}\n{ran:?} of {calls:?}");
            }
        }
    }
}
