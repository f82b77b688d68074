//! HTTP connections whose TLS accepts the same certificates as Larder's other links. ureq's own TLS refuses a self-signed
//! certificate that is marked as a CA, which is what `openssl req -x509` makes. It must never know what is requested.

use std::fmt;
use std::io::{Read, Write};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use larder_net::{TlsConfig, Trust};
use rustls::{ClientConnection, StreamOwned};
use ureq::Agent;
use ureq::http::Uri;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectProxyConnector, ConnectionDetails, Connector, LazyBuffers, NextTimeout,
    TcpConnector, Transport, TransportAdapter,
};

const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// The link-local addresses at which ECS and EKS hand out the credentials of a container.
const CONTAINER_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];

/// Whether requests to this URL stay on the machine.
pub(crate) fn is_local(url: &Uri) -> bool {
    let host = host_of(url);
    host == "localhost"
        || CONTAINER_HOSTS.contains(&host)
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn host_of(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// An agent for requests to the host of `url`. `bundle` is the value of AWS_CA_BUNDLE.
pub(crate) fn agent(url: &Uri, bundle: Option<String>, timeout: Duration) -> Result<Agent, String> {
    let tls = (url.scheme_str() == Some("https")).then(|| match bundle {
        Some(path) => TlsConfig::for_tool(&Trust::NamedBy(path.into()), None, None)
            .map_err(|reason| format!("Can't use AWS_CA_BUNDLE: {reason}")),
        None => TlsConfig::for_tool(&Trust::System, None, None),
    });
    Ok(agent_with(tls.transpose()?, is_local(url), timeout))
}

/// An HTTPS client for another service than the store. It uses no proxy, and trusts only the CAs in the file `authorities`.
///
/// # Errors
/// The file cannot be used.
pub fn direct_agent(authorities: &Path, timeout: Duration) -> Result<Agent, String> {
    let tls = TlsConfig::for_tool(&Trust::NamedBy(authorities.into()), None, None)?;
    Ok(agent_with(Some(tls), true, timeout))
}

fn agent_with(tls: Option<TlsConfig>, is_direct: bool, timeout: Duration) -> Agent {
    let timeout = timeout.max(Duration::from_secs(1));
    let config = Agent::config_builder()
        .http_status_as_error(false)
        // A signature or a token is meant for one host only.
        .max_redirects(0)
        .max_idle_connections_per_host(8)
        .user_agent(concat!("larder/", env!("CARGO_PKG_VERSION")))
        .timeout_resolve(Some(timeout))
        .timeout_connect(Some(timeout.min(CONNECT_TIMEOUT_MAX)))
        .timeout_per_read(Some(timeout))
        .timeout_per_write(Some(timeout));
    // Otherwise HTTPS_PROXY and NO_PROXY apply.
    let config = if is_direct { config.proxy(None) } else { config }.build();
    let connector =
        ().chain(ConnectProxyConnector::default())
            .chain(TcpConnector::default())
            .chain(Encryption(tls));
    Agent::with_parts(config, connector, DefaultResolver::default())
}

/// The last step of connecting. It has no rules if the endpoint is plain HTTP.
struct Encryption(Option<TlsConfig>);

struct Encrypted {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
}

impl<Plain: Transport> Connector<Plain> for Encryption {
    type Out = Box<dyn Transport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        plain: Option<Plain>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        let plain: Self::Out = Box::new(plain.ok_or(ureq::Error::ConnectionFailed)?);
        if !details.needs_tls() {
            return Ok(Some(plain));
        }
        let rules = self
            .0
            .as_ref()
            .ok_or(ureq::Error::Tls("a proxy with TLS needs an endpoint with TLS"))?;
        let socket = TransportAdapter::new(plain, details.current_time.clone());
        let mut stream = StreamOwned::new(rules.begin(host_of(details.uri))?, socket);
        stream.sock.set_timeout(details.timeout);
        // This completes the handshake within the time limit for connecting.
        stream.flush()?;
        let buffers = LazyBuffers::new(
            details.config.input_buffer_size(),
            details.config.output_buffer_size(),
        );
        Ok(Some(Box::new(Encrypted { stream, buffers })))
    }
}

impl Transport for Encrypted {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(self.buffers.output().split_at(amount).0)?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let count = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(count);
        Ok(count > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

impl fmt::Debug for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Encryption")
    }
}

impl fmt::Debug for Encrypted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Encrypted")
    }
}
