//! Links beside the commit gate, steps of the clock, large keys, host names with several addresses, and changes of users.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use larder_base::rng::Rng;
use larder_testing::{Folder, Relay, free_port, until};

use super::{Site, cluster, create, geo, pair, set_cut, settle};
use crate::harness::operated::Operated;
use crate::harness::{PROGRAM, larder, launch_exactly};
use crate::whole_slots::{begin, newest, wait_for_cleanup, wait_for_end};

const SHARED: &str = "--shared s:";
const DURABLE: &str = "--appendonly yes";
const LINK_USER: &str = "ACL SETUSER link reset on >secret +region|link";

/// Starts a server through another program, such as `env`, with these first arguments.
fn site_under(tool: &str, arguments: &[&str], options: &str) -> Site {
    let server = larder()
        .under(&[&[tool], arguments].concat())
        .option("workers", 1)
        .option("region-tombstone-margin", 1)
        .args(&options.split_whitespace().collect::<Vec<_>>())
        .start();
    Site { relay: Relay::to(server.port, Duration::ZERO).unwrap(), server }
}

/// The IDs of the site's incoming links. The short connections that only fetch the list of servers are left out.
fn link_ids(site: &Site) -> Vec<String> {
    let list = site.ask("CLIENT LIST").text();
    let is_old = |line: &&str| !line.contains(" age=0 ") && !line.contains(" age=1 ");
    let links = list.lines().filter(|line| line.contains("cmd=region|link")).filter(is_old);
    links.map(|line| line.split(['=', ' ']).nth(1).unwrap().to_owned()).collect()
}

fn only_link(site: &Site) -> String {
    let mut ids = Vec::new();
    until("one link is listed", || {
        ids = link_ids(site);
        ids.len() == 1
    });
    ids.remove(0)
}

#[test]
#[ignore = "needs several servers"]
fn nothing_leaves_a_no_loss_shard_before_its_members_have_it() {
    let shard = Operated::start("abc", "cluster-node-timeout 60000");
    shard.expect("create @0 @1 @2 --no-loss --yes", 0, &[]);
    let (primary, mut other) = (shard.primaries()[0], Site::start(&[]));
    let home = format!("127.0.0.1:{}", shard[primary].port);
    let (status, text) = geo(&format!("create --yes {SHARED} r0={home} r1={}", other.address()));
    assert_eq!(status, 0, "{text}");
    until("the shard takes a write", || shard[primary].ask_any("SET s:k old") == "OK");
    other.until("GET s:k", "old");

    let replicas = [1, 2].map(|step| &shard.nodes[(primary + step) % 3]);
    replicas.iter().for_each(|node| node.signal("-STOP").unwrap());
    let mut writer = shard[primary].connect();
    writer.send("SET s:k new");
    until("the write waits", || {
        shard[primary].ask("INFO cluster").contains("no_loss_waiting_clients:1")
    });
    other.ask("DEL s:absent");
    sleep(Duration::from_secs(3));
    assert_eq!(other.ask("GET s:k"), "old", "the stream");
    assert_eq!(other.field("region_tombstones"), "1", "the marks");
    other.restart();
    other.until_link("state=syncing");
    sleep(Duration::from_secs(1));
    assert_ne!(other.ask("GET s:k"), "new", "a comparison");

    replicas.iter().for_each(|node| node.signal("-CONT").unwrap());
    other.until("GET s:k", "new");
    other.until_link("state=up");
}

/// A wall clock that libfaketime shifts.
struct FakeClock {
    library: PathBuf,
    folder: Folder,
}

impl FakeClock {
    /// `None` if libfaketime is not installed.
    fn new() -> FakeClock {
        let folders = fs::read_dir("/usr/lib").unwrap().flatten().map(|entry| entry.path());
        let library = folders.map(|it| it.join("faketime/libfaketime.so.1")).find(|it| it.exists());
        let Some(library) = library else { panic!("libfaketime is not installed") };
        let clock = FakeClock { library, folder: Folder::new("clock") };
        clock.set(0);
        clock
    }

    fn set(&self, ahead_s: i32) {
        fs::write(self.folder.path("next"), format!("{ahead_s:+}\n")).unwrap();
        fs::rename(self.folder.path("next"), self.folder.path("offset")).unwrap();
    }

