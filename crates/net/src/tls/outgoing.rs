//! The server name (SNI) that an outgoing connection sends, and the names that the server's certificate must list. It must never
//! read a file.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme};

use super::leaf::Leaf;
use super::trust::{self, Verifier};

/// The servers that a tool accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Those with a certificate for their host name from one of the system's CAs.
    System,
    /// Those with a certificate for their host name from a CA in this file or folder.
    NamedBy(PathBuf),
    /// Those with any certificate from a CA in this file or folder, as in Redis.
    IssuedBy(PathBuf),
    /// All servers.
    Anyone,
}

/// How much of a server's certificate is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    Nothing,
    Chain,
    ChainAndName,
}

/// The name that stands for a server, apart from the host that is dialled.
pub enum Alias {
    None,
    /// This name replaces every host.
    Fixed(String),
    /// The first host name that was dialled also stands for IP addresses. The nodes of a managed cluster announce IP addresses,
    /// and share a certificate for the name that the user was given.
    FirstName(OnceLock<String>),
}

/// The rules for connections that this side opens.
pub struct Outgoing {
    pub config: ClientConfig,
    pub verifier: Arc<Verifier>,
    pub check: Check,
    pub alias: Alias,
}

impl Outgoing {
    /// The names of a server that is known as these hosts. Its certificate should list one of them.
    pub fn names(&self, mut hosts: Vec<String>) -> Vec<String> {
        match (&self.alias, hosts.iter().find(|host| is_dns_name(host))) {
            (Alias::None, _) => {}
            (Alias::Fixed(name), _) => return vec![name.clone()],
            (Alias::FirstName(first), Some(name)) => drop(first.set(name.clone())),
            (Alias::FirstName(first), None) => hosts.extend(first.get().cloned()),
        }
        hosts
    }

    /// Begins a handshake with the server at `peer`, which is also its name if `hosts` is empty.
    pub fn begin(&self, hosts: &[String], peer: &str) -> io::Result<ClientConnection> {
        let names =
            self.names(if hosts.is_empty() { vec![peer.to_owned()] } else { hosts.to_vec() });
        // TLS allows no IP address as a server name, so rustls sends none for it.
        let sent = names.iter().find(|name| is_dns_name(name)).map_or(peer, String::as_str);
        let sent = ServerName::try_from(sent.to_owned()).map_err(io::Error::other)?;
        let expected = Expected { verifier: Arc::clone(&self.verifier), check: self.check, names };
        let mut config = self.config.clone();
        config.dangerous().set_certificate_verifier(Arc::new(expected));
        ClientConnection::new(Arc::new(config), sent).map_err(io::Error::other)
    }
}

pub fn is_dns_name(host: &str) -> bool {
    matches!(ServerName::try_from(host), Ok(ServerName::DnsName(_)))
}

/// Whether a certificate lists this host name or IP address.
pub fn lists_name(shown: &CertificateDer<'_>, host: &str) -> bool {
    let (leaf, Ok(name)) = (Leaf::new(shown), ServerName::try_from(host)) else { return false };
    webpki::EndEntityCert::try_from(&leaf.certificate)
        .is_ok_and(|certificate| certificate.verify_is_valid_for_subject_name(&name).is_ok())
}

/// Checks one server during the handshake, so that a wrong one receives neither a client certificate nor a password.
#[derive(Debug)]
struct Expected {
    verifier: Arc<Verifier>,
    check: Check,
    names: Vec<String>,
}

impl ServerCertVerifier for Expected {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.check != Check::Nothing {
            self.verifier.verify_server_cert(shown, intermediates, name, ocsp, now)?;
        }
        if self.check == Check::ChainAndName && !self.names.iter().any(|it| lists_name(shown, it)) {
            let names = self.names.join(" or ");
            let reason = format!(
                "it does not list the name {names}. Connect by a name that it lists, or add this one to its subjectAltName"
            );
            return Err(trust::other(&reason).into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, shown, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, shown, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
