//! The BF commands, with the replies of RedisBloom 2.8 and the further options of Valkey. The crate `larder_bloom` knows the bits.
//!
//! Replicas must set the same bits, whatever their options and their memory. So a new filter is propagated with all its
//! parameters, only the items before a refused one are propagated, and a replay is not held to the configured limits.

mod copying;
mod creation;
mod reports;
mod rows;

use larder_base::modules;
use larder_bloom::{Filter, Refusal};
use larder_protocol::reply::Reply;
use larder_store::value::module::ModuleValue;
use larder_store::{Deadline, EventClass, Typed};

use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;
use creation::{Insertion, Limits, Recipe};

pub use rows::COMMANDS;

const NOT_FOUND: CommandError = CommandError::data("ERR not found");

fn reserve(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, recipe) = (args.at(1), Recipe::of_reserve(ctx, args)?);
    if ctx.keys.peek::<Filter>(key)?.is_some() {
        return Err(CommandError::data("ERR item exists"));
    }
    let filter = recipe.create(Limits::of(ctx))?;
    store(ctx, key, filter, "bloom.reserve");
    recipe.propagate(ctx, key, &[]);
    ctx.reply.ok();
    Ok(Outcome::Done)
}

/// Stores a filter under a key that is absent.
fn store(ctx: &mut Context<'_>, key: &[u8], filter: Filter, event: &'static str) {
    modules::note_use(filter.id().name);
    ctx.keys.put(key, filter.wrap(), Deadline::None);
    ctx.keys.signal(key, EventClass::Generic, event);
}

fn add(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, limits) = (args.at(1), Limits::of(ctx));
    let is_replay = ctx.keys.repeats();
    let is_new = match ctx.keys.write::<Filter>(key)? {
        Some(mut filter) => {
            let added = filter.add(args.at(2), &|held, more| limits.admit(held, more));
            filter.unchanged_if(added != Ok(true));
            match added {
                // Redis propagates the command even if it has failed in this way.
                Err(Refusal::Full) if is_replay => false,
                added => added.map_err(|refusal| limits.error(filter.bytes(), refusal))?,
            }
        }
        None => {
            create(ctx, key, &Recipe::of_options(ctx), args.from(2), false)?;
            return Ok(Outcome::Done);
        }
    };
    if is_new {
        ctx.keys.signal(key, EventClass::Generic, "bloom.add");
    }
    ctx.reply.boolean(is_new);
    Ok(Outcome::Done)
}

fn madd(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let recipe = Some(Recipe::of_options(ctx));
    add_all(ctx, args.at(1), &Insertion { recipe, items: args.from(2) })
}

fn insert(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let insertion = Insertion::parse(ctx, args)?;
    add_all(ctx, args.at(1), &insertion)
}

fn add_all(
    ctx: &mut Context<'_>,
    key: &[u8],
    insertion: &Insertion<'_>,
) -> Result<Outcome, CommandError> {
    let (items, limits) = (insertion.items, Limits::of(ctx));
    let (is_replay, start) = (ctx.keys.repeats(), ctx.reply.len());
    let Some(mut filter) = ctx.keys.write::<Filter>(key)? else {
        create(ctx, key, insertion.recipe.as_ref().ok_or(NOT_FOUND)?, items, true)?;
        return Ok(Outcome::Done);
    };
    let before = filter.items();
    let accepted = fill(&mut filter, items, limits, &mut ctx.reply);
    let is_changed = filter.items() != before;
    let has_failed_to_grow = accepted.len() < items.len() && filter.scales();
    filter.unchanged_if(!is_changed);
    if is_changed {
        ctx.keys.signal(key, EventClass::Generic, "bloom.add");
        if accepted.len() < items.len() {
            ctx.effects.replicate_as(&[&[&b"BF.MADD"[..], key], accepted].concat());
        }
    }
    // Replies are discarded during replay, so an error inside the array would silently lose items.
    if is_replay && has_failed_to_grow {
        ctx.reply.truncate(start);
        return Err(CommandError::text("ERR the Bloom filter cannot grow as its primary's has"));
    }
    Ok(Outcome::Done)
}

/// Creates a filter with these items, and replies for them. Without `as_array` there is exactly one item.
fn create(
    ctx: &mut Context<'_>,
    key: &[u8],
    recipe: &Recipe,
    items: &[&[u8]],
    as_array: bool,
) -> Result<(), CommandError> {
    let limits = Limits::of(ctx);
    let mut filter = recipe.create(limits)?;
    let accepted = match (as_array, items) {
        (false, [item]) => {
            let is_new = filter.add(item, &|_, _| false).map_err(|it| limits.error(0, it))?;
            ctx.reply.boolean(is_new);
            items
        }
        _ => fill(&mut filter, items, limits, &mut ctx.reply),
    };
    store(ctx, key, filter, "bloom.reserve");
    if !accepted.is_empty() {
        ctx.keys.signal(key, EventClass::Generic, "bloom.add");
    }
    recipe.propagate(ctx, key, accepted);
    Ok(())
}

/// Adds items and writes the array of replies. Returns the items before the first refused one. No later item changes the filter,
/// which stays full.
fn fill<'i>(
    filter: &mut Filter,
    items: &'i [&'i [u8]],
    limits: Limits,
    reply: &mut Reply<'_>,
) -> &'i [&'i [u8]] {
    let (mark, mut answered, mut refused) = (reply.defer(), 0, None);
    for item in items {
        // Memory may become free meanwhile, but the filter must not grow after a refusal.
        let added = filter.add(item, &|held, more| refused.is_none() && limits.admit(held, more));
        match added {
            Ok(is_new) => reply.boolean(is_new),
            Err(refusal) => {
                reply.error_bytes(limits.error(filter.bytes(), refusal).as_bytes());
                refused.get_or_insert(answered);
            }
        }
        answered += 1;
        if matches!(added, Err(Refusal::Full | Refusal::TooLarge(_))) {
            break;
        }
    }
    reply.close_array(mark, answered);
    items.split_at(refused.unwrap_or(items.len())).0
}

/// As in Redis, a key of another type contains nothing.
fn exists(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let filter = ctx.keys.read::<Filter>(args.at(1)).ok().flatten();
    ctx.reply.boolean(filter.is_some_and(|filter| filter.contains(args.at(2))));
    Ok(Outcome::Done)
}

fn mexists(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let filter = ctx.keys.read::<Filter>(args.at(1)).ok().flatten();
    ctx.reply.array(args.from(2).len());
    for item in args.from(2) {
        ctx.reply.boolean(filter.is_some_and(|filter| filter.contains(item)));
    }
    Ok(Outcome::Done)
}
