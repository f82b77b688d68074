//! Runs a compiled pattern on a text.
//!
//! Items are matched from left to right. A repetition that could also take another length leaves a [`Choice`], and a mismatch resumes
//! the latest choice. Captures need no undoing, because every item after a choice is run again.

use smallvec::SmallVec;

use super::set::ByteSet;
use super::{CaptureKind, Item, Meter, Pattern, Trouble};

/// The most choices that may be open at once.
pub const CHOICES_MAX: usize = 199;
/// Work between two reports to the meter, in instructions.
const WORK_PER_REPORT: usize = 1024;
/// Bytes that are scanned in about the time of one instruction.
const BYTES_PER_WORK: usize = 4;

/// A match.
#[derive(Debug)]
pub struct Found {
    pub from: usize,
    pub to: usize,
    spans: Spans,
}

/// The value of a capture, in byte offsets.
#[derive(Clone, Copy, Debug)]
pub enum Capture {
    Text(usize, usize),
    Position(usize),
}

#[derive(Clone, Copy, Debug)]
struct Span {
    kind: CaptureKind,
    from: usize,
    to: usize,
}

type Spans = SmallVec<[Span; 4]>;

impl Found {
    pub fn capture_count(&self) -> usize {
        self.spans.len()
    }

    /// A capture by its number from 0 on. In a pattern without captures, the whole match stands for the first.
    pub fn capture(&self, number: usize) -> Result<Capture, Trouble> {
        match self.spans.get(number) {
            Some(&Span { kind: CaptureKind::Text, from, to }) => Ok(Capture::Text(from, to)),
            Some(&Span { kind: CaptureKind::Position, from, .. }) => Ok(Capture::Position(from)),
            Some(Span { kind: CaptureKind::Unfinished, .. }) => {
                Err(Trouble::Pattern("unfinished capture"))
            }
            None if number == 0 => Ok(Capture::Text(self.from, self.to)),
            None => Err(Trouble::Pattern("invalid capture index")),
        }
    }
}

/// A repetition that has other lengths left to try.
struct Choice {
    /// The index of the item after the repetition.
    next_item: usize,
    /// Where the repetition ends in the current attempt.
    end: usize,
    retry: Retry,
}

enum Retry {
    /// Give bytes back, down to this position.
    Shorter(usize),
    /// Take more bytes of this set.
    Longer(ByteSet),
}

struct Search<'a, 'm> {
    pattern: &'a Pattern,
    text: &'a [u8],
    choices: SmallVec<[Choice; 4]>,
    spans: Spans,
    /// Work that the meter has not been told of.
    work: usize,
    meter: &'a mut Meter<'m>,
}

impl Pattern {
    /// The first match that begins at `from` or, unless the pattern is anchored, after it.
    pub fn find(
        &self,
        text: &[u8],
        from: usize,
        meter: &mut Meter<'_>,
    ) -> Result<Option<Found>, Trouble> {
        let spans = self.captures.iter().map(|&kind| Span { kind, from: 0, to: 0 }).collect();
        let mut search =
            Search { pattern: self, text, choices: SmallVec::new(), spans, work: 0, meter };
        let outcome = search.first_match(from);
        if !matches!(outcome, Err(Trouble::Raise(_))) {
            search.report()?;
        }
        Ok(outcome?.map(|(from, to)| Found { from, to, spans: search.spans }))
    }
}

