//! memcached as it is deployed: flags from Helm charts, containers, root's files, signals, logins and auto discovery.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use larder_net::{Stream, TlsConfig};
use larder_testing::{Folder, Server, free_port, free_ports, until};

use crate::harness::memcached::Memcached;
use crate::harness::nodes::join;
use crate::harness::{PROGRAM, in_log, larder, run};

const DISCOVERY_KEY: &str = "AmazonElastiCache:cluster";

/// Runs the program with these arguments and a port but no temporary folder, and waits until it listens.
fn start(folder: &Folder, args: &[&str]) -> Server {
    let (port, mut command) = (free_port(), Command::new(PROGRAM));
    command.args(args).args(["-p", &port.to_string()]).stdout(Stdio::null());
    command.env("TMPDIR", folder.path("missing"));
    let server = Server::launch(command, port).unwrap();
    until("it listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    server
}

fn log_in(port: u16, login: &str) -> (Memcached, bool) {
    let mut client = Memcached::to(port);
    client.send(&format!("set login 0 0 {}|{login}", login.len()));
    let is_accepted = client.line() == "STORED";
    (client, is_accepted)
}

/// The version and the sorted entries of auto discovery, asked in the binary protocol.
fn discover(port: u16) -> (u64, Vec<String>) {
    let (status, body) = Memcached::to(port).ask_binary(0x60, [b"", b"cluster", b""]);
    assert_eq!((status, &body[..4]), (0, &[0; 4][..]));
    let (version, nodes) = str::from_utf8(&body[4..]).unwrap().split_once('\n').unwrap();
    let mut nodes: Vec<String> = nodes.split_whitespace().map(str::to_owned).collect();
    nodes.sort();
    (version.parse().unwrap(), nodes)
}

#[test]
fn a_container_without_tmp_takes_the_arguments_of_a_helm_chart() {
    let folder = Folder::new("memcached-helm");
    let file = folder.file("memcached.conf", "# CR ends these lines\r-b 99\r-M\r");
    let entry = ["server", "/etc/larder/larder.conf", "memcached", &file];
    let flags = ["-m 128", "--extended=modern,track_sizes", "-I 5m", "-c 200", "-t 2", "-v"];
    let mut server = start(&folder, &[&entry[..], &flags].concat());
    let mut client = Memcached::to(server.port);
    let settings = client.ask("stats settings");
    for wanted in [
        "maxbytes 134217728",
        "item_size_max 5242880",
        "maxconns 200",
        "num_threads 2",
        "tcp_backlog 99",
        "evictions off",
        "verbosity 1",
        "growth_factor 1.25",
        "ssl_chain_cert NULL",
    ] {
        assert!(settings.contains(&format!("STAT {wanted}|")), "no {wanted} in {settings}");
    }
    for (given, shown) in [(7, 2), (0, 0)] {
        let settings = client.ask(format!("verbosity {given}|stats settings"));
        assert!(settings.starts_with("OK|") && settings.contains(&format!(" verbosity {shown}|")));
    }
    server.signal("-USR1").unwrap();
    assert_eq!(server.wait().unwrap().code(), Some(0));
}

/// Only root can change the user. Anyone else's `-u` is ignored, as by memcached.
#[test]
fn the_key_is_read_before_every_thread_gives_up_root() {
    let folder = Folder::new("memcached-root");
    let path = |name: &str| folder.path("tls").join(name);
    assert!(run(&["tls-init", folder.path("tls").to_str().unwrap()]).status.success());
    fs::set_permissions(path("server.key"), fs::Permissions::from_mode(0o600)).unwrap();
    let [chain, key] = ["server.crt", "server.key"].map(|name| path(name).display().to_string());
    let options = format!("ssl_chain_cert={chain},ssl_key={key},ssl_verify_mode=1");
    let server = start(&folder, &["memcached", "-u", "nobody", "-Z", "-o", &options]);
    let (tls, limit) = (TlsConfig::to_connect(&path("ca.crt"), None), Duration::from_secs(60));
    let stream = Stream::connect("127.0.0.1", server.port, None, limit).unwrap();
    stream.connect_tls(&tls.unwrap(), limit).unwrap();
    if cfg!(target_os = "linux") {
        for thread in fs::read_dir(format!("/proc/{}/task", server.child.id())).unwrap() {
            // The thread that loads may have ended meanwhile.
            let Ok(status) = fs::read_to_string(thread.unwrap().path().join("status")) else {
                continue;
            };
            let ids = status.lines().find(|line| line.starts_with("Uid:")).unwrap();
            assert!(ids.split_whitespace().all(|id| id != "0"), "{status}");
        }
    }
}

#[test]
fn sighup_reloads_the_passwords_and_keeps_the_connections() {
    let folder = Folder::new("memcached-hangup");
    let (file, log) = (folder.file("users", "app:old\rleaves:x\r"), folder.path("log"));
    let server =
        start(&folder, &["memcached", "-F", "-Y", &file, "--logfile", log.to_str().unwrap()]);
    let is_accepted = |login: &str| log_in(server.port, login).1;
    let (mut early, was_accepted) = log_in(server.port, "leaves x");
    assert!(was_accepted && is_accepted("app old"));

    folder.file("users", "app:new\napp:newer\njoins:y\n");
    server.signal("-HUP").unwrap();
    until("the file is read", || is_accepted("joins y"));
    let logins = ["app old", "app new", "app newer", "leaves x", "default x"];
    assert_eq!(logins.map(is_accepted), [false, true, true, false, false]);
    assert_eq!(early.ask("set a 0 0 1|1"), "STORED");
    assert_eq!(
        log_in(server.port, "joins y").0.ask("mg a|flush_all"),
        "HD|CLIENT_ERROR flush_all not allowed"
    );

    folder.file("users", "app:other\nno colon\n");
    server.signal("-HUP").unwrap();
    until("the file is refused", || in_log(&folder, "Line 2 of"));
    assert_eq!(["app new", "app other"].map(is_accepted), [true, false]);

    folder.file("users", "");
    server.signal("-HUP").unwrap();
    until("nobody may log in", || !is_accepted("app new"));
    let mut stranger = Memcached::to(server.port);
    stranger.send("get a");
    assert_eq!(stranger.line(), "CLIENT_ERROR unauthenticated");
}

#[test]
fn a_login_is_accepted_while_no_password_is_set() {
    let server = larder().args(&["--user", "gone", "off"]).start();
    let mut client = Memcached::of(&server);
    let mut login =
        |mechanism: &[u8], data: &[u8]| client.ask_binary(0x21, [b"", mechanism, data]).0;
    assert_eq!(login(b"PLAIN", b"\0app\0secret"), 0);
    assert_eq!(login(b"CRAM-MD5", b""), 0x81);
    assert_eq!(login(b"PLAIN", b"\0gone\0secret"), 0x20);
    server.ask("ACL SETUSER other on >secret");
    assert_eq!(login(b"PLAIN", b"\0app\0secret"), 0x20);
    assert_eq!(client.ask_binary(1, [&[0; 8], b"a", b"1"]).0, 0);
}

#[test]
fn a_lone_server_answers_each_form_of_auto_discovery() {
    let port = free_port();
    let server = larder().args(&["--memcached-port", &port.to_string()]).start();
    let list = format!("1\n127.0.0.1|127.0.0.1|{port}\n");
    let mut binary = Memcached::to(port);
    for (opcode, key, echo) in [
        (0x60, "cluster", ""),
        (0x00, DISCOVERY_KEY, ""),
        (0x09, DISCOVERY_KEY, ""),
        (0x0c, DISCOVERY_KEY, DISCOVERY_KEY),
    ] {
        let wanted = format!("\0\0\0\0{echo}{list}").into_bytes();
        assert_eq!(binary.ask_binary(opcode, [b"", key.as_bytes(), b""]), (0, wanted));
    }
    assert_eq!(binary.ask_binary(0x60, [b"", b"other", b""]).0, 1);
    for (command, cas) in [("get", ""), ("gets", " 1")] {
        assert_eq!(
            Memcached::to(port).ask(format!("{command} {DISCOVERY_KEY}")),
            format!("VALUE {DISCOVERY_KEY} 0 {}{cas}|{}|END", list.len(), list.replace('\n', "|"))
        );
    }
    server.ask("CONFIG SET cluster-announce-client-ipv4 192.0.2.1 memcached-announce-port 7");
    assert_eq!(discover(port), (2, vec!["192.0.2.1|192.0.2.1|7".to_owned()]));
}

#[test]
#[ignore = "needs several servers"]
fn auto_discovery_lists_the_addresses_that_the_nodes_announce() {
    let (folder, first) = (Folder::new("memcached-announced"), free_ports(2));
    let (nodes, ports) = (join(&folder, first, 2), [free_port(), free_port()]);
    for ((node, port), number) in nodes.iter().zip(ports).zip(1..) {
        let options = format!(
            "CONFIG SET memcached-port {port} memcached-announce-port {number} \
             cluster-announce-client-ipv4 192.0.2.{number} cluster-announce-hostname n{number}.test"
        );
        assert_eq!(node.ask(&options), "OK");
    }
    let by_address = ["192.0.2.1|192.0.2.1|1", "192.0.2.2|192.0.2.2|2"];
    until("the addresses are listed", || discover(ports[0]).1 == by_address);
    let version = discover(ports[0]).0;
    assert_eq!(nodes[0].ask("CONFIG SET cluster-preferred-endpoint-type hostname"), "OK");
    let by_name = ["n1.test|192.0.2.1|1", "n2.test|192.0.2.2|2"];
    until("the names are listed", || discover(ports[0]).1 == by_name);
    assert!(discover(ports[0]).0 > version);
    let in_text = Memcached::to(ports[0]).ask("config get cluster");
    assert!(by_name.iter().all(|node| in_text.contains(node)), "{in_text}");
}
