//! The one function that admits a request, and the verdict that the short paths cache.
//!
//! Each `Gate` answers two questions: whether one request may run (`Gate::check`), and which requests of a session pass
//! without a closer look (`Gate::opening`). `CommandRunner::admit` asks the first question of every gate. A [`Pass`] holds
//! their answers to the second. The short paths ask only the pass, so a new gate closes them without being known there.

use larder_base::time::Millis;
use larder_commands::{Args, CommandError, Flags};
use larder_engine::Engine;
use larder_engine::registry::Entry;
use larder_engine::restrictions::{Restriction, RestrictionSet};
use larder_forward::sequence::Sequence;
use larder_store::keyspace::Located;

use super::gates;
use super::outcome::Stop;
use super::routing::{self, Verdict};
use super::runner::CommandRunner;
use super::{forwarding, limits, order, ports, rights};
use crate::client::flow::Wait;
use crate::client::rejection::Rejection;
use crate::client::session::Via;
use crate::client::session::{PortRole, ReplyMode, Session};
use crate::client::view::ClientView;
use crate::request::Request;
use crate::server::Server;

/// The restrictions under which requests may have to wait.
const HOLDING: [Restriction; 6] = [
    Restriction::Paused,
    Restriction::Draining,
    Restriction::Parting,
    Restriction::Throttled,
    Restriction::BrieflyComparing,
    Restriction::AwaitingReplica,
];

/// Whether a request comes to the gates for the first time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    First,
    /// It was admitted, and its worker has waited since, for the exclusive section or for metrics.
    Resumed,
    /// A slow script holds it up. It may only end the script or change its own session.
    BesideScript,
}

impl CommandRunner<'_> {
    /// Passes a request through the gates in their order, and returns where it runs.
    ///
    /// # Errors
    /// The answer of the first gate that is closed.
    #[inline]
    pub(super) fn admit(
        &mut self,
        session: &mut Session,
        token: u64,
        request: &Request<'_>,
        attempt: Attempt,
    ) -> Result<Verdict, Stop> {
        let mut verdict = Verdict::Served;
        for gate in Gate::ALL {
            if attempt == Attempt::Resumed && !gate.can_close_meanwhile()
                || attempt == Attempt::BesideScript && gate.only_guards_data()
            {
                continue;
            }
            if gate == Gate::Limits && session.login.cleared.is_none() {
                limits::claim(self.server, session, Some(request))?;
            }
            if gate == Gate::Memory {
                session.running.lacks_memory =
                    self.server.node.is_out_of_memory() && !self.make_room(session, token);
            }
            if gate == Gate::Storage
                && self.server.node.engine.restrictions.has(Restriction::Tiered)
            {
                self.fetch_values(session, token, request)?;
            }
            let client = self.view(session);
            if let Some(place) = gate.check(self.server, client, request, self.now, attempt)? {
                verdict = place;
                // The node that runs the request checks its own state, but it cannot know of this session's transaction.
                if matches!(verdict, Verdict::Forwarded | Verdict::Deferred)
                    && gates::check_transaction(session, request.entry, request.args).is_ok()
                {
                    break;
                }
            }
        }
        Ok(verdict)
    }

    /// Admits a request that a slow script holds up. It cannot wait, and gets `busy` instead.
    ///
    /// # Errors
    /// The answer of the first gate that is closed.
    pub fn admit_beside_script(
        &mut self,
        session: &mut Session,
        token: u64,
        request: &Request<'_>,
        busy: &CommandError,
    ) -> Result<(), CommandError> {
        match self.admit(session, token, request, Attempt::BesideScript) {
            Ok(_) => Ok(()),
            Err(Stop::Rejected(Rejection::Error(error))) => Err(error),
            Err(Stop::Wait(_) | Stop::Rejected(_)) => Err(busy.clone()),
        }
    }
}

