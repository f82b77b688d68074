//! Users of the real program: files that it must refuse as a whole, files that it writes and reads again, and rights that are
//! gone on every worker at once.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use larder_testing::{Client, Folder, Server, free_port, until};

use crate::harness::{PROGRAM, larder, refusal, start_exactly};

const OPEN: &str = "user default on nopass ~* &* +@all";

#[test]
fn a_bad_line_about_users_keeps_the_server_from_starting() {
    let folder = Folder::new("bad-users");
    let place = folder.path("").display().to_string();
    let refused = |text: &str| refusal(&[&folder.file("larder.conf", text), "--dir", &place]);
    let text = refused("port 1\nuser a on >s3cret +gett\n");
    assert!(text.contains("at line 2\n>>> 'user ****'\n"), "{text}");
    assert!(text.contains("user declaration 'a'") && text.contains("'+gett': Unknown"), "{text}");
    assert!(!text.contains("s3cret"), "{text}");
    assert!(refused("port 1\nuser a on\nuser a off").contains("Duplicate user found"));
    assert!(refused("port 1\nuser a on (+get").contains("Unmatched parenthesis"));
    assert!(refused("port 1\nuser").contains("wrong number of arguments"));
    assert!(refused("aclfile users.acl\nuser a on").contains("not in both"));
    let port = free_port();
    let with_file = format!("port {port}\naclfile users.acl\n");
    assert!(refused(&with_file).contains("opening file 'users.acl': No such file"));
    folder.file("users.acl", "user a on\n\nuser b onn\nuser c +gett >s3cret\n");
    let text = refused(&with_file);
    assert!(text.contains("users.acl:3: ") && text.contains("'onn': Syntax error. "), "{text}");
    assert!(text.contains("users.acl:4: ") && !text.contains("s3cret"), "{text}");
}

#[test]
fn a_file_of_users_is_taken_whole_or_not_at_all() {
    let folder = Folder::new("acl-file");
    let path = folder.file("users.acl", "user a on nopass +get ~x\n");
    let options = ["--aclfile", "users.acl", "--requirepass", "p"];
    let server = larder().dir(&folder).args(&options).start();
    // The file says nothing of the default user: it must not lose its password by that.
    assert!(server.ask_error("PING").starts_with("NOAUTH"));
    let mut admin = server.connect();
    assert_eq!(admin.ask("AUTH p"), "OK");
    let before = admin.ask("ACL LIST");
    assert_eq!(before[0], "user a on nopass ~x resetchannels -@all +get");
    folder.file("users.acl", "user a on nopass +@all ~*\nuser b +@nope\nuser c on\nuser c on\n");
    let error = admin.ask_error("ACL LOAD");
    assert!(error.contains("users.acl:2: ") && error.contains("'+@nope'"), "{error}");
    assert!(error.contains("users.acl:4: Duplicate user 'c'"), "{error}");
    assert_eq!(admin.ask("ACL LIST"), before);
    let mut other = server.connect();
    assert_eq!(other.ask("AUTH a x"), "OK");
    assert!(other.ask_error("SET x 1").starts_with("NOPERM"));
    // What is written is read again, and is nobody else's to read.
    assert_eq!(admin.ask("ACL SETUSER b on >q (+set \"%W~\\\"y)\" db=1 -get"), "OK");
    let users = admin.ask("ACL LIST");
    fs::remove_file(&path).unwrap();
    assert_eq!(admin.ask("ACL SAVE"), "OK");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_to_string(&path).unwrap().lines().collect::<Vec<_>>(), users.texts());
    assert_eq!(admin.ask("ACL DELUSER b"), "1");
    assert_eq!(admin.ask("ACL LOAD"), "OK");
    assert_eq!(admin.ask("ACL LIST"), users);
    // A user whom the file does not name any more loses its connections.
    folder.file("users.acl", OPEN);
    assert_eq!(admin.ask("ACL LOAD"), "OK");
    assert!(other.is_closed());
    assert_eq!(server.ask("PING"), "PONG");
}

#[test]
fn a_rewritten_configuration_has_the_users() {
    let folder = Folder::new("rewritten-users");
    let port = free_port();
    let conf = format!("port {port}\nsave \"\"\nuser a on nopass ~x:* +get (+set ~y)\n");
    let file = folder.file("larder.conf", &conf);
    let server = start_exactly(PROGRAM, &[&file], port);
    assert_eq!(server.ask("ACL SETUSER b on >q \"~x\\\"y\" +@all -@dangerous"), "OK");
    assert_eq!(server.ask("ACL SETUSER default -debug"), "OK");
    assert_eq!(server.ask("CONFIG REWRITE"), "OK");
    let users = server.ask("ACL LIST");
    assert_eq!(users.array().len(), 3);
    drop(server);
    let server = start_exactly(PROGRAM, &[&file], port);
    assert_eq!(server.ask("ACL LIST"), users);
    // A password of the default user stands in one place.
    assert_eq!(server.ask("ACL DELUSER a b"), "2");
    assert_eq!(server.ask("ACL SETUSER default +@all"), "OK");
    let mut client = server.connect();
    assert_eq!(client.ask("CONFIG SET requirepass p"), "OK");
    assert_eq!(client.ask("CONFIG REWRITE"), "OK");
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.contains("requirepass \"p\"") && !text.contains("user "), "{text}");
}

