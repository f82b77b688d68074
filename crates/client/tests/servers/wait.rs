//! `WAIT` counts the replicas that have this client's writes, whichever connection carried them.

use larder_client::{Client, Error, Value, cmd};

use crate::support::{Cluster, Server, signal, until};

async fn wait(client: &Client, millis: u64) -> larder_client::Result<u64> {
    client.query(cmd("WAIT").arg(1).arg(millis)).await
}

#[tokio::test]
async fn wait_follows_the_write() {
    let primary = Server::start(&["--repl-diskless-sync-delay", "0"]);
    let replica = Server::start(&["--replicaof", "127.0.0.1", &primary.port.to_string()]);
    let client = primary.client().await;
    for way in ["set", "pipeline", "transaction", "watch", "blocking"] {
        client.rpush::<()>("list", 1).await.unwrap();
        assert_eq!(wait(&client, 0).await.unwrap(), 1, "{way}");
        signal(&replica, "-STOP");
        let set = [cmd("SET").key("k").arg(way)];
        match way {
            "set" => client.set("k", way).await.unwrap(),
            "pipeline" => {
                let replies = client.run_all(&[set[0].clone(), cmd("WAIT").arg(1).arg(20)]).await;
                assert!(matches!(replies[..], [Ok(_), Ok(Value::Integer(0))]), "{replies:?}");
            }
            "transaction" => drop(client.transaction(&set).await.unwrap()),
            "watch" => drop(client.watch(&["k"]).await.unwrap().commit(&set).await.unwrap()),
            _ => client.query(cmd("BLPOP").key("list").arg(0)).await.unwrap(),
        }
        assert_eq!(wait(&client, 20).await.unwrap(), 0, "{way}");
        signal(&replica, "-CONT");
    }

    // A WAIT without a timeout lets other commands use the connection.
    signal(&replica, "-STOP");
    client.set("k", 1).await.unwrap();
    let others = async {
        until("WAIT blocks", || async { primary.cli(&["info"]).contains("blocked_clients:1") })
            .await;
        assert_eq!(client.get::<u64>("k").await.unwrap(), 1);
        signal(&replica, "-CONT");
    };
    assert_eq!(tokio::join!(wait(&client, 0), others).0.unwrap(), 1);

    // A new connection knows nothing of the writes of a lost one.
    let client = primary.client().await;
    client.set("k", 2).await.unwrap();
    primary.cli(&["client", "kill", "type", "normal"]);
    client.get::<u64>("k").await.unwrap();
    assert!(matches!(wait(&client, 20).await, Err(Error::Disconnected { .. })));
    assert!(matches!(client.query::<()>(cmd("WAIT").arg("x").arg(1)).await, Err(Error::Usage(_))));
}

/// In a cluster it goes to the primaries that got the writes.
pub async fn in_a_cluster(cluster: &Cluster) {
    let client = Client::connect(cluster.config()).await.unwrap();
    // This key lies in the first slots, which the first server has.
    client.set("{b}wait", 1).await.unwrap();
    assert_eq!(wait(&client, 0).await.unwrap(), 1);
    let role = cluster.servers[0].cli(&["role"]);
    let port = role.lines().nth(3).unwrap().parse::<u16>().unwrap();
    let replica = cluster.servers.iter().find(|server| server.port == port).unwrap();
    signal(replica, "-STOP");
    client.set("{b}wait", 2).await.unwrap();
    for _ in 0..6 {
        assert_eq!(wait(&client, 1).await.unwrap(), 0);
    }
    signal(replica, "-CONT");
    assert_eq!(wait(&client, 0).await.unwrap(), 1);
}
