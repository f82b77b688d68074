//! BLPOP and BRPOP across slots. The request tries each key in its order without blocking. If all are empty, it waits on all of
//! them without taking anything, and then tries them again.
//!
//! An element is thus taken by one write on one node, whose reply is the client's reply. Nothing is ever put back, so no failure
//! can double an element, or lose one that a single-key pop would keep.

use larder_base::Slot;
use larder_commands::list::across_slots::{TAKE, WAIT};
use larder_commands::{Args, CommandError};

use crate::frame::is_error;
use crate::part::{Kind, Lane, Needs, Part, Target};
use crate::request::Request;
use crate::waiting::Timeout;

/// Each key has a stream of its own while the request waits.
const KEYS_MAX: usize = 256;
const NEEDS: Needs = Needs::Streams("pop from lists of several slots");

/// A pop, and the step whose replies come next.
#[derive(Debug)]
pub struct Pop {
    /// The command's name, from which those of its internal commands derive.
    name: &'static str,
    keys: Vec<Vec<u8>>,
    timeout: Vec<u8>,
    /// The position of the key that is being tried; `None` while the request waits.
    tried: Option<usize>,
}

/// What follows a step.
pub(crate) enum Next {
    /// The client's reply.
    Reply(Vec<u8>),
    /// The parts of the next step.
    Send(Vec<Part>),
}

/// Begins such a pop, and returns the parts of its first step.
///
/// # Errors
/// It has too many keys.
pub(crate) fn begin(request: &Request<'_>) -> Result<(Vec<Part>, Pop), CommandError> {
    if request.keys.len() > KEYS_MAX {
        return Err(CommandError::new(format!(
            "CROSSSLOT A pop takes at most {KEYS_MAX} keys of several slots. Give the lists the same hash tag"
        )));
    }
    let args = request.args;
    let keys = request.keys.iter().map(|(at, _)| args.at(*at).to_vec()).collect();
    let timeout = args.at(args.len() - 1).to_vec();
    let mut pop = Pop { name: request.row.name, keys, timeout, tried: None };
    Ok((pop.step(0), pop))
}

impl Pop {
    /// Whether the current step waits, and ends with the first of its replies.
    pub(crate) fn waits(&self) -> bool {
        self.tried.is_none()
    }

    /// The client's request, with what is left of its timeout.
    pub(crate) fn request(&self, left_ms: Option<i64>) -> Vec<u8> {
        let mut words = vec![self.name.as_bytes().to_vec()];
        words.extend(self.keys.iter().chain([&self.timeout]).cloned());
        if let Some(left) = left_ms {
            let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            Timeout::in_seconds(Args::new(&args), args.len() - 1).shorten(&mut words, left);
        }
        let mut request = Vec::new();
        larder_protocol::encode_command(&mut request, &words);
        request
    }

    /// What follows the replies to the current step. Those of abandoned waits are empty.
    pub(crate) fn after(&mut self, replies: &[&[u8]]) -> Next {
        let reply = replies.iter().copied().find(|reply| !reply.is_empty()).unwrap_or_default();
        let is_null = matches!(reply, b"*-1\r\n" | b"_\r\n");
        match self.tried {
            Some(at) if is_null => Next::Send(self.step(at + 1)),
            None if !is_null && !is_error(reply) => Next::Send(self.step(0)),
            Some(_) | None => Next::Reply(reply.to_vec()),
        }
    }

    /// Tries the key at this position, or waits if there is none.
    fn step(&mut self, at: usize) -> Vec<Part> {
        self.tried = (at < self.keys.len()).then_some(at);
        match self.keys.get(at) {
            Some(key) => vec![Part { writes: true, ..self.part(TAKE, key) }],
            None => {
                let wait = |(number, key): (u16, &Vec<u8>)| Part {
                    kind: Kind::Blocking,
                    lane: Lane::Waiting(number),
                    ..self.part(WAIT, key)
                };
                (0..).zip(&self.keys).map(wait).collect()
            }
        }
    }

    /// Both internal commands get the timeout, so that an invalid one is refused before anything is taken.
    fn part(&self, suffix: &str, key: &[u8]) -> Part {
        let name = [self.name, suffix].concat();
        let words = [name.as_bytes(), key, &self.timeout];
        let timeout = Some(Timeout::in_seconds(Args::new(&words), 2));
        Part { needs: NEEDS, timeout, ..Part::of_words(Target::Slot(Slot::of_key(key)), &words) }
    }
}
