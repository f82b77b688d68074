//! One client's requests that are under way on lanes. It joins their replies in the order of the requests, and keeps each request until
//! it is answered, so that it can send home what a lane has not run.
//!
//! Only the oldest request is ever repeated, so the home gets them one by one and in order. A lane that ends runs nothing further, so
//! no later request for the same key has overtaken it.

use std::collections::VecDeque;

use larder_base::Slot;
use larder_base::number::parse_i64;
use larder_base::time::Millis;
use larder_commands::Args;
use larder_forward::buffer::Buffer;
use larder_forward::frame::{OVERTAKEN, UNCERTAIN, error};
use larder_forward::request::Merge;
use larder_forward::split::Split;
use larder_forward::trunk::{StreamId, Window};
use larder_protocol::encode_command;

use super::replies::{Broken, End, Next, Replies};
use super::requests;
use crate::TrunkId;

/// The capacity that the empty input keeps.
const KEPT_BYTES: usize = 1 << 10;

/// The stream that has a request, or a part of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Way {
    Home,
    Lane(TrunkId),
}

pub(super) struct Lane {
    pub trunk: TrunkId,
    pub id: StreamId,
    pub window: Window,
    pub replies: Replies,
    pub used_at: Millis,
    /// Its node is among those that the home is told of.
    pub has_written: bool,
}

pub(super) struct Pending {
    /// Its bytes in the input.
    pub len: usize,
    pub writes: bool,
    pub shape: Shape,
}

pub(super) enum Shape {
    /// With the slot of its keys, if they have only one.
    Whole(Way, Option<Slot>),
    Split(Box<Parts>),
}

pub(super) struct Parts {
    merge: Merge,
    /// The way of each key. Once the replies have begun, that of a key whose part has failed is `None`.
    keys: Vec<Option<Way>>,
    /// The first error, which becomes the reply.
    failure: Option<Vec<u8>>,
    /// The number of keys whose elements are passed on.
    passed: usize,
}

/// Where the oldest request's bytes go.
pub(super) struct Outlets<'o> {
    pub client: &'o mut Vec<u8>,
    /// No further value is begun once the client's buffer is this long.
    pub client_len_max: usize,
    pub home: &'o mut Vec<u8>,
}

#[derive(Default)]
pub(super) struct Order {
    /// The pending requests, followed by those that are not sent yet.
    pub input: Buffer,
    sent_len: usize,
    pending: VecDeque<Pending>,
    /// The oldest one's reply has been taken in part.
    has_begun: bool,
    pub lanes: Vec<Lane>,
    pub home: Replies,
    /// A write of the present pipeline has run.
    has_written: bool,
    /// The client has timed out, and may have written newer values over another connection.
    pub is_given_up: bool,
}

impl Parts {
    pub fn new(merge: Merge, keys: impl Iterator<Item = Way>) -> Parts {
        Parts { merge, keys: keys.map(Some).collect(), failure: None, passed: 0 }
    }

    fn ways(&self) -> Vec<Way> {
        let mut ways: Vec<Way> = self.keys.iter().flatten().copied().collect();
        ways.sort_unstable();
        ways.dedup();
        ways
    }

    fn fail(&mut self, way: Way, reply: Vec<u8>) {
        if self.failure.as_ref().is_none_or(|it| self.merge.spreads(it)) {
            self.failure = Some(reply);
        }
        self.keys.iter_mut().filter(|it| **it == Some(way)).for_each(|it| *it = None);
    }
}

impl Pending {
    fn uses(&self, way: Way) -> bool {
        match &self.shape {
            Shape::Whole(own, _) => *own == way,
            Shape::Split(parts) => parts.keys.contains(&Some(way)),
        }
    }

    fn uses_only(&self, way: Way) -> bool {
        matches!(self.shape, Shape::Whole(own, _) if own == way)
    }

    fn may_share_key(&self, other: &Pending) -> bool {
        match (&self.shape, &other.shape) {
            (Shape::Whole(_, Some(own)), Shape::Whole(_, Some(slot))) => own == slot,
            _ => true,
        }
    }
}

impl Order {
    #[inline]
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    #[inline]
    pub fn unsent(&self) -> &[u8] {
        self.input.bytes().get(self.sent_len..).unwrap_or_default()
    }

    #[inline]
    pub fn held_bytes(&self) -> usize {
        let replies = self.lanes.iter().map(|lane| &lane.replies).chain([&self.home]);
        self.input.bytes().len() + replies.map(|it| it.bytes.bytes().len()).sum::<usize>()
    }

