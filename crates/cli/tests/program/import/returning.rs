//! What the way back needs: true exit statuses, room in a full target, a plan for other servers, and files that they can read.

use larder_testing::{Folder, Peer, Server, Setup, until};

use super::switching::{SAFE, WATCHING, each, folder_of};
use super::{Tool, server, write};
use crate::harness::larder;

fn import(folder: &Folder, source: &Server, target: &Server, options: &str) -> Tool {
    Tool::start(folder, format!("import {} {} {options}", source.port, target.port).trim_end())
}

fn leave_free(server: &Server, bytes: u64) {
    server.ask(format!("CONFIG SET maxmemory {}", server.figure("used_memory") + bytes));
}

#[test]
#[ignore = "needs several servers"]
fn replace_makes_room_in_a_full_target() {
    let cases = [
        ("allkeys-lru", "--method replica --allow-evictable"),
        ("allkeys-lfu", "--allow-eviction"),
        ("noeviction", "--method scan --exclude own"),
    ];
    each(cases, |(policy, options)| {
        let (source, target) = (server(&[]), server(&["--maxmemory-policy", policy]));
        write(&source, "DEBUG POPULATE 200 new 20000; SETRANGE large 1100000 end");
        write(
            &target,
            "DEBUG POPULATE 300 old 20000; SET own 1; SELECT 2; DEBUG POPULATE 300 old 20000",
        );
        leave_free(&target, 0);
        let folder = folder_of(&source);
        import(&folder, &source, &target, &format!("--replace --yes {options}")).ends(0, &[]);
        assert_eq!(target.ask("DEL own"), i64::from(options.contains("own")));
        assert_eq!(source.ask("DEBUG DIGEST"), target.ask("DEBUG DIGEST"));
    });
}

#[test]
#[ignore = "needs several servers"]
fn replace_deletes_early_only_what_the_source_lacks_and_the_copy_needs() {
    let (source, target) = (server(&[]), server(&[]));
    write(&source, "DEBUG POPULATE 300 both 20000; DEBUG POPULATE 3000 new");
    write(&target, "DEBUG POPULATE 300 both 20000; DEBUG POPULATE 500 old 20000");
    leave_free(&target, 0);
    let count = |pattern: &str| target.ask(["KEYS", pattern]).array().len();
    let folder = folder_of(&source);
    let mut tool = import(&folder, &source, &target, "--replace --yes --rate 50");
    tool.until("the first key", |_| count("new:*") > 0);
    tool.interrupted(1, &["about 500 of 800"]);
    assert_eq!(count("both:*"), 300);
    assert!((200..500).contains(&count("old:*")), "{}", count("old:*"));
}

#[test]
#[ignore = "needs several servers"]
fn allowed_evictions_have_a_status_of_their_own() {
    let (source, target) = (server(&[]), server(&["--maxmemory-policy", "allkeys-lru"]));
    source.ask("DEBUG POPULATE 400 key 20000");
    leave_free(&target, 4 << 20);
    let folder = folder_of(&source);
    let mut tool = import(&folder, &source, &target, "--follow --allow-eviction");
    tool.says(SAFE);
    assert!(!tool.interrupted(3, &["that it has evicted"]).contains("has every write"));
}

