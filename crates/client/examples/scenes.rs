//! The Rust worker of the scenes that the libraries of all languages share. tests/libraries/README.md describes its input.

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use larder_client::cache::{Cache, CacheOptions, Policy};
use larder_client::{Client, Config};
use tokio::sync::{Mutex, mpsc};
use tokio::task::{AbortHandle, JoinSet};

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

/// A call whose loader is answered by its ID.
#[derive(Clone)]
struct Named {
    id: String,
    cache: Cache<u64>,
    policy: Policy,
    answers: Answers,
}

impl Named {
    async fn load(self) -> Result<u64, Failure> {
        println!("load {}", self.id);
        let answer = self.answers.lock().await.recv().await.ok_or("the input has ended")?;
        let Some(key) = answer.strip_prefix('@') else { return Ok(answer.parse()?) };
        let nested = self.cache.get_or_load(key, &self.policy, || async { Ok::<u64, Failure>(0) });
        Ok(*nested.await?.ok_or("no value")?)
    }

    async fn call(self, keys: Vec<String>) {
        let named = self.clone();
        let value = if let [key] = keys.as_slice() {
            self.cache.get_or_load(key, &self.policy, || named.load()).await
        } else {
            let load = |keys: Vec<String>| {
                let value = named.clone().load();
                async {
                    value
                        .await
                        .map(|it| keys.into_iter().map(|key| (key, it)).collect::<HashMap<_, _>>())
                }
            };
            let values = self.cache.get_many_or_load(&keys, &self.policy, load).await;
            values.map(|all| all.into_iter().next().flatten())
        };
        println!(
            "got {} {}",
            self.id,
            value.ok().flatten().map_or("fail".into(), |it| it.to_string())
        );
    }
}

async fn open(port: &str, json: &str) -> Result<(Client, Policy), Failure> {
    let options: serde_json::Value = serde_json::from_str(json)?;
    let seconds = |name| options.get(name)?.as_f64().map(Duration::from_secs_f64);
    let mut policy =
        Policy::new(seconds("ttl").unwrap_or(LONG)).absent(LONG).timeout(LONG).max_wait(LONG);
    if let Some(max_wait) = seconds("max_wait") {
        policy = policy.max_wait(max_wait).stale_while_revalidate(LONG);
    }
    let mut config = Config::new(&format!("redis://127.0.0.1:{port}"))?;
    if let Some(user) = options.pointer("/python/username").and_then(|it| it.as_str()) {
        config = config.login(Some(user), user);
    }
    let client = Client::connect(config.timeout(LONG).connect_timeout(LONG)).await?;
    Ok((client, policy))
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
    let mut values: Option<Cache<serde_json::Value>> = None;
    let mut policy = Policy::new(LONG);
    let mut calls: HashMap<String, (mpsc::Sender<String>, AbortHandle)> = HashMap::new();
    for line in std::io::stdin().lines() {
        let line = line?;
        let words: Vec<&str> = line.split_whitespace().collect();
        match (words.as_slice(), opened.clone()) {
            (["open", name, port, json], _) => {
                let (client, chosen) = open(port, json).await?;
                opened = Some(CacheOptions::new(name).patience(LONG).open(&client));
                values = Some(CacheOptions::new(name).patience(LONG).open(&client));
                policy = chosen;
            }
            (["call", id, keys @ ..], Some(cache)) => {
                let (sender, receiver) = mpsc::channel(1);
                let (policy, answers) =
                    (policy.clone().tags(&["t"]), Arc::new(Mutex::new(receiver)));
                let named = Named { id: (*id).to_owned(), cache, policy, answers };
                let task =
                    tokio::spawn(named.call(keys.iter().map(|key| (*key).to_owned()).collect()));
                calls.insert((*id).to_owned(), (sender, task.abort_handle()));
            }
            (["finish", id, answer], _) => {
                calls.get(*id).ok_or("no such call")?.0.send((*answer).to_owned()).await?;
            }
            (["cancel", id], _) => {
                let (sender, task) = calls.remove(*id).ok_or("no such call")?;
                task.abort();
                while !task.is_finished() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                drop(sender);
            }
            (["copy", from, to], _) => {
                let (values, policy) = (values.as_ref().ok_or("no cache")?, &policy);
                match values.get(from, policy).await?.and_then(|found| found.value) {
                    Some(value) => drop(values.put(to, (*value).clone(), 0, policy).await?),
                    None => {
                        println!("missing");
                        continue;
                    }
                }
            }
            (["waits"], Some(cache)) => {
                println!("{}", cache.stats().waits);
                continue;
            }
            (["get", key, count, tags @ ..], Some(cache)) => {
                let policy = policy.clone().tags(tags);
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
