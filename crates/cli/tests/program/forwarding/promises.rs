//! Replies that promise something about the whole server: those of WAIT, of long scripts and of administrative commands.

use larder_testing::{settled, until};

use super::one_server::one_shard;
use super::{BY_HAND, Cluster, PATIENT};

const LOST: &str = "UNCERTAIN A primary was replaced";

#[test]
#[ignore = "needs several servers"]
fn wait_vouches_for_no_write_of_a_replaced_primary() {
    // The former primary must keep its clients.
    let (cluster, mut open) = one_shard(&[BY_HAND, &["--forward-follow-primary", "no"]].concat());
    let mut confirmed = [0, 1, 2].map(|at| cluster.connect(at));
    let mut readers = [0, 1, 2].map(|at| cluster.connect(at));
    confirmed.iter_mut().for_each(|client| client.expect("SET a 1; WAIT 2 0", "OK; 2"));
    readers.iter_mut().for_each(|client| client.expect("GET a", "1"));
    // A WAIT that gets fewer replicas than it wants leaves the write open.
    open.iter_mut().for_each(|client| _ = client.ask("SET b 1; WAIT 3 1"));
    // A planned failover hands every write over.
    cluster.take_over(1);
    settled(&cluster.nodes);
    for client in &mut open {
        for lines in ["WAIT 1 0", "GET b; WAITAOF 0 1 1", "MULTI; WAIT 1 0; EXEC"] {
            client.expect_in_last(lines, LOST);
        }
        client.expect("SET b 2; WAIT 2 0", "OK; 2");
    }
    for client in confirmed.iter_mut().chain(&mut readers) {
        client.expect("SET a 2; WAIT 2 0", "OK; 2");
    }
}

#[test]
#[ignore = "needs several servers"]
fn wait_fails_if_the_primary_is_replaced_while_it_waits_for_one() {
    let (mut cluster, [_, mut client, _]) = one_shard(BY_HAND);
    client.ask("SET a 1");
    cluster.nodes[0].kill().unwrap();
    client.send("WAIT 1 0");
    cluster.take_over(2);
    let reply = client.0.try_read_any();
    assert!(reply.as_ref().ok().is_none_or(|reply| reply.contains(LOST)), "{reply:?}");
}

#[test]
#[ignore = "needs several servers"]
fn a_script_may_outlast_forward_timeout_while_its_owner_answers() {
    const SPIN: &str = "local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end \
        local ends = now() + 3 while now() < ends do for i = 1, 1e4 do end end return redis.call('INCR', KEYS[1])";
    let options = [PATIENT, &["--forward-timeout", "1500"]].concat();
    let cluster = Cluster::start(&["0 16383"], 1, &options);
    let mut client = cluster.connect(1);
    until("the link is ready", || client.ask_any("GET a") == "nil");
    // The second script has the whole server to itself.
    for (start, count) in [("", 1), ("redis.call('KEYS', '*')", 2)] {
        assert_eq!(client.0.ask(["EVAL", &format!("{start} {SPIN}"), "1", "a"]), count);
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_command_that_would_change_one_node_is_refused_with_the_right_one() {
    let (cluster, mut pool) = one_shard(PATIENT);
    cluster.nodes.iter().for_each(|node| _ = node.ask("ACL SETUSER app on"));
    let refused = [
        ("ACL DELUSER app", "larder cluster user"),
        ("ACL SETUSER app off", "larder cluster user"),
        ("CONFIG SET timeout 7", "larder cluster config set"),
        ("CONFIG SET notify-keyspace-events Eg timeout 7", "larder cluster config set"),
        ("MULTI; CONFIG SET notify-keyspace-events Eg", "larder cluster config set"),
        ("DISCARD; CLIENT PAUSE 60000", "each primary"),
        ("CLIENT KILL USER app", "CLIENT LIST"),
        ("BGSAVE", "larder cluster backup"),
        ("SHUTDOWN NOSAVE", "larder cluster shutdown"),
    ];
    for (client, node) in pool.iter_mut().zip(&cluster.nodes) {
        refused.iter().for_each(|(lines, advice)| client.expect_in_last(lines, advice));
        assert!(node.ask("ACL LIST").contains("user app on"));
        assert_eq!(node.ask("CONFIG GET timeout")[1], "0");
    }
    let alone = Cluster::start(&["0 16383"], 0, PATIENT);
    alone.connect(0).expect("ACL SETUSER app; CONFIG SET timeout 7", "OK; OK");
}
