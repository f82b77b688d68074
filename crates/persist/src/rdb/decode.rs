//! Values from their written forms, fully checked: no duplicates, no contradictions, nothing left over.
//! An empty collection comes out as such; the caller says what becomes of it. It knows no key.

use std::sync::Arc;

use larder_base::{Millis, number};
use larder_store::{
    Hash, HashBuilder, ListBuilder, SetBuilder, SortedSetBuilder, Text, Thresholds, Typed, Value,
};

use super::input::{AnyInput, simple_text};
use super::packed::Listpack;
use super::templates::{self, Templates};
use super::{Error, Reason, Version, code, module, packed, stream};

/// Before every deadline: whatever was written is there, expired or not.
const ALWAYS: Millis = Millis(i64::MIN);

/// What is wrong with a value, at the place that the caller knows.
type Wrong = &'static str;

const MEMBER_TWICE: Wrong = "a member twice in a set";
const SCORED_TWICE: Wrong = "a member twice in a sorted set";
const FIELD_TWICE: Wrong = "a field twice in a hash";

/// Builders and buffers that keep their allocations from one value of a file to the next. An error leaves a part of its
/// value in them, so they must not be used after one.
#[derive(Default)]
pub(super) struct Scratch {
    builders: Builders,
    /// Texts that cannot be read in the buffer of the source: a member or a whole packed value, and the value of a field.
    first: Vec<u8>,
    second: Vec<u8>,
    /// Those that the file has had so far.
    pub templates: Templates,
}

#[derive(Default)]
struct Builders {
    list: ListBuilder,
    set: SetBuilder,
    sorted: SortedSetBuilder,
    hash: HashBuilder,
}

/// Reads a value of a type.
pub(super) fn value(
    input: &mut AnyInput<'_>,
    kind: u8,
    version: Version,
    limits: &Thresholds,
    scratch: &mut Scratch,
) -> Result<Value, Error> {
    match kind {
        code::STRING => Ok(Value::Text(Arc::new(input.text()?.into_bytes()))),
        code::LIST => plain_list(input, limits, scratch),
        code::SET => plain_set(input, limits, scratch),
        code::ZSET | code::ZSET_2 => plain_sorted_set(input, kind == code::ZSET_2, limits, scratch),
        code::HASH => plain_hash(input, limits, scratch),
        code::LIST_QUICKLIST | code::LIST_QUICKLIST_2 => {
            quicklist(input, kind == code::LIST_QUICKLIST_2, limits, scratch)
        }
        code::HASH_DEADLINES_22 | code::REDIS_HASH_DEADLINES => {
            hash_with_deadlines(input, kind, version, limits)
        }
        code::HASH_LISTPACK_DEADLINES_23 if matches!(version, Version::Valkey(_)) => {
            Err(input.error(Reason::Unsupported("Valkey's type 23 (path hash)")))
        }
        code::REDIS_HASH_LISTPACK_DEADLINES => {
            // The earliest deadline comes first; ours are indexed anew.
            input.array::<8>()?;
            packed_value(input, kind, limits, scratch)
        }
        code::HASH_ZIPMAP
        | code::LIST_ZIPLIST
        | code::SET_INTSET
        | code::ZSET_ZIPLIST
        | code::HASH_ZIPLIST
        | code::HASH_LISTPACK
        | code::ZSET_LISTPACK
        | code::SET_LISTPACK
        | code::HASH_LISTPACK_DEADLINES_23 => packed_value(input, kind, limits, scratch),
        code::STREAM | code::STREAM_2 | code::STREAM_3 => stream::stream(input, kind),
        code::REDIS_STREAM_4 | code::REDIS_STREAM_5 if matches!(version, Version::Redis(_)) => {
            stream::stream(input, kind)
        }
        _ if templates::is_compact(kind) && matches!(version, Version::Redis(_)) => {
            compact_hash(input, kind, limits, scratch)
        }
        code::MODULE_2 => module::value(input),
        other => Err(input.error(refusal(other, version))),
    }
}

