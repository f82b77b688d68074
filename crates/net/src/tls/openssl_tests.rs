//! Certificates and keys as the openssl program makes them: which are accepted, and which must not be.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use pkcs8::der::asn1::AnyRef;
use pkcs8::der::{Encode, Tag};
use proptest::prelude::*;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConnection, Connection, ServerConnection};

use super::certificate;
use super::formats::{self, PassPhrase};
use super::trust::{Authorities, Verifier};
use super::{ClientCertificates, KeyFile, TlsConfig, TlsFiles, explain};

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const IS_CA: &str = "basicConstraints=critical,CA:TRUE";
const IS_NO_CA: &str = "basicConstraints=CA:FALSE";

/// A temporary folder with files `NAME.crt` and `NAME.key`.
struct Pki(PathBuf);

impl Pki {
    fn new(name: &str) -> Pki {
        let folder = std::env::temp_dir().join(format!("larder-pki-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        Pki(folder)
    }

    fn openssl(&self, line: &str) {
        let mut command = Command::new("openssl");
        let output = command.args(line.split_whitespace()).current_dir(&self.0).output();
        let output = output.expect("this test needs the openssl program on the PATH");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn read(&self, file: &str) -> Vec<u8> {
        std::fs::read(self.0.join(file)).unwrap()
    }

    fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.0.join(file), content).unwrap();
    }

    fn join(&self, file: &str, parts: &[&str]) {
        self.write(file, parts.iter().flat_map(|part| self.read(part)).collect::<Vec<_>>());
    }

    /// Makes a key and a certificate. `NAME-1` and `NAME-2` have the same subject. An issuer of the same name means
    /// self-signed, and no extensions mean version 1.
    fn issue(&self, name: &str, issuer: &str, extensions: &[&str], options: &str) {
        let subject = name.split('-').next().unwrap();
        self.openssl(&format!(
            "req -new {NEW_KEY} -keyout {name}.key -out csr -subj /CN={subject}"
        ));
        self.write("extensions", extensions.join("\n"));
        let signer = match name == issuer {
            true => format!("-signkey {name}.key"),
            false => format!("-CA {issuer}.crt -CAkey {issuer}.key -set_serial 2"),
        };
        let file = if extensions.is_empty() { "" } else { "-extfile extensions" };
        self.openssl(&format!(
            "x509 -req -in csr {signer} {file} -days 9 {options} -out {name}.crt"
        ));
        if extensions.is_empty() {
            self.downgrade(name, issuer);
        }
    }

    /// OpenSSL 3.2 and later make version 3 in every case: this removes the version and the extensions, and signs again.
    fn downgrade(&self, name: &str, issuer: &str) {
        let made = self.chain(name).remove(0);
        let fields = certificate::parts(pkcs8::der::Decode::from_der(&made).unwrap()).unwrap();
        if certificate::parse(&made).unwrap().version().0 == 0 {
            return;
        }
        let encode = |tag, content: &[u8]| AnyRef::new(tag, content).unwrap().to_der().unwrap();
        let kept = &certificate::parts(fields[0]).unwrap()[1..7];
        let kept: Vec<u8> = kept.iter().flat_map(|field| field.to_der().unwrap()).collect();
        self.write("signed", encode(Tag::Sequence, &kept));
        self.openssl(&format!("dgst -sha256 -sign {issuer}.key -out signature signed"));
        let signature = encode(Tag::BitString, &[vec![0], self.read("signature")].concat());
        let whole = [self.read("signed"), fields[1].to_der().unwrap(), signature];
        self.write("der", encode(Tag::Sequence, &whole.concat()));
        self.openssl(&format!("x509 -inform DER -in der -out {name}.crt"));
    }

    fn chain(&self, name: &str) -> Vec<CertificateDer<'static>> {
        formats::certificates(&self.read(&format!("{name}.crt")), Path::new(name)).unwrap()
    }

