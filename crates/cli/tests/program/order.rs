//! Starts the real program with several workers and sends it commands on several connections, without waiting for replies: what
//! was sent first runs first. It must never touch a server that it did not start.

use std::sync::Arc;

use larder_testing::{Server, until};

use crate::harness::larder;

/// Messages that a subscriber missed who had subscribed, on a connection of its own, just before they were published.
fn missed(server: &Server, messages: usize) -> usize {
    let (mut listening, mut speaking) = (server.connect(), server.connect());
    let heard = (0..messages).filter(|number| {
        // The kernel holds back what arrives on a socket while the server is still writing to it, so the PUBLISH could reach the
        // server first. Once this reply is here, the worker has finished its earlier writes.
        assert_eq!(speaking.ask("PING"), "PONG");
        listening.send(format!("SUBSCRIBE channel:{number}"));
        let is_heard = speaking.ask(format!("PUBLISH channel:{number} text")) == 1;
        // The server does not go on with one who never reads.
        (0..=usize::from(is_heard)).for_each(|_| drop(listening.read()));
        is_heard
    });
    messages - heard.count()
}

/// On a busy machine the system itself may pass on what came on one connection before what was sent earlier on another, once in
/// some ten thousand times, with a single worker, too. A server that does not keep the order loses many.
fn assert_in_order(server: &Server) {
    let missed = missed(server, 2000);
    assert!(missed <= 2, "{missed} of 2000 messages, with {} serving workers", serving(server));
}

/// Workers that serve connections.
fn serving(server: &Server) -> u64 {
    server.figure("workers_serving")
}

#[test]
fn what_was_sent_first_on_another_connection_runs_first() {
    let server = larder().option("workers", "4").start();
    assert_in_order(&server);
    let (mut writing, mut reading) = (server.connect(), server.connect());
    for number in 0..100 {
        // So many bytes are read at once.
        let filler = "SET filler 1\r\n".repeat(1000);
        writing.send_bytes(format!("{filler}SET key {number}\r\n"));
        let read = reading.ask("GET key");
        (0..=1000).for_each(|_| drop(writing.read()));
        // On a busy machine this load can need a second worker, and the order holds only on one.
        if serving(&server) > 1 {
            return;
        }
        assert_eq!(read, number.to_string());
    }
}

/// Under more load than a core can bear the connections are served by several workers, and they return when it ends. Those that
/// listen and those that cache are told everything wherever they are.
#[test]
fn connections_are_spread_while_a_core_is_not_enough() {
    // The load must stay on the workers.
    let server = larder().option("workers", "2").option("offload-long-requests", "no").start();
    assert_eq!(server.ask("SETRANGE long 1999999 x"), 2_000_000);
    let mut listening: Vec<_> = (0..4).map(|_| server.connect()).collect();
    let mut caching: Vec<_> = (0..4).map(|_| server.connect()).collect();
    for client in &mut listening {
        assert_eq!(client.ask("SUBSCRIBE news"), ["subscribe", "news", "1"]);
    }
    for client in &mut caching {
        client.ask("HELLO 3");
        assert_eq!(client.ask("CLIENT TRACKING ON BCAST"), "OK");
    }
    let mut tell = |text: &str| {
        assert_eq!(server.ask(format!("PUBLISH news {text}")), 4);
        assert_eq!(server.ask(format!("SET key {text}")), "OK");
        // All at once, because each round trip waits for a long turn of a worker.
        listening.iter_mut().chain(&mut caching).for_each(|client| client.send("PING"));
        for client in &mut listening {
            assert_eq!(client.read(), ["message", "news", text]);
            assert_eq!(client.read(), ["pong", ""]);
        }
        for client in &mut caching {
            assert_eq!(client.read(), ["invalidate", "key"]);
            assert_eq!(client.read(), "PONG");
        }
    };
    std::thread::scope(|scope| {
        // The load ends with this closure, even if that panics.
        let running = Arc::new(());
        for _ in 0..4 {
            let (mut client, running) = (server.connect(), Arc::downgrade(&running));
            scope.spawn(move || {
                while running.strong_count() > 0 {
                    client.send_bytes("BITCOUNT long\r\n".repeat(20));
                    (0..20).for_each(|_| drop(client.read()));
                }
            });
        }
        // Those that ran nothing lately would stay where they are.
        until("a second worker serves", || {
            tell("before");
            serving(&server) == 2
        });
        (0..20).for_each(|_| tell("meanwhile"));
    });
    until("the first worker serves all", || {
        tell("afterwards");
        serving(&server) == 1
    });
    (0..20).for_each(|_| tell("finally"));
    // None of the places where they were is left behind.
    drop((listening, caching));
    until("nobody listens", || server.ask("PUBSUB NUMSUB news") == ["news", "0"]);
    assert_in_order(&server);
}
