//! Requests through dispatch, on a server without workers. The sessions have no sockets.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_cluster::replication::Offset;
use larder_commands::{Args, CommandError};
use larder_engine::restrictions::Restriction;
use larder_net::{Mailbox, PeerAddr, Reactor};
use larder_store::DbIndex;

use super::outcome::{Outcome, Retry};
use super::runner::CommandRunner;
use crate::client::codec;
use crate::client::flow::Wait;
use crate::client::rejection::Redirect;
use crate::client::session::{Remote, Session};
use crate::control::table;
use crate::dispatch::runner::Scratch;
use crate::durability::aof_state::LAG_BYTES_MAX;
use crate::durability::apply::tests::{play, server};
use crate::durability::journal::Mode;
use crate::node::worker_messages::WorkerHandle;
use crate::pubsub::{Address, Message};
use crate::scheduler::queues::Resource;
use crate::server::Server;
use crate::system::clock::now;

/// A session without a connection.
pub(crate) fn new_session(since: Millis) -> Session {
    let address = PeerAddr::Tcp(([127, 0, 0, 1], 50_000).into());
    Session::new(1, Remote { address, is_tls: false }, true, since)
}

/// Runs a line as if it had just got the exclusive section; what was answered, if it ran.
fn run(server: &Server, line: &str) -> Option<String> {
    let mut session = new_session(now());
    run_for(&mut session, server, line).then(|| String::from_utf8(session.out).unwrap())
}

/// The same for a session; false if a pause holds the line back.
fn run_for(session: &mut Session, server: &Server, line: &str) -> bool {
    let outcome =
        with_runner(server, line, |runner, args| runner.run_exclusive(session, 0, args, &mut []));
    answer(session, outcome)
}

/// Runs a line as a worker does that has read it; false if a pause holds it back.
pub(crate) fn run_as_sent(session: &mut Session, server: &Server, line: &str) -> bool {
    loop {
        match dispatch(session, server, line) {
            Outcome::Retry(Retry::Exclusive) => return run_for(session, server, line),
            Outcome::Retry(Retry::Reports) => {
                let outcome =
                    with_runner(server, line, |runner, args| runner.resume(session, 0, args, None));
                return answer(session, outcome);
            }
            // It comes again in a later turn.
            Outcome::Retry(Retry::After(Wait::For(_) | Wait::Background | Wait::Throttle)) => {}
            outcome => return answer(session, outcome),
        }
    }
}

fn dispatch(session: &mut Session, server: &Server, line: &str) -> Outcome {
    with_runner(server, line, |runner, args| {
        runner.run(session, 0, server.node.engine.registry.find(args.at(0)), args, None)
    })
}

/// Writes what a RESP client would read; false if the request has not begun.
fn answer(session: &mut Session, outcome: Outcome) -> bool {
    match outcome {
        Outcome::Done | Outcome::Waits => {}
        Outcome::Refused(error) => codec::write_error(session, &error),
        Outcome::Elsewhere(redirect) => codec::write_redirect(session, &redirect),
        Outcome::Retry(_) => return false,
    }
    true
}

fn with_runner<R>(
    server: &Server,
    line: &str,
    run: impl FnOnce(&mut CommandRunner<'_>, Args<'_>) -> R,
) -> R {
    let mut scratch = Scratch::new(1);
    let mut runner = scratch.runner(server, 0, table::controls(), None);
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    run(&mut runner, Args::new(&words))
}

/// A server with one worker that never runs: what its connections are to hear waits for it.
fn server_with_mailbox() -> (Server, Reactor) {
    let (mut server, reactor) = (server(), Reactor::new().unwrap());
    server.node.set_workers(vec![WorkerHandle::new(Mailbox::new(reactor.waker()))]);
    (server, reactor)
}

