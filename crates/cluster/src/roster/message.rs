//! What agents send to each other, and its wire format. It does not know what a message causes.

use std::sync::Arc;

use larder_base::time::Millis;

use super::paxos::{Ballot, Proposal};
use super::record::Roster;
use super::words::{Reader, Writer};
use crate::node_id::NodeId;

/// Why keepers cannot be switched on because of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Objection {
    /// It did not answer in time.
    #[error("does not answer. Check that it runs and that it can write its nodes.conf")]
    Silent,
    /// It sees other owners of the slots.
    #[error("does not agree about the owners of the slots. Try again when the cluster is stable")]
    Disagrees,
    /// It is moving slots.
    #[error("is moving slots. Let the move finish, or cancel it")]
    Moving,
    /// Another founding has reached it first.
    #[error("is taking part in another attempt to switch keepers on. Try again")]
    Bound,
}

/// A message. In the messages of Paxos, `number` is that of the roster whose successor is being chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum Message {
    /// Nothing but the sender's stamp: the receiver has a newer roster, and is to send it.
    Behind,
    /// A roster that has been chosen.
    Chosen(Arc<Roster>),
    /// Asks a keeper for a promise.
    Prepare { number: u64, ballot: Ballot },
    /// The promise, with the value that the keeper has accepted.
    Promise { number: u64, ballot: Ballot, accepted: Option<Proposal> },
    /// Asks a keeper to accept a value.
    Accept { number: u64, proposal: Proposal },
    /// The keeper has accepted it.
    Accepted { number: u64, ballot: Ballot },
    /// The keeper has promised this higher ballot.
    Outbid { number: u64, ballot: Ballot },
    /// From a primary to its replicas. `sent` is by the primary's clock. One that `resigns` asks to be replaced.
    Beat { term: u64, sent: Millis, resigns: bool },
    /// The answer to a beat: the sender knows no later term, and has this life.
    Echo { term: u64, sent: Millis, life: u64 },
    /// A member is about to take over, or `answers` one that is. The member with the highest offset goes first.
    Standing { term: u64, offset: u64, answers: bool },
    /// All members of the target's entry, as of this version, hold the keys of a slot move.
    Ready { name: NodeId, version: u64 },
    /// The source has given up a slot move.
    Declined { name: NodeId },
    /// Asks a node to stop voting until the first roster comes. `layout` is a digest of the owners of the slots.
    Bind { founding: u64, layout: u64 },
    /// The node has stopped voting. `epoch` is the greatest that it has seen.
    Bound { founding: u64, epoch: u64 },
    /// The node refuses to.
    Objects { founding: u64, objection: Objection },
    /// The founder has given up.
    Unbind { founding: u64 },
    /// From a keeper to a replica whose primary of this term stays away.
    WasInSync { term: u64 },
}

impl Message {
    /// The bytes for the bus.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut text = Writer::default();
        let out = &mut text;
        match self {
            Message::Behind => {
                out.word("behind");
            }
            Message::Chosen(roster) => roster.write(out.word("chosen")),
            Message::Prepare { number, ballot } => ballot.write(out.word("prepare").word(number)),
            Message::Promise { number, ballot, accepted } => {
                ballot.write(out.word("promise").word(number));
                out.list(accepted.as_slice(), Proposal::write);
            }
            Message::Accept { number, proposal } => proposal.write(out.word("accept").word(number)),
            Message::Accepted { number, ballot } => ballot.write(out.word("accepted").word(number)),
            Message::Outbid { number, ballot } => ballot.write(out.word("outbid").word(number)),
            Message::Beat { term, sent, resigns } => {
                out.word("beat").word(term).word(sent.0).flag(*resigns);
            }
            Message::Echo { term, sent, life } => {
                out.word("echo").word(term).word(sent.0).word(life);
            }
            Message::Standing { term, offset, answers } => {
                out.word("standing").word(term).word(offset).flag(*answers);
            }
            Message::Ready { name, version } => {
                out.word("ready").word(name).word(version);
            }
            Message::Declined { name } => {
                out.word("declined").word(name);
            }
            Message::Bind { founding, layout } => {
                out.word("bind").word(founding).word(layout);
            }
            Message::Bound { founding, epoch } => {
                out.word("bound").word(founding).word(epoch);
            }
            Message::Objects { founding, objection } => {
                out.word("objects").word(founding).word(*objection as u8);
            }
            Message::WasInSync { term } => {
                out.word("insync").word(term);
            }
            Message::Unbind { founding } => {
                out.word("unbind").word(founding);
            }
        }
        text.0.into_bytes()
    }

    /// Reads what [`Message::encode`] wrote; `None` for anything else.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Message> {
        Reader::all(std::str::from_utf8(bytes).ok()?, Message::read)
    }

    fn read(words: &mut Reader<'_>) -> Option<Message> {
        let time = |words: &mut Reader<'_>| words.word()?.parse().ok().map(Millis);
        Some(match words.word()? {
            "behind" => Message::Behind,
            "chosen" => Message::Chosen(Arc::new(Roster::read(words)?)),
            "prepare" => Message::Prepare { number: words.number()?, ballot: Ballot::read(words)? },
            "promise" => Message::Promise {
                number: words.number()?,
                ballot: Ballot::read(words)?,
                accepted: words.option(Proposal::read)?,
            },
            "accept" => {
                Message::Accept { number: words.number()?, proposal: Proposal::read(words)? }
            }
            "accepted" => {
                Message::Accepted { number: words.number()?, ballot: Ballot::read(words)? }
            }
            "outbid" => Message::Outbid { number: words.number()?, ballot: Ballot::read(words)? },
            "beat" => {
                Message::Beat { term: words.number()?, sent: time(words)?, resigns: words.flag()? }
            }
            "echo" => {
                Message::Echo { term: words.number()?, sent: time(words)?, life: words.number()? }
            }
            "standing" => Message::Standing {
                term: words.number()?,
                offset: words.number()?,
                answers: words.flag()?,
            },
            "ready" => Message::Ready { name: words.node()?, version: words.number()? },
            "declined" => Message::Declined { name: words.node()? },
            "bind" => Message::Bind { founding: words.number()?, layout: words.number()? },
            "bound" => Message::Bound { founding: words.number()?, epoch: words.number()? },
            "objects" => Message::Objects {
                founding: words.number()?,
                objection: match words.number()? {
                    0 => Objection::Silent,
                    1 => Objection::Disagrees,
                    2 => Objection::Moving,
                    3 => Objection::Bound,
                    _ => return None,
                },
            },
            "insync" => Message::WasInSync { term: words.number()? },
            "unbind" => Message::Unbind { founding: words.number()? },
            _ => return None,
        })
    }
}
