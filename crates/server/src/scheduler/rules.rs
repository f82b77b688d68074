//! When long work may start. The rules have no threads, and are given the time.
//!
//! 1. Requests get the pool's threads in the order in which they first asked. A request that is refused holds nothing, and asks again.
//! 2. The expected results of all running requests fit into the room for them. One request may always run.
//! 3. Nothing starts while the exclusive section is wanted.
//! 4. A request does not start on a slot for which an earlier one has been parked for a while. One that needs several slots would
//!    otherwise never find them all free.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use larder_base::SlotSet;

/// A request that has not asked again within this time has left, or waits for something else.
const PLACE_KEPT: Duration = Duration::from_millis(10);
/// The same for a thread that wants the exclusive section, and for a parked request.
const WISH_KEPT: Duration = Duration::from_millis(100);
/// The most requests that have a place in the line, or among the parked ones. Further ones compete for the next free place.
const LINE_MAX: usize = 64;
/// Later long requests may overtake a parked one for this long, which keeps a busy slot from being idle between its attempts.
const OVERTAKEN_MAX: Duration = Duration::from_millis(10);

/// A long request.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    /// The ID of its client, or 0 for a command from the primary.
    pub client: u64,
    /// The worker that serves the client, and that asks again if the request has to wait.
    pub worker: usize,
    /// The name of its command.
    pub command: &'static str,
    /// The expected size of its result.
    pub bytes: usize,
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
}

/// A request that waits for slots.
struct Parked {
    client: u64,
    worker: usize,
    slots: Box<SlotSet>,
    since: Instant,
    asked: Instant,
}

/// The long work that runs or waits.
#[derive(Default)]
pub struct Rules {
    threads: usize,
    running: Vec<Running>,
    /// The requests that wait for a thread, and when each asked last.
    line: VecDeque<(Work, Instant)>,
    exclusive_wanted: Option<Instant>,
    /// Requests that wait for slots, the oldest first.
    parked: Vec<Parked>,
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
    pub fn ask(&mut self, work: Work, slots: &SlotSet, room: usize, now: Instant) -> Option<u64> {
        self.renew_parked(work.client, now);
        if self.would_overtake(work.client, slots, now) {
            if self.note_parked(work.client, now) {
                self.add_parked(work.client, work.worker, slots.clone(), now);
            }
            return None;
        }
        self.line.retain(|(it, asked)| it.client == work.client || now < *asked + PLACE_KEPT);
        let place = self.line.iter().position(|(it, _)| it.client == work.client);
        let place = place.unwrap_or(self.line.len());
        let bytes = self.running.iter().fold(0, |sum: usize, it| sum.saturating_add(it.work.bytes));
        // Small results must not overtake a large one that waits for room, or it would never get any.
        let is_next = place == 0 || room == usize::MAX;
        let fits =
            bytes == 0 || work.bytes == 0 || (is_next && work.bytes <= room.saturating_sub(bytes));
        if place < self.free_threads() && fits && !is_within(self.exclusive_wanted, WISH_KEPT, now)
        {
            self.line.remove(place);
            self.unpark(work.client);
            return Some(self.start(work, true, now));
        }
        match self.line.get_mut(place) {
            Some((_, asked)) => *asked = now,
            None if place < LINE_MAX => self.line.push_back((work, now)),
            None => {}
        }
        None
    }

    /// Enters work that runs on a thread of its own, and so cannot be refused. Returns its number.
    pub fn enter(&mut self, work: Work, now: Instant) -> u64 {
        self.start(work, false, now)
    }

    fn start(&mut self, work: Work, is_in_pool: bool, since: Instant) -> u64 {
        self.started += 1;
        self.running.push(Running { work, since, number: self.started, is_in_pool });
        self.started
    }

    fn free_threads(&self) -> usize {
        self.threads - self.running.iter().filter(|it| it.is_in_pool).count()
    }

    /// The worker of the request that gets the next thread, if one is free.
    pub fn next_for_thread(&self) -> Option<usize> {
        self.line.front().filter(|_| self.free_threads() > 0).map(|(work, _)| work.worker)
    }

    /// The worker of the request that has waited longest for any of these slots.
    pub fn next_for_slots(&self, slots: &SlotSet) -> Option<usize> {
        self.parked.iter().find(|it| slots.intersects(&it.slots)).map(|it| it.worker)
    }

    /// The work with this number is over.
    pub fn end(&mut self, number: u64) {
        self.running.retain(|it| it.number != number);
    }

    /// A client's request waits for slots, and needs no thread for now. Returns whether [`Rules::add_parked`] should follow.
    pub fn note_parked(&mut self, client: u64, now: Instant) -> bool {
        self.line.retain(|(it, _)| it.client != client);
        !self.renew_parked(client, now) && !self.running.is_empty() && self.parked.len() < LINE_MAX
    }

    /// Names the slots that a parked request needs.
    pub fn add_parked(&mut self, client: u64, worker: usize, slots: SlotSet, now: Instant) {
        self.parked.push(Parked { client, worker, slots: Box::new(slots), since: now, asked: now });
    }

    /// A client's request no longer waits for slots.
    pub fn unpark(&mut self, client: u64) {
        self.parked.retain(|it| it.client != client);
    }

    /// Returns whether the client is among the parked ones, and forgets those that have left.
    fn renew_parked(&mut self, client: u64, now: Instant) -> bool {
        self.parked.retain(|it| it.client == client || now < it.asked + WISH_KEPT);
        self.parked.iter_mut().find(|it| it.client == client).map(|it| it.asked = now).is_some()
    }

