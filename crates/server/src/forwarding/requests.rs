//! Turns a request that dispatch did not run into a pending reply.

use std::sync::atomic::Ordering;

use larder_base::Slot;
use larder_commands::rules::{Forwarding, Replay, ScriptForm, Special};
use larder_commands::{Args, CommandError, Flags, Group, conditions};
use larder_engine::registry::Entry;
use larder_forward::join::Plan;
use larder_forward::line::Caller;
use larder_forward::plan::{Planner, needs_one_shard};
use larder_forward::request::{Request, Route};
use larder_forward::transaction::{Watch, is_pipelined, only_publishes};
use larder_protocol::Reply;
use larder_script::ScriptDigest;
use larder_store::keyspace::Located;

use super::listening::changes_subscriptions;
use super::view::Known;
use super::{Forwarder, Turn, invalidation, search};
use crate::client::codec;
use crate::client::connection::Client;
use crate::client::session::{PortRole, Session};
use crate::control::scripting::{Code, may_need_several_nodes};
use crate::dispatch::forwarding::{
    awaits_successor, check_written, idle_selects, lacks_session_shard, publishes_here, requests_of,
};
use crate::dispatch::multi_slot;
use crate::dispatch::queue::{self, words_of};
use crate::server::Server;
use crate::server::leaving::forget_watches;
use crate::telemetry::stats::Stats;

/// What became of a request that was to be forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taken {
    /// Its reply is pending.
    Pending,
    /// It cannot be forwarded, and its reply is in the session's output.
    Answered,
    /// It must wait for the replies that are pending already.
    NotYet,
}

impl Forwarder {
    /// Whether a request must wait for its client's pending replies. `at` is where its only key lies, if that is known.
    pub fn must_wait(
        &self,
        server: &Server,
        Client { connection, session }: &Client,
        (entry, at): (Option<Entry>, Option<Located>),
        args: Args<'_>,
    ) -> bool {
        let pending = &connection.replies;
        if pending.is_full() || connection.forwarding.is_leaving {
            return true;
        }
        let Some(entry) = entry else { return false };
        if pending.only_confirms() {
            return !changes_subscriptions(entry);
        }
        // During a slow script a stand-in serves the links, and cannot reach the script's client.
        let is_early = |slot: Slot, runs_script: bool| {
            server.cluster.is_open_to(session.port, slot.get())
                && (runs_script || pending.is_busy_with(slot))
        };
        let keyspace = &server.node.engine.keyspace;
        let is_unsharded = keyspace.is_unsharded(session.db);
        let overtakes = |slot: Slot| is_early(slot, entry.runs_scripts);
        let (row, watches) = (entry.command, session.watches.changed.is_some());
        let is_queued = !row.rules.has(Special::NotQueued);
        // Requests without keys then follow the others on one stream. The view may not show yet that this node was promoted.
        let forwards_all = || {
            (self.view.topology.is_one_shard || is_unsharded)
                && session.port != PortRole::Reader
                && lacks_session_shard(server, session)
        };
        match &session.multi {
            Some(multi) if entry.is_exec && !watches && args.len() == 1 => {
                let words = words_of(multi);
                let requests = requests_of(&server.node.engine, session, &words);
                let runs_script = requests.iter().any(Request::runs_script);
                let leaves = || match only_publishes(&requests) {
                    true => !publishes_here(server),
                    false => requests
                        .iter()
                        .any(|it| !it.keys.is_empty() || it.route() == Route::Primary),
                };
                return !(is_pipelined(&requests) || forwards_all() && leaves())
                    || requests
                        .iter()
                        .flat_map(Request::slots)
                        .any(|slot| is_early(slot, runs_script));
            }
            Some(_) => return !is_queued,
            // MULTI changes nothing but the session.
            None if matches!(row.rules.replay, Replay::Begin) => return false,
            // A message must not overtake a write that is refused and repeated.
            None if row.rules.forwarding == Forwarding::Publish => {
                return !(forwards_all() || pending.only_publishes()) || publishes_here(server);
            }
            // PING and ECHO run here, and their replies are held back. With several shards they also separate writes.
            None if row.group == Group::Connection && row.rules.has(Special::SelfContained) => {
                return !forwards_all();
            }
            None => {}
        }
        match at.and_then(|at| Slot::new(at.slot & keyspace.routing_mask(session.db))) {
            Some(slot) if entry.one_key && !entry.command.flags.has(Flags::BLOCKING) => {
                overtakes(slot)
            }
            _ => {
                let request = Request::new(entry.command, args, is_unsharded);
                let follows = request.is_pipelined_in_one_shard()
                    && (self.view.topology.is_one_shard || request.is_for_home());
                !(request.is_pipelined() || follows && forwards_all())
                    || request.slots().any(overtakes)
            }
        }
    }

