//! `string`.

use std::ops::Range;

use smallvec::SmallVec;

use super::pattern::{Capture, Caret, Found, Pattern, Trouble, find_byte};
use super::{Functions, natives};
use crate::host::Host;

use crate::lua::heap::Closure;
use crate::lua::number::{self, count};
use crate::lua::value::{Native, Str};
use crate::lua::vm::WHOLE;
use crate::lua::{Args, Raise, Returned, Value, Vm};

/// The functions of `string`.
pub const FUNCTIONS: &Functions = natives! {
    "byte" => byte,
    "char" => char_of,
    "find" => find,
    "format" => super::format::format,
    "gfind" => gmatch,
    "gmatch" => gmatch,
    "gsub" => gsub,
    "len" => len,
    "lower" => lower,
    "match" => match_text,
    "rep" => rep,
    "reverse" => reverse,
    "sub" => sub,
    "upper" => upper,
};

type Done = Result<Returned, Raise>;

/// A place counted from the end if it is negative.
fn place(value: i64, len: usize) -> i64 {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    if value >= 0 { value } else { len.saturating_add(value).saturating_add(1).max(0) }
}

fn len(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let text = vm.string_arg(args, 0)?;
    Ok(Returned::One(Value::Number(count(vm.heap.strings.bytes(text).len()))))
}

/// The bytes from one place to another, both given as scripts give them.
fn range(len: usize, from: i64, to: i64) -> Range<usize> {
    let from = usize::try_from(place(from, len).max(1)).unwrap_or(usize::MAX);
    from - 1..usize::try_from(place(to, len)).unwrap_or_default().min(len)
}

fn sub(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let text = vm.string_arg(args, 0)?;
    let (from, to) = (vm.integer_arg(args, 1)?, vm.integer_arg_or(args, 2, -1)?);
    let part = range(vm.heap.strings.bytes(text).len(), from, to);
    vm.substring(host, text, part).map(Returned::One)
}

fn byte(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let text = vm.string_arg(args, 0)?;
    let from = vm.integer_arg_or(args, 1, 1)?;
    let from = place(from, vm.heap.strings.bytes(text).len());
    let to = vm.integer_arg_or(args, 2, from)?;
    let bytes = vm.heap.strings.bytes(text);
    let part = bytes.get(range(bytes.len(), from, to)).unwrap_or_default();
    if part.len() > 7990 {
        return Err(vm.error("string slice too long"));
    }
    vm.out.extend(part.iter().map(|&byte| Value::Number(f64::from(byte))));
    Ok(Returned::Out)
}

fn char_of(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let mut text = Vec::with_capacity(args.count);
    for at in 0..args.count {
        match u8::try_from(vm.int_arg(args, at)?) {
            Ok(byte) => text.push(byte),
            Err(_) => return Err(vm.argument_error(args, at, "invalid value")),
        }
    }
    vm.heap.string_from(text.into()).map(Returned::One)
}

fn rep(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let text = vm.string_arg(args, 0)?;
    let times = usize::try_from(vm.int_arg(args, 1)?).unwrap_or_default();
    vm.repeat(host, text, times).map(Returned::One)
}

fn changed(vm: &mut Vm, host: &mut dyn Host, args: Args, change: impl Fn(&u8) -> u8) -> Done {
    let text = vm.string_arg(args, 0)?;
    let mut out = vm.buffer(vm.heap.strings.bytes(text).len())?;
    vm.append_as(host, &mut out, text, WHOLE, |out, piece| out.extend(piece.iter().map(&change)))?;
    vm.heap.string_from(out.into()).map(Returned::One)
}

fn lower(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    changed(vm, host, args, u8::to_ascii_lowercase)
}

fn upper(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    changed(vm, host, args, u8::to_ascii_uppercase)
}

fn reverse(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let text = vm.string_arg(args, 0)?;
    vm.reverse(host, text).map(Returned::One)
}

// ---- Patterns ----

/// Counts the work and memory of a pattern against the script's budget.
fn meter(vm: &mut Vm, host: &mut dyn Host) -> impl FnMut(usize, usize) -> Result<(), Raise> {
    |work, bytes| {
        vm.heap.check_room(bytes)?;
        vm.charge(host, i64::try_from(work).unwrap_or(i64::MAX))
    }
}

