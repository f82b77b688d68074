//! Data that earlier releases stored opens whole. `released` has a folder for each release, named by its commit: the files that it
//! left (`dump.rdb` and `appendonlydir`, which hold the same, and perhaps `users.acl`), and what it answered of each key
//! (`expected.tsv`: database, type, key, deadline, and the value's parts, all escaped as Rust escapes bytes). Libraries of functions,
//! users and indexes have lines there, too. `cluster`, `no-loss`, `unsharded` and `regions`, where a release has them, are folders of
//! `larder up`, each with its own `expected.tsv`.

mod deployments;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use larder_testing::{Client, Folder, Reply, Server, free_ports, try_settled_at};

use crate::harness::memcached::Memcached;
use crate::harness::nodes::id_of;
use crate::harness::{PROGRAM, larder};

/// The first port of a stored cluster, and the number of its nodes.
const STORED_PORT: u16 = 7300;
const NODES: u16 = 6;

/// A line for each library, user and key that a server holds, as `expected.tsv` has them.
pub fn content(client: &mut Client, databases: u16) -> Vec<String> {
    let mut lines = Vec::new();
    let libraries = client.ask("FUNCTION LIST WITHCODE").texts();
    let field = |name| libraries.windows(2).filter(move |pair| pair[0] == name);
    for (name, code) in field("library_name").zip(field("library_code")) {
        lines.push(format!("-\tlibrary\t{}\t{}", name[1], code[1].as_bytes().escape_ascii()));
    }
    for user in
        client.ask("ACL LIST").texts().iter().filter(|user| !user.starts_with("user default "))
    {
        lines.push(format!("-\tuser\t{}\t{user}", user.split(' ').nth(1).unwrap()));
    }
    for db in 0..databases {
        client.ask(format!("SELECT {db}"));
        for key in client.ask("KEYS *").texts() {
            let kind = client.ask(format!("TYPE {key}")).text();
            let deadline = client.ask(format!("PEXPIRETIME {key}")).text();
            let parts = parts(client, &key, &kind);
            let parts: Vec<String> =
                parts.iter().map(|part| part.escape_ascii().to_string()).collect();
            let name = key.as_bytes().escape_ascii();
            lines.push(format!("{db}\t{kind}\t{name}\t{deadline}\t{}", parts.join("\t")));
        }
    }
    lines
}

/// A line for each index, with the keys that a query finds: of its GEO field, or of its tag and its vectors.
fn indexes(server: &Server) -> Vec<String> {
    let line = |index: &Reply| {
        let query = if *index == "places" {
            "'@at:[13.4 52.5 5 km]'".to_owned()
        } else {
            format!("'@kind:{{odd}}=>[KNN 50 @place $to]' PARAMS 2 to {}", "\0".repeat(8))
        };
        let found = server.ask(format!("FT.SEARCH {index} {query} NOCONTENT LIMIT 0 50 DIALECT 2"));
        let mut keys = found.texts().split_off(1);
        keys.sort();
        format!("-\tindex\t{index}\t{}", keys.join("\t"))
    };
    server.ask("FT._LIST").array().iter().map(line).collect()
}

/// What a key holds, in an order of its own; fields of hashes with value and deadline.
fn parts(client: &mut Client, key: &str, kind: &str) -> Vec<Vec<u8>> {
    match kind {
        "string" => flat(client, &format!("GET {key}")),
        "list" => flat(client, &format!("LRANGE {key} 0 -1")),
        "zset" => flat(client, &format!("ZRANGE {key} 0 -1 WITHSCORES")),
        "set" => {
            let mut members = flat(client, &format!("SMEMBERS {key}"));
            members.sort();
            members
        }
        "hash" => {
            let mut fields = client.ask(format!("HKEYS {key}")).texts();
            fields.sort();
            let mut parts = Vec::new();
            for field in fields {
                parts.push(field.clone().into_bytes());
                parts.extend(flat(client, &format!("HGET {key} {field}")));
                parts.extend(flat(client, &format!("HPEXPIRETIME {key} FIELDS 1 {field}")));
            }
            parts
        }
        "stream" => [flat(client, &format!("XRANGE {key} - +")), groups(client, key)].concat(),
        "ReJSON-RL" => flat(client, &format!("JSON.GET {key}")),
        "MBbloom--" => {
            let items: String = (0..600).step_by(5).map(|item| format!(" {item}")).collect();
            flat(client, &format!("BF.MEXISTS {key}{items}"))
        }
        other => panic!("{key} is a {other}"),
    }
}

/// Of each group of a stream: name, number of consumers, last ID, and the pending entries with consumer and number of deliveries.
fn groups(client: &mut Client, key: &str) -> Vec<Vec<u8>> {
    let mut parts = Vec::new();
    for group in client.ask(format!("XINFO GROUPS {key}")).texts().chunks(12) {
        parts.extend([1, 3, 7].map(|at| group[at].clone()));
        for entry in client.ask(format!("XPENDING {key} {} - + 1000", group[1])).texts().chunks(4) {
            parts.extend([0, 1, 3].map(|at| entry[at].clone()));
        }
    }
    parts.into_iter().map(String::into_bytes).collect()
}

/// The test may change the files: it gets a copy of them.
/// All values in the reply to a command, as bytes.
fn flat(client: &mut Client, line: &str) -> Vec<Vec<u8>> {
    let bytes = |leaf: &Reply| leaf.as_bytes().map_or_else(|| leaf.text().into(), <[u8]>::to_vec);
    client.ask(line).leaves().into_iter().map(bytes).collect()
}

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
            let server = larder().dir(&folder).args(&options).start();
            let found = [content(&mut server.connect(), 16), indexes(&server)].concat();
            assert_holds(found, &release, file);
            count += 1;
        }
    }
    assert!(count >= 20, "a release was not looked at");
}

