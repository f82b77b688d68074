//! Commands with connections of their own, and transactions, while their slot moves.

use larder_client::cache::{Cache, CacheOptions, Source};
use larder_client::{Client, Value, cmd};
use larder_testing::PATIENCE;

use crate::shards::{SlotMove, slot_of, three_shards};
use crate::support::{Seed, lasting, read, until};

#[tokio::test]
#[ignore = "needs several servers"]
async fn blocking_commands_and_watch_follow_ask() {
    let shards = three_shards().with_votes("keepers move slots only whole").start();
    let client = shards[0].client().await;
    for key in ["{b}read", "{b}unread"] {
        client.set(key, 1).await.unwrap();
    }
    let moving = SlotMove::begin(slot_of("{b}"), &shards[0], &shards[1]);
    keys_at_the_target(&client).await;

    // A watched key that leaves counts as changed, whether or not it is read again.
    for (key, reads) in [("{b}read", true), ("{b}unread", false)] {
        let watched = client.watch(&[key]).await.unwrap();
        moving.move_key(key);
        if reads {
            assert_eq!(watched.query::<u64>(cmd("GET").key(key)).await.unwrap(), 1);
        }
        assert_eq!(watched.commit(&[cmd("INCR").key(key)]).await.unwrap(), None, "{key}");
        assert_eq!(client.get::<u64>(key).await.unwrap(), 1);
    }
    let watched = client.watch(&["{b}read"]).await.unwrap();
    assert!(watched.commit(&[cmd("INCR").key("{a}other slot")]).await.is_err());

    // The slot of a blocked command leaves.
    let other = async {
        let blocked = || shards[1].figure("blocked_clients") == 1;
        until("it blocks", || async { blocked() }).await;
        SlotMove::begin(slot_of("{c}"), &shards[1], &shards[2]).finish();
        client.rpush::<()>("{c}jobs", "x").await.unwrap();
    };
    let popped = client.query::<(String, String)>(cmd("BLPOP").key("{c}jobs").arg(600));
    assert_eq!(tokio::join!(popped, other).0.unwrap().1, "x");
}

/// New keys of a moving slot are created at its target.
async fn keys_at_the_target(client: &Client) {
    client.rpush::<()>("{b}jobs", "x").await.unwrap();
    let pop = |seconds: f64| cmd("BLPOP").key("{b}jobs").arg(seconds);
    assert_eq!(client.query::<(String, String)>(pop(0.0)).await.unwrap().1, "x");
    assert_eq!(client.query::<Value>(pop(0.01)).await.unwrap(), Value::Null);

    let increment = [cmd("INCRBY").key("{b}n").arg(2)];
    assert_eq!(client.transaction(&increment).await.unwrap(), [Value::Integer(2)]);
    for disturbed in [true, false] {
        let watched = client.watch(&["{b}n"]).await.unwrap();
        assert_eq!(watched.query::<u64>(cmd("GET").key("{b}n")).await.unwrap(), 2);
        if disturbed {
            client.set("{b}n", 2).await.unwrap();
        }
        assert_eq!(watched.commit(&increment).await.unwrap().is_none(), disturbed);
    }
    assert_eq!(client.get::<u64>("{b}n").await.unwrap(), 4);

    let cache: Cache<u64> = CacheOptions::new("row").scripts(false).patience(PATIENCE).open(client);
    read(&cache, "{b}", &lasting(), 1).await;
    assert_eq!(read(&cache, "{b}", &lasting(), 2).await, (1, Source::Server));
}
