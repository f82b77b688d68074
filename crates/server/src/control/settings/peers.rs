//! Calls to the client ports of other nodes: the exchange of a replica outside a cluster and of a node that loads its data, and the
//! handing over of the secret. An exchange does not log in: it proves the secret, and this node's password may be the one that the
//! settings have just replaced. A failure needs no report, because the state machine tries again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use larder_cluster::NodeId;
use larder_cluster::bus::flags;
use larder_cluster::layout::Address;
use larder_cluster::nodes_conf::{NodeLine, NodesConf};
use larder_cluster::routing::Ports;
use larder_remote::Connection;
use larder_settings::{NodeName, Peer, Place, Secret};

use super::lockout::{Login, Setup};
use crate::cluster::conf_file::ConfFile;
use crate::server::Server;
use crate::server::held_settings::Input;
use crate::system::log::{notice, warning};
use crate::system::{dialing, threads};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The most threads that make a single call.
const CALLS_MAX: usize = 32;

/// The ways to other nodes.
pub struct Peers {
    server: Arc<Server>,
    /// The thread `settings-pull`, which keeps its connection and ends when this is dropped.
    to_primary: Option<SyncSender<Vec<u8>>>,
    /// The other voters in nodes.conf.
    listed: BTreeMap<NodeName, Endpoint>,
    /// Each thread that makes a single call holds a clone.
    calls: Arc<()>,
}

#[derive(Clone)]
struct Endpoint {
    address: Address,
    is_tls: bool,
}

impl Endpoint {
    fn of_primary(server: &Server) -> Option<Endpoint> {
        let config = server.node.config();
        let (host, port) = config.replicaof.as_ref()?;
        Some(Endpoint { address: Address::new(host, *port), is_tls: config.tls_replication })
    }

    fn of_member(server: &Server, host: &str, ports: Ports) -> Endpoint {
        let config = server.node.config();
        let is_tls = config.tls_cluster || config.tls_replication || ports.plain == 0;
        Endpoint { address: Address::new(host, ports.choose(is_tls)), is_tls }
    }

    fn connect(&self, server: &Server) -> Option<Connection> {
        let tls = if self.is_tls { Some(server.node.certificates.current()?) } else { None };
        let source = server.node.config().bind_source_addr.clone();
        dialing::open(&self.address, source.as_deref(), TIMEOUT).ok()?.encrypt(tls.as_ref()).ok()
    }
}

impl Peers {
    pub fn new(server: Arc<Server>) -> Peers {
        Peers { server, to_primary: None, listed: BTreeMap::new(), calls: Arc::default() }
    }

    /// Reads the voters of a node whose bus is still closed. The bus reports a damaged file when it opens.
    pub fn list_voters(&mut self) -> Place {
        let text = ConfFile::peek(self.server.node.config().cluster_config_file.as_ref());
        let conf = text.and_then(|text| NodesConf::parse(&text).ok().flatten());
        let keepers = conf.as_ref().and_then(|conf| conf.roster.as_ref()?.keepers());
        let votes =
            |line: &&NodeLine| keepers.map_or(!line.slots.is_empty(), |all| all.contains(&line.id));
        let mut is_voter = false;
        for line in conf.iter().flat_map(|conf| &conf.nodes).filter(votes) {
            if line.flags & flags::MYSELF != 0 {
                is_voter = true;
                continue;
            }
            // The file names one port in the address, and the other in a field.
            let or_main = |port: u16| if port == 0 { line.port } else { port };
            let ports =
                Ports { plain: or_main(line.extra.tcp_port), tls: or_main(line.extra.tls_port) };
            self.listed
                .insert(*line.id.as_bytes(), Endpoint::of_member(&self.server, &line.host, ports));
        }
        Place::Loading { voters: self.listed.keys().copied().collect(), is_voter }
    }

    /// Closes the connection to a former primary.
    pub fn leave_primary(&mut self) {
        self.to_primary = None;
    }

    pub fn send_to_primary(&mut self, message: Vec<u8>) {
        if self.to_primary.is_none() {
            let (server, (sender, messages)) =
                (Arc::clone(&self.server), sync_channel::<Vec<u8>>(2));
            let pull = move || {
                let mut connection = None;
                while let Ok(message) = messages.recv() {
                    // A later message belongs to a new attempt, so the earlier one is of no use.
                    let message = messages.try_iter().last().unwrap_or(message);
                    if let Some(input) = ask_primary(&server, &mut connection, &message) {
                        server.held_settings().push(input);
                    }
                }
            };
            self.to_primary = spawn("settings-pull", pull).then_some(sender);
        }
        // A full queue loses the message.
        drop(self.to_primary.as_ref().map(|sender| sender.try_send(message)));
    }

    pub fn send_to_listed(&self, peer: Peer, message: Vec<u8>) {
        self.call(peer, move |connection| {
            let reply = connection.call(&[b"SETTINGS", b"EXCHANGE", message.as_slice()]).ok()?;
            Some(Input::Message(peer, reply.as_bytes()?.to_vec()))
        });
    }

