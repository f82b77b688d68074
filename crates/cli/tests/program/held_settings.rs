//! The users and options that a cluster or a primary holds, changed with SETTINGS on nodes whose own files are read-only.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use larder_testing::{Client, Folder, Server, free_ports, try_settled_at, until};

use crate::harness::{PROGRAM, larder, refusal, start_exactly};

const SECRET: &str = "a-secret-for-this-test";
/// The first template of all nodes. The tests never change the user `admin`.
const TEMPLATE: &str = "save \"\"\nworkers 1\nbind 127.0.0.1\nlogfile log\nrepl-diskless-sync-delay 0\n\
    slowlog-log-slower-than 0\nrequirepass retired\nmasterauth retired\nmaxmemory 100mb\n\
    user admin on >root ~* &* +@all\nuser leaver on >word ~* +@all\n";
const CLUSTER: &str =
    "cluster-enabled yes\ncluster-node-timeout 60000\ncluster-ping-interval 200\n";
/// For a node that starts while the others do not answer.
const STRICT: &[&str] = &["--stored-settings", "require"];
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
    start_exactly(PROGRAM, &[&["server", &file], flags].concat(), port)
}

fn login(port: u16, words: &str) -> String {
    Client::to(port).ask_any(format!("AUTH {words}")).text()
}

#[track_caller]
fn admin(port: u16) -> Client {
    let mut client = Client::to(port);
    until("the node accepts logins", || client.ask_any("AUTH admin root") == "OK");
    client
}

/// Makes a change, again if a stall has let it time out, and returns the digest.
fn change(port: u16, changes: &str) -> String {
    let mut reply = String::new();
    until("the change is made", || {
        reply = admin(port).ask_any(format!("SETTINGS CHANGE {changes}")).text();
        !reply.starts_with("NOQUORUM") && !reply.starts_with("UNCERTAIN")
    });
    assert!(reply.len() == 32 && !reply.contains(' '), "{changes}: {reply}");
    reply
}

fn until_held(port: u16, digest: &str) {
    until("the node has the settings", || {
        admin(port).field("settings_digest") == digest
            && admin(port).field("settings_state") == "current"
    });
}

fn is_ready(port: u16) -> bool {
    crate::harness::web::get(port + 1, "/readyz").0 == 200
}

/// From now on the node never accepts the old logins, and in the end it has the whole rotation.
fn check_rotated(port: u16) {
    until("the new password works", || {
        assert_ne!(login(port, "leaver word"), "OK");
        assert_ne!(login(port, "retired"), "OK");
        login(port, "current") == "OK"
    });
    assert!(login(port, "leaver word").starts_with("WRONGPASS"));
    assert_eq!(admin(port).ask("CONFIG GET maxmemory"), format!("maxmemory {}", 64 << 20));
}

fn knows(port: u16, count: usize) -> bool {
    let nodes = admin(port).ask("CLUSTER NODES");
    nodes.text().lines().count() == count && !nodes.contains("handshake")
}