/// A client that may set a password, or some other text, must not write lines of the configuration with it.
#[test]
fn no_line_is_forged_in_a_rewritten_configuration() {
    let folder = Folder::new("forged-lines");
    let port = free_port();
    let file = folder.file("larder.conf", &format!("port {port}\nsave \"\"\n"));
    let server = start_exactly(PROGRAM, &[&file], port);
    let mut client = server.connect();
    let forged = "x\\r\\nuser mallory on nopass +@all ~*\\r\\n#";
    for option in ["masteruser", "availability-zone", "proc-title-template"] {
        let refused = client.ask_error(format!("CONFIG SET {option} \"{forged}\""));
        assert!(refused.starts_with("ERR "), "{option}: {refused}");
    }
    for option in ["masterauth", "requirepass"] {
        assert_eq!(client.ask(format!("CONFIG SET {option} \"{forged}\"")), "OK");
    }
    assert!(client.ask_error(format!("ACL SETUSER \"{forged}\" on")).starts_with("ERR "));
    assert_eq!(client.ask("CONFIG REWRITE"), "OK");
    drop((client, server));
    let server = start_exactly(PROGRAM, &[&file], port);
    let mut client = server.connect();
    assert!(client.ask_error("AUTH mallory x").starts_with("WRONGPASS"));
    assert_eq!(client.ask(format!("AUTH \"{forged}\"")), "OK");
    assert_eq!(client.ask("ACL USERS"), "default");
}

/// Connections of a user on each of the workers, and one that administers.
fn connected(server: &Server) -> (Client, Vec<Client>) {
    let mut admin = server.connect();
    assert_eq!(admin.ask("ACL SETUSER u on nopass ~* &* +@all"), "OK");
    let log_in = |_| {
        let mut client = server.connect();
        assert_eq!(client.ask("AUTH u x"), "OK");
        client
    };
    let users = (0..6).map(log_in).collect();
    (admin, users)
}

#[test]
fn what_a_user_may_not_do_any_more_ends_on_every_worker() {
    let server = larder().option("workers", "3").start();
    let (mut admin, mut users) = connected(&server);
    for client in &mut users {
        assert_eq!(client.ask("GET list"), "nil");
    }
    // Some wait for a key, some listen, some have queued.
    let [a, b, c, d, e, f] = &mut users[..] else { panic!() };
    for client in [&mut *a, &mut *b] {
        client.send("BLPOP list 0");
    }
    for client in [&mut *c, &mut *d] {
        assert_eq!(client.ask("SUBSCRIBE news"), ["subscribe", "news", "1"]);
    }
    assert_eq!(e.ask("MULTI"), "OK");
    assert_eq!(e.ask("LLEN list"), "QUEUED");
    until("two wait", || admin.ask("INFO clients").contains("blocked_clients:2\r\n"));
    assert_eq!(admin.ask("ACL SETUSER u resetkeys resetchannels ~other"), "OK");
    for client in [&mut *a, &mut *b] {
        assert_eq!(client.read_error(), "NOPERM No permissions to access a key");
        assert_eq!(client.ask("PING"), "PONG");
    }
    let blpop = "cmdstat_blpop:calls=0,usec=0,usec_per_call=0.00,rejected_calls=2,failed_calls=0";
    assert!(admin.ask("INFO commandstats").contains(blpop));
    for client in [c, d] {
        assert!(client.is_closed());
    }
    assert!(e.ask_any("EXEC")[0].starts_with("NOPERM ACLs rules changed"));
    assert!(f.ask_error("GET list").starts_with("NOPERM"));
    assert_eq!(admin.ask("RPUSH list x"), 1);
    assert_eq!(admin.ask("LLEN list"), 1);
    assert_eq!(admin.ask("ACL DELUSER u"), "1");
    for client in [a, b, e, f] {
        assert!(client.is_closed());
    }
}

#[test]
fn the_recommended_service_users_cover_tags_and_groups_of_tasks() {
    let server = larder().start();
    let login = |name: &str| {
        let file = include_str!("../../../../packaging/recommended/service-users.acl");
        let prefix = format!("user {name} {}_PASSWORD ", name.to_uppercase());
        let rules = file.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap();
        assert_eq!(server.ask(format!("ACL SETUSER {name} >p {rules}").as_str()), "OK");
        let mut client = server.connect();
        assert_eq!(client.ask(["AUTH", name, "p"]), "OK");
        client
    };
    // Django's keys have a version after the empty prefix, and its tags have none.
    let mut cache = login("cache");
    assert_eq!(cache.ask("SET :1:page text"), "OK");
    assert_eq!(cache.ask(["DEL", "\0tag:product:1"]), 0);
    assert_eq!(cache.ask("CACHE.INVALIDATE TAGS :product:1"), 0);
    assert!(cache.ask_error("GET celery").starts_with("NOPERM"));
    assert_eq!(login("celery").ask("PUBLISH celery-taskset-meta-1 result"), 0);
}

#[test]
fn one_rule_allows_reading_the_option_for_keyspace_events_and_no_other() {
    let server = larder().start();
    let (mut admin, mut app) = (server.connect(), server.connect());
    admin.ask("ACL SETUSER app on >pass +@all -@admin +config|get|notify-keyspace-events");
    assert!(admin.ask("ACL LIST").contains("-@admin +config|get|notify-keyspace-events"));
    app.ask("AUTH app pass");
    assert_eq!(app.ask("CONFIG GET NOTIFY-keyspace-events").texts().len(), 2);
    for rest in
        ["GET *", "GET notify-*", "GET notify-keyspace-events dir", "SET notify-keyspace-events E"]
    {
        assert!(app.ask_error(format!("CONFIG {rest}")).starts_with("NOPERM"), "{rest}");
    }
    for rule in ["-config", "-config|get", "-@admin"] {
        admin.ask(format!("ACL SETUSER app +config|get|notify-keyspace-events {rule}"));
        assert!(app.ask_error("CONFIG GET notify-keyspace-events").starts_with("NOPERM"), "{rule}");
    }
}
