//! The rules of write-through: CACHE.RESERVE before the write to the database, and CACHE.SET with its token afterwards.
//!
//! A reservation that is still in place proves that no other write has ended since it began, so its value is the newest. Any other
//! value is never stored. The entry is then deleted, unless versions prove that it is newer.

use larder_store::Deadline;

use super::options::{Token, last_millis};
use super::{head_at, moment, unsigned};
use crate::args::Args;
use crate::cache_entry::{Head, LOADING, NEVER};
use crate::context::{Context, Outcome};
use crate::error::CommandError;
use crate::lease::remove_entry;
use crate::string::store;

/// The old value goes at once, because the writer may die between its commit and its CACHE.SET.
pub(super) fn reserve(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, now) = (args.at(1), unsigned(ctx.keys.now()));
    let lease_until = now + last_millis(args)?;
    head_at(ctx, key)?;
    let token = Token::reserve(ctx.rng, now, ctx.keys.keyspace().tags().ticket());
    let head = Head {
        kind: LOADING,
        token: token.id,
        lease_until,
        stored: now,
        until: NEVER,
        ..Head::default()
    };
    store_reservation(ctx, key, &head);
    ctx.reply.bulk(token.text().as_bytes());
    Ok(Outcome::Done)
}

fn store_reservation(ctx: &mut Context<'_>, key: &[u8], head: &Head) {
    store(ctx, key, &head.with_body(b""), Deadline::At(moment(head.lease_until)));
}

/// Whether CACHE.RESERVE has written the entry. The reservations of `larder-client` have no time in their tokens, and do not follow
/// the rule for versions.
fn is_reserved(head: &Head) -> bool {
    let token = Token { id: head.token, ticket: None };
    head.kind == LOADING && token.is_reservation() && token.age_ms(head.stored) == 0
}

/// Whether the value of a write may be stored. If not, this makes sure that no older value stays.
///
/// The version of a reservation is the highest of the other writes that have ended during it, or 0.
pub(super) fn admit(
    ctx: &mut Context<'_>,
    key: &[u8],
    old: Option<Head>,
    token: Token,
    version: Option<u64>,
) -> bool {
    let Some(old) = old else { return false };
    let is_own = old.is_leased_to(token, unsigned(ctx.keys.now()));
    match version {
        _ if is_own && old.version < version.unwrap_or(1) => return true,
        Some(version) if old.token != token.id && is_reserved(&old) => {
            store_reservation(ctx, key, &Head { version: version.max(old.version), ..old });
        }
        Some(version) if old.kind != LOADING && old.version >= version => {}
        _ => remove_entry(ctx, key),
    }
    false
}
