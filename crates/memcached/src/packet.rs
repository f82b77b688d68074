//! The opcodes and statuses of the binary protocol, and its responses.

use crate::number::parse_unsigned;
use crate::operation::{Options, Verb};
use crate::outcome::{Outcome, Status};

/// The first byte of every request.
pub const REQUEST: u8 = 0x80;
const RESPONSE: u8 = 0x81;

/// The status of a response, and the text that is its value.
pub type Verdict = (u16, &'static str);

pub const SUCCESS: Verdict = (0, "");
pub const NOT_FOUND: Verdict = (1, "Not found");
pub const EXISTS: Verdict = (2, "Data exists for key.");
pub const TOO_LARGE: Verdict = (3, "Too large.");
pub const INVALID: Verdict = (4, "Invalid arguments");
pub const NOT_STORED: Verdict = (5, "Not stored.");
pub const NOT_NUMERIC: Verdict = (6, "Non-numeric server-side value for incr or decr");
pub const DENIED: Verdict = (0x20, "Auth failure.");
pub const UNKNOWN: Verdict = (0x81, "Unknown command");
pub const OUT_OF_MEMORY: Verdict = (0x82, "Out of memory allocating item");
pub const INTERNAL_ERROR: u16 = 0x84;

/// What an opcode does, quiet or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Get {
        with_key: bool,
    },
    GetAndTouch {
        with_key: bool,
    },
    Touch,
    Store(Options),
    Append(Options),
    Delete,
    Count(Verb),
    Quit,
    Flush,
    Noop,
    Version,
    Stats,
    Mechanisms,
    Login,
    /// ElastiCache's `config get`.
    GetConfig,
}

/// The command of an opcode, and whether it is quiet.
pub fn command_of(opcode: u8) -> Option<(Command, bool)> {
    let command = match opcode {
        0x00 | 0x09 => Command::Get { with_key: false },
        0x0c | 0x0d => Command::Get { with_key: true },
        0x1d | 0x1e => Command::GetAndTouch { with_key: false },
        0x23 | 0x24 => Command::GetAndTouch { with_key: true },
        0x1c => Command::Touch,
        0x01 | 0x11 => Command::Store(Options::NONE),
        0x02 | 0x12 => Command::Store(Options::ADD),
        0x03 | 0x13 => Command::Store(Options::REPLACE),
        0x04 | 0x14 => Command::Delete,
        0x05 | 0x15 => Command::Count(Verb::Increment),
        0x06 | 0x16 => Command::Count(Verb::Decrement),
        0x07 | 0x17 => Command::Quit,
        0x08 | 0x18 => Command::Flush,
        0x0e | 0x19 => Command::Append(Options::NONE),
        0x0f | 0x1a => Command::Append(Options::PREPEND),
        0x0a => Command::Noop,
        0x0b => Command::Version,
        0x10 => Command::Stats,
        0x20 => Command::Mechanisms,
        0x21 | 0x22 => Command::Login,
        0x60 => Command::GetConfig,
        _ => return None,
    };
    Some((command, matches!(opcode, 0x09 | 0x0d | 0x11..=0x1a | 0x1e | 0x24)))
}

/// What a response repeats of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Echo {
    pub opcode: u8,
    pub opaque: [u8; 4],
}

impl Echo {
    /// Whether the request gets no response on success.
    pub fn is_quiet(self) -> bool {
        command_of(self.opcode).is_some_and(|(_, is_quiet)| is_quiet)
    }

    /// Writes the response to an operation on the item with this key.
    #[inline]
    pub fn write_outcome(self, key: &[u8], outcome: &Outcome<'_>, out: &mut Vec<u8>) {
        let Some((command, is_quiet)) = command_of(self.opcode) else { return };
        let flags = outcome.flags.to_be_bytes();
        let verdict = match (command, outcome.status) {
            (Command::Get { with_key } | Command::GetAndTouch { with_key }, status) => {
                let key = if with_key { key } else { b"" };
                match (status.is_success(), with_key) {
                    (true, _) => {
                        return self.write(0, outcome.cas, [&flags, key, outcome.value], out);
                    }
                    (false, _) if is_quiet => return,
                    (false, true) => return self.write(NOT_FOUND.0, 0, [b"", key, b""], out),
                    (false, false) => NOT_FOUND,
                }
            }
            (Command::GetConfig, Status::Done) => {
                return self.write(0, outcome.cas, [&flags, b"", outcome.value], out);
            }
            (_, Status::Done | Status::Created) if is_quiet => return,
            (Command::Touch, Status::Done) => {
                return self.write(0, outcome.cas, [&flags, b"", b""], out);
            }
            (Command::Count(_), Status::Done | Status::Created) => {
                let count = parse_unsigned(outcome.value).unwrap_or(0).to_be_bytes();
                return self.write(0, outcome.cas, [b"", b"", &count], out);
            }
            (_, Status::Done | Status::Created) => {
                return self.write(0, outcome.cas, [b""; 3], out);
            }
            (Command::Store(Options::ADD), Status::NotStored) | (_, Status::Changed) => EXISTS,
            (Command::Store(_), Status::NotStored) | (_, Status::Missing) => NOT_FOUND,
            (_, Status::NotStored) => NOT_STORED,
            (_, Status::NotNumeric) => NOT_NUMERIC,
        };
        self.write_verdict(verdict.0, verdict.1.as_bytes(), out);
    }

    /// Writes a response with only a value. A quiet command gets none for success.
    pub fn write_verdict(self, status: u16, text: &[u8], out: &mut Vec<u8>) {
        if status != 0 || !self.is_quiet() {
            self.write(status, 0, [b"", b"", text], out);
        }
    }

    /// Writes a response with these extras, key and value.
    #[inline]
    pub fn write(self, status: u16, cas: u64, parts: [&[u8]; 3], out: &mut Vec<u8>) {
        let [extras, key, value] = parts;
        let [.., extras_len] = extras.len().to_be_bytes();
        let [.., k0, k1] = key.len().to_be_bytes();
        let [.., b0, b1, b2, b3] = (extras.len() + key.len() + value.len()).to_be_bytes();
        let ([s0, s1], [o0, o1, o2, o3]) = (status.to_be_bytes(), self.opaque);
        out.extend_from_slice(&[
            RESPONSE,
            self.opcode,
            k0,
            k1,
            extras_len,
            0,
            s0,
            s1,
            b0,
            b1,
            b2,
            b3,
            o0,
            o1,
            o2,
            o3,
        ]);
        out.extend_from_slice(&cas.to_be_bytes());
        parts.iter().for_each(|part| out.extend_from_slice(part));
    }
}
