//! Starts the real program: configurations that it must refuse with a reason, and such that it must obey. Talks to
//! it as a client does, and must never touch a server that it did not start.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use larder_testing::{Client, Folder, Peer, Probe, free_port, probe, until};

use crate::harness::{PROGRAM, larder, launch_exactly, refusal, run, start_exactly};

#[test]
fn what_is_wrong_is_said_with_file_line_and_reason() {
    let folder = Folder::new("refusals");
    let bad = folder.file("bad.conf", "# mine\nport 1\nmaxmemry 1\n");
    let text = refusal(&[&bad]);
    assert!(text.contains("FATAL CONFIG FILE ERROR"), "{text}");
    assert!(text.contains(&format!("file {bad}, at line 3\n>>> 'maxmemry 1'")), "{text}");
    assert!(text.contains("Did you mean 'maxmemory'?"), "{text}");
    let quotes = folder.file("quotes.conf", "\n\nrequirepass \"never closed\n");
    let text = refusal(&["server", &quotes]);
    assert!(text.contains("at line 3") && text.contains("Unbalanced quotes"), "{text}");
    assert!(!text.contains("never closed"), "a secret: {text}");
    let nested = folder.file("outer.conf", &format!("hz 20\ninclude {bad}\n"));
    assert!(refusal(&[&nested]).contains(&format!("file {bad}, at line 3")));
    let missing = folder.path("missing.conf").display().to_string();
    assert!(refusal(&[&missing]).contains("Can't open config file"));
    let lost = folder.file("lost.conf", &format!("hz x\ninclude {missing}\nfoo 1\n"));
    let mixed = folder.file("mixed.conf", "hz x\nuser bob on +nosuch\nrename-command nosuch x\n");
    for text in [refusal(&[&lost]), refusal(&[&mixed])] {
        assert!((1..=3).all(|line| text.contains(&format!("at line {line}"))), "{text}");
    }
    assert!(refusal(&["--port", "70000"]).contains("between 0 and 65535"));
    assert!(refusal(&["--no-such-option", "1"]).contains("Bad directive"));
    assert!(refusal(&["--appendonly"]).contains("wrong number of arguments"));
    assert!(refusal(&["--import-mode", "yes"]).contains("only no is accepted"));
    assert!(refusal(&["--port", "0"]).contains("Nothing to listen on"));
    assert!(refusal(&["--bind", "203.0.113.7", "--port", "1"]).contains("203.0.113.7 port 1"));
    assert!(refusal(&["--rename-command", "gett", "x"]).contains("No such command"));
    assert!(refusal(&["--rename-command", "get", "set"]).contains("already exists"));
    assert!(refusal(&["--logfile", "/no/such/folder/log"]).contains("/no/such/folder/log"));
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let reason = format!("127.0.0.1 port {port}: Address");
    for (name, more) in [("here", &[][..]), ("behind", &["--daemonize", "yes"])] {
        let log = folder.path(name);
        let args = ["--port", &port, "--logfile", log.to_str().unwrap()];
        let text = refusal(&[&args, more].concat());
        assert!(text.contains(&reason), "{more:?}: {text}");
        assert!(larder_testing::read_log(log).contains(&reason), "{more:?}");
    }
}

#[test]
fn it_goes_to_the_background_when_it_listens() {
    let folder = Folder::new("background");
    let (port, pid) = (free_port(), folder.path("pid"));
    let file = folder.file("redis.conf", &format!("daemonize yes\nport {port}\n"));
    let args = [&file, "-", "--pidfile", pid.to_str().unwrap(), "--save", ""];
    let program = linked(&folder, "redis-server");
    let mut starter = Command::new(program).args(args).stdin(Stdio::piped()).spawn().unwrap();
    starter.stdin.take().unwrap().write_all(b"hz 17\n").unwrap();
    assert!(starter.wait().unwrap().success());
    let mut client = Client::to(port);
    assert_eq!(client.ask("CONFIG GET hz"), ["hz", "17"]);
    assert_eq!(client.ask("CONFIG GET daemonize"), ["daemonize", "yes"]);
    let own = fs::read_to_string(&pid).unwrap();
    assert!(client.ask("INFO server").contains(format!("process_id:{}\r\n", own.trim())));
    // As `pkill` looks for it.
    let name = fs::read_to_string(format!("/proc/{}/comm", own.trim())).unwrap();
    assert_eq!(name, "redis-server\n");
    // Field 6 is the session, whose leader it is: nobody's terminal ends it.
    let stat = fs::read_to_string(format!("/proc/{}/stat", own.trim())).unwrap();
    assert_eq!(stat.split(' ').nth(5), Some(own.trim()));
    client.ask_closing("SHUTDOWN");
    until("its end", || !pid.exists());
}

