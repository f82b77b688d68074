//! Certificates, keys and authorities from their files, and the rules for connections that are made of them. Whatever is wrong is
//! found before anything is exchanged, and told with the name of the file.

use std::fmt::{self, Display};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pkcs8::EncryptedPrivateKeyInfoRef;
use pkcs8::der::SecretDocument;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::certificate::{CertificateExpiry, check_time};
use super::ciphers;
use super::sessions::{SessionCache, SessionLimits};
use super::trust::OfAuthorities;

/// Whether clients show certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// They are not asked for one.
    Ignored,
    /// One that is shown has to be good.
    Optional,
    /// No client is served without one.
    Required,
}

/// A certificate and its key.
#[derive(Clone, Default)]
pub struct KeyFile {
    /// The certificate, followed by those that lead to its authority.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The key's pass phrase; empty = it has none.
    pub pass: String,
}

impl fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The pass phrase is nobody's business.
        f.debug_tuple("KeyFile").field(&self.certificate).field(&self.key).finish()
    }
}

/// What a [`TlsConfig`] is made from.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// What is shown to those who connect.
    pub own: KeyFile,
    /// What is shown to servers to which this one connects, if that is another.
    pub towards_servers: Option<KeyFile>,
    /// Authorities of others' certificates.
    pub authorities: Option<PathBuf>,
    /// A folder with files of such.
    pub authorities_dir: Option<PathBuf>,
    /// Whether clients show certificates.
    pub clients: ClientCertificates,
    /// There are encrypted links to other servers, too.
    pub links: bool,
    /// Versions as redis.conf names them, with spaces between; empty = all.
    pub protocols: String,
    /// Ciphers of TLS 1.2, as OpenSSL names them; empty = all.
    pub ciphers: String,
    /// Those of TLS 1.3.
    pub suites: String,
    /// The server's order of ciphers counts, not the client's.
    pub own_order: bool,
    /// Clients may take up an earlier session, which spares both sides most of a handshake.
    pub sessions: Option<SessionLimits>,
}

impl TlsFiles {
    /// One certificate for everything, no authorities, and nothing that limits how it is encrypted.
    pub fn new(own: KeyFile) -> TlsFiles {
        TlsFiles {
            own,
            towards_servers: None,
            authorities: None,
            authorities_dir: None,
            clients: ClientCertificates::Ignored,
            links: false,
            protocols: String::new(),
            ciphers: String::new(),
            suites: String::new(),
            own_order: false,
            sessions: None,
        }
    }
}

/// Certificates and rules for new connections.
#[derive(Clone)]
pub struct TlsConfig(Arc<Sides>);

/// What stands for each side of a connection, where there are such.
#[derive(Default)]
struct Sides {
    clients: Option<Arc<ServerConfig>>,
    servers: Option<Arc<ServerConfig>>,
    connect: Option<Arc<ClientConfig>>,
    expiries: Expiries,
}

/// When the certificates in force end.
#[derive(Clone, Debug, Default)]
pub struct Expiries {
    /// The one shown to clients.
    pub own: Option<CertificateExpiry>,
    /// The one shown to other servers, if that is another.
    pub towards_servers: Option<CertificateExpiry>,
    /// The authority that ends first.
    pub authority: Option<CertificateExpiry>,
}

/// The trusted authorities.
struct Authorities {
    roots: RootCertStore,
    first_to_end: Option<CertificateExpiry>,
}

impl TlsConfig {
    /// Reads the files.
    ///
    /// # Errors
    /// A text that names the file and what is wrong with it.
    pub fn read(files: &TlsFiles) -> Result<TlsConfig, String> {
        let provider = Arc::new(ciphers::provider(&files.ciphers, &files.suites)?);
        let (roots, authority) = match files.links || files.clients != ClientCertificates::Ignored {
            true => {
                let found = authorities_of_servers(files)?;
                (Some(Arc::new(found.roots)), found.first_to_end)
            }
            false => (None, None),
        };
        let own = Identity::read(&files.own)?;
        let accepting = |clients| accept(files, &provider, roots.clone(), clients, &own);
        let mut sides = Sides { clients: Some(accepting(files.clients)?), ..Sides::default() };
        sides.expiries = Expiries { own: own.expiry(), towards_servers: None, authority };
        if let Some(roots) = roots.clone().filter(|_| files.links) {
            let other = files.towards_servers.as_ref().map(Identity::read).transpose()?;
            sides.expiries.towards_servers = other.as_ref().and_then(Identity::expiry);
            let shown = Some(other.as_ref().unwrap_or(&own));
            sides.servers = Some(accepting(ClientCertificates::Required)?);
            sides.connect = Some(connect(&files.protocols, &provider, roots, shown)?);
        }
        Ok(TlsConfig(Arc::new(sides)))
    }

