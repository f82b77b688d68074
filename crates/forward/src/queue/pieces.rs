//! Passes the large reply to a read on while it arrives, at the pace of its client. Gathering it whole would take several times its
//! size. Such a reply cannot be taken back, so a failure in its middle closes the client, as the end of a lone server would.

use larder_protocol::token::{self, Framer, Token};

use super::{BYTES_WANTED, Place, Queue, State, Ticket};
use crate::join::Join;
use crate::link::Link;
use crate::part::{Kind, LinkId};
use crate::request::Merge;

/// A reply has failed after its beginning was passed on. The client must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Broken;

/// How much of the first reply has been passed on.
pub(super) enum Passed {
    /// Its only part has brought some elements.
    Whole,
    /// The elements of so many keys, and so many bytes of each part.
    Split { keys: usize, bytes: Vec<usize> },
}

impl Place {
    /// The part of each key, if the request is a split read.
    pub(super) fn read_order(&self) -> Option<&[usize]> {
        match &self.join {
            Join::Split(Merge::Elements, order) if !self.parts.first()?.part.writes => Some(order),
            _ => None,
        }
    }
}

impl Queue {
    /// Whether the client has got a part of the first reply, so that nothing else may be sent to it.
    #[inline]
    pub fn is_mid_reply(&self) -> bool {
        self.passed.is_some()
    }

    /// The link that brings the first reply, if that is the reply to a read with only one part.
    pub fn link_of_first_read(&self) -> Option<LinkId> {
        let place = self.places.front().filter(|it| it.is_wanted)?;
        let (Join::Only | Join::OrSplit(_), [only]) = (&place.join, place.parts.as_slice()) else {
            return None;
        };
        only.link().filter(|_| only.part.kind == Kind::Plain && !only.part.writes)
    }

    /// Moves what has arrived of a large first reply to the output. `link` is that of [`Queue::link_of_first_read`], and `token`
    /// names the client. Once this has begun, it must precede each [`Queue::release`].
    ///
    /// # Errors
    /// A part has failed.
    pub fn pass_pieces(
        &mut self,
        link: Option<&mut Link>,
        token: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), Broken> {
        self.hold_back(out);
        let ticket = Ticket { place: self.first, part: 0 };
        let has_begun = self.is_mid_reply();
        let result = match link {
            Some(link) if has_begun || link.partial_bytes() >= BYTES_WANTED => {
                if link.take_elements((token, ticket), has_begun, out) {
                    self.passed = Some(Passed::Whole);
                }
                Ok(())
            }
            Some(_) => Ok(()),
            None if matches!(self.passed, Some(Passed::Whole)) => self.pass_rest(out),
            None => self.pass_keys(out),
        };
        self.ordered = out.len();
        if result.is_err() {
            self.cut_off(0);
        } else if let Some(place) = self.places.front_mut().filter(|it| it.open == 0)
            && self.passed.take().is_some()
        {
            place.join = Join::Nothing;
        }
        result
    }

    /// The part whose reply the client needs next, if a split reply has begun.
    pub(super) fn next_needed_part(&self) -> Option<usize> {
        let Some(Passed::Split { keys, .. }) = &self.passed else { return None };
        self.places.front()?.read_order()?.get(*keys).copied()
    }

    fn pass_rest(&self, out: &mut Vec<u8>) -> Result<(), Broken> {
        let only = self.places.front().and_then(|place| place.parts.first()).ok_or(Broken)?;
        match only.part.bytes.split_first() {
            Some((kind, rest)) if only.state == State::Done && *kind != b'-' => {
                out.extend_from_slice(rest);
                Ok(())
            }
            _ => Err(Broken),
        }
    }

    fn pass_keys(&mut self, out: &mut Vec<u8>) -> Result<(), Broken> {
        let Some(count) = self.places.front().and_then(|it| Some(it.read_order()?.len())) else {
            return Ok(());
        };
        if !self.is_mid_reply() && self.is_worth_passing() {
            out.extend(format!("*{count}\r\n").bytes());
            let parts = self.places.front().map_or(0, |place| place.parts.len());
            self.passed = Some(Passed::Split { keys: 0, bytes: vec![0; parts] });
        }
        while let Some(at) = self.next_needed_part()
            && let Some(Passed::Split { keys, bytes }) = &mut self.passed
            && let Some(passed) = bytes.get_mut(at)
            && let Some(progress) = self.places.front_mut().and_then(|it| it.parts.get_mut(at))
            && progress.state == State::Done
        {
            let reply = &mut progress.part.bytes;
            let mut rest = reply.get(*passed..).ok_or(Broken)?;
            if *passed == 0 && !matches!(token::take(&mut rest), Ok(Token::Aggregate(b'*', _))) {
                return Err(Broken);
            }
            let len = Framer::default().next(rest).ok().flatten().ok_or(Broken)?;
            let (element, rest) = rest.split_at(len);
            out.extend_from_slice(element);
            *keys += 1;
            *passed = reply.len() - rest.len();
            if rest.is_empty() {
                self.bytes -= std::mem::take(reply).len();
            }
        }
        Ok(())
    }

    /// Whether the first reply is large and incomplete, and no part has failed so far.
    fn is_worth_passing(&self) -> bool {
        let is_sound = |place: &Place| {
            place.parts.iter().all(|it| it.state != State::Done || it.part.bytes.starts_with(b"*"))
        };
        self.bytes >= BYTES_WANTED
            && self.gathered() >= BYTES_WANTED
            && self.places.front().is_some_and(|it| it.is_wanted && it.open > 0 && is_sound(it))
    }
}
