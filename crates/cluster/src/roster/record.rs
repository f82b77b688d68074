//! The roster as a value, and the changes that lead from one roster to the next. It does not know who decides them.

use std::collections::BTreeSet;

use super::words::{Reader, Writer, checksum};
use crate::SlotSet;
use crate::node_id::NodeId;

/// What a roster is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It is the last one. From here on the primaries vote again.
    Off,
    /// The keepers decide failovers and slot moves. Replication is asynchronous.
    Keepers,
    /// In addition, each primary makes its replies wait for the members of its shard.
    NoLoss,
}

/// A node together with its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// A random number that the node replaces whenever it may have lost data.
    pub life: u64,
}

/// What the roster says about one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The name of the shard. It stays the same through failovers.
    pub shard: NodeId,
    /// The number of the roster that last changed this entry.
    pub version: u64,
    /// The number of the roster that made the primary. Clients see it as the config epoch.
    pub term: u64,
    /// The primary.
    pub primary: NodeId,
    /// The process that asked for this term. No other process of that node may serve in it.
    pub process: u64,
    /// The nodes that hold every acknowledged write. Empty while the shard replicates asynchronously.
    pub members: Vec<Member>,
    /// The slots.
    pub slots: SlotSet,
}

/// The record that decides roles and slots while keepers are on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    /// A random number, drawn when keepers were switched on. Only rosters of one founding can be compared.
    pub founding: u64,
    /// Grows by one with each decision.
    pub number: u64,
    /// What it is used for.
    pub mode: Mode,
    /// The nodes that decide the next roster.
    pub keepers: Vec<NodeId>,
    /// The shards.
    pub entries: Vec<Entry>,
}

/// Which roster a node has. Every bus message carries it; all zeros mean that there never was one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// See [`Roster::founding`].
    pub founding: u64,
    /// See [`Roster::number`]; 0 while the node waits for the first roster.
    pub number: u64,
    /// The node takes no part in votes, and its claims of slots do not count.
    pub is_active: bool,
}

impl Entry {
    /// A shard that replicates asynchronously.
    #[must_use]
    pub const fn new(shard: NodeId, primary: NodeId, term: u64, slots: SlotSet) -> Entry {
        Entry { shard, version: 0, term, primary, process: 0, members: Vec::new(), slots }
    }

    /// Whether no-loss mode has taken effect in this shard.
    #[must_use]
    pub const fn is_guarded(&self) -> bool {
        !self.members.is_empty()
    }

    fn write(&self, out: &mut Writer) {
        out.word(self.shard).word(self.version).word(self.term);
        out.word(self.primary).word(self.process).slots(&self.slots);
        out.list(&self.members, |member, out| {
            out.word(member.node).word(member.life);
        });
    }

    fn read(words: &mut Reader<'_>) -> Option<Entry> {
        Some(Entry {
            shard: words.node()?,
            version: words.number()?,
            term: words.number()?,
            primary: words.node()?,
            process: words.number()?,
            slots: words.slots()?,
            members: words
                .list(|words| Some(Member { node: words.node()?, life: words.number()? }))?,
        })
    }
}

impl Roster {
    /// Whether it still decides.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.mode != Mode::Off
    }

    /// The stamp of a node that has this roster.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        Stamp { founding: self.founding, number: self.number, is_active: self.is_active() }
    }

    /// Tells two rosters with the same number apart. They exist only after a keeper has forgotten its vote.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let mut out = Writer::default();
        self.write(&mut out);
        checksum(&out.0)
    }

    /// The entry of the shard whose primary is `node`.
    #[must_use]
    pub fn led_by(&self, node: NodeId) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.primary == node)
    }

    /// The entry of a shard.
    #[must_use]
    pub fn entry(&self, shard: NodeId) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.shard == shard)
    }

    /// Whether the keepers of `present` can choose this roster.
    pub(super) fn follows(&self, present: &Roster) -> bool {
        self.founding == present.founding && self.number.checked_sub(1) == Some(present.number)
    }

    /// The next roster, as yet without a change.
    pub(super) fn next(&self) -> Roster {
        Roster { number: self.number.saturating_add(1), ..self.clone() }
    }

    /// Changes an entry of a roster that [`Roster::next`] has made, and raises its version.
    pub(super) fn edit(mut self, shard: NodeId, change: impl FnOnce(&mut Entry)) -> Roster {
        let entry = self.entries.iter_mut().find(|entry| entry.shard == shard);
        let Some(entry) = entry else { unreachable!("the shard was taken from this roster") };
        entry.version = self.number;
        change(entry);
        self
    }

    /// The next roster, in another mode. Each primary switches no-loss mode on for its own shard afterwards, because only
    /// the primary knows its life.
    pub(super) fn with_mode(&self, mode: Mode) -> Roster {
        let mut next = Roster { mode, ..self.next() };
        for entry in &mut next.entries {
            entry.version = next.number;
            entry.members.clear();
        }
        next
    }

    pub(super) fn write(&self, out: &mut Writer) {
        out.word(self.founding).word(self.number).word(self.mode as u8);
        out.list(&self.keepers, |keeper, out| {
            out.word(keeper);
        });
        out.list(&self.entries, Entry::write);
    }

    pub(super) fn read(words: &mut Reader<'_>) -> Option<Roster> {
        let roster = Roster {
            founding: words.number()?,
            number: words.number()?,
            mode: match words.number()? {
                0 => Mode::Off,
                1 => Mode::Keepers,
                2 => Mode::NoLoss,
                _ => return None,
            },
            keepers: words.list(Reader::node)?,
            entries: words.list(Entry::read)?,
        };
        roster.is_consistent().then_some(roster)
    }

    /// No keeper, shard, primary or slot appears twice.
    pub(super) fn is_consistent(&self) -> bool {
        fn are_distinct(mut ids: impl Iterator<Item = NodeId>) -> bool {
            let mut seen = BTreeSet::new();
            ids.all(|id| seen.insert(id))
        }
        let entries = || self.entries.iter();
        let all = entries().fold(SlotSet::new(), |all, entry| all.union(&entry.slots));
        self.keepers.len() > 1
            && are_distinct(self.keepers.iter().copied())
            && are_distinct(entries().map(|entry| entry.shard))
            && are_distinct(entries().map(|entry| entry.primary))
            && all.len() == entries().map(|entry| entry.slots.len()).sum()
    }
}
