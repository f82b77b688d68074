//! Plays the scripts of the folder `replies` and compares each reply with the one that Redis 7.4 gave.
//!
//! A file holds scripts, each followed by `=> ` and its reply with line ends and bytes beyond ASCII escaped, divided by lines of `;;`.
//! An ignored test asks Redis 7.4 again, so that no record can be wrong; with `LARDER_RECORD` set, its replies are written down.

use std::fmt::Write as _;
use std::path::PathBuf;

use larder_protocol::Version;
use larder_testing::{Peer, Setup};

use crate::testing::{MapHost, eval};
use crate::{Budget, Interpreter};

/// A script and its recorded reply.
struct Case {
    script: String,
    reply: String,
}

fn files() -> Vec<PathBuf> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("replies");
    let entries = std::fs::read_dir(folder).expect("the folder is there");
    let mut files: Vec<_> = entries.map(|entry| entry.expect("readable").path()).collect();
    files.sort();
    files
}

fn read(file: &PathBuf) -> Vec<Case> {
    let text = std::fs::read_to_string(file).expect("readable");
    let cases =
        text.split("\n;;\n").map(|case| case.trim_matches('\n')).filter(|case| !case.is_empty());
    let split = |case: &str| match case.rsplit_once("\n=> ") {
        Some((script, reply)) => Case { script: script.to_owned(), reply: reply.to_owned() },
        None => Case { script: case.to_owned(), reply: String::new() },
    };
    cases.map(split).collect()
}

fn escaped(reply: &[u8]) -> String {
    let mut text = String::new();
    for &byte in reply {
        match byte {
            b'\r' => text.push_str("\\r"),
            b'\n' => text.push_str("\\n"),
            b' '..=b'~' => text.push(char::from(byte)),
            _ => write!(text, "\\x{byte:02x}").expect("memory does not fail"),
        }
    }
    text
}

#[test]
fn replies_are_those_of_redis() {
    let mut wrong = String::new();
    let mut played = 0;
    for file in files() {
        let mut interpreter = Interpreter::new("7.4.7", 1);
        let mut host = MapHost::default();
        for case in read(&file) {
            let source = case.script.as_bytes();
            let reply =
                eval(&mut interpreter, &mut host, source, Budget::default(), Version::Resp2);
            let reply = escaped(&reply);
            played += 1;
            if reply != case.reply {
                writeln!(wrong, "{}\n  redis  {}\n  larder {reply}", case.script, case.reply)
                    .expect("memory does not fail");
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
    assert!(played > 200, "only {played} scripts");
}

#[test]
#[ignore = "needs Redis 7.4"]
fn records_are_what_redis_replies() {
    let server = Setup::peer(Peer::Redis74).start();
    let mut redis = server.connect();
    let records = std::env::var_os("LARDER_RECORD").is_some();
    for file in files() {
        redis.ask("FLUSHALL");
        let mut text = String::new();
        for case in read(&file) {
            redis.send(["EVAL", &case.script, "0"]);
            let mut frame = Vec::new();
            redis.try_read_frame(&mut frame).expect("Redis answers");
            let reply = escaped(&frame);
            if !records {
                assert_eq!(case.reply, reply, "{}", case.script);
            }
            write!(text, "{}\n=> {reply}\n;;\n", case.script).expect("memory does not fail");
        }
        if records {
            std::fs::write(&file, text).expect("writable");
        }
    }
}
