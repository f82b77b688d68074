//! Every command with keys, judged and run: what a user may do follows from the command's row alone. How rules are written and
//! told is compared with a real server by the conformance script `acl`.

use std::fmt::Write as _;

use larder_acl::CommandId;
use larder_commands::{Access, Args, Begin, Command, Find};

use super::*;
use crate::control::table::{self, catalog};
use crate::dispatch::rights::judge;
use crate::dispatch::tests::{new_session, run_as_sent};
use crate::durability::apply::tests::server;
use crate::request::Request;
use crate::server::Server;
use crate::system::clock::now;

fn user(rules: &str) -> Arc<User> {
    let mut users = Users::new(catalog());
    let rules: Vec<&[u8]> = rules.split(' ').map(str::as_bytes).collect();
    users.set(catalog(), Defaults::default(), b"u", &rules).unwrap();
    Arc::clone(users.find(b"u").unwrap())
}

#[test]
fn rules_and_requests_mean_the_same_commands() {
    let registry = table::registry(&[("get".to_owned(), "fetch".to_owned())]);
    let mut seen = 0;
    for entry in registry.iter() {
        let name = entry.command.name.as_bytes();
        assert_eq!(catalog().find(name), Some(CommandId(entry.number(Args::new(&[name])))));
        for sub in entry.command.subcommands {
            let sub = sub.name.as_bytes();
            let id = CommandId(entry.number(Args::new(&[name, sub])));
            assert_eq!(catalog().find(&[name, b"|", sub].concat()), Some(id));
        }
        seen += 1 + entry.command.subcommands.len();
    }
    // REGION.APPLY has a number, but no name that a client could use. Nor have the five commands that stand for the
    // renamed GET.
    assert!(registry.find(b"cache.get").is_none() && registry.find(b"lease.take").is_none());
    assert_eq!(seen + 6, registry.numbers());
    // A rule about what is missing here is kept.
    let text = user("+@all -@scripting -cluster|migration").describe(catalog());
    assert!(text.ends_with(b"+@all -@scripting -cluster|migration"));
    let text = user("+@all -cluster|migration +cluster").describe(catalog());
    assert!(text.ends_with(b"+@all +cluster"));
}

/// A request with two keys wherever there may be several. Keys are called `key` and their place.
fn sample(parent: Option<&Command>, command: &Command) -> Vec<String> {
    let mut words: Vec<String> = parent.map(|parent| parent.name.to_owned()).into_iter().collect();
    words.push(command.name.to_owned());
    let least = usize::try_from(command.arity.abs()).unwrap();
    let reach = |words: &mut Vec<String>, len: usize| {
        while words.len() < len {
            words.push("1".to_owned());
        }
    };
    reach(&mut words, least);
    for spec in command.keys {
        let key = |words: &mut Vec<String>, at: usize| {
            reach(words, at + 1);
            words[at] = format!("key{at}");
        };
        match (spec.begin, spec.find) {
            (Begin::Index(at), Find::Range { last, step, .. }) => {
                let (at, step) = (usize::try_from(at).unwrap(), usize::try_from(step).unwrap());
                key(&mut words, at);
                for more in (step..=usize::try_from(last).unwrap_or(0)).step_by(step) {
                    key(&mut words, at + more);
                }
                if last < 0 {
                    key(&mut words, at + step);
                    let behind = step.max(usize::try_from(-last).unwrap()) - 1;
                    let len = words.len().max(at + step + 1 + behind);
                    reach(&mut words, len);
                }
            }
            (Begin::Index(at), Find::KeyNum { index, first, step }) => {
                let place = |offset: i32| usize::try_from(at + offset).unwrap();
                key(&mut words, place(first));
                key(&mut words, place(first + step));
                // Values may stand behind the last key, too.
                reach(&mut words, place(first + 2 * step));
                words[place(index)] = "2".to_owned();
            }
            (Begin::Conditions, _) => {
                words.push("XX".to_owned());
                let at = words.len();
                key(&mut words, at);
            }
            (Begin::Keyword(word, _) | Begin::LastOption(word, _), _) if word != "KEYS" => {
                if word == "STREAMS" {
                    // Nothing but options may stand before it.
                    words.truncate(1);
                    let group = ["GROUP", "g", "c"].map(str::to_owned);
                    words.extend(group.into_iter().filter(|_| command.name == "xreadgroup"));
                }
                words.push(word.to_owned());
                let at = words.len();
                key(&mut words, at);
                if matches!(spec.find, Find::Range { limit: 2.., .. }) {
                    // Behind STREAMS stand as many numbers as keys.
                    words.push("1".to_owned());
                }
            }
            _ => {}
        }
    }
    words
}

