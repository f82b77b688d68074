//! Lenient views of replies, for clients that record a wrong reply as a finding and go on.

use larder_testing::Reply;

/// A string reply as text, or `None` for any other reply.
pub fn string(value: &Reply) -> Option<String> {
    value.as_bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned())
}

/// An integer, or a string that holds one.
pub fn number(value: &Reply) -> Option<i64> {
    value.as_integer().or_else(|| string(value)?.parse().ok())
}

/// The elements of an array reply.
pub fn elements(value: &Reply) -> &[Reply] {
    value.as_array().unwrap_or_default()
}
