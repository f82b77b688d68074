//! The large reply to a read is passed on while it arrives.

use std::io::Read;

use larder_testing::PATIENCE;

use super::{Cluster, PATIENT};

const VALUE_BYTES: usize = 1_000_000;
const KEYS: usize = 60;

fn value(number: usize) -> Vec<u8> {
    (0..=250u8).cycle().skip(number).take(VALUE_BYTES).collect()
}

/// Stores large values under keys with this prefix, and returns an MGET of them with its reply.
fn store(cluster: &Cluster, prefix: &str) -> (String, Vec<u8>) {
    let mut client = cluster.connect(0).0;
    let mut request = "MGET".to_owned();
    let mut reply = format!("*{}\r\n", 2 * KEYS).into_bytes();
    for number in 0..KEYS {
        let key = format!("{prefix}{number}");
        client.ask([b"SET", key.as_bytes(), &value(number)]);
        request += &format!(" {key} {prefix}absent");
        reply.extend(format!("${VALUE_BYTES}\r\n").bytes());
        reply.extend(value(number));
        reply.extend(b"\r\n$-1\r\n");
    }
    (request, reply)
}

#[test]
#[ignore = "needs several servers"]
fn no_node_holds_a_whole_mget_and_a_lost_owner_closes_its_client() {
    let mut cluster = Cluster::of_two(0, PATIENT);
    let one_slot = store(&cluster, "{a}");
    for (request, reply) in [&one_slot, &store(&cluster, "spread")] {
        let used = || cluster.nodes.iter().map(|it| it.figure("used_memory")).sum::<u64>();
        let before = used();
        let mut client = cluster.connect(0).0;
        client.send_bytes(format!("{request}\r\nPING\r\n").as_bytes());
        assert!(client.has_input_within(PATIENCE).unwrap());
        assert!(used() < before + reply.len() as u64 / 2, "{}", used() - before);
        let mut received = vec![0; reply.len()];
        client.read_exact(&mut received).unwrap();
        assert!(received == *reply);
        assert_eq!(client.read(), "PONG");
    }

    let (request, reply) = one_slot;
    let mut client = cluster.connect(0).0;
    client.send_bytes(format!("{request}\r\nPING\r\n").as_bytes());
    assert!(client.has_input_within(PATIENCE).unwrap());
    cluster.nodes[1].kill().unwrap();
    let mut received = Vec::new();
    client.read_to_end(&mut received).unwrap();
    assert!(received.len() < reply.len() && reply.starts_with(&received));
}
