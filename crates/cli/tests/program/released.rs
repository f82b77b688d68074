//! Data that earlier releases stored opens whole. `released` has a folder for each release, named by its commit: the files that it
//! left (`dump.rdb` and `appendonlydir`, which hold the same, and perhaps `users.acl`), and what it answered of each key
//! (`expected.tsv`: database, type, key, deadline, and the value's parts, all escaped as Rust escapes bytes). Libraries of functions
//! and users have lines there, too. `cluster`, where a release has it, is a folder of `larder up` with its own `expected.tsv`.

use std::fs;
use std::path::{Path, PathBuf};

use larder_testing::{Probe, free_ports, probe};

use crate::harness::nodes::{ask, id_of};
use crate::harness::{Client, Folder, PROGRAM, Server, until};

/// The first port of a stored cluster, and the number of its nodes.
const STORED_PORT: u16 = 7300;
const NODES: u16 = 6;

/// A line for each library, user and key that a server holds, as `expected.tsv` has them.
pub fn content(client: &mut Client, databases: u16) -> Vec<String> {
    let mut lines = Vec::new();
    let libraries = client.ask("FUNCTION LIST WITHCODE");
    let field = |name| libraries.windows(2).filter(move |pair| pair[0] == name);
    for (name, code) in field("library_name").zip(field("library_code")) {
        lines.push(format!("-\tlibrary\t{}\t{}", name[1], code[1].as_bytes().escape_ascii()));
    }
    for user in client.ask("ACL LIST").iter().filter(|user| !user.starts_with("user default ")) {
        lines.push(format!("-\tuser\t{}\t{user}", user.split(' ').nth(1).unwrap()));
    }
    for db in 0..databases {
        client.ask(&format!("SELECT {db}"));
        for key in client.ask("KEYS *") {
            let kind = client.ask(&format!("TYPE {key}")).concat();
            let deadline = client.ask(&format!("PEXPIRETIME {key}")).concat();
            let parts = parts(client, &key, &kind);
            let parts: Vec<String> =
                parts.iter().map(|part| part.escape_ascii().to_string()).collect();
            let name = key.as_bytes().escape_ascii();
            lines.push(format!("{db}\t{kind}\t{name}\t{deadline}\t{}", parts.join("\t")));
        }
    }
    lines
}

/// What a key holds, in an order of its own; fields of hashes with value and deadline.
fn parts(client: &mut Client, key: &str, kind: &str) -> Vec<Vec<u8>> {
    match kind {
        "string" => client.ask_bytes(&format!("GET {key}")),
        "list" => client.ask_bytes(&format!("LRANGE {key} 0 -1")),
        "zset" => client.ask_bytes(&format!("ZRANGE {key} 0 -1 WITHSCORES")),
        "set" => {
            let mut members = client.ask_bytes(&format!("SMEMBERS {key}"));
            members.sort();
            members
        }
        "hash" => {
            let mut fields = client.ask(&format!("HKEYS {key}"));
            fields.sort();
            let mut parts = Vec::new();
            for field in fields {
                parts.push(field.clone().into_bytes());
                parts.extend(client.ask_bytes(&format!("HGET {key} {field}")));
                parts.extend(client.ask_bytes(&format!("HPEXPIRETIME {key} FIELDS 1 {field}")));
            }
            parts
        }
        "stream" => [client.ask_bytes(&format!("XRANGE {key} - +")), groups(client, key)].concat(),
        other => panic!("{key} is a {other}"),
    }
}

/// Of each group of a stream: name, number of consumers, last ID, and the pending entries with consumer and number of deliveries.
fn groups(client: &mut Client, key: &str) -> Vec<Vec<u8>> {
    let mut parts = Vec::new();
    for group in client.ask(&format!("XINFO GROUPS {key}")).chunks(12) {
        parts.extend([1, 3, 7].map(|at| group[at].clone()));
        for entry in client.ask(&format!("XPENDING {key} {} - + 1000", group[1])).chunks(4) {
            parts.extend([0, 1, 3].map(|at| entry[at].clone()));
        }
    }
    parts.into_iter().map(String::into_bytes).collect()
}

/// The test may change the files: it gets a copy of them.
pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name())).unwrap();
        match path.is_dir() {
            true => copy(&path, &to.join(name)),
            false => fs::write(to.join(name), fs::read(path).unwrap()).unwrap(),
        }
    }
}

fn releases() -> impl Iterator<Item = PathBuf> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    fs::read_dir(releases).unwrap().map(|entry| entry.unwrap().path())
}

