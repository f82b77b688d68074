//! TLS as users meet it: clients with and without certificates, large values, pipelines, messages, certificates that are
//! exchanged while connections go on, and mistakes.

use std::io::Write;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use larder_net::{KeyFile, ReadOutcome, Stream, TlsConfig, Until};
use larder_testing::{Client, Folder, Peer, Reply, Request, Server, free_port, until};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use crate::harness::tls::connect_tls;
use crate::harness::{in_log, larder};

/// An authority that signs certificates into a folder.
struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    fn new(folder: &Folder, name: &str) -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        folder.file(&format!("{name}.crt"), &params.self_signed(&key).unwrap().pem());
        Authority(Issuer::new(params, key))
    }

    fn sign(&self, folder: &Folder, name: &str) {
        let names = ["localhost".to_owned(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        folder.file(&format!("{name}.crt"), &certificate.pem());
        folder.file(&format!("{name}.key"), &key.serialize_pem());
    }
}

/// A server with TLS on a port of its own, beside the plain one.
pub struct Encrypted {
    pub server: Server,
    pub port: u16,
    pub folder: Folder,
    authority: Authority,
}

impl Encrypted {
    pub fn start(name: &str, options: &[&str]) -> Encrypted {
        let folder = Folder::new(name);
        let authority = Authority::new(&folder, "ca");
        authority.sign(&folder, "server");
        authority.sign(&folder, "client");
        let port = free_port();
        let text = port.to_string();
        // Names without a folder lie in `dir`.
        let tls = ["--tls-port", &text, "--tls-cert-file", "server.crt", "--tls-key-file"];
        let rest = ["server.key", "--tls-ca-cert-file", "ca.crt"];
        let server = larder().dir(&folder).args(&[&tls[..], &rest, options].concat()).start();
        Encrypted { server, port, folder, authority }
    }

    /// redis-cli that trusts this authority and, with a name, shows the certificate of that name.
    fn cli(&self, authority: &str, identity: Option<&str>) -> Command {
        let file = |name: String| self.folder.path(&name);
        let mut command = Command::new(Peer::Redis70.tool("redis-cli"));
        command.args(["--tls", "-h", "127.0.0.1", "-p", &self.port.to_string()]);
        command.arg("--cacert").arg(file(format!("{authority}.crt")));
        if let Some(name) = identity {
            command.arg("--cert").arg(file(format!("{name}.crt")));
            command.arg("--key").arg(file(format!("{name}.key")));
        }
        command
    }

    /// Connects with the certificate of this name.
    #[track_caller]
    fn connect(&self, identity: &str) -> Client {
        connect_tls(self.port, &self.folder.0, "ca", Some(identity)).unwrap()
    }

    #[track_caller]
    fn ask(&self, request: impl Request) -> Reply {
        self.connect("client").ask(request)
    }

    /// Whether it serves a client that trusts this authority and shows this certificate.
    fn serves(&self, authority: &str, identity: Option<&str>) -> bool {
        let client = connect_tls(self.port, &self.folder.0, authority, identity);
        client.and_then(|mut client| client.try_ask("PING")).is_ok_and(|reply| reply == "PONG")
    }
}

/// Both outputs, since redis-cli tells some errors in the one and some in the other.
fn text(output: &Output) -> String {
    let all = [&output.stdout[..], &output.stderr].concat();
    String::from_utf8(all).unwrap().trim().to_owned()
}

/// What a program answers to this input.
fn fed(command: &mut Command, input: Vec<u8>) -> Output {
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = pipes.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let writer = std::thread::spawn(move || {
        // One that ended early says why in its output.
        let _ = stdin.write_all(&input);
    });
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap();
    output
}

#[test]
fn certificates_of_clients_are_required_optional_or_ignored() {
    check_client_certificates(|encrypted, identity| encrypted.serves("ca", identity));
}

#[test]
#[ignore = "needs Redis 7.0"]
fn certificates_of_redis_cli_are_required_optional_or_ignored() {
    check_client_certificates(|encrypted, identity| {
        text(&encrypted.cli("ca", identity).arg("ping").output().unwrap()) == "PONG"
    });
}

fn check_client_certificates(serves: impl Fn(&Encrypted, Option<&str>) -> bool) {
    let encrypted = Encrypted::start("tls-clients", &[]);
    Authority::new(&encrypted.folder, "foreign").sign(&encrypted.folder, "stranger");
    assert!(serves(&encrypted, Some("client")));
    assert!(!serves(&encrypted, None));
    assert!(!serves(&encrypted, Some("stranger")));
    assert!(encrypted.ask("CLIENT LIST").contains("addr=127.0.0.1:"));
    encrypted.server.ask("CONFIG SET tls-auth-clients optional");
    assert!(serves(&encrypted, None));
    assert!(!serves(&encrypted, Some("stranger")));
    encrypted.server.ask("CONFIG SET tls-auth-clients no");
    assert!(serves(&encrypted, Some("stranger")));
}

#[test]
fn large_values_and_long_pipelines_go_there_and_back() {
    let encrypted = Encrypted::start("tls-large", &["--workers", "2"]);
    let value: Vec<u8> = (b'a'..b'x').cycle().take(10_000_000).collect();
    let mut client = encrypted.connect("client");
    client.ask([b"SET".as_slice(), b"large", &value]);
    assert!(client.ask("GET large").bytes() == value);
    client.pipeline((0..100_000).map(|at| format!("SET key:{at} {at}")));
    assert_eq!(client.ask("DBSIZE"), 100_001);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn redis_cli_sends_large_values_and_long_pipelines() {
    let encrypted = Encrypted::start("tls-large", &["--workers", "2"]);
    let value: Vec<u8> = (0..10_000_000u32).map(|at| b'a' + (at % 23) as u8).collect();
    let mut set = encrypted.cli("ca", Some("client"));
    assert_eq!(text(&fed(set.args(["-x", "set", "large"]), value.clone())), "OK");
    let got = encrypted.cli("ca", Some("client")).args(["get", "large"]).output().unwrap();
    assert!(got.stdout.strip_suffix(b"\n") == Some(&value[..]), "{} bytes", got.stdout.len());
    let commands: String = (0..100_000).map(|at| format!("SET key:{at} {at}\r\n")).collect();
    let mut pipe = encrypted.cli("ca", Some("client"));
    let said = text(&fed(pipe.arg("--pipe"), commands.into_bytes()));
    assert!(said.contains("errors: 0, replies: 100000"), "{said}");
    assert_eq!(encrypted.ask("DBSIZE"), 100_001);
}

#[test]
fn new_certificates_are_for_new_connections_and_bad_ones_are_refused() {
    let encrypted = Encrypted::start("tls-exchange", &[]);
    let folder = &encrypted.folder;
    let mut listener = encrypted.connect("client");
    listener.ask("SUBSCRIBE news");

    // A file that is bad changes nothing.
    folder.file("bad.crt", "nothing");
    let refused = encrypted.server.ask_error("CONFIG SET tls-cert-file bad.crt");
    assert!(refused.contains("bad.crt: there is no certificate in it"), "{refused}");
    assert_eq!(encrypted.server.ask("CONFIG GET tls-cert-file")[1], "server.crt");
    assert_eq!(encrypted.ask("PING"), "PONG");

    // The same names with other contents, of another authority.
    let other = Authority::new(folder, "other");
    other.sign(folder, "server");
    let both = "CONFIG SET tls-cert-file server.crt tls-key-file server.key";
    assert_eq!(encrypted.server.ask(both), "OK");
    assert!(!encrypted.serves("ca", Some("client")), "this client does not trust the new one");
    assert!(encrypted.serves("other", Some("client")));

    // Clients that were there before are served as before.
    assert_eq!(encrypted.server.ask("PUBLISH news hello"), 1);
    assert_eq!(listener.read(), ["message", "news", "hello"]);
    encrypted.authority.sign(folder, "server");
    assert_eq!(encrypted.server.ask(both), "OK");
    assert_eq!(encrypted.ask("PING"), "PONG");
}

/// A program that is ended with the test.
struct Killed(std::process::Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_plain_client_at_the_port_for_tls_is_closed_and_logged_once() {
    let encrypted = Encrypted::start("tls-plain", &[]);
    for _ in 0..3 {
        Client::to(encrypted.port).ask_closing("PING");
    }
    let log = larder_testing::read_log(encrypted.folder.path("log"));
    assert_eq!(log.matches("it does not speak TLS").count(), 1, "{log}");
    assert_eq!(encrypted.ask("PING"), "PONG");
}

#[test]
fn it_may_be_the_only_port_and_moves() {
    let encrypted = Encrypted::start("tls-only", &[]);
    until("it is logged", || in_log(&encrypted.folder, "(TLS)"));
    assert_eq!(encrypted.ask("CONFIG SET port 0"), "OK");
    assert!(std::net::TcpStream::connect(("127.0.0.1", encrypted.server.port)).is_err());
    assert_eq!(encrypted.ask("PING"), "PONG");
    let port = encrypted.server.port.to_string();
    assert_eq!(encrypted.ask(["config", "set", "port", &port]), "OK");
    // The bus stays as it is for as long as the node lives.
    let refused = encrypted.server.ask_error("CONFIG SET tls-cluster yes");
    assert!(refused.contains("can't set immutable config"), "{refused}");
    assert_eq!(encrypted.server.ask("CONFIG SET tls-port 0"), "OK");
    assert!(std::net::TcpStream::connect(("127.0.0.1", encrypted.port)).is_err());
}

#[test]
fn clients_of_a_cluster_are_shown_the_ports_of_their_kind() {
    let encrypted = Encrypted::start("tls-cluster", &["--cluster-enabled", "yes"]);
    let (plain, tls) = (encrypted.server.port.to_string(), encrypted.port.to_string());
    assert_eq!(encrypted.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "OK");
    let shown = |text: &str| (text.contains(&plain), text.contains(&tls));
    assert_eq!(shown(&encrypted.ask("CLUSTER SLOTS").text()), (false, true));
    assert_eq!(shown(&encrypted.server.ask("CLUSTER SLOTS").text()), (true, false));
    assert_eq!(shown(&encrypted.ask("CLUSTER SHARDS").text()), (true, true));
    let own = |text: &str| text.split('@').next().unwrap().to_owned();
    assert!(own(&encrypted.ask("CLUSTER NODES").text()).ends_with(&tls));
    assert!(own(&encrypted.server.ask("CLUSTER NODES").text()).ends_with(&plain));
}

#[test]
fn files_that_change_are_read_by_themselves_and_bad_ones_are_told_once() {
    let encrypted = Encrypted::start("tls-files", &[]);
    let folder = &encrypted.folder;
    let trusting = |name| encrypted.serves(name, Some("client"));
    Authority::new(folder, "other").sign(folder, "server");
    until("the new one is shown", || trusting("other"));
    folder.file("server.crt", "nothing");
    until("it is told", || in_log(folder, "server.crt: there is no certificate in it"));
    // It looks once a second.
    std::thread::sleep(Duration::from_secs(3));
    let log = larder_testing::read_log(folder.path("log"));
    assert_eq!(log.matches("there is no certificate in it").count(), 1, "{log}");
    assert!(trusting("other"), "the former stays");
    encrypted.authority.sign(folder, "server");
    until("the good one is shown", || trusting("ca"));
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_certificate_is_exchanged_a_hundred_times_under_load() {
    let encrypted = Encrypted::start("tls-load", &["--workers", "2"]);
    let file = |name: &str| encrypted.folder.path(name);
    // Some stay connected, others connect for each request. Both end at the first error.
    let mut loads = ["1", "0"].map(|keeps| {
        let mut command = Command::new(Peer::Redis70.tool("redis-benchmark"));
        command.args(["--tls", "-p", &encrypted.port.to_string(), "-c", "5", "-k", keeps]);
        command.arg("--cacert").arg(file("ca.crt")).arg("--cert").arg(file("client.crt"));
        command.arg("--key").arg(file("client.key")).args(["-l", "-q", "-t", "set,get"]);
        Killed(command.stdout(Stdio::null()).spawn().unwrap())
    });
    let connections = || encrypted.server.figure("total_connections_received");
    until("they run", || connections() > 100);
    for _ in 0..100 {
        encrypted.authority.sign(&encrypted.folder, "server");
        let both = "CONFIG SET tls-cert-file server.crt tls-key-file server.key";
        assert_eq!(encrypted.server.ask(both), "OK");
        let before = connections();
        until("it is shown", || connections() > before + 3);
    }
    for load in &mut loads {
        assert!(load.0.try_wait().unwrap().is_none(), "it met an error");
    }
}

/// What was decrypted already waits outside of the socket when its connection is killed.
#[test]
fn clients_that_kill_each_other_leave_the_server_whole() {
    const WAIT: Duration = Duration::from_secs(10);
    let encrypted = Encrypted::start("tls-kill", &["--workers", "2"]);
    let file = |name: &str| encrypted.folder.path(name);
    let (certificate, key) = (file("client.crt"), file("client.key"));
    let shown = KeyFile { certificate, key, pass: String::new() };
    let tls = TlsConfig::to_connect(&file("ca.crt"), Some(&shown)).unwrap();
    let (before, after) = ("SET a b\r\n".repeat(500), "GET a\r\n".repeat(5000));
    let requests = format!("{before}CLIENT KILL TYPE normal SKIPME no\r\n{after}");
    let kill = || {
        let stream = Stream::connect("127.0.0.1", encrypted.port, None, WAIT).unwrap();
        // Some are killed in their handshake.
        let Ok(stream) = stream.connect_tls(&tls, WAIT) else { return };
        let _ = stream.write(requests.as_bytes());
        let begun = Instant::now();
        while begun.elapsed() < WAIT {
            match stream.read(&mut [0; 4096]) {
                ReadOutcome::Bytes(_) => {}
                ReadOutcome::WouldBlock => stream.wait(Until::Readable, WAIT),
                ReadOutcome::Closed | ReadOutcome::Failed(_) => return,
            }
        }
        panic!("it is not closed");
    };
    std::thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| (0..20).for_each(|_| kill()));
        }
    });
    assert_eq!(encrypted.ask("GET a"), "b");
    let alone = |info: String| info.contains("connected_clients:1\r\n");
    until("they are gone", || alone(encrypted.server.ask("INFO clients").text()));
}

