//! The proxy of `larder up`, through which developers meet what they will deploy. It logs in as the nodes do to each other.

use std::net::SocketAddr;

use larder_admin::Address;
use larder_net::TlsFiles;
use larder_server::node::certificates;
use larder_server::system::log;

use super::options::Options;
use super::process::Process;
use crate::proxy::Loops;
use crate::proxy::embedded::Embedded;

/// Starts it, unless it is turned off. The text is for the banner: its address, or why the cluster runs without it.
pub fn start(nodes: &[Process], options: &Options) -> (Option<Loops>, String) {
    let address = SocketAddr::new(options.network.host, options.proxy_port);
    if address.port() == 0 {
        return (None, String::new());
    }
    match launch(address, nodes, options) {
        Ok((loops, scheme)) => (
            Some(loops),
            format!("  Through the proxy, which hides failovers: {scheme}://{address}\n"),
        ),
        Err(reason) => (
            None,
            format!("  No proxy runs. {reason} --proxy-port moves it, or with 0 turns it off.\n"),
        ),
    }
}

fn launch(
    address: SocketAddr,
    nodes: &[Process],
    options: &Options,
) -> Result<(Loops, &'static str), String> {
    let tls = tls_files(nodes, options)?;
    let scheme = if tls.is_some() { "rediss" } else { "redis" };
    let folder = options.folder.join("proxy");
    let file = folder.join("log").display().to_string();
    std::fs::create_dir_all(&folder)
        .and_then(|()| log::open(&file))
        .map_err(|error| format!("Can't write {file}: {error}."))?;
    let seeds = members(nodes);
    let login = options.login.clone();
    let loops = Embedded { address, seeds, tls, folder }.start(move || login.current())?;
    Ok((loops, scheme))
}

/// The certificates with which to reach the nodes, if they take only TLS.
pub fn tls_files(nodes: &[Process], options: &Options) -> Result<Option<TlsFiles>, String> {
    if options.network.ports(0)?.plain != 0 {
        return Ok(None);
    }
    let config = options.node_config(super::first_member(nodes), "zone")?;
    certificates::files(&config, config.dir.as_ref())
}

/// The addresses of the nodes that belong to the cluster.
pub fn members(nodes: &[Process]) -> Vec<Address> {
    let members = nodes.iter().filter(|node| !node.is_removed && !node.has_lost_files);
    members.map(|node| node.address.into()).collect()
}
