//! Definitions reach snapshots, the AOF and replicas, which then answer like their primary.

use std::path::Path;

use larder_testing::{Client, Folder, Peer, Reply, Server, Setup, until};

use super::{CREATE, DEBUG, fill, nearest, ok, total};
use crate::harness::{in_log, larder};

/// The names of the indexes, and what they answer by their names and aliases.
fn answers(client: &mut Client) -> Vec<Vec<String>> {
    let questions = [
        "FT._LIST",
        "FT.SEARCH alias @other:{x} SORTBY n DESC",
        "FT.SEARCH j '@a:[2 2]'",
        "DBSIZE",
    ];
    questions.map(|line| client.ask_any(line).texts()).to_vec()
}

fn define(client: &mut Client) {
    ok(client, "FT.CREATE gone PREFIX 1 gone: SCHEMA g TAG");
    client.ask("HSET gone:1 g a");
    ok(client, "FT.ALIASADD alias gone");
    ok(client, "FT.ALIASUPDATE alias i");
    ok(client, "FT.ALTER alias SCHEMA ADD other TAG");
    ok(client, "FT.DROPINDEX gone DD");
    for line in
        ["MULTI", "JSON.SET j:1 $ '{\"a\":[1,2]}'", "FT.CREATE j ON JSON SCHEMA $.a AS a NUMERIC"]
    {
        client.ask(line);
    }
    assert_eq!(client.ask("EXEC"), ["OK", "OK"]);
    let all = answers(client);
    assert_eq!((all[0].join(" "), &*all[1][0], &*all[2][0]), ("i j".to_owned(), "200", "1"));
}

#[test]
fn definitions_survive_a_restart() {
    for (options, save) in [
        ("--appendonly no", "SAVE"),
        ("--appendonly yes --appendfsync always", "PING"),
        ("--appendonly yes", "BGREWRITEAOF"),
        ("--appendonly yes --aof-use-rdb-preamble no", "BGREWRITEAOF"),
    ] {
        let folder = Folder::new("search-restart");
        let options: Vec<&str> = options.split(' ').collect();
        let mut server = larder().dir(&folder).args(&options).start();
        let client = &mut server.connect();
        fill(client, 0..200, 0);
        ok(client, CREATE);
        define(client);
        let before = answers(client);
        client.ask(save);
        until("the rewrite ends", || {
            client.figure("aof_rewrite_in_progress") + client.figure("aof_rewrite_scheduled") == 0
        });
        server.kill().unwrap();
        let server = larder().dir(&folder).args(&options).start();
        assert_eq!(answers(&mut server.connect()), before, "{options:?}");
    }
}

#[test]
#[ignore = "needs several servers"]
fn replicas_answer_like_their_primary() {
    let folders = ["search-primary", "search-replica", "search-swapping"].map(Folder::new);
    let primary = larder()
        .dir(&folders[0])
        .args(&[&DEBUG[..], &["--repl-diskless-sync-delay", "0"]].concat())
        .start();
    let client = &mut primary.connect();
    ok(client, "DEBUG SET-ACTIVE-EXPIRE 0");
    fill(client, 0..200, 0);
    ok(client, CREATE);
    let replicas = [(1, "disabled"), (2, "swapdb")]
        .map(|(at, load)| larder().dir(&folders[at]).args(&["--repl-diskless-load", load]).start());
    let mut readers = replicas.each_ref().map(Server::connect);
    for reader in &mut readers {
        ok(reader, "FT.CREATE i SCHEMA own TEXT");
        ok(reader, &format!("REPLICAOF 127.0.0.1 {}", primary.port));
    }
    for reader in &mut readers {
        until("the replica has the keys", || total(reader) == "200");
    }
    define(client);
    assert_eq!(client.ask("PEXPIRE d:0 1"), 1);
    until("the key is due", || total(client) == "199");
    assert_eq!(client.ask("WAIT 2 0"), 2);
    for reader in &mut readers {
        assert_eq!(answers(reader), answers(client));
        assert!(!nearest(reader, 3).contains(&"d:0".to_owned()));
        assert!(reader.ask_error("FT.DROPINDEX i").starts_with("READONLY"));
    }
    let [promoted, reader] = &mut readers;
    ok(promoted, "REPLICAOF NO ONE");
    fill(promoted, 0..1, 0);
    assert_eq!((total(promoted), nearest(promoted, 1)), ("200".to_owned(), vec!["d:0".to_owned()]));
    ok(client, "FLUSHALL");
    until("the indexes are gone", || reader.ask_any("FT._LIST") == Reply::Array(Vec::new()));
}

#[test]
#[ignore = "needs Redis 7.0"]
fn the_log_warns_of_a_replica_that_may_lack_search() {
    let redis = Peer::Redis70.server();
    let folder = Folder::new("search-warning");
    let primary = larder().dir(&folder).start();
    let _replica = Setup::new(redis).start_replica_of(&primary);
    ok(&mut primary.connect(), CREATE);
    until("the warning", || in_log(&folder, "may be sent search indexes"));
}

/// Both files have an index with an alias and an added field. The AOF also creates and drops another.
#[test]
fn the_definitions_in_files_of_release_0_2_are_loaded() {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/indexes");
    for (file, appendonly) in [("dump.rdb", "no"), ("appendonly.aof", "yes")] {
        let folder = Folder::new("search-stored");
        std::fs::copy(stored.join(file), folder.0.join(file)).unwrap();
        let server = larder().dir(&folder).args(&["--appendonly", appendonly]).start();
        let client = &mut server.connect();
        until("it has loaded", || client.ask_any("DBSIZE") == 2);
        assert_eq!(client.ask("FT._LIST"), "i", "{file}");
        assert_eq!(client.ask("FT.SEARCH alias @other:{y} NOCONTENT"), ["1", "d:2"], "{file}");
        assert_eq!(nearest(client, 1), ["d:1"], "{file}");
    }
}