/// Opens connections that send nothing, or only the start of a handshake.
fn stalled_handshakes(port: u16, count: usize) -> Vec<std::net::TcpStream> {
    let open = |number: usize| {
        let mut socket = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.write_all(&[22, 3, 1, 2, 0, 1][..number % 7]).unwrap();
        socket
    };
    (0..count).map(open).collect()
}

#[test]
fn stalled_handshakes_are_counted_and_delay_no_other() {
    let encrypted = Encrypted::start("tls-stalled", &[]);
    let server = &encrypted.server;
    let stalled = stalled_handshakes(encrypted.port, 100);
    assert_eq!(encrypted.ask("PING"), "PONG");
    assert!(server.figure("connected_clients") > 100);
    assert!(server.figure("mem_working_connections") > 100 * 16_000);
    drop(stalled);
    until("they are gone", || server.figure("connected_clients") == 1);
    until("their memory is free", || server.figure("mem_working_connections") < 16_000);
}

#[test]
fn stalled_handshakes_fill_maxclients_until_they_time_out() {
    let encrypted = Encrypted::start("tls-full", &["--maxclients", "10"]);
    let mut inside = encrypted.connect("client");
    let _stalled = stalled_handshakes(encrypted.port, 30);
    until("some are refused", || !inside.ask("INFO stats").contains("rejected_connections:0"));
    until("there is room again", || encrypted.serves("ca", Some("client")));
}

