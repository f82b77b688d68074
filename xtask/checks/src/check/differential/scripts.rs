//! Lua for the differential test: random scripts from a grammar, libraries of them, and commands put into scripts. It knows nothing of
//! servers and replies.
//!
//! In a rule `@n` stands for a number, `@s` a string, `@t` a table, `@b` a condition and `@v` any of these; now and then another kind
//! comes instead. `@i` is always a small integer, `@p` a pattern. Nothing here shows an address, the time or chance.

use larder_base::rng::Rng;
use larder_persist::rdb::dump_functions;

use super::event::{Words, name};

/// The libraries of functions are named `lib0`, `lib1` and so on, below this number.
pub const LIBRARIES: u64 = 3;

/// Rules within each other.
const DEPTH: u32 = 3;

/// Rules of one kind: those that end, and those that go on.
type Rules = [&'static [&'static str]; 2];

#[rustfmt::skip]
const NUMBERS: Rules = [
    &["@i", "@i", "0.5", "-2.75", "255", "4.35", "1e15", "1.7e18", "1e-7", "2^31", "-2^53", "3.14159", "#ARGV", "#KEYS"],
    &[
        "(@n + @n)", "(@n - @n)", "(@n * @n)", "(@n / 4)", "(@n % 7)", "(- @n)", "(@n) ^ 2", "#(@s)", "#(@t)", "(tonumber(@s) or 0)", "(tonumber(@s, 16) or 0)",
        "math.floor(@n)", "math.ceil(@n)", "math.abs(@n)", "math.max(@n, @n)", "math.min(@n, @n)", "math.fmod(@n, 3)", "(math.modf(@n))",
        "bit.band(@n, @n)", "bit.bor(@n, @n)", "bit.bxor(@n, @n)", "bit.bnot(@n)", "bit.lshift(@n, @i)", "bit.arshift(@n, @i)", "bit.rol(@n, @i)", "bit.tobit(@n)",
        "(string.byte(@s, @i) or 0)", "(string.find(@s, @p) or 0)", "(string.find(@s, @s, @i, true) or 0)", "select('#', @v, @v)", "table.maxn(@t)",
        "(struct.unpack('>i2', struct.pack('>i2', @i)))", "struct.size('!4bi2d')", "redis.call('incrby', KEYS[1], @i)", "redis.call('exists', KEYS[1])",
        "(function() local sum = 0 for i = @i, @i do sum = sum + i * @n end return sum end)()",
    ],
];

