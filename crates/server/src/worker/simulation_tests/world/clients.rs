//! The world's clients. The requests of a pipeline are separated by `; `, and so are their replies,
//! which are written as `Reply::outline` does.

use std::collections::VecDeque;
use std::io::ErrorKind;

use larder_testing::{Info, Reply, Request};

use super::network::socket_path;
use super::socket::Socket;
use super::{Node, World};
use crate::client::connection::Service;

/// One connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client(usize);

/// A client, or a node that gets a new connection.
pub trait Sender {
    fn client(self, world: &mut World) -> Client;
}

impl Sender for Client {
    fn client(self, _: &mut World) -> Client {
        self
    }
}

impl Sender for Node {
    fn client(self, world: &mut World) -> Client {
        world.connect(self)
    }
}

pub struct Peer {
    /// `None` once the connection is closed.
    socket: Option<Socket>,
    input: Vec<u8>,
    replies: VecDeque<Reply>,
    is_reading: bool,
    has_hung_up: bool,
}

impl World {
    /// Connects to the forwarding port of a cluster node, or to the usual port of a standalone server.
    pub fn connect(&mut self, node: Node) -> Client {
        let is_cluster = self.server(node).cluster.is_on();
        self.connect_to(node, if is_cluster { Service::Forwarding } else { Service::Resp })
    }

    pub fn connect_to(&mut self, node: Node, service: Service) -> Client {
        let client = Client(self.peers.len());
        self.note(format!("{client:?} connects to {node:?}"));
        self.peers.push(Peer {
            socket: Some(Socket::connect(node, &socket_path(&self.folder.0, node, service))),
            input: Vec::new(),
            replies: VecDeque::new(),
            is_reading: true,
            has_hung_up: false,
        });
        self.settle();
        client
    }

    /// Sends a command that the forwarding port refuses to a node's usual port.
    pub fn administer(&mut self, node: Node, request: &str) {
        let client = self.connect_to(node, Service::Resp);
        self.ask(client, request);
        self.hang_up(client);
    }

    /// Sends requests, and lets the servers do all that takes no time.
    pub fn send(&mut self, sender: impl Sender, requests: &str) -> Client {
        let client = self.write(sender, requests);
        self.settle();
        client
    }

    /// Only puts requests into the socket, so that a server finds them together with later events.
    pub fn write(&mut self, sender: impl Sender, requests: &str) -> Client {
        let (client, mut bytes) = (sender.client(self), Vec::new());
        self.note(format!("{client:?} sends {requests:.100}"));
        requests.split("; ").for_each(|request| request.encode_into(&mut bytes).unwrap());
        self.write_bytes(client, bytes)
    }

    pub fn write_bytes(&mut self, sender: impl Sender, bytes: impl AsRef<[u8]>) -> Client {
        let client = sender.client(self);
        if let Some(socket) = &mut self.peers[client.0].socket {
            socket.unsent.extend(bytes.as_ref());
            socket.flush(usize::MAX);
        }
        client
    }

    /// Sends requests that must succeed, and waits for their replies.
    #[track_caller]
    pub fn ask(&mut self, sender: impl Sender, requests: &str) -> String {
        let (known, mut replies) = (self.peers.len(), Vec::new());
        let client = self.write(sender, requests);
        for request in requests.split("; ") {
            let reply = self.read(client);
            assert_eq!(reply.first_error(), None, "{request:.100}");
            replies.push(reply.outline());
        }
        if client.0 >= known {
            self.hang_up(client);
        }
        replies.join("; ")
    }

    /// Waits for the next reply or push, which may be an error.
    #[track_caller]
    pub fn read(&mut self, client: Client) -> Reply {
        if self.peers[client.0].replies.is_empty() {
            self.peers[client.0].is_reading = true;
            self.until("a reply arrives", |world| {
                !world.peers[client.0].replies.is_empty() || world.is_closed(client)
            });
        }
        self.try_read(client).expect("the connection stays open")
    }

    pub fn try_read(&mut self, client: Client) -> Option<Reply> {
        self.peers[client.0].replies.pop_front()
    }

    /// Takes the replies that arrive without any time passing. They end with `closed` if the connection does.
    #[must_use]
    pub fn replies(&mut self, client: Client) -> String {
        self.peers[client.0].is_reading = true;
        self.settle();
        let mut replies: Vec<_> =
            self.peers[client.0].replies.drain(..).map(|it| it.outline()).collect();
        replies.extend(self.is_closed(client).then(|| "closed".to_owned()));
        replies.join("; ")
    }

    pub fn is_closed(&self, client: Client) -> bool {
        self.peers[client.0].socket.is_none()
    }

    /// Leaves a client's replies in its socket until the test asks for them.
    pub fn stop_reading(&mut self, client: Client) {
        self.peers[client.0].is_reading = false;
    }

    /// Closes the sending side of a client, which still reads.
    pub fn half_close(&mut self, client: Client) {
        self.write_end(client);
        self.settle();
    }

    /// The same without letting the servers run.
    pub fn write_end(&mut self, client: Client) {
        self.note(format!("{client:?} ends its input"));
        if let Some(socket) = &mut self.peers[client.0].socket {
            socket.is_ending = true;
            socket.flush(usize::MAX);
        }
    }

    /// Closes a client. As with TCP, the server cannot tell this from a half-close until it sends.
    pub fn hang_up(&mut self, client: Client) {
        let peer = &mut self.peers[client.0];
        (peer.has_hung_up, peer.is_reading) = (true, true);
        self.half_close(client);
    }

    /// A field of a node's own INFO.
    #[track_caller]
    pub fn field(&mut self, node: Node, name: &str) -> String {
        let client = self.connect_to(node, Service::Resp);
        self.write(client, "INFO clients memory stats commandstats userstats");
        let info = Info::from(self.read(client));
        self.hang_up(client);
        info.parse(name).unwrap()
    }

    #[track_caller]
    pub fn figure(&mut self, node: Node, name: &str) -> u64 {
        self.field(node, name).parse().unwrap()
    }

    /// Lets all clients send and receive. Returns whether anything happened.
    pub(super) fn serve_clients(&mut self) -> bool {
        let mut has_happened = false;
        for (at, peer) in self.peers.iter_mut().enumerate() {
            let Some(socket) = &mut peer.socket else { continue };
            has_happened |= socket.flush(usize::MAX);
            if !peer.is_reading || !socket.receive(&mut peer.input, &self.turns) {
                continue;
            }
            has_happened = true;
            if peer.has_hung_up {
                socket.reset();
            }
            let mut note = |text: &str| {
                self.trace
                    .push((self.clock.elapsed(), format!("{:?} gets {text:.100}", Client(at))));
            };
            // Parsing a large reply again after each part of it would take quadratic time.
            if socket.is_closed || peer.input.ends_with(b"\r\n") {
                for reply in take_replies(&mut peer.input) {
                    note(&reply.outline());
                    peer.replies.push_back(reply);
                }
            }
            if socket.is_closed {
                note("closed");
                peer.socket = None;
            }
        }
        has_happened
    }
}

fn take_replies(input: &mut Vec<u8>) -> Vec<Reply> {
    let (mut replies, mut rest, mut used) = (Vec::new(), input.as_slice(), 0);
    while !rest.is_empty() {
        match Reply::read_from(&mut rest) {
            Ok(reply) => replies.push(reply),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => break,
            Err(error) => panic!("{error}"),
        }
        used = input.len() - rest.len();
    }
    input.drain(..used);
    replies
}