#[test]
fn an_administrator_gets_in_by_tls_at_maxclients() {
    let encrypted = Encrypted::start("tls-reserve", &[]);
    let mut inside = encrypted.connect("client");
    assert_eq!(inside.ask("CONFIG SET maxclients 1 requirepass pw"), "OK");
    let _stalled = stalled_handshakes(encrypted.port, 100);
    assert_eq!(encrypted.ask("AUTH pw"), "OK");
}

#[test]
fn a_password_that_is_set_during_a_handshake_applies() {
    let encrypted = Encrypted::start("tls-late", &["--tls-auth-clients", "no"]);
    let wait = larder_testing::PATIENCE;
    let late = Stream::connect("127.0.0.1", encrypted.port, None, wait).unwrap();
    assert_eq!(encrypted.ask("CONFIG SET requirepass pw"), "OK");
    let tls = TlsConfig::to_connect(&encrypted.folder.path("ca.crt"), None).unwrap();
    let late = late.connect_tls(&tls, wait).unwrap();
    late.write_all(b"GET key\r\n", wait).unwrap();
    let mut reply = [0; 7];
    until("it is answered", || matches!(late.read(&mut reply), ReadOutcome::Bytes(_)));
    assert_eq!(&reply, b"-NOAUTH");
}

#[test]
fn a_certificate_may_name_its_user() {
    let encrypted = Encrypted::start("tls-user", &["--tls-auth-clients-user", "cn"]);
    encrypted.authority.sign(&encrypted.folder, "nobody");

    assert_eq!(
        encrypted.connect("client").ask("ACL WHOAMI"),
        "default",
        "there is no such user yet"
    );
    assert_eq!(encrypted.server.ask("ACL SETUSER client on >secret ~own:* +@all"), "OK");
    assert_eq!(encrypted.server.ask("CONFIG SET requirepass other"), "OK");
    assert_eq!(encrypted.connect("client").ask("ACL WHOAMI"), "client");
    assert!(encrypted.connect("client").ask_error("GET foreign").starts_with("NOPERM"));
    assert!(encrypted.connect("nobody").ask_error("ACL WHOAMI").starts_with("NOAUTH"));
    let refusal = encrypted.connect("client").ask("ACL LOG 1");
    assert!(refusal.contains("tls-cert") && refusal.contains("nobody"), "{refusal}");
    assert_eq!(encrypted.connect("client").ask("ACL SETUSER client off"), "OK");
    assert!(encrypted.connect("client").ask_error("ACL WHOAMI").starts_with("NOAUTH"));
}