/// Looks for a pattern from a place on. Only the cache keeps a compiled pattern afterwards, so nested calls cannot pile up large ones.
fn search(
    vm: &mut Vm,
    host: &mut dyn Host,
    (text, pattern): (Str, Str),
    from: usize,
    caret: Caret,
    found: &mut Found,
) -> Result<bool, Raise> {
    // Nearly every search ends before the host must be asked again, and then needs no exclusive access to the interpreter.
    let strings = &vm.heap.strings;
    if let Some(known) = vm.session.patterns.get(pattern.hash, strings.bytes(pattern), caret) {
        let before = strings.meter();
        // Any error leads to the general way below, which finds the real one.
        let mut briefly =
            |work, _| if strings.try_charge(work) { Ok(()) } else { Err(Raise::OUT_OF_MEMORY) };
        if let Ok(is_found) = known.find(strings.bytes(text), from, found, &mut briefly) {
            return Ok(is_found);
        }
        strings.set_meter(before);
    }
    let compiled =
        vm.with_text(pattern, |vm, bytes| Pattern::compile(bytes, caret, &mut meter(vm, host)))?;
    let outcome =
        vm.with_text(text, |vm, text| compiled.find(text, from, found, &mut meter(vm, host)));
    vm.session.patterns.put(pattern.hash, vm.heap.strings.bytes(pattern), caret, compiled);
    outcome.map_err(|trouble| raise(vm, trouble))
}

fn raise(vm: &mut Vm, trouble: Trouble) -> Raise {
    match trouble {
        Trouble::Pattern(message) => vm.error(message),
        Trouble::Raise(raise) => raise,
    }
}

/// A capture as a value.
#[inline]
fn captured(
    vm: &mut Vm,
    host: &mut dyn Host,
    text: Str,
    found: &Found,
    at: usize,
) -> Result<Value, Raise> {
    match found.capture(at).map_err(|trouble| raise(vm, trouble))? {
        Capture::Text(from, to) => vm.substring(host, text, from..to),
        Capture::Position(at) => Ok(Value::Number(count(at + 1))),
    }
}

/// Adds all captures to the results, or the whole match if the pattern has none.
#[inline(always)]
fn push_captures(vm: &mut Vm, host: &mut dyn Host, text: Str, found: &Found) -> Done {
    if found.capture_count() <= 1 && vm.out.is_empty() {
        return captured(vm, host, text, found, 0).map(Returned::One);
    }
    for at in 0..found.capture_count().max(1) {
        let value = captured(vm, host, text, found, at)?;
        vm.out.push(value);
    }
    Ok(Returned::Out)
}