/// One reason for which a request may not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gate {
    /// The user's `max-connections` and `max-rate`, and the reserve beyond `maxclients`.
    Limits,
    /// The client has not authenticated.
    Login,
    /// CLIENT PAUSE, a failover, a slot move, the bound on snapshots or lagging replicas hold requests back.
    Pause,
    /// The user's ACL rules.
    Rights,
    /// The reader and Sentinel ports take only some commands.
    Port,
    /// Slot ownership and the state of the cluster.
    Cluster,
    /// A subscribed RESP2 connection may send only a few commands.
    Subscription,
    /// `maxmemory` is reached, and nothing can be evicted.
    Memory,
    /// Loading, a failing disk, too few replicas, and the rules of a replica.
    State,
    /// A client in MONITOR may not use keys.
    Monitor,
    /// Some commands may not be queued.
    Transaction,
    /// A client that has hung up has yet to write the same key.
    Order,
    /// A value is in the storage tier. It comes last, so that a refused request reads nothing.
    Storage,
}

/// Which requests on one key pass without a closer look. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Opening {
    Closed,
    Reads,
    ReadsAndWrites,
}

impl Opening {
    #[inline(always)]
    fn unless(is_closed: bool) -> Opening {
        if is_closed { Opening::Closed } else { Opening::ReadsAndWrites }
    }
}

impl Gate {
    /// The order decides which error a request gets if several gates are closed.
    pub(super) const ALL: [Gate; 13] = [
        Gate::Limits,
        Gate::Login,
        Gate::Pause,
        Gate::Rights,
        Gate::Port,
        Gate::Cluster,
        Gate::Subscription,
        Gate::Memory,
        Gate::State,
        Gate::Monitor,
        Gate::Transaction,
        Gate::Order,
        Gate::Storage,
    ];

    /// Checks one request. A gate that decides where the request runs returns that.
    #[inline(always)]
    pub(super) fn check(
        self,
        server: &Server,
        client: ClientView<'_>,
        request: &Request<'_>,
        now: Millis,
        attempt: Attempt,
    ) -> Result<Option<Verdict>, Stop> {
        let (session, entry, args) = (client.session, request.entry, request.args);
        match self {
            // Passing it takes a place and a share of the rate, which `admit` has claimed.
            Gate::Limits => {}
            Gate::Login => gates::check_login(session, entry, args)?,
            Gate::Pause => {
                let restrictions = server.node.engine.restrictions.current();
                if (restrictions.has_any(HOLDING)
                    || restrictions.has_any([Restriction::Outrunning]))
                    && server.holds(session, entry, args, now)
                {
                    // Such a node never hears that its failover has ended.
                    if crate::cluster::disk::has_dropped_out(server) && !request.keys.is_empty() {
                        return Err(forwarding::outage(server, session).into());
                    }
                    // The throttle is routine, so a write that it holds must run even if its client leaves.
                    let is_routine = !server.cluster.slot_jobs.pauses_reads(now)
                        && !server.holds_pop(session, entry.command)
                        && !server.node.engine.restrictions.has_any([
                            Restriction::Paused,
                            Restriction::Draining,
                            Restriction::BrieflyComparing,
                            Restriction::AwaitingReplica,
                        ]);
                    return Err(Stop::Wait(if is_routine { Wait::Throttle } else { Wait::Pause }));
                }
            }
            Gate::Rights if session.login.is_limited && gates::is_public(session, entry, args) => {}
            Gate::Rights => rights::check_request(server, client, request, now)?,
            Gate::Port => ports::check(server, client, entry, args)?,
            Gate::Cluster => {
                let is_alone = attempt == Attempt::Resumed;
                let verdict = routing::of_request(server, session, request, now, is_alone)
                    .map_err(|rejection| {
                        routing::wait_or_refuse(server, session, entry, rejection)
                    })?;
                if matches!(verdict, Verdict::Forwarded) {
                    gates::check_cluster_known(server)?;
                }
                return Ok(Some(verdict));
            }
            Gate::Subscription => gates::check_subscription(session, entry, args)?,
            Gate::Memory => {
                if session.running.lacks_memory && gates::needs_memory(session, entry, args) {
                    return Err(gates::out_of_memory(server).into());
                }
            }
            Gate::State => {
                let flags = gates::flags_of(entry, args);
                // Forwarding hides a failover, and the refusal would end the workers of some job queues.
                if server.node.engine.restrictions.has(Restriction::AofFailing)
                    && session.via != Via::Direct
                    && (flags.has(Flags::WRITE) || entry.runs_scripts || entry.is_exec)
                    && crate::cluster::disk::expects_handover(server)
                    && !crate::cluster::disk::relies_on_replica(server)
                {
                    return Err(Stop::Wait(Wait::Background));
                }
                gates::check_state(server, session, entry, flags)?;
                gates::check_settings(server, entry, args)?;
            }
            Gate::Monitor => gates::check_monitor(session, entry, args)?,
            Gate::Transaction => gates::check_transaction(session, entry, args)?,
            Gate::Order => {
                if server.node.engine.restrictions.has(Restriction::Departed) {
                    order::check(&server.node, session, request)?;
                }
            }
            // Passing it pins the keys, which `admit` has done.
            Gate::Storage => {}
        }
        Ok(None)
    }

