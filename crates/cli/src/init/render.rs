//! Adds addresses, logins and TLS to the files of packaging/recommended. Every other choice belongs in those files.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use larder_admin::Address;
use larder_server::config::folder::PRIVATE;
use larder_server::config::split::quote;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::changes::{Changes, PUBLIC, sha256};
use super::haproxy;
use crate::profile::{DECLARATION_FILE, Machine, State};
use crate::proxy::NODES_FILE;
use crate::recommended::CONFIG;

const USERS: &str = include_str!("../../../../packaging/recommended/users.acl");
const SYSTEM_USERS: &str = include_str!("../../../../packaging/recommended/system-users.acl");
const ALERTS: &str = include_str!("../../../../packaging/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../../packaging/monitoring/grafana-dashboard.json");

/// The user as which proxies log in.
const PROXY_USER: &str = "proxy";
/// A profile of an earlier release lacks these users until it has their passwords. Its proxies log in as the applications do.
pub const LATER_USERS: [&str; 2] = [PROXY_USER, "oncall"];

/// Begins the name of each HAProxy file whose reads prefer one zone.
const ZONE_FILES: &str = "application/haproxy-";

const TLS: &str = "
tls-cert-file ${CONFIG_DIR}/node.crt
tls-key-file ${CONFIG_DIR}/node.key
tls-ca-cert-file ${CONFIG_DIR}/ca.crt
tls-cluster yes
tls-replication yes
# Clients log in with passwords. The cluster bus always demands a certificate.
tls-auth-clients no
";

pub struct Secrets {
    pub passwords: BTreeMap<&'static str, String>,
    pub cluster: String,
}

/// The name and the rules of each user.
pub fn users() -> impl Iterator<Item = (&'static str, &'static str)> {
    USERS.lines().chain(SYSTEM_USERS.lines()).filter_map(|line| {
        let (name, rest) = line.strip_prefix("user ")?.split_once(' ')?;
        Some((name, rest.split_once("_PASSWORD ")?.1))
    })
}

/// The value of a port option.
pub fn port(option: &str) -> Result<u16, String> {
    let value = CONFIG.lines().find_map(|line| line.strip_prefix(option)?.trim().parse().ok());
    value.ok_or_else(|| format!("The recommended configuration lacks {option}."))
}

/// The files that contain passwords or their hashes.
pub fn logins(changes: &mut Changes, secrets: &Secrets) -> Result<(), String> {
    let state = changes.profile.state.clone();
    let password = |user: &str| {
        secrets.passwords.get(user).ok_or_else(|| format!("The recommended users lack {user}."))
    };
    let mut acl = String::new();
    for (user, rules) in users().filter(|(user, _)| secrets.passwords.contains_key(user)) {
        acl += &format!("user {user} #{} {rules}\n", sha256(password(user)?.as_bytes()));
    }
    let own = format!(
        "masterauth {}\ncluster-secret {}\n",
        quote(password("node")?),
        quote(&secrets.cluster)
    );
    for Machine { host, .. } in &state.machines {
        changes.generate(&format!("nodes/{host}/users.acl"), acl.clone(), PRIVATE)?;
        changes.generate(&format!("nodes/{host}/secrets.conf"), own.clone(), PRIVATE)?;
    }
    let scheme = if state.plain_clients { "redis" } else { "rediss" };
    let balancer = Address::new(
        state.names.first().map_or("localhost", String::as_str),
        port("forward-port")?,
    );
    let encoded = utf8_percent_encode(password("default")?, NON_ALPHANUMERIC);
    changes.generate(
        "application/url",
        format!("{scheme}://default:{encoded}@{balancer}\n"),
        PRIVATE,
    )?;
    // Cluster clients bypass the balancer, and the nodes' own port always has TLS.
    let urls = |user: &str| -> Result<String, String> {
        let encoded = utf8_percent_encode(password(user)?, NON_ALPHANUMERIC);
        let seeds = state.data_machines().map(|it| Address::new(&it.host, state.port));
        Ok(seeds.map(|seed| format!("rediss://{user}:{encoded}@{seed}\n")).collect())
    };
    changes.generate("application/cluster-urls", urls("default")?, PRIVATE)?;
    let proxy_user = if password(PROXY_USER).is_ok() { PROXY_USER } else { "default" };
    changes.generate(&format!("proxy/{NODES_FILE}"), urls(proxy_user)?, PRIVATE)?;
    let through_proxy = format!("redis://default:{encoded}@127.0.0.1:6379\n");
    changes.generate("application/proxy-url", through_proxy, PRIVATE)?;
    changes.generate("monitoring/password", format!("{}\n", password("monitor")?), PRIVATE)?;
    let own_host = state
        .data_machines()
        .next()
        .filter(|_| state.bind_own_address)
        .map_or("127.0.0.1", |it| &it.host);
    let fallback: Vec<String> =
        state.data_machines().map(|it| Address::new(&it.host, state.port).to_string()).collect();
    let backup = format!(
        "BACKUP_ADDRESS={}\nBACKUP_OPTIONS=\"--user backup --tls --cacert /etc/larder/ca.crt --fallback {}\"\nLARDER_PASSWORD=\"{}\"\n",
        Address::new(own_host, state.port),
        fallback.join(","),
        password("backup")?.replace('\\', r"\\").replace('"', "\\\"")
    );
    changes.generate("backup.env", backup, PRIVATE)
}