    /// The first unsent request is under way now.
    #[inline]
    pub fn push(&mut self, pending: Pending) {
        self.sent_len += pending.len;
        self.pending.push_back(pending);
    }

    #[inline]
    pub fn lane(&mut self, trunk: TrunkId) -> Option<&mut Lane> {
        self.lanes.iter_mut().find(|lane| lane.trunk == trunk)
    }

    pub fn uses(&self, trunk: TrunkId) -> bool {
        self.pending.iter().any(|it| it.uses(Way::Lane(trunk)))
    }

    /// Whether all that a lane has could go home unnoticed.
    pub fn could_repeat(&self, trunk: TrunkId) -> bool {
        let mut own = self.pending.iter().enumerate().filter(|(_, it)| it.uses(Way::Lane(trunk)));
        own.all(|(position, it)| !(it.writes || position == 0 && self.has_begun))
    }

    /// Forgets the pending requests if they only read and are all on lanes, which the caller must close then.
    pub fn abandon_reads(&mut self) -> bool {
        if self.pending.iter().any(|it| it.writes || it.uses(Way::Home)) {
            return false;
        }
        self.pending.clear();
        self.has_begun = false;
        self.input.consume(std::mem::take(&mut self.sent_len), KEPT_BYTES);
        true
    }

    #[inline]
    fn replies(&mut self, way: Way) -> &mut Replies {
        let Way::Lane(trunk) = way else { return &mut self.home };
        let Some(lane) = self.lane(trunk) else { unreachable!("a lane stays while it is used") };
        &mut lane.replies
    }

    /// Passes on the replies that are due.
    #[inline]
    pub fn deliver(&mut self, outlets: &mut Outlets<'_>) -> Result<(), Broken> {
        while outlets.client.len() < outlets.client_len_max
            && let Some(mut oldest) = self.pending.pop_front()
        {
            let is_answered = match oldest.shape {
                Shape::Whole(way, _) => self.deliver_whole(&mut oldest, way, outlets),
                Shape::Split(_) => self.deliver_parts(&mut oldest, outlets),
            };
            if is_answered != Ok(true) {
                self.pending.push_front(oldest);
                return is_answered.map(drop);
            }
            self.has_begun = false;
            self.sent_len -= oldest.len;
            self.input.consume(oldest.len, KEPT_BYTES);
            self.has_written =
                (self.has_written || oldest.writes) && !self.input.bytes().is_empty();
        }
        Ok(())
    }

    #[inline]
    fn deliver_whole(
        &mut self,
        oldest: &mut Pending,
        way: Way,
        outlets: &mut Outlets<'_>,
    ) -> Result<bool, Broken> {
        let next = if self.has_begun { Next::Begun } else { self.replies(way).next() };
        match next {
            Next::Awaited => Ok(false),
            Next::Begun => {
                self.has_begun = true;
                self.replies(way).pass(Some(outlets.client))
            }
            Next::Missing(end) => {
                if let Some(failure) = self.judge(oldest, way, end)? {
                    outlets.client.extend(failure);
                    return Ok(true);
                }
                outlets.home.extend_from_slice(self.input.bytes().split_at(oldest.len).0);
                oldest.shape = Shape::Whole(Way::Home, None);
                Ok(false)
            }
        }
    }

    /// The reply for what a lane has left unanswered of the oldest request, or `None` if that may go home. The rule is that of
    /// forwarding: a lone write closes its client, as a server that dies would. Many clients repeat a whole pipeline after that, so
    /// beside other writes it gets an error instead.
    #[cold]
    fn judge(&self, oldest: &Pending, way: Way, end: End) -> Result<Option<Vec<u8>>, Broken> {
        let mut later_writes = self.pending.iter().filter(|it| it.writes);
        match (end, oldest.writes) {
            (_, true) if self.is_given_up => Err(Broken),
            (End::Halted, _) => Ok(None),
            (End::Lost, false) => {
                let is_overtaken = later_writes.any(|it| it.uses(way) && it.may_share_key(oldest));
                Ok(is_overtaken.then(|| error(OVERTAKEN)))
            }
            (End::Lost, true) => {
                let has_others = self.has_written
                    || !oldest.uses_only(way)
                    || later_writes.any(|it| !it.uses_only(way));
                if has_others { Ok(Some(error(UNCERTAIN))) } else { Err(Broken) }
            }
        }
    }

