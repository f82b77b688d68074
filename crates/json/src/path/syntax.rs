//! Parses JSONPath into steps. Its limits also bound the recursion of a search.

use smallvec::{SmallVec, smallvec};

use super::{Comparison, Filter, Name, Path, Pattern, Step, Term, Test};
use crate::{Error, Number, scan};

const BYTES_MAX: usize = 128 << 10;
/// Steps in all, including those within filters.
const STEPS_MAX: usize = 256;
/// Filters and parentheses within each other.
const NESTING_MAX: usize = 16;
const PATTERNS_MAX: usize = 64;

const MEMBER: &str = "<string>, '*'";
const SELECTOR: &str = "'<string>[,<string>,...]', '<number>', ['start:end:steps'], '*'";
const NEXT_STEP: &str = "EOI, '..'";
const TERM: &str = "decimal, from_current, from_root, boolean_true, boolean_false, null";

/// Parses a path that begins with `$`.
pub(super) fn parse(text: &[u8]) -> Result<Vec<Step>, Error> {
    debug_assert!(!Path::is_legacy_text(text), "the path is normalized");
    if text.len() > BYTES_MAX {
        return Err(beyond(BYTES_MAX, "bytes"));
    }
    std::str::from_utf8(text).map_err(|_| Error::Encoding)?;
    let mut parser = Parser { text, at: 1, steps: 0, nesting: 0, patterns: 0 };
    let steps = parser.steps(Vec::new())?;
    if parser.peek().is_some() { Err(parser.expected(NEXT_STEP)) } else { Ok(steps) }
}

fn beyond(limit: usize, what: &str) -> Error {
    Error::Path(format!("ERR a path may have at most {limit} {what}"))
}

fn is_in_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"_-$:/#+~%^`".contains(&byte)
}

fn name_of(bytes: &[u8]) -> Name {
    let mut name = Vec::with_capacity(bytes.len() + 2);
    scan::quote(&mut name, bytes);
    Name::from_vec(name)
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    steps: usize,
    nesting: usize,
    patterns: usize,
}

