//! Validates JSON and turns it into canonical text, in one pass and without a tree. Input that is canonical already is not
//! copied. A repeated member name keeps its first place and its last value.

use std::borrow::Cow;
use std::collections::HashMap;

use smallvec::SmallVec;

use crate::scan::{self, Entries, part};
use crate::{DEPTH_MAX, Error, Node, Number};

const END_IN_VALUE: &str = "EOF while parsing a value";
const END_IN_STRING: &str = "EOF while parsing a string";
const END_IN_OBJECT: &str = "EOF while parsing an object";
const BAD_NUMBER: &str = "invalid number";
const BAD_ESCAPE: &str = "invalid escape";
const LONE_SURROGATE: &str = "lone leading surrogate in hex escape";

/// A valid value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parsed<'a> {
    /// Its canonical text.
    pub text: Cow<'a, [u8]>,
    /// How deeply its arrays and objects nest; 0 for a scalar.
    pub depth: usize,
}

impl Parsed<'_> {
    /// The value, to read.
    pub fn node(&self) -> Node<'_> {
        Node::of(&self.text)
    }
}

/// Parses one value.
///
/// # Errors
/// The input is not JSON, or nests deeper than [`DEPTH_MAX`].
pub fn parse(input: &[u8]) -> Result<Parsed<'_>, Error> {
    Parser::run(input, DEPTH_MAX, false)
}

/// Like [`parse`], but ignores what follows the value. A Redis primary accepts such text and sends it to its replicas.
///
/// # Errors
/// As [`parse`].
pub fn parse_prefix(input: &[u8]) -> Result<Parsed<'_>, Error> {
    Parser::run(input, DEPTH_MAX + 1, true)
}

/// Like [`parse`], for a document that another server has stored. Valkey allows one more level.
///
/// # Errors
/// As [`parse`].
pub fn parse_saved(input: &[u8]) -> Result<Parsed<'_>, Error> {
    Parser::run(input, DEPTH_MAX + 1, false)
}

