//! Scripts that mean harm: each must end within its budget, and leave the interpreter fit for the next.

use std::collections::BTreeSet;

use larder_protocol::Version;

use crate::testing::{MapHost, eval};
use crate::{Budget, Interpreter};

const BUDGET: Budget = Budget { instructions: 3_000_000, memory_bytes: 16 << 20 };

const NO_INSTRUCTIONS: &str = "-ERR Script used up its instructions script: ";
const NO_MEMORY: &str = "-ERR Script used up its memory (see script-memory-limit) script: ";

fn play(source: &str) -> String {
    let mut interpreter = Interpreter::new("7.0.15", 1);
    let play = |interpreter: &mut Interpreter, source: &str| {
        let mut host = MapHost::default();
        let reply = eval(interpreter, &mut host, source.as_bytes(), BUDGET, Version::Resp2);
        String::from_utf8_lossy(&reply).into_owned()
    };
    let reply = play(&mut interpreter, source);
    assert_eq!(play(&mut interpreter, "return {1, #KEYS}"), "*2\r\n:1\r\n:0\r\n", "after {source}");
    reply
}

#[track_caller]
fn ends_with(begin: &str, sources: &[&str]) {
    for source in sources {
        let reply = play(source);
        assert!(reply.starts_with(begin), "{source}\n{}", reply.get(..200).unwrap_or(&reply));
    }
}

#[test]
fn endless_work_ends_and_cannot_be_caught() {
    ends_with(
        NO_INSTRUCTIONS,
        &[
            "while true do end",
            "while true do pcall(function() while true do end end) end",
            "pcall(function() while true do end end) return 'escaped'",
            "xpcall(function() while true do end end, function() return 1 end) return 'escaped'",
            "coroutine.wrap(function() while true do end end)() return 'escaped'",
            "local function f() return f() end f()",
            "local t = setmetatable({}, {}) getmetatable(t).__index = function(t, k) return t[k] end while true do pcall(function() return t.x end) end",
            "return string.find(string.rep('a', 30000), '.-.-.-.-b')",
            "return string.gsub(string.rep('a', 100000), '.-b', 'x')",
            "return string.match(string.rep('(', 100000), '%b()') or string.find(string.rep('a', 100000), '.*.*.*b')",
            "local t = {} table.insert(t, -2000000000, 1)",
            "local a, b = string.rep('x', 4000000) .. 'a', string.rep('x', 4000000) .. 'a' while a == b do end",
            "local s = string.rep('9', 4000000) .. 'x' while true do tonumber(s) end",
            "local s = string.rep('x', 4000000) while true do redis.sha1hex(s) end",
            "while true do redis.call('ping') end",
            "while true do collectgarbage() end",
            "local f = loadstring(string.rep('x = 1 ', 100000)) while true do loadstring('x = 1 ' ) end",
            "return load(function() return ' ' end)",
            "local t = {} for i = 1, 2e5 do t[i] = i end for i = 1, 2e5 do t[i] = nil end local r = {set = t} for i = 1, 21 do r = {r, r} end return r",
            "return string.find(string.rep('a', 1e6), '[' .. string.rep('b', 1e6) .. 'a]*c')",
        ],
    );
}

#[test]
fn endless_memory_ends_and_cannot_be_caught() {
    ends_with(
        NO_MEMORY,
        &[
            "return string.rep('x', 1e10)",
            "pcall(string.rep, 'x', 1e10) return 'escaped'",
            "local s = 'x' while true do s = s .. s end",
            "local t = {} while true do t[#t + 1] = {} end",
            "local t = {} for i = 1, 1e9 do t[i] = i end",
            "local t = {} for i = 1, 1e9 do t['k' .. i] = i end",
            "local t = {string.rep('x', 1e6)} for i = 1, 100 do t[i] = t[1] end return table.concat(t)",
            "local s = string.rep('a', 1e6) return s:gsub('a', s)",
            "local t = {} for i = 1, 1e9 do t[i] = coroutine.create(function() end) end",
            "local t = {string.rep('x', 100)} for i = 1, 200 do t = {t, t} end return t",
            "local t = {} for i = 1, 1e9 do t[i] = function() return i end end",
            "local s = string.rep('x', 6e6) return struct.pack('sss', s, s, s)",
            "return string.find('a', string.rep('.', 1e6))",
            "return loadstring('return {' .. string.rep('1,', 5e5) .. '}')",
            "local t = {string.rep('x', 6e6)} for i = 1, 7000 do t[i] = t[1] end return cmsgpack.pack(unpack(t))",
            "local t = {string.rep('x', 1e6)} for i = 1, 100 do t[i] = t[1] end redis.log(0, unpack(t))",
            "return string.gsub(string.rep('a', 1e5), '.+', string.rep('%0', 1e6))",
            "local t, name = {}, string.rep('x', 1e5) for i = 1, 1000 do t[i] = loadstring('return 1', name) end",
            "local t = {} local function f(n, ...) if n > 0 then f(n - 1, ...) else coroutine.yield() end end
             local many = {string.rep('x', 1000):byte(1, -1)}
             for i = 1, 30 do t[i] = coroutine.wrap(f) t[i](100, unpack(many)) end",
        ],
    );
    // These go through both limits, whichever comes first.
    for source in [
        "local t = {} for i = 1, 200 do t = {t, t} end return t",
        "local t = {1} for i = 1, 200 do t = {t, t} end return cjson.encode(t)",
        "local t = {1} for i = 1, 15 do t = {t, t, t, t} end return cmsgpack.pack(t)",
    ] {
        let reply = play(source);
        assert!(reply.starts_with(NO_MEMORY) || reply.starts_with(NO_INSTRUCTIONS), "{source}");
    }
}

