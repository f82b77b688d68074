//! Certificates, keys and authorities from their files, and the rules for connections that are made of them. Whatever is wrong is
//! found before anything is exchanged, and told with the name of the file.

use std::fmt::{self, Display};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, ServerConfig};
use webpki::KeyUsage;

use super::certificate::{self, CertificateExpiry, check_time, security_bits};
use super::ciphers::Policy;
use super::formats::{self, PassPhrase};
use super::outgoing::{Alias, Check, Outgoing, Trust, is_dns_name, lists_name};
use super::sessions::{SessionCache, SessionLimits};
use super::trust::{Authorities, Verifier, WEAK_KEY, explain};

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
    /// The CAs of other regions in Base64, separated by spaces. They count only for connections to those regions.
    pub region_authorities: String,
    /// Whether clients show certificates.
    pub clients: ClientCertificates,
    /// There are encrypted links to other servers, too.
    pub links: bool,
    /// On outgoing links, the certificate must list the host that was dialled.
    pub verifies_host_names: bool,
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
            region_authorities: String::new(),
            clients: ClientCertificates::Ignored,
            links: false,
            verifies_host_names: false,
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
pub struct TlsConfig {
    sides: Arc<Sides>,
    /// The names of the server that an outgoing connection is for.
    hosts: Vec<String>,
}

/// What stands for each side of a connection, where there are such.
#[derive(Default)]
struct Sides {
    /// The rules for connections to other regions, if those have their own CAs.
    regions: Option<Arc<Sides>>,
    clients: Option<Arc<ServerConfig>>,
    servers: Option<Arc<ServerConfig>>,
    connect: Option<Arc<Outgoing>>,
    expiries: Expiries,
    /// The CAs of the other servers, in PEM.
    authorities: String,
    own: Option<Arc<CertifiedKey>>,
    /// Why a server with the same CAs would refuse this one as a server, and as a client.
    peer_refusals: [Option<String>; 2],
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

impl TlsConfig {
    /// Reads the files.
    ///
    /// # Errors
    /// A text that names the file and what is wrong with it.
    pub fn read(files: &TlsFiles) -> Result<TlsConfig, String> {
        let crypto = Crypto::new(Policy::parse(&files.protocols, &files.ciphers, &files.suites)?);
        let mut sides = Sides::default();
        let mut verifier = None;
        if files.links || files.clients != ClientCertificates::Ignored {
            let authorities = authorities_of_servers(files)?;
            sides.expiries.authority = authorities.first_expiry();
            sides.authorities = if files.links { authorities.to_pem() } else { String::new() };
            verifier = Some(crypto.verifier(authorities));
        }
        let own = crypto.identity(&files.own, "tls-key-file-pass")?;
        sides.expiries.own = expiry(&own);
        sides.own = Some(Arc::clone(&own));
        sides.clients = Some(crypto.accept(files, verifier.as_ref(), files.clients, &own)?);
        if let Some(verifier) = verifier.filter(|_| files.links) {
            let other = files.towards_servers.as_ref();
            let other =
                other.map(|it| crypto.identity(it, "tls-client-key-file-pass")).transpose()?;
            sides.expiries.towards_servers = other.as_deref().and_then(expiry);
            let outgoing = files.towards_servers.as_ref().zip(other.as_deref());
            sides.peer_refusals = [
                refusal(&verifier, (&files.own, &own), KeyUsage::server_auth()),
                refusal(&verifier, outgoing.unwrap_or((&files.own, &own)), KeyUsage::client_auth()),
            ];
            let required = ClientCertificates::Required;
            sides.servers = Some(crypto.accept(files, Some(&verifier), required, &own)?);
            let check = if files.verifies_host_names { Check::ChainAndName } else { Check::Chain };
            let shown = other.unwrap_or(own);
            if !files.region_authorities.is_empty() {
                let verifier = crypto.verifier(authorities_of_regions(&files.region_authorities)?);
                let connect =
                    crypto.connect(verifier, Some(Arc::clone(&shown)), check, Alias::None)?;
                sides.regions =
                    Some(Arc::new(Sides { connect: Some(connect), ..Sides::default() }));
            }
            sides.connect = Some(crypto.connect(verifier, Some(shown), check, Alias::None)?);
        }
        Ok(TlsConfig { sides: Arc::new(sides), hosts: Vec::new() })
    }

