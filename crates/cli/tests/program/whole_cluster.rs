//! `larder up` in the background, and the tools that find it without an address.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::process::{Command, Stdio};

use larder_testing::{Client, Folder, free_ports, signal, until};

use crate::harness::PROGRAM;
use crate::harness::nodes::process_of;

/// A `larder up --detach` in a folder, which is also the working directory of the tools.
struct Detached {
    folder: Folder,
    port: u16,
}

impl Detached {
    fn start(name: &str, options: &str) -> (Detached, String) {
        let up = Detached { folder: Folder::new(name), port: free_ports(3) };
        let closed = ["http", "memcached", "reader", "sentinel"].map(|it| format!("--{it}-port 0"));
        let banner =
            up.ask(&format!("up --detach --port {} {} {options}", up.port, closed.join(" ")));
        (up, banner)
    }

    /// Whether the command has succeeded, and its output followed by its errors.
    fn run(&self, line: &str) -> (bool, String) {
        self.run_in(".", "", line)
    }

    /// The same in a subfolder, and with this value of LARDER_PROFILE.
    fn run_in(&self, place: &str, profile: &str, line: &str) -> (bool, String) {
        let mut command = Command::new(PROGRAM);
        command.args(line.split_whitespace()).current_dir(self.folder.path(place));
        command.env("LARDER_PROFILE", profile).stdin(Stdio::null());
        // A developer's own cluster must not be found.
        let output = command.env("TMPDIR", &self.folder.0).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), text.trim().to_owned())
    }

    #[track_caller]
    fn ask(&self, line: &str) -> String {
        let (is_ok, text) = self.run(line);
        assert!(is_ok, "{line}: {text}");
        text
    }
}

impl Drop for Detached {
    fn drop(&mut self) {
        self.run("down");
    }
}

#[test]
#[ignore = "needs several servers"]
fn commands_on_data_cover_all_shards_with_and_without_forwarding_ports() {
    for forward in [free_ports(3), 0] {
        let options = format!(
            "--shards 3 --replicas 0 --cluster-node-timeout 30000 --forward-port {forward}"
        );
        let (up, banner) = Detached::start("whole-shards", &options);
        let suggested = if forward == 0 { up.port } else { forward };
        assert!(banner.contains(&format!("larder cli -p {suggested} set")), "{banner}");
        assert_eq!(banner.contains("need one shard"), forward != 0, "{banner}");
        for key in ["a", "b", "c"] {
            up.ask(&format!("cli set {key} 1"));
        }
        for line in ["cli keys *", "cli --scan"] {
            assert_eq!(up.ask(line).lines().count(), 3, "{line}");
        }
        assert!(up.ask("keys").starts_with("3 keys"));
        assert!(up.ask("cli cluster info").contains("cluster_size:3"));
        assert!(up.ask("cluster config get maxmemory").contains("all"));
        for line in ["keys *", "--scan", "scan 0", "flushall"] {
            let text = up.ask(&format!("cli -p {} {line}", up.port));
            assert!(text.contains("covers only the shard of"), "{line}: {text}");
        }
        assert_eq!(
            [up.ask("cli dbsize"), up.ask("cli flushall"), up.ask("cli dbsize")],
            ["2", "OK", "0"]
        );
    }
}

#[test]
#[ignore = "needs several servers"]
fn the_tools_find_the_cluster_after_its_first_node_has_died() {
    let options = format!("--shards 1 --no-restart --forward-port {}", free_ports(3));
    let (up, _) = Detached::start("whole-failover", &options);
    until("a write has reached the replicas", || {
        let mut client = Client::to(up.port);
        client.ask_any("SET greeting hello") == "OK" && client.ask("WAIT 2 1000") == 2
    });
    let plan = up.ask(&format!("cluster failover --from 127.0.0.1:{} --dry-run", up.port));
    assert!(plan.contains("the primary of its shard"), "{plan}");
    assert!(!up.run("cluster failover --dry-run").0, "the node to promote is never guessed");
    signal(process_of(up.port), "-KILL").unwrap();
    until("a replica serves", || up.run("cli get greeting") == (true, "hello".to_owned()));
    assert!(up.run("cluster status").1.contains("does not answer"));
    assert!(up.ask("top").contains("cluster of 3 servers"));
}