#[test]
fn memcached_items_of_earlier_releases_keep_their_flags() {
    for (commit, appendonly) in
        ["f8d9da3", "6ad5efd6", "5a5a4edd", "f36c3bcf", "e5b0adce", "7301cb5a", "4ae40376"]
            .into_iter()
            .flat_map(|it| [(it, "no"), (it, "yes")])
    {
        let release = releases().find(|release| release.ends_with(commit)).unwrap();
        let folder = Folder::new("released-flags");
        copy(&release, &folder.0);
        let server = larder().dir(&folder).option("appendonly", appendonly).start();
        let items = Memcached::of(&server).ask("mg item:base f s|mg item:later f s");
        assert_eq!(items, "HD f17 s600|HD f4294967295 s600", "{commit}, appendonly {appendonly}");
    }
}

#[test]
fn tagged_entries_of_an_earlier_release_are_served_and_invalidated() {
    for appendonly in ["no", "yes"] {
        let folder = Folder::new("released-tags");
        copy(&releases().find(|release| release.ends_with("5a5a4edd")).unwrap(), &folder.0);
        let setup = larder().dir(&folder);
        let server = setup.option("appendonly", appendonly).start();
        let mut client = server.connect();
        for (db, key) in [(0, "base:page"), (3, "later:page")] {
            client.ask(format!("SELECT {db}"));
            assert_eq!(client.ask(["CACHE.GET", key])[0], "hit");
            assert_eq!(client.ask("CACHE.INVALIDATE TAGS pages"), 1);
            assert_eq!(client.ask(["EXISTS", key]), 0);
        }
    }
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

#[test]
#[ignore = "needs several servers"]
fn a_cluster_that_an_earlier_release_stored_starts_again() {
    let mut count = 0;
    for stored in releases().map(|release| release.join("cluster")).filter(|path| path.is_dir()) {
        let (folder, first) = (Folder::new("released-cluster"), free_ports(NODES));
        copy_cluster(&stored, &folder, first);
        let (port, place) = (first.to_string(), folder.0.display().to_string());
        let args = ["up", "--port", &port, "--dir", &place, "--appendonly", "yes"];
        // A busy machine must not cause a failover.
        let args = [&args[..], &["--cluster-node-timeout", "15000"]].concat();
        let mut command = Command::new(PROGRAM);
        command.args(args).stdin(Stdio::null()).stdout(Stdio::null());
        let mut up = Server::launch_cluster(command, first).unwrap();
        try_settled_at(first..first + NODES, Client::try_to).unwrap();

        let (mut of_primaries, mut of_replicas) = (Vec::new(), Vec::new());
        for node in 0..NODES {
            let file = stored.join(format!("{}/nodes.conf", STORED_PORT + node));
            let text = fs::read_to_string(file).unwrap();
            let own = text.lines().find(|line| line.contains("myself")).unwrap();
            assert!(own.starts_with(&id_of(first + node)), "{own}");
            let mut client = Client::to(first + node);
            assert_eq!(client.ask("READONLY"), "OK");
            if stored.join(format!("{STORED_PORT}/settings.larder")).exists() {
                // These options, like the user in `expected.tsv`, are only in the stored settings.
                assert_eq!(client.ask("CONFIG GET user-limits")[1], "shop max-rate=500");
                assert_eq!(client.figure("maxmemory"), 1 << 30);
            }
            let is_primary = client.ask("ROLE")[0] == "master";
            let lines = if is_primary { &mut of_primaries } else { &mut of_replicas };
            lines.extend(content(&mut client, 1));
        }
        assert_holds(of_primaries, &stored, "the primaries");
        assert_holds(of_replicas, &stored, "the replicas");
        up.signal("-TERM").unwrap();
        assert_eq!(up.ended(), Some(0));
        count += 1;
    }
    assert!(count >= 8, "a cluster was not looked at");
}

fn stored_by_0_5(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/f36c3bcf").join(name)
}

/// The node was killed while its last slot was only in nodes.conf.newest.
#[test]
fn the_newest_cluster_configuration_of_an_earlier_release_counts() {
    let folder = Folder::new("released-newest");
    copy(&stored_by_0_5("killed"), &folder.0);
    let node = larder().dir(&folder).cluster_enabled().start();
    assert!(node.ask("CLUSTER NODES").contains(" 0-100 200-201\n"));
}

/// The profile's keys and passwords were made for this test. Its node certificates expire, so the test renews them.
#[test]
fn a_profile_of_an_earlier_release_is_renewed_and_keeps_its_secrets() {
    let folder = Folder::new("released-profile");
    copy(&stored_by_0_5("profile"), &folder.0);
    let read = |name: &str| fs::read_to_string(folder.path(name)).unwrap();
    let secrets = || {
        ["passwords/default", "nodes/127.0.0.2/secrets.conf", "nodes/127.0.0.2/ca.crt"].map(read)
    };
    let (before, conf) = (secrets(), folder.path("nodes/127.0.0.2/larder.conf"));
    for args in [
        ["init", folder.0.to_str().unwrap(), "--renew"],
        ["check", conf.to_str().unwrap(), "--elsewhere"],
    ] {
        let output = Command::new(PROGRAM).args(args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(secrets(), before);
    assert!(read("nodes/127.0.0.2/larder.conf").contains("cluster-seeds 127.0.0.2"));
    let users = read("nodes/127.0.0.2/users.acl");
    assert!(users.contains(" -migrate ") && users.contains("|notify-keyspace-events"), "{users}");
}