    /// `address` is the text of [`Place::Replica`].
    pub fn send_to_former(&self, number: u64, address: &str, message: Vec<u8>) {
        let Some((host, Ok(port))) =
            address.rsplit_once(':').map(|(host, port)| (host, port.parse()))
        else {
            unreachable!("the address of a primary ends with its port")
        };
        let endpoint = Endpoint {
            address: Address::new(host, port),
            is_tls: self.server.node.config().tls_replication,
        };
        self.in_background(move |server| {
            let words = [b"SETTINGS", b"EXCHANGE", message.as_slice()];
            match endpoint.connect(server).map(|mut connection| connection.call(&words)) {
                Some(Ok(reply)) => {
                    Some(Input::Message(Peer::Former(number), reply.as_bytes()?.to_vec()))
                }
                Some(Err(error)) if error.reply().is_some() => None,
                Some(Err(_)) | None => Some(Input::FormerPrimaryDown(number)),
            }
        });
    }

    /// Asks for the secret with the login that this node sends to that peer anyway.
    pub fn fetch_secret(&self, peer: Peer) {
        let config = self.server.node.config();
        let login = if peer == Peer::Primary {
            Login::of_replication(&config)
        } else {
            Login::of_forwarding(&config)
        };
        self.call(peer, move |connection| {
            log_in(connection, &login);
            let reply = connection.call(&["SETTINGS", "SECRET"]).ok()?;
            Secret::new(reply.as_bytes()?).map(Input::FetchedSecret)
        });
    }

    /// Gives the secret back to a primary that has lost its folder, and that may have the password of the files again. Any host at
    /// that address gets `masterauth`, so this reveals nothing more as long as that login may read the secret. Otherwise the
    /// secret is sealed with the present `requirepass`, whose holder may read it too.
    pub fn return_secret(&self, secret: &Secret) {
        let (server, setup) = (&self.server, Setup::of(&self.server));
        let logins =
            [&setup.config, &server.held_settings().origins().files].map(Login::of_replication);
        let may_read = setup
            .admitted(Login::of_replication)
            .is_some_and(|user| server.users.may_handle_secret(user));
        let mut nonce = [0; 32];
        let (subcommand, argument) = match setup.administrator_password(server) {
            _ if may_read => ("SECRET", secret.reveal().to_vec()),
            Some(password) if getrandom::fill(&mut nonce).is_ok() => {
                ("EXCHANGE", secret.seal_with(password.as_bytes(), nonce))
            }
            Some(_) | None => return,
        };
        self.call(Peer::Primary, move |connection| {
            logins.iter().find(|login| {
                log_in(connection, login);
                connection.call(&[b"SETTINGS", subcommand.as_bytes(), argument.as_slice()]).is_ok()
            })?;
            notice("The primary had lost the secret for the settings, and has it again");
            None
        });
    }

    fn call(
        &self,
        peer: Peer,
        talk: impl FnOnce(&mut Connection) -> Option<Input> + Send + 'static,
    ) {
        if let Some(endpoint) = self.endpoint(peer) {
            self.in_background(move |server| endpoint.connect(server).as_mut().and_then(talk));
        }
    }

    fn in_background(&self, run: impl FnOnce(&Server) -> Option<Input> + Send + 'static) {
        if Arc::strong_count(&self.calls) > CALLS_MAX {
            return;
        }
        let (server, running) = (Arc::clone(&self.server), Arc::clone(&self.calls));
        spawn("settings-call", move || {
            if let Some(input) = run(&server) {
                server.held_settings().push(input);
            }
            drop(running);
        });
    }

    fn endpoint(&self, peer: Peer) -> Option<Endpoint> {
        match peer {
            Peer::Primary => Endpoint::of_primary(&self.server),
            Peer::Listed(name) => self.listed.get(&name).cloned(),
            Peer::Member(name) => {
                let table = self.server.cluster.table();
                let node = table.node(NodeId::parse(&name)?)?;
                Some(Endpoint::of_member(&self.server, &node.host, node.ports))
            }
            Peer::Former(_) | Peer::Client => None,
        }
    }
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> bool {
    let thread = threads::spawn(name, run);
    thread.inspect_err(|error| warning(&format!("No thread to exchange settings: {error}"))).is_ok()
}

/// After a refusal the next command fails, unless the node needs no login.
fn log_in(connection: &mut Connection, login: &Login) {
    if !login.password.is_empty() {
        drop(connection.call(&["AUTH", &login.user, &login.password]));
    }
}

fn ask_primary(server: &Server, kept: &mut Option<Connection>, message: &[u8]) -> Option<Input> {
    let endpoint = Endpoint::of_primary(server)?;
    kept.take_if(|connection| *connection.address() != endpoint.address || connection.is_stale());
    if kept.is_none() {
        *kept = endpoint.connect(server);
    }
    let Some(connection) = kept else { return Some(Input::PrimaryDown) };
    match connection.call(&[b"SETTINGS", b"EXCHANGE", message]) {
        Ok(reply) => Some(Input::Message(Peer::Primary, reply.as_bytes()?.to_vec())),
        // A server without the command keeps the connection open, unlike one that has too many clients.
        Err(error) if error.has_code("ERR") || error.has_code("NOAUTH") => {
            let is_open =
                connection.call(&["PING"]).map_or_else(|it| it.reply().is_some(), |_| true);
            is_open.then_some(Input::PrimaryUnsupported)
        }
        Err(_) => None,
    }
}
