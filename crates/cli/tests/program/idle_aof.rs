//! Starts in a folder whose AOF was switched off for a while.

use std::fs;

use larder_testing::{Folder, Server, Setup, until};

use crate::harness::larder;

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
    server.ask("CONFIG SET appendonly no");
    until("the AOF is closed", || server.log().contains("forced to disk and closed"));
}

#[track_caller]
fn assert_refused(folder: &Folder) {
    let mut server = setup(folder, "yes").try_launch().unwrap();
    assert_eq!(server.ended(), Some(1));
    let log = server.log();
    assert!(log.contains("dump.rdb has writes that the AOF lacks"), "{log}");
    assert!(log.contains("move appendonlydir out"), "{log}");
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
fn writes_after_config_set_count_too() {
    let folder = with_both_files("idle-aof-config");
    let server = setup(&folder, "yes").start();
    turn_off(&server);
    server.ask("SET k new");
    save_and_stop(server);
    assert_refused(&folder);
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
