//! TLS by rustls: whom to trust, and with which certificate to introduce oneself.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::error::{Error, Result};

/// An encrypted connection.
pub(crate) type Stream = TlsStream<TcpStream>;

/// How to encrypt connections.
#[derive(Clone)]
#[must_use]
pub struct Tls {
    config: Arc<ClientConfig>,
    name: Option<Arc<str>>,
}

impl Tls {
    /// Trusts the authorities that the system trusts.
    pub fn system() -> Result<Self> {
        let found = rustls_native_certs::load_native_certs();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(found.certs);
        if roots.is_empty() {
            return Err(Error::config("the system has no certificates of authorities"));
        }
        Self::with_roots(roots, None)
    }

    /// Trusts the authorities in `roots`, in PEM. `identity` is a certificate chain and its key, in PEM, for
    /// servers that ask clients for one.
    pub fn new(roots: &[u8], identity: Option<(&[u8], &[u8])>) -> Result<Self> {
        let mut store = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(roots) {
            let certificate = certificate.map_err(|error| bad("the authorities", error))?;
            store.add(certificate).map_err(|error| bad("the authorities", error))?;
        }
        if store.is_empty() {
            return Err(Error::config("the authorities' PEM holds no certificate"));
        }
        Self::with_roots(store, identity)
    }

    fn with_roots(roots: RootCertStore, identity: Option<(&[u8], &[u8])>) -> Result<Self> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| bad("TLS", error))?
            .with_root_certificates(roots);
        let config = match identity {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => {
                let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<Vec<_>, _>>();
                let chain = chain.map_err(|error| bad("the own certificate", error))?;
                let key = PrivateKeyDer::from_pem_slice(key)
                    .map_err(|error| bad("the own key", error))?;
                builder
                    .with_client_auth_cert(chain, key)
                    .map_err(|error| bad("the own certificate", error))?
            }
        };
        Ok(Self { config: Arc::new(config), name: None })
    }

    /// The name that the servers' certificates bear, where it is not the host of their address.
    ///
    /// Without it, a certificate is checked against the host name in the URL or the one that the node announces. A node
    /// that is announced only by its IP address may have a certificate for a host name of the URL, or for that address.
    pub fn server_name(mut self, name: &str) -> Self {
        self.name = Some(name.into());
        self
    }

    /// The name given to [`Tls::server_name`].
    pub(crate) fn fixed_name(&self) -> Option<&str> {
        self.name.as_deref().map(|name| name.trim_matches(['[', ']']))
    }

    /// Makes the handshake, and checks the server's certificate against `host`.
    pub(crate) async fn connect(
        &self,
        stream: TcpStream,
        address: &Arc<str>,
        host: &str,
    ) -> Result<Stream> {
        let login = |cause: String| Error::Login { address: address.clone(), cause: cause.into() };
        let name =
            ServerName::try_from(host.to_owned()).map_err(|error| login(error.to_string()))?;
        let connected = TlsConnector::from(self.config.clone()).connect(name, stream).await;
        connected.map_err(|error| {
            match error.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>()) {
                // An alert or a bad certificate; the network's errors are none of these.
                Some(cause) => login(format!("TLS: {cause}")),
                None => Error::connect(address, format!("TLS: {error}")),
            }
        })
    }
}

fn bad(what: &str, error: impl std::fmt::Display) -> Error {
    Error::config(format!("{what}: {error}"))
}
