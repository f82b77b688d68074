//! The memcached port of a lone server, and `larder memcached`. `cargo xtask check memcached-differential` compares the replies with
//! memcached's.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use larder_testing::{Folder, free_port, until};

use crate::harness::memcached::Memcached;
use crate::harness::{PROGRAM, larder, launch_exactly, refusal};

#[test]
fn both_protocols_see_the_same_strings() {
    let server = larder().option("workers", "2").start();
    let mut client = Memcached::of(&server);
    assert_eq!(client.ask("set a 7 1000 2|41"), "STORED");
    assert_eq!(server.ask("INCR a"), 42);
    assert!((900..=1000).contains(&server.ask("TTL a").number::<i32>()));
    server.ask("SET plain text");
    server.ask("RPUSH list x");
    assert_eq!(client.ask("get a list missing plain"), "VALUE a 7 2|42|VALUE plain 0 4|text|END");
    let cas = client.ask("mg plain c").replace("HD c", "");
    assert_eq!(
        client.ask(format!("cas plain 0 0 1 {cas}|x|cas plain 0 0 1 {cas}|y")),
        "STORED|EXISTS"
    );
    assert_eq!(
        client.ask("ms e 1 E77 c|x|md e x I|mg e s|mg a C1 v"),
        "HD c77|HD|HD s0 X W|VA 2|42"
    );
    let counts = ["get_hits", "get_misses", "cmd_set", "cas_hits", "cas_badval", "curr_items"];
    assert_eq!(counts.map(|name| client.stat(name)), [5, 2, 4, 1, 1, 4]);
    assert!(server.ask("INFO stats").contains("memcached_get_hits:5\r\n"));
    assert!(!server.ask("COMMAND LIST").contains("mc.get"));
    assert_eq!(
        client.ask("incr a 18446744073709551573|incr a 3|decr a 5"),
        "18446744073709551615|2|0"
    );
    assert_eq!(client.ask("stats reset|flush_all"), "RESET|OK");
    assert_eq!(client.stat("get_hits"), 0);
    assert_eq!(server.ask("DBSIZE"), "0");
}

#[test]
fn a_delayed_flush_takes_what_was_stored_meanwhile_unless_another_replaces_it() {
    let server = larder().start();
    let mut client = Memcached::of(&server);
    assert_eq!(client.ask("flush_all 1|flush_all 10000|set a 0 0 1|1"), "OK|OK|STORED");
    std::thread::sleep(std::time::Duration::from_millis(1200));
    assert_eq!(client.ask("mg a|flush_all 2|set b 0 0 1|1"), "HD|OK|STORED");
    until("the flush comes", || client.ask("get a") == "END");
    assert_eq!(client.ask("set c 0 0 1|1|mg c"), "STORED|HD");
}

#[test]
fn logins_are_users_with_the_rights_of_the_redis_commands() {
    let port = free_port();
    let reader = ["--user", "reader", "on", ">pass word", "~app:*", "+get"];
    let options =
        [&["--memcached-port", &port.to_string(), "--requirepass", "secret"][..], &reader]
            .concat()
            .join("\n");
    let server = larder().args(&options.lines().collect::<Vec<_>>()).start();
    let mut owner = Memcached::to(port);
    owner.send("get app:a|set x 0 0 9|default x");
    assert_eq!(
        [owner.line(), owner.line()],
        ["CLIENT_ERROR unauthenticated", "CLIENT_ERROR authentication failure"]
    );
    assert_eq!(
        owner.ask("set x 0 0 14|default secret|set app:a 0 0 1|1|set other 0 0 1|2"),
        "STORED|STORED|STORED"
    );

    let mut reader = Memcached::to(port);
    assert_eq!(
        reader.ask("set x 0 0 16|reader pass word|get app:a"),
        "STORED|VALUE app:a 0 1|1|END"
    );
    for request in [
        "get other app:a",
        "delete app:a",
        "mg app:a T1",
        "mg app:b N1",
        "incr app:a 1",
        "stats",
        "lru_crawler metadump all",
    ] {
        let reply = reader.ask(request);
        assert!(
            reply.starts_with("CLIENT_ERROR NOPERM") && !reply.contains('|'),
            "{request}: {reply}"
        );
    }
    assert!(reader.ask("incr app:a 1").ends_with("the 'incrby' command"));
    assert_eq!(reader.ask("flush_all"), "CLIENT_ERROR flush_all not allowed");
    let mut redis = server.connect();
    redis.ask("AUTH reader \"pass word\"");
    assert!(redis.ask_error("mc.set app:a \"\" 2").starts_with("NOPERM"));

    let mut binary = Memcached::to(port);
    assert_eq!(binary.ask_binary(0x21, [b"", b"PLAIN", b"\0reader\0wrong"]).0, 0x20);
    assert_eq!(binary.ask_binary(0x21, [b"", b"PLAIN", b"\0reader\0pass word"]).0, 0);
    assert_eq!(binary.ask_binary(0, [b"", b"app:a", b""]), (0, b"\0\0\0\x001".to_vec()));
    assert_eq!(binary.ask_binary(0, [b"", b"other", b""]).0, 0x20);
    let mut stranger = Memcached::to(port);
    assert_eq!(
        (stranger.ask_binary(0, [b"", b"app:a", b""]).0, stranger.line()),
        (0x20, "closed".to_owned())
    );
}

