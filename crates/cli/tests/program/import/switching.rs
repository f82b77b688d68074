//! What an import does once clients may use the target, and which source it trusts.

use std::time::Duration;

use larder_testing::{Folder, Relay, Server, signal, until};

use super::{Tool, server, write};
use crate::harness::larder;

pub const SAFE: &str = "Safe to switch";
pub const WATCHING: &str = "only watches the source";

impl Tool {
    pub fn says(&mut self, words: &str) {
        self.until(words, |output| output.contains(words));
    }

    pub fn interrupted(self, code: i32, phrases: &[&str]) -> String {
        signal(self.child.id(), "-INT").unwrap();
        self.ends(code, phrases)
    }
}

/// Runs the cases at the same time, because each mostly waits.
pub fn each<T: Send>(cases: impl IntoIterator<Item = T>, play: impl Fn(T) + Sync) {
    let play = &play;
    std::thread::scope(|scope| {
        cases.into_iter().for_each(|case| drop(scope.spawn(move || play(case))))
    });
}

pub fn folder_of(source: &Server) -> Folder {
    Folder::new(&format!("import-{}", source.port))
}

#[test]
fn a_guard_refuses_its_members_after_any_kind_of_write_to_its_keys() {
    let target = server(&[]);
    let lines = [
        "SET app:1 new",
        "DEL app:absent",
        "MULTI; INCR app:2; EXEC",
        "EVAL \"redis.call('set','app:1',1)\" 0",
        "SELECT 1; MOVE app:3 0",
        "FLUSHDB",
        "SWAPDB 0 1",
    ];
    for (number, lines) in lines.into_iter().enumerate() {
        let (mut member, mut owner, join) =
            (target.connect(), target.connect(), format!("CLIENT IMPORT-GUARD JOIN {number}"));
        assert_eq!(member.ask(&join), "idle");
        assert_eq!(
            owner.ask(format!("CLIENT IMPORT-GUARD ARM {number} DB 0 MATCH app:* EXCLUDE *x")),
            "armed"
        );
        member.ask("SET app:brief 1 PX 1");
        until("the key expires", || target.ask("GET app:brief").is_nil());
        write(&target, "COPY app:1 other; SET app:x 1; SELECT 1; FLUSHDB; SET app:3 1");
        member.ask("SET app:1 old");
        write(&target, lines);
        assert!(member.ask_error("UNLINK app:1").starts_with("GUARDED"), "{lines}");
        assert_eq!(owner.ask(&join), "tripped");
        target.ask("SET app:1 newer");
    }
    until("a guard ends with its members", || target.ask("CLIENT IMPORT-GUARD JOIN 0") == "idle");
}

