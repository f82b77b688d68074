//! The clients of one zone, in a process of their own. They append unique items to lists and read the lengths, and print what
//! they were told. They judge nothing.

use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use larder_base::rng::Rng;
use larder_testing::{Client, Reply};

use super::history::{Operation, Outcome, TAGS, now};
use super::zones::{NODES, ZONES, address};

/// The keys change this often, which keeps each history short.
const KEY_LIFE_MICROS: u64 = 2_000_000;
const SCRIPT: &str = "return redis.call('RPUSH', KEYS[1], ARGV[1])";
/// Whether a client writes, and how many milliseconds it waits. The patient one sees the replies that waited out a fault.
const KINDS: [(bool, u64); 3] = [(true, 4000), (true, 200), (false, 200)];

/// Runs until the standard input is closed.
pub fn run(zone: usize) -> Result<()> {
    let ends = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let all = TAGS.into_iter().flat_map(|tag| KINDS.map(|kind| (tag, kind)));
        for (number, (tag, (writes, wait))) in (zone as u64 * 100..).zip(all) {
            scope.spawn(move || work(zone, number, tag, writes, Duration::from_millis(wait), ends));
        }
        let closed = std::io::stdin().read_to_end(&mut Vec::new());
        ends.store(true, Ordering::Release);
        Ok(closed.map(drop)?)
    })
}

fn work(zone: usize, number: u64, tag: &str, writes: bool, wait: Duration, ends: &AtomicBool) {
    let (mut rng, mut place, mut connection) = (Rng::new(number), None, None);
    for count in (0u64..).take_while(|_| !ends.load(Ordering::Acquire)) {
        std::thread::sleep(Duration::from_millis(rng.below(60)));
        // A client that is lost mostly asks in its own zone, where a deposed primary may wait for it.
        let near = zone + ZONES * rng.below_usize(NODES / ZONES);
        let node = if rng.below(3) > 0 { near } else { rng.below_usize(NODES) };
        let target = place.take().unwrap_or_else(|| address(node));
        let Some(mut client) = connection.take().or_else(|| {
            Client::try_to_address(target.parse().ok()?, Duration::from_millis(100)).ok()
        }) else {
            continue;
        };
        let (begun, item) = (now(), format!("{number}-{count}"));
        let key = format!("{{{tag}}}{}", begun / KEY_LIFE_MICROS);
        let words: &[&str] = match writes {
            true if count % 4 == 0 => &["EVAL", SCRIPT, "1", &key, &item],
            true => &["RPUSH", &key, &item],
            false => &["LLEN", &key],
        };
        let outcome = match client.set_timeout(wait).and_then(|()| client.try_ask_any(words)) {
            Ok(Reply::Integer(length)) => {
                connection = Some(client);
                Outcome::Length(usize::try_from(length).unwrap_or(usize::MAX))
            }
            Ok(refusal) => {
                let text = refusal.text();
                place = text
                    .strip_prefix("MOVED ")
                    .and_then(|rest| Some(rest.split_once(' ')?.1.to_owned()));
                Outcome::Refused
            }
            Err(_) => Outcome::Unknown,
        };
        println!(
            "{}",
            Operation { key, item: writes.then_some(item), begun, ended: now(), outcome }
        );
    }
}
