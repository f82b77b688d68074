//! No sync, backup, restore or mistaken command loses the last copy of data, and a restore knows what it needs.

use std::fs;
use std::process::Output;

use larder_testing::{Folder, Server, until};

use crate::harness::{larder, refusal, run};

fn fill(server: &Server, count: usize, command: impl Fn(usize) -> String) {
    let mut client = server.connect();
    for start in (0..count).step_by(500) {
        client.pipeline((start..count.min(start + 500)).map(&command));
    }
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()).into_owned()
}

/// Runs `larder cluster` with these words after the server's address.
#[track_caller]
fn tool(server: &Server, verb: &str, folder: &Folder, flags: &str, succeeds: bool) -> String {
    let (address, path) = (server.address(), folder.0.display().to_string());
    let words =
        ["cluster", verb, &address, &path, "--yes"].into_iter().chain(flags.split_whitespace());
    let output = run(&words.collect::<Vec<_>>());
    assert_eq!(output.status.success(), succeeds, "{}", text(&output));
    text(&output)
}

#[test]
fn with_save_points_a_sync_leaves_its_data_in_the_snapshot() {
    let primary = larder().option("repl-diskless-sync-delay", 0).start();
    fill(&primary, 100, |n| format!("SET k{n} v"));
    for (save, load, expected) in
        [("3600 1", "disabled", 100), ("3600 1", "swapdb", 100), ("", "disabled", 0)]
    {
        let folder = Folder::new("synced");
        let setup = larder().dir(&folder).option("save", save).option("repl-diskless-load", load);
        let mut replica = setup.start_replica_of(&primary);
        until("no change is unsaved", || {
            save.is_empty() || replica.figure("rdb_changes_since_last_save") == 0
        });
        replica.kill().unwrap();
        assert_eq!(setup.start().ask("DBSIZE"), expected, "{save:?} {load}");
    }
}

#[test]
fn a_backup_spares_those_of_other_servers_and_the_last_one_with_data() {
    let [production, staging] = [(); 2].map(|()| larder().start());
    fill(&production, 1000, |n| format!("SET order:{n} v"));
    staging.ask("SET trial 1");
    let (series, single) = (Folder::new("series"), Folder::new("single"));
    tool(&production, "backup", &series, "--keep 1", true);
    tool(&production, "backup", &single, "", true);
    assert!(tool(&staging, "backup", &single, "", false).contains("another cluster or server"));
    (0..2).for_each(|_| _ = tool(&staging, "backup", &series, "--keep 1", true));
    assert_eq!(fs::read_dir(&series).unwrap().count(), 2);
    production.ask("FLUSHALL");
    tool(&production, "restore", &series, "", true);
    assert_eq!(production.ask("DBSIZE"), 1000, "its own backup wins over a newer one");

    production.ask("FLUSHALL");
    assert!(tool(&production, "backup", &single, "", false).contains("would have only 0"));
    (0..2).for_each(|_| _ = tool(&production, "backup", &series, "--keep 1", true));
    assert_eq!(fs::read_dir(&series).unwrap().count(), 3);
    production.ask("SET new 1");
    assert!(
        tool(&production, "restore", &series, "--replace", false).contains("--allow-empty-source")
    );
    tool(&production, "restore", &single, "--replace", true);
    assert_eq!(production.ask("DBSIZE"), 1000);
}

#[test]
fn a_restore_that_cannot_fit_changes_nothing_and_a_backup_fits_its_own_server() {
    let (server, folder) =
        (larder().config("workers 1\nmaxmemory 24mb").start(), Folder::new("fit"));
    let (mut client, mut count) = (server.connect(), 0);
    while server.figure("used_memory") < 20 << 20 {
        client.ask(format!(
            "MSET{}",
            (count..count + 5000).map(|n| format!(" user:{n}:visits 7")).collect::<String>()
        ));
        count += 5000;
    }
    tool(&server, "backup", &folder, "", true);
    tool(&server, "restore", &folder, "--merge --dry-run", true);
    client.pipeline(["FLUSHALL SYNC", "SET own 1", "CONFIG SET maxmemory 12mb"]);
    for flag in ["--replace", "--merge"] {
        assert!(tool(&server, "restore", &folder, flag, false).contains("--ignore-size"));
    }
    assert!(
        tool(&server, "restore", &folder, "--replace --ignore-size --dry-run", true)
            .contains("stops halfway")
    );
    assert_eq!(client.pipeline(["DBSIZE", "CONFIG SET maxmemory 24mb"])[0], 1);
    tool(&server, "restore", &folder, "--replace", true);
    assert_eq!(server.ask("DBSIZE"), count);
}

