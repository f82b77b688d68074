//! Finds out whether a sampled read hit or missed, after it has run. The paths of GET and SET pass nothing on for this: the answer
//! comes from the worker's counters, or else from the reply.

use std::cell::Cell;

use larder_commands::{Flags, Group};
use larder_protocol::token::{self, Token};

use crate::request::Request;
use crate::telemetry::key_events::Kind;
use crate::telemetry::stats::Stats;

/// A worker's counters after one command.
#[derive(Clone, Copy)]
struct Mark {
    commands: u64,
    hits: u64,
    misses: u64,
}

thread_local! {
    static LAST: Cell<Option<Mark>> = const { Cell::new(None) };
}

/// The result of the command that has just been counted, if it made exactly one lookup. This must be called for every command
/// while events are recorded.
pub fn only_lookup(stats: &Stats) -> Option<Kind> {
    let Stats { commands, hits, misses, .. } = *stats;
    let before = LAST.replace(Some(Mark { commands, hits, misses }))?;
    let grown = |now: u64, before: u64| now.checked_sub(before);
    match (
        grown(commands, before.commands)?,
        grown(hits, before.hits)?,
        grown(misses, before.misses)?,
    ) {
        (1, 1, 0) => Some(Kind::Hit),
        (1, 0, 1) => Some(Kind::Miss),
        _ => None,
    }
}

/// The result for each key of a request; empty if it is no read of values.
pub fn results(request: &Request<'_>, only_lookup: Option<Kind>, reply: &[u8]) -> Vec<Kind> {
    let (command, keys) = (request.entry.command, request.keys.len());
    match only_lookup {
        // TTL, OBJECT and MEMORY USAGE are what tools such as `larder keys` ask.
        _ if matches!(command.group, Group::Generic | Group::Server) => Vec::new(),
        Some(kind) if keys == 1 => vec![kind],
        // Transactions and scripts count their lookups together, at their end.
        _ if command.flags.has(Flags::READONLY) => by_reply(reply, keys),
        _ => Vec::new(),
    }
}

/// Takes nil and empty replies for misses. A reply such as that of MGET has one element for each key.
fn by_reply(mut reply: &[u8], keys: usize) -> Vec<Kind> {
    let kind = |token: Option<Token<'_>>| match token {
        Some(Token::Line(b'$' | b'*' | b'_', _) | Token::Aggregate(_, 0)) => Kind::Miss,
        _ => Kind::Hit,
    };
    match token::take(&mut reply).ok() {
        Some(Token::Aggregate(b'*', length)) if length == keys as u64 => {
            (0..keys).map(|_| kind(token::take(&mut reply).ok())).collect()
        }
        whole => vec![kind(whole); keys],
    }
}

#[cfg(test)]
mod tests {
    use super::Kind::{Hit, Miss};
    use super::*;

    #[test]
    fn nil_and_empty_replies_are_misses() {
        assert_eq!(by_reply(b"*3\r\n$1\r\nx\r\n$-1\r\n_\r\n", 3), [Hit, Miss, Miss]);
        assert_eq!(by_reply(b"%0\r\n", 1), [Miss]);
        assert_eq!(by_reply(b":1\r\n", 2), [Hit, Hit]);
    }
}
