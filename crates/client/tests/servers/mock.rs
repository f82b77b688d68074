//! Servers that answer nonsense, hang, or are slow.

use std::sync::Arc;
use std::time::Duration;

use larder_client::{Client, Config, Error, cmd};
use larder_testing::PATIENCE;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use crate::support::until;

/// The timeout of calls that get no answer.
const SHORT: Duration = Duration::from_millis(100);
const HELLO: &[u8] = b"%2\r\n$4\r\nrole\r\n$6\r\nmaster\r\n$4\r\nmode\r\n$10\r\nstandalone\r\n";

/// A server that greets as Redis does and answers every `GET` with `answer`, as soon as it gets a permit for that.
async fn mock(answer: &'static [u8], permits: &Arc<Semaphore>) -> Config {
    let permits = permits.clone();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let permits = permits.clone();
            tokio::spawn(async move {
                let mut input = vec![0; 65_536];
                while let Ok(n @ 1..) = stream.read(&mut input).await {
                    let text = String::from_utf8_lossy(&input[..n]).into_owned();
                    for word in text.split("\r\n") {
                        let reply = match word {
                            "HELLO" => HELLO,
                            "CLUSTER" => b"-ERR This instance has cluster support disabled\r\n",
                            "ROLE" => b"*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n",
                            "PING" => b"+PONG\r\n",
                            "GET" => {
                                permits.acquire().await.unwrap().forget();
                                answer
                            }
                            _ => continue,
                        };
                        if stream.write_all(reply).await.is_err() {
                            return;
                        }
                    }
                }
            });
        }
    });
    Config::new(&format!("redis://{address}")).unwrap().timeout(PATIENCE).connect_timeout(PATIENCE)
}

#[tokio::test]
async fn nonsense_is_named() {
    let permits = Arc::new(Semaphore::new(1000));
    for (answer, word) in [
        (&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], "begins with 'H'"),
        (b"$99999999999999\r\n", "more than"),
        (b"*-7\r\n", "length"),
        (b"$3\r\nabcdef\r\n", "longer"),
    ] {
        let client = Client::connect(mock(answer, &permits).await).await.unwrap();
        let text = client.get::<Option<String>>("a").await.unwrap_err().to_string();
        assert!(text.contains(word), "{answer:?}: {text}");
    }
    // A surplus reply ends its connection, and reaches no later caller.
    let client = Client::connect(mock(b"$1\r\na\r\n$1\r\nb\r\n", &permits).await).await.unwrap();
    for _ in 0..2 {
        assert_eq!(client.get::<String>("a").await.unwrap(), "a");
    }
    assert!(client.stats().connects > 1);
}

#[tokio::test]
async fn late_replies_go_to_nobody() {
    let permits = Arc::new(Semaphore::new(0));
    let client = Client::connect(mock(b"$4\r\nlate\r\n", &permits).await).await.unwrap();
    let outcome = client.query::<String>(cmd("GET").key("a").timeout(SHORT)).await;
    assert!(matches!(outcome, Err(Error::Timeout { .. })), "{outcome:?}");
    permits.add_permits(2);
    assert_eq!(client.query::<String>(cmd("PING")).await.unwrap(), "PONG");
    assert_eq!(client.get::<String>("a").await.unwrap(), "late");
    assert_eq!(client.stats().connects, 1);
}

#[tokio::test]
async fn a_silent_server_is_given_up() {
    let config = mock(b"", &Arc::new(Semaphore::new(0))).await.timeout(SHORT);
    let client = Client::connect(config).await.unwrap();
    until("the connection that owes replies is replaced", || async {
        let error = client.get::<String>("a").await.unwrap_err();
        assert!(matches!(error, Error::Timeout { .. }), "{error}");
        client.stats().connects > 1
    })
    .await;
}

#[tokio::test]
async fn queues_are_bounded() {
    let config = mock(b"", &Arc::new(Semaphore::new(0))).await;
    let client = Client::connect(config.queue_max(10, 1 << 20)).await.unwrap();
    for _ in 0..10 {
        let client = client.clone();
        tokio::spawn(async move { client.get::<String>("a").await });
    }
    until("the queue is full", || async { client.waiting() == 10 }).await;
    let error = client.query::<()>(cmd("GET").key("a").timeout(SHORT)).await.unwrap_err();
    assert!(matches!(error, Error::Timeout { .. }), "{error}");
    assert!(error.to_string().contains("too many commands"), "{error}");
    assert_eq!(client.waiting(), 10);
}

#[tokio::test]
async fn no_server_at_the_start_is_no_obstacle() {
    let url = format!("redis://127.0.0.1:{}", larder_testing::free_port());
    let client = Client::lazy(Config::new(&url).unwrap().timeout(SHORT));
    until("the cause is named", || async {
        client.get::<String>("a").await.unwrap_err().to_string().contains("refused")
    })
    .await;
}
