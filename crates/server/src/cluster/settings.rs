//! The part of the configuration that the membership state machine reads.

use std::sync::LazyLock;

use larder_cluster::bus::ClusterSecret;
use larder_cluster::membership::{NoLossSettings, Persistence, Seed, Settings, UpkeepSettings};
use larder_cluster::routing::{Listing, Ports, ServicePorts};

use crate::config::{self, Config, EndpointType};

/// The machine below a container that has an address of its own, or an empty text. It comes from the environment, because it
/// must not outlast the process in a rewritten file. Characters that the bus cannot carry become dashes.
pub fn machine() -> &'static str {
    static NAME: LazyLock<String> = LazyLock::new(|| {
        let plain =
            |it: char| if it.is_ascii_alphanumeric() || "._:".contains(it) { it } else { '-' };
        std::env::var("LARDER_MACHINE").unwrap_or_default().chars().take(253).map(plain).collect()
    });
    &NAME
}

/// What the core needs of the configuration.
pub fn settings(config: &Config) -> Settings {
    let announced = |own: u16, announced: u16| if announced == 0 { own } else { announced };
    Settings {
        node_timeout_ms: config.cluster_node_timeout,
        ping_interval_ms: config.cluster_ping_interval,
        port: announced(config.port, config.cluster_announce_port),
        tls_port: announced(config.tls_port, config.cluster_announce_tls_port),
        bus_port: announced(port(config).unwrap_or(0), config.cluster_announce_bus_port),
        tls_cluster: config.tls_cluster,
        tls_replication: config.tls_replication,
        announce_ip: config.cluster_announce_ip.clone(),
        announce_hostname: config.cluster_announce_hostname.clone(),
        announce_nodename: config.cluster_announce_human_nodename.clone(),
        announce_client_ipv4: config.cluster_announce_client_ipv4.clone(),
        announce_client_ipv6: config.cluster_announce_client_ipv6.clone(),
        announce_client_port: config.cluster_announce_client_port,
        announce_client_tls_port: config.cluster_announce_client_tls_port,
        zone: config.availability_zone.clone(),
        machine: machine().to_owned(),
        services: services(config),
        endpoint_type: match config.cluster_preferred_endpoint_type {
            EndpointType::Ip => larder_cluster::membership::EndpointType::Ip,
            EndpointType::Hostname => larder_cluster::membership::EndpointType::Hostname,
            EndpointType::Unknown => larder_cluster::membership::EndpointType::Unknown,
        },
        require_full_coverage: config.cluster_require_full_coverage,
        allow_replica_migration: config.cluster_allow_replica_migration,
        migration_barrier: config.cluster_migration_barrier,
        replica_no_failover: forbids_promotion(config),
        replica_validity_factor: config.cluster_replica_validity_factor,
        replication_ping_ms: u64::from(config.repl_ping_replica_period) * 1000,
        manual_failover_timeout_ms: config.cluster_manual_failover_timeout,
        restart_wait_ms: config.cluster_restart_wait,
        forget_ms: config.cluster_blacklist_ttl.saturating_mul(1000),
        no_loss: NoLossSettings {
            copies_min: config.no_loss_copies,
            conflict: no_loss_conflict(config),
        },
        log_details: matches!(config.loglevel, config::LogLevel::Debug | config::LogLevel::Verbose),
        upkeep: upkeep(config),
    }
}

fn has_sentinel_port(config: &Config) -> bool {
    config.sentinel_port != 0 || config.sentinel_tls_port != 0
}

/// As in Redis, a cluster ignores `replica-priority`, unless it stands in for Sentinels.
pub fn forbids_promotion(config: &Config) -> bool {
    config.cluster_replica_no_failover
        || (has_sentinel_port(config) && config.replica_priority == 0)
}

