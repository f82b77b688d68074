//! The thread `region-dial`, one for each other region. It finds the primaries whose slots overlap this server's, and starts
//! a link to each. On a replica it only keeps the list of that region's servers fresh, for the time after a failover.

use std::collections::BTreeMap;
use std::io;
use std::net::ToSocketAddrs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use larder_base::sort::CompactSort;
use larder_cluster::layout::Address;
use larder_net::Stream;
use larder_protocol::encode::encode_command;
use larder_protocol::response::Value;
use larder_regions::Slots;
use larder_regions::link::{Hello, LinkError, Message, NodeAddress, PROTOCOL, Welcome};
use larder_remote::Connection;

use super::host::{Peer, RegionHost};
use super::outgoing::{self, Session};
use super::wire::{HANDSHAKE, Wire, lost};
use super::{access, time};
use crate::system::clock::{Instant, uptime_ms};
use crate::system::{dialing, threads};

const TICK: Duration = Duration::from_millis(50);
/// The longest pause between two attempts.
const RETRY: Duration = Duration::from_millis(500);
/// How often the list of servers is fetched while no link is missing.
const DISCOVERY: Duration = Duration::from_secs(5);
/// Longer answers are not from a Redis-compatible server.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// The most servers of another region that are remembered.
const NODES_MAX: usize = 4096;
/// The most former replicas of a lone primary that are remembered.
const ABSENT_MAX: usize = 8;

struct Dialer<'s> {
    server: &'s Arc<dyn RegionHost>,
    peer: &'s Arc<Peer>,
    /// The running links, by the incarnation of their receivers.
    links: BTreeMap<u64, Link>,
    /// The sessions of links that have ended and can resume.
    parked: BTreeMap<u64, Session>,
}

struct Link {
    slots: Slots,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Session>,
}

/// Runs until the region is dropped or the server shuts down.
pub fn run(server: &Arc<dyn RegionHost>, peer: &Arc<Peer>) {
    let mut dialer = Dialer { server, peer, links: BTreeMap::new(), parked: BTreeMap::new() };
    let (mut dialed, mut pause) = (None::<Instant>, TICK);
    while !server.node().is_stopping() && !peer.is_dropped.load(Ordering::Acquire) {
        let links = dialer.links.iter();
        let ended: Vec<u64> =
            links.filter(|it| it.1.thread.is_finished()).map(|it| *it.0).collect();
        ended.into_iter().for_each(|receiver| dialer.park(receiver));
        dialer.parked.retain(|_, session| session.can_resume(&**server));
        let is_complete = dialer.unlinked().is_empty();
        if dialed.is_none_or(|then| then.elapsed() >= if is_complete { DISCOVERY } else { pause }) {
            let was_quiet = dialed.is_some_and(|then| then.elapsed() > RETRY * 2);
            pause = if was_quiet { TICK } else { RETRY.min(pause * 2) };
            dialer.dial_all();
            dialed = Some(Instant::now());
        }
        std::thread::sleep(TICK);
    }
    dialer.links.values().for_each(|link| link.stop.store(true, Ordering::Release));
}

