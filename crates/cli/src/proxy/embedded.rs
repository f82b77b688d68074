//! A proxy that runs inside another command, and ends with it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use larder_admin::Address;
use larder_admin::operation::EMBEDDED_PROXY;
use larder_net::{Listener, TlsConfig, TlsFiles};
use larder_proxy::{Failure, Settings};
use larder_remote::Access;

use super::dialing::{Dialer, Source};
use super::entrances::{BACKLOG, ClientTls, Entrance, Purpose};
use super::state::StateFolder;
use super::{Loops, MAXMEMORY_MB, Parts};

pub struct Embedded {
    pub address: SocketAddr,
    pub seeds: Vec<Address>,
    /// They serve towards the clients and towards the nodes, so the proxy admits no client that a node would refuse.
    pub tls: Option<TlsFiles>,
    /// The folder in which it remembers the nodes.
    pub folder: PathBuf,
}

impl Embedded {
    /// `login` is asked for each dial.
    ///
    /// # Errors
    /// A sentence: the port is taken, or the first node refuses the login.
    pub fn start(
        self,
        login: impl Fn() -> Access + Send + Sync + 'static,
    ) -> Result<Loops, String> {
        let Embedded { address, seeds, tls, folder } = self;
        let listener = Listener::tcp(&address.ip().to_string(), address.port(), BACKLOG)
            .map_err(|error| format!("Can't listen on {address}: {error}."))?;
        let entrance = Entrance { listener, purpose: Purpose::Writes, place: address.to_string() };
        let for_clients = tls.clone().map(ClientTls::read).transpose()?;
        let access =
            move || Ok(Access { tls: tls.as_ref().map(TlsConfig::read).transpose()?, ..login() });
        let name = format!("{EMBEDDED_PROXY}{}", address.port());
        let dialer = Dialer::new(Source::Launcher(Box::new(access)), name);
        // Its further attempts would be a finding of the cluster.
        if let Some(seed) = seeds.first()
            && let Err(Failure::Refused(reason)) = dialer.dial(seed)
        {
            return Err(format!("{seed} refuses it: {reason}"));
        }
        let memory_max = (MAXMEMORY_MB as usize) << 20;
        let parts = Parts {
            settings: Settings { seeds, zone: String::new(), memory_max },
            dialer,
            tls: for_clients,
            state: StateFolder::new(Some(&folder)),
        };
        Loops::start(parts, &Arc::new(vec![entrance]), 1)
            .map_err(|error| format!("Can't start: {error}."))
    }
}
