//! Opens connections to other servers, from the address in `bind-source-addr`. A unit test can replace the network of a worker's thread.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Once;
use std::time::Duration;

use larder_base::address::Address;
use larder_net::Stream;
use larder_remote::Connection;

use super::log::warning;

/// Connects to a port of a simulated network.
#[cfg(test)]
pub type Dialer = Box<dyn Fn(u16) -> io::Result<Stream>>;

#[cfg(test)]
thread_local! {
    /// The network of this thread, if a test has replaced it.
    pub static SIMULATED: std::cell::RefCell<Option<Dialer>> = const { std::cell::RefCell::new(None) };
}

/// See [`Stream::begin_connect`].
///
/// # Errors
/// The system refuses the connection at once.
#[inline]
pub fn begin_connect(address: SocketAddr, source: Option<IpAddr>) -> io::Result<Stream> {
    #[cfg(test)]
    if let Some(dialed) = SIMULATED.with_borrow(|it| it.as_ref().map(|dial| dial(address.port()))) {
        return dialed;
    }
    Stream::begin_connect(address, source)
}

/// Connects to the first of the target's addresses that accepts, and waits at most `timeout` for each. If `source` cannot be used,
/// for example because it is of another address family, the system chooses the source address.
///
/// # Errors
/// The name does not resolve, or no address accepts.
pub fn connect(
    target: impl ToSocketAddrs,
    source: Option<&str>,
    timeout: Duration,
) -> io::Result<Stream> {
    connect_while(target, source, timeout, &|| true)
}

/// Like [`connect`], but an attempt also times out as soon as it is no longer wanted.
///
/// # Errors
/// As [`connect`].
pub fn connect_while(
    target: impl ToSocketAddrs,
    source: Option<&str>,
    timeout: Duration,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<Stream> {
    /// Some callers connect every few seconds.
    static WARNING: Once = Once::new();
    let addresses: Vec<_> = target.to_socket_addrs()?.collect();
    let connect_from =
        |source| Stream::connect_while(addresses.iter().copied(), source, timeout, is_wanted);
    let Some(source) = source else { return connect_from(None) };
    let resolved = (source, 0).to_socket_addrs().map(|mut found| found.next().map(|it| it.ip()));
    match resolved.and_then(connect_from) {
        // A refusal or a timeout is about the target, so another source address would not help.
        Err(error)
            if !matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::TimedOut) =>
        {
            let stream = connect_from(None)?;
            let text = format!("Cannot connect from bind-source-addr {source}: {error}");
            WARNING.call_once(|| warning(&text));
            Ok(stream)
        }
        result => result,
    }
}

/// Like [`connect`], for requests to a server's client port.
///
/// # Errors
/// As [`connect`].
pub fn open(address: &Address, source: Option<&str>, timeout: Duration) -> io::Result<Connection> {
    let stream = connect((address.host.as_str(), address.port), source, timeout)?;
    Ok(Connection::over(stream, address, timeout))
}
