//! CLUSTERSCAN, of Valkey 9.1: lists the keys of the whole cluster in steps. A cursor has the form `layout-{tag}-position`: the tag
//! is in the slot that comes next, so that clients send it to whoever has that slot now.

use std::sync::LazyLock;

use larder_base::{Slot, glob};
use larder_commands::rules::{Rules, Touches};
use larder_commands::{Args, Command, CommandError, Flags, Group, KeySpec};
use larder_protocol::reply::Reply;
use larder_store::value::type_names;
use larder_store::view::ScanLimits;
use larder_store::{ExpiryMode, RecordRef, SLOT_BITS};

use super::DISABLED;
use crate::cluster::slot_words;
use crate::control::all_slots::slot_of_pattern;
use crate::dispatch::listings;
use crate::dispatch::outcome::Retry;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::node::slot_wait;

const BAD_CURSOR: CommandError = CommandError::text("ERR Invalid cursor");
const OTHER_SLOT: CommandError = CommandError::text("ERR Cursor slot mismatch with SLOT argument");

/// The row.
pub(super) const ROW: ControlCommand = ControlCommand::new(
    Command {
        name: "clusterscan",
        arity: -2,
        since: "9.1.0",
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, "not_key")],
        categories: &["@keyspace"],
        complexity: "O(1) a call, O(N) for all N keys",
        summary: "Lists the keys of the whole cluster in batches, with a cursor.",
        usage: "cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]",
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        ..Command::control(Group::Cluster).with(Rules::LOCAL.touches(Touches::SlotOfCursor))
    },
    run,
);

/// What a request asks for besides its cursor.
struct Wanted<'b> {
    pattern: Option<&'b [u8]>,
    kind: Option<&'static str>,
    count: usize,
    slot: Option<Slot>,
}

