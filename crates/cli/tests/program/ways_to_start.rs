//! Every way to start gives a node the options and users of packaging/recommended. The tables list each deliberate difference with its
//! reason, and a listed difference that no longer exists fails too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use larder_server::config::{RawConfig, machine, options};
use larder_testing::{Client, Folder, free_ports};

use crate::harness::{larder, run};
use crate::up::Up;

/// Names of options or users, separated by spaces, and why they differ.
type Differences = &'static [(&'static str, &'static str)];

/// These are left out of the comparison.
const OF_EACH_NODE: Differences = &[
    ("dir aclfile", "Each way has its own folders."),
    ("masterauth requirepass cluster-secret", "Each cluster has its own secrets."),
    ("availability-zone cluster-seeds bind-source-addr", "They depend on the machines."),
    ("cluster-announce-ip cluster-announce-hostname cluster-announce-human-nodename", "Likewise."),
];

const UP: Differences = &[
    ("bind", "It stays on loopback."),
    (
        "port forward-port reader-port sentinel-port http-port memcached-port",
        "The nodes share one address.",
    ),
    ("masteruser", "It has no passwords."),
    ("forward-follow-primary", "No load balancer leads closed clients to the new primary."),
    ("maxmemory", "The nodes share a quarter of one machine."),
    ("workers offload-long-requests", "The nodes share the cores, so each has one worker."),
    ("shutdown-on-sigint", "All nodes stop together, so none waits for another."),
];
const PROFILE: Differences = &[
    ("port forward-port reader-port sentinel-port", "TLS replaces the plain ports."),
    ("tls-port forward-tls-port reader-tls-port sentinel-tls-port", "Likewise."),
    ("tls-cert-file tls-key-file tls-ca-cert-file", "It has a CA of its own."),
    (
        "tls-cluster tls-replication tls-auth-clients",
        "Links are encrypted, and clients have passwords.",
    ),
    ("masteruser", "The nodes have a user with fewer rights than the operator's."),
];
const CHART: Differences = &[
    ("sentinel-port sentinel-anonymous", "The Sentinel port opens only on request."),
    ("forward-follow-primary", "It comes with the optional HAProxy. A Service leads to any node."),
    ("cluster-port", "It names the bus port, which is the usual one."),
    ("cluster-preferred-endpoint-type", "A pod keeps its name, but not its address."),
];
const ONE_PASSWORD: (&str, &str) =
    ("masteruser", "The file takes one password, for the user default.");
const IMPLIED: (&str, &str) =
    ("cluster-require-secret", "It cannot start without the secret, which is then required.");
const COMPOSE: Differences = &[ONE_PASSWORD, IMPLIED];

/// A plain `larder server`, and so the package and the images, keeps Redis's defaults in all of these.
const SERVER: Differences = &[
    (
        "bind port forward-port reader-port sentinel-port http-port",
        "Redis has one port, on all addresses.",
    ),
    ("sentinel-anonymous forward-follow-primary", "They belong to those further ports."),
    ("masteruser acl-filter-listings", "Redis has one user, who sees all keys."),
    (
        "cluster-enabled cluster-databases cluster-node-timeout cluster-require-full-coverage",
        "Redis is a single server.",
    ),
    ("cluster-require-secret", "A node of Redis could not prove a secret."),
    ("appendonly aof-rely-on-replicas save", "Redis saves snapshots."),
    (
        "maxmemory maxmemory-policy key-groups memcached-evict-items",
        "Redis has no limit, and evicts nothing.",
    ),
];

/// The conditions in the chart's template that are false for a new release with the default values.
const OFF_IN_CHART: [&str; 8] = [
    "if $tls",
    ".Values.sentinel.enabled",
    ".Values.tier.enabled",
    "if not (include \"larder.hasPassword\"",
    "if not (include \"larder.hasVolume\"",
    "if regexMatch `^v?0",
    "if include \"larder.hasHaproxy\"",
    ".Values.memcached",
];

fn packaged(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging").join(name);
    fs::read_to_string(path).unwrap()
}

fn names(differences: Differences) -> BTreeSet<&'static str> {
    differences.iter().flat_map(|(names, _)| names.split(' ')).collect()
}

/// The value that each option has after these lines.
fn effective(raw: &RawConfig) -> BTreeMap<&'static str, String> {
    let (config, own) = (raw.parse().unwrap(), names(OF_EACH_NODE));
    let rows = options::all().map(|(_, row)| row.name).filter(|name| !own.contains(name));
    rows.map(|name| (name, config.get(&[name.as_bytes()]).pop().unwrap().1)).collect()
}

fn of_text(text: &str) -> RawConfig {
    RawConfig::from_text("a packaged file", text.as_bytes()).unwrap()
}

#[track_caller]
fn assert_options(way: &str, raw: &RawConfig, deliberate: Differences) {
    let (own, advised) =
        (effective(raw), effective(&of_text(&packaged("recommended/larder.conf"))));
    let differing: BTreeSet<&str> =
        own.keys().copied().filter(|it| own[it] != advised[it]).collect();
    assert_eq!(differing, names(deliberate), "the options in which {way} differs");
}

