//! The commands that describe a filter: BF.CARD, BF.INFO and BF.DEBUG.

use larder_bloom::{Family, Filter, Layer};
use larder_protocol::reply::Reply;

use super::NOT_FOUND;
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;

/// A figure of BF.INFO: the word that asks for it, its label, and how it is written, given the limit on a filter's bytes.
type Figure = (&'static str, &'static str, fn(&mut Reply<'_>, &Filter, u64));

/// The figures of Redis, which BF.INFO lists.
const LISTED: &[Figure] = &[
    ("CAPACITY", "Capacity", |reply, filter, _| count(reply, filter.capacity())),
    // With the overhead that Redis reports. MEMORY USAGE has Larder's own.
    ("SIZE", "Size", |reply, filter, _| {
        count(reply, 32 + 64 * filter.layers().len() as u64 + filter.bytes());
    }),
    ("FILTERS", "Number of filters", |reply, filter, _| reply.count(filter.layers().len())),
    ("ITEMS", "Number of items inserted", |reply, filter, _| count(reply, filter.items())),
    ("EXPANSION", "Expansion rate", |reply, filter, _| match filter.scales() {
        true => count(reply, filter.expansion().into()),
        false => reply.null(),
    }),
];

/// The further figures of Valkey. They must be asked for, because clients of Redis read the list by position.
const ON_REQUEST: &[Figure] = &[
    ("ERROR", "Error rate", |reply, filter, _| reply.double(filter.error())),
    ("TIGHTENING", "Tightening ratio", |reply, filter, _| match filter.family() {
        _ if !filter.scales() => reply.null(),
        Family::Redis => reply.double(0.5),
        Family::Valkey { tightening, .. } => reply.double(*tightening),
    }),
    ("MAXSCALEDCAPACITY", "Max scaled capacity", |reply, filter, bytes_max| {
        count(reply, filter.capacity_max(bytes_max).0);
    }),
];

fn count(reply: &mut Reply<'_>, number: u64) {
    reply.integer(i64::try_from(number).unwrap_or(i64::MAX));
}

pub(super) fn card(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    count(&mut ctx.reply, ctx.keys.read::<Filter>(args.at(1))?.map_or(0, Filter::items));
    Ok(Outcome::Done)
}

pub(super) fn info(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    if args.len() > 3 {
        return Err(CommandError::arity("bf.info"));
    }
    let filter = ctx.keys.read::<Filter>(args.at(1))?.ok_or(NOT_FOUND)?;
    let figures = match LISTED.iter().chain(ON_REQUEST).find(|(word, ..)| args.is(2, word)) {
        Some(figure) => std::slice::from_ref(figure),
        None if args.len() == 2 => LISTED,
        None => return Err(CommandError::text("Invalid information value")),
    };
    let has_labels = args.len() == 2 || ctx.reply.is_resp3();
    if has_labels {
        ctx.reply.map(figures.len());
    } else {
        ctx.reply.array(1);
    }
    for (_, label, write) in figures {
        if has_labels {
            ctx.reply.simple(label);
        }
        write(&mut ctx.reply, filter, ctx.settings.bloom.bytes_max);
    }
    Ok(Outcome::Done)
}

pub(super) fn debug(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let filter = ctx.keys.read::<Filter>(args.at(1))?.ok_or(NOT_FOUND)?;
    ctx.reply.array(1 + filter.layers().len());
    ctx.reply.bulk(format!("size:{}", filter.items()).as_bytes());
    for (number, Layer { shape, items, .. }) in (0..).zip(filter.layers()) {
        let error = match filter.family() {
            Family::Redis => shape.error,
            Family::Valkey { tightening, .. } => filter.error() * tightening.powi(number),
        };
        let line = format!(
            "bytes:{} bits:{} hashes:{} hashwidth:64 capacity:{} size:{items} ratio:{}",
            shape.bytes(),
            shape.bits,
            shape.hashes,
            shape.capacity,
            six_digits(error)
        );
        ctx.reply.bulk(line.as_bytes());
    }
    Ok(Outcome::Done)
}

/// A rate as C's `%g` prints it.
fn six_digits(rate: f64) -> String {
    let trimmed = |digits: &str| digits.trim_end_matches('0').trim_end_matches('.').to_owned();
    let scientific = format!("{rate:.5e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    match exponent.trim_start_matches('-').parse::<usize>().unwrap_or(0) {
        zeros @ ..=4 => trimmed(&format!("{rate:.*}", 5 + zeros)),
        zeros => format!("{}e-{zeros:02}", trimmed(digits)),
    }
}
