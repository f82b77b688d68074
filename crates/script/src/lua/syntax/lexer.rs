//! Splits source text into tokens, by section 2.1 of the Lua 5.1 reference manual. It knows no grammar.

use super::error::CompileError;
use super::tree::{Symbol, Symbols};
use crate::lua::number;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Token {
    Name(Symbol),
    Number(f64),
    Str(Symbol),
    /// A keyword, an operator or a punctuation mark.
    Fixed(&'static str),
    /// A byte that begins no token.
    Stray(u8),
    End,
}

/// A token and the source text that it was made from.
#[derive(Clone, Copy, Debug)]
pub struct Lexeme<'s> {
    pub token: Token,
    text: &'s [u8],
}

const KEYWORDS: [&str; 21] = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local",
    "nil", "not", "or", "repeat", "return", "then", "true", "until", "while",
];

/// A mark comes before the shorter marks that it begins with.
const MARKS: [&str; 26] = [
    "(", ")", ",", "...", "..", ".", "==", "=", "[", "]", "{", "}", "~=", "<=", "<", ">=", ">",
    "+", "-", "*", "/", "%", "^", "#", ";", ":",
];

const END: &[u8] = b"<eof>";

pub struct Lexer<'s> {
    rest: &'s [u8],
    /// The line on which the latest token ends.
    pub line: u32,
    pub symbols: Symbols,
}

impl<'s> Lexer<'s> {
    pub fn new(source: &'s [u8]) -> Lexer<'s> {
        Lexer { rest: source, line: 1, symbols: Symbols::default() }
    }

    pub fn next(&mut self) -> Result<Lexeme<'s>, CompileError> {
        self.skip_blanks()?;
        let start = self.rest;
        let token = match *start {
            [] => Token::End,
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => self.number()?,
            [first, ..] if is_word_byte(first) => self.word(),
            [quote @ (b'"' | b'\''), ..] => self.quoted_string(quote)?,
            [b'[', b'[' | b'=', ..] => self.long_string()?,
            [first, ..] => self.mark(first),
        };
        Ok(Lexeme { token, text: self.since(start) })
    }

    /// An error that quotes a token. A string is shown with its delimiters, but with its escapes decoded.
    pub fn error_near(&self, message: &str, lexeme: Lexeme<'_>) -> CompileError {
        let quoted = match lexeme.token {
            Token::Stray(0) => return CompileError::invalid(self.line, message),
            Token::Stray(byte) if byte.is_ascii_control() => format!("char({byte})").into_bytes(),
            Token::End => END.to_vec(),
            Token::Str(symbol) => {
                let width = long_bracket(lexeme.text).unwrap_or(1);
                let (open, _) = lexeme.text.split_at(width);
                let (_, close) = lexeme.text.split_at(lexeme.text.len() - width);
                [open, &self.symbols[symbol], close].concat()
            }
            _ => lexeme.text.to_vec(),
        };
        CompileError::near(self.line, message, &quoted)
    }