#[test]
#[ignore = "needs several servers"]
fn the_estimate_of_a_restore_is_within_a_tenth_for_ten_shapes_of_data() {
    let many =
        |count: usize, word: &dyn Fn(usize) -> String| (0..count).map(word).collect::<String>();
    let shapes: [(usize, &dyn Fn(usize) -> String); 10] = [
        (200_000, &|n| format!("SET user:{n}:visits {}", n % 1000)),
        (100_000, &|n| format!("SET session:{n:032} {n:0100} EX 9999")),
        (3000, &|n| format!("SET page:{n} {n:05000}")),
        (50_000, &|n| format!("HSET user:{n}{}", many(8, &|f| format!(" field{f} value-{n}")))),
        (100, &|n| format!("HSET big:{n}{}", many(2000, &|f| format!(" field:{f} {f:040}")))),
        (200, &|n| format!("RPUSH jobs:{n}{}", many(1000, &|f| format!(" job-{f:060}")))),
        (20_000, &|n| format!("SADD ids:{n}{}", many(100, &|f| format!(" {}", f * 1000 + n)))),
        (100, &|n| format!("ZADD board:{n}{}", many(2000, &|f| format!(" {f} player:{f}")))),
        (100_000, &|n| format!("XADD events:{} * kind click page /products/{n:080}", n % 20)),
        (50_000, &|n| format!("JSON.SET doc:{n} $ [{n},{}0]", many(40, &|f| format!("{f}.5,")))),
    ];
    for (count, command) in shapes {
        let options = "workers 1\nrepl-diskless-sync-delay 0\nenable-debug-command yes";
        let [source, target] = [(); 2].map(|()| larder().config(options).start());
        let folder = Folder::new("shape");
        fill(&source, count, command);
        source.ask("SAVE");
        fs::copy(source.path("dump.rdb"), folder.path("plain.rdb")).unwrap();
        // The tables of the slots are a part of the server's own memory.
        target.ask("DEBUG POPULATE 60000");
        let before = target.figure("used_memory");
        let said = tool(&target, "restore", &folder, "--merge", true);
        let estimate: f64 = said
            .split("they take about ")
            .nth(1)
            .unwrap()
            .split(' ')
            .next()
            .unwrap()
            .parse()
            .unwrap();
        let taken = (target.figure("used_memory") - before) as f64 / f64::from(1 << 20);
        println!("{:.24}: {estimate} MiB estimated, {taken:.1} MiB taken", command(0));
        assert!((estimate / taken - 1.0).abs() < 0.1, "{:.24}: {estimate} for {taken}", command(0));
    }
}

#[test]
#[ignore = "needs several servers"]
fn one_shard_or_some_keys_are_restored_without_touching_the_rest() {
    let (cluster, folder) = (larder().cluster(3, 0).start(), Folder::new("partial"));
    let mut client = cluster.client();
    let set_all = |client: &mut larder_testing::ClusterClient, value| {
        (0..60).for_each(|n| _ = client.ask(format!("SET k{n} {value}")))
    };
    set_all(&mut client, "old");
    tool(&cluster[0], "backup", &folder, "", true);
    set_all(&mut client, "new");
    let lost = cluster[1].ask("KEYS *").texts();
    cluster[1].ask("FLUSHALL");
    tool(
        &cluster[0],
        "restore",
        &folder,
        &format!("--shard {} --replace", cluster[1].address()),
        true,
    );
    for key in (0..60).map(|n| format!("k{n}")) {
        assert_eq!(
            client.ask(format!("GET {key}")),
            if lost.contains(&key) { "old" } else { "new" },
            "{key}"
        );
    }
    set_all(&mut client, "newer");
    assert!(
        tool(&cluster[0], "restore", &folder, "--match absent --merge", false)
            .contains("no such key")
    );
    tool(&cluster[0], "restore", &folder, "--match k1? --match k2 --merge", true);
    let old = (0..60).filter(|n| client.ask(format!("GET k{n}")) == "old");
    assert_eq!(old.collect::<Vec<_>>(), [2, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19]);
}

