//! The requests of the text protocol. Lines that begin with a meta command go on to [`meta`].

use smallvec::SmallVec;

use crate::dump::DumpFormat;
use crate::line::{Line, answer};
use crate::number::{parse_exptime, parse_flags, parse_length, parse_unsigned};
use crate::operation::{Operation, Options, Verb};
use crate::progress::{Decoded, LOGIN_BYTES_MAX, Limits, Progress, State};
use crate::reply::Form;
use crate::request::{Action, DISCOVERY_KEY, Report, Request};
use crate::words::{BAD_FORMAT, UNKNOWN, words};
use crate::{KEY_BYTES_MAX, meta};

const BAD_EXPTIME: &str = "CLIENT_ERROR invalid exptime argument";
const NO_SLABS: &str = "SERVER_ERROR Larder has no slabs, LRU queues or crawler to tune";
/// No command but the reads takes this many words.
const WORDS_MAX: usize = 8;

#[inline]
pub fn decode<'a>(progress: &mut Progress, line: &Line<'a>, limits: &Limits) -> Decoded<'a> {
    let mut rest = words(line.text);
    let command = rest.next().unwrap_or_default();
    if !limits.is_authenticated {
        return login(progress, line);
    }
    match command {
        b"get" | b"gets" => return read(progress, line, command, command == b"gets", None),
        b"gat" | b"gats" => {
            return match rest.next().map(|word| (word, parse_exptime(word))) {
                Some((word, exptime @ Some(_))) => {
                    read(progress, line, word, command == b"gats", exptime)
                }
                Some((_, None)) => line.request(Request::line(BAD_EXPTIME)),
                None => line.request(Request::line(UNKNOWN)),
            };
        }
        [b'm', kind @ (b'g' | b's' | b'd' | b'a' | b'e')] => {
            return meta::decode(progress, line, *kind, limits);
        }
        _ => {}
    }
    let arguments: SmallVec<[&[u8]; WORDS_MAX]> = rest.take(WORDS_MAX).collect();
    let noreply = arguments.last().is_some_and(|last| *last == b"noreply");
    let storing = match command {
        b"set" | b"cas" => Operation::new(Verb::Set, Options::NONE),
        b"add" => Operation::new(Verb::Set, Options::ADD),
        b"replace" => Operation::new(Verb::Set, Options::REPLACE),
        b"append" => Operation::new(Verb::Append, Options::NONE),
        b"prepend" => Operation::new(Verb::Append, Options::PREPEND),
        _ => {
            let request = change(command, &arguments, noreply)
                .or_else(|| control(command, &arguments, noreply));
            return line.request(request.unwrap_or_else(|| unknown(line, UNKNOWN)));
        }
    };
    store(progress, line, (storing, command == b"cas", noreply), &arguments, limits)
}

/// Decodes the next key of a `get`, whose line is complete and valid.
#[inline]
pub fn next_key<'a>(
    progress: &mut Progress,
    input: &'a [u8],
    with_cas: bool,
    exptime: Option<i64>,
) -> Decoded<'a> {
    let spaces = |bytes: &[u8]| bytes.iter().take_while(|byte| **byte == b' ').count();
    let input_len = input.len();
    let input = input.get(spaces(input)..)?;
    let (key, rest) = input.split_at_checked(memchr::memchr2(b' ', b'\n', input)?)?;
    let key = if rest.starts_with(b"\n") { key.strip_suffix(b"\r").unwrap_or(key) } else { key };
    let rest = rest.get(spaces(rest)..)?;
    let (is_last, rest) = match rest {
        [b'\n', rest @ ..] | [b'\r', b'\n', rest @ ..] => (true, rest),
        _ => (false, rest),
    };
    progress.state = if is_last { State::default() } else { State::Keys { with_cas, exptime } };
    let operation = read_operation(with_cas, exptime);
    Some((Request::item(operation, key, b"", Form::value(key, is_last)), input_len - rest.len()))
}

/// The operation for each key of `get`, `gets`, `gat` and `gats`.
#[inline]
fn read_operation(with_cas: bool, exptime: Option<i64>) -> Operation {
    let verb = if exptime.is_some() { Verb::GetAndTouch } else { Verb::Get };
    Operation { exptime, ..Operation::new(verb, Options::VALUE.with(Options::CAS, with_cas)) }
}