/// What a user of these rules is told who sends a request: by DRYRUN, and when it runs.
fn is_refused(server: &Server, rules: &str, words: &[String]) -> bool {
    let user = user(rules);
    let args: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    let entry = server.node.engine.registry.find(args[0]).unwrap();
    let request = Request::resolve(&server.node.engine.keyspace, entry, Args::new(&args), None);
    let judged = judge(&user, &request, larder_store::DbIndex(0)).is_err();
    let mut session = new_session(now());
    session.log_in(user);
    assert!(run_as_sent(&mut session, server, &words.join(" ")));
    // A refused EXEC also discards its transaction, and says so first.
    let discarded = b"-EXECABORT Transaction discarded because of: NOPERM";
    let refused = session.out.starts_with(b"-NOPERM") || session.out.starts_with(discarded);
    assert_eq!(refused, judged, "{rules}: {words:?}: {}", String::from_utf8_lossy(&session.out));
    refused
}

fn check_keys(server: &Server, words: &[String]) {
    let args: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    let entry = server.node.engine.registry.find(args[0]).unwrap();
    let request = Request::resolve(&server.node.engine.keyspace, entry, Args::new(&args), None);
    let mut keys: Vec<&[u8]> = request.keys.iter().map(|key| key.name).collect();
    keys.sort_unstable();
    let mut wanted: Vec<&[u8]> =
        args.iter().copied().filter(|word| word.starts_with(b"key")).collect();
    wanted.sort_unstable();
    assert_eq!(keys, wanted, "{words:?}");
    for key in &request.keys {
        let name = String::from_utf8_lossy(key.name);
        let mut others = String::new();
        for other in wanted.iter().filter(|other| **other != key.name) {
            write!(others, " ~{}", String::from_utf8_lossy(other)).unwrap();
        }
        let access = entry.command.access(key.access, Args::new(&args));
        let needs = (access.has(Access::READ), access.has(Access::WRITE));
        for (right, reads, writes) in
            [("%R~", true, false), ("%W~", false, true), ("~", true, true), ("~not-", false, false)]
        {
            let enough = match needs {
                (false, false) => reads || writes,
                (read, write) => (reads || !read) && (writes || !write),
            };
            let rules = format!("+@all{others} {right}{name}");
            assert_eq!(is_refused(server, &rules, words), !enough, "{rules}: {words:?}");
        }
    }
}

#[test]
fn every_key_of_every_command_needs_the_right_that_its_row_declares() {
    let server = server();
    let mut checked = 0;
    for entry in table::registry(&[]).iter() {
        let command = entry.command;
        let subs = command.subcommands.iter().map(|sub| (Some(command), sub));
        for (parent, row) in std::iter::once((None, command)).chain(subs) {
            let has_keys = row.keys.iter().any(|spec| !spec.flags.contains("not_key"));
            if has_keys && (parent.is_some() || command.subcommands.is_empty()) {
                check_keys(&server, &sample(parent, row));
                checked += 1;
            }
        }
    }
    assert!(checked > 150, "{checked}");
}

/// The rights to its keys are not judged then, as in Redis: so none of these may run.
#[test]
fn a_request_with_fewer_keys_than_it_announces_does_nothing() {
    let server = server();
    let mut checked = 0;
    for entry in table::registry(&[]).iter() {
        let row = entry.command;
        let counts = row.keys.iter().find_map(|spec| match (spec.begin, spec.find) {
            (Begin::Index(at), Find::KeyNum { index, .. }) => usize::try_from(at + index).ok(),
            _ => None,
        });
        let Some(at) = counts else { continue };
        for number in ["9", "0", "-1", "x"] {
            let mut words = sample(None, row);
            words[at] = number.to_owned();
            let mut session = new_session(now());
            session.log_in(user("+@all ~nothing"));
            assert!(run_as_sent(&mut session, &server, &words.join(" ")));
            let said = String::from_utf8_lossy(&session.out);
            assert!(said.starts_with('-'), "{words:?}: {said}");
        }
        checked += 1;
    }
    assert!(checked > 14, "{checked}");
}