#[test]
fn version_and_help_are_answered() {
    for flag in ["--version", "-v"] {
        let output = run(&[flag]);
        assert!(output.status.success());
        let text = String::from_utf8(output.stdout).unwrap();
        let own = format!("(Larder {})\n", env!("CARGO_PKG_VERSION"));
        // As a redis-server of the version that HELLO and INFO tell.
        assert!(text.starts_with("Redis server v=7.4.0 ") && text.ends_with(&own), "{text}");
        assert_eq!(text.lines().count(), 1);
    }
    let output = run(&["--help"]);
    assert!(output.status.success() && String::from_utf8(output.stdout).unwrap().contains("Usage"));
}

#[test]
fn file_then_standard_input_then_arguments() {
    let folder = Folder::new("order");
    let port = free_port();
    let file = folder.file("a.conf", "port 1\ntimeout 5\nhz 20\nmaxmemory 100mb\n");
    let args = [&file, "-", "--port", &port.to_string(), "--save", "", "--bind", "127.0.0.1"];
    let mut server = launch_exactly(PROGRAM, &args, port);
    server.child.stdin.take().unwrap().write_all(b"timeout 6\nmaxmemory 200mb\n").unwrap();
    server.wait_until_serving().unwrap();
    let options = server.ask("CONFIG GET timeout hz maxmemory save bind");
    let value = |name: &str| options[name].text();
    assert_eq!((value("timeout"), value("hz")), ("6".to_owned(), "20".to_owned()));
    assert_eq!((value("maxmemory"), value("save")), ("209715200".to_owned(), String::new()));
    assert_eq!(value("bind"), "127.0.0.1");
    assert!(server.ask("INFO server").contains(format!("config_file:{file}")));
}

#[test]
fn arguments_are_parted_as_redis_parts_them() {
    for (args, option, value) in [
        (&["--maxmemory 700mb", "--hz", "20"][..], "maxmemory", "734003200"),
        (
            &["--proc-title-template", "--my--title", "--hz", "20"],
            "proc-title-template",
            "--my--title",
        ),
        (&["--proc-title-template --my--title", "--hz 20"], "proc-title-template", "--my--title"),
        (&["--save", "--hz", "20"], "save", ""),
        (
            &["--shutdown-on-sigint", "now", "force", "--hz", "20"],
            "shutdown-on-sigint",
            "now force",
        ),
        (&["--shutdown-on-sigint", "now force", "--hz", "20"], "shutdown-on-sigint", "now force"),
    ] {
        let port = free_port();
        let server = start_exactly(PROGRAM, &[args, &["--port", &port.to_string()]].concat(), port);
        assert_eq!(server.ask(format!("CONFIG GET {option}")), [option, value], "{args:?}");
        assert_eq!(server.ask("CONFIG GET hz"), ["hz", "20"], "{args:?}");
    }
    let text = refusal(&["--port", "--loglevel", "verbose"]);
    assert!(text.contains("'port \"--loglevel\" \"verbose\"'\nwrong number"), "{text}");
    let text = refusal(&["--port", "--bla", "--loglevel", "verbose"]);
    assert!(text.contains("couldn't be parsed into an integer"), "{text}");
    assert!(refusal(&["--shutdown-on-sigint"]).contains("must be one of the following"));
    assert!(refusal(&["--port"]).contains("wrong number of arguments"));
}

/// Images of Redis start it so.
#[test]
fn includes_among_the_arguments_are_read_where_they_stand() {
    let folder = Folder::new("included");
    let first = folder.file("a.conf", "hz 20\ntimeout 5\n");
    let second = folder.file("b.conf", "hz 30\nmaxclients 100\n");
    let port = free_port();
    let args =
        ["--port", &port.to_string(), "--include", &first, "--include", &second, "--timeout", "7"];
    let server = start_exactly(PROGRAM, &args, port);
    for (option, value) in [("hz", "30"), ("timeout", "7"), ("maxclients", "100")] {
        assert_eq!(server.ask(format!("CONFIG GET {option}")), [option, value]);
    }
    let wrong = folder.file("wrong.conf", "\nmaxmemry 1\n");
    assert!(refusal(&["--include", &wrong]).contains(&format!("file {wrong}, at line 2")));
}

