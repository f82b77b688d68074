//! Tests of the item commands: what they journal, and how they meet Redis commands.

use larder_memcached::{Facts, Outcome, Status};

use crate::testing::CommandHarness;

/// Runs an internal command, whose parameters are joined by commas here.
fn run(harness: &mut CommandHarness, line: &str) -> Outcome<'static> {
    let words: Vec<String> = line.split(' ').map(|word| word.replace(',', " ")).collect();
    let reply = harness.raw(&words.iter().map(String::as_bytes).collect::<Vec<_>>()).leak();
    let start = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    Outcome::parse(&reply[start..reply.len() - 2]).unwrap()
}

#[test]
fn copies_get_only_commands_that_every_server_has() {
    let mut harness = CommandHarness::new();
    for (line, effects) in [
        ("mc.set a  1", "SET a 1"),
        ("mc.set a ,T10 1", "SET a 1 PXAT 1700000010000"),
        ("mc.set a a 2", ""),
        ("mc.incr a v,D4", "SET a 5 PXAT 1700000010000"),
        ("mc.append a ,S100 x", "APPEND a x"),
        ("mc.append a p,S100 y", "SET a y5x PXAT 1700000010000"),
        ("mc.append a ,S60 x", ""),
        ("mc.gat a v,T20", "PEXPIREAT a 1700000020000"),
        ("mc.touch a ,T0", "PERSIST a"),
        ("mc.get a v,T5,N5", ""),
        ("mc.delete a ", "DEL a"),
        ("mc.get a v,T5,N5", ""),
        ("mc.set a ,T-1 1", ""),
    ] {
        run(&mut harness, line);
        assert_eq!(harness.effects, effects, "{line}");
    }
    for line in ["mc.set a ,F5 1", "mc.set a ,E5 1", "mc.delete a i", "mc.vivify b w,N5"] {
        run(&mut harness, line);
        assert!(harness.effects.starts_with("RESTORE"), "{line}: {}", harness.effects);
    }
    run(&mut harness, "mc.delete a ");
    assert_eq!(harness.events, ["del"]);
}

#[test]
fn redis_commands_outdate_the_cas_value() {
    let mut harness = CommandHarness::new();
    for (change, flags) in [("INCR a", 7), ("APPEND a 1", 7), ("SETRANGE a 0 9", 7), ("SET a 1", 0)]
    {
        let old = run(&mut harness, "mc.set a ,F7 1").cas;
        harness.run(change);
        let read = run(&mut harness, "mc.get a c");
        assert_eq!(read.flags, flags, "{change}");
        assert_eq!(run(&mut harness, &format!("mc.set a ,C{old} 2")).status, Status::Changed);
        assert_eq!(run(&mut harness, &format!("mc.set a ,C{} 2", read.cas)).status, Status::Done);
    }
}

#[test]
fn one_reader_wins_a_stale_item_and_a_late_store_leaves_it_stale() {
    let mut harness = CommandHarness::new();
    let old = run(&mut harness, "mc.set a ,T100 1").cas;
    run(&mut harness, "mc.delete a i,T30");
    assert_eq!(run(&mut harness, "mc.get a wu").facts, Facts::STALE.with(Facts::WON, true));
    assert_eq!(run(&mut harness, &format!("mc.set a i,T500,C{old} 2")).status, Status::Done);
    let read = run(&mut harness, "mc.get a vw");
    assert_eq!(
        (read.facts, read.ttl_s, read.value),
        (Facts::STALE.with(Facts::LOST, true), 30, &b"2"[..])
    );
}

#[test]
fn a_key_of_another_type_is_a_miss_that_only_set_and_delete_change() {
    let mut harness = CommandHarness::new();
    harness.run("RPUSH list x");
    for line in [
        "mc.get list v",
        "mc.vivify list v,N5",
        "mc.touch list ,T5",
        "mc.incr list v,N5",
        "mc.set list a 1",
    ] {
        assert!(!run(&mut harness, line).status.is_success(), "{line}");
        assert_eq!(harness.effects, "", "{line}");
    }
    assert_eq!(run(&mut harness, "mc.set list  1").status, Status::Done);
}
