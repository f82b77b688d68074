//! What a cluster node's files record about the past of its data, beside its position. Without it, a restart would make a node
//! forget the failovers before it, and its former primary's other replicas would seem to have writes that it lacks.

use std::fmt;

use larder_base::replication::{Offset, ReplicationId};

use super::position::Position;

/// The past of the data at one position. As text, it is `<id> <offset> <quiet since>`, and then `<id> <offset>` for each ancestor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ancestry {
    /// The position for which it was recorded.
    pub at: Position,
    /// From this offset up to that position, the history has only heartbeats and messages.
    pub quiet_since: Offset,
    /// The earlier histories, the latest first, each with the last offset that this one shares with it.
    pub ancestors: [Option<Position>; 4],
}

impl Ancestry {
    /// Reads the text.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Ancestry> {
        let words: Vec<&[u8]> = text.split(|byte| *byte == b' ').take(12).collect();
        let position = |[id, offset]: &[&[u8]; 2]| {
            Some(Position { id: ReplicationId::parse(id)?, offset: Offset::parse(offset)? })
        };
        let (at, rest) = words.split_first_chunk()?;
        let (quiet_since, rest) = rest.split_first()?;
        let (pairs, []) = rest.as_chunks() else { return None };
        let (at, quiet_since) = (position(at)?, Offset::parse(quiet_since)?);
        let mut ancestors = [None; 4];
        for (place, pair) in ancestors.iter_mut().zip(pairs) {
            *place = Some(position(pair).filter(|it| it.offset <= at.offset)?);
        }
        (quiet_since <= at.offset).then_some(Ancestry { at, quiet_since, ancestors })
    }

    /// What holds of it for data that was loaded at `position`. The ancestors hold for all of their history.
    #[must_use]
    pub fn applied_to(self, position: Position) -> Option<Ancestry> {
        let quiet_since = if position == self.at { self.quiet_since } else { position.offset };
        let is_same = position.id == self.at.id && position.offset >= self.at.offset;
        is_same.then_some(Ancestry { at: position, quiet_since, ..self })
    }
}

impl fmt::Display for Ancestry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.at.id, self.at.offset, self.quiet_since)?;
        self.ancestors.iter().flatten().try_for_each(|it| write!(f, " {} {}", it.id, it.offset))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::replication::ReplicationHistory;

    fn at(seed: u8, offset: u64) -> Position {
        Position { id: ReplicationId::from_bits([seed; 20]), offset: Offset(offset) }
    }

    #[test]
    fn the_quiet_time_holds_only_for_the_recorded_position() {
        let recorded = Ancestry {
            at: at(2, 90),
            quiet_since: Offset(40),
            ancestors: [Some(at(1, 50)), None, None, None],
        };
        let quiet = |position| recorded.applied_to(position).map(|it| it.quiet_since.0);
        assert_eq!(
            [at(2, 90), at(2, 91), at(2, 89), at(3, 90)].map(quiet),
            [Some(40), Some(91), None, None]
        );
    }

    proptest! {
        #[test]
        fn a_history_is_read_back_and_damaged_text_is_refused_or_consistent(
            steps in proptest::collection::vec(0..1000_u64, 0..7),
            place: prop::sample::Index,
            byte: u8,
        ) {
            let (mut history, mut end) = (ReplicationHistory::new(at(1, 0).id), 0);
            for (seed, step) in (2..).zip(steps) {
                end += step;
                history.promote(at(seed, 0).id, Offset(end));
            }
            let ancestry = history.ancestry(Offset(end), Offset(end / 2));
            let mut text = ancestry.to_string().into_bytes();
            prop_assert_eq!(Ancestry::parse(&text), Some(ancestry));
            prop_assert_eq!(ReplicationHistory::resumed(history.id, Some(&ancestry)), history);
            *place.get_mut(&mut text) = byte;
            if let Some(other) = Ancestry::parse(&text) {
                prop_assert_eq!(Ancestry::parse(other.to_string().as_bytes()), Some(other));
            }
        }
    }
}
