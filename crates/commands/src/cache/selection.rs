//! The arguments of CACHE.INVALIDATE, and the limits of tags. The server runs that command, because it concerns all slots.

use larder_store::keyspace::tags::names;

use crate::error::CommandError;

pub(super) const BAD_TAGS: CommandError =
    CommandError::text("ERR TAGS takes at most 1024 tags of 1 to 255 bytes each");

/// The keys that an invalidation deletes.
#[derive(Clone, Copy)]
pub enum Selection<'b> {
    /// Those whose names match.
    Pattern(&'b [u8]),
    /// The entries with any of these tags.
    Tags(&'b [&'b [u8]]),
}

impl<'b> Selection<'b> {
    /// Reads the words after the command's name.
    ///
    /// # Errors
    /// They have neither form, or exceed a limit.
    pub fn parse(words: &'b [&'b [u8]]) -> Result<Selection<'b>, CommandError> {
        match words.get(..2).filter(|_| keeps_shared(words)).unwrap_or(words) {
            [option, pattern] if option.eq_ignore_ascii_case(b"MATCH") => {
                Ok(Selection::Pattern(pattern))
            }
            [option, tags @ ..] if option.eq_ignore_ascii_case(b"TAGS") && !tags.is_empty() => {
                names::encode(tags).map(|_| Selection::Tags(tags)).ok_or(BAD_TAGS)
            }
            _ => Err(CommandError::text(
                "ERR CACHE.INVALIDATE takes either MATCH pattern [KEEPSHARED], or TAGS tag [tag ...]",
            )),
        }
    }
}

/// Whether the words after the command's name spare the keys that regions share, as a flush does.
pub fn keeps_shared(words: &[&[u8]]) -> bool {
    matches!(words, [option, _, last] if option.eq_ignore_ascii_case(b"MATCH") && last.eq_ignore_ascii_case(b"KEEPSHARED"))
}

/// Whether a key belongs to a write-behind queue of the libraries. No pattern deletes it, because the database lacks its writes.
pub fn is_write_queue(key: &[u8]) -> bool {
    key.split(|byte| *byte == 0).skip(1).any(|rest| rest.starts_with(b"writes{"))
}

/// The bytes with which every key begins that matches a pattern.
pub fn literal_prefix(pattern: &[u8]) -> Vec<u8> {
    let mut bytes = pattern.iter().copied();
    let next = || match bytes.next()? {
        b'*' | b'?' | b'[' => None,
        b'\\' => bytes.next(),
        byte => Some(byte),
    };
    std::iter::from_fn(next).collect()
}
