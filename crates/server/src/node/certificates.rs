//! The certificates in force: read at the start, by CONFIG SET, and when their files change. Open connections keep theirs; new ones
//! are for new connections. What is bad changes nothing. It must never know who shows them to whom.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use larder_net::tls::ciphers::is_obsolete_version;
use larder_net::{ClientCertificates, KeyFile, SessionLimits, TlsConfig, TlsFiles};
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::listening::{BoundListeners, has_tls_port};
use crate::config::{Config, TlsAuthClients};
use crate::system::log::{notice, warning};

/// See the head of this file.
#[derive(Default)]
pub struct Certificates {
    current: RwLock<Option<TlsConfig>>,
    /// Held from reading the files until they are in force, so that no other thread puts an older state in its place.
    seen: Mutex<Seen>,
    /// How often they have been replaced.
    renewals: AtomicU64,
}

/// The files as they were.
#[derive(Default)]
pub struct Seen {
    /// When they were read last.
    read: Vec<Stamp>,
    /// At the last look, if they had changed.
    changed: Option<Vec<Stamp>>,
    /// Seconds since the last look.
    waited: u64,
}

/// What changes with a file: when it was written, its length, and which one it is.
type Stamp = Option<(SystemTime, u64, u64)>;

impl super::Node {
    /// It changes when the proxies must dial again: at a tool's request, and to learn new CAs.
    #[inline]
    pub fn dial_round(&self) -> u64 {
        self.connected.redials.load(Ordering::Relaxed)
            + self.certificates.renewals.load(Ordering::Relaxed)
    }
}

impl Certificates {
    /// Those in force; `None` = nothing is encrypted.
    pub fn current(&self) -> Option<TlsConfig> {
        self.current.read().clone()
    }

    /// For those who read them and put them in force.
    pub fn hold(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
    }

    /// Puts them in force for connections from now on.
    pub fn set(&self, seen: &mut Seen, stamps: Vec<Stamp>, tls: Option<TlsConfig>) {
        *seen = Seen { read: stamps, ..Seen::default() };
        *self.current.write() = tls;
        self.renewals.fetch_add(1, Ordering::Relaxed);
    }

    /// Reads certificates that are to replace those in force. Outside a cluster bus the peers may have other CAs, so a certificate
    /// that they might refuse is an error only if the present one passes.
    ///
    /// # Errors
    /// As [`read`].
    pub fn renewed(&self, config: &Config) -> Result<Option<TlsConfig>, String> {
        let (new, is_mutual) = (read(config)?, config.tls_auth_clients != TlsAuthClients::No);
        if let Some((old, new)) = self.current().zip(new.as_ref())
            && old.has_links()
            && old.check_as_peer(is_mutual).is_ok()
        {
            new.check_as_peer(is_mutual)?;
        }
        Ok(new)
    }

    /// Reads the files anew when they have changed, and have stopped changing: a certificate and its key are seldom written
    /// at the same moment. Call it once a second.
    pub fn look(&self, config: &Config, listeners: &BoundListeners) {
        // The thread that sets options holds this, too: the next look is soon enough.
        let Some(mut seen) = self.seen.try_lock() else { return };
        seen.waited += 1;
        if seen.changed.is_none() && seen.waited < config.tls_auto_reload_interval {
            return;
        }
        seen.waited = 0;
        let stamps = stamps(config);
        if stamps == seen.read {
            seen.changed = None;
            return;
        }
        if seen.changed.as_ref() != Some(&stamps) {
            seen.changed = Some(stamps);
            return;
        }
        match self.renewed(config) {
            Ok(tls) => {
                if let Some(tls) = &tls {
                    listeners.set_tls(tls);
                }
                self.set(&mut seen, stamps, tls);
                notice(
                    "TLS materials reloaded successfully: new connections meet the new certificate",
                );
            }
            Err(reason) => {
                // Told once: these files are not read again before they change.
                *seen = Seen { read: stamps, ..Seen::default() };
                warning(&format!(
                    "The files of TLS have changed, and are bad: {reason}. The former certificate stays in force."
                ));
            }
        }
    }
}

fn is_wanted(config: &Config) -> bool {
    has_tls_port(config) || config.tls_replication || config.tls_cluster || config.tls_regions
}

