//! The options of a cluster node, as the core needs them. Names and defaults are those of redis.conf.

use crate::bus::ClusterSecret;
use crate::routing::ServicePorts;

/// What clients are told as the address of a node (`cluster-preferred-endpoint-type`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EndpointType {
    /// `ip`: the IP address.
    #[default]
    Ip,
    /// `hostname`: the announced host name, or `?` for a node without one.
    Hostname,
    /// `unknown-endpoint`: nothing; clients go on with the address that they used.
    Unknown,
}

/// Options of this node. Pass changed ones with [`Event::Configure`](super::Event::Configure).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `cluster-node-timeout`, in milliseconds.
    pub node_timeout_ms: u64,
    /// `cluster-ping-interval` of Valkey, in milliseconds; 0 means that it follows from the node timeout.
    pub ping_interval_ms: u64,
    /// Client port without TLS, as announced (`cluster-announce-port` or `port`); 0 if there is none.
    pub port: u16,
    /// Client port with TLS, as announced (`cluster-announce-tls-port` or `tls-port`); 0 if there is none.
    pub tls_port: u16,
    /// Bus port, as announced (`cluster-announce-bus-port`, `cluster-port`, or the client port + 10000).
    pub bus_port: u16,
    /// `tls-cluster`: the bus uses TLS, and the client port with TLS is the main one.
    pub tls_cluster: bool,
    /// `tls-replication`: replicas connect to the client port with TLS.
    pub tls_replication: bool,
    /// `cluster-announce-ip`, or empty: the others then see the address from which this node connects.
    pub announce_ip: String,
    /// `cluster-announce-hostname`, or empty.
    pub announce_hostname: String,
    /// `cluster-announce-human-nodename`, or empty.
    pub announce_nodename: String,
    /// `cluster-announce-client-ipv4` of Valkey, or empty.
    pub announce_client_ipv4: String,
    /// `cluster-announce-client-ipv6` of Valkey, or empty.
    pub announce_client_ipv6: String,
    /// `cluster-announce-client-port` of Valkey, or 0.
    pub announce_client_port: u16,
    /// `cluster-announce-client-tls-port` of Valkey, or 0.
    pub announce_client_tls_port: u16,
    /// `availability-zone`, or empty.
    pub zone: String,
    /// The machine, or empty if the address stands for it.
    pub machine: String,
    /// The forwarding, reader and Sentinel ports, as announced.
    pub services: ServicePorts,
    /// `cluster-preferred-endpoint-type`.
    pub endpoint_type: EndpointType,
    /// `cluster-require-full-coverage`.
    pub require_full_coverage: bool,
    /// `cluster-allow-replica-migration`.
    pub allow_replica_migration: bool,
    /// `cluster-migration-barrier`.
    pub migration_barrier: u32,
    /// `cluster-replica-no-failover`.
    pub replica_no_failover: bool,
    /// `cluster-replica-validity-factor`; 0 means that old data is never too old.
    pub replica_validity_factor: u32,
    /// `repl-ping-replica-period`, in milliseconds.
    pub replication_ping_ms: u64,
    /// `cluster-manual-failover-timeout` of Valkey, in milliseconds.
    pub manual_failover_timeout_ms: u64,
    /// `cluster-restart-wait`, in milliseconds.
    pub restart_wait_ms: u64,
    /// `cluster-blacklist-ttl` of Valkey, in milliseconds: for how long a forgotten node is not added again.
    pub forget_ms: u64,
    /// Whether lines of the levels verbose and debug are written: in a large cluster they come by the thousands.
    pub log_details: bool,
    /// What the cluster does by itself.
    pub upkeep: UpkeepSettings,
    /// No-loss mode.
    pub no_loss: NoLossSettings,
}

/// The options that concern no-loss mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoLossSettings {
    /// `no-loss-copies`.
    pub copies_min: usize,
    /// An option that is set to `no`, and must be `yes` in no-loss mode.
    pub conflict: Option<&'static str>,
}

/// The options for balancing and for seeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpkeepSettings {
    /// `cluster-balance`.
    pub balance: bool,
    /// `cluster-balance-delay`, in milliseconds.
    pub balance_delay_ms: u64,
    /// `cluster-seeds`.
    pub seeds: Vec<Seed>,
    /// `cluster-secret`.
    pub secret: Option<ClusterSecret>,
    /// `cluster-require-secret`.
    pub requires_secret: bool,
    /// `cluster-witness`.
    pub is_witness: bool,
}

/// A place where other nodes may be found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// An IP address, or a name that may stand for many.
    pub host: String,
    /// The bus port there.
    pub bus_port: u16,
}

impl Default for UpkeepSettings {
    fn default() -> Self {
        UpkeepSettings {
            balance: true,
            balance_delay_ms: 30_000,
            seeds: Vec::new(),
            secret: None,
            requires_secret: false,
            is_witness: false,
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            node_timeout_ms: 15_000,
            ping_interval_ms: 0,
            port: 6379,
            tls_port: 0,
            bus_port: 16_379,
            tls_cluster: false,
            tls_replication: false,
            announce_ip: String::new(),
            announce_hostname: String::new(),
            announce_nodename: String::new(),
            announce_client_ipv4: String::new(),
            announce_client_ipv6: String::new(),
            announce_client_port: 0,
            announce_client_tls_port: 0,
            zone: String::new(),
            machine: String::new(),
            services: ServicePorts::default(),
            endpoint_type: EndpointType::Ip,
            require_full_coverage: true,
            allow_replica_migration: true,
            migration_barrier: 1,
            replica_no_failover: false,
            replica_validity_factor: 10,
            replication_ping_ms: 10_000,
            manual_failover_timeout_ms: 5_000,
            restart_wait_ms: 30_000,
            forget_ms: 60_000,
            log_details: false,
            upkeep: UpkeepSettings::default(),
            no_loss: NoLossSettings { copies_min: 1, conflict: None },
        }
    }
}