/// A running server whose AOF has 300 products, a mistake, and 10 orders.
fn after_mistake(folder: &Folder, mistake: impl Fn(&Server)) -> (Server, String) {
    let server = larder().dir(folder).config("appendonly yes\naof-timestamp-enabled yes").start();
    fill(&server, 300, |n| format!("SET product:{n} v"));
    mistake(&server);
    fill(&server, 10, |n| format!("SET order:{n} v"));
    (server, folder.path("appendonlydir/appendonly.aof.manifest").display().to_string())
}

#[test]
fn a_flush_or_a_mass_deletion_is_taken_out_of_a_copy_of_the_aof() {
    type Mistake = fn(&Server);
    let mistakes: [(&str, Mistake); 2] = [
        ("FLUSHALL in database 0", |server| _ = server.ask("FLUSHALL")),
        ("of 200 keys from 'product:0' to 'product:199'", |server| {
            fill(server, 200, |n| format!("DEL product:{n}"))
        }),
    ];
    for (description, mistake) in mistakes {
        let (folder, rescued) = (Folder::new("mistake"), Folder::new("rescued"));
        let (server, manifest) = after_mistake(&folder, mistake);
        let listed = text(&run(&["check", &manifest]));
        assert!(listed.contains(description) && listed.contains(", at 2"), "{listed}");
        let offset = listed.split("at offset ").nth(1).unwrap().split(' ').next().unwrap();
        let to = rescued.0.display().to_string();
        assert!(
            refusal(&["check", &manifest, "--without", "1", "--to", &to])
                .contains("begins at offset 1")
        );
        assert!(run(&["check", &manifest, "--without", offset, "--to", &to]).status.success());
        assert!(
            refusal(&["check", &manifest, "--without", offset, "--to", &to])
                .contains("is not empty")
        );
        let copy = larder().dir(&rescued).option("appendonly", "yes").start();
        assert_eq!(copy.ask("DBSIZE"), 310);
        assert_ne!(copy.field("master_replid2"), server.field("master_replid"));
    }
}

#[test]
fn the_refusal_of_an_edited_aof_names_a_cure_that_works() {
    let folder = Folder::new("edited");
    let (mut server, manifest) = after_mistake(&folder, |server| _ = server.ask("FLUSHALL"));
    if cfg!(target_os = "linux") {
        assert!(refusal(&["check", "--fix-checksums", &manifest]).contains("Stop it first"));
    }
    server.ask_closing("SHUTDOWN");
    server.wait().unwrap();
    let file = folder.path("appendonlydir/appendonly.aof.1.incr.aof");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("*1\r\n$8\r\nFLUSHALL\r\n", ""))
        .unwrap();
    server.launch_again().unwrap();
    assert_eq!(server.ended(), Some(1));
    assert!(server.log().contains("larder check --fix-checksums"), "{}", server.log());
    assert!(run(&["check", "--fix-checksums", &manifest]).status.success());
    server.start_again().unwrap();
    assert_eq!(server.ask("DBSIZE"), 310);
}