    fn key(&self, file: &str, text: &str) -> Result<PrivateKeyDer<'static>, String> {
        let pass = PassPhrase { text, option: "the option" };
        formats::private_key(&self.read(file), Path::new(file), pass)
    }

    fn options(&self, own: &str, trusted: &str) -> TlsFiles {
        let file = |name: &str, ending: &str| self.0.join(format!("{name}.{ending}"));
        let (certificate, key) = (file(own, "crt"), file(own, "key"));
        TlsFiles {
            authorities: Some(file(trusted, "crt")),
            clients: ClientCertificates::Required,
            links: true,
            ..TlsFiles::new(KeyFile { certificate, key, pass: String::new() })
        }
    }

    /// Connects a peer that sends the chain `shown` and signs with `key` to a node that trusts `trusted`: as its client and
    /// as its server, with TLS 1.2 and 1.3. All four handshakes must have the same result.
    fn meet(&self, trusted: &str, shown: &str, key: &str) -> Result<(), String> {
        self.issue("node", "node", &[IS_NO_CA], "");
        let key = self.key(&format!("{key}.key"), "").unwrap();
        let key = default_provider().key_provider.load_private_key(key).unwrap();
        let identity = Arc::new(SingleCertAndKey::from(CertifiedKey::new(self.chain(shown), key)));
        let mut results = Vec::new();
        for protocols in ["TLSv1.2", "TLSv1.3"].map(str::to_owned) {
            let node = TlsFiles { protocols, ..self.options("node", trusted) };
            let node = TlsConfig::read(&node).unwrap();
            let peer = TlsConfig::read(&self.options("node", "node")).unwrap();
            let mut client = Arc::unwrap_or_clone(peer.connect().unwrap());
            client.client_auth_cert_resolver = identity.clone();
            let mut server = Arc::unwrap_or_clone(peer.servers().unwrap());
            server.cert_resolver = identity.clone();
            results.push(handshake(Arc::new(client), node.clients().unwrap()));
            results.push(handshake(node.connect().unwrap(), Arc::new(server)));
        }
        assert!(results.iter().all(|result| *result == results[0]), "{shown}: {results:?}");
        results.remove(0)
    }

    fn refuses(&self, trusted: &str, shown: &str, reason: &str) {
        let said = self.meet(trusted, shown, shown).expect_err(shown);
        assert!(said.contains(reason), "{shown}: {said}");
    }

    /// Checks the chain of a client so many days from now.
    fn verify(&self, trusted: &str, shown: &CertificateDer<'_>, days: i64) -> Result<(), String> {
        let now = UnixTime::now().as_secs().saturating_add_signed(days * 86_400);
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
        let verified = self.verifier(trusted, 0).verify_client_cert(shown, &[], now);
        verified.map(drop).map_err(|error| explain(&error).to_string())
    }

    fn verifier(&self, trusted: &str, security_bits: u16) -> Verifier {
        let mut authorities = Authorities::default();
        self.chain(trusted).into_iter().for_each(|it| authorities.add(it).unwrap());
        let algorithms = default_provider().signature_verification_algorithms;
        Verifier::new(authorities, algorithms, security_bits)
    }
}

impl Drop for Pki {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A handshake in memory; the first error of either side.
fn handshake(
    client: Arc<rustls::ClientConfig>,
    server: Arc<rustls::ServerConfig>,
) -> Result<(), String> {
    let client = ClientConnection::new(client, "localhost".try_into().unwrap()).unwrap();
    let mut from = Connection::from(client);
    let mut to = Connection::from(ServerConnection::new(server).unwrap());
    for _ in 0..6 {
        let mut bytes = Vec::new();
        while from.wants_write() {
            from.write_tls(&mut bytes).unwrap();
        }
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            to.read_tls(&mut rest).unwrap();
            to.process_new_packets().map_err(|error| explain(&error).to_string())?;
        }
        std::mem::swap(&mut from, &mut to);
    }
    assert!(!from.is_handshaking() && !to.is_handshaking());
    Ok(())
}

/// Extensions of the three forms of a peer's certificate.
const FORMS: [&[&str]; 3] = [&[], &[IS_CA], &[IS_NO_CA]];