#[test]
fn who_stops_listening_hears_first_what_was_counted_as_received() {
    let (server, _reactor) = server_with_mailbox();
    for (begin, publish, end) in [
        (&["SUBSCRIBE a"][..], "PUBLISH a news", &["UNSUBSCRIBE a"][..]),
        (&["PSUBSCRIBE *"], "PUBLISH a news", &["PUNSUBSCRIBE"]),
        (&["SSUBSCRIBE a"], "SPUBLISH a news", &["SUNSUBSCRIBE a"]),
        (&["SUBSCRIBE a"], "PUBLISH a news", &["RESET"]),
        (&["HELLO 3", "SUBSCRIBE a", "MULTI", "UNSUBSCRIBE a"], "PUBLISH a news", &["EXEC"]),
    ] {
        let mut session = new_session(now());
        assert!(begin.iter().all(|line| run_as_sent(&mut session, &server, line)));
        session.out.clear();
        assert_eq!(run(&server, publish).as_deref(), Some(":1\r\n"));
        assert!(end.iter().all(|line| run_as_sent(&mut session, &server, line)));
        let heard = String::from_utf8(session.out).unwrap();
        let message = heard.find("message").unwrap();
        let last = heard.rfind("unsubscribe").or(heard.rfind("RESET")).unwrap();
        assert!(message < heard.find("*1\r\n").unwrap_or(last) && message < last, "{heard}");
        assert_eq!(run(&server, publish).as_deref(), Some(":0\r\n"));
    }
}

#[test]
fn who_wants_no_replies_hears_messages_all_the_same() {
    for end in [&["MULTI", "PING", "UNSUBSCRIBE a", "EXEC"][..], &["RESET"]] {
        let (server, _reactor) = server_with_mailbox();
        let mut session = new_session(now());
        for line in ["HELLO 3", "SUBSCRIBE a", "CLIENT REPLY OFF"] {
            assert!(run_as_sent(&mut session, &server, line));
        }
        assert_eq!(run(&server, "PUBLISH a news").as_deref(), Some(":1\r\n"));
        session.out.clear();
        assert!(end.iter().all(|line| run_as_sent(&mut session, &server, line)));
        let heard = String::from_utf8(session.out).unwrap();
        assert!(heard.contains("news") && !heard.contains("PONG"), "{heard}");
    }
}

#[test]
fn that_a_key_was_due_is_news_even_for_who_finds_it_so() {
    let (server, _reactor) = server_with_mailbox();
    let mut session = new_session(now());
    for line in ["HELLO 3", "CLIENT TRACKING ON BCAST NOLOOP"] {
        assert!(run_as_sent(&mut session, &server, line));
    }
    let mut told = |line: &str| {
        play(&server, &["SET key value PXAT 1000"]);
        server.node.workers[0].messages_for(0);
        assert!(run_as_sent(&mut session, &server, line));
        server.node.workers[0].messages_for(0).len()
    };
    assert_eq!(["GET key", "DEL key", "SET key 1", "INCR key"].map(&mut told), [1, 1, 0, 0]);
}

#[test]
fn a_monitor_sees_which_database_a_transaction_selects() {
    let (server, _reactor) = server_with_mailbox();
    server.node.monitors.add(Address { worker: 0, token: 7 }, None);
    let mut session = new_session(now());
    for line in ["MULTI", "SELECT 5", "GET key", "SELECT 3", "EXEC"] {
        assert!(run_as_sent(&mut session, &server, line));
    }
    let shown = |message: Arc<Message>| {
        let Message::Raw(line) = &*message else { panic!("not a line") };
        let line = String::from_utf8_lossy(line).into_owned();
        let (_, rest) = line.split_once('[').unwrap();
        let words = [rest.split(' ').next(), rest.split('"').nth(1)];
        words.map(Option::unwrap).join(" ")
    };
    let lines: Vec<String> =
        server.node.workers[0].messages_for(7).into_iter().map(shown).collect();
    assert_eq!(lines, ["0 MULTI", "5 SELECT", "5 GET", "3 SELECT", "3 EXEC"]);
}

#[test]
fn a_key_is_new_in_its_database_before_it_is_told_as_moved() {
    let (server, _reactor) = server_with_mailbox();
    run(&server, "CONFIG SET notify-keyspace-events EAn");
    run(&server, "SET key value");
    let mut session = new_session(now());
    assert!(run_as_sent(&mut session, &server, "PSUBSCRIBE __keyevent@*"));
    run(&server, "MOVE key 4");
    let event = |message: Arc<Message>| {
        let Message::Pattern(_, channel, _) = &*message else { panic!("another message") };
        String::from_utf8_lossy(channel).replace("__keyevent@", "")
    };
    let events: Vec<String> =
        server.node.workers[0].messages_for(0).into_iter().map(event).collect();
    assert_eq!(events, ["4__:new", "0__:move_from", "4__:move_to"]);
}

