//! Which servers to use and how. Every option has a default that is safe for a cache.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_base::url::{Login, Url};

use crate::bounds::{bounded, fraction};
use crate::error::{Error, Result};

/// How to reach the servers, and how patient to be with them.
///
/// ```
/// use std::time::Duration;
/// use larder_client::{Config, ReadFrom};
///
/// let config = Config::new("redis://app:secret@10.0.0.1:7000,10.0.0.2:7000")?
///     .timeout(Duration::from_millis(500))
///     .read_from(ReadFrom::replicas(Duration::from_secs(2)));
/// # Ok::<(), larder_client::Error>(())
/// ```
#[derive(Clone)]
#[must_use]
pub struct Config {
    pub(crate) servers: Vec<Arc<str>>,
    pub(crate) sentinel: Option<Sentinel>,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) password: Option<Arc<str>>,
    /// The only word before the `@` of a URL, if there was no colon.
    pub(crate) login_word: Option<Arc<LoginWord>>,
    pub(crate) database: u32,
    pub(crate) name: Option<Arc<str>>,
    pub(crate) timeout: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) connections: usize,
    pub(crate) exclusive_max: usize,
    pub(crate) queue_max: usize,
    pub(crate) queue_bytes_max: usize,
    pub(crate) reply_max: usize,
    pub(crate) retry_ratio: f64,
    pub(crate) retry_reserve: u32,
    pub(crate) refresh: Duration,
    pub(crate) read_from: ReadFrom,
    pub(crate) zone: Option<Arc<str>>,
    pub(crate) zones: Vec<(Arc<str>, Arc<str>)>,
    pub(crate) address_map: Option<AddressMap>,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<crate::tls::Tls>,
}

/// Turns the address that a cluster announces into the one to connect to.
pub(crate) type AddressMap = Arc<dyn Fn(&str) -> String + Send + Sync>;

/// The `word` of `redis://word@host`: a user without a password or, as redis-cli reads it, the password of `default`.
/// It is treated as a secret.
pub(crate) struct LoginWord {
    word: Arc<str>,
    /// A server has accepted it as a password, so that reading is tried first.
    is_password: AtomicBool,
}

/// A user and a password to log in with.
#[derive(Clone, Copy)]
pub(crate) struct Credentials<'c> {
    pub(crate) user: &'c str,
    pub(crate) password: &'c str,
}

/// The name of a set watched by sentinels, and how to log in to them.
#[derive(Clone)]
pub(crate) struct Sentinel {
    pub(crate) set: Arc<str>,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) password: Option<Arc<str>>,
}

/// Which nodes answer reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadFrom {
    /// The primary of the key: what was acknowledged is seen.
    Primary,
    /// A replica that surely has everything older than `max_lag`, in the own zone if there is one; else the
    /// primary.
    Replicas {
        /// How old a read may be.
        max_lag: Duration,
    },
}

impl ReadFrom {
    /// Reads from replicas that lag no more than this.
    #[must_use]
    pub const fn replicas(max_lag: Duration) -> Self {
        Self::Replicas { max_lag }
    }
}