#[test]
#[ignore = "needs several servers"]
fn no_member_that_starts_or_joins_after_a_change_accepts_the_old_logins() {
    let (folder, first) = (Folder::new("settings"), free_ports(12));
    let ports: Vec<u16> = (first..first + 12).step_by(2).collect();
    // The nodes are joined by hand, because the kit's builder would write their files.
    let launch = |port: &u16| start(&folder, *port, CLUSTER, &[]);
    let mut nodes: Vec<Server> = ports[..4].iter().map(launch).collect();
    let (down, cut_off) = (ports[2], ports[3]);
    for (port, range) in ports.iter().zip(["0 5460", "5461 10922", "10923 16383"]) {
        assert_eq!(admin(*port).ask(format!("CLUSTER SET-CONFIG-EPOCH {port}")), "OK");
        assert_eq!(admin(*port).ask(format!("CLUSTER ADDSLOTSRANGE {range}")), "OK");
    }
    for port in &ports[..4] {
        assert_eq!(admin(*port).ask(format!("SETTINGS SECRET {SECRET}")), "OK");
        assert_eq!(admin(*port).ask(format!("CLUSTER MEET 127.0.0.1 {first}")), "OK");
    }
    let is_up =
        |port: &u16| knows(*port, 4) && admin(*port).ask("CLUSTER INFO").contains("state:ok");
    until("the cluster is up", || ports[..4].iter().all(is_up));
    assert_eq!(
        admin(cut_off).ask(format!("CLUSTER REPLICATE {}", admin(first).ask("CLUSTER MYID"))),
        "OK"
    );
    try_settled_at(ports[..4].iter().copied(), |port| Ok(admin(port))).unwrap();
    let digest = change(cut_off, "USER shop 4 on >basket ~shop:* +@read LIMITS shop max-rate=100");
    ports[..4].iter().for_each(|port| until_held(*port, &digest));
    assert_eq!(login(down, "shop basket"), "OK");
    assert_eq!(admin(down).ask("CONFIG GET user-limits"), "user-limits shop max-rate=100");

    let mut leaver = Client::to(cut_off);
    assert_eq!(leaver.ask("AUTH leaver word"), "OK");
    nodes[2].kill().unwrap();
    nodes[3].signal("-STOP").unwrap();
    let digest = change(first, ROTATION);

    // The node returns while it can reach nobody.
    nodes[..2].iter().for_each(|node| node.signal("-STOP").unwrap());
    nodes[2] = start(&folder, down, CLUSTER, STRICT);
    assert_ne!(login(down, "leaver word"), "OK");
    assert!(!is_ready(down) || admin(down).field("settings_digest") == digest);
    [0, 1, 3].into_iter().for_each(|at| nodes[at].signal("-CONT").unwrap());
    check_rotated(down);
    assert!(leaver.is_closed());
    until_held(cut_off, &digest);
    check_rotated(cut_off);
    admin(first).ask("CLIENT KILL TYPE replica");
    until("the replica logs in again", || admin(first).field("connected_slaves") == "1");

    nodes.extend(ports[4..].iter().map(launch));
    let (member, stranger) = (ports[4], ports[5]);
    assert_eq!(admin(member).ask(format!("SETTINGS SECRET {SECRET}")), "OK");
    for port in [member, stranger] {
        assert_eq!(admin(first).ask(format!("CLUSTER MEET 127.0.0.1 {port}")), "OK");
    }
    until("they are members", || knows(first, 6));
    check_rotated(member);

    until("the stranger sees that it lacks the secret", || {
        admin(stranger).field("settings_state") == "no-secret"
    });
    assert!(admin(stranger).ask_error("DBSIZE").starts_with("LOADING") && !is_ready(stranger));
    assert_eq!(admin(stranger).figure("settings_entries"), 0);
    assert_eq!(admin(stranger).ask(format!("SETTINGS SECRET {SECRET}")), "OK");
    until("the stranger is ready", || is_ready(stranger));
    check_rotated(stranger);

    assert_eq!(admin(stranger).ask("CLUSTER RESET"), "OK");
    until("it has discarded the settings", || admin(stranger).field("settings_secret") == "none");
    until("its own file holds again", || login(stranger, "retired") == "OK");
    for port in ports {
        let seen = [
            larder_testing::read_log(folder.path(&format!("{port}/log"))),
            admin(port).ask("SLOWLOG GET -1").text(),
        ];
        for secret in [SECRET, "requirepass current", "basket"] {
            assert!(!seen.concat().contains(secret), "{secret} shows on {port}");
        }
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_replica_follows_the_settings_of_its_primary_also_after_a_rotation() {
    let (folder, primary) = (Folder::new("settings-replica"), free_ports(6));
    let replica = primary + 2;
    let secret = format!("cluster-secret {SECRET}\n");
    let lines = format!("{secret}replicaof 127.0.0.1 {primary}\n");
    let mut first = start(&folder, primary, &secret, &[]);
    let mut second = start(&folder, replica, &lines, &[]);
    until("it is in sync", || admin(replica).field("master_link_status") == "up");
    until_held(replica, &change(primary, "OPTION maxmemory-policy allkeys-lru"));
    assert!(admin(replica).ask_error("SETTINGS CHANGE DELUSER leaver").starts_with("READONLY"));
    assert!(
        admin(primary).ask_error("SETTINGS CHANGE OPTION requirepass other").starts_with("LOCKOUT")
    );

    second.kill().unwrap();
    change(primary, ROTATION);
    first.kill().unwrap();
    let _second = start(&folder, replica, &lines, STRICT);
    assert_ne!(login(replica, "retired"), "OK");
    let _first = start(&folder, primary, &secret, &[]);
    check_rotated(replica);
    until("it logs in with the new password", || {
        admin(replica).field("master_link_status") == "up"
    });

    // The right to replicate does not bring the settings.
    change(primary, "USER copier 5 on >copy +psync +replconf +ping");
    let (stranger, lines) = (
        primary + 4,
        format!("masteruser copier\nmasterauth copy\nreplicaof 127.0.0.1 {primary}\n"),
    );
    let _third = start(&folder, stranger, &lines, &[]);
    until("it sees that it lacks the secret", || {
        admin(stranger).field("settings_state") == "no-secret"
    });
    assert!(admin(stranger).ask_error("GET key").starts_with("LOADING") && !is_ready(stranger));
    assert_eq!(admin(stranger).ask(format!("SETTINGS SECRET {SECRET}")), "OK");
    until("it is ready", || is_ready(stranger));
    check_rotated(stranger);
}

#[test]
fn a_refused_change_changes_nothing() {
    let (folder, port) = (Folder::new("settings-refused"), free_ports(2));
    let _server = start(&folder, port, "", &[]);
    assert!(admin(port).ask_error("SETTINGS CHANGE DELUSER leaver").starts_with("NOSECRET"));
    assert_eq!(admin(port).ask(format!("SETTINGS SECRET {SECRET}")), "OK");
    assert!(
        admin(port).ask_error("SETTINGS SECRET another-secret-for-it").starts_with("SECRETDIFFERS")
    );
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
            let reply =
                admin(port).ask_error(format!("SETTINGS {subcommand} DELUSER leaver {changes}"));
            assert!(reply.contains(reason), "{subcommand} {changes}: {reply}");
        }
    }
    assert_eq!(admin(port).ask("SETTINGS CHECK DELUSER leaver"), "");
    assert_eq!(
        (&*login(port, "leaver word"), &*admin(port).field("settings_state")),
        ("OK", "unused")
    );
    assert!(Client::to(port).ask_error("SETTINGS SECRET").starts_with("NOAUTH"));
}

