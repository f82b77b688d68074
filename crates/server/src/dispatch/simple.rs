//! The short path for commands on one key. While a session is in no special state, nearly every gate has the same answer for
//! all its requests, so it is asked once, and consecutive commands share one [`Execution`]. This path refuses nothing: a
//! request that it declines has not begun, and takes the path of `running`.

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_commands::{Args, Flags, Outcome};
use larder_engine::registry::Entry;
use larder_engine::reporting::Ready;
use larder_engine::restrictions::Restriction::{Loading, LoadingBeside, Monitored, Paused, Stale};
use larder_protocol::reply::{Reply, Version};
use larder_store::keyspace::Located;

use super::gates::REFUSING;
use super::running::caller;
use crate::client::session::{ReplyMode, Session};
use crate::execution::{Execution, Origin};
use crate::request::Request;
use crate::server::Server;
use crate::telemetry::stats::Stats;

/// Whether the short paths are open to a session. That holds until its next command on the usual path. What other clients
/// change meanwhile, such as MONITOR, counts as if it came after its reads.
pub fn is_at_ease(server: &Server, session: &Session) -> bool {
    let (modes, listens) =
        (&session.modes, session.version == Version::Resp2 && session.subscription_count() > 0);
    let own = session.login.authenticated
        && !session.login.is_limited
        && session.multi.is_none()
        && session.tracker.is_none()
        && modes.reply_mode == ReplyMode::On
        && !modes.no_touch
        && !modes.asking
        && !(modes.redirects && server.keyspace.is_passive())
        && !listens;
    own && !server.restrictions.has_any([Paused, Loading, Stale, Monitored])
        && server.reply_max(session) == usize::MAX
        && !server.is_out_of_memory()
}

/// Consecutive commands of one session that [`is_at_ease`], at one moment.
pub struct SimpleRun<'r> {
    server: &'r Server,
    execution: Execution<'r, 'r>,
    now: Millis,
}

impl<'r> SimpleRun<'r> {
    /// Begins one. Replies go to `out`, which the caller has taken out of the session.
    #[inline(always)]
    pub fn begin(
        server: &'r Server,
        session: &mut Session,
        out: &'r mut Vec<u8>,
        rng: &'r mut Rng,
        now: Millis,
    ) -> SimpleRun<'r> {
        session.running.lacks_memory = false;
        let (caller, reply) = (caller(server, session), Reply::new(out, session.version));
        let view = || server.keyspace.view_none(&server.settings, session.db, now);
        let execution = Execution::begin(server, Origin::Client, caller, reply, rng, view);
        SimpleRun { server, execution, now }
    }

    /// The session's output.
    #[inline(always)]
    pub fn output(&mut self) -> &Reply<'r> {
        self.execution.reply()
    }

    /// Runs a [simple](larder_engine::registry::RegisteredCommand::is_simple) command with a valid number of arguments, and
    /// returns whether it answered an error. `None` if it declines. The caller serves the keys that became `ready` before it
    /// runs another command.
    #[inline(always)]
    pub fn run(
        &mut self,
        session: &mut Session,
        (entry, at, args): (Entry, Located, Args<'_>),
        stats: &mut Stats,
        ready: &mut Vec<Ready>,
    ) -> Option<bool> {
        let (server, writes) = (self.server, entry.command.flags.has(Flags::WRITE));
        let is_restricted =
            server.restrictions.has_any([Paused, Monitored, Loading, LoadingBeside, Stale])
                || (writes && server.restrictions.has_any(REFUSING));
        if is_restricted
            || session.modes.redirects
            || !server.cluster.is_open(at.slot)
            || !server.cluster.is_before_deadline(self.now)
            || server.is_out_of_memory()
            || !self.execution.try_begin_again(args.at(1), at)
        {
            return None;
        }
        if writes && server.cluster.is_on() {
            server.cluster.note_write();
            session.delivery.wrote = true;
        }
        let request = Request::resolve(&server.keyspace, entry, args, Some(at));
        let outcome = self.execution.call(&request, ready);
        self.execution.commit(stats, ready);
        assert!(!matches!(outcome, Ok(Outcome::Wait(_))), "a simple command never blocks");
        if writes && server.journal.records_effects() {
            session.replication.last_write_end = server.journal.end();
        }
        Some(outcome.is_err())
    }
}

