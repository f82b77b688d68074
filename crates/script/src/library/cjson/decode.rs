//! JSON to values. Objects and arrays within each other are kept on a list, not on the stack of the thread.

use super::{Done, check_one, settings};
use crate::host::Host;
use crate::lua::number::{self, count};
use crate::lua::{Args, Raise, Returned, Table, TableId, Value, Vm};

/// Tables within each other for which Lua 5.1 has room, whatever the settings say.
const DEPTH_MAX: i64 = 2600;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Str,
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    /// No token, and why.
    Error(&'static str),
}

impl Token {
    /// What lua-cjson calls it in messages.
    fn name(self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::Str => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Error(reason) => reason,
        }
    }
}

/// An object or array that is being read.
struct Level {
    table: TableId,
    /// Where the next value goes.
    key: Value,
}

pub fn decode(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    check_one(vm, args)?;
    let text = vm.string_arg(args, 0)?;
    let settings = *settings(vm, args);
    if let [first, second, ..] = vm.heap.strings.bytes(text)
        && (*first == 0 || *second == 0)
    {
        return Err(vm.error("JSON parser does not support UTF-16 or UTF-32"));
    }
    let value = vm.with_text(text, |vm, text| {
        let mut reader = Reader {
            text,
            at: 0,
            token_at: 0,
            string: Vec::with_capacity(64),
            levels: Vec::new(),
            depth_max: settings.decode_depth.min(DEPTH_MAX),
            reads_invalid_numbers: settings.reads_invalid_numbers,
        };
        let value = reader.document(vm, host)?;
        match reader.next() {
            Token::End => Ok(value),
            other => Err(reader.expected(vm, "the end", other)),
        }
    });
    value.map(Returned::One)
}

struct Reader<'t> {
    text: &'t [u8],
    at: usize,
    /// Where the last token or its error was.
    token_at: usize,
    /// The last string.
    string: Vec<u8>,
    levels: Vec<Level>,
    depth_max: i64,
    reads_invalid_numbers: bool,
}

