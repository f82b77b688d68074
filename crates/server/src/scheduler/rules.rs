//! When long work may start. The rules have no threads, and are given the time.
//!
//! 1. Requests get the pool's threads in the order in which they first asked. A request that is refused holds nothing, and asks again.
//! 2. The expected results of all running requests fit into the room for them. One request may always run.
//! 3. Nothing starts while the exclusive section is wanted.
//! 4. A request does not start on a slot for which an earlier one has been parked for a while. One that needs several slots would
//!    otherwise never find them all free.
//! 5. A waiting request is not tried again while it is certain to be refused. Attempts take slots and time from the one that is next.

use std::time::{Duration, Instant};

use larder_base::SlotSet;
use larder_store::DbIndex;

use super::queue::{Demand, Queue};

/// A request that has not asked again within this time has left, or waits for something else.
const PLACE_KEPT: Duration = Duration::from_millis(10);
/// The same for a thread that wants the exclusive section, and for a parked request.
const WISH_KEPT: Duration = Duration::from_millis(100);
/// Later long requests may overtake a parked one for this long, which keeps a busy slot from being idle between its attempts.
const OVERTAKEN_MAX: Duration = Duration::from_millis(10);

/// A long request.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    /// The ID of its client, or 0 for a command from the primary.
    pub client: u64,
    /// The name of its command.
    pub command: &'static str,
    /// Whether it runs Lua code.
    pub is_script: bool,
}

/// Long work that has started.
#[derive(Clone, Copy, Debug)]
pub struct Running {
    /// What it is.
    pub work: Work,
    /// When it started.
    pub since: Instant,
    number: u64,
    is_in_pool: bool,
    /// The expected size of its result.
    bytes: usize,
}

/// The long work that runs or waits.
#[derive(Default)]
pub struct Rules {
    threads: usize,
    running: Vec<Running>,
    /// The slots that running work is known to hold, by its number.
    held: Vec<(u64, DbIndex, SlotSet)>,
    /// The requests that wait for a thread.
    line: Queue,
    exclusive_wanted: Option<Instant>,
    /// Requests that wait for slots.
    parked: Queue,
    started: u64,
}

fn is_within(moment: Option<Instant>, time: Duration, now: Instant) -> bool {
    moment.is_some_and(|moment| now < moment + time)
}

impl Rules {
    /// The rules for a pool of so many threads.
    pub fn new(threads: usize) -> Rules {
        Rules { threads, ..Rules::default() }
    }

    /// The size of the pool.
    pub fn threads(&self) -> usize {
        self.threads
    }

    /// Starts work on a thread of the pool and returns its number, or keeps its place in the line. `room` is the memory for the results of
    /// all long work.
    pub fn ask(&mut self, work: Work, demand: &Demand, room: usize, now: Instant) -> Option<u64> {
        if !self.has_turn(demand, room, now) {
            return None;
        }
        self.forget(demand.client);
        let number = self.start(work, true, demand.bytes.unwrap_or(0), now);
        self.held.push((number, demand.db, demand.slots.clone()));
        Some(number)
    }

    /// Whether another attempt of a waiting request could succeed. If not, it keeps its place.
    pub fn may_succeed(&mut self, demand: &Demand, room: usize, now: Instant) -> bool {
        if self.held.iter().any(|(_, db, slots)| *db == demand.db && demand.slots.intersects(slots))
        {
            self.park(demand, now);
            return false;
        }
        demand.bytes.is_none() || self.has_turn(demand, room, now)
    }

    /// Queues a long request, and returns whether it may start.
    fn has_turn(&mut self, demand: &Demand, room: usize, now: Instant) -> bool {
        let is_overtaken =
            |it: &Demand| now >= it.since + OVERTAKEN_MAX && demand.slots.intersects(&it.slots);
        if self.parked.before(demand, now).any(is_overtaken) {
            self.park(demand, now);
            return false;
        }
        // It keeps its claim to the slots while it waits for a thread.
        if self.parked.leave(demand.client) {
            self.parked.enter(demand, WISH_KEPT, now);
        }
        self.line.enter(demand, PLACE_KEPT, now);
        let place = self.line.before(demand, now).count();
        let taken = self.running.iter().fold(0, |sum: usize, it| sum.saturating_add(it.bytes));
        // Small results must not overtake a large one that waits for room, or it would never get any.
        let is_next = place == 0 || room == usize::MAX;
        let bytes = demand.bytes.unwrap_or(0);
        let fits = taken == 0 || bytes == 0 || (is_next && bytes <= room.saturating_sub(taken));
        place < self.free_threads() && fits && !is_within(self.exclusive_wanted, WISH_KEPT, now)
    }

