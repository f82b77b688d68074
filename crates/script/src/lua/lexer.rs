//! Source bytes to tokens. Error texts are those of Lua 5.1.

use std::sync::Arc;

use super::c_string::until_zero;
use super::number;

/// A token. Names and strings carry their bytes.
#[derive(Clone, Debug, PartialEq)]
pub enum Token {
    End,
    Name(Arc<[u8]>),
    Str(Arc<[u8]>),
    Number(f64),
    /// A reserved word, an operator or a mark, as it is written.
    Word(&'static str),
    /// A byte that begins no token.
    Other(u8),
}

/// A text that does not compile: the whole message, with chunk and line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyntaxError(pub Vec<u8>);

const RESERVED: [&str; 21] = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local",
    "nil", "not", "or", "repeat", "return", "then", "true", "until", "while",
];

/// Reads tokens one by one.
pub struct Lexer<'s> {
    rest: &'s [u8],
    /// The chunk's name for messages.
    pub chunk: Arc<[u8]>,
    pub line: u32,
    /// The text of the last name, number or string as far as it was read, for messages.
    text: Vec<u8>,
}

impl<'s> Lexer<'s> {
    pub fn new(source: &'s [u8], chunk: Arc<[u8]>) -> Lexer<'s> {
        Lexer { rest: source, chunk, line: 1, text: Vec::new() }
    }

    fn peek(&self) -> Option<u8> {
        self.rest.first().copied()
    }

    fn skip(&mut self) {
        self.rest = self.rest.get(1..).unwrap_or_default();
    }

    fn take(&mut self) -> Option<u8> {
        let byte = self.peek()?;
        self.skip();
        Some(byte)
    }

    fn take_if(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        if found {
            self.skip();
        }
        found
    }

    /// Moves a byte into the token's text.
    fn keep(&mut self) {
        if let Some(byte) = self.take() {
            self.text.push(byte);
        }
    }

    /// An error at this line.
    pub fn error(&self, message: &str) -> SyntaxError {
        self.error_at(message, None)
    }

    /// An error near a token.
    pub fn error_near(&self, message: &str, token: &Token) -> SyntaxError {
        self.error_at(message, Some(&self.show(token)))
    }

    fn error_at(&self, message: &str, near: Option<&[u8]>) -> SyntaxError {
        let mut text = self.chunk.to_vec();
        text.extend_from_slice(format!(":{}: {message}", self.line).as_bytes());
        if let Some(near) = near {
            text.extend_from_slice(b" near '");
            text.extend_from_slice(near);
            text.push(b'\'');
        }
        SyntaxError(text)
    }

    /// A token as messages show it.
    fn show(&self, token: &Token) -> Vec<u8> {
        match token {
            Token::End => b"<eof>".to_vec(),
            Token::Word(word) => word.as_bytes().to_vec(),
            Token::Other(byte) if byte.is_ascii_control() => format!("char({byte})").into_bytes(),
            Token::Other(byte) => vec![*byte],
            Token::Name(_) | Token::Str(_) | Token::Number(_) => until_zero(&self.text).to_vec(),
        }
    }

    fn unfinished(&self, message: &str) -> SyntaxError {
        self.error_near(message, &Token::End)
    }

    fn in_text(&self, message: &str) -> SyntaxError {
        self.error_near(message, &Token::Number(0.0))
    }

    /// The next token.
    pub fn next(&mut self) -> Result<Token, SyntaxError> {
        self.text.clear();
        loop {
            let Some(byte) = self.peek() else { return Ok(Token::End) };
            match byte {
                b'\n' | b'\r' => self.end_line(),
                byte if number::is_space(byte) => self.skip(),
                b'-' => {
                    self.skip();
                    if !self.take_if(b'-') {
                        return Ok(Token::Word("-"));
                    }
                    self.comment()?;
                }
                b'[' => return self.bracket(),
                b'"' | b'\'' => return self.string(byte),
                b'0'..=b'9' => return self.number(),
                b'.' => return self.dots(),
                byte if byte.is_ascii_alphabetic() || byte == b'_' => return Ok(self.name()),
                byte => return Ok(self.mark(byte)),
            }
        }
    }

    /// A line's end: one or both of its characters, in any order.
    fn end_line(&mut self) {
        let first = self.take();
        if let Some(second @ (b'\n' | b'\r')) = self.peek()
            && Some(second) != first
        {
            self.skip();
        }
        self.line = self.line.saturating_add(1);
    }

    fn comment(&mut self) -> Result<(), SyntaxError> {
        if self.take_if(b'[') {
            let level = self.level(b'[');
            if let Some(level) = level {
                self.long_text(level, "unfinished long comment")?;
                self.text.clear();
                return Ok(());
            }
            self.text.clear();
        }
        while !matches!(self.peek(), None | Some(b'\n' | b'\r')) {
            self.skip();
        }
        Ok(())
    }

    /// Reads `=` signs and the second `bracket`, the first being taken; `None` if it is not there.
    fn level(&mut self, bracket: u8) -> Option<usize> {
        let mut level = 0;
        while self.peek() == Some(b'=') {
            self.keep();
            level += 1;
        }
        (self.peek() == Some(bracket)).then_some(level)
    }

    fn bracket(&mut self) -> Result<Token, SyntaxError> {
        self.keep();
        let before = self.text.len();
        let Some(level) = self.level(b'[') else {
            if self.text.len() == before {
                return Ok(Token::Word("["));
            }
            return Err(self.in_text("invalid long string delimiter"));
        };
        self.long_text(level, "unfinished long string")?;
        let ends = level + 2;
        let inner = self.text.get(ends..self.text.len().saturating_sub(ends));
        Ok(Token::Str(inner.unwrap_or_default().into()))
    }

    /// Reads up to the closing bracket of that level; stands at the second opening one.
    fn long_text(&mut self, level: usize, unfinished: &str) -> Result<(), SyntaxError> {
        self.keep();
        if matches!(self.peek(), Some(b'\n' | b'\r')) {
            self.end_line();
        }
        loop {
            match self.peek() {
                None => return Err(self.unfinished(unfinished)),
                Some(b']') => {
                    self.keep();
                    if self.level(b']') == Some(level) {
                        self.keep();
                        return Ok(());
                    }
                }
                Some(b'[') => {
                    self.keep();
                    if level == 0 && self.peek() == Some(b'[') {
                        self.keep();
                        let message = "nesting of [[...]] is deprecated";
                        return Err(self.error_near(message, &Token::Word("[")));
                    }
                }
                Some(b'\n' | b'\r') => {
                    self.text.push(b'\n');
                    self.end_line();
                }
                Some(_) => self.keep(),
            }
        }
    }

    fn string(&mut self, quote: u8) -> Result<Token, SyntaxError> {
        self.keep();
        loop {
            match self.peek() {
                None => return Err(self.unfinished("unfinished string")),
                Some(b'\n' | b'\r') => return Err(self.in_text("unfinished string")),
                Some(b'\\') => self.escape()?,
                Some(byte) => {
                    self.keep();
                    if byte == quote {
                        break;
                    }
                }
            }
        }
        let inner = self.text.get(1..self.text.len() - 1);
        Ok(Token::Str(inner.unwrap_or_default().into()))
    }

    fn escape(&mut self) -> Result<(), SyntaxError> {
        self.skip();
        let Some(byte) = self.peek() else { return Ok(()) };
        let meant = match byte {
            b'a' => 7,
            b'b' => 8,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 11,
            b'\n' | b'\r' => {
                self.text.push(b'\n');
                self.end_line();
                return Ok(());
            }
            b'0'..=b'9' => return self.decimal_escape(),
            other => other,
        };
        self.skip();
        self.text.push(meant);
        Ok(())
    }

    fn decimal_escape(&mut self) -> Result<(), SyntaxError> {
        let mut value = 0_u32;
        for _ in 0..3 {
            let Some(digit @ b'0'..=b'9') = self.peek() else { break };
            value = value * 10 + u32::from(digit - b'0');
            self.skip();
        }
        let byte = u8::try_from(value).map_err(|_| self.in_text("escape sequence too large"))?;
        self.text.push(byte);
        Ok(())
    }

    fn dots(&mut self) -> Result<Token, SyntaxError> {
        if self.rest.get(1).is_some_and(u8::is_ascii_digit) {
            return self.number();
        }
        self.skip();
        Ok(Token::Word(match (self.take_if(b'.'), self.peek()) {
            (true, Some(b'.')) => {
                self.skip();
                "..."
            }
            (true, _) => "..",
            (false, _) => ".",
        }))
    }

    fn number(&mut self) -> Result<Token, SyntaxError> {
        while self.peek().is_some_and(|byte| byte.is_ascii_digit() || byte == b'.') {
            self.keep();
        }
        if matches!(self.peek(), Some(b'e' | b'E')) {
            self.keep();
            if matches!(self.peek(), Some(b'+' | b'-')) {
                self.keep();
            }
        }
        while self.peek().is_some_and(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            self.keep();
        }
        number::parse(&self.text).map(Token::Number).ok_or_else(|| self.in_text("malformed number"))
    }

    fn name(&mut self) -> Token {
        while self.peek().is_some_and(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            self.keep();
        }
        match RESERVED.iter().find(|word| word.as_bytes() == self.text) {
            Some(word) => Token::Word(word),
            None => Token::Name(self.text.as_slice().into()),
        }
    }

    fn mark(&mut self, byte: u8) -> Token {
        self.skip();
        let single = match byte {
            b'=' => "=",
            b'<' => "<",
            b'>' => ">",
            b'~' => "~",
            b'+' => "+",
            b'*' => "*",
            b'/' => "/",
            b'%' => "%",
            b'^' => "^",
            b'#' => "#",
            b'(' => "(",
            b')' => ")",
            b'{' => "{",
            b'}' => "}",
            b']' => "]",
            b';' => ";",
            b':' => ":",
            b',' => ",",
            other => return Token::Other(other),
        };
        let double = match byte {
            b'=' => "==",
            b'<' => "<=",
            b'>' => ">=",
            b'~' => "~=",
            _ => return Token::Word(single),
        };
        Token::Word(if self.take_if(b'=') { double } else { single })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(source: &str) -> Result<Vec<Token>, String> {
        let mut lexer = Lexer::new(source.as_bytes(), Arc::from(&b"c"[..]));
        let mut tokens = Vec::new();
        loop {
            match lexer.next().map_err(|e| String::from_utf8_lossy(&e.0).into_owned())? {
                Token::End => return Ok(tokens),
                token => tokens.push(token),
            }
        }
    }

    fn text(text: &str) -> Token {
        Token::Str(text.as_bytes().into())
    }

    #[test]
    fn reads_strings_of_all_kinds() {
        assert_eq!(
            tokens(r#"'a\n\65\'' "b" [==[ x]] ]==] --[[ gone ]] 'z'"#),
            Ok(vec![text("a\nA'"), text("b"), text(" x]] "), text("z")])
        );
        assert_eq!(tokens("[[\nfirst\nsecond]]"), Ok(vec![text("first\nsecond")]));
    }

    #[test]
    fn reports_as_lua() {
        for (source, message) in [
            ("'a", "c:1: unfinished string near '<eof>'"),
            ("\n'a\n'", "c:2: unfinished string near ''a'"),
            ("'\\300'", "c:1: escape sequence too large near '''"),
            ("3.99..4", "c:1: malformed number near '3.99..4'"),
            ("[==x", "c:1: invalid long string delimiter near '[=='"),
            ("[[x", "c:1: unfinished long string near '<eof>'"),
            ("--[[x", "c:1: unfinished long comment near '<eof>'"),
        ] {
            assert_eq!(tokens(source), Err(message.to_owned()), "{source}");
        }
    }
}
