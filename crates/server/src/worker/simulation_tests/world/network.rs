//! The connections between the world's nodes. Their bytes pass through a relay, which can delay,
//! split or drop them. It does not know what they mean.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use larder_base::rng::Rng;
use larder_net::{Listener, Stream};
use larder_testing::Folder;

use super::Node;
use super::socket::{Socket, Turns};
use crate::client::connection::Service;
use crate::system::dialing;

/// Ports only name the nodes. No TCP socket is opened.
const FIRST_PORT: u16 = 7000;
const RELAY: &str = "relay";

pub fn port_of(node: Node) -> u16 {
    FIRST_PORT + u16::try_from(node.0).unwrap()
}

pub fn socket_path(folder: &std::path::Path, node: Node, service: Service) -> PathBuf {
    folder.join(format!("{}-{}", node.0, service as u8))
}

/// The state of the network between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    Open,
    Held,
    Cut,
}

pub struct Network(Rc<RefCell<Relay>>);

struct Relay {
    folder: PathBuf,
    /// Makes the streams that dialing nodes get.
    listener: Listener,
    caller: Node,
    paths: BTreeMap<[Node; 2], Path>,
    connections: Vec<Connection>,
}

struct Connection {
    nodes: [Node; 2],
    ends: [Socket; 2],
    path: Path,
}

fn pair(one: Node, other: Node) -> [Node; 2] {
    [one.min(other), one.max(other)]
}

impl Network {
    /// Takes over the connections that workers open on this thread.
    pub fn new(folder: &Folder) -> Network {
        let relay = Rc::new(RefCell::new(Relay {
            folder: folder.0.clone(),
            listener: Listener::unix(&folder.path(RELAY), 0, None, 1).unwrap(),
            caller: Node(0),
            paths: BTreeMap::new(),
            connections: Vec::new(),
        }));
        let network = Network(Rc::clone(&relay));
        dialing::SIMULATED.set(Some(Box::new(move |port| relay.borrow_mut().dial(port))));
        network
    }

    /// Names the node whose worker runs next.
    pub fn set_caller(&self, node: Node) {
        self.0.borrow_mut().caller = node;
    }

    pub fn set_path(&self, one: Node, other: Node, path: Path) {
        let (mut relay, nodes) = (self.0.borrow_mut(), pair(one, other));
        relay.paths.insert(nodes, path);
        relay.connections.iter_mut().filter(|it| it.nodes == nodes).for_each(|it| it.path = path);
        relay.connections.retain(|it| it.path != Path::Cut);
    }

    pub fn connections(&self) -> usize {
        self.0.borrow().connections.len()
    }

    /// Moves bytes of a connection in both directions. Returns whether anything happened.
    pub fn deliver(&self, connection: usize, turns: &Turns, rng: &mut Rng) -> bool {
        let mut relay = self.0.borrow_mut();
        let Connection { ends: [one, other], path: Path::Open, .. } =
            &mut relay.connections[connection]
        else {
            return false;
        };
        let most = if rng.below(8) == 0 { 1 + rng.below_usize(40) } else { usize::MAX };
        pass_on(one, other, most, turns) | pass_on(other, one, most, turns)
    }

    pub fn forget_closed(&self) {
        self.0
            .borrow_mut()
            .connections
            .retain(|it| !(it.ends[0].is_closed && it.ends[1].is_closed));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        dialing::SIMULATED.set(None);
    }
}

impl Relay {
    fn dial(&mut self, port: u16) -> io::Result<Stream> {
        let target = Node(usize::from(port - FIRST_PORT));
        let nodes = pair(self.caller, target);
        let path = self.paths.get(&nodes).copied().unwrap_or(Path::Open);
        if path == Path::Cut {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let ends = [
            Socket::connect(self.caller, &self.folder.join(RELAY)),
            Socket::connect(target, &socket_path(&self.folder, target, Service::Resp)),
        ];
        self.connections.push(Connection { nodes, ends, path });
        Ok(self.listener.accept().unwrap())
    }
}

/// Reads only when the earlier bytes have left, so that a slow receiver slows the sender down.
fn pass_on(from: &mut Socket, to: &mut Socket, most: usize, turns: &Turns) -> bool {
    let mut bytes = Vec::new();
    let has_received = to.unsent.is_empty() && from.receive(&mut bytes, turns);
    if has_received {
        (to.unsent, to.is_ending) = (bytes.into(), from.is_closed);
    }
    to.flush(most) || has_received
}
