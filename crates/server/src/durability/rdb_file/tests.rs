//! Snapshots that several threads write and load.

use super::loading::Load;
use super::*;
use crate::change_tests::contents;
use crate::durability::apply::tests::{play, server};
use crate::server::Server;

/// A server with small keys in two databases, long strings, and collections that span several pieces.
fn filled() -> Server {
    let (server, mut lines) = (server(), Vec::new());
    for db in [3, 0] {
        lines.push(format!("SELECT {db}"));
        lines.extend((0..3000).map(|it| format!("SET key:{it} {it:0200} PXAT 4000000000000")));
        lines.extend((0..3).map(|it| format!("SETRANGE long:{it} 3000000 {it}")));
        for set in 0..3 {
            let members: Vec<_> = (0..1500).map(|it| format!("{it:0500}")).collect();
            lines.push(format!("SADD set:{set} {}", members.join(" ")));
        }
        lines.push("XADD stream 1-1 field value".to_owned());
    }
    let (results, _) = play(&server, &lines.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(results.iter().all(Result::is_ok));
    server
}

fn write_on_threads(
    server: &Server,
    cores: usize,
    progress: impl FnMut(usize, usize) -> io::Result<()>,
) -> Result<Vec<u8>, SaveError> {
    let mut snapshot =
        server.node.exclusively(|_| server.node.engine.keyspace.begin_snapshot()).unwrap();
    let (scope, mut file) = (Scope::All { threads: 4, cores: &|| cores }, Vec::new());
    let options = Options { compress: false, ..Options::default() };
    let written = write_keys(server, &mut snapshot, scope, options, &[], &mut file, progress);
    finish(&server.node.engine, snapshot);
    written.map(|()| file)
}

fn load_on_threads(file: &[u8], threads: usize) -> Result<Server, String> {
    let server = server();
    let keyspace = &server.node.engine.keyspace;
    let loaded =
        Load { server: &server, keyspace, due: Due::Keep, changes: false, threads }.run(file)?;
    assert_eq!((loaded.keys, loaded.bytes), (contents(keyspace).len(), file.len() as u64));
    Ok(server)
}

#[test]
fn threads_write_and_load_the_data_of_the_cut_whatever_happens_meanwhile() {
    for (cores, meanwhile) in [(4, "SET key:7 new"), (2, "RENAME set:1 moved"), (4, "FLUSHDB")] {
        let server = filled();
        let (expected, mut last) = (contents(&server.node.engine.keyspace), 0);
        let file = write_on_threads(&server, cores, |seen, _| {
            assert!(seen >= std::mem::replace(&mut last, seen));
            play(&server, &[meanwhile]);
            Ok(())
        });
        assert_eq!(last, expected.len());
        for threads in [1, 4] {
            let copy = load_on_threads(file.as_ref().unwrap(), threads).unwrap();
            assert!(contents(&copy.node.engine.keyspace) == expected, "{meanwhile}");
        }
    }
}

#[test]
fn threads_load_a_large_file_whose_runs_are_all_short() {
    for (keys, threads) in [(30, 0), (3000, 4)] {
        let (source, target) = (server(), server());
        let lines: Vec<_> = (0..keys).map(|it| format!("SET key:{it} {it:0500}")).collect();
        play(&source, &lines.iter().map(String::as_str).collect::<Vec<_>>());
        let file = write_on_threads(&source, 4, |_, _| Ok(())).unwrap();
        let keyspace = &target.node.engine.keyspace;
        let load = Load { server: &target, keyspace, due: Due::Keep, changes: false, threads: 4 };
        let loaded = load.run(file.as_slice()).unwrap();
        assert_eq!((loaded.keys, loaded.threads), (keys, threads));
    }
}

#[test]
fn a_snapshot_that_is_given_up_leaves_nothing_behind() {
    let server = filled();
    for pieces in [0, 3, 9] {
        let mut calls = 0..pieces;
        let given_up = |_, _| calls.next().map(drop).ok_or(io::Error::other("given up"));
        assert!(write_on_threads(&server, 4, given_up).is_err());
        assert!(!server.node.engine.keyspace.has_snapshot());
        assert_eq!(server.node.budget.staged.load(std::sync::atomic::Ordering::Relaxed), 0);
    }
    let file = write_on_threads(&server, 4, |_, _| Ok(())).unwrap();
    let copy = load_on_threads(&file, 1).unwrap();
    assert!(contents(&copy.node.engine.keyspace) == contents(&server.node.engine.keyspace));
}

#[test]
fn a_thread_that_meets_a_value_without_a_form_fails_the_snapshot() {
    let server = filled();
    play(&server, &["HSETEX hash PXAT 4000000000000 FIELDS 1 field value"]);
    let written = write_on_threads(&server, 4, |_, _| Ok(()));
    assert!(matches!(written, Err(SaveError::Write(WriteError::FieldDeadlines(_)))));
}

#[test]
fn threads_refuse_a_damaged_file_as_one_does() {
    let file = write_on_threads(&filled(), 4, |_, _| Ok(())).unwrap();
    for at in [file.len() / 7, file.len() / 2, file.len() - 20] {
        let mut damaged = file.clone();
        damaged[at..at + 8].fill(0xc7);
        for file in [&damaged[..], &file[..at]] {
            let [one, four] = [1, 4].map(|threads| load_on_threads(file, threads).err());
            assert!(one.is_some() && one == four, "{one:?} and {four:?}");
        }
    }
}
