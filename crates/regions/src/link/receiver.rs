//! The receiving end of a link. It checks everything that arrives, answers comparisons, and repairs stale slots: those whose
//! data is older than tombstones that the sender has already forgotten.
//!
//! A settled write that a region does not hold is dead. A receiver ignores such a write (`State::screen`), and a comparison
//! removes it from the other side (`State::prune`). So a restored region is never shut out, and its new writes count at once.
//! Refusing everything from a stale slot would not help against a write that arrives late after a failover.
//!
//! A comparison's changes are not forwarded, because a first sync would then send all data to third regions. A slot is compared
//! again with the others only if it regained a write that its own region had lost, or if a peer's primary changed.
//!
//! Receivers store invalidations too, with one stamp per region. Resending all tombstones on each new link would repeat misses,
//! and a deletion that its own region lost in a failover would never reach the rest.
//!
//! A joining slot is repaired like a stale one, but it keeps the shared keys that the group lacks (`State::contribution`).
//!
//! During a change of prefixes, a comparison proves that the sender has the new ones. All its later deletions will travel, so that
//! is the moment to drop the keys whose earlier deletions did not.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use larder_base::Slot;
use larder_base::time::Millis;

use super::{
    AHEAD_MS_MAX, Arrival, CLOCK_OFFSET_MS_MAX, Ledger, LinkError, Message, Node, ROUNDS_MAX,
    Survey,
};
use crate::invalidations::Invalidations;
use crate::marks::Mark;
use crate::settings::{Member, Mode, Settings};
use crate::slot_map::{SlotMap, Slots};
use crate::stamp::Stamp;
use crate::state::{Received, State, fingerprint};
use crate::variant::Variant;

/// The receiving end of a link from one server.
pub struct Receiver {
    settings: Settings,
    from: Member,
    sender: u64,
    /// The link's number in the ledger, once it has started.
    id: Option<u64>,
    slots: Slots,
    rounds: VecDeque<Round>,
    findings: Findings,
    /// The pieces so far of the latest key that was sent for a joining slot.
    gathered: Option<(Vec<u8>, State)>,
    /// The slots in which this link has dropped the keys that a change of prefixes makes `invalidate` keys.
    swept: Slots,
}

struct Round {
    slots: Slots,
    stale: Slots,
    /// A part of the stale slots.
    joining: Slots,
    /// The sender's marks.
    settled: SlotMap<Stamp>,
}

/// What the messages of a frame have revealed.
#[derive(Default)]
struct Findings {
    repaired_keys: u64,
    /// The slots in which the sender holds dead writes.
    for_sender: BTreeSet<u16>,
    /// The slots in which third regions may differ.
    for_others: BTreeSet<u16>,
}

impl Receiver {
    /// A receiver for a sender whose [`Hello`](super::Hello) has been checked.
    pub fn new(settings: Settings, from: Member, sender: u64) -> Receiver {
        let (slots, rounds, findings, gathered, swept) = Default::default();
        Receiver { settings, from, sender, id: None, slots, rounds, findings, gathered, swept }
    }

    /// The connection has ended.
    pub fn stop(&mut self, ledger: &mut Ledger) {
        self.report(ledger);
        if let Some(id) = self.id.take() {
            ledger.close(id);
        }
    }

    /// Handles the encoded messages of one frame, and appends the answers. The frames of a server's links must be
    /// handled one at a time.
    pub fn handle(
        &mut self,
        mut frame: &[u8],
        node: &mut impl Node,
        out: &mut Vec<u8>,
    ) -> Result<(), LinkError> {
        let now = node.now();
        if let Some(id) = self.id {
            node.ledger(|ledger| ledger.note_input(id, now))?;
        }
        while !frame.is_empty() {
            match (Message::decode(&mut frame)?, self.id) {
                (Message::Start { slots, resumed }, None) => {
                    let claim = (&slots, &resumed);
                    let id = node.ledger(|it| it.admit(&self.from, self.sender, claim, now))?;
                    (self.id, self.slots) = (Some(id), slots);
                    Message::Ack(0).encode(out);
                }
                (Message::Change(key, state), Some(_)) => {
                    self.merge(key, state, Arrival::Streamed, node)?;
                }
                (Message::Repair(key, state), Some(_)) => {
                    self.merge(key, state, Arrival::Compared, node)?;
                }
                (Message::Compare { slots, settled, digests }, Some(id)) => {
                    self.compare(id, &slots, settled, digests, node)?.encode(out);
                }
                (Message::Prune(slot, keys), Some(_)) => self.prune(slot, keys, node)?,
                (Message::Done, Some(_)) => {
                    self.finish_round(node)?;
                    Message::Finished.encode(out);
                }
                (Message::Ping(offset), Some(_)) => Message::Ack(offset).encode(out),
                (Message::Mark(clock, have), Some(id)) => {
                    let clock = self.accept_clock(clock, &have, node)?;
                    node.ledger(|ledger| {
                        self.report(ledger);
                        ledger.note_mark(id, clock, &have, now);
                    });
                }
                (Message::Reads(keys), Some(_)) => {
                    let is_shared = |key: &&[u8]| self.settings.mode_of(key) == Some(Mode::Shared);
                    keys.into_iter().filter(is_shared).for_each(|key| node.count_use(key));
                }
                (Message::CompareBack(mut floors), Some(_)) => {
                    floors.set(&self.slots.map(|is_linked| !is_linked), Stamp::NONE);
                    node.ledger(|ledger| ledger.ask_to_compare_back(self.from.id, &floors));
                }
                (Message::Invalidate(entries), Some(_)) => self.invalidate(&entries, node)?,
                _ => return Err(LinkError::out_of_turn()),
            }
        }
        Ok(())
    }

