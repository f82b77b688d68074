//! The short path for commands on one key: consecutive commands that a [`Pass`] admits share one [`Execution`]. This path refuses
//! nothing. A request that it declines has not begun, and takes the path of `running`.

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_commands::{Flags, Outcome};
use larder_engine::reporting::Ready;
use larder_engine::restrictions::Restriction;
use larder_protocol::reply::Reply;

use super::admission::{OneKey, Pass};
use super::audit::Audit;
use super::running::caller;
use crate::client::author::identity;
use crate::client::session::Session;
use crate::execution::{Execution, Origin};
use crate::request::Request;
use crate::server::Server;
use crate::telemetry::stats::Stats;

/// Consecutive commands of one session, at one moment.
pub struct SimpleRun<'r> {
    server: &'r Server,
    pass: Pass,
    execution: Execution<'r, 'r>,
    now: Millis,
}

impl<'r> SimpleRun<'r> {
    /// Begins one. Replies go to `out`, which the caller has taken out of the session.
    #[inline(always)]
    pub fn begin(
        server: &'r Server,
        session: &mut Session,
        pass: Pass,
        out: &'r mut Vec<u8>,
        rng: &'r mut Rng,
        now: Millis,
    ) -> SimpleRun<'r> {
        session.running.lacks_memory = false;
        let (caller, reply) = (caller(server, session), Reply::new(out, session.version));
        let view =
            || server.node.engine.keyspace.view_none(&server.node.engine.settings, session.db, now);
        let execution =
            Execution::begin(&server.node.engine, Origin::Client, caller, reply, rng, view);
        SimpleRun { server, pass, execution, now }
    }

    /// The session's output.
    #[inline(always)]
    pub fn output(&mut self) -> &Reply<'r> {
        self.execution.reply()
    }

    /// Runs a [simple](larder_engine::registry::RegisteredCommand::is_simple) command with a valid number of arguments, and
    /// returns whether it answered an error. `None` if it declines. The caller serves the keys that became `ready` before it
    /// runs another command, and notes the journal's end in the session after the last write.
    #[inline(always)]
    pub fn run(
        &mut self,
        session: &mut Session,
        request: OneKey<'_>,
        stats: &mut Stats,
        ready: &mut Vec<Ready>,
    ) -> Option<bool> {
        let (server, OneKey { entry, args, at }) = (self.server, request);
        if !self.pass.admits(server, session, request, self.now) {
            return None;
        }
        if cfg!(debug_assertions) {
            Audit { server, session, request, now: self.now }.check_gates();
        }
        if !self.execution.try_begin_again(args.at(1), at) {
            return None;
        }
        if self.pass.is_tiered() && self.declines_cold(request) {
            return None;
        }
        if args.len() >= entry.cost.words_min && self.declines_long(request) {
            return None;
        }
        let writes = entry.command.flags.has(Flags::WRITE);
        session.delivery.wrote |= writes && server.cluster.is_on();
        let request = Request::resolve(&server.node.engine.keyspace, entry, args, Some(at));
        // Each arm takes its value, so the usual one calls no destructor.
        let has_failed = match self.execution.call_in_memory(&request, ready) {
            Ok(Outcome::Done) => false,
            Ok(Outcome::Wait(_wait)) => unreachable!("a simple command never blocks"),
            Err(_error) => true,
        };
        let author = || identity!(session).author(&server.node.engine.keyspace, self.now);
        self.execution.commit_by(stats, ready, author);
        Some(has_failed)
    }

    /// Unlocks the slot if the request may be long.
    #[inline(never)]
    fn declines_long(&mut self, OneKey { entry, args, at }: OneKey<'_>) -> bool {
        let (keys, scheduler) = (self.execution.keys(), &self.server.node.scheduler);
        let estimate = entry.cost.of_values(args, [keys.contents(args.at(1), at)].into_iter());
        let declines = estimate.uncertain.is_some() || scheduler.is_long(estimate);
        if declines {
            keys.release();
        }
        declines
    }

    /// Unlocks the slot if the request may have to wait for the storage tier, for its own value or behind other requests.
    #[inline(never)]
    fn declines_cold(&mut self, OneKey { entry, args, .. }: OneKey<'_>) -> bool {
        let may_wait = (entry.command.rules.uses_values)(args)
            || self.server.node.engine.restrictions.has(Restriction::Region)
            || self.server.tier.get().is_some_and(|tier| tier.reads.held_bytes() > 0);
        let keys = self.execution.keys();
        let declines = may_wait && keys.is_cold(args.at(1));
        if declines {
            keys.release();
        }
        declines
    }
}