    /// Which of a session's requests pass this gate at present. An answer that depends on the request or on the moment
    /// belongs into [`Pass::admits`].
    #[inline(always)]
    fn opening(
        self,
        server: &Server,
        session: &Session,
        port: PortRole,
        restrictions: RestrictionSet,
    ) -> Opening {
        match self {
            // Only a session that has authenticated is cleared, so one test serves both gates.
            Gate::Limits | Gate::Login => Opening::unless(session.login.cleared != Some(port)),
            Gate::Port => match port {
                PortRole::General => Opening::ReadsAndWrites,
                PortRole::Reader => Opening::Reads,
                PortRole::Sentinel => Opening::Closed,
            },
            Gate::Pause if restrictions.has_any(HOLDING) => Opening::Closed,
            Gate::Pause if restrictions.has_any([Restriction::Outrunning]) => Opening::Reads,
            Gate::Pause => Opening::ReadsAndWrites,
            // The rights of a limited user depend on each request.
            Gate::Rights => Opening::ReadsAndWrites,
            // ASKING holds for one request, and only the usual path ends it. Only that path skips requests, too.
            Gate::Cluster => Opening::unless(
                session.modes.asking
                    || session.modes.sequence == Sequence::Halted
                    || forwarding::may_overtake(server, session),
            )
            .min(match restrictions.has_any([Restriction::ClosedDatabase]) {
                true => Opening::Reads,
                false => Opening::ReadsAndWrites,
            }),
            Gate::Subscription => Opening::unless(gates::only_listens(session)),
            Gate::Memory => Opening::unless(server.node.must_make_room()),
            Gate::State => {
                let is_redirected =
                    session.modes.redirects && server.node.engine.keyspace.is_passive();
                if is_redirected || restrictions.has_any(gates::REFUSING_READS) {
                    Opening::Closed
                } else if restrictions.has_any(gates::REFUSING_WRITES) {
                    Opening::Reads
                } else {
                    Opening::ReadsAndWrites
                }
            }
            // Only the usual path leaves the reads of an observer out of the hit ratio.
            Gate::Monitor => Opening::unless(session.modes.monitor || session.is_observer),
            Gate::Transaction => Opening::unless(session.multi.is_some()),
            Gate::Order => Opening::unless(restrictions.has_any([Restriction::Departed])),
            // Only the usual path releases what a parked request holds. A short path declines a cold key under its lock.
            Gate::Storage => Opening::unless(
                session.running.claim.as_ref().is_some_and(|claim| claim.is_in_use()),
            ),
        }
    }

    /// Whether it concerns only requests that use data, none of which runs beside a slow script.
    fn only_guards_data(self) -> bool {
        matches!(
            self,
            Gate::Pause | Gate::Cluster | Gate::Memory | Gate::State | Gate::Order | Gate::Storage
        )
    }

    /// Whether another thread can close it for a request that it has admitted. An admitted request keeps its right to memory.
    fn can_close_meanwhile(self) -> bool {
        match self {
            Gate::Pause | Gate::Rights | Gate::Cluster | Gate::State | Gate::Order => true,
            Gate::Limits
            | Gate::Login
            | Gate::Port
            | Gate::Subscription
            | Gate::Memory
            | Gate::Monitor
            | Gate::Transaction
            | Gate::Storage => false,
        }
    }
}

/// A request whose only key is its first argument.
#[derive(Clone, Copy)]
pub struct OneKey<'b> {
    /// The command.
    pub entry: Entry,
    /// All its words.
    pub args: Args<'b>,
    /// Where its key is.
    pub at: Located,
}

/// The verdict of all gates on a session's requests for one key. It holds until the session's next request on the usual path,
/// and at most for one loop turn. Users and the role of the server change only between two turns.
#[derive(Clone, Copy, Debug)]
pub struct Pass {
    opening: Opening,
    /// Any change of these ends the pass.
    restrictions: RestrictionSet,
    /// Turns a key's slot into its routing slot.
    routing_mask: u16,
}

