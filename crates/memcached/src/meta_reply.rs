//! The replies of the meta commands, which repeat the flags of their request in its order.

use crate::ITEM_OVERHEAD_BYTES;
use crate::number::{self, RELATIVE_SECONDS_MAX, parse_exptime};
use crate::outcome::{Facts, Outcome, Status};
use crate::words::{NOT_NUMERIC, words};

/// Whether a request with these words behind its command has the flag `q`.
pub fn is_quiet(arguments: &[u8]) -> bool {
    words(arguments).skip(1).any(|flag| flag.first() == Some(&b'q'))
}

/// Writes the reply. `arguments` are the words of the request behind its command.
pub fn write(kind: u8, arguments: &[u8], outcome: &Outcome<'_>, out: &mut Vec<u8>) {
    let mut rest = words(arguments);
    let key = rest.next().unwrap_or_default();
    if kind == b'e' {
        return write_debug(key, outcome, out);
    }
    let flags = rest.skip(usize::from(kind == b's'));
    let has = |letter: u8| flags.clone().any(|flag| flag.first() == Some(&letter));
    let has_value = outcome.status.is_success()
        && matches!(kind, b'g' | b'a')
        && has(b'v')
        && !outcome.facts.has(Facts::UNCHANGED);
    let (code, is_ordinary) = match (outcome.status, kind) {
        (Status::NotNumeric, _) => {
            return out.extend_from_slice(&[NOT_NUMERIC.as_bytes(), b"\r\n"].concat());
        }
        (Status::Missing, b'g') => (b"EN", true),
        (Status::Done, b'g') | (Status::Created, b'g' | b'a') => (b"HD", false),
        (Status::Done | Status::Created, _) => (b"HD", true),
        (Status::Missing, _) => (b"NF", false),
        (Status::NotStored, _) => (b"NS", false),
        (Status::Changed, _) => (b"EX", false),
    };
    if is_ordinary && has(b'q') {
        return;
    }
    match has_value {
        true => number::write(out, b"VA ", outcome.value.len()),
        false => out.extend_from_slice(code),
    }
    let shown: &[u8] = match (kind, outcome.status.is_success()) {
        (b'g', true) => b"kOcfsthl",
        (b'a', true) => b"kOct",
        (b's', true) => b"kOcs",
        (b's', false) => b"kOc",
        _ => b"kO",
    };
    for (at, flag) in flags.clone().enumerate() {
        match flag.first().filter(|letter| shown.contains(letter)) {
            Some(b'k') => {
                let marker: &[u8] = if has(b'b') { b" b" } else { b"" };
                [b" k", key, marker].iter().for_each(|part| out.extend_from_slice(part));
            }
            Some(b'O') => [b" ", flag].iter().for_each(|part| out.extend_from_slice(part)),
            Some(b'c') => number::write(out, b" c", outcome.cas),
            Some(b'f') => number::write(out, b" f", outcome.flags),
            Some(b's') => number::write(out, b" s", outcome.size),
            Some(b't') => number::write(out, b" t", ttl_at(at, flags.clone(), outcome)),
            Some(b'h') => number::write(out, b" h", u8::from(outcome.facts.has(Facts::FETCHED))),
            Some(b'l') => number::write(out, b" l", outcome.idle_s),
            _ => {}
        }
    }
    for (fact, flag) in [(Facts::LOST, b" Z"), (Facts::STALE, b" X"), (Facts::WON, b" W")] {
        if outcome.facts.has(fact) {
            out.extend_from_slice(flag);
        }
    }
    out.extend_from_slice(b"\r\n");
    if has_value {
        out.extend_from_slice(outcome.value);
        out.extend_from_slice(b"\r\n");
    }
}

/// Flags take effect from left to right, so `t` shows the time that the flags before it have set.
fn ttl_at<'a>(at: usize, flags: impl Iterator<Item = &'a [u8]>, outcome: &Outcome<'_>) -> i64 {
    let is_created = outcome.status == Status::Created;
    let (mut before, mut changes_later) = (None, false);
    for (position, flag) in flags.enumerate() {
        match flag {
            [letter @ (b'T' | b'N'), time @ ..] if *letter == b'T' || is_created => {
                match position < at {
                    true => before = parse_exptime(time),
                    false => changes_later = true,
                }
            }
            _ => {}
        }
    }
    match before {
        None => outcome.old_ttl_s,
        Some(0) => -1,
        Some(seconds @ 1..=RELATIVE_SECONDS_MAX) if changes_later => seconds,
        Some(_) => outcome.ttl_s,
    }
}

fn write_debug(key: &[u8], outcome: &Outcome<'_>, out: &mut Vec<u8>) {
    if !outcome.status.is_success() {
        return out.extend_from_slice(b"EN\r\n");
    }
    out.extend_from_slice(b"ME ");
    out.extend_from_slice(key);
    number::write(out, b" exp=", outcome.ttl_s);
    number::write(out, b" la=", outcome.idle_s);
    number::write(out, b" cas=", outcome.cas);
    out.extend_from_slice(if outcome.facts.has(Facts::FETCHED) {
        b" fetch=yes"
    } else {
        b" fetch=no"
    });
    let overhead = ITEM_OVERHEAD_BYTES + key.len() + if outcome.flags == 0 { 0 } else { 4 };
    number::write(out, b" cls=1 size=", outcome.size.saturating_add(overhead as u64));
    out.extend_from_slice(b"\r\n");
}
