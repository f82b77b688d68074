//! The encryption and the login with which this server reaches the servers of other regions.

use larder_cluster::layout::Address;
use larder_net::TlsConfig;
use larder_regions::Member;
use larder_regions::link::LinkError;
use larder_remote::Connection;

use crate::config::Config;

/// Adds TLS to a new connection, if links use it.
pub(super) fn secure(
    config: &Config,
    tls: Option<&TlsConfig>,
    region: &Member,
    connection: Connection,
) -> Result<Connection, LinkError> {
    if !config.tls_regions {
        return Ok(connection);
    }
    let tls = tls.ok_or_else(|| LinkError::new("'tls-regions' needs certificates"))?.for_regions();
    // The nodes of a cluster often share a certificate for the region's name, and announce IP addresses.
    let configured = region.addresses.iter().filter_map(|text| text.parse::<Address>().ok());
    let tls = configured.clone().fold(tls, |tls, address| tls.for_host(&address.host));
    let connection =
        connection.encrypt(Some(&tls)).map_err(|error| LinkError(error.to_string()))?;
    let host = &connection.address().host;
    let mut names = configured.map(|address| address.host).chain([host.clone()]);
    match names.any(|name| connection.stream().certificate_is_for(&name)) {
        true => Ok(connection),
        false => Err(LinkError(format!("its certificate does not list the name {host}"))),
    }
}

/// The user and the password of links. The password is empty if there is none.
pub(super) fn login(config: &Config) -> (&str, &str) {
    let (user, password) = match config.region_auth.reveal() {
        "" => (&config.primaryuser, config.primaryauth.reveal()),
        password => (&config.region_user, password),
    };
    (user.as_deref().unwrap_or("default"), password)
}
