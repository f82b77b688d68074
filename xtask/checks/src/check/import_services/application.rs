//! An application with sessions, counters and a queue, which keeps its own record of every acknowledged write.

use std::collections::{BTreeMap, VecDeque};

use anyhow::{Result, ensure};
use larder_base::Rng;
use larder_testing::ClusterClient;

const SESSIONS: u64 = 200;

pub struct Application {
    pub client: ClusterClient,
    rng: Rng,
    /// `None`: the user has logged out.
    sessions: BTreeMap<String, Option<String>>,
    counters: BTreeMap<String, u64>,
    queue: VecDeque<String>,
}

impl Application {
    pub fn new(client: ClusterClient, seed: u64) -> Application {
        Application {
            client,
            rng: Rng::new(seed),
            sessions: BTreeMap::new(),
            counters: BTreeMap::new(),
            queue: VecDeque::new(),
        }
    }

    pub fn work(&mut self, steps: usize) -> Result<()> {
        for _ in 0..steps {
            let number = self.rng.below(SESSIONS);
            let (session, counter) =
                (format!("session:{number}"), format!("counter:{}", number % 10));
            match self.rng.below(10) {
                0 => {
                    self.client.try_ask(["DEL", &session])?;
                    self.sessions.insert(session, None);
                }
                1..=4 => self.renew(session)?,
                5 | 6 => {
                    self.client.try_ask(["HINCRBY", &counter, "hits", "1"])?;
                    *self.counters.entry(counter).or_default() += 1;
                }
                7 | 8 => {
                    self.client.try_ask(["RPUSH", "jobs", &session])?;
                    self.queue.push_back(session);
                }
                _ => {
                    self.client.try_ask("LPOP jobs")?;
                    self.queue.pop_front();
                }
            }
        }
        Ok(())
    }

    pub fn renew(&mut self, session: String) -> Result<()> {
        let value = format!("v{}", self.rng.next_u64());
        self.client.try_ask(["SET", &session, &value, "EX", "3600"])?;
        self.sessions.insert(session, Some(value));
        Ok(())
    }

    /// Fails unless its present server has all its writes.
    pub fn audit(&mut self) -> Result<()> {
        for (key, value) in &self.sessions {
            let (found, ttl) =
                (self.client.try_ask(["GET", key])?, self.client.try_ask(["TTL", key])?);
            ensure!(
                found.as_str() == value.as_deref() && ttl != -1,
                "{key} is {found} with the TTL {ttl}, and not {value:?}"
            );
        }
        for (key, count) in &self.counters {
            let found = self.client.try_ask(["HGET", key, "hits"])?;
            ensure!(found == count.to_string(), "{key} is {found}, and not {count}");
        }
        ensure!(
            self.queue == self.client.try_ask("LRANGE jobs 0 -1")?.texts(),
            "the queue differs"
        );
        Ok(())
    }
}
