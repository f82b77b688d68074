//! A primary slows its writers for a replica that advances, and for no other. The test plays the replica.

use std::io::{BufRead, Read};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use larder_testing::{Client, Server, until};

use crate::harness::larder;

fn primary() -> Server {
    let setup = larder().option("workers", 2).option("spread-connections", "yes");
    setup.option("client-output-buffer-limit", "replica 0 0 0").start()
}

/// The link of a replica that has just read its copy.
fn synced_replica(primary: &Server, capabilities: &str) -> Client {
    let mut link = primary.connect();
    link.ask(format!("REPLCONF listening-port 1 capa psync2 {capabilities}"));
    link.send("PSYNC ? -1");
    let mut lines = (&mut link).lines().map(Result::unwrap);
    let len = lines.find_map(|line| line.strip_prefix('$')?.parse().ok()).unwrap();
    link.read_exact(&mut vec![0; len]).unwrap();
    link
}

/// The same once it has caught up.
fn online_replica(primary: &Server, capabilities: &str) -> Client {
    let mut link = synced_replica(primary, capabilities);
    until("the replica is online and has a write", || {
        link.send("REPLCONF ACK 0");
        primary.ask("SET first 1");
        link.has_input_within(Duration::from_millis(100)).unwrap()
    });
    link
}

/// Writes a megabyte.
fn write(client: &mut Client) {
    client.pipeline((0..10).map(|key| format!("SET {key} {}", "x".repeat(100_000))));
}

/// Writes a burst, and returns whether any write has had to wait. Small requests can stay below the writers' floor,
/// and the primary lifts its limit until the replica has caught up.
fn has_waited(primary: &Server, writer: &mut Client) -> bool {
    if primary.field("repl_pace") != "lifted" {
        let value = "x".repeat(100_000);
        writer.pipeline((0..80).map(|key| format!("SET {key} {value}")));
    }
    primary.figure("repl_paced_writes") > 0
}

/// Runs `scene` while the link is read at 12 MB/s at most.
fn while_reading_slowly(mut link: Client, scene: impl FnOnce()) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Relaxed);
        }
    }
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut piece = vec![0; 256 << 10];
            link.set_timeout(Duration::from_millis(100)).unwrap();
            while !is_over.load(Relaxed) {
                // A timeout only means that the writer has paused.
                let _ = link.read_exact(&mut piece);
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        let _stop = Stop(&is_over);
        scene();
    });
}

#[test]
fn writers_wait_for_a_slow_replica_and_are_free_once_it_is_gone() {
    let primary = primary();
    let mut writer = primary.connect();
    let link = online_replica(&primary, "");
    let mut acknowledgements = Client::over(link.socket().try_clone().unwrap()).unwrap();
    while_reading_slowly(link, || {
        until("a write has waited", || {
            // The first acknowledgement may have come during the sync, when a replica does not count yet.
            acknowledgements.send("REPLCONF ACK 0");
            has_waited(&primary, &mut writer)
        });
        assert_eq!(primary.ask("STRLEN 0"), 100_000);
    });
    drop(acknowledgements);
    until("the limit ends", || primary.field("repl_pace") == "free");
    let waits = primary.figure("repl_paced_writes");
    (0..5).for_each(|_| write(&mut writer));
    assert_eq!(primary.figure("repl_paced_writes"), waits);
}

#[test]
fn writers_also_wait_for_a_replica_that_has_never_caught_up_since_its_sync() {
    let primary = primary();
    let (link, mut writer) = (synced_replica(&primary, ""), primary.connect());
    let mut acknowledgements = Client::over(link.socket().try_clone().unwrap()).unwrap();
    (0..15).for_each(|_| write(&mut writer));
    while_reading_slowly(link, || {
        until("a write has waited", || {
            acknowledgements.send("REPLCONF ACK 0");
            has_waited(&primary, &mut writer)
        });
    });
}

#[test]
fn a_replica_that_hangs_slows_nobody() {
    let primary = primary();
    let (_link, mut writer) = (online_replica(&primary, ""), primary.connect());
    // While the buffers of its socket fill, a replica cannot be told from one that advances.
    (0..15).for_each(|_| write(&mut writer));
    // On a busy machine, they may fill only later.
    until("no write of a burst waits", || {
        let waits = primary.figure("repl_paced_writes");
        (0..15).for_each(|_| write(&mut writer));
        primary.figure("repl_paced_writes") == waits && primary.field("repl_pace") == "free"
    });
    assert_eq!(primary.figure("connected_slaves"), 1);
}

#[test]
fn nobody_waits_without_the_option_or_for_a_replica_that_is_never_promoted() {
    for (option, capabilities) in [("no", ""), ("yes", "capa never-promoted")] {
        let primary = primary();
        primary.ask(format!("CONFIG SET repl-pace-writes {option}"));
        let mut writer = primary.connect();
        while_reading_slowly(online_replica(&primary, capabilities), || {
            (0..30).for_each(|_| write(&mut writer));
            assert_eq!(primary.figure("repl_paced_writes"), 0);
        });
    }
}
