//! A debug build checks every request of a short path against the usual path: the gates must admit it, and a read that was
//! answered without its handler must have the handler's reply. A release build calls nothing of this.
//!
//! Other threads change restrictions and keys meanwhile, so a difference counts only if it repeats.

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_commands::CommandError;
use larder_protocol::reply::Reply;

use super::admission::{Attempt, Gate, OneKey, Pass};
use super::routing::Verdict;
use crate::client::session::Session;
use crate::client::view::ClientView;
use crate::execution::{Caller, Execution, Origin};
use crate::request::Request;
use crate::server::Server;
use crate::telemetry::stats::Stats;

/// How often a difference must repeat.
const TRIES: usize = 16;
/// Longer replies are not compared, because their copies would count against `maxmemory`.
const REPLY_BYTES_MAX: usize = 16 << 10;

/// A request that a short path has taken.
#[derive(Clone, Copy)]
pub struct Audit<'a> {
    /// The server.
    pub server: &'a Server,
    /// The client.
    pub session: &'a Session,
    /// The request, as the usual path would get it.
    pub request: OneKey<'a>,
    /// The moment of the command.
    pub now: Millis,
}

impl Audit<'_> {
    /// Asserts that every gate admits the request, to run on this node.
    pub fn check_gates(self) {
        let Audit { server, session, request: OneKey { entry, args, at }, now } = self;
        let request = Request::resolve(&server.node.engine.keyspace, entry, args, Some(at));
        let client = ClientView { session, connection: None };
        // A pass checks the memory itself; the session's flag is that of an earlier request.
        let is_closed = |gate: &Gate| {
            *gate != Gate::Memory
                && !matches!(
                    gate.check(server, client, &request, now, Attempt::First),
                    Ok(None | Some(Verdict::Served))
                )
        };
        let mut closed = None;
        for _ in 0..TRIES {
            closed = Gate::ALL.into_iter().find(is_closed);
            if closed.is_none()
                || !Pass::on_port(server, session, session.port).admits(
                    server,
                    session,
                    self.request,
                    now,
                )
            {
                return;
            }
        }
        unreachable!("a short path has admitted {} past the gate {closed:?}", entry.command.name);
    }

    /// Asserts that `answer` is the handler's reply, after `translate` has put that into the client's protocol. `read_again`
    /// repeats the short read.
    pub fn check_read(
        self,
        answer: &[u8],
        translate: impl Fn(Vec<u8>) -> Vec<u8>,
        read_again: impl Fn() -> Option<Vec<u8>>,
    ) {
        self.check_gates();
        // The estimate of the hit ratio would count a second read.
        if answer.len() > REPLY_BYTES_MAX
            || self.server.node.engine.keyspace.is_sampled(self.request.at)
        {
            return;
        }
        for _ in 0..TRIES {
            let is_same = self.reply_of_handler().is_none_or(|reply| translate(reply) == answer);
            if is_same || read_again().as_deref() != Some(answer) {
                return;
            }
        }
        unreachable!("a short path answers {} unlike its handler", self.request.entry.command.name);
    }

    /// Runs the read without counting it or touching its key. `None` if another thread holds the slot.
    fn reply_of_handler(self) -> Option<Vec<u8>> {
        let Audit { server, session, request: OneKey { entry, args, at }, now } = self;
        let (mut out, mut rng, mut ready) = (Vec::new(), Rng::new(0), Vec::new());
        // If the value has gone meanwhile, CACHE.GET must not take a lease for nobody.
        let write_refusal = Some(CommandError::text("ERR This read is only compared"));
        let caller = Caller { write_refusal, ..Caller::NONE };
        let reply = Reply::new(&mut out, session.version);
        let view =
            || server.node.engine.keyspace.view_none(&server.node.engine.settings, session.db, now);
        let mut execution =
            Execution::begin(&server.node.engine, Origin::Client, caller, reply, &mut rng, view);
        if !execution.try_begin_again(args.at(1), at) || execution.keys().is_cold(args.at(1)) {
            return None;
        }
        execution.keys().serve(true, None);
        let request = Request::resolve(&server.node.engine.keyspace, entry, args, Some(at));
        // An error is written as the reply, which is compared.
        let _ = execution.call(&request, &mut ready);
        execution.commit(&mut Stats::default(), &mut ready);
        drop(execution);
        Some(out)
    }
}