#[test]
fn a_slot_reports_no_more_than_somebody_there_wants_to_know() {
    let server = server();
    let reports = |key: &[u8]| {
        let at = server.node.engine.keyspace.locate(key);
        let mut view = server.node.engine.keyspace.view(
            &server.node.engine.settings,
            DbIndex(0),
            &[at],
            now(),
        );
        view.set_string(key, b"1", larder_store::Deadline::None);
        !view.events.changes.is_empty()
    };
    let [mut watches, mut waits, mut leaves] = [0; 3].map(|_| new_session(now()));
    assert!(run_as_sent(&mut watches, &server, "WATCH here"));
    assert!(run_as_sent(&mut waits, &server, "BLPOP here 0"));
    assert!(run_as_sent(&mut leaves, &server, "WATCH there"));
    assert!(run_as_sent(&mut leaves, &server, "BLPOP there 0"));
    server.node.engine.blocked.remove(&leaves.waiting.take().unwrap());
    assert!(run_as_sent(&mut leaves, &server, "UNWATCH"));
    for key in ["here", "there"] {
        assert!(reports(key.as_bytes()));
        run(&server, &format!("SET {key} 1"));
    }
    assert!(reports(b"here") && !reports(b"there"));
}

#[test]
fn a_gate_that_closed_before_a_commands_turn_came_holds_it_back() {
    // With save points, FLUSHALL would write a file into the source tree.
    let config =
        crate::config::Config::default().set(&[(b"save".as_slice(), b"".as_slice())]).unwrap().0;
    let server = crate::durability::apply::tests::server_with(config);
    assert_eq!(run(&server, "FLUSHALL").as_deref(), Some("+OK\r\n"));
    server.node.engine.restrictions.set(Restriction::Loading, true);
    let answer = run(&server, "FLUSHALL").unwrap();
    assert!(answer.starts_with("-LOADING"), "{answer}");
    server.node.engine.restrictions.set(Restriction::Loading, false);
    server.set_pause(Some((Millis(i64::MAX), true)));
    assert_eq!(run(&server, "FLUSHALL"), None);
    assert_eq!(run(&server, "KEYS *").as_deref(), Some("*0\r\n"));
}

#[test]
fn only_blocking_pops_wait_just_before_a_handover() {
    let server = server();
    crate::cluster::disk::hold_pops(&server, Some(Millis(i64::MAX)));
    assert_eq!(run(&server, "LPUSH jobs a").as_deref(), Some(":1\r\n"));
    assert_eq!(run(&server, "BRPOP jobs 1"), None);
    assert_eq!(run(&server, "LLEN jobs").as_deref(), Some(":1\r\n"));
    crate::cluster::disk::hold_pops(&server, None);
    assert_eq!(run(&server, "BLMOVE jobs taken LEFT LEFT 1").as_deref(), Some("$1\r\na\r\n"));
}

#[test]
fn a_failing_disk_refuses_no_write_just_before_a_handover_unless_each_must_be_synced() {
    for (policy, reply) in [("everysec", "+OK"), ("always", "-MISCONF")] {
        let options: [(&[u8], &[u8]); 2] =
            [(b"appendonly", b"yes"), (b"appendfsync", policy.as_bytes())];
        let config = crate::config::Config::default().set(&options).unwrap().0;
        let server = crate::durability::apply::tests::server_with(config);
        server.durability.gate.set_failure(Some("No space left on device".to_owned()));
        for (until, reply) in [(i64::MAX, reply), (1, "-MISCONF")] {
            crate::cluster::disk::hold_pops(&server, Some(Millis(until)));
            assert!(run(&server, "SET key 1").unwrap().starts_with(reply), "{policy} {until}");
        }
    }
}

#[test]
fn a_client_that_follows_redirections_is_shown_as_such() {
    let (server, mut session) = (server(), new_session(now()));
    for line in ["CLIENT INFO", "CLIENT CAPA redirect", "CLIENT INFO"] {
        assert!(run_as_sent(&mut session, &server, line));
    }
    let shown = String::from_utf8(session.out).unwrap();
    let places =
        [" flags=N capa= db=0 ", "+OK", " flags=N capa=r db=0 "].map(|part| shown.find(part));
    assert!(places.is_sorted() && places[0].is_some(), "{shown}");
}

