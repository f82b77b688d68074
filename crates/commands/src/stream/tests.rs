//! Commands on streams without a server; `tests/conformance/stream.resp` plays them beside redis-server.

use crate::testing::CommandHarness;

#[test]
fn entries_come_and_go() {
    let mut harness = CommandHarness::new();
    harness.script(&[
        ("XADD s 5-1 a b", "$3 5-1"),
        ("XADD s 5-* c d", "$3 5-2"),
        (
            "XADD s 5-1 a b",
            "-ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ),
        ("XADD s * e f", "$15 1700000000000-0"),
        ("XADD s * e f", "$15 1700000000000-1"),
        ("XADD none NOMKSTREAM * e f", "$-1"),
        ("XLEN s", ":4"),
        ("XRANGE s - (5-2", "*1 *2 $3 5-1 *2 $1 a $1 b"),
        ("XREVRANGE s 5 - COUNT 1", "*1 *2 $3 5-2 *2 $1 c $1 d"),
        ("XDEL s 5-1 5-9", ":1"),
        ("XTRIM s MAXLEN 1", ":2"),
        ("XTRIM s MAXLEN 0", ":1"),
        ("EXISTS s", ":1"),
        (
            "XADD s 1700000000000-1 a b",
            "-ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ),
        ("OBJECT ENCODING s", "$6 stream"),
    ]);
}

#[test]
fn replicas_get_resolved_ids_and_exact_bounds() {
    let mut harness = CommandHarness::new();
    let cases = [
        ("XADD s * a b", "XADD s 1700000000000-0 a b"),
        ("XADD s 1700000000000-* a b", "XADD s 1700000000000-1 a b"),
        ("XADD s MAXLEN ~ 9 * a b", "XADD s MAXLEN = 3 1700000000000-2 a b"),
        (
            "XADD s MINID ~ 5 LIMIT 3 * a b",
            "XADD s MINID = 1700000000000-0 LIMIT 3 1700000000000-3 a b",
        ),
        ("XADD s MAXLEN 2 1700000000001 a b", "XADD s MAXLEN 2 1700000000001 a b"),
        ("XTRIM s MAXLEN ~ 1", ""),
        ("XTRIM s MAXLEN 1", "XTRIM s MAXLEN 1"),
        ("XGROUP CREATE s g 0", "XGROUP CREATE s g 0"),
        (
            "XREADGROUP GROUP g c STREAMS s >",
            "XCLAIM s g c 0 1700000000001-0 TIME 1700000000000 RETRYCOUNT 1 FORCE JUSTID LASTID 1700000000001-0; \
             XGROUP SETID s g 1700000000001-0 ENTRIESREAD 5",
        ),
        ("XREADGROUP GROUP g c STREAMS s >", ""),
        ("XREADGROUP GROUP g polls STREAMS s >", "XGROUP CREATECONSUMER s g polls"),
        ("XREADGROUP GROUP g waits BLOCK 0 STREAMS s >", "XGROUP CREATECONSUMER s g waits"),
        ("XAUTOCLAIM s g claims 5000 0", "XGROUP CREATECONSUMER s g claims"),
        ("XREADGROUP GROUP g new STREAMS s 0", "XGROUP CREATECONSUMER s g new"),
        (
            "XCLAIM s g d 0 1700000000001-0",
            "XCLAIM s g d 0 1700000000001-0 TIME 1700000000000 RETRYCOUNT 2 FORCE JUSTID LASTID 1700000000001-0",
        ),
        ("XACK s g 1700000000001-0 5", "XACK s g 1700000000001-0 5"),
        ("XACK s g 1700000000001-0 5", ""),
        ("XADD s 1800000000000 a b", "XADD s 1800000000000 a b"),
        (
            "XREADGROUP GROUP g e NOACK STREAMS s >",
            "XGROUP CREATECONSUMER s g e; XGROUP SETID s g 1800000000000-0 ENTRIESREAD 6",
        ),
        ("XGROUP DELCONSUMER s g nobody", ""),
        ("XGROUP DELCONSUMER s g e", "XGROUP DELCONSUMER s g e"),
        ("XGROUP DESTROY s g", "XGROUP DESTROY s g"),
    ];
    for (command, effects) in cases {
        harness.run(command);
        assert_eq!(harness.effects, effects, "{command}");
    }
}

#[test]
fn a_blocked_reader_keeps_the_id_that_it_resolved() {
    let mut harness = CommandHarness::new();
    harness.script(&[
        ("XADD s 5 a b", "$3 5-0"),
        ("XREAD BLOCK 0 STREAMS s $", "(waits for s with XREAD BLOCK 0 STREAMS s 5-0)"),
        ("XREAD BLOCK 0 STREAMS s none 5 0", "(waits for s none)"),
        // The last entry, as since Redis 7.4.
        ("XREAD BLOCK 0 STREAMS s +", "*1 *2 $1 s *1 *2 $3 5-0 *2 $1 a $1 b"),
        ("XREAD BLOCK 0 STREAMS none +", "(waits for none)"),
        ("XREAD STREAMS s 4", "*1 *2 $1 s *1 *2 $3 5-0 *2 $1 a $1 b"),
        ("XGROUP CREATE s g $", "+OK"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "(waits for s until it goes)"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s 0", "*1 *2 $1 s *0"),
        (
            "XREADGROUP COUNT 1 GROUP STREAMS c STREAMS s >",
            "-NOGROUP No such key 's' or consumer group 'STREAMS' in XREADGROUP with GROUP option",
        ),
    ]);
    // The key changed, so the command runs again.
    harness.ready = Some(b"s".to_vec());
    harness.script(&[
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "(waits for s until it goes)"),
        (
            "XREADGROUP GROUP gone c BLOCK 0 STREAMS s >",
            "-NOGROUP No such key 's' or consumer group 'gone' in XREADGROUP with GROUP option",
        ),
        ("DEL s", ":1"),
        (
            "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
            "-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option",
        ),
        ("XREAD BLOCK 0 STREAMS s 5-0", "(waits for s)"),
    ]);
}

#[test]
fn pending_entries_are_claimed_by_another_consumer() {
    let mut harness = CommandHarness::new();
    for ms in 1..=4 {
        harness.run(&format!("XADD s {ms} a {ms}"));
    }
    harness.script(&[
        ("XGROUP CREATE s g 0", "+OK"),
        (
            "XREADGROUP GROUP g c COUNT 3 STREAMS s >",
            "*1 *2 $1 s *3 *2 $3 1-0 *2 $1 a $1 1 *2 $3 2-0 *2 $1 a $1 2 *2 $3 3-0 *2 $1 a $1 3",
        ),
        ("XPENDING s g", "*4 :3 $3 1-0 $3 3-0 *1 *2 $1 c $1 3"),
    ]);
    harness.now.0 += 50;
    harness.script(&[
        ("XCLAIM s g d 100 1 2", "*0"),
        ("XCLAIM s g d 50 1 4", "*1 *2 $3 1-0 *2 $1 a $1 1"),
        ("XDEL s 2", ":1"),
        ("XAUTOCLAIM s g d 0 - COUNT 2 JUSTID", "*3 $3 3-0 *1 $3 1-0 *1 $3 2-0"),
        ("XPENDING s g - + 9", "*2 *4 $3 1-0 $1 d :0 :2 *4 $3 3-0 $1 c :50 :1"),
        ("XPENDING s g IDLE 1 - + 9 d", "*0"),
        ("XACK s g 1 2 3", ":2"),
        (
            "XINFO CONSUMERS s g",
            "*2 *8 $4 name $1 c $7 pending :0 $4 idle :50 $8 inactive :50 \
             *8 $4 name $1 d $7 pending :0 $4 idle :0 $8 inactive :0",
        ),
    ]);
}

#[test]
fn a_consumer_that_polls_is_not_idle_but_inactive() {
    let mut harness = CommandHarness::new();
    let consumer = |idle, inactive| {
        format!("*1 *8 $4 name $1 c $7 pending :0 $4 idle :{idle} $8 inactive :{inactive}")
    };
    harness.run("XGROUP CREATE s g $ MKSTREAM");
    harness.run("XREADGROUP GROUP g c STREAMS s >");
    assert_eq!(harness.run("XINFO CONSUMERS s g"), consumer(0, -1));
    for line in ["XADD s 1 a b", "XREADGROUP GROUP g c STREAMS s >", "XACK s g 1"] {
        harness.run(line);
    }
    harness.now.0 += 700;
    assert_eq!(harness.run("XINFO CONSUMERS s g"), consumer(700, 700));
    harness.run("XREADGROUP GROUP g c BLOCK 0 STREAMS s >");
    assert_eq!(harness.run("XINFO CONSUMERS s g"), consumer(0, 700));
}

#[test]
fn entries_that_were_trimmed_unread_are_no_lag() {
    let mut harness = CommandHarness::new();
    harness.run("XGROUP CREATE s g 0 MKSTREAM");
    harness.run("XADD s 1 a b");
    harness.run("XREADGROUP GROUP g c STREAMS s >");
    for ms in 2..=50 {
        harness.run(&format!("XADD s MAXLEN 10 {ms} a b"));
    }
    assert!(harness.run("XINFO GROUPS s").ends_with("entries-read :1 $3 lag :10"));
    harness.run("XREADGROUP GROUP g c COUNT 4 STREAMS s >");
    assert!(harness.run("XINFO GROUPS s").ends_with("entries-read :44 $3 lag :6"));
    harness.run("XREADGROUP GROUP g c STREAMS s >");
    assert!(harness.run("XINFO GROUPS s").ends_with("entries-read :50 $3 lag :0"));
}

#[test]
fn deletions_with_regard_to_groups_are_replicated_as_older_commands() {
    let mut harness = CommandHarness::new();
    for ms in 1..=9 {
        harness.run(&format!("XADD s {ms} a b"));
    }
    for group in ["g", "h"] {
        harness.run(&format!("XGROUP CREATE s {group} 0"));
        harness.run(&format!("XREADGROUP GROUP {group} c COUNT 8 STREAMS s >"));
    }
    let cases = [
        ("XACKDEL s g ACKED IDS 2 1 9", "*2 :2 :-1", "XACK s g 1-0"),
        ("XACKDEL s h ACKED IDS 1 1", "*1 :1", "XACK s h 1-0; XDEL s 1-0"),
        ("XDELEX s ACKED IDS 2 2 9", "*2 :2 :2", ""),
        ("XDELEX s IDS 2 2 2", "*2 :1 :-1", "XDEL s 2-0"),
        ("XDELEX s DELREF IDS 1 2", "*1 :-1", "XACK s g 2-0; XACK s h 2-0"),
        ("XACK s g 3 5", ":2", "XACK s g 3 5"),
        ("XACK s h 3 5", ":2", "XACK s h 3 5"),
        (
            "XADD s ACKED MAXLEN 0 10 a b",
            "$4 10-0",
            "XADD s 10 a b; XTRIM s MAXLEN = 7; XDEL s 5-0",
        ),
        ("XTRIM s MAXLEN 0 ACKED", ":0", ""),
        ("XTRIM s DELREF MINID 5", ":1", "XACK s g 4-0; XACK s h 4-0; XTRIM s MAXLEN = 5"),
        ("XTRIM s KEEPREF MAXLEN 4", ":1", "XTRIM s MAXLEN 4"),
        ("XADD s KEEPREF MAXLEN ~ 2 11-* a b", "$4 11-0", "XADD s MAXLEN = 5 11-0 a b"),
        ("XADD s DELREF 12 a b", "$4 12-0", "XADD s 12 a b"),
    ];
    for (command, reply, effects) in cases {
        assert_eq!((&*harness.run(command), &*harness.effects), (reply, effects), "{command}");
    }
}