impl Config {
    /// Reads a URL: `redis://[user[:password]@]host[:port][,host[:port]...][/database]`. Several servers may be
    /// members of one cluster, or a primary and its replicas; the driver finds out.
    ///
    /// `rediss://` means TLS. `redis-sentinel://host:26379,.../name` asks sentinels for the primary of `name`.
    /// Reserved letters in user and password are written as `%40`.
    ///
    /// In `redis://word@host` the word is a user without a password. If the server refuses that login, the word is
    /// tried as the password of `default`, as redis-cli reads it. The refused login shows the word in the server's
    /// `ACL LOG`, so prefer `redis://:password@host`.
    pub fn new(url: &str) -> Result<Self> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("redis", url));
        let wrong = |reason| Error::config(format!("the URL {reason}"));
        let Url { is_tls, is_sentinel, login, servers, path } =
            Url::parse(scheme, rest).map_err(wrong)?;
        let is_whole = |(host, port): (&str, &str)| !host.is_empty() && port.parse::<u16>().is_ok();
        if !servers.iter().all(|server| server.rsplit_once(':').is_some_and(is_whole)) {
            return Err(wrong("must name each server as host or host:port"));
        }
        let mut config = Self::of(servers.into_iter().map(Arc::from).collect());
        if is_sentinel {
            if path.is_empty() {
                return Err(Error::config("a sentinel URL ends with the name of the set: /name"));
            }
            config.sentinel = Some(Sentinel { set: path.into(), user: None, password: None });
        } else if !path.is_empty() {
            config.database =
                path.parse().map_err(|_| wrong("may end only with a database number"))?;
        }
        match login {
            Login::Missing => {}
            Login::Word(word) => {
                let word = LoginWord { word: word.into(), is_password: AtomicBool::new(false) };
                config.login_word = Some(Arc::new(word));
            }
            Login::Both(user, password) => {
                config.user = user.map(Arc::from);
                config.password = (!password.is_empty()).then(|| password.into());
            }
        }
        if is_tls { config.with_system_tls() } else { Ok(config) }
    }

    fn of(servers: Vec<Arc<str>>) -> Self {
        Self {
            servers,
            sentinel: None,
            user: None,
            password: None,
            login_word: None,
            database: 0,
            name: None,
            timeout: Duration::from_secs(1),
            connect_timeout: Duration::from_secs(1),
            connections: 1,
            exclusive_max: 64,
            queue_max: 100_000,
            queue_bytes_max: 256 << 20,
            reply_max: 1 << 30,
            retry_ratio: 0.1,
            retry_reserve: 1000,
            refresh: Duration::from_secs(10),
            read_from: ReadFrom::Primary,
            zone: None,
            zones: Vec::new(),
            address_map: None,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }

    #[cfg(feature = "tls")]
    fn with_system_tls(self) -> Result<Self> {
        Ok(self.tls(crate::tls::Tls::system()?))
    }

    #[cfg(not(feature = "tls"))]
    fn with_system_tls(self) -> Result<Self> {
        Err(Error::config("TLS needs the feature `tls` of larder-client"))
    }

    /// Encrypts all connections.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: crate::tls::Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// User and password; without a user the password is that of `default`.
    pub fn login(mut self, user: Option<&str>, password: &str) -> Self {
        self.user = user.map(Into::into);
        self.password = Some(password.into());
        self.login_word = None;
        self
    }

    /// User and password of the sentinels, which have their own.
    pub fn sentinel_login(mut self, user: Option<&str>, password: &str) -> Self {
        if let Some(sentinel) = &mut self.sentinel {
            sentinel.user = user.map(Into::into);
            sentinel.password = Some(password.into());
        }
        self
    }

    /// The name that the server shows in `CLIENT LIST`.
    pub fn name(mut self, name: &str) -> Self {
        self.name = Some(name.into());
        self
    }

    /// How long a call may take in all, retries included. Default: one second.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = bounded(timeout);
        self
    }

    /// How long one attempt to connect and log in may take. Default: one second.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = bounded(timeout);
        self
    }

    /// Connections to each node. One is the most efficient; more keep large replies from delaying small ones.
    pub fn connections(mut self, n: usize) -> Self {
        self.connections = n.clamp(1, 1024);
        self
    }

    /// Additional connections to a node for commands that cannot share one: blocking commands and `WATCH`.
    /// A call that finds all in use waits for one. Default: 64.
    pub fn exclusive_max(mut self, n: usize) -> Self {
        self.exclusive_max = n.clamp(1, tokio::sync::Semaphore::MAX_PERMITS);
        self
    }

    /// Commands that may wait for one connection, and their bytes; more are refused with
    /// [`Error::Overloaded`]. Default: 100,000 and 256 MiB.
    pub fn queue_max(mut self, commands: usize, bytes: usize) -> Self {
        (self.queue_max, self.queue_bytes_max) = (commands.max(1), bytes);
        self
    }

    /// The longest reply that is accepted. Default: 1 GiB.
    pub fn reply_max(mut self, bytes: usize) -> Self {
        self.reply_max = bytes;
        self
    }

    /// Retries allowed as a share of the successful commands, and how many may come in a row before that counts.
    /// Default: 0.1 and 1000.
    pub fn retry_budget(mut self, ratio: f64, reserve: u32) -> Self {
        (self.retry_ratio, self.retry_reserve) = (fraction(ratio), reserve);
        self
    }

    /// How often the servers are asked who is who, besides after errors. Default: 10 seconds.
    pub fn refresh(mut self, every: Duration) -> Self {
        self.refresh = bounded(every).max(Duration::from_millis(10));
        self
    }

    /// Which nodes answer reads. Default: the primary.
    pub fn read_from(mut self, from: ReadFrom) -> Self {
        self.read_from = from;
        self
    }

    /// The zone in which this process runs: replicas there are preferred. Valkey nodes name their own zone.
    pub fn zone(mut self, zone: &str) -> Self {
        self.zone = Some(zone.into());
        self
    }

    /// The zone of a server that does not tell it by itself; `address` is `host:port`, or only the host.
    pub fn zone_of(mut self, address: &str, zone: &str) -> Self {
        self.zones.push((address.into(), zone.into()));
        self
    }

    /// Translates the addresses that a cluster or a sentinel announces, for instance behind NAT.
    pub fn map_addresses(mut self, map: impl Fn(&str) -> String + Send + Sync + 'static) -> Self {
        self.address_map = Some(Arc::new(map));
        self
    }

    /// The logins to try, in their order. Empty if the servers need none.
    pub(crate) fn credentials(&self) -> Vec<Credentials<'_>> {
        if let Some(login) = &self.login_word {
            let as_user = Credentials { user: &login.word, password: "" };
            let as_password = Credentials { user: "default", password: &login.word };
            return if login.is_password.load(Ordering::Relaxed) {
                vec![as_password, as_user]
            } else {
                vec![as_user, as_password]
            };
        }
        let user = self.user.as_deref().unwrap_or("default");
        self.password.iter().map(|password| Credentials { user, password }).collect()
    }

    /// Remembers which reading of `redis://word@host` a server has accepted.
    pub(crate) fn accepted(&self, credentials: Credentials<'_>) {
        if let Some(login) = &self.login_word {
            login.is_password.store(!credentials.password.is_empty(), Ordering::Relaxed);
        }
    }

    /// The host names for which the certificate of the server at `address` may be issued, the likeliest first.
    ///
    /// Clusters, sentinels and primaries often announce only IP addresses, while the certificates carry the name by
    /// which the application knows the service.
    #[cfg(feature = "tls")]
    pub(crate) fn certificate_names<'c>(&'c self, address: &'c str) -> Vec<&'c str> {
        let mut names = Vec::new();
        if is_ip(host_of(address)) && !self.servers.iter().any(|seed| **seed == *address) {
            names.extend(self.servers.iter().map(|seed| host_of(seed)).filter(|it| !is_ip(it)));
            names.dedup();
        }
        names.push(host_of(address));
        names
    }

    pub(crate) fn mapped(&self, address: String) -> Arc<str> {
        match &self.address_map {
            Some(map) => map(&address).into(),
            None => address.into(),
        }
    }

    pub(crate) fn known_zone(&self, address: &str) -> Option<Arc<str>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let here = |(place, _): &&(Arc<str>, Arc<str>)| [address, host].contains(&place.as_ref());
        self.zones.iter().find(here).map(|(_, zone)| zone.clone())
    }
}

