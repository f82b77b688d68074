//! An address as the user wrote it: `HOST:PORT`, or a URL that may also hold a login and a database. No text that this module
//! produces contains a password.

use std::str::FromStr;

use larder_admin::Address;
use larder_base::url::{Login, Url};

/// The port of an address that names none.
pub const DEFAULT_PORT: u16 = 6379;

/// A server, and what its URL says about the connection. It has no `Debug`, so that the password cannot reach a log.
#[derive(Clone)]
pub struct Endpoint {
    pub address: Address,
    pub db: Option<u32>,
    pub is_tls: bool,
    user_info: Login,
}

/// The user and the password of a URL.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    pub user: Option<String>,
    pub password: Option<String>,
}

impl Endpoint {
    /// The URL's user and password. In `redis://word@host` the word is the password, as for redis-cli, unless a password comes
    /// from elsewhere.
    pub fn credentials(&self, has_other_password: bool) -> Credentials {
        match self.user_info.clone() {
            Login::Missing => Credentials::default(),
            Login::Word(user) if has_other_password => {
                Credentials { user: Some(user), password: None }
            }
            Login::Word(password) => Credentials { user: None, password: Some(password) },
            Login::Both(user, password) => Credentials { user, password: Some(password) },
        }
    }

    /// Whether it names a user or a password.
    pub fn has_credentials(&self) -> bool {
        self.user_info != Login::Missing
    }

    /// Whether one login can serve both. An address without credentials takes those of the other.
    pub fn agrees_with(&self, other: &Endpoint) -> bool {
        let both_log_in = self.has_credentials() && other.has_credentials();
        self.is_tls == other.is_tls && (!both_log_in || self.user_info == other.user_info)
    }
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Endpoint, String> {
        if let Some((scheme, rest)) = text.split_once("://") {
            return parse_url(scheme, rest).map_err(|reason| format!("The URL {reason}."));
        }
        if text.contains('@') {
            return Err("An address with a login is a URL, and begins with redis://.".to_owned());
        }
        let address = text.parse().map_err(|error| format!("{error}, or a redis:// URL."))?;
        Ok(Endpoint { address, db: None, is_tls: false, user_info: Login::Missing })
    }
}

fn parse_url(scheme: &str, rest: &str) -> Result<Endpoint, &'static str> {
    // An option's value may hold an @, and would then be taken for the host.
    let (login, server) = rest.rsplit_once('@').unwrap_or(("", rest));
    if server.contains(['?', '#']) || login.split_once('?').is_some_and(|(_, it)| it.contains('='))
    {
        return Err("takes no ?options; use the command's flags, and write ? in a password as %3F");
    }
    let Url { is_tls, is_sentinel, login, servers, path } = Url::parse(scheme, rest)?;
    let address = match servers.as_slice() {
        _ if is_sentinel => Err("must begin with redis://, or with rediss:// for TLS"),
        [server] => server.parse().map_err(|_| "needs a host, and a port from 1 to 65535"),
        _ => Err("names several servers; name one, and the others are found"),
    }?;
    let db = match path {
        "" => None,
        _ => Some(path.parse().map_err(|_| "may end only with a database number, such as /0")?),
    };
    Ok(Endpoint { address, db, is_tls, user_info: login })
}

/// Masks the login and the query of each URL in a message. A URL that was taken for a path may have lost a slash.
pub fn redact(text: &str) -> String {
    let mut parts = text.split(":/");
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        masked += if part.starts_with('/') { "://" } else { ":/" };
        let part = part.strip_prefix('/').unwrap_or(part);
        let line = part.lines().next().unwrap_or_default();
        let rest = match line.rfind('@').and_then(|at| part.get(at..)) {
            Some(rest) => {
                masked += "***";
                rest
            }
            None => part,
        };
        let (url, after) = rest.split_at(rest.find([' ', '\'', '\n']).unwrap_or(rest.len()));
        match url.split_once('?') {
            Some((server, _)) => masked += &format!("{server}?***"),
            None => masked += url,
        }
        masked += after;
    }
    masked
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> String {
        let endpoint: Endpoint = text.parse().unwrap();
        let Credentials { user, password } = endpoint.credentials(false);
        let (user, password) = (user.unwrap_or("-".into()), password.unwrap_or("-".into()));
        format!("{} {user} {password} {:?} {}", endpoint.address, endpoint.db, endpoint.is_tls)
    }

    #[test]
    fn every_form_is_read() {
        for (text, expected) in [
            ("7000", "127.0.0.1:7000 - - None false"),
            ("[::1]:7000", "[::1]:7000 - - None false"),
            ("redis://cache", "cache:6379 - - None false"),
            ("redis://", "127.0.0.1:6379 - - None false"),
            ("REDIS://cache:1/", "cache:1 - - None false"),
            ("rediss://[::1]/3", "[::1]:6379 - - Some(3) true"),
            ("redis://[fe80::1%25eth0]:2", "[fe80::1%eth0]:2 - - None false"),
            ("valkey://a%3Ab:p%40%2F%25@h:2/0", "h:2 a:b p@/% Some(0) false"),
            ("redis://:p@s/s:#?@h", "h:6379 - p@s/s:#? None false"),
            ("redis://word@h", "h:6379 - word None false"),
            ("redis://app:@h", "h:6379 app  None false"),
        ] {
            assert_eq!(read(text), expected, "{text}");
        }
        let word: Endpoint = "redis://app@h".parse().unwrap();
        assert_eq!(word.credentials(true).user.as_deref(), Some("app"));
    }

    #[test]
    fn errors_do_not_quote_a_url() {
        for text in [
            "http://u:hidden@h",
            "redis://u:hidden",
            "redis://u:hidden@h:0",
            "redis://u:hidden@h/x",
            "redis://u:hidden@::1",
            "redis://u:hidden@a:1,b:2",
            "redis://u:hidden%ff@h",
            "redis://h?password=hidden",
            "redis://h?password=a@hidden",
            "u:hidden@h:1",
            "redis:/u:hidden@h:1",
        ] {
            let error = text.parse::<Endpoint>().err().expect(text);
            assert!(!error.contains("hidden"), "{error}");
        }
    }

    #[test]
    fn messages_lose_the_logins_of_urls() {
        assert_eq!(
            redact("'redis://u:a b@c@h:1/0' or redis://h?password=x, not redis://h\nme@home"),
            "'redis://***@h:1/0' or redis://h?*** not redis://h\nme@home"
        );
    }
}