/// What is wrong, and the position of the byte at which that shows. It is small, so that results are returned in registers.
struct Fault(Box<(&'static str, usize)>);

struct Parser<'a> {
    input: &'a [u8],
    at: usize,
    /// The canonical text so far is `out`, followed by `input[copied..at]`.
    out: Vec<u8>,
    copied: usize,
    depth_max: usize,
    deepest: usize,
    /// Fingerprints of the member names of the open objects.
    names: SmallVec<[u64; 64]>,
}

impl<'a> Parser<'a> {
    fn run(input: &'a [u8], depth_max: usize, allows_rest: bool) -> Result<Parsed<'a>, Error> {
        if !input.is_ascii() && std::str::from_utf8(input).is_err() {
            return Err(Error::Encoding);
        }
        let (out, names) = (Vec::new(), SmallVec::new());
        let mut parser = Parser { input, at: 0, out, copied: 0, depth_max, deepest: 0, names };
        let outcome = parser.value(0).and_then(|()| match parser.token() {
            Some(_) if !allows_rest => parser.fail("trailing characters"),
            _ => Ok(()),
        });
        if let Err(Fault(fault)) = outcome {
            let (reason, at) = *fault;
            let seen = part(input, 0, input.len().min(at + 1));
            let column = seen.len() - memchr::memrchr(b'\n', seen).map_or(0, |at| at + 1);
            let line = 1 + memchr::memchr_iter(b'\n', seen).count();
            return Err(Error::Syntax { reason, line, column });
        }
        let text = if parser.out.is_empty() {
            Cow::Borrowed(part(input, parser.copied, parser.at))
        } else {
            parser.cut(parser.at);
            Cow::Owned(parser.out)
        };
        Ok(Parsed { text, depth: parser.deepest })
    }

    #[cold]
    fn fail<T>(&self, reason: &'static str) -> Result<T, Fault> {
        Err(Fault(Box::new((reason, self.at))))
    }

    /// Leaves the input from `from` to the present position out of the canonical text.
    fn cut(&mut self, from: usize) {
        if self.out.capacity() == 0 {
            self.out.reserve(self.input.len());
        }
        self.out.extend_from_slice(part(self.input, self.copied, from));
        self.copied = self.at;
    }

    #[inline]
    fn peek(&self) -> Option<u8> {
        self.input.get(self.at).copied()
    }

    /// Skips white space, and peeks at the next byte.
    #[inline]
    fn token(&mut self) -> Option<u8> {
        let byte = self.peek()?;
        if byte > b' ' { Some(byte) } else { self.token_after_space() }
    }

    fn token_after_space(&mut self) -> Option<u8> {
        let from = self.at;
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        self.cut(from);
        self.peek()
    }

    #[inline]
    fn value(&mut self, depth: usize) -> Result<(), Fault> {
        match self.token() {
            Some(b'"') => self.string(),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b'{' | b'[') if depth == self.depth_max => self.fail("recursion limit exceeded"),
            Some(b'{') => self.object(depth + 1),
            Some(b'[') => self.array(depth + 1),
            Some(b't') => self.word(b"true"),
            Some(b'f') => self.word(b"false"),
            Some(b'n') => self.word(b"null"),
            Some(_) => self.fail("expected value"),
            None => self.fail(END_IN_VALUE),
        }
    }

    fn word(&mut self, word: &[u8]) -> Result<(), Fault> {
        for wanted in word {
            match self.peek() {
                Some(byte) if byte == *wanted => self.at += 1,
                Some(_) => return self.fail("expected ident"),
                None => return self.fail(END_IN_VALUE),
            }
        }
        Ok(())
    }

    /// Steps to the next entry of an array or object. Returns false behind the closing bracket.
    #[inline]
    fn has_entry(&mut self, close: u8, is_first: bool) -> Result<bool, Fault> {
        match self.token() {
            Some(byte) if byte == close => {
                self.at += 1;
                Ok(false)
            }
            Some(_) if is_first => Ok(true),
            Some(b',') => {
                self.at += 1;
                match self.token() {
                    Some(byte) if byte == close => self.fail("trailing comma"),
                    Some(_) => Ok(true),
                    None => self.fail(END_IN_VALUE),
                }
            }
            Some(_) if close == b']' => self.fail("expected `,` or `]`"),
            Some(_) => self.fail("expected `,` or `}`"),
            None if close == b']' => self.fail("EOF while parsing a list"),
            None => self.fail(END_IN_OBJECT),
        }
    }

    fn array(&mut self, depth: usize) -> Result<(), Fault> {
        self.deepest = self.deepest.max(depth);
        self.at += 1;
        let mut is_first = true;
        while self.has_entry(b']', std::mem::take(&mut is_first))? {
            self.value(depth)?;
        }
        Ok(())
    }

    fn object(&mut self, depth: usize) -> Result<(), Fault> {
        self.deepest = self.deepest.max(depth);
        let (start, first_name) = (self.written(), self.names.len());
        self.at += 1;
        while self.has_entry(b'}', self.names.len() == first_name)? {
            self.name()?;
            match self.token() {
                Some(b':') => self.at += 1,
                Some(_) => return self.fail("expected `:`"),
                None => return self.fail(END_IN_OBJECT),
            }
            self.value(depth)?;
        }
        if self.names.get_mut(first_name..).is_some_and(has_repeats) {
            self.drop_repeated_names(start);
        }
        self.names.truncate(first_name);
        Ok(())
    }

    /// The length of the canonical text so far.
    #[inline]
    fn written(&self) -> usize {
        self.out.len() + self.at - self.copied
    }

    #[inline]
    fn name(&mut self) -> Result<(), Fault> {
        if self.peek() != Some(b'"') {
            return self.fail("key must be a string");
        }
        let (start, written) = (self.at, self.written());
        self.string()?;
        let name = if self.copied <= start {
            part(self.input, start, self.at)
        } else {
            self.cut(self.at);
            part(&self.out, written, self.out.len())
        };
        self.names.push(fingerprint(name));
        Ok(())
    }

    /// Rewrites the object that ends here. Equal fingerprints only lead here; the names themselves decide.
    #[cold]
    fn drop_repeated_names(&mut self, start: usize) {
        self.cut(self.at);
        let object = self.out.split_off(start);
        let mut last: HashMap<&[u8], &[u8]> =
            Entries::of(&object).map(|entry| (entry.name, entry.whole)).collect();
        self.out.push(b'{');
        for member in Entries::of(&object).filter_map(|entry| last.remove(entry.name)) {
            scan::join(&mut self.out, start + 1, member);
        }
        self.out.push(b'}');
    }

    #[inline]
    fn string(&mut self) -> Result<(), Fault> {
        self.at += 1;
        loop {
            self.at = scan::next_special(self.input, self.at);
            match self.peek() {
                Some(b'"') => {
                    self.at += 1;
                    return Ok(());
                }
                Some(b'\\') => self.escape()?,
                Some(_) => {
                    return self
                        .fail("control character (\\u0000-\\u001F) found while parsing a string");
                }
                None => return self.fail(END_IN_STRING),
            }
        }
    }

    fn escape(&mut self) -> Result<(), Fault> {
        let start = self.at;
        self.at += 1;
        let Some(letter) = self.peek() else { return self.fail(END_IN_STRING) };
        let character = match letter {
            b'u' => self.code_point()?,
            b'/' => '/',
            _ if scan::unescaped(letter).is_some() => {
                self.at += 1;
                return Ok(());
            }
            _ => return self.fail(BAD_ESCAPE),
        };
        self.at += 1;
        self.cut(start);
        character.encode_utf8(&mut [0; 4]).bytes().for_each(|it| scan::escape(&mut self.out, it));
        Ok(())
    }

    /// Reads one `\u` escape or a surrogate pair, from the `u` to the last digit.
    fn code_point(&mut self) -> Result<char, Fault> {
        let mut code = self.code_unit()?;
        if (0xd800..0xdc00).contains(&code) {
            for wanted in *b"\\u" {
                self.at += 1;
                match self.peek() {
                    Some(byte) if byte == wanted => {}
                    Some(_) => return self.fail("unexpected end of hex escape"),
                    None => return self.fail(END_IN_STRING),
                }
            }
            let low @ 0xdc00..0xe000 = self.code_unit()? else { return self.fail(LONE_SURROGATE) };
            code = 0x1_0000 + ((code - 0xd800) << 10) + (low - 0xdc00);
        }
        char::from_u32(code).map_or_else(|| self.fail(LONE_SURROGATE), Ok)
    }

    fn code_unit(&mut self) -> Result<u32, Fault> {
        let digits = self.input.get(self.at + 1..self.at + 5);
        self.at += 4;
        let Some(digits) = digits else { return self.fail(END_IN_STRING) };
        scan::hex_value(digits).map_or_else(|| self.fail(BAD_ESCAPE), Ok)
    }

    /// Reads at least one digit.
    #[inline]
    fn digits(&mut self) -> Result<&'a [u8], Fault> {
        let start = self.at;
        while self.peek().is_some_and(|byte| byte.is_ascii_digit()) {
            self.at += 1;
        }
        if self.at == start {
            return self.fail(if self.peek().is_some() { BAD_NUMBER } else { END_IN_VALUE });
        }
        Ok(part(self.input, start, self.at))
    }

    fn number(&mut self) -> Result<(), Fault> {
        let start = self.at;
        let is_negative = self.peek() == Some(b'-');
        self.at += usize::from(is_negative);
        let whole = self.digits()?;
        if let [b'0', _, ..] = whole {
            self.at -= whole.len() - 1;
            return self.fail(BAD_NUMBER);
        }
        let mut is_canonical = whole.len() <= 18 && !(is_negative && whole == b"0");
        if self.peek() == Some(b'.') {
            self.at += 1;
            let fraction = self.digits()?;
            // A double preserves 15 digits, so such a number is its own shortest form, unless that has an exponent.
            is_canonical = whole.len() + fraction.len() <= 15
                && (fraction.len() == 1 || !fraction.ends_with(b"0"))
                && !fraction.starts_with(b"00000");
        }
        if matches!(self.peek(), Some(b'e' | b'E')) {
            self.at += 1;
            self.at += usize::from(matches!(self.peek(), Some(b'+' | b'-')));
            self.digits()?;
            is_canonical = false;
        }
        if !is_canonical {
            let Some(number) = Number::read(part(self.input, start, self.at)) else {
                self.at -= 1;
                return self.fail("number out of range");
            };
            self.cut(start);
            number.write(&mut self.out);
        }
        Ok(())
    }
}

#[inline]
fn fingerprint(name: &[u8]) -> u64 {
    let mix =
        |sum: u64, word: u64| (sum ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    let (words, rest) = name.as_chunks();
    let last = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    mix(words.iter().fold(0, |sum, word| mix(sum, u64::from_le_bytes(*word))), last)
}

fn has_repeats(mut names: &mut [u64]) -> bool {
    const PAIRWISE_MAX: usize = 24;
    if names.len() > PAIRWISE_MAX {
        names.sort_unstable();
        return !names.is_sorted_by(|left, right| left < right);
    }
    while let [first, rest @ ..] = names {
        if rest.contains(first) {
            return true;
        }
        names = rest;
    }
    false
}
