//! Several teams on one server: the limits and the metrics of users, and an operator whom clients cannot keep out.
//! A busy machine only makes waits longer, so the tests put lower bounds on time and no upper ones.

use std::net::Shutdown;
use std::time::{Duration, Instant};

use larder_base::limits::RESERVED_CONNECTIONS;
use larder_testing::{Client, Folder, Server, free_port, until};

use crate::harness::memcached::Memcached;
use crate::harness::operated::Operated;
use crate::harness::web::Web;
use crate::harness::{PROGRAM, larder, start_exactly};

const FULL: &str = "ERR max number of clients reached";

/// A server with the user `app`, whose password is `pw`.
fn server_with(folder: &Folder, limits: &str, options: &[&str]) -> Server {
    let user = ["--user", "app", "on", ">pw", "~*", "&*", "+@all", "--user-limits", limits];
    larder().dir(folder).args(&[&user, options].concat()).start()
}

fn logged_in(server: &Server, login: &str) -> Client {
    let mut client = server.connect();
    assert_eq!(client.ask(format!("AUTH {login}")), "OK");
    client
}

fn send(client: &mut Client, lines: &str) {
    client.send_bytes(lines.replace('|', "\r\n"));
}

#[must_use]
fn replies(client: &mut Client, count: usize) -> Vec<String> {
    (0..count).flat_map(|_| client.read_any().texts()).collect()
}

/// A field of a user's line in INFO.
pub fn user_figure(info: &str, user: &str, field: &str) -> u64 {
    let line = info.lines().find_map(|line| line.strip_prefix(&format!("userstat_{user}:")));
    let mut fields = line.unwrap_or_else(|| panic!("no {user} in {info}")).split(',');
    fields.find_map(|it| it.strip_prefix(&format!("{field}="))).unwrap().parse().unwrap()
}

fn figure(server: &Server, field: &str) -> u64 {
    user_figure(&server.ask("INFO userstats").text(), "app", field)
}

#[test]
fn connections_on_all_workers_share_one_rate_and_lose_nothing() {
    let folder = Folder::new("rate");
    let options = ["--workers", "2", "--spread-connections", "yes"];
    let server = server_with(&folder, "app max-rate=1000", &options);
    let mut clients = [(); 3].map(|()| logged_in(&server, "app pw"));
    let mut memcached = Memcached::of(&server);
    assert_eq!(memcached.ask_binary(0x21, [b"", b"PLAIN", b"\0app\0pw"]).0, 0);
    let begun = Instant::now();
    let [plain, mixed, ended] = &mut clients;
    send(plain, &"INCR plain|".repeat(200));
    let round =
        "MULTI|INCR mixed|EXEC|EVAL \"return redis.call('RPUSH', 'list', 7)\" 0|BLPOP list 0|";
    send(mixed, &round.repeat(40));
    send(ended, &format!("CLIENT REPLY OFF|{}", "INCR ended|".repeat(200)));
    ended.socket().shutdown(Shutdown::Write).unwrap();
    (0..20).for_each(|_| assert_eq!(memcached.ask_binary(0, [b"", b"absent", b""]).0, 1));
    assert!(replies(plain, 200).into_iter().eq((1..=200).map(|count| count.to_string())));
    for count in 1..=40 {
        assert_eq!(replies(mixed, 5), ["OK", "QUEUED", &count.to_string(), "1", "list", "7"]);
    }
    assert!(ended.is_closed());
    assert_eq!(server.ask("GET ended"), "200");
    // The first 100 of the 620 requests are a burst.
    assert!(begun.elapsed() >= Duration::from_millis(510), "{:?}", begun.elapsed());
    assert_eq!(figure(&server, "requests"), 620 + 4 + 1, "with the logins and CLIENT REPLY");
}

