//! Starts the real program and sends it pipelines whose replies are read late or never. It must never touch a server that it did
//! not start.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use larder_testing::{Client, Folder, PATIENCE, until};

use crate::harness::larder;

/// Many client libraries send a whole pipeline before they read its first reply. More of it than the kernel holds on its way.
const REQUESTS: usize = 300_000;
const TEXT: &str = "forty bytes that come back as they came.";

#[test]
fn a_long_pipeline_is_served_before_its_replies_are_read() {
    let server = larder().start();
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    stream.set_write_timeout(Some(PATIENCE)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let request = format!("*2\r\n$4\r\nECHO\r\n${}\r\n{TEXT}\r\n", TEXT.len());
    stream.write_all(request.repeat(REQUESTS).as_bytes()).unwrap();
    let reply = format!("${}\r\n{TEXT}\r\n", TEXT.len());
    let mut replies = vec![0; reply.len() * REQUESTS];
    stream.read_exact(&mut replies).unwrap();
    assert!(replies == reply.repeat(REQUESTS).as_bytes());
}

/// A message to thousands is work for a whole turn: who came behind its publisher is not behind all his others, too.
#[test]
#[ignore = "measures time"]
fn timed_who_publishes_to_many_lets_others_in_between() {
    const MESSAGES: usize = 20;
    let options = ["--client-output-buffer-limit", "pubsub 0 0 0", "--enable-debug-command", "yes"];
    let server = larder().args(&[&options[..], &["--workers", "1"]].concat()).start();
    let (mut listening, mut sleeping) = (server.connect(), server.connect());
    let (mut publishing, mut other) = (server.connect(), server.connect());
    // Each of them matches the channel.
    let pattern = |number: usize| -> String {
        (0..13).map(|bit| if number >> bit & 1 == 0 { 'a' } else { '?' }).collect()
    };
    for number in 0..5000 {
        listening.ask(format!("PSUBSCRIBE {}", pattern(number)));
    }
    assert_eq!([publishing.ask("PING"), other.ask("PING")], ["PONG", "PONG"]);
    std::thread::spawn(move || std::io::copy(&mut listening, &mut std::io::sink()));
    // What comes meanwhile is read in one turn, in this order.
    sleeping.send("DEBUG SLEEP 0.3");
    std::thread::sleep(Duration::from_millis(100));
    let message = format!("PUBLISH {} {}\r\n", pattern(0), "x".repeat(7000));
    publishing.send_bytes(message.repeat(MESSAGES));
    let publisher = std::thread::spawn(move || {
        (0..MESSAGES).for_each(|_| drop(publishing.read()));
    });
    assert_eq!(other.ask("PING"), "PONG");
    assert!(!publisher.is_finished());
    publisher.join().unwrap();
}

/// Asking for the configuration is what every client library does: it must not wait for the slowest command of all.
#[test]
#[ignore = "measures time"]
fn timed_who_looks_at_the_configuration_waits_for_nobody() {
    const COUNTS: usize = 100;
    let server = larder().args(&["--workers", "2", "--spread-connections", "yes"]).start();
    let mut counting = server.connect();
    counting.ask("SETRANGE long 100000000 x");
    let others: Vec<_> = (0..4).map(|_| server.connect()).collect();
    counting.send_bytes("BITCOUNT long\r\n".repeat(COUNTS));
    std::thread::sleep(Duration::from_millis(50));
    let asking = others.into_iter().map(|mut client| {
        std::thread::spawn(move || {
            client.ask("CONFIG GET hz");
            Instant::now()
        })
    });
    let asking: Vec<_> = asking.collect();
    (0..COUNTS).for_each(|_| drop(counting.read()));
    let counted = Instant::now();
    let first = asking.into_iter().map(|answered| answered.join().unwrap()).min();
    assert!(first.unwrap() < counted);
}

/// A publisher may be served by another thread: what is on its way when a client leaves the channel must not come
/// among the replies to its next commands.
#[test]
fn nothing_is_heard_of_a_channel_after_leaving_it() {
    let server = larder().args(&["--workers", "2", "--spread-connections", "yes"]).start();
    let (over, mut late) = (AtomicBool::new(false), Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut client = server.connect();
                while !over.load(Ordering::Relaxed) {
                    client.ask("PUBLISH news text");
                }
            });
        }
        let mut client = server.connect();
        for _ in 0..1000 {
            client.ask("SUBSCRIBE news");
            let mut answer = client.ask("UNSUBSCRIBE news");
            while answer[0] != "unsubscribe" {
                answer = client.read();
            }
            late.extend((0..3).map(|_| client.ask("PING")).find(|answer| answer != "PONG"));
        }
        over.store(true, Ordering::Relaxed);
    });
    assert!(late.is_empty(), "{} times: {:?}", late.len(), late[0]);
}

