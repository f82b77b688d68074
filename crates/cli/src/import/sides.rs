//! The two addresses of `import` and `compare`, each with a login and certificates of its own. No text that it produces contains
//! a password.

use std::path::PathBuf;

use larder_admin::{Access, Address};
use larder_import::{Endpoint, Protocol, SentinelOptions};
use larder_net::{KeyFile, TlsConfig};

use crate::profile::Profile;
use crate::{address, login};

const MEMCACHED_PORT: u16 = 11211;

pub const HELP: &str = "An address is HOST:PORT, redis://[USER[:PASSWORD]@]HOST[:PORT][/DB], or rediss://... for TLS. The first may also be \
memcached://HOST[:PORT], or memcacheds://... for TLS. LARDER_SOURCE_PASSWORD and LARDER_TARGET_PASSWORD hold the passwords of the first \
and the second side, and LARDER_SOURCE_KEY_PASS and LARDER_TARGET_KEY_PASS the passphrases of their keys. If an address is \
a Sentinel with a password of its own, set LARDER_SOURCE_SENTINEL_PASSWORD or LARDER_TARGET_SENTINEL_PASSWORD.";

// No doc comment: clap would show it as the description of each subcommand that includes the group.
#[derive(clap::Args)]
#[command(next_help_heading = "TLS")]
pub struct Logins {
    /// The folder of `larder init`, for a side that is one of its nodes as HOST:PORT [default: the environment variable LARDER_PROFILE]
    #[arg(long, value_name = "FOLDER")]
    profile: Option<PathBuf>,
    /// The CA of the servers' certificates, or a folder of CAs, for both sides [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// With a given CA, also demand that a certificate lists the server's host name
    #[arg(long)]
    verify_hostname: bool,
    /// The server name to send and to check in place of the host, for both sides
    #[arg(long, value_name = "NAME")]
    sni: Option<String>,
    /// Accept any certificate, on both sides
    #[arg(long, conflicts_with = "verify_hostname")]
    insecure: bool,
    /// The client certificate for both sides
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Its private key, unless it is in the same file
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// The CA for the first side alone
    #[arg(long, value_name = "FILE")]
    source_cacert: Option<PathBuf>,
    /// The client certificate for the first side alone
    #[arg(long, value_name = "FILE")]
    source_cert: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
    /// The server name for the first side alone
    #[arg(long, value_name = "NAME")]
    source_sni: Option<String>,
    /// Accept any certificate of the first side
    #[arg(long, conflicts_with = "verify_hostname")]
    source_insecure: bool,
    /// The name of the primary, if the first address is a Sentinel that monitors several
    #[arg(long, value_name = "NAME", help_heading = "Sentinel")]
    source_primary: Option<String>,
    /// The CA for the second side alone
    #[arg(long, value_name = "FILE")]
    target_cacert: Option<PathBuf>,
    /// The client certificate for the second side alone
    #[arg(long, value_name = "FILE")]
    target_cert: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", requires = "target_cert")]
    target_key: Option<PathBuf>,
    /// The server name for the second side alone
    #[arg(long, value_name = "NAME")]
    target_sni: Option<String>,
    /// Accept any certificate of the second side
    #[arg(long, conflicts_with = "verify_hostname")]
    target_insecure: bool,
    /// The name of the primary, if the second address is a Sentinel that monitors several
    #[arg(long, value_name = "NAME", help_heading = "Sentinel")]
    target_primary: Option<String>,
}

/// The options of one side.
struct Own<'a> {
    name: &'static str,
    cacert: &'a Option<PathBuf>,
    cert: &'a Option<PathBuf>,
    key: &'a Option<PathBuf>,
    sni: &'a Option<String>,
    is_insecure: bool,
    primary: &'a Option<String>,
}

impl Logins {
    /// Reads both addresses, and hides them from `ps` if they hold a login.
    ///
    /// # Errors
    /// An address is malformed, or the options do not fit it.
    pub fn endpoints(&self, [first, second]: [&str; 2]) -> Result<[Endpoint; 2], String> {
        [first, second]
            .into_iter()
            .filter(|text| text.contains('@'))
            .for_each(login::hide_argument);
        let source = Own {
            name: "source",
            cacert: &self.source_cacert,
            cert: &self.source_cert,
            key: &self.source_key,
            sni: &self.source_sni,
            is_insecure: self.source_insecure,
            primary: &self.source_primary,
        };
        let target = Own {
            name: "target",
            cacert: &self.target_cacert,
            cert: &self.target_cert,
            key: &self.target_key,
            sni: &self.target_sni,
            is_insecure: self.target_insecure,
            primary: &self.target_primary,
        };
        let mut endpoints = [self.endpoint(first, &source)?, self.endpoint(second, &target)?];
        if (self.cacert.is_some()
            || self.cert.is_some()
            || self.sni.is_some()
            || self.insecure
            || self.verify_hostname)
            && endpoints.iter().all(|it| it.access.tls.is_none())
        {
            return Err(
                "--cacert, --cert, --sni, --insecure and --verify-hostname are for TLS, and neither address begins with rediss://."
                    .to_owned(),
            );
        }
        self.log_in_by_profile(&mut endpoints, [first, second])?;
        Ok(endpoints)
    }

