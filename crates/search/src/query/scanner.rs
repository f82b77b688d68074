//! The bytes of a query string: words, quotes, numbers and parameters. It knows no grammar.

use std::ops::Bound;

use larder_base::number::parse_f64;

use crate::error::{Error, shown};
use crate::limits::QUERY_BYTES_MAX;
use crate::text::is_word_byte;

/// A position in a query string.
pub(crate) struct Scanner<'a> {
    text: &'a [u8],
    pub at: usize,
    params: &'a [&'a [u8]],
    /// Bytes of parameters that were filled in. A short query could otherwise repeat a long one many times.
    expanded: usize,
}

impl<'a> Scanner<'a> {
    pub fn new(text: &'a [u8], params: &'a [&'a [u8]]) -> Scanner<'a> {
        Scanner { text, at: 0, params, expanded: 0 }
    }

    pub fn rest(&self) -> &'a [u8] {
        self.text.get(self.at..).unwrap_or_default()
    }

    pub fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    pub fn take_while(&mut self, wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = self.rest();
        let len = rest.iter().take_while(|byte| wanted(**byte)).count();
        self.at += len;
        rest.get(..len).unwrap_or_default()
    }

    /// Skips white space, and the punctuation that only separates words.
    pub fn skip(&mut self) {
        self.take_while(|byte| byte <= b' ' || b",.!?#&/^`+'".contains(&byte));
    }

    pub fn skip_spaces(&mut self) {
        self.take_while(|byte| byte <= b' ');
    }

    /// Takes `token` if it comes right here, in any case.
    pub fn eat_here(&mut self, token: &str) -> bool {
        let next = self.rest().get(..token.len());
        let is_it = next.is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        self.at += if is_it { token.len() } else { 0 };
        is_it
    }

    /// Takes `token` if it comes after white space.
    pub fn eat(&mut self, token: &str) -> bool {
        self.skip_spaces();
        self.eat_here(token)
    }

    pub fn expect(&mut self, token: &str) -> Result<(), Error> {
        if self.eat(token) { Ok(()) } else { Err(self.error()) }
    }

    pub fn error(&self) -> Error {
        let near = match self.rest() {
            [] => "the end".to_owned(),
            rest => shown(rest.get(..24).unwrap_or(rest)),
        };
        Error::new(format!("Syntax error at offset {} near {near}", self.at))
    }

    /// The bytes up to the first unescaped one that is not wanted, with their backslashes.
    pub fn escaped_while(&mut self, wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        let (start, rest) = (self.at, self.rest());
        while let Some(byte) = self.peek().filter(|byte| *byte == b'\\' || wanted(*byte)) {
            self.at = self.text.len().min(self.at + 1 + usize::from(byte == b'\\'));
        }
        rest.get(..self.at - start).unwrap_or_default()
    }

    /// A word without its backslashes. It is empty if none comes here.
    pub fn word(&mut self) -> Vec<u8> {
        unescape(self.escaped_while(is_word_byte))
    }

    /// The length of the number that comes here as one word of a query, such as `-5` or `3.5`. It is 0 if none does.
    pub fn numeral_len(&self) -> usize {
        let rest = self.rest();
        let digits =
            |from: usize| rest.iter().skip(from).take_while(|byte| byte.is_ascii_digit()).count();
        let sign = usize::from(rest.starts_with(b"-"));
        let whole = sign + digits(sign);
        match rest.get(whole) {
            _ if whole == sign => 0,
            Some(b'.') if digits(whole + 1) > 0 => whole + 1 + digits(whole + 1),
            Some(byte) if sign == 0 && (is_word_byte(*byte) || *byte == b'\\') => 0,
            _ => whole,
        }
    }

    /// A word of a query, which may be a number with a sign or a fraction.
    pub fn word_or_numeral(&mut self) -> Vec<u8> {
        let numeral = self.rest().get(..self.numeral_len()).unwrap_or_default();
        self.at += numeral.len();
        if numeral.is_empty() { self.word() } else { numeral.to_vec() }
    }

    /// The bytes up to the closing quote, with their backslashes.
    pub fn quoted(&mut self, quote: u8) -> Result<&'a [u8], Error> {
        let text = self.escaped_while(|byte| byte != quote);
        self.peek().ok_or_else(|| self.error())?;
        self.at += 1;
        Ok(text)
    }

    /// The value of the parameter whose name follows a `$`.
    pub fn parameter(&mut self) -> Result<&'a [u8], Error> {
        let name = self.word();
        let (pairs, _) = self.params.as_chunks::<2>();
        let Some([_, value]) = pairs.iter().find(|[it, _]| *it == name) else {
            return Err(Error::new(format!("No such parameter `{}`", shown(&name))));
        };
        self.expanded += value.len();
        if self.expanded > QUERY_BYTES_MAX {
            return Err(Error::new(format!(
                "ERR The parameters of a query are limited to {QUERY_BYTES_MAX} bytes"
            )));
        }
        Ok(value)
    }

    /// A number or a name as it is written, or the value of a parameter.
    pub fn operand(&mut self) -> Result<&'a [u8], Error> {
        if self.eat("$") {
            return self.parameter();
        }
        match self.take_while(|byte| is_word_byte(byte) || b"+-.".contains(&byte)) {
            [] => Err(self.error()),
            text => Ok(text),
        }
    }

    /// One end of a numeric range.
    pub fn bound(&mut self) -> Result<Bound<f64>, Error> {
        let is_open = self.eat("(");
        let is_negated = self.eat("-$");
        let text =
            if is_negated || self.eat_here("+$") { self.parameter()? } else { self.operand()? };
        let bound = bound(text)?.map(|number| if is_negated { -number } else { number });
        Ok(match bound {
            Bound::Included(number) if is_open => Bound::Excluded(number),
            other => other,
        })
    }

    pub fn number(&mut self) -> Result<f64, Error> {
        match self.bound()? {
            Bound::Included(number) => Ok(number),
            _ => Err(self.error()),
        }
    }
}

/// A number, which a `(` before it excludes from its range.
pub(crate) fn bound(text: &[u8]) -> Result<Bound<f64>, Error> {
    let (digits, is_open) = text.strip_prefix(b"(").map_or((text, false), |digits| (digits, true));
    match parse_f64(digits).filter(|number| !number.is_nan()) {
        Some(number) if is_open => Ok(Bound::Excluded(number)),
        Some(number) => Ok(Bound::Included(number)),
        None => Err(Error::new(format!("Syntax error: `{}` is not a number", shown(text)))),
    }
}

/// Removes the backslashes before punctuation and white space.
pub(crate) fn unescape(text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    let mut bytes = text.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        let is_escaped = |next: &u8| byte == b'\\' && !next.is_ascii_alphanumeric();
        plain.push(bytes.next_if(is_escaped).unwrap_or(byte));
    }
    plain
}
