//! The log is safe to read, and files are written wherever Redis writes them. It must never touch a server that it did not start.

use std::path::Path;
use std::process::Command;

use larder_testing::{Folder, free_port, until};

use crate::harness::{PROGRAM, in_log, larder, run, start_exactly};

#[test]
fn a_client_cannot_write_lines_or_terminal_codes_into_the_log() {
    let folder = Folder::new("log-escaped");
    let server = larder().dir(&folder).start();
    let text = r#""a\x1b[31m\nb\r\xc2\x9b\xe2\x80\xae caf\xc3\xa9""#;
    server.ask(format!("EVAL \"redis.log(redis.LOG_WARNING, ARGV[1])\" 0 {text}"));
    assert!(in_log(&folder, r"a\x1b[31m\nb\r\u{9b}\u{202e} café"));
}

/// The arguments of strace with which the program finds that this folder cannot be synced. `-D` leaves the program as the child.
fn without_folder_sync(folder: &str) -> Vec<&str> {
    let faults = ["-e", "trace=fsync", "-e", "inject=fsync:error=EINVAL"];
    [&["-D", "-f", "-qq", "-o", "/dev/null", "-P", folder], &faults[..], &[PROGRAM]].concat()
}

#[test]
#[ignore = "needs strace"]
fn backups_and_regions_work_where_a_folder_cannot_be_synced() {
    let folders = ["a", "b", "backup"].map(|name| Folder::new(&format!("unsynced-{name}")));
    let [home, _, backup] = folders.each_ref().map(|folder| folder.0.display().to_string());
    let traced = |folder, args: &[&str]| {
        Command::new("strace").args(without_folder_sync(folder)).args(args).output()
    };
    let trial = traced(&home, &["--version"]);
    assert!(trial.is_ok_and(|it| it.status.success()), "strace is missing or not allowed");
    let port = free_port();
    let (text, log) = (port.to_string(), format!("{home}/log"));
    let options = vec!["server", "--port", &text, "--dir", &home, "--logfile", &log];
    let a = start_exactly("strace", &[without_folder_sync(&home), options].concat(), port);
    let b = larder().dir(&folders[1]).start();
    let output =
        traced(&backup, &["cluster", "backup", &format!("127.0.0.1:{port}"), &backup, "--yes"])
            .unwrap();
    assert!(
        output.status.success() && Path::new(&backup).join("manifest.json").exists(),
        "{output:?}"
    );

    let [eu, us] =
        [("eu", &a), ("us", &b)].map(|(name, it)| format!("{name}=127.0.0.1:{}", it.port));
    let output = run(&["geo", "create", &eu, &us, "--shared", "s:", "--yes"]);
    assert!(output.status.success(), "{output:?}");
    a.ask("SET s:k v");
    until("the regions are linked", || b.ask_any("GET s:k") == "v");
    assert!(folders[0].path("regions.conf").exists() && !in_log(&folders[0], "cannot write"));
}
