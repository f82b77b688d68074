//! The data plane's side of no-loss mode: the orders that it gets from the agent, the acknowledgements of a primary's replicas,
//! and the condition under which a reply may leave. It knows no clock and no connection.

use std::fmt;

use larder_base::time::Millis;

use super::flaws::{self, Flaw};
use super::record::Member;
use super::words::{Reader, Writer};

/// What the data plane must obey. The default is a node without no-loss mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Orders {
    /// Replies that show or change data need a [`Permit`].
    pub is_gated: bool,
    /// The term in which this process is primary; 0 if there is none.
    pub term: u64,
    /// The replicas whose acknowledgements a reply waits for.
    pub awaited: Vec<Member>,
    /// Grows whenever `term`, `awaited` or `needs_disk` changes.
    pub serial: u64,
    /// Replies also wait for this node's own disk, even while that fails. The AOF is then synced after every write, whatever
    /// `appendfsync` says.
    pub needs_disk: bool,
    /// Writes are refused, because the shard has fewer members than `no-loss-copies`.
    pub has_too_few: bool,
    /// When this number changes, all connections that wait at the gate must be closed, before the rest of these orders applies.
    pub failures: u64,
    /// No other primary of the shard serves before this moment.
    pub lease: Option<Millis>,
    /// On a replica: the term that its link must name. The link is opened again when this changes.
    pub followed_term: Option<u64>,
}

/// How a replica introduces itself to its primary (`REPLCONF larder-member`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Credentials {
    /// The term that it follows. Its acknowledgements count in no other.
    pub term: u64,
    /// The replica and its life.
    pub member: Member,
    /// Only the offsets count that it has synced to disk.
    pub is_lasting: bool,
    /// The life began with this link, so a full sync may replace the data.
    pub is_fresh: bool,
}

/// The state of the commit gate.
#[derive(Clone, Copy, Debug)]
pub struct Permit {
    /// See [`Ledger::watermark`].
    pub replicated: u64,
    /// How far this node's own disk is, if [`Orders::needs_disk`].
    pub synced: Option<u64>,
    /// See [`Orders::lease`].
    pub lease: Option<Millis>,
}

/// How far one replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The replica and its life.
    pub member: Member,
    /// What it has acknowledged in this term.
    pub acknowledged: Option<u64>,
    /// It cannot continue without a full sync.
    pub needs_copy: bool,
    /// The end of the journal when replies began to wait for it.
    awaited_from: Option<u64>,
    links: usize,
}

/// What the data plane tells the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The orders that were in force.
    pub serial: u64,
    /// The end of the journal.
    pub end: u64,
    /// How much of it all awaited members hold, this node included.
    pub safe: u64,
    /// How much of it is synced to this node's disk.
    pub synced: u64,
    /// The replicas that are awaited or connected.
    pub replicas: Vec<Progress>,
}

/// The acknowledgements of one term.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    orders: Orders,
    replicas: Vec<Progress>,
}

impl Permit {
    /// Whether a reply may leave that depends on the journal up to `seen`. `now` must be read after its command has run.
    #[inline]
    #[must_use]
    pub fn passes(self, seen: u64, now: Millis) -> bool {
        seen <= self.replicated
            && self.synced.is_none_or(|synced| seen <= synced)
            && self.lease.is_some_and(|lease| now < lease)
    }
}

impl Progress {
    /// Whether it holds every write that was acknowledged before replies began to wait for it.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.awaited_from.is_some() && self.acknowledged >= self.awaited_from
    }
}

impl Ledger {
    /// The orders in force.
    #[must_use]
    pub const fn orders(&self) -> &Orders {
        &self.orders
    }

    /// Takes new orders. Publish the new [`Ledger::watermark`] before the next [`Ledger::report`].
    pub fn obey(&mut self, orders: Orders) {
        if orders.term != self.orders.term {
            self.replicas.clear();
        }
        for replica in &mut self.replicas {
            replica.awaited_from.take_if(|_| !orders.awaited.contains(&replica.member));
        }
        for member in &orders.awaited {
            self.enter(*member);
        }
        self.orders = orders;
        self.forget_idle();
    }