#[test]
fn a_damaged_aof_is_copied_without_the_changed_value_and_all_later_files() {
    let (folder, rescued) = (Folder::new("damaged"), Folder::new("rescued"));
    let (mut server, manifest) = after_mistake(&folder, |server| _ = server.ask("SET price 100"));
    server.ask_closing("SHUTDOWN");
    server.wait().unwrap();
    let file = folder.path("appendonlydir/appendonly.aof.1.incr.aof");
    let damaged = fs::read_to_string(&file).unwrap().replace("$3\r\n100\r\n", "$3\r\n900\r\n");
    fs::write(&file, &damaged).unwrap();
    let later = "*3\r\n$3\r\nSET\r\n$5\r\nlater\r\n$1\r\nv\r\n";
    fs::write(folder.path("appendonlydir/later.aof"), later).unwrap();
    let listed = fs::read_to_string(&manifest).unwrap();
    let files = listed.lines().filter(|line| line.starts_with("file "));
    let files: Vec<&str> = files.chain(["file later.aof seq 2 type i\n"]).collect();
    fs::write(&manifest, files.join("\n")).unwrap();

    assert!(refusal(&["check", &manifest]).contains("--until-damage --to NEW_FOLDER"));
    let to = rescued.0.display().to_string();
    let said = text(&run(&["check", &manifest, "--until-damage", "--to", &to]));
    assert!(said.contains("bytes of appendonly.aof.1.incr.aof"), "{said}");
    assert_eq!(fs::read_to_string(&file).unwrap(), damaged);
    let copy = larder().dir(&rescued).option("appendonly", "yes").start();
    assert_eq!(copy.ask("EXISTS price order:0 later"), 0);
    assert_eq!(copy.ask("DBSIZE"), 300);
}

#[test]
fn a_wrong_checksum_of_a_snapshot_or_a_base_is_ignored_only_on_request() {
    for (appendonly, file) in
        [("no", "dump.rdb"), ("yes", "appendonlydir/appendonly.aof.2.base.rdb")]
    {
        let folder = Folder::new("checksum");
        let setup = larder().dir(&folder).option("appendonly", appendonly);
        let mut server = setup.start();
        server.ask("SET greeting hello");
        server.ask(if appendonly == "yes" { "BGREWRITEAOF" } else { "SAVE" });
        until("it is written", || {
            folder.path(file).exists() && server.figure("aof_rewrite_in_progress") == 0
        });
        server.ask_closing("SHUTDOWN NOSAVE");
        server.wait().unwrap();
        let mut bytes = fs::read(folder.path(file)).unwrap();
        let at = bytes.windows(5).position(|it| it == b"hello").unwrap();
        bytes[at] = b'j';
        fs::write(folder.path(file), bytes).unwrap();
        server.launch_again().unwrap();
        assert_eq!(server.ended(), Some(1));
        assert_eq!(setup.option("rdbchecksum", "no").start().ask("GET greeting"), "jello");
    }
}

#[test]
fn an_aof_without_a_manifest_stops_the_start_until_its_files_are_accepted() {
    let folder = Folder::new("no-manifest");
    let (mut server, manifest) = after_mistake(&folder, |_| {});
    server.kill().unwrap();
    fs::remove_file(&manifest).unwrap();
    server.launch_again().unwrap();
    assert_eq!(server.ended(), Some(1));
    assert!(server.log().contains("appendonly.aof.manifest is missing"), "{}", server.log());
    assert!(run(&["check", &manifest, "--accept-loss"]).status.success());
    server.start_again().unwrap();
    assert_eq!(server.ask("DBSIZE"), 310);
}

#[test]
fn a_snapshot_whose_keys_are_dropped_after_the_start_is_kept() {
    let empty = larder().option("repl-diskless-sync-delay", 0).start();
    let follows = format!("replicaof 127.0.0.1 {}", empty.port);
    for wrong in ["maxmemory 10mb\nmaxmemory-policy allkeys-lru", &follows] {
        let folder = Folder::new("dropped");
        let setup = larder().dir(&folder).option("save", "3600 1");
        let mut server = setup.start();
        fill(&server, 10_000, |n| format!("SETRANGE k{n} 2000 v"));
        server.ask("SAVE");
        server.kill().unwrap();
        let mut server = setup.clone().config(wrong).start();
        until("keys are dropped", || server.ask("DBSIZE") != 10_000);
        until("the snapshot is kept", || folder.0.join("dump.rdb.unloaded").exists());
        server.ask("SAVE");
        server.kill().unwrap();
        fs::rename(folder.0.join("dump.rdb.unloaded"), folder.0.join("dump.rdb")).unwrap();
        assert_eq!(setup.start().ask("DBSIZE"), 10_000, "{wrong}");
    }
}