#[test]
fn the_user_of_a_certificate_keeps_its_rate() {
    let user = ["--user", "client", "on", "~*", "+@all", "--user-limits", "client max-rate=2000"];
    let encrypted =
        Encrypted::start("tls-rate", &[&user[..], &["--tls-auth-clients-user", "cn"]].concat());
    // Several reads long, so that decrypted requests wait in the TLS layer as well as in the socket.
    let requests = vec![format!("APPEND log {}", "x".repeat(500)); 800];
    let (mut client, begun) = (encrypted.connect("client"), Instant::now());
    client.pipeline(requests);
    assert!(begun.elapsed().as_millis() >= 290, "200 requests are a burst");
    assert_eq!(encrypted.server.ask("STRLEN log"), 400_000);
}

#[test]
#[ignore = "needs openssl and Redis 7.0"]
fn a_key_may_have_a_pass_phrase_and_ciphers_are_chosen() {
    let encrypted = Encrypted::start("tls-locked", &[]);
    let file = |name: &str| encrypted.folder.path(name).display().to_string();
    let (open, locked) = (file("server.key"), file("locked.key"));
    let made = Command::new("openssl")
        .args(["pkcs8", "-topk8", "-in", &open, "-out", &locked, "-passout", "pass:word"])
        .output();
    assert!(made.unwrap().status.success());
    let set = |options: &str| encrypted.server.ask_any(format!("CONFIG SET {options}")).text();
    assert!(set("tls-key-file locked.key").contains("locked.key: the key has a pass phrase"));
    let wrong = set("tls-key-file-pass no tls-key-file locked.key");
    assert!(wrong.contains("locked.key: tls-key-file-pass does not open the key"), "{wrong}");
    assert_eq!(set("tls-key-file-pass word tls-key-file locked.key"), "OK");
    assert_eq!(encrypted.ask("PING"), "PONG");

    assert_eq!(set("tls-protocols TLSv1.2 tls-ciphers ECDHE+AES128"), "OK");
    let with = |cipher| {
        text(
            &encrypted
                .cli("ca", Some("client"))
                .args(["--tls-ciphers", cipher, "ping"])
                .output()
                .unwrap(),
        )
    };
    assert_eq!(with("ECDHE-ECDSA-AES128-GCM-SHA256"), "PONG");
    assert_ne!(with("ECDHE-ECDSA-AES256-GCM-SHA384"), "PONG");
    assert!(set("tls-ciphers AES128-SHA").contains("allows none of the ciphers"));
}

