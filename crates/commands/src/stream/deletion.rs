//! XDELEX and XACKDEL: deleting entries with regard to the consumer groups that refer to them. Replicas and the append-only
//! file get XACK and XDEL, which older servers know.

use larder_store::Impact;
use larder_store::value::stream::{Name, Stream, StreamId};

use super::{CLASS, ids};
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::effects::Effects;
use crate::error::CommandError;

/// The reply for an id that is not in the stream (XDELEX) or not pending in the group (XACKDEL).
const NOT_FOUND: i64 = -1;
/// The reply for an entry that was deleted.
const DELETED: i64 = 1;
/// The reply for an entry that ACKED keeps.
const STILL_REFERENCED: i64 = 2;

/// What a deletion does about groups that still refer to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum References {
    /// KEEPREF: the id stays in their PELs.
    Keep,
    /// DELREF: the id is removed from their PELs.
    Delete,
    /// ACKED: the entry is kept until every group has read and acknowledged it.
    Acked,
}

impl References {
    /// The option at this position, if it is one of the three.
    pub fn parse(args: Args<'_>, at: usize) -> Option<References> {
        let all = [("KEEPREF", Self::Keep), ("DELREF", Self::Delete), ("ACKED", Self::Acked)];
        all.into_iter().find(|(word, _)| args.is(at, word)).map(|(_, references)| references)
    }
}

/// Reads `[KEEPREF | DELREF | ACKED] IDS numids id ...`, in either order, from a position on.
fn parse(args: Args<'_>, mut at: usize) -> Result<(References, &[&[u8]]), CommandError> {
    let (mut references, mut named) = (None, None);
    while at < args.len() {
        if let (None, Some(option)) = (references, References::parse(args, at)) {
            references = Some(option);
            at += 1;
        } else if args.is(at, "IDS") && at + 1 < args.len() {
            let count = args.i64(at + 1).ok().and_then(|count| usize::try_from(count).ok());
            let count = count
                .filter(|count| *count > 0)
                .ok_or(CommandError::text("ERR Number of IDs must be a positive integer"))?;
            named = Some(args.from(at + 2).get(..count).ok_or(CommandError::text(
                "ERR The `numids` parameter must match the number of arguments",
            ))?);
            at += 2 + count;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    let named = named.ok_or(CommandError::text("ERR IDS option is required"))?;
    Ok((references.unwrap_or(References::Keep), named))
}

pub(super) fn xdelex(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    delete(ctx, args, None)
}

pub(super) fn xackdel(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    delete(ctx, args, Some(args.at(2)))
}

/// Deletes entries. With a `group`, it deletes only entries that are pending there, and acknowledges them first.
fn delete(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    group: Option<&[u8]>,
) -> Result<Outcome, CommandError> {
    let key = args.at(1);
    let stream = ctx.keys.peek::<Stream>(key)?;
    let (references, named) = parse(args, 2 + usize::from(group.is_some()))?;
    ctx.reply.array(named.len());
    if stream.is_none_or(|stream| group.is_some_and(|name| stream.group(name).is_none())) {
        named.iter().for_each(|_| ctx.reply.integer(NOT_FOUND));
        return Ok(Outcome::Done);
    }
    let wanted = named.iter().map(|text| ids::parse(text, 0));
    let wanted = wanted.collect::<Result<Vec<StreamId>, CommandError>>()?;
    let mut stream = ctx.keys.write::<Stream>(key)?.ok_or(CommandError::NO_SUCH_KEY)?;
    let (mut handled, mut deleted) = (Vec::new(), Vec::new());
    for id in wanted {
        if let Some(name) = group
            && !stream.group_mut(name).is_some_and(|group| group.acknowledge(id))
        {
            ctx.reply.integer(NOT_FOUND);
            continue;
        }
        handled.push(id);
        if references == References::Acked && stream.is_referenced(id) {
            ctx.reply.integer(STILL_REFERENCED);
        } else if stream.delete(id) {
            stream.note_deleted(id);
            deleted.push(id);
            ctx.reply.integer(DELETED);
        } else {
            ctx.reply.integer(if group.is_some() { DELETED } else { NOT_FOUND });
        }
    }
    let mut acknowledged = 0;
    if let Some(name) = group {
        replicate_for_ids(&mut ctx.effects, &[b"XACK", key, name], &handled);
        acknowledged += handled.len();
    }
    if references == References::Delete {
        acknowledged += drop_references(&mut stream, key, &handled, &mut ctx.effects);
    }
    replicate_for_ids(&mut ctx.effects, &[b"XDEL", key], &deleted);
    stream.set_impact(if deleted.is_empty() { Impact::Quiet } else { Impact::Changed });
    super::count_changes(ctx, key, acknowledged as u64);
    if !deleted.is_empty() {
        ctx.keys.signal_members(key, CLASS, "xdel", deleted.len());
    }
    Ok(Outcome::Done)
}

/// Removes these ids from the PEL of every group, and returns how many items that were.
pub(super) fn drop_references(
    stream: &mut Stream,
    key: &[u8],
    ids: &[StreamId],
    effects: &mut Effects,
) -> usize {
    let referring =
        stream.groups().filter(|group| ids.iter().any(|id| group.pending_at(*id).is_some()));
    let names: Vec<Name> = referring.map(|group| group.name().clone()).collect();
    let mut count = 0;
    for name in names {
        let Some(group) = stream.group_mut(name.as_bytes()) else { continue };
        let dropped: Vec<StreamId> =
            ids.iter().copied().filter(|id| group.acknowledge(*id)).collect();
        replicate_for_ids(effects, &[b"XACK", key, name.as_bytes()], &dropped);
        count += dropped.len();
    }
    count
}

/// Replicates a command that ends with a list of ids. A long list is split, because the arguments of a request are limited.
pub(super) fn replicate_for_ids(effects: &mut Effects, head: &[&[u8]], ids: &[StreamId]) {
    const IDS_MAX: usize = 1024;
    if !effects.are_wanted() {
        return;
    }
    for part in ids.chunks(IDS_MAX) {
        let texts: Vec<Vec<u8>> = part.iter().map(|id| ids::text(*id)).collect();
        let words = head.iter().copied().chain(texts.iter().map(Vec::as_slice));
        effects.replicate_as(&words.collect::<Vec<_>>());
    }
}
