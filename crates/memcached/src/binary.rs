//! The requests of the binary protocol: a header of 24 bytes, then extras, a key and a value. Numbers are big-endian.

use crate::operation::{Operation, Options, Verb};
use crate::packet::{
    Command, DENIED, Echo, INVALID, NOT_FOUND, REQUEST, SUCCESS, UNKNOWN, command_of,
};
use crate::progress::{Decoded, LOGIN_BYTES_MAX, Limits, Progress};
use crate::reply::Form;
use crate::request::{Action, DISCOVERY_KEY, Report, Request};
use crate::{KEY_BYTES_MAX, VERSION};

const HEADER_BYTES: usize = 24;
/// As the expiration time of a counter: do not create it.
const NO_CREATION: u32 = u32::MAX;

impl Command {
    /// Whether a request may have parts of these lengths.
    fn takes(self, extras: usize, key: usize, value: usize) -> bool {
        match self {
            Command::Get { .. } | Command::Delete | Command::GetConfig => {
                extras == 0 && key > 0 && value == 0
            }
            Command::GetAndTouch { .. } | Command::Touch => extras == 4 && key > 0 && value == 0,
            Command::Store(_) => extras == 8 && key > 0,
            Command::Append(_) => extras == 0 && key > 0,
            Command::Count(_) => extras == 20 && key > 0 && value == 0,
            Command::Flush => matches!(extras, 0 | 4) && key + value == 0,
            Command::Quit | Command::Noop | Command::Version | Command::Mechanisms => {
                extras + key + value == 0
            }
            Command::Stats => extras + value == 0,
            Command::Login => extras == 0 && key > 0 && value <= LOGIN_BYTES_MAX,
        }
    }
}

/// A whole request.
struct Packet<'a> {
    echo: Echo,
    cas: u64,
    extras: &'a [u8],
    key: &'a [u8],
    value: &'a [u8],
}

#[inline]
pub fn decode<'a>(progress: &mut Progress, input: &'a [u8], limits: &Limits) -> Decoded<'a> {
    if input.first() != Some(&REQUEST) {
        return Some((Request::silent(Action::Close), input.len()));
    }
    let (header, body) = input.split_first_chunk::<HEADER_BYTES>()?;
    let [_, opcode, k0, k1, extras_len, _, _, _, b0, b1, b2, b3, o0, o1, o2, o3, cas @ ..] =
        *header;
    let echo = Echo { opcode, opaque: [o0, o1, o2, o3] };
    let (extras_len, key_len) =
        (usize::from(extras_len), usize::from(u16::from_be_bytes([k0, k1])));
    let body_len = usize::try_from(u32::from_be_bytes([b0, b1, b2, b3])).ok()?;
    let reply = |action, verdict| {
        Some((Request { action, form: Form::binary(echo, b"", verdict) }, HEADER_BYTES))
    };
    let Some(value_len) = body_len.checked_sub(extras_len + key_len) else {
        return reply(Action::Close, UNKNOWN);
    };
    let command = command_of(opcode).map(|(command, _)| command);
    let is_free = matches!(
        command,
        Some(Command::Login | Command::Mechanisms | Command::Version | Command::Quit)
    );
    if !limits.is_authenticated && !is_free {
        return reply(Action::Close, DENIED);
    }
    if key_len > KEY_BYTES_MAX
        || command.is_some_and(|command| !command.takes(extras_len, key_len, value_len))
    {
        return reply(Action::Close, INVALID);
    }
    let Some(command) = command else {
        progress.skip(body_len);
        return reply(Action::Answer, UNKNOWN);
    };
    let (extras, rest) = body.split_at_checked(extras_len)?;
    let (key, rest) = rest.split_at_checked(key_len)?;
    let flags = extras.first_chunk().map_or(0, |flags| u32::from_be_bytes(*flags));
    if matches!(command, Command::Store(_) | Command::Append(_))
        && !limits.fits(key, flags, value_len)
    {
        progress.skip(value_len);
        let action =
            Action::TooLarge((command == Command::Store(Options::NONE)).then(|| key.into()));
        let request = Request { action, form: Form::binary(echo, b"", SUCCESS) };
        return Some((request, HEADER_BYTES + extras_len + key_len));
    }
    let Some(value) = rest.get(..value_len) else {
        progress.wanted = value_len - rest.len();
        return None;
    };
    let packet = Packet { echo, cas: u64::from_be_bytes(cas), extras, key, value };
    let request = match operation_of(command, &packet, limits) {
        Some(operation) => Request::item(operation, key, value, Form::binary(echo, key, SUCCESS)),
        None => control(command, &packet, limits),
    };
    Some((request, HEADER_BYTES + body_len))
}