#[test]
fn a_user_has_no_more_connections_than_its_limit() {
    let folder = Folder::new("connections");
    let server = server_with(&folder, "app max-connections=2", &[]);
    let [mut first, mut second] = [(); 2].map(|()| logged_in(&server, "app pw"));
    for login in ["AUTH app pw", "HELLO 3 AUTH app pw"] {
        let mut third = server.connect();
        send(&mut third, &format!("{login}|SET key as-default|"));
        assert!(replies(&mut third, 1)[0].starts_with(&format!("{FULL} for user 'app'")));
        assert!(third.is_closed());
    }
    assert_ne!(Memcached::of(&server).ask_binary(0x21, [b"", b"PLAIN", b"\0app\0pw"]).0, 0);
    assert_eq!([first.ask("AUTH app pw"), first.ask("GET key")], [["OK"], ["nil"]]);
    assert_eq!(["connections", "rejected_connections"].map(|it| figure(&server, it)), [2, 3]);
    assert_eq!(first.ask("RESET"), "RESET");
    let third = logged_in(&server, "app pw");
    assert_eq!(second.ask("AUTH default any"), "OK");
    drop(third);
    until("all places are free", || figure(&server, "connections") == 0);
    assert_eq!(server.ask("CONFIG RESETSTAT"), "OK");
    assert_eq!(["requests", "rejected_connections"].map(|it| figure(&server, it)), [0, 0]);
}

#[test]
#[ignore = "needs several servers"]
fn the_limits_of_the_default_user_spare_replicas_and_administration() {
    let (folder, other) = (Folder::new("default-limits"), Folder::new("default-replica"));
    let limits = "default max-connections=1 max-rate=1";
    let primary = server_with(&folder, limits, &["--repl-diskless-sync-delay", "0"]);
    let mut flood = primary.connect();
    until("it has the place", || {
        flood = primary.connect();
        flood.ask_any("SET key value") == "OK"
    });
    send(&mut flood, &"GET key|".repeat(1000));
    assert!(primary.ask_error("GET key").starts_with(&format!("{FULL} for user 'default'")));
    let mut admin = primary.connect();
    (0..200).for_each(|_| assert_eq!(admin.ask("CONFIG GET user-limits")[1], limits));
    let replica =
        larder().dir(&other).args(&["--replicaof", "127.0.0.1", &primary.port.to_string()]).start();
    until("it replicates", || replica.ask_any("GET key") == "value");
    let mut app = logged_in(&primary, "app pw");
    (0..200).for_each(|_| drop(app.ask("INCR count")));
    until("it keeps up", || replica.ask_any("GET count") == "200");
}

#[test]
fn limits_survive_a_rewrite_and_stay_out_of_the_acls() {
    let (folder, port) = (Folder::new("limits-file"), free_port());
    let text = format!("port {port}\nsave \"\"\nuser app on >pw\nuser-limits old max-rate=1\n");
    let file = folder.file("larder.conf", &text);
    let (server, limits) =
        (start_exactly(PROGRAM, &[&file], port), "a%3Db max-rate=7 app max-connections=3");
    assert_eq!(server.ask(format!("CONFIG SET user-limits \"{limits}\"")), "OK");
    assert!(
        server.ask_error("CONFIG SET user-limits \"app max-keys=1\"").contains("is not a limit")
    );
    assert_eq!(server.ask("CONFIG REWRITE"), "OK");
    assert!(!server.ask("ACL LIST").contains("max-"));
    drop(server);
    let server = start_exactly(PROGRAM, &[&file], port);
    assert_eq!(server.ask("CONFIG GET user-limits")[1], limits);
    assert_eq!(figure(&server, "max_connections"), 3);
}

#[test]
fn metrics_name_any_user_safely_and_forget_a_deleted_one() {
    let web = Web::start(&[]);
    let name = r#""a\"b\\:c,d=""#;
    assert_eq!(web.server.ask(format!("ACL SETUSER {name} on >pw +ping")), "OK");
    let mut client = logged_in(&web.server, &format!("{name} pw"));
    assert_eq!(client.ask("PING"), "PONG");
    assert!(client.ask_error("GET key").starts_with("NOPERM"));
    let info = web.server.ask("INFO userstats").text();
    assert_eq!(user_figure(&info, "a%22b%5C%3Ac%2Cd%3D", "requests"), 3);
    let (_, metrics) = web.get("/metrics");
    for (metric, value) in [
        ("connections", 1),
        ("requests_total", 3),
        ("rejected_requests_total", 1),
        ("rejected_connections_total", 0),
        ("throttled_seconds_total", 0),
        ("max_rate", 0),
    ] {
        let line = format!("redis_user_{metric}{{user={name}}} {value}");
        assert!(metrics.contains(&line), "{line}");
    }
    assert_eq!(web.server.ask(format!("ACL DELUSER {name}")), "1");
    assert!(!web.server.ask("INFO userstats").contains("userstat_a"));
}

