//! Access control for all paths: protected mode, TLS, authentication and the Host header.

use std::net::{IpAddr, SocketAddr};

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HOST};
use larder_net::PeerAddr;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::headers::{parse_basic, parse_host};
use crate::host::{Credentials, Host, Login, Policy, Proof, Viewer};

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
    /// The password is missing.
    NeedsLogin,
    /// The user or the password is wrong.
    WrongLogin,
    /// The node does not know its users yet.
    NoLoginsYet,
    /// Other machines can reach the port, and the user has given no password.
    KeysNeedPassword,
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
    if is_kept_out(&policy, origin.peer) {
        return Err(Refusal::ProtectedMode);
    }
    if policy.needs_password { Ok(()) } else { check_host(host, origin, headers) }
}

fn is_kept_out(policy: &Policy, peer: SocketAddr) -> bool {
    let peer = PeerAddr::Tcp(peer);
    let is_near = if policy.admits_private { peer.is_private() } else { peer.is_local() };
    policy.protected_mode && !policy.needs_password && !is_near
}

/// The checks for the page's files. They hold no data, and the page asks for the password itself.
pub fn admit_file(host: &dyn Host, origin: &Origin, headers: &HeaderMap) -> Result<(), Refusal> {
    admit_probe(host, origin, headers)?;
    if origin.is_tls || host.policy().allows_plain { Ok(()) } else { Err(Refusal::NeedsTls) }
}

/// The checks for every other request. They are repeated for each request, so a change of the users applies at once.
pub fn admit(host: &dyn Host, origin: &Origin, headers: &HeaderMap) -> Result<Admitted, Refusal> {
    admit_file(host, origin, headers)?;
    let header = headers.get(AUTHORIZATION);
    let credentials = header.map(|value| parse_basic(value.as_bytes()).ok_or(Refusal::NeedsLogin));
    let credentials = credentials.transpose()?;
    let login = Login {
        credentials: credentials.as_ref(),
        certificate: origin.certificate.as_ref(),
        peer: origin.peer,
    };
    let viewer = host.log_in(&login).ok_or_else(|| match credentials {
        _ if !host.checks_logins() => Refusal::NoLoginsYet,
        Some(_) => Refusal::WrongLogin,
        None => Refusal::NeedsLogin,
    })?;
    // A user with `nopass` can exist beside a default user who has a password.
    if viewer.proof() == Proof::Nothing {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protected_mode_keeps_other_machines_out_while_there_is_no_password() {
        for (protected_mode, admits_private, needs_password, peer, expected) in [
            (true, false, false, "192.0.2.1:1", true),
            (true, false, false, "10.0.0.1:1", true),
            (true, false, false, "[::ffff:127.0.0.1]:1", false),
            (true, false, true, "192.0.2.1:1", false),
            (false, false, false, "192.0.2.1:1", false),
            (true, true, false, "10.0.0.1:1", false),
            (true, true, false, "192.0.2.1:1", true),
        ] {
            let policy = Policy {
                tls: None,
                allows_plain: true,
                needs_password,
                protected_mode,
                admits_private,
            };
            assert_eq!(is_kept_out(&policy, peer.parse().unwrap()), expected, "{peer}");
        }
    }
}