#[test]
fn who_does_not_begin_to_speak_tls_is_closed_in_time() {
    let encrypted = Encrypted::start("tls-silent", &[]);
    let mut idle = encrypted.connect("client");
    idle.ask("SUBSCRIBE news");
    let mut silent = Client::to(encrypted.port);
    let begun = Instant::now();
    let mut told = Vec::new();
    std::io::Read::read_to_end(&mut silent, &mut told).unwrap();
    assert!(told.is_empty() || told.starts_with(&[0x15]), "an alert of TLS at most: {told:?}");
    assert!(begun.elapsed().as_secs() >= 9, "{:?}", begun.elapsed());
    assert_eq!(encrypted.server.ask("PUBSUB NUMSUB news")[1], "1", "who is silent later may be");
}

#[test]
#[ignore = "needs openssl"]
fn info_tells_which_certificates_are_in_force_and_for_how_long() {
    let encrypted = Encrypted::start("tls-info", &[]);
    let info = encrypted.ask("INFO tls").text();
    for name in ["server", "ca"] {
        let file = encrypted.folder.path(&format!("{name}.crt"));
        let openssl = |args: &[&str]| {
            let mut openssl = Command::new("openssl");
            openssl.args(["x509", "-noout", "-in"]).arg(&file).args(args).output().unwrap()
        };
        let field = |field: &str| {
            let head = format!("tls_{name}_cert_{field}:");
            info.lines().find_map(|line| line.strip_prefix(&head)).unwrap()
        };
        assert_eq!(text(&openssl(&["-serial"])), format!("serial={}", field("serial")));
        let left: u64 = field("expires_in_seconds").parse().unwrap();
        let lasts = |seconds: u64| openssl(&["-checkend", &seconds.to_string()]).status.success();
        assert!(lasts(left - 600) && !lasts(left + 600), "{info}");
    }
    assert!(info.contains("tls_client_cert_serial:none"), "{info}");
}
