//! CACHE.TICKET: the start of a load whose caller has no token of CACHE.GET, because it keeps leases of its own.

use larder_store::keyspace::tags::names;

use super::options::{SetOptions, Token};
use super::{judge_load, unsigned};
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;
use crate::rules::Rules;
use crate::table::{Command, Flags, Group, KeySpec};

pub(super) const TICKET: Command = Command {
    name: "cache.ticket",
    arity: -2,
    // Without READONLY it goes to the primary, whose log alone has the invalidations.
    flags: Flags::FAST,
    categories: &["@read"],
    keys: &[KeySpec::one(1, "RO")],
    since: "0.9.0",
    summary: "Marks the start of a load, so that its value is refused if one of its tags is invalidated meanwhile.",
    usage: "key [PART]",
    ..Command::data(Group::String, ticket, Rules::READ.stands_for(&["get"]))
};

fn ticket(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (tags, now) = (ctx.keys.keyspace().tags(), ctx.keys.now());
    let change = match args.len() {
        2 => None,
        3 if args.is(2, "PART") => tags.read_part(ctx.keys.db(), args.at(1), now),
        _ => return Err(CommandError::SYNTAX),
    };
    let ticket = Token::draw(ctx.rng, unsigned(now), Some(tags.ticket()));
    ctx.reply.array(1 + usize::from(change.is_some()));
    ctx.reply.bulk(ticket.text().as_bytes());
    change.iter().for_each(|tag| ctx.reply.bulk(tag));
    Ok(Outcome::Done)
}

/// The options with which LEASE.SET describes a load.
pub(crate) struct Ticket<'b>(Token, SetOptions<'b>);

impl<'b> Ticket<'b> {
    /// `None` if the request ends before this position.
    pub(crate) fn parse(args: Args<'b>, first: usize) -> Result<Option<Self>, CommandError> {
        let options = SetOptions::parse_lag(args, first)?;
        match options.ticket {
            None if options.has_lag() => Err(CommandError::SYNTAX),
            ticket => Ok(ticket.map(|it| Ticket(it, options))),
        }
    }

    /// The time at which the entry must end, or `None` if it is refused. The caller must store an accepted entry.
    pub(crate) fn judge(self, ctx: &mut Context<'_>, key: &[u8], entry: &[u8]) -> Option<u64> {
        let tags: Vec<&[u8]> = names::of_entry(entry).collect();
        judge_load(ctx, key, self.0, &SetOptions { tags: &tags, ..self.1 })
    }
}