impl Dialer<'_> {
    fn unlinked(&self) -> Slots {
        let owned = self.server.links().ledger.lock().owned().clone();
        self.links.values().fold(owned, |left, link| left.without(&link.slots))
    }

    /// Ends a link, and keeps its session.
    fn park(&mut self, receiver: u64) {
        let Some(link) = self.links.remove(&receiver) else { return };
        link.stop.store(true, Ordering::Release);
        self.parked.extend(link.thread.join().ok().map(|session| (receiver, session)));
    }

    /// Tries one server after the other, until one has answered and no link is missing.
    fn dial_all(&mut self) {
        if let Some(doubt) = super::claim::doubt(&**self.server) {
            return self.peer.note_failure(doubt);
        }
        let (mut tried, mut failure) = (Vec::new(), None);
        while let Some(address) = self.next_address(&tried) {
            match self.dial(&address) {
                Ok(()) if self.unlinked().is_empty() => return,
                Ok(()) => {}
                Err(error) => _ = failure.get_or_insert(format!("{address}: {error}")),
            }
            tried.push(address);
        }
        let unlinked = self.unlinked().len();
        if unlinked > 0 {
            let unserved = || format!("no server there is the primary of {unlinked} slots");
            self.peer.note_failure(failure.unwrap_or_else(unserved));
        }
    }

    /// The operator's addresses come first, then the servers that are believed to own the missing slots.
    fn next_address(&self, tried: &[String]) -> Option<String> {
        let (unlinked, state) = (self.unlinked(), self.peer.state.lock());
        let owners = state.nodes.iter().filter(|node| node.slots.overlaps(&unlinked));
        let named = owners.chain(&state.nodes).map(|node| &node.address);
        self.peer.member.addresses.iter().chain(named).find(|it| !tried.contains(it)).cloned()
    }

    /// Dials the servers behind an address until no link is missing. A host name may stand for several, such as a primary and
    /// its replicas.
    fn dial(&mut self, address: &str) -> Result<(), LinkError> {
        let (mut has_answered, mut refusal, mut unreachable) = (false, None, None);
        for connection in self.connect_each(address)? {
            match connection {
                Err(error) => unreachable = Some(failed(error)),
                Ok(connection) => {
                    match self.secure(connection).and_then(|it| self.link(address, it)) {
                        Ok(()) if self.unlinked().is_empty() => return Ok(()),
                        Ok(()) => has_answered = true,
                        Err(error) => _ = refusal.get_or_insert(error),
                    }
                }
            }
        }
        // A server often listens on only one of its IPv4 and IPv6 addresses, so an answer says more than a failure to connect.
        refusal.or(unreachable.filter(|_| !has_answered)).map_or(Ok(()), Err)
    }

    /// Connects to each of a host's addresses as the iterator advances.
    fn connect_each(
        &self,
        address: &str,
    ) -> Result<impl Iterator<Item = io::Result<Connection>> + use<>, LinkError> {
        let address = parse(address)?;
        let source = self.server.node().config().bind_source_addr.clone();
        let sockets = (address.host.as_str(), address.port).to_socket_addrs().map_err(failed)?;
        Ok(sockets.map(move |socket| {
            let stream = dialing::connect(socket, source.as_deref(), HANDSHAKE)?;
            Ok(Connection::over(stream, &address, HANDSHAKE))
        }))
    }

    /// Greets one server, and starts a link if it owns slots that have none.
    fn link(&mut self, address: &str, connection: Connection) -> Result<(), LinkError> {
        let stream = self.open(connection)?;
        let incarnation = self.server.links().ledger.lock().incarnation();
        let welcome = self.greet(&stream, incarnation)?;
        self.remember(address, &welcome);
        if !welcome.owned.overlaps(&self.unlinked()) || !self.server.links().is_confirmed() {
            return Ok(());
        }
        let (server, receiver) = (self.server, welcome.incarnation);
        self.park(receiver);
        let parked = self.parked.remove(&receiver);
        let mut session = match parked.filter(|it| it.incarnation == incarnation) {
            Some(session) => session,
            None => Session::new(&**server, self.peer.member.id, incarnation)?,
        };
        let start = session.start(&**server, &welcome)?;
        let (slots, stop) = (session.sender.slots().clone(), Arc::new(AtomicBool::new(false)));
        self.parked.values_mut().for_each(|other| other.sender.release(&slots));
        let link = outgoing::Link {
            server: Arc::clone(server),
            peer: Arc::clone(self.peer),
            address: address.to_owned(),
            receiver,
            stop: Arc::clone(&stop),
        };
        let thread = threads::spawn("region-out", move || link.run(&stream, session, start));
        let thread = thread.map_err(|error| LinkError(format!("no thread: {error}")))?;
        self.links.insert(receiver, Link { slots, stop, thread });
        Ok(())
    }

    /// Adds TLS to a new connection, if links use it.
    fn secure(&self, connection: Connection) -> Result<Connection, LinkError> {
        let node = self.server.node();
        access::secure(
            &node.config(),
            node.certificates.current().as_ref(),
            &self.peer.member,
            connection,
        )
    }

    /// Logs in, and turns the connection into a link.
    fn open(&self, mut connection: Connection) -> Result<Stream, LinkError> {
        let config = self.server.node().config();
        let (user, password) = access::login(&config);
        if !password.is_empty() {
            let login = ["AUTH", user, password];
            // A server without a password refuses AUTH and takes the link all the same.
            let refusal =
                ask(&mut connection, &login)?.filter(|text| text.starts_with("WRONGPASS"));
            if let Some(text) = refusal {
                return Err(LinkError(format!(
                    "if that region was rebuilt then run `larder geo refresh`. Otherwise check 'region-user' and 'region-auth': {text}"
                )));
            }
        }
        let Some(text) = ask(&mut connection, &["REGION", "LINK", PROTOCOL])? else {
            return Ok(connection.into_stream());
        };
        Err(LinkError(match text.split(' ').next() {
            Some("NOAUTH") => "it needs a password: set 'region-auth' on this server".to_owned(),
            Some("NOPERM") => format!("the link's user needs the right +region|link: {text}"),
            _ if text.starts_with("ERR unknown command") => {
                "it is not Larder, or a version without regions".to_owned()
            }
            _ => text,
        }))
    }

    fn greet(&self, stream: &Stream, incarnation: u64) -> Result<Welcome, LinkError> {
        let (settings, to) =
            (self.server.engine().regions.settings.clone(), self.peer.member.name.clone());
        let (mut wire, reading) = (Wire::new(stream, &[]), time::read());
        let time = reading.wall;
        wire.send_message(&Message::Hello(Box::new(Hello { settings, to, time, incarnation })))?;
        let welcome = match Message::decode(&mut &wire.expect(HANDSHAKE)?[..])? {
            Message::Welcome(welcome) => *welcome,
            Message::Refused(reason) => return Err(LinkError::new(reason)),
            _ => return Err(LinkError::new("the peer sent a message out of turn")),
        };
        time::confirm(self.server.engine(), reading);
        let halfway = time.saturating_add(uptime_ms().since(reading.uptime) / 2);
        self.peer.state.lock().clock_offset_ms = Some(welcome.time.since(halfway));
        Ok(welcome)
    }

    fn remember(&self, address: &str, welcome: &Welcome) {
        if welcome.nodes.is_empty() && welcome.owned.is_empty() {
            // The replica of a lone server knows no others.
            return;
        }
        let mut nodes: Vec<_> = welcome.nodes.iter().take(NODES_MAX).cloned().collect();
        if !self.peer.member.addresses.iter().any(|known| known == address) {
            nodes.push(NodeAddress { address: address.to_owned(), slots: welcome.owned.clone() });
        }
        nodes.compact_sort_by(|a, b| a.address.cmp(&b.address));
        let mut state = self.peer.state.lock();
        if welcome.nodes.iter().all(|node| node.slots.is_empty()) {
            // A lone primary names only the replicas that are connected. One that is restarting can be the primary before
            // the next discovery, and nobody would name it then.
            let is_absent = |old: &&NodeAddress| nodes.iter().all(|new| new.address != old.address);
            let absent: Vec<_> = (state.nodes.iter().filter(is_absent).take(ABSENT_MAX))
                .map(|old| NodeAddress { address: old.address.clone(), slots: Slots::default() })
                .collect();
            nodes.extend(absent);
            nodes.truncate(NODES_MAX);
        }
        state.nodes = nodes;
    }
}

fn parse(address: &str) -> Result<Address, LinkError> {
    address.parse::<Address>().map_err(|error| LinkError(error.to_string()))
}

fn failed(error: io::Error) -> LinkError {
    LinkError(error.to_string())
}

/// Sends a command, and returns the text of its error if it fails.
fn ask(connection: &mut Connection, words: &[&str]) -> Result<Option<String>, LinkError> {
    let mut request = Vec::new();
    encode_command(&mut request, words);
    connection.stream().write_all(&request, HANDSHAKE).map_err(|error| lost(&error))?;
    let reply = connection.receive_within(HANDSHAKE, REPLY_BYTES_MAX);
    let reply = reply.map_err(|error| match (error.kind(), error.get_ref()) {
        (io::ErrorKind::TimedOut, _) => LinkError::new("it does not answer"),
        (io::ErrorKind::UnexpectedEof, None) => LinkError::new("it closed the connection"),
        _ => failed(error),
    })?;
    match reply {
        Some(Value::Error(text)) => Ok(Some(String::from_utf8_lossy(&text).into())),
        Some(_) => Ok(None),
        None => Err(LinkError::new("it is not Larder, or 'tls-regions' does not fit its port")),
    }
}