/// As under `SystemCallFilter=~@resources`, which Debian's unit for redis-server has.
#[test]
#[ignore = "needs Python 3"]
fn a_filter_of_system_calls_that_kills_is_not_met() {
    const FILTERED: &str = "
import ctypes, os, platform, struct, sys
number = {'x86_64': 314, 'aarch64': 274}[platform.machine()]  # sched_setattr
steps = [(0x20, 0, 0, 0), (0x15, 0, 1, number), (6, 0, 0, 0x80000000), (6, 0, 0, 0x7fff0000)]
steps = ctypes.create_string_buffer(b''.join(struct.pack('HBBI', *step) for step in steps))
program = struct.pack('HP', 4, ctypes.addressof(steps))
control = ctypes.CDLL(None, use_errno=True).prctl
assert control(38, 1, 0, 0, 0) == 0 and control(22, 2, program, 0, 0) == 0, ctypes.get_errno()
os.execve(sys.argv[1], sys.argv[1:], {'INVOCATION_ID': 'x'})
";
    let folder = Folder::new("filtered");
    let (port, place) = (free_port(), folder.0.display().to_string());
    let args = ["-c", FILTERED, PROGRAM, "--port", &port.to_string(), "--dir", &place];
    let server = start_exactly("python3", &args, port);
    assert_eq!(server.ask("SET key 1"), "OK");
    assert_eq!(server.ask("SAVE"), "OK");
}

#[test]
fn nobody_else_sees_the_passwords_among_the_arguments() {
    let port = free_port();
    let args = ["--requirepass", "a-secret", "--port", &port.to_string(), "--masterauth", "--xy"];
    let server = start_exactly(PROGRAM, &args, port);
    assert_eq!(server.ask("AUTH a-secret"), "OK");
    let shown = fs::read(format!("/proc/{}/cmdline", server.child.id())).unwrap();
    let shown: Vec<_> = shown.split(|byte| *byte == 0).skip(1).collect();
    let expected = ["--requirepass", "********", "--port", args[3], "--masterauth", "****", ""];
    assert_eq!(shown, expected.map(str::as_bytes));
    let args = ["--requirepass another", "--port", &free_port().to_string()].map(str::to_owned);
    let server =
        start_exactly(PROGRAM, &args.each_ref().map(String::as_str), args[2].parse().unwrap());
    let shown = fs::read(format!("/proc/{}/cmdline", server.child.id())).unwrap();
    assert!(!String::from_utf8(shown).unwrap().contains("another"));
}

#[test]
fn an_argument_in_another_encoding_is_refused_and_not_told() {
    let wrong = OsStr::from_bytes(b"caf\xe9-secret");
    for first in ["--requirepass", "check"] {
        let output = Command::new(PROGRAM).arg(first).arg(wrong).output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        let reason = if first == "check" { "No such file" } else { "not valid UTF-8" };
        assert!(text.contains(reason) && !text.contains("panic"), "{text}");
        assert!(first == "check" || !text.contains("secret"), "{text}");
    }
}

#[test]
fn a_name_to_listen_on_is_an_address_of_ipv4() {
    let port = free_port();
    let server =
        start_exactly(PROGRAM, &["--port", &port.to_string(), "--bind", "localhost"], port);
    assert_eq!(server.ask("PING"), "PONG");
}

#[test]
fn a_supervisor_is_told_and_a_later_line_takes_back_what_an_earlier_one_asked_for() {
    let folder = Folder::new("supervised");
    let file = folder.file("redis.conf", "daemonize yes\nimport-mode yes\nsupervised auto\n");
    let path = folder.path("notify");
    let socket = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let port = free_port().to_string();
    let args = [&file, "--supervised", "systemd", "--daemonize", "no", "--import-mode", "no"];
    let mut child = Command::new(PROGRAM)
        .args(args)
        .args(["--port", &port, "--save", ""])
        .env("NOTIFY_SOCKET", &path)
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let told = || {
        let mut text = [0; 200];
        let size = rustix::io::retry_on_intr(|| rustix::io::read(&socket, &mut text)).unwrap();
        String::from_utf8_lossy(&text[..size]).into_owned()
    };
    assert!(told().starts_with("READY=1\n"));
    let mut client = Client::to(port.parse().unwrap());
    assert!(client.ask("INFO server").contains("process_supervised:systemd"));
    client.ask_closing("SHUTDOWN");
    assert!(told().starts_with("STOPPING=1\n"));
    assert!(child.wait().unwrap().success());
    let text = refusal(&[&file, "--daemonize", "no"]);
    assert!(text.contains("at line 2\n>>> 'import-mode yes'"), "{text}");
}

