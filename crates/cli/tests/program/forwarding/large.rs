//! Forwarded requests and replies that together exceed the budget for working memory.

use larder_testing::Client;

use super::Cluster;

/// The budget is 32 MiB.
fn small_cluster() -> Cluster {
    Cluster::of_two(0, &["--maxmemory", "100mb", "--cluster-node-timeout", "60000"])
}

/// Runs four clients of node 0 at once. A busy machine must not make them look stalled.
fn together(cluster: &Cluster, work: impl Fn(&mut Client) + Sync) {
    let mut clients = [(); 4].map(|()| cluster.connect(0).0);
    for client in &mut clients {
        client.ask("CLIENT NO-EVICT ON");
    }
    std::thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| work(client));
        }
    });
}

/// Node 0 gathers the replies, and must also find room to answer its own parts.
#[test]
#[ignore = "needs several servers"]
fn large_reads_of_both_shards_do_not_wait_for_each_other() {
    let cluster = small_cluster();
    let keys: Vec<String> = (0..300).map(|number| format!("{number:05}")).collect();
    let mut writer = cluster.connect(0).0;
    for key in &keys {
        writer.ask(["SET", key, &key.repeat(10_000)]);
    }
    together(&cluster, |client| {
        let values = client.ask(format!("MGET {}", keys.join(" ")));
        assert_eq!(values.array().len(), keys.len());
        for (key, value) in keys.iter().zip(values.array()) {
            assert!(value.bytes() == key.repeat(10_000).as_bytes(), "{key}");
        }
    });
}

#[test]
#[ignore = "needs several servers"]
fn large_writes_to_both_shards_do_not_wait_for_each_other() {
    let (cluster, value) = (small_cluster(), "x".repeat(10_000_000));
    together(&cluster, |client| {
        assert_eq!(client.ask(["MSET", "a", &value, "b", &value, "c", &value]), "OK");
    });
    cluster.connect(0).expect("STRLEN a; STRLEN b; STRLEN c", "10000000; 10000000; 10000000");
}