    /// Enters work that runs on a thread of its own, and so cannot be refused. Returns its number.
    pub fn enter(&mut self, work: Work, now: Instant) -> u64 {
        self.start(work, false, 0, now)
    }

    fn start(&mut self, work: Work, is_in_pool: bool, bytes: usize, since: Instant) -> u64 {
        self.started += 1;
        self.running.push(Running { work, since, number: self.started, is_in_pool, bytes });
        self.started
    }

    fn free_threads(&self) -> usize {
        self.threads - self.running.iter().filter(|it| it.is_in_pool).count()
    }

    /// The worker of the request that gets the next thread, if one is free.
    pub fn next_for_thread(&self, now: Instant) -> Option<usize> {
        self.line.iter(now).next().filter(|_| self.free_threads() > 0).map(|it| it.worker)
    }

    /// The worker of the request that has waited longest for any of these slots.
    pub fn next_for_slots(&self, slots: &SlotSet, now: Instant) -> Option<usize> {
        self.parked.iter(now).find(|it| slots.intersects(&it.slots)).map(|it| it.worker)
    }

    /// The work with this number has released its slots.
    pub fn note_unlocked(&mut self, number: u64) {
        self.held.retain(|(other, ..)| *other != number);
    }

    /// The work with this number is over.
    pub fn end(&mut self, number: u64) {
        self.note_unlocked(number);
        self.running.retain(|it| it.number != number);
    }

    /// A request waits for slots, and needs no thread for now.
    pub fn park(&mut self, demand: &Demand, now: Instant) {
        self.line.leave(demand.client);
        self.parked.enter(demand, WISH_KEPT, now);
    }

    /// A client's request no longer waits.
    pub fn forget(&mut self, client: u64) {
        self.line.leave(client);
        self.parked.leave(client);
    }

    /// A thread waits for long work to end. It must repeat this until it has the exclusive section.
    pub fn want_exclusive(&mut self, now: Instant) {
        self.exclusive_wanted = Some(now);
    }

    /// A thread has the exclusive section.
    pub fn note_exclusive(&mut self) {
        self.exclusive_wanted = None;
    }

    /// Whether work that can pause, such as a search, should do so for the sake of other work.
    pub fn is_contended(&self, now: Instant) -> bool {
        is_within(self.exclusive_wanted, WISH_KEPT, now)
            || (self.free_threads() == 0 && self.waiting(now) > 0)
    }

    /// Whether a script has left its event loop to a stand-in.
    pub fn has_script_outside_pool(&self) -> bool {
        self.running.iter().any(|it| it.work.is_script && !it.is_in_pool)
    }

    /// The work that runs, the oldest first.
    pub fn running(&self) -> &[Running] {
        &self.running
    }

    /// How many requests have a place in the line.
    pub fn waiting(&self, now: Instant) -> usize {
        self.line.iter(now).count()
    }

    /// How many requests are known to wait for slots.
    pub fn parked(&self, now: Instant) -> usize {
        self.parked.iter(now).count()
    }

    /// How often long work has started.
    pub fn started(&self) -> u64 {
        self.started
    }
}

#[cfg(test)]
mod tests {
    use larder_base::Slot;

    use super::*;
    use crate::scheduler::queue::PLACES;

    const ANY: usize = usize::MAX;
    const WORK: Work = Work { client: 0, command: "hgetall", is_script: false };

    /// A long request. Of two with the same age, the lower client counts as the older one.
    fn demand(client: u64, slots: &[u16], since: Instant) -> Demand {
        let worker = usize::try_from(client).unwrap();
        let slots = slots.iter().copied().filter_map(Slot::new).collect();
        Demand { client, worker, db: DbIndex::default(), slots, bytes: Some(0), since }
    }

    fn ask(rules: &mut Rules, client: u64, slots: &[u16], now: Instant) -> Option<u64> {
        rules.ask(WORK, &demand(client, slots, now), ANY, now)
    }

    #[test]
    fn the_worker_whose_turn_has_come_is_named() {
        let (mut rules, now) = (Rules::new(1), Instant::now());
        let [first, ..] = [1, 2, 3].map(|client| ask(&mut rules, client, &[], now));
        rules.park(&demand(4, &[9], now), now);
        rules.park(&demand(5, &[9, 10], now), now);
        assert_eq!(rules.next_for_thread(now), None);
        rules.end(first.unwrap());
        assert_eq!(rules.next_for_thread(now), Some(2));
        let next = [9, 10].map(|slot| rules.next_for_slots(&SlotSet::of_range(slot..=slot), now));
        assert_eq!(next, [Some(4), Some(5)]);
    }