#[test]
fn who_watches_a_key_while_data_is_loading_lets_it_live() {
    let server = server();
    play(&server, &["SET k v PXAT 1000"]);
    let keys_after = |loads: bool| {
        server.node.engine.restrictions.set(Restriction::Loading, loads);
        server.refresh_pause();
        // The journal starts before the loading state ends.
        server
            .node
            .exclusively(|_| server.set_journal(crate::durability::journal::Mode::Own, None));
        let mut session = new_session(now());
        for line in ["WATCH k", "MULTI", "EXEC"] {
            run_for(&mut session, &server, line);
        }
        assert_eq!(session.out, b"+OK\r\n+OK\r\n*0\r\n");
        server.node.engine.keyspace.len(DbIndex(0))
    };
    assert_eq!([true, false].map(keys_after), [1, 0]);
}

#[test]
fn messages_wait_in_memory_for_replicas_alone_and_within_bounds() {
    let server = server();
    server.set_journal(Mode::Own, Some(Offset(LAG_BYTES_MAX)));
    server.durability.gate.set_taken(Some(Offset(0)));
    server.durability.gate.set_failure(Some("No space left on device".to_owned()));
    let publish = || run(&server, "PUBLISH channel message").unwrap();
    assert_eq!(publish(), ":0\r\n");
    assert_eq!(server.node.engine.journal.end(), Offset(LAG_BYTES_MAX), "only the log reads");
    server.replication.kept.store(true, Ordering::Release);
    assert_eq!(publish(), ":0\r\n");
    let end = server.node.engine.journal.end();
    assert!(end > Offset(LAG_BYTES_MAX));
    assert!(publish().starts_with("-MISCONF"));
    server.set_journal(Mode::Follows, None);
    assert_eq!(publish(), ":0\r\n", "a replica records none");
    assert_eq!(server.node.engine.journal.end(), end);
}

#[test]
fn a_replica_without_room_for_its_next_log_counts_as_up() {
    let server = server();
    let ping = || run(&server, "PING").unwrap();
    run(&server, "REPLICAOF 127.0.0.1 1").unwrap();
    server.durability.gate.set_failure(Some("No space left on device".to_owned()));
    assert!(ping().starts_with("-MISCONF"), "as Redis where a log fails that it had");
    // A full copy came.
    server.durability.aof.turn(&server, true);
    assert_eq!(ping(), "+PONG\r\n");
    run(&server, "REPLICAOF NO ONE").unwrap();
    assert!(ping().starts_with("-MISCONF"));
}

#[test]
fn only_touch_is_a_use_under_no_touch() {
    let server = server();
    let frequent: [(&[u8], &[u8]); 1] = [(b"maxmemory-policy", b"allkeys-lfu")];
    server.configure(server.node.config().set_from(&frequent, true).unwrap().0);
    let mut session = new_session(now());
    session.modes.no_touch = true;
    let mut frequency = |lines: &str| {
        assert!(lines.split(", ").all(|line| run_as_sent(&mut session, &server, line)));
        session.out.clear();
        assert!(run_as_sent(&mut session, &server, "OBJECT FREQ key"));
        String::from_utf8(std::mem::take(&mut session.out)).unwrap()
    };
    assert_eq!(frequency("SET key value, GET key"), ":5\r\n");
    assert_eq!(frequency("MULTI, GET key, EXEC"), ":5\r\n", "with its slots locked");
    assert_eq!(frequency("MULTI, GET key, PING, EXEC"), ":5\r\n", "while nobody else runs");
    // The first use of a new key is always counted.
    assert_eq!(frequency("TOUCH key"), ":6\r\n");
}

#[test]
fn what_is_due_during_a_pause_has_changed_for_who_watched_it_live() {
    let server = server();
    server.set_pause(Some((Millis(i64::MAX), true)));
    let set = |until: Millis| {
        let at = server.node.engine.keyspace.locate(b"k");
        let mut view = server.node.engine.keyspace.view(
            &server.node.engine.settings,
            DbIndex(0),
            &[at],
            Millis(0),
        );
        view.set_string(b"k", b"v", larder_store::Deadline::At(until));
    };
    let exec = |watched_until: Millis, line: &str| {
        set(watched_until);
        let mut session = new_session(now());
        assert!(run_as_sent(&mut session, &server, "WATCH k"));
        // No client is told, as if time had passed.
        set(Millis(1));
        assert!(["MULTI", line].iter().all(|line| run_as_sent(&mut session, &server, line)));
        session.out.clear();
        assert!(run_as_sent(&mut session, &server, "EXEC"));
        String::from_utf8(session.out).unwrap()
    };
    for (line, reply) in [("GET k", "$-1\r\n"), ("PING", "+PONG\r\n")] {
        assert_eq!(exec(Millis(i64::MAX), line), "*-1\r\n", "{line}");
        assert_eq!(exec(Millis(1), line), format!("*1\r\n{reply}"), "due already when watched");
    }
}

