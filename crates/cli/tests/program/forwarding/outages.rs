//! Requests whose owner has died: their order while they wait, and what their clients are told.

use std::net::Shutdown;

use super::{BY_HAND, Cluster, PATIENT, memcached, until};

/// Node 0 forwards to the new owner, and node 2 becomes it.
#[test]
#[ignore = "needs several servers"]
fn waiting_requests_keep_their_order_and_only_quiet_ones_outlive_their_client() {
    let mut cluster = Cluster::of_two(1, BY_HAND);
    cluster.nodes[1].kill().unwrap();
    let mut waiting = Vec::new();
    for entry in [0, 2] {
        let (key, text_port) = (format!("{{a}}{entry}"), cluster.open(entry, "memcached-port"));
        // The clients that connect first send last.
        let mut clients: Vec<_> = (0..6).map(|_| cluster.connect(entry)).collect();
        let mut append = |length: usize| {
            let mut client = clients.pop().unwrap();
            cluster.forward(entry, 1, || _ = client.send(&format!("APPEND {key} x")));
            waiting.push((client, length));
        };
        let leave_after = |count, lines: String| {
            cluster.forward(entry, count, || memcached(text_port).send_bytes(lines));
        };
        append(1);
        append(2);
        leave_after(1, format!("delete {key} noreply\r\n"));
        append(1);
        leave_after(40, format!("append {key} 0 0 1 noreply\r\nx\r\n").repeat(40));
        append(42);
        leave_after(1, format!("md {key} q\r\n"));
        append(1);
        let unheard = format!("CLIENT REPLY OFF; APPEND {key} x");
        cluster.forward(entry, 1, || _ = cluster.connect(entry).send(&unheard));
        append(3);

        let (mut resp, mut text) = (cluster.connect(entry), memcached(text_port));
        resp.send(&format!("SET {key} abandoned; INCR {{b}}{entry}"));
        text.send_bytes(format!("delete {key}\r\n"));
        [&resp.0, &text].iter().for_each(|it| it.socket().shutdown(Shutdown::Write).unwrap());
        assert!(resp.next().starts_with("CLUSTERDOWN The key's owner has failed"));
        assert_eq!(resp.next(), "1", "a healthy owner serves a client that has ended its input");
        assert!(text.try_read_line().unwrap().starts_with("SERVER_ERROR CLUSTERDOWN"));
    }
    let mut late = cluster.connect(2);
    late.ask("PING");
    cluster.take_over(2);
    late.expect("APPEND {a}2 x", "4");
    for (mut client, length) in waiting {
        assert_eq!(client.next(), length.to_string());
    }
    late.expect("GET {a}0", "xxx");
}

#[test]
#[ignore = "needs several servers"]
fn an_unanswered_write_spoils_no_other_request() {
    let cluster = Cluster::of_two(1, PATIENT);
    // The owner holds the first write of a client, and then loses its links.
    let lose = |send: &mut dyn FnMut()| {
        cluster[1].ask("CLIENT PAUSE 600000 WRITE");
        send();
        cluster.until_blocked(1, 1);
        cluster[1].ask("CLIENT KILL TYPE normal");
        cluster.until_blocked(1, 0);
        cluster[1].ask("CLIENT UNPAUSE");
    };
    // The healthy shard is the entry node's own, and then another one.
    for entry in [0, 2] {
        let mut client = cluster.connect(entry);
        client.ask("SET b 0; SET a 0");
        lose(&mut || {
            client.send("INCR a; INCR b; GET d; MULTI; INCR a; EXEC; INCR b");
            until("the others have run", || cluster[0].ask("GET b") == "2");
        });
        for start in ["UNCERTAIN ", "1", "nil", "OK", "QUEUED", "UNCERTAIN ", "2"] {
            let reply = client.next();
            assert!(reply.starts_with(start), "{reply} in place of {start}");
        }
        client.expect("MGET a b", "[0 2]");
        lose(&mut || _ = client.send("INCR a"));
        assert!(client.0.is_closed(), "no other write is at stake");
    }
    let mut text = memcached(cluster.open(0, "memcached-port"));
    lose(&mut || text.send_bytes("incr a 1\r\nincr b 1\r\n"));
    assert!(text.try_read_line().unwrap().starts_with("SERVER_ERROR UNCERTAIN "));
    assert_eq!(text.try_read_line().unwrap(), "3");
}

#[test]
#[ignore = "needs several servers"]
fn a_dead_shard_keeps_no_new_script_from_the_others() {
    let mut cluster = Cluster::of_two(0, &["--cluster-require-full-coverage", "no"]);
    cluster.nodes[1].kill().unwrap();
    let mut client = cluster.connect(0);
    let digest = client.ask("SCRIPT LOAD return(7)");
    client.expect(&format!("EVALSHA {digest} 1 b"), "7");
}