#[test]
fn the_kernel_is_told_the_score() {
    let port = free_port();
    let args = ["--port", &port.to_string(), "--oom-score-adj-values", "700", "750", "0"];
    let server = start_exactly(PROGRAM, &args, port);
    let path = format!("/proc/{}/oom_score_adj", server.child.id());
    let score = || fs::read_to_string(&path).unwrap().trim().parse::<i64>().unwrap();
    let first = score();
    assert_eq!(server.ask("CONFIG SET oom-score-adj absolute"), "OK");
    assert_eq!(score(), 700);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken_port = taken.local_addr().unwrap().port();
    let refused = server
        .ask_error(format!("CONFIG SET oom-score-adj-values \"800 0 0\" port {taken_port} hz 33"));
    assert!(refused.contains("'port'"), "{refused:?}");
    assert_eq!(score(), 700);
    assert_eq!(server.ask("CONFIG GET hz")[1], "10");
    assert_eq!(server.ask(format!("REPLICAOF 127.0.0.1 {taken_port}")), "OK");
    assert_eq!(score(), 750);
    assert_eq!(server.ask("REPLICAOF NO ONE"), "OK");
    assert_eq!(score(), 700);
    assert_eq!(server.ask("CONFIG SET oom-score-adj no"), "OK");
    assert_eq!(score(), first);
}

#[test]
fn it_starts_under_the_name_of_redis_server() {
    let folder = Folder::new("name");
    let program = linked(&folder, "redis-server");
    let port = free_port();
    let file = folder.file("redis.conf", &format!("port {port}\nbind 127.0.0.1\n"));
    let server = start_exactly(&program, &[&file, "--hz", "11"], port);
    assert_eq!(server.ask("CONFIG GET hz"), ["hz", "11"]);
}