    /// The profile's password must not reach the other side.
    fn log_in_by_profile(
        &self,
        endpoints: &mut [Endpoint; 2],
        texts: [&str; 2],
    ) -> Result<(), String> {
        let Some(profile) = Profile::find(self.profile.as_deref())? else { return Ok(()) };
        let is_node = |side: &Endpoint| profile.addresses().any(|it| it == side.address);
        let is_own = |side: &Endpoint| side.access.password.is_none() && is_node(side);
        if self.profile.is_some() && !endpoints.iter().any(is_own) {
            return Err(format!(
                "--profile is for one of its nodes, as HOST:{} without a password, and neither side is one.",
                profile.state.port
            ));
        }
        for (side, text) in endpoints.iter_mut().zip(texts) {
            if is_own(side) {
                side.access = profile.access()?;
            } else if is_node(side) && !text.contains("://") {
                // A password from the environment replaces the login, but must not travel unencrypted.
                side.access.tls = profile.access()?.tls;
            }
        }
        Ok(())
    }

    fn endpoint(&self, text: &str, own: &Own<'_>) -> Result<Endpoint, String> {
        let sentinel = SentinelOptions {
            primary: own.primary.clone(),
            password: own.variable("SENTINEL_PASSWORD"),
        };
        if let Some((scheme @ ("memcached" | "memcacheds"), server)) = text.split_once("://") {
            let access =
                Access { tls: self.tls(scheme == "memcacheds", own)?, ..Access::default() };
            return Ok(Endpoint {
                protocol: Protocol::Memcached,
                address: memcached_address(server)?,
                access,
                db: None,
                sentinel,
            });
        }
        let url: address::Endpoint = text
            .parse()
            .map_err(|reason| format!("The {}'s address is wrong. {reason}", own.name))?;
        // A password for one side must not reach the other, so LARDER_PASSWORD is not used.
        let inherited = own.variable("PASSWORD");
        let credentials = url.credentials(inherited.is_some());
        let access = Access {
            user: credentials.user,
            password: credentials.password.or(inherited),
            tls: self.tls(url.is_tls, own)?,
        };
        Ok(Endpoint {
            protocol: Protocol::Redis,
            address: url.address,
            access,
            db: url.db,
            sentinel,
        })
    }

    fn tls(&self, is_wanted: bool, own: &Own<'_>) -> Result<Option<TlsConfig>, String> {
        let name = own.name;
        if !is_wanted {
            return match own.cacert.is_some()
                || own.cert.is_some()
                || own.sni.is_some()
                || own.is_insecure
            {
                true => Err(format!(
                    "--{name}-cacert, --{name}-cert, --{name}-sni and --{name}-insecure are for TLS, and the {name}'s address does not begin with rediss://."
                )),
                false => Ok(None),
            };
        }
        let trusted = own.cacert.as_ref().or(self.cacert.as_ref());
        let is_insecure = own.is_insecure || self.insecure;
        let trust = login::trust(trusted, self.verify_hostname, is_insecure)?;
        let (cert, key) =
            if own.cert.is_some() { (own.cert, own.key) } else { (&self.cert, &self.key) };
        let shown = cert.as_ref().map(|certificate| KeyFile {
            certificate: certificate.clone(),
            key: key.as_ref().unwrap_or(certificate).clone(),
            pass: own.variable("KEY_PASS").unwrap_or_default(),
        });
        TlsConfig::for_tool(&trust, shown.as_ref(), own.sni.as_deref().or(self.sni.as_deref()))
            .map(Some)
    }
}

impl Own<'_> {
    fn variable(&self, suffix: &str) -> Option<String> {
        std::env::var(format!("LARDER_{}_{suffix}", self.name.to_uppercase()))
            .ok()
            .filter(|value| !value.is_empty())
    }
}

fn memcached_address(server: &str) -> Result<Address, String> {
    if server.contains('@') {
        return Err(
            "A memcached that needs a login cannot be read. Name one that needs none.".to_owned()
        );
    }
    let server = server.trim_end_matches('/');
    let has_port = server.contains(':') && !server.ends_with(']');
    let parsed =
        if has_port { server.parse() } else { format!("{server}:{MEMCACHED_PORT}").parse() };
    parsed.map_err(|_| "Write a memcached server as memcached://HOST:PORT.".to_owned())
}