#[test]
fn a_guard_needs_the_rights_of_tracking_and_watch_and_has_limits() {
    let target = server(&[]);
    for rules in ["~* +@all -watch", "~* +@all -client|tracking", "~app:* +@all"] {
        let mut client = target.connect();
        client.pipeline([format!("ACL SETUSER u reset on nopass {rules}").as_str(), "AUTH u any"]);
        assert!(client.ask_error("CLIENT IMPORT-GUARD ARM g").starts_with("NOPERM"), "{rules}");
    }
    let mut client = target.connect();
    client.pipeline(["AUTH u any", "CLIENT IMPORT-GUARD ARM g MATCH app:*"]);
    for wrong in [
        "JOIN other",
        "ARM g DB 99",
        "ARM g MATCH",
        "JOIN g DB 0",
        &format!("ARM g MATCH {}", "a".repeat(257)),
    ] {
        assert!(
            client.ask_error(format!("CLIENT IMPORT-GUARD {wrong}")).starts_with("ERR"),
            "{wrong}"
        );
    }
    let mut others: Vec<_> = (0..16).map(|_| target.connect()).collect();
    let replies = others
        .iter_mut()
        .zip(0..)
        .map(|(it, name)| it.ask_any(format!("CLIENT IMPORT-GUARD JOIN {name}")));
    assert_eq!(replies.filter(|reply| *reply == "idle").count(), 15);
    drop(client);
    until("a guard without members gives way", || {
        target.ask_any("CLIENT IMPORT-GUARD JOIN new") == "idle"
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_late_write_is_followed_until_a_client_writes_and_is_reported_afterwards() {
    let cases = [
        ("replica", "", "DEL app:n"),
        ("replica", "-client|import-guard", "INCR app:n"),
        ("scan", "", "XREADGROUP GROUP readers ann STREAMS app:log >"),
        ("scan", "-client|import-guard", "INCR app:n"),
        ("scan", "", "FLUSHALL"),
    ];
    each(cases, |(method, denied, late)| {
        let (source, target) = (server(&[]), server(&[]));
        write(&source, "SET app:n 1; XADD app:log 1 f v; XGROUP CREATE app:log readers 0");
        target.ask(format!("ACL SETUSER default {denied}"));
        let folder = folder_of(&source);
        let line = format!(
            "import {} {} --follow --allow-flush --match app:* --method {method}",
            source.port, target.port
        );
        let mut tool = Tool::start(&folder, &line);
        tool.until(SAFE, |output| source.ask("INCR theirs") != 0 && output.contains(SAFE));
        target.ask("SET unselected 1");
        source.ask("INCR app:n");
        tool.until("the second safe moment", |output| output.matches(SAFE).count() == 2);
        assert_eq!(target.ask("INCR app:n"), 3);
        source.ask(late);
        match late {
            "FLUSHALL" => tool.ends(1, &["left as they are"]),
            _ => tool.interrupted(1, &["written to after the switch", "key 'app:"]),
        };
        assert_eq!(target.ask("INCR app:n"), 4);
        assert_eq!(target.ask("XPENDING app:log readers")[0], 0);
        Tool::start(&folder, &line).ends(1, &["The target holds other data"]);
    });
}

#[test]
#[ignore = "needs several servers"]
fn writes_to_another_database_neither_delay_nor_spoil_a_switch() {
    each(["replica", "scan", "events"], |method| {
        let (source, target) = (server(&["--notify-keyspace-events", "KEA"]), server(&[]));
        write(&source, "SET same 1; SELECT 2; SET same 1; SET mine 1");
        let folder = folder_of(&source);
        let line = format!(
            "import redis://{}/2 redis://{}/0 --follow --method {method}",
            source.address(),
            target.address()
        );
        let mut tool = Tool::start(&folder, &line);
        tool.until(SAFE, |output| source.ask("INCR same") != 0 && output.contains(SAFE));
        write(&source, "SELECT 2; INCR mine");
        tool.until("the second safe moment", |output| output.matches(SAFE).count() == 2);
        assert_eq!(target.ask("INCR mine"), 3);
        tool.until(WATCHING, |output| source.ask("INCR theirs") != 0 && output.contains(WATCHING));
        tool.interrupted(0, &["Omits:  database 0"]);
    });
}

#[test]
#[ignore = "needs several servers"]
fn events_that_are_switched_off_are_not_taken_for_quiet() {
    let (source, target) = (server(&["--notify-keyspace-events", "K$"]), server(&[]));
    source.ask("ACL SETUSER default -config");
    let folder = folder_of(&source);
    let mut tool = Tool::start(
        &folder,
        &format!("import {} {} --follow --method events", source.port, target.port),
    );
    tool.until("the copy", |output| {
        source.ask("INCR reported") != 0 && output.contains("The copy is complete")
    });
    source.ask("RPUSH unreported 1");
    tool.ends(1, &["without a report", "'unreported'", "KEA"]);
}

#[test]
#[ignore = "needs several servers"]
fn an_interrupted_large_key_leaves_the_old_value_and_no_staging_key() {
    let (source, target) = (server(&[]), server(&[]));
    source.ask("EVAL \"for i=1,30000 do redis.call('rpush','big',string.rep('x',100)) end\" 0");
    target.ask("SET big old");
    let folder = folder_of(&source);
    let mut tool =
        Tool::start(&folder, &format!("import {} {} --merge --rate 4", source.port, target.port));
    tool.until("the first pieces", |_| target.ask("DBSIZE") == 2);
    tool.interrupted(1, &[]);
    assert_eq!(target.ask("KEYS *"), ["big"]);
    assert_eq!(target.ask("GET big"), "old");
}

#[test]
#[ignore = "needs several servers"]
fn a_merge_keeps_keys_whose_names_change_in_another_database() {
    let (source, target) = (server(&[]), server(&[]));
    write(&source, "SELECT 1; DEBUG POPULATE 100");
    target.ask("SET session own");
    let folder = folder_of(&source);
    let tool = Tool::start(
        &folder,
        &format!(
            "import redis://{}/1 redis://{}/0 --merge --rate 100 --allow-stale",
            source.address(),
            target.address()
        ),
    );
    until("the copy", || source.ask("INCR session") != 0 && tool.output().contains("Done"));
    assert_eq!(target.ask("GET session"), "own");
    assert_eq!(target.ask("DBSIZE"), 101);
}

#[test]
#[ignore = "needs several servers"]
fn a_named_replica_is_read_in_place_of_its_primary() {
    each([(false, "replica"), (true, "replica"), (true, "scan")], |(is_cluster, method)| {
        let mut nodes =
            if is_cluster { larder().cluster(1, 1).start().nodes } else { vec![server(&[])] };
        if !is_cluster {
            nodes.push(larder().start_replica_of(&nodes[0]));
        }
        let (primary, target, folder) = (&nodes[0], server(&[]), folder_of(&nodes[0]));
        write(primary, "SET a 1; ACL SETUSER default -scan -dump -mget -psync");
        let mut tool = Tool::start(
            &folder,
            &format!("import {} {} --follow --method {method}", nodes[1].address(), target.port),
        );
        tool.says(SAFE);
        write(primary, "INCR a; INCR b");
        tool.until("the second safe moment", |output| output.matches(SAFE).count() == 2);
        tool.interrupted(0, &[]);
        assert_eq!(target.ask("MGET a b"), ["2", "1"]);
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_quiet_source_that_was_replaced_or_cut_off_is_not_safe() {
    each([true, false], |is_replaced| {
        let (source, target) = (server(&[]), server(&[]));
        let replica = is_replaced.then(|| larder().start_replica_of(&source));
        let (relay, folder) = (Relay::to(source.port, Duration::ZERO).unwrap(), folder_of(&source));
        let mut tool =
            Tool::start(&folder, &format!("import {} {} --follow", relay.port, target.port));
        tool.says(SAFE);
        match &replica {
            Some(replica) => write(replica, "REPLICAOF NO ONE; SET late 1"),
            None => relay.set_cut(true),
        }
        assert_eq!(tool.interrupted(1, &[]).contains("may have been replaced"), is_replaced);
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_second_run_keeps_the_writes_of_clients_that_switched_without_a_safe_moment() {
    let (source, target) = (server(&[]), server(&[]));
    let (folder, sides) = (folder_of(&source), format!("{} {}", source.port, target.port));
    let mut tool = Tool::start(&folder, &format!("import {sides} --follow"));
    tool.until("the copy", |output| source.ask("INCR n") != 0 && output.contains("In sync"));
    signal(tool.child.id(), "-INT").unwrap();
    until("the end", || source.ask("INCR n") != 0 && tool.child.try_wait().unwrap().is_some());
    assert!(!tool.output().contains("Run the same command again"), "{}", tool.output());
    target.ask("MSET n own session own");
    Tool::start(&folder, &format!("import {sides}")).ends(1, &["The target holds other data"]);
    assert_eq!(target.ask("MGET n session"), ["own", "own"]);
}

#[test]
#[ignore = "needs several servers"]
fn an_unguarded_target_whose_queue_was_emptied_during_the_copy_is_not_safe() {
    let (source, target) = (server(&[]), server(&[]));
    source.ask("RPUSH jobs 1");
    target.ask("ACL SETUSER default -client|import-guard");
    let mut worker = target.connect();
    worker.send("BLPOP jobs 0");
    until("the worker waits", || target.ask("CLIENT LIST").contains("cmd=blpop"));
    let folder = folder_of(&source);
    let output = Tool::start(&folder, &format!("import {} {} --follow", source.port, target.port))
        .ends(1, &["fewer keys", "'jobs': only in A"]);
    assert!(!output.contains(SAFE), "{output}");
}

#[test]
#[ignore = "needs several servers"]
fn a_late_deletion_is_not_blamed_on_an_evicted_key() {
    let (source, target) = (server(&["--maxmemory-policy", "volatile-lru"]), server(&[]));
    write(&source, "SET app:evicted 1 EX 100000; SET app:deleted 1");
    let folder = folder_of(&source);
    let line = format!("import {} {} --follow --match app:*", source.port, target.port);
    let mut tool = Tool::start(&folder, &line);
    tool.says(SAFE);
    target.ask("SET app:own 1");
    tool.says(WATCHING);
    source.ask("CONFIG SET maxmemory 1");
    until("the eviction", || source.ask_any("EXISTS app:evicted") == 0);
    write(&source, "DEL app:deleted; CONFIG SET maxmemory 0");
    let output = tool.interrupted(1, &["written to after the switch"]);
    assert!(!output.contains("that: key 'app:evicted'"), "{output}");
}

#[test]
#[ignore = "needs several servers"]
fn compare_warns_of_a_pattern_that_selects_nothing() {
    let (source, target) = (server(&[]), server(&[]));
    source.ask("SET app:1 1");
    let folder = folder_of(&source);
    Tool::start(&folder, &format!("compare {} {} --match app", source.port, target.port))
        .ends(0, &["No key of A is selected"]);
}

/// Starts an import that cannot finish its copy, and waits for its first keys.
fn slow_import(folder: &Folder, source: &Server, target: &Server, options: &str) -> Tool {
    source.ask("DEBUG POPULATE 500");
    let line = format!("import {} {} --rate 2 {options}", source.port, target.port);
    let mut tool = Tool::start(folder, line.trim_end());
    tool.until("the first key", |_| target.ask("DBSIZE") != 0);
    tool
}

#[test]
#[ignore = "needs several servers"]
fn a_write_to_the_target_during_the_copy_stops_the_import_and_is_kept() {
    each(["--follow", ""], |options| {
        let (source, target) = (server(&[]), server(&[]));
        let folder = folder_of(&source);
        let tool = slow_import(&folder, &source, &target, options);
        target.ask("SET hot own");
        source.ask("SET hot later");
        tool.ends(1, &["before a switch was safe", "--replace"]);
        Tool::start(&folder, &format!("import {} {}", source.port, target.port))
            .ends(1, &["--replace"]);
        assert_eq!(target.ask("GET hot"), "own");
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_killed_import_is_repeated_only_if_no_client_has_written_since() {
    each([("GET hot", 0, "later"), ("SET hot own", 1, "own")], |(request, code, value)| {
        let (source, target) = (server(&[]), server(&[]));
        let folder = folder_of(&source);
        drop(slow_import(&folder, &source, &target, "--follow"));
        until("its connections are closed", || target.figure("connected_clients") == 1);
        target.ask(request);
        source.ask("SET hot later");
        Tool::start(&folder, &format!("import {} {}", source.port, target.port))
            .ends(code, &["an earlier run was interrupted"]);
        assert_eq!(target.ask("GET hot"), value);
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_complete_copy_without_a_guard_is_not_repeated_after_a_kill() {
    let (source, target) = (server(&[]), server(&[]));
    target.ask("ACL SETUSER default -client|import-guard");
    let (folder, line) =
        (folder_of(&source), format!("import {} {} --follow", source.port, target.port));
    Tool::start(&folder, &line).until("the copy", |output| {
        source.ask("INCR n") != 0 && output.contains("The copy is complete")
    });
    target.ask("SET session own");
    Tool::start(&folder, &line).ends(1, &["The target holds other data"]);
    assert_eq!(target.ask("GET session"), "own");
}

#[test]
#[ignore = "needs several servers"]
fn expiries_of_other_keys_do_not_hide_a_late_deletion() {
    let cases = [
        ("replica", "DEL app:session", 1),
        ("scan", "DEL app:session", 1),
        ("replica", "HDEL app:cart f", 1),
        ("replica", "DEL app:ended", 0),
    ];
    each(cases, |(method, late, code)| {
        let (source, target) = (server(&[]), server(&[]));
        write(
            &source,
            "DEBUG SET-ACTIVE-EXPIRE 0; SET app:session 1 EX 100000; SET app:ended 1; HSET app:cart f 1 g 1; \
             SET other 1 PX 1; HSET others f 1 g 1; HPEXPIRE others 1 FIELDS 1 f",
        );
        let folder = folder_of(&source);
        let line = format!(
            "import {} {} --follow --match app:* --method {method}",
            source.port, target.port
        );
        let mut tool = Tool::start(&folder, &line);
        tool.says(SAFE);
        target.ask("DEL app:ended");
        tool.says(WATCHING);
        // Writing to these keys makes the source count their expiries together with the deletion.
        write(&source, &format!("MULTI; INCR other; HINCRBY others f 1; {late}; EXEC"));
        let phrase = if code == 0 { "Done." } else { late.split(' ').nth(1).unwrap() };
        tool.interrupted(code, &[phrase]);
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_write_at_the_moment_of_the_switch_is_not_taken_for_an_expiry() {
    let (source, target) = (server(&[]), server(&[]));
    source.ask("SET app:n 1");
    let folder = folder_of(&source);
    let line = format!("import {} {} --follow --method scan", source.port, target.port);
    let mut tool = Tool::start(&folder, &line);
    tool.says(SAFE);
    target.ask("SET app:own 1");
    // The import gets one name for the expiry and both writes.
    write(&source, "SET app:late 1 PX 1; DEBUG SLEEP 0.003; INCR app:late");
    tool.interrupted(1, &["written to after the switch"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_burst_stops_the_import_before_the_target_evicts() {
    each(["replica", "scan"], |method| {
        let (source, target) = (server(&[]), server(&["--maxmemory-policy", "allkeys-lru"]));
        target.ask("DEBUG POPULATE 100 own");
        target.ask(format!("CONFIG SET maxmemory {}", target.figure("used_memory") + (3 << 20)));
        let folder = folder_of(&source);
        let line = format!(
            "import {} {} --follow --match app:* --method {method}",
            source.port, target.port
        );
        let mut tool = Tool::start(&folder, &line);
        tool.says("The copy is complete");
        let value = "x".repeat(40_000);
        for number in 0..100 {
            source.ask(["SET", format!("app:{number}").as_str(), value.as_str()]);
        }
        tool.ends(1, &["would evict keys", "--allow-eviction"]);
        assert_eq!(target.figure("evicted_keys"), 0);
    });
}
