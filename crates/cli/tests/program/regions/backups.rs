//! `larder cluster backup` and `restore` with regions.

use std::fs;
use std::path::{Path, PathBuf};

use larder_testing::{Folder, Peer, Setup};

use super::{Site, create, pair, set_cut, settle};
use crate::harness::run;

const PREFIXES: &str = "--shared s: --invalidate c:";

/// Runs `larder cluster` on the site's own port, and returns its exit status and all its output.
fn tool(command: &str, site: &Site, rest: &str) -> (i32, String) {
    let line = format!("cluster {command} 127.0.0.1:{} {rest}", site.server.port);
    let output = run(&line.split(' ').collect::<Vec<_>>());
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Takes a backup, and returns its only RDB file.
fn back_up(site: &Site, folder: &Folder) -> PathBuf {
    let place = folder.path("backup");
    let (status, text) = tool("backup", site, &format!("{} --yes", place.display()));
    assert_eq!(status, 0, "{text}");
    let mut paths = fs::read_dir(place).unwrap().map(|entry| entry.unwrap().path());
    paths.find(|path| path.extension().is_some_and(|it| it == "rdb")).unwrap()
}

#[test]
#[ignore = "needs several servers"]
fn a_backup_of_a_region_is_an_ordinary_file() {
    use_a_backup(|_| {});
}

#[test]
#[ignore = "needs Redis 7.0"]
fn redis_loads_the_backup_of_a_region() {
    use_a_backup(|file| {
        let folder = Folder::new("region-redis");
        fs::copy(file, folder.path("dump.rdb")).unwrap();
        assert_eq!(Setup::peer(Peer::Redis70).dir(&folder).start().ask("GET s:n"), "15");
    });
}

fn use_a_backup(inspect: impl FnOnce(&Path)) {
    let (a, mut b, folder) = (Site::start(&[]), Site::start(&[]), Folder::new("region-backup"));
    a.ask("SET s:n 5");
    create(PREFIXES, &[&a, &b]);
    b.until("GET s:n", "5");
    for line in ["INCRBY s:n 10", "SET s:deleted x", "SET local x", "DEL c:k"] {
        b.ask(line);
    }
    let file = back_up(&b, &folder);

    let mut plain = Site::start(&[]);
    fs::copy(&file, plain.server.home.path("dump.rdb")).unwrap();
    plain.restart();
    assert_eq!(plain.field("regions_enabled"), "0");
    assert_eq!(plain.ask("MGET s:n s:deleted local"), "15 x x");
    inspect(&file);

    // A replica that starts from the file lacks the stamps, so it must not continue from the file's position.
    let mut replica = Site::replica_of(&b, &[]);
    fs::copy(&file, replica.server.home.path("dump.rdb")).unwrap();
    replica.restart();
    b.ask("INCR s:n");
    replica.until("GET s:n", "16");

    // In the folder of the region, the increments in the file must not count twice.
    a.until("MGET s:n s:deleted", "16 x");
    a.ask("DEL s:deleted");
    fs::copy(&file, b.server.home.path("dump.rdb")).unwrap();
    b.restart();
    b.until("MGET s:n s:deleted local", "16 nil x");
    b.until_link("state=up");
    assert_eq!(a.ask("MGET s:n s:deleted"), "16 nil");
}

#[test]
#[ignore = "needs several servers"]
fn a_restore_says_what_it_does_to_the_other_regions() {
    let ((a, mut b), folder) = (pair(PREFIXES), Folder::new("region-restore"));
    b.ask("MSET s:cart old s:session x local x");
    a.until("GET s:cart", "old");
    // A saved file holds the stamps, unlike a backup.
    assert_eq!(b.ask("SAVE"), "OK");
    let file = folder.path("saved.rdb");
    fs::rename(b.server.home.path("dump.rdb"), &file).unwrap();
    let restore = |site: &Site, flags| {
        tool("restore", site, &format!("{} --all-keys {flags}", file.display()))
    };

    set_cut(&[&a, &b], true);
    a.ask("SET s:cart new");
    a.ask("DEL s:session");
    b.restart();
    for flags in ["--yes --timeout 1", "--replace --dry-run --timeout 1"] {
        let (status, text) = restore(&b, flags);
        assert!(status == 1 && text.contains("link to r0 is down"), "{text}");
    }
    let (status, text) = restore(&b, "--merge --dry-run");
    assert!(status == 0 && text.contains("replace newer values in r0"), "{text}");
    set_cut(&[&a, &b], false);
    b.until("MGET s:cart s:session local", "new nil nil");
    b.until_link("state=up");

    a.ask("MSET s:later x c:page x kept x");
    b.ask("MSET c:page x later x");
    let mut client = b.server.connect();
    client.ask("SELECT 2");
    client.ask("SET later x");
    b.until("GET s:later", "x");
    let (status, text) = restore(&b, "--replace --yes");
    assert!(status == 0 && text.contains("s:* c:* are deleted in r0 too"), "{text}");
    assert_eq!(b.ask("DBSIZE"), "3");
    assert_eq!(client.ask("DBSIZE"), "0");
    a.until("MGET s:cart s:session s:later c:page kept", "old x nil nil x");
}

#[test]
#[ignore = "needs several servers"]
fn a_key_that_a_region_cannot_share_is_refused_before_anything_is_written() {
    let ((a, _b), plain, folder) = (pair(PREFIXES), Site::start(&[]), Folder::new("region-list"));
    plain.ask("RPUSH s:list x");
    a.ask("SET s:kept x");
    let flags = format!("{} --replace --yes", back_up(&plain, &folder).display());
    let (status, text) = tool("restore", &a, &flags);
    assert!(
        status == 1 && text.contains("'s:list' is a list") && !text.contains("again"),
        "{text}"
    );
    assert_eq!(a.ask("KEYS *"), "s:kept");
}

#[test]
#[ignore = "needs several servers"]
fn a_region_restores_its_own_keys_and_leaves_all_that_travel_alone() {
    let (a, b) = pair(&format!("{PREFIXES} --local s:jobs"));
    let folder = Folder::new("region-own-keys");
    let mut second = b.server.connect();
    second.pipeline(["SELECT 2", "SET s:other old"]);
    b.connect().pipeline(["MSET s:ended x c:page old own old", "INCR s:n", "RPUSH s:jobs 1 2"]);
    let file = back_up(&b, &folder);
    let restore = |flags| tool("restore", &b, &format!("{} {flags}", file.display()));
    for flags in ["--local --yes", "--local --merge --yes", "--local --replace --yes"] {
        b.ask("DEL s:ended c:page own s:jobs");
        second.ask("FLUSHDB");
        b.ask("MSET s:n 105 s:later x c:later x");
        settle(&[&a, &b]);
        a.ask("MSET c:page new c:later x");
        let (status, text) = restore(flags);
        assert!(status == 0 && text.contains("invalidate prefix: 3 keys"), "{text}");
        settle(&[&a, &b]);
        assert_eq!(b.ask("MGET own s:ended s:n s:later c:page c:later"), "old nil 105 x nil x");
        assert_eq!(b.ask("LRANGE s:jobs 0 -1"), "1 2");
        assert_eq!(second.ask("GET s:other"), "old");
        assert_eq!(a.ask("MGET own s:ended s:n s:later c:page c:later"), "nil nil 105 x new x");
    }
    b.ask("SET later x");
    let (_, text) = restore("--local --yes");
    assert!(text.contains("holds other data") && text.contains("delete all local keys"), "{text}");
    for flags in ["--yes", "--merge --yes", "--replace --yes", "--merge --match c:* --yes"] {
        let (status, text) = restore(flags);
        assert!(
            status == 1 && text.contains("add --local") && text.contains("--all-keys"),
            "{text}"
        );
    }
    assert_eq!(restore("--local --replace --yes").0, 0);
    assert_eq!(b.ask("MGET later s:later"), "nil x");
    let plain = tool("restore", &Site::start(&[]), &format!("{} --local --yes", file.display()));
    assert!(plain.0 == 1 && plain.1.contains("not a region"), "{plain:?}");
}

#[test]
#[ignore = "needs several servers"]
fn kept_keys_are_restored_as_a_regions_own_and_are_never_deleted_elsewhere() {
    let ((a, b), folder) = (pair(PREFIXES), Folder::new("region-kept"));
    b.ask(r#"CONFIG SET key-groups "carts prefix=c:cart: keep""#);
    b.ask("MSET c:cart:1 old c:page old");
    let file = back_up(&b, &folder);
    b.ask("DEL c:cart:1 c:page");
    settle(&[&a, &b]);
    a.ask("MSET c:cart:1 a c:cart:2 a");
    b.ask("SET c:cart:2 b");
    let (status, text) =
        tool("restore", &b, &format!("{} --local --replace --yes", file.display()));
    assert_eq!(status, 0, "{text}");
    assert_eq!(b.ask("MGET c:cart:1 c:cart:2 c:page"), "old b nil");
    // Any deletion would have left a tombstone, or arrived by now.
    assert_eq!(b.field("region_tombstones"), "0");
    assert_eq!(a.ask("MGET c:cart:1 c:cart:2"), "a a");
}

#[test]
#[ignore = "needs several servers"]
fn a_restore_leaves_the_pending_writes_of_a_write_behind_queue_alone() {
    const QUEUE: &str = "c:shop\0writes{0}";
    let ((_a, b), folder) = (pair(PREFIXES), Folder::new("region-queue"));
    b.server.ask(["MSET", QUEUE, "saved", "own", "old"]);
    let file = back_up(&b, &folder);
    b.server.ask(["MSET", QUEUE, "pending", "own", "new"]);
    let (status, text) =
        tool("restore", &b, &format!("{} --local --replace --yes", file.display()));
    assert_eq!(status, 0, "{text}");
    assert_eq!(b.server.ask(["MGET", QUEUE, "own"]), "pending old");
}
