//! The figures of the memcached ports: their rows for INFO and the metrics, and the reports of `stats`.

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use larder_acl::{Call, Databases};
use larder_memcached::{Counters, Report, VERSION};

use crate::config::{Config, LogLevel, MemcachedProtocol, TlsAuthClients};
use crate::observe::metric::Metric;
use crate::observe::metric::Unit::Number;
use crate::observe::metric::Value::{Absent, Count};
use crate::observe::snapshot::Snapshot;
use crate::tier::Runtime;

macro_rules! rows {
    ($($name:ident: $about:literal,)*) => {
        &[$(Metric::counter(concat!("memcached_", stringify!($name)), Number, $about, |s| {
            counters(s).map_or(Absent, |counters| Count(counters.$name))
        }),)*]
    };
}

/// A request is counted on the node that its client is connected to. The rows are absent without a memcached port.
pub const MEMCACHED: &[Metric] = rows! {
    get_hits: "Keys that reads of memcached clients found.",
    get_misses: "Keys that reads of memcached clients did not find.",
    cmd_set: "Storage commands of memcached clients.",
    cmd_flush: "flush_all commands of memcached clients.",
    delete_hits: "Items that memcached clients deleted.",
    delete_misses: "Deletions of memcached clients that found no item.",
    incr_hits: "Counters that memcached clients incremented.",
    incr_misses: "Increments of memcached clients that found no counter.",
    decr_hits: "Counters that memcached clients decremented.",
    decr_misses: "Decrements of memcached clients that found no counter.",
    cas_hits: "Stores of memcached clients whose CAS value matched.",
    cas_misses: "Stores of memcached clients with a CAS value that found no item.",
    cas_badval: "Stores of memcached clients whose CAS value did not match.",
    touch_hits: "Items to which memcached clients gave a new expiration time.",
    touch_misses: "Touches of memcached clients that found no item.",
    store_too_large: "Values of memcached clients above memcached-item-size-max.",
    store_no_memory: "Values of memcached clients that were refused because memory was full.",
    auth_errors: "Failed logins of memcached clients.",
};

fn counters<'s>(s: &'s Snapshot<'_>) -> Option<&'s Counters> {
    let options = &s.options;
    let is_open = options.memcached_port != 0
        || options.memcached_tls_port != 0
        || options.memcached_unixsocket.is_some();
    is_open.then_some(&s.stats.memcached)
}

/// A report as lines of a name, a space and a value.
pub fn text(s: &Snapshot<'_>, report: Report) -> String {
    let figures = match report {
        Report::General => general(s),
        Report::Settings => settings(s),
        // Tools find the classes to list here. All items are in class 1.
        Report::Items if items(s) > 0 => vec![("items:1:number", items(s).to_string())],
        Report::Items | Report::Slabs => Vec::new(),
        Report::Sizes => vec![("sizes_status", "disabled".to_owned())],
    };
    figures.into_iter().fold(String::new(), |mut text, (name, value)| {
        let _ = writeln!(text, "{name} {value}");
        text
    })
}

fn items(s: &Snapshot<'_>) -> usize {
    s.databases.iter().find(|(db, ..)| db.0 == 0).map_or(0, |(_, keys, _)| *keys)
}

