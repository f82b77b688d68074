//! The row and the arguments of CACHE.CHANGED. The server has its handler, and the proxy reads its key.

use larder_store::keyspace::tags::names;

use super::selection::BAD_TAGS;
use crate::args::Args;
use crate::error::CommandError;
use crate::rules::{Forwarding, Route, Rules};
use crate::table::{Command, Flags, Group, KeySpec};

/// CACHE.CHANGED.
pub const CHANGED: Command = Command {
    name: "cache.changed",
    arity: -2,
    flags: Flags::WRITE.or(Flags::NOSCRIPT).or(Flags::NO_MULTI),
    keys: &[KeySpec::one(1, "RM delete")],
    since: "0.9.0",
    complexity: "O(N) where N is the number of entries that were built from the key.",
    summary: "Deletes a key, and the entries that were built from it on all shards.",
    usage: "key [KEEP] [TAG tag]",
    ..Command::control(Group::Generic).with(
        Rules::at(Route::Owner)
            .forwarding(Forwarding::Changed)
            .without_values()
            .stands_for(&["unlink"]),
    )
};

/// A request of CACHE.CHANGED.
pub struct Change<'b> {
    /// The key whose source has changed.
    pub key: &'b [u8],
    /// The key already has the new value.
    pub keeps_key: bool,
    /// The arguments of the CACHE.INVALIDATE that deletes the outer values.
    pub words: Vec<&'b [u8]>,
}

impl<'b> Change<'b> {
    /// Reads a whole request.
    ///
    /// # Errors
    /// The client's reply.
    pub fn parse(args: Args<'b>) -> Result<Change<'b>, CommandError> {
        let (key, keeps_key) = (args.at(1), args.is(2, "KEEP"));
        // No tag is empty, and so the empty key can be no part.
        let mut words = vec![&b"TAGS"[..], if key.is_empty() { b"\0" } else { names::of_key(key) }];
        match args.from(2 + usize::from(keeps_key)) {
            [] => {}
            [option, tag] if option.eq_ignore_ascii_case(b"TAG") => {
                names::encode(&[tag]).ok_or(BAD_TAGS)?;
                words.push(tag);
            }
            _ => return Err(CommandError::SYNTAX),
        }
        Ok(Change { key, keeps_key, words })
    }

    /// The tags of the outer values.
    pub fn tags(&self) -> &[&'b [u8]] {
        self.words.get(1..).unwrap_or_default()
    }
}
