//! The proxy of `larder up`, through which developers meet what they will deploy. It logs in as the nodes do to each other.

use std::net::SocketAddr;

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
    let tls = match options.network.ports(0)?.plain {
        0 => {
            let config = options.node_config(super::first_member(nodes), "zone")?;
            certificates::files(&config, config.dir.as_ref())?
        }
        _ => None,
    };
    let scheme = if tls.is_some() { "rediss" } else { "redis" };
    let folder = options.folder.join("proxy");
    let file = folder.join("log").display().to_string();
    std::fs::create_dir_all(&folder)
        .and_then(|()| log::open(&file))
        .map_err(|error| format!("Can't write {file}: {error}."))?;
    let members = nodes.iter().filter(|node| !node.is_removed && !node.has_lost_files);
    let seeds = members.map(|node| node.address.into()).collect();
    let login = options.login.clone();
    let loops = Embedded { address, seeds, tls, folder }.start(move || login.current())?;
    Ok((loops, scheme))
}
