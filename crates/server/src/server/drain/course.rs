//! When a node closes its forwarding ports and clients. It must never know sockets or the clock.
//!
//! The times after a demotion fit a load balancer that finds a primary with one check, and closes a node's connections by force
//! after five failed checks. That happens between four and five check intervals after the demotion.
//!
//! A node that the Sentinel ports stop naming drains too, with or without a load balancer. They wait for that (`cluster::sentinel`).

use larder_base::time::Millis;
use larder_cluster::routing::Intake;

/// Workers of job queues get this long to record and acknowledge the jobs that they have taken. Celery loses or repeats a job
/// if one of those writes meets a closed connection.
pub(super) const POP_PAUSE_MS: i64 = 500;
/// The forwarding port stays closed for so many check intervals.
const CLOSED_INTERVALS: i64 = 5;
/// The Sentinel ports stop sending clients here so long before the port closes.
const WARNING_MS: i64 = 100;
/// A connection that was accepted just before the port closed is counted by then.
const ACCEPTED_MS: i64 = 20;
/// After its last client has left, the port stays closed for so long, while Sentinel clients learn of the successor.
const NEWS_MS: i64 = 500;

/// A set of ports, or of their clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// No port.
    #[default]
    Nothing,
    /// No port, but the clients that the forwarding port had when the cluster grew.
    Earlier,
    /// The forwarding port.
    Forwarding,
    /// The reader port and the memcached port too.
    All,
}

/// What a drain demands at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Orders {
    /// The ports that refuse connections.
    pub closed_ports: Scope,
    /// The clients that are being closed.
    pub closed_clients: Scope,
    /// Blocking pops on the forwarding port get no more elements.
    pub pauses_pops: bool,
}

/// What the node knows of itself.
#[derive(Clone, Copy, Default)]
pub(crate) struct Facts {
    /// `None` until the node has read its cluster configuration.
    pub role: Option<Role>,
    /// The cluster is down for this node. After a start, that lasts until it knows whether it was replaced.
    pub is_down: bool,
    /// `forward-check-interval`, if clients follow the primary.
    pub interval_ms: Option<i64>,
    /// Whether the forwarding port has clients.
    pub has_clients: bool,
    /// A shutdown waits for the clients, and their requests still work.
    pub is_stopping: bool,
    /// Requests would fail or hang, so nothing is gained by waiting.
    pub is_unfit: bool,
    /// The number of primaries with slots.
    pub shards: usize,
    /// A tool is changing the cluster, or has left a change unfinished.
    pub is_changing: bool,
    /// Whether this node owns slot 0, if the cluster has Sentinel ports and that slot has an owner. Those ports name the owner.
    pub is_named: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Owner,
    Replica,
    /// A primary without slots.
    Spare,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Serving,
    /// The load balancer may not have found the successor yet.
    Bridging,
    PausingPops,
    Closing,
    /// The node has started as a replica, or may turn out to be one. The load balancer may still take it for the primary that it
    /// was a moment ago, and has been counting failed checks since then, so a drain would come too late.
    Returning,
}

/// The state of the drain. Each step is timed from its own beginning, so a process pause skips none.
#[derive(Default)]
pub(crate) struct Course {
    role: Option<Role>,
    step: Step,
    since: Millis,
    /// Only a shutdown has begun these steps, so they end if it is called off.
    is_for_shutdown: bool,
    sentinel_clients: SentinelClients,
    /// When the forwarding port last had clients.
    used: Millis,
}

/// Whether the Sentinel ports have sent clients here.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum SentinelClients {
    #[default]
    None,
    Welcome,
    /// Another node has become their primary.
    Leaving,
}

/// The longest time from the beginning of a drain until clients are closed.
pub(crate) fn lead_ms(interval_ms: Option<i64>) -> i64 {
    interval_ms.map_or(0, |ms| ms * 3 / 2).max(POP_PAUSE_MS)
}