#[test]
fn a_restore_is_saved_at_once_and_deletes_nothing_that_it_cannot_replace() {
    let source = larder().config("maxmemory 100mb\nmaxmemory-policy allkeys-lru").start();
    fill(&source, 5000, |n| format!("SETRANGE k{n} 4000 v"));
    let (backup, folder) = (Folder::new("large"), Folder::new("target"));
    tool(&source, "backup", &backup, "", true);
    source.ask("FLUSHALL");
    tool(&source, "backup", &backup, "--keep 1", true);
    let spared = backup.0.join("manifest.json").display().to_string();

    let setup = larder().dir(&folder).option("save", "3600 1");
    let mut target = setup.start();
    let restore = || run(&["cluster", "restore", &target.address(), &spared, "--replace", "--yes"]);
    target.ask("SET own 1");
    for (obstacle, cause, cure) in [
        ("CONFIG SET maxmemory 12mb", "--ignore-size", "CONFIG SET maxmemory 0"),
        ("ACL SETUSER default -restore", "NOPERM", "ACL SETUSER default +restore"),
    ] {
        target.ask(obstacle);
        let output = restore();
        assert!(!output.status.success() && text(&output).contains(cause), "{}", text(&output));
        assert_eq!(target.ask("GET own"), "1");
        target.ask(cure);
    }
    assert!(restore().status.success());
    target.kill().unwrap();
    assert_eq!(setup.start().ask("DBSIZE"), 5000);
}

#[test]
#[ignore = "needs several servers"]
fn an_emptied_shard_loses_neither_its_backup_nor_the_others_their_keys_and_indexes() {
    let (cluster, series) = (larder().cluster(3, 0).start(), Folder::new("shards"));
    let mut client = cluster.client();
    (0..900).for_each(|n| _ = client.ask(format!("SET k{n} v")));
    cluster[0].ask("FT.CREATE names ON HASH SCHEMA name TAG");
    let keys = || [0, 1, 2].map(|at| cluster[at].ask("DBSIZE"));
    let before = keys();
    tool(&cluster[0], "backup", &series, "--keep 1", true);
    let older = fs::read_dir(&series).unwrap().next().unwrap().unwrap().path();
    cluster[1].ask("FLUSHALL");
    assert!(tool(&cluster[0], "backup", &series, "--keep 1", true).contains("in the shard of"));

    let files = fs::read_dir(older).unwrap().map(|it| it.unwrap().path().display().to_string());
    let files: Vec<String> = files.filter(|name| name.ends_with(".rdb")).collect();
    let restore = |files: &[String]| {
        let words =
            ["cluster", "restore", "--replace", "--yes", &cluster[0].address()].map(str::to_owned);
        run(&words.iter().chain(files).map(String::as_str).collect::<Vec<_>>())
    };
    assert!(text(&restore(&files[..1])).contains("Name a file for each shard"));
    assert!(restore(&files).status.success());
    assert_eq!(keys(), before);
    assert_eq!(cluster[0].ask("FT._LIST").texts(), ["names"]);
}

#[test]
#[ignore = "needs several servers"]
fn moved_keys_are_saved_before_their_former_node_is_reset() {
    let cluster = larder().option("save", "3600 1").cluster(3, 1).start();
    let mut client = cluster.client();
    (0..300).for_each(|n| _ = client.ask(format!("SET k{n} v")));
    (0..6).for_each(|at| _ = cluster[at].ask("SAVE"));
    let history = cluster[2].field("master_replid");
    let (old, others): (Vec<_>, Vec<_>) =
        (0..6).partition(|at| cluster[*at].field("master_replid") == history);
    let [seed, primary, replica] = [0, old[0], old[1]].map(|at| cluster[at].address());
    let output = run(&["cluster", "remove", &seed, &primary, &replica, "--shards", "2", "--yes"]);
    assert!(output.status.success(), "{}", text(&output));
    for at in 0..6 {
        let snapshot = cluster[at].path("dump.rdb").display().to_string();
        let keys = if others.contains(&at) { cluster[at].ask("DBSIZE").number() } else { 0_u64 };
        let summary = text(&run(&["check", &snapshot]));
        assert!(summary.contains(&format!(", {keys} keys")), "node {at}, {keys}: {summary}");
    }
    for at in 0..2 {
        assert!(cluster[at].figure("rdb_saves") >= 3, "it also saves after the step that moves");
    }
}
