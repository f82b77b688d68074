//! What the tests of the real program add to `larder-testing`: the program itself, its tools and its other protocols.
//! It must never talk to a server that it did not start.

pub mod cold;
pub mod memcached;
pub mod nodes;
pub mod operated;
pub mod tls;
pub mod web;

use std::process::{Command, Output, Stdio};

use larder_testing::{Folder, Server, Setup, until};

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_larder");

/// The builder of Larder's servers and clusters.
pub fn larder() -> Setup {
    Setup::new(PROGRAM)
}

/// Starts a server with exactly these arguments, for a test of the command line or of the defaults.
#[track_caller]
pub fn start_exactly(program: &str, args: &[&str], port: u16) -> Server {
    let mut server = launch_exactly(program, args, port);
    server.wait_until_serving().unwrap();
    server
}

/// The same without waiting until it serves.
#[track_caller]
pub fn launch_exactly(program: &str, args: &[&str], port: u16) -> Server {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::null());
    Server::launch(command, port).unwrap()
}

/// Whether the log of the server in the folder has these words.
pub fn in_log(folder: &Folder, words: &str) -> bool {
    larder_testing::read_log(folder.path("log")).contains(words)
}

/// Waits until the backlog holds fewer bytes. A replica that has left keeps its part until its thread has ended.
#[track_caller]
pub fn until_backlog_below(server: &Server, bytes: usize) {
    until("the backlog is trimmed", || server.figure("repl_backlog_histlen") < bytes as u64);
}

/// Runs the program, which must end by itself.
pub fn run(args: &[&str]) -> Output {
    Command::new(PROGRAM).args(args).stdin(Stdio::null()).output().unwrap()
}

pub fn refusal(args: &[&str]) -> String {
    let output = run(args);
    assert_eq!(output.status.code(), Some(1), "{args:?}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}