    fn invalidate(&self, entries: &Invalidations, node: &mut impl Node) -> Result<(), LinkError> {
        self.check_ahead(entries.newest(), node.now(), AHEAD_MS_MAX)?;
        let marks = node.marks();
        let news = node.invalidations(|log| log.news(entries.within(&self.slots), &marks));
        if news.is_empty() {
            return Ok(());
        }
        // Third regions may lack what this region has lost in a failover.
        let own = self.settings.own().map(|own| own.id).unwrap_or_default();
        let regained = news.of_region(own).slots();
        node.invalidate(news)?;
        node.ledger(|ledger| ledger.recheck(&regained, Some(self.from.id)));
        Ok(())
    }

    /// The stamp up to which a mark with this clock counts here.
    fn accept_clock(
        &self,
        clock: Stamp,
        have: &SlotMap<Stamp>,
        node: &mut impl Node,
    ) -> Result<Stamp, LinkError> {
        let now = node.now();
        let newest = have.runs().map(|(_, have)| have).max().unwrap_or_default();
        // If the clocks of all regions were ahead together, so are their marks, and the sender's clock cannot fall below these.
        if newest.is_ahead_of(now) {
            self.check_ahead(clock, now, AHEAD_MS_MAX)?;
            return Ok(clock.min(Stamp::at(now)));
        }
        self.check_ahead(clock, now, CLOCK_OFFSET_MS_MAX)?;
        node.observe(clock);
        Ok(clock)
    }

    fn check_ahead(&self, stamp: Stamp, now: Millis, limit_ms: i64) -> Result<(), LinkError> {
        let ahead = stamp.time().since(now);
        if ahead > limit_ms {
            return Err(LinkError(format!(
                "region '{}' sends stamps that are {ahead} ms ahead of the clock of '{}': synchronize the clocks",
                self.from.name, self.settings.own_name
            )));
        }
        Ok(())
    }

    fn merge(
        &mut self,
        key: &[u8],
        state: &[u8],
        how: Arrival,
        node: &mut impl Node,
    ) -> Result<(), LinkError> {
        let (slot, state) = (Slot::of_key(key).get(), State::decode(state)?);
        if state == State::default() {
            // The sender forgot the key after it had compared it.
            return Ok(());
        }
        if self.settings.received_mode_of(key) != Some(state.mode()) || !self.slots.get(slot) {
            return Err(LinkError::new("the peer sent a key outside the agreed prefixes or slots"));
        }
        let (made, now) = (state.head.made, node.now());
        self.check_ahead(made, now, AHEAD_MS_MAX)?;
        if !made.is_ahead_of(now) {
            node.observe(made);
        }
        let is_joining = self.rounds.front().is_some_and(|round| round.joining.get(slot));
        if is_joining && how == Arrival::Compared && state.mode() == Mode::Shared {
            match &mut self.gathered {
                Some((name, pieces)) if name == key => pieces.merge(state),
                _ => {
                    self.join_gathered(node)?;
                    self.gathered = Some((key.to_vec(), state));
                }
            }
            return Ok(());
        }
        let received = node.receive(key, state, how)?;
        self.note(slot, received, how);
        Ok(())
    }

