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
#[derive(Debug, Default)]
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
    #[inline]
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
struct Choice<'a> {
    /// The index of the item after the repetition.
    next_item: usize,
    /// Where the repetition ends in the current attempt.
    end: usize,
    retry: Retry<'a>,
    /// Lengths after which another byte comes need no attempt.
    follow: &'a ByteSet,
}

enum Retry<'a> {
    /// Give bytes back, down to this position.
    Shorter(usize),
    /// Take more bytes of this set.
    Longer(&'a ByteSet),
}

struct Search<'a, 'm> {
    pattern: &'a Pattern,
    text: &'a [u8],
    choices: SmallVec<[Choice<'a>; 4]>,
    spans: &'a mut [Span],
    /// Work that the meter has not been told of.
    work: usize,
    meter: &'a mut Meter<'m>,
}

/// The first position of a byte. Most are so near that a vectorised search would not pay for its start.
#[inline]
pub fn find_byte(byte: u8, text: &[u8]) -> Option<usize> {
    let (near, far) = text.split_at(text.len().min(12));
    match near.iter().position(|it| *it == byte) {
        None if !far.is_empty() => memchr::memchr(byte, far).map(|at| near.len() + at),
        position => position,
    }
}

impl Pattern {
    /// Puts the first match into `found` that begins at `from` or, unless the pattern is anchored, after it. Returns whether there is one.
    #[inline(always)]
    pub fn find(
        &self,
        text: &[u8],
        from: usize,
        found: &mut Found,
        meter: &mut Meter<'_>,
    ) -> Result<bool, Trouble> {
        found.spans.clear();
        for &kind in &self.captures {
            found.spans.push(Span { kind, from: 0, to: 0 });
        }
        let mut search = Search {
            pattern: self,
            text,
            choices: SmallVec::new(),
            spans: &mut found.spans,
            work: 0,
            meter,
        };
        let outcome = search.first_match(from);
        if !matches!(outcome, Err(Trouble::Raise(_))) {
            search.report()?;
        }
        let Some(range) = outcome? else { return Ok(false) };
        (found.from, found.to) = range;
        Ok(true)
    }
}

impl<'a> Search<'a, '_> {
    #[inline(always)]
    fn first_match(&mut self, mut start: usize) -> Result<Option<(usize, usize)>, Trouble> {
        loop {
            if !self.pattern.is_anchored {
                start += self.hopeless_bytes(start);
            }
            if let Some(end) = self.match_at(start)? {
                return Ok(Some((start, end)));
            }
            if self.pattern.is_anchored || start >= self.text.len() {
                return Ok(None);
            }
            start += 1;
        }
    }

    /// The number of bytes from `at` on with which the first item cannot begin.
    #[inline(always)]
    fn hopeless_bytes(&mut self, at: usize) -> usize {
        let rest = self.rest(at);
        let first = self.pattern.items.iter().find(|item| !matches!(item, Item::Open(_)));
        let position = match (first, self.pattern.literals.first()) {
            (Some(Item::Literal(_)), Some(&first)) => find_byte(first, rest),
            (Some(Item::Greedy { set, min: 1.., .. }), _) => {
                rest.iter().position(|&byte| set.contains(byte))
            }
            _ => Some(0),
        };
        self.scanned(position.unwrap_or(rest.len()))
    }

    /// The end of the match that begins at `start`.
    #[inline(always)]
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
    fn step(
        &mut self,
        item: &'a Item,
        next_item: usize,
        at: usize,
    ) -> Result<Option<usize>, Trouble> {
        let rest = self.rest(at);
        let len = match *item {
            Item::Literal(ref run) => self.prefix(rest, self.pattern.literals.get(run.clone())),
            Item::Greedy { ref set, min, max, backtracks, ref follow } => {
                let most = rest.get(..max as usize).unwrap_or(rest);
                let run = most.iter().position(|&byte| !set.contains(byte)).unwrap_or(most.len());
                let (len, min) = (self.scanned(run), usize::from(min));
                if backtracks && len > min {
                    self.choose(Choice {
                        next_item,
                        end: at + len,
                        retry: Retry::Shorter(at + min),
                        follow,
                    })?;
                }
                (len >= min).then_some(len)
            }
            Item::Lazy { ref set, ref follow } => {
                self.choose(Choice { next_item, end: at, retry: Retry::Longer(set), follow })?;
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

    #[inline(always)]
    fn choose(&mut self, choice: Choice<'a>) -> Result<(), Trouble> {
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
            let (text, follow, before) = (self.text, choice.follow, choice.end);
            let is_promising = |end: usize| text.get(end).is_none_or(|byte| follow.contains(*byte));
            let mut end = before;
            let is_found = loop {
                match choice.retry {
                    Retry::Shorter(least) if end > least => end -= 1,
                    Retry::Longer(set) if text.get(end).is_some_and(|byte| set.contains(*byte)) => {
                        end += 1
                    }
                    _ => break false,
                }
                // A long scan is interrupted by an attempt, which reports to the meter.
                if is_promising(end) || end.is_multiple_of(WORK_PER_REPORT) {
                    break true;
                }
            };
            self.work += end.abs_diff(before);
            if is_found {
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