#[rustfmt::skip]
const STRINGS: Rules = [
    &["'abc'", "''", "'12'", "' 0x1f '", "'1e2'", "'Hello, World'", "'a.b-c d'", r"'x\0y\255'", r#"'"/\n'"#, "ARGV[1]", "KEYS[1]", "'[1,{\"a\":null}]'"],
    &[
        "(@s .. @s)", "(@s .. (@n))", "tostring(@n)", "tostring(@b)", "type(@v)", "string.sub(@s, @i, @i)", "string.upper(@s)", "string.lower(@s)", "string.reverse(@s)",
        "string.rep(@s, @i)", "(string.gsub(@s, @p, '<%0>'))", "(string.gsub(@s, @p, '%1%%', @i))", "(string.gsub(@s, @p, string.upper))", "(string.gsub(@s, @p, {a = 'A', b = false}))",
        "(string.match(@s, @p, @i) or '')", "string.format('%d|%5s|%-4.1s', @i, @s, @s)", "string.format('%.3f %g %e', @n, @n, @n)", "string.format('%q %04x', @s, 200 + @i)",
        "table.concat({@s, @n}, @s)", "table.concat(@t, ',')", "cjson.encode(@v)", "cmsgpack.pack(@v, @v)", "struct.pack('<Hc0s', 20 + @i, @s, @s)", "bit.tohex(@n, @i)", "redis.sha1hex(@s)",
        "(redis.call('get', KEYS[1]) or '')", "redis.call('echo', @s)",
    ],
];

#[rustfmt::skip]
const TABLES: Rules = [
    &["{}", "{1, 2, 3}", "{'b', 'a', 'c'}", "{1, nil, 3}", "{a = 1}", "ARGV", "KEYS"],
    &[
        "{@v, @v}", "{@n, @n, @n}", "{@s, key = @v}", "{[string.sub(@s, 1, 1024)] = @v, [@i] = @v}", "{unpack(@t)}", "{unpack(@t, @i, @i)}", "{string.find(@s, @p)}", "{string.byte(@s, @i, @i)}", "{pcall(error, @s)}",
        "{cjson.decode(cjson.encode(@v))}", "{pcall(cjson.decode, @s)}", "{cmsgpack.unpack(cmsgpack.pack(@v))}", "{pcall(function() return @v end)}",
        "(function(t) table.sort(t) return t end)({@n, @n, @i})", "(function(t) table.insert(t, @i, @s) return t end)({1, 2})", "(function(t) table.remove(t, @i) return t end)({1, 2, 3})",
        "(function() local t = {} for k, v in pairs(@t) do t[#t + 1] = k end return t end)()", "(function() local t = {} for w in string.gmatch(@s, @p) do t[#t + 1] = w end return t end)()",
        "{coroutine.wrap(function(a) coroutine.yield(a, @v) end)(@v)}", "{setmetatable({}, {__index = function(_, k) return k end})[@s]}",
    ],
];

#[rustfmt::skip]
const CONDITIONS: Rules = [&["true", "false", "nil"], &["(@n < @n)", "(@n == @n)", "(@s == @s)", "(not @v)", "(@b and @b)", "(@b or @b)"]];

#[rustfmt::skip]
const PATTERNS: &[&str] = &["'a'", "'%a+'", "'(%w)(%w)'", "'[^a-c]'", "'^.-'", "'%d*'", "'()b'", "'%s?$'", "'%b[]'", "'%f[%w]%w+'", "'(.)%1'", "''", "'['", "'(a'"];

#[rustfmt::skip]
const BODIES: &[&str] = &[
    "return @v", "return @v", "return @t", "return {@v, @v, @v}", "if @b then return @n else return @s end", "local a, b = @v, @v return {b, a}",
    "return {ok = @s}", "return {err = 'MY ' .. @s}", "return redis.error_reply('MY ' .. @s)", "return redis.status_reply(type(@v))",
    // Redis puts a line break in such an error on the wire as it is.
    "error((string.gsub(tostring(@n), '%c', ' ')))",
    "redis.setresp(3) return {@b, {double = @i / 4}, {map = {a = @v}}, {set = {a = true}}}",
    "redis.call('set', KEYS[1], @n) return redis.call('get', KEYS[1])", "return redis.pcall('append', KEYS[1], string.sub(@s, 1, 9))", "return redis.pcall('hincrby', KEYS[1], 'f1', @n)",
];

/// Commands whose replies are the same on all servers, to the letter.
const SCRIPTED: &str = "APPEND COPY DECR DEL EXISTS GET GETDEL GETRANGE HDEL HEXISTS HGET HINCRBY HLEN HMGET HSET HSETNX INCR INCRBY LINDEX LINSERT LLEN \
    LMOVE LPOP LPUSH LRANGE LREM LSET LTRIM MGET MSET PERSIST PFADD PFCOUNT PUBLISH RENAME RPOP RPUSH SADD SCARD SETBIT SETNX SISMEMBER SMOVE SREM STRLEN \
    TYPE XACK XADD XDEL XLEN XRANGE XREVRANGE XTRIM ZADD ZCARD ZCOUNT ZINCRBY ZMSCORE ZPOPMIN ZRANGE ZRANGEBYSCORE ZREM ZSCORE";

/// Scripts for SCRIPT LOAD, and their digests.
pub const KNOWN: &[(&str, &str)] = &[
    ("return {KEYS, ARGV}", "25798f6e367278f6dedc9713a90c526c253106f3"),
    ("return redis.call('incr', KEYS[1])", "2bab3b661081db58bd2341920e0ba7cf5dc77b25"),
    (
        "#!lua flags=no-writes\nreturn redis.call('type', KEYS[1])",
        "7dbedaab33f3b974cc6240cf891459ab3d8c3f89",
    ),
];

/// A script for one key and one argument.
pub fn script(rng: &mut Rng) -> String {
    let shebang = pick(rng, &["", "", "", "", "#!lua\n", "#!lua flags=no-writes\n"]);
    format!("{shebang}{}", body(rng))
}

/// One of the libraries, with the function `f` and its number.
pub fn library(rng: &mut Rng) -> String {
    let (number, flags) =
        (rng.below(LIBRARIES), pick(rng, &["", "", "'no-writes'", "'allow-oom'", "'what'"]));
    format!(
        "#!lua name=lib{number}\nredis.register_function{{function_name = 'f{number}', flags = {{{flags}}}, callback = function(KEYS, ARGV) {} end}}",
        body(rng)
    )
}

/// What FUNCTION DUMP gives for one library.
pub fn payload(rng: &mut Rng) -> Vec<u8> {
    dump_functions([library(rng).as_bytes()]).unwrap_or_default()
}

/// The same command as a script calls it: with its key declared, or not, or so that not even its name is known beforehand.
pub fn wrap(rng: &mut Rng, words: &Words) -> Option<Words> {
    let command = name(words);
    if words.len() < 2 || !SCRIPTED.split_whitespace().any(|known| known == command) {
        return None;
    }
    let (arguments, keys, skipped) = match rng.below(3) {
        0 => (format!("'{command}', KEYS[1], unpack(ARGV)"), "1", 1),
        1 => (format!("'{command}', unpack(ARGV)"), "0", 1),
        _ => ("unpack(ARGV)".to_owned(), "0", 0),
    };
    let (first, call) = (pick(rng, &["", "", "redis.setresp(3) "]), pick(rng, &["call", "pcall"]));
    let source = format!("{first}return redis.{call}({arguments})");
    let head = [pick(rng, &["EVAL", "EVAL", "EVAL", "EVAL_RO"]), &source, keys];
    Some(
        head.iter().map(|word| word.as_bytes().to_vec()).chain(words[skipped..].to_vec()).collect(),
    )
}

fn pick(rng: &mut Rng, choices: &[&'static str]) -> &'static str {
    choices[rng.below_usize(choices.len())]
}

fn body(rng: &mut Rng) -> String {
    let rule = pick(rng, BODIES);
    expand(rng, rule, DEPTH)
}

fn expand(rng: &mut Rng, rule: &str, depth: u32) -> String {
    let mut parts = rule.split('@');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (kind, rest) = part.split_at(1);
        text += &match kind {
            "i" => (i64::try_from(rng.below(11)).unwrap_or(0) - 3).to_string(),
            "p" => pick(rng, PATTERNS).to_owned(),
            _ => value(rng, kind, depth),
        };
        text += rest;
    }
    text
}

fn value(rng: &mut Rng, kind: &str, depth: u32) -> String {
    let rules = match kind {
        // `tostring` must not get a table: it would show the address.
        "n" if rng.below(40) == 0 => STRINGS,
        "s" if rng.below(40) == 0 => [NUMBERS, CONDITIONS][rng.below_usize(2)],
        "n" => NUMBERS,
        "s" => STRINGS,
        "t" => TABLES,
        "b" => CONDITIONS,
        _ => [NUMBERS, STRINGS, TABLES, CONDITIONS][rng.below_usize(4)],
    };
    let goes_on = depth > 0 && rng.below(4) > 0;
    let rule = pick(rng, rules[usize::from(goes_on)]);
    expand(rng, rule, depth.saturating_sub(1))
}