/// The files that contain the machines' addresses.
pub fn addresses(changes: &mut Changes) -> Result<(), String> {
    let state = changes.profile.state.clone();
    for machine in &state.machines {
        // CONFIG REWRITE adds secrets to this file.
        changes.generate(
            &format!("nodes/{}/larder.conf", machine.host),
            node_config(&state, machine),
            PRIVATE,
        )?;
    }
    let zones: BTreeSet<&str> = state.machines.iter().map(|it| it.zone.as_str()).collect();
    if zones.len() < 3 {
        changes.notes.push("Warning: a cluster needs three zones to survive the loss of one. `apply` may ask for --allow-risk.".to_owned());
    }
    let list = |port, is_listed: fn(&&Machine) -> bool| {
        let machines = state.machines.iter().filter(is_listed);
        serde_json::Value::from_iter(machines.map(|it| Address::new(&it.host, port).to_string()))
    };
    let replicas = state.data_machines().count() / usize::from(state.shards) - 1;
    let nodes = list(state.port, |it| !it.is_witness);
    let mut declaration =
        serde_json::json!({ "nodes": nodes, "shards": state.shards, "replicas": replicas });
    if let Some(fields) =
        declaration.as_object_mut().filter(|_| state.machines.iter().any(|it| it.is_witness))
    {
        fields.insert("witnesses".to_owned(), list(state.port, |it| it.is_witness));
    }
    if let Some((fields, list)) = declaration.as_object_mut().zip(state.unsharded_databases.clone())
    {
        fields.insert("unshardedDatabases".to_owned(), list.into());
    }
    if let Some(fields) = declaration.as_object_mut().filter(|_| state.has_no_persistence) {
        fields.insert("acceptLoss".to_owned(), true.into());
    }
    changes.generate(DECLARATION_FILE, format!("{declaration:#}\n"), PUBLIC)?;
    let earlier = changes.profile.read("application/haproxy.cfg")?;
    changes.notes.extend(haproxy::warning(&state, earlier.as_deref()));
    changes.generate("application/haproxy.cfg", haproxy::render(&state, None), PUBLIC)?;
    // A zone that has lost its last node may still have applications, so its file is kept up to date.
    let former =
        state.generated.keys().filter_map(|it| it.strip_prefix(ZONE_FILES)?.strip_suffix(".cfg"));
    for zone in former.chain(zones).collect::<BTreeSet<_>>() {
        changes.generate(
            &format!("{ZONE_FILES}{zone}.cfg"),
            haproxy::render(&state, Some(zone)),
            PUBLIC,
        )?;
    }
    let job = format!(
        "global:
  # The dashboard's rates need several samples a minute.
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: larder
    scheme: https
    tls_config: {{ ca_file: ca.crt }}
    basic_auth: {{ username: monitor, password_file: password }}
    static_configs:
      - targets: {}
{}",
        list(port("http-port")?, |_| true),
        if state.has_no_backups { "" } else { "        labels: { backups: scheduled }\n" }
    );
    changes.generate("monitoring/grafana-dashboard.json", DASHBOARD.to_owned(), PUBLIC)?;
    changes.generate("monitoring/prometheus.yml", job, PUBLIC)?;
    changes.generate("monitoring/alerts.yml", ALERTS.to_owned(), PUBLIC)
}

fn node_config(state: &State, Machine { host, zone, is_witness }: &Machine) -> String {
    let mut text = format!(
        "# The node {host}, written by `larder init`. CONFIG_DIR is the folder of this file.\n\
         # DATA_DIR is the same folder, or /var/lib/larder if this file is in /etc/larder.\n"
    );
    for line in CONFIG.lines().skip_while(|line| line.starts_with('#')) {
        text += &match line.split_once(' ').unwrap_or_default() {
            ("dir", _) => "dir ${DATA_DIR}".to_owned(),
            ("aclfile", _) => "aclfile ${CONFIG_DIR}/users.acl".to_owned(),
            ("masteruser", _) => "masteruser node\ninclude ${CONFIG_DIR}/secrets.conf".to_owned(),
            ("bind", _) if state.bind_own_address => {
                format!("bind {host}\nbind-source-addr {host}")
            }
            ("appendonly", _) if state.has_no_persistence => "appendonly no".to_owned(),
            ("key-groups", _) if !state.has_shares => line.replace("keep=50%", "keep"),
            ("memcached-evict-items", _) if !state.has_shares => format!("# {line}"),
            ("port", port) => format!("port 0\ntls-port {port}"),
            ("forward-port" | "reader-port" | "sentinel-port", _) if !state.plain_clients => {
                line.replace("-port", "-tls-port")
            }
            _ => line.to_owned(),
        };
        text.push('\n');
    }
    // Clients check the certificate against the address to which a node sends them.
    let announced = match host.parse::<IpAddr>() {
        Ok(_) => format!("cluster-announce-ip {host}"),
        Err(_) => {
            format!("cluster-announce-hostname {host}\ncluster-preferred-endpoint-type hostname")
        }
    };
    let seeds: Vec<&str> = state.machines.iter().map(|it| it.host.as_str()).collect();
    let seeds = seeds.join(" ");
    let name = host.replace(':', "-");
    let witness = if *is_witness { "cluster-witness yes\n" } else { "" };
    format!(
        "{text}{TLS}\navailability-zone {zone}\n{announced}\n{witness}\
         # A node that has lost its files finds the cluster here.\ncluster-seeds {seeds}\n\
         # It then replaces only the member with this name. Other machines are replaced by `larder cluster apply`.\n\
         cluster-announce-human-nodename {name}\n"
    )
}
