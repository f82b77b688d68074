//! A command that touches a key which it does not declare is refused, whoever runs it.

use larder_commands::{Args, Command, CommandError, Context, Flags, Group, KeySpec, Outcome, Wait};
use larder_engine::reporting::Ready;
use larder_store::{DbIndex, Deadline, EventClass, Kind};

use crate::client::session::Session;
use crate::dispatch::tests::{new_session, run_as_sent};
use crate::durability::apply::tests::{play, server};
use crate::durability::journal::Mode;
use crate::server::Server;
use crate::system::clock::now;
use crate::telemetry::stats::Stats;

/// `STRAY key other [WAIT]` writes both keys and declares the first alone.
static STRAY: Command = Command {
    name: "stray",
    arity: -3,
    flags: Flags::WRITE,
    keys: &[KeySpec::one(1, "RW update")],
    ..Command::data(Group::String, stray, larder_commands::rules::Rules::REPLACE)
};

fn stray(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    if args.is(3, "WAIT") && ctx.ready.is_none() && ctx.may_block {
        let (keys, wants) = (vec![1], Kind::String);
        return Ok(Outcome::Wait(Wait {
            keys,
            wants,
            timeout_ms: None,
            args: None,
            group: None,
            starts_over: false,
        }));
    }
    for key in [args.at(2), args.at(1)] {
        ctx.keys.set_string(key, b"x", Deadline::None);
        ctx.keys.signal(key, EventClass::String, "set");
    }
    ctx.reply.ok();
    Ok(Outcome::Done)
}

const REFUSED: &str = "-ERR 'stray' touched a key that it does not declare\r\n";

fn stage() -> (Server, Session) {
    let mut server = server();
    server.node.engine.registry.add_data(&STRAY);
    server.set_journal(Mode::Own, Some(larder_cluster::replication::Offset(0)));
    (server, new_session(now()))
}

fn holds(server: &Server, key: &str) -> bool {
    let at = server.node.engine.keyspace.locate(key.as_bytes());
    server
        .node
        .engine
        .keyspace
        .view(&server.node.engine.settings, DbIndex(0), &[at], now())
        .contains(key.as_bytes())
}

fn answers(session: &mut Session, server: &Server, lines: &[&str]) -> String {
    session.out.clear();
    assert!(lines.iter().all(|line| run_as_sent(session, server, line)));
    String::from_utf8(session.out.clone()).unwrap()
}

#[test]
fn a_client_is_refused() {
    let (server, mut session) = stage();
    assert_eq!(answers(&mut session, &server, &["STRAY a b"]), REFUSED);
    assert!(holds(&server, "a") && !holds(&server, "b"));
}

#[test]
fn a_transaction_is_refused_with_and_without_the_exclusive_section() {
    for lines in [&["MULTI", "STRAY a b", "EXEC"][..], &["MULTI", "STRAY a b", "DBSIZE", "EXEC"]] {
        let (server, mut session) = stage();
        assert!(answers(&mut session, &server, lines).contains(REFUSED), "{lines:?}");
        assert!(!holds(&server, "b"), "{lines:?}");
    }
}

#[test]
fn a_script_is_refused_with_and_without_the_exclusive_section() {
    for first in ["", "redis.call('dbsize');"] {
        let (server, mut session) = stage();
        let line = format!("EVAL {first}return(redis.pcall('stray',KEYS[1],'b')) 1 a");
        assert_eq!(answers(&mut session, &server, &[&line]), REFUSED, "{line}");
        assert!(!holds(&server, "b"), "{line}");
    }
}

#[test]
fn a_client_that_waited_is_refused() {
    let (server, mut session) = stage();
    assert_eq!(answers(&mut session, &server, &["STRAY a b WAIT"]), "");
    let waiter = session.waiting.clone().unwrap();
    let mut ready = vec![Ready { db: DbIndex(0), key: b"a".to_vec() }];
    let at = server.node.engine.keyspace.locate(b"a");
    server
        .node
        .engine
        .keyspace
        .view(&server.node.engine.settings, DbIndex(0), &[at], now())
        .set_string(b"a", b"1", Deadline::None);
    let mut rng = larder_base::rng::Rng::new(1);
    server.node.serve_ready(&mut ready, now(), &mut Stats::default(), &mut rng);
    assert!(waiter.ended.load(std::sync::atomic::Ordering::Relaxed), "it was answered");
    assert!(!holds(&server, "b"));
}

#[test]
fn a_log_and_a_stream_are_refused() {
    for lines in [&["STRAY a b"][..], &["MULTI", "STRAY a b", "SET c 1", "EXEC"]] {
        let (server, _) = stage();
        let (results, _) = play(&server, lines);
        let last = results.last().unwrap().as_ref().unwrap_err();
        assert!(last.contains("a key that it does not declare"), "{last}");
        assert!(!holds(&server, "b"), "{lines:?}");
    }
}

#[test]
fn commands_are_renamed_line_by_line() {
    use crate::control::table::registry;
    let check = |lines: &[(String, String)]| {
        let mut names = lines.iter().cloned().map(<[String; 2]>::from);
        names.try_for_each(crate::server::renames::checker(&registry(&[])))
    };
    let pair = |from: &str, to: &str| (from.to_owned(), to.to_owned());
    let lines = [pair("get", "fetch"), pair("set", "get"), pair("fetch", "f"), pair("del", "")];
    assert_eq!(check(&lines), Ok(()));
    let renamed = registry(&lines);
    let name = |called: &str| renamed.find(called.as_bytes()).map(|entry| entry.command.name);
    assert_eq!((name("f"), name("GET"), name("fetch")), (Some("get"), Some("set"), None));
    assert_eq!((name("del"), name("")), (None, None));
    // Logs and streams hold what any server records of itself.
    let recorded = |name: &[u8]| renamed.find_recorded(name).map(|entry| entry.command.name);
    assert_eq!((recorded(b"DEL"), recorded(b"get")), (Some("del"), Some("set")));
    assert_eq!(recorded(b"gett"), None);
    assert!(check(&[pair("gett", "x")]).is_err_and(|text| text.ends_with("rename-command")));
    assert!(check(&[pair("get", "set")]).is_err_and(|text| text.ends_with("already exists")));
}