    /// Rules for a program that only connects: to servers with a certificate of an authority in this file, or in the files of
    /// this folder. Without `shown` it has no certificate of its own.
    ///
    /// # Errors
    /// A text that names the file and what is wrong with it.
    pub fn to_connect(trusted: &Path, shown: Option<&KeyFile>) -> Result<TlsConfig, String> {
        let provider = Arc::new(ciphers::provider("", "")?);
        let (file, folder) =
            if trusted.is_dir() { (None, Some(trusted)) } else { (Some(trusted), None) };
        let roots = authorities(file, folder)?.roots;
        if roots.is_empty() {
            return Err(about(trusted, "there is no authority in it"));
        }
        let shown = shown.map(Identity::read).transpose()?;
        let connect = Some(connect("", &provider, Arc::new(roots), shown.as_ref())?);
        Ok(TlsConfig(Arc::new(Sides { connect, ..Sides::default() })))
    }

    /// When its certificates end.
    pub fn expiries(&self) -> &Expiries {
        &self.0.expiries
    }

    /// For clients that connect.
    pub(super) fn clients(&self) -> io::Result<Arc<ServerConfig>> {
        known(self.0.clients.as_ref())
    }

    /// For other servers that connect.
    pub(super) fn servers(&self) -> io::Result<Arc<ServerConfig>> {
        known(self.0.servers.as_ref())
    }

    /// For those to which this side connects.
    pub(super) fn connect(&self) -> io::Result<Arc<ClientConfig>> {
        known(self.0.connect.as_ref())
    }
}

fn known<T>(side: Option<&Arc<T>>) -> io::Result<Arc<T>> {
    side.cloned().ok_or_else(|| io::Error::other("these certificates are for other connections"))
}

/// A certificate with its key, as read.
struct Identity<'f> {
    files: &'f KeyFile,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Identity<'_> {
    fn read(files: &KeyFile) -> Result<Identity<'_>, String> {
        let chain = certificates(&files.certificate)?;
        if let Some(first) = chain.first() {
            // No peer that looks would accept it, and that would be found out from each of them.
            check_time(first).map_err(|error| about(&files.certificate, error))?;
        }
        Ok(Identity { files, chain, key: key(files)? })
    }

    fn expiry(&self) -> Option<CertificateExpiry> {
        CertificateExpiry::of(self.chain.first()?)
    }

    fn refused(&self, error: impl Display) -> String {
        let (certificate, key) = (self.files.certificate.display(), self.files.key.display());
        format!("{certificate} with the key {key}: {error}")
    }
}

fn accept(
    files: &TlsFiles,
    provider: &Arc<CryptoProvider>,
    roots: Option<Arc<RootCertStore>>,
    clients: ClientCertificates,
    own: &Identity<'_>,
) -> Result<Arc<ServerConfig>, String> {
    let verifier: Arc<dyn ClientCertVerifier> = match roots {
        Some(roots) if clients != ClientCertificates::Ignored => {
            let builder = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider));
            let builder = match clients {
                ClientCertificates::Optional => builder.allow_unauthenticated(),
                ClientCertificates::Ignored | ClientCertificates::Required => builder,
            };
            builder.build().map_err(|error| format!("The authorities of clients: {error}"))?
        }
        _ => Arc::new(NoClientAuth),
    };
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&ciphers::versions(&files.protocols)?)
        .map_err(|error| format!("tls-protocols: {error}"))?
        .with_client_cert_verifier(verifier)
        .with_single_cert(own.chain.clone(), own.key.clone_key())
        .map_err(|error| own.refused(error))?;
    config.ignore_client_order = files.own_order;
    if let Some(limits) = files.sessions {
        config.session_storage = Arc::new(SessionCache::new(limits));
    } else {
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(Arc::new(config))
}