    fn would_overtake(&self, client: u64, slots: &SlotSet, now: Instant) -> bool {
        let mut earlier = self.parked.iter().take_while(|it| it.client != client);
        earlier.any(|it| now >= it.since + OVERTAKEN_MAX && slots.intersects(&it.slots))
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
        self.line.iter().filter(|(_, asked)| now < *asked + PLACE_KEPT).count()
    }

    /// How many requests are known to wait for slots.
    pub fn parked(&self, now: Instant) -> usize {
        self.parked.iter().filter(|it| now < it.asked + WISH_KEPT).count()
    }

    /// How often long work has started.
    pub fn started(&self) -> u64 {
        self.started
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANY: usize = usize::MAX;

    fn work(client: u64, bytes: usize) -> Work {
        Work {
            client,
            worker: usize::try_from(client).unwrap(),
            command: "hgetall",
            bytes,
            is_script: false,
        }
    }

    #[test]
    fn the_worker_whose_turn_has_come_is_named() {
        let (mut rules, now) = (Rules::new(1), Instant::now());
        let [first, ..] =
            [1, 2, 3].map(|client| rules.ask(work(client, 0), &SlotSet::new(), ANY, now));
        rules.add_parked(4, 4, SlotSet::of_range(0..=9), now);
        rules.add_parked(5, 5, SlotSet::all(), now);
        assert_eq!(rules.next_for_thread(), None);
        rules.end(first.unwrap());
        assert_eq!(rules.next_for_thread(), Some(2));
        let next = [9, 10].map(|slot| rules.next_for_slots(&SlotSet::of_range(slot..=slot)));
        assert_eq!(next, [Some(4), Some(5)]);
    }

    #[test]
    fn threads_are_given_in_the_order_of_asking() {
        let (mut rules, now) = (Rules::new(1), Instant::now());
        let first = rules.ask(work(1, 0), &SlotSet::new(), ANY, now).unwrap();
        assert!(
            [2, 3]
                .iter()
                .all(|client| rules.ask(work(*client, 0), &SlotSet::new(), ANY, now).is_none())
        );
        assert!(rules.is_contended(now));
        rules.end(first);
        assert!(
            [1, 3]
                .iter()
                .all(|client| rules.ask(work(*client, 0), &SlotSet::new(), ANY, now).is_none())
        );
        assert!(rules.ask(work(2, 0), &SlotSet::new(), ANY, now).is_some());
        assert_eq!(rules.waiting(now), 2);
    }

    #[test]
    fn the_line_is_bounded_and_forgets_clients_that_stop_asking() {
        let (mut rules, now) = (Rules::new(1), Instant::now());
        let first = rules.ask(work(1, 0), &SlotSet::new(), ANY, now).unwrap();
        assert!(
            (2..1000).all(|client| rules.ask(work(client, 0), &SlotSet::new(), ANY, now).is_none())
        );
        assert_eq!(rules.waiting(now), LINE_MAX);
        rules.end(first);
        assert!(rules.ask(work(999, 0), &SlotSet::new(), ANY, now + PLACE_KEPT).is_some());
    }

    #[test]
    fn results_share_their_room_and_one_of_any_size_may_run() {
        let (mut rules, now) = (Rules::new(4), Instant::now());
        let small =
            [1, 2].map(|client| rules.ask(work(client, 40), &SlotSet::new(), 100, now).unwrap());
        assert_eq!(rules.ask(work(3, 5000), &SlotSet::new(), 100, now), None);
        assert_eq!(
            rules.ask(work(4, 1), &SlotSet::new(), 100, now),
            None,
            "it would overtake the large one"
        );
        small.into_iter().for_each(|number| rules.end(number));
        assert!(rules.ask(work(3, 5000), &SlotSet::new(), 100, now).is_some());
        assert!(rules.ask(work(5, 0), &SlotSet::new(), 100, now).is_some(), "it needs no room");
    }

    #[test]
    fn nothing_starts_while_the_exclusive_section_is_wanted() {
        let (mut rules, now) = (Rules::new(4), Instant::now());
        rules.want_exclusive(now);
        assert_eq!(rules.ask(work(1, 0), &SlotSet::new(), ANY, now), None);
        rules.note_exclusive();
        assert!(rules.ask(work(1, 0), &SlotSet::new(), ANY, now).is_some());
        rules.want_exclusive(now);
        assert!(
            rules.ask(work(2, 0), &SlotSet::new(), ANY, now + WISH_KEPT).is_some(),
            "the waiter has left"
        );
    }

    #[test]
    fn work_on_its_own_thread_leaves_the_pool_free() {
        let (mut rules, now) = (Rules::new(1), Instant::now());
        rules.enter(work(0, 0), now);
        assert!(rules.ask(work(1, 0), &SlotSet::new(), ANY, now).is_some());
        assert_eq!(rules.running().len(), 2);
    }

    #[test]
    fn a_parked_request_is_overtaken_only_briefly_or_on_other_slots() {
        let (mut rules, now) = (Rules::new(8), Instant::now());
        let of = |slots: &[u16]| slots.iter().copied().filter_map(larder_base::Slot::new).collect();
        rules.ask(work(1, 0), &of(&[1]), ANY, now).unwrap();
        assert!(rules.note_parked(2, now));
        rules.add_parked(2, 2, of(&[1, 2, 3]), now);
        assert!(rules.ask(work(3, 0), &of(&[2]), ANY, now).is_some());
        let later = now + OVERTAKEN_MAX;
        assert!(rules.ask(work(4, 0), &of(&[3]), ANY, later).is_none());
        assert!(rules.ask(work(5, 0), &of(&[4]), ANY, later).is_some());
        rules.unpark(2);
        assert!(rules.ask(work(4, 0), &of(&[3]), ANY, later).is_some());
    }
}
