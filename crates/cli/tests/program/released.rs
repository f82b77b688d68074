//! Data that earlier releases stored opens whole. `released` has a folder for each release, named by its commit: the files that it
//! left (`dump.rdb` and `appendonlydir`, which hold the same), and what it answered of each key (`expected.tsv`: database,
//! type, key, deadline, and the value's parts, all escaped as Rust escapes bytes).

use std::fs;
use std::path::Path;

use crate::harness::{Client, Folder, Server, until};

/// A line for each key that a server holds, as `expected.tsv` has them.
fn content(client: &mut Client) -> Vec<String> {
    let mut lines = Vec::new();
    for db in 0..16 {
        client.ask(&format!("SELECT {db}"));
        let mut keys = client.ask("KEYS *");
        keys.sort();
        for key in keys {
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
        other => panic!("{key} is a {other}"),
    }
}

/// The test may change the files: it gets a copy of them.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name())).unwrap();
        match path.is_dir() {
            true => copy(&path, &to.join(name)),
            false => fs::write(to.join(name), fs::read(path).unwrap()).unwrap(),
        }
    }
}

#[test]
fn what_earlier_releases_stored_opens_whole() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let mut count = 0;
    for release in fs::read_dir(releases).unwrap().map(|entry| entry.unwrap().path()) {
        let expected = fs::read_to_string(release.join("expected.tsv")).unwrap();
        for (appendonly, file) in [("no", "dump.rdb"), ("yes", "appendonlydir")] {
            let folder = Folder::new(&format!("released-{appendonly}"));
            copy(&release, &folder.0);
            let server = Server::in_folder(&folder, &["--appendonly", appendonly]);
            until("it has loaded", || server.ask("DBSIZE").concat().parse::<u64>().is_ok());
            let found = content(&mut server.connect());
            let place = format!("{} of {}", file, release.display());
            assert_eq!(found.len(), expected.lines().count(), "keys in {place}");
            for (found, expected) in found.iter().zip(expected.lines()) {
                assert_eq!(found, expected, "in {place}");
            }
            count += 1;
        }
    }
    assert!(count >= 2, "no release was looked at");
}