/// Why a type of value is refused that we do not have: by its name, where it has one.
pub(super) fn refusal(kind: u8, version: Version) -> Reason {
    let name = match kind {
        code::MODULE_PRE_GA => module::UNKNOWN,
        // What follows are numbers of Redis's line alone.
        _ if matches!(version, Version::Valkey(_)) => return Reason::Unknown(kind),
        code::REDIS_ARRAY => "the type array",
        code::REDIS_ROARING_BITMAP => "a roaring bitmap",
        code::REDIS_SET_LISTPACK_TTL | code::REDIS_SET_TTL => "a set whose members have TTLs",
        code::REDIS_RATE_LIMIT => "a rate limit (GCRA)",
        _ => return Reason::Unknown(kind),
    };
    Reason::Unsupported(name)
}

/// Reads up to `left` items directly in the buffer of the source, and counts them off. `item` takes the one at the front of
/// some bytes and returns the bytes behind it, or `None` to leave it to the caller's general path.
#[inline(always)]
fn buffered_items(
    input: &mut AnyInput<'_>,
    left: &mut u64,
    mut item: impl FnMut(&[u8]) -> Option<Result<&[u8], Wrong>>,
) -> Result<(), Error> {
    let offset = input.offset();
    let buffered = input.buffered();
    let mut rest = buffered;
    while *left > 0
        && let Some(after) = item(rest)
    {
        rest =
            after.map_err(|wrong| invalid(offset + (buffered.len() - rest.len()) as u64, wrong))?;
        *left -= 1;
    }
    let len = buffered.len() - rest.len();
    input.advance(len);
    Ok(())
}

