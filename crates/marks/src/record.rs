//! Marks as bytes, for snapshots, the AOF, replicas and slot moves. architecture/formats.md describes the format.

use std::sync::Arc;

use larder_base::bytes::{Malformed, Reader, put_bytes, put_list, put_varint};
use larder_base::{Slot, SlotSet};

use crate::{Known, Mark, Marks};

const VERSION: u8 = 1;
const NO_MARK: u8 = 0;
const WITH_DIGEST: u8 = 1;
const WITH_NAMES: u8 = 2;

/// The new mark of some slots.
#[derive(Clone, Debug, PartialEq)]
pub struct Update {
    /// The database.
    pub db: u8,
    /// The source.
    pub source: Vec<u8>,
    /// The slots.
    pub slots: SlotSet,
    /// `None` removes their marks.
    pub mark: Option<Mark>,
    /// The receiver has the names with this digest already, and those in `mark` do not count.
    pub same_names: Option<u64>,
}

impl Update {
    /// The mark that the slots get. Without its names there is none, which only costs hits.
    pub fn mark_beside(&self, marks: &Marks) -> Option<Mark> {
        let Some(digest) = self.same_names else { return self.mark.clone() };
        let (_, other) = marks.groups().iter().find(|(_, it)| it.known.digest() == digest)?;
        Some(Mark { known: Arc::clone(&other.known), ..self.mark.clone()? })
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.push(self.db);
        put_bytes(out, &self.source);
        put_list(out, &self.slots.ranges().collect::<Vec<_>>(), |out, range| {
            out.extend([range.start(), range.end()].into_iter().flat_map(|it| it.to_be_bytes()));
        });
        let Some(mark) = &self.mark else { return out.push(NO_MARK) };
        out.push(if self.same_names.is_some() { WITH_DIGEST } else { WITH_NAMES });
        [mark.history, mark.position, mark.time].into_iter().for_each(|it| put_varint(out, it));
        match self.same_names {
            Some(digest) => put_varint(out, digest),
            None => {
                put_list(out, &mark.known.pairs().collect::<Vec<_>>(), |out, (name, version)| {
                    put_bytes(out, name);
                    put_bytes(out, version);
                })
            }
        }
    }

    fn read(input: &mut Reader<'_>) -> Result<Update, Malformed> {
        let (db, source) = (input.byte()?, input.bytes()?.to_vec());
        let ranges = input.list(|input| match (input.u16_be()?, input.u16_be()?) {
            (first, last) if first <= last && Slot::new(last).is_some() => Ok(first..=last),
            _ => Err(Malformed),
        })?;
        let slots =
            ranges.into_iter().fold(SlotSet::new(), |all, it| all.union(&SlotSet::of_range(it)));
        let form = input.byte()?;
        if form == NO_MARK {
            return Ok(Update { db, source, slots, mark: None, same_names: None });
        }
        let history = input.varint()?;
        let position = input.varint()?;
        let time = input.varint()?;
        let (same_names, pairs) = match form {
            WITH_DIGEST => (Some(input.varint()?), Vec::new()),
            WITH_NAMES => {
                (None, input.list(|it| Ok((it.bytes()?.to_vec(), it.bytes()?.to_vec())))?)
            }
            _ => return Err(Malformed),
        };
        let mark = Some(Mark { history, position, time, known: Arc::new(Known::new(pairs)) });
        Ok(Update { db, source, slots, mark, same_names })
    }
}

/// The bytes of some updates.
pub fn encode(updates: &[Update]) -> Vec<u8> {
    let mut out = vec![VERSION];
    put_list(&mut out, updates, |out, update| update.write(out));
    out
}

/// Reads what [`encode`] has written.
///
/// # Errors
/// The bytes are damaged, or of a later version.
pub fn decode(bytes: &[u8]) -> Result<Vec<Update>, Malformed> {
    let mut input = Reader(bytes.strip_prefix(&[VERSION]).ok_or(Malformed)?);
    let updates = input.list(Update::read)?;
    input.finish(updates)
}

#[cfg(test)]
mod tests {
    use larder_base::Rng;

    use super::*;

    #[test]
    fn a_record_is_read_as_written_and_damage_never_panics() {
        let known = Arc::new(Known::new([(b"pg/a/t/*".to_vec(), b"1".to_vec())]));
        let mark = Some(Mark { history: u64::MAX, position: 7, time: 9, known });
        let slots = SlotSet::of_range(3..=70).union(&SlotSet::of_range(16_383..=16_383));
        let whole = Update { db: 2, source: b"pg/a".to_vec(), slots, mark, same_names: None };
        let updates = [Update { mark: None, ..whole.clone() }, whole];
        let bytes = encode(&updates);
        assert_eq!(decode(&bytes).unwrap(), updates);
        let mut rng = Rng::new(1);
        for _ in 0..1000 {
            let mut damaged = bytes.clone();
            damaged[rng.below_usize(bytes.len())] = rng.next_u64().to_le_bytes()[0];
            if let Ok(read) = decode(&damaged) {
                assert_eq!(decode(&encode(&read)).unwrap(), read);
            }
            assert!(decode(&bytes[..rng.below_usize(bytes.len())]).is_err());
        }
    }
}
