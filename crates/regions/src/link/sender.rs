//! The sending end of a link. Its owner reads the journal and hands over the region's own deltas; the sender adds the
//! comparison and the marks. It outlives its connections, so a link can resume where the receiver stopped.

use std::collections::{BTreeMap, VecDeque};

use larder_base::Slot;

use super::message::KeyList;
use super::{Beat, Ledger, LinkError, Message, Node, ROUNDS_MAX, Survey, Welcome};
use crate::invalidations::Invalidations;
use crate::marks::Mark;
use crate::slot_map::{SlotMap, Slots};
use crate::stamp::{RegionId, Stamp};
use crate::variant::Variant;

/// One call of [`Sender::poll`] stops adding repairs at this much output.
const OUTPUT_BYTES: usize = 512 << 10;

/// The sending end of a link to one server.
pub struct Sender {
    region: RegionId,
    slots: Slots,
    /// The ledger's generation when the connection started.
    generation: u64,
    /// The slots that are still to be compared, apart from those in `rounds`.
    pending: Slots,
    /// The pending slots whose invalidations have not been sent.
    unsent: Slots,
    /// The slots whose comparison the receiver did not ask for. If they have an eviction mark, it is asked to compare back.
    unasked: Slots,
    rounds: VecDeque<Round>,
    acknowledged: u64,
    is_accepted: bool,
}

struct Round {
    survey: Survey,
    /// The slots that differ; `None` until the receiver has answered.
    repairs: Option<VecDeque<SlotRepair>>,
    is_done: bool,
    /// Its part of [`Sender::unasked`].
    unasked: Slots,
}

struct SlotRepair {
    slot: u16,
    /// The keys to send, each with its fingerprint if the receiver holds it too.
    keys: Vec<(Vec<u8>, Option<u64>)>,
    prunes: Vec<(u64, Vec<u64>)>,
}

impl Sender {
    /// A sender to a server of this region, whose owner reads the journal from `offset` on.
    pub fn new(region: RegionId, offset: u64) -> Sender {
        Sender {
            region,
            slots: Slots::default(),
            generation: 0,
            pending: Slots::default(),
            unsent: Slots::default(),
            unasked: Slots::default(),
            rounds: VecDeque::new(),
            acknowledged: offset,
            is_accepted: false,
        }
    }

    /// Starts on a new connection. The owner continues to read the journal at [`Sender::acknowledged`].
    pub fn start(&mut self, ledger: &mut Ledger, welcome: &Welcome, out: &mut Vec<u8>) {
        let slots = ledger.owned().and(&welcome.owned);
        let resumed = self.slots.without(&self.pending).and(&welcome.known).and(&slots);
        self.pending = slots.without(&resumed);
        (self.unsent, self.unasked) = (self.pending.clone(), self.pending.clone());
        (self.slots, self.generation) = (slots.clone(), ledger.generation());
        ledger.set_delivered(self.region, &slots, false);
        Message::Start { slots, resumed }.encode(out);
    }

    /// The connection has ended.
    pub fn stop(&mut self, ledger: &mut Ledger) {
        for round in self.rounds.drain(..) {
            self.pending.set(&round.survey.slots, true);
        }
        self.is_accepted = false;
        ledger.set_delivered(self.region, &self.slots, false);
    }

    /// Another sender has taken over these slots, so this one cannot resume them.
    pub fn release(&mut self, slots: &Slots) {
        self.slots.set(slots, false);
    }

    #[cfg(test)]
    pub(crate) fn region(&self) -> RegionId {
        self.region
    }

    /// The slots of the link.
    pub fn slots(&self) -> &Slots {
        &self.slots
    }

    /// The journal offset up to which the receiver has merged everything.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Whether the receiver has answered on this connection.
    pub fn is_accepted(&self) -> bool {
        self.is_accepted
    }

    /// The number of slots that are still to be compared.
    pub fn slots_to_compare(&self) -> usize {
        self.pending.len() + self.rounds.iter().map(|round| round.survey.slots.len()).sum::<usize>()
    }

    /// Sends the delta of a write in this region, if its key is in the link's slots.
    pub fn change(&self, key: &[u8], delta: &[u8], out: &mut Vec<u8>) {
        if self.slots.get(Slot::of_key(key).get()) {
            Message::Change(key, delta).encode(out);
        }
    }

    /// Sends invalidations of this region, as far as they concern the link's slots.
    pub fn invalidate(&self, entries: &Invalidations, out: &mut Vec<u8>) {
        send_invalidations(entries.within(&self.slots), out);
    }

