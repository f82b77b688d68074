//! Commands, errors and time-outs against a lone redis-server.

use std::collections::HashMap;
use std::time::Duration;

use larder_client::{Client, Config, Error, Notice, Script, Value, cmd};
use larder_testing::{PATIENCE, Setup};

use crate::support::{Seed, until};

#[tokio::test]
async fn commands_of_all_kinds() {
    let server = Setup::subject().start();
    let client = server.client().await;
    client.set("a", "1").await.unwrap();
    assert_eq!(client.get::<Option<String>>("a").await.unwrap().as_deref(), Some("1"));
    assert_eq!(client.get::<Option<String>>("none").await.unwrap(), None);
    assert_eq!(client.incr::<i64>("a").await.unwrap(), 2);
    client.mset(&[("b", "x"), ("c", "y")]).await.unwrap();
    let values: Vec<Option<String>> = client.mget(&["b", "none", "c"]).await.unwrap();
    assert_eq!(values, [Some("x".into()), None, Some("y".into())]);
    assert_eq!(client.exists(&["a", "b", "none"]).await.unwrap(), 2);
    client.set_for("t", "x", Duration::from_secs(10_000)).await.unwrap();
    assert!(client.ttl("t").await.unwrap().unwrap() > Duration::from_secs(9000));
    assert_eq!(client.ttl("a").await.unwrap(), None);
    assert!(client.set_new("n", "1", Duration::from_secs(9000)).await.unwrap());
    assert!(!client.set_new("n", "2", Duration::from_secs(9000)).await.unwrap());
    client.hset::<i64>("h", "f", 5).await.unwrap();
    let fields: HashMap<String, i64> = client.hgetall("h").await.unwrap();
    assert_eq!(fields["f"], 5);
    client.zadd::<i64>("z", 1.5, "m").await.unwrap();
    assert_eq!(client.zscore::<Option<f64>>("z", "m").await.unwrap(), Some(1.5));
    assert_eq!(client.del(&["a", "b"]).await.unwrap(), 2);
    let big = vec![7_u8; 5_000_000];
    client.set("big", &big).await.unwrap();
    assert_eq!(client.get::<Vec<u8>>("big").await.unwrap(), big);
    let mut found = 0;
    client.scan("*", |keys| found += keys.len()).await.unwrap();
    assert_eq!(found, 6);
    client.flush_all().await.unwrap();
    let sum: i64 = Script::new("return redis.call('INCRBY', KEYS[1], ARGV[1])")
        .run(&client, &["s"], &[5])
        .await
        .unwrap();
    assert_eq!(sum, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_never_mix() {
    let server = Setup::subject().start();
    let client = Client::connect(server.config().connections(2)).await.unwrap();
    let tasks: Vec<_> = (0..64_u64)
        .map(|task| {
            let client = client.clone();
            tokio::spawn(async move {
                for round in 0..200_u64 {
                    let (key, text) = (
                        format!("k{task}"),
                        format!("{task}:{round}").repeat(1 + (round as usize % 50) * 10),
                    );
                    client.set(&key, &text).await.unwrap();
                    // A caller that goes away must not shift the replies of others.
                    if round % 7 == 0 {
                        let _ = tokio::time::timeout(
                            Duration::from_micros(50),
                            client.get::<String>("k0"),
                        )
                        .await;
                    }
                    assert_eq!(client.get::<String>(&key).await.unwrap(), text);
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
}

#[tokio::test]
async fn a_pipeline_keeps_its_order() {
    let server = Setup::subject().start();
    let commands =
        [cmd("DEL").arg("a"), cmd("INCR").arg("a"), cmd("MGET").arg("a"), cmd("INCR").arg("a")];
    let replies = server.client().await.run_all(&commands).await;
    let (one, two) = (Value::Array(vec![Value::Bytes("1".into())]), Value::Integer(2));
    assert_eq!((replies[2].as_ref().unwrap(), replies[3].as_ref().unwrap()), (&one, &two));
}

#[tokio::test]
async fn transactions() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let commands = [cmd("SET").arg("a").arg(1), cmd("LPUSH").arg("a").arg(1), cmd("INCR").arg("a")];
    let replies = client.transaction(&commands).await.unwrap();
    assert_eq!(replies[2], Value::Integer(2));
    assert!(matches!(replies[1], Value::Error(_)));
    let error = client.transaction(&[cmd("SET").arg("a")]).await.unwrap_err();
    assert!(error.to_string().contains("wrong number"), "{error}");

    let watched = client.watch(&["a"]).await.unwrap();
    assert_eq!(watched.query::<i64>(cmd("GET").arg("a")).await.unwrap(), 2);
    client.set("a", 10).await.unwrap();
    assert_eq!(watched.commit(&[cmd("SET").arg("a").arg(3)]).await.unwrap(), None);
    let watched = client.watch(&["a"]).await.unwrap();
    assert!(watched.commit(&[cmd("SET").arg("a").arg(3)]).await.unwrap().is_some());
    assert_eq!(client.get::<i64>("a").await.unwrap(), 3);
}

#[tokio::test]
async fn blocking_commands_hold_up_nobody() {
    let server = Setup::subject().start();
    let client = server.client().await;
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.query::<(String, String)>(cmd("BLPOP").arg("list").arg(0)).await }
    });
    until("it blocks", || async { server.figure("blocked_clients") == 1 }).await;
    client.ping().await.unwrap();
    client.rpush::<i64>("list", "x").await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap(), ("list".into(), "x".into()));
    let none: Option<(String, String)> =
        client.query(cmd("BLPOP").arg("list").arg(0.05)).await.unwrap();
    assert_eq!(none, None);
    for (command, word) in
        [("MULTI", "transaction"), ("SUBSCRIBE", "subscribe"), ("SELECT", "Config")]
    {
        let error = client.query::<()>(cmd(command).arg("1")).await.unwrap_err().to_string();
        assert!(error.contains(word), "{error}");
    }
}

#[tokio::test]
async fn subscriptions_survive_a_restart() {
    let mut server = Setup::subject().start();
    let client = server.client().await;
    let mut news = client.subscribe(&["news", "more"]).await.unwrap();
    let mut all = client.psubscribe(&["n*"]).await.unwrap();
    assert_eq!(client.publish("news", "1").await.unwrap(), 2);
    let message = Notice::Message { channel: "news".into(), payload: "1".into() };
    assert_eq!(news.next().await, Some(message.clone()));
    assert_eq!(all.next().await, Some(message));
    server.restart().unwrap();
    assert_eq!(news.next().await, Some(Notice::Gap));
    until("a message after the restart", || async {
        client.publish("more", "2").await.unwrap_or(0) == 1
    })
    .await;
    loop {
        match news.next().await.unwrap() {
            Notice::Gap => {}
            message => {
                assert_eq!(
                    message,
                    Notice::Message { channel: "more".into(), payload: "2".into() }
                );
                break;
            }
        }
    }
}

#[tokio::test]
async fn errors_name_the_cause() {
    let server = Setup::subject().args(&["--requirepass", "secret"]).start();
    let url = |login: &str| format!("redis://{login}{}", server.address());
    let connect = async |url: String| {
        Client::connect(Config::new(&url).unwrap().timeout(PATIENCE).connect_timeout(PATIENCE))
            .await
    };
    // A port of ours on which nobody listens, and a name too long for any name server to be asked.
    let closed = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    closed.bind(&std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let port = closed.local_addr().unwrap().as_socket().unwrap().port();
    let nowhere = "x".repeat(64);
    for (url, word) in [
        (url(":wrong@"), "WRONGPASS"),
        (url(""), "NOAUTH"),
        (format!("redis://127.0.0.1:{port}"), "refused"),
        (format!("redis://{nowhere}:1"), &nowhere),
    ] {
        let Err(error) = connect(url.clone()).await else { panic!("{url} works") };
        assert!(error.to_string().contains(word), "{url}: {error}");
    }
    let client = connect(url("default:secret@")).await.unwrap();
    client.rpush::<i64>("list", 1).await.unwrap();
    let error = client.get::<String>("list").await.unwrap_err();
    assert!(error.has_code("WRONGTYPE"));
    client.set("text", "abc").await.unwrap();
    let error = client.get::<i64>("text").await.unwrap_err().to_string();
    assert!(error.contains("an integer") && error.contains("abc"), "{error}");
}

#[tokio::test]
async fn a_server_that_hangs_or_dies_costs_a_deadline() {
    let mut server = Setup::subject().start();
    let client =
        Client::connect(server.config().timeout(Duration::from_millis(300))).await.unwrap();
    until("it is written", || async { client.set("a", 1).await.is_ok() }).await;
    // The server stays paused until all calls have ended, so only their deadlines can end them.
    server.signal("-STOP").unwrap();
    let (one, other) = tokio::join!(client.get::<i64>("a"), client.set("a", 2));
    // These want connections of their own, which are not to be had.
    let blocking = cmd("BLPOP").key("list").arg(1);
    let (popped, watched, subscribed) = tokio::join!(
        client.query::<()>(blocking),
        client.watch(&["a"]),
        client.subscribe(&["news"])
    );
    assert!(popped.is_err() && watched.is_err() && subscribed.is_err());
    assert!(matches!(one, Err(Error::Timeout { .. })), "{one:?}");
    assert!(matches!(other, Err(Error::Timeout { .. })), "{other:?}");
    server.signal("-CONT").unwrap();
    until("the server goes on", || async { client.get::<i64>("a").await.is_ok() }).await;
    server.kill().unwrap();
    let error = client.get::<i64>("a").await.unwrap_err().to_string();
    assert!(error.contains(&server.address()), "{error}");
    server.restart().unwrap();
    until("the server is back", || async { client.get::<Option<i64>>("a").await.is_ok() }).await;
}