    fn site(&self, options: &str) -> Site {
        let library = format!("LD_PRELOAD={}", self.library.display());
        let file = format!("FAKETIME_TIMESTAMP_FILE={}", self.folder.path("offset").display());
        let variables = [&*library, &file, "FAKETIME_NO_CACHE=1", "FAKETIME_DONT_FAKE_MONOTONIC=1"];
        site_under("env", &variables, options)
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn a_step_of_the_clock_stops_the_links_only_while_it_lasts() {
    let clock = FakeClock::new();
    let (a, b) = (clock.site(DURABLE), Site::start(&[]));
    create(SHARED, &[&a, &b]);
    for step in [3600, -3600] {
        clock.set(step);
        a.until_link("synchronize the clocks");
        b.until_link("state=down");
        b.ask("SET s:first b");
        sleep(Duration::from_millis(20));
        a.ask(format!("MSET s:first a s:second a s:step {step}"));
        sleep(Duration::from_millis(20));
        b.ask("SET s:second b");
        clock.set(0);
        for site in [&a, &b] {
            site.until("MGET s:first s:second s:step", &format!("a b {step}"));
        }
        settle(&[&a, &b]);
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn a_server_that_starts_with_its_clock_ahead_links_when_the_clock_is_set() {
    let clock = FakeClock::new();
    let (mut a, b) = (clock.site(DURABLE), Site::start(&[]));
    create(SHARED, &[&a, &b]);
    clock.set(3600);
    a.restart();
    a.until_link("synchronize the clocks");
    assert_eq!(a.ask("SET s:early a"), "OK");
    clock.set(0);
    b.until("GET s:early", "a");
    b.ask("SET s:early b");
    a.until("GET s:early", "b");
    // A tombstone is collected only if its stamp is from the present.
    settle(&[&a, &b]);
    a.ask("DEL s:absent");
    b.ask("DEL s:missing");
    settle(&[&a, &b]);
}

#[test]
#[ignore = "needs libfaketime"]
fn a_server_that_starts_empty_with_its_clock_behind_keeps_its_writes() {
    let clock = FakeClock::new();
    let (mut a, b) = (clock.site(""), Site::start(&[]));
    create(SHARED, &[&a, &b]);
    settle(&[&a, &b]);
    clock.set(-3600);
    a.restart();
    b.until_link("ms ahead of that of");
    assert_eq!(a.ask("SET s:k a"), "OK");
    clock.set(0);
    b.until("GET s:k", "a");
}

#[test]
#[ignore = "needs libfaketime"]
fn regions_whose_clocks_were_ahead_together_lose_no_later_write() {
    let clock = FakeClock::new();
    clock.set(3600);
    let (a, b) = (clock.site(DURABLE), clock.site(DURABLE));
    create(SHARED, &[&a, &b]);
    a.ask("SET s:k early");
    settle(&[&a, &b]);
    let mut sites = [a, b];
    clock.set(0);
    sites[1].restart();
    let [a, b] = &sites;
    a.ask("SET s:a 1");
    b.ask("MSET s:b 2 s:k late");
    for site in &sites {
        site.until("MGET s:a s:b s:k", "1 2 late");
        site.until_link("state=up");
    }
}

/// Renames a hash of 8 MB into place, and writes `s:after`. Compression saves less than half.
fn write_large_key(site: &Site) {
    let (mut client, mut rng) = (site.server.connect(), Rng::new(1));
    for field in 0..500 {
        let value: String = (0..1000).map(|_| format!("{:016x}", rng.next_u64())).collect();
        assert_eq!(client.ask(format!("HSET draft {field} {value}")), 1);
    }
    assert_eq!(site.ask("RENAME draft s:large"), "OK");
    site.ask("SET s:after 1");
}

fn link_figure(site: &Site, name: &str) -> u64 {
    let line = site.field("region_peer0");
    line.split(',').find_map(|it| it.strip_prefix(name)?.strip_prefix('=')?.parse().ok()).unwrap()
}

#[test]
#[ignore = "needs several servers"]
fn a_large_key_is_sent_once_to_a_receiver_that_is_held_up() {
    let (a, mut b) = pair(SHARED);
    let digest = |site: &Site| site.ask("DEBUG DIGEST-VALUE s:large");
    let (link, once) = (only_link(&b), 4_000_000..8_400_000);
    b.ask("CLIENT PAUSE 600000 WRITE");
    write_large_key(&a);
    // Longer than the sender tolerates silence or a full socket.
    sleep(Duration::from_secs(11));
    assert!(link_figure(&b, "received_bytes") < 1 << 20, "the receiver holds one frame");
    b.ask("CLIENT UNPAUSE");
    b.until("GET s:after", "1");
    assert_eq!((digest(&b), only_link(&b)), (digest(&a), link));
    assert!(once.contains(&link_figure(&b, "received_bytes")), "{}", b.field("region_peer0"));

    // Until the receiver has confirmed the key, the next link rightly sends it from the journal as well.
    settle(&[&a, &b]);
    b.restart();
    until("a comparison sends the key", || digest(&b) == digest(&a));
    b.until_link("state=up");
    assert!(once.contains(&link_figure(&b, "received_bytes")), "{}", b.field("region_peer0"));
}

#[test]
#[ignore = "needs several servers"]
fn a_link_gives_back_the_memory_of_a_large_write() {
    let (a, b) = pair(SHARED);
    a.ask(format!("SET s:large {}", "x".repeat(20 << 20)));
    b.until("EXISTS s:large", "1");
    a.ask("DEL s:large");
    until("both sides have freed the value", || {
        // Further writes move it out of the journal.
        a.ask(format!("SET s:small {}", "x".repeat(50_000)));
        [&a, &b].iter().all(|site| site.server.figure("used_memory") < 16 << 20)
    });
}

#[test]
#[ignore = "needs several servers"]
fn a_link_resumes_inside_a_large_key() {
    let (a, b) = pair(SHARED);
    b.ask("CLIENT PAUSE 600000 WRITE");
    write_large_key(&a);
    until("the first frame arrives", || link_figure(&b, "received_bytes") > 100_000);
    // The receiver merges and acknowledges at least one portion before it is paused again.
    b.ask("CLIENT UNPAUSE");
    until("more frames arrive", || link_figure(&b, "received_bytes") > 1_000_000);
    b.ask("CLIENT PAUSE 600000 WRITE");
    b.ask("CLIENT KILL TYPE normal");
    b.ask("CLIENT UNPAUSE");
    b.until("GET s:after", "1");
    assert_eq!(b.ask("DEBUG DIGEST-VALUE s:large"), a.ask("DEBUG DIGEST-VALUE s:large"));
    assert_eq!(link_figure(&b, "repaired_keys"), 0);
}

#[test]
#[ignore = "needs unshare and the right to use namespaces"]
fn links_and_replicas_try_every_address_of_a_name_as_root() {
    let folder = Folder::new("hosts");
    fs::write(folder.path("hosts"), "127.0.0.2 a.test\n127.0.0.3 a.test\n").unwrap();
    fs::write(folder.path("host.conf"), "multi on\n").unwrap();
    let script = format!(
        "cd {0}; mount --bind hosts /etc/hosts; mount --bind host.conf /etc/host.conf; cd \"$OLDPWD\"; exec \"$@\"",
        folder.0.display()
    );
    let named = ["-rm", "sh", "-ec", &script, "sh"];
    let trial = Command::new("unshare").args(named).arg("true").status();
    assert!(trial.is_ok_and(|it| it.success()), "unshare is missing or not allowed");
    let a = Site::start(&["--bind", "127.0.0.1", "127.0.0.3", "--protected-mode", "no"]);
    let port = a.server.port;
    // The first address is that of a replica which has lost its primary.
    let words = format!(
        "--port {port} --bind 127.0.0.2 --protected-mode no --dir {} --replicaof 127.0.0.1 {}",
        folder.0.display(),
        free_port()
    );
    let _first = launch_exactly(PROGRAM, &words.split(' ').collect::<Vec<_>>(), port);
    until("it listens", || std::net::TcpStream::connect(("127.0.0.2", port)).is_ok());

    let b = site_under("unshare", &named, "");
    create(SHARED, &[&a, &b]);
    let settings = b.ask("REGION SETTINGS").text().replace(&a.address(), &format!("a.test:{port}"));
    let settings = settings.replace("\nepoch ", "\nepoch 1");
    assert_eq!(b.ask(format!("REGION CONFIGURE {settings:?}")), "OK");
    set_cut(&[&a], true);
    b.ask("SET s:k 1");
    a.until("GET s:k", "1");

    let replica = site_under("unshare", &named, &format!("--replicaof a.test {port}"));
    replica.until("GET s:k", "1");
}

#[test]
#[ignore = "needs several servers"]
fn a_link_is_a_client_and_ends_with_the_rights_of_its_user() {
    let folder = Folder::new("link-users");
    fs::write(folder.path("users.acl"), "user default on nopass ~* &* +@all\n").unwrap();
    let a = Site::start(&["--region-user", "link", "--region-auth", "secret"]);
    let b = Site::start(&["--aclfile", &folder.path("users.acl").display().to_string()]);
    b.ask(LINK_USER);
    create(SHARED, &[&a, &b]);
    let first = only_link(&b);
    assert!(b.ask(format!("CLIENT LIST ID {first}")).contains("user=link"));
    b.ask("ACL SETUSER link +ping");
    assert_eq!(only_link(&b), first);
    assert_eq!(b.ask(format!("CLIENT KILL ID {first}")), "1");
    assert_ne!(only_link(&b), first);
    for (number, change) in ["DELUSER link", "SETUSER link -region|link", "LOAD"].iter().enumerate()
    {
        only_link(&b);
        b.ask(format!("ACL {change}"));
        a.ask(format!("SET s:{number} 1"));
        assert!(link_ids(&b).is_empty(), "{change}");
        a.until_link("state=down");
        assert_eq!(b.ask(format!("EXISTS s:{number}")), 0, "{change}");
        b.ask(LINK_USER);
        b.until(&format!("GET s:{number}"), "1");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_slot_import_is_a_client_and_ends_with_the_rights_of_its_user() {
    let sites = cluster(2, Duration::ZERO, &["--masteruser", "mover", "--masterauth", "secret"]);
    let (source, target) = (&sites[0], &sites[1]);
    source.ask("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    for end in ["CLIENT KILL USER mover", "ACL SETUSER mover -cluster", "ACL DELUSER mover"] {
        target.ask("ACL SETUSER mover on >secret ~* +@all");
        begin(source.server.port, "0 9", target.server.port);
        // The client is listed before its import is, and `wait_for_end` would then read the end of the previous one.
        until("the import runs", || newest(source.server.port).0 == "waiting-to-pause");
        assert!(target.ask("CLIENT LIST USER mover").contains("cmd=cluster|syncslots"));
        target.ask("ACL SETUSER mover -get");
        assert!(target.ask("CLIENT LIST").contains("user=mover"));
        target.ask(end);
        assert_eq!(wait_for_end(source.server.port).0, "failed", "{end}");
        assert_eq!(wait_for_end(target.server.port).0, "failed", "{end}");
        wait_for_cleanup(target.server.port, 5);
    }
}

#[test]
#[ignore = "needs several servers"]
fn links_and_migrate_connect_from_the_source_address_if_it_can_be_used() {
    // An IPv6 address cannot be the source of a connection to an IPv4 address.
    let [bound, unusable] =
        ["127.0.0.2", "::1"].map(|source| larder().option("bind-source-addr", source).start());
    let regions = format!("r0=127.0.0.1:{} r1=127.0.0.1:{}", bound.port, unusable.port);
    let (status, text) = geo(&format!("create --yes {SHARED} {regions}"));
    assert_eq!(status, 0, "{text}");
    for (receiver, source) in [(&unusable, " addr=127.0.0.2:"), (&bound, " addr=127.0.0.1:")] {
        until(&format!("a link has{source}"), || {
            let list = receiver.ask("CLIENT LIST").text();
            list.lines().any(|line| line.contains(source) && line.contains("cmd=region|link"))
        });
    }

    let (target, mut client) = (TcpListener::bind("127.0.0.1:0").unwrap(), bound.connect());
    client.ask("SET local v");
    client.send(format!("MIGRATE 127.0.0.1 {} local 0 60000", target.local_addr().unwrap().port()));
    assert_eq!(target.accept().unwrap().1.ip().to_string(), "127.0.0.2");
}