    /// Rules for a program that only connects: to servers with a certificate of an authority in this file, or in the files of
    /// this folder. Without `shown` it has no certificate of its own.
    ///
    /// # Errors
    /// A text that names the file and what is wrong with it.
    pub fn to_connect(trusted: &Path, shown: Option<&KeyFile>) -> Result<TlsConfig, String> {
        TlsConfig::for_tool(&Trust::IssuedBy(trusted.to_owned()), shown, None)
    }

    /// Rules for a program that only connects. `server_name` is sent and checked in place of each host's own name.
    ///
    /// # Errors
    /// A text that names the file or the name, and what is wrong with it.
    pub fn for_tool(
        trust: &Trust,
        shown: Option<&KeyFile>,
        server_name: Option<&str>,
    ) -> Result<TlsConfig, String> {
        let crypto = Crypto::new(Policy::parse("", "", "")?);
        let alias = match server_name {
            Some(name) if is_dns_name(name) => Alias::Fixed(name.to_owned()),
            Some(name) => {
                return Err(format!(
                    "The server name (SNI) must be a host name, and '{name}' is none"
                ));
            }
            None => Alias::FirstName(OnceLock::new()),
        };
        let (authorities, check) = match trust {
            Trust::System => (authorities_of_system()?, Check::ChainAndName),
            Trust::NamedBy(path) => (authorities_at(path)?, Check::ChainAndName),
            Trust::IssuedBy(path) => (authorities_at(path)?, Check::Chain),
            Trust::Anyone => (Authorities::default(), Check::Nothing),
        };
        let shown = shown.map(|files| crypto.identity(files, "--key-pass")).transpose()?;
        let connect = Some(crypto.connect(crypto.verifier(authorities), shown, check, alias)?);
        Ok(TlsConfig { sides: Arc::new(Sides { connect, ..Sides::default() }), hosts: Vec::new() })
    }

    /// The CAs that it trusts for other servers, in PEM; empty if it has no encrypted links.
    pub fn authorities(&self) -> &str {
        &self.sides.authorities
    }

    /// The same rules for a connection to this host. Hosts from earlier calls remain as further names of the same server.
    #[must_use]
    pub fn for_host(&self, host: &str) -> TlsConfig {
        let hosts = std::iter::once(host.to_owned()).chain(self.hosts.iter().cloned()).collect();
        TlsConfig { sides: Arc::clone(&self.sides), hosts }
    }

    /// The rules for connections to other regions, which may have CAs of their own.
    #[must_use]
    pub fn for_regions(&self) -> TlsConfig {
        let sides = self.sides.regions.as_ref().unwrap_or(&self.sides);
        TlsConfig { sides: Arc::clone(sides), hosts: Vec::new() }
    }

    /// The names of which this host's certificate should list one, if these rules check its CA but not its name.
    pub fn unchecked_names(&self, host: &str) -> Option<Vec<String>> {
        let outgoing = self.sides.connect.as_ref().filter(|it| it.check == Check::Chain)?;
        Some(outgoing.names(vec![host.to_owned()]))
    }

    /// Tries the certificates as a server with the same CAs will. With `is_mutual`, that server asks for a client certificate.
    ///
    /// # Errors
    /// A text that names the file, and why the peer would refuse it.
    pub fn check_as_peer(&self, is_mutual: bool) -> Result<(), String> {
        let [as_server, as_client] = &self.sides.peer_refusals;
        as_server.as_ref().or(as_client.as_ref().filter(|_| is_mutual)).cloned().map_or(Ok(()), Err)
    }

    /// Whether the server's own certificate lists this host name or IP address.
    pub fn is_issued_for(&self, host: &str) -> bool {
        self.sides
            .own
            .as_ref()
            .and_then(|own| own.cert.first())
            .is_some_and(|leaf| lists_name(leaf, host))
    }

    /// Whether these rules cover links between servers.
    pub fn has_links(&self) -> bool {
        self.sides.servers.is_some()
    }

