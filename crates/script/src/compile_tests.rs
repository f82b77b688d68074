//! The compiler as a whole: random expressions against a direct evaluation, and the limits that scripts can observe.

use larder_protocol::Version;
use proptest::prelude::*;

use crate::lua::compile::compile;
use crate::lua::names::NamedOperand;
use crate::testing::{MapHost, eval};
use crate::{Budget, Interpreter, Script};

fn play(source: &str) -> String {
    let (mut interpreter, mut host) = (Interpreter::new("7.0.15", 1), MapHost::default());
    let reply =
        eval(&mut interpreter, &mut host, source.as_bytes(), Budget::default(), Version::Resp2);
    String::from_utf8_lossy(&reply).into_owned()
}

/// An expression, its value as `tostring` shows it, and the trace that its calls of `f` leave.
#[derive(Clone, Debug)]
struct Sample {
    source: String,
    value: &'static str,
    trace: String,
}

impl Sample {
    fn is_true(&self) -> bool {
        !matches!(self.value, "nil" | "false")
    }
}

fn truth(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}

/// Declares what [`sample`] uses. `x` is also the variable that some contexts assign to.
const PRELUDE: &str = "local trace, n, no, x, t = '', nil, false, 1, {two = 2}
    local function f(v) trace = trace .. tostring(v) return v end";

fn sample() -> impl Strategy<Value = Sample> {
    let leaves = vec![
        ("nil", "nil"),
        ("false", "false"),
        ("true", "true"),
        ("1", "1"),
        ("3 - 1", "2"),
        ("n", "nil"),
        ("no", "false"),
        ("x", "1"),
        ("x + x", "2"),
        ("t.two", "2"),
        ("t[x]", "nil"),
        ("({x})[1]", "1"),
        ("x < 2", "true"),
        ("x >= t.two", "false"),
        ("x > 0 == no", "false"),
    ];
    let leaf = prop::sample::select(leaves).prop_map(|(source, value)| Sample {
        source: source.to_owned(),
        value,
        trace: String::new(),
    });
    leaf.prop_recursive(5, 24, 2, |inner| {
        (0..8, inner.clone(), inner).prop_map(|(form, a, b)| {
            let both = a.trace.clone() + &b.trace;
            let (x, y) = (&a.source, &b.source);
            let (source, value, trace) = match form {
                0 | 1 if a.is_true() => (format!("({x}) and ({y})"), b.value, both),
                0 | 1 => (format!("({x}) and ({y})"), a.value, a.trace),
                2 | 3 if a.is_true() => (format!("{x} or {y}"), a.value, a.trace),
                2 | 3 => (format!("{x} or {y}"), b.value, both),
                4 => (format!("not ({x})"), truth(!a.is_true()), a.trace),
                5 => (format!("({x}) == ({y})"), truth(a.value == b.value), both),
                6 => (format!("({x}) ~= ({y})"), truth(a.value != b.value), both),
                _ => (format!("f({x})"), a.value, a.trace + a.value),
            };
            Sample { source, value, trace }
        })
    })
}

/// Statements that leave the value of the expression `E` in `x`.
const VALUE_CONTEXTS: [&str; 7] = [
    "local x = E",
    "x = E",
    "x, n = E, x",
    "t.v = E x = t.v",
    "x = ({0, E, 0})[2]",
    "x = select(2, 0, E)",
    "x = (function(...) return E end)()",
];

/// Statements that leave its truth there.
const CONDITION_CONTEXTS: [&str; 4] = [
    "if E then x = true else x = false end",
    "local r = false while E do r = true break end x = r",
    "local r = false repeat if r then r = nil break end r = true until E x = r == true",
    "local r = false repeat local c = r if (function() return c end)() then r = nil break end r = true until E x = r == true",
];

proptest! {
    #[test]
    fn an_expression_has_the_same_value_and_effects_everywhere(sample in sample()) {
        let values = VALUE_CONTEXTS.iter().map(|context| (context, sample.value));
        let conditions = CONDITION_CONTEXTS.iter().map(|context| (context, truth(sample.is_true())));
        for (context, value) in values.chain(conditions) {
            let statements = context.replace('E', &sample.source);
            let reply = play(&format!("{PRELUDE} {statements} return {{ok = tostring(x) .. ' ' .. trace}}"));
            prop_assert_eq!(reply, format!("+{value} {}\r\n", sample.trace), "{}", statements);
        }
    }
}

#[test]
fn limits_are_those_of_redis() {
    let names = |count: usize| (0..count).map(|at| format!("a{at}")).collect::<Vec<_>>().join(",");
    type Source<'a> = &'a dyn Fn(usize) -> String;
    let cases: [(Source<'_>, usize, &str); 8] = [
        (
            &|n| format!("local {}", names(n)),
            200,
            "main function has more than 200 local variables",
        ),
        (
            &|n| format!("local {} for i = 1, 2 do end", names(n)),
            196,
            "more than 200 local variables",
        ),
        (
            &|n| format!("\nreturn function({}, ...) end", names(n)),
            199,
            "function at line 2 has more",
        ),
        (&|n| format!("local {0} return function() return {0} end", names(n)), 60, "60 upvalues"),
        (&|n| format!("{} = 1", names(n)), 200, "more than 199 variables in assignment"),
        (&|n| format!("f({})", names(n)), 248, "function or expression too complex"),
        (&|n| format!("return {}", names(n)), 249, "function or expression too complex"),
        (&|n| format!("return {}1", "not ".repeat(n)), 198, "chunk has too many syntax levels"),
    ];
    for (source, most, message) in cases {
        assert!(Script::new(source(most).as_bytes()).is_ok(), "{message}");
        let reply = play(&source(most + 1));
        assert!(reply.contains(message), "{message}: {reply}");
    }
}

#[test]
fn a_function_may_have_more_constants_than_an_operand_can_name() {
    let numbers: String = (0..70_000).map(|number| format!("{number},")).collect();
    let rest = "local s = {name = 'abc'} return {#t + 0.5 > 7e4 + 0.25, s.name:upper()}";
    assert_eq!(play(&format!("local t = {{{numbers}}} {rest}")), "*2\r\n:1\r\n$3\r\nABC\r\n");
}

#[test]
fn operand_names_count_as_memory_of_the_function() {
    let bytes = |operand: &str| {
        let source = format!("local b {}", format!("b = -{operand} ").repeat(1000));
        compile(source.as_bytes(), b"=test").expect("it compiles").prototype.bytes()
    };
    // Both operands take one instruction to load, but only the global has a name.
    assert!(bytes("g") >= bytes("'g'") + 1000 * size_of::<NamedOperand>());
}

/// The deepest trees for their levels of nesting pass through every stage on a test thread's stack.
#[test]
fn the_deepest_nesting_fits_the_stack() {
    for (open, close) in [
        ("(", ").x ^ 1 * 1 + 1 .. 1 < 1 and 1 or 1"),
        ("f{", "}.x + 1 .. 1 < 1 and 1 or 1"),
        ("f(", ") and f or f"),
    ] {
        let source =
            format!("local f if f then return {}f{} end", open.repeat(110), close.repeat(110));
        assert_eq!(play(&source), "$-1\r\n", "{open}");
    }
    let (open, close) = ("(".repeat(196), ").x ^ 1 .. 1 < 1 and 1 or 1".repeat(196));
    assert_eq!(play(&format!("local f if f then return {open}f{close} end")), "$-1\r\n");
    for open in ["local function f() ", "while not KEYS do ", "if KEYS then "] {
        assert_eq!(play(&(open.repeat(197) + &" end".repeat(197))), "$-1\r\n", "{open}");
    }
}
