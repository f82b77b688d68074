//! When long work may start, and which waiting request is woken. The rules have no threads, locks
//! or clock.
//!
//! 1. Requests get the pool's threads in the order in which they began to wait.
//! 2. The expected results of all running requests fit into the room for them. One may always run.
//! 3. No long request overtakes a request that waits for one of its slots or for the exclusive
//!    section. Short requests may use a slot while its waiter waits for something else.
//! 4. A *walk*, such as a large SCAN, locks one slot after the other, and starts again if one is
//!    held. Rule 3 covers that slot until the walk is done. After a second such slot, all later
//!    long requests wait, because they could otherwise stop the walk at a new slot every time.

use std::collections::BTreeMap;
use std::time::Duration;

use larder_engine::pubsub::Address;

use super::departed::Departed;
use super::queues::{Position, Queues, Resource};
use crate::system::clock::Instant;

/// A background thread that has not asked for the exclusive section within this time has given up.
const WISH_KEPT: Duration = Duration::from_millis(100);
/// A walk that has waited this long for one holder no longer delays requests for other slots.
const WALK_WAIT_MAX: Duration = Duration::from_millis(100);

/// A long request.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    /// The ID of its client, or 0 for a command from the primary or a pop that is undone.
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

/// What the rules need to know about the server.
#[derive(Clone, Copy)]
pub struct Conditions<'a> {
    /// Whether long work has a slot or the explorer's right.
    pub is_locked: &'a dyn Fn(Resource) -> bool,
    /// The memory for the results of all long work.
    pub room: usize,
    /// The time.
    pub now: Instant,
}

/// The long work that runs, and the requests that wait for it.
#[derive(Default)]
pub struct Rules {
    threads: usize,
    running: Vec<Running>,
    queues: Queues,
    /// The walks in the queues, each with the start of its last wait.
    walks: BTreeMap<Position, Instant>,
    exclusive_wanted: Option<Instant>,
    started: u64,
    /// The writes that go ahead of later ones.
    pub departed: Departed,
    /// The requests whose turn has come. The caller must pass this on to their workers.
    pub woken: Vec<Address>,
}

impl Rules {
    /// The rules for a pool of so many threads.
    pub fn new(threads: usize) -> Rules {
        Rules { threads, ..Rules::default() }
    }

    /// The position of a request that arrives now.
    pub fn next_position(&mut self) -> Position {
        self.queues.next_position()
    }

    /// What keeps a long request with these slots and this size of result from starting.
    pub fn obstacle(
        &self,
        position: Position,
        mut slots: impl Iterator<Item = Resource>,
        bytes: usize,
        conditions: Conditions<'_>,
    ) -> Option<Resource> {
        let claimed = slots.find(|slot| self.queues.before(*slot, position).next().is_some());
        // A request that needs no room may pass those that wait for some.
        let overtakes =
            self.queues.before(Resource::Thread, position).any(|it| it.is_woken || bytes > 0);
        let may_start =
            !overtakes && self.has_thread(position, conditions) && self.fits(bytes, conditions);
        claimed.or((!may_start).then_some(Resource::Thread))
    }

    /// Enters work that starts now, and returns its number. Work in the pool has a size of result.
    pub(super) fn start(&mut self, work: Work, bytes: Option<usize>, since: Instant) -> u64 {
        self.started += 1;
        let (is_in_pool, bytes) = (bytes.is_some(), bytes.unwrap_or(0));
        self.running.push(Running { work, since, number: self.started, is_in_pool, bytes });
        self.started
    }

    pub(super) fn end(&mut self, number: u64) {
        self.running.retain(|it| it.number != number);
    }

    /// Queues a request; `bytes` is given for a long one that has met an [obstacle](Rules::obstacle).
    /// Returns false if the request will not be woken, because short work has the resource.
    pub fn wait(
        &mut self,
        position: Position,
        address: Address,
        resource: Resource,
        bytes: Option<usize>,
        conditions: Conditions<'_>,
    ) -> bool {
        let changed = self.queues.enter(position, address, resource, bytes);
        self.walks.entry(position).and_modify(|since| *since = conditions.now);
        let sleeps = bytes.is_some() || self.is_held(resource, conditions);
        if !sleeps {
            self.queues.wake(position);
        }
        self.advance(changed, conditions);
        sleeps
    }

