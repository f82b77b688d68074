//! Starts in a folder whose AOF was switched off for a while.

use std::fs;
use std::time::Duration;

use larder_testing::{Folder, Server, Setup, free_port, until};

use crate::harness::{PROGRAM, larder, run, start_exactly};

fn setup(folder: &Folder, aof: &str) -> Setup {
    larder().dir(folder).option("appendonly", aof)
}

fn save_and_stop(mut server: Server) {
    server.ask_closing("SHUTDOWN SAVE");
    assert!(server.wait().unwrap().success());
}

/// A folder in which both files have the value `old`.
fn with_both_files(name: &str) -> Folder {
    let folder = Folder::new(name);
    let server = setup(&folder, "yes").start();
    server.ask("SET k old");
    save_and_stop(server);
    folder
}

fn turn_off(server: &Server) {
    // The log also has the lines of earlier runs in this folder.
    let closings = || server.log().matches("forced to disk and closed").count();
    let earlier = closings();
    server.ask("CONFIG SET appendonly no");
    until("the AOF is closed", || closings() > earlier);
}

#[track_caller]
fn assert_refused(folder: &Folder) {
    let mut server = setup(folder, "yes").try_launch().unwrap();
    assert_eq!(server.ended(), Some(1));
    let log = server.log();
    assert!(log.contains("dump.rdb has writes that the AOF lacks"), "{log}");
    assert!(log.contains("may also lack all of the AOF's data"), "{log}");
}

#[test]
fn an_aof_is_not_loaded_over_later_writes_until_the_operator_chooses() {
    for (removed, value) in [("appendonlydir", "new"), ("dump.rdb", "old")] {
        let folder = with_both_files("idle-aof-choice");
        let server = setup(&folder, "no").start();
        server.ask("SET k new");
        save_and_stop(server);
        assert_refused(&folder);
        // A run without writes must not erase the evidence.
        save_and_stop(setup(&folder, "no").start());
        assert_refused(&folder);
        fs::rename(folder.path(removed), folder.path("aside")).unwrap();
        for _ in 0..2 {
            assert_eq!(setup(&folder, "yes").start().ask("GET k"), value);
        }
    }
}

#[test]
fn a_snapshot_that_continues_the_aof_is_loaded_in_its_place() {
    let folder = with_both_files("idle-aof-config");
    for value in ["new", "newer"] {
        let server = setup(&folder, "yes").start();
        turn_off(&server);
        server.ask(format!("SET k {value}"));
        save_and_stop(server);
        // A run without the AOF must pass the evidence on.
        save_and_stop(setup(&folder, "no").start());
        let server = setup(&folder, "yes").start();
        assert_eq!(server.ask("GET k"), value);
        assert!(server.log().contains("kept as appendonlydir.unloaded"), "{}", server.log());
        assert!(folder.path("appendonlydir.unloaded/appendonly.aof.manifest").exists());
    }
    assert!(folder.path("appendonlydir.unloaded-2/appendonly.aof.manifest").exists());
}

#[test]
fn an_ignored_aof_is_reported_and_survives_the_next_one() {
    let folder = with_both_files("idle-aof-ignored");
    fs::remove_file(folder.path("dump.rdb")).unwrap();
    let server = setup(&folder, "no").start();
    let status = run(&["cluster", "status", &server.address()]).stdout;
    assert!(
        String::from_utf8_lossy(&status)
            .contains("has not loaded this data in its folder: appendonlydir.")
    );
    server.ask("CONFIG SET appendonly yes");
    until("it is set aside", || server.field("unloaded_data") == "appendonlydir.unloaded");
    let viewer = Folder::new("idle-aof-viewer");
    fs::rename(folder.path("appendonlydir.unloaded"), viewer.path("appendonlydir")).unwrap();
    assert_eq!(setup(&viewer, "yes").start().ask("GET k"), "old");
    until("the finding ends", || server.field("unloaded_data") == "none");
}

#[test]
#[ignore = "needs strace"]
fn a_snapshot_that_is_taken_while_a_slow_disk_closes_the_aof_keeps_its_writes() {
    let folder = with_both_files("idle-aof-slow");
    let (dir, port) = (folder.0.display().to_string(), free_port());
    // `-D` leaves the program as the child, and `-P` slows only the AOF's syncs.
    let line = format!(
        "-D -f -qq -o /dev/null -P {dir}/appendonlydir/appendonly.aof.1.incr.aof -e trace=fsync,fdatasync \
         -e inject=fsync,fdatasync:delay_enter=400000 {PROGRAM} server --port {port} --dir {dir} \
         --logfile {dir}/log --appendonly yes"
    );
    let mut server = start_exactly("strace", &line.split(' ').collect::<Vec<_>>(), port);
    server.connect().pipeline(["SET k logged", "CONFIG SET appendonly no"]);
    // The value must survive at any timing. This pause puts the write into the closing's first sync.
    std::thread::sleep(Duration::from_millis(150));
    // In one batch, because the write's reply waits until the AOF is closed.
    assert_eq!(server.connect().pipeline(["SET k new", "SAVE"]), ["OK", "OK"]);
    server.ask_closing("SHUTDOWN NOSAVE");
    server.wait().unwrap();
    assert_eq!(setup(&folder, "yes").start().ask("GET k"), "new");
}

#[test]
fn a_cluster_node_loads_its_aof_and_keeps_a_snapshot_that_has_diverged() {
    let folder = Folder::new("idle-aof-cluster");
    let start = |aof| setup(&folder, aof).option("cluster-enabled", "yes").start();
    let write = |server: &Server, value: &str| {
        let request = format!("SET k {value}");
        until("the node serves", || server.ask(request.as_str()) == "OK");
    };
    let server = start("yes");
    server.ask("CLUSTER ADDSLOTSRANGE 0 16383");
    write(&server, "old");
    save_and_stop(server);
    let server = start("no");
    write(&server, "new");
    save_and_stop(server);
    let server = start("yes");
    until("the node serves its AOF", || server.ask("GET k") == "old");
    assert!(folder.path("dump.rdb.unloaded").exists());
}

#[test]
fn an_aof_that_lacks_no_write_is_loaded() {
    let folder = with_both_files("idle-aof-whole");
    fs::remove_file(folder.path("dump.rdb")).unwrap();
    let server = setup(&folder, "no").start();
    assert!(server.log().contains("appendonlydir is not loaded"), "{}", server.log());
    save_and_stop(server);

    let server = setup(&folder, "yes").start();
    assert_eq!(server.ask("SET k logged GET"), "old");
    turn_off(&server);
    save_and_stop(server);
    assert_eq!(setup(&folder, "yes").start().ask("GET k"), "logged");

    for (rewrite, value) in [("BGREWRITEAOF", "alone"), ("CONFIG SET appendonly yes", "on")] {
        let server = setup(&folder, "no").start();
        server.connect().pipeline([format!("SET k {value}").as_str(), "SAVE", rewrite]);
        until("the AOF is rewritten", || {
            server.figure("aof_rewrites") == 1 && server.figure("aof_rewrite_in_progress") == 0
        });
        save_and_stop(server);
        assert_eq!(setup(&folder, "yes").start().ask("GET k"), value);
    }
}