impl<'b> Wanted<'b> {
    fn read(args: Args<'b>) -> Result<Wanted<'b>, CommandError> {
        let mut wanted = Wanted { pattern: None, kind: None, count: 10, slot: None };
        for at in (2..args.len()).step_by(2) {
            let value = args.get(at + 1).ok_or(CommandError::SYNTAX)?;
            if args.is(at, "COUNT") {
                let count = usize::try_from(args.i64(at + 1)?).ok().filter(|count| *count > 0);
                wanted.count = count.ok_or(CommandError::SYNTAX)?;
            } else if args.is(at, "MATCH") {
                wanted.pattern = (value != b"*").then_some(value);
            } else if args.is(at, "TYPE") {
                let name = String::from_utf8_lossy(value);
                let kind = type_names().find(|kind| name.eq_ignore_ascii_case(kind));
                let unknown = || CommandError::new(format!("ERR unknown type name '{name}'"));
                wanted.kind = Some(kind.ok_or_else(unknown)?);
            } else if args.is(at, "SLOT") {
                if wanted.slot.is_some() {
                    return Err(CommandError::text("ERR SLOT option can only be specified once"));
                }
                wanted.slot = Slot::new(slot_words::slot(args, at + 1)?);
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(wanted)
    }

    fn takes(&self, record: RecordRef<'_>) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, record.key()))
            && self.kind.is_none_or(|kind| kind == record.type_name())
    }
}

/// Where a scan goes on.
struct Cursor<'b> {
    /// Which server's tables the position is for: it means nothing to another one.
    layout: &'b [u8],
    slot: Slot,
    position: u64,
}

impl<'b> Cursor<'b> {
    fn read(text: &'b [u8]) -> Option<Cursor<'b>> {
        let mut parts = text.splitn(3, |byte| *byte == b'-');
        let (layout, _, position) = (parts.next()?, parts.next()?, parts.next()?);
        let position = std::str::from_utf8(position).ok()?.parse().ok()?;
        Some(Cursor { layout, slot: Slot::of_key(text), position })
    }
}

fn run(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    if !call.sees_cluster() {
        return Err(DISABLED);
    }
    let wanted = Wanted::read(args)?;
    let of_pattern = wanted.pattern.and_then(slot_of_pattern);
    let only = wanted.slot.or(of_pattern);
    let is_vain = of_pattern.is_some_and(|slot| Some(slot) != only);
    if args.at(1) == b"0" {
        let first = only.or(Slot::new(0)).filter(|_| !is_vain);
        answer(&mut call.reply(), &next_slot(first), 0, &[]);
        return Ok(());
    }
    let cursor = Cursor::read(args.at(1)).ok_or(BAD_CURSOR)?;
    if wanted.slot.is_some_and(|slot| slot != cursor.slot) {
        return Err(OTHER_SLOT);
    }
    if is_vain || only.is_some_and(|slot| slot != cursor.slot) {
        let ahead = only.filter(|slot| !is_vain && *slot > cursor.slot);
        answer(&mut call.reply(), &next_slot(ahead), 0, &[]);
        return Ok(());
    }
    let layout = server.run_id.get(..8).unwrap_or_default();
    let is_whole = server.node.engine.keyspace.is_unsharded(call.session.db);
    let last = only.or((0..).map_while(Slot::new).take_while(|_| is_whole).last());
    let last = last.unwrap_or_else(|| server.cluster.table().end_of_run(cursor.slot));
    let position = if cursor.layout == layout.as_bytes() { cursor.position } else { 0 };
    let start = position << SLOT_BITS | u64::from(cursor.slot.get());

    let (mut found, mut keys) = (0usize, Vec::new());
    let mut list = Reply::new(&mut keys, call.session.version);
    let mut view = server.node.engine.keyspace.view_none(
        &server.node.engine.settings,
        call.session.db,
        call.runner.now,
    );
    // What is due is not shown. It goes when a command meets it that tells the replicas.
    view.set_expiry_mode(ExpiryMode::Hide);
    view.roam();
    let is_alone = call.others.is_none() && !call.in_exec;
    if is_alone {
        view.limit_wait(slot_wait::patience);
    }
    let filter = listings::key_filter(server, call.session);
    let takes = |record: RecordRef<'_>| {
        wanted.takes(record) && filter.as_ref().is_none_or(|shows| shows(record.key()))
    };
    let has_filter = wanted.pattern.is_some() || wanted.kind.is_some();
    let limits = ScanLimits::new(wanted.count, is_alone && has_filter);
    let next = view.scan_within(Some(last.get()), start, limits, takes, |key| {
        list.bulk(key);
        found += 1;
    });
    if let Some(wait) = slot_wait::missed_by(&view) {
        call.retry = Some(Retry::After(wait));
        return Ok(());
    }
    drop(view);
    let next = match next {
        0 if only.is_some() => next_slot(None),
        0 => next_slot(Slot::new(last.get() + 1)),
        more => {
            let slot = Slot::new((more & ((1 << SLOT_BITS) - 1)) as u16);
            format!("{layout}-{{{}}}-{}", tag_of(slot.unwrap_or(last)), more >> SLOT_BITS)
        }
    };
    answer(&mut call.reply(), &next, found, &keys);
    Ok(())
}

/// The cursor that begins with a slot, on whichever server; that of the end for `None`.
fn next_slot(slot: Option<Slot>) -> String {
    slot.map_or_else(|| "0".to_owned(), |slot| format!("0-{{{}}}-0", tag_of(slot)))
}

fn answer(reply: &mut Reply<'_>, cursor: &str, found: usize, keys: &[u8]) {
    reply.array(2);
    reply.bulk(cursor.as_bytes());
    reply.array(found);
    reply.raw(keys);
}

/// A short text in each slot.
static TAGS: LazyLock<Vec<String>> = LazyLock::new(|| {
    const LETTERS: &str = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let mut tags = vec![String::new(); Slot::COUNT];
    let mut texts = vec![String::new()];
    while tags.iter().any(String::is_empty) {
        let longer =
            |text: &String| LETTERS.chars().map(|letter| format!("{text}{letter}")).collect();
        texts = texts.iter().flat_map(|text| -> Vec<String> { longer(text) }).collect();
        for text in &texts {
            if let Some(tag) = tags.get_mut(Slot::of_key(text.as_bytes()).index())
                && tag.is_empty()
            {
                tag.clone_from(text);
            }
        }
    }
    tags
});

fn tag_of(slot: Slot) -> &'static str {
    TAGS.get(slot.index()).map_or("", String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_has_a_short_text() {
        for slot in (0..).map_while(Slot::new) {
            assert_eq!(Slot::of_key(tag_of(slot).as_bytes()), slot);
            assert!((1..=3).contains(&tag_of(slot).len()));
        }
    }

    #[test]
    fn a_pattern_with_a_fixed_tag_has_one_slot() {
        for pattern in ["a", "{a}*", "{a}?b", "b{a}[x]"] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), Some(Slot::of_key(b"a")), "{pattern}");
        }
        for pattern in ["a*", "*{a}", "{a*}", "{a?}x", "{}a*", "[{]a}"] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), None, "{pattern}");
        }
    }
}
