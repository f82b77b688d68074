//! URLs that name servers, for the tools and the client library alike. Unlike a URL of RFC 3986, one may list several hosts, and its
//! password may have reserved characters. Errors quote no part of it, because in a mistyped one any part may be the password.

use percent_encoding::percent_decode_str;

/// `scheme://[user[:password]@]host[:port][,host[:port]...][/path]`. It has no `Debug`, so that the password cannot reach a log.
pub struct Url<'t> {
    /// The scheme is one of those for TLS.
    pub is_tls: bool,
    /// The servers are sentinels.
    pub is_sentinel: bool,
    /// The part before the `@`.
    pub login: Login,
    /// Each as `host:port`, with brackets around an IPv6 address. The host may be empty, and the port is unchecked.
    pub servers: Vec<String>,
    /// What follows the first slash behind the hosts.
    pub path: &'t str,
}

/// The login of a URL.
#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    /// There is none.
    Missing,
    /// A single word without a colon, which may be a user or a password.
    Word(String),
    /// The user, unless that is empty, and the password.
    Both(Option<String>, String),
}

impl<'t> Url<'t> {
    /// Reads the parts before and after `://`.
    ///
    /// # Errors
    /// The end of a sentence that begins with "The URL".
    pub fn parse(scheme: &str, rest: &'t str) -> Result<Url<'t>, &'static str> {
        let (is_tls, is_sentinel) = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" | "larder" => (false, false),
            "rediss" | "valkeys" | "larders" => (true, false),
            "redis-sentinel" => (false, true),
            "rediss-sentinel" => (true, true),
            _ => return Err("must begin with the scheme redis://, or with rediss:// for TLS"),
        };
        // Splitting at the last @ also accepts passwords whose reserved characters are not encoded.
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if rest.contains('?') {
            return Err("takes no ?options");
        }
        let login = match login.split_once(':') {
            None if login.is_empty() => Login::Missing,
            Some(("", "")) => Login::Missing,
            None => Login::Word(decode(login)?),
            Some((user, password)) => {
                Login::Both(Some(decode(user)?).filter(|it| !it.is_empty()), decode(password)?)
            }
        };
        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        let port = if is_sentinel { 26_379 } else { 6379 };
        let servers = hosts.split(',').map(|host| server(host, port)).collect::<Result<_, _>>()?;
        Ok(Url { is_tls, is_sentinel, login, servers, path })
    }
}

fn server(text: &str, port: u16) -> Result<String, &'static str> {
    if !text.starts_with('[') && text.matches(':').count() > 1 {
        return Err("needs brackets around an IPv6 address, such as [::1]:6379");
    }
    let has_port = text.contains(':') && !text.ends_with(']');
    decode(text).map(|text| if has_port { text } else { format!("{text}:{port}") })
}

fn decode(text: &str) -> Result<String, &'static str> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(String::from).map_err(|_| "is not UTF-8 after decoding; write % itself as %25")
}