    /// A queued request begins a walk on another thread.
    pub fn begin_walk(&mut self, position: Position, address: Address, conditions: Conditions<'_>) {
        self.walks.insert(position, conditions.now);
        self.wait(position, address, Resource::Walk, None, conditions);
    }

    /// A request has run, has lost its client, or waits outside the scheduler.
    pub fn leave(&mut self, position: Position, conditions: Conditions<'_>) {
        let mut changed = self.queues.leave(position);
        changed.extend(self.walks.remove(&position).map(|_| Resource::Thread));
        self.advance(changed, conditions);
    }

    /// Wakes the next waiter of every resource that is free.
    pub fn advance_all(&mut self, conditions: Conditions<'_>) {
        self.advance(self.queues.resources(), conditions);
    }

    fn advance(&mut self, mut resources: Vec<Resource>, conditions: Conditions<'_>) {
        if resources.contains(&Resource::Exclusive) {
            resources.push(Resource::Thread);
        }
        for resource in resources {
            if let Some(position) = self.next_for(resource, conditions) {
                self.woken.push(self.queues.wake(position));
            }
        }
    }

    fn next_for(&self, resource: Resource, conditions: Conditions<'_>) -> Option<Position> {
        if self.is_held(resource, conditions) {
            return None;
        }
        for (ahead, (position, waiter)) in self.queues.of(resource).enumerate() {
            let may_run = match (resource, waiter.bytes) {
                _ if waiter.awaits != resource => false,
                _ if waiter.is_woken => return None,
                (Resource::Thread, _) if !self.has_thread(position, conditions) => return None,
                (Resource::Thread, Some(bytes)) => {
                    bytes == 0 || ahead == 0 && self.fits(bytes, conditions)
                }
                (_, bytes) => ahead == 0 || bytes.is_none(),
            };
            if may_run {
                return Some(position);
            }
        }
        None
    }

    /// Whether a resource has a holder whose end will be announced.
    fn is_held(&self, resource: Resource, conditions: Conditions<'_>) -> bool {
        match resource {
            Resource::Slot(..) | Resource::Explorer => {
                !self.running.is_empty() && (conditions.is_locked)(resource)
            }
            Resource::Thread => self.free_threads() == 0,
            Resource::Exclusive => !self.running.is_empty(),
            Resource::Departed(client) => self.departed.contains(client),
            Resource::Walk => true,
        }
    }

    fn has_thread(&self, position: Position, conditions: Conditions<'_>) -> bool {
        self.free_threads() > 0
            && !self.is_exclusive_wanted(conditions.now)
            && self.queues.before(Resource::Exclusive, position).next().is_none()
            && !self.is_behind_walk(position, conditions.now)
    }

    fn is_behind_walk(&self, position: Position, now: Instant) -> bool {
        self.walks.range(..position).any(|(walk, since)| {
            let waiter = self.queues.get(*walk).filter(|it| it.claimed_slots() > 1);
            waiter.is_some_and(|it| it.awaits == Resource::Walk || now < *since + WALK_WAIT_MAX)
        })
    }

    fn fits(&self, bytes: usize, conditions: Conditions<'_>) -> bool {
        let taken = self.running.iter().fold(0, |sum: usize, it| sum.saturating_add(it.bytes));
        taken == 0 || bytes <= conditions.room.saturating_sub(taken)
    }

    fn free_threads(&self) -> usize {
        self.threads - self.busy_threads()
    }

    pub(super) fn busy_threads(&self) -> usize {
        self.running.iter().filter(|it| it.is_in_pool).count()
    }

    fn is_exclusive_wanted(&self, now: Instant) -> bool {
        self.exclusive_wanted.is_some_and(|since| now < since + WISH_KEPT)
    }

    /// A background thread waits for long work to end. It repeats this until it has the exclusive section.
    pub fn want_exclusive(&mut self, now: Instant) {
        self.exclusive_wanted = Some(now);
    }

