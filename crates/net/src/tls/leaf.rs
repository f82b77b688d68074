//! The certificate of a peer in a form that webpki accepts. OpenSSL accepts two more forms, and its commands make both by
//! default: version 1, and a certificate marked `CA:TRUE`.
//!
//! Such a certificate is encoded again, with a version field or without the mark, and all other fields unchanged. webpki
//! then performs every check on that copy, except that the issuer's signature is verified over the original bytes.

use pkcs8::der::asn1::AnyRef;
use pkcs8::der::{self, Decode, Encode, Tag, Tagged};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::x509::X509Version;

use super::certificate::{parse, parts};

/// The DER of `[0] EXPLICIT INTEGER 2`, which means version 3.
const VERSION_3: &[u8] = &[0xa0, 0x03, 0x02, 0x01, 0x02];

/// The certificate with which a peer identifies itself.
pub struct Leaf<'c> {
    /// What webpki gets.
    pub certificate: CertificateDer<'c>,
    signed: Option<SignedParts>,
}

/// The signed part (TBSCertificate) of a certificate that was encoded again.
#[derive(Debug)]
struct SignedParts {
    original: Vec<u8>,
    copy: Vec<u8>,
}

impl<'c> Leaf<'c> {
    /// Any other certificate stays as it is, and so does a malformed one, which webpki refuses.
    pub fn new(shown: &'c [u8]) -> Leaf<'c> {
        match reencode(shown) {
            Ok(Some((certificate, signed))) => {
                Leaf { certificate: certificate.into(), signed: Some(signed) }
            }
            Ok(None) | Err(_) => Leaf { certificate: shown.into(), signed: None },
        }
    }

    /// The algorithm with which signatures in the chain of this certificate have to be verified.
    pub(super) fn algorithm(
        &self,
        inner: &'static dyn SignatureVerificationAlgorithm,
    ) -> OverOriginal<'_> {
        OverOriginal { inner, signed: self.signed.as_ref() }
    }
}

fn reencode(shown: &[u8]) -> der::Result<Option<(Vec<u8>, SignedParts)>> {
    let Ok(fields) = parse(shown) else { return Ok(None) };
    let whole = AnyRef::from_der(shown)?;
    let [signed, algorithm, signature] = *parts(whole)? else { return Ok(None) };
    // The copy gets new tags, so webpki would never see wrong ones.
    whole.tag().assert_eq(Tag::Sequence)?;
    signed.tag().assert_eq(Tag::Sequence)?;
    let may_sign =
        fields.key_usage().is_ok_and(|it| it.is_none_or(|it| it.value.digital_signature()));
    let content = if fields.version() == X509Version::V1 && fields.extensions().is_empty() {
        [VERSION_3, signed.value()].concat()
    } else if fields.is_ca() && may_sign {
        without_basic_constraints(signed)?
    } else {
        return Ok(None);
    };
    let copy = encode(Tag::Sequence, &content)?;
    let whole = [copy.clone(), algorithm.to_der()?, signature.to_der()?].concat();
    let original = signed.to_der()?;
    Ok(Some((encode(Tag::Sequence, &whole)?, SignedParts { original, copy })))
}

/// The content of the signed part, whose last field is the list of extensions.
fn without_basic_constraints(signed: AnyRef<'_>) -> der::Result<Vec<u8>> {
    let list = parts(signed)?.pop().ok_or(der::ErrorKind::Failed)?;
    let before = signed.value().strip_suffix(list.to_der()?.as_slice());
    let mut kept = Vec::new();
    for extension in parts(AnyRef::from_der(list.value())?)? {
        let id = parts(extension)?.first().map(|id| id.value());
        if id != Some(OID_X509_EXT_BASIC_CONSTRAINTS.as_bytes()) {
            kept.extend(extension.to_der()?);
        }
    }
    let list = encode(list.tag(), &encode(Tag::Sequence, &kept)?)?;
    Ok([before.ok_or(der::ErrorKind::Failed)?, &list].concat())
}

fn encode(tag: Tag, content: &[u8]) -> der::Result<Vec<u8>> {
    AnyRef::new(tag, content)?.to_der()
}

/// Verifies a signature over the original bytes when webpki asks about the copy. A peer gains nothing by sending the copy as
/// an intermediate certificate: the copy has no basic constraints, so it cannot be an issuer.
#[derive(Debug)]
pub(super) struct OverOriginal<'l> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    signed: Option<&'l SignedParts>,
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let message = match self.signed {
            Some(signed) if signed.copy == message => &signed.original,
            _ => message,
        };
        self.inner.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}