impl fmt::Debug for Config {
    /// Leaves the passwords out.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("servers", &self.servers)
            .field("user", &self.user)
            .field("timeout", &self.timeout)
            .field("read_from", &self.read_from)
            .finish_non_exhaustive()
    }
}

/// The host of `host:port`, without the brackets of IPv6.
#[cfg(feature = "tls")]
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Whether a host is an IP address and not a name.
pub(crate) fn is_ip(host: &str) -> bool {
    host.parse::<std::net::IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read() {
        let config = Config::new("redis://me:p%40ss@a:7000,b,[::1]:1/3").unwrap();
        let servers: Vec<&str> = config.servers.iter().map(AsRef::as_ref).collect();
        assert_eq!(servers, ["a:7000", "b:6379", "[::1]:1"]);
        assert_eq!(
            (config.user.as_deref(), config.password.as_deref()),
            (Some("me"), Some("p@ss"))
        );
        assert_eq!(config.database, 3);
        assert!(!format!("{config:?}").contains("p@ss"));
        let unescaped = Config::new("redis://:1%z/?a=b#@c@a").unwrap();
        assert_eq!(unescaped.password.as_deref(), Some("1%z/?a=b#@c"));
        let config = Config::new("redis-sentinel://:x@s1,s2/main").unwrap();
        assert_eq!(&*config.sentinel.unwrap().set, "main");
        assert_eq!(&*config.servers[1], "s2:26379");
    }

    #[test]
    fn a_single_word_is_a_user_first_and_is_never_printed() {
        let config = Config::new("redis://s3cret@a").unwrap();
        let logins =
            || -> Vec<_> { config.credentials().iter().map(|it| (it.user, it.password)).collect() };
        assert_eq!(logins(), [("s3cret", ""), ("default", "s3cret")]);
        config.accepted(config.credentials()[1]);
        assert_eq!(logins(), [("default", "s3cret"), ("s3cret", "")]);
        assert!(!format!("{config:?}").contains("s3cret"));
        assert_eq!(config.login(Some("me"), "other").credentials().len(), 1);
        let error = Config::new("redis://a/0?password=s3cret").unwrap_err().to_string();
        assert!(error.contains("?options") && !error.contains("s3cret"), "{error}");
    }

    #[test]
    fn bad_urls_name_what_is_wrong() {
        for (url, word) in [
            ("http://a", "scheme"),
            ("redis://", "host"),
            ("redis://a:port", "host"),
            ("redis://a/x", "database"),
            ("redis://u:%ff@a", "%25"),
            ("redis-sentinel://a", "name"),
        ] {
            let error = Config::new(url).unwrap_err().to_string();
            assert!(error.contains(word), "{url}: {error}");
        }
    }
}