/// The thread that deletes them holds their locks meanwhile.
#[test]
#[ignore = "measures time"]
fn timed_many_keys_that_somebody_caches_are_deleted_at_once() {
    const KEYS: usize = 100_000;
    let server = larder().start();
    let (mut caching, mut other) = (server.connect(), server.connect());
    caching.ask("HELLO 3");
    assert_eq!(caching.ask("CLIENT TRACKING ON"), "OK");
    let ask = |client: &mut Client, name: &str, value: &str| {
        let keys: String = (0..KEYS).map(|key| format!(" {key:05} {value}")).collect();
        client.ask(format!("{name}{keys}"))
    };
    assert_eq!(ask(&mut other, "MSET", "v"), "OK");
    assert_eq!(ask(&mut caching, "MGET", "").array().len(), KEYS);
    let begun = Instant::now();
    assert_eq!(ask(&mut other, "DEL", ""), KEYS.to_string());
    assert!(begun.elapsed() < Duration::from_secs(15), "{:?}", begun.elapsed());
}

/// Those of a TLS greeting come first on a connection, or are none.
#[test]
fn any_bytes_may_stand_in_a_long_first_value() {
    let server = larder().start();
    let mut client = server.connect();
    let head = "*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$4\r\n";
    client.send_bytes(head);
    let read = format!("tot-net-in={} ", head.len());
    until("its beginning is read", || server.ask("CLIENT LIST").contains(&read));
    client.send_bytes(b"\x16\x03\x01\x02\r\n");
    assert_eq!(client.read(), "OK");
}

#[test]
fn nothing_runs_behind_a_reply_that_is_too_long() {
    let limit = ["--client-output-buffer-limit", "normal 100kb 0 0"];
    let server = larder().args(&limit).start();
    for len in [50_000, 70_000] {
        assert_eq!(server.ask(["SET", "key", &"x".repeat(len)]), "OK");
        let mut client = server.connect();
        client.send_bytes(b"MGET key key key key key\r\nDEL key\r\n");
        assert!(client.is_closed());
        assert_eq!(server.ask("EXISTS key"), 1);
    }
}

#[test]
fn who_redirects_its_news_knows_when_the_other_has_gone() {
    let server = larder().start();
    for options in ["", "BCAST"] {
        let (mut reading, mut told) = (server.connect(), server.connect());
        let id = told.ask("CLIENT ID").text();
        assert_eq!(reading.ask(format!("CLIENT TRACKING ON REDIRECT {id} {options}")), "OK");
        drop(told);
        until("it knows", || {
            reading.ask("CLIENT TRACKINGINFO")["flags"].contains("broken_redirect")
        });
    }
}

/// One worker runs what many have sent, for a tenth of a second, before it reads the one who is told. Meanwhile a key changes on the
/// other worker, and who has seen that sends one more request.
#[test]
fn news_come_before_the_reply_to_what_was_sent_later() {
    let server = larder().args(&["--workers", "2", "--spread-connections", "yes"]).start();
    let (mut busy, mut others) = (Vec::new(), Vec::new());
    for _ in 0..19 {
        // They are given to the workers in turn.
        busy.push(server.connect());
        others.push(server.connect());
    }

    assert_eq!(others[0].ask("SETRANGE long 999999 x"), 1_000_000);
    assert_eq!(others[0].ask("SETRANGE short 199999 x"), 200_000);
    let (mut told, mut first) = (busy.pop().unwrap(), busy.pop().unwrap());
    told.ask("HELLO 3");
    assert_eq!(told.ask("CLIENT TRACKING ON BCAST"), "OK");
    first.send_bytes("BITCOUNT long\r\n".repeat(255));
    std::thread::sleep(Duration::from_millis(5));
    busy.iter_mut().for_each(|client| client.send_bytes("BITCOUNT short\r\n".repeat(255)));
    told.send_bytes("PING\r\n");
    first.read();
    std::thread::sleep(Duration::from_millis(20));
    assert_eq!(others[0].ask("SET key 1"), "OK");
    told.send_bytes("ECHO late\r\n");
    let replies = [(); 3].map(|()| told.read());
    assert_eq!(replies[2], "late", "{replies:?}");
}

/// What a client has sent whole before it closes runs, though its replies find nobody.
#[test]
fn what_arrived_before_the_close_is_run() {
    // As much as arrives before the other side has to make room.
    const COMMANDS: usize = 3_000;
    let folder = Folder::new("before-close");
    for options in [&[][..], &["--appendonly", "yes", "--appendfsync", "always"]] {
        let server = larder().dir(&folder).args(options).start();
        for round in 1..=5 {
            let mut client = server.connect();
            client.send_bytes("RPUSH list x\r\n".repeat(COMMANDS));
            drop(client);
            let wanted = (round * COMMANDS).to_string();
            until("all have run", || server.ask_any("LLEN list") == wanted.clone());
        }
    }
}

/// Client libraries count replies: a line too many is taken for one.
#[test]
fn nothing_follows_the_answer_to_the_last_command_of_a_monitor() {
    let server = larder().start();
    let mut client = server.connect();
    assert_eq!(client.ask("MONITOR"), "OK");
    // The second is not answered.
    client.send_bytes(b"MONITOR\r\nQUIT\r\n");
    let mut rest = String::new();
    client.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "+OK\r\n");
    // The client libraries of some languages look for the version here.
    assert!(server.ask("LOLWUT").text().lines().last().unwrap().starts_with("Redis ver. "));
}
