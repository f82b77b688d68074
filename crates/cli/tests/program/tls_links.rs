//! Encrypted links between servers, real Redis among them: replicas, the cluster bus, keys on their way. Their certificates come from
//! `larder tls-init`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::{fs, io};

use larder_testing::{
    Client, ClusterClient, Folder, Peer, Server, Setup, free_port, free_ports, try_settled_at,
    until,
};

use crate::harness::tls::{connect_tls, with_tls};
use crate::harness::{PROGRAM, in_log, run};
use crate::up::Up;

fn text(output: &Output) -> String {
    String::from_utf8([&output.stdout[..], &output.stderr].concat()).unwrap().trim().to_owned()
}

/// A folder with an authority and certificates.
fn certificates(name: &str) -> Folder {
    let folder = Folder::new(name);
    let made = run(&["tls-init", folder.0.to_str().unwrap()]);
    assert!(made.status.success(), "{}", text(&made));
    folder
}

/// redis-cli by TLS, with the certificate for clients.
fn redis_cli(files: &Path, port: u16, args: &[&str]) -> String {
    let mut command = Command::new(Peer::Redis70.tool("redis-cli"));
    command.args(["--tls", "-p", &port.to_string()]);
    command.arg("--cacert").arg(files.join("ca.crt"));
    command.arg("--cert").arg(files.join("client.crt"));
    command.arg("--key").arg(files.join("client.key"));
    text(&command.args(args).stdin(Stdio::null()).output().unwrap())
}

/// A server with a plain port and one for TLS: Larder's or Redis's.
fn server(program: &str, folder: &Folder, more: &[&str]) -> (Server, u16) {
    let port = free_port();
    (with_tls(Setup::new(program), &folder.0, port).args(more).start(), port)
}

fn client(files: &Path, port: u16) -> io::Result<Client> {
    connect_tls(port, files, "ca", Some("client"))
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
    let again = run(&["tls-init", folder.0.to_str().unwrap()]);
    assert!(!again.status.success() && text(&again).contains("ca.key is there already"));
    assert!(!folder.path("ca.crt").exists() && fs::read(folder.path("ca.key")).unwrap() == before);
}

#[test]
#[ignore = "needs several servers"]
fn replicas_and_primaries_speak_tls() {
    replicate(PROGRAM, PROGRAM);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn replicas_and_primaries_speak_tls_whoever_they_are() {
    replicate(PROGRAM, &Peer::Redis70.server());
    replicate(&Peer::Redis70.server(), PROGRAM);
}

fn replicate(first: &str, second: &str) {
    let folder = certificates("tls-replicas");
    let encrypted = ["--tls-replication", "yes"];
    let (primary, port) = server(first, &folder, &[]);
    let (replica, own) = server(second, &folder, &encrypted);
    let value = "x".repeat(100_000);
    assert_eq!(client(&folder.0, port).unwrap().ask(["set", "large", &value]), "OK");
    assert_eq!(replica.ask(format!("REPLICAOF 127.0.0.1 {port}")), "OK");
    until("it is linked", || replica.ask("INFO replication").contains("master_link_status:up"));
    for number in 0..100 {
        assert_eq!(primary.ask(format!("SET key:{number} {number}")), "OK");
    }
    until("it has everything", || replica.ask_any("DBSIZE") == 101);
    assert_eq!(replica.ask("GET large"), value);
    assert_eq!(primary.ask("WAIT 1 20000"), 1);
    let told = format!("port={own}");
    assert!(primary.ask("INFO replication").contains(&told), "{first}, {second}");
}

#[test]
#[ignore = "needs several servers"]
fn a_primary_of_another_authority_is_not_followed() {
    let (folder, foreign) = (certificates("tls-own"), certificates("tls-foreign"));
    let (primary, port) = server(PROGRAM, &foreign, &[]);
    let log = folder.path("log").display().to_string();
    let (replica, own) = server(PROGRAM, &folder, &["--logfile", &log, "--tls-replication", "yes"]);
    assert_eq!(replica.ask(format!("REPLICAOF 127.0.0.1 {port}")), "OK");
    until("the reason is told", || {
        in_log(&folder, "not issued by a trusted authority (tls-ca-cert-file")
    });
    assert!(replica.ask("INFO replication").contains("master_link_status:down"));
    // A plain port has nothing to say to it.
    assert_eq!(replica.ask(format!("REPLICAOF 127.0.0.1 {}", primary.port)), "OK");
    until("the reason is told", || in_log(&folder, "closed while it was to be encrypted"));
    assert_eq!(client(&folder.0, own).unwrap().ask("PING"), "PONG");
}

#[test]
#[ignore = "needs several servers"]
fn keys_move_by_tls_between_servers_that_are_no_cluster() {
    migrate_to_and_from(PROGRAM);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn keys_move_by_tls_to_redis_and_back() {
    migrate_to_and_from(&Peer::Redis70.server());
}

fn migrate_to_and_from(program: &str) {
    let folder = certificates("tls-migrate");
    let encrypted = ["--tls-cluster", "yes"];
    let (ours, our_port) = server(PROGRAM, &folder, &encrypted);
    let (theirs, their_port) = server(program, &folder, &encrypted);
    assert_eq!(ours.ask("SET key value"), "OK");
    let to = |port: u16| format!("MIGRATE 127.0.0.1 {port} key 0 5000");
    assert_eq!(ours.ask(to(their_port)), "OK");
    assert_eq!(ours.ask("EXISTS key"), 0);
    assert_eq!(theirs.ask("GET key"), "value");
    assert_eq!(theirs.ask(to(our_port)), "OK");
    assert_eq!(ours.ask("GET key"), "value");
    assert!(ours.ask_error(to(theirs.port)).starts_with("IOERR"));
}

/// Starts an encrypted cluster, and writes a hundred keys.
fn encrypted_cluster<'f>(folder: &'f Folder, port: u16, options: &str) -> Up<'f> {
    let up = Up::start(
        folder,
        &format!("--tls --shards 3 --replicas 0 --port {port} --dir nodes {options}"),
    );
    assert!(up.cli("set hello world").ends_with("OK"), "the printed command works");
    let files = folder.path("nodes/tls");
    let mut cluster = ClusterClient::with(port, move |port| client(&files, port));
    for number in 0..100 {
        assert_eq!(cluster.ask(format!("SET key:{number} {number}")), "OK");
    }
    up
}