impl<'a> Search<'a, '_> {
    fn first_match(&mut self, mut start: usize) -> Result<Option<(usize, usize)>, Trouble> {
        if self.pattern.is_anchored {
            return Ok(self.match_at(start)?.map(|end| (start, end)));
        }
        while start <= self.text.len() {
            start += self.hopeless_bytes(start);
            if let Some(end) = self.match_at(start)? {
                return Ok(Some((start, end)));
            }
            start += 1;
        }
        Ok(None)
    }

    /// The number of bytes from `at` on with which the first item cannot begin.
    fn hopeless_bytes(&mut self, at: usize) -> usize {
        let rest = self.rest(at);
        let first = self.pattern.items.iter().find(|item| !matches!(item, Item::Open(_)));
        let position = match (first, self.pattern.literals.first()) {
            (Some(Item::Literal(_)), Some(&first)) => memchr::memchr(first, rest),
            (Some(Item::Greedy { set, min: 1.., .. }), _) => {
                rest.iter().position(|&byte| set.contains(byte))
            }
            _ => Some(0),
        };
        self.scanned(position.unwrap_or(rest.len()))
    }

    /// The end of the match that begins at `start`.
    fn match_at(&mut self, start: usize) -> Result<Option<usize>, Trouble> {
        let (mut index, mut at) = (0, start);
        while let Some(item) = self.pattern.items.get(index) {
            self.work += 1;
            if self.work >= WORK_PER_REPORT {
                self.report()?;
            }
            let next = self.step(item, index + 1, at)?.map(|end| (index + 1, end));
            let Some(next) = next.or_else(|| self.backtrack()) else { return Ok(None) };
            (index, at) = next;
        }
        Ok(Some(at))
    }

    /// Matches one item at `at`, and returns where it ends.
    #[inline(always)]
    fn step(&mut self, item: &Item, next_item: usize, at: usize) -> Result<Option<usize>, Trouble> {
        let rest = self.rest(at);
        let len = match *item {
            Item::Literal(ref run) => self.prefix(rest, self.pattern.literals.get(run.clone())),
            Item::Greedy { ref set, min, max, backtracks } => {
                let most = rest.get(..max as usize).unwrap_or(rest);
                let run = most.iter().position(|&byte| !set.contains(byte)).unwrap_or(most.len());
                let (len, min) = (self.scanned(run), usize::from(min));
                if backtracks && len > min {
                    self.choose(Choice {
                        next_item,
                        end: at + len,
                        retry: Retry::Shorter(at + min),
                    })?;
                }
                (len >= min).then_some(len)
            }
            Item::Lazy(set) => {
                self.choose(Choice { next_item, end: at, retry: Retry::Longer(set) })?;
                Some(0)
            }
            Item::Open(number) => {
                self.spans.get_mut(number).map(|span| span.from = at).and(Some(0))
            }
            Item::Close(number) => self.spans.get_mut(number).map(|span| span.to = at).and(Some(0)),
            Item::SameAs(number) => {
                let captured =
                    self.spans.get(number).and_then(|span| self.text.get(span.from..span.to));
                self.prefix(rest, captured)
            }
            Item::Balanced(open, close) => self.balanced(rest, open, close),
            Item::Frontier(ref set) => {
                // Both ends of the text count as zero bytes.
                let before = at.checked_sub(1).and_then(|before| self.text.get(before));
                let is_member = |byte: Option<&u8>| set.contains(byte.copied().unwrap_or(0));
                (!is_member(before) && is_member(rest.first())).then_some(0)
            }
            Item::End => rest.is_empty().then_some(0),
            Item::Malformed(mistake) => return Err(Trouble::Pattern(mistake)),
        };
        Ok(len.map(|len| at + len))
    }

    fn choose(&mut self, choice: Choice) -> Result<(), Trouble> {
        if self.choices.len() == CHOICES_MAX {
            return Err(Trouble::Pattern("pattern too complex"));
        }
        self.choices.push(choice);
        Ok(())
    }

    /// Changes the length of the latest repetition that allows it, and returns the item and position to go on with.
    fn backtrack(&mut self) -> Option<(usize, usize)> {
        loop {
            let choice = self.choices.last_mut()?;
            let end = match &choice.retry {
                Retry::Shorter(least) => (choice.end > *least).then(|| choice.end - 1),
                Retry::Longer(set) => self
                    .text
                    .get(choice.end)
                    .filter(|&&byte| set.contains(byte))
                    .map(|_| choice.end + 1),
            };
            if let Some(end) = end {
                choice.end = end;
                return Some((choice.next_item, end));
            }
            self.choices.pop();
        }
    }

    /// The length of `expected`, if `rest` begins with it.
    fn prefix(&mut self, rest: &[u8], expected: Option<&[u8]>) -> Option<usize> {
        let expected = expected.filter(|expected| expected.len() <= rest.len())?;
        let equal = self.scanned(rest.iter().zip(expected).take_while(|(a, b)| a == b).count());
        (equal == expected.len()).then_some(equal)
    }

    /// The length of the text from `open` to the `close` that balances it.
    fn balanced(&mut self, rest: &[u8], open: u8, close: u8) -> Option<usize> {
        let inner = rest.strip_prefix(&[open])?;
        let mut depth = 1_usize;
        let last = inner.iter().position(|&byte| {
            depth = if byte == close { depth - 1 } else { depth + usize::from(byte == open) };
            depth == 0
        });
        self.scanned(last.unwrap_or(inner.len()));
        last.map(|last| last + 2)
    }

    fn rest(&self, at: usize) -> &'a [u8] {
        self.text.split_at(at.min(self.text.len())).1
    }

    /// Counts a number of bytes as work, and returns it.
    fn scanned(&mut self, bytes: usize) -> usize {
        self.work += bytes / BYTES_PER_WORK;
        bytes
    }

    fn report(&mut self) -> Result<(), Trouble> {
        (self.meter)(std::mem::take(&mut self.work), 0).map_err(Trouble::Raise)
    }
}
