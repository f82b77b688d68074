//! Active-active regions between real servers. Other regions reach each server through a relay, which tests can cut.

mod backups;
mod bad_input;
mod databases;
mod faults;
mod full_cache;
mod identity;
mod invalidate;
mod joining;
mod json;
mod links;
mod members;
mod merges;
#[cfg(debug_assertions)]
mod module_types;
mod pairs;
mod prefixes;
mod profiles;
mod search;
mod shared;
mod tags;

use std::ops::Deref;
use std::time::Duration;

use larder_testing::{Relay, Server, Setup, free_port, until};

use crate::harness::{larder, run};

/// A server, and the way to it.
struct Site {
    server: Server,
    relay: Relay,
}

impl Site {
    fn start(options: &[&str]) -> Site {
        Site::distant(Duration::ZERO, options)
    }

    fn distant(delay: Duration, options: &[&str]) -> Site {
        let (setup, relay) = behind_relay(larder(), delay);
        Site { server: setup.args(options).start(), relay }
    }

    fn replica_of(primary: &Site, options: &[&str]) -> Site {
        let port = primary.server.port.to_string();
        let replica = Site::start(&[&["--replicaof", "127.0.0.1", &port], options].concat());
        until("the replica is in sync", || replica.field("master_link_status") == "up");
        replica
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.relay.port)
    }

    /// A field of INFO, or an empty string while the server has no such field.
    fn field(&self, name: &str) -> String {
        self.connect().info("").get(name).unwrap_or_default().to_owned()
    }

    #[track_caller]
    fn until(&self, line: &str, reply: &str) {
        until(&format!("{line} gives {reply}"), || self.ask_any(line) == reply);
    }

    #[track_caller]
    fn until_link(&self, words: &str) {
        until(&format!("the link shows '{words}'"), || self.field("region_peer0").contains(words));
    }

    /// Kills the server if it runs, and starts it again. With `appendfsync everysec` the AOF lags, so the kill waits for it.
    fn restart(&mut self) {
        if self.server.child.try_wait().unwrap().is_none() {
            until("the AOF is written", || matches!(&*self.field("aof_buffer_length"), "" | "0"));
        }
        self.server.kill().unwrap();
        self.server.start_again().unwrap();
    }
}

impl Deref for Site {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.server
    }
}

/// Gives a server a relay, which it announces as its address.
fn behind_relay(setup: Setup, delay: Duration) -> (Setup, Relay) {
    let port = free_port();
    let relay = Relay::to(port, delay).unwrap();
    let setup = setup
        .port(port)
        .option("cluster-announce-client-port", relay.port)
        .option("replica-announce-port", relay.port)
        .option("workers", 1)
        .option("region-tombstone-margin", 1)
        .option("enable-debug-command", "yes");
    (setup, relay)
}

/// Runs `larder geo`, and returns its exit status and all its output.
fn geo(line: &str) -> (i32, String) {
    let output = run(&["geo"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

/// Joins the sites as the regions r0, r1 and so on.
fn create(prefixes: &str, sites: &[&Site]) {
    let named: Vec<_> =
        (0..).zip(sites).map(|(at, site)| format!("r{at}={}", site.address())).collect();
    let (status, output) = geo(&format!("create --yes {prefixes} {}", named.join(" ")));
    assert_eq!(status, 0, "{output}");
}

fn pair(prefixes: &str) -> (Site, Site) {
    pair_with(prefixes, &[])
}

fn pair_with(prefixes: &str, options: &[&str]) -> (Site, Site) {
    let (a, b) = (Site::start(options), Site::start(options));
    create(prefixes, &[&a, &b]);
    (a, b)
}

fn set_cut(sites: &[&Site], is_cut: bool) {
    sites.iter().for_each(|site| site.relay.set_cut(is_cut));
}

/// Cuts the links, and waits until every site has noticed.
#[track_caller]
fn cut(sites: &[&Site]) {
    set_cut(sites, true);
    sites.iter().for_each(|site| site.until_link("state=down"));
}

/// Waits until every region has received all that was written so far, and has collected its tombstones.
#[track_caller]
fn settle(sites: &[&Site]) {
    let begun = std::time::Instant::now();
    until("all writes have settled", || {
        sites.iter().all(|site| {
            let waited = begun.elapsed().as_millis();
            site.field("region_settled_age_ms").parse().is_ok_and(|age: u128| age < waited)
                && site.field("region_tombstones") == "0"
        })
    });
}

/// A cluster with equal shards and no replicas.
fn cluster(shards: usize, delay: Duration, options: &[&str]) -> Vec<Site> {
    let mut relays = Vec::new();
    let setup = larder().cluster(shards, 0).each(|_, node| {
        let (node, relay) = behind_relay(node, delay);
        relays.push(relay);
        node.args(options)
    });
    setup
        .start()
        .nodes
        .into_iter()
        .zip(relays)
        .map(|(server, relay)| Site { server, relay })
        .collect()
}

/// Moves whole slots, given as `first last`.
fn move_slots(from: &Site, to: &Site, range: &str) {
    let id = to.ask("CLUSTER MYID");
    assert_eq!(from.ask(format!("CLUSTER MIGRATESLOTS SLOTSRANGE {range} NODE {id}")), "OK");
    until("the slots have moved", || {
        let moves = from.ask("CLUSTER GETSLOTMIGRATIONS");
        assert!(!moves.contains("failed"), "{moves}");
        moves.text().matches(" state ").count() == moves.text().matches(" state success").count()
    });
}
