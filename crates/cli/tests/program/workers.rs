//! Many workers: connections that keep moving between them, and the tables that they share.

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