#[test]
fn a_walk_over_all_keys_stops_nobody() {
    let server = server();
    for n in 0..300 {
        run(&server, &format!("SET key:{n} 1"));
    }
    run(&server, "SET due 1 PXAT 1");
    let mut session = new_session(now());
    let mut ask = |line: &str| {
        session.out.clear();
        let done = dispatch(&mut session, &server, line);
        assert_eq!(done, Outcome::Done, "outside the exclusive section");
        String::from_utf8(session.out.clone()).unwrap()
    };
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    loop {
        let reply = ask(&format!("SCAN {cursor} COUNT 25"));
        let mut words = reply.lines().filter(|line| !line.starts_with(['*', '$']));
        cursor = words.next().unwrap().to_owned();
        keys.extend(words.map(str::to_owned));
        if cursor == "0" {
            break;
        }
    }
    keys.sort_unstable();
    keys.dedup();
    assert_eq!(keys.len(), 300);
    assert!(ask("RANDOMKEY").contains("key:"));
}

#[test]
fn who_forgets_the_password_has_time_to_show_it_again() {
    let server = server();
    run(&server, "CONFIG SET requirepass secret").unwrap();
    let (mut session, before) = (new_session(Millis(0)), now());
    assert!(run_for(&mut session, &server, "RESET") && !session.login.authenticated);
    assert!(session.login.unknown_since >= before);
}

#[test]
fn each_way_that_a_request_can_go_has_its_outcome() {
    let (server, mut session) = (server(), new_session(now()));
    let mut outcome = |line| dispatch(&mut session, &server, line);
    assert_eq!(outcome("SET key value"), Outcome::Done);
    assert_eq!(outcome("INCR key"), Outcome::Done, "it ran, and its reply is an error");
    assert_eq!(outcome("GET"), Outcome::Refused(CommandError::arity("get")));
    assert_eq!(outcome("FLUSHALL"), Outcome::Retry(Retry::Exclusive));
    server.set_pause(Some((Millis(i64::MAX), true)));
    assert_eq!(outcome("SET key other"), Outcome::Retry(Retry::After(Wait::Pause)));
    server.set_pause(None);
    let at = server.node.engine.keyspace.locate(b"key");
    let held =
        server.node.engine.keyspace.view(&server.node.engine.settings, DbIndex(0), &[at], now());
    let barred = std::thread::scope(|scope| scope.spawn(|| outcome("GET key")).join().unwrap());
    assert_eq!(
        barred,
        Outcome::Retry(Retry::After(Wait::For(Resource::Slot(DbIndex(0), at.slot))))
    );
    drop(held);
    assert_eq!(outcome("BLPOP list 0"), Outcome::Waits);
    assert_eq!(
        session.out, b"+OK\r\n-ERR value is not an integer or out of range\r\n",
        "only what ran has written"
    );
}

#[test]
fn a_redirect_is_a_value_until_the_codec_writes_it() {
    let (server, mut session) = (server(), new_session(now()));
    assert!(run_as_sent(&mut session, &server, "CLIENT CAPA redirect"));
    run(&server, "REPLICAOF 127.0.0.1 1").unwrap();
    session.out.clear();
    let outcome = dispatch(&mut session, &server, "SET key value");
    assert_eq!(outcome, Outcome::Elsewhere(Redirect::Primary("127.0.0.1".into(), 1)));
    assert_eq!(session.out, b"");
    assert!(answer(&mut session, outcome));
    assert_eq!(session.out, b"-REDIRECT 127.0.0.1:1\r\n");
}

#[test]
fn a_session_without_a_connection_cannot_become_a_replica() {
    let server = server().share();
    assert_eq!(
        run(&server, "PSYNC ? -1").unwrap(),
        "-ERR This command needs a direct connection\r\n"
    );
}
