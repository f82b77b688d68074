//! Opens a worker's connections to other nodes. A unit test can replace the network of its thread.

use std::io;
use std::net::{IpAddr, SocketAddr};

use larder_net::Stream;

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
