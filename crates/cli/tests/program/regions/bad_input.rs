//! What stops a link or refuses a write, and whether the cause is shown.

use std::fs;
use std::io::Read;
use std::time::SystemTime;

use larder_base::time::Millis;
use larder_regions::link::{Frames, Hello, Message, put_frame};
use larder_regions::{Settings, SlotMap, Slots, Stamp, State};
use larder_testing::{Folder, Peer, Setup, free_port, until};

use super::{Site, create, geo, pair, set_cut, settle};
use crate::harness::{PROGRAM, run, start_exactly};

const PREFIX: &str = "--invalidate c:";

/// Makes the site region r0 of a group whose r1 is at this address.
fn configure(site: &Site, peer: &str, prefix: &str, own_name: &str) -> Settings {
    let text = format!(
        "larder-regions 1\ngroup 1\nepoch 1\nself {own_name}\nregion r0 0 1 {peer}\nregion r1 1 1 {peer}\ninvalidate {prefix}*\n"
    );
    assert_eq!(site.ask(format!("REGION CONFIGURE {text:?}")), "OK");
    text.parse().unwrap()
}

/// Plays region r1 with a clock that is so far ahead, and returns the site's refusal of these messages.
fn refusal(site: &Site, settings: &Settings, ahead_ms: i64, messages: &[Message<'_>]) -> String {
    let mut client = site.server.connect();
    assert_eq!(client.ask("REGION LINK 1"), "OK");
    let settings = Settings { own_name: "r1".to_owned(), ..settings.clone() };
    let hello =
        Hello { settings, to: "r0".into(), time: now().saturating_add(ahead_ms), incarnation: 1 };
    let start = Message::Start { slots: Slots::filled(true), resumed: Slots::default() };
    for message in [Message::Hello(Box::new(hello)), start].iter().chain(messages) {
        let (mut bytes, mut frame) = (Vec::new(), Vec::new());
        message.encode(&mut bytes);
        put_frame(&mut frame, &bytes);
        client.send_bytes(&frame);
        // A real sender also waits for the answer to its first message.
        assert!(client.has_input_within(larder_testing::PATIENCE).unwrap());
    }
    let mut frames = Frames::default();
    loop {
        let mut byte = [0];
        client.read_exact(&mut byte).unwrap();
        frames.push(&byte);
        if let Some(frame) = frames.take().unwrap()
            && let Ok(Message::Refused(reason)) = Message::decode(&mut &frame[..])
        {
            return reason.to_owned();
        }
    }
}

fn now() -> Millis {
    Millis(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap())
}

#[test]
fn a_link_is_refused_for_wrong_clocks_and_foreign_keys() {
    let site = Site::start(&[]);
    let settings = configure(&site, &format!("127.0.0.1:{}", free_port()), "c:", "r0");
    site.ask("MSET local x c:k x");
    let deletion = |ahead_ms| {
        let mut bytes = Vec::new();
        State::invalidation(Stamp::at(now().saturating_add(ahead_ms)), None).encode(&mut bytes);
        bytes
    };
    let (usual, early) = (deletion(0), deletion(25 * 3_600_000));
    let mark = Message::Mark(Stamp::at(now().saturating_add(600_000)), SlotMap::default());
    let cases: [(i64, &[Message<'_>], &str); 6] = [
        (600_000, &[], "ms ahead of that of"),
        (-600_000, &[], "ms behind that of"),
        (0, &[Message::Change(b"c:k", &early)], "synchronize the clocks"),
        (0, &[mark], "synchronize the clocks"),
        (0, &[Message::Change(b"local", &usual)], "outside the agreed prefixes"),
        (0, &[Message::Change(b"c:k", b"junk")], "malformed"),
    ];
    // One at a time, because links of one sender replace each other.
    for (ahead_ms, messages, cause) in cases {
        let reason = refusal(&site, &settings, ahead_ms, messages);
        assert!(reason.contains(cause), "{cause}: {reason}");
    }
    assert_eq!(site.ask("MGET local c:k"), "x x");
    assert!(site.ask_error("REGION.APPLY c:k own x").contains("unknown command"));
}

#[test]
#[ignore = "needs several servers"]
fn a_link_names_different_prefixes_and_peers_that_are_no_regions() {
    let (a, b) = (Site::start(&[]), Site::start(&[]));
    configure(&a, &b.address(), "c:", "r0");
    a.until_link("is not a region");
    configure(&b, &a.address(), "d:", "r1");
    a.until_link("different prefixes");
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_link_names_a_peer_that_is_not_larder() {
    let (redis, c) = (Setup::peer(Peer::Redis70).start(), Site::start(&[]));
    let address = format!("127.0.0.1:{}", redis.port);
    let (status, text) = geo(&format!("create --yes {PREFIX} a={} b={address}", c.address()));
    assert!(status == 1 && text.contains("has no regions"), "{text}");
    configure(&c, &address, "c:", "r0");
    c.until_link("it is not Larder");
}

#[test]
#[ignore = "needs several servers"]
fn a_second_server_with_the_name_of_a_region_is_refused() {
    let (a, b) = pair(PREFIX);
    let twin = Site::start(&[]);
    assert_eq!(twin.ask(format!("REGION CONFIGURE {:?}", b.ask("REGION SETTINGS"))), "OK");
    until("one of the two is refused", || {
        [&b, &twin].iter().any(|it| it.field("region_peer0").contains("must not have one name"))
    });
    let (status, text) = geo(&format!("create --yes {PREFIX} x={} x={}", a.address(), b.address()));
    assert!(status == 1 && text.contains("listed twice"), "{text}");
}

#[test]
#[ignore = "needs several servers"]
fn a_region_restored_from_an_old_backup_drops_its_cached_keys() {
    let (a, mut b) = pair(PREFIX);
    b.ask("MSET c:deleted old local kept");
    assert_eq!(b.ask("SAVE"), "OK");
    a.ask("DEL c:deleted");
    settle(&[&a, &b]);
    b.restart();
    b.until("KEYS *", "local");
    until("all slots are repaired", || b.field("region_stale_slots") == "16384");
}

#[test]
#[ignore = "needs several servers"]
fn a_full_memory_refuses_tombstones_until_the_cut_ends() {
    let (a, b) = pair(PREFIX);
    set_cut(&[&a, &b], true);
    a.ask("SET c:held x");
    a.ask("CONFIG SET maxmemory 1");
    until("deletions of absent keys are refused", || {
        a.ask_any("DEL c:absent").contains("a region is unreachable")
    });
    assert_eq!(a.ask("DEL c:held"), 1);
    set_cut(&[&a, &b], false);
    a.until("DEL c:absent", "0");
}

#[test]
#[ignore = "needs several servers"]
fn a_region_refuses_what_would_not_reach_the_others() {
    let (a, _b) = pair(PREFIX);
    for line in ["SWAPDB 0 1", "PSYNC ? -1"] {
        assert!(a.ask_error(line).contains("is not allowed in a region"), "{line}");
    }
    let replies = a.server.connect().pipeline_any(["MULTI", "FLUSHDB", "EXEC"]);
    assert!(replies[2].contains("Send it by itself"), "{replies:?}");
    let script = "redis.set_repl(redis.REPL_NONE) return redis.call('DEL', KEYS[1])";
    assert!(a.ask_error(format!("EVAL {script:?} 1 c:k")).contains("set_repl"));
    assert!(a.ask_error("SELECT 255").contains("out of range"));
    let replica = Site::replica_of(&a, &["--replica-read-only", "no"]);
    assert!(replica.ask_error("DEL c:k").starts_with("READONLY"));
}

#[test]
#[ignore = "needs several servers"]
fn links_log_in_with_a_right_of_their_own() {
    let options =
        ["--user", "link", "on", ">secret", "+region|link", "--user", "idle", "on", ">secret"];
    let (a, b) = (Site::start(&options), Site::start(&options));
    create(PREFIX, &[&a, &b]);
    for (user, password, shown) in [
        ("link", "wrong", "WRONGPASS"),
        ("idle", "secret", "+region|link"),
        ("link", "secret", "state=up"),
    ] {
        a.ask(format!("CONFIG SET region-user {user} region-auth {password}"));
        set_cut(&[&b], true);
        a.until_link("state=down");
        set_cut(&[&b], false);
        a.until_link(shown);
    }
}

#[test]
#[ignore = "needs several servers"]
fn links_over_tls_verify_the_name_of_the_peer() {
    let folder = Folder::new("regions-tls");
    let place = folder.path("tls").display().to_string();
    assert!(run(&["tls-init", &place]).status.success());
    let start = || {
        let (port, tls_port) = (free_port(), free_port());
        let words = format!(
            "--port {port} --tls-port {tls_port} --bind 127.0.0.1 127.0.0.2 --tls-regions yes --protected-mode no \
             --tls-cert-file {place}/server.crt --tls-key-file {place}/server.key --tls-ca-cert-file {place}/ca.crt"
        );
        (start_exactly(PROGRAM, &words.split(' ').collect::<Vec<_>>(), port), tls_port)
    };
    let ((a, a_port), (b, b_port)) = (start(), start());
    let login =
        format!("--tls --cacert {place}/ca.crt --cert {place}/server.crt --key {place}/server.key");
    let (status, text) =
        geo(&format!("create --yes {PREFIX} a=localhost:{a_port} b=127.0.0.1:{b_port} {login}"));
    assert_eq!(status, 0, "{text}");
    b.ask("SET c:k b");
    a.ask("DEL c:k");
    until("the deletion arrives", || b.ask_any("GET c:k") == "nil");
    if cfg!(target_os = "linux") {
        let (status, text) = geo(&format!(
            "add-region --yes --timeout 1 localhost:{a_port} b=127.0.0.2:{b_port} {login}"
        ));
        assert_eq!(status, 1, "{text}");
        until("the name is refused", || {
            a.ask("INFO regions").contains("does not list the name 127.0.0.2")
        });
    }
    assert!(fs::read_to_string(a.home.path("regions.conf")).unwrap().contains("self a"));
}
