//! Lua patterns: any pattern and text give a match or an error within the budget, and the functions agree on the match.
#![no_main]

mod script_host;

use libfuzzer_sys::fuzz_target;

const SOURCE: &[u8] = b"local text, pattern = ARGV[1], ARGV[2]
pcall(function() for _ in text:gmatch(pattern) do end end)
local replaced, same = pcall(string.gsub, text, pattern, '%0')
if replaced and same ~= text then return 'gsub changed the text' end
local matched, whole = pcall(string.match, text, pattern)
local found, from, to, capture = pcall(string.find, text, pattern)
-- `find` takes a pattern without special characters as plain text, also beyond a zero byte or with a `)` in it.
if not matched or pattern:find('%z') then return 1 end
if not found then return 'only find failed' end
if whole ~= (capture or from and text:sub(from, to)) then return 'find and match differ' end
return 1";

fuzz_target!(|input: (&[u8], &[u8])| {
    let reply = script_host::run(SOURCE, &[input.0, input.1]);
    let is_stopped = reply.starts_with(b"-ERR Script used up its ");
    assert!(reply == b":1\r\n" || is_stopped, "{}", String::from_utf8_lossy(&reply));
});