    /// A thread has the exclusive section.
    pub fn note_exclusive(&mut self) {
        self.exclusive_wanted = None;
    }

    /// Whether work that can pause, such as a search, should do so for the sake of other work.
    pub fn is_contended(&self, now: Instant) -> bool {
        let is_awaited = |resource| self.queue(resource).next().is_some();
        self.is_exclusive_wanted(now)
            || is_awaited(Resource::Exclusive)
            || (self.free_threads() == 0 && is_awaited(Resource::Thread))
    }

    /// Whether a script has left its event loop to a stand-in.
    pub fn has_script_outside_pool(&self) -> bool {
        self.running.iter().any(|it| it.work.is_script && !it.is_in_pool)
    }

    /// The work that runs, the oldest first.
    pub fn running(&self) -> &[Running] {
        &self.running
    }

    /// The requests in the queue of a resource.
    pub fn queue(&self, resource: Resource) -> impl Iterator<Item = Address> {
        self.queues.of(resource).map(|(_, it)| it.address)
    }

    /// Wakes all requests out of turn, so that they can be refused.
    pub fn wake_all(&mut self) {
        self.woken.extend(self.queues.waiters().map(|it| it.address));
    }

    /// How many requests wait for keys.
    pub fn parked(&self) -> usize {
        self.queues
            .waiters()
            .filter(|it| {
                !matches!(it.awaits, Resource::Thread | Resource::Exclusive | Resource::Walk)
            })
            .count()
    }

    /// How often long work has started.
    pub fn started(&self) -> u64 {
        self.started
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORK: Work = Work { client: 0, command: "hgetall", is_script: false };

    fn conditions() -> Conditions<'static> {
        Conditions { is_locked: &|_| false, room: 100, now: Instant::now() }
    }

    /// Starts a long request, or queues it with its size as its token.
    fn ask(rules: &mut Rules, bytes: usize) -> Result<u64, Position> {
        let position = rules.next_position();
        let Some(resource) = rules.obstacle(position, [].into_iter(), bytes, conditions()) else {
            return Ok(rules.start(WORK, Some(bytes), Instant::now()));
        };
        let address = Address { worker: 0, token: bytes as u64 };
        assert!(rules.wait(position, address, resource, Some(bytes), conditions()));
        Err(position)
    }

    fn woken(rules: &mut Rules) -> Vec<u64> {
        rules.advance_all(conditions());
        rules.woken.drain(..).map(|it| it.token).collect()
    }

    #[test]
    fn threads_are_given_in_the_order_of_asking() {
        let mut rules = Rules::new(1);
        rules.start(WORK, None, Instant::now());
        let [first, second, _] = [1, 2, 3].map(|bytes| ask(&mut rules, bytes));
        assert!(woken(&mut rules).is_empty() && rules.is_contended(Instant::now()));
        rules.end(first.unwrap());
        assert_eq!(woken(&mut rules), [2]);
        assert!(ask(&mut rules, 0).is_err());
        rules.leave(second.unwrap_err(), conditions());
        assert_eq!(woken(&mut rules), [3]);
    }

    #[test]
    fn results_share_their_room_and_one_of_any_size_may_run() {
        let mut rules = Rules::new(4);
        let small = [40, 40].map(|bytes| ask(&mut rules, bytes).unwrap());
        assert!(ask(&mut rules, 5000).is_err());
        assert!(ask(&mut rules, 1).is_err(), "it would overtake the large one");
        assert!(ask(&mut rules, 0).is_ok(), "it needs no room");
        small.into_iter().for_each(|number| rules.end(number));
        assert_eq!(woken(&mut rules), [5000]);
    }

    #[test]
    fn nothing_starts_while_the_exclusive_section_is_wanted() {
        let mut rules = Rules::new(4);
        rules.want_exclusive(Instant::now() + Duration::from_secs(600));
        assert!(ask(&mut rules, 1).is_err() && woken(&mut rules).is_empty());
        rules.note_exclusive();
        assert_eq!(woken(&mut rules), [1]);
    }
}