#[test]
fn pauses_and_memory_limits_apply() {
    let server = larder().args(&["--appendonly", "yes", "--appendfsync", "always"]).start();
    let (mut writer, mut reader) = (Memcached::of(&server), Memcached::of(&server));
    writer.ask("set a 0 0 1|1|set b 0 0 1|2");
    server.ask("CLIENT PAUSE 600000 WRITE");
    writer.send("get a|gat 100 a b|incr a 1");
    assert_eq!([writer.line(), writer.line(), writer.line()], ["VALUE a 0 1", "1", "END"]);
    assert_eq!(reader.ask("mg a v t"), "VA 1 t-1|1");
    server.ask("CLIENT UNPAUSE");
    assert_eq!(writer.ask("mg a v"), "VALUE a 0 1|1|VALUE b 0 1|2|END|2|VA 1|2");
    server.ask("CONFIG SET maxmemory 1");
    assert_eq!(
        writer.ask("set c 0 0 1|1|delete a"),
        "SERVER_ERROR out of memory storing object|DELETED"
    );
}

#[test]
fn bad_input_gets_an_error_and_harms_nobody() {
    let server = larder().start();
    let mut client = Memcached::of(&server);
    let large = "x".repeat(1 << 20);
    let too_large = client.ask(format!("set a 0 0 1|1|set a 0 0 {}|{large}|get a", large.len()));
    assert_eq!(too_large, "STORED|SERVER_ERROR object too large for cache|END");
    assert_eq!(client.ask("*2|$3|GET|$1|a"), "ERROR|ERROR|ERROR|ERROR|ERROR");
    // A key with line ends cannot forge a line of a listing.
    assert_eq!(Memcached::of(&server).ask_binary(1, [&[0; 8], b"a\r\nEND", b"v"]).0, 0);
    assert!(client.ask("lru_crawler metadump all").starts_with("key=a%0D%0AEND exp=-1 "));
    assert_eq!(client.ask("lru_crawler mgdump all"), "mg YQ0KRU5E b|EN");
    assert_eq!(Memcached::of(&server).ask("POST / HTTP/1.1|Host: x||flush_all"), "closed");
    let mut endless = Memcached::of(&server);
    endless.0.send_bytes([b'x'; 3000]);
    assert_eq!(endless.line(), "closed");

    // A client asks for 20 GB and reads none of it.
    assert_eq!(client.ask(format!("set big 0 0 1000000|{}", &large[..1_000_000])), "STORED");
    let mut deaf = Memcached::of(&server);
    deaf.send(&format!("get{}", " big".repeat(20_000)));
    let mut hits = 0;
    until("the server stops answering it", || {
        std::thread::sleep(std::time::Duration::from_millis(100));
        std::mem::replace(&mut hits, client.stat("get_hits")) == hits && hits > 0
    });
    assert!(hits < 1000, "{hits} values wait");
    assert_eq!(client.stat("curr_items"), 2);
}

#[test]
fn a_listing_has_every_item_once() {
    let server = larder().option("enable-debug-command", "yes").start();
    server.ask("DEBUG POPULATE 3000");
    let mut client = Memcached::of(&server);
    let listing = client.ask("lru_crawler mgdump all");
    let lines: std::collections::BTreeSet<&str> = listing.split('|').collect();
    assert_eq!((lines.len(), listing.split('|').count()), (3001, 3001));
    assert_eq!(client.ask("stats cachedump 1 250").split('|').count(), 251);
}

#[test]
fn the_program_takes_debians_file_and_evicts() {
    let folder = Folder::new("memcached-program");
    let (port, log) = (free_port(), folder.path("log").display().to_string());
    let file = folder.file(
        "memcached.conf",
        &format!("# A comment\nlogfile {log}\n-m 64\n-p {port}\n-l 127.0.0.1\n-U 0\n"),
    );
    let mut server =
        launch_exactly(PROGRAM, &["memcached", &file, "-m", "8", "-t", "1", "-A"], port);
    until("it listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    let (mut client, value) = (Memcached::to(port), "x".repeat(20_000));
    for key in 0..800 {
        assert_eq!(client.ask(format!("set {key} 0 0 20000|{value}")), "STORED");
    }
    assert_eq!(client.stat("limit_maxbytes"), 8 << 20);
    assert!(client.stat("evictions") > 300 && client.stat("curr_items") > 100);
    assert!(
        client.ask("config get cluster").ends_with(&format!("|1|127.0.0.1|127.0.0.1|{port}||END"))
    );
    assert_eq!(client.ask("shutdown"), "closed");
    assert_eq!(server.ended(), Some(0));
    assert!(refusal(&["memcached", "-p", "0", "-U", &port.to_string()]).contains("no UDP"));
}

#[test]
fn the_program_listens_on_a_unix_socket() {
    let folder = Folder::new("memcached-socket");
    let socket = folder.path("socket");
    let _server =
        launch_exactly(PROGRAM, &["memcached", "-s", socket.to_str().unwrap(), "-F"], free_port());
    until("it listens", || UnixStream::connect(&socket).is_ok());
    let (mut stream, mut replies) = (UnixStream::connect(&socket).unwrap(), String::new());
    stream.write_all(b"flush_all\r\nshutdown\r\nquit\r\n").unwrap();
    stream.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, "CLIENT_ERROR flush_all not allowed\r\nERROR: shutdown not enabled\r\n");
}