    /// When its certificates end.
    pub fn expiries(&self) -> &Expiries {
        &self.sides.expiries
    }

    /// The configuration for clients that connect.
    ///
    /// # Errors
    /// These certificates are only for outgoing connections.
    pub fn clients(&self) -> io::Result<Arc<ServerConfig>> {
        known(self.sides.clients.as_ref())
    }

    /// For other servers that connect.
    pub(super) fn servers(&self) -> io::Result<Arc<ServerConfig>> {
        known(self.sides.servers.as_ref())
    }

    /// Begins a handshake with the server at `peer`, which is also its name unless [`TlsConfig::for_host`] has given one.
    ///
    /// # Errors
    /// These certificates are only for incoming connections, or `peer` is neither a host name nor an IP address.
    pub fn begin(&self, peer: &str) -> io::Result<ClientConnection> {
        known(self.sides.connect.as_ref())?.begin(&self.hosts, peer)
    }

    /// The options of outgoing connections, which check the chain but no name.
    #[cfg(test)]
    pub(super) fn connect(&self) -> io::Result<Arc<ClientConfig>> {
        Ok(Arc::new(known(self.sides.connect.as_ref())?.config.clone()))
    }
}

fn known<T>(side: Option<&Arc<T>>) -> io::Result<Arc<T>> {
    side.cloned().ok_or_else(|| io::Error::other("these certificates are for other connections"))
}

/// The allowed versions and ciphers, from which the configurations of rustls are built.
struct Crypto {
    policy: Policy,
    provider: Arc<CryptoProvider>,
}

impl Crypto {
    fn new(policy: Policy) -> Crypto {
        Crypto { provider: Arc::new(policy.provider()), policy }
    }

    fn verifier(&self, authorities: Authorities) -> Verifier {
        let algorithms = self.provider.signature_verification_algorithms;
        Verifier::new(authorities, algorithms, self.policy.security_bits)
    }

    /// Reads a certificate chain and its key. `pass_option` is the option that sets the key's pass phrase.
    fn identity(&self, files: &KeyFile, pass_option: &str) -> Result<Arc<CertifiedKey>, String> {
        let chain = certificates(&files.certificate)?;
        let leaf = chain.first().ok_or_else(|| about(&files.certificate, "it is empty"))?;
        // No peer that looks would accept it, and that would be found out from each of them.
        check_time(leaf).map_err(|error| about(&files.certificate, error))?;
        if security_bits(leaf) < self.policy.security_bits {
            return Err(about(&files.certificate, WEAK_KEY));
        }
        let pass = PassPhrase { text: &files.pass, option: pass_option };
        let key = formats::private_key(&read(&files.key)?, &files.key, pass)
            .and_then(|key| {
                let loaded = self.provider.key_provider.load_private_key(key);
                loaded.map_err(|_| formats::unsupported_key())
            })
            .map_err(|error| about(&files.key, error))?;
        // rustls would compare them too, but it cannot read version 1 certificates.
        let certified =
            certificate::parse(leaf).map(|fields| fields.tbs_certificate.subject_pki.raw);
        if key.public_key().is_some_and(|own| certified.ok() != Some(&*own)) {
            let (certificate, key) = (files.certificate.display(), files.key.display());
            return Err(format!(
                "{certificate} with the key {key}: the first certificate in the file is for another key. \
                 Compare: openssl x509 -noout -pubkey -in {certificate}; openssl pkey -pubout -in {key}"
            ));
        }
        Ok(Arc::new(CertifiedKey::new(chain, key)))
    }