/// Of an option that is given twice the last one counts, or all: whoever judged the first would let others through.
#[test]
fn an_option_given_twice_names_no_foreign_key() {
    let server = server();
    for (line, allowed) in [
        ("SORT own:l STORE own:a STORE own:b", true),
        ("SORT own:l STORE own:a STORE foreign", false),
        ("SORT own:l BY nosort STORE own:a LIMIT 0 1 STORE foreign", false),
        ("GEORADIUS own:g 1 1 1 km STORE own:a STORE own:b", true),
        ("GEORADIUS own:g 1 1 1 km STORE own:a STORE foreign", false),
        ("GEORADIUS own:g 1 1 1 km STORE foreign STOREDIST own:a", false),
        ("GEORADIUSBYMEMBER own:g m 1 km STOREDIST own:a STOREDIST foreign", false),
        ("XREAD STREAMS STREAMS own:s 0 0", false),
        ("XREAD COUNT 1 STREAMS own:s 0", true),
        ("XREADGROUP GROUP STREAMS own:c STREAMS foreign >", false),
        ("XREADGROUP GROUP STREAMS own:c STREAMS own:s >", true),
    ] {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        assert_eq!(is_refused(&server, "+@all ~own:*", &words), !allowed, "{line}");
    }
}

/// How long an answer takes tells nobody which names there are.
#[test]
fn an_unknown_name_takes_as_long_as_a_wrong_password() {
    // Without the hash it takes a thousandth of the time, which a busy machine cannot hide.
    compare_unknown_name_with_wrong_password(0.02..f64::INFINITY);
}

#[test]
#[ignore = "measures time"]
fn timed_an_unknown_name_takes_as_long_within_a_factor_of_two() {
    compare_unknown_name_with_wrong_password(0.5..2.0);
}

fn compare_unknown_name_with_wrong_password(bounds: std::ops::Range<f64>) {
    let server = server();
    let mut users = Users::clone(&server.users.all());
    users.set(catalog(), Defaults::default(), b"known", &[b"on", b">secret"]).unwrap();
    server.users.set(Arc::new(users));
    // Long enough that nothing else counts.
    let password = vec![b'x'; 1 << 20];
    let took = |name: &[u8]| {
        let begun = crate::system::clock::Instant::now();
        assert!(server.users.log_in(name, &password).is_none());
        begun.elapsed()
    };
    let least = |name: &[u8]| (0..9).map(|_| took(name)).min().unwrap().as_secs_f64();
    let (known, unknown) = (least(b"known"), least(b"nobody"));
    assert!(bounds.contains(&(unknown / known)), "{unknown} s instead of {known}");
    assert!(server.users.log_in(b"known", b"secret").is_some());
}

#[test]
fn databases_are_judged_where_the_request_goes() {
    let server = server();
    let refused = |rules: &str, line: &str| {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        is_refused(&server, &format!("+@all ~* &* {rules}"), &words)
    };
    for (line, allowed) in [
        ("GET k", true),
        ("SELECT 1", true),
        ("SELECT 2", false),
        ("MOVE k 1", true),
        ("MOVE k 2", false),
        ("COPY k l DB 1", true),
        ("COPY k l DB 1 DB 2", false),
        ("SWAPDB 0 1", true),
        ("SWAPDB 1 2", false),
        ("FLUSHDB", true),
        ("FLUSHALL", false),
        ("CLUSTER FLUSHSLOT 1", false),
        ("CLUSTER MIGRATESLOTS SLOTSRANGE 1 1 NODE id", false),
        ("CLUSTER CANCELSLOTMIGRATIONS", false),
        ("CLUSTER SYNCSLOTS ESTABLISH", false),
        ("CLUSTER GETKEYSINSLOT 1 1", true),
        ("PING", true),
    ] {
        assert_eq!(refused("db=0,1", line), !allowed, "{line}");
        assert!(!refused("alldbs", line), "{line}");
    }
    for (line, allowed) in [
        ("GET k", false),
        ("DBSIZE", false),
        ("CLUSTER GETKEYSINSLOT 1 1", false),
        ("CLUSTER COUNTKEYSINSLOT 1", false),
        ("CLUSTERSCAN 0", false),
        ("PING", true),
        ("SELECT 1", true),
    ] {
        assert_eq!(refused("db=1", line), !allowed, "{line}");
    }
}
