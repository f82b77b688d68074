//! Many workers: connections that keep moving between them, the tables that they share, and workers without work.

use larder_testing::{Server, until};

use crate::harness::larder;

/// Options with which connections move ten times a second.
pub const SHUFFLED: [&str; 6] =
    ["--workers", "4", "--spread-connections", "yes", "--shuffle-connections", "yes"];

/// Runs rounds until connections have had many chances to move.
pub fn while_moving(mut round: impl FnMut(usize)) {
    let begun = std::time::Instant::now();
    (0..).take_while(|at| *at < 3 || begun.elapsed().as_millis() < 1500).for_each(&mut round);
}

#[test]
fn all_subscribers_of_a_channel_receive_one_order() {
    let server = larder().args(&SHUFFLED).start();
    let mut subscribers: Vec<_> = (0..4).map(|_| server.connect()).collect();
    let mut publishers: Vec<_> = (0..3).map(|_| server.connect()).collect();
    subscribers.iter_mut().for_each(|client| drop(client.ask("SUBSCRIBE price")));
    while_moving(|_| {
        for (who, client) in publishers.iter_mut().enumerate() {
            client.send_bytes(format!("PUBLISH price {who}\r\n").repeat(500));
        }
        let mut orders: Vec<String> = subscribers
            .iter_mut()
            .map(|it| (0..1500).map(|_| it.read()[2].text()).collect())
            .collect();
        orders.dedup();
        assert_eq!(orders.len(), 1);
        publishers.iter_mut().for_each(|it| (0..500).for_each(|_| assert_eq!(it.read(), 4)));
    });
}

#[test]
fn connections_move_with_unsent_replies_and_at_the_commit_gate() {
    let server =
        larder().args(&SHUFFLED).args(&["--appendonly", "yes", "--appendfsync", "always"]).start();
    let value = "v".repeat(60_000);
    assert_eq!(server.ask(format!("SET large {value}")), "OK");
    let mut clients: Vec<_> = (0..6).map(|_| server.connect()).collect();
    while_moving(|round| {
        for (who, client) in clients.iter_mut().enumerate() {
            client.send_bytes(format!("INCR count{who}\r\nGET large\r\n").repeat(100));
        }
        for client in &mut clients {
            for count in 1..=100 {
                assert_eq!(client.read().text(), (100 * round + count).to_string());
                assert!(client.read() == value.as_str());
            }
        }
    });
}

fn pipeline(server: &Server, count: usize, request: impl Fn(usize) -> String) {
    let mut client = server.connect();
    client.send_bytes((0..count).map(|at| request(at) + "\r\n").collect::<String>());
    (0..count).for_each(|_| drop(client.read()));
}

#[test]
fn idle_workers_sleep_but_help_with_a_mass_expiry() {
    let server = larder().args(&["--workers", "16", "--enable-debug-command", "yes"]).start();
    // The second round needs the shares that the first has lent out.
    for round in 1..=2 {
        assert_eq!(server.ask("DEBUG SET-ACTIVE-EXPIRE 0"), "OK");
        pipeline(&server, 50_000, |at| format!("SET key{at} 1 PX 100"));
        assert_eq!(server.ask("DEBUG SET-ACTIVE-EXPIRE 1"), "OK");
        until("all keys expire", || server.figure("expired_keys") == round * 50_000);
    }
    until("only the first worker ticks", || {
        let before = server.figure("eventloop_cycles");
        std::thread::sleep(std::time::Duration::from_millis(500));
        server.figure("eventloop_cycles") - before < 30
    });
}

#[test]
fn keys_expire_beside_a_slot_that_is_held() {
    let server = larder().args(&["--workers", "2", "--busy-reply-threshold", "50"]).start();
    let mut holder = server.connect();
    holder.send_bytes("SET {a}due 1 PX 300\r\nEVAL \"while true do end\" 1 a\r\n");
    until("the slot is held", || server.ask_any("EXISTS a").contains("BUSY"));
    pipeline(&server, 100, |at| format!("SET key{at} 1 PX 300"));
    until("the other keys expire", || server.figure("expired_keys") >= 100);
    assert_eq!(server.ask("SCRIPT KILL"), "OK");
    until("the last key expires", || server.figure("expired_keys") == 101);
}

#[test]
fn the_limit_on_tracked_keys_covers_all_shards() {
    for limit in [3, 20_000] {
        let server = larder().option("tracking-table-max-keys", limit).start();
        let mut client = server.connect();
        client.ask("HELLO 3");
        assert_eq!(client.ask("CLIENT TRACKING ON"), "OK");
        let keys: Vec<_> = (0..2 * limit).map(|at| at.to_string()).collect();
        keys.chunks(500).for_each(|some| client.send(format!("EXISTS {}", some.join(" "))));
        let mut dropped = Vec::new();
        // Invalidations may follow the replies of their turn.
        for _ in 0..2 {
            client.send("PING");
            let replies = std::iter::repeat_with(|| client.read()).take_while(|it| *it != "PONG");
            dropped.extend(
                replies.filter(|it| *it != 0).map(|it| it[1][0].text().parse::<u64>().unwrap()),
            );
        }
        let kept = server.figure("tracking_total_keys");
        assert!((limit - limit / 100..=limit).contains(&kept), "{kept}");
        assert_eq!(kept + dropped.len() as u64, 2 * limit);
        assert!(dropped.iter().all(|key| *key < limit + limit / 2), "the newest keys stay");
    }
}

#[test]
fn nothing_is_popped_for_a_client_that_has_left_a_busy_worker() {
    let setup = larder().option("workers", 2).option("offload-long-requests", "no");
    let server = setup.option("spread-connections", "yes").start();
    until("the push has come while the consumer's worker was busy", || {
        // Connections are dealt to the two workers in turn.
        let [mut consumer, mut producer, mut busy] = [(); 3].map(|()| server.connect());
        busy.pipeline(["SETRANGE text 4000 x", "SET phase before"]);
        consumer.send("BLPOP queue 0");
        until("the consumer blocks", || producer.figure("blocked_clients") == 1);
        busy.send_bytes("SET phase busy\r\nLCS text text LEN\r\nSET phase after\r\n");
        while producer.ask("GET phase") == "before" {}
        consumer.socket().shutdown(std::net::Shutdown::Both).unwrap();
        let replies = producer.pipeline(["RPUSH queue job", "DEL queue", "GET phase"]);
        assert_eq!(replies[1], 1);
        until("the consumer is closed", || producer.figure("blocked_clients") == 0);
        assert_eq!(producer.ask("EXISTS queue"), 0);
        (0..3).for_each(|_| drop(busy.read()));
        replies[2] == "busy"
    });
}
