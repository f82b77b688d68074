//! Leases by Larder's own commands and by scripts: each server gets what it has, and both go together.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use larder_client::Client;
use larder_client::cache::Cache;
use larder_testing::{Server, Setup};

use crate::support::{Seed, lasting, patient};

const COMMANDS: [&str; 3] = ["lease.take", "lease.set", "lease.renew"];

fn cache(client: &Client) -> Cache<String> {
    patient(client, "lease")
}

async fn load(cache: &Cache<String>, key: u64, loads: &Arc<AtomicU64>) -> String {
    let loads = loads.clone();
    let load = move || async move {
        loads.fetch_add(1, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_millis(2)).await;
        Ok::<_, std::io::Error>(Some(format!("value {key}")))
    };
    let policy = lasting();
    let value = cache.get_or_load(key.to_string(), &policy, load).await.unwrap();
    value.unwrap().to_string()
}

/// How often a command was called.
fn calls(server: &Server, name: &str) -> u64 {
    let stats = server.ask("INFO commandstats").text();
    let line = stats.lines().find_map(|line| line.strip_prefix(&format!("cmdstat_{name}:calls=")));
    line.map_or(0, |line| line.split(',').next().unwrap().parse().unwrap())
}

/// How many requests were refused as unknown or wrong.
fn errors(server: &Server) -> u64 {
    let stats = server.ask("INFO errorstats").text();
    let line = stats.lines().find_map(|line| line.strip_prefix("errorstat_ERR:count="));
    line.map_or(0, |count| count.trim().parse().unwrap())
}

fn has_commands(server: &Server) -> bool {
    server.ask("COMMAND INFO lease.take").contains("lease.take")
}

#[tokio::test]
async fn each_server_gets_what_it_has() {
    let server = Setup::subject().start();
    let cache = cache(&server.client().await);
    let loads = Arc::default();
    load(&cache, 0, &loads).await;
    let before = errors(&server);
    for key in 1..20 {
        assert_eq!(load(&cache, key, &loads).await, format!("value {key}"));
    }
    // A look at who is who is refused, too, outside of a cluster.
    assert!(errors(&server) < before + 10, "what a server lacks is found out once");
    let (by_command, by_script) = (calls(&server, "lease.set"), calls(&server, "evalsha"));
    if has_commands(&server) {
        assert_eq!((by_command, by_script), (20, 0));
    } else {
        assert_eq!(by_command, 0);
        assert!(by_script >= 20, "{by_script}");
    }
}

#[tokio::test]
async fn who_may_use_only_scripts_shares_leases_with_others() {
    let server = Setup::subject().start();
    let denied = COMMANDS.map(|name| format!("-{name}"));
    let mut rights = vec!["acl", "setuser", "old", "on", ">secret", "~*", "&*", "+@all"];
    if has_commands(&server) {
        rights.extend(denied.iter().map(String::as_str));
    }
    assert_eq!(server.ask(rights), "OK");
    let old = Client::connect(server.config().login(Some("old"), "secret")).await.unwrap();
    let caches = [cache(&server.client().await), cache(&old)];
    let loads = Arc::default();
    for key in 0..50 {
        let both = tokio::join!(load(&caches[0], key, &loads), load(&caches[1], key, &loads));
        assert_eq!(both.0, both.1);
    }
    assert_eq!(loads.load(Ordering::SeqCst), 50, "one load for each key");
    assert!(calls(&server, "evalsha") > 0);
}