fn connect(
    protocols: &str,
    provider: &Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    shown: Option<&Identity<'_>>,
) -> Result<Arc<ClientConfig>, String> {
    let trusted = OfAuthorities { roots, provider: Arc::clone(provider) };
    let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&ciphers::versions(protocols)?)
        .map_err(|error| format!("tls-protocols: {error}"))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(trusted));
    let mut config = match shown {
        Some(shown) => builder
            .with_client_auth_cert(shown.chain.clone(), shown.key.clone_key())
            .map_err(|error| shown.refused(error))?,
        None => builder.with_no_client_auth(),
    };
    // Links are few and last. Several servers at one address would be taken for one.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

fn about(path: &Path, error: impl Display) -> String {
    format!("{}: {error}", path.display())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|error| about(path, error))?;
    if found.is_empty() {
        return Err(about(path, "there is no certificate in it"));
    }
    Ok(found)
}

/// The private key in a file, with a pass phrase or without.
fn key(files: &KeyFile) -> Result<PrivateKeyDer<'static>, String> {
    const LOCKED: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----";
    let path = &files.key;
    let text = std::fs::read(path).map_err(|error| about(path, error))?;
    let text = String::from_utf8_lossy(&text);
    if let Some(at) = text.find(LOCKED) {
        if files.pass.is_empty() {
            return Err(about(path, "the key has a pass phrase: set tls-key-file-pass"));
        }
        let pem = text.get(at..).unwrap_or_default();
        let (_, locked) = SecretDocument::from_pem(pem).map_err(|error| about(path, error))?;
        let locked = EncryptedPrivateKeyInfoRef::try_from(locked.as_bytes()).map_err(|error| {
            about(path, format!("a form of encryption that is unknown: {error}"))
        })?;
        let key = locked
            .decrypt(&files.pass)
            .map_err(|_| about(path, "tls-key-file-pass does not open the key"))?;
        return Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into());
    }
    if text.contains("Proc-Type: 4,ENCRYPTED") {
        let hint = "the key is encrypted in an old form: convert it by openssl pkcs8 -topk8";
        return Err(about(path, hint));
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        rustls::pki_types::pem::Error::NoItemsFound => about(path, "there is no private key in it"),
        error => about(path, error),
    })
}

fn authorities_of_servers(files: &TlsFiles) -> Result<Authorities, String> {
    let found = authorities(files.authorities.as_deref(), files.authorities_dir.as_deref())?;
    if found.roots.is_empty() {
        return Err("Others have to show certificates (tls-auth-clients, tls-replication, tls-cluster), but neither \
                    tls-ca-cert-file nor tls-ca-cert-dir gives an authority to judge them by"
            .to_owned());
    }
    Ok(found)
}

/// Those of a file and of all files in a folder.
fn authorities(file: Option<&Path>, folder: Option<&Path>) -> Result<Authorities, String> {
    let (mut roots, mut ends) = (RootCertStore::empty(), Vec::new());
    if let Some(path) = file {
        for certificate in certificates(path)? {
            ends.extend(CertificateExpiry::of(&certificate));
            roots.add(certificate).map_err(|error| about(path, error))?;
        }
    }
    if let Some(folder) = folder {
        let entries = std::fs::read_dir(folder).map_err(|error| about(folder, error))?;
        for entry in entries {
            let path = entry.map_err(|error| about(folder, error))?.path();
            // Such a folder holds lists of revoked certificates and notes, too, and each file a second time as a link.
            let Ok(found) = certificates(&path) else { continue };
            ends.extend(found.iter().filter_map(CertificateExpiry::of));
            roots.add_parsable_certificates(found);
        }
    }
    Ok(Authorities { roots, first_to_end: ends.into_iter().min_by_key(|end| end.until) })
}