/// Hands on the texts of a list or a set, which follow their number.
#[inline(always)]
fn each_text(
    input: &mut AnyInput<'_>,
    room: &mut Vec<u8>,
    mut add: impl FnMut(Text<'_>) -> Result<(), Wrong>,
) -> Result<(), Error> {
    let mut left = input.length()?;
    loop {
        buffered_items(input, &mut left, |bytes| {
            simple_text(bytes).map(|(text, rest)| add(text).map(|()| rest))
        })?;
        let Some(fewer) = left.checked_sub(1) else { return Ok(()) };
        let offset = input.offset();
        add(input.text_into(room)?).map_err(|wrong| invalid(offset, wrong))?;
        left = fewer;
    }
}

fn plain_list(
    input: &mut AnyInput<'_>,
    limits: &Thresholds,
    scratch: &mut Scratch,
) -> Result<Value, Error> {
    let list = &mut scratch.builders.list;
    each_text(
        input,
        &mut scratch.first,
        #[inline(always)]
        |element| {
            list.add(element, limits);
            Ok(())
        },
    )?;
    Ok(list.finish().wrap())
}

fn plain_set(
    input: &mut AnyInput<'_>,
    limits: &Thresholds,
    scratch: &mut Scratch,
) -> Result<Value, Error> {
    let (begin, set) = (input.offset(), &mut scratch.builders.set);
    each_text(
        input,
        &mut scratch.first,
        #[inline(always)]
        |member| set.add(member, limits).then_some(()).ok_or(MEMBER_TWICE),
    )?;
    Ok(set.finish().ok_or_else(|| invalid(begin, MEMBER_TWICE))?.wrap())
}

fn plain_sorted_set(
    input: &mut AnyInput<'_>,
    binary: bool,
    limits: &Thresholds,
    scratch: &mut Scratch,
) -> Result<Value, Error> {
    let (begin, sorted) = (input.offset(), &mut scratch.builders.sorted);
    let is_negative_zero = |score: f64| score == 0.0 && score.is_sign_negative();
    // The small form has no -0: it is set once the set has the form that it is to have.
    let mut negative_zeros = Vec::new();
    let mut left = input.length()?;
    loop {
        buffered_items(input, &mut left, |bytes| {
            let (member, rest) = simple_text(bytes).filter(|_| binary)?;
            let (score, rest) = rest.split_first_chunk()?;
            let score = f64::from_le_bytes(*score);
            let is_ordinary = !score.is_nan() && !is_negative_zero(score);
            is_ordinary
                .then(|| sorted.add(member, score, limits).then_some(rest).ok_or(SCORED_TWICE))
        })?;
        let Some(fewer) = left.checked_sub(1) else { break };
        let offset = input.offset();
        let member = input.text_into(&mut scratch.first)?;
        let mut score =
            if binary { f64::from_le_bytes(input.array()?) } else { written_score(input)? };
        if score.is_nan() {
            return Err(invalid(offset, "a score that is no number"));
        }
        if is_negative_zero(score) {
            negative_zeros.push(member.to_vec());
            score = 1.0;
        }
        if !sorted.add(member, score, limits) {
            return Err(invalid(offset, SCORED_TWICE));
        }
        left = fewer;
    }
    let mut sorted = sorted.finish(limits).ok_or_else(|| invalid(begin, SCORED_TWICE))?;
    for member in negative_zeros {
        sorted.insert(&member, -0.0, limits);
    }
    Ok(sorted.wrap())
}

/// A score in decimal, with its length before it.
fn written_score(input: &mut AnyInput<'_>) -> Result<f64, Error> {
    let offset = input.offset();
    match input.byte()? {
        253 => Ok(f64::NAN),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        len => {
            let text = input.bytes(u64::from(len))?;
            number::parse_f64(&text).ok_or(invalid(offset, "a score that is no number"))
        }
    }
}

fn plain_hash(
    input: &mut AnyInput<'_>,
    limits: &Thresholds,
    scratch: &mut Scratch,
) -> Result<Value, Error> {
    let (begin, hash) = (input.offset(), &mut scratch.builders.hash);
    let mut left = input.length()?;
    loop {
        buffered_items(input, &mut left, |bytes| {
            let (field, rest) = simple_text(bytes)?;
            let (value, rest) = simple_text(rest)?;
            Some(hash.add(field, value, limits).then_some(rest).ok_or(FIELD_TWICE))
        })?;
        let Some(fewer) = left.checked_sub(1) else { break };
        let offset = input.offset();
        let field = input.text_into(&mut scratch.first)?;
        if !hash.add(field, input.text_into(&mut scratch.second)?, limits) {
            return Err(invalid(offset, FIELD_TWICE));
        }
        left = fewer;
    }
    Ok(hash.finish().ok_or_else(|| invalid(begin, FIELD_TWICE))?.wrap())
}

fn compact_hash(
    input: &mut AnyInput<'_>,
    kind: u8,
    limits: &Thresholds,
    scratch: &mut Scratch,
) -> Result<Value, Error> {
    let (begin, hash) = (input.offset(), &mut scratch.builders.hash);
    let mut compact = scratch.templates.begin(input, kind)?;
    for name in &*Arc::clone(&compact.names) {
        if !hash.add(Text::Bytes(name), Text::Bytes(&compact.next_value(input)?), limits) {
            return Err(invalid(begin, FIELD_TWICE));
        }
    }
    Ok(hash.finish().ok_or_else(|| invalid(begin, FIELD_TWICE))?.wrap())
}

fn hash_with_deadlines(
    input: &mut AnyInput<'_>,
    kind: u8,
    version: Version,
    limits: &Thresholds,
) -> Result<Value, Error> {
    let valkey = matches!(version, Version::Valkey(_));
    // Redis from 7.4 on counts from the earliest deadline; its candidates did not.
    let earliest = if !valkey && kind == code::REDIS_HASH_DEADLINES {
        Some(u64::from_le_bytes(input.array()?))
    } else {
        None
    };
    let mut hash = Hash::new();
    for _ in 0..input.length()? {
        let offset = input.offset();
        let deadline = if valkey { None } else { counted_deadline(input, earliest)? };
        let (field, value) = (input.text()?.into_bytes(), input.text()?.into_bytes());
        let deadline = if valkey { absolute_deadline(input)? } else { deadline };
        if !set_field(&mut hash, &field, &value, deadline, limits) {
            return Err(invalid(offset, FIELD_TWICE));
        }
    }
    Ok(hash.wrap())
}

/// As Redis writes it: 0 for none, else 1 more than the distance from the earliest one.
fn counted_deadline(
    input: &mut AnyInput<'_>,
    earliest: Option<u64>,
) -> Result<Option<Millis>, Error> {
    let offset = input.offset();
    let written = input.length()?;
    let when = match (written, earliest) {
        (0, _) => return Ok(None),
        (written, None) => Some(written),
        (written, Some(earliest)) => earliest.checked_add(written - 1),
    };
    let when = when.and_then(|when| i64::try_from(when).ok());
    when.map(|when| Some(Millis(when))).ok_or(invalid(offset, "a deadline out of range"))
}

/// As Valkey writes it: -1 for none (0 is a moment).
fn absolute_deadline(input: &mut AnyInput<'_>) -> Result<Option<Millis>, Error> {
    let offset = input.offset();
    match i64::from_le_bytes(input.array()?) {
        -1 => Ok(None),
        when @ 0.. => Ok(Some(Millis(when))),
        _ => Err(invalid(offset, "a deadline out of range")),
    }
}

/// A list of packed nodes: ziplists, or listpacks and single texts too big for one.
fn quicklist(
    input: &mut AnyInput<'_>,
    second: bool,
    limits: &Thresholds,
    scratch: &mut Scratch,
) -> Result<Value, Error> {
    let list = &mut scratch.builders.list;
    let kind = if second { code::LIST_QUICKLIST_2 } else { code::LIST_ZIPLIST };
    for _ in 0..input.length()? {
        let offset = input.offset();
        let container = if second { input.length()? } else { 2 };
        let node = input.text_into(&mut scratch.first)?;
        let added = match container {
            // Only a large element has a node to itself.
            1 if node.is_empty() => Err("a node of a list without bytes"),
            1 => {
                list.add(node, limits);
                Ok(())
            }
            2 => node.with_bytes(|node| add_elements(node, kind, limits, list)),
            _ => Err("an unknown container in a list"),
        };
        added.map_err(|wrong| invalid(offset, wrong))?;
    }
    Ok(list.finish().wrap())
}

/// A collection that is one text in the file.
fn packed_value(
    input: &mut AnyInput<'_>,
    kind: u8,
    limits: &Thresholds,
    scratch: &mut Scratch,
) -> Result<Value, Error> {
    let offset = input.offset();
    let Text::Bytes(bytes) = input.text_into(&mut scratch.first)? else {
        return Err(invalid(offset, "a number where a packed value belongs"));
    };
    unpack(bytes, kind, limits, &mut scratch.builders).map_err(|wrong| invalid(offset, wrong))
}

fn unpack(
    bytes: &[u8],
    kind: u8,
    limits: &Thresholds,
    builders: &mut Builders,
) -> Result<Value, Wrong> {
    match kind {
        code::LIST_ZIPLIST => {
            add_elements(bytes, kind, limits, &mut builders.list)?;
            Ok(builders.list.finish().wrap())
        }
        code::SET_INTSET | code::SET_LISTPACK => set_of(bytes, kind, limits, &mut builders.set),
        code::ZSET_ZIPLIST | code::ZSET_LISTPACK => {
            sorted_set_of(bytes, kind, limits, &mut builders.sorted)
        }
        code::HASH_LISTPACK_DEADLINES_23 | code::REDIS_HASH_LISTPACK_DEADLINES => {
            hash_of_triples(bytes, kind, limits)
        }
        _ => hash_of_pairs(bytes, kind, limits, &mut builders.hash),
    }
}

/// Hands on what belongs together, N elements at a time. For a listpack, reading and `add` become one loop without calls.
#[inline(always)]
fn groups<const N: usize>(
    bytes: &[u8],
    kind: u8,
    missing: Wrong,
    mut add: impl FnMut([Text<'_>; N]) -> Result<(), Wrong>,
) -> Result<(), Wrong> {
    if let code::HASH_ZIPMAP | code::HASH_ZIPLIST | code::ZSET_ZIPLIST | code::LIST_ZIPLIST = kind {
        return old_groups(bytes, kind, missing, add);
    }
    let mut listpack = Listpack::new(bytes)?;
    while let Some(first) = listpack.next()? {
        let mut group = [first; N];
        for place in group.iter_mut().skip(1) {
            *place = listpack.next()?.ok_or(missing)?;
        }
        add(group)?;
    }
    Ok(())
}

/// The same for a zipmap or a ziplist.
fn old_groups<const N: usize>(
    bytes: &[u8],
    kind: u8,
    missing: Wrong,
    mut add: impl FnMut([Text<'_>; N]) -> Result<(), Wrong>,
) -> Result<(), Wrong> {
    let (mut group, mut count) = ([Text::Int(0); N], 0);
    let mut take = |element| {
        if let Some(place) = group.get_mut(count) {
            *place = element;
        }
        count = (count + 1) % N;
        if count == 0 { add(group) } else { Ok(()) }
    };
    match kind {
        code::HASH_ZIPMAP => packed::zipmap(bytes, &mut take),
        _ => packed::ziplist(bytes, &mut take),
    }?;
    if count == 0 { Ok(()) } else { Err(missing) }
}

fn add_elements(
    bytes: &[u8],
    kind: u8,
    limits: &Thresholds,
    list: &mut ListBuilder,
) -> Result<(), Wrong> {
    groups(
        bytes,
        kind,
        "a list without an element",
        #[inline(always)]
        |[element]| {
            list.add(element, limits);
            Ok(())
        },
    )
}

fn set_of(
    bytes: &[u8],
    kind: u8,
    limits: &Thresholds,
    set: &mut SetBuilder,
) -> Result<Value, Wrong> {
    let fresh = |is_fresh: bool| is_fresh.then_some(()).ok_or(MEMBER_TWICE);
    match kind {
        code::SET_INTSET => packed::intset(bytes, |member| fresh(set.add(member, limits))),
        _ => groups(
            bytes,
            kind,
            MEMBER_TWICE,
            #[inline(always)]
            |[member]| fresh(set.add(member, limits)),
        ),
    }?;
    Ok(set.finish().ok_or(MEMBER_TWICE)?.wrap())
}

fn sorted_set_of(
    bytes: &[u8],
    kind: u8,
    limits: &Thresholds,
    sorted: &mut SortedSetBuilder,
) -> Result<Value, Wrong> {
    groups(
        bytes,
        kind,
        "a member without a score",
        #[inline(always)]
        |[member, score]| {
            let score = match score {
                Text::Int(value) => Some(value as f64),
                Text::Bytes(text) => number::parse_f64(text),
            };
            let score = score.filter(|score| !score.is_nan()).ok_or("a score that is no number")?;
            if sorted.add(member, score, limits) { Ok(()) } else { Err(SCORED_TWICE) }
        },
    )?;
    Ok(sorted.finish(limits).ok_or(SCORED_TWICE)?.wrap())
}

fn hash_of_pairs(
    bytes: &[u8],
    kind: u8,
    limits: &Thresholds,
    hash: &mut HashBuilder,
) -> Result<Value, Wrong> {
    groups(
        bytes,
        kind,
        "a field without a value",
        #[inline(always)]
        |[field, value]| {
            if hash.add(field, value, limits) { Ok(()) } else { Err(FIELD_TWICE) }
        },
    )?;
    Ok(hash.finish().ok_or(FIELD_TWICE)?.wrap())
}

fn hash_of_triples(bytes: &[u8], kind: u8, limits: &Thresholds) -> Result<Value, Wrong> {
    let mut hash = Hash::new();
    groups(bytes, kind, "a field without a deadline", |[field, value, deadline]| {
        let deadline = match deadline.to_i64() {
            Some(0) => None,
            Some(when @ 1..) => Some(Millis(when)),
            _ => return Err("a deadline out of range"),
        };
        set_text_field(&mut hash, field, value, deadline, limits)
    })?;
    Ok(hash.wrap())
}

fn set_text_field(
    hash: &mut Hash,
    field: Text<'_>,
    value: Text<'_>,
    deadline: Option<Millis>,
    limits: &Thresholds,
) -> Result<(), Wrong> {
    let fresh = field.with_bytes(|field| {
        value.with_bytes(|value| set_field(hash, field, value, deadline, limits))
    });
    if fresh { Ok(()) } else { Err(FIELD_TWICE) }
}

/// False if the field is there already.
fn set_field(
    hash: &mut Hash,
    field: &[u8],
    value: &[u8],
    deadline: Option<Millis>,
    limits: &Thresholds,
) -> bool {
    let fresh = hash.set(field, value, ALWAYS, limits);
    if deadline.is_some() {
        hash.set_deadline(field, deadline, ALWAYS, limits);
    }
    fresh
}

fn invalid(offset: u64, wrong: Wrong) -> Error {
    Error { offset, reason: Reason::Invalid(wrong) }
}
