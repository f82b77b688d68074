//! Reads and builds whole RESP replies as bytes, so that a forwarded reply is copied as it came.

use larder_base::number::parse_i64;
use larder_protocol::token::{self, Framer, Token};

/// The error for a part whose deadline has passed.
pub(crate) const TIMED_OUT: &str = "CLUSTERDOWN No node served the request within forward-timeout";

/// The same if one shard has the whole database. Clients without cluster support wait after this code, as for a server that restarts.
pub(crate) const HOME_IS_AWAY: &str =
    "LOADING The shard of this database did not serve the request within forward-timeout";

/// Whether a whole reply is an error.
pub fn is_error(reply: &[u8]) -> bool {
    matches!(reply.first(), Some(b'-' | b'!'))
}

/// The elements of a whole reply, if it is an array.
pub(crate) fn elements(reply: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = reply;
    let Ok(Token::Aggregate(b'*', count)) = token::take(&mut rest) else { return None };
    let mut elements = Vec::new();
    for _ in 0..count {
        let element;
        (element, rest) = rest.split_at_checked(Framer::default().next(rest).ok()??)?;
        elements.push(element);
    }
    Some(elements)
}

/// The value of a whole reply, if it is an integer.
pub(crate) fn integer(mut reply: &[u8]) -> Option<i64> {
    let Ok(Token::Line(b':', text)) = token::take(&mut reply) else { return None };
    parse_i64(text)
}

/// The bytes of a whole reply, if it is a bulk or verbatim string.
pub(crate) fn string(mut reply: &[u8]) -> Option<&[u8]> {
    match token::take(&mut reply) {
        Ok(Token::String(b'$', bytes)) => Some(bytes),
        Ok(Token::String(b'=', bytes)) => bytes.get("txt:".len()..),
        _ => None,
    }
}

/// An error reply.
pub fn error(text: &str) -> Vec<u8> {
    [b"-", text.as_bytes(), b"\r\n"].concat()
}

/// The error for a reply that does not have its command's form.
pub(crate) fn unexpected() -> Vec<u8> {
    error("ERR Another node sent an unexpected reply to a forwarded request")
}

/// An array of whole replies.
pub(crate) fn array(elements: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", elements.len()).into_bytes();
    elements.iter().for_each(|element| out.extend_from_slice(element.as_ref()));
    out
}

/// The error for a write that may have run. No client library knows its code, so none takes it for a reason to retry.
pub const UNCERTAIN: &str = "UNCERTAIN The key's owner did not answer, so the request may or may not have run. Repeat it only if it is safe to run twice";

/// The error for a request that has not run, and could now only run out of order.
pub const OVERTAKEN: &str = "TRYAGAIN The key's owner has changed, and a later request of this connection for the same key may have run first";

/// Whether a reply is [`UNCERTAIN`].
pub(crate) fn is_uncertain(reply: &[u8]) -> bool {
    reply.strip_prefix(b"-").is_some_and(|text| text.starts_with(UNCERTAIN.as_bytes()))
}
