//! The users and options that a cluster or a primary holds, changed with SETTINGS on nodes whose own files are read-only.

use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use larder_testing::{PATIENCE, free_ports};

use crate::harness::{Client, Folder, PROGRAM, Server, refusal, until};

const SECRET: &str = "a-secret-for-this-test";
/// The first template of all nodes. The tests never change the user `admin`.
const TEMPLATE: &str = "save \"\"\nworkers 1\nbind 127.0.0.1\nlogfile log\nrepl-diskless-sync-delay 0\n\
    slowlog-log-slower-than 0\nrequirepass retired\nmasterauth retired\nmaxmemory 100mb\n\
    user admin on >root ~* &* +@all\nuser leaver on >word ~* +@all\n";
const CLUSTER: &str =
    "cluster-enabled yes\ncluster-node-timeout 60000\ncluster-ping-interval 200\n";
const ROTATION: &str =
    "DELUSER leaver OPTION requirepass current OPTION masterauth current OPTION maxmemory 64mb";

/// Writes a node's read-only file, if it has none yet. The HTTP port follows the node's own.
fn configure(folder: &Folder, port: u16, lines: &str) -> String {
    let home = folder.path(&port.to_string());
    let file = home.join("node.conf");
    if !file.exists() {
        fs::create_dir_all(&home).unwrap();
        let own = format!("port {port}\nhttp-port {}\ndir {}\n", port + 1, home.display());
        fs::write(&file, [TEMPLATE, lines, &own].concat()).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o400)).unwrap();
    }
    file.display().to_string()
}

fn start(folder: &Folder, port: u16, lines: &str, flags: &[&str]) -> Server {
    let file = configure(folder, port, lines);
    Server::start(PROGRAM, &[&["server", &file], flags].concat(), port, None)
}

fn login(port: u16, words: &str) -> String {
    Client::to(port).ask(&format!("AUTH {words}")).join(" ")
}

fn admin(port: u16) -> Client {
    let mut client = Client::to(port);
    until("the node accepts logins", || client.ask("AUTH admin root") == ["OK"]);
    client
}

fn ask(port: u16, line: &str) -> String {
    admin(port).ask(line).join(" ")
}

fn field(port: u16, name: &str) -> String {
    let info = ask(port, "INFO");
    info.lines().find_map(|line| line.strip_prefix(&format!("{name}:"))).unwrap().to_owned()
}

/// Makes a change, again if a stall has let it time out, and returns the digest.
fn change(port: u16, changes: &str) -> String {
    let mut reply = String::new();
    until("the change is made", || {
        reply = ask(port, &format!("SETTINGS CHANGE {changes}"));
        !reply.starts_with("NOQUORUM") && !reply.starts_with("UNCERTAIN")
    });
    assert!(reply.len() == 32 && !reply.contains(' '), "{changes}: {reply}");
    reply
}

fn until_held(port: u16, digest: &str) {
    until("the node has the settings", || {
        field(port, "settings_digest") == digest && field(port, "settings_state") == "current"
    });
}

fn is_ready(port: u16) -> bool {
    let mut stream = TcpStream::connect(("127.0.0.1", port + 1)).unwrap();
    stream
        .write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    reply.starts_with("HTTP/1.1 200")
}

/// From now on the node never accepts the old logins, and in the end it has the whole rotation.
fn check_rotated(port: u16) {
    until("the new password works", || {
        assert_ne!(login(port, "leaver word"), "OK");
        assert_ne!(login(port, "retired"), "OK");
        login(port, "current") == "OK"
    });
    assert!(login(port, "leaver word").starts_with("WRONGPASS"));
    assert_eq!(ask(port, "CONFIG GET maxmemory"), format!("maxmemory {}", 64 << 20));
}

fn knows(port: u16, count: usize) -> bool {
    let nodes = ask(port, "CLUSTER NODES");
    nodes.lines().count() == count && !nodes.contains("handshake")
}