    /// A replica connects; false if it names another term, and must be turned away.
    pub fn attach(&mut self, link: &Credentials) -> bool {
        let is_current = link.term != 0 && link.term == self.orders.term;
        if is_current {
            self.enter(link.member);
            self.update(link, |replica| replica.links += 1);
        }
        is_current
    }

    /// The connection of a replica has ended.
    pub fn detach(&mut self, link: &Credentials) {
        self.update(link, |replica| replica.links = replica.links.saturating_sub(1));
        self.forget_idle();
    }

    /// A replica cannot continue from its offset. It gets a full sync only after it was dropped and has taken a new life.
    pub fn note_needs_copy(&mut self, link: &Credentials) {
        self.update(link, |replica| replica.needs_copy = true);
    }

    /// A replica has applied the stream up to `applied`, and synced it up to `synced`.
    pub fn acknowledge(&mut self, link: &Credentials, applied: u64, synced: Option<u64>) {
        let held = match link.is_lasting && !flaws::has(Flaw::UnsyncedReplicaCounts) {
            true => synced.map(|synced| synced.min(applied)),
            false => Some(applied),
        };
        self.update(link, |replica| {
            replica.acknowledged = replica.acknowledged.max(held);
            // A replica that restarts keeps its life, and may continue from its disk after an earlier link was refused.
            replica.needs_copy = false;
        });
    }

    /// The offset that all awaited replicas have acknowledged; `u64::MAX` if none is awaited.
    #[inline]
    #[must_use]
    pub fn watermark(&self) -> u64 {
        let awaited = self.replicas.iter().filter(|one| self.orders.awaited.contains(&one.member));
        let offsets = awaited.map(|replica| replica.acknowledged.unwrap_or(0));
        let last = if flaws::has(Flaw::OneAcknowledgementIsEnough) {
            offsets.max()
        } else {
            offsets.min()
        };
        last.unwrap_or(u64::MAX)
    }

    /// The state for the agent. `end` must be read after the watermark was published: it then covers every reply that passed
    /// without a replica that is awaited now. `synced` is how far this node's disk is.
    pub fn report(&mut self, end: u64, synced: u64) -> Report {
        for replica in &mut self.replicas {
            if self.orders.awaited.contains(&replica.member) {
                replica.awaited_from.get_or_insert(end);
            }
        }
        let own = if self.orders.needs_disk { synced.min(end) } else { end };
        let safe = self.watermark().min(own);
        Report { serial: self.orders.serial, end, safe, synced, replicas: self.replicas.clone() }
    }

    fn enter(&mut self, member: Member) {
        if self.replicas.iter().all(|replica| replica.member != member) {
            let (acknowledged, awaited_from) = (None, None);
            self.replicas.push(Progress {
                member,
                acknowledged,
                needs_copy: false,
                awaited_from,
                links: 0,
            });
        }
    }

    fn update(&mut self, link: &Credentials, change: impl FnOnce(&mut Progress)) {
        let replica = self.replicas.iter_mut().find(|replica| replica.member == link.member);
        if let Some(replica) = replica.filter(|_| link.term == self.orders.term) {
            change(replica);
        }
    }

    fn forget_idle(&mut self) {
        self.replicas.retain(|one| one.links > 0 || self.orders.awaited.contains(&one.member));
        let is_tracked = |member: &Member| self.replicas.iter().any(|one| one.member == *member);
        assert!(
            self.orders.awaited.iter().all(is_tracked),
            "the watermark omits no awaited replica"
        );
    }
}

impl Credentials {
    /// Reads what `to_string` wrote.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Credentials> {
        Reader::all(std::str::from_utf8(text).ok()?, |words| {
            Some(Credentials {
                term: words.number()?,
                member: Member { node: words.node()?, life: words.number()? },
                is_lasting: words.flag()?,
                is_fresh: words.flag()?,
            })
        })
    }
}

impl fmt::Display for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = Writer::default();
        out.word(self.term).word(self.member.node).word(self.member.life);
        f.write_str(&out.flag(self.is_lasting).flag(self.is_fresh).0)
    }
}
