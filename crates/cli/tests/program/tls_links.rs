//! Encrypted links between servers, real Redis among them: replicas, the cluster bus, keys on their way. Their certificates come from
//! `larder tls-init`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Output, Stdio};

use crate::harness::{Folder, PROGRAM, Server, in_log, until};
use larder_testing::{free_port, free_ports};

fn run(program: &str, args: &[&str]) -> Output {
    Command::new(program).args(args).stdin(Stdio::null()).output().unwrap()
}

fn text(output: &Output) -> String {
    String::from_utf8([&output.stdout[..], &output.stderr].concat()).unwrap().trim().to_owned()
}

/// A folder with an authority and certificates.
fn certificates(name: &str) -> Folder {
    let folder = Folder::new(name);
    let made = run(PROGRAM, &["tls-init", folder.0.to_str().unwrap()]);
    assert!(made.status.success(), "{}", text(&made));
    folder
}

/// redis-cli by TLS, with the certificate for clients.
fn ask(folder: &Folder, port: u16, args: &[&str]) -> String {
    let mut command = Command::new("redis-cli");
    command.args(["--tls", "-p", &port.to_string()]);
    command.arg("--cacert").arg(folder.path("ca.crt"));
    command.arg("--cert").arg(folder.path("client.crt"));
    command.arg("--key").arg(folder.path("client.key"));
    text(&command.args(args).stdin(Stdio::null()).output().unwrap())
}

/// A server's options for TLS, on a port of its own.
fn options(folder: &Folder, port: u16) -> Vec<String> {
    let file = |name: &str| folder.path(name).display().to_string();
    [
        ("--tls-port", port.to_string()),
        ("--tls-cert-file", file("server.crt")),
        ("--tls-key-file", file("server.key")),
        ("--tls-ca-cert-file", file("ca.crt")),
        ("--save", String::new()),
    ]
    .into_iter()
    .flat_map(|(name, value)| [name.to_owned(), value])
    .collect()
}

/// A server with a plain port and one for TLS: Larder's or Redis's.
fn server(program: &str, folder: &Folder, more: &[&str]) -> (Server, u16) {
    let (plain, tls) = (free_port(), free_port());
    let options = options(folder, tls);
    let own = ["--port".to_owned(), plain.to_string()];
    let args = own.iter().chain(&options).map(String::as_str).chain(more.iter().copied());
    (Server::start(program, &args.collect::<Vec<_>>(), plain, None), tls)
}

