//! Data that is only a part of what it should be never counts as healthy, and never replaces a complete backup.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use larder_base::Rng;
use larder_testing::{Folder, Server, until};

use crate::harness::operated::Operated;
use crate::harness::{PROGRAM, larder, run};

#[test]
fn the_mark_outlasts_a_restart_and_stops_backups_until_it_is_accepted() {
    let mut it = Operated::start("a", "cluster-enabled no\nappendonly yes");
    let backup = format!("backup @0 {} --yes", it.folder.path("backup").display());
    it[0].ask("SET key 1");
    it.expect(&backup, 0, &[]);
    it[0].ask(["DATA.INCOMPLETE", "SET", "a restore"]);
    it.nodes[0].kill().unwrap();
    it.nodes[0].start_again().unwrap();
    it.expect("status @0", 1, &["incomplete", "a restore"]);
    it.expect(&backup, 1, &["would take the place"]);
    let apart = format!("backup @0 {} --yes", it.folder.path("apart").display());
    it.expect(&apart, 0, &["(incomplete data, because"]);
    it.expect("fix @0 --yes", 1, &["--accept-loss"]);
    it.expect("fix @0 --yes --accept-loss", 0, &[]);
    it.expect(&backup, 0, &[]);
}

#[test]
#[ignore = "needs several servers"]
fn a_tool_that_is_killed_at_any_moment_leaves_whole_data_or_says_so() {
    const KEYS: i64 = 10_000;
    const ROUNDS: usize = 5;
    let it = Operated::start("abc", "cluster-enabled no\nenable-debug-command yes");
    let place = it.folder.path("backup").display().to_string();
    let backup = format!("backup @1 {place} --yes");
    let restore = |node: usize| format!("restore @{node} {place} --replace --yes");
    for node in &it[..2] {
        node.ask(format!("DEBUG POPULATE {KEYS} key 200"));
    }
    it.expect(&backup, 0, &[]);
    let seed = std::env::var("LARDER_SIM_SEED").map_or(1, |it| it.parse().unwrap());
    let mut rng = Rng::new(seed);
    let import = "import @0 @1 --yes".to_owned();
    for line in [format!("cluster {}", restore(1)), import, format!("cluster {backup}")] {
        let start = || {
            it.expect(&restore(1), 0, &[]);
            if line.starts_with("import") {
                it[1].ask("FLUSHALL");
            }
            let mut command = Command::new(PROGRAM);
            command.args(it.fill_in(&line).split(' ')).env("XDG_STATE_HOME", &it.folder.0);
            let before = it[1].ask("DBSIZE").number::<i64>();
            (
                command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap(),
                before,
                Instant::now(),
            )
        };
        let (mut tool, _, begun) = start();
        assert!(tool.wait().unwrap().success(), "{line}");
        let whole_micros = u64::try_from(begun.elapsed().as_micros()).unwrap();
        for round in 0..ROUNDS {
            let (mut tool, before, _) = start();
            std::thread::sleep(Duration::from_micros(rng.below(whole_micros)));
            tool.kill().and_then(|()| tool.wait()).unwrap();
            until("its requests are done", || it[1].figure("connected_clients") == 1);
            let keys = it[1].ask("DBSIZE").number::<i64>();
            println!("seed {seed}, round {round} of {line}: {keys} keys");
            if ![before, KEYS].contains(&keys) {
                it.expect("status @1", 1, &["incomplete"]);
            }
            it.command(&backup).output().unwrap();
            it.expect(&restore(2), 0, &[]);
            assert_eq!(it[2].ask("DBSIZE"), KEYS, "the last complete backup is gone");
        }
    }
}

/// The file of the AOF whose name ends so.
fn aof_file(server: &Server, end: &str) -> PathBuf {
    let files = fs::read_dir(server.path("appendonlydir")).unwrap().map(|it| it.unwrap().path());
    files.filter(|it| it.to_str().unwrap().ends_with(end)).max().unwrap()
}

/// Stops a server, and cuts the last request off its AOF.
fn shorten(server: &mut Server) {
    server.ask("SET last 1");
    server.signal("-TERM").and_then(|()| server.wait()).unwrap();
    let path = aof_file(server, ".incr.aof");
    let bytes = fs::read(&path).unwrap();
    let start = bytes.windows(4).rposition(|it| it == b"*3\r\n").unwrap();
    fs::write(path, &bytes[..start]).unwrap();
}

#[test]
fn an_aof_with_a_missing_part_is_refused_until_that_is_accepted() {
    let folder = Folder::new("aof-gaps");
    let mut server = larder().dir(&folder).option("appendonly", "yes").start();
    server.ask("SET first 1");
    shorten(&mut server);
    let manifest = aof_file(&server, ".manifest");
    for has_manifest in [true, false] {
        assert!(server.start_again().is_err(), "{}", server.log());
        assert!(server.log().contains("--accept-loss"), "{}", server.log());
        let output = run(&["check", manifest.to_str().unwrap(), "--accept-loss"]);
        assert!(output.status.success(), "{output:?}");
        server.start_again().unwrap();
        assert_eq!(server.ask("MGET first last"), ["1", "nil"]);
        server.kill().unwrap();
        if has_manifest {
            fs::remove_file(&manifest).unwrap();
        }
    }
    fs::remove_file(aof_file(&server, ".incr.aof")).unwrap();
    let output = run(&["check", manifest.to_str().unwrap(), "--accept-loss"]);
    assert!(!output.status.success(), "{output:?}");
}

#[test]
#[ignore = "needs several servers"]
fn a_cluster_node_sets_an_incomplete_aof_aside_and_syncs() {
    let mut it = Operated::start("abc", "appendonly yes");
    it.expect("apply @0 @1 @2 --shards 1 --replicas 2 --yes", 0, &["3 keepers"]);
    let primary = it.primaries()[0];
    it[primary].ask("SET last 0");
    assert_eq!(it[primary].ask("WAIT 2 0"), 2);
    shorten(&mut it.nodes[primary]);
    it.nodes[primary].start_again().unwrap();
    until("it has the last write again", || {
        let mut client = it[primary].connect();
        client.ask_any("READONLY") == "OK" && client.ask_any("GET last") == "1"
    });
    it.expect_soon("status @0", 0, &["has not loaded this data"]);
}

#[test]
#[ignore = "needs several servers"]
fn nodes_whose_files_are_all_incomplete_do_not_start_empty() {
    let mut it = Operated::start("abc", "appendonly yes");
    it.expect("apply @0 @1 @2 --shards 1 --replicas 2 --yes", 0, &["3 keepers"]);
    let primary = it.primaries()[0];
    it[primary].ask("SET key 1");
    assert_eq!(it[primary].ask("WAIT 2 0"), 2);
    it.expect("shutdown @0 --yes", 0, &[]);
    for node in &mut it.nodes {
        node.wait().unwrap();
        let file = fs::File::options().write(true).open(aof_file(node, ".incr.aof")).unwrap();
        file.set_len(file.metadata().unwrap().len() - 1).unwrap();
        node.launch_again().unwrap();
    }
    for node in &mut it.nodes {
        assert_eq!(node.ended(), Some(1));
    }
}