/// Lowers `maxclients` to the one connection that it returns.
fn fill(server: &Server, login: &str) -> Client {
    let mut inside = logged_in(server, login);
    assert_eq!(inside.ask("CONFIG SET maxclients 1"), "OK");
    inside
}

/// Logs in through the reserve. A stalled machine can miss the time for a login, so it tries again.
fn through_reserve(server: &Server, login: &str) -> Client {
    let mut client = server.connect();
    until("the login is in time", || {
        client = server.connect();
        client.try_ask(format!("AUTH {login}")).is_ok()
    });
    client
}

#[test]
fn only_an_administrator_gets_in_at_maxclients() {
    let folder = Folder::new("reserve");
    let tenant = ["--user", "tenant", "on", ">pw", "~*", "+@all", "-@admin"];
    let server = server_with(&folder, "", &[&tenant[..], &["--requirepass", "pw"]].concat());
    let _inside = fill(&server, "pw");
    for first in ["PING", "NOSUCH", "AUTH tenant pw", "HELLO 3 AUTH tenant pw"] {
        assert_eq!(server.ask_error(first), FULL, "{first}");
    }
    assert_eq!(through_reserve(&server, "pw").ask_error("GET key"), FULL, "an application");
    let mut admin = through_reserve(&server, "pw");
    assert_eq!(admin.ask("CONFIG GET maxclients")[1], "1");
    let mut idle: Vec<Client> = (0..2 * RESERVED_CONNECTIONS).map(|_| server.connect()).collect();
    assert_eq!(through_reserve(&server, "app pw").ask("GET key"), "nil");
    for client in &mut idle {
        assert_eq!(client.read_error(), FULL);
        assert!(client.is_closed());
    }
    assert_eq!([admin.ask("GET key"), admin.ask("CONFIG SET maxclients 100")], [["nil"], ["OK"]]);
    assert_eq!(server.ask("AUTH tenant pw"), "OK");
}

#[test]
#[ignore = "needs several servers"]
fn clients_keep_no_command_of_the_operator_out() {
    let users =
        "user ops on >pw ~* &* +@all\nuser tenant on >pw ~tenant:* +@read +@write +@connection";
    let cluster = Operated::start("aa", users);
    cluster.expect("create @0 @1 --replicas 0 --yes", 0, &[]);
    let mut tenant = logged_in(&cluster.nodes[0], "tenant pw");
    assert_eq!(tenant.ask("CLIENT SETNAME larder-cluster:mine"), "OK");
    let _inside: Vec<Client> = cluster.nodes.iter().map(|node| fill(node, "ops pw")).collect();
    let backup = format!("backup @0 {} --yes", cluster.folder.path("backup").display());
    for line in ["status @0", &backup] {
        let mut command = cluster.command(&format!("{line} --user ops"));
        let output = command.env("LARDER_PASSWORD", "pw").output().unwrap();
        assert!(
            matches!((line, output.status.code()), (_, Some(0)) | ("status @0", Some(1))),
            "{output:?}"
        );
        assert!(!format!("{output:?}").contains(FULL), "{output:?}");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_move_that_the_replication_user_may_not_make_is_found_in_the_plan() {
    let lines = "user copier on >pw +psync +replconf +ping\nmasteruser copier\nmasterauth pw";
    let cluster = Operated::start("aaaa", lines);
    // Only without keepers can the tool fall back to moves key by key.
    cluster.expect("create @0 @1 @2 --replicas 0 --no-keepers --yes", 0, &[]);
    let missing = "The replication user copier lacks the right +cluster|syncslots";
    cluster.expect("add @0 @3 --dry-run", 0, &[missing, "key by key"]);
    cluster.expect("keepers @0 on --yes", 0, &[]);
    cluster.expect("add @0 @3 --yes", 1, &[missing, "Nothing was changed"]);
}

#[test]
fn all_clients_that_have_room_may_log_in_at_once() {
    let server = larder().password("pw").option("maxclients", 100).start();
    let mut clients: Vec<Client> = (0..80).map(|_| Client::to(server.port)).collect();
    // The server has admitted all of them once it answers the last.
    assert_eq!(clients.pop().unwrap().ask("AUTH pw"), "OK");
    clients.iter_mut().for_each(|client| client.send("AUTH pw"));
    clients.iter_mut().for_each(|client| assert_eq!(client.read(), "OK"));
}
