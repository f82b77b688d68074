//! The two addresses of `import` and `compare`, each with a login and certificates of its own. No text that it produces contains
//! a password.

use std::path::PathBuf;

use larder_admin::{Access, Address};
use larder_import::{Endpoint, Protocol};
use larder_net::{KeyFile, TlsConfig};

use crate::{address, login};

const MEMCACHED_PORT: u16 = 11211;

pub const HELP: &str = "An address is HOST:PORT, redis://[USER[:PASSWORD]@]HOST[:PORT][/DB], or rediss://... for TLS. The first may also be \
memcached://HOST[:PORT], or memcacheds://... for TLS. LARDER_SOURCE_PASSWORD and LARDER_TARGET_PASSWORD hold the passwords of the first \
and the second side, and LARDER_SOURCE_KEY_PASS and LARDER_TARGET_KEY_PASS the passphrases of their keys.";

// No doc comment: clap would show it as the description of each subcommand that includes the group.
#[derive(clap::Args)]
#[command(next_help_heading = "TLS")]
pub struct Logins {
    /// The CA of the servers' certificates, or a folder of CAs, for both sides
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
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
    /// The CA for the second side alone
    #[arg(long, value_name = "FILE")]
    target_cacert: Option<PathBuf>,
    /// The client certificate for the second side alone
    #[arg(long, value_name = "FILE")]
    target_cert: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", requires = "target_cert")]
    target_key: Option<PathBuf>,
}

/// The options of one side.
struct Own<'a> {
    name: &'static str,
    cacert: &'a Option<PathBuf>,
    cert: &'a Option<PathBuf>,
    key: &'a Option<PathBuf>,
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
        };
        let target = Own {
            name: "target",
            cacert: &self.target_cacert,
            cert: &self.target_cert,
            key: &self.target_key,
        };
        let endpoints = [self.endpoint(first, &source)?, self.endpoint(second, &target)?];
        if (self.cacert.is_some() || self.cert.is_some())
            && endpoints.iter().all(|it| it.access.tls.is_none())
        {
            return Err(
                "--cacert and --cert are for TLS, and neither address begins with rediss://."
                    .to_owned(),
            );
        }
        Ok(endpoints)
    }

    fn endpoint(&self, text: &str, own: &Own<'_>) -> Result<Endpoint, String> {
        if let Some((scheme @ ("memcached" | "memcacheds"), server)) = text.split_once("://") {
            let access =
                Access { tls: self.tls(scheme == "memcacheds", own)?, ..Access::default() };
            return Ok(Endpoint {
                protocol: Protocol::Memcached,
                address: memcached_address(server)?,
                access,
                db: None,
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
        Ok(Endpoint { protocol: Protocol::Redis, address: url.address, access, db: url.db })
    }

    fn tls(&self, is_wanted: bool, own: &Own<'_>) -> Result<Option<TlsConfig>, String> {
        let name = own.name;
        if !is_wanted {
            return match own.cacert.is_some() || own.cert.is_some() {
                true => Err(format!(
                    "--{name}-cacert and --{name}-cert are for TLS, and the {name}'s address does not begin with rediss://."
                )),
                false => Ok(None),
            };
        }
        let trusted = own.cacert.as_ref().or(self.cacert.as_ref());
        let trusted = trusted.ok_or(format!(
            "TLS to the {name} needs --{name}-cacert FILE, the CA that issued its certificates."
        ))?;
        let (cert, key) =
            if own.cert.is_some() { (own.cert, own.key) } else { (&self.cert, &self.key) };
        let shown = cert.as_ref().map(|certificate| KeyFile {
            certificate: certificate.clone(),
            key: key.as_ref().unwrap_or(certificate).clone(),
            pass: own.variable("KEY_PASS").unwrap_or_default(),
        });
        TlsConfig::to_connect(trusted, shown.as_ref()).map(Some)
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
