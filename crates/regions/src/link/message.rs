//! The messages of a link and their binary form. The sender speaks first, and the receiver only answers.

use super::handshake::{Hello, Welcome};
use crate::bytes::{
    Malformed, Reader, put_bytes, put_list, put_varint, put_word, read_slot, require,
};
use crate::invalidations::Invalidations;
use crate::slot_map::{SlotMap, Slots};
use crate::stamp::Stamp;

/// The fingerprint and the digest of each key in a slot.
pub(super) type KeyList = Vec<(u64, u64)>;

/// One message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message<'a> {
    /// The sender's first message.
    Hello(Box<Hello>),
    /// The answer to `Hello`.
    Welcome(Box<Welcome>),
    /// The receiver ends the link for this reason.
    Refused(&'a str),
    /// The sender begins to send.
    Start {
        /// The slots of the link.
        slots: Slots,
        /// The slots that continue an earlier link without a comparison.
        resumed: Slots,
    },
    /// A key and the delta of a write in the sender's region.
    Change(&'a [u8], &'a [u8]),
    /// Begins a round of a comparison.
    Compare {
        /// The slots of the round.
        slots: Slots,
        /// The sender's `settled` marks.
        settled: SlotMap<Stamp>,
        /// The digest of each slot that has any state.
        digests: Vec<(u16, u64)>,
    },
    /// The answer to `Compare`.
    Lists {
        /// The slots that the receiver has compared. The others are left for a later round.
        slots: Slots,
        /// The receiver's keys in each slot that differs.
        lists: Vec<(u16, KeyList)>,
    },
    /// A key that differs, and its state or a piece of it.
    Repair(&'a [u8], &'a [u8]),
    /// A slot, and for each listed key that differs its fingerprint and the parts that the sender holds.
    Prune(u16, Vec<(u64, Vec<u64>)>),
    /// Ends the oldest round.
    Done,
    /// The answer to `Done`.
    Finished,
    /// The sender's journal has been sent up to this offset.
    Ping(u64),
    /// The answer to `Ping`.
    Ack(u64),
    /// All writes of the sender's region up to this stamp have been sent, and these are its `have` marks.
    Mark(Stamp, SlotMap<Stamp>),
    /// Shared keys that clients have read in the sender's region.
    Reads(Vec<&'a [u8]>),
    /// The sender has dropped tombstones up to these floors, so the receiver is to compare such slots in the other direction.
    CompareBack(SlotMap<Stamp>),
    /// Invalidations by tag or pattern.
    Invalidate(Invalidations),
}

impl<'a> Message<'a> {
    /// Appends the binary form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.tag());
        let put_stamp = |out: &mut Vec<u8>, stamp: Stamp| put_word(out, stamp.0);
        match self {
            Message::Hello(hello) => hello.encode(out),
            Message::Welcome(welcome) => welcome.encode(out),
            Message::Refused(reason) => put_bytes(out, reason.as_bytes()),
            Message::Start { slots, resumed } => {
                slots.put(out);
                resumed.put(out);
            }
            Message::Change(key, state) | Message::Repair(key, state) => {
                put_bytes(out, key);
                put_bytes(out, state);
            }
            Message::Compare { slots, settled, digests } => {
                slots.put(out);
                settled.encode(out, put_stamp);
                put_list(out, digests, |out, (slot, digest)| {
                    put_varint(out, u64::from(*slot));
                    put_word(out, *digest);
                });
            }
            Message::Lists { slots, lists } => {
                slots.put(out);
                put_list(out, lists, |out, (slot, list)| {
                    put_varint(out, u64::from(*slot));
                    put_list(out, list, |out, (fingerprint, digest)| {
                        put_word(out, *fingerprint);
                        put_word(out, *digest);
                    });
                });
            }
            Message::Prune(slot, keys) => {
                put_varint(out, u64::from(*slot));
                put_list(out, keys, |out, (fingerprint, parts)| {
                    put_word(out, *fingerprint);
                    put_list(out, parts, |out, part| put_word(out, *part));
                });
            }
            Message::Done | Message::Finished => {}
            Message::Ping(offset) | Message::Ack(offset) => put_varint(out, *offset),
            Message::Mark(clock, have) => {
                put_word(out, clock.0);
                have.encode(out, put_stamp);
            }
            Message::Reads(keys) => put_list(out, keys, |out, key| put_bytes(out, key)),
            Message::CompareBack(floors) => floors.encode(out, put_stamp),
            Message::Invalidate(entries) => entries.encode(out),
        }
    }

    /// Reads the first message of these bytes, and leaves the rest in them.
    pub fn decode(bytes: &mut &'a [u8]) -> Result<Message<'a>, Malformed> {
        let input = &mut Reader(bytes);
        let stamp = |input: &mut Reader<'a>| input.u64_le().map(Stamp);
        let message = match input.byte()? {
            1 => Message::Hello(Box::new(Hello::read(input)?)),
            2 => Message::Welcome(Box::new(Welcome::read(input)?)),
            3 => Message::Refused(input.text()?),
            4 => Message::Start { slots: Slots::read(input)?, resumed: Slots::read(input)? },
            5 => Message::Change(input.bytes()?, input.bytes()?),
            6 => Message::Compare {
                slots: Slots::read(input)?,
                settled: SlotMap::decode(input, stamp)?,
                digests: input.list(|input| Ok((read_slot(input)?, input.u64_le()?)))?,
            },
            7 => Message::Lists {
                slots: Slots::read(input)?,
                lists: input.list(|input| {
                    Ok((
                        read_slot(input)?,
                        input.list(|input| Ok((input.u64_le()?, input.u64_le()?)))?,
                    ))
                })?,
            },
            8 => Message::Repair(input.bytes()?, input.bytes()?),
            9 => Message::Prune(
                read_slot(input)?,
                input.list(|input| {
                    let (fingerprint, parts) = (input.u64_le()?, input.list(Reader::u64_le)?);
                    require(parts.is_sorted()).map(|()| (fingerprint, parts))
                })?,
            ),
            10 => Message::Done,
            11 => Message::Finished,
            12 => Message::Ping(input.varint()?),
            13 => Message::Ack(input.varint()?),
            14 => Message::Mark(stamp(input)?, SlotMap::decode(input, stamp)?),
            15 => Message::Reads(input.list(Reader::bytes)?),
            16 => Message::CompareBack(SlotMap::decode(input, stamp)?),
            17 => Message::Invalidate(Invalidations::read(input)?),
            _ => return Err(Malformed),
        };
        *bytes = input.0;
        Ok(message)
    }

    /// Splits encoded messages behind the first one that reaches `bytes`.
    pub fn split(messages: &[u8], bytes: usize) -> Result<(&[u8], &[u8]), Malformed> {
        let mut rest = if messages.len() <= bytes { &[] } else { messages };
        while messages.len() - rest.len() < bytes.min(messages.len()) {
            Message::decode(&mut rest)?;
        }
        Ok(messages.split_at(messages.len() - rest.len()))
    }

    fn tag(&self) -> u8 {
        match self {
            Message::Hello(_) => 1,
            Message::Welcome(_) => 2,
            Message::Refused(_) => 3,
            Message::Start { .. } => 4,
            Message::Change(..) => 5,
            Message::Compare { .. } => 6,
            Message::Lists { .. } => 7,
            Message::Repair(..) => 8,
            Message::Prune(..) => 9,
            Message::Done => 10,
            Message::Finished => 11,
            Message::Ping(_) => 12,
            Message::Ack(_) => 13,
            Message::Mark(..) => 14,
            Message::Reads(_) => 15,
            Message::CompareBack(_) => 16,
            Message::Invalidate(_) => 17,
        }
    }
}