#[test]
#[ignore = "needs several servers"]
fn a_copy_of_a_source_in_use_fails_unless_stale_values_are_allowed() {
    let cases = [
        ("", "INCR n", 1, "--allow-stale accepts"),
        ("--allow-stale", "INCR n", 3, "complete apart from"),
        ("", "LPOP none", 0, "Done."),
    ];
    each(cases, |(options, request, code, phrase)| {
        let (source, target) = (server(&[]), server(&[]));
        source.ask("DEBUG POPULATE 200");
        let folder = folder_of(&source);
        let mut tool = import(&folder, &source, &target, &format!("--rate 50 {options}"));
        until("the end", || {
            source.ask(request);
            tool.child.try_wait().unwrap().is_some()
        });
        tool.ends(code, &[phrase]);
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_cache_may_switch_without_stopping_its_writes() {
    let (source, target) = (server(&[]), server(&[]));
    let folder = folder_of(&source);
    let mut tool = import(&folder, &source, &target, "--follow --allow-stale");
    tool.until("the copy", |output| source.ask("INCR n") != 0 && output.contains("In sync"));
    target.ask("SET n own");
    source.ask("INCR n");
    tool.interrupted(3, &["complete apart from"]);
    assert_eq!(target.ask("GET n"), "own");
}

#[test]
#[ignore = "needs several servers"]
fn commands_that_change_nothing_neither_delay_nor_spoil_a_switch() {
    each(["replica", "scan", "events"], |method| {
        let (source, target) = (server(&["--notify-keyspace-events", "KEA"]), server(&[]));
        write(
            &source,
            "GEOADD shops 13 52 a; XGROUP CREATE log g 0 MKSTREAM; XGROUP CREATECONSUMER log g ann",
        );
        source.connect().pipeline((1..400).map(|it| format!("SET brief:{it} 1 PX {}", 500 * it)));
        let folder = folder_of(&source);
        let mut tool = import(&folder, &source, &target, &format!("--follow --method {method}"));
        let idle =
            "GEORADIUS shops 13 52 9 km; BRPOP jobs 0.01; XREADGROUP GROUP g ann STREAMS log >";
        for words in [SAFE, WATCHING] {
            tool.until(words, |output| {
                write(&source, idle);
                output.contains(words)
            });
            target.ask("SET own 1");
        }
        write(&source, idle);
        tool.interrupted(0, &["every write"]);
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_late_exchange_of_pending_entries_is_reported() {
    let (source, target) = (server(&[]), server(&[]));
    write(&source, "XADD log 1 f v; XADD log 2 f v; XGROUP CREATE log g 0");
    write(
        &source,
        "XREADGROUP GROUP g ann COUNT 1 STREAMS log >; XREADGROUP GROUP g bob STREAMS log >",
    );
    let folder = folder_of(&source);
    let mut tool = import(&folder, &source, &target, "--follow --method scan --match l*");
    tool.says(SAFE);
    target.ask("SET lamp 1");
    tool.says(WATCHING);
    write(&source, "MULTI; XCLAIM log g bob 0 1 JUSTID; XCLAIM log g ann 0 2 JUSTID; EXEC");
    tool.interrupted(1, &["key 'log'"]);
}

#[test]
#[ignore = "needs several servers"]
fn a_small_or_empty_source_suggests_swapped_addresses() {
    let (source, target) = (server(&[]), server(&[]));
    source.ask("SET probe 1");
    target.ask("DEBUG POPULATE 77");
    let folder = folder_of(&source);
    let run = |options| import(&folder, &source, &target, options);
    assert!(!run("").ends(1, &["swapped"]).contains("--replace"));
    run("--replace --dry-run").ends(0, &["swapped", "about 77 of 77"]);
    run("--replace --yes --match key:*").ends(1, &["--allow-empty-source"]);
    source.ask("DEL probe");
    run("--replace --yes").ends(1, &["--allow-empty-source"]);
    assert_eq!(target.ask("DBSIZE"), 77);
    run("--replace --yes --allow-empty-source").ends(0, &[]);
    assert_eq!(target.ask("DBSIZE"), 0);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn the_plan_checks_a_target_that_is_not_larder() {
    let source = server(&["--maxmemory-policy", "allkeys-lfu", "--notify-keyspace-events", "Ex"]);
    write(&source, "JSON.SET doc $ 1; HSET hash f 1; HEXPIRE hash 9000 FIELDS 1 f");
    let (target, folder) = (Setup::peer(Peer::Redis70).start(), folder_of(&source));
    let run = |options| import(&folder, &source, &target, options);
    run("").ends(1, &["ReJSON-RL (such as the key 'doc')", "field TTLs (such as the key 'hash')"]);
    source.ask("DEL doc hash");
    let named = [
        "HEXPIRE, JSON.SET",
        "maxmemory-policy is 'allkeys-lfu'",
        "miss keyspace events",
        "workers",
    ];
    run("--dry-run").ends(0, &named);
    target.ask("ACL SETUSER default -command -config");
    let output = run("--dry-run").ends(0, &["the target's commands, the target's options"]);
    assert!(!output.contains("Checks:"), "{output}");
}

#[test]
#[ignore = "needs Redis 7.0 and Valkey 9.1"]
fn files_keep_the_format_of_the_old_server_or_the_log_warns_once() {
    let cases =
        [(Peer::Valkey91, "auto", 0), (Peer::Valkey91, "redis", 1), (Peer::Redis70, "auto", 1)];
    for (peer, format, warnings) in cases {
        let folder = Folder::new("import-folder");
        let old = Setup::peer(peer).dir(&folder);
        write(&old.start(), "HSET hash f 1; SAVE");
        let mut new = larder().dir(&folder).option("rdb-field-ttl-format", format).start();
        // This file has a version that does not tell the old server.
        new.ask("SAVE");
        new.restart().unwrap();
        write(&new, "HEXPIRE hash 9000 FIELDS 1 f; SAVE; SAVE");
        new.ask_closing("SHUTDOWN NOSAVE");
        new.ended();
        assert_eq!(new.log().matches("cannot start on it").count(), warnings);
        if warnings == 0 {
            assert!(old.start().ask("HTTL hash FIELDS 1 f")[0].integer() > 0);
        }
    }
}