/// A warning if `replica-priority` has a value that only real Sentinels honour.
pub fn priority_warning(config: &Config) -> Option<String> {
    let priority = config.replica_priority;
    (has_sentinel_port(config) && !matches!(priority, 0 | 100)).then(|| {
        format!(
            "replica-priority {priority} has no effect, because a cluster ranks its replicas by their data. Set it to 0 on \
             nodes that must never be promoted."
        )
    })
}

fn services(config: &Config) -> ServicePorts {
    let port = |own: u16, announced: u16| if own == 0 || announced == 0 { own } else { announced };
    ServicePorts {
        forward: Ports {
            plain: port(config.forward_port, config.forward_announce_port),
            tls: port(config.forward_tls_port, config.forward_announce_tls_port),
        },
        reader: Ports {
            plain: port(config.reader_port, config.reader_announce_port),
            tls: port(config.reader_tls_port, config.reader_announce_tls_port),
        },
        sentinel: Ports {
            plain: port(config.sentinel_port, config.sentinel_announce_port),
            tls: port(config.sentinel_tls_port, config.sentinel_announce_tls_port),
        },
        listing: Listing {
            is_hidden: !config.replica_announced,
            is_never_promoted: has_sentinel_port(config) && forbids_promotion(config),
        },
    }
}

fn upkeep(config: &Config) -> UpkeepSettings {
    let own_port = port(config).unwrap_or(0);
    // The configuration holds only seeds that can be parsed.
    let seeds = config.cluster_seeds.iter().filter_map(|word| config::seeds::Seed::parse(word));
    let seed = |seed: config::seeds::Seed<'_>| Seed {
        host: seed.host.to_owned(),
        bus_port: seed.bus_port.unwrap_or(own_port),
    };
    UpkeepSettings {
        is_witness: config.cluster_witness,
        balance: config.cluster_balance,
        balance_delay_ms: config.cluster_balance_delay,
        seeds: seeds.map(seed).collect(),
        secret: ClusterSecret::new(config.cluster_secret.reveal()),
        requires_secret: config.requires_secret(),
    }
}

/// How long a request waits for a primary. By default that is at least five seconds, even if the node timeout is tiny.
pub fn forward_timeout_ms(config: &Config) -> u64 {
    match config.forward_timeout {
        0 => config.cluster_node_timeout.saturating_mul(2).max(5000),
        given => given,
    }
}

/// Whether the options have every write synced to the AOF.
pub fn syncs_every_write(config: &Config) -> bool {
    config.appendonly
        && config.appendfsync == config::AppendFsync::Always
        && !config.no_appendfsync_on_rewrite
}

/// What the options keep on disk.
pub fn persistence(config: &Config) -> Persistence {
    match (config.appendonly, config.save.is_empty()) {
        (true, _) => Persistence::Aof,
        (false, false) => Persistence::Snapshots,
        (false, true) => Persistence::None,
    }
}

/// An option whose value `no` lets a replica's data differ from its primary's.
pub fn no_loss_conflict(config: &Config) -> Option<&'static str> {
    let options = [
        ("replica-read-only", config.replica_read_only),
        ("replica-ignore-maxmemory", config.replica_ignore_maxmemory),
    ];
    options.into_iter().find_map(|(name, is_on)| (!is_on).then_some(name))
}

/// The port of the cluster bus.
///
/// # Errors
/// What is wrong with the client port.
pub fn port(config: &Config) -> Result<u16, String> {
    let (name, port) = match config.tls_cluster {
        true => ("tls-port", config.tls_port),
        false => ("port", config.port),
    };
    if port == 0 {
        return Err(match config.tls_cluster {
            true => "Cluster mode with tls-cluster yes needs tls-port".to_owned(),
            false => "Cluster mode needs port beside tls-port, or tls-cluster yes".to_owned(),
        });
    }
    match config.cluster_port {
        0 => port.checked_add(10_000).ok_or_else(|| {
            format!(
                "{name} {port} is too high for cluster mode: its bus listens on that port + 10000. Choose one up to 55535, or set cluster-port."
            )
        }),
        port => Ok(port),
    }
}
