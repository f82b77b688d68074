//! `WAIT` counts the replicas that have this client's writes, whichever connection carried them.

use larder_client::{Client, Error, Value, cmd};
use larder_testing::{Cluster, Setup};

use crate::support::{Seed, until};

async fn wait(client: &Client, millis: u64) -> larder_client::Result<u64> {
    client.query(cmd("WAIT").arg(1).arg(millis)).await
}

#[tokio::test]
#[ignore = "needs several servers"]
async fn wait_follows_the_write() {
    let primary = Setup::subject().start();
    let replica = Setup::subject().start_replica_of(&primary);
    let client = primary.client().await;
    for way in ["set", "pipeline", "transaction", "watch", "blocking"] {
        client.rpush::<()>("list", 1).await.unwrap();
        assert_eq!(wait(&client, 0).await.unwrap(), 1, "{way}");
        replica.signal("-STOP").unwrap();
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
        replica.signal("-CONT").unwrap();
    }

    // A WAIT without a timeout lets other commands use the connection.
    replica.signal("-STOP").unwrap();
    client.set("k", 1).await.unwrap();
    let others = async {
        until("WAIT blocks", || async { primary.figure("blocked_clients") == 1 }).await;
        assert_eq!(client.get::<u64>("k").await.unwrap(), 1);
        replica.signal("-CONT").unwrap();
    };
    assert_eq!(tokio::join!(wait(&client, 0), others).0.unwrap(), 1);

    // A new connection knows nothing of the writes of a lost one.
    let client = primary.client().await;
    client.set("k", 2).await.unwrap();
    primary.ask("CLIENT KILL type normal");
    client.get::<u64>("k").await.unwrap();
    assert!(matches!(wait(&client, 20).await, Err(Error::Disconnected { .. })));
    assert!(matches!(client.query::<()>(cmd("WAIT").arg("x").arg(1)).await, Err(Error::Usage(_))));
}

/// In a cluster it goes to the primaries that got the writes.
pub async fn in_a_cluster(cluster: &Cluster) {
    let client = Client::connect(cluster[0].config()).await.unwrap();
    // This key lies in the first slots, which the first server has.
    client.set("{b}wait", 1).await.unwrap();
    assert_eq!(wait(&client, 0).await.unwrap(), 1);
    let port: u16 = cluster[0].ask("ROLE")[2][0][1].number();
    let replica = cluster.iter().find(|server| server.port == port).unwrap();
    replica.signal("-STOP").unwrap();
    client.set("{b}wait", 2).await.unwrap();
    for _ in 0..6 {
        assert_eq!(wait(&client, 1).await.unwrap(), 0);
    }
    replica.signal("-CONT").unwrap();
    assert_eq!(wait(&client, 0).await.unwrap(), 1);
}