#[inline]
fn operation_of(command: Command, packet: &Packet<'_>, limits: &Limits) -> Option<Operation> {
    let word = |at: usize| Some(u32::from_be_bytes(*packet.extras.get(at..)?.first_chunk()?));
    let long = |at: usize| Some(u64::from_be_bytes(*packet.extras.get(at..)?.first_chunk()?));
    let compare = Some(packet.cas).filter(|cas| *cas != 0);
    let read = Options::VALUE.with(Options::CAS, true);
    Some(match command {
        Command::Get { .. } if packet.key != DISCOVERY_KEY => Operation::new(Verb::Get, read),
        Command::GetAndTouch { .. } => {
            Operation { exptime: word(0).map(i64::from), ..Operation::new(Verb::GetAndTouch, read) }
        }
        Command::Touch => Operation {
            exptime: word(0).map(i64::from),
            ..Operation::new(Verb::Touch, Options::CAS)
        },
        Command::Store(options) => Operation {
            flags: word(0)?,
            exptime: word(4).filter(|time| *time != 0).map(i64::from),
            compare,
            // A CAS value takes the place of the other conditions.
            ..Operation::new(Verb::Set, Options::NONE.with(options, compare.is_none()))
        },
        Command::Append(options) => Operation {
            compare,
            size_max: limits.item_bytes_max as u64,
            ..Operation::new(Verb::Append, options)
        },
        Command::Delete => Operation { compare, ..Operation::new(Verb::Delete, Options::NONE) },
        Command::Count(verb) => Operation {
            delta: long(0)?,
            initial: long(8)?,
            create: word(16).filter(|time| *time != NO_CREATION).map(i64::from),
            compare,
            ..Operation::new(verb, Options::VALUE)
        },
        _ => return None,
    })
}

fn control<'a>(command: Command, packet: &Packet<'a>, limits: &Limits) -> Request<'a> {
    let (action, verdict) = match (command, packet.key) {
        (Command::Get { .. }, DISCOVERY_KEY) | (Command::GetConfig, b"cluster") => {
            let form = Form::binary(packet.echo, packet.key, SUCCESS);
            return Request { action: Action::Discover, form };
        }
        (Command::GetConfig, _) => (Action::Answer, NOT_FOUND),
        (Command::Quit, _) => (Action::Close, SUCCESS),
        (Command::Flush, _) => {
            let time = packet.extras.first_chunk().map_or(0, |time| u32::from_be_bytes(*time));
            (Action::Flush(time.into()), SUCCESS)
        }
        (Command::Version, _) => (Action::Answer, (0, VERSION)),
        (Command::Mechanisms, _) => (Action::Answer, (0, "PLAIN")),
        (Command::Login, mechanism) => {
            // The first part names an identity to act as, which clients leave empty.
            let mut parts = packet.value.splitn(3, |byte| *byte == 0).skip(1);
            match (mechanism, parts.next(), parts.next()) {
                (b"PLAIN", Some(user), Some(password)) => {
                    (Action::Login { user, password }, (0, "Authenticated"))
                }
                (b"PLAIN", ..) => (Action::Answer, DENIED),
                // This is memcached's answer without SASL. It tells a client that needs no login to carry on.
                _ if limits.is_authenticated => (Action::Answer, UNKNOWN),
                _ => (Action::Answer, DENIED),
            }
        }
        (Command::Stats, b"reset") => (Action::ResetStats, SUCCESS),
        (Command::Stats, b"detail on" | b"detail off" | b"detail dump" | b"conns") => {
            (Action::Answer, SUCCESS)
        }
        (Command::Stats, name) => match Report::parse(name) {
            Some(report) => (Action::Stats(report), SUCCESS),
            None => (Action::Answer, NOT_FOUND),
        },
        _ => (Action::Answer, SUCCESS),
    };
    Request { action, form: Form::binary(packet.echo, b"", verdict) }
}