#[test]
fn no_member_that_starts_or_joins_after_a_change_accepts_the_old_logins() {
    let (folder, first) = (Folder::new("settings"), free_ports(12));
    let ports: Vec<u16> = (first..first + 12).step_by(2).collect();
    let launch = |port: &u16| start(&folder, *port, CLUSTER, &[]);
    let mut nodes: Vec<Server> = ports[..4].iter().map(launch).collect();
    let (down, cut_off) = (ports[2], ports[3]);
    for (port, range) in ports.iter().zip(["0 5460", "5461 10922", "10923 16383"]) {
        assert_eq!(ask(*port, &format!("CLUSTER SET-CONFIG-EPOCH {port}")), "OK");
        assert_eq!(ask(*port, &format!("CLUSTER ADDSLOTSRANGE {range}")), "OK");
    }
    for port in &ports[..4] {
        assert_eq!(ask(*port, &format!("SETTINGS SECRET {SECRET}")), "OK");
        assert_eq!(ask(*port, &format!("CLUSTER MEET 127.0.0.1 {first}")), "OK");
    }
    let is_up = |port: &u16| knows(*port, 4) && ask(*port, "CLUSTER INFO").contains("state:ok");
    until("the cluster is up", || ports[..4].iter().all(is_up));
    assert_eq!(ask(cut_off, &format!("CLUSTER REPLICATE {}", ask(first, "CLUSTER MYID"))), "OK");
    let digest = change(cut_off, "USER shop 4 on >basket ~shop:* +@read LIMITS shop max-rate=100");
    ports[..4].iter().for_each(|port| until_held(*port, &digest));
    assert_eq!(login(down, "shop basket"), "OK");
    assert_eq!(ask(down, "CONFIG GET user-limits"), "user-limits shop max-rate=100");

    let mut leaver = Client::to(cut_off);
    assert_eq!(leaver.ask("AUTH leaver word"), ["OK"]);
    nodes[2].kill().unwrap();
    nodes[3].signal("-STOP");
    let digest = change(first, ROTATION);

    // The node returns while it can reach nobody.
    nodes[..2].iter().for_each(|node| node.signal("-STOP"));
    nodes[2] = launch(&down);
    assert_ne!(login(down, "leaver word"), "OK");
    assert!(!is_ready(down) || field(down, "settings_digest") == digest);
    [0, 1, 3].into_iter().for_each(|at| nodes[at].signal("-CONT"));
    check_rotated(down);
    assert!(leaver.is_closed_within(PATIENCE));
    until_held(cut_off, &digest);
    check_rotated(cut_off);
    ask(first, "CLIENT KILL TYPE replica");
    until("the replica logs in again", || field(first, "connected_slaves") == "1");

    nodes.extend(ports[4..].iter().map(launch));
    let (member, stranger) = (ports[4], ports[5]);
    assert_eq!(ask(member, &format!("SETTINGS SECRET {SECRET}")), "OK");
    for port in [member, stranger] {
        assert_eq!(ask(first, &format!("CLUSTER MEET 127.0.0.1 {port}")), "OK");
    }
    until("they are members", || knows(first, 6));
    check_rotated(member);

    until("the stranger sees that it lacks the secret", || {
        field(stranger, "settings_state") == "no-secret"
    });
    assert!(ask(stranger, "DBSIZE").starts_with("LOADING") && !is_ready(stranger));
    assert_eq!(ask(stranger, "SETTINGS LIST"), "");
    assert_eq!(ask(stranger, &format!("SETTINGS SECRET {SECRET}")), "OK");
    until("the stranger is ready", || is_ready(stranger));
    check_rotated(stranger);

    assert_eq!(ask(stranger, "CLUSTER RESET"), "OK");
    until("it has discarded the settings", || field(stranger, "settings_secret") == "none");
    until("its own file holds again", || login(stranger, "retired") == "OK");
    for port in ports {
        let seen = [
            fs::read_to_string(folder.path(&format!("{port}/log"))).unwrap(),
            ask(port, "SLOWLOG GET -1"),
        ];
        for secret in [SECRET, "requirepass current", "basket"] {
            assert!(!seen.concat().contains(secret), "{secret} shows on {port}");
        }
    }
}

#[test]
fn a_replica_follows_the_settings_of_its_primary_also_after_a_rotation() {
    let (folder, primary) = (Folder::new("settings-replica"), free_ports(6));
    let replica = primary + 2;
    let secret = format!("cluster-secret {SECRET}\n");
    let lines = format!("{secret}replicaof 127.0.0.1 {primary}\n");
    let mut first = start(&folder, primary, &secret, &[]);
    let mut second = start(&folder, replica, &lines, &[]);
    until("it is in sync", || field(replica, "master_link_status") == "up");
    until_held(replica, &change(primary, "OPTION maxmemory-policy allkeys-lru"));
    assert!(ask(replica, "SETTINGS CHANGE DELUSER leaver").starts_with("READONLY"));
    assert!(ask(primary, "SETTINGS CHANGE OPTION requirepass other").starts_with("LOCKOUT"));

    second.kill().unwrap();
    change(primary, ROTATION);
    first.kill().unwrap();
    let _second = start(&folder, replica, &lines, &[]);
    assert_ne!(login(replica, "retired"), "OK");
    let _first = start(&folder, primary, &secret, &[]);
    check_rotated(replica);
    until("it logs in with the new password", || field(replica, "master_link_status") == "up");

    // The right to replicate does not bring the settings.
    let (stranger, lines) =
        (primary + 4, format!("masterauth current\nreplicaof 127.0.0.1 {primary}\n"));
    let _third = start(&folder, stranger, &lines, &[]);
    until("it sees that it lacks the secret", || field(stranger, "settings_state") == "no-secret");
    assert!(ask(stranger, "GET key").starts_with("LOADING") && !is_ready(stranger));
    assert_eq!(ask(stranger, &format!("SETTINGS SECRET {SECRET}")), "OK");
    until("it is ready", || is_ready(stranger));
    check_rotated(stranger);
}