    fn deliver_parts(
        &mut self,
        oldest: &mut Pending,
        outlets: &mut Outlets<'_>,
    ) -> Result<bool, Broken> {
        if !self.has_begun && !self.have_all_begun(oldest, outlets.home)? {
            return Ok(false);
        }
        let Shape::Split(parts) = &mut oldest.shape else { unreachable!("it has parts") };
        if !std::mem::replace(&mut self.has_begun, true) {
            self.join_first_lines(parts, outlets.client)?;
        }
        let spread = parts.failure.as_ref().filter(|it| parts.merge.spreads(it));
        while parts.merge.is_by_key()
            && let Some(way) = parts.keys.get(parts.passed).copied()
        {
            if let (None, Some(failure)) = (way, spread) {
                outlets.client.extend_from_slice(failure);
            }
            let out = (parts.failure.is_none() || spread.is_some()).then_some(&mut *outlets.client);
            if let Some(way) = way
                && (out.as_ref().is_some_and(|out| out.len() >= outlets.client_len_max)
                    || !self.replies(way).pass(out)?)
            {
                return Ok(false);
            }
            parts.passed += 1;
        }
        Ok(true)
    }

    /// Whether each part has the first line of its reply. The keys that lanes have not taken go home as one request, once all lanes
    /// have decided.
    fn have_all_begun(&mut self, oldest: &mut Pending, home: &mut Vec<u8>) -> Result<bool, Broken> {
        let Shape::Split(parts) = &oldest.shape else { unreachable!("it has parts") };
        let mut missing = Vec::new();
        for way in parts.ways() {
            match self.replies(way).next() {
                Next::Begun if self.replies(way).line().is_some() => {}
                Next::Begun | Next::Awaited => return Ok(false),
                Next::Missing(end) => missing.push((way, self.judge(oldest, way, end)?)),
            }
        }
        let Shape::Split(parts) = &mut oldest.shape else { unreachable!("it has parts") };
        for (way, failure) in &mut missing {
            failure.take().into_iter().for_each(|failure| parts.fail(*way, failure));
        }
        let goes_home = |key: &Option<Way>| missing.iter().any(|(way, _)| *key == Some(*way));
        if !parts.keys.iter().any(goes_home) {
            return Ok(true);
        }
        let words = requests::parse_again(self.input.bytes().split_at(oldest.len).0);
        let groups: Vec<bool> = parts.keys.iter().map(goes_home).collect();
        let split =
            requests::resolve(Args::new(&words)).and_then(|it| Split::by(&it, &groups).ok());
        let Some(split) = split else { unreachable!("it has been split before") };
        split
            .commands()
            .filter(|(goes, _)| *goes)
            .for_each(|(_, words)| split.with_own_count(words, |it| encode_command(home, it)));
        parts.keys.iter_mut().filter(|key| goes_home(key)).for_each(|key| *key = Some(Way::Home));
        Ok(false)
    }

    /// Takes the first line of each part's reply, and writes that of the whole.
    fn join_first_lines(&mut self, parts: &mut Parts, out: &mut Vec<u8>) -> Result<(), Broken> {
        let mut sum: i64 = 0;
        for way in parts.ways() {
            let replies = self.replies(way);
            let line = replies.line().ok_or(Broken)?;
            let number = line.get(1..line.len().saturating_sub(2)).and_then(parse_i64);
            let count = parts.keys.iter().filter(|it| **it == Some(way)).count();
            match (line.first(), parts.merge) {
                (Some(b'-'), _) => parts.fail(way, line.to_vec()),
                (Some(b':'), Merge::Sum) => {
                    sum = number.and_then(|it| sum.checked_add(it)).ok_or(Broken)?
                }
                (Some(b'*'), Merge::Elements | Merge::Replies)
                    if number == i64::try_from(count).ok() => {}
                (Some(b'+'), Merge::AllSucceeded) => {}
                _ => return Err(Broken),
            }
            replies.skip(line.len());
        }
        match (parts.failure.as_ref().filter(|it| !parts.merge.spreads(it)), parts.merge) {
            (Some(failure), _) => out.extend_from_slice(failure),
            (None, Merge::Sum) => out.extend(format!(":{sum}\r\n").bytes()),
            (None, Merge::Elements | Merge::Replies) => {
                out.extend(format!("*{}\r\n", parts.keys.len()).bytes())
            }
            (None, _) => out.extend_from_slice(b"+OK\r\n"),
        }
        Ok(())
    }
}