/// They are links to redis-server where that was installed, and so to Larder in its place.
#[test]
fn it_is_no_server_under_the_names_of_other_tools() {
    let folder = Folder::new("tools");
    let empty = folder.file("appendonly.aof.1.incr.aof", "");
    let said = |name: &str, args: &[&str]| {
        let output = Command::new(linked(&folder, name)).args(args).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    for name in ["redis-check-aof", "valkey-check-rdb"] {
        assert!(said(name, &["--fix", &empty]).starts_with(&empty), "{name}");
    }
    assert!(said("redis-sentinel", &[&empty]).contains("no Sentinel"));
    assert!(said("redis-server", &[&empty, "--sentinel"]).contains("no Sentinel"));
}

/// The program under another name.
fn linked(folder: &Folder, name: &str) -> String {
    let link = folder.path(name);
    std::os::unix::fs::symlink(PROGRAM, &link).unwrap();
    link.display().to_string()
}

/// A supervisor sends its signal as soon as its own SHUTDOWN is on its way.
#[test]
fn a_signal_behind_shutdown_saves_nothing_more() {
    let folder = Folder::new("twice");
    let mut server = larder().dir(&folder).option("save", "3600 1").start();
    let mut client = server.connect();
    assert_eq!(client.ask("SET key 1"), "OK");
    client.send("SHUTDOWN NOSAVE");
    std::thread::sleep(Duration::from_millis(15));
    server.signal("-TERM").unwrap();
    assert_eq!(server.ended(), Some(0));
    assert!(!folder.path("dump.rdb").exists());
}

#[test]
fn settings_take_effect_at_once_and_all_or_none() {
    let port = free_port();
    let server = start_exactly(PROGRAM, &["--port", &port.to_string()], port);
    let mut client = server.connect();
    assert_eq!(client.ask("RPUSH l a b c"), 3);
    assert_eq!(client.ask("CONFIG SET list-max-listpack-size 2 hash-max-listpack-entries 1"), "OK");
    assert_eq!(client.ask("RPUSH l d"), 4);
    assert_eq!(client.ask("OBJECT ENCODING l"), "quicklist");
    assert_eq!(client.ask("HSET h a 1 b 2"), 2);
    assert_eq!(client.ask("OBJECT ENCODING h"), "hashtable");
    let refused = client.ask_error("CONFIG SET hz 50 maxmemory x");
    assert!(refused.contains("possibly related to argument 'maxmemory'"), "{refused:?}");
    assert_eq!(client.ask("CONFIG GET hz"), ["hz", "10"]);
    assert_eq!(client.ask("CONFIG SET proto-max-bulk-len 1mb"), "OK");
    client.send_bytes(b"*2\r\n$4\r\necho\r\n$2000000\r\n");
    assert_eq!(client.read_error(), "ERR Protocol error: invalid bulk length");
    let refused = server.ask_error("CONFIG SET maxclients 4000000000");
    assert!(refused.contains("The operating system is not able to handle"), "{refused:?}");
    assert_eq!(
        server.ask_error("CONFIG SET daemonize yes").split(" - ").last().unwrap(),
        "can't set immutable config"
    );
    assert_eq!(
        server.ask_error("CONFIG SET dir /tmp").split(" - ").last().unwrap(),
        "can't set protected config"
    );
    assert_eq!(
        server.ask_error("CONFIG REWRITE"),
        "ERR The server is running without a config file"
    );
}

#[test]
fn clients_are_limited_dropped_and_asked_for_passwords() {
    let port = free_port();
    let server = start_exactly(PROGRAM, &["--port", &port.to_string(), "--maxclients", "3"], port);
    let mut first = server.connect();
    assert_eq!(first.ask("PING"), "PONG");
    assert_eq!(first.ask("CONFIG SET maxclients 1"), "OK");
    assert_eq!(server.ask_error("PING"), "ERR max number of clients reached");
    assert_eq!(first.ask("CONFIG SET maxclients 10"), "OK");
    assert_eq!(first.ask("CONFIG SET requirepass p"), "OK");
    assert_eq!(first.ask("PING"), "PONG", "who is in stays in");
    let mut second = server.connect();
    assert!(second.ask_error("PING").starts_with("NOAUTH"));
    assert_eq!(first.ask("CONFIG SET requirepass \"\""), "OK");
    assert_eq!(second.ask("PING"), "PONG", "no password is asked for any more");
}

/// What is sent while the server sleeps is read in one turn, and who comes meanwhile is served in the next.
#[test]
fn who_comes_while_the_password_goes_needs_none() {
    let port = free_port();
    let (words, text) = (["--workers", "1", "--enable-debug-command", "yes"], port.to_string());
    let args = [&words[..], &["--port", &text, "--requirepass", "p"]].concat();
    let server = start_exactly(PROGRAM, &args, port);
    let [mut sleeping, mut opening] = [(); 2].map(|()| server.connect());
    assert_eq!(sleeping.ask("AUTH p"), "OK");
    assert_eq!(opening.ask("AUTH p"), "OK");
    sleeping.send("DEBUG SLEEP 0.3");
    std::thread::sleep(Duration::from_millis(100));
    opening.send("CONFIG SET requirepass \"\"");
    assert_eq!(server.ask("PING"), "PONG");
}

#[test]
fn who_is_idle_is_closed_and_nobody_else() {
    let port = free_port();
    // All are looked at ten times a second.
    let server = start_exactly(PROGRAM, &["--port", &port.to_string(), "--hz", "100"], port);
    let [mut idle, mut listening, mut waiting, mut held] = [(); 4].map(|()| server.connect());
    assert_eq!(listening.ask("SUBSCRIBE c"), ["subscribe", "c", "1"]);
    waiting.send("BLPOP list 0");
    until("it waits", || server.ask("CLIENT LIST").contains("cmd=blpop"));
    assert_eq!(server.ask("CLIENT PAUSE 1000000 WRITE"), "OK");
    held.send("RPUSH list a");
    assert_eq!(server.ask("CONFIG SET timeout 1"), "OK");
    assert!(idle.is_closed());
    assert_eq!(server.ask("CLIENT UNPAUSE"), "OK");
    let mut texts = Vec::new();
    texts.extend(held.read().texts());
    texts.extend(waiting.read().texts());
    assert_eq!(texts, ["1", "list", "a"]);
    for mut client in [listening, waiting, held] {
        assert!(!client.is_closed_within(Duration::from_millis(200)));
    }
}

#[test]
fn it_moves_to_another_port_and_back() {
    let (old, new) = (free_port(), free_port());
    let server = start_exactly(PROGRAM, &["--port", &old.to_string(), "--bind", "127.0.0.1"], old);
    let mut client = server.connect();
    assert_eq!(client.ask(format!("CONFIG SET port {new}")), "OK");
    assert_eq!(client.ask("PING"), "PONG", "connections stay");
    assert_eq!(Client::to(new).ask("PING"), "PONG");
    assert!(TcpStream::connect(("127.0.0.1", old)).is_err());
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let refused = client.ask_error(format!("CONFIG SET port {port}"));
    assert!(refused.ends_with("Unable to listen on this port. Check server logs."), "{refused:?}");
    assert_eq!(client.ask("CONFIG GET port"), ["port", &new.to_string()]);
    assert_eq!(Client::to(new).ask("PING"), "PONG");
    assert_eq!(client.ask("CONFIG SET bind *"), "OK");
    assert_eq!(Client::to(new).ask("PING"), "PONG");
    let refused = client.ask_error("CONFIG SET bind 203.0.113.7");
    assert!(refused.ends_with("Failed to bind to specified addresses."), "{refused:?}");
    assert_eq!(Client::to(new).ask("CONFIG GET bind"), ["bind", "*"]);
    assert_eq!(client.ask("CONFIG SET bind \"\""), "OK");
    assert!(TcpStream::connect(("127.0.0.1", new)).is_err(), "on no address");
}

#[test]
fn it_ends_in_order() {
    let folder = Folder::new("end");
    let (log, pid) = (folder.path("log"), folder.path("pid"));
    let (log_text, pid_text) = (log.display().to_string(), pid.display().to_string());
    for way in ["-TERM", "-INT", "SHUTDOWN", "SHUTDOWN NOSAVE NOW FORCE"] {
        let port = free_port();
        let socket = folder.path("socket");
        let port_text = port.to_string();
        let args = ["--port", &port_text, "--logfile", &log_text, "--pidfile", &pid_text];
        let args = [&args[..], &["--unixsocket", socket.to_str().unwrap()]].concat();
        let mut server = start_exactly(PROGRAM, &args, port);
        assert_eq!(fs::read_to_string(&pid).unwrap().trim(), server.child.id().to_string());
        assert!(socket.exists());
        let mut client = server.connect();
        assert_eq!(client.ask_error("SHUTDOWN ABORT"), "ERR No shutdown in progress.");
        // The terminal closes: it serves on.
        server.signal("-HUP").unwrap();
        for wrong in ["SHUTDOWN x", "SHUTDOWN SAVE NOSAVE", "SHUTDOWN ABORT NOW"] {
            assert_eq!(client.ask_error(wrong), "ERR syntax error");
        }
        match way {
            "-TERM" | "-INT" => server.signal(way).unwrap(),
            _ => {
                client.ask_closing(way);
                // `redis-cli shutdown && redis-server ...`
                assert!(TcpListener::bind(("127.0.0.1", port)).is_ok(), "{way}");
                assert!(!pid.exists(), "{way}");
            }
        }
        assert_eq!(server.ended(), Some(0), "{way}");
        assert!(!pid.exists() && !socket.exists(), "{way}");
    }
    let log = larder_testing::read_log(&log);
    assert_eq!(log.matches("bye bye").count(), 4);
    let line = log.lines().find(|line| line.contains("Ready to accept connections")).unwrap();
    let words: Vec<&str> = line.split(' ').collect();
    assert!(words[0].ends_with(":M") && words[5] == "*", "{line}");
}

/// Two keys, whose loading takes half an hour each.
#[test]
fn it_ends_while_it_loads() {
    let folder = Folder::new("end-of-load");
    let server = larder().dir(&folder).start();
    assert_eq!(server.ask("MSET one 1 two 2"), "OK");
    assert_eq!(server.ask("SAVE"), "OK");
    drop(server);
    let (port, place) = (free_port(), folder.0.display().to_string());
    let text = port.to_string();
    let args = ["--port", &text, "--dir", &place, "--key-load-delay", "1800000000"];
    for way in ["-TERM", "SHUTDOWN"] {
        let mut server = launch_exactly(PROGRAM, &args, port);
        until("it loads", || probe(server.port) == Probe::Loading);
        let size = fs::metadata(folder.path("dump.rdb")).unwrap().len();
        until("it says how much", || {
            let text = server.ask("INFO persistence").text();
            text.contains(&format!("loading_total_bytes:{size}\r\n"))
                && text.contains("\r\nloading_eta_seconds:")
        });
        match way {
            "-TERM" => server.signal(way).unwrap(),
            _ => server.ask_closing(way),
        }
        assert_eq!(server.ended(), Some(0), "{way}");
    }
}

#[test]
fn the_data_moves_to_another_directory_unless_files_are_being_written() {
    let folder = Folder::new("moves");
    let there = folder.path("there");
    fs::create_dir(&there).unwrap();
    let server = larder().dir(&folder).option("enable-protected-configs", "yes").start();
    let mut client = server.connect();
    assert!(client.ask_error("CONFIG SET dir nowhere").ends_with(" - No such file or directory"));
    assert_eq!(client.ask("CONFIG SET dir there"), "OK");
    assert_eq!(client.ask("CONFIG GET dir"), ["dir", there.to_str().unwrap()]);
    assert_eq!(client.ask("SAVE"), "OK");
    assert!(there.join("dump.rdb").exists() && !folder.path("dump.rdb").exists());
    assert_eq!(client.ask("CONFIG SET appendonly yes"), "OK");
    assert!(client.ask_error("CONFIG SET dir ..").contains("Files are being written"));
    assert_eq!(client.ask("CONFIG SET dir ."), "OK");
}

#[test]
fn the_log_obeys_its_level_and_a_rotation() {
    let folder = Folder::new("log");
    let (log, old) = (folder.path("log"), folder.path("log.1"));
    let marked = |role: &str| {
        let line = |line: &str| line.contains(role) && line.contains("dynamic-hz");
        larder_testing::read_log(&log).lines().any(line)
    };
    let port = free_port();
    let args = ["--port", &port.to_string(), "--logfile", log.to_str().unwrap()];
    let args = [&args[..], &["--io-threads", "4", "--loglevel", "notice"]].concat();
    let server = start_exactly(PROGRAM, &args, port);
    // The lines of the start must be written before the rotation.
    drop(larder_testing::read_log(&log));
    fs::rename(&log, &old).unwrap();
    assert_eq!(server.ask("CONFIG SET maxmemory-policy allkeys-lru dynamic-hz no"), "OK");
    let (before, after) = (larder_testing::read_log(&old), larder_testing::read_log(&log));
    assert!(before.contains("The option 'io-threads' has no effect"), "{before}");
    assert!(after.contains("The option 'dynamic-hz' has no effect"), "{after}");
    assert!(marked(":M ") && !marked(":S "));
    assert_eq!(server.ask("REPLICAOF 127.0.0.1 1"), "OK");
    assert_eq!(server.ask("CONFIG SET dynamic-hz yes"), "OK");
    assert_eq!(server.ask("CONFIG SET dynamic-hz no"), "OK");
    assert!(marked(":S "));
    assert_eq!(server.ask("CONFIG SET loglevel warning"), "OK");
    assert_eq!(server.ask("CONFIG SET lazyfree-lazy-user-del no"), "OK");
    assert!(!larder_testing::read_log(&log).contains("lazyfree"));
}

#[test]
fn durations_are_counted_as_configured() {
    let port = free_port();
    let args = ["--port", &port.to_string(), "--availability-zone", "zone-1"];
    let server = start_exactly(PROGRAM, &args, port);
    let mut client = server.connect();
    client.ask("PING");
    assert!(client.ask("INFO latencystats").contains("usec_ping:p50="));
    assert_eq!(client.ask("CONFIG SET latency-tracking-info-percentiles \"25 99.99\""), "OK");
    let text = client.ask("INFO latencystats").text();
    assert!(text.contains("usec_ping:p25=") && text.contains(",p99.99="), "{text}");
    assert_eq!(client.ask("CONFIG SET latency-tracking no"), "OK");
    assert!(!client.ask("INFO latencystats").contains("ping"));
    assert!(client.ask("INFO server").contains("availability_zone:zone-1"));
    assert_eq!(client.ask("HELLO 2")["availability_zone"], "zone-1");
}

/// Both servers rewrite the same file; what they make of it must set the same options to the same values.
#[test]
#[ignore = "needs Redis 7.0"]
fn a_rewritten_file_means_the_same_to_redis_server() {
    let redis = Peer::Redis70.server();
    let folder = Folder::new("rewrite");
    let changes = "CONFIG SET maxmemory 123mb maxmemory-policy allkeys-lfu timeout 7 \
         notify-keyspace-events KEA client-output-buffer-limit \"pubsub 1mb 2mb 30\" masterauth secret \
         requirepass \"a \\\"b\"";
    let mut rewritten = Vec::new();
    for program in [PROGRAM, &redis] {
        let port = free_port();
        let text = format!(
            "# first\nport {port}\n\n# second\nbind 127.0.0.1\nhz 20\nbio_cpulist 0\nsave \"\"\n# last\ntimeout 3\n"
        );
        let file = folder.file("rewrite.conf", &text);
        let server = start_exactly(program, &[&file], port);
        let mut client = server.connect();
        assert_eq!(client.ask(changes), "OK");
        assert_eq!(client.ask("CONFIG REWRITE"), "OK");
        drop(server);
        let text = fs::read_to_string(&file).unwrap();
        for comment in ["# first\n", "# second\n", "# last\n"] {
            assert!(text.contains(comment), "{program}: {text}");
        }
        rewritten.push((port, text));
    }
    let mut shown = Vec::new();
    for (port, text) in &rewritten {
        for program in [PROGRAM, &redis] {
            let file = folder.file("again.conf", text);
            let server = start_exactly(program, &[&file], *port);
            let mut client = server.connect();
            assert_eq!(client.ask("AUTH \"a \\\"b\""), "OK", "{program}: {text}");
            let mut options = Vec::new();
            for name in ["maxmemory", "maxmemory-policy", "timeout", "hz", "bind", "save"] {
                options.push(client.ask(format!("CONFIG GET {name}")));
            }
            options.push(client.ask("CONFIG GET notify-keyspace-events"));
            options.push(client.ask("CONFIG GET masterauth"));
            options.push(client.ask("CONFIG GET client-output-buffer-limit"));
            shown.push(options);
        }
    }
    assert!(shown.iter().all(|options| *options == shown[0]), "{shown:#?}\n{rewritten:#?}");
    assert!(Path::new(&folder.0).exists());
}

#[test]
fn files_are_named_from_the_folder_of_the_data() {
    let folder = Folder::new("relative");
    let (port, dir) = (free_port(), folder.0.display().to_string());
    let args = ["--port", &port.to_string(), "--dir", &dir, "--save", ""];
    let files = ["--logfile", "log", "--pidfile", "pid", "--unixsocket", "socket"];
    let mut server = start_exactly(PROGRAM, &[&args[..], &files].concat(), port);
    for name in ["log", "pid", "socket"] {
        assert!(folder.path(name).exists(), "{name}");
    }
    server.ask_closing("SHUTDOWN");
    assert_eq!(server.ended(), Some(0));
    assert!(!folder.path("pid").exists() && !folder.path("socket").exists());
}

#[test]
fn a_refused_setting_leaves_the_log_on() {
    let server = larder().option("appendonly", "yes").start();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let refused = server.ask_error(format!("CONFIG SET appendonly no port {port}"));
    assert!(refused.contains("Unable to listen"), "{refused:?}");
    assert!(server.ask("INFO persistence").contains("aof_enabled:1"));
}

#[test]
fn comments_of_any_encoding_outlive_a_rewrite() {
    let folder = Folder::new("latin");
    let port = free_port();
    let file = folder.path("redis.conf");
    let comment = b"# f\xfcr alle, \xe2\x82\xac\n".as_slice();
    fs::write(&file, [comment, format!("port {port}\nsave \"\"\n").as_bytes()].concat()).unwrap();
    let server = start_exactly(PROGRAM, &[file.to_str().unwrap()], port);
    assert_eq!(server.ask("CONFIG SET hz 17"), "OK");
    assert_eq!(server.ask("CONFIG REWRITE"), "OK");
    let text = fs::read(&file).unwrap();
    assert!(text.starts_with(comment), "{}", text.escape_ascii());
    // A later start may begin in another folder.
    let text = String::from_utf8_lossy(&text);
    let dir = server.ask("CONFIG GET dir")[1].text();
    assert!(Path::new(&dir).is_absolute(), "{dir}");
    assert!(text.contains("\nhz 17\n") && text.contains(&format!("\ndir \"{dir}\"\n")), "{text}");
}

#[test]
fn a_read_only_command_is_one_by_any_name() {
    let names =
        ["--rename-command", "bitfield_ro", "bits", "--rename-command", "sort_ro", "ordered"];
    let server = larder().args(&names).start();
    assert_eq!(server.ask("RPUSH list 2 1"), 2);
    assert!(server.ask_error("bits key SET u8 0 255").contains("only supports the GET"));
    assert!(server.ask_error("ordered list STORE key").contains("syntax"));
    assert_eq!(server.ask("ordered list"), ["1", "2"]);
    assert_eq!(server.ask("EXISTS key"), 0);
}

/// The packaged service gives up on this status, and retries after any other.
#[test]
fn a_taken_port_has_an_exit_status_of_its_own() {
    let (folder, port) = (Folder::new("taken"), free_port());
    let _taken = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    let unit = include_str!("../../../../packaging/larder.service");
    let status = unit.lines().find_map(|line| line.strip_prefix("RestartPreventExitStatus="));
    let head = format!("server --dir {} --port {}", folder.0.display(), free_port());
    for option in ["port", "memcached-port", "http-port", "cluster-enabled yes --cluster-port"] {
        let output = run(&format!("{head} --{option} {port}").split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), status.unwrap().parse().ok(), "{option}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("Another program has this port"));
    }
    let late = run(&format!("{head} --bind 192.0.2.1").split(' ').collect::<Vec<_>>());
    assert_eq!(late.status.code(), Some(1));
}
