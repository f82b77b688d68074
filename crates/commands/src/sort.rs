//! SORT and SORT_RO: elements of a list, set or sorted set in order, perhaps by the values of other
//! keys. Those keys have names made from the elements, so both run over the whole keyspace.

use std::borrow::Cow;
use std::cmp::Ordering;

use larder_base::slot::hash_tag;
use larder_base::{Slot, number};
use larder_store::view::OtherSlots;
use larder_store::{Deadline, End, EventClass, Hash, Kind, List, Set, SortedSet, Text, Typed};

use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::cost::Cost;
use crate::error::CommandError;
use crate::rules::{Rules, Special, Touches};
use crate::table::{Begin, Command, Find, Flags, Group, KeySpec};

const CATEGORIES: &[&str] = &["@set", "@sortedset", "@list", "@dangerous"];
const COMPLEXITY: &str = "O(N+M*log(M)) where N is the number of elements and M that of the answer";

/// The sorting commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "sort",
        arity: -2,
        flags: Flags::WRITE
            .or(Flags::DENYOOM)
            .or(Flags::MOVABLE_KEYS)
            .or(Flags::WHOLE_KEYSPACE)
            .or(Flags::APART),
        categories: CATEGORIES,
        keys: &[
            KeySpec::one(1, "RO access"),
            KeySpec::unknown("RO access"),
            KeySpec {
                flags: "OW update",
                begin: Begin::LastOption("STORE", &[("BY", 1), ("GET", 1), ("LIMIT", 2)]),
                find: Find::Unknown,
            },
        ],
        complexity: COMPLEXITY,
        cost: Some(Cost::WHOLE.rebuilding()),
        summary: "Returns or stores the elements of a list, set or sorted set in sorted order.",
        usage: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] \
                [ALPHA] [STORE destination]",
        ..Command::data(
            Group::Generic,
            sort,
            Rules::SEQUENCE.touches(Touches::KeysByPatterns).and(Special::FindsKeys),
        )
    },
    Command {
        name: "sort_ro",
        arity: -2,
        flags: Flags::READONLY.or(Flags::MOVABLE_KEYS).or(Flags::WHOLE_KEYSPACE).or(Flags::APART),
        categories: CATEGORIES,
        keys: &[KeySpec::one(1, "RO access"), KeySpec::unknown("RO access")],
        since: "7.0.0",
        complexity: COMPLEXITY,
        cost: Some(Cost::WHOLE.rebuilding()),
        summary: "Returns the elements of a list, set or sorted set in sorted order. It is the read-only form of SORT.",
        usage: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] \
                [ALPHA]",
        ..Command::data(
            Group::Generic,
            sort_ro,
            Rules::READ.touches(Touches::KeysByPatterns).and(Special::FindsKeys),
        )
    },
];

#[derive(Default)]
struct Options<'a> {
    descending: bool,
    alpha: bool,
    by: Option<&'a [u8]>,
    limit: Option<(i64, i64)>,
    get: Vec<&'a [u8]>,
    store: Option<&'a [u8]>,
}

/// Refuses a request that would read keys which it does not name, for a user who may not read all keys.
///
/// # Errors
/// For the first such option, or what is wrong before it.
pub fn check_patterns(args: Args<'_>, read_only: bool) -> Result<(), CommandError> {
    Options::parse(args, read_only, false).map(drop)
}

