//! Replies that contain times, addresses or IDs, so that the conformance scripts cannot compare them with those of Redis 7.4.

use larder_testing::until;

use crate::harness::larder;

#[test]
fn monitor_shows_scripts_that_fail_before_they_run() {
    let server = larder().start();
    let (mut monitor, mut client) = (server.connect(), server.connect());
    assert_eq!(monitor.ask("MONITOR"), "OK");
    let lines = [
        "EVALSHA unknown 0",
        "FCALL unknown 0",
        "EVAL not-lua 0",
        "EVAL return -1",
        r##"EVAL_RO "#!lua\nreturn 1" 0"##,
        "MULTI",
        "EVALSHA_RO unknown 0",
        "EXEC",
        "EVAL return 0",
        "PING",
    ];
    for line in lines {
        client.ask(line);
    }
    for line in lines {
        let shown = monitor.read().texts();
        assert_eq!(shown[0].split('"').nth(1), line.split(' ').next(), "{shown:?}");
    }
}

#[test]
fn the_acl_log_numbers_and_dates_its_entries() {
    let server = larder().start();
    for user in ["first", "second", "first"] {
        server.ask(format!("AUTH {user} wrong"));
    }
    let log = server.ask("ACL LOG").texts();
    let values = |name: &str| -> Vec<i64> {
        let pairs = log.chunks(2).filter(|pair| pair[0] == name);
        pairs.map(|pair| pair[1].parse().unwrap()).collect()
    };
    assert_eq!((values("count"), values("entry-id")), (vec![2, 1], vec![0, 1]));
    let (created, updated) = (values("timestamp-created"), values("timestamp-last-updated"));
    assert!([created[0], created[1], updated[1], updated[0]].is_sorted(), "{log:?}");
}

#[test]
fn an_option_hides_the_fields_that_only_valkey_has() {
    let server =
        larder().args(&["--cluster-enabled", "yes", "--availability-zone", "west"]).start();
    server.ask("AUTH nobody wrong");
    until("the node has a slot", || server.ask_any("CLUSTER ADDSLOTS 1") == "OK");
    let cases = [
        ("CLIENT INFO", "capa="),
        ("CLIENT INFO", "tot-cmds="),
        ("CLIENT LIST", "tot-net-in="),
        ("ACL LOG", "tot-net-out="),
        ("CLUSTER SHARDS", "availability-zone"),
        ("CLUSTER SLOTS", "availability-zone"),
    ];
    for (value, is_shown) in [("no", true), ("yes", false)] {
        assert_eq!(server.ask(format!("CONFIG SET extended-redis-compatibility {value}")), "OK");
        for (command, field) in cases {
            assert_eq!(server.ask(command).contains(field), is_shown, "{command}: {field}");
        }
    }
    assert!(server.ask("CLIENT INFO").text().ends_with(" resp=2 lib-name= lib-ver=\n"));
}
