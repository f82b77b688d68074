//! The meta commands `mg`, `ms`, `md`, `ma` and `me`, and their flags.

use std::borrow::Cow;

use base64ct::{Base64, Encoding};

use crate::KEY_BYTES_MAX;
use crate::line::Line;
use crate::number::{parse_exptime, parse_flags, parse_length, parse_unsigned};
use crate::operation::{Operation, Options, Verb};
use crate::progress::{Decoded, Limits, Progress};
use crate::reply::Form;
use crate::request::{Action, Request};
use crate::words::{BAD_FORMAT, UNKNOWN, words};

/// The most words of a line.
const WORDS_MAX: usize = 19;
/// The longest opaque flag, with its letter.
const OPAQUE_BYTES_MAX: usize = 32;
const BAD_TOKEN: &str = "CLIENT_ERROR bad token in command line format";

/// The flags of a request. All commands accept all flags, and ignore those that they have no use for.
#[derive(Default)]
struct Flags<'a> {
    /// One bit for each letter that was given.
    seen: u128,
    /// The numbers among them.
    numbers: Operation,
    mode: Option<u8>,
    opaque: &'a [u8],
}

impl<'a> Flags<'a> {
    fn has(&self, letter: u8) -> bool {
        self.seen >> letter & 1 == 1
    }

    fn parse(given: impl Iterator<Item = &'a [u8]>) -> Result<Flags<'a>, &'static str> {
        let mut flags = Flags::default();
        for word in given {
            let Some((&letter, token)) = word.split_first() else { continue };
            if letter >= 127 || flags.has(letter) {
                return Err("CLIENT_ERROR duplicate flag");
            }
            flags.take(letter, token)?;
            flags.seen |= 1 << letter;
        }
        Ok(flags)
    }

    fn take(&mut self, letter: u8, token: &'a [u8]) -> Result<(), &'static str> {
        let time = || parse_exptime(token).map(Some).ok_or(BAD_TOKEN);
        let unsigned = |error| parse_unsigned(token).ok_or(error);
        let numbers = &mut self.numbers;
        match letter {
            b'T' => numbers.exptime = time()?,
            b'N' => numbers.create = time()?,
            b'R' => {
                numbers.recache = time()?;
                numbers.options =
                    Options::NONE.with(Options::TOUCH_FIRST, numbers.exptime.is_some());
            }
            b'C' => numbers.compare = Some(unsigned(BAD_TOKEN)?),
            b'E' => numbers.dictate = Some(unsigned(BAD_TOKEN)?),
            b'F' => numbers.flags = parse_flags(token).ok_or(BAD_FORMAT)?,
            b'D' => numbers.delta = unsigned("CLIENT_ERROR invalid numeric delta value")?,
            b'J' => numbers.initial = unsigned("CLIENT_ERROR invalid numeric initial value")?,
            b'M' => match token {
                [mode] => self.mode = Some(*mode),
                _ => return Err("CLIENT_ERROR incorrect length for M token"),
            },
            b'O' => self.opaque = token,
            _ if b"bcfhklqstuvxILP".contains(&letter) => {}
            _ => return Err("CLIENT_ERROR invalid flag"),
        }
        Ok(())
    }
}

/// Decodes a line that begins with `m` and `kind`.
pub fn decode<'a>(
    progress: &mut Progress,
    line: &Line<'a>,
    kind: u8,
    limits: &Limits,
) -> Decoded<'a> {
    let fail = |error| line.request(Request::line(error));
    let mut rest = words(line.text);
    let (command, key) = (rest.next()?, rest.next());
    let key = match key {
        None if kind != b'e' => return fail(UNKNOWN),
        Some(key) if key.len() <= KEY_BYTES_MAX => key,
        _ => return fail(BAD_FORMAT),
    };
    let form = Form::meta(kind, line.text.get(line.end_of(command)..)?);
    if kind == b'e' {
        let Some(key) = decode_key(key, matches!(rest.next(), Some(b"b"))) else {
            return fail(BAD_FORMAT);
        };
        let operation = Operation::new(Verb::Get, Options::CAS.with(Options::NO_TRACE, true));
        return line.request(Request { action: Action::Item { operation, key, value: b"" }, form });
    }
    if words(line.text).nth(WORDS_MAX).is_some() {
        return fail(match kind {
            b'g' => "CLIENT_ERROR options flags are too long",
            _ => "CLIENT_ERROR options flags too long",
        });
    }
    if kind != b's' {
        return match operation_of(kind, key, rest) {
            Ok((operation, key)) => {
                line.request(Request { action: Action::Item { operation, key, value: b"" }, form })
            }
            Err(error) => fail(error),
        };
    }
    let Some(len) = rest.next().and_then(parse_length) else { return fail(BAD_FORMAT) };
    let refusal = match operation_of(kind, key, rest) {
        Ok((mut operation, key)) if limits.fits(&key, operation.flags, len) => {
            if operation.verb == Verb::Append {
                operation.size_max = limits.item_bytes_max as u64;
            }
            let request = |value| Request { action: Action::Item { operation, key, value }, form };
            return line.with_data(progress, (len, false), request);
        }
        Ok((_, key)) => Request { action: Action::TooLarge(Some(key)), form },
        Err(error) => Request::line(error),
    };
    progress.skip(len + 2);
    line.request(refusal)
}