impl Options<'_> {
    /// `all_keys`: the patterns of BY and GET may lead to any key.
    fn parse(args: Args<'_>, read_only: bool, all_keys: bool) -> Result<Options<'_>, CommandError> {
        const BY: CommandError =
            CommandError::text("ERR BY option of SORT denied due to insufficient ACL permissions.");
        const GET: CommandError = CommandError::text(
            "ERR GET option of SORT denied due to insufficient ACL permissions.",
        );
        let mut options = Options::default();
        let mut at = 2;
        while at < args.len() {
            let left = args.len() - at - 1;
            if args.is(at, "ASC") {
                options.descending = false;
            } else if args.is(at, "DESC") {
                options.descending = true;
            } else if args.is(at, "ALPHA") {
                options.alpha = true;
            } else if args.is(at, "LIMIT") && left >= 2 {
                options.limit = Some((args.i64(at + 1)?, args.i64(at + 2)?));
                at += 2;
            } else if args.is(at, "STORE") && left >= 1 && !read_only {
                at += 1;
                options.store = Some(args.at(at));
            } else if args.is(at, "BY") && left >= 1 {
                at += 1;
                options.by = Some(args.at(at));
                if !all_keys && !options.unsorted() {
                    return Err(BY);
                }
            } else if args.is(at, "GET") && left >= 1 {
                if !all_keys {
                    return Err(GET);
                }
                at += 1;
                options.get.push(args.at(at));
            } else {
                return Err(CommandError::SYNTAX);
            }
            at += 1;
        }
        Ok(options)
    }

    /// A pattern without a star names no key that depends on the element: nothing to sort by.
    fn unsorted(&self) -> bool {
        self.by.is_some_and(|by| !by.contains(&b'*'))
    }

    /// Refuses patterns that may lead out of the slot of `key`: in a cluster those keys would be taken for missing.
    fn check_slots(&self, key: &[u8], other_slots: OtherSlots) -> Result<(), CommandError> {
        let leaves = |pattern: &&[u8]| {
            let star = pattern.iter().position(|byte| *byte == b'*');
            let Some(fixed) = star.and_then(|star| pattern.get(..star)) else { return false };
            hash_tag(fixed).len() == fixed.len() || Slot::of_key(fixed) != Slot::of_key(key)
        };
        let option = match () {
            () if self.by.iter().any(leaves) => "BY",
            () if self.get.iter().any(leaves) => "GET",
            () => return Ok(()),
        };
        let text = format!(
            "ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots."
        );
        Err(CommandError::new(match other_slots {
            OtherSlots::RefusedWithCure => format!("{text} {}", larder_base::databases::CURE),
            OtherSlots::Refused | OtherSlots::Allowed => text,
        }))
    }

    /// Whether a pattern leads to fields of hashes.
    fn reads_fields(&self) -> bool {
        let mut patterns = self.by.iter().chain(&self.get);
        patterns.any(|pattern| pattern.windows(2).any(|pair| pair == b"->"))
    }

    /// The part of `len` elements that LIMIT leaves.
    fn part(&self, len: usize) -> std::ops::Range<usize> {
        let (offset, count) = self.limit.unwrap_or((0, -1));
        let start = usize::try_from(offset.max(0)).unwrap_or(usize::MAX).min(len);
        let end = match usize::try_from(count) {
            Ok(count) => start.saturating_add(count).min(len),
            Err(_) => len,
        };
        start..end
    }
}

/// What an element is sorted by.
enum Weight {
    Number(f64),
    Text(Option<Vec<u8>>),
    /// The element's own bytes.
    Element,
}

/// The elements in the order of the collection, or against it. Where they stay in that order no more are read than
/// LIMIT leaves.
fn elements(
    ctx: &mut Context<'_>,
    key: &[u8],
    kind: Option<Kind>,
    options: &Options<'_>,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let backwards = options.unsorted() && options.descending;
    let part = |len: usize| match options.unsorted() {
        true => options.part(len),
        false => 0..len,
    };
    let mirrored = |len: usize| {
        let part = part(len);
        if backwards { len - part.end..len - part.start } else { part }
    };
    let mut chosen: Vec<Vec<u8>> = match kind {
        None => return Ok(Vec::new()),
        Some(Kind::List) => ctx.keys.peek::<List>(key)?.map_or_else(Vec::new, |list| {
            let part = mirrored(list.len());
            list.iter_from(part.start).take(part.len()).map(Text::to_vec).collect()
        }),
        Some(Kind::Set) => ctx.keys.peek::<Set>(key)?.map_or_else(Vec::new, |set| {
            let part = part(set.len());
            set.iter().skip(part.start).take(part.len()).map(Text::to_vec).collect()
        }),
        Some(Kind::SortedSet) => ctx.keys.peek::<SortedSet>(key)?.map_or_else(Vec::new, |set| {
            set.range(mirrored(set.len())).map(|(member, _)| member.to_vec()).collect()
        }),
        Some(_) => return Err(CommandError::WRONG_TYPE),
    };
    if backwards && kind != Some(Kind::Set) {
        chosen.reverse();
    }
    Ok(chosen)
}

/// The value that a pattern leads to: a string key, or after `->` a field of a hash.
fn look_up(ctx: &mut Context<'_>, pattern: &[u8], element: &[u8]) -> Option<Vec<u8>> {
    if pattern == b"#" {
        return Some(element.to_vec());
    }
    let star = pattern.iter().position(|byte| *byte == b'*')?;
    let (before, after) = (pattern.get(..star)?, pattern.get(star + 1..)?);
    let arrow = after.windows(2).position(|pair| pair == b"->");
    let (after, field) = match arrow.map(|at| (after.get(..at), after.get(at + 2..))) {
        Some((Some(name), Some(field))) if !field.is_empty() => (name, Some(field)),
        _ => (after, None),
    };
    let key = [before, element, after].concat();
    let now = ctx.keys.gone_by();
    match field {
        Some(field) => {
            let hash = ctx.keys.read::<Hash>(&key).ok()??;
            hash.get(field, now).map(Text::to_vec)
        }
        None => ctx.keys.read_string(&key).ok()?.map(Text::to_vec),
    }
}

