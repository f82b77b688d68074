//! Backups that run unattended: `--keep`, `larder check`, the age of the last backup, and the users and options in a backup.
//! `cargo xtask long object-store` tests the same in a real store.

use std::fs;
use std::path::{Path, PathBuf};

use larder_testing::until;

use crate::harness::operated::Operated;
use crate::harness::{PROGRAM, refusal, run};

fn servers(lines: &[&str]) -> Operated {
    let mut operated = Operated::start("", "");
    for lines in lines {
        operated.add(PROGRAM, &format!("workers 1\ncluster-enabled no\n{lines}"));
    }
    operated
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()).collect();
    paths.sort();
    paths
}

fn put(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

#[test]
#[ignore = "needs several servers"]
fn keep_deletes_only_our_older_backups_and_restore_takes_the_newest_complete_one() {
    let it = servers(&["", ""]);
    let series = it.folder.path("series");
    let place = series.to_str().unwrap();
    let back_up = |version: u32, flags: &str, phrases: &[&str]| {
        it[0].ask(format!("SET version {version}"));
        it.expect(&format!("backup @0 {place} --yes{flags}"), 0, phrases);
    };
    back_up(1, "", &[]);
    back_up(2, " --keep 2", &[]);
    assert!(series.join("manifest.json").exists());
    let second = entries(&series).remove(0);
    let shard = "shard-1000000000000-1.rdb";
    let foreign = [
        series.join("notes.txt"),
        series.join("backup-monday").join(shard),
        series.join("backup-20010909T014640.001Z/manifest.json"),
        second.join("notes.txt"),
    ];
    foreign.iter().for_each(|path| put(path, "foreign"));
    let killed = series.join("backup-20010909T014640.000Z");
    put(&killed.join(shard), "half");

    // A backup that fails deletes no complete one.
    it[0].ask("ACL SETUSER default -psync");
    it.expect(&format!("backup @0 {place} --keep 1 --yes"), 1, &["NOPERM"]);
    assert!(series.join("manifest.json").exists() && second.join("manifest.json").exists());
    assert!(!killed.exists());
    it[0].ask("ACL SETUSER default +psync");

    back_up(3, " --keep 2", &["Deleted the older backup"]);
    assert!(!series.join("manifest.json").exists() && second.join("manifest.json").exists());
    back_up(4, " --keep 2", &["Deleted the older backup", "That folder stays"]);
    assert_eq!(entries(&second), [second.join("notes.txt")]);
    assert!(foreign.iter().all(|path| path.exists()));
    let [_, _, _, fourth, _, _] = entries(&series).try_into().unwrap();

    put(&series.join("backup-29990101T000000.000Z").join(shard), "half");
    it.expect(&format!("restore @1 {place} --yes"), 0, &["is incomplete"]);
    assert_eq!(it[1].ask("GET version"), "4");
    let said = String::from_utf8(run(&["check", place]).stdout).unwrap();
    assert!(said.starts_with(&format!("{}: sound", fourth.display())), "{said}");

    // Damage is reported, and an older backup does not silently take its place.
    let [manifest, snapshot] = entries(&fourth).try_into().unwrap();
    fs::write(snapshot, "REDIS").unwrap();
    assert!(refusal(&["check", manifest.to_str().unwrap()]).contains("checksum"));
    fs::write(manifest, "{").unwrap();
    it.expect(&format!("restore @1 {place} --replace --yes"), 1, &["name its folder"]);
    assert_eq!(it[1].ask("GET version"), "4");
}

#[test]
fn a_wrong_url_or_missing_keys_are_refused_with_their_cure() {
    let it = servers(&[""]);
    for (url, cure) in [
        ("s3://bucket/path", "AWS_ACCESS_KEY_ID"),
        ("s3://key:hunter2@bucket/path", "s3://BUCKET/PATH"),
        ("gs://bucket/path", "AWS_ENDPOINT_URL"),
    ] {
        let mut command = it.command(&format!("backup @0 {url} --yes"));
        command.env_clear().env("AWS_EC2_METADATA_DISABLED", "true");
        command.env("AWS_ENDPOINT_URL", it.fill_in("http://@0"));
        let output =
            command.env("AWS_ACCESS_KEY_ID", "").env("AWS_SECRET_ACCESS_KEY", "").output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(
            !output.status.success() && said.contains(cure) && !said.contains("hunter2"),
            "{said}"
        );
    }
    it.expect("backup @0 folder --keep 0", 3, &["1 or more"]);
}

#[test]
#[ignore = "needs several servers"]
fn the_age_of_the_last_backup_survives_a_restart_and_a_failover() {
    let mut it = servers(&["", ""]);
    it[1].ask(format!("REPLICAOF 127.0.0.1 {}", it[0].port));
    until("the replica is in sync", || {
        it[1].ask("INFO").contains("master_link_status:up")
            && it[0].ask("INFO").contains("state=online")
    });
    let status = |it: &Operated, line: &str| {
        String::from_utf8(it.command(line).output().unwrap().stdout).unwrap()
    };
    assert!(status(&it, "status @0").contains("No backup is recorded."));
    assert!(it[0].ask_error("BACKUP.RECORD -1").contains("out of range"));
    assert_eq!([0, 1].map(|node: usize| it[node].ask("BACKUP.RECORD 300000")), ["OK", "OK"]);
    assert!(status(&it, "status @0").contains("The last backup is 3 days old."));

    it.expect(&format!("backup @0 {} --yes", it.folder.path("backup").display()), 0, &[]);
    it.nodes[0].kill().unwrap();
    it.nodes[1].kill().unwrap();
    it.nodes[1].start_again().unwrap();
    let report: serde_json::Value = serde_json::from_str(&status(&it, "status @1 --json")).unwrap();
    assert!(report["backup_age_seconds"].as_u64().is_some_and(|age| age < 3600), "{report}");
}

#[test]
fn a_node_that_leaves_its_cluster_forgets_the_last_backup() {
    let it = Operated::start("a", "");
    assert_eq!([it[0].ask("BACKUP.RECORD 5"), it[0].ask("CLUSTER RESET")], ["OK", "OK"]);
    until("the record is gone", || it[0].ask("INFO persistence").contains("backup_last_time:0"));
}

#[test]
#[ignore = "needs several servers"]
fn users_and_options_come_back_and_no_plain_secret_is_saved() {
    let it = servers(&[
        "masterauth hunter1\ncluster-secret hunter2hunter2hunter2\nmaxmemory 77mb\nmaxmemory-policy allkeys-lfu\n\
         user app on >hunter3 ~app:* +get (~other:* +set)\nuser-limits app max-rate=500\n\
         user default on nopass ~* &* +@all -keys",
        "user own on nopass +ping",
    ]);
    let manual = include_str!("../../../../docs/reference/security.md");
    let rules = manual.lines().find(|line| line.starts_with("+info ")).unwrap();
    assert_eq!(it[0].ask(format!("ACL SETUSER backup on >hunter4 {rules}")), "OK");
    it[0].ask("SET app:key 1");
    let folder = it.folder.path("backup");
    let place = folder.display();
    let said =
        it.expect(&format!("backup @0 {place} --yes --user backup -a hunter4"), 0, &["3 users"]);
    assert!(!said.contains("Warning"), "{said}");
    let manifest = fs::read_to_string(folder.join("manifest.json")).unwrap();
    assert!(!manifest.contains("hunter") && !manifest.contains("\"port\""), "{manifest}");
    assert!(!manifest.contains("cluster-node-timeout"), "{manifest}");

    let shown = |node: usize| {
        ["ACL GETUSER app", "CONFIG GET user-limits", "CONFIG GET maxmemory-policy"]
            // As in Redis, the rule `reset` adds this flag, which has no effect.
            .map(|line| it[node].ask(line).text().replace(" sanitize-payload", ""))
    };
    let before = shown(1);
    it.expect(&format!("restore @1 {place} --data-only --yes"), 0, &[]);
    it.expect(&format!("restore @1 {place} --users --options --dry-run"), 0, &[]);
    assert_eq!(shown(1), before);
    it[1].ask("SET app:key 2");
    it.expect(&format!("restore @1 {place} --users --no-data --yes"), 0, &["User default differs"]);
    assert_eq!((&shown(1)[..2], &shown(1)[2..]), (&shown(0)[..2], &before[2..]));
    assert_eq!(it[1].ask("GET app:key"), "2");
    it.expect(
        &format!("restore @1 {place} --users --options --replace --yes"),
        0,
        &["has no maxmemory"],
    );
    assert_eq!(it[1].figure("maxmemory"), 0);
    assert_eq!(shown(1), shown(0));
    assert_eq!([it[1].ask("AUTH app hunter3"), it[1].ask("AUTH own any")], ["OK", "OK"]);
    assert!(it[0].ask("INFO").contains("settings_state:unused"), "a backup changes no settings");
    it.expect("user set @1 app resetpass >rotated --yes", 0, &[]);
    let warnings = ["User app gets back a login", "User app loses its present login"];
    it.expect(&format!("restore @1 {place} --users --no-data --dry-run"), 0, &warnings);

    let old = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/backups/version-1");
    it.expect(
        &format!("restore @1 {} --users --replace --yes", old.display()),
        1,
        &["holds no users"],
    );
    assert_eq!(it[1].ask("GET app:key"), "1");
    it[0].ask("ACL SETUSER backup -config");
    it.expect(&format!("backup @0 {place} --yes --user backup -a hunter4"), 0, &["no options"]);
}
