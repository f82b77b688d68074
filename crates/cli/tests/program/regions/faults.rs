//! Three distant regions under random writes, through cuts, crashes and a slot move. `LARDER_REGION_SECONDS` sets the time for
//! which they are written to.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use larder_base::rng::Rng;
use larder_testing::until;

use super::{Site, cluster, create, move_slots, set_cut, settle};

/// The writes, and what must follow from those that were acknowledged.
struct Load {
    rng: Rng,
    counts: BTreeMap<String, u64>,
    /// Keys that are written once, and those of them that were deleted where they were seen.
    created: u64,
    deleted: BTreeSet<u64>,
}

impl Load {
    fn run(&mut self, regions: &[Vec<Site>], time: Duration) {
        let begun = Instant::now();
        while begun.elapsed() < time {
            let at = self.rng.below_usize(regions.len());
            self.write(&regions[at]);
            sleep(Duration::from_millis(2));
        }
    }

    fn write(&mut self, region: &[Site]) {
        let (key, member) = (self.rng.below(12), self.rng.below(5));
        match self.rng.below(10) {
            0 | 1 => {
                let key = format!("s:count:{key}");
                let is_counted = attempt(region, &format!("INCR {key}")).parse::<u64>().is_ok();
                *self.counts.entry(key).or_default() += u64::from(is_counted);
            }
            2 | 3 => {
                self.created += 1;
                attempt(region, &format!("SET s:once:{} x", self.created));
            }
            4 => {
                let number = self.rng.below(self.created + 1);
                if attempt(region, &format!("DEL s:once:{number}")) == "1" {
                    self.deleted.insert(number);
                }
            }
            _ => {
                let lines = [
                    "SET K M",
                    "INCR K",
                    "DEL K",
                    "SADD K M",
                    "SREM K M",
                    "HSET K M M",
                    "HINCRBY K M 1",
                    "HDEL K M",
                    "ZADD K M M",
                    "ZINCRBY K 0.1 M",
                    "ZPOPMIN K",
                    "EXPIRE K 1000",
                    "PEXPIRE K 50",
                    "PERSIST K",
                ];
                let line = lines[self.rng.below_usize(lines.len())];
                let line = line.replace(" K", &format!(" s:any:{key}"));
                attempt(region, &line.replace(" M", &format!(" {member}")));
            }
        }
    }
}

/// Asks the node that serves the key.
fn attempt(region: &[Site], line: &str) -> String {
    let mut replies = region.iter().map(|site| site.ask_any(line).text());
    replies.find(|reply| !reply.starts_with("MOVED")).unwrap_or_default()
}

/// The digest and the expiry time of each key.
fn contents(region: &[Site]) -> BTreeMap<String, [String; 2]> {
    let mut contents = BTreeMap::new();
    for mut client in region.iter().map(|site| site.server.connect()) {
        for key in client.ask("KEYS *").texts() {
            let ask = |command| client.ask(format!("{command} {key}")).text();
            let facts = ["DEBUG DIGEST-VALUE", "PEXPIRETIME"].map(ask);
            contents.insert(key, facts);
        }
    }
    contents
}

#[test]
#[ignore = "needs several servers"]
fn three_regions_converge_after_cuts_crashes_and_a_slot_move() {
    let seconds = std::env::var("LARDER_REGION_SECONDS").map_or(3, |it| it.parse().unwrap());
    let (step, delay) = (Duration::from_secs(seconds) / 8, Duration::from_millis(40));
    // No primary loses a write, so the counters must be exact.
    let options = ["--appendonly", "yes", "--cluster-require-full-coverage", "no"];
    let mut regions = [1, 2, 3].map(|shards| cluster(shards, delay, &options));
    create("--shared s:", &regions.each_ref().map(|region| &region[0]));
    let mut load = Load {
        rng: Rng::new(seconds),
        counts: BTreeMap::new(),
        created: 0,
        deleted: BTreeSet::new(),
    };
    let cut = |region: &[Site], is_cut| set_cut(&region.iter().collect::<Vec<_>>(), is_cut);
    for at in 0..regions.len() {
        cut(&regions[at], true);
        load.run(&regions, step);
        regions[(at + 1) % 3][0].restart();
        if at == 1 {
            move_slots(&regions[1][1], &regions[1][0], "9000 13000");
        }
        cut(&regions[at], false);
        load.run(&regions, step);
    }
    load.run(&regions, step * 2);

    settle(&regions.iter().flatten().collect::<Vec<_>>());
    until("the regions are equal", || {
        let [first, second, third] = regions.each_ref().map(|region| contents(region));
        first == second && second == third
    });
    let held = contents(&regions[0]);
    assert!(!load.deleted.is_empty());
    assert_eq!(load.deleted.iter().find(|it| held.contains_key(&format!("s:once:{it}"))), None);
    for (key, count) in load.counts.iter().filter(|(_, count)| **count > 0) {
        assert_eq!(attempt(&regions[2], &format!("GET {key}")), count.to_string(), "{key}");
    }
}

#[test]
#[ignore = "needs several servers"]
fn expired_keys_that_wait_for_a_cut_link_give_way_before_writes_are_refused() {
    let (a, b) = super::pair("--shared s:");
    (0..40).for_each(|key| _ = a.ask(format!("SETRANGE s:{key} 50000 x")));
    b.until("DBSIZE", "40");
    super::set_cut(&[&a, &b], true);
    (0..40).for_each(|key| assert_eq!(a.ask(format!("PEXPIRE s:{key} 100")), 1));
    (0..40).for_each(|key| a.until(&format!("EXISTS s:{key}"), "0"));
    assert_eq!(a.ask("DBSIZE"), 40);
    let [used, uncounted] =
        ["used_memory", "mem_not_counted_for_evict"].map(|it| a.field(it).parse::<u64>().unwrap());
    a.ask(format!("CONFIG SET maxmemory {}", used - uncounted - 500_000));
    assert_eq!(a.ask("SET local 1"), "OK");
    assert!(a.ask("DBSIZE").number::<usize>() < 41);
    a.ask("CONFIG SET maxmemory 0");
    super::set_cut(&[&a, &b], false);
    a.until("DBSIZE", "1");
    b.until("DBSIZE", "0");
}