/// A line in which equal scores have equal digits. Earlier releases wrote 17 digits where fewer give the same number.
fn with_scores_by_value(line: &str) -> String {
    let mut parts: Vec<String> = line.split('\t').map(str::to_owned).collect();
    if parts[1] == "zset" {
        for score in parts.iter_mut().skip(5).step_by(2) {
            *score = score.parse::<f64>().unwrap().to_string();
        }
    }
    parts.join("\t")
}

pub fn assert_holds(mut found: Vec<String>, stored: &Path, file: &str) {
    let expected = fs::read_to_string(stored.join("expected.tsv")).unwrap();
    let mut expected: Vec<&str> = expected.lines().collect();
    expected.sort_unstable();
    found.sort_unstable();
    let place = format!("{file} of {}", stored.display());
    for (found, expected) in found.iter().zip(&expected) {
        assert_eq!(with_scores_by_value(found), with_scores_by_value(expected), "in {place}");
    }
    assert_eq!(found.len(), expected.len(), "keys in {place}");
}

#[test]
fn what_earlier_releases_stored_opens_whole() {
    let mut count = 0;
    for release in releases() {
        for (appendonly, file) in [("no", "dump.rdb"), ("yes", "appendonlydir")] {
            let folder = Folder::new(&format!("released-{appendonly}"));
            copy(&release, &folder.0);
            let users = if release.join("users.acl").exists() { "users.acl" } else { "" };
            let options = ["--appendonly", appendonly, "--aclfile", users];
            let server = Server::in_folder(&folder, &options);
            until("it has loaded", || server.ask("DBSIZE").concat().parse::<u64>().is_ok());
            assert_holds(content(&mut server.connect(), 16), &release, file);
            count += 1;
        }
    }
    assert!(count >= 4, "a release was not looked at");
}

/// Copies a stored cluster so that its ports begin at `first`: they are in the names of its folders and in each nodes.conf.
fn copy_cluster(stored: &Path, folder: &Folder, first: u16) {
    let address = |port: u16| format!(":{port}@{}", port + 10_000);
    for node in 0..NODES {
        let own = folder.path(&(first + node).to_string());
        copy(&stored.join((STORED_PORT + node).to_string()), &own);
        let mut text = fs::read_to_string(own.join("nodes.conf")).unwrap();
        for other in 0..NODES {
            text = text.replace(&address(STORED_PORT + other), &address(first + other));
        }
        fs::write(own.join("nodes.conf"), text).unwrap();
    }
}

/// Whether the node has loaded its data, serves, and is linked to its primary if it has one.
fn is_ready(port: u16) -> bool {
    probe(port) == Probe::Serving
        && ask(port, "CLUSTER INFO").contains("cluster_state:ok")
        && !ask(port, "INFO replication").contains("master_link_status:down")
}

#[test]
fn a_cluster_that_an_earlier_release_stored_starts_again() {
    let mut count = 0;
    for stored in releases().map(|release| release.join("cluster")).filter(|path| path.is_dir()) {
        let (folder, first) = (Folder::new("released-cluster"), free_ports(NODES));
        copy_cluster(&stored, &folder, first);
        let (port, place) = (first.to_string(), folder.0.display().to_string());
        let args = ["up", "--port", &port, "--dir", &place, "--appendonly", "yes"];
        // A busy machine must not cause a failover.
        let args = [&args[..], &["--cluster-node-timeout", "15000"]].concat();
        let mut up = Server::launch(PROGRAM, &args, first, None);
        until("all nodes serve", || (first..first + NODES).all(is_ready));

        let (mut of_primaries, mut of_replicas) = (Vec::new(), Vec::new());
        for node in 0..NODES {
            let file = stored.join(format!("{}/nodes.conf", STORED_PORT + node));
            let text = fs::read_to_string(file).unwrap();
            let own = text.lines().find(|line| line.contains("myself")).unwrap();
            assert!(own.starts_with(&id_of(first + node)), "{own}");
            let mut client = Client::to(first + node);
            assert_eq!(client.ask("READONLY"), ["OK"]);
            let is_primary = client.ask("ROLE")[0] == "master";
            let lines = if is_primary { &mut of_primaries } else { &mut of_replicas };
            lines.extend(content(&mut client, 1));
        }
        assert_holds(of_primaries, &stored, "the primaries");
        assert_holds(of_replicas, &stored, "the replicas");
        up.signal("-TERM");
        assert_eq!(up.ended(), Some(0));
        count += 1;
    }
    assert!(count >= 1, "no cluster was looked at");
}
