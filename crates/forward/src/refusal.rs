//! Decodes the errors with which a node says that it did not run a request, so that the request may be sent again.
//!
//! A script can write and then return any error. Whole texts are therefore compared, not only their code words.

use larder_base::Slot;
use larder_base::number::parse_i64;

/// Why a node did not run a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal<'r> {
    /// MOVED, or ASK if `asks`.
    Redirect { slot: Slot, host: &'r [u8], port: u16, asks: bool },
    /// The node cannot serve the request at this moment.
    Later,
    /// The node does not know the script.
    NoScript,
    /// The keys are in several slots.
    CrossSlot,
}

/// What stands before the reason in the reply to an EXEC that was refused.
const ABORTED: &[u8] = b"EXECABORT Transaction discarded because of: ";

const SPLIT_KEYS: &[u8] = b"TRYAGAIN Multiple keys request during rehashing of slot";

const LATER: &[&[u8]] = &[
    SPLIT_KEYS,
    b"CLUSTERDOWN Hash slot not served",
    b"CLUSTERDOWN The cluster is down",
    b"CLUSTERDOWN The cluster is down and only accepts read commands",
    b"LOADING Redis is loading the dataset in memory",
    b"LOADING Valkey is loading the dataset in memory",
    b"READONLY You can't write against a read only replica.",
    b"MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
];

impl Refusal<'_> {
    /// Whether this refusal, which was found in `reply`, would meet every request for the slot, and not only some keys or scripts.
    pub(crate) fn concerns_slot(self, reply: &[u8]) -> bool {
        match self {
            Refusal::Redirect { asks, .. } => !asks,
            Refusal::Later => !reply.trim_ascii_end().ends_with(SPLIT_KEYS),
            Refusal::NoScript | Refusal::CrossSlot => false,
        }
    }

    /// The refusal in a whole reply, if it is one. `runs_script`: the reply may come from a script.
    pub(crate) fn of(reply: &[u8], runs_script: bool) -> Option<Refusal<'_>> {
        let text = reply.strip_prefix(b"-")?.strip_suffix(b"\r\n")?;
        let text = text.strip_prefix(ABORTED).unwrap_or(text);
        let mut words = text.split(|byte| *byte == b' ');
        match words.next()? {
            code @ (b"MOVED" | b"ASK") => {
                let slot = Slot::new(u16::try_from(parse_i64(words.next()?)?).ok()?)?;
                let address = words.next()?;
                let (host, port) = address.split_at(memchr::memrchr(b':', address)?);
                let port = u16::try_from(parse_i64(port.get(1..)?)?).ok()?;
                Some(Refusal::Redirect { slot, host, port, asks: code == b"ASK" })
            }
            b"CROSSSLOT" => Some(Refusal::CrossSlot),
            b"NOSCRIPT" => {
                text.starts_with(b"NOSCRIPT No matching script.").then_some(Refusal::NoScript)
            }
            b"CLUSTERDOWN" | b"UNBLOCKED" if !runs_script => Some(Refusal::Later),
            _ => LATER.contains(&text).then_some(Refusal::Later),
        }
    }
}