impl Pass {
    /// Asks every gate. The pass is closed on the reader and Sentinel ports, so the other ports pay nothing for those.
    #[inline]
    pub fn issue(server: &Server, session: &Session) -> Pass {
        Pass::on_port(server, session, PortRole::General)
    }

    /// Asks every gate. The pass is closed unless the session's port has this role.
    #[inline(always)]
    pub fn on_port(server: &Server, session: &Session, port: PortRole) -> Pass {
        let restrictions = server.node.engine.restrictions.current();
        // The compiler does not unroll a loop over the gates, which then costs 1 % of a pipelined GET. A new gate fails to
        // compile here until it is asked too.
        let [
            limits,
            login,
            pause,
            rights,
            role,
            cluster,
            subscription,
            memory,
            state,
            monitor,
            transaction,
            order,
            storage,
        ] = Gate::ALL;
        let opening = Opening::unless(needs_usual_path(server, session, restrictions))
            .min(limits.opening(server, session, port, restrictions))
            .min(login.opening(server, session, port, restrictions))
            .min(pause.opening(server, session, port, restrictions))
            .min(order.opening(server, session, port, restrictions))
            .min(rights.opening(server, session, port, restrictions))
            .min(role.opening(server, session, port, restrictions))
            .min(cluster.opening(server, session, port, restrictions))
            .min(subscription.opening(server, session, port, restrictions))
            .min(memory.opening(server, session, port, restrictions))
            .min(state.opening(server, session, port, restrictions))
            .min(monitor.opening(server, session, port, restrictions))
            .min(transaction.opening(server, session, port, restrictions))
            .min(storage.opening(server, session, port, restrictions));
        Pass {
            opening,
            restrictions,
            routing_mask: server.node.engine.keyspace.routing_mask(session.db),
        }
    }

    /// Whether a key may be cold.
    #[inline]
    pub fn is_tiered(self) -> bool {
        self.restrictions.has_any([Restriction::Tiered])
    }

    /// Whether it admits any request.
    #[inline]
    pub fn is_open(self) -> bool {
        self.opening != Opening::Closed
    }

    /// Whether it admits a request of its session. If not, the request takes the usual path.
    #[inline(always)]
    pub fn admits(
        self,
        server: &Server,
        session: &Session,
        request: OneKey<'_>,
        now: Millis,
    ) -> bool {
        let OneKey { entry, args, at } = request;
        let writes = entry.command.flags.has(Flags::WRITE);
        let slot = at.slot & self.routing_mask;
        let is_admitted = self.opening
            >= if writes { Opening::ReadsAndWrites } else { Opening::Reads }
            && server.node.engine.restrictions.current() == self.restrictions
            && (server.cluster.is_open(slot) || reads_copy(server, session, slot))
            && server.cluster.is_before_deadline(now)
            && !(writes && server.node.must_make_room())
            && (!session.login.is_limited
                || has_rights(&server.node.engine, session, entry, args, at));
        if is_admitted && writes && server.cluster.is_on() {
            server.cluster.note_write();
        }
        is_admitted
    }
}

/// Whether a client of the reader port may use this replica's copy of a key.
#[cold]
#[inline(never)]
fn reads_copy(server: &Server, session: &Session, slot: u16) -> bool {
    server.cluster.is_copy_open(session.port, slot)
}

/// Apart from the loops of the short paths, which most users run without it.
#[inline(never)]
fn has_rights(
    engine: &Engine,
    session: &Session,
    entry: Entry,
    args: Args<'_>,
    at: Located,
) -> bool {
    rights::allows(session, &Request::resolve(&engine.keyspace, entry, args, Some(at)))
}

/// Whether a session's commands need work around them that only the usual path does: tracking, MONITOR, dropping the reply, or
/// ending a reply that outgrows the output limit.
#[inline(always)]
fn needs_usual_path(server: &Server, session: &Session, restrictions: RestrictionSet) -> bool {
    session.tracker.is_some()
        || session.modes.reply_mode != ReplyMode::On
        || session.modes.no_touch
        || restrictions.has_any([Restriction::Monitored, Restriction::AllLong])
        || server.reply_max(session) != usize::MAX
}
