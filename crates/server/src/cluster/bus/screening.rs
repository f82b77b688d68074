//! Rejects the links of nodes that are outside the window of rolling upgrades. Where a link's [`Screen`](bus::Screen) cannot tell
//! the release, a thread asks the node.
//!
//! A rejected link stays open and carries nothing, because its node would connect again at once. An upgrade of that node ends it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use larder_base::release;
use larder_cluster::NodeId;
use larder_cluster::bus::{self, Decoded, Header, Suspect};
use larder_cluster::layout::Address;
use larder_cluster::membership::{Event, Frame, LinkId};
use larder_cluster::routing::Ports;
use larder_net::{Mailbox, PeerAddr, Waker};

use super::Bus;
use crate::cluster::link::Link;
use crate::system::clock::Instant;
use crate::system::log::warning;
use crate::system::{peer_release, threads};

/// Most nodes that are asked at once. Further ones are admitted.
const QUESTIONS_MAX: usize = 256;
/// Most nodes that the log names. Anybody who reaches the bus port can make up IDs.
const LOGGED_MAX: usize = 1024;

/// The nodes that are being asked, and those that were rejected.
pub(super) struct Screening {
    questions: HashMap<NodeId, Question>,
    /// Whether a node is too old. Each answer names the start of its question.
    answers: Arc<Mailbox<(NodeId, Instant, bool)>>,
    logged: HashSet<NodeId>,
}

struct Question {
    since: Instant,
    address: Address,
    /// The links that wait for the answer.
    tokens: Vec<u64>,
}

impl Screening {
    /// `waker` wakes the bus thread when an answer has come.
    pub(super) fn new(waker: Waker) -> Screening {
        let answers = Arc::new(Mailbox::new(waker));
        Screening { questions: HashMap::new(), answers, logged: HashSet::new() }
    }

    fn log_once(&mut self, id: NodeId, address: &Address) {
        if self.logged.len() < LOGGED_MAX && self.logged.insert(id) {
            warning(&release::refusal(&format!("The node {id} at {address} is rejected. It")));
        }
    }
}

impl Link {
    /// Notes a frame that is to be sent, and returns whether it may be.
    pub(super) fn may_send(&mut self, frame: &Frame) -> bool {
        if self.screen.is_reading() && matches!(self.id, LinkId::Outbound(_)) {
            self.has_greeted |= matches!(bus::decode(&frame.bytes), Ok(Decoded::Full(_)));
        }
        !self.screen.is_rejected()
    }
}

impl Bus {
    /// Gives the core those bytes of a link that its screen lets pass.
    pub(super) fn screen(&mut self, token: u64, bytes: Vec<u8>) {
        let Some(link) = self.links.get_mut(&token) else { return };
        let id = link.id;
        let (mut bytes, suspect) = link.screen.pass(bytes);
        match suspect {
            Some(Suspect::TooOld(header)) => {
                if let Some(address) = self.claimed_address(token, &header) {
                    self.screening.log_once(header.sender, &address);
                }
            }
            Some(Suspect::Unclear(header)) if !self.ask_release(token, &header) => {
                bytes.extend(
                    self.links.get_mut(&token).into_iter().flat_map(|it| it.screen.admit()),
                );
            }
            Some(Suspect::Unclear(_)) | None => {}
        }
        if !bytes.is_empty() {
            self.tell(Event::Received { link: id, bytes });
        }
    }

    /// The client port that a header names, on the host at the other end of its link.
    fn claimed_address(&self, token: u64, header: &Header) -> Option<Address> {
        let PeerAddr::Tcp(peer) = self.links.get(&token)?.stream.peer() else { return None };
        let config = self.server.node().config();
        let ports = match config.tls_cluster {
            true => Ports { plain: header.other_port, tls: header.port },
            false => Ports { plain: header.port, tls: header.other_port },
        };
        let host = peer.ip().to_canonical().to_string();
        Some(Address::new(&host, ports.choose(config.tls_replication)))
    }

    /// Lets a link wait for its node's answer. Returns false if the node cannot be asked.
    ///
    /// The question needs the nodes' password, so it goes only to members, and to nodes that the core has chosen to greet. A
    /// stranger cannot become a member without answering such a greeting.
    fn ask_release(&mut self, token: u64, header: &Header) -> bool {
        let id = header.sender;
        if let Some(question) = self.screening.questions.get_mut(&id) {
            question.tokens.push(token);
            return true;
        }
        let config = self.server.node().config().clone();
        let address = match self.links.get(&token).is_some_and(|link| link.has_greeted) {
            true => self.claimed_address(token, header),
            false => (self.server.cluster().table().node(id))
                .map(|node| Address::new(&node.host, node.ports.choose(config.tls_replication))),
        };
        let Some(address) = address.filter(|_| self.screening.questions.len() < QUESTIONS_MAX)
        else {
            return false;
        };
        let question = Question { since: Instant::now(), address, tokens: vec![token] };
        let since = question.since;
        let address = question.address.clone();
        let tls = self.server.node().certificates.current();
        let answers = Arc::clone(&self.screening.answers);
        let thread = threads::spawn("ask-release", move || {
            let is_too_old = peer_release::is_too_old(&config, tls.as_ref(), &address, Some(id));
            answers.push((id, since, is_too_old));
            answers.wake();
        });
        if thread.is_ok() {
            self.screening.questions.insert(id, question);
        }
        thread.is_ok()
    }

    /// Rejects or admits the links whose nodes have answered, and admits those that have waited long enough.
    pub(super) fn take_releases(&mut self) {
        if self.screening.questions.is_empty() {
            return;
        }
        let mut answers = Vec::new();
        self.screening.answers.drain(&mut answers);
        let questions = self.screening.questions.iter();
        let late = questions.filter(|(_, it)| it.since.elapsed() > peer_release::PATIENCE);
        answers.extend(late.map(|(id, question)| (*id, question.since, false)));
        for (id, since, is_too_old) in answers {
            if self.screening.questions.get(&id).is_some_and(|it| it.since == since) {
                self.end_question(id, is_too_old);
            }
        }
    }

    fn end_question(&mut self, id: NodeId, is_too_old: bool) {
        let Some(question) = self.screening.questions.remove(&id) else { return };
        if is_too_old {
            self.screening.log_once(id, &question.address);
        }
        for token in question.tokens {
            let Some(link) = self.links.get_mut(&token) else { continue };
            match is_too_old {
                true => link.screen.reject(),
                false => {
                    let event = Event::Received { link: link.id, bytes: link.screen.admit() };
                    self.tell(event);
                }
            }
        }
    }
}