/// Checks the keys behind the word `before`, and decodes the first.
#[inline]
fn read<'a>(
    progress: &mut Progress,
    line: &Line<'a>,
    before: &[u8],
    with_cas: bool,
    exptime: Option<i64>,
) -> Decoded<'a> {
    let start = line.end_of(before);
    let keys = line.text.get(start..)?;
    if keys.iter().all(|byte| *byte == b' ') {
        return line.request(Request::line(if exptime.is_some() { "END" } else { UNKNOWN }));
    }
    if keys.len() > KEY_BYTES_MAX && words(keys).any(|key| key.len() > KEY_BYTES_MAX) {
        return line.request(Request::line(BAD_FORMAT));
    }
    if keys.get(1..) == Some(DISCOVERY_KEY) {
        let form = Form::nodes(DISCOVERY_KEY, with_cas);
        return line.request(Request { action: Action::Discover, form });
    }
    progress.state = State::Keys { with_cas, exptime };
    let (request, used) = next_key(progress, line.whole.get(start..)?, with_cas, exptime)?;
    Some((request, start + used))
}

#[inline]
fn store<'a>(
    progress: &mut Progress,
    line: &Line<'a>,
    (mut operation, compares, noreply): (Operation, bool, bool),
    arguments: &[&'a [u8]],
    limits: &Limits,
) -> Decoded<'a> {
    let (key, flags, exptime, len, compare) = match (arguments, compares) {
        (&([key, flags, exptime, len] | [key, flags, exptime, len, _]), false) => {
            (key, flags, exptime, len, None)
        }
        (&([key, flags, exptime, len, cas] | [key, flags, exptime, len, cas, _]), true) => {
            (key, flags, exptime, len, Some(cas))
        }
        _ => return line.request(Request::line(UNKNOWN)),
    };
    operation.compare = compare.and_then(parse_unsigned);
    let is_valid = key.len() <= KEY_BYTES_MAX && operation.compare.is_some() == compares;
    let (true, Some(flags), Some(exptime), Some(len)) =
        (is_valid, parse_flags(flags), parse_exptime(exptime), parse_length(len))
    else {
        return line.request(answer(BAD_FORMAT, noreply));
    };
    let form = Form::line("STORED", noreply);
    if !limits.fits(key, flags, len) {
        progress.skip(len + 2);
        let is_plain_set = operation == Operation::new(Verb::Set, Options::NONE);
        return line
            .request(Request { action: Action::TooLarge(is_plain_set.then(|| key.into())), form });
    }
    match operation.verb {
        Verb::Append => operation.size_max = limits.item_bytes_max as u64,
        _ => {
            (operation.flags, operation.exptime) = (flags, Some(exptime).filter(|time| *time != 0))
        }
    }
    line.with_data(progress, (len, noreply), |value| Request::item(operation, key, value, form))
}

/// The commands that change an item without a data block.
fn change<'a>(command: &[u8], arguments: &[&'a [u8]], noreply: bool) -> Option<Request<'a>> {
    const BAD_DELETE: &str = "CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]";
    const BAD_DELTA: &str = "CLIENT_ERROR invalid numeric delta argument";
    let (key, rest) = arguments.split_first()?;
    let noreply = noreply && !rest.is_empty();
    let counter = |verb, delta| {
        let delta = parse_unsigned(delta).ok_or(BAD_DELTA)?;
        Ok((Operation { delta, ..Operation::new(verb, Options::VALUE) }, ""))
    };
    let operation = match (command, rest) {
        (b"incr", [delta] | [delta, _]) => counter(Verb::Increment, delta),
        (b"decr", [delta] | [delta, _]) => counter(Verb::Decrement, delta),
        (b"touch", [time] | [time, _]) => parse_exptime(time).ok_or(BAD_EXPTIME).map(|time| {
            (
                Operation { exptime: Some(time), ..Operation::new(Verb::Touch, Options::NONE) },
                "TOUCHED",
            )
        }),
        (b"delete", [] | [b"0" | b"noreply"] | [b"0", b"noreply"]) => {
            Ok((Operation::new(Verb::Delete, Options::NONE), "DELETED"))
        }
        (b"delete", [_] | [_, _]) => return Some(answer(BAD_DELETE, noreply)),
        _ => return None,
    };
    Some(match operation {
        _ if key.len() > KEY_BYTES_MAX => answer(BAD_FORMAT, noreply),
        Ok((operation, done)) => Request::item(operation, key, b"", Form::line(done, noreply)),
        Err(error) => answer(error, noreply),
    })
}