    /// Merges the gathered key. Its pieces follow each other, so it is complete when the comparison has gone on.
    fn join_gathered(&mut self, node: &mut impl Node) -> Result<(), LinkError> {
        if let Some((key, state)) = self.gathered.take() {
            let received = node.join(&key, state)?;
            self.note(Slot::of_key(&key).get(), received, Arrival::Compared);
        }
        Ok(())
    }

    fn note(&mut self, slot: u16, received: Received, how: Arrival) {
        if received.had_dead_writes {
            self.findings.for_sender.insert(slot);
        }
        if how == Arrival::Compared && received.changed {
            self.findings.repaired_keys += 1;
            self.findings.for_others.extend(received.regained.then_some(slot));
        }
    }

    fn compare(
        &mut self,
        id: u64,
        slots: &Slots,
        settled: SlotMap<Stamp>,
        digests: Vec<(u16, u64)>,
        node: &mut impl Node,
    ) -> Result<Message<'static>, LinkError> {
        if self.rounds.len() == ROUNDS_MAX || !slots.without(&self.slots).is_empty() {
            return Err(LinkError::out_of_turn());
        }
        // New writes must exceed what has settled, even if that is ahead.
        let newest = settled.values_in(slots).max().unwrap_or_default();
        self.check_ahead(newest, node.now(), AHEAD_MS_MAX)?;
        node.observe(newest);
        let is_stale = |have: Stamp, settled| have < settled && !Variant::NoStaleCheck.is_on();
        let marks = node.marks();
        let stale =
            marks.zip(&settled, |own, theirs| own.is_joining() || is_stale(own.have, theirs));
        let stale = stale.and(slots);
        if !stale.is_empty() {
            node.ledger(|ledger| ledger.begin_repair(id, &self.slots));
        }
        let mut survey = Survey::take(node, slots, &settled);
        let (own, theirs) = (BTreeSet::from_iter(survey.digests()), BTreeSet::from_iter(digests));
        let differing: BTreeSet<u16> = own.symmetric_difference(&theirs).map(|it| it.0).collect();
        let slots = survey.slots.clone();
        let list = |slot: u16| {
            let present = survey.remove(slot).into_iter().filter(|key| key.digest != 0);
            (slot, present.map(|key| (key.fingerprint, key.digest)).collect())
        };
        let lists = differing.into_iter().filter(|slot| slots.get(*slot)).map(list).collect();
        let (stale, joining) = (stale.and(&slots), marks.map(Mark::is_joining).and(&slots));
        self.rounds.push_back(Round { slots: slots.clone(), stale, joining, settled });
        Ok(Message::Lists { slots, lists })
    }

    fn prune(
        &mut self,
        slot: u16,
        keys: Vec<(u64, Vec<u64>)>,
        node: &mut impl Node,
    ) -> Result<(), LinkError> {
        self.join_gathered(node)?;
        let round = self.rounds.front().filter(|round| round.slots.get(slot));
        let round = round.ok_or_else(LinkError::out_of_turn)?;
        let (settled, is_joining) = (round.settled.get(slot), round.joining.get(slot));
        let keys = BTreeMap::from_iter(keys);
        for key in node.keys(slot) {
            let Some(parts) = keys.get(&fingerprint(&key)) else { continue };
            if is_joining && parts.is_empty() && self.settings.mode_of(&key) == Some(Mode::Shared) {
                node.join(&key, State::default())?;
            }
            if node.prune(&key, settled, parts)? {
                self.findings.repaired_keys += 1;
                self.findings.for_others.insert(slot);
            }
        }
        Ok(())
    }

    fn finish_round(&mut self, node: &mut impl Node) -> Result<(), LinkError> {
        self.join_gathered(node)?;
        let Round { slots, stale, settled, .. } =
            self.rounds.pop_front().ok_or_else(LinkError::out_of_turn)?;
        if self.settings.starts_to_invalidate_any() {
            node.drop_newly_invalidated(&slots.without(&self.swept))?;
            self.swept.set(&slots, true);
        }
        if !stale.is_empty() {
            node.recover(&stale, &settled)?;
        }
        node.ledger(|ledger| {
            ledger.recheck(&stale, Some(self.from.id));
            self.report(ledger);
        });
        Ok(())
    }

    fn report(&mut self, ledger: &mut Ledger) {
        let Findings { repaired_keys, for_sender, for_others } = std::mem::take(&mut self.findings);
        let slots = |set: BTreeSet<u16>| Slots::of_ranges(set.into_iter().map(|slot| slot..=slot));
        ledger.note_repairs(self.from.id, repaired_keys, &slots(for_sender));
        ledger.recheck(&slots(for_others), Some(self.from.id));
    }
}