/// The files and folders that [`read`] opens.
fn paths(config: &Config) -> Vec<PathBuf> {
    if !is_wanted(config) {
        return Vec::new();
    }
    let Config { tls_cert_file, tls_key_file, tls_ca_cert_file, tls_ca_cert_dir, .. } = config;
    let towards = [&config.tls_client_cert_file, &config.tls_client_key_file];
    let others = [tls_ca_cert_file, tls_ca_cert_dir].into_iter().chain(towards).flatten();
    [tls_cert_file, tls_key_file].into_iter().chain(others).map(PathBuf::from).collect()
}

/// How the files are now. To be taken before they are read: what changes meanwhile is found at the next look.
pub fn stamps(config: &Config) -> Vec<Stamp> {
    use std::os::unix::fs::MetadataExt;
    let stamp = |path: PathBuf| {
        let about = std::fs::metadata(path).ok()?;
        Some((about.modified().ok()?, about.len(), about.ino()))
    };
    paths(config).into_iter().map(stamp).collect()
}

/// The certificates that the configuration names; `None` = nothing is to be encrypted.
///
/// # Errors
/// A text that names the file, or the option, and what is wrong with it.
pub fn read(config: &Config) -> Result<Option<TlsConfig>, String> {
    read_in(config, Path::new(""))
}

/// The same for a server whose working directory is `dir`.
///
/// # Errors
/// As [`read`].
pub fn read_in(config: &Config, dir: &Path) -> Result<Option<TlsConfig>, String> {
    let Some(files) = files(config, dir)? else { return Ok(None) };
    let tls = TlsConfig::read(&files)?;
    if config.cluster_enabled && config.tls_cluster {
        tls.check_as_peer(true)?;
        let address = &config.cluster_announce_ip;
        if config.tls_verify_hostname && !address.is_empty() && !tls.is_issued_for(address) {
            return Err(format!(
                "{}: the other nodes would refuse this certificate (tls-verify-hostname). Add {address} to its subjectAltName",
                config.tls_cert_file
            ));
        }
    }
    for name in config.tls_protocols.split_whitespace().filter(|it| is_obsolete_version(it)) {
        warning(&format!("WARNING: tls-protocols names {name}, which is not offered"));
    }
    Ok(Some(tls))
}

/// The TLS options, without reading a file.
///
/// # Errors
/// An option is missing.
pub fn files(config: &Config, dir: &Path) -> Result<Option<TlsFiles>, String> {
    if config.tls_cluster && config.cluster_enabled && config.tls_port == 0 {
        return Err("tls-cluster needs tls-port: the nodes tell it to each other".to_owned());
    }
    if !is_wanted(config) {
        return Ok(None);
    }
    for (name, path) in
        [("tls-cert-file", &config.tls_cert_file), ("tls-key-file", &config.tls_key_file)]
    {
        if path.is_empty() {
            return Err(format!("TLS (tls-port, tls-replication, tls-cluster) needs {name}"));
        }
    }
    let towards_servers = match (&config.tls_client_cert_file, &config.tls_client_key_file) {
        (None, None) => None,
        (Some(certificate), Some(key)) => Some(KeyFile {
            certificate: dir.join(certificate),
            key: dir.join(key),
            pass: config.tls_client_key_file_pass.reveal().to_owned(),
        }),
        _ => return Err("tls-client-cert-file and tls-client-key-file need each other".to_owned()),
    };
    let files = TlsFiles {
        own: KeyFile {
            certificate: dir.join(&config.tls_cert_file),
            key: dir.join(&config.tls_key_file),
            pass: config.tls_key_file_pass.reveal().to_owned(),
        },
        towards_servers,
        authorities: config.tls_ca_cert_file.as_ref().map(|path| dir.join(path)),
        authorities_dir: config.tls_ca_cert_dir.as_ref().map(|path| dir.join(path)),
        region_authorities: config.tls_region_ca.clone(),
        clients: match config.tls_auth_clients {
            TlsAuthClients::No => ClientCertificates::Ignored,
            TlsAuthClients::Optional => ClientCertificates::Optional,
            TlsAuthClients::Yes => ClientCertificates::Required,
        },
        links: config.tls_replication || config.tls_cluster || config.tls_regions,
        verifies_host_names: config.tls_verify_hostname,
        protocols: config.tls_protocols.clone(),
        ciphers: config.tls_ciphers.clone(),
        suites: config.tls_ciphersuites.clone(),
        own_order: config.tls_prefer_server_ciphers,
        sessions: config.tls_session_caching.then(|| SessionLimits {
            count: config.tls_session_cache_size,
            age: Duration::from_secs(config.tls_session_cache_timeout),
        }),
    };
    Ok(Some(files))
}
