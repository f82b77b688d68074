//! The commands that copy a whole filter: BF.SCANDUMP and BF.LOADCHUNK for Redis's family, and BF.LOAD for Valkey's.
//!
//! An iterator is 0 before the header, and otherwise one more than the number of bitmap bytes that have been copied.

use larder_base::number::parse_i64;
use larder_bloom::redis::{self, Header, Misfit};
use larder_bloom::{Family, Filter, Refusal, valkey};
use larder_store::EventClass;

use super::creation::Limits;
use super::{NOT_FOUND, store};
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;

const BAD_DATA: CommandError = CommandError::data("ERR received bad data");
const OF_VALKEY: CommandError =
    CommandError::data("ERR this filter has Valkey's format. Copy it with DUMP and RESTORE");
const EVENT: &str = "bloom.load";

pub(super) fn scandump(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let filter = ctx.keys.read::<Filter>(args.at(1))?.ok_or(NOT_FOUND)?;
    let iterator =
        parse_i64(args.at(2)).ok_or(CommandError::text("Second argument must be numeric"))?;
    if *filter.family() != Family::Redis {
        return Err(OF_VALKEY);
    }
    let (next, chunk) = match usize::try_from(iterator) {
        Ok(0) => (1, Header::encode(filter)),
        Ok(iterator) => {
            let chunk = redis::read_chunk(filter, iterator - 1);
            (if chunk.is_empty() { 0 } else { iterator + chunk.len() }, chunk)
        }
        Err(_) => (0, Vec::new()),
    };
    ctx.reply.array(2);
    ctx.reply.count(next);
    ctx.reply.bulk(&chunk);
    Ok(Outcome::Done)
}

pub(super) fn loadchunk(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, chunk) = (args.at(1), args.at(3));
    let iterator =
        parse_i64(args.at(2)).ok_or(CommandError::text("ERR Second argument must be numeric"))?;
    match ctx.keys.write::<Filter>(key)? {
        Some(mut filter) => {
            if *filter.family() != Family::Redis {
                return Err(OF_VALKEY);
            }
            let end = usize::try_from(iterator).ok().filter(|end| *end >= chunk.len().max(1));
            let offset = (end.ok_or(BAD_DATA)? - chunk.len()).checked_sub(1);
            let written = offset
                .ok_or(Misfit::Outside)
                .and_then(|offset| redis::write_chunk(&mut filter, offset, chunk));
            filter.unchanged_if(written.is_err());
            written.map_err(|misfit| {
                CommandError::data(match misfit {
                    Misfit::Outside => "ERR invalid offset - no link found",
                    Misfit::TooLong => "ERR invalid chunk - Too big for current filter",
                })
            })?;
            ctx.keys.signal(key, EventClass::Generic, EVENT);
        }
        None if iterator == 1 => {
            let header = Header::decode(chunk).map_err(|_| BAD_DATA)?;
            admit(ctx, header.bytes())?;
            store(ctx, key, header.into_filter().map_err(|_| BAD_DATA)?, EVENT);
        }
        None => return Err(NOT_FOUND),
    }
    ctx.reply.ok();
    Ok(Outcome::Done)
}

pub(super) fn load(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, dump) = (args.at(1), args.at(2));
    if ctx.keys.peek::<Filter>(key)?.is_some() {
        return Err(CommandError::data("BUSYKEY Target key name already exists."));
    }
    admit(ctx, dump.len() as u64)?;
    let filter = valkey::decode(dump).map_err(|damaged| {
        CommandError::new(format!("ERR bloom object decoding failed: {}", damaged.0))
    })?;
    store(ctx, key, filter, EVENT);
    ctx.reply.ok();
    Ok(Outcome::Done)
}

fn admit(ctx: &Context<'_>, bytes: u64) -> Result<(), CommandError> {
    let limits = Limits::of(ctx);
    if limits.admit(0, bytes) { Ok(()) } else { Err(limits.error(0, Refusal::TooLarge(bytes))) }
}
