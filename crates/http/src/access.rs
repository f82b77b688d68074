//! Who may make a request: protected mode, TLS, the login and the Host header. It knows no path.

use std::net::{IpAddr, SocketAddr};

use base64ct::{Base64, Encoding};
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::http::uri::Authority;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::host::{Credentials, Host, Login, Viewer};

/// What is known of a connection before its first request.
pub struct Origin {
    /// The client's address.
    pub peer: SocketAddr,
    /// The address at which the connection arrived.
    pub local: SocketAddr,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
    /// The client's certificate.
    pub certificate: Option<CertificateDer<'static>>,
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// No password is set, and the client is on another machine.
    ProtectedMode,
    /// The server accepts clients only over TLS.
    NeedsTls,
    /// The Host header does not name this node.
    ForeignHost,
    /// The password is missing or wrong.
    NeedsLogin,
    /// The user may not run this command, which shows the same.
    NeedsRight(&'static str),
}

/// A request that has passed all checks.
pub struct Admitted {
    /// The server as the user may see it.
    pub viewer: Box<dyn Viewer>,
    /// The name and password that the request gave.
    pub credentials: Option<Credentials>,
}

impl Admitted {
    /// Checks that the user may run a command without arguments.
    pub fn require(&self, command: &'static str) -> Result<(), Refusal> {
        match self.viewer.may_run(&[command]) {
            true => Ok(()),
            // A browser asks for a password only after this answer.
            false if self.credentials.is_none() => Err(Refusal::NeedsLogin),
            false => Err(Refusal::NeedsRight(command)),
        }
    }
}

/// The checks for a probe, which needs neither a password nor TLS.
pub fn admit_probe(host: &dyn Host, origin: &Origin, headers: &HeaderMap) -> Result<(), Refusal> {
    let policy = host.policy();
    if policy.needs_password {
        return Ok(());
    }
    if policy.protected_mode && !origin.peer.ip().to_canonical().is_loopback() {
        return Err(Refusal::ProtectedMode);
    }
    check_host(host, origin, headers)
}

/// The checks for every other request. They are repeated for each request, so a change of the users applies at once.
pub fn admit(host: &dyn Host, origin: &Origin, headers: &HeaderMap) -> Result<Admitted, Refusal> {
    admit_probe(host, origin, headers)?;
    if !origin.is_tls && !host.policy().allows_plain {
        return Err(Refusal::NeedsTls);
    }
    let header = headers.get(AUTHORIZATION);
    let credentials = header.map(|value| parse_basic(value.as_bytes()).ok_or(Refusal::NeedsLogin));
    let credentials = credentials.transpose()?;
    let login = Login {
        credentials: credentials.as_ref(),
        certificate: origin.certificate.as_ref(),
        peer: origin.peer,
    };
    let viewer = host.log_in(&login).ok_or(Refusal::NeedsLogin)?;
    // A user with `nopass` can exist beside a default user who has a password.
    if viewer.is_unproven() {
        check_host(host, origin, headers)?;
    }
    Ok(Admitted { viewer, credentials })
}

/// A web page can point its own host name at this node (DNS rebinding), but its requests then carry that name.
fn check_host(host: &dyn Host, origin: &Origin, headers: &HeaderMap) -> Result<(), Refusal> {
    // Browsers always send the header. The health checks of some load balancers do not.
    let Some(header) = headers.get(HOST) else { return Ok(()) };
    let name = parse_host(header.as_bytes()).ok_or(Refusal::ForeignHost)?;
    let is_own = match name.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(address) => address.is_loopback() || address == origin.local.ip().to_canonical(),
        Err(_) => name == "localhost",
    };
    if is_own || host.is_named(&name) { Ok(()) } else { Err(Refusal::ForeignHost) }
}

/// The name or address in a Host header: in lower case, without port, brackets and final dot.
fn parse_host(header: &[u8]) -> Option<String> {
    let authority = Authority::try_from(header).ok().filter(|_| !header.contains(&b'@'))?;
    let name = authority.host().trim_start_matches('[').trim_end_matches([']', '.']);
    Some(name.to_ascii_lowercase()).filter(|name| !name.is_empty())
}

/// Reads an Authorization header of the Basic scheme (RFC 7617).
fn parse_basic(header: &[u8]) -> Option<Credentials> {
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