impl<'a> Parser<'a> {
    fn rest(&self) -> &'a [u8] {
        scan::part(self.text, self.at, self.text.len())
    }

    /// Skips spaces, and peeks at the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.take_while(|byte| byte == b' ');
        self.rest().first().copied()
    }

    fn eat(&mut self, token: &str) -> bool {
        let is_next = self.peek().is_some() && self.rest().starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn take_while(&mut self, test: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = self.at;
        self.at += self.rest().iter().take_while(|byte| test(**byte)).count();
        scan::part(self.text, start, self.at)
    }

    #[cold]
    fn expected(&self, what: &str) -> Error {
        let before = String::from_utf8_lossy(scan::part(self.text, 0, self.at));
        let place = match self.rest() {
            [] => format!("{before} <<<<----"),
            rest => format!("{before} ---->>>> {}", String::from_utf8_lossy(rest)),
        };
        Error::Path(format!(
            "Error occurred on position {}, \"{place}\", expected one of the following: {what}.",
            self.at
        ))
    }

    fn steps(&mut self, mut steps: Vec<Step>) -> Result<Vec<Step>, Error> {
        loop {
            let has_dot = self.eat(".");
            if has_dot && self.rest().starts_with(b".") {
                self.at += 1;
                steps.push(Step::Descend);
            }
            steps.push(match self.peek() {
                Some(b'[') => self.bracket()?,
                _ if !has_dot => return Ok(steps),
                _ if self.eat("*") => Step::Children,
                _ => self.plain_name().ok_or_else(|| self.expected(MEMBER))?,
            });
            self.steps += 1;
            if self.steps > STEPS_MAX {
                return Err(beyond(STEPS_MAX, "steps"));
            }
        }
    }

    fn plain_name(&mut self) -> Option<Step> {
        let bytes = self.take_while(is_in_name);
        // None of these bytes needs an escape.
        let mut name: Name = smallvec![b'"'];
        name.extend_from_slice(bytes);
        name.push(b'"');
        (!bytes.is_empty()).then(|| Step::Names(SmallVec::from_buf([name])))
    }

    fn bracket(&mut self) -> Result<Step, Error> {
        let open = self.at;
        self.at += 1;
        let step = match self.peek() {
            _ if self.eat("*") => Step::Children,
            _ if self.eat("?") => Step::Filter(self.filter()?),
            Some(b'"' | b'\'') => {
                let mut names = SmallVec::new();
                while names.is_empty() || self.eat(",") {
                    names.push(name_of(&self.string().ok_or_else(|| self.expected(SELECTOR))?));
                }
                Step::Names(names)
            }
            _ => self.indices()?,
        };
        if !self.eat("]") {
            self.at = open;
            return Err(self.expected(NEXT_STEP));
        }
        Ok(step)
    }

    /// A string in either kind of quotes, in which a backslash escapes a quote or a backslash.
    fn string(&mut self) -> Option<Vec<u8>> {
        let quote = self.peek().filter(|byte| matches!(byte, b'"' | b'\''))?;
        let (mut bytes, mut rest) = (Vec::new(), self.rest().iter().skip(1));
        loop {
            match *rest.next()? {
                b'\\' => bytes.push(*rest.next().filter(|it| b"\"'\\".contains(it))?),
                byte if byte == quote => break,
                byte => bytes.push(byte),
            }
        }
        self.at = self.text.len() - rest.len();
        Some(bytes)
    }

    fn integer(&mut self) -> Option<i64> {
        self.peek()?;
        let start = self.at;
        self.eat("-");
        let has_leading_zero = matches!(self.take_while(|it| it.is_ascii_digit()), [b'0', _, ..]);
        let text = std::str::from_utf8(scan::part(self.text, start, self.at)).ok();
        let value = text.and_then(|text| text.parse().ok()).filter(|_| !has_leading_zero);
        if value.is_none() {
            self.at = start;
        }
        value
    }

    fn indices(&mut self) -> Result<Step, Error> {
        let first = self.integer();
        if self.eat(":") {
            let end = self.integer().unwrap_or(i64::MAX);
            let (has_step, at) = (self.eat(":"), self.at);
            let step = if has_step { self.integer().unwrap_or(1) } else { 1 };
            let Ok(step @ 1..) = usize::try_from(step) else {
                self.at = at;
                return Err(self.expected("pos_number"));
            };
            return Ok(Step::Slice { start: first.unwrap_or(0), end, step });
        }
        let mut indices: SmallVec<_> = smallvec![first.ok_or_else(|| self.expected(SELECTOR))?];
        while self.eat(",") {
            indices.push(self.integer().ok_or_else(|| self.expected("'<number>'"))?);
        }
        Ok(Step::Indices(indices))
    }

    fn filter(&mut self) -> Result<Filter, Error> {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(beyond(NESTING_MAX, "levels of filters and parentheses"));
        }
        let mut alternatives = Vec::new();
        while alternatives.is_empty() || self.eat("||") {
            let mut tests = vec![self.test()?];
            while self.eat("&&") {
                tests.push(self.test()?);
            }
            alternatives.push(tests);
        }
        self.nesting -= 1;
        Ok(Filter(alternatives))
    }

    fn test(&mut self) -> Result<Test, Error> {
        const OPERATORS: [(&str, Comparison); 7] = [
            ("==", Comparison::Equal),
            ("!=", Comparison::Unequal),
            ("<=", Comparison::AtMost),
            (">=", Comparison::AtLeast),
            ("<", Comparison::Less),
            (">", Comparison::Greater),
            ("=~", Comparison::Matches),
        ];
        if self.eat("(") {
            let group = Test::Group(self.filter()?);
            return if self.eat(")") { Ok(group) } else { Err(self.expected("and, or")) };
        }
        let left = self.term("single_filter")?;
        let Some((_, comparison)) = OPERATORS.into_iter().find(|(token, _)| self.eat(token)) else {
            return Ok(Test::Exists(left));
        };
        match self.term(TERM)? {
            Term::Literal(text) if comparison == Comparison::Matches && text.starts_with(b"\"") => {
                self.patterns += 1;
                if self.patterns > PATTERNS_MAX {
                    return Err(beyond(PATTERNS_MAX, "regular expressions"));
                }
                Ok(Test::Matches(left, Pattern::new(&scan::unquote(&text))))
            }
            right => Ok(Test::Compare(left, comparison, right)),
        }
    }

    fn term(&mut self, expected: &str) -> Result<Term, Error> {
        if self.eat("@") {
            let first = self.plain_name();
            return self.steps(first.into_iter().collect()).map(Term::Current);
        }
        if self.eat("$") {
            return self.steps(Vec::new()).map(Term::Root);
        }
        if let Some(word) = ["true", "false", "null"].into_iter().find(|word| self.eat(word)) {
            return Ok(Term::Literal(word.into()));
        }
        let mut text = Vec::new();
        match self.string() {
            Some(bytes) => scan::quote(&mut text, &bytes),
            None => self.decimal().ok_or_else(|| self.expected(expected))?.write(&mut text),
        }
        Ok(Term::Literal(text))
    }

    fn decimal(&mut self) -> Option<Number> {
        let start = self.at;
        self.at += usize::from(self.rest().starts_with(b"-"));
        self.take_while(|byte| byte.is_ascii_digit());
        if let [b'.', b'0'..=b'9', ..] = self.rest() {
            self.at += 1;
            self.take_while(|byte| byte.is_ascii_digit());
        }
        let number = Number::read(scan::part(self.text, start, self.at));
        if number.is_none() {
            self.at = start;
        }
        number
    }
}