    /// Whether a request cannot even be planned yet.
    #[inline]
    fn cannot_plan_yet(
        &mut self,
        turn: Turn<'_>,
        (client, token): (&Client, u64),
        (entry, args): (Entry, Args<'_>),
    ) -> bool {
        if entry.command.rules.forwarding == Forwarding::Confirms
            && awaits_successor(turn.server, &client.session.replication, turn.now)
        {
            self.touch_soon(token);
            return true;
        }
        // Planning ends the transaction, so one that runs alone must wait before that.
        !client.connection.replies.is_empty()
            && entry.is_exec
            && (args.len() > 1
                || !self.view.topology.is_one_shard && runs_alone(turn.server, client))
    }

    /// Forwards a request that has passed the gate of the user's rights. `random` is a random number.
    pub fn forward(
        &mut self,
        turn: Turn<'_>,
        (client, token): (&mut Client, u64),
        (entry, args): (Entry, Args<'_>),
        (stats, random): (&mut Stats, u64),
    ) -> Taken {
        if client.connection.replies.is_empty() {
            // This precedes the look at the routing table, so that no loss falls between the two.
            client.session.replication.written.note_request(turn.server.cluster.losses.now());
        }
        self.refresh(turn);
        self.update_profile(turn, client, token);
        self.end_watch(turn, client);
        if self.cannot_plan_yet(turn, (client, token), (entry, args)) {
            return Taken::NotYet;
        }
        let session = &client.session;
        let is_unsharded = turn.server.node.engine.keyspace.is_unsharded(session.db);
        let planner = Planner {
            is_unsharded,
            topology: &self.view.topology,
            options: self.view.options(),
            scripts: &Known { server: turn.server, view: &self.view },
            version: session.version,
            is_limited: session.login.is_limited,
            caching: session.modes.caching,
            random,
        };
        let mut deadline = self.view.deadline(turn.now);
        let request = || Request::new(entry.command, args, is_unsharded);
        let planned = match entry.command.rules.forwarding {
            _ if entry.is_exec => plan_transaction(turn.server, &planner, client, &request()),
            Forwarding::Search(form) => {
                search::plan(turn, &planner, client, form, &request(), &mut deadline).map(Some)
            }
            Forwarding::Confirms => check_written(turn.server, &mut client.session.replication)
                .and_then(|()| planner.request(&request()).map(Some)),
            Forwarding::Publish => {
                let receivers = turn.server.node.engine.pubsub.read().receivers(args.at(1));
                Ok(Some(planner.message(&request(), receivers)))
            }
            Forwarding::Invalidate => invalidation::plan(turn, &planner, client, args).map(Some),
            Forwarding::Mark => invalidation::plan_mark(turn, &planner, client, args).map(Some),
            Forwarding::Changed => {
                invalidation::plan_change(&planner, client, &request()).map(Some)
            }
            _ => plan_request(turn.server, &planner, client, &request()),
        };
        let Client { connection, session } = client;
        let taken = match planned {
            Ok(Some(plan)) if plan.is_alone && !connection.replies.is_empty() => {
                assert!(!entry.is_exec, "such a transaction has waited before it was ended");
                return Taken::NotYet;
            }
            Ok(Some(plan)) => {
                let is_wanted = session.takes_reply();
                if connection.codec.is_memcached() {
                    deadline = *connection.forwarding.get_deadline.get_or_insert(deadline);
                }
                // The reader port may be stale, so it does not wait for writes that have no owner.
                if session.port != PortRole::Reader {
                    let reads_pass = self.view.config.cluster_allow_reads_when_down;
                    let caller = Caller { worker: self.worker, token, reads_pass };
                    connection.replies.share_line(&turn.server.cluster.line, caller);
                }
                connection.replies.push(plan, is_wanted, &mut session.out, deadline);
                if session.delivery.wrote {
                    connection.replies.note_write();
                }
                if is_wanted && entry.command.rules.forwarding == Forwarding::Confirms {
                    session.replication.written.begin_wait(args);
                }
                stats.forwarded += 1;
                stats.reader_remote += u64::from(session.port == PortRole::Reader);
                self.touch(token);
                if entry.is_exec {
                    // EXEC ends the watch on the other node.
                    connection.forwarding.watch = None;
                }
                Taken::Pending
            }
            Ok(None) => {
                if session.takes_reply() {
                    Reply::new(&mut session.out, session.version).null_array();
                }
                Taken::Answered
            }
            Err(error) => {
                stats.errors += 1;
                refuse(turn.server, session, entry, &error);
                Taken::Answered
            }
        };
        session.end_what_held_once(&entry.command.rules);
        self.end_watch(turn, client);
        taken
    }
}

fn refuse(server: &Server, session: &mut Session, entry: Entry, error: &CommandError) {
    if needs_one_shard(error) {
        multi_slot::note_refusal(server, session, entry.command.name);
    }
    server.count_error_of(session, &String::from_utf8_lossy(error.as_bytes()));
    codec::write_error(session, error);
}

/// Whether a client's transaction is not pipelined with several shards.
fn runs_alone(server: &Server, client: &Client) -> bool {
    let words = client.session.multi.as_ref().map(words_of).unwrap_or_default();
    let requests = requests_of(&server.node.engine, &client.session, &words);
    let mut slots = requests.iter().flat_map(Request::slots);
    if server.node.engine.keyspace.is_unsharded(client.session.db)
        && requests.iter().flat_map(Request::slots).all(|slot| slot == Slot::HOME)
    {
        return false;
    }
    !is_pipelined(&requests) || slots.next().is_some_and(|first| slots.any(|slot| slot != first))
}

fn plan_request(
    server: &Server,
    planner: &Planner<'_>,
    client: &mut Client,
    request: &Request<'_>,
) -> Result<Option<Plan>, CommandError> {
    let mut plan = planner.request(request)?;
    if learn_script(server, request) {
        plan.require_whole_scripts();
    }
    if request.watches() {
        let watch = client.connection.forwarding.watch.get_or_insert_default();
        for (at, slot) in &request.keys {
            watch.keys.insert(&[&[client.session.db.0], request.args.at(*at)].concat());
            if watch.slots.len() < 2 && !watch.slots.contains(slot) {
                watch.slots.push(*slot);
            }
        }
        client.session.watches.changed.get_or_insert_default();
        client.session.watches.is_remote = true;
    }
    Ok(Some(plan))
}

/// Ends the session's transaction. `None` if a watched key may have changed.
fn plan_transaction(
    server: &Server,
    planner: &Planner<'_>,
    Client { connection, session }: &mut Client,
    exec: &Request<'_>,
) -> Result<Option<Plan>, CommandError> {
    let Some(multi) = session.multi.take() else {
        unreachable!("only an open transaction is forwarded")
    };
    let (remote, watches) = (connection.forwarding.watch.as_deref(), &session.watches);
    let keyspace = &server.node.engine.keyspace;
    let mut slots: Vec<Slot> =
        watches.keys.keys().map(|(db, key)| keyspace.routing_slot_of(*db, key)).collect();
    slots.extend(remote.iter().flat_map(|watch| &watch.slots));
    let is_lost = watches.changed.as_ref().is_some_and(|changed| changed.load(Ordering::Acquire));
    let place = match remote.map(|watch| watch.places.as_slice()) {
        Some([only]) if !is_lost && watches.keys.is_empty() => Some(*only),
        _ => None,
    };
    forget_watches(&server.node.engine, session);
    if multi.broken {
        return Err(queue::broken(&multi));
    }
    conditions::check(exec.args).map_err(|fault| queue::discarded(&fault))?;
    let words = words_of(&multi);
    let requests = requests_of(&server.node.engine, session, &words);
    if requests.iter().any(|it| it.row.rules.forwarding == Forwarding::Confirms) {
        check_written(server, &mut session.replication)
            .map_err(|fault| queue::abort(server, session, &fault))?;
    }
    let wide_scripts = requests.iter().filter(|request| learn_script(server, request)).count();
    let mut plan = planner.transaction(&requests, exec, Watch { slots: &slots, place })?;
    if let Some(plan) = &mut plan {
        if wide_scripts > 0 {
            plan.require_whole_scripts();
        }
        if requests.len() < words.len() {
            plan.answer_ok_at(idle_selects(&server.node.engine, session, &words));
        }
    }
    Ok(plan)
}

/// Returns whether the request runs a script that may call a command for several nodes. A Larder node refuses such a call. Other
/// members would answer it for their own shard alone, so they must not get the script.
///
/// The script of EVAL is kept. A client may then send EVALSHA for the keys of any node, and this node can supply the source.
fn learn_script(server: &Server, request: &Request<'_>) -> bool {
    let Some(form) = request.row.rules.script else { return false };
    let (known, name) = (&server.node.scripts.known, request.args.at(1));
    let code = match form {
        // The owner reports a script that does not compile.
        ScriptForm::Source => known.eval(name).ok().map(Code::Script),
        ScriptForm::Digest => {
            ScriptDigest::parse(name).and_then(|it| known.find(&it)).map(Code::Script)
        }
        ScriptForm::Function => server
            .node
            .functions
            .find(name)
            .map(|(library, function)| Code::Function(library, function)),
    };
    code.is_some_and(|code| may_need_several_nodes(server, code.reach()))
}