#[test]
#[ignore = "needs several servers"]
fn one_command_starts_a_cluster_that_speaks_only_tls() {
    let (folder, port) = (Folder::new("tls-up"), free_ports(3));
    let _up = encrypted_cluster(&folder, port, "");
    Client::to(port).ask_closing("PING");
}

#[test]
#[ignore = "needs Redis 7.0"]
fn one_command_starts_an_encrypted_cluster_and_redis_joins_it() {
    let (folder, port) = (Folder::new("tls-up"), free_ports(4));
    let _up = encrypted_cluster(&folder, port, "--cluster-require-secret no");
    let files = folder.path("nodes/tls");
    until("the keepers are off", || {
        let _ = client(&files, port).unwrap().ask_any("CLUSTER KEEPERS OFF");
        let info = |node| client(&files, node).unwrap().ask("INFO everything");
        (port..port + 3).all(|node| !info(node).contains("cluster_is_keeper"))
    });

    let (own, node) = (port + 3, (port + 3).to_string());
    let _redis = with_tls(Setup::peer(Peer::Redis70), &files, own)
        .cluster_enabled()
        .option("cluster-node-timeout", 2000)
        .args(&["--port", "0", "--tls-cluster", "yes", "--tls-replication", "yes"])
        .try_launch()
        .unwrap();
    until("it serves", || redis_cli(&files, own, &["ping"]) == "PONG");
    let (any, theirs) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{node}"));
    let joined = redis_cli(&files, port, &["--cluster", "add-node", &theirs, &any]);
    assert!(joined.contains("New node added correctly"), "{joined}");
    try_settled_at(port..=own, |port| client(&files, port)).unwrap();

    // Slots go there with their keys, and come back.
    let id = |port: u16| redis_cli(&files, port, &["cluster", "myid"]);
    for (from, to) in [(id(port), id(own)), (id(own), id(port))] {
        let part = ["--cluster-from", &from, "--cluster-to", &to, "--cluster-slots", "500"];
        let moved = [&["--cluster", "reshard", &any, "--cluster-yes"][..], &part].concat();
        let moved = redis_cli(&files, port, &moved);
        assert!(!moved.contains("ERR"), "{moved}");
        until("all agree", || {
            let report = redis_cli(&files, port, &["--cluster", "check", &any]);
            report.contains("All nodes agree") && report.contains("All 16384 slots covered")
        });
        for number in 0..100 {
            let key = format!("key:{number}");
            assert_eq!(redis_cli(&files, port, &["-c", "get", &key]), number.to_string());
        }
    }
}
