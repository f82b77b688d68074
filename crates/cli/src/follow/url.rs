//! The URL of a PostgreSQL database. Errors quote no part of it, because in a mistyped one any part may be the password.

use std::net::IpAddr;
use std::path::PathBuf;

use larder_net::{KeyFile, TlsConfig, Trust};
use percent_encoding::percent_decode_str;

use crate::password_file;

const DEFAULT_PORT: u16 = 5432;
const FORM: &str = "The database's URL needs USER@HOST:PORT/DATABASE after postgres://";

/// The values of `sslmode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SslMode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// Where a database is, and how to log in. It has no `Debug`, so that the password cannot reach a log.
pub struct DatabaseUrl {
    /// A name, an address, or the folder of a Unix socket.
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) user: String,
    pub(super) database: String,
    pub(super) password_file: Option<PathBuf>,
    password: Option<String>,
    ssl_mode: Option<SslMode>,
    authorities: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
}

fn decode(text: &str) -> Result<String, String> {
    let decoded = percent_decode_str(text).decode_utf8().ok().filter(|it| !it.contains('\0'));
    decoded
        .map(String::from)
        .ok_or("The database's URL is not text after decoding; write % itself as %25".into())
}

fn parse_port(text: &str) -> Result<u16, String> {
    text.parse()
        .ok()
        .filter(|it| *it != 0)
        .ok_or(format!("{FORM}, with one host and a port from 1 to 65535"))
}

impl DatabaseUrl {
    /// Reads a URL as libpq does, but with one host.
    ///
    /// # Errors
    /// It is malformed, or has a parameter that the follower cannot obey.
    pub fn parse(text: &str) -> Result<DatabaseUrl, String> {
        let rest = ["postgres://", "postgresql://"]
            .iter()
            .find_map(|it| text.strip_prefix(it))
            .ok_or(FORM)?;
        // Splitting at the last @ also accepts passwords whose reserved characters are not encoded.
        let (login, rest) = rest.rsplit_once('@').ok_or(FORM)?;
        let (user, password) =
            login.split_once(':').map_or((login, None), |(user, it)| (user, Some(it)));
        let (rest, parameters) = rest.split_once('?').unwrap_or((rest, ""));
        let (server, database) = rest.split_once('/').ok_or(FORM)?;
        let (host, port) = match server.rsplit_once(':').filter(|_| !server.ends_with(']')) {
            Some((host, port)) => (host, parse_port(port)?),
            None => (server, DEFAULT_PORT),
        };
        let mut url = DatabaseUrl {
            host: decode(host.trim_matches(['[', ']']))?,
            port,
            user: decode(user)?,
            database: decode(database)?,
            password_file: None,
            password: password.filter(|it| !it.is_empty()).map(decode).transpose()?,
            ssl_mode: None,
            authorities: None,
            certificate: None,
            key: None,
        };
        for parameter in parameters.split_terminator('&') {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            url.set(name, decode(value)?)?;
        }
        match () {
            () if url.host.contains(',') => {
                Err("The database's URL takes one host. Use a name that leads to the primary, or run one follower for each host".into())
            }
            () if [&url.host, &url.user, &url.database].iter().any(|it| it.is_empty()) => Err(FORM.into()),
            () if url.key.is_some() && url.certificate.is_none() => Err("sslkey needs sslcert".into()),
            () => Ok(url),
        }
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), String> {
        match name {
            "host" => self.host = value,
            "port" => self.port = parse_port(&value)?,
            "sslrootcert" => self.authorities = (value != "system").then(|| value.into()),
            "sslcert" => self.certificate = Some(value.into()),
            "sslkey" => self.key = Some(value.into()),
            "sslmode" => {
                self.ssl_mode =
                    Some(match value.as_str() {
                        "disable" => SslMode::Disable,
                        "prefer" => SslMode::Prefer,
                        "require" => SslMode::Require,
                        "verify-ca" => SslMode::VerifyCa,
                        "verify-full" => SslMode::VerifyFull,
                        _ => return Err(
                            "sslmode must be disable, prefer, require, verify-ca or verify-full"
                                .into(),
                        ),
                    });
            }
            "channel_binding" => {
                return Err("The follower has no channel binding. Replace channel_binding with sslmode=verify-full".into());
            }
            _ => {
                return Err("The database's URL takes only the parameters sslmode, sslrootcert, sslcert, sslkey, host and port".into());
            }
        }
        Ok(())
    }

