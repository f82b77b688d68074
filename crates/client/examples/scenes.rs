//! The Rust worker of the scenes that the libraries of all languages share. tests/libraries/README.md describes its input.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use larder_client::cache::{Cache, CacheOptions, Policy};
use larder_client::{Client, Config};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

type Failure = Box<dyn Error + Send + Sync>;
type Answers = Arc<Mutex<mpsc::Receiver<String>>>;

const LONG: Duration = Duration::from_secs(600);

async fn load(answers: Answers) -> Result<Option<u64>, Failure> {
    println!("load");
    let answer = answers.lock().await.recv().await.ok_or("the input has ended")?;
    Ok(if answer == "none" { None } else { Some(answer.parse::<u64>()?) })
}

async fn call(cache: Cache<u64>, key: String, policy: Policy, answers: Answers) -> String {
    match cache.get_or_load(key.as_str(), &policy, || load(answers)).await {
        Ok(Some(number)) => number.to_string(),
        Ok(None) => "none".to_owned(),
        Err(_) => "fail".to_owned(),
    }
}

async fn report(callers: JoinSet<String>) {
    let results = callers.join_all().await;
    println!("got {}", results.join(" "));
}

// Reading the input blocks only the main thread, which runs no other task.
#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Failure> {
    let (sender, receiver) = mpsc::channel::<String>(16);
    let answers: Answers = Arc::new(Mutex::new(receiver));
    let mut opened: Option<Cache<u64>> = None;
    for line in std::io::stdin().lines() {
        let line = line?;
        let words: Vec<&str> = line.split_whitespace().collect();
        match (words.as_slice(), opened.clone()) {
            (["open", name, port, _], _) => {
                let config = Config::new(&format!("redis://127.0.0.1:{port}"))?;
                let client = Client::connect(config.timeout(LONG).connect_timeout(LONG)).await?;
                opened = Some(CacheOptions::new(name).patience(LONG).open(&client));
            }
            (["get", key, count, tags @ ..], Some(cache)) => {
                let policy = Policy::new(LONG).absent(LONG).timeout(LONG).tags(tags);
                let mut callers = JoinSet::new();
                for number in 0..count.parse::<u32>()? {
                    let key = key.replace('#', &number.to_string());
                    callers.spawn(call(cache.clone(), key, policy.clone(), Arc::clone(&answers)));
                }
                tokio::spawn(report(callers));
            }
            (["answer", answer], _) => sender.send((*answer).to_owned()).await?,
            (["invalidate", key], Some(cache)) => cache.invalidate(key).await?,
            (["tag", tag], Some(cache)) => cache.invalidate_tag(tag).await?,
            _ => return Err(format!("unknown request: {line}").into()),
        }
        println!("ok");
    }
    Ok(())
}