#[test]
fn down_stops_only_a_living_up_and_keeps_its_data() {
    let options = "--shards 1 --replicas 0 --forward-port 0";
    let (up, banner) = Detached::start("whole-down", options);
    assert!(banner.contains("`larder down` ends all nodes"), "{banner}");
    assert_eq!(up.ask("cli set greeting hello"), "OK");
    let (is_ok, text) = up.run(&format!("up --detach --port {}", up.port));
    assert!(!is_ok && text.contains("already runs"), "{text}");
    let path = up.folder.path("larder-cluster/running.json");
    let record = fs::read(&path).unwrap();
    assert!(up.ask("down").contains("The cluster has stopped"));
    assert!(Client::try_to(up.port).is_err());
    assert!(up.folder.path(&format!("larder-cluster/{}/appendonlydir", up.port)).exists());

    // A crash leaves the record behind.
    fs::write(&path, record).unwrap();
    assert!(up.ask("down").starts_with("No larder up runs"));
    assert!(up.run("cluster status").1.contains("no larder up runs here"));
    let (is_ok, text) = up.run("up --detach --maxmemory much");
    assert!(!is_ok && text.contains("--maxmemory cannot be used"), "{text}");
}

const ONE_NODE: &str = "--shards 1 --replicas 0 --forward-port 0";

#[test]
fn a_project_with_its_own_folder_never_reaches_another_cluster() {
    let (other, _) = Detached::start("whole-other", ONE_NODE);
    let (own, _) = Detached::start("whole-own", ONE_NODE);
    let outside = Detached { folder: Folder::new("whole-outside"), port: 0 };
    // The link that a cluster on port 7000 leaves. A test cannot count on having that port.
    let network = fs::read_link("/proc/self/ns/net").unwrap_or_default();
    let network: String = network.to_string_lossy().chars().filter(char::is_ascii_digit).collect();
    let link = format!("larder-up-{}-{network}", fs::metadata(&own.folder.0).unwrap().uid());
    for project in [&own, &outside] {
        symlink(other.folder.path("larder-cluster"), project.folder.path(&link)).unwrap();
    }
    other.ask("cli set name other");
    assert_eq!(outside.ask("cli get name"), "other");
    assert!(outside.ask("down").ends_with("keeps running."));

    fs::create_dir_all(own.folder.path("src/deep")).unwrap();
    assert!(own.run_in("src/deep", "", "cli set name own").0);
    assert_eq!(own.ask("cli get name"), "own");
    assert!(own.run_in("src/deep", "", "down").1.contains("The cluster has stopped"));
    for place in [".", "src/deep"] {
        for line in ["cli set name wrong", "keys", "top"] {
            let (is_ok, text) = own.run_in(place, "", line);
            assert!(!is_ok && text.contains("is not running"), "{line}: {text}");
        }
        assert!(own.run_in(place, "", "down").1.starts_with("No larder up runs"));
    }
    assert_eq!(other.ask("cli get name"), "other");
}

#[test]
fn the_suggested_command_bypasses_an_exported_profile() {
    let up = Detached { folder: Folder::new("whole-profile"), port: free_ports(1) };
    let closed = "--http-port 0 --memcached-port 0 --reader-port 0 --sentinel-port 0";
    let line = format!("up --detach --port {} {closed} {ONE_NODE}", up.port);
    let (_, banner) = up.run_in(".", "production", &line);
    let command = format!("cli -p {} set hello world", up.port);
    assert!(banner.contains(&format!("LARDER_PROFILE= larder {command}")), "{banner}");
    assert!(banner.contains("LARDER_PROFILE is set"), "{banner}");
    assert_eq!(up.run_in(".", "", &command), (true, "OK".to_owned()));
}

#[test]
fn up_ends_its_nodes_when_its_folder_is_deleted() {
    let (up, _) = Detached::start("whole-deleted", ONE_NODE);
    up.ask("cli set greeting hello");
    let (folder, log) = (up.folder.path("larder-cluster"), up.folder.path("up.log"));
    fs::hard_link(folder.join("up.log"), &log).unwrap();
    until("the folder is gone", || fs::remove_dir_all(&folder).is_ok());
    until("up has said why it ends", || fs::read_to_string(&log).unwrap().contains("was deleted"));
    assert!(Client::try_to(up.port).is_err());
}

#[test]
fn top_tells_a_confined_user_what_is_missing_and_repeats_no_denied_command() {
    let (up, _) = Detached::start("whole-confined", ONE_NODE);
    up.ask("cli set greeting hello");
    up.ask("cli acl setuser viewer on >secret %R~* +@read +@connection -@dangerous +info +role");
    let text = up.ask(&format!("top redis://viewer:secret@127.0.0.1:{}", up.port));
    for part in ["Only this node is shown", "  0 commands/s  1 key  "] {
        assert!(text.contains(part), "{text}");
    }
    let stats = up.ask("cli info commandstats");
    assert!(stats.contains("rejected_calls=1,") && !stats.contains("rejected_calls=2,"), "{stats}");
}