#[cfg(test)]
mod tests {
    use larder_commands::Args;
    use larder_engine::restrictions::Restriction::{
        AofFailing, Inconsistent, Loading, Monitored, Outrunning, Paused, ReadOnly, Stale,
        Throttled, TooFewReplicas,
    };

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
        let pass = Pass::issue(server, &session);
        let mut run = SimpleRun::begin(server, &mut session, pass, &mut out, &mut rng, now());
        for line in lines {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let entry =
                server.node.engine.registry.find(words[0]).filter(|entry| entry.is_simple).unwrap();
            let request = OneKey {
                entry,
                args: Args::new(&words),
                at: server.node.engine.keyspace.locate(words[1]),
            };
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
        let readers = [&short, &usual]
            .map(|it| (it, it.node.engine.journal.join(it.node.engine.journal.end()).unwrap()));
        let mut session = new_session(now());
        assert!(lines.iter().all(|line| run_as_sent(&mut session, &usual, line)));
        assert_eq!(run_simply(&short, &lines), Some(session.out));
        let [ours, theirs] = readers.map(|(server, reader)| {
            let parts =
                reader.read_from(&server.node.engine.journal, reader.position(), 1 << 20).unwrap();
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
            (Outrunning, true),
            (Inconsistent, false),
            (Paused, false),
            (Throttled, false),
            (Monitored, false),
            (Loading, false),
            (Stale, false),
        ] {
            let server = journaled_server();
            server.node.engine.restrictions.set(restriction, true);
            let served =
                ["STRLEN first", "INCR first"].map(|it| run_simply(&server, &[it]).is_some());
            assert_eq!(served, [serves_reads, false], "{restriction:?}");
        }
    }

    #[test]
    fn the_command_after_asking_takes_the_usual_path_which_ends_it() {
        let (server, mut session) = (server(), new_session(now()));
        session.modes.asking = true;
        assert!(!Pass::issue(&server, &session).is_open());
        assert!(run_as_sent(&mut session, &server, "GET key"));
        assert!(Pass::issue(&server, &session).is_open());
    }

    #[test]
    fn a_pass_ends_when_a_restriction_begins() {
        let (server, session) = (server(), new_session(now()));
        let (get, at) = (
            server.node.engine.registry.find(b"get").unwrap(),
            server.node.engine.keyspace.locate(b"key"),
        );
        let words: [&[u8]; 2] = [b"GET", b"key"];
        let request = OneKey { entry: get, args: Args::new(&words), at };
        let pass = Pass::issue(&server, &session);
        assert!(pass.admits(&server, &session, request, now()));
        server.node.engine.restrictions.set(Paused, true);
        assert!(!pass.admits(&server, &session, request, now()));
    }

    #[test]
    fn the_audit_notices_a_short_read_that_differs_from_its_handler() {
        let (server, session) = (journaled_server(), new_session(now()));
        let words: [&[u8]; 2] = [b"GET", b"first"];
        let (entry, at) = (
            server.node.engine.registry.find(b"get").unwrap(),
            server.node.engine.keyspace.locate(b"first"),
        );
        let request = OneKey { entry, args: Args::new(&words), at };
        let audit = Audit { server: &server, session: &session, request, now: now() };
        let passes = |answer: &[u8]| {
            let check = || audit.check_read(answer, |reply| reply, || Some(answer.to_vec()));
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(check)).is_ok()
        };
        assert!(passes(b"$1\r\n1\r\n"));
        assert!(!passes(b"$1\r\n2\r\n"));
    }
}
