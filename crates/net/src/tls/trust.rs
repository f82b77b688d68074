//! Verification of the certificates of peers, clients and servers alike: a certificate must lead to a trusted CA, or be a
//! trusted self-signed one. Host names are compared in `outgoing`.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base64ct::{Base64, Encoding};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use super::certificate::{self, CertificateExpiry, security_bits};
use super::leaf::Leaf;

/// The most bytes of CA names that a request for a client's certificate lists. Java ends the handshake at a message of more
/// than 32 KiB. Without a list, clients send the certificate that they have.
const HINT_BYTES_MAX: usize = 8 * 1024;

/// The trusted certificates, each of them once.
#[derive(Debug, Default)]
pub struct Authorities {
    /// In the order of `anchors`.
    certificates: Vec<CertificateDer<'static>>,
    anchors: Vec<TrustAnchor<'static>>,
}

impl Authorities {
    /// Trusts one more certificate.
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), String> {
        if !self.certificates.contains(&certificate) {
            let anchor = webpki::anchor_from_trusted_cert(&certificate)
                .map_err(|error| format!("a certificate cannot be read: {error}"))?;
            self.anchors.push(anchor.to_owned());
            self.certificates.push(certificate);
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.anchors.is_empty()
    }

    pub fn to_pem(&self) -> String {
        let section = |certificate: &CertificateDer<'_>| {
            let lines: Vec<String> = certificate.chunks(48).map(Base64::encode_string).collect();
            format!(
                "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
                lines.join("\n")
            )
        };
        self.certificates.iter().map(section).collect()
    }

    /// The one that expires first.
    pub fn first_expiry(&self) -> Option<CertificateExpiry> {
        self.certificates.iter().filter_map(CertificateExpiry::of).min_by_key(|end| end.until)
    }

    fn hints(&self) -> Vec<DistinguishedName> {
        let names: BTreeSet<&[u8]> = self.anchors.iter().map(|anchor| &*anchor.subject).collect();
        if names.iter().map(|name| name.len()).sum::<usize>() > HINT_BYTES_MAX {
            return Vec::new();
        }
        names.into_iter().map(DistinguishedName::in_sequence).collect()
    }

    fn certificate_of(&self, anchor: &TrustAnchor<'_>) -> Option<&CertificateDer<'static>> {
        // By address: a renewed CA has the name and the key of the expired one.
        let at = self.anchors.iter().position(|own| std::ptr::eq(own, anchor))?;
        self.certificates.get(at)
    }
}

/// Checks peers against the trusted certificates.
#[derive(Clone, Debug)]
pub struct Verifier {
    authorities: Arc<Authorities>,
    algorithms: WebPkiSupportedAlgorithms,
    /// What `@SECLEVEL` demands of every key in a chain.
    security_bits: u16,
    hints: Vec<DistinguishedName>,
    /// Whether a client without a certificate is refused.
    pub is_mandatory: bool,
}

impl Verifier {
    pub fn new(
        authorities: Authorities,
        algorithms: WebPkiSupportedAlgorithms,
        security_bits: u16,
    ) -> Verifier {
        let hints = authorities.hints();
        let authorities = Arc::new(authorities);
        Verifier { authorities, algorithms, security_bits, hints, is_mandatory: true }
    }

    pub fn verify_chain(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), CertificateError> {
        let leaf = Leaf::new(shown);
        let algorithms: Vec<_> = self.algorithms.all.iter().map(|it| leaf.algorithm(*it)).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|algorithm| algorithm as _).collect();
        let refusal = Cell::new(None);
        // An error makes webpki look for another path.
        let check = |path: &VerifiedPath<'_>| {
            self.check_path(shown, path, now).map_err(|reason| {
                refusal.set(Some(reason));
                webpki::Error::UnknownIssuer
            })
        };
        let anchors = &self.authorities.anchors;
        EndEntityCert::try_from(&leaf.certificate)
            .map_err(translate)?
            .verify_for_usage(&algorithms, anchors, intermediates, now, usage, None, Some(&check))
            .map(drop)
            .map_err(|error| refusal.take().unwrap_or_else(|| translate(error)))
    }

    /// What OpenSSL checks and webpki leaves to its caller: the trusted certificate itself, and the strength of keys.
    fn check_path(
        &self,
        shown: &CertificateDer<'_>,
        path: &VerifiedPath<'_>,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let trusted = self.authorities.certificate_of(path.anchor());
        let trusted = trusted.ok_or(CertificateError::UnknownIssuer)?;
        let fields = certificate::parse(trusted).map_err(|_| CertificateError::BadEncoding)?;
        if trusted != shown && !certificate::may_issue(&fields) {
            return Err(other(NOT_A_CA));
        }
        let ((from, until), now) =
            (certificate::times(&fields), Duration::from_secs(now.as_secs()));
        if now < from.unix_duration() || now > until.unix_duration() {
            return Err(other(&format!(
                "its CA is valid only from {from} to {until}. Renew the CA with: \
                 openssl x509 -in ca.crt -signkey ca.key -days 3650 -out new-ca.crt"
            )));
        }
        let is_weak = |certificate: &[u8]| security_bits(certificate) < self.security_bits;
        let mut intermediates = path.intermediate_certificates();
        if is_weak(shown) || is_weak(trusted) || intermediates.any(|it| is_weak(&it.der())) {
            return Err(other(WEAK_KEY));
        }
        Ok(())
    }
}