#[cfg(test)]
mod tests {
    use larder_engine::restrictions::Restriction::{AofFailing, ReadOnly, TooFewReplicas};

    use super::*;
    use crate::dispatch::tests::{new_session, run_as_sent};
    use crate::durability::apply::tests::server;
    use crate::durability::journal::Mode;
    use crate::system::clock::now;

    /// A server whose first database exists, with a journal.
    fn journaled_server() -> Server {
        let server = server();
        server.set_journal(Mode::Own, None);
        assert!(run_as_sent(&mut new_session(now()), &server, "SET first 1"));
        server
    }

    /// Runs the lines in one [`SimpleRun`], and returns the replies. `None` if it declines one.
    fn run_simply(server: &Server, lines: &[&str]) -> Option<Vec<u8>> {
        let (mut session, mut out, mut rng) = (new_session(now()), Vec::new(), Rng::new(1));
        let mut run = SimpleRun::begin(server, &mut session, &mut out, &mut rng, now());
        for line in lines {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let entry = server.registry.find(words[0]).filter(|entry| entry.is_simple).unwrap();
            let request = (entry, server.keyspace.locate(words[1]), Args::new(&words));
            run.run(&mut session, request, &mut Stats::default(), &mut Vec::new())?;
        }
        drop(run);
        Some(out)
    }

    #[test]
    fn consecutive_commands_answer_and_propagate_as_on_the_usual_path() {
        let lines = [
            "SET a 1 PXAT 4000000000000",
            "INCR a",
            "INCRBYFLOAT a 0.5",
            "INCR a",
            "LPUSH a x",
            "SET b 1 XX",
            "HSETEX h PXAT 4000000000000 FIELDS 1 f v",
            "HSET h g w",
            "GETDEL a",
            "GET a",
            "ZADD z 1 m",
        ];
        let (short, usual) = (journaled_server(), journaled_server());
        let readers = [&short, &usual].map(|it| (it, it.journal.join(it.journal.end()).unwrap()));
        let mut session = new_session(now());
        assert!(lines.iter().all(|line| run_as_sent(&mut session, &usual, line)));
        assert_eq!(run_simply(&short, &lines), Some(session.out));
        let [ours, theirs] = readers.map(|(server, reader)| {
            let parts = reader.read_from(&server.journal, reader.position(), 1 << 20).unwrap();
            parts.iter().flat_map(|part| part.bytes().to_vec()).collect::<Vec<u8>>()
        });
        assert!(!ours.is_empty());
        assert_eq!(ours.escape_ascii().to_string(), theirs.escape_ascii().to_string());
    }

    #[test]
    fn a_restriction_leaves_what_it_concerns_to_the_usual_path() {
        for (restriction, serves_reads) in [
            (ReadOnly, true),
            (TooFewReplicas, true),
            (AofFailing, true),
            (Paused, false),
            (Monitored, false),
            (Loading, false),
            (Stale, false),
        ] {
            let server = journaled_server();
            server.restrictions.set(restriction, true);
            let served =
                ["STRLEN first", "INCR first"].map(|it| run_simply(&server, &[it]).is_some());
            assert_eq!(served, [serves_reads, false], "{restriction:?}");
        }
    }

    #[test]
    fn the_command_after_asking_takes_the_usual_path_which_ends_it() {
        let (server, mut session) = (server(), new_session(now()));
        session.modes.asking = true;
        assert!(!is_at_ease(&server, &session));
        assert!(run_as_sent(&mut session, &server, "GET key"));
        assert!(is_at_ease(&server, &session));
    }
}
