//! The program as it runs in the image's tag `compat`. tests/containers runs the image itself.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use larder_testing::Folder;

use crate::harness::PROGRAM;

/// What the server says on its standard error. Its port is taken, so it ends by itself.
fn complaints(folder: &Folder, args: &[&str]) -> String {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let mut command = Command::new(PROGRAM);
    command.arg("server").args(args).args(["--bind", "127.0.0.1", "--port", &port, "--dir"]);
    let output = command.arg(&folder.0).env("LARDER_COMPAT_IMAGE", "yes").output().unwrap();
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_volume_with_only_an_aof_needs_a_choice() {
    let folder = Folder::new("compat-unread");
    let is_refused = |args: &[&str]| complaints(&folder, args).contains("would start empty");
    fs::create_dir(folder.path("appendonlydir")).unwrap();
    assert!(!is_refused(&[]));
    folder.file("appendonlydir/appendonly.aof.manifest", "");
    assert!(is_refused(&[]));
    assert!(!is_refused(&["--appendonly", "no"]));
    assert!(!is_refused(&["--appendonly", "yes"]));
    assert!(!is_refused(&["--replicaof", "127.0.0.1", "1"]));
    folder.file("dump.rdb", "");
    assert!(!is_refused(&[]));
}