#[test]
fn garbage_is_no_use_of_memory() {
    assert_eq!(
        play("local s for i = 1, 10000 do s = string.rep('x', 10000) end return #s"),
        ":10000\r\n"
    );
    assert_eq!(play("local t for i = 1, 200000 do t = {i, {i}} end return t[1]"), ":200000\r\n");
    let churn = "local keep = {} for i = 1, 100000 do keep[i % 100 + 1] = {tostring(i)} end return keep[1][1]";
    assert_eq!(play(churn), "$6\r\n100000\r\n");
    let closures = "local f for i = 1, 100000 do local n = i f = function() n = n + 1 return n end end return f()";
    assert_eq!(play(closures), ":100001\r\n");
}

#[test]
fn deep_nesting_is_an_error_not_a_crash() {
    let nested = |open: &str, middle: &str, close: &str, times: usize| {
        format!("return {}{middle}{}", open.repeat(times), close.repeat(times))
    };
    for source in [
        nested("(", "1", ")", 100_000),
        nested("{", "", "}", 100_000),
        nested("function() return ", "1", " end", 100_000),
        nested("- ", "1", "", 100_000),
        nested("not ", "1", "", 100_000),
        nested("a..", "a", "", 100_000),
        nested("1^", "1", "", 100_000),
        "do ".repeat(100_000),
        "if x then ".repeat(100_000),
    ] {
        let reply = play(&source);
        assert!(reply.contains("chunk has too many syntax levels"), "{}", &source[..30]);
    }
    for times in [1, 60, 196] {
        for (open, middle, close) in [("(", "1", ")"), ("{", "", "}"), ("f(", "", ")")] {
            play(&nested(open, middle, close, times));
        }
        play(&nested("(function() return ", "1", " end)()", times / 3));
    }
}

#[test]
fn long_chains_take_linear_time() {
    for source in [
        format!("local a return {}a", "a and ".repeat(150_000)),
        format!("local a return {}a", "a or ".repeat(150_000)),
        format!("local a while true do {} break end", "if a then break end ".repeat(50_000)),
        format!("local a if a then {} end", "elseif a then a = 1 ".repeat(50_000)),
        format!("return 1{}", "+1".repeat(150_000)),
        format!("local a = {{}} a.a = a return a{} == a", ".a".repeat(150_000)),
    ] {
        let reply = play(&source);
        assert!(!reply.starts_with('-'), "{reply}");
    }
}

#[test]
fn recursion_ends() {
    for (source, message) in [
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("local function f() return pcall(f) end f() return 1", ":1\r\n"),
        (
            "local t = setmetatable({}, {__index = function(t, k) return t[k] end}) return t.x",
            "C stack overflow",
        ),
        ("local t = {} setmetatable(t, {__index = t}) return t.x", "loop in gettable"),
        (
            "local t = setmetatable({}, {}) getmetatable(t).__call = t t()",
            "attempt to call local 't' (a table value)",
        ),
        ("local function f(x) return (string.gsub('a', 'a', f)) end f()", "C stack overflow"),
        ("local function f() table.sort({3, 2, 1}, f) end f()", "C stack overflow"),
        ("local function f() return coroutine.wrap(f)() end f()", "C stack overflow"),
        (
            "local t = setmetatable({}, {__tostring = function(t) return tostring(t) end}) tostring(t)",
            "C stack overflow",
        ),
        (
            "return string.find(string.rep('a', 1000), string.rep('a?', 1000) .. 'b')",
            "pattern too complex",
        ),
        (
            "local t = {} for i = 1, 200 do t[i] = (i * 7) % 13 end table.sort(t, function() return true end)",
            "invalid order function for sorting",
        ),
    ] {
        let reply = play(source);
        assert!(reply.contains(message), "{source}\n{reply}");
    }
}

