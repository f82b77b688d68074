//! A primary, a replica and a sentinel, which is always that of Redis.

use std::time::Duration;

use larder_client::{Client, Config};
use larder_testing::{Peer, Setup};

use crate::support::until;

#[tokio::test]
#[ignore = "needs Redis 7.0"]
async fn the_client_follows_a_failover() {
    let mut primary = Setup::subject().start();
    let replica = Setup::subject().start_replica_of(&primary);
    let sentinel = Setup::peer(Peer::Redis70)
        .config(&format!("sentinel monitor shop 127.0.0.1 {} 1", primary.port))
        .config("sentinel down-after-milliseconds shop 500")
        .config("sentinel failover-timeout shop 3000")
        .args(&["--sentinel"])
        .start();
    let config = |set: &str| {
        let config =
            Config::new(&format!("redis-sentinel://{}/{set}", sentinel.address())).unwrap();
        config
            .refresh(Duration::from_millis(500))
            .timeout(Duration::from_secs(10))
            .connect_timeout(Duration::from_secs(10))
    };
    let Err(error) = Client::connect(config("other")).await else { panic!("the set is not known") };
    assert!(error.to_string().contains("other"), "{error}");
    let client = Client::connect(config("shop")).await.unwrap();
    client.set("a", 1).await.unwrap();
    until("the sentinel knows the replica, which has the write", || async {
        let known = sentinel.ask("SENTINEL REPLICAS shop").contains(replica.port.to_string());
        known && replica.ask("GET a") == "1"
    })
    .await;
    primary.kill().unwrap();
    until("writes go to the new primary", || async { client.set("b", 2).await.is_ok() }).await;
    assert_eq!(client.get::<i64>("a").await.unwrap(), 1);
    assert_eq!(replica.ask("GET b"), "2");
}