#[test]
#[ignore = "needs openssl"]
fn a_self_signed_certificate_is_accepted_only_from_its_owner() {
    let pki = Pki::new("self-signed");
    for form in FORMS {
        pki.issue("own-1", "own-1", form, "");
        pki.issue("own-2", "own-2", form, "");
        assert_eq!(pki.meet("own-1", "own-1", "own-1"), Ok(()), "{form:?}");
        assert!(TlsConfig::read(&pki.options("own-1", "own-1")).is_ok());
        pki.refuses("own-1", "own-2", "not issued by a trusted authority");
        let stolen = pki.meet("own-1", "own-1", "own-2").unwrap_err();
        assert!(stolen.contains("the peer does not have its key"), "{stolen}");
        let shown = pki.chain("own-1").remove(0);
        assert!(pki.verify("own-1", &shown, 10).unwrap_err().contains("it has expired"));
        assert!(pki.verify("own-1", &shown, -1).unwrap_err().contains("not valid yet"));
    }
}

#[test]
#[ignore = "needs openssl"]
fn an_issued_certificate_needs_the_right_signer_and_its_key() {
    let pki = Pki::new("issued");
    pki.issue("ca-1", "ca-1", &[], "-days 30");
    pki.issue("ca-2", "ca-2", &[IS_CA], "");
    pki.issue("middle", "ca-1", &[IS_CA], "");
    for form in FORMS {
        pki.issue("peer", "ca-1", form, "");
        assert_eq!(pki.meet("ca-1", "peer", "peer"), Ok(()), "{form:?}");
        pki.refuses("ca-2", "peer", "not issued by a trusted authority");
        assert!(pki.meet("ca-1", "peer", "ca-2").unwrap_err().contains("does not have its key"));
        let expired = pki.verify("ca-1", &pki.chain("peer")[0], 10).unwrap_err();
        assert!(expired.contains("it has expired"), "{expired}");

        pki.issue("far", "middle", form, "");
        pki.refuses("ca-1", "far", "not issued by a trusted authority");
        pki.join("far.crt", &["far.crt", "middle.crt", "ca-1.crt"]);
        assert_eq!(pki.meet("ca-1", "far", "far"), Ok(()), "{form:?}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn the_holder_of_an_ordinary_certificate_cannot_issue_others() {
    let pki = Pki::new("no-issuer");
    pki.issue("ca", "ca", &[IS_CA], "");
    for (form, reason) in [(&[][..], "version 1"), (&[IS_NO_CA], "not marked as a CA")] {
        pki.issue("user", "ca", form, "");
        pki.issue("admin", "user", &[], "");
        pki.refuses("user", "admin", "not marked as a CA");
        pki.join("admin.crt", &["admin.crt", "user.crt"]);
        pki.refuses("ca", "admin", reason);
    }
    pki.issue("pinned", "pinned", &[IS_NO_CA], "");
    pki.issue("admin", "pinned", &[IS_CA], "");
    pki.refuses("pinned", "admin", "not marked as a CA");
}

#[test]
#[ignore = "needs openssl"]
fn the_other_extensions_of_a_ca_certificate_still_count() {
    let pki = Pki::new("extensions");
    pki.issue("ca", "ca", &[IS_CA, "nameConstraints=permitted;DNS:inside.test"], "");
    for (extension, reason) in [
        ("extendedKeyUsage=codeSigning", "another purpose"),
        ("keyUsage=keyCertSign", "lacks digitalSignature"),
        ("subjectAltName=DNS:outside.test", "NameConstraintViolation"),
        ("1.2.3.4=critical,ASN1:NULL", "UnsupportedCriticalExtension"),
    ] {
        pki.issue("peer", "ca", &[IS_CA, extension], "");
        pki.refuses("ca", "peer", reason);
    }
    pki.issue("peer", "ca", &[IS_CA, "keyUsage=keyCertSign,digitalSignature"], "");
    assert_eq!(pki.meet("ca", "peer", "peer"), Ok(()));
}

#[test]
#[ignore = "needs openssl"]
fn an_expired_ca_is_refused_until_it_is_renewed() {
    let pki = Pki::new("expired-ca");
    pki.issue("ca", "ca", &[IS_CA], "-days 1");
    pki.issue("peer", "ca", &[], "");
    let shown = pki.chain("peer").remove(0);
    let refused = pki.verify("ca", &shown, 2).unwrap_err();
    pki.openssl(refused.split_once("openssl ").unwrap().1);
    pki.join("both.crt", &["ca.crt", "new-ca.crt"]);
    assert_eq!(pki.verify("both", &shown, 2), Ok(()));
}

#[test]
#[ignore = "needs openssl"]
fn no_changed_byte_of_a_certificate_is_accepted() {
    let pki = Pki::new("changed");
    pki.issue("ca", "ca", &[IS_CA], "");
    let verifier = pki.verifier("ca", 0);
    for form in FORMS {
        pki.issue("peer", "ca", form, "");
        let good = pki.chain("peer").remove(0);
        let accepts = |shown| verifier.verify_client_cert(&shown, &[], UnixTime::now()).is_ok();
        for (at, flip) in (0..good.len()).flat_map(|at| [(at, 0x01), (at, 0x80)]) {
            let mut changed = good.to_vec();
            changed[at] ^= flip;
            assert!(!accepts(changed.into()), "{form:?}: byte {at}");
        }
        assert!(accepts(good));
    }
}

#[test]
#[ignore = "needs openssl"]
fn a_security_level_applies_to_keys() {
    let pki = Pki::new("level");
    pki.issue("ec", "ec", &[IS_CA], "");
    pki.openssl("req -x509 -newkey rsa:2048 -nodes -keyout rsa.key -out rsa.crt -subj /CN=rsa");
    for (name, level, bits, is_good) in
        [("rsa", 2, 0, true), ("rsa", 3, 128, false), ("ec", 3, 128, true), ("ec", 4, 192, false)]
    {
        let ciphers = format!("DEFAULT:@SECLEVEL={level}");
        let own = TlsConfig::read(&TlsFiles { ciphers, ..pki.options(name, name) });
        assert_eq!(own.err().map(|said| said.contains("too weak")), (!is_good).then_some(true));
        let shown = pki.chain(name).remove(0);
        let peer = pki.verifier(name, bits).verify_client_cert(&shown, &[], UnixTime::now());
        assert_eq!(peer.is_ok(), is_good, "{name} at level {level}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn encrypted_keys_open_alone_and_in_one_file_with_their_certificate() {
    let pki = Pki::new("encrypted");
    pki.issue("ec", "ec", &[IS_CA], "");
    pki.openssl("req -x509 -newkey rsa:2048 -nodes -keyout rsa.key -out rsa.crt -subj /CN=rsa");
    for command in [
        "pkcs8 -topk8 -v2 des3",
        "pkcs8 -topk8 -v2 des3 -v2prf hmacWithSHA1",
        "pkcs8 -topk8 -v2 aes128",
        "pkey -traditional -des3",
        "pkey -traditional -aes128",
        "pkey -traditional -aes192",
        "pkey -traditional -aes256",
    ] {
        for name in ["ec", "rsa"] {
            pki.openssl(&format!("{command} -in {name}.key -passout pass:secret -out locked.key"));
            assert_eq!(
                pki.key("locked.key", "").unwrap_err(),
                "the key has a pass phrase: set the option"
            );
            assert_eq!(
                pki.key("locked.key", "no").unwrap_err(),
                "the option does not open the key"
            );
            let certificate = format!("{name}.crt");
            pki.join("first.pem", &["locked.key", &certificate]);
            pki.join("last.pem", &[&certificate, "locked.key"]);
            let text = String::from_utf8(pki.read("first.pem")).unwrap();
            pki.write("windows.pem", format!("\u{feff}{}", text.replace('\n', "\r\n")));
            for file in ["first.pem", "last.pem", "windows.pem"].map(|file| pki.0.join(file)) {
                let own = KeyFile { certificate: file.clone(), key: file, pass: "secret".into() };
                assert_eq!(TlsConfig::read(&TlsFiles::new(own)).err(), None, "{command}, {name}");
            }
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn a_refused_format_comes_with_a_command_that_converts_it() {
    let pki = Pki::new("formats");
    pki.issue("ca", "ca", &[IS_CA], "");
    let command = |said: &str| {
        let command = said.split_once("with: openssl ").expect(said).1;
        command.split(" (").next().unwrap().to_owned()
    };
    let pkcs12 = "pkcs12 -export -in ca.crt -inkey ca.key -passout pass:secret";
    for (make, passes) in [
        ("x509 -in ca.crt -outform DER", ""),
        ("x509 -in ca.crt -trustout -addtrust serverAuth", ""),
        ("crl2pkcs7 -nocrl -certfile ca.crt", ""),
        ("req -new -key ca.key -subj /CN=a", "-set_serial 1"),
        (pkcs12, "-passin pass:secret"),
    ] {
        pki.openssl(&format!("{make} -out given"));
        let said = formats::certificates(&pki.read("given"), Path::new("given")).unwrap_err();
        pki.openssl(&format!("{} {passes}", command(&said)));
        assert_eq!(pki.chain("new").len(), 1, "{make}");
    }
    for make in [
        "pkey -in ca.key -outform DER",
        "pkey -in ca.key -traditional -camellia128 -passout pass:secret",
        "pkcs8 -topk8 -in ca.key -v1 PBE-SHA1-3DES -passout pass:secret",
        pkcs12,
    ] {
        pki.openssl(&format!("{make} -out given"));
        let said = pki.key("given", "secret").unwrap_err();
        pki.openssl(&format!("{} -passin pass:secret -passout pass:secret", command(&said)));
        assert_eq!(pki.key("new.key", "secret").err(), None, "{make}");
    }
    pki.openssl("req -x509 -newkey rsa:1024 -nodes -keyout weak.key -out weak.crt -subj /CN=weak");
    let said = TlsConfig::read(&pki.options("weak", "ca")).err().unwrap();
    assert!(command(&said).starts_with("req -new"), "{said}");

    pki.issue("old", "ca", &[IS_NO_CA], "-sha1");
    let said = pki.meet("ca", "old", "old").unwrap_err();
    pki.openssl(&command(&said));
    assert_eq!(pki.verify("ca", &pki.chain("new")[0], 0), Ok(()));
}

#[test]
#[ignore = "needs openssl"]
fn many_cas_are_trusted_but_not_listed_to_clients() {
    let pki = Pki::new("many");
    pki.issue("own", "own", &[IS_CA], "");
    pki.join("twice.crt", &["own.crt", "own.crt"]);
    assert_eq!(pki.verifier("twice", 0).root_hint_subjects().len(), 1);
    let key = rcgen::KeyPair::generate().unwrap();
    let authority = |number| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, format!("{number:060}"));
        params.self_signed(&key).unwrap().pem()
    };
    pki.write("many.crt", (0..150).map(authority).collect::<String>());
    pki.join("many.crt", &["many.crt", "own.crt"]);
    assert!(pki.verifier("many", 0).root_hint_subjects().is_empty());
    assert_eq!(pki.meet("many", "own", "own"), Ok(()));
}

/// A PEM file with a traditional encrypted key and a version 1 certificate.
static SAMPLE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let pki = Pki::new("sample");
    pki.issue("own", "own", &[], "");
    pki.openssl("pkey -traditional -des3 -in own.key -passout pass:secret -out locked.key");
    [pki.read("locked.key"), pki.read("own.crt")].concat()
});

proptest! {
    #[test]
    #[ignore = "needs openssl"]
    fn damaged_files_never_panic_or_show_their_key(
        edits in prop::collection::vec((any::<prop::sample::Index>(), 0..40usize, "[-:,A\n é]{0,3}"), 0..4),
    ) {
        let mut content = SAMPLE.clone();
        for (at, length, new) in &edits {
            let at = at.index(content.len());
            content.splice(at..content.len().min(at + length), new.bytes());
        }
        let (path, pass) = (Path::new("file"), PassPhrase { text: "secret", option: "option" });
        let key = formats::private_key(&content, path, pass);
        let certificates = formats::certificates(&content, path);
        prop_assert!(!edits.is_empty() || key.is_ok() && certificates.is_ok());
        for certificate in certificates.iter().flatten() {
            let once = super::leaf::Leaf::new(certificate).certificate;
            prop_assert_eq!(&super::leaf::Leaf::new(&once).certificate, &once);
        }
        let secret = std::str::from_utf8(&SAMPLE).unwrap().lines().nth(4).unwrap();
        prop_assert!(!key.is_err_and(|said| said.contains(&secret[20..40])));
    }
}
