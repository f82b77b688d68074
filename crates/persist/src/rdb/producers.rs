//! The idempotent producers of a stream, in forms that other servers accept and ignore. Redis's own form needs RDB version 13,
//! which neither Valkey nor an older Redis loads.
//!
//! | Place | Form |
//! |---|---|
//! | RDB file | An AUX field before the key's entry |
//! | DUMP payload | Between the value and the footer |
//! | Journal | The name of the group in `XACK key group 0-0`, which changes nothing because 0-0 is never pending |
//!
//! Each place holds an update: a tag, the totals, and any number of messages.

use larder_store::value::stream::{
    Name, ProducerTotals, Producers, Retention, Sent, Stream, StreamId,
};

/// The name of the AUX field.
pub(super) const AUX_NAME: &[u8] = b"larder-producers";
/// The start of every update. The last byte is the version of the form.
const TAG: &[u8] = b"larder-idmp\x01";
/// The id that marks an XACK as an update.
const NO_ENTRY: &[u8] = b"0-0";
/// Messages in one command.
const MESSAGES_PER_COMMAND: usize = 64;

/// New totals for the producers of a stream, and messages to remember.
#[derive(Debug, PartialEq, Eq)]
pub struct ProducerUpdate {
    /// The totals afterwards.
    pub totals: ProducerTotals,
    /// The messages, the oldest first.
    pub messages: Vec<Sent>,
}

impl ProducerUpdate {
    /// Reads an update; `None` if it is damaged or of another version.
    pub fn decode(bytes: &[u8]) -> Option<ProducerUpdate> {
        let rest = &mut bytes.strip_prefix(TAG)?;
        let retention = Retention { seconds: take_number(rest)?, messages: take_number(rest)? };
        let (added, duplicates) = (take_number(rest)?, take_number(rest)?);
        let mut messages = Vec::new();
        while !rest.is_empty() {
            let id = StreamId { ms: take_number(rest)?, seq: take_number(rest)? };
            messages.push(Sent { id, producer: take_name(rest)?, token: take_name(rest)? });
        }
        Some(ProducerUpdate { totals: ProducerTotals { retention, added, duplicates }, messages })
    }

    /// Changes the stream's producers.
    pub fn apply(self, stream: &mut Stream) {
        stream.producers_mut().update(self.totals, self.messages);
    }

    /// Lends the command that replays it.
    pub fn with_command(&self, key: &[u8], take: impl FnOnce(&[&[u8]])) {
        take(&[b"XACK", key, &encode(self.totals, &self.messages), NO_ENTRY]);
    }

    /// Whether the group and the ids of an XACK from a journal are an update, which may still be damaged.
    pub fn is_in_command(group: &[u8], ids: &[&[u8]]) -> bool {
        ids == [NO_ENTRY] && TAG.split_last().is_some_and(|(_, name)| group.starts_with(name))
    }

    /// Lends the commands that give a stream without producers those of this stream.
    pub fn with_commands_for(stream: &Stream, key: &[u8], mut take: impl FnMut(&[&[u8]])) {
        let Some(producers) = stream.producers() else { return };
        let mut rest = producers.messages().peekable();
        loop {
            let messages = rest.by_ref().take(MESSAGES_PER_COMMAND).cloned().collect();
            ProducerUpdate { totals: producers.totals(), messages }.with_command(key, &mut take);
            if rest.peek().is_none() {
                return;
            }
        }
    }
}

/// One update with all messages.
pub(super) fn encode_all(producers: &Producers) -> Vec<u8> {
    encode(producers.totals(), producers.messages())
}

fn encode<'s>(totals: ProducerTotals, messages: impl IntoIterator<Item = &'s Sent>) -> Vec<u8> {
    let ProducerTotals { retention, added, duplicates } = totals;
    let mut bytes = TAG.to_vec();
    for number in [retention.seconds, retention.messages, added, duplicates] {
        bytes.extend(number.to_le_bytes());
    }
    for Sent { id, producer, token } in messages {
        bytes.extend([id.ms, id.seq].map(u64::to_le_bytes).as_flattened());
        for name in [producer.as_bytes(), token.as_bytes()] {
            bytes.extend((name.len() as u64).to_le_bytes());
            bytes.extend(name);
        }
    }
    bytes
}

fn take_number(rest: &mut &[u8]) -> Option<u64> {
    rest.split_off(..8)?.try_into().ok().map(u64::from_le_bytes)
}

fn take_name(rest: &mut &[u8]) -> Option<Name> {
    let len = usize::try_from(take_number(rest)?).ok()?;
    rest.split_off(..len).map(Name::new)
}

#[cfg(test)]
mod tests {
    use larder_store::{Payload, Thresholds, Value, ValueRef};
    use proptest::prelude::*;

    use super::*;
    use crate::rdb::{self, Item, Options, Reader, Version, Writer};

    fn encoded(value: &Value) -> Option<Vec<u8>> {
        let Value::Stream(stream) = value else { panic!("no stream") };
        stream.producers().map(encode_all)
    }

    proptest! {
        #[test]
        fn every_form_gives_the_producers_back(
            size in 1..80u64,
            sent in prop::collection::vec((0..3u8, any::<u8>(), 1..500u64), 0..200),
        ) {
            let retention = Retention { seconds: 7, messages: size };
            let totals = ProducerTotals { retention, added: 5, duplicates: 3 };
            let messages = sent.iter().map(|(producer, token, ms)| Sent {
                id: StreamId { ms: *ms, seq: 0 },
                producer: Name::new(&[*producer]),
                token: Name::new(&[*token]),
            });
            let mut stream = Stream::new();
            stream.producers_mut().update(totals, messages);
            prop_assert!(stream.producers().unwrap().messages().count() as u64 <= 3 * size);
            let (wanted, limits) = (stream.producers().map(encode_all), Thresholds::default());
            let payload = Payload::Boxed(ValueRef::Stream(&stream));

            let dumped = rdb::dump(&payload, Version::DEFAULT).unwrap();
            prop_assert_eq!(&encoded(&rdb::restore(&dumped, &limits).unwrap()), &wanted);

            let mut writer = Writer::new(Vec::new(), Options::default()).unwrap();
            writer.entry(b"s", Some(larder_base::Millis(5)), None, &payload).unwrap();
            let file = writer.finish().unwrap();
            let item = Reader::new(&file[..], &limits).unwrap().next_item().unwrap();
            let Some(Item::Entry(entry)) = item else { panic!("no entry") };
            prop_assert_eq!(&encoded(&entry.value), &wanted);

            let mut copy = Stream::new();
            ProducerUpdate::with_commands_for(&stream, b"s", |words| {
                assert!(ProducerUpdate::is_in_command(words[2], &words[3..]));
                ProducerUpdate::decode(words[2]).unwrap().apply(&mut copy);
            });
            prop_assert_eq!(copy.producers().map(encode_all), wanted);
        }

        #[test]
        fn whatever_is_decoded_has_one_form(
            words in prop::collection::vec(prop_oneof![Just(0), Just(8), any::<u64>()], 0..14),
        ) {
            let bytes: Vec<u8> =
                TAG.iter().copied().chain(words.into_iter().flat_map(u64::to_le_bytes)).collect();
            if let Some(update) = ProducerUpdate::decode(&bytes) {
                prop_assert_eq!(encode(update.totals, &update.messages), bytes);
                update.apply(&mut Stream::new());
            }
        }
    }
}