impl Reader<'_> {
    fn expected(&self, vm: &mut Vm, what: &str, found: Token) -> Raise {
        let (found, at) = (found.name(), self.token_at + 1);
        vm.error(&format!("Expected {what} but found {found} at character {at}"))
    }

    /// One value with all that is in it.
    fn document(&mut self, vm: &mut Vm, host: &mut dyn Host) -> Result<Value, Raise> {
        let mut token = self.next();
        loop {
            vm.charge(host, 2)?;
            let value = match token {
                Token::Str => vm.heap.string(&self.string)?,
                Token::Number(value) => Value::Number(value),
                Token::Boolean(value) => Value::Bool(value),
                Token::Null => Value::Null,
                Token::ObjectBegin | Token::ArrayBegin => match self.open(vm, &mut token)? {
                    Some(empty) => empty,
                    None => continue,
                },
                other => return Err(self.expected(vm, "value", other)),
            };
            match self.place(vm, value)? {
                Ok(whole) => return Ok(whole),
                Err(next) => token = next,
            }
        }
    }

    /// Begins an object or array. If it is empty, it comes back; else `token` is the first of the first value.
    fn open(&mut self, vm: &mut Vm, token: &mut Token) -> Result<Option<Value>, Raise> {
        let depth = i64::try_from(self.levels.len() + 1).unwrap_or(i64::MAX);
        if depth > self.depth_max {
            return Err(vm.error(&format!(
                "Found too many nested data structures ({depth}) at character {}",
                self.at
            )));
        }
        let table = vm.heap.table(Table::default())?;
        let is_object = *token == Token::ObjectBegin;
        *token = self.next();
        let end = if is_object { Token::ObjectEnd } else { Token::ArrayEnd };
        if *token == end {
            return Ok(Some(Value::Table(table)));
        }
        let key = if is_object {
            let key = self.key(vm, *token)?;
            *token = self.next();
            key
        } else {
            Value::Number(count(1))
        };
        self.levels.push(Level { table, key });
        Ok(None)
    }

    /// A key and its colon.
    fn key(&mut self, vm: &mut Vm, token: Token) -> Result<Value, Raise> {
        if token != Token::Str {
            return Err(self.expected(vm, "object key string", token));
        }
        let key = vm.heap.string(&self.string)?;
        match self.next() {
            Token::Colon => Ok(key),
            other => Err(self.expected(vm, "colon", other)),
        }
    }

    /// Puts a value where it belongs, and ends what ends after it. Gives the whole document, or the first token of the next value.
    fn place(&mut self, vm: &mut Vm, mut value: Value) -> Result<Result<Value, Token>, Raise> {
        while let Some(level) = self.levels.last() {
            let (table, key) = (level.table, level.key);
            vm.heap.put(table, key, value)?;
            let token = self.next();
            let next_key = match (key, token) {
                (Value::Number(_), Token::ArrayEnd) | (Value::Str(_), Token::ObjectEnd) => {
                    self.levels.pop();
                    value = Value::Table(table);
                    continue;
                }
                (Value::Number(index), Token::Comma) => Value::Number(index + 1.0),
                (Value::Number(_), other) => {
                    return Err(self.expected(vm, "comma or array end", other));
                }
                (_, Token::Comma) => {
                    let token = self.next();
                    self.key(vm, token)?
                }
                (_, other) => return Err(self.expected(vm, "comma or object end", other)),
            };
            if let Some(level) = self.levels.last_mut() {
                level.key = next_key;
            }
            return Ok(Err(self.next()));
        }
        Ok(Ok(value))
    }

    // ---- Tokens ----

    fn peek(&self, ahead: usize) -> u8 {
        self.text.get(self.at + ahead).copied().unwrap_or_default()
    }

    fn error(&mut self, reason: &'static str) -> Token {
        self.token_at = self.at;
        Token::Error(reason)
    }

    fn next(&mut self) -> Token {
        while matches!(self.peek(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.token_at = self.at;
        let token = match self.peek(0) {
            b'{' => Token::ObjectBegin,
            b'}' => Token::ObjectEnd,
            b'[' => Token::ArrayBegin,
            b']' => Token::ArrayEnd,
            b',' => Token::Comma,
            b':' => Token::Colon,
            0 => return Token::End,
            b'"' => return self.read_string(),
            b'-' | b'0'..=b'9' => {
                if !self.reads_invalid_numbers && self.is_invalid_number() {
                    return self.error("invalid number");
                }
                return self.read_number();
            }
            _ => return self.word(),
        };
        self.at += 1;
        token
    }

    fn word(&mut self) -> Token {
        let rest = self.text.get(self.at..).unwrap_or_default();
        for (word, token) in [
            (&b"true"[..], Token::Boolean(true)),
            (b"false", Token::Boolean(false)),
            (b"null", Token::Null),
        ] {
            if rest.starts_with(word) {
                self.at += word.len();
                return token;
            }
        }
        if self.reads_invalid_numbers && self.is_invalid_number() {
            return self.read_number();
        }
        self.error("invalid token")
    }

    /// Whether this is a number that JSON does not allow, such as `0x1`, `01` or `inf`.
    fn is_invalid_number(&self) -> bool {
        if self.peek(0) == b'+' {
            return true;
        }
        let from = usize::from(self.peek(0) == b'-');
        let (first, second) = (self.peek(from), self.peek(from + 1));
        match first {
            b'0' => second.eq_ignore_ascii_case(&b'x') || second.is_ascii_digit(),
            0..=b'9' => false,
            _ => {
                let start = self.at + from;
                let word = self.text.get(start..start + 3).unwrap_or_default();
                word.eq_ignore_ascii_case(b"inf") || word.eq_ignore_ascii_case(b"nan")
            }
        }
    }

    fn read_number(&mut self) -> Token {
        match number::parse_start(self.text.get(self.at..).unwrap_or_default()) {
            Some((value, len)) => {
                self.at += len;
                Token::Number(value)
            }
            None => self.error("invalid number"),
        }
    }

    fn read_string(&mut self) -> Token {
        self.string.clear();
        self.at += 1;
        loop {
            let rest = self.text.get(self.at..).unwrap_or_default();
            let end = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0));
            let (plain, _) = rest.split_at(end.unwrap_or(rest.len()));
            self.string.extend_from_slice(plain);
            self.at += plain.len();
            match self.peek(0) {
                b'"' => break,
                b'\\' => {
                    let meant = match self.peek(1) {
                        byte @ (b'"' | b'\\' | b'/') => byte,
                        b'b' => 8,
                        b't' => b'\t',
                        b'n' => b'\n',
                        b'f' => 12,
                        b'r' => b'\r',
                        b'u' => match self.unicode_escape() {
                            Some(len) => {
                                self.at += len;
                                continue;
                            }
                            None => return self.error("invalid unicode escape code"),
                        },
                        _ => return self.error("invalid escape code"),
                    };
                    self.string.push(meant);
                    self.at += 2;
                }
                _ => return self.error("unexpected end of string"),
            }
        }
        self.at += 1;
        Token::Str
    }

    /// Reads `\uXXXX`, or two of them for one character beyond the first 65,536; gives their length.
    fn unicode_escape(&mut self) -> Option<usize> {
        let first = self.four_digits(2)?;
        let (code, len) = match first {
            0xd800..=0xdbff => {
                if (self.peek(6), self.peek(7)) != (b'\\', b'u') {
                    return None;
                }
                let second = self.four_digits(8)?;
                if !(0xdc00..=0xdfff).contains(&second) {
                    return None;
                }
                (0x10000 + ((first & 0x3ff) << 10) + (second & 0x3ff), 12)
            }
            _ => (first, 6),
        };
        let character = char::from_u32(code)?;
        self.string.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        Some(len)
    }

    fn four_digits(&self, from: usize) -> Option<u32> {
        let mut value = 0;
        for ahead in from..from + 4 {
            value = value * 16 + char::from(self.peek(ahead)).to_digit(16)?;
        }
        Some(value)
    }
}