#[test]
fn keys_made_to_collide_use_up_the_budget() {
    // The hash of strings this long leaves out their first bytes, so these differ without changing it.
    let source = "local t, pad = {}, string.rep('x', 1100) for i = 0, 1e6 do local s = '' local n = i for b = 1, 20 do s = s .. 'a' .. (n % 2 == 0 and 'b' or 'c') n = (n - n % 2) / 2 end t[s .. pad] = i end";
    let reply = play(source);
    assert!(reply.starts_with(NO_INSTRUCTIONS) || reply.starts_with(NO_MEMORY), "{reply}");
}

#[test]
fn the_host_stops_a_script_wherever_it_is() {
    for source in [
        "while true do end",
        "return string.find(string.rep('a', 100000), '.-.-.-b')",
        "local t = {} for i = 1, 1e5 do t[i] = -i end table.sort(t, function(a, b) return a < b end) while true do end",
    ] {
        let mut host = MapHost { stop_at: Some(3), ..MapHost::default() };
        let mut interpreter = Interpreter::new("7.0.15", 1);
        let reply =
            eval(&mut interpreter, &mut host, source.as_bytes(), Budget::default(), Version::Resp2);
        let reply = String::from_utf8_lossy(&reply).into_owned();
        assert!(
            reply.starts_with("-ERR Script killed by user with SCRIPT KILL... script: "),
            "{reply}"
        );
        assert_eq!(host.looks, 3);
    }
}

/// How often the host is asked while this runs, with `s` a string of 4 MB and `t` an emptied table of as many bytes.
fn looks_in(work: &str) -> u64 {
    let looks = |work: &str| {
        let source = format!(
            "local s, t = string.rep('7', 2^22), {{}}
             for i = 1, 2^18 do t[i] = i end for i = 1, 2^18 do t[i] = nil end {work}"
        );
        let (mut interpreter, mut host) = (Interpreter::new("7.0.15", 1), MapHost::default());
        let reply =
            eval(&mut interpreter, &mut host, source.as_bytes(), Budget::default(), Version::Resp2);
        assert_eq!(String::from_utf8_lossy(&reply), "$-1\r\n", "{work}");
        host.looks
    };
    looks(work) - looks("")
}

#[test]
fn a_script_can_be_stopped_while_it_builds_a_long_string() {
    for built in [
        "s:rep(1)",
        "string.rep('abc', #s / 3)",
        "s .. 'x'",
        "s:sub(2)",
        "s:upper()",
        "s:reverse()",
        "table.concat({s})",
        "table.concat({1, 2}, s)",
        "string.format('%s', s)",
        "string.format('%q', s)",
        "string.gsub('a', 'a', s)",
        "string.gsub('a', 'a', {a = s})",
        "cjson.encode(s)",
        "cmsgpack.pack(s)",
        "struct.pack('s', s)",
        "struct.unpack('c4000000', s)",
    ] {
        assert!(looks_in(&format!("local built = {built}")) >= 32, "{built}");
    }
}

#[test]
fn a_script_can_be_stopped_after_each_call_that_reads_much() {
    for call in [
        "tonumber, s, 16",
        "cjson.decode, s",
        "struct.size, s",
        "string.find, 'a', s",
        "string.match, 'a', s",
        "next, t",
        "table.maxn, t",
        "cjson.encode, t",
        "cmsgpack.pack, t",
    ] {
        assert!(looks_in(&format!("for i = 1, 10 do pcall({call}) end")) >= 9, "{call}");
    }
}

#[test]
fn long_strings_are_whole_across_their_pieces() {
    for check in [
        "s:rep(3) == s .. s .. s",
        "s:reverse() == string.rep('gfedcba', 30001)",
        "s:upper() == string.rep('ABCDEFG', 30001)",
        "#s == 210007 and s:sub(65534, 65540) == 'gabcdef' and s:sub(-8) == 'gabcdefg'",
        "s:sub(8) == string.rep('abcdefg', 30000) and s:rep(0) == '' and string.rep('', 1e9) == ''",
        "s:gsub('.+', '%0-%1') == s .. '-' .. s",
        "cjson.decode(cjson.encode(s)) == s and cmsgpack.unpack(cmsgpack.pack(s)) == s",
    ] {
        assert_eq!(
            play(&format!("local s = string.rep('abcdefg', 30001) return {check}")),
            ":1\r\n",
            "{check}"
        );
    }
}