impl Course {
    pub fn review(&mut self, facts: Facts, now: Millis) -> Orders {
        self.sentinel_clients = match (self.sentinel_clients, facts.is_named) {
            (_, Some(true)) => SentinelClients::Welcome,
            (SentinelClients::None, _) | (_, None) => SentinelClients::None,
            (_, Some(false)) => SentinelClients::Leaving,
        };
        if facts.has_clients || self.step != Step::Closing {
            self.used = now;
        }
        let step = self.next_step(facts, now);
        if step != self.step {
            if self.step == Step::Serving {
                self.is_for_shutdown = step == Step::PausingPops;
            }
            if step == Step::Serving && self.sentinel_clients == SentinelClients::Leaving {
                self.sentinel_clients = SentinelClients::None;
            }
            (self.step, self.since) = (step, now);
        }
        self.role = facts.role;
        let scope = if facts.is_stopping { Scope::All } else { Scope::Forwarding };
        let (closed_ports, closed_clients) = match step {
            _ if facts.is_unfit => (Scope::All, Scope::All),
            Step::PausingPops if self.is_for_shutdown => (Scope::All, Scope::Nothing),
            Step::Serving | Step::Bridging | Step::PausingPops => (Scope::Nothing, Scope::Nothing),
            Step::Closing | Step::Returning => (scope, scope),
        };
        let pauses_pops = facts.has_clients && matches!(step, Step::PausingPops | Step::Closing);
        Orders { closed_ports, closed_clients, pauses_pops }
    }

    /// What the other nodes must know after a review with these facts.
    pub fn intake(&self, facts: Facts, now: Millis) -> Intake {
        let elapsed = now.since(self.since);
        let closed = if facts.has_clients { Intake::Ending } else { Intake::Over };
        match self.step {
            _ if self.sentinel_clients == SentinelClients::None => Intake::Over,
            _ if facts.is_unfit => closed,
            Step::PausingPops if self.is_for_shutdown || elapsed >= POP_PAUSE_MS - WARNING_MS => {
                Intake::Ending
            }
            Step::Serving | Step::Bridging | Step::PausingPops => Intake::Open,
            Step::Closing if elapsed < ACCEPTED_MS => Intake::Ending,
            Step::Closing | Step::Returning => closed,
        }
    }

    /// Whether a step is under way that ends with time.
    pub fn is_running(&self) -> bool {
        self.step != Step::Serving
    }

    /// Whether the forwarding port has not opened since the start.
    pub fn is_returning(&self) -> bool {
        self.step == Step::Returning
    }

