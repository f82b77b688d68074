//! CACHE.MGET and CACHE.MSET: the reads and the stores of a batch. Each key has a reply of its own, which may be an error, so that
//! one bad key does not hide the tokens of the others.

use super::options::{GetOptions, SetOptions, Token};
use super::{put, read};
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;

/// The words for each key of CACHE.MSET: the key, its token and its value.
pub(super) const STORE_WORDS: usize = 3;

/// The words of the counted keys. The options follow them.
fn counted<'b>(args: Args<'b>, width: usize) -> Result<&'b [&'b [u8]], CommandError> {
    let count = args.i64(1).ok().and_then(|it| usize::try_from(it).ok()).filter(|it| *it > 0);
    let count = count.ok_or(CommandError::text("ERR numkeys should be greater than 0"))?;
    args.from(2).get(..count.saturating_mul(width)).ok_or(CommandError::SYNTAX)
}

/// Runs the command on one key, and makes its error an element of the reply.
fn answer_one(
    ctx: &mut Context<'_>,
    run: impl FnOnce(&mut Context<'_>) -> Result<Outcome, CommandError>,
) {
    let start = ctx.reply.len();
    if let Err(error) = run(ctx) {
        ctx.reply.truncate(start);
        ctx.reply.error_bytes(error.as_bytes());
    }
}

pub(super) fn get(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let keys = counted(args, 1)?;
    let options = GetOptions::parse_batch(args, 2 + keys.len())?;
    ctx.reply.array(keys.len());
    for key in keys {
        answer_one(ctx, |ctx| read(ctx, args, key, &options));
    }
    Ok(Outcome::Done)
}

pub(super) fn set(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let words = counted(args, STORE_WORDS)?;
    let mut options = SetOptions::parse_from(args, 2 + words.len())?;
    if options.token.or(options.ticket).is_some() || options.is_local {
        return Err(CommandError::SYNTAX);
    }
    let (stores, _) = words.as_chunks::<STORE_WORDS>();
    ctx.reply.array(stores.len());
    for [key, token, value] in stores {
        answer_one(ctx, |ctx| {
            let token = Token::parse(token)?;
            // Such a store must also invalidate the key in other regions.
            if token.is_reservation() {
                return Err(CommandError::text("ERR the token of CACHE.RESERVE needs CACHE.SET"));
            }
            options.token = Some(token);
            put(ctx, key, value, &options)
        });
    }
    Ok(Outcome::Done)
}
