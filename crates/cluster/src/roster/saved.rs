//! What an agent must remember over a restart. It is one variable of nodes.conf, so it lives and dies with the node ID: a
//! keeper that has lost its promises is another node.

use std::fmt;
use std::sync::Arc;

use super::flaws::{self, Flaw};
use super::paxos::{Acceptor, Ballot, Proposal};
use super::record::{Entry, Mode, Roster};
use super::words::{Reader, Writer, checksum};
use crate::SlotSet;
use crate::node_id::NodeId;
use crate::replication::{Offset, Position, ReplicationId};

/// The first word of the text.
const FORMAT: u64 = 1;
/// An idle node's AOF still names the history of its last write, so several histories are remembered.
const HISTORIES_MAX: usize = 16;

/// The durable state of an [`Agent`](super::Agent).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    pub(super) roster: Option<Arc<Roster>>,
    /// About the successor of `roster`.
    pub(super) acceptor: Acceptor,
    /// Slots that this node has proposed to hand over in that successor. It must not serve them until it knows the decision.
    pub(super) handed: SlotSet,
    pub(super) bond: Option<Bond>,
    pub(super) life: Life,
}

/// A node's promise not to vote until the founder has written the first roster, or has given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bond {
    pub founder: NodeId,
    pub founding: u64,
    /// The greatest epoch that this node had seen.
    pub epoch: u64,
}

/// Stands for this node's unbroken data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Life {
    pub id: u64,
    /// Only writes that are synced to this node's AOF count as held by it, so the life outlasts a crash.
    pub is_lasting: bool,
    /// The replication IDs that the AOF may name, the oldest first.
    pub histories: Vec<ReplicationId>,
    /// Where the data was at an orderly shutdown, or when this primary prepared to be the sole member. Files that end earlier
    /// are not those of this life.
    pub ended_at: Option<Position>,
}

impl Life {
    pub fn new(id: u64, is_lasting: bool) -> Life {
        Life { id, is_lasting, ..Life::default() }
    }

    /// Whether a process that has loaded its data up to `loaded` still holds all that this life has acknowledged.
    pub fn goes_on(&self, loaded: Option<Position>, has_aof: bool) -> bool {
        loaded.is_some_and(|loaded| {
            let is_older = self.ended_at.is_some_and(|noted| loaded.offset < noted.offset)
                && !flaws::has(Flaw::OlderFileKeepsLife);
            self.ended_at == Some(loaded)
                || self.is_lasting && has_aof && self.histories.contains(&loaded.id) && !is_older
        })
    }

    /// Notes the present history; true if that must be saved. A life that is not lasting yet may become so.
    pub fn note_history(&mut self, id: ReplicationId) -> bool {
        let is_new = !self.histories.contains(&id);
        if is_new {
            self.histories.push(id);
            self.histories.drain(..self.histories.len().saturating_sub(HISTORIES_MAX));
        }
        is_new && self.is_lasting
    }

    fn write(&self, out: &mut Writer) {
        out.word(self.id).flag(self.is_lasting);
        out.list(&self.histories, |id, out| {
            out.word(id);
        });
        out.list(self.ended_at.as_slice(), |position, out| {
            out.word(position.id).word(position.offset);
        });
    }

    fn read(words: &mut Reader<'_>) -> Option<Life> {
        let history = |words: &mut Reader<'_>| ReplicationId::parse(words.word()?.as_bytes());
        Some(Life {
            id: words.number()?,
            is_lasting: words.flag()?,
            histories: words.list(history)?,
            ended_at: words.option(|words| {
                Some(Position { id: history(words)?, offset: Offset(words.number()?) })
            })?,
        })
    }
}

impl Saved {
    /// The state of every node of a cluster that has never run, and is to begin with keepers. `founding` is random.
    #[must_use]
    pub fn for_new_cluster(
        founding: u64,
        mode: Mode,
        keepers: Vec<NodeId>,
        mut entries: Vec<Entry>,
    ) -> Saved {
        let number = entries.iter().map(|entry| entry.term).max().unwrap_or(0).saturating_add(1);
        entries.iter_mut().for_each(|entry| entry.version = number);
        let founding = founding.max(1);
        let roster = Roster { founding, number, mode, keepers, entries };
        Saved { roster: Some(Arc::new(roster)), ..Saved::default() }
    }

    /// The keepers, while they are on.
    #[must_use]
    pub fn keepers(&self) -> Option<&[NodeId]> {
        self.roster.as_ref().filter(|roster| roster.is_active()).map(|it| it.keepers.as_slice())
    }

    /// Whether the roster is in no-loss mode.
    #[must_use]
    pub fn is_no_loss(&self) -> bool {
        self.roster.as_ref().is_some_and(|roster| roster.mode == Mode::NoLoss)
    }

    /// Reads what `to_string` wrote; `None` if it is damaged, or of another format.
    #[must_use]
    pub fn parse(text: &str) -> Option<Saved> {
        let (text, sum) = text.rsplit_once('/')?;
        if sum != checksum(text).to_string() {
            return None;
        }
        Reader::all(text, |words| {
            words.number().filter(|format| *format == FORMAT)?;
            Some(Saved {
                roster: words.option(Roster::read)?.map(Arc::new),
                acceptor: Acceptor {
                    promised: Ballot::read(words)?,
                    accepted: words.option(Proposal::read)?,
                },
                handed: words.slots()?,
                bond: words.option(|words| {
                    let (founder, founding) = (words.node()?, words.number()?);
                    Some(Bond { founder, founding, epoch: words.number()? })
                })?,
                life: Life::read(words)?,
            })
        })
    }

    /// The same state with the note of an orderly shutdown. The data must not change any more.
    #[must_use]
    pub fn ended_at(mut self, position: Position) -> Saved {
        self.life.ended_at = Some(position);
        self
    }
}

impl fmt::Display for Saved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = Writer::default();
        out.word(FORMAT).list(self.roster.as_slice(), |roster, out| roster.write(out));
        self.acceptor.promised.write(&mut out);
        out.list(self.acceptor.accepted.as_slice(), Proposal::write).slots(&self.handed);
        out.list(self.bond.as_slice(), |bond, out| {
            out.word(bond.founder).word(bond.founding).word(bond.epoch);
        });
        self.life.write(&mut out);
        write!(f, "{}/{}", out.0, checksum(&out.0))
    }
}