fn weigh(
    ctx: &mut Context<'_>,
    options: &Options<'_>,
    element: &[u8],
) -> Result<Weight, CommandError> {
    let text = match options.by {
        Some(pattern) => look_up(ctx, pattern, element).map(Cow::Owned),
        None if options.alpha => return Ok(Weight::Element),
        None => Some(Cow::Borrowed(element)),
    };
    if options.alpha {
        return Ok(Weight::Text(text.map(Cow::into_owned)));
    }
    // As C's strtod, which Redis asks here: a zero byte ends the text, blanks are skipped, and no text is
    // zero.
    let text = text.unwrap_or_default();
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    if text.is_empty() {
        return Ok(Weight::Number(0.0));
    }
    number::parse_f64(text.trim_ascii_start())
        .map(Weight::Number)
        .ok_or(CommandError::data("ERR One or more scores can't be converted into double"))
}

#[inline]
fn compare(a: &(Weight, Vec<u8>), b: &(Weight, Vec<u8>)) -> Ordering {
    match (&a.0, &b.0) {
        // Equal scores fall back on the elements, so that the order is always the same.
        (Weight::Number(x), Weight::Number(y)) => {
            x.partial_cmp(y).unwrap_or(Ordering::Equal).then_with(|| a.1.cmp(&b.1))
        }
        (Weight::Text(x), Weight::Text(y)) => x.cmp(y),
        (Weight::Element, Weight::Element) => a.1.cmp(&b.1),
        _ => Ordering::Equal,
    }
}

fn sort(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    sort_by(ctx, args, Options::parse(args, false, true)?)
}

fn sort_ro(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    sort_by(ctx, args, Options::parse(args, true, true)?)
}

fn sort_by(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    mut options: Options<'_>,
) -> Result<Outcome, CommandError> {
    let other_slots = ctx.keys.other_slots;
    if ctx.settings.in_cluster && other_slots != OtherSlots::Allowed && !ctx.keys.repeats() {
        options.check_slots(args.at(1), other_slots)?;
    }
    let kind = ctx.keys.read_kind(args.at(1));
    // A set has no order of its own, and what is stored or told to a script should not depend on chance.
    let is_kept = options.store.is_some() || ctx.in_script;
    if options.unsorted() && kind == Some(Kind::Set) && is_kept {
        (options.by, options.alpha) = (None, true);
    }
    let mut chosen = elements(ctx, args.at(1), kind, &options)?;
    if !options.unsorted() {
        let mut weighed = Vec::with_capacity(chosen.len());
        for element in chosen {
            weighed.push((weigh(ctx, &options, &element)?, element));
        }
        // Without all weights, the patterns of GET would be looked up for the wrong elements.
        ctx.keys.take_unreadable().map_or(Ok(()), Err)?;
        if options.descending {
            weighed.sort_by(|a, b| compare(b, a));
        } else {
            weighed.sort_by(compare);
        }
        let part = options.part(weighed.len());
        chosen = weighed.drain(part).map(|(_, element)| element).collect();
    }
    let mut rows: Vec<Option<Vec<u8>>> = Vec::with_capacity(chosen.len());
    for element in chosen {
        if options.get.is_empty() {
            rows.push(Some(element));
            continue;
        }
        for pattern in &options.get {
            rows.push(look_up(ctx, pattern, &element));
        }
    }
    // The keys of patterns are not declared, so their values were not fetched before.
    ctx.keys.take_unreadable().map_or(Ok(()), Err)?;
    match options.store {
        Some(target) => {
            store(ctx, target, &rows);
            // Elements whose texts to sort by are equal come in an order that is every server's own.
            let depends = options.alpha && options.by.is_some() && !options.unsorted();
            if (depends || options.reads_fields()) && !rows.is_empty() {
                repeat_stored(ctx, target, &rows);
            }
        }
        None => {
            ctx.reply.array(rows.len());
            for row in &rows {
                match row {
                    Some(text) => ctx.reply.bulk(text),
                    None => ctx.reply.null(),
                }
            }
        }
    }
    Ok(Outcome::Done)
}