#[test]
fn settings_lie_between_the_files_and_the_command_line_and_a_damaged_file_stops_the_node() {
    let (folder, port) = (Folder::new("settings-order"), free_ports(2));
    let restart = |flags: &[&str]| start(&folder, port, "", flags);
    let server = restart(&[]);
    assert_eq!(admin(port).ask(format!("SETTINGS SECRET {SECRET}")), "OK");
    change(port, &format!("{ROTATION} OPTION hz 20"));
    check_rotated(port);
    assert!(!admin(port).ask("SETTINGS LIST").contains("current"));
    assert_eq!(admin(port).ask("CONFIG SET hz 30"), "OK");
    assert!(admin(port).ask("SETTINGS CONFLICTS").starts_with("option hz local"));
    change(port, "UNSET hz");
    assert_eq!(admin(port).ask("CONFIG GET hz"), "hz 10");
    drop(server);

    let server = restart(&["--maxmemory", "1gb"]);
    assert!(login(port, "leaver word").starts_with("WRONGPASS"));
    assert_eq!(admin(port).ask("CONFIG GET maxmemory"), format!("maxmemory {}", 1 << 30));
    assert!(admin(port).ask("SETTINGS CONFLICTS").starts_with("option maxmemory command-line"));
    assert_eq!(admin(port).field("settings_conflicts"), "1");
    change(port, "OPTION maxmemory 2gb");
    assert_eq!(admin(port).ask("CONFIG GET maxmemory"), format!("maxmemory {}", 2_u64 << 30));
    assert!(admin(port).ask("SETTINGS CONFLICTS").starts_with("option maxmemory command-line"));
    drop(server);

    let server = restart(&["--stored-settings", "ignore"]);
    assert_eq!(
        (&*login(port, "retired"), &*admin(port).field("settings_state")),
        ("OK", "ignored")
    );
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
    let server =
        larder().dir(&folder).args(&["--aclfile", &file, "--cluster-secret", SECRET]).start();
    change(server.port, "DELUSER leaver");
    assert_eq!(admin(server.port).ask("ACL LOAD"), "OK");
    assert!(login(server.port, "leaver word").starts_with("WRONGPASS"));
}
