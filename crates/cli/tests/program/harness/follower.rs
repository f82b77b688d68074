//! Clients of a cluster that go where they are sent, and one that checks all the time what it has written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use super::Client;

/// A client that goes where it is sent, to the primary of a slot as to the one that takes it over.
pub struct Follower {
    clients: BTreeMap<u16, Client>,
    /// Where each key was last.
    pub places: BTreeMap<String, u16>,
    first: u16,
}

impl Follower {
    pub fn to(first: u16) -> Follower {
        Follower { clients: BTreeMap::new(), places: BTreeMap::new(), first }
    }

    fn at(&mut self, port: u16) -> &mut Client {
        self.clients.entry(port).or_insert_with(|| Client::to(port))
    }

    pub fn ask(&mut self, key: &str, line: &str) -> String {
        self.ask_all(key, line).remove(0)
    }

    pub fn ask_all(&mut self, key: &str, line: &str) -> Vec<String> {
        let mut port = self.places.get(key).copied().unwrap_or(self.first);
        for _ in 0..100 {
            let answers = self.at(port).ask(line);
            let answer = answers.first().cloned().unwrap_or_default();
            let place = |text: &str| text.rsplit_once(':').unwrap().1.parse().unwrap();
            if answer.starts_with("MOVED ") {
                port = place(&answer);
                self.places.insert(key.to_owned(), port);
            } else if answer.starts_with("ASK ") {
                let next = self.at(place(&answer));
                assert_eq!(next.ask("ASKING"), ["OK"]);
                let answers = next.ask(line);
                let answer = answers.first().cloned().unwrap_or_default();
                // The move may have ended just then.
                if !["MOVED ", "CLUSTERDOWN"].iter().any(|word| answer.starts_with(word)) {
                    return answers;
                }
            } else if answer.starts_with("TRYAGAIN") || answer.starts_with("CLUSTERDOWN") {
                std::thread::sleep(Duration::from_millis(10));
                if answer.starts_with("CLUSTERDOWN") {
                    // That node may have been removed: others know where the key is.
                    port = self.first;
                }
            } else {
                return answers;
            }
        }
        panic!("{line} is sent in circles");
    }
}

/// Writes a number to each key, and then the next one; each must still be there. How many rounds it made.
pub fn check_all_the_time(first: u16, keys: usize, ends: Arc<AtomicBool>) -> JoinHandle<usize> {
    std::thread::spawn(move || {
        let mut follower = Follower::to(first);
        let mut round = 0;
        while !ends.load(Ordering::Acquire) {
            for number in 0..keys {
                let key = format!("key:{number}");
                if round > 0 {
                    assert_eq!(follower.ask(&key, &format!("GET {key}")), round.to_string());
                }
                assert_eq!(follower.ask(&key, &format!("INCR {key}")), (round + 1).to_string());
            }
            round += 1;
        }
        round
    })
}
