//! Lua's patterns. Each step counts, so that no pattern runs longer than its script may.

use crate::lua::Raise;

/// Parts in brackets of one pattern.
const CAPTURES_MAX: usize = 32;
/// Parts within each other for which the matcher calls itself.
const DEPTH_MAX: usize = 200;
/// Steps between two looks at the budget.
const STEPS_PER_LOOK: u32 = 4096;

/// Why a match was given up.
#[derive(Clone, Copy, Debug)]
pub enum Trouble {
    /// The pattern is wrong.
    Pattern(&'static str),
    Raise(Raise),
}

/// What a part in brackets caught.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capture {
    /// Its end has not come yet.
    Open(usize),
    /// `()`: the place itself.
    Position(usize),
    Text(usize, usize),
}

/// A match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    pub from: usize,
    pub to: usize,
    pub captures: Vec<Capture>,
}

impl Found {
    /// The capture of that number, from 0 on; without any the whole match is the first.
    pub fn capture(&self, at: usize) -> Result<Capture, Trouble> {
        match self.captures.get(at) {
            Some(Capture::Open(_)) => Err(Trouble::Pattern("unfinished capture")),
            Some(&capture) => Ok(capture),
            None if at == 0 => Ok(Capture::Text(self.from, self.to)),
            None => Err(Trouble::Pattern("invalid capture index")),
        }
    }
}

/// A search for one pattern in one text.
pub struct Matcher<'m> {
    text: &'m [u8],
    pattern: &'m [u8],
    captures: Vec<Capture>,
    depth: usize,
    steps: u32,
    /// Counts steps; its error ends the search.
    charge: &'m mut dyn FnMut(u32) -> Result<(), Raise>,
}

type Place = Result<Option<usize>, Trouble>;

