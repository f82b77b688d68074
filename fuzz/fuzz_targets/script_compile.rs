//! The compiler: any source compiles or is refused, and what compiles also does so within a block. The input is taken as it is, and
//! also as a series of tokens, which gets much further.
#![no_main]

mod script_host;

use larder_script::Script;
use libfuzzer_sys::fuzz_target;

const TOKENS: &str = "a b f 0 1 'x' nil true false ... { } ( ) [ ] , ; . : = .. + - * / % ^ # == ~= < <= > >= and or not \
    if then elseif else end while do for in repeat until function local return break \
    KEYS redis.call pcall unpack ipairs function() function(a,...) f(a) a[1] {a,b}";

fn check(source: &[u8]) {
    if let Err(error) = Script::new(source) {
        assert!(error.text().starts_with(b"ERR "));
        return;
    }
    if source.starts_with(b"#!") {
        return;
    }
    let within =
        [b"local a, b = {1}, 2 local function f(...) return ... end do ", source, b"\nend"]
            .concat();
    match Script::new(&within) {
        Ok(_) => assert!(!script_host::run(&within, &[]).is_empty()),
        // The block and the variables may exceed a limit.
        Err(error) => {
            let text = String::from_utf8_lossy(error.text());
            assert!(
                ["too many", "more than", "too complex"].iter().any(|limit| text.contains(limit)),
                "{text}"
            );
        }
    }
}

fuzz_target!(|input: &[u8]| {
    check(input);
    let tokens: Vec<&str> = TOKENS.split_ascii_whitespace().collect();
    let source: Vec<&str> =
        input.iter().map(|&byte| tokens[usize::from(byte) % tokens.len()]).collect();
    check(source.join(" ").as_bytes());
});