fn find(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let (text, pattern, from) = search_args(vm, args)?;
    let bytes = vm.heap.strings.bytes(pattern);
    let is_special = |byte: &u8| {
        matches!(byte, b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-')
    };
    if vm.arg(args, 3).is_true() || !bytes.iter().take_while(|byte| **byte != 0).any(is_special) {
        let source = vm.heap.strings.bytes(text);
        let rest = source.get(from..).unwrap_or_default();
        let found = match bytes {
            // Preparing the general search takes longer than a search in a short text.
            [only] => find_byte(*only, rest),
            [first, ..] if rest.len() < 64 => rest
                .windows(bytes.len())
                .position(|it| it.first() == Some(first) && it.iter().eq(bytes)),
            _ => memchr::memmem::find(rest, bytes),
        };
        let len = bytes.len();
        return Ok(match found {
            Some(at) => {
                let first = from + at;
                vm.out.extend([first + 1, first + len].map(|at| Value::Number(count(at))));
                Returned::Out
            }
            None => Returned::One(Value::Nil),
        });
    }
    let found = &mut Found::default();
    if !search(vm, host, (text, pattern), from, Caret::Anchor, found)? {
        return Ok(Returned::One(Value::Nil));
    }
    vm.out.extend([found.from + 1, found.to].map(|at| Value::Number(count(at))));
    if found.capture_count() > 0 { push_captures(vm, host, text, found) } else { Ok(Returned::Out) }
}

fn match_text(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let (text, pattern, from) = search_args(vm, args)?;
    let found = &mut Found::default();
    match search(vm, host, (text, pattern), from, Caret::Anchor, found)? {
        true => push_captures(vm, host, text, found),
        false => Ok(Returned::One(Value::Nil)),
    }
}

#[inline(always)]
fn search_args(vm: &mut Vm, args: Args) -> Result<(Str, Str, usize), Raise> {
    let (text, pattern) = (vm.string_arg(args, 0)?, vm.string_arg(args, 1)?);
    let len = vm.heap.strings.bytes(text).len();
    let from = place(vm.integer_arg_or(args, 2, 1)?, len);
    let from = usize::try_from(from.saturating_sub(1)).unwrap_or_default().min(len);
    Ok((text, pattern, from))
}

static NEXT_MATCH: Native = Native { name: "gmatch", run: next_match };

fn gmatch(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let (text, pattern) = (vm.string_arg(args, 0)?, vm.string_arg(args, 1)?);
    let values = Box::new([Value::Str(text), Value::Str(pattern), Value::Number(0.0)]);
    let closure = vm.heap.closure(Closure::Native { native: &NEXT_MATCH, values })?;
    Ok(Returned::One(Value::Function(closure)))
}

fn next_match(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let Some(closure) = args.closure else { return Ok(Returned::Nothing) };
    let Some(Closure::Native { values: bound, .. }) = vm.heap.closures.get(closure.0) else {
        return Ok(Returned::Nothing);
    };
    let [Value::Str(text), Value::Str(pattern), Value::Number(from)] = bound[..] else {
        return Ok(Returned::Nothing);
    };
    let from = usize::try_from(number::to_i64(from)).unwrap_or_default();
    if from > vm.heap.strings.bytes(text).len() {
        return Ok(Returned::Nothing);
    }
    let found = &mut Found::default();
    if !search(vm, host, (text, pattern), from, Caret::Literal, found)? {
        return Ok(Returned::Nothing);
    }
    // An empty match must not come again.
    let next = found.to + usize::from(found.to == found.from);
    if let Some(Closure::Native { values, .. }) = vm.heap.closures.get_mut(closure.0)
        && let Some(place) = values.get_mut(2)
    {
        *place = Value::Number(count(next));
    }
    push_captures(vm, host, text, found)
}

fn gsub(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let (text, pattern) = (vm.string_arg(args, 0)?, vm.string_arg(args, 1)?);
    let replacement = match vm.arg(args, 2) {
        Value::Number(_) => Value::Str(vm.string_arg(args, 2)?),
        value @ (Value::Str(_) | Value::Table(_) | Value::Function(_) | Value::Native(_)) => value,
        _ => return Err(vm.argument_error(args, 2, "string/function/table expected")),
    };
    let len = vm.heap.strings.bytes(text).len();
    let most = vm.int_arg_or(args, 3, i64::MAX)?;
    let is_anchored = vm.heap.strings.bytes(pattern).first() == Some(&b'^');
    let (mut out, mut found) = (Vec::with_capacity(len.min(1024) + 32), Found::default());
    let (mut done, mut at) = (0_i64, 0);
    while done < most && search(vm, host, (text, pattern), at, Caret::Anchor, &mut found)? {
        done += 1;
        vm.append(host, &mut out, text, at..found.from)?;
        replace(vm, host, text, &found, replacement, &mut out)?;
        vm.heap.check_room(out.len())?;
        at = found.to;
        if found.to == found.from {
            // Behind an empty match one byte is passed over.
            vm.append(host, &mut out, text, at..at + 1)?;
            at += 1;
        }
        if at > len || is_anchored {
            break;
        }
    }
    vm.append(host, &mut out, text, at..len)?;
    let result = vm.heap.string_from(out.into())?;
    vm.out.extend([result, Value::Number(number::from_i64(done))]);
    Ok(Returned::Out)
}

/// Writes what comes in the place of a match.
fn replace(
    vm: &mut Vm,
    host: &mut dyn Host,
    text: Str,
    found: &Found,
    replacement: Value,
    out: &mut Vec<u8>,
) -> Result<(), Raise> {
    let value = match replacement {
        Value::Str(template) => return expand(vm, host, text, found, template, out),
        Value::Table(_) => {
            let key = captured(vm, host, text, found, 0)?;
            vm.index(host, replacement, key, None)?
        }
        _ => {
            let mut captures = SmallVec::<[Value; 4]>::new();
            for at in 0..found.capture_count().max(1) {
                captures.push(captured(vm, host, text, found, at)?);
            }
            vm.call_value(host, replacement, &captures)?
        }
    };
    match value {
        Value::Nil | Value::Bool(false) => vm.append(host, out, text, found.from..found.to)?,
        Value::Str(value) => vm.append(host, out, value, WHOLE)?,
        Value::Number(value) => number::write(out, value),
        other => {
            let message = format!("invalid replacement value (a {})", other.type_name());
            return Err(vm.error(&message));
        }
    }
    Ok(())
}

/// `%1` in a replacement stands for a capture, `%0` for the whole match.
fn expand(
    vm: &mut Vm,
    host: &mut dyn Host,
    text: Str,
    found: &Found,
    template: Str,
    out: &mut Vec<u8>,
) -> Result<(), Raise> {
    let mut at = 0;
    loop {
        let rest = vm.heap.strings.bytes(template).get(at..).unwrap_or_default();
        let Some(plain) = find_byte(b'%', rest) else {
            return vm.append(host, out, template, at..WHOLE.end);
        };
        let meant = rest.get(plain + 1).copied().unwrap_or_default();
        vm.append(host, out, template, at..at + plain)?;
        at += plain + 2;
        match meant {
            b'0' => vm.append(host, out, text, found.from..found.to)?,
            b'1'..=b'9' => {
                let capture = found.capture(usize::from(meant - b'1'));
                match capture.map_err(|trouble| raise(vm, trouble))? {
                    Capture::Text(from, to) => vm.append(host, out, text, from..to)?,
                    Capture::Position(at) => number::write(out, count(at + 1)),
                }
            }
            other => out.push(other),
        }
        vm.heap.check_room(out.len())?;
        vm.charge(host, 1)?;
    }
}