    fn accept(
        &self,
        files: &TlsFiles,
        verifier: Option<&Verifier>,
        clients: ClientCertificates,
        own: &Arc<CertifiedKey>,
    ) -> Result<Arc<ServerConfig>, String> {
        let verifier: Arc<dyn ClientCertVerifier> = match verifier.cloned() {
            Some(mut verifier) if clients != ClientCertificates::Ignored => {
                verifier.is_mandatory = clients == ClientCertificates::Required;
                Arc::new(verifier)
            }
            _ => Arc::new(NoClientAuth),
        };
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&self.policy.versions)
            .map_err(|error| format!("tls-protocols: {error}"))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(own))));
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
        &self,
        verifier: Verifier,
        shown: Option<Arc<CertifiedKey>>,
        check: Check,
        alias: Alias,
    ) -> Result<Arc<Outgoing>, String> {
        let verifier = Arc::new(verifier);
        let builder = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&self.policy.versions)
            .map_err(|error| format!("tls-protocols: {error}"))?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone());
        let mut config = match shown {
            Some(shown) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(shown)))
            }
            None => builder.with_no_client_auth(),
        };
        // Links are few and last. Several servers at one address would be taken for one.
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Arc::new(Outgoing { config, verifier, check, alias }))
    }
}

fn refusal(
    verifier: &Verifier,
    (file, identity): (&KeyFile, &CertifiedKey),
    usage: KeyUsage,
) -> Option<String> {
    let (leaf, intermediates) = identity.cert.split_first()?;
    let reason = verifier.verify_chain(leaf, intermediates, UnixTime::now(), usage).err()?;
    let reason =
        format!("the other nodes would refuse this certificate, because {}", explain(&reason));
    Some(about(&file.certificate, reason))
}

fn expiry(identity: &CertifiedKey) -> Option<CertificateExpiry> {
    CertificateExpiry::of(identity.cert.first()?)
}

fn about(path: &Path, error: impl Display) -> String {
    format!("{}: {error}", path.display())
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| about(path, error))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    formats::certificates(&read(path)?, path).map_err(|error| about(path, error))
}

fn authorities_of_regions(text: &str) -> Result<Authorities, String> {
    use base64ct::{Base64, Encoding};
    let mut authorities = Authorities::default();
    for word in text.split_ascii_whitespace() {
        let bytes =
            Base64::decode_vec(word).map_err(|_| "a certificate is not valid Base64".to_owned());
        let added = bytes.and_then(|bytes| authorities.add(bytes.into()));
        added.map_err(|reason| format!("tls-region-ca: {reason}. Give the lines between BEGIN and END of each CA as one word"))?;
    }
    Ok(authorities)
}

fn authorities_of_servers(files: &TlsFiles) -> Result<Authorities, String> {
    let found = authorities(files.authorities.as_deref(), files.authorities_dir.as_deref())?;
    if found.is_empty() {
        return Err("Others have to show certificates (tls-auth-clients, tls-replication, tls-cluster), but neither \
                    tls-ca-cert-file nor tls-ca-cert-dir gives an authority to judge them by"
            .to_owned());
    }
    Ok(found)
}

/// The CAs in a file or a folder.
fn authorities_at(path: &Path) -> Result<Authorities, String> {
    let found =
        if path.is_dir() { authorities(None, Some(path)) } else { authorities(Some(path), None) }?;
    if found.is_empty() { Err(about(path, "there is no authority in it")) } else { Ok(found) }
}

fn authorities_of_system() -> Result<Authorities, String> {
    let mut found = Authorities::default();
    for certificate in rustls_native_certs::load_native_certs().certs {
        // One unreadable certificate must not make the others useless.
        let _ = found.add(certificate);
    }
    if found.is_empty() {
        return Err("This system has no CA certificates. Install them, or set SSL_CERT_FILE to a file with the server's CA".to_owned());
    }
    Ok(found)
}

/// Those of a file and of all files in a folder.
fn authorities(file: Option<&Path>, folder: Option<&Path>) -> Result<Authorities, String> {
    let mut authorities = Authorities::default();
    if let Some(path) = file {
        for certificate in certificates(path)? {
            authorities.add(certificate).map_err(|error| about(path, error))?;
        }
    }
    if let Some(folder) = folder {
        let entries = std::fs::read_dir(folder).map_err(|error| about(folder, error))?;
        for entry in entries {
            let path = entry.map_err(|error| about(folder, error))?.path();
            // Such a folder also holds revocation lists and notes, so what cannot be read is skipped.
            for certificate in certificates(&path).unwrap_or_default() {
                let _ = authorities.add(certificate);
            }
        }
    }
    Ok(authorities)
}
