//! Which history a node holds, and how far. Two nodes with the same replication id and the same offset
//! hold the same bytes; nothing else may be concluded from offsets.

use larder_base::replication::{Offset, ReplicationId};

use super::ancestry::Ancestry;
use super::position::Position;

/// The history that a node writes or follows, and the one that it continued from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationHistory {
    /// The present history.
    pub id: ReplicationId,
    /// The history before the last promotion (`master_replid2`), or [`ReplicationId::NONE`].
    pub previous: ReplicationId,
    /// The first offset that is no longer common with `previous`; `None` while there is none.
    pub fork: Option<Offset>,
    /// The histories before `previous` with their forks, the latest first. A node that loads for minutes can miss several failovers.
    earlier: [(ReplicationId, Option<Offset>); 3],
}

impl ReplicationHistory {
    /// A history that begins here.
    #[must_use]
    pub const fn new(id: ReplicationId) -> ReplicationHistory {
        ReplicationHistory {
            id,
            previous: ReplicationId::NONE,
            fork: None,
            earlier: [(ReplicationId::NONE, None); 3],
        }
    }

    /// The history of loaded data, with the ancestors that its files have recorded.
    #[must_use]
    pub fn resumed(id: ReplicationId, ancestry: Option<&Ancestry>) -> ReplicationHistory {
        let ended = |it: Option<Position>| {
            it.map_or((ReplicationId::NONE, None), |it| (it.id, Some(it.offset.plus(1))))
        };
        let [(previous, fork), earlier @ ..] =
            ancestry.map_or([None; 4], |it| it.ancestors).map(ended);
        ReplicationHistory { id, previous, fork, earlier }
    }

    /// What the files record of it at an offset.
    #[must_use]
    pub fn ancestry(&self, offset: Offset, quiet_since: Offset) -> Ancestry {
        let mut ancestors = self.ancestors().into_iter();
        let ancestors = std::array::from_fn(|_| ancestors.next());
        Ancestry { at: Position { id: self.id, offset }, quiet_since, ancestors }
    }

    /// A replica becomes a primary: what it followed up to `end` stays known as the previous history.
    pub fn promote(&mut self, fresh: ReplicationId, end: Offset) {
        let [first, second, _] = self.earlier;
        self.earlier = [(self.previous, self.fork), first, second];
        self.previous = self.id;
        self.fork = Some(end.plus(1));
        self.id = fresh;
    }

    /// The primary names its history anew while the bytes go on (`+CONTINUE <id>`).
    pub fn continue_as(&mut self, id: ReplicationId, end: Offset) {
        if id != self.id {
            self.promote(id, end);
        }
    }

    /// Another history altogether, after a full resynchronisation. What came before means nothing now.
    pub fn replace(&mut self, id: ReplicationId) {
        *self = ReplicationHistory::new(id);
    }

    /// The earlier histories, the latest first, each with the last offset that this one shares with it.
    #[must_use]
    pub fn ancestors(&self) -> Vec<Position> {
        let ended = [(self.previous, self.fork)].into_iter().chain(self.earlier);
        let position = |(id, fork): (ReplicationId, Option<Offset>)| {
            Some(Position { id, offset: Offset(fork?.0.checked_sub(1)?) })
        };
        ended.filter_map(position).collect()
    }

    /// A primary changes its ID. An ID that nothing was written under is dropped, if `is_unseen` says that no replica has it.
    pub fn rename(&mut self, id: ReplicationId, end: Offset, is_unseen: bool) {
        if is_unseen && self.fork.map_or(end == Offset(0), |fork| fork == end.plus(1)) {
            self.id = id;
        } else {
            self.promote(id, end);
        }
    }

    /// Whether a node of this history, which still holds the bytes from `first` (an offset) up to `end`, can
    /// go on from where a replica stands that asks for the byte after `asked.offset`.
    ///
    /// The ID must be the present one, or an earlier one up to its fork.
    #[must_use]
    pub fn can_continue(&self, asked: Position, first: Offset, end: Offset) -> bool {
        let mut ended = [(self.previous, self.fork)].into_iter().chain(self.earlier);
        let known = asked.id == self.id
            || (asked.id != ReplicationId::NONE
                && ended.any(|(id, fork)| id == asked.id && Some(asked.offset) < fork));
        known && asked.offset >= first && asked.offset <= end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(seed: u8) -> ReplicationId {
        ReplicationId::from_bits([seed; 20])
    }

    #[test]
    fn there_is_a_place_behind_every_offset() {
        let last = i64::MAX.cast_unsigned();
        assert_eq!(Offset::parse(last.to_string().as_bytes()), Some(Offset(last)));
        assert_eq!(Offset::parse((last + 1).to_string().as_bytes()), None);
    }

    #[test]
    fn ids_are_forty_hex_digits() {
        assert_eq!(id(0xa5).as_str(), "a5".repeat(20));
        assert_eq!(ReplicationId::parse(id(7).as_str().as_bytes()), Some(id(7)));
        assert_eq!(ReplicationId::parse(b"?"), None);
        assert_eq!(ReplicationId::parse(&[b'g'; 40]), None);
    }

    #[test]
    fn a_promoted_node_continues_the_old_history_up_to_the_fork_only() {
        let mut history = ReplicationHistory::new(id(1));
        history.promote(id(2), Offset(100));
        let ask = |id, offset| {
            history.can_continue(Position { id, offset: Offset(offset) }, Offset(50), Offset(300))
        };
        assert!(ask(id(1), 100), "it holds exactly what the old primary had sent");
        assert!(!ask(id(1), 101), "it has a byte of the old history that nobody else has");
        assert!(ask(id(2), 300));
        assert!(!ask(id(2), 301), "it is ahead");
        assert!(!ask(id(2), 49), "the backlog no longer reaches");
        assert!(!ask(id(3), 100));
        assert!(!ask(ReplicationId::NONE, 100));
    }

    #[test]
    fn a_node_that_has_missed_two_failovers_continues_up_to_its_own_fork() {
        let mut history = ReplicationHistory::new(id(1));
        history.promote(id(2), Offset(100));
        history.promote(id(3), Offset(200));
        let ask = |offset| {
            history.can_continue(
                Position { id: id(1), offset: Offset(offset) },
                Offset(0),
                Offset(300),
            )
        };
        assert_eq!([100, 101].map(ask), [true, false]);
    }

    #[test]
    fn nothing_continues_from_no_history() {
        let history = ReplicationHistory::new(id(1));
        let asked = Position { id: ReplicationId::NONE, offset: Offset(0) };
        assert!(!history.can_continue(asked, Offset(0), Offset(10)));
    }

    #[test]
    fn a_renamed_history_forks_and_a_replaced_one_forgets() {
        let mut history = ReplicationHistory::new(id(1));
        history.continue_as(id(1), Offset(5));
        assert_eq!(history, ReplicationHistory::new(id(1)));
        history.continue_as(id(2), Offset(5));
        assert_eq!((history.previous, history.fork), (id(1), Some(Offset(6))));
        history.replace(id(3));
        assert_eq!(history, ReplicationHistory::new(id(3)));
    }
}