    #[test]
    fn threads_are_given_in_the_order_of_asking() {
        let (mut rules, now) = (Rules::new(1), Instant::now());
        let [first, rest @ ..] = [1, 2, 3].map(|client| ask(&mut rules, client, &[], now));
        assert_eq!(rest, [None; 2]);
        assert!(rules.is_contended(now));
        rules.end(first.unwrap());
        assert_eq!(ask(&mut rules, 1, &[], now + PLACE_KEPT / 2), None);
        assert_eq!(ask(&mut rules, 3, &[], now), None);
        assert!(ask(&mut rules, 2, &[], now).is_some());
        assert_eq!(rules.waiting(now), 2);
    }

    #[test]
    fn the_line_is_bounded_and_forgets_clients_that_stop_asking() {
        let (mut rules, now) = (Rules::new(1), Instant::now());
        let first = ask(&mut rules, 1, &[], now).unwrap();
        assert!((2..1000).all(|client| ask(&mut rules, client, &[], now).is_none()));
        assert_eq!(rules.waiting(now), PLACES);
        rules.end(first);
        assert!(ask(&mut rules, 999, &[], now + PLACE_KEPT).is_some());
    }

    #[test]
    fn a_crowd_on_one_slot_runs_in_its_order_with_one_attempt_each() {
        let (mut rules, since) = (Rules::new(4), Instant::now());
        let mut running = ask(&mut rules, 1, &[7], since).unwrap();
        // The youngest always asks first, and all places lapse between two rounds.
        let mut crowd: Vec<Demand> =
            (2..200).rev().map(|client| demand(client, &[7], since)).collect();
        for client in 2..200 {
            let now = since + WISH_KEPT * client;
            assert!(!crowd.iter().any(|it| rules.may_succeed(it, ANY, now)));
            rules.end(running);
            let tried = crowd.iter().filter(|it| rules.may_succeed(it, ANY, now));
            assert!(tried.map(|it| it.client).eq([u64::from(client)]));
            running = rules.ask(WORK, &crowd.pop().unwrap(), ANY, now).unwrap();
        }
    }

    #[test]
    fn a_short_request_waits_only_while_its_slot_is_held() {
        let (mut rules, now) = (Rules::new(1), Instant::now());
        let running = ask(&mut rules, 1, &[7], now).unwrap();
        let short = |slot| Demand { bytes: None, ..demand(2, &[slot], now) };
        assert_eq!([7, 8].map(|slot| rules.may_succeed(&short(slot), 0, now)), [false, true]);
        rules.note_unlocked(running);
        assert!(rules.may_succeed(&short(7), 0, now));
    }

    #[test]
    fn results_share_their_room_and_one_of_any_size_may_run() {
        let (mut rules, now) = (Rules::new(4), Instant::now());
        let sized = |client, bytes| Demand { bytes: Some(bytes), ..demand(client, &[], now) };
        let small = [1, 2].map(|client| rules.ask(WORK, &sized(client, 40), 100, now).unwrap());
        assert_eq!(rules.ask(WORK, &sized(3, 5000), 100, now), None);
        assert_eq!(
            rules.ask(WORK, &sized(4, 1), 100, now),
            None,
            "it would overtake the large one"
        );
        small.into_iter().for_each(|number| rules.end(number));
        assert!(rules.ask(WORK, &sized(3, 5000), 100, now).is_some());
        assert!(rules.ask(WORK, &sized(5, 0), 100, now).is_some(), "it needs no room");
    }

    #[test]
    fn nothing_starts_while_the_exclusive_section_is_wanted() {
        let (mut rules, now) = (Rules::new(4), Instant::now());
        rules.want_exclusive(now);
        assert_eq!(ask(&mut rules, 1, &[], now), None);
        rules.note_exclusive();
        assert!(ask(&mut rules, 1, &[], now).is_some());
        rules.want_exclusive(now);
        assert!(ask(&mut rules, 2, &[], now + WISH_KEPT).is_some(), "the waiter has left");
    }

    #[test]
    fn work_on_its_own_thread_leaves_the_pool_free() {
        let (mut rules, now) = (Rules::new(1), Instant::now());
        rules.enter(WORK, now);
        assert!(ask(&mut rules, 1, &[], now).is_some());
        assert_eq!(rules.running().len(), 2);
    }

    #[test]
    fn a_parked_request_is_overtaken_only_briefly_or_on_other_slots() {
        let (mut rules, now) = (Rules::new(8), Instant::now());
        ask(&mut rules, 1, &[1], now).unwrap();
        rules.park(&demand(2, &[1, 2, 3], now), now);
        assert!(ask(&mut rules, 3, &[2], now).is_some());
        let later = now + OVERTAKEN_MAX;
        assert!(ask(&mut rules, 4, &[3], later).is_none());
        assert!(ask(&mut rules, 5, &[4], later).is_some());
        rules.forget(2);
        assert!(ask(&mut rules, 4, &[3], later).is_some());
    }
}