fn decode_key(key: &[u8], is_base64: bool) -> Option<Cow<'_, [u8]>> {
    match is_base64 {
        true => Base64::decode_vec(str::from_utf8(key).ok()?).ok().map(Cow::Owned),
        false => Some(Cow::Borrowed(key)),
    }
}

fn operation_of<'a>(
    kind: u8,
    key: &'a [u8],
    given: impl Iterator<Item = &'a [u8]> + Clone,
) -> Result<(Operation, Cow<'a, [u8]>), &'static str> {
    let parsed = Flags::parse(given.clone()).and_then(|flags| {
        let key = decode_key(key, flags.has(b'b')).ok_or("CLIENT_ERROR error decoding key")?;
        Ok((flags, key))
    });
    let (flags, key) = match parsed {
        Err(_) if matches!(kind, b'd' | b'a') => {
            return Err("CLIENT_ERROR invalid or duplicate flag");
        }
        parsed => parsed?,
    };
    let mut operation = flags.numbers;
    operation.options = operation
        .options
        .with(Options::CAS, flags.has(b'c'))
        .with(Options::INVALIDATE, flags.has(b'I'));
    if kind != b's' && operation.create.is_some() {
        // The later of N and T gives a created item its expiration time.
        let last = given.filter(|word| matches!(word.first(), Some(b'N' | b'T'))).last();
        operation.create = last.and_then(|word| parse_exptime(word.get(1..)?));
    }
    let (verb, options) = match (kind, flags.mode) {
        (b'g', _) => read_verb(&flags),
        (b'd', _) => (Verb::Delete, Options::NONE.with(Options::EMPTY, flags.has(b'x'))),
        (b's', None | Some(b'S')) => (Verb::Set, Options::NONE),
        (b's', Some(b'E')) => (Verb::Set, Options::ADD),
        (b's', Some(b'R')) => (Verb::Set, Options::REPLACE),
        (b's', Some(b'A')) => (Verb::Append, Options::NONE),
        (b's', Some(b'P')) => (Verb::Append, Options::PREPEND),
        (b's', Some(_)) => return Err("CLIENT_ERROR invalid mode for ms M token"),
        (_, None | Some(b'I' | b'+')) => (Verb::Increment, Options::VALUE),
        (_, Some(b'D' | b'-')) => (Verb::Decrement, Options::VALUE),
        (_, Some(_)) => return Err("CLIENT_ERROR invalid mode for ma M token"),
    };
    if flags.opaque.len() >= OPAQUE_BYTES_MAX {
        return Err("CLIENT_ERROR opaque token too long");
    }
    if kind == b'a' && !flags.has(b'D') {
        operation.delta = 1;
    }
    if kind == b'a' || verb == Verb::Append {
        operation.compare = operation.compare.filter(|cas| *cas != 0);
    }
    Ok((Operation { verb, options: operation.options.with(options, true), ..operation }, key))
}

fn read_verb(flags: &Flags<'_>) -> (Verb, Options) {
    let verb = match (flags.has(b'N'), flags.has(b'T')) {
        (true, _) => Verb::GetOrCreate,
        (false, true) => Verb::GetAndTouch,
        (false, false) => Verb::Get,
    };
    (
        verb,
        Options::MAY_WIN
            .with(Options::VALUE, flags.has(b'v'))
            .with(Options::NO_TRACE, flags.has(b'u')),
    )
}