    /// Whether the URL itself contains the password.
    pub fn has_password(&self) -> bool {
        self.password.is_some()
    }

    /// The password as it is now, if there is one.
    pub(super) fn password(&self) -> Result<Option<String>, String> {
        match &self.password_file {
            Some(path) => password_file::read(path)?
                .map(Some)
                .ok_or(format!("{} does not exist", path.display())),
            None => Ok(self
                .password
                .clone()
                .or(std::env::var("PGPASSWORD").ok().filter(|it| !it.is_empty()))),
        }
    }

    pub(super) fn is_unix_socket(&self) -> bool {
        self.host.starts_with('/')
    }

    /// The mode in force. Rows and passwords cross a network unprotected only if the user says so.
    pub(super) fn ssl_mode(&self) -> SslMode {
        let is_local =
            self.host == "localhost" || self.host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
        match self.ssl_mode {
            _ if self.is_unix_socket() => SslMode::Disable,
            Some(mode) => mode,
            None if is_local && self.authorities.is_none() => SslMode::Prefer,
            None => SslMode::VerifyFull,
        }
    }

    /// Reads the certificates as they are now.
    pub(super) fn tls(&self) -> Result<TlsConfig, String> {
        let trust = match (self.ssl_mode(), self.authorities.clone()) {
            (SslMode::VerifyFull, Some(path)) => Trust::NamedBy(path),
            (SslMode::VerifyFull | SslMode::VerifyCa, None) => Trust::System,
            (_, Some(path)) => Trust::IssuedBy(path),
            (_, None) => Trust::Anyone,
        };
        let shown = self.certificate.clone().map(|certificate| KeyFile {
            key: self.key.clone().unwrap_or(certificate.clone()),
            certificate,
            pass: String::new(),
        });
        Ok(TlsConfig::for_tool(&trust, shown.as_ref(), None)?.for_host(&self.host))
    }

    /// The server, for messages.
    pub(super) fn place(&self) -> String {
        format!("PostgreSQL at {}:{}", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_gives_its_parts_and_a_safe_mode() {
        let url = DatabaseUrl::parse("postgresql://a%20b:p@ss/w?rd@[::1]:6000/shop").unwrap();
        assert_eq!(
            (&*url.user, &*url.host, url.port, &*url.database),
            ("a b", "::1", 6000, "shop")
        );
        assert_eq!((url.password.as_deref(), url.ssl_mode()), (Some("p@ss/w?rd"), SslMode::Prefer));
        let mode = |text| DatabaseUrl::parse(text).unwrap().ssl_mode();
        assert_eq!(mode("postgres://u@db/shop"), SslMode::VerifyFull);
        assert_eq!(mode("postgres://u@db/shop?sslmode=require"), SslMode::Require);
        assert_eq!(mode("postgres://u@/shop?host=/run/postgresql"), SslMode::Disable);
    }

    #[test]
    fn no_error_quotes_the_url() {
        for wrong in [
            "mysql://u:secret@h/d",
            "postgres://u:secret/d",
            "postgres://u@h:secret/d",
            "postgres://u@h/d?secret",
            "postgres://u:secret@a,b/d",
            "postgres://u@h/d?sslmode=secret",
            "postgres://u:secret%ff@h/d",
        ] {
            assert!(!DatabaseUrl::parse(wrong).err().unwrap().contains("secret"), "{wrong}");
        }
    }
}
