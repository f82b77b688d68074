//! Logins by URL, and the rights that the README lists.

use std::time::Duration;

use larder_client::cache::{Cache, CacheOptions, Source};
use larder_client::{Client, Config, Error, ReadFrom, cmd};
use larder_testing::{Cluster, PATIENCE, Reply, Server, Setup};

use crate::support::{Io, lasting, read, until};

/// A user with the rights to its own keys and nothing else.
const DATA_ONLY: &str = "acl setuser narrow on >secret ~shop:* +@read +@write -@dangerous";

async fn connect(login: &str, servers: &[&Server]) -> larder_client::Result<Client> {
    let addresses: Vec<_> = servers.iter().map(|server| server.address()).collect();
    let config = Config::new(&format!("redis://{login}@{}", addresses.join(","))).unwrap();
    Client::connect(config.timeout(PATIENCE).connect_timeout(PATIENCE)).await
}

#[tokio::test]
async fn a_single_word_is_a_user_or_else_the_password() {
    let server = Setup::subject().start();
    server.ask("acl setuser app on nopass ~* +@all");
    let whoami = async |word| {
        connect(word, &[&server]).await?.query::<String>(cmd("ACL").arg("WHOAMI")).await
    };
    assert_eq!(whoami("app").await.unwrap(), "app");
    assert_eq!(whoami("nobody").await.unwrap(), "default");
    server.ask("config set requirepass s3cret");
    assert_eq!(whoami("app").await.unwrap(), "app");
    assert_eq!(whoami("s3cret").await.unwrap(), "default");
    let error = whoami("wr0ng").await.unwrap_err();
    assert!(error.to_string().contains("WRONGPASS"), "{error}");
    assert!(!format!("{error} {error:?}").contains("wr0ng"), "{error}");
}

#[tokio::test]
#[ignore = "needs several servers"]
async fn outside_of_a_cluster_rights_to_the_data_are_enough() {
    let primary = Setup::subject().start();
    let replica = Setup::subject().start_replica_of(&primary);
    for server in [&primary, &replica] {
        server.ask(DATA_ONLY);
    }
    let client = connect("narrow:secret", &[&replica, &primary]).await.unwrap();
    client.mset(&[("shop:a", 1), ("shop:b", 2)]).await.unwrap();
    let Err(error) = connect("narrow:secret", &[&replica]).await else { panic!("no primary") };
    assert!(error.to_string().contains("+role"), "{error}");
}

/// Everything works in a cluster with exactly the rights of the README, and a missing right is named.
pub async fn rights_in_a_cluster(cluster: &Cluster) {
    let readme = include_str!("../../README.md");
    let (_, rule) = readme.split_once("ACL SETUSER shop ").unwrap();
    let (rule, _) = rule.split_once("```").unwrap();
    for server in &cluster.nodes {
        server.ask(DATA_ONLY);
        server.ask(format!("acl setuser shop {}", rule.replace('\n', " ")));
    }
    let seed = [&cluster[0]];
    let Err(error) = connect("narrow:secret", &seed).await else { panic!("it sees no cluster") };
    assert!(matches!(error, Error::Login { .. }), "{error}");
    assert!(error.to_string().contains("+cluster|nodes"), "{error}");
    seed[0].ask("acl log reset");

    let client = connect("shop:a-long-password", &seed).await.unwrap();
    client.ping().await.unwrap();
    client.mset(&[("shop:a", 1), ("shop:b", 2)]).await.unwrap();
    assert_eq!(client.mget::<u64>(&["shop:a", "shop:b"]).await.unwrap(), [1, 2]);
    client.query::<u64>(cmd("WAIT").arg(1).arg(0)).await.unwrap();
    until("a replica answers", || async {
        let get = cmd("GET").key("shop:a").read_from(ReadFrom::replicas(Duration::from_secs(60)));
        client.query::<()>(get).await.unwrap();
        client.stats().replica_reads > 0
    })
    .await;
    for scripts in [true, false] {
        let options = CacheOptions::new("shop:row").scripts(scripts).patience(PATIENCE);
        let (cache, policy): (Cache<u64>, _) = (options.open(&client), lasting().tags(&["t"]));
        let near = policy.clone().near(PATIENCE);
        until("it is near", || async { read(&cache, "k", &near, 1).await.1 == Source::Near }).await;
        cache.invalidate_tag("t").await.unwrap();
        assert_eq!(read(&cache, "k", &policy, 2).await, (2, Source::Loader));
        cache.invalidate_older("k", 1, PATIENCE).await.unwrap();
        cache.write_through("k", 3, &policy, |_| async { Io::Ok(()) }).await.unwrap();
        cache.clear().await.unwrap();
        assert_eq!(cache.stats().store_errors, 0);
    }
    let texts: Cache<String> = crate::support::patient(&client, "shop:text");
    assert!(texts.put("k", "x".repeat(3000), 1, &lasting().chunk(1024)).await.unwrap());
    assert!(texts.get("k", &lasting()).await.unwrap().is_some());
    for server in &cluster.nodes {
        assert_eq!(server.ask("ACL LOG"), Reply::Array(Vec::new()), "something was refused");
        assert_eq!(server.ask("ACL DRYRUN shop asking"), "OK");
    }
}

#[tokio::test]
async fn a_user_without_the_right_to_chunks_stores_values_whole() {
    let server = Setup::subject().start();
    server.ask("acl setuser shop on >secret ~shop:* +@all -@dangerous +info +role");
    let client = connect("shop:secret", &[&server]).await.unwrap();
    let texts: Cache<String> = crate::support::patient(&client, "shop");
    assert!(texts.put("k", "x".repeat(3000), 1, &lasting().chunk(1024)).await.unwrap());
    assert!(texts.get("k", &lasting()).await.unwrap().is_some());
}