/// The methods that the two traits of rustls share: the peer proves that it has the private key of its certificate.
macro_rules! verify_handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            shown: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, &Leaf::new(shown).certificate, signed, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            shown: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, &Leaf::new(shown).certificate, signed, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_chain(shown, intermediates, now, KeyUsage::server_auth())?;
        Ok(ServerCertVerified::assertion())
    }

    verify_handshake_signatures!();
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_chain(shown, intermediates, now, KeyUsage::client_auth())?;
        Ok(ClientCertVerified::assertion())
    }

    verify_handshake_signatures!();
}

const NOT_A_CA: &str = "its issuer is not marked as a CA. Make a CA with: openssl req -x509 -key ca.key -subj /CN=CA \
                        -days 3650 -addext basicConstraints=critical,CA:TRUE -out ca.crt";

/// The reason for refusing a key under `@SECLEVEL`.
pub const WEAK_KEY: &str = "a key is too weak for the @SECLEVEL in tls-ciphers. Make a stronger key and a signing request \
                            with: openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes -keyout new.key -out new.csr";

/// The command that issues a certificate that every peer accepts.
const REISSUE: &str = "Issue a new one with: openssl req -x509 -CA ca.crt -CAkey ca.key -newkey rsa:3072 -sha256 -nodes \
                       -subj /CN=NAME -days 365 -addext basicConstraints=CA:FALSE \
                       -addext extendedKeyUsage=serverAuth,clientAuth -keyout new.key -out new.crt";

/// A refusal with its own explanation.
pub fn other(reason: &str) -> CertificateError {
    let reason: Box<dyn std::error::Error + Send + Sync> = reason.into();
    CertificateError::Other(OtherError(reason.into()))
}

/// The error by which rustls chooses the alert for the peer.
fn translate(error: webpki::Error) -> CertificateError {
    use webpki::Error as Pki;
    match error {
        Pki::BadDer | Pki::BadDerTime | Pki::TrailingData(_) => CertificateError::BadEncoding,
        Pki::CertNotValidYet { .. } => CertificateError::NotValidYet,
        Pki::CertExpired { .. } | Pki::InvalidCertValidity => CertificateError::Expired,
        Pki::UnknownIssuer => CertificateError::UnknownIssuer,
        Pki::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Pki::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        Pki::EndEntityUsedAsCa => other(NOT_A_CA),
        Pki::UnsupportedCertVersion => other(&format!(
            "its chain leads to a version 1 certificate that is not a trusted CA. {REISSUE}"
        )),
        Pki::CaUsedAsEndEntity => other(&format!(
            "it is a CA certificate whose keyUsage lacks digitalSignature. {REISSUE}"
        )),
        Pki::UnsupportedSignatureAlgorithmContext(_) => other(&format!(
            "it is signed with an algorithm that is not supported, such as SHA-1 or MD5. {REISSUE}"
        )),
        // A trusted CA has the issuer's name, but another type of key.
        Pki::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => CertificateError::BadSignature,
        error => other(&format!("{error}. {REISSUE}")),
    }
}

/// What is wrong with a certificate, for the operator who has to fix it.
pub fn explain(reason: &CertificateError) -> String {
    match reason {
        CertificateError::Expired => "it has expired".to_owned(),
        CertificateError::NotValidYet => "it is not valid yet (is the clock right?)".to_owned(),
        CertificateError::UnknownIssuer => UNTRUSTED.to_owned(),
        // The signature is also bad when a CA was created again under its old name.
        CertificateError::BadSignature => format!(
            "{UNTRUSTED}, the peer does not have its key, or a key is too weak (RSA below 2048 bits). {REISSUE}"
        ),
        CertificateError::InvalidPurpose => {
            format!("it was issued for another purpose (extendedKeyUsage). {REISSUE}")
        }
        CertificateError::Other(reason) => reason.to_string(),
        other => other.to_string(),
    }
}

const UNTRUSTED: &str =
    "it was not issued by a trusted authority (tls-ca-cert-file, tls-ca-cert-dir, --cacert)";
