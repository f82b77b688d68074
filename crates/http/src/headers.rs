//! Reads the values of the two request headers that decide about access.

use base64ct::{Base64, Encoding};
use hyper::http::uri::Authority;

use crate::host::Credentials;

/// The name or address in a Host header: in lower case, without port, brackets and final dot.
pub fn parse_host(header: &[u8]) -> Option<String> {
    let authority = Authority::try_from(header).ok().filter(|_| !header.contains(&b'@'))?;
    let name = authority.host().trim_start_matches('[').trim_end_matches([']', '.']);
    Some(name.to_ascii_lowercase()).filter(|name| !name.is_empty())
}

/// Reads an Authorization header of the Basic scheme (RFC 7617).
pub fn parse_basic(header: &[u8]) -> Option<Credentials> {
    let (scheme, encoded) = std::str::from_utf8(header).ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = Base64::decode_vec(encoded.trim()).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    let (user, password) = (parts.next()?, parts.next()?);
    let user = if user.is_empty() { b"default" } else { user };
    Some(Credentials { user: user.to_vec(), password: password.to_vec() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_host_header_is_reduced_to_its_name() {
        for (header, name) in [
            ("Cache.Example.:8000", Some("cache.example")),
            ("[::1]:8000", Some("::1")),
            ("127.0.0.1", Some("127.0.0.1")),
            ("other.example@localhost", None),
            ("localhost/path", None),
            (":8000", None),
            ("", None),
        ] {
            assert_eq!(parse_host(header.as_bytes()).as_deref(), name, "{header}");
        }
    }

    #[test]
    fn other_schemes_and_malformed_logins_are_refused() {
        for header in ["Bearer YTpi", "Basic", "Basic !!!", "Basic YWI="] {
            assert!(parse_basic(header.as_bytes()).is_none(), "{header}");
        }
    }

    proptest! {
        #[test]
        fn a_login_is_read_as_it_was_sent(user in "[^:]{0,12}", password: Vec<u8>) {
            let encoded = Base64::encode_string(&[user.as_bytes(), b":", &password].concat());
            let read = parse_basic(format!("bAsIc {encoded}").as_bytes()).unwrap();
            prop_assert_eq!(read.user, if user.is_empty() { b"default" } else { user.as_bytes() });
            prop_assert_eq!(read.password, password);
        }

        #[test]
        fn no_header_causes_a_panic(header: Vec<u8>) {
            parse_host(&header);
            parse_basic(&[b"Basic ", &header[..]].concat());
        }
    }
}