    fn next_step(&self, facts: Facts, now: Millis) -> Step {
        let elapsed = now.since(self.since);
        let is_left = self.sentinel_clients == SentinelClients::Leaving;
        let follows = facts.interval_ms.is_some() && facts.role != Some(Role::Owner);
        let is_in_doubt = facts.interval_ms.is_some() && facts.is_down;
        let has_cause = facts.is_stopping
            || is_left && self.step != Step::Returning
            || follows && !self.is_for_shutdown
            || is_in_doubt && self.step == Step::Returning;
        let may_open = !facts.is_stopping
            && !facts.has_clients
            && (!is_left || self.step == Step::Returning || now.since(self.used) >= NEWS_MS)
            // The load balancer does not mark a node down that has kept other slots.
            && (is_left && !follows
                || facts.interval_ms.is_none_or(|ms| elapsed >= ms * CLOSED_INTERVALS));
        match self.step {
            Step::Serving => match (self.role, facts.role) {
                (Some(Role::Owner), _) if follows || is_left => Step::Bridging,
                (None, Some(Role::Replica)) if follows => Step::Returning,
                (None, Some(Role::Owner)) if is_in_doubt => Step::Returning,
                _ if facts.is_stopping => Step::PausingPops,
                _ => Step::Serving,
            },
            _ if !has_cause => Step::Serving,
            Step::Bridging if elapsed >= lead_ms(facts.interval_ms) - POP_PAUSE_MS => {
                Step::PausingPops
            }
            Step::PausingPops if elapsed >= POP_PAUSE_MS => Step::Closing,
            Step::PausingPops if self.is_for_shutdown && !facts.has_clients => Step::Closing,
            Step::Closing | Step::Returning if may_open => Step::Serving,
            Step::Bridging | Step::PausingPops | Step::Closing | Step::Returning => self.step,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Scope::{All, Forwarding, Nothing};
    use super::*;

    const OWNER: Facts = Facts {
        role: Some(Role::Owner),
        is_down: false,
        interval_ms: Some(500),
        has_clients: true,
        is_stopping: false,
        is_unfit: false,
        shards: 1,
        is_changing: false,
        is_named: None,
    };
    const REPLICA: Facts = Facts { role: Some(Role::Replica), ..OWNER };
    const SPARE: Facts = Facts { role: Some(Role::Spare), ..OWNER };
    const DRAINED: Facts = Facts { has_clients: false, ..REPLICA };
    const STOPPING: Facts = Facts { is_stopping: true, ..REPLICA };

    const OPEN: Orders = orders(Nothing, Nothing, false);
    const PAUSED: Orders = orders(Nothing, Nothing, true);
    const CLOSING: Orders = orders(Forwarding, Forwarding, true);
    const CLOSED: Orders = orders(Forwarding, Forwarding, false);

    const fn orders(closed_ports: Scope, closed_clients: Scope, pauses_pops: bool) -> Orders {
        Orders { closed_ports, closed_clients, pauses_pops }
    }

    #[track_caller]
    fn play(moments: &[(i64, Facts, Orders)]) {
        let mut course = Course::default();
        for (at, facts, wanted) in moments {
            assert_eq!(course.review(*facts, Millis(*at)), *wanted, "at {at}");
        }
    }

    #[test]
    fn a_node_that_loses_its_slots_bridges_drains_and_opens_again() {
        for demoted in [REPLICA, SPARE] {
            play(&[
                (0, OWNER, OPEN),
                (0, demoted, OPEN),
                (250, demoted, PAUSED),
                (749, demoted, PAUSED),
                (750, demoted, CLOSING),
                (3249, DRAINED, CLOSED),
                (3250, DRAINED, OPEN),
                (9000, demoted, OPEN),
            ]);
        }
    }

    #[test]
    fn a_process_pause_skips_no_step_and_a_promotion_ends_the_drain() {
        play(&[
            (0, OWNER, OPEN),
            (0, REPLICA, OPEN),
            (10_000, REPLICA, PAUSED),
            (20_000, REPLICA, CLOSING),
            (30_000, REPLICA, CLOSING),
            (30_001, OWNER, OPEN),
        ]);
    }

    #[test]
    fn a_node_that_the_sentinel_ports_stop_naming_drains_before_it_says_so() {
        use Intake::{Ending, Open, Over};
        let named = Facts { interval_ms: None, is_named: Some(true), ..OWNER };
        // It has lost all slots, or only slot 0.
        for role in [Role::Replica, Role::Owner] {
            let left = Facts { role: Some(role), is_named: Some(false), ..named };
            let drained = Facts { has_clients: false, ..left };
            let mut course = Course::default();
            for (at, facts, orders, intake) in [
                (0, named, OPEN, Open),
                (0, left, OPEN, Open),
                (0, left, PAUSED, Open),
                (400, left, PAUSED, Ending),
                (500, drained, CLOSED, Ending),
                (900, left, CLOSING, Ending),
                (901, drained, CLOSED, Over),
                (1399, drained, CLOSED, Over),
                (1400, drained, OPEN, Over),
                (9000, left, OPEN, Over),
                (9001, named, OPEN, Open),
            ] {
                assert_eq!(course.review(facts, Millis(at)), orders, "at {at}");
                assert_eq!(course.intake(facts, Millis(at)), intake, "at {at}");
            }
        }
    }

    #[test]
    fn nothing_closes_without_the_option() {
        let [owner, replica] = [OWNER, REPLICA].map(|it| Facts { interval_ms: None, ..it });
        play(&[(0, replica, OPEN), (1, owner, OPEN), (2, replica, OPEN), (999, replica, OPEN)]);
    }

    #[test]
    fn a_node_that_starts_as_a_primary_keeps_its_port_closed_until_it_serves() {
        let owner = Facts { has_clients: false, ..OWNER };
        let unsure = Facts { is_down: true, ..owner };
        play(&[(0, unsure, CLOSED), (100, owner, OPEN), (200, unsure, OPEN)]);
        play(&[
            (0, unsure, CLOSED),
            (100, DRAINED, CLOSED),
            (2500, DRAINED, OPEN),
            (2999, DRAINED, OPEN),
        ]);
        play(&[(0, unsure, CLOSED), (2500, unsure, OPEN)]);
        play(&[(0, Facts { interval_ms: None, ..unsure }, OPEN)]);
    }

    #[test]
    fn a_node_that_starts_as_a_replica_keeps_its_port_closed_and_a_spare_does_not() {
        play(&[(0, DRAINED, CLOSED), (2499, DRAINED, CLOSED), (2500, DRAINED, OPEN)]);
        play(&[(0, SPARE, OPEN), (1, REPLICA, OPEN), (999, REPLICA, OPEN)]);
    }

    #[test]
    fn a_shutdown_waits_for_the_bridge_and_can_be_called_off() {
        let ending = orders(All, All, true);
        play(&[
            (0, OWNER, OPEN),
            (0, STOPPING, OPEN),
            (250, STOPPING, PAUSED),
            (750, STOPPING, ending),
        ]);
        play(&[
            (0, SPARE, OPEN),
            (0, STOPPING, orders(All, Nothing, true)),
            (500, STOPPING, ending),
            (501, REPLICA, OPEN),
        ]);
    }
}
