//! How tags spell the names and values of a database. The libraries spell them the same way.

use larder_marks::tags::PREFIX;
use sha2::{Digest, Sha256};

/// A longer name is never known, so that a tag with any value fits into 255 bytes.
pub const NAME_BYTES_MAX: usize = 200;

/// An identifier without the characters that structure a tag.
pub fn quote(identifier: &str) -> String {
    let quoted = identifier.chars().map(|it| match it {
        '_' | '-' => it.to_string(),
        _ if it.is_ascii_alphanumeric() || !it.is_ascii() => it.to_string(),
        _ => format!("%{:02X}", u32::from(it)),
    });
    quoted.collect()
}

/// The source with this name.
pub fn source(name: &str) -> String {
    format!("{PREFIX}{}", quote(name))
}

/// The key on which a writer waits for its commit.
pub fn wait_key(source: &str, id: &str) -> String {
    format!("{source}/wait/{id}")
}

/// The value of a string in a tag. Addresses and tokens must not reach files or reports.
pub fn hashed(text: &[u8]) -> String {
    hex::encode(Sha256::digest(text).first_chunk::<8>().copied().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_values_are_spelled_as_the_manual_says() {
        assert_eq!(quote("My Table.x=é_-*%"), "My%20Table%2Ex%3Dé_-%2A%25");
        assert_eq!(hashed(b"abc"), "ba7816bf8f01cfea");
    }
}