/// Stores the rows as a list; without rows the target goes.
fn store(ctx: &mut Context<'_>, target: &[u8], rows: &[Option<Vec<u8>>]) {
    if rows.is_empty() {
        ctx.keys.delete(target);
    } else {
        let mut list = List::fresh();
        for row in rows {
            let element = row.as_deref().unwrap_or_default();
            list.push(element, End::Back, &ctx.settings.thresholds);
        }
        ctx.keys.put(target, list.wrap(), Deadline::None);
        ctx.keys.signal_members(target, EventClass::List, "sortstore", rows.len());
    }
    ctx.reply.count(rows.len());
}

/// A copy stores the same rows: it may still have fields that were due here, or another order, and would find others.
fn repeat_stored(ctx: &mut Context<'_>, target: &[u8], rows: &[Option<Vec<u8>>]) {
    if ctx.effects.are_wanted() {
        ctx.effects.replicate_as(&[b"DEL", target]);
        let mut words: Vec<&[u8]> = vec![b"RPUSH", target];
        words.extend(rows.iter().map(|row| row.as_deref().unwrap_or_default()));
        ctx.effects.replicate_as(&words);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::CommandHarness;
    use larder_store::DbIndex;

    #[test]
    fn sorting() {
        let mut harness = CommandHarness::new();
        let mut view = harness.keyspace.view_all(&harness.settings, DbIndex(0), harness.now);
        let mut list = view.write_or_create::<List>(b"l").unwrap();
        for element in ["3", "1", "2"] {
            list.push(element.as_bytes(), End::Back, &harness.settings.thresholds);
        }
        drop(view);
        harness.script(&[
            ("MSET w1 30 w2 20 w3 10 n1 one n2 two", "+OK"),
            ("SORT l", "*3 $1 1 $1 2 $1 3"),
            ("SORT l DESC LIMIT 0 2", "*2 $1 3 $1 2"),
            ("SORT l LIMIT 5 2", "*0"),
            ("SORT l BY w*", "*3 $1 3 $1 2 $1 1"),
            ("SORT l BY w* GET # GET n*", "*6 $1 3 $-1 $1 2 $3 two $1 1 $3 one"),
            ("SORT l BY nosort", "*3 $1 3 $1 1 $1 2"),
            ("SORT l BY nosort LIMIT 1 1", "*1 $1 1"),
            ("SORT l BY nosort DESC LIMIT 0 2", "*2 $1 2 $1 1"),
            ("SORT l BY nosort DESC LIMIT 2 5", "*1 $1 3"),
            ("SORT l BY nosort LIMIT 9 5", "*0"),
            ("SORT l BY n*", "-ERR One or more scores can't be converted into double"),
            ("SORT l BY n* ALPHA", "*3 $1 3 $1 1 $1 2"),
            ("SORT l STORE d", ":3"),
            ("TYPE d", "+list"),
            ("SORT none STORE d", ":0"),
            ("EXISTS d", ":0"),
            ("SORT_RO l STORE d", "-ERR syntax error"),
            ("SORT w1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    #[test]
    fn a_copy_stores_what_fields_held_here() {
        let mut harness = CommandHarness::new();
        harness.script(&[
            ("RPUSH l 1 2", ":2"),
            ("HSET h2 f old g 3", ":2"),
            ("HSET h1 f x", ":1"),
        ]);
        harness.run("HPEXPIRE h2 10 FIELDS 1 f");
        harness.now = harness.now.saturating_add(1000);
        assert_eq!(harness.run("SORT l GET h*->g GET h*->f DESC STORE d"), ":4");
        assert_eq!(harness.effects, "DEL d; RPUSH d 3   x");
        harness.run("SORT l STORE d");
        assert_eq!(harness.effects, "SORT l STORE d");
    }

    #[test]
    fn a_copy_stores_members_of_equal_weight_in_the_same_order() {
        let mut harness = CommandHarness::new();
        harness.script(&[("SADD s 1 2", ":2"), ("MSET w1 a w2 a", "+OK")]);
        harness.run("SORT s BY w* ALPHA STORE d");
        assert_eq!(harness.effects, "DEL d; RPUSH d 1 2");
        harness.script(&[("RPUSH l 2 1", ":2"), ("ZADD z 1 2 2 1", ":2")]);
        harness.run("SORT l BY w* ALPHA LIMIT 0 1 STORE d");
        assert_eq!(harness.effects, "DEL d; RPUSH d 2");
        harness.run("SORT z BY w* ALPHA STORE d");
        assert_eq!(harness.effects, "DEL d; RPUSH d 2 1");
        for line in ["SORT s ALPHA STORE d", "SORT l BY nosort ALPHA STORE d"] {
            harness.run(line);
            assert_eq!(harness.effects, line);
        }
    }
}