/// The image's own options, and the first list of arguments under this key of a YAML file.
fn of_container(file: &str, key: &str) -> RawConfig {
    let text = packaged(file);
    let lines = text.lines().map(str::trim).skip_while(|line| *line != key).skip(1);
    let words =
        lines.filter(|line| !line.starts_with('#')).map_while(|line| line.strip_prefix("- "));
    let words =
        words.map(|word| if word.starts_with('$') { "10.0.0.1" } else { word.trim_matches('"') });
    let words: Vec<String> = words.map(str::to_owned).collect();
    of_text("bind * -::*").with_arguments(&words).unwrap()
}

/// The plain lines that a template of the chart has for a new release. The gate has no Helm to render it.
fn chart_lines(file: &str, name: &str) -> Vec<String> {
    let (text, start) = (packaged(&format!("helm/templates/{file}")), format!("define \"{name}\""));
    let (mut open, mut plain) = (vec![true], Vec::new());
    for line in text.lines().skip_while(|line| !line.contains(&start)).skip(1) {
        let begins = ["{{- if ", "{{- range "].iter().any(|it| line.starts_with(it));
        match line {
            "{{- end }}" if open.len() == 1 => break,
            "{{- end }}" => drop(open.pop()),
            "{{- else }}" => *open.last_mut().unwrap() ^= true,
            _ if begins && !line.ends_with("{{ end }}") => {
                let is_off = OFF_IN_CHART.iter().any(|it| line.contains(it));
                open.push(!is_off || line.contains(".Values.reader.enabled"));
            }
            _ if !line.contains("{{") && open.iter().all(|it| *it) => plain.push(line.to_owned()),
            _ => {}
        }
    }
    plain
}

fn of_chart() -> RawConfig {
    let ports = chart_lines("_helpers.tpl", "larder.ports").into_iter();
    let ports = ports.map(|line| line.replace(':', "-port").replace("cluster-port", "port"));
    of_text(
        &Vec::from_iter(chart_lines("_files.tpl", "larder.conf").into_iter().chain(ports))
            .join("\n"),
    )
}

/// The rules of each user in an ACL file, without its password.
fn users_of(file: &str) -> BTreeMap<String, String> {
    let user = |line: &str| {
        let (name, rest) = line.strip_prefix("user ")?.split_once(' ')?;
        Some((name.to_owned(), rest.split_once(' ')?.1.to_owned()))
    };
    file.lines().map(|line| user(line).unwrap()).collect()
}

fn chart_users() -> BTreeMap<String, String> {
    let between = |file: &str, start: &str, end: &str| {
        let text = packaged(&format!("helm/{file}"));
        let words = text.split_once(start).unwrap().1.split_once(end).unwrap().0;
        let words =
            words.split([' ', '\n', ',', '"']).filter(|it| !it.is_empty() && !it.starts_with('>'));
        words.collect::<Vec<_>>().join(" ")
    };
    BTreeMap::from([
        ("default".to_owned(), between("values.yaml", "\n  rules: \"", "\"")),
        ("larder".to_owned(), between("templates/nodes.yaml", "--user, larder,", "]")),
        ("monitor".to_owned(), between("templates/_files.tpl", "rules: >-", "passwordFile")),
    ])
}

#[test]
fn all_ways_to_start_have_the_recommended_options_and_users() {
    let (folder, port) = (Folder::new("ways"), free_ports(3));
    let advised = users_of(&packaged("recommended/users.acl"));

    let profile = folder.path("profile").display().to_string();
    assert!(run(&["init", &profile, "10.0.0.1=a", "10.0.0.2=b", "10.0.0.3=c"]).status.success());
    let node = folder.path("profile/nodes/10.0.0.1");
    assert_options("a profile", &RawConfig::from_file(&node.join("larder.conf")).unwrap(), PROFILE);
    // The nodes and the backups have users of their own, which need less than the operator.
    let mut all = users_of(&packaged("recommended/system-users.acl"));
    all.extend(advised.clone());
    assert_eq!(users_of(&fs::read_to_string(node.join("users.acl")).unwrap()), all);

    assert_options("the chart", &of_chart(), CHART);
    assert_eq!(chart_users(), advised);

    let raw = of_container("compose.yaml", "command:");
    assert_options("compose.yaml", &raw, COMPOSE);
    let config = raw.parse().unwrap();
    assert!(config.requires_secret() && !config.requirepass.is_empty());
    // With one password, the nodes and the tools log in as the user default too, so that user keeps all rights.
    assert!(config.aclfile.is_none() && !raw.text().contains("\nuser "));
    assert_options("larder server", &RawConfig::default(), SERVER);

    let up = Up::start(&folder, &format!("--port {port} --memcached-port {}", free_ports(3)));
    let running = folder.path(&format!("larder-cluster/{port}/running.conf"));
    assert_options("larder up", &RawConfig::from_file(&running).unwrap(), UP);
    // Only its developer reaches it, so it has Redis's one user, as a plain server does.
    assert_eq!(Client::to(port).ask("ACL LIST").texts(), larder().start().ask("ACL LIST").texts());
    let limits: u64 = (port..port + 3).map(|node| Client::to(node).figure("maxmemory")).sum();
    assert_eq!(limits, machine::memory().unwrap() / 4 / 3 * 3);
    assert_eq!(Client::to(port).field("cluster_is_keeper"), "1");
    let banner = up.stop();
    for part in ["3 nodes in larder-cluster: 1 shard, 2 replicas", "a quarter of this machine's"] {
        assert!(banner.contains(part), "{banner}");
    }
}