/// The commands without a key.
fn control<'a>(command: &[u8], arguments: &[&[u8]], noreply: bool) -> Option<Request<'a>> {
    const LIMIT_MIB_MIN: u64 = 8;
    let ok = |action| Request { action, form: Form::line("OK", noreply) };
    Some(match (command, arguments) {
        (b"mn", _) => Request::line("MN"),
        (b"version", _) => Request { action: Action::Answer, form: Form::version() },
        (b"quit", _) => Request::silent(Action::Close),
        (b"flush_all", [] | [b"noreply"]) => ok(Action::Flush(0)),
        (b"flush_all", [time] | [time, _]) => match parse_exptime(time) {
            Some(time) => ok(Action::Flush(time.max(0))),
            None => answer(BAD_EXPTIME, noreply),
        },
        (b"verbosity", [level] | [level, _]) => match parse_unsigned(level) {
            Some(level) => ok(Action::SetVerbosity(level)),
            None => answer(BAD_FORMAT, noreply),
        },
        (b"cache_memlimit", [limit] | [limit, _]) => match parse_unsigned(limit) {
            Some(limit @ LIMIT_MIB_MIN..) => ok(Action::LimitMemory(limit)),
            Some(_) => answer("MEMLIMIT_TOO_SMALL cannot set maxbytes to less than 8m", noreply),
            None => answer(UNKNOWN, noreply),
        },
        (b"stats", _) => stats(arguments)?,
        (b"config", [b"get", b"cluster"]) => {
            Request { action: Action::Discover, form: Form::line("END", false) }
        }
        (b"lru_crawler", [name @ (b"metadump" | b"mgdump"), classes]) => {
            let is_listed = |class: &[u8]| matches!(class, b"all" | b"hash" | b"1");
            let count =
                if classes.split(|byte| *byte == b',').any(is_listed) { u64::MAX } else { 0 };
            let format = DumpFormat::parse(name)?;
            let end = if format == DumpFormat::MetaGets { "EN" } else { "END" };
            Request { action: Action::Dump(format, count), form: Form::line(end, false) }
        }
        (b"slabs" | b"lru" | b"lru_crawler", [_, ..]) => answer(NO_SLABS, noreply),
        (b"watch", _) => Request::line("CLIENT_ERROR watch commands not allowed"),
        (b"refresh_certs", _) => ok(Action::ReloadCertificates),
        (b"shutdown", [] | [b"graceful"]) => ok(Action::Shutdown),
        _ => return None,
    })
}

fn stats<'a>(arguments: &[&[u8]]) -> Option<Request<'a>> {
    let ended = |action| Request { action, form: Form::line("END", false) };
    Some(match arguments {
        [] => ended(Action::Stats(Report::General)),
        [b"reset", ..] => Request { action: Action::ResetStats, form: Form::line("RESET", false) },
        [b"detail", b"on" | b"off", ..] => Request::line("OK"),
        [b"detail", b"dump", ..] | [b"conns", ..] => Request::line("END"),
        [b"detail", ..] => Request::line("CLIENT_ERROR usage: stats detail on|off|dump"),
        [b"cachedump", class, count, ..] => match (parse_unsigned(class), parse_unsigned(count)) {
            // All items are in class 1.
            (Some(1), Some(0)) => ended(Action::Dump(DumpFormat::Sizes, u64::MAX)),
            (Some(1), Some(count)) => ended(Action::Dump(DumpFormat::Sizes, count)),
            (Some(..64), Some(_)) => Request::line("END"),
            (Some(_), Some(_)) => Request::line("CLIENT_ERROR Illegal slab id"),
            _ => Request::line(BAD_FORMAT),
        },
        [b"cachedump", ..] => Request::line("CLIENT_ERROR bad command line"),
        [name, ..] => ended(Action::Stats(Report::parse(name)?)),
    })
}

/// Before its login, a client may only send a `set` whose data is its name and its password.
fn login<'a>(progress: &mut Progress, line: &Line<'a>) -> Decoded<'a> {
    let given: SmallVec<[&[u8]; WORDS_MAX]> = words(line.text).take(WORDS_MAX).collect();
    let len = match given.as_slice() {
        [b"set", _, _, _, len] | [b"set", _, _, _, len, _] => parse_length(len),
        [b"quit", ..] => return line.request(Request::silent(Action::Close)),
        _ => None,
    };
    let Some(len) = len else { return line.request(unknown(line, "CLIENT_ERROR unauthenticated")) };
    if len > LOGIN_BYTES_MAX {
        progress.skip(len + 2);
        return line.request(Request::line("CLIENT_ERROR unauthenticated"));
    }
    let noreply = given.last().is_some_and(|last| *last == b"noreply");
    line.with_data(progress, (len, noreply), |data| {
        match memchr::memchr(b' ', data).and_then(|at| data.get(..at).zip(data.get(at + 1..))) {
            Some((user, password)) => Request {
                action: Action::Login { user, password },
                form: Form::line("STORED", noreply),
            },
            None => answer("CLIENT_ERROR bad authentication token format", noreply),
        }
    })
}

/// A web page can make a browser send requests here. The first line closes such a connection, before its body could run.
fn unknown<'a>(line: &Line<'a>, error: &'static str) -> Request<'a> {
    match words(line.text).last() {
        Some([b'H', b'T', b'T', b'P', b'/', _, ..]) => Request::silent(Action::Close),
        _ => Request::line(error),
    }
}