    /// The text that was consumed since `start` was the rest.
    fn since(&self, start: &'s [u8]) -> &'s [u8] {
        start.split_at(start.len() - self.rest.len()).0
    }

    fn take(&mut self, len: usize) -> &'s [u8] {
        let (taken, rest) = self.rest.split_at(len.min(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'s [u8] {
        self.take(self.rest.iter().take_while(|&&byte| accepts(byte)).count())
    }

    /// Consumes a line break if one follows: CR, LF, or both in either order.
    fn take_line_break(&mut self) -> bool {
        match self.rest {
            [b'\r', b'\n', ..] | [b'\n', b'\r', ..] => self.take(2),
            [b'\r' | b'\n', ..] => self.take(1),
            _ => return false,
        };
        self.line = self.line.saturating_add(1);
        true
    }

    /// Skips white space and comments.
    fn skip_blanks(&mut self) -> Result<(), CompileError> {
        loop {
            self.take_while(|byte| number::is_space(byte) && !is_line_break(byte));
            if let Some(comment) = self.rest.strip_prefix(b"--") {
                self.rest = comment;
                match long_bracket(comment) {
                    Some(width) => self.long_text(width, "unfinished long comment", |_| {})?,
                    None => _ = self.take_while(|byte| !is_line_break(byte)),
                }
            } else if !self.take_line_break() {
                return Ok(());
            }
        }
    }

    fn word(&mut self) -> Token {
        let word = self.take_while(is_word_byte);
        match KEYWORDS.iter().find(|keyword| keyword.as_bytes() == word) {
            Some(keyword) => Token::Fixed(keyword),
            None => Token::Name(self.symbols.intern(word)),
        }
    }

    fn mark(&mut self, first: u8) -> Token {
        let mark = MARKS.iter().find(|mark| self.rest.starts_with(mark.as_bytes()));
        self.take(mark.map_or(1, |mark| mark.len()));
        mark.map_or(Token::Stray(first), |mark| Token::Fixed(mark))
    }

    /// Letters that touch a number belong to it, so `3x` is one malformed number and not two tokens.
    fn number(&mut self) -> Result<Token, CompileError> {
        let start = self.rest;
        self.take_while(|byte| byte.is_ascii_digit() || byte == b'.');
        if let [b'e' | b'E', b'+' | b'-', ..] = self.rest {
            self.take(2);
        }
        self.take_while(is_word_byte);
        let text = self.since(start);
        let malformed = || CompileError::near(self.line, "malformed number", text);
        number::parse(text).map(Token::Number).ok_or_else(malformed)
    }

    fn quoted_string(&mut self, quote: u8) -> Result<Token, CompileError> {
        self.take(1);
        let mut value = Vec::new();
        let problem = loop {
            let plain =
                self.take_while(|byte| byte != quote && byte != b'\\' && !is_line_break(byte));
            value.extend_from_slice(plain);
            match *self.take(1) {
                [] => return Err(CompileError::near(self.line, "unfinished string", END)),
                [b'\\'] if self.rest.is_empty() => {}
                [b'\\'] => match self.escape() {
                    Some(byte) => value.push(byte),
                    None => break "escape sequence too large",
                },
                [byte] if byte == quote => return Ok(Token::Str(self.symbols.intern(&value))),
                _ => break "unfinished string",
            }
        };
        value.insert(0, quote);
        Err(CompileError::near(self.line, problem, &value))
    }

    /// The byte that the text after a backslash stands for; `None` for a number above 255.
    fn escape(&mut self) -> Option<u8> {
        if self.take_line_break() {
            return Some(b'\n');
        }
        let digits = self.rest.iter().take(3).take_while(|byte| byte.is_ascii_digit()).count();
        if digits > 0 {
            let append = |value: u8, digit: &u8| value.checked_mul(10)?.checked_add(digit - b'0');
            return self.take(digits).iter().try_fold(0, append);
        }
        self.take(1).first().map(|&letter| match letter {
            b'a' => 0x07,
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 0x0b,
            other => other,
        })
    }

    fn long_string(&mut self) -> Result<Token, CompileError> {
        let Some(width) = long_bracket(self.rest) else {
            let start = self.rest;
            self.take(1);
            self.take_while(|byte| byte == b'=');
            let text = self.since(start);
            return Err(CompileError::near(self.line, "invalid long string delimiter", text));
        };
        let mut value = Vec::new();
        self.long_text(width, "unfinished long string", |piece| value.extend_from_slice(piece))?;
        Ok(Token::Str(self.symbols.intern(&value)))
    }

    /// Consumes long brackets of `width` bytes each, and passes the text between them to `keep`.
    fn long_text(
        &mut self,
        width: usize,
        unfinished: &str,
        mut keep: impl FnMut(&[u8]),
    ) -> Result<(), CompileError> {
        self.take(width);
        self.take_line_break();
        loop {
            keep(self.take_while(|byte| byte != b']' && !is_line_break(byte)));
            if self.take_line_break() {
                keep(b"\n");
                continue;
            }
            let start = self.rest;
            if self.take(1).is_empty() {
                return Err(CompileError::near(self.line, unfinished, END));
            }
            let level = self.take_while(|byte| byte == b'=').len();
            if level + 2 == width && self.rest.starts_with(b"]") {
                self.take(1);
                return Ok(());
            }
            keep(self.since(start));
        }
    }
}

/// The length of the opening long bracket, such as `[==[`, that `text` begins with.
fn long_bracket(text: &[u8]) -> Option<usize> {
    let inner = text.strip_prefix(b"[")?;
    let level = inner.iter().take_while(|&&byte| byte == b'=').count();
    (inner.get(level) == Some(&b'[')).then_some(level + 2)
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn is_line_break(byte: u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values of a source that consists of string literals.
    fn strings(source: &str) -> Result<Vec<String>, String> {
        let mut lexer = Lexer::new(source.as_bytes());
        let mut strings = Vec::new();
        loop {
            match lexer.next().map(|lexeme| lexeme.token) {
                Ok(Token::End) => return Ok(strings),
                Ok(Token::Str(symbol)) => {
                    strings.push(String::from_utf8_lossy(&lexer.symbols[symbol]).into_owned());
                }
                Err(CompileError::Invalid { line, message }) => {
                    return Err(format!("{line}: {}", String::from_utf8_lossy(&message)));
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn reads_strings_of_all_kinds() {
        let source = r#"'a\n\65\'' "b" [==[ x]] ]==] --[[ gone ]] 'z'"#;
        assert_eq!(strings(source).unwrap(), ["a\nA'", "b", " x]] ", "z"]);
        assert_eq!(strings("[[\nfirst\r\nsecond]]").unwrap(), ["first\nsecond"]);
        assert_eq!(strings("[=[]]=] [[a[[b]]").unwrap(), ["]", "a[[b"]);
    }

    #[test]
    fn reports_as_lua() {
        for (source, message) in [
            ("'a", "1: unfinished string near '<eof>'"),
            ("\n'a\n'", "2: unfinished string near ''a'"),
            ("'\\300'", "1: escape sequence too large near '''"),
            ("3.99..4", "1: malformed number near '3.99..4'"),
            ("[==x", "1: invalid long string delimiter near '[=='"),
            ("[[x", "1: unfinished long string near '<eof>'"),
            ("--[[x", "1: unfinished long comment near '<eof>'"),
        ] {
            assert_eq!(strings(source), Err(message.to_owned()), "{source}");
        }
    }
}