fn general(s: &Snapshot<'_>) -> Vec<(&'static str, String)> {
    let (stats, counters, (system, user)) = (&s.stats, &s.stats.memcached, s.cpu().all);
    let mut figures = vec![
        ("pid", std::process::id().to_string()),
        ("uptime", s.uptime_s().to_string()),
        ("time", (s.now.get() / 1000).to_string()),
        ("version", VERSION.to_owned()),
        ("larder_version", env!("CARGO_PKG_VERSION").to_owned()),
        ("rusage_user", format!("{user:.6}")),
        ("rusage_system", format!("{system:.6}")),
    ];
    let counts = [
        ("pointer_size", u64::from(usize::BITS)),
        ("max_connections", s.options.maxclients.into()),
        ("curr_connections", s.clients.connected as u64),
        ("total_connections", stats.connections),
        ("rejected_connections", s.rejected()),
        ("connection_structures", s.clients.connected as u64),
        ("accepting_conns", 1),
        ("listen_disabled_num", 0),
        ("threads", s.server.node.workers.len() as u64),
        ("bytes_read", stats.bytes_in),
        ("bytes_written", stats.bytes_out),
        ("limit_maxbytes", s.options.maxmemory),
        ("bytes", if items(s) == 0 { 0 } else { s.memory.dataset() as u64 }),
        ("curr_items", items(s) as u64),
        ("evictions", stats.evicted),
        ("reclaimed", stats.expired),
        ("cmd_get", counters.get_hits + counters.get_misses),
        ("cmd_touch", counters.touch_hits + counters.touch_misses),
    ];
    let extstore = s.server.tier.get().into_iter().flat_map(extstore);
    let counts = counts.into_iter().chain(counters.named()).chain(extstore);
    figures.extend(counts.map(|(name, count)| (name, count.to_string())));
    figures
}