#[test]
fn tls_init_makes_files_once_and_keeps_keys_to_their_owner() {
    let folder = certificates("tls-init");
    let before = fs::read(folder.path("ca.key")).unwrap();
    for name in ["ca.key", "server.key", "client.key"] {
        let mode = fs::metadata(folder.path(name)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
    fs::remove_file(folder.path("ca.crt")).unwrap();
    let again = run(PROGRAM, &["tls-init", folder.0.to_str().unwrap()]);
    assert!(!again.status.success() && text(&again).contains("ca.key is there already"));
    assert!(!folder.path("ca.crt").exists() && fs::read(folder.path("ca.key")).unwrap() == before);
}

#[test]
fn replicas_and_primaries_speak_tls_whoever_they_are() {
    let folder = certificates("tls-replicas");
    let encrypted = ["--tls-replication", "yes"];
    for (first, second) in
        [(PROGRAM, PROGRAM), (PROGRAM, "redis-server"), ("redis-server", PROGRAM)]
    {
        let (primary, port) = server(first, &folder, &[]);
        let (replica, own) = server(second, &folder, &encrypted);
        let value = "x".repeat(100_000);
        assert_eq!(ask(&folder, port, &["set", "large", &value]), "OK");
        assert_eq!(replica.ask(&format!("REPLICAOF 127.0.0.1 {port}")), ["OK"]);
        until("it is linked", || {
            replica.ask("INFO replication")[0].contains("master_link_status:up")
        });
        for number in 0..100 {
            assert_eq!(primary.ask(&format!("SET key:{number} {number}")), ["OK"]);
        }
        until("it has everything", || replica.ask("DBSIZE") == ["101"]);
        assert_eq!(replica.ask("GET large"), [value]);
        assert_eq!(primary.ask("WAIT 1 20000"), ["1"]);
        let told = format!("port={own}");
        assert!(primary.ask("INFO replication")[0].contains(&told), "{first}, {second}");
    }
}

#[test]
fn a_primary_of_another_authority_is_not_followed() {
    let (folder, foreign) = (certificates("tls-own"), certificates("tls-foreign"));
    let (primary, port) = server(PROGRAM, &foreign, &[]);
    let log = folder.path("log").display().to_string();
    let (replica, own) = server(PROGRAM, &folder, &["--logfile", &log, "--tls-replication", "yes"]);
    assert_eq!(replica.ask(&format!("REPLICAOF 127.0.0.1 {port}")), ["OK"]);
    until("the reason is told", || {
        in_log(&folder, "not issued by a trusted authority (tls-ca-cert-file")
    });
    assert!(replica.ask("INFO replication")[0].contains("master_link_status:down"));
    // A plain port has nothing to say to it.
    assert_eq!(replica.ask(&format!("REPLICAOF 127.0.0.1 {}", primary.port)), ["OK"]);
    until("the reason is told", || in_log(&folder, "closed while it was to be encrypted"));
    assert_eq!(ask(&folder, own, &["ping"]), "PONG");
}

#[test]
fn keys_move_by_tls_between_servers_that_are_no_cluster() {
    let folder = certificates("tls-migrate");
    let encrypted = ["--tls-cluster", "yes"];
    let (ours, our_port) = server(PROGRAM, &folder, &encrypted);
    let (theirs, their_port) = server("redis-server", &folder, &encrypted);
    assert_eq!(ours.ask("SET key value"), ["OK"]);
    let to = |port: u16| format!("MIGRATE 127.0.0.1 {port} key 0 5000");
    assert_eq!(ours.ask(&to(their_port)), ["OK"]);
    assert_eq!(
        (ours.ask("EXISTS key"), theirs.ask("GET key")),
        (vec!["0".into()], vec!["value".into()])
    );
    assert_eq!(theirs.ask(&to(our_port)), ["OK"]);
    assert_eq!(ours.ask("GET key"), ["value"]);
    assert!(ours.ask(&to(theirs.port))[0].starts_with("IOERR"));
}

/// A cluster that `larder up --tls` runs.
struct Up(Child);

impl Drop for Up {
    fn drop(&mut self) {
        let _ = Command::new("kill").args(["-INT", &self.0.id().to_string()]).status();
        let _ = self.0.wait();
    }
}

#[test]
fn one_command_starts_an_encrypted_cluster_and_redis_joins_it() {
    let folder = Folder::new("tls-up");
    let (port, data) = (free_ports(4), folder.path("nodes"));
    let text = port.to_string();
    let child = Command::new(PROGRAM)
        .args(["up", "--tls", "--replicas", "0", "--port", &text, "--dir", data.to_str().unwrap()])
        .stdin(Stdio::null())
        .stdout(fs::File::create(folder.path("log")).unwrap())
        .spawn();
    let _up = Up(child.unwrap());
    until("the cluster is ready", || in_log(&folder, "Ready after"));

    // The line that it shows works as it stands.
    let shown = fs::read_to_string(folder.path("log")).unwrap();
    let line = shown.lines().find_map(|line| line.trim().strip_prefix("larder ")).unwrap();
    let said = run(PROGRAM, &line.split(' ').collect::<Vec<_>>());
    assert!(self::text(&said).ends_with("OK"), "{}", self::text(&said));
    let files = Folder(data.join("tls"));
    for number in 0..100 {
        let (key, value) = (format!("key:{number}"), number.to_string());
        assert_eq!(ask(&files, port, &["-c", "set", &key, &value]), "OK");
    }

    // Nothing of it is plain.
    assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_ok());
    assert_eq!(crate::harness::Client::to(port).ask("PING"), ["closed"]);

    let (own, node) = (port + 3, (port + 3).to_string());
    let mut args = options(&files, own);
    let cluster = ["--port", "0", "--tls-cluster", "yes", "--tls-replication", "yes"];
    let more = ["--cluster-enabled", "yes", "--cluster-node-timeout", "2000"];
    args.extend(cluster.iter().chain(&more).map(|word| (*word).to_owned()));
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let _redis = Server::launch("redis-server", &args, own, None);
    until("it serves", || ask(&files, own, &["ping"]) == "PONG");
    let (any, theirs) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{node}"));
    let joined = ask(&files, port, &["--cluster", "add-node", &theirs, &any]);
    assert!(joined.contains("New node added correctly"), "{joined}");
    let knows = |port: u16| ask(&files, port, &["cluster", "nodes"]).matches(" connected").count();
    until("all know it", || (port..=own).all(|port| knows(port) == 4));
    // It takes keys only two seconds after its start.
    let serves = |port: u16| ask(&files, port, &["cluster", "info"]).contains("cluster_state:ok");
    until("all serve", || (port..=own).all(serves));

    // Slots go there with their keys, and come back.
    let id = |port: u16| ask(&files, port, &["cluster", "myid"]);
    for (from, to) in [(id(port), id(own)), (id(own), id(port))] {
        let part = ["--cluster-from", &from, "--cluster-to", &to, "--cluster-slots", "500"];
        let moved = [&["--cluster", "reshard", &any, "--cluster-yes"][..], &part].concat();
        let moved = ask(&files, port, &moved);
        assert!(!moved.contains("ERR"), "{moved}");
        until("all agree", || {
            let report = ask(&files, port, &["--cluster", "check", &any]);
            report.contains("All nodes agree") && report.contains("All 16384 slots covered")
        });
        for number in 0..100 {
            let key = format!("key:{number}");
            assert_eq!(ask(&files, port, &["-c", "get", &key]), number.to_string());
        }
    }

    // The folder around it removes them.
    std::mem::forget(files);
}
