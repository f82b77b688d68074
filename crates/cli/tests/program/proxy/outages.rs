//! A proxy that falls silent, and one that reaches no primary. `cargo xtask check cuts` has real network cuts.

use std::time::Duration;

use larder_testing::{Client, until};

use super::{cluster, proxy};

#[test]
#[ignore = "needs several servers"]
fn a_silent_proxy_gets_no_job_and_its_workers_go_on_afterwards() {
    for shards in [1, 2] {
        let cluster = cluster(shards);
        let (silent, other) = (proxy(&cluster), proxy(&cluster));
        let mut producer = other.connect();
        producer.ask("XGROUP CREATE {c}stream workers 0 MKSTREAM");
        let queues = [
            ("BRPOP a 0", "LPUSH a job", "LLEN a"),
            ("BZPOPMIN b 0", "ZADD b 1 job", "ZCARD b"),
            ("BLMOVE {d}in {d}out LEFT LEFT 0", "LPUSH {d}in job", "LLEN {d}in"),
        ];
        let mut workers = queues.map(|_| silent.connect());
        workers.iter_mut().zip(queues).for_each(|(worker, (wait, ..))| worker.send(wait));
        let [mut consumer, mut impatient, mut departed] = [(); 3].map(|()| silent.connect());
        consumer.send("XREADGROUP GROUP workers one BLOCK 0 STREAMS {c}stream >");
        impatient.send("BLPOP never 3");
        departed.send("BLPOP left 0");
        let blocked = || -> u64 { cluster.iter().map(|node| node.figure("blocked_clients")).sum() };
        until("all wait", || blocked() >= 6);

        silent.signal("-STOP").unwrap();
        drop(departed);
        // A job that is taken before the silence is known must go back. One that another node has forwarded is under way instead.
        let (early, late) = queues.split_at(usize::from(shards == 1));
        early.iter().for_each(|(_, push, _)| drop(producer.ask(*push)));
        until("the requests are suspended", || {
            blocked() == 0 && early.iter().all(|(.., count)| producer.ask(*count) == 1)
        });
        late.iter().for_each(|(_, push, _)| drop(producer.ask(*push)));
        producer.pipeline(["XADD {c}stream 1-1 name job", "LPUSH left job"]);
        assert_eq!(queues.map(|(.., count)| producer.ask(count).integer()), [1; 3]);
        assert_eq!(producer.ask("XPENDING {c}stream workers")[0], 0);
        std::thread::sleep(Duration::from_secs(2));

        silent.signal("-CONT").unwrap();
        assert!(workers.iter_mut().chain([&mut consumer]).all(|it| it.read().contains("job")));
        assert_eq!(impatient.read().outline(), "nil");
        assert_eq!(producer.ask("LLEN left"), 1, "a job went to a client that had left");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_lone_shard_that_is_away_looks_like_a_server_that_is() {
    let mut cluster = cluster(1);
    cluster.expect("config set @0 forward-timeout 500 --yes", 0, &[]);
    let proxy = proxy(&cluster);
    proxy.ask("SET key value");
    let primary = cluster.primaries()[0];
    for node in [primary, (primary + 1) % 3] {
        cluster.nodes[node].kill().unwrap();
    }
    let mut client = proxy.connect();
    until("a client is on the last node", || {
        client = proxy.connect();
        client.try_ask("PING").is_ok()
    });
    for request in ["GET key", "BRPOP jobs 1", "EVAL 'return 1' 1 key", "DBSIZE"] {
        assert!(client.ask_error(request).starts_with("LOADING"), "{request}");
    }
    let replies = client.pipeline_any(["MULTI", "INCR count", "EXEC"]);
    assert!(replies[2].is_error("LOADING"), "{replies:?}");

    cluster.nodes[(primary + 2) % 3].kill().unwrap();
    assert!(client.is_closed());
    Client::to(proxy.port).ask_closing("GET key");
}