#[test]
fn nothing_leaks_from_one_script_to_the_next() {
    let mut interpreter = Interpreter::new("7.0.15", 1);
    let mut play = |source: &str| {
        let mut host = MapHost::default();
        let reply =
            eval(&mut interpreter, &mut host, source.as_bytes(), Budget::default(), Version::Resp2);
        String::from_utf8_lossy(&reply).into_owned()
    };
    let read_only = "Attempt to modify a readonly table";
    for source in [
        "x = 1",
        "_G.x = 1",
        "rawset(_G, 'x', 1)",
        "string.x = 1",
        "redis.call = nil",
        "rawset(redis, 'call', nil)",
        "table.insert(table, 1)",
        "setmetatable(_G, {})",
        "setmetatable(cjson, {})",
        "getmetatable('').__index = nil",
        "getmetatable(_G).__index = nil",
        "getmetatable('').__gc = function() end",
    ] {
        assert!(play(source).contains(read_only), "{source}");
    }
    play(
        "redis.setresp(3) cjson.encode_max_depth(1) cjson.encode_invalid_numbers(true) KEYS.leak = 1 ARGV[1] = 2",
    );
    assert_eq!(
        play("return {cjson.encode({{1}}), #ARGV, KEYS.leak or 0, false}"),
        "*4\r\n$5\r\n[[1]]\r\n:0\r\n:0\r\n$-1\r\n"
    );
    assert!(play("return cjson.encode(1/0)").contains("must not be NaN or Inf"));
    // Other numbers each time, unless a seed asks for the same.
    assert_ne!(play("return tostring(math.random())"), play("return tostring(math.random())"));
}

/// What broke the interpreter and the libraries in C, by the numbers of the reports.
#[test]
fn known_holes_are_errors_here() {
    for (source, reply) in [
        ("return bit.tohex(65535, -2147483648)", "$8\r\n0000FFFF"), // 2024-31449
        ("return {unpack({}, 0, 2147483647)}", "too many results to unpack"), // 2025-46817
        ("return {unpack({}, -2147483648, 2147483647)}", "too many results to unpack"),
        ("getmetatable('').__index = function() return 1 end", "readonly table"), // 2025-46818
        ("return loadstring('return [' .. string.rep('=', 100000))", "$-1"),      // 2025-46819
        (
            "for i = 1, 100 do loadstring(string.rep('x', i), string.rep('y', i)) collectgarbage() end return 1",
            ":1",
        ), // 2025-49844
        ("return tostring(newproxy)", "nonexistent global variable 'newproxy'"),  // 2024-46981
        ("return package.loadlib", "nonexistent global variable 'package'"),      // 2022-0543
        ("return struct.pack('>I2147483648', '10')", "integral size"), // 2018-11219, 2020-14147
        ("return struct.unpack('c2147483647', 'x')", "data string too short"),
        ("return cmsgpack.unpack('\\219\\255\\255\\255\\255x')", "Missing bytes in input."), // 2018-11218
        ("return {err = 'x\\r\\n+forged'}", "-x  +forged\r\n"), // 2025-67733
    ] {
        let found = play(source);
        assert!(found.contains(reply), "{source}\n{found}");
    }
}

/// All names that a script can reach, so that none is added without notice.
#[test]
fn scripts_reach_only_what_is_reviewed() {
    let walk = "
        local seen, names = {}, {}
        local function visit(path, value)
            if type(value) ~= 'table' or seen[value] then return end
            seen[value] = true
            for key, inner in pairs(value) do
                names[#names + 1] = path .. tostring(key)
                if key ~= 'server' then visit(path .. tostring(key) .. '.', inner) end
            end
            if getmetatable(value) then visit(path .. '(metatable).', getmetatable(value)) end
        end
        visit('', _G)
        visit('(string metatable).', getmetatable(''))
        return table.concat(names, ' ')";
    let reply = play(walk);
    let names: BTreeSet<&str> = reply.split_ascii_whitespace().skip(1).collect();
    let reviewed: BTreeSet<&str> =
        include_str!("../reachable.txt").split_ascii_whitespace().collect();
    assert_eq!(names, reviewed, "what reachable.txt says");
    for absent in [
        "os.time",
        "os.execute",
        "io",
        "debug",
        "package",
        "require",
        "module",
        "dofile",
        "loadfile",
        "print",
        "newproxy",
        "setfenv",
        "getfenv",
    ] {
        assert!(!names.contains(absent), "{absent}");
    }
}
