//! Conditions on the present value of a string (IFEQ, IFNE, IFDEQ, IFDNE), and the commands DELEX and DIGEST.

use larder_store::Text;
use twox_hash::XxHash3_64;

use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;

/// The number of hexadecimal digits in a digest.
const DIGEST_LEN: usize = 16;

/// One of the four conditions, with its argument.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Comparison<'a> {
    wanted: &'a [u8],
    by_digest: bool,
    pub is_negated: bool,
}

impl<'a> Comparison<'a> {
    /// The condition at this position, if there is one and its argument follows.
    pub fn parse(args: Args<'a>, at: usize) -> Option<Comparison<'a>> {
        let all = [
            ("IFEQ", false, false),
            ("IFNE", false, true),
            ("IFDEQ", true, false),
            ("IFDNE", true, true),
        ];
        let (_, by_digest, is_negated) = all.into_iter().find(|(word, ..)| args.is(at, word))?;
        Some(Comparison { wanted: args.get(at + 1)?, by_digest, is_negated })
    }

    /// Whether both are the same option, whatever their arguments are.
    pub fn is_same_option(self, other: Comparison<'_>) -> bool {
        (self.by_digest, self.is_negated) == (other.by_digest, other.is_negated)
    }

    /// Whether a value meets the condition.
    pub fn holds(self, value: Text<'_>) -> Result<bool, CommandError> {
        let is_equal = if !self.by_digest {
            value.with_bytes(|bytes| bytes == self.wanted)
        } else if self.wanted.len() == DIGEST_LEN {
            digest_of(value).as_bytes().eq_ignore_ascii_case(self.wanted)
        } else {
            return Err(CommandError::text("ERR must be exactly 16 hexadecimal characters"));
        };
        Ok(is_equal != self.is_negated)
    }
}

/// Whether a request has one of the four conditions at a position from `from` on.
#[must_use]
pub(super) fn compares(args: Args<'_>, from: usize) -> bool {
    (from..args.len()).any(|at| Comparison::parse(args, at).is_some())
}

/// The 64-bit XXH3 hash of a value, in hexadecimal. Clients compute the same digest on their side.
fn digest_of(value: Text<'_>) -> String {
    format!("{:0DIGEST_LEN$x}", value.with_bytes(XxHash3_64::oneshot))
}

pub(super) fn digest(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    match ctx.keys.read_string(args.at(1))? {
        Some(value) => ctx.reply.bulk(digest_of(value).as_bytes()),
        None => ctx.reply.null(),
    }
    Ok(Outcome::Done)
}

pub(super) fn delex(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    if !matches!(args.len(), 2 | 4) {
        return Err(CommandError::arity("delex"));
    }
    let key = args.at(1);
    let holds = match ctx.keys.record(key) {
        None => false,
        Some(_) if args.len() == 2 => true,
        Some(record) => {
            let value = record.text_value().ok_or(CommandError::text(
                "ERR Key should be of string type if conditions are specified",
            ))?;
            let comparison = Comparison::parse(args, 2).ok_or(CommandError::text(
                "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE",
            ))?;
            comparison.holds(value)?
        }
    };
    super::delete_if(ctx, key, holds)
}