/// The figures of the storage tier, under the names of memcached's extstore.
fn extstore(tier: &Runtime) -> [(&'static str, u64); 9] {
    let (usage, counts) = (tier.storage.usage(), &tier.counts);
    let written = counts.spilled_bytes.load(Relaxed) + counts.compacted_bytes.load(Relaxed);
    [
        ("get_extstore", counts.disk_hits.load(Relaxed)),
        ("badcrc_from_extstore", counts.damaged.load(Relaxed)),
        ("recache_from_extstore", counts.returned.load(Relaxed)),
        ("extstore_objects_used", tier.stubs.count.load(Relaxed) as u64),
        ("extstore_objects_written", counts.spilled.load(Relaxed)),
        ("extstore_bytes_used", usage.live),
        ("extstore_bytes_fragmented", usage.files.saturating_sub(usage.live)),
        ("extstore_bytes_written", written),
        ("extstore_limit_maxbytes", usage.limit),
    ]
}

/// The log level for that many flags `-v`, or for the argument of `verbosity`.
pub fn log_level_of(verbosity: u64) -> LogLevel {
    match verbosity {
        0 => LogLevel::Notice,
        1 => LogLevel::Verbose,
        _ => LogLevel::Debug,
    }
}

/// The settings for parts of memcached that Larder lacks. Tools look them up by name, so each switch is reported as off and each
/// number with memcached's default. Only the crawler is on, because its listings work.
const FIXED_SETTINGS: &[(&str, &str)] = &[
    ("oldest", "0"),
    ("growth_factor", "1.25"),
    ("chunk_size", "48"),
    ("num_threads_per_udp", "0"),
    ("stat_key_prefix", ":"),
    ("detail_enabled", "no"),
    ("reqs_per_event", "20"),
    ("maxconns_fast", "yes"),
    ("hashpower_init", "0"),
    ("hash_algorithm", "murmur3"),
    ("slab_reassign", "no"),
    ("slab_automove", "0"),
    ("slab_automove_ratio", "0.80"),
    ("slab_automove_window", "30"),
    ("slab_chunk_max", "524288"),
    ("lru_crawler", "yes"),
    ("lru_crawler_sleep", "100"),
    ("lru_crawler_tocrawl", "0"),
    ("tail_repair_time", "0"),
    ("lru_maintainer_thread", "no"),
    ("lru_segmented", "no"),
    ("hot_lru_pct", "20"),
    ("warm_lru_pct", "40"),
    ("hot_max_factor", "0.20"),
    ("warm_max_factor", "2.00"),
    ("temp_lru", "no"),
    ("temporary_ttl", "61"),
    ("watcher_logbuf_size", "262144"),
    ("worker_logbuf_size", "65536"),
    ("read_buf_mem_limit", "0"),
    ("track_sizes", "no"),
    ("inline_ascii_response", "no"),
    ("ssl_keyformat", "1"),
    ("ssl_wbuf_size", "16384"),
    ("ssl_kernel_tls", "no"),
    ("num_napi_ids", "0"),
    ("memory_file", "NULL"),
];

fn yes(is_on: bool) -> String {
    if is_on { "yes" } else { "no" }.to_owned()
}

fn tls_settings(options: &Config) -> Vec<(&'static str, String)> {
    let is_on = options.memcached_tls_port != 0;
    let text = |value: &str| if is_on && !value.is_empty() { value } else { "NULL" }.to_owned();
    let verify_mode = match options.tls_auth_clients {
        TlsAuthClients::Optional if is_on => 1,
        TlsAuthClients::Yes if is_on => 2,
        _ => 0,
    };
    let mut versions = options.tls_protocols.split_whitespace();
    let has_older = options.tls_protocols.is_empty()
        || versions.any(|version| version.eq_ignore_ascii_case("TLSv1.2"));
    vec![
        ("ssl_enabled", yes(is_on)),
        ("ssl_chain_cert", text(&options.tls_cert_file)),
        ("ssl_key", text(&options.tls_key_file)),
        ("ssl_verify_mode", verify_mode.to_string()),
        ("ssl_ciphers", text(&options.tls_ciphers)),
        ("ssl_ca_cert", text(options.tls_ca_cert_file.as_deref().unwrap_or_default())),
        ("ssl_session_cache", yes(is_on && options.tls_session_caching)),
        ("ssl_min_version", if has_older { "tlsv1.2" } else { "tlsv1.3" }.to_owned()),
    ]
}

fn settings(s: &Snapshot<'_>) -> Vec<(&'static str, String)> {
    let options = &s.options;
    let needs_login = s.server.protected.load(Relaxed);
    let port = if options.memcached_port == 0 {
        options.memcached_tls_port
    } else {
        options.memcached_port
    };
    let addresses: Vec<&str> =
        options.bind.iter().map(|address| address.trim_start_matches('-')).collect();
    let protocol = match options.memcached_protocol {
        MemcachedProtocol::Auto => "auto-negotiate",
        other => other.name(),
    };
    let default_user = s.server.users.default_user();
    let allows = |command: &str| {
        let call = |command| Call {
            command,
            is_free: false,
            argument: None,
            keys: &[],
            channels: &[],
            databases: Databases::These(&[0]),
        };
        let command = s.server.users.catalog.find(command.as_bytes());
        yes(command.is_some_and(|command| default_user.judge(&call(command)).is_ok()))
    };
    let verbosity = (1..=2).find(|count| log_level_of(*count) == options.loglevel).unwrap_or(0);
    let mut figures = vec![
        ("maxbytes", options.maxmemory.to_string()),
        ("maxconns", options.maxclients.to_string()),
        ("tcpport", port.to_string()),
        ("udpport", "0".to_owned()),
        ("inter", addresses.join(",")),
        ("verbosity", verbosity.to_string()),
        (
            "evictions",
            if s.server.node.engine.settings.eviction.is_some() { "on" } else { "off" }.to_owned(),
        ),
        (
            "domain_socket",
            options.memcached_unixsocket.clone().unwrap_or_else(|| "NULL".to_owned()),
        ),
        ("umask", format!("{:o}", options.unixsocketperm)),
        ("shutdown_command", yes(options.memcached_enable_shutdown)),
        ("num_threads", s.server.node.workers.len().to_string()),
        ("cas_enabled", yes(true)),
        ("tcp_backlog", options.tcp_backlog.to_string()),
        ("binding_protocol", protocol.to_owned()),
        ("auth_enabled_sasl", yes(needs_login)),
        ("auth_enabled_ascii", yes(needs_login)),
        ("item_size_max", options.memcached_item_size_max.to_string()),
        ("flush_enabled", allows("flushdb")),
        ("dump_enabled", allows("scan")),
        ("idle_timeout", options.timeout.to_string()),
        ("client_flags_size", "4".to_owned()),
    ];
    figures.extend(tls_settings(options));
    figures.extend(FIXED_SETTINGS.iter().map(|(name, value)| (*name, (*value).to_owned())));
    figures
}
