//! Keeps the requests of a stream in order when the owner refuses one of them.
//!
//! With one shard, a client's whole pipeline is sent at once. A former primary would redirect a write, and then run the PUBLISH
//! behind it. So a stream that is *in sequence* halts at a refusal: the owner answers all further requests with [`SKIPPED`].
//! When the entry node has all those replies, it resumes the stream and repeats the requests.
//!
//! The entry node sends `STREAM.SEQUENCE ON` or `OFF`, and only while no reply is under way. That request has no reply and
//! needs no right. It is not a command, so no client can have it forwarded.
//!
//! The request may go on with the address and the name of the stream's client.

use std::sync::Arc;

use larder_commands::Args;
use larder_protocol::encode_command;
use larder_protocol::token::Framer;

use crate::refusal::Refusal;
use crate::trunk::FINAL;

const REQUEST: &[u8] = b"STREAM.SEQUENCE";
/// The reply to a request of a halted stream.
pub const SKIPPED: &[u8] = b"-TRYAGAIN An earlier request of this stream was refused\r\n";

/// The longest name of a [`Sender`]. The slow log keeps no more.
const NAME_BYTES_MAX: usize = 1024;
const ADDRESS_BYTES_MAX: usize = 128;

/// The client whose requests a stream carries.
#[derive(Debug, PartialEq, Eq)]
pub struct Sender {
    /// Its address as the entry node sees it.
    pub address: String,
    /// Its name, or the beginning of a long one.
    pub name: Vec<u8>,
}

impl Sender {
    /// Both parts are shortened, and the address becomes safe for a line of MONITOR or of the log.
    pub fn new(address: &[u8], name: &[u8]) -> Sender {
        let address = address.iter().take(ADDRESS_BYTES_MAX).filter(|it| it.is_ascii_graphic());
        Sender { address: address.copied().map(char::from).collect(), name: short(name).to_vec() }
    }

    /// The client that a request of a stream introduces.
    pub fn named_by(args: Args<'_>) -> Option<Sender> {
        (args.len() >= 4 && args.at(0) == REQUEST).then(|| Sender::new(args.at(2), args.at(3)))
    }

    /// Whether the client still has this name.
    #[inline]
    pub fn is_named(&self, name: &[u8]) -> bool {
        self.name == short(name)
    }

    /// About the bytes that it takes on the heap.
    pub fn memory(&self) -> usize {
        size_of::<Sender>() + self.address.len() + self.name.len()
    }
}

fn short(name: &[u8]) -> &[u8] {
    name.get(..NAME_BYTES_MAX).unwrap_or(name)
}

/// The owner's state of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sequence {
    /// A refusal concerns only its own request.
    #[default]
    Off,
    /// A refusal halts the stream.
    On,
    /// No request runs.
    Halted,
}

impl Sequence {
    /// Handles a request that must not reach dispatch, and returns true then.
    #[inline]
    pub fn intercept(&mut self, args: Args<'_>, out: &mut Vec<u8>) -> bool {
        if args.at(0) == REQUEST {
            *self = if args.is(1, "ON") { Sequence::On } else { Sequence::Off };
            return true;
        }
        if *self == Sequence::Halted {
            out.extend_from_slice(SKIPPED);
        }
        *self == Sequence::Halted
    }

    /// Takes the output of a request after which no transaction is open.
    pub fn note_output(&mut self, mut output: &[u8]) {
        if *self != Sequence::On {
            return;
        }
        // Invalidations may precede the reply.
        while output.starts_with(b">")
            && !output.starts_with(FINAL)
            && let Ok(Some(len)) = Framer::default().next(output)
        {
            output = output.get(len..).unwrap_or_default();
        }
        if output.starts_with(b"-")
            && let Some(error) = output.split_inclusive(|byte| *byte == b'\n').next()
            // EXEC does not say why a queued command was refused.
            && (error.starts_with(b"-EXECABORT ") || Refusal::of(error, false).is_some())
        {
            *self = Sequence::Halted;
        }
    }
}

/// The entry node's state of a stream.
#[derive(Default)]
pub(crate) struct Sequencing {
    /// The owner has offered it, which it does a moment after the handshake of the trunk.
    pub is_offered: bool,
    pub is_wanted: bool,
    /// All requests under way are in sequence.
    pub is_on: bool,
    /// An error has come, at which the stream may have halted.
    may_have_halted: bool,
    /// It has, so further requests would be skipped too.
    pub has_halted: bool,
    sender: Option<Arc<Sender>>,
    /// The owner has not been told of `sender` yet.
    is_sender_new: bool,
}

impl Sequencing {
    #[inline]
    pub(crate) fn set_sender(&mut self, sender: &Arc<Sender>) {
        if !self.sender.as_ref().is_some_and(|known| Arc::ptr_eq(known, sender)) {
            (self.sender, self.is_sender_new) = (Some(Arc::clone(sender)), true);
        }
    }

    pub(crate) fn note_error(&mut self, reply: &[u8]) {
        self.may_have_halted = self.is_on;
        self.has_halted |= self.is_on && reply == SKIPPED;
    }

    /// Brings the owner into the wanted state. No reply may be under way.
    pub(crate) fn resume(&mut self, out: &mut Vec<u8>) {
        let is_on = self.is_offered && self.is_wanted;
        if is_on != self.is_on || self.may_have_halted || self.is_sender_new {
            let mut words = vec![REQUEST, if is_on { b"ON" } else { b"OFF" }];
            if let Some(sender) = self.sender.as_ref().filter(|_| self.is_sender_new) {
                words.extend([sender.address.as_bytes(), &sender.name]);
            }
            encode_command(out, &words);
            self.is_sender_new = false;
            (self.is_on, self.may_have_halted, self.has_halted) = (is_on, false, false);
        }
    }
}
