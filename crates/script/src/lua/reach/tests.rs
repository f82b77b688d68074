//! What the analysis says of typical and of devious code. `reach_tests` compares it with real runs of random code.

use super::*;
use crate::testing::MapHost;
use crate::{Library, Script};

/// The calls as sorted lines: `K` is a declared key, `?` is unknown, and `...` marks the rest.
fn lines(reach: &Reach) -> Option<String> {
    let word = |arg: &Argument| match arg {
        Argument::Key => "K".to_owned(),
        Argument::Text(text) => String::from_utf8_lossy(text).into_owned(),
        Argument::Unknown => "?".to_owned(),
    };
    let line = |call: &CommandCall| {
        let mut words: Vec<String> = call.args.iter().map(word).collect();
        words.extend(call.rest.iter().map(|rest| word(rest) + "..."));
        words.join(" ")
    };
    let mut lines: Vec<String> = reach.calls()?.iter().map(line).collect();
    lines.sort();
    Some(lines.join(", "))
}

fn of_script(source: &str) -> Option<String> {
    lines(Script::new(source.as_bytes()).unwrap().reach())
}

#[track_caller]
fn check(source: &str, expected: &str) {
    assert_eq!(of_script(source).as_deref(), Some(expected), "{source}");
}

/// Checks the functions of a library, in the order in which it registers them.
#[track_caller]
fn check_library(code: &str, expected: &[Option<&str>]) {
    let source = format!("#!lua name=library\n{code}");
    let library = Library::new(source.as_bytes(), "7.0.15", &mut MapHost::default()).unwrap();
    let found: Vec<_> = library.functions().iter().map(|function| lines(&function.reach)).collect();
    assert_eq!(found.iter().map(Option::as_deref).collect::<Vec<_>>(), expected, "{code}");
}

#[test]
fn sees_the_keys_of_common_scripts() {
    check("return 1", "");
    check("while true do end", "");
    check("return redis.call('get', KEYS[1])", "get K");
    check(
        "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end return n",
        "EXPIRE K ?, INCR K",
    );
    check(
        "local k, a = KEYS[1], ARGV[1] return redis.pcall('SET', k, a, 'PX', 100)",
        "SET K ? PX 100",
    );
    check(
        "for i, key in ipairs(KEYS) do redis.call('del', key) end for _, k in pairs(KEYS) do server.call('ttl', k) end",
        "del K, ttl K",
    );
    check("for i = 1, #KEYS do redis.call('del', KEYS[i]) end return KEYS", "del K");
    check("return redis.call('mget', unpack(KEYS))", "mget K...");
    check("return redis.call('sadd', KEYS[1], unpack(ARGV))", "sadd K ?...");
    check("local k = KEYS[1] or 'x' return redis.call('get', k)", "get ?");
    check("return redis.call('get', KEYS[1] .. ':x')", "get ?");
    check("return redis.call(ARGV[1], KEYS[1])", "? K");
    check("pcall(redis.call, 'get', KEYS[1])", "get K");
}

#[test]
fn follows_values_through_functions() {
    check(
        "local call, key = redis.call, KEYS[1] local function get() return call('get', key) end return get()",
        "get K",
    );
    check("local function get(k) return redis.call('get', k) end return get(KEYS[1])", "get K");
    check("local function get(k) return redis.call('get', k) end get(KEYS[1]) get('x')", "get ?");
    check("local call local function f() call('get', 'x') end call = redis.call f()", "get x");
    check("local function f() return redis.call end f()('get', 'x')", "get x");
    check("local f = redis['ca' .. 'll'] f('get', 'x')", "get x");
    check("local function unused(name) redis.call(name, 'x') end", "");
    check(
        "local function push(name, key) redis.call(name, key, 1) end
         local function add(key, lifo) push(lifo and 'RPUSH' or 'LPUSH', key) end add(KEYS[1], ARGV[1])",
        "LPUSH K 1, RPUSH K 1",
    );
}

#[test]
fn a_key_that_may_be_changed_is_unknown() {
    for change in [
        "if ARGV[1] then k = 'x' end",
        "local function f() k = 'x' end f()",
        "KEYS[1] = 'x' k = KEYS[1]",
        "table.insert(KEYS, 'x') k = KEYS[2]",
        "local t = {KEYS} t[1][1] = 'x' k = KEYS[1]",
        "local function f(...) rawset(..., 1, 'x') end f(KEYS) k = KEYS[1]",
        "local u = setmetatable({}, {__add = function(a, b) b[1] = 'x' end}) + KEYS k = KEYS[1]",
        "local function f(key) k = key end f(KEYS[1]) string.gsub('x', '.', f)",
    ] {
        check(&format!("local k = KEYS[1] {change} redis.call('get', k)"), "get ?");
    }
}

#[test]
fn tells_nothing_where_commands_get_out_of_sight() {
    for source in [
        "_G.redis.call('get', 'x')",
        "load('redis.call(1)')()",
        "local t = {redis} t[1].call('get', 'x')",
        "local t = {call = redis.call} t.call('get', 'x')",
        "local t = {function() return redis.call end} t[1]()('get', 'x')",
        "setmetatable({}, {__index = redis}).call('get', 'x')",
        "for reply in redis.call, 'get', 'x' do end",
        "pcall(pcall, redis.call, 'get', 'x')",
        "KEYS = {'x'} redis.call('get', KEYS[1])",
    ] {
        assert_eq!(of_script(source), None, "{source}");
    }
}

#[test]
fn gives_up_on_code_that_needs_too_many_walks() {
    let chain = |len: usize| {
        let names: Vec<String> = (0..len).map(|at| format!("v{at}")).collect();
        let moves: String = (1..len).map(|at| format!("v{} = v{at} ", at - 1)).collect();
        format!("local {} {moves} v{} = 'get' redis.call(v0, 'x')", names.join(", "), len - 1)
    };
    check(&chain(10), "get x");
    assert_eq!(of_script(&chain(100)), None);
}

#[test]
fn each_function_of_a_library_has_its_own_reach() {
    check_library(
        "local prefix = 'p'
         local function get(key) return redis.call('get', key) end
         redis.register_function('a', function(keys) return get(keys[1]) end)
         redis.register_function{function_name = 'b', callback = function(keys) redis.call('del', unpack(keys)) end}
         redis.register_function('c', function(keys) table.sort(keys) redis.call('keys', prefix, keys[1]) end)",
        &[Some("get K"), Some("del K..."), Some("keys p ?")],
    );
    check_library(
        "local module = {} function module.get(keys) return redis.call('get', keys[1]) end
         redis.register_function('a', module.get)
         redis.register_function('b', function(keys) return module.get(keys) end)",
        &[Some("get ?"), Some("get ?")],
    );
    check_library(
        "local shared = {}
         redis.register_function('a', function() shared.call = redis.call end)
         redis.register_function('b', function() shared.call('flushall') end)",
        &[None, None],
    );
}

#[test]
fn a_key_of_an_earlier_call_is_not_declared() {
    for body in [
        "kept = kept or keys[1] redis.call('get', kept)",
        "kept = kept or keys redis.call('get', kept[1])",
        "kept = kept or function() redis.call('get', keys[1]) end kept()",
        "local key = keys[1] kept = kept or function() return key end redis.call('get', (kept()))",
        "kept = kept or coroutine.wrap(function(key) while true do redis.call('get', key) coroutine.yield() end end) kept(keys[1])",
    ] {
        let code = format!("local kept redis.register_function('f', function(keys) {body} end)");
        check_library(&code, &[Some("get ?")]);
    }
}