#[test]
fn a_refused_change_changes_nothing() {
    let (folder, port) = (Folder::new("settings-refused"), free_ports(2));
    let _server = start(&folder, port, "", &[]);
    assert!(ask(port, "SETTINGS CHANGE DELUSER leaver").starts_with("NOSECRET"));
    assert_eq!(ask(port, &format!("SETTINGS SECRET {SECRET}")), "OK");
    assert!(ask(port, "SETTINGS SECRET another-secret-for-it").starts_with("SECRETDIFFERS"));
    for (changes, reason) in [
        ("OPTION maxmemory much", "'maxmemory' is refused"),
        ("OPTION no-such-option 1", "Unknown option"),
        ("OPTION port 1", "'port' belongs to each node"),
        ("OPTION dir /", "'dir' belongs to each node"),
        ("OPTION cluster-announce-ip 127.0.0.1", "belongs to each node"),
        ("OPTION databases 2", "only at the start"),
        ("USER shop 1 +no-such-command", "Unknown command"),
        ("USER shop 2 on", "Each change is"),
        ("LIMITS shop max-rate=fast", "max-rate"),
        ("DELUSER default", "cannot be removed"),
        ("DELUSER admin", "LOCKOUT"),
        ("USER admin 1 -settings", "LOCKOUT"),
        ("USER admin 1 resetpass", "LOCKOUT"),
    ] {
        for subcommand in ["CHECK", "CHANGE"] {
            let reply = ask(port, &format!("SETTINGS {subcommand} DELUSER leaver {changes}"));
            assert!(reply.contains(reason), "{subcommand} {changes}: {reply}");
        }
    }
    assert_eq!(ask(port, "SETTINGS CHECK DELUSER leaver"), "");
    assert_eq!((&*login(port, "leaver word"), &*field(port, "settings_state")), ("OK", "unused"));
    assert!(Client::to(port).ask("SETTINGS SECRET")[0].starts_with("NOAUTH"));
}

#[test]
fn settings_lie_between_the_files_and_the_command_line_and_a_damaged_file_stops_the_node() {
    let (folder, port) = (Folder::new("settings-order"), free_ports(2));
    let restart = |flags: &[&str]| start(&folder, port, "", flags);
    let server = restart(&[]);
    assert_eq!(ask(port, &format!("SETTINGS SECRET {SECRET}")), "OK");
    change(port, &format!("{ROTATION} OPTION hz 20"));
    check_rotated(port);
    assert!(!ask(port, "SETTINGS LIST").contains("current"));
    assert_eq!(ask(port, "CONFIG SET hz 30"), "OK");
    assert!(ask(port, "SETTINGS CONFLICTS").starts_with("option hz local"));
    change(port, "UNSET hz");
    assert_eq!(ask(port, "CONFIG GET hz"), "hz 10");
    drop(server);

    let server = restart(&["--maxmemory", "1gb"]);
    assert!(login(port, "leaver word").starts_with("WRONGPASS"));
    assert_eq!(ask(port, "CONFIG GET maxmemory"), format!("maxmemory {}", 1 << 30));
    assert!(ask(port, "SETTINGS CONFLICTS").starts_with("option maxmemory command-line"));
    assert_eq!(field(port, "settings_conflicts"), "1");
    change(port, "OPTION maxmemory 2gb");
    assert_eq!(ask(port, "CONFIG GET maxmemory"), format!("maxmemory {}", 2_u64 << 30));
    assert!(ask(port, "SETTINGS CONFLICTS").starts_with("option maxmemory command-line"));
    drop(server);

    let server = restart(&["--stored-settings", "ignore"]);
    assert_eq!((&*login(port, "retired"), &*field(port, "settings_state")), ("OK", "ignored"));
    change(port, "OPTION requirepass recovered");
    drop(server);
    let server = restart(&[]);
    assert_eq!(login(port, "recovered"), "OK");
    drop(server);

    let path = folder.path(&format!("{port}/settings.larder"));
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    let reason = refusal(&["server", &configure(&folder, port, "")]);
    assert!(reason.contains("checksum") && reason.contains("--stored-settings ignore"), "{reason}");
}

#[test]
fn loading_the_acl_file_again_revives_no_deleted_user() {
    let folder = Folder::new("settings-acl-file");
    let file = folder
        .file("users.acl", "user admin on >root ~* &* +@all\nuser leaver on >word ~* +@all\n");
    let server = Server::in_folder(&folder, &["--aclfile", &file, "--cluster-secret", SECRET]);
    change(server.port, "DELUSER leaver");
    assert_eq!(ask(server.port, "ACL LOAD"), "OK");
    assert!(login(server.port, "leaver word").starts_with("WRONGPASS"));
}