impl<'m> Matcher<'m> {
    pub fn new(
        text: &'m [u8],
        pattern: &'m [u8],
        charge: &'m mut dyn FnMut(u32) -> Result<(), Raise>,
    ) -> Matcher<'m> {
        // Lua 5.1 reads patterns up to the first zero.
        let pattern =
            memchr::memchr(0, pattern).and_then(|end| pattern.get(..end)).unwrap_or(pattern);
        let steps = u32::try_from(pattern.len() / 64).unwrap_or(u32::MAX);
        Matcher { text, pattern, captures: Vec::new(), depth: 0, steps, charge }
    }

    /// The first match from a place on, or only right there.
    pub fn find(&mut self, mut from: usize, is_anchored: bool) -> Result<Option<Found>, Trouble> {
        let first = usize::from(is_anchored && self.pattern.first() == Some(&b'^'));
        loop {
            self.captures.clear();
            if let Some(to) = self.run(from, first)? {
                (self.charge)(self.steps).map_err(Trouble::Raise)?;
                self.steps = 0;
                let captures = std::mem::take(&mut self.captures);
                return Ok(Some(Found { from, to, captures }));
            }
            from += 1;
            if is_anchored && first == 1 || from > self.text.len() {
                (self.charge)(self.steps).map_err(Trouble::Raise)?;
                self.steps = 0;
                return Ok(None);
            }
        }
    }

    /// Counts work in which so many bytes are looked at. A set or a capture can be as long as any string.
    #[inline]
    fn step(&mut self, bytes: usize) -> Result<(), Trouble> {
        self.steps = self.steps.saturating_add(u32::try_from(bytes).unwrap_or(u32::MAX));
        if self.steps >= STEPS_PER_LOOK {
            (self.charge)(std::mem::take(&mut self.steps)).map_err(Trouble::Raise)?;
        }
        Ok(())
    }

    fn at(&self, place: usize) -> Option<u8> {
        self.pattern.get(place).copied()
    }

    /// Matches the rest of the pattern from `p` on with the text from `s` on; gives the match's end.
    fn run(&mut self, s: usize, p: usize) -> Place {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(Trouble::Pattern("pattern too complex"));
        }
        let end = self.follow(s, p);
        self.depth -= 1;
        end
    }

    fn follow(&mut self, mut s: usize, mut p: usize) -> Place {
        loop {
            self.step(1)?;
            let Some(first) = self.at(p) else { return Ok(Some(s)) };
            match (first, self.at(p + 1)) {
                (b'(', Some(b')')) => return self.open(Capture::Position(s), s, p + 2),
                (b'(', _) => return self.open(Capture::Open(s), s, p + 1),
                (b')', _) => return self.close(s, p + 1),
                (b'$', None) => return Ok((s == self.text.len()).then_some(s)),
                (b'%', Some(b'b')) => match self.balanced(s, p + 2)? {
                    Some(end) => (s, p) = (end, p + 4),
                    None => return Ok(None),
                },
                (b'%', Some(b'f')) => match self.frontier(s, p + 2)? {
                    Some(end) => p = end,
                    None => return Ok(None),
                },
                (b'%', Some(digit @ b'0'..=b'9')) => match self.again(s, digit)? {
                    Some(end) => (s, p) = (end, p + 2),
                    None => return Ok(None),
                },
                _ => {
                    let end = self.class_end(p)?;
                    match self.at(end) {
                        Some(b'?') => {
                            if self.single(s, p, end)
                                && let Some(found) = self.run(s + 1, end + 1)?
                            {
                                return Ok(Some(found));
                            }
                            p = end + 1;
                        }
                        Some(b'*') => return self.longest(s, p, end),
                        Some(b'+') if self.single(s, p, end) => return self.longest(s + 1, p, end),
                        Some(b'+') => return Ok(None),
                        Some(b'-') => return self.shortest(s, p, end),
                        _ if self.single(s, p, end) => (s, p) = (s + 1, end),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    fn open(&mut self, capture: Capture, s: usize, p: usize) -> Place {
        if self.captures.len() >= CAPTURES_MAX {
            return Err(Trouble::Pattern("too many captures"));
        }
        self.captures.push(capture);
        let end = self.run(s, p)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, s: usize, p: usize) -> Place {
        let open = self.captures.iter().rposition(|capture| matches!(capture, Capture::Open(_)));
        let Some((at, from)) = open.and_then(|at| match self.captures.get(at) {
            Some(&Capture::Open(from)) => Some((at, from)),
            _ => None,
        }) else {
            return Err(Trouble::Pattern("invalid pattern capture"));
        };
        self.set_capture(at, Capture::Text(from, s));
        let end = self.run(s, p)?;
        if end.is_none() {
            self.set_capture(at, Capture::Open(from));
        }
        Ok(end)
    }

    fn set_capture(&mut self, at: usize, capture: Capture) {
        if let Some(place) = self.captures.get_mut(at) {
            *place = capture;
        }
    }

    /// `%1`: what a capture before has caught, once more.
    fn again(&mut self, s: usize, digit: u8) -> Place {
        let capture = usize::from(digit).checked_sub(usize::from(b'1'));
        match capture.and_then(|at| self.captures.get(at)) {
            Some(&Capture::Text(from, to)) => {
                self.step(to.saturating_sub(from) / 16)?;
                let caught = self.text.get(from..to).unwrap_or_default();
                let rest = self.text.get(s..).unwrap_or_default();
                Ok(rest.starts_with(caught).then_some(s + caught.len()))
            }
            // A place has no bytes that could come again.
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err(Trouble::Pattern("invalid capture index")),
        }
    }

    /// `%bxy`: from an `x` to the `y` that closes it.
    fn balanced(&mut self, s: usize, p: usize) -> Place {
        let (Some(open), Some(close)) = (self.at(p), self.at(p + 1)) else {
            return Err(Trouble::Pattern("unbalanced pattern"));
        };
        if self.text.get(s) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for (at, &byte) in self.text.iter().enumerate().skip(s + 1) {
            self.step(1)?;
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(at + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// `%f[set]`: between a byte outside of the set and one within. Gives the place after it in the pattern.
    fn frontier(&mut self, s: usize, p: usize) -> Place {
        if self.at(p) != Some(b'[') {
            return Err(Trouble::Pattern("missing '[' after '%f' in pattern"));
        }
        let end = self.class_end(p)?;
        let before = s.checked_sub(1).and_then(|at| self.text.get(at)).copied().unwrap_or_default();
        let after = self.text.get(s).copied().unwrap_or_default();
        let is_there = !self.in_set(before, p, end) && self.in_set(after, p, end);
        Ok(is_there.then_some(end))
    }

    /// As many as possible, then the rest.
    fn longest(&mut self, s: usize, p: usize, end: usize) -> Place {
        let mut count = 0;
        while self.single(s + count, p, end) {
            self.step(end - p)?;
            count += 1;
        }
        loop {
            if let Some(found) = self.run(s + count, end + 1)? {
                return Ok(Some(found));
            }
            match count.checked_sub(1) {
                Some(fewer) => count = fewer,
                None => return Ok(None),
            }
        }
    }

    /// As few as possible, then the rest.
    fn shortest(&mut self, mut s: usize, p: usize, end: usize) -> Place {
        loop {
            if let Some(found) = self.run(s, end + 1)? {
                return Ok(Some(found));
            }
            if !self.single(s, p, end) {
                return Ok(None);
            }
            self.step(end - p)?;
            s += 1;
        }
    }

    /// Where the description of one byte ends.
    fn class_end(&mut self, p: usize) -> Result<usize, Trouble> {
        match self.at(p) {
            Some(b'%') if self.at(p + 1).is_none() => {
                Err(Trouble::Pattern("malformed pattern (ends with '%')"))
            }
            Some(b'%') => Ok(p + 2),
            Some(b'[') => {
                let mut at = p + 1;
                if self.at(at) == Some(b'^') {
                    at += 1;
                }
                // The first byte of a set is never its end.
                loop {
                    self.step(1)?;
                    match self.at(at) {
                        None => return Err(Trouble::Pattern("malformed pattern (missing ']')")),
                        Some(b'%') if self.at(at + 1).is_some() => at += 2,
                        Some(_) => at += 1,
                    }
                    if self.at(at) == Some(b']') {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(p + 1),
        }
    }

    /// Whether the byte at `s` is as described from `p` to `end`.
    #[inline]
    fn single(&self, s: usize, p: usize, end: usize) -> bool {
        let Some(&byte) = self.text.get(s) else { return false };
        match self.at(p) {
            Some(b'.') => true,
            Some(b'%') => is_in_class(byte, self.at(p + 1).unwrap_or_default()),
            Some(b'[') => self.in_set(byte, p, end),
            other => other == Some(byte),
        }
    }

    /// Whether a set, from its bracket at `p` on, has the byte.
    fn in_set(&self, byte: u8, p: usize, end: usize) -> bool {
        let last = end - 1;
        let mut at = p + 1;
        let is_negated = self.at(at) == Some(b'^');
        if is_negated {
            at += 1;
        }
        while at < last {
            let first = self.at(at).unwrap_or_default();
            let found = if first == b'%' {
                at += 2;
                is_in_class(byte, self.at(at - 1).unwrap_or_default())
            } else if self.at(at + 1) == Some(b'-') && at + 2 < last {
                at += 3;
                (first..=self.at(at - 1).unwrap_or_default()).contains(&byte)
            } else {
                at += 1;
                first == byte
            };
            if found {
                return !is_negated;
            }
        }
        is_negated
    }
}

/// `%a`, `%d` and so on; in upper case all other bytes.
fn is_in_class(byte: u8, class: u8) -> bool {
    let found = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => crate::lua::number::is_space(byte),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    found != class.is_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(text: &str, pattern: &str) -> Option<Found> {
        let mut free = |_| Ok(());
        Matcher::new(text.as_bytes(), pattern.as_bytes(), &mut free)
            .find(0, true)
            .expect("a good pattern")
    }

    #[test]
    fn finds_what_lua_finds() {
        for (text, pattern, expected) in [
            ("hello", "l+", Some((2, 4))),
            ("hello", "^l", None),
            ("key = value", "%s*=%s*", Some((3, 6))),
            ("f(a(b)c)d", "%b()", Some((1, 8))),
            ("THE (quick) fox", "%f[%a]%a+%f[%A]", Some((0, 3))),
            ("aXb", "%u", Some((1, 2))),
            ("a]b", "[]]", Some((1, 2))),
            ("a-b", "[a%-]+", Some((0, 2))),
            ("", ".-", Some((0, 0))),
            ("abc", "b$", None),
            ("abab", "(ab)%1", Some((0, 4))),
        ] {
            let found = find(text, pattern).map(|found| (found.from, found.to));
            assert_eq!(found, expected, "{pattern} in {text}");
        }
    }
}