    /// Reports those of the keys that are in the link's slots as read.
    pub fn report_reads<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, out: &mut Vec<u8>) {
        let keys: Vec<_> = keys.filter(|key| self.slots.get(Slot::of_key(key).get())).collect();
        if !keys.is_empty() {
            Message::Reads(keys).encode(out);
        }
    }

    /// Sends a beat. All deltas up to its offset must have been sent.
    pub fn beat(&mut self, beat: &Beat, ledger: &mut Ledger, out: &mut Vec<u8>) {
        self.take_recheck(ledger);
        let is_current = beat.generation == self.generation;
        if is_current && self.is_accepted && self.slots_to_compare() == 0 {
            ledger.set_delivered(self.region, &self.slots, true);
            Message::Mark(beat.clock, beat.have.clone()).encode(out);
        }
        Message::Ping(beat.offset).encode(out);
    }

    /// Does one bounded step of the comparison. Returns whether another step can follow without an answer.
    pub fn poll(&mut self, node: &mut impl Node, out: &mut Vec<u8>) -> Result<bool, LinkError> {
        if node.ledger(|ledger| ledger.generation()) != self.generation {
            return Err(LinkError::new(
                "the role, the slots or the settings of this server changed",
            ));
        }
        if let Some(round) = self.rounds.iter_mut().find(|round| !round.is_done)
            && let Some(repairs) = &mut round.repairs
        {
            round.is_done = send_repairs(repairs, node, out);
            if round.is_done {
                // A tombstone that is gone by now was not sent. Its key is evicted there when the receiver offers it.
                let mut floors = node.marks().map(|mark| mark.evicted.with_ttl);
                floors.set(&round.unasked.map(|is_unasked| !is_unasked), Stamp::NONE);
                if floors != SlotMap::default() && !Variant::NoCompareBack.is_on() {
                    Message::CompareBack(floors).encode(out);
                }
                Message::Done.encode(out);
            }
            return Ok(true);
        }
        if self.rounds.len() == ROUNDS_MAX || self.pending.is_empty() || !self.is_accepted {
            return Ok(false);
        }
        // A slot that is to be compared again waits for the repairs of its earlier round, or its keys would be sent twice.
        let unsent = self.rounds.iter().filter(|round| !round.is_done);
        let due = unsent.fold(self.pending.clone(), |due, round| due.without(&round.survey.slots));
        // A joining slot first takes the group's keys, which decide what it has to offer.
        let due = due.without(&node.marks().map(Mark::is_joining));
        if due.is_empty() {
            return Ok(false);
        }
        let unsent = std::mem::take(&mut self.unsent);
        if !unsent.is_empty() {
            send_invalidations(node.invalidations(|log| log.within(&unsent)), out);
        }
        let settled = node.marks().map(|mark| mark.settled);
        let survey = Survey::take(node, &due, &settled);
        self.pending.set(&survey.slots, false);
        Message::Compare { slots: survey.slots.clone(), settled, digests: survey.digests() }
            .encode(out);
        let unasked = self.unasked.and(&survey.slots);
        self.unasked.set(&survey.slots, false);
        self.rounds.push_back(Round { survey, repairs: None, is_done: false, unasked });
        Ok(true)
    }

    /// Handles the encoded messages of one frame from the receiver.
    pub fn handle(&mut self, mut frame: &[u8], node: &mut impl Node) -> Result<(), LinkError> {
        while !frame.is_empty() {
            match Message::decode(&mut frame)? {
                Message::Refused(reason) => return Err(LinkError::new(reason)),
                Message::Ack(offset) => {
                    self.acknowledged = self.acknowledged.max(offset);
                    if !std::mem::replace(&mut self.is_accepted, true) {
                        node.ledger(|ledger| self.take_recheck(ledger));
                    }
                }
                Message::Lists { slots, lists } => self.plan_repairs(&slots, lists)?,
                Message::Finished => {
                    let finished = self.rounds.pop_front_if(|round| round.is_done);
                    finished.ok_or_else(LinkError::out_of_turn)?;
                }
                _ => return Err(LinkError::out_of_turn()),
            }
        }
        Ok(())
    }

    fn take_recheck(&mut self, ledger: &mut Ledger) {
        let recheck = ledger.take_recheck(self.region, &self.slots);
        self.unsent.set(&recheck, true);
        self.unasked.set(&recheck, true);
        for slots in [recheck, ledger.take_compare_back(self.region, &self.slots)] {
            ledger.set_delivered(self.region, &slots, false);
            self.pending.set(&slots, true);
        }
    }

    fn plan_repairs(&mut self, slots: &Slots, lists: Vec<(u16, KeyList)>) -> Result<(), LinkError> {
        let round = self.rounds.iter_mut().find(|round| round.repairs.is_none());
        let round = round.ok_or_else(LinkError::out_of_turn)?;
        self.pending.set(&round.survey.slots.without(slots), true);
        self.unasked.set(&round.unasked.without(slots), true);
        round.unasked = round.unasked.and(slots);
        round.survey.slots = round.survey.slots.and(slots);
        let mut repairs = VecDeque::new();
        for (slot, list) in lists.into_iter().filter(|(slot, _)| slots.get(*slot)) {
            let (mut theirs, mut keys) = (BTreeMap::from_iter(list), Vec::new());
            for own in round.survey.remove(slot) {
                let digest = theirs.remove(&own.fingerprint);
                if digest.unwrap_or(0) != own.digest {
                    keys.push((own.key, digest.map(|_| own.fingerprint)));
                }
            }
            let prunes = theirs.into_keys().map(|absent| (absent, Vec::new())).collect();
            repairs.push_back(SlotRepair { slot, keys, prunes });
        }
        round.survey.keys = Vec::new();
        round.repairs = Some(repairs);
        Ok(())
    }
}

/// Sends some repairs of a round. Returns whether the round is done.
fn send_repairs(
    repairs: &mut VecDeque<SlotRepair>,
    node: &mut impl Node,
    out: &mut Vec<u8>,
) -> bool {
    while let Some(repair) = repairs.front_mut() {
        if out.len() >= OUTPUT_BYTES {
            return false;
        }
        if let Some((key, listed)) = repair.keys.pop() {
            let state = node.state(&key);
            state.encode_pieces(|piece| Message::Repair(&key, piece).encode(out));
            repair.prunes.extend(listed.map(|fingerprint| (fingerprint, state.parts())));
            continue;
        }
        if !repair.prunes.is_empty() {
            Message::Prune(repair.slot, std::mem::take(&mut repair.prunes)).encode(out);
        }
        repairs.pop_front();
    }
    true
}

fn send_invalidations(entries: Invalidations, out: &mut Vec<u8>) {
    if !entries.is_empty() {
        Message::Invalidate(entries).encode(out);
    }
}
