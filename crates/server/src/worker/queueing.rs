//! Requests that wait for a thread, or for the slots of long work. Such a request stays in its connection's input. Before the worker
//! parses it and locks its slots again, it asks the scheduler whether that could succeed.

use std::time::{Duration, Instant};

use larder_base::{Slot, SlotSet};
use larder_commands::{Args, Flags};
use larder_engine::Engine;
use larder_engine::registry::Entry;
use larder_protocol::reply::Reply;

use super::Worker;
use crate::client::connection::{Client, Parked};
use crate::client::session::Session;
use crate::dispatch::long;
use crate::dispatch::outcome::Retry;
use crate::dispatch::running::can_run_twice;
use crate::node::worker_messages::WorkerMessage;
use crate::request::Request;
use crate::scheduler::queue::Demand;
use crate::scheduler::rules::Work;

/// The scheduler does not see everything that can end a wait, such as a redirection. So a request is also tried whenever its waiting
/// time has doubled, within these bounds.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(20);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1);

/// The slots that a request will lock; `None` if it is invalid.
fn needed_slots(engine: &Engine, session: &Session, args: Args<'_>) -> Option<SlotSet> {
    let entry = engine.registry.find(args.at(0)).filter(|it| it.command.fits(args.len()))?;
    Some(match &session.multi {
        Some(multi) if entry.is_exec => {
            let watched = session.watches.keys.keys().map(|(_, key)| Slot::of_key(key));
            multi.plan.slots.iter().copied().filter_map(Slot::new).chain(watched).collect()
        }
        _ if entry.command.flags.has(Flags::LOCKS_INCREMENTALLY) => SlotSet::all(),
        _ => {
            let request = Request::resolve(&engine.keyspace, entry, args, None);
            request.keys.iter().filter_map(|key| Slot::new(key.at.slot)).collect()
        }
    })
}

fn keep_waiting(client: &mut Client, demand: Demand) {
    let now = Instant::now();
    let retry_at = now + (now - demand.since).clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
    client.connection.parked = Some(Box::new(Parked { demand, retry_at }));
}

impl Worker {
    /// The demand of a client's next request, with what its earlier attempts have shown.
    fn demand_of(&self, Client { connection, session }: &Client, slots: SlotSet) -> Demand {
        let earlier = connection.parked.as_ref().map(|it| &it.demand);
        Demand {
            client: session.id,
            worker: self.number,
            db: session.db,
            slots,
            bytes: earlier.and_then(|it| it.bytes),
            since: earlier.map_or_else(Instant::now, |it| it.since),
        }
    }

    fn room_for_results(&self) -> usize {
        let ledger = &self.server.node.ledger;
        if ledger.is_short() { 0 } else { ledger.part(8) }
    }

    /// Asks the scheduler for a thread. Without one the request gives its slots back, and has to wait.
    pub(super) fn ask_for_thread(&mut self, client: &mut Client, args: Args<'_>) -> bool {
        let (node, session) = (&self.server.node, &client.session);
        let Some(entry) = node.engine.registry.find(args.at(0)) else {
            unreachable!("only a known command is long")
        };
        let work = Work {
            client: session.id,
            command: entry.command.name,
            is_script: entry.runs_scripts
                || session.multi.as_ref().is_some_and(|it| it.plan.has_scripts),
        };
        // Replies of other nodes could not reach a client that is away.
        if client.connection.replies.is_empty() && !node.is_stopping() {
            let handover = session.running.handover.as_ref();
            let slots = handover.iter().flat_map(|it| it.slots.numbers()).filter_map(Slot::new);
            let bytes = Some(handover.map_or(0, |it| it.bytes));
            let demand = Demand { bytes, ..self.demand_of(client, slots.collect()) };
            if let Some(ticket) = node.scheduler.ask(work, &demand, self.room_for_results()) {
                client.connection.parked = None;
                self.queues.long.granted = Some((ticket, demand.slots));
                return true;
            }
            keep_waiting(client, demand);
        }
        long::release(&node.engine.keyspace, &mut client.session.running);
        false
    }

    /// Tells the scheduler which slots a parked request needs, so that later long requests cannot keep them from it.
    pub(super) fn note_parked(&self, client: &mut Client, args: Args<'_>) {
        let node = &self.server.node;
        if (client.connection.parked.is_some() || node.scheduler.has_long_work())
            && let Some(slots) = needed_slots(&node.engine, &client.session, args)
        {
            let demand = self.demand_of(client, slots);
            node.scheduler.rules().park(&demand, Instant::now());
            keep_waiting(client, demand);
        }
    }

    /// Leaves a connection among the waiting ones if its request would be refused again. Returns whether it did.
    pub(super) fn stays_parked(&mut self, client: &Client, token: u64) -> bool {
        let Some(parked) = &client.connection.parked else { return false };
        let (node, now) = (&self.server.node, Instant::now());
        // Beside a busy script, the attempt ends with an error.
        let stays = now < parked.retry_at
            && node.scripts.slow.busy().is_none()
            && !node.scheduler.rules().may_succeed(&parked.demand, self.room_for_results(), now);
        if stays {
            self.queues.barred.tokens.push(token);
            self.queues.barred.took += now.elapsed();
        }
        stays
    }

    /// Removes a client's request from the scheduler's queues.
    #[cold]
    pub(super) fn unpark(&self, client: &mut Client) {
        client.connection.parked = None;
        self.server.node.scheduler.rules().forget(client.session.id);
    }

    /// Ends a waiting or long request that has lost its purpose because its client has left. Returns whether it did.
    pub(super) fn ends_for_nobody(
        &self,
        client: &mut Client,
        args: Args<'_>,
        retry: Retry,
    ) -> bool {
        let (engine, Client { connection, session }) = (&self.server.node.engine, client);
        if !matches!(retry, Retry::Barred | Retry::Long) || session.multi.is_some() {
            return false;
        }
        let is = |kind: fn(Entry) -> bool| engine.registry.find(args.at(0)).is_some_and(kind);
        let pops =
            |it: Entry| it.command.flags.has(Flags::BLOCKING) && it.command.flags.has(Flags::WRITE);
        if retry == Retry::Barred && connection.has_hung_up && is(pops) {
            // It ends as if it had been blocked, or it would lose an element.
            session.close();
            return true;
        }
        // A read that may block decides whether the requests behind it run.
        let only_replies = |it: Entry| can_run_twice(it) && !it.command.flags.has(Flags::BLOCKING);
        let is_unread =
            connection.is_peer_gone() && !connection.codec.is_memcached() && is(only_replies);
        if is_unread {
            long::release(&engine.keyspace, &mut session.running);
            session.running.claim = None;
            // The writes behind it still run, and all replies are dropped.
            Reply::new(&mut session.out, session.version).null_array();
        }
        is_unread
    }

    /// Wakes the workers of the requests that are next for a thread, and for the `freed` slots. Their timers would leave both idle
    /// for longer than many long requests take.
    pub(super) fn call_next(&self, freed: &SlotSet) {
        let (now, rules) = (Instant::now(), self.server.node.scheduler.rules());
        let next = [rules.next_for_thread(now), rules.next_for_slots(freed, now)];
        drop(rules);
        for worker in next.into_iter().flatten().filter(|worker| *worker != self.number) {
            self.server.node.post(worker, WorkerMessage::RetryParked);
        }
    }
}
